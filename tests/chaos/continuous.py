"""A long chaos run on one pool, with short-lived clients, administrative changes and random faults.

The history is written to a directory as it happens, so an interrupted run can be analyzed too. All
random choices come from the seed.

With a proxy, each side of clients has its own instance, at the same URL in its own network
namespace. A cut between a server and the clients then separates the server from the proxy, and the
far clients still reach a server that is cut off with them. The administrator and the monitor
address individual servers, and bypass the proxy. The checks are the same as without a proxy.
"""

import random
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from support.external.proxies import PREFIX, LoadBalancer
from support.real.over_issue import now
from support.real.processes import POOL
from support.tokens.token_model import Code

from chaos.administrator import Administrator
from chaos.client_processes import ClientProcesses
from chaos.fault_injector import Nemesis
from chaos.fault_plan import CLOCKS, FAULT_DESCRIPTIONS, OF_CLOCKS, OF_CUTS, OF_DISKS, Times, plan
from chaos.final_checks import (
    AUDIT_NAME,
    audit_faults,
    audit_indices,
    digests,
    log_faults,
    table_faults,
)
from chaos.history import Audited, Began, Checked, Ended, Finding, History, HistoryWriter, read
from chaos.history_checker import CheckResults, check_history, table
from chaos.html_report import render_report
from chaos.monitor import ServerMonitor
from chaos.network import private
from chaos.pool import ChaosPool, Machine
from chaos.reports import FAR, NEAR, ClientConfig, SeatDemand
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

HISTORY_NAME, PAGE_NAME = "history.jsonl", "report.html"
SHORT = 0.6
"""Licensed seats as a fraction of the peak demand."""

RAW = 15
"""How many raw clients come beside the visitors."""

EXPIRES_DAYS = 4
"""When one feature's code expires: sooner than some clocks are moved, so that it would show."""

PRODUCTS = (("mesh", 1), ("solve", 3), ("batch", 1), ("view", 1), ("batch", 2))
"""What the clients that pay with units ask for, in turn."""

FAR_PART = 0.15
SETTLED_S = 30.0
_TICK_S = 0.1
_TALLY_S = 5.0
_BACK_S = 60.0


