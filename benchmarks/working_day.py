"""Benchmark the morning of a working day, with everything switched on, and a server that is killed.

A pool of three real servers runs at default settings with https, proofs, and every license model
and kind of rule (see `support/full_pool.py`). It has a site with one server. A web UI is open, and
every server's metrics are scraped (see `support/observers.py`).

5,000 users arrive at random within five minutes, and use a random server first. Each opens a plain
feature and keeps it. 10% of them work at the site, and use nothing else. Another 15% also open two
applications that share a seat, and 1% check out an offline seat. Others run jobs of about
a minute, with pauses as long: 20% under a per-user limit, 15% paid with units, and 5% at a leveled
price. The license has a quarter more seats than the peak demand, and no request waits.

Every application is a client of its own, as in `benchmarks.mass_failover`, so a checkout's latency
includes a TCP connection and a full TLS handshake. When all users have arrived, the leader is
killed with `kill -9`. The *failover* lasts until its last seat has been taken over. The jobs
continue until the pool has reclaimed the dead server's seats.

That pool has the machine to itself. Afterward, three smaller pools go through the arrivals
together: one with a tenth of the users, its control, and one without users. The last shows the
fixed CPU cost, which would otherwise hide a growing cost per user. CPU time is counted until
all users have arrived. The exit status is 1 if a seat is lost, a proof is invalid, or a
request fails outside the failover.

Usage: python -m benchmarks.working_day [--users 5000] [--arrival 300] [--alone] [--json FILE]
"""

import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field, replace

import msgspec

from benchmarks.support.controls import compare, control_name
from benchmarks.support.full_pool import (
    SHARED_FEATURE,
    check_out_offline,
    hold_every_kind_of_seat,
    install_everything,
)
from benchmarks.support.load_generator import build_go_program, cpu_time_s
from benchmarks.support.observers import run_observers
from benchmarks.support.reporting import (
    SampleStats,
    format_table,
    make_argument_parser,
    report_results,
)
from benchmarks.support.seat_holders import App, HolderReport, TimedCheckout, run_go_holders
from benchmarks.support.systems import (
    FEATURE,
    FIXED_PRICE_PRODUCT,
    LEVELED_PRODUCT,
    LIMITED_FEATURE,
    PRICE,
    UNITS,
    Cluster,
    PoolSetup,
    pin_leader,
    poll_until,
    run_licraft_pool,
)
from licraft.client import Client
from licraft.schema.sites import SiteLimitsBody, SiteSettings

P99_GOAL_MS = 10.0
_SETUP = PoolSetup(https=True, proofs=True)
_AT_SITE = 0.10
_SHARING = 0.15
_OFFLINE = 0.01
_JOBS = {LIMITED_FEATURE: 0.20, FIXED_PRICE_PRODUCT: 0.15, LEVELED_PRODUCT: 0.05}
_JOB_S = 60.0
_HEADROOM = 1.25
_SPARE_SEATS = 30
_RECLAIM_MARGIN_S = 10.0
_ALL = "all"
_CONNECTED = "all, without connecting"
_FAILOVER = "during the failover"
_KINDS = {
    FEATURE: "plain",
    SHARED_FEATURE: "shared",
    LIMITED_FEATURE: "per-user limit",
    FIXED_PRICE_PRODUCT: "fixed price",
    LEVELED_PRODUCT: "leveled",
}


@dataclass(slots=True)
class Demand:
    """The applications of one day, and when users check out offline seats."""

    at_pool: list[App] = field(default_factory=list)
    at_site: list[App] = field(default_factory=list)
    offline: list[tuple[float, str]] = field(default_factory=list)

    def count_seats(self) -> dict[str, int]:
        """Return a license's seat counts for this demand."""
        changes: dict[str, list[tuple[float, int]]] = {}
        for app in self.at_pool + self.at_site:
            is_product = app.feature in (FIXED_PRICE_PRODUCT, LEVELED_PRODUCT)
            feature, count = (UNITS, PRICE) if is_product else (app.feature, 1)
            changes.setdefault(feature, []).append((app.start_s, count))
            changes[feature] += [(app.start_s + app.hold_s, -count)] if app.hold_s else []
        peaks = dict.fromkeys((FEATURE, SHARED_FEATURE, LIMITED_FEATURE, UNITS), 0)
        for feature, found in changes.items():
            in_use = 0
            for _, count in sorted(found):
                in_use += count
                peaks[feature] = max(peaks[feature], in_use)
        peaks[FEATURE] += len(self.offline)
        peaks[SHARED_FEATURE] //= 2
        return {name: round(peak * _HEADROOM) + _SPARE_SEATS for name, peak in peaks.items()}


