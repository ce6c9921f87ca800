"""Checkouts under node-locked and trial licenses, through the public client in virtual time."""

import asyncio
import json
import os
import quopri
import socket
import textwrap
from base64 import urlsafe_b64encode
from datetime import UTC, date, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.client.whole_pool import WholePool

from licraft.client import AsyncClient, Client, InvalidRequest, NotLicensed, machine_id
from licraft.client.local.machine_id_command import check_license_file
from licraft.errors import ClientError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate, public_text
from licraft.licensing.license_file import write_license_file
from licraft.offline import license_files, trial_clock
from licraft.offline import machine_id as machine_ids
from licraft.offline.machine_id import format_machine_id
from licraft.offline.trial_clock import (
    DAY_S,
    UNKNOWN_BOOT,
    ClockReading,
    advance_trial,
    merge_records,
)

KEY, OTHER_KEY = generate(), generate()
PUBLIC = public_text(KEY.public)
PARTS = {"name": b"ws1", "system": b"s1", "disk": b"d1", "card": b"c1"}
HERE = format_machine_id(PARTS.items())
ELSEWHERE = format_machine_id((kind, value + b"x") for kind, value in PARTS.items())
START_S = int(datetime(2030, 3, 1, 12, tzinfo=UTC).timestamp())


class Machine:
    """The clocks, identifiers and directories of the machine on which the client runs."""

    def __init__(self, root):
        self.root, self.parts = root, dict(PARTS)
        self.wall_s, self.uptime_s, self.boot = START_S, 100, 1
        self.file = root / "cad.lic"

    def read_clocks(self):
        return ClockReading(self.wall_s, self.uptime_s, str(self.boot))

    def wait(self, days):
        self.wall_s += int(days * DAY_S)
        self.uptime_s += int(days * DAY_S)

    def reboot(self):
        self.uptime_s, self.boot = 100, self.boot + 1

    def save(self, content, path=None):
        path = path or self.file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        if path == self.file:
            os.environ["LICRAFT_LICENSE"] = str(path)


@pytest.fixture(name="machine", autouse=True)
def machine_fixture(tmp_path, monkeypatch):
    machine = Machine(tmp_path)
    monkeypatch.delenv("LICRAFT_SERVERS", raising=False)
    monkeypatch.setenv("LICRAFT_LICENSE", "")
    for variable in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "LICRAFT_OFFLINE"):
        monkeypatch.setenv(variable, str(tmp_path / variable))
    monkeypatch.setattr(trial_clock, "read_clocks", machine.read_clocks)
    monkeypatch.setattr(trial_clock, "_machine_record_prefix", lambda: f"{tmp_path}/shared/")
    monkeypatch.setattr(
        machine_ids, "read_machine", lambda: machine_ids.describe_machine(machine.parts.items())
    )
    return machine


def locked(key=KEY, **fields):
    return make_code(key, **{"feature": "cad", "machine": HERE, "id": "order-1"} | fields)


def trial(**fields):
    return make_code(KEY, **{"feature": "cad", "trial_days": 14, "id": "trial-1"} | fields)


def client(**arguments):
    return AsyncClient(vendor_key=PUBLIC, clock=asyncio.get_running_loop().time, **arguments)


async def check_out(feature="cad", license=None, **request):
    async with client(license=license) as program:
        return await program.checkout(feature, **request)


async def refusal(**request):
    with pytest.raises(NotLicensed) as raised:
        await check_out(**request)
    assert f"Send the vendor this machine ID: {machine_id()}" in str(raised.value)
    assert len(str(raised.value).encode()) <= 500
    return raised.value


