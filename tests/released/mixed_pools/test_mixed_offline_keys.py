"""Servers of 1.0 count the offline seats that a new server has moved to another vendor key."""

import pytest
from support.real.processes import untrusted_vendor_key, wait_for

from licraft.licensing.keys import public_text
from licraft.offline.ticket import parse_ticket
from licraft.vendor import load_private_key, make_code, read_code, write_license_file
from released.holdings import DAY_S, MACHINE, build_request
from released.upgrade_fixtures import PATIENCE_S, pool, python

__all__ = ["pool", "python"]

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("python", ["f6c723a7"], indirect=True)
def test_refreshed_tickets_use_up_the_seats_of_a_new_key(python, pool, tmp_path):
    keys = load_private_key(tmp_path / "vendor/vendor.key"), untrusted_vendor_key()
    (pool.directory / "second.pub").write_text(public_text(keys[1].public))
    for name in pool.names:
        config = pool.directory / f"{name}.yaml"
        config.write_text(config.read_text().replace("[vendor.pub]", "[vendor.pub, second.pub]"))
    pool.start("alpha", "beta", run=lambda c: [*python, "-m", "licraft", "run", "--config", str(c)])
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    pool_key = pool.get("gamma", "/v1/pool")["pool_key"]
    old, new = (make_code(key, feature="mill", count=2, pool_key=pool_key) for key in keys)

    def send(server, path, body):
        def respond():
            response = pool.ask(server, "POST", path, body)
            return response.status != 503 and response

        return wait_for(respond, PATIENCE_S, path)

    def install(sequence, *codes):
        text = write_license_file(None, sequence, [read_code(code, ()) for code in codes])
        path = "/v1/license?alone=true&force=true"
        assert pool.ask("alpha", "PUT", path, content=text.encode()).status == 200
        pool.wait_everywhere(
            lambda name: pool.get(name, "/v1/license")["sequence"] == sequence, 20, "the license"
        )

    def check_out_with_proof(key):
        nonce = f"4.nonce.{key.public.fingerprint}"
        return send("alpha", "/v1/authorizations", build_request("cy", feature="mill", nonce=nonce))

    install(2, old)
    request = {"feature": "mill", "machine": MACHINE, "seconds": DAY_S}
    seats = [send("beta", "/v1/offline", build_request(user, **request)) for user in ("ann", "bob")]
    install(3, new)
    for ticket, *_ in (parse_ticket(seat["ticket"]) for seat in seats):
        renewal = {"key": ticket.key, "machine": MACHINE, "seconds": 1}
        refreshed = send("gamma", f"/v1/offline/{ticket.id}/renewal", renewal)
        assert (ticket.code, parse_ticket(refreshed["ticket"])[0].code) == (old, new)
    install(4, new, old)
    assert check_out_with_proof(keys[1]).code == "no_seats"