@dataclass(frozen=True, slots=True)
class DayResult:
    """One pool's day. The latencies are those of granted checkouts, by kind."""

    users: int
    cpu_s: float
    seats_at_kill: int
    seats_lost: int
    failover_s: float
    least_valid_s: float
    latencies_ms: dict[str, SampleStats]
    denied: int
    not_granted_in_failover: dict[str, int]
    violations: list[str]


def plan_demand(
    users: int, arrival_s: float, end_s: float, urls: Sequence[str], site_url: str
) -> Demand:
    """Return the seeded demand that the module's docstring describes."""
    chance = random.Random(1)
    demand = Demand()
    for number in range(users):
        user = f"user{number}"
        at_s = chance.uniform(0, arrival_s)
        # Spreading the roles evenly gives pools of all sizes the same mix.
        role = number * 37 % 100 / 100
        if role < _AT_SITE:
            demand.at_site.append(App([site_url], FEATURE, user, at_s, verifies=False))
            continue
        app = App(chance.sample(list(urls), len(urls)), FEATURE, user, at_s)
        demand.at_pool.append(app)
        role -= _AT_SITE
        for activity, share in {SHARED_FEATURE: _SHARING, "offline": _OFFLINE, **_JOBS}.items():
            if 0 <= round(role, 2) < share:
                _add_activity(demand, activity, app, end_s, chance)
            role -= share
    return demand


def _add_activity(
    demand: Demand, activity: str, first: App, end_s: float, chance: random.Random
) -> None:
    at_s = first.start_s + chance.uniform(1, 5)
    change = msgspec.structs.replace
    if activity == "offline":
        demand.offline.append((at_s, first.user))
    elif activity == SHARED_FEATURE:
        demand.at_pool += [change(first, feature=activity, start_s=at_s + n) for n in (0, 2)]
    else:
        while at_s < end_s:
            hold_s = _JOB_S * chance.uniform(0.5, 1.5)
            verifies = activity == LIMITED_FEATURE
            job = change(first, feature=activity, start_s=at_s, hold_s=hold_s, verifies=verifies)
            demand.at_pool.append(job)
            at_s += hold_s + _JOB_S * chance.uniform(0.5, 1.5)


@contextmanager
def _run_pool_and_site(ttl_s: int) -> Iterator[tuple[Cluster, Cluster]]:
    environ = {"LICRAFT_TTL": f"{ttl_s}s"}
    with (
        run_licraft_pool(3, {FEATURE: 1}, environ, setup=_SETUP) as pool,
        run_licraft_pool(1, {}, environ, setup=_SETUP) as site,
    ):
        yield pool, replace(site, vendor=pool.vendor)


def _join_site(pool: Cluster, site: Cluster) -> None:
    settings = SiteSettings(features={FEATURE: SiteLimitsBody(floor=10)})
    with (
        Client(list(pool.urls.values()), pool.admin_token, verify=pool.ca) as parent,
        Client(list(site.urls.values()), site.admin_token, verify=site.ca) as branch,
    ):
        file = parent.add_site("branch", settings)
        branch.join_parent(msgspec.structs.replace(file, ca=(pool.folder / "ca.crt").read_text()))
        poll_until("the site's lease", lambda: any(f.deployed for f in branch.features()))


def _check_out_offline_seats(pool: Cluster, url: str, demand: Demand) -> list[str]:
    began_s = time.monotonic()
    ids = []
    with pool.open_http_client() as client:
        for at_s, user in sorted(demand.offline):
            # Each user arrives at the planned time.
            time.sleep(max(0.0, began_s + at_s - time.monotonic()))
            ids.append(check_out_offline(client, url, FEATURE, user))
    return ids


def _count_missing_offline_seats(pool: Cluster, url: str, ids: Sequence[str]) -> int:
    with pool.open_http_client(pool.admin_token) as client:
        listed = client.get(f"{url}/v1/offline", timeout=30).raise_for_status().json()["seats"]
    return len(set(ids) - {seat["id"] for seat in listed})