def test_a_local_checkout_opens_no_connection_even_if_there_are_servers(machine, monkeypatch):
    attempts = []
    monkeypatch.setattr(socket.socket, "connect", lambda *args: attempts.append(args))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *args, **_: attempts.append(args))
    machine.save(locked(version="3.0", options={"edition": "pro"}, expires=date(2030, 3, 31)))
    with Client("http://127.0.0.1:9", vendor_key=PUBLIC) as program:
        with program.checkout("cad", version="2.1") as seat:
            assert (seat.valid, seat.license_model, seat.offline) == (True, "node-locked", False)
            assert (seat.version, dict(seat.options)) == ("3.0", {"edition": "pro"})
            assert (seat.expires, seat.expires_in_days) == ("2030-03-31", 30)
        assert not seat.valid
    assert attempts == []


@pytest.mark.parametrize(
    "changed", [["card"], ["name"], ["card", "name"], ["disk"], ["system"]], ids="+".join
)
async def test_a_license_survives_a_repair(machine, changed):
    machine.save(locked())
    machine.parts |= dict.fromkeys(changed, b"new")
    assert (await check_out()).license_model == "node-locked"


@pytest.mark.parametrize("kept", ["name", "card", "disk", "system"])
async def test_a_copy_fails_on_a_machine_that_shares_one_identifier(machine, kept):
    machine.save(locked())
    machine.parts = dict.fromkeys(PARTS, b"other") | {kept: PARTS[kept]}
    error = await refusal()
    assert error.cause == "other_machine"
    assert "license ID: order-1" in str(error)


def wrap(code, prefix=""):
    return "".join(f"{prefix}{code[at : at + 60]}\n" for at in range(0, len(code), 60))


SAVED_AS = {
    "byte order mark and CRLF": lambda code: f"\ufeff{code}\r\n".encode(),
    "UTF-16": lambda code: f"{code}\r\n".encode("utf-16"),
    "UTF-16 without a mark": lambda code: code.encode("utf-16-le"),
    "Windows-1252": lambda code: b"Gr\xfc\xdfe\r\n" + code.encode().replace(b"-", b"\x96"),
    "rewrapped": lambda code: "\r\n".join(textwrap.wrap(code, 72)).encode(),
    "a quoted reply": lambda code: f"Thanks!\n\n> > Here:\n{wrap(code, '> > ')}> Bye".encode(),
    "quoted-printable": lambda code: quopri.encodestring(f"Grüße\n\n{code} \nBye\n".encode()),
    "after other codes": lambda code: f"{locked(OTHER_KEY)}\n{code[:50]}\n\n{code}".encode(),
}


@pytest.mark.parametrize("how", SAVED_AS)
async def test_a_file_works_as_people_save_it(machine, how):
    machine.save(SAVED_AS[how](locked()))
    assert (await check_out()).id == "order-1"


async def test_a_file_is_found_in_the_default_directory_and_by_the_programs_setting(machine):
    machine.save(locked(), machine.root / "XDG_CONFIG_HOME/licraft/licenses/CAD.LIC.txt")
    machine.save(locked(feature="sim"), machine.root / "settings/sim.lic")
    assert (await check_out()).license_model == "node-locked"
    assert (await check_out("sim", machine.root / "settings")).feature == "sim"
    assert (await check_out("cam", trial(feature="cam"))).license_model == "trial"


def with_unknown_field():
    def encode(data):
        return urlsafe_b64encode(data).decode().rstrip("=")

    fields = {"id": "x", "feature": "cad", "machine": HERE, "max_cores": 4}
    signed = f"LIC1.{encode(json.dumps(fields).encode())}"
    return f"{signed}.{encode(KEY.sign(signed.encode()))}"


def with_other_signature():
    return f"{locked().rpartition('.')[0]}.{locked(id='x').rpartition('.')[2]}"


