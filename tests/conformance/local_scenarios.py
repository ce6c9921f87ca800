"""The behavior that the clients of all languages share under node-locked and trial licenses."""

import json
import time
from collections.abc import Iterable
from datetime import date
from pathlib import Path

from support.runner.license_directories import private_license_directories

from conformance.scenarios import OPTIONS, Holder, ScenarioPool, wait_for_exit
from licraft.licensing.codes import make_code
from licraft.offline.machine_id import format_machine_id
from licraft.offline.trial_clock import DAY_S, UNKNOWN_BOOT, TrialRecord, record_name

OTHER_MACHINE = format_machine_id([("system", b"another machine")])
NO_SERVERS = {"LICRAFT_SERVERS": "", "LICRAFT_TOKEN": ""}
TRIAL_DAYS = 14


def node_locked(stage: ScenarioPool):
    """Only this machine's unexpired license works. It is used before the pool, and without one."""
    file = stage.pool.directory / "cad.lic"
    with_pool = {"LICRAFT_LICENSE": str(file)}
    alone = with_pool | NO_SERVERS

    file.write_text(_sign(stage, dict.fromkeys(stage.programs, OTHER_MACHINE)))
    machines = _assert_refused(stage.start(environ=alone), "another machine")
    assert {machines[name] for name in machines if not _runs_in_wine(name)} == {
        stage.pool.licraft("machine-id").stdout.strip()
    }
    _assert_granted(stage, "pool", with_pool)

    file.write_text(_sign(stage, machines, expires=date(2001, 2, 3)))
    _assert_refused(stage.start(environ=alone), "expired on 2001-02-03")

    file.write_text(_sign(stage, machines))
    _assert_granted(stage, "node-locked", alone)
    file.write_text(_sign(stage, machines, expires=date(9000, 1, 1)))
    _assert_granted(stage, "node-locked", with_pool)


def trial(stage: ScenarioPool):
    """A trial in the `license` setting runs until it ends, and all languages share its record."""
    home = stage.pool.directory / "home"
    codes = _sign(stage, dict.fromkeys(stage.programs), id="trial", trial_days=TRIAL_DAYS)
    with private_license_directories(home) as directories:
        with_pool = directories | {"HOLDER_LICENSE": codes}
        holders = _assert_granted(stage, "trial", with_pool | NO_SERVERS)

        used_s = TRIAL_DAYS * DAY_S + 1
        ended = TrialRecord(int(time.time()) - used_s, used_s, 0, UNKNOWN_BOOT)
        for record in _trial_records(stage, holders, home):
            assert record.exists()
            record.write_bytes(ended.encode())
        _assert_refused(stage.start(environ=with_pool | NO_SERVERS), "ended")
        _assert_granted(stage, "pool", with_pool)


def _sign(stage: ScenarioPool, machines: dict[str, str | None], **terms) -> str:
    """Return a code for each program's copy of cad. `machines` has the programs' machine IDs."""
    terms |= {"version": "2.0", "options": OPTIONS}
    return "\n".join(
        make_code(stage.pool.vendor, feature=f"cad-{name}", machine=machine, **terms)
        for name, machine in machines.items()
    )


def _assert_granted(stage: ScenarioPool, model: str, environ: dict[str, str]) -> list[Holder]:
    holders = stage.hold(environ=environ)
    assert len(stage.held()) == (len(holders) if model == "pool" else 0)
    for holder in holders:
        assert holder.said("model") == [[model]], holder
        assert json.loads(holder.said("granted")[0][1]) == OPTIONS, holder
        assert int(holder.said("working")[-1][1]) > 0, holder  # The time left has not overflowed.
    stage.finish(holders)
    return holders


def _assert_refused(holders: list[Holder], cause: str) -> dict[str, str]:
    """Assert that each error names the cause and the machine ID. Return the IDs by program."""
    wait_for_exit(holders, "refused", "notlicensed")
    for holder in holders:
        ((_, text),) = holder.said("refused")
        assert cause in text, holder
        assert holder.machine in text, holder
    return {holder.name: holder.machine for holder in holders}


def _trial_records(stage: ScenarioPool, holders: Iterable[Holder], home: Path) -> set[Path]:
    """Return the path of one copy of each holder's trial record."""
    in_wine = Path(stage.environ["WINEPREFIX"], "drive_c/ProgramData")
    return {
        (in_wine if _runs_in_wine(holder.name) else home)
        / "licraft/trials"
        / record_name(stage.pool.vendor.public.fingerprint, "trial", holder.machine)
        for holder in holders
    }


def _runs_in_wine(name: str) -> bool:
    """Wine is a machine of its own, with another ID."""
    return name.endswith("-windows")