def _run_day(
    pool: Cluster,
    site: Cluster,
    users: int,
    arrival_s: float,
    ttl_s: int,
    ready: threading.Barrier,
    *,
    kills: bool,
) -> DayResult:
    after_kill_s = ttl_s + _RECLAIM_MARGIN_S if kills else 0.0
    (site_url,) = site.urls.values()
    urls = list(pool.urls.values())
    demand = plan_demand(users, arrival_s, arrival_s + after_kill_s, urls, site_url)
    install_everything(pool, demand.count_seats())
    _join_site(pool, site)
    victim_url = f"https://{pin_leader(pool).address}"
    victim = next(name for name, url in pool.urls.items() if url == victim_url)
    survivor_url = next(url for url in urls if url != victim_url)
    pids = [node.pid for node in (*pool.nodes.values(), *site.nodes.values())]
    with ExitStack() as running:
        python = running.enter_context(hold_every_kind_of_seat(pool, victim_url))
        observed = running.enter_context(run_observers(pool, survivor_url, victim_url))
        ready.wait()
        began_s = time.monotonic()
        cpu_s = -cpu_time_s(pids)
        at_pool = running.enter_context(
            run_go_holders(pool, demand.at_pool, timed=True, victim=victim)
        )
        at_site = running.enter_context(run_go_holders(site, demand.at_site, timed=True))
        offline = _check_out_offline_seats(pool, survivor_url, demand)
        # The kill comes at the peak, just after the last user has arrived.
        time.sleep(max(0.0, began_s + arrival_s + 1 - time.monotonic()))

        seats_at_kill = sum(holders.report(reset=True).held for holders in (at_pool, at_site))
        cpu_s += cpu_time_s(pids)
        if kills:
            pool.nodes[victim].kill()
        # Any seat that is not taken over expires within this time.
        time.sleep(after_kill_s)

        reports = at_pool.report_with_checkouts(), at_site.report_with_checkouts()
        lost = python.count_lost() + _count_missing_offline_seats(pool, survivor_url, offline)
    result = summarize_day(users, cpu_s, seats_at_kill, lost, *reports, was_killed=kills)
    result.violations.extend(observed.find_problems())
    return result


def summarize_day(
    users: int,
    cpu_s: float,
    seats_at_kill: int,
    others_lost: int,
    at_pool: HolderReport,
    at_site: HolderReport,
    *,
    was_killed: bool = True,
) -> DayResult:
    """Combine the Go clients' reports, whose times are relative to the kill."""
    failover_s = at_pool.last_takeover_s
    took_ms: dict[str, list[float]] = {
        kind: [] for kind in (_ALL, _CONNECTED, *_KINDS.values(), "at the site", _FAILOVER)
    }
    problems = Counter[str]()
    failover_problems = Counter[str]()

    def add(checkout: TimedCheckout, kind: str) -> None:
        in_failover = was_killed and -checkout.took_ms / 1e3 <= checkout.at_s <= failover_s
        if checkout.problem:
            (failover_problems if in_failover else problems)[checkout.problem] += 1
        elif in_failover:
            took_ms[_FAILOVER].append(checkout.took_ms)
        else:
            took_ms[_ALL].append(checkout.took_ms)
            took_ms[_CONNECTED].append(checkout.took_ms - checkout.connect_ms)
            took_ms[kind].append(checkout.took_ms)

    for checkout in at_pool.checkouts:
        add(checkout, _KINDS[checkout.feature])
    for checkout in at_site.checkouts:
        add(checkout, "at the site")
    denied = problems.pop("checkout 409 no_seats", 0)
    lost = others_lost + sum(at_pool.lost.values()) + sum(at_site.lost.values())
    checks = {
        f"{lost} seats were lost: {at_pool.lost} {at_site.lost}": lost > 0,
        "proofs were missing or invalid": at_pool.bad_proofs + at_site.bad_proofs > 0,
        f"checkouts failed outside the failover: {dict(problems)}": bool(problems),
        "no seat was taken over, so the kill tested nothing": was_killed and not failover_s,
    }
    return DayResult(
        users,
        cpu_s,
        seats_at_kill,
        lost,
        failover_s,
        at_pool.least_valid_s,
        {kind: SampleStats.from_values(each) for kind, each in took_ms.items() if each},
        denied,
        dict(failover_problems),
        [text for text, is_broken in checks.items() if is_broken],
    )