@pytest.mark.parametrize(
    ("content", "cause", "words"),
    [
        (lambda: "", "damaged", "contains no license code"),
        (lambda: locked()[:-9], "damaged", "incomplete"),
        (with_other_signature, "damaged", "was changed"),
        (lambda: locked(OTHER_KEY), "other_vendor", "another vendor"),
        (lambda: locked(machine=ELSEWHERE), "other_machine", "another machine"),
        (lambda: locked(expires=date(2030, 2, 1)), "expired", "2030-02-01"),
        (lambda: locked(starts=date(2030, 4, 1)), "not_started", "2030-04-01"),
        (lambda: locked(version="1.0"), "other_terms", "version"),
        (lambda: locked(count=1), "other_terms", "at most 1"),
        (lambda: locked(feature="sim"), "other_feature", "sim"),
        (lambda: make_code(KEY, feature="cad", count=5), "pool_license", "license server"),
        (with_unknown_field, "unsupported", "newer version"),
        (lambda: " " * 2**20 + locked(), "unreadable", "larger than 1024 KiB"),
    ],
)
async def test_an_unusable_file_gets_a_message_with_the_cause(machine, content, cause, words):
    machine.save(content())
    error = await refusal(version="2.0", count=2)
    assert (error.cause, words in str(error), "cad.lic" in str(error)) == (cause, True, True)


async def test_a_missing_file_and_a_fifo_are_reported(machine):
    assert (await refusal()).cause == "no_license"
    assert "does not exist" in str(await refusal(license=machine.file))
    os.mkfifo(machine.file)
    assert "not a regular file" in str(await refusal(license=machine.file))


def test_a_client_without_the_vendors_key_uses_no_local_license(machine):
    machine.save(locked())
    with pytest.raises(InvalidRequest, match="passes `vendor_key`"):
        Client()


@given(st.binary(max_size=20), st.integers(0, 400), st.integers(0, 3))
def test_no_damage_makes_the_reader_fail(noise, at, cut):
    code = locked().encode()
    for readings in license_files.extract_codes(code[:at] + noise + code[at + cut :]):
        assert all(text.count(".") == 2 for text in readings)


async def test_a_trial_runs_from_its_first_use_and_covers_all_its_features(machine):
    machine.save(f"{trial()}\n{trial(feature='sim')}")
    machine.wait(100)
    assert (await check_out()).expires_in_days == 14
    machine.wait(13.9)
    assert (await check_out("sim")).license_model == "trial"
    machine.wait(0.2)
    assert (await refusal()).cause == (await refusal(feature="sim")).cause == "trial_ended"
    assert (await check_out(license=trial(id="trial-2"))).expires_in_days == 14


@pytest.mark.parametrize("days_ahead", [3, 365])
def test_a_briefly_wrong_date_costs_a_trial_no_time_without_a_boot_id(tmp_path, days_ahead):
    def count_used_days(day, error_days=0):
        now = ClockReading(START_S + (day + error_days) * DAY_S, day * DAY_S, UNKNOWN_BOOT)
        return advance_trial([str(tmp_path / "trial")], now, 14 * DAY_S).used_s / DAY_S

    count_used_days(0)
    count_used_days(1, days_ahead)
    assert count_used_days(2) == 2


@pytest.mark.parametrize(("session", "used_days"), [("first", 1), ("second", 30), ("", 30)])
def test_without_a_boot_id_the_session_proves_a_wrong_date(tmp_path, session, used_days):
    def count_used_days(wall_days, uptime_days, session):
        now = ClockReading(START_S + wall_days * DAY_S, uptime_days * DAY_S, UNKNOWN_BOOT, session)
        return advance_trial([str(tmp_path / "trial")], now, 14 * DAY_S).used_s / DAY_S

    count_used_days(0, 0, session and "first")
    count_used_days(30, 1, session)
    assert count_used_days(1, 1, session) == used_days


async def test_setting_the_clock_back_does_not_extend_a_trial(machine):
    machine.save(trial())
    await check_out()
    machine.wait(10)
    machine.wall_s = START_S
    assert (await refusal()).cause == "clock_set_back"
    machine.reboot()
    assert (await refusal()).cause == "clock_set_back"
    machine.wall_s = START_S + 10 * DAY_S
    assert (await check_out()).expires_in_days == 4
    machine.wait(5)
    assert (await refusal()).cause == "trial_ended"
    machine.wall_s = START_S + DAY_S
    assert (await refusal()).cause == "trial_ended"