@dataclass(frozen=True, slots=True)
class Run:
    """The parameters of a long run."""

    seed: int
    length_s: float
    servers: int
    holders: int
    lease_s: float
    ttl_s: float
    directory: Path
    command: str
    faults: tuple[str, ...] = tuple(FAULT_DESCRIPTIONS)
    proxy: str = ""

    @property
    def wishes(self) -> list[SeatDemand]:
        """The demand of each client.

        One in five wants three seats of sim, two want a product, and the others one seat of cad.
        Each user of products runs all of `PRODUCTS`.
        """
        fifth, kinds = self.holders // 5, len(PRODUCTS)
        wishes = [SeatDemand("sim", 3, "")] * fifth
        wishes += [
            SeatDemand(*PRODUCTS[i % kinds], "", user=f"user{i // kinds}") for i in range(2 * fifth)
        ]
        return wishes + [SeatDemand("cad", 1, "")] * (self.holders - len(wishes))

    @property
    def prices(self) -> tuple[Code, ...]:
        """The price codes. The raw clients ask for solve, with up to five seats."""
        cap = max(1, self.holders // 25)
        return (
            Code("solve", 6 * cap, "units", "1:2,3:4,5:5"),
            Code("mesh", cap, "units", 7, "user"),
            Code("view", None, "units", 2, "user"),
            Code("batch", None, "units", "1:3,2:5,9:6", "user", add_up=True),
        )

    @property
    def seats(self) -> dict[str, int]:
        """The license: fewer seats than would be wanted at once."""
        threes = self.holders // 5
        return {
            "cad": max(1, round((self.holders - 3 * threes) * SHORT)),
            "sim": max(3, round(3 * threes * SHORT)),
            "units": max(7, round(5 * threes * SHORT)),
        }


def supported_faults(machine: Machine) -> list[str]:
    """Return the kinds of faults that this machine can inject."""
    lacking: set[str] = set()
    if machine.network is None:
        lacking |= {*OF_CUTS, "cut-apart", "cut-often"}
    if not machine.own_disks:
        lacking |= {*OF_DISKS, "disk-full-majority"}
    if not machine.own_clocks:
        lacking |= {*CLOCKS, *OF_CLOCKS}
    return [kind for kind in FAULT_DESCRIPTIONS if kind not in lacking]


def run(what: Run, machine: Machine) -> int:
    """Run the faults, check the history and write the report. Return the exit status."""
    what.directory.mkdir(parents=True, exist_ok=True)
    keeper = HistoryWriter(what.directory / HISTORY_NAME)
    cut_short = ""
    try:
        _play(what, machine, keeper)
    except KeyboardInterrupt:
        cut_short = "interrupted"
    except Exception as fault:  # noqa: BLE001  # The history so far is still checked.
        traceback.print_exc()
        cut_short = f"{type(fault).__name__}: {fault}"
        keeper.note(Finding(now(), "suite", cut_short[:500]))
    keeper.note(Ended(now(), cut_short[:500]))
    keeper.close()
    result = show(what.directory)
    return 1 if result.violations or cut_short else 0


def show(directory: Path) -> CheckResults:
    """Check the history in a directory, print the results and write the HTML report."""
    history = read(directory)
    result = check_history(history)
    (directory / PAGE_NAME).write_text(render_report(history, result), encoding="utf-8")
    print(table(result))
    print(f"{_summary(history, result)}: {directory / PAGE_NAME}", flush=True)
    return result


def _summary(history: History, result: CheckResults) -> str:
    minutes = (history.until_s - history.began.at_s) / 60
    word = f"{len(result.violations)} violations" if result.violations else "no violation"
    cut = history.ended.cut_short if history.ended is not None else "the run was killed"
    return f"seed {history.began.seed}, {minutes:.1f} min, {word}{f' ({cut})' if cut else ''}"


def _play(what: Run, machine: Machine, keeper: HistoryWriter):
    with ExitStack() as stack:
        folder = stack.enter_context(
            tempfile.TemporaryDirectory(prefix="licraft-chaos-", dir=private())
        )
        pool = ChaosPool(
            Path(folder) / "pool",
            machine,
            lease_s=what.lease_s,
            ttl_s=what.ttl_s,
            servers=what.servers,
        )
        stack.callback(pool.close)
        stack.callback(_keep_logs, pool, what.directory)
        if machine.network is not None:
            stack.callback(machine.network.mend)
        proxies = _configure_proxies(what, machine, pool)
        pool.start()
        pool.wait_ready(within_s=SETTLED_S)
        install(pool, what.seats, what.prices)
        for side, proxy in proxies.items():
            stack.callback(shutil.copy, proxy.log, what.directory / f"{what.proxy}-{side}.log")
            stack.callback(proxy.close)
            proxy.start(_enter(machine, side))
        keeper.note(_began(what, pool))
        _run_workload(what, machine, pool, proxies, keeper)
        _run_final_checks(what, pool, keeper)


def _configure_proxies(what: Run, machine: Machine, pool: ChaosPool) -> dict[str, LoadBalancer]:
    """Return the proxy of each side of clients, if any, and make its URL the pool's public URL."""
    if not what.proxy:
        return {}
    near = LoadBalancer(what.proxy, pool, pool.directory / NEAR, prefix=PREFIX)
    near.configure_servers()
    if machine.network is None:
        return {NEAR: near}
    far = LoadBalancer(what.proxy, pool, pool.directory / FAR, prefix=PREFIX, port=near.port)
    return {NEAR: near, FAR: far}


def _enter(machine: Machine, side: str) -> list[str]:
    return machine.network.enter(side) if machine.network is not None else []


def _began(what: Run, pool: ChaosPool) -> Began:
    return Began(
        now(),
        datetime.now(UTC).isoformat(timespec="seconds"),
        what.command,
        what.seed,
        list(pool.names),
        what.seats,
        what.holders,
        what.lease_s,
        what.ttl_s,
        what.length_s,
        what.prices,
    )


def install(pool: ChaosPool, seats: Mapping[str, int], prices: Sequence[Code]):
    """Give the pool its license; the code of one feature expires in a few days."""
    expires = (datetime.now(UTC) + timedelta(days=EXPIRES_DAYS)).date()
    dated = max(seats)
    codes = [
        make_code(
            pool.vendor,
            feature=feature,
            count=count,
            pool=POOL,
            expires=expires if feature == dated else None,
        )
        for feature, count in seats.items()
    ]
    codes += [make_code(pool.vendor, pool=POOL, **asdict(price)) for price in prices]
    text = write_license_file(POOL, 1, [read_code(code, [pool.vendor.public]) for code in codes])
    answer = pool.ask(pool.names[0], "PUT", "/v1/license", content=text.encode())
    assert answer.status == 200, answer
    pool.wait_everywhere(
        lambda name: pool.get(name, "/v1/license").body["sequence"] == 1, 10, "the license is there"
    )


def _run_workload(
    what: Run,
    machine: Machine,
    pool: ChaosPool,
    proxies: Mapping[str, LoadBalancer],
    keeper: HistoryWriter,
):
    """Run clients, administrator and faults, then wait until the pool is back to normal."""
    kinds = [kind for kind in supported_faults(machine) if kind in what.faults]
    blows = plan(what.seed, what.length_s, pool.names, Times(what.lease_s, what.ttl_s), kinds)
    nemesis = Nemesis(pool, machine.network, blows, keeper)
    administrator = Administrator(pool, what.seats, what.seed, keeper)
    with ExitStack() as stack:
        crowd = stack.enter_context(
            ClientProcesses(what.directory / "visitors.log", "chaos.visitors")
        )
        watch = stack.enter_context(ServerMonitor(pool, keeper, lambda: nemesis.stopped))
        stack.callback(nemesis.heal_all)
        _start_clients(what, machine, pool, proxies, crowd)
        with administrator:
            _inject_faults(what, nemesis, watch, crowd)
        nemesis.heal_all()
        _settle(pool, nemesis, watch, keeper)
        left = administrator.tidy()
        _finding(keeper, "orders", [f"could not be done in the end: {what}" for what in left])
        crowd.leave()
        _wait_until_unused(what, pool)


def _start_clients(
    what: Run,
    machine: Machine,
    pool: ChaosPool,
    proxies: Mapping[str, LoadBalancer],
    crowd: ClientProcesses,
):
    wishes = what.wishes
    random.Random(what.seed).shuffle(wishes)
    far = round(len(wishes) * FAR_PART) if machine.network is not None else 0
    for side, part, raw in ((FAR, wishes[:far], 0), (NEAR, wishes[far:], RAW)):
        if part:
            proxy = proxies.get(side)
            urls, ca = ({proxy.kind: proxy.url}, str(proxy.ca)) if proxy else (pool.urls, "")
            orders = ClientConfig(
                side,
                urls,
                pool.client,
                what.seed,
                part,
                keep_in=str(what.directory),
                raw=raw,
                ca=ca,
                raw_features=("cad", "sim", "solve"),
            )
            crowd.gather(orders, _enter(machine, side), pool.environ)


def _inject_faults(what: Run, nemesis: Nemesis, watch: ServerMonitor, crowd: ClientProcesses):
    until_s, tally_s = now() + what.length_s, 0.0
    while now() < until_s:
        nemesis.tick(watch.well())
        if now() > tally_s:
            crowd.tally()  # raises if a process of visitors has ended
            tally_s = now() + _TALLY_S
        time.sleep(_TICK_S)  # between two looks


def _settle(pool: ChaosPool, nemesis: Nemesis, watch: ServerMonitor, keeper: HistoryWriter):
    """Wait until all servers have recovered after the last fault."""
    until_s = now() + _BACK_S
    while watch.well() != set(pool.names) and now() < until_s:
        nemesis.tick(watch.well())
        time.sleep(_TICK_S)  # between two looks
    lacking = sorted(set(pool.names) - watch.well())
    _finding(keeper, "come back", [f"{name} did not recover" for name in lacking])


def _wait_until_unused(what: Run, pool: ChaosPool):
    """Wait until no seat is in use. After a timeout, `table_faults` reports the remaining seats."""

    def used() -> int:
        answers = [pool.get(name, "/v1/features") for name in pool.names]
        return sum(f["in_use"] for a in answers if a.status == 200 for f in a["features"])

    until_s = now() + what.ttl_s * 1.1 + 3 * what.lease_s
    while used() and now() < until_s:
        time.sleep(_TICK_S)  # between two looks


def _run_final_checks(what: Run, pool: ChaosPool, keeper: HistoryWriter):
    """Run the final checks, stopping the servers partway through."""
    _finding(keeper, "table", table_faults(pool, what.seats))
    keeper.note(Checked(now(), "table", f"{len(pool.names)} servers agree"))
    files = [pool.data(name) / AUDIT_NAME for name in pool.names]
    _finding(keeper, "audit", audit_faults(pool))
    audited = audit_indices(files)
    keeper.note(Audited(audited))
    keeper.note(Checked(now(), "audit", f"{len(audited)} records"))
    try:
        pool.stop(*pool.names)
    except AssertionError as fault:
        _finding(keeper, "processes", [f"no orderly stop: {fault}"])
    found = digests({name: pool.data(name) for name in pool.names})
    _finding(keeper, "digests", list(found.faults))
    shown = next(iter(found.by_server.values()), "none")[:16]
    keeper.note(Checked(now(), "digests", f"{shown} at log index {found.index}"))
    _check_logs(what.directory, pool, keeper)


def _check_logs(directory: Path, pool: ChaosPool, keeper: HistoryWriter):
    _keep_logs(pool, directory)
    history = read(directory)
    full = {n for f in history.faults if f.broken.kind.startswith("disk") for n in f.broken.targets}
    lines = 0
    for name in pool.names:
        text = (pool.directory / f"{name}.log").read_text(encoding="utf-8", errors="replace")
        lines += text.count("\n")
        _finding(keeper, "logs", log_faults(name, text, disk_was_full=name in full))
    keeper.note(Checked(now(), "logs", f"{lines} lines"))


def _keep_logs(pool: ChaosPool, directory: Path):
    for name in pool.names:
        log = pool.directory / f"{name}.log"
        if log.exists():
            (directory / log.name).write_bytes(log.read_bytes())


def _finding(keeper: HistoryWriter, check: str, faults: list[str]):
    for fault in faults:
        print(f"  VIOLATED: {check}: {fault}", file=sys.stderr, flush=True)
        keeper.note(Finding(now(), check, fault))