def measure(
    users: Mapping[str, int], arrival_s: float, ttl_s: int = 60, *, kills: bool = True
) -> dict[str, DayResult]:
    """Run a day for each number of users, all at the same time."""
    build_go_program("holders")
    ready = threading.Barrier(len(users))

    def run(name: str, pool: Cluster, site: Cluster) -> DayResult:
        try:
            return _run_day(pool, site, users[name], arrival_s, ttl_s, ready, kills=kills)
        except BaseException:
            ready.abort()
            raise

    with ExitStack() as running, ThreadPoolExecutor(len(users)) as threads:
        pools = {name: running.enter_context(_run_pool_and_site(ttl_s)) for name in users}
        days = {name: threads.submit(run, name, *pools[name]) for name in users}
        for day in days.values():
            if (fault := day.exception()) and not isinstance(fault, threading.BrokenBarrierError):
                raise fault
        return {name: day.result() for name, day in days.items()}


def format_costs(days: Mapping[str, DayResult]) -> str:
    """Return the table of CPU time per user, and the ratio of the large day to the small one."""
    fixed_s = days["empty"].cpu_s
    busy = {name: day for name, day in days.items() if day.users}
    rows = []
    for label, without_s in (("all CPU time", 0.0), ("without the fixed cost", fixed_s)):
        ms = {name: [(day.cpu_s - without_s) / day.users * 1e3] for name, day in busy.items()}
        figures = [f"{ms[name][0]:.1f}" for name in ("small", "large")]
        rows.append([label, *figures, str(compare(ms, "large", "small"))])
    sizes = [f"{days[name].users:,} users" for name in ("small", "large")]
    table = format_table(["CPU ms per user", *sizes, "Ratio"], rows)
    return f"{table}\n\nThe servers without users took {fixed_s:.1f} s of CPU time."


def _format_outcome(day: DayResult) -> str:
    p99_ms = day.latencies_ms[_ALL].p99
    goal = "met" if p99_ms < P99_GOAL_MS else "missed"
    return (
        f"{day.seats_lost} of {day.seats_at_kill:,} checkouts were lost, and {day.denied} denied.\n"
        f"The last seat was taken over after {day.failover_s:.1f} s, and every renewed seat had at "
        f"least {day.least_valid_s:.1f} s left.\n"
        f"Failed or denied during the failover: {day.not_granted_in_failover or 'none'}.\n"
        f"The p99 is {p99_ms:.1f} ms (goal {P99_GOAL_MS:g} ms: {goal})."
    )


def main() -> None:
    """Run the benchmark, print the tables, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--users", type=int, default=5000)
    parser.add_argument("--arrival", type=float, default=300.0, help="seconds")
    parser.add_argument("--ttl", type=int, default=60, help="seconds; at least 12")
    parser.add_argument("--alone", action="store_true", help="leave out the smaller pools")
    options = parser.parse_args()
    if options.users < 100:
        parser.error("--users must be at least 100")
    days = measure({"large": options.users}, options.arrival, options.ttl)
    if not options.alone:
        few = options.users // 10
        users = {"small": few, control_name("small"): few, "empty": 0}
        days |= measure(users, options.arrival, options.ttl, kills=False)
    rows = [
        [kind, f"{ms.count:,}", f"{ms.median:.1f}", f"{ms.p99:.1f}", f"{ms.worst:.0f}"]
        for kind, ms in days["large"].latencies_ms.items()
    ]
    what = f"{options.users:,} users arrive within {options.arrival:g} s. Granted checkouts:"
    heads = ["Checkouts", "Count", "Median ms", "p99 ms", "Worst ms"]
    report_results(options, what, heads, rows, {name: asdict(day) for name, day in days.items()})
    print(f"\n{_format_outcome(days['large'])}")
    if not options.alone:
        print(f"\n{format_costs(days)}")
    if violations := [f"{name}: {text}" for name, day in days.items() for text in day.violations]:
        sys.exit("\n".join(violations))


if __name__ == "__main__":
    main()