@given(st.lists(st.tuples(st.integers(0, 10**6), st.integers(-(10**7), 10**7), st.booleans())))
def test_whatever_the_clock_says_a_trial_counts_all_uptime(steps):
    now, total_s = ClockReading(START_S, 100, "0"), 0
    record = merge_records([], now)
    for number, (passed_s, error_s, is_rebooted) in enumerate(steps, 1):
        steady_s, boot = (0, str(number)) if is_rebooted else (now.steady_s, now.boot)
        now, total_s = (
            ClockReading(START_S + error_s, steady_s + passed_s, boot),
            total_s + passed_s,
        )
        before_s, record = record.used_s, merge_records([record], now)
        assert record.used_s >= max(total_s, before_s, error_s)


@pytest.mark.parametrize("copy", ["XDG_STATE_HOME/licraft/trials", "shared"])
async def test_one_damaged_record_does_not_restart_a_trial(machine, copy):
    machine.save(trial())
    await check_out()
    machine.wait(15)
    (record,) = (path for path in (machine.root / copy).iterdir() if path.suffix != ".boot")
    record.write_text("1 damaged\n")
    assert (await refusal()).cause == "trial_ended"


async def test_a_trial_that_cannot_be_recorded_does_not_start(machine):
    for name in ("XDG_STATE_HOME", "shared"):
        (machine.root / name).touch()
    assert (await refusal(license=trial())).cause == "trial_not_saved"


async def test_a_purchase_takes_precedence_over_the_trial_which_does_not_start(machine):
    machine.save(locked())
    assert (await check_out(license=trial())).license_model == "node-locked"
    assert not (machine.root / "shared").exists()


async def pass_hours(machine, hours):
    for _ in range(hours * 6):
        machine.wall_s, machine.uptime_s = machine.wall_s + 600, machine.uptime_s + 600
        await asyncio.sleep(600)
    await asyncio.sleep(5)


@pytest.mark.gate
@pytest.mark.parametrize("buys", [False, True])
async def test_a_running_program_is_warned_and_stops_unless_a_license_arrives(machine, buys):
    heard = []
    async with client(license=trial(trial_days=1)) as program:
        seat = await program.checkout(
            "cad",
            on_lost=lambda _: heard.append("lost"),
            on_suspended=lambda *_: heard.append("warned"),
        )
        await pass_hours(machine, 22)
        assert (seat.valid, heard) == (True, [])
        await pass_hours(machine, 1)
        assert (seat.valid, heard) == (True, ["warned"])
        if buys:
            machine.save(locked())
        await pass_hours(machine, 2)
        if buys:
            assert (seat.valid, seat.license_model, heard) == (True, "node-locked", ["warned"])
        else:
            assert (seat.valid, heard) == (False, ["warned", "lost"])


@pytest.mark.gate
async def test_a_running_program_moves_to_an_extension_and_an_upgrade_without_a_warning(machine):
    heard = []
    async with client(license=trial(trial_days=1)) as program:
        seat = await program.checkout("cad", on_suspended=lambda *_: heard.append("warned"))
        machine.save(trial(id="more", trial_days=7))
        await pass_hours(machine, 1)
        assert (seat.id, seat.expires_in_days) == ("trial-1", 8)
        await pass_hours(machine, 24)
        assert (seat.id, seat.expires_in_days) == ("more", 7)
        machine.save(locked())
        await pass_hours(machine, 1)
        machine.save(f"{locked()}\n{locked(id='pro', replaces=['order-1'])}")
        await pass_hours(machine, 1)
        assert (seat.id, seat.valid, heard) == ("pro", True, [])


@pytest.mark.parametrize(
    ("content", "status", "words"),
    [
        (trial, 0, "cad runs under the trial license trial-1, with 14 days left"),
        (with_other_signature, 0, "Signatures were not verified"),
        (lambda: locked(expires=date(2029, 12, 1)), 1, "cad.lic expired on 2029-12-01"),
        (lambda: locked(starts=date(2030, 4, 1)), 1, "cad.lic is not valid yet"),
        (lambda: locked()[:-9], 2, "cad.lic is damaged"),
    ],
)
def test_a_file_is_checked_without_the_vendors_key(machine, capsys, content, status, words):
    machine.save(content())
    assert check_license_file(str(machine.file)) == status
    assert words in "".join(capsys.readouterr())


