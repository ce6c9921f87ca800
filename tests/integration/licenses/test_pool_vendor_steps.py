"""A vendor sells, renews, upgrades and replaces its key, and the customer copies the pool."""

import shutil
import signal
from contextlib import ExitStack, suppress

from support.real.processes import ServerPool, wait_for

from licraft.client import Client, ClientError

pytest_plugins = ["support.real.pool_fixtures"]


def count_proved_seats(pool: ServerPool, *key_files):
    """Hold as many seats as an application with each key gets, all at once; return the number."""
    seats = []
    with ExitStack() as stack:
        for file in key_files:
            client = stack.enter_context(Client(pool.urls["alpha"], pool.client, vendor_key=file))
            with suppress(ClientError):
                while len(seats) < 10:
                    seats.append(client.checkout("cad"))
        return len(seats)


def test_a_new_key_keeps_the_terms_and_the_register_notices_copies(make_pool):
    pool = make_pool(servers=1)
    home = pool.directory

    def run(words, at=pool):
        done = at.licraft(*words.split(), LICRAFT_VENDOR_REGISTER=str(home / "sales.csv"))
        assert done.returncode == 0, done.stderr
        return done

    def sell(words):
        """Sign codes and install them."""
        (home / "new.code").write_text(run(f"vendor {words}").stdout)
        run("license add-code new.code")

    def warnings_for(at):
        """Return what the vendor is told on receiving a request from this pool."""
        (home / "request.txt").write_text(run("license request", at).stdout)
        order = "--customer Acme --id o2 --feature sim --count 1 --pool-key request.txt"
        return run(f"vendor code --key new/vendor.key {order}").stderr.splitlines()[:-1]

    def start_copy():
        """Form another pool from the same pool secret."""
        copy = make_pool(servers=1)
        copy.stop("alpha")
        shutil.rmtree(copy.directory / "data" / "alpha")
        for name in ("pool.secret", "vendor.pub"):
            shutil.copy(home / name, copy.directory)
        copy.start()
        copy.wait_ready()
        return copy

    (home / "request.txt").write_text(run("license request").stdout)
    sell(
        "code --key vendor.key --customer Acme --id o1 --feature cad --count 2 --version 2027 "
        "--expires 2090-12-31 --option edition=pro --pool-key request.txt --max-ttl 5m"
    )
    sell("renew o1 --expires 2091-12-31 --key vendor.key")
    sell("upgrade o1:2091-12-31 --version 2028 --key vendor.key")
    run("vendor keygen new")
    old, new = shutil.copy(home / "vendor.pub", home / "old.pub"), home / "new/vendor.pub"
    (home / "vendor.pub").write_text(old.read_text() + new.read_text())
    pool.processes["alpha"].process.send_signal(signal.SIGHUP)
    code = run("vendor reissue --key new/vendor.key --old-pub old.pub").stdout
    add = ("license", "add-code", code, "--yes")  # Applications with only the old key lose seats.
    wait_for(lambda: pool.licraft(*add).returncode == 0, 30, "the reload")
    assert count_proved_seats(pool, old, new) == count_proved_seats(pool, new, old) == 2
    with Client(pool.urls["alpha"], pool.client, vendor_key=new) as client:
        seat = client.checkout("cad")
        assert (seat.version, dict(seat.options)) == ("2028", {"edition": "pro"})
    (valid,) = [line for line in run("license show").stdout.splitlines() if " valid " in line]
    assert "2091-12-31" in valid
    assert ", key " in valid
    assert valid.endswith("max_ttl=5m")

    assert warnings_for(pool) == []
    run(f"pool save {home.parent}/acme.tgz --dir .")
    again = start_copy()
    run(f"pool restore {home.parent}/acme.tgz --now", again)
    assert count_proved_seats(again, new) == 2
    (warning,) = warnings_for(again)
    assert "the pool was restored on" in warning
    for running in (pool, start_copy()):
        (warning,) = warnings_for(running)
        assert "POSSIBLE COPY" in warning
