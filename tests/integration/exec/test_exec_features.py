"""`licraft exec` on a real server: several features, denials for scripts, and shared seats."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.real.processes import ServerPool, wait_for

from licraft.client import Client, NoSeatsAvailable
from licraft.licensing.codes import make_code

SHARED_BY = {
    "display": ("user,host,display", "DISPLAY", "display"),
    "project": ("project", "LICRAFT_PROJECT", "project"),
    "app": ("user,app", "LICRAFT_APP", "app"),
    "id": ("id", "LICRAFT_CLIENT_ID", "client_id"),
}
"""By feature: the license's option, the variable, and the client's argument."""


@pytest.fixture(name="pool", scope="module")
def pool_fixture(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("exec") / "pool", servers=1)
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 2, "sim": 1, "x=2": 1})
        with Client(list(pool.urls.values()), pool.admin) as admin:
            for name, (share, *_) in SHARED_BY.items():
                options = {"share": share}
                admin.add_code(make_code(pool.vendor, feature=name, count=1, options=options))
        yield pool
    finally:
        pool.close()


@pytest.fixture(name="client")
def client_fixture(pool):
    with Client(list(pool.urls.values()), pool.admin) as client:
        yield client


def in_use(client):
    return [client.feature(name).in_use for name in ("cad", "sim")]


def lines_of(done):
    return [json.loads(line) for line in done.stderr.splitlines()]


def test_exec_checks_out_all_features_and_checks_them_in(pool, client):
    show = 'echo "$LICRAFT_FEATURE $LICRAFT_SERVER $LICRAFT_SEAT_ID"; exit 7'
    done = pool.licraft("exec", "sim=1", "cad=2", "--json", "--", "sh", "-c", show)
    seats = lines_of(done)
    assert [(seat["feature"], seat["count"]) for seat in seats] == [("sim", 1), ("cad", 2)]
    ids = ",".join(seat["id"] for seat in seats)
    assert (done.returncode, done.stdout) == (7, f"sim,cad alpha,alpha {ids}\n")
    assert in_use(client) == [0, 0]


def test_exec_holds_nothing_while_waiting_and_exits_when_any_seat_is_lost(pool, client, tmp_path):
    began = tmp_path / "began"
    words = "cad=2", "sim", "--wait", "60", "--json", "--no-seat-status", "75"
    command = "sh", "-c", f"touch {began}; exec sleep 60"
    with ThreadPoolExecutor() as threads:
        with client.checkout("sim"):
            running = threads.submit(pool.licraft, "exec", *words, "--", *command)
            wait_for(lambda: client.queue().waiting, 20, "it waits")
            assert in_use(client) == [0, 1]
        wait_for(began.exists, 20, "it runs")
        assert in_use(client) == [2, 1]
        client.remove(pool.holders("alpha", "?feature=sim")[0]["id"])
        done = running.result()
    loss = lines_of(done)[-1]
    assert done.returncode == 1
    assert (loss["code"], loss["cause"], loss["feature"]) == ("seat_lost", "removed", "sim")
    assert in_use(client) == [0, 0]


def test_multi_feature_request_receives_its_queue_position(client, monkeypatch):
    monkeypatch.setattr("licraft.client.place.FIRST_S", 0.05)
    monkeypatch.setattr("licraft.client.place.EACH_S", 0.05)
    blocking, places = client.checkout("sim"), []

    def on_waiting(place, usual_s):
        places.append(place)
        blocking.checkin()

    with client.checkout_all({"cad": 1, "sim": 1}, wait=20, on_waiting=on_waiting):
        assert places == [1]


def test_a_refused_offline_period_does_not_name_a_field_of_the_request(pool, tmp_path):
    done = pool.licraft("offline", "take", "cad", "--days", "90", LICRAFT_OFFLINE=str(tmp_path))
    assert done.stderr.startswith("licraft: cad: offline use is limited to 30d")


def test_a_job_step_takes_its_features_from_the_booking(pool, client):
    client.book("j1", {"cad": 2, "sim": 1})
    words = "exec", "cad=2", "sim", "--", "true"
    try:
        assert pool.licraft(*words).returncode == 1
        assert pool.licraft(*words, LICRAFT_BOOKING="j1").returncode == 0
    finally:
        client.end_booking("j1")


def test_an_offline_seat_is_combined_with_seats_of_the_pool(pool, tmp_path):
    here = {"LICRAFT_OFFLINE": str(tmp_path)}
    assert pool.licraft("offline", "take", "sim", **here).returncode == 0
    done = pool.licraft("exec", "cad=1", "sim", "--json", "--", "true", **here)
    assert pool.licraft("offline", "return", "sim", **here).returncode == 0
    assert [seat["server"] for seat in lines_of(done)] == ["alpha", ""]


def test_a_denied_checkout_leaves_the_offline_seat_usable(client, tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path))
    client.take_offline("sim")
    with pytest.raises(NoSeatsAvailable):
        client.checkout_all({"sim": 1, "cad": 3})
    with client.checkout("sim") as seat:
        assert seat.offline
    client.return_offline("sim")


@pytest.mark.parametrize(
    ("words", "facts"),
    [
        ("sim", {"code": "no_seats", "feature": "sim", "count": 1, "in_use": 1, "deployed": 1}),
        ("sim --wait 0.1", {"code": "no_seats", "feature": "sim"}),
        ("cad=3 sim", {"code": "no_seats", "cause": "exceeds_license", "feature": "cad"}),
        ("cat=1", {"code": "unknown_feature"}),
    ],
)
def test_a_denial_has_the_chosen_status_and_a_line_of_json(pool, client, words, facts):
    options = "--json", "--no-seat-status", "75"
    with client.checkout("sim", wait=20):
        done = pool.licraft("exec", *words.split(), *options, "--", "echo", "ran")
    (denial,) = lines_of(done)
    assert (done.returncode, done.stdout) == (75, "")
    assert facts.items() <= denial.items()


def test_other_failures_keep_their_status(pool):
    words = "exec", "cad", "--no-seat-status", "75"
    assert pool.licraft(*words, "--", "false").returncode == 1
    refused = pool.licraft(*words, "--json", "--", "true", token="wrong")
    assert (refused.returncode, lines_of(refused)[0]["code"]) == (5, "not_authorized")


def test_checkout_reports_a_denial_of_several_features(pool):
    done = pool.licraft("checkout", "cad", "sim=2", "--json")
    assert (done.returncode, done.stdout, lines_of(done)[0]["feature"]) == (1, "", "sim")


def test_a_feature_whose_name_looks_like_a_count_still_works(pool):
    done = pool.licraft("exec", "x=2", "--", "sh", "-c", 'echo "$LICRAFT_FEATURE"')
    assert (done.returncode, done.stdout) == (0, "x=2\n")


@pytest.mark.parametrize("feature", SHARED_BY)
def test_clients_share_a_seat_by_each_attribute(pool, feature):
    _, variable, argument = SHARED_BY[feature]
    same, other = {variable: ":10"}, {variable: ":11"}
    with (
        Client(list(pool.urls.values()), pool.client, **{argument: ":10"}) as client,
        client.checkout(feature),
    ):
        assert client.check(feature).reuses == "shared"
        assert "would share 1 seat" in pool.licraft("why", feature, **same).stdout
        for variables, status, free in ((same, 0, "1\n"), (other, 1, "0\n")):
            assert pool.licraft("exec", feature, "--", "true", **variables).returncode == status
            assert pool.licraft("free", feature, **variables).stdout == free