async def install_for_proofs(pool, *features):
    bound = pool.server(pool.leader).state.pool_key
    texts = [make_code(pool.key, feature=name, count=2, pool_key=bound) for name in features]
    codes = [read_code(text, [pool.key.public]) for text in texts]
    text = write_license_file(None, pool.sequence + 1, codes)
    await pool.server(pool.leader).admin.change_handlers.install_license(text, alone=True)
    await pool.advance(1.0)
    return pool.client(vendor_key=[PUBLIC, public_text(pool.key.public)])


async def test_the_pool_grants_what_no_local_license_covers(machine):
    machine.save(f"{locked()}\n{locked(feature='cam', machine=ELSEWHERE)}")
    async with WholePool() as pool, await install_for_proofs(pool, "cad", "cam") as program:
        seats = await program.checkout_all({"cad": 1, "cam": 2})
        assert [seats[name].license_model for name in ("cad", "cam")] == ["node-locked", "pool"]
        assert pool.in_use() == {seats["cam"].id}
        with pytest.raises(ClientError, match="lic is for another machine") as raised:
            await program.checkout("cam")
        assert raised.value.code == "no_seats"
        assert (await program.checkout("cam", alternatives=["cad"])).feature == "cad"


async def test_a_bought_seat_comes_before_the_trial_which_remains_the_fallback(machine):
    machine.save(f"{trial()}\n{trial(feature='sim')}")
    async with WholePool() as pool, await install_for_proofs(pool, "cad") as program:
        assert (await program.checkout("cad", 2)).license_model == "pool"
        assert not list(machine.root.glob("shared/*")), "the trial has not started"
        async with asyncio.timeout(5):
            for feature in ("cad", "sim"):  # One is full, and the pool does not have the other.
                assert (await program.checkout(feature, wait=600)).license_model == "trial"
        assert list(machine.root.glob("shared/*"))
        assert len(pool.in_use()) == 1


async def test_a_trial_waits_for_a_silent_pool_only_once_a_minute(machine):
    machine.save(trial())
    async with WholePool() as pool, await install_for_proofs(pool, "cad") as program:
        pool.line.cut, pool.line.way_s = True, 1.0
        assert (await program.checkout("cad")).license_model == "trial"
        began_s = pool.now()
        assert (await program.checkout("cad")).license_model == "trial"
        assert pool.now() - began_s < 0.5
        pool.line.cut, pool.line.way_s = False, 0.002
        await pool.advance(60.0)
        assert (await program.checkout("cad")).license_model == "pool"


@pytest.mark.parametrize("way_s", [0.002, 1.0])
async def test_a_pool_is_not_skipped_after_a_quick_failure_or_without_a_trial(machine, way_s):
    machine.save(trial())
    async with WholePool() as pool, await install_for_proofs(pool, "cad", "cam") as program:
        pool.line.cut, pool.line.way_s = True, way_s
        assert (await program.checkout("cad")).license_model == "trial"
        pool.line.cut, pool.line.way_s = False, 0.002
        if way_s == 1.0:
            assert (await program.checkout("cam")).license_model == "pool"
        assert (await program.checkout("cad")).license_model == "pool"


async def test_a_program_whose_trial_ends_continues_with_a_seat_from_the_pool(machine):
    machine.save(trial())
    await check_out()
    machine.wait(14 - 10 / DAY_S)
    async with WholePool() as pool, await install_for_proofs(pool, "cad") as program:
        pool.line.cut = True
        seat = await program.checkout("cad")
        pool.line.cut = False
        assert (seat.license_model, pool.in_use()) == ("trial", set())
        machine.wait(1)
        await pool.advance(15.0)
        assert (seat.valid, seat.license_model, pool.in_use()) == (True, "pool", {seat.id})
