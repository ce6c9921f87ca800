"""Compares the usage report and the signed statements with the model's history, after a run.

The model knows the seats in use after each step, but not the order of all that happens within one.
A peak must therefore lie between two bounds, which are equal for most features.
"""

from collections import Counter, defaultdict
from datetime import UTC, datetime
from math import inf
from unittest.mock import patch

import msgspec
from support.virtual.usage_reports import run_job

from consistency import sold
from consistency import vocabulary as v
from consistency.responses import require
from consistency.state import State
from licraft.licensing.statements import read_statements
from licraft.schema.problems import Problem
from licraft.schema.usage_report import UseSheet
from licraft.schema.usage_statement import add_months
from licraft.server.admin.views import usage_reports

FIRST_MONTH = "2026-11"
DENIAL_S, GOSSIP_S = 4.0, 1.0
CRASHES = v.Restart | v.Failover


class UsageHistory:
    """The model's states after each step, and the figures that follow from them."""

    def __init__(self):
        self._states, self._requests, self._denials = [State()], {}, []
        self._least, self._least_billed, self._most = Counter(), Counter(), Counter()
        self._most_places, self._crashed, self._optional_denials = Counter(), set(), 0

    def record(self, step, states):
        operation, before, self._states = step.operation, self._states, states
        if isinstance(operation, v.Request):
            self._requests[operation.id] = operation
        elif isinstance(operation, CRASHES):
            self._crashed.add(operation.at)
        self._optional_denials += isinstance(operation, v.Withdraw | v.LateRetry)
        responses = [each for each in step.observed if each.id in self._requests]
        self._denials += [each for each in responses if isinstance(each, v.Denied)]
        for feature in {code.feature for code in states[0].license if code.named_users}:
            self._most_places |= {feature: states[0].count_places(feature)}
        has_grants = any(isinstance(each, v.Granted) for each in responses)
        for feature in {each.claim.counted for state in states for each in state.holdings}:
            in_use = [sold.charge(state.claims_in_use(feature)) for state in states]
            self._least |= {feature: min(in_use)}
            self._least_billed |= {feature: min(_count_billed(each, feature) for each in states)}
            self._most |= {feature: max(in_use)}
            for old in before if has_grants else ():
                self._most |= {
                    feature: max(_count_in_passing(old, new, operation, feature) for new in states)
                }

    async def check(self, pool, driver):
        await pool.advance(DENIAL_S)
        for name in pool.names:  # This saves waiting a minute for the denials that are aggregated.
            pool.server(name).activity.denials.close()
        await pool.advance(GOSSIP_S)
        if driver.events:  # The run has ended with waiting requests, and the model is behind.
            return
        crashed = {pool.names[at % len(pool.names)] for at in self._crashed}
        name = min(pool.names, key=lambda each: each in crashed)
        with patch.object(usage_reports._ReportProcess, "run", run_job):
            report, billed = await _fetch_usage(pool, name)
        features = {use.feature: use for use in report.features}
        for feature in sorted({*features, *billed, *self._most}):
            peak = features[feature].peak if feature in features else 0
            self._check_peak("report", feature, peak, self._least[feature])
            peak = max((use.peak for use in billed[feature]), default=0)
            self._check_peak("statement", feature, peak, self._least_billed[feature])
        for feature, use in features.items():
            self._check_places(use, billed[feature])
        self._check_denials(report)

    def _check_range(self, kind, found, least, most, about=""):
        """A crash loses a server's last events, so the figures can then be too low."""
        require(found <= most, f"{kind} too high", f"{about} {found}, at most {most}")
        is_enough = found >= least or self._crashed
        require(is_enough, f"{kind} too low", f"{about} {found}, at least {least}")

    def _check_peak(self, source, feature, peak, least):
        self._check_range(f"the {source}'s peak is", peak, least, self._most[feature], feature)

    def _check_places(self, use, billed):
        feature, named = use.feature, use.named_users
        places = self._states[0].count_places(feature)
        require((named.places if named else 0) == places, "wrong places in the report", use)
        found = max((each.named_places or 0 for each in billed), default=0)
        most = self._most_places[feature]
        self._check_range("the statement's places are", found, most, most, feature)

    def _check_denials(self, report):
        denials = [each for each in self._denials if self._is_logged(each)]
        # No client sees how often the pool is denied the seats for an advance booking.
        plans = [each for each in self._requests.values() if isinstance(each, v.BookInAdvance)]
        most = inf if plans else len(self._denials) + self._optional_denials
        self._check_range("the number of denials is", report.denials.total, len(denials), most)
        for use in report.features:
            possible = [each for each in self._denials if each.cause == "named_users"]
            certain = [each for each in possible if each.detail.startswith(f"{use.feature}:")]
            least, most = (
                len({self._requests[each.id].client.user for each in some})
                for some in (filter(self._is_logged, certain), possible)
            )
            most += len(plans)
            found = use.named_users.turned_away if use.named_users else 0
            self._check_range("the people turned away are", found, least, most, use.feature)

    def _is_logged(self, denial):
        """A plan asks for no seats yet, and a job's repeated denials may count as one."""
        is_optional = isinstance(self._requests[denial.id], v.BookInAdvance | v.Enlarge)
        return denial.code != "resend" and not is_optional


def _count_billed(state, feature):
    """A statement counts a program that has died only until its last heartbeat."""
    holdings = [each for each in state.holdings_of(feature) if not each.is_booking]
    dead = [each for each in holdings if not each.lingers and all(h.timeout for h in each.holders)]
    # A dead member of a leveled group may account for all of its charge.
    groups = {each.claim.level_group for each in dead} - {None}
    return sold.charge(
        each.claim for each in holdings if each not in dead and each.claim.level_group not in groups
    )


def _count_in_passing(old, new, operation, feature):
    """Return the most seats that a step can have had in use, if it granted before it freed.

    Creating a booking is a brief checkout (usage-statements.rst).
    """
    before, after = (
        {(each.request.id, each.claim.feature): each for each in state.holdings_of(feature)}
        for state in (old, new)
    )
    ended = operation.target if isinstance(operation, v.GiveBack | v.WriteOff) else None
    enlarged = operation.booking if isinstance(operation, v.Enlarge) else None
    claims = [
        each.claim
        for key, each in (before | after).items()
        if key[0] != ended and not (each.is_booking and key in before and key[0] != enlarged)
    ]
    return min(sold.charge(claims), max(old.capacity(feature), new.capacity(feature)))


async def _fetch_usage(pool, name):
    """Return a server's report, and each feature's entries in the statements of all months."""
    service = pool.server(name).admin.usage_reports
    report = await service.get_report({"from": f"{FIRST_MONTH}-01", "zone": "UTC"})
    sheet = msgspec.json.decode(report, type=UseSheet)
    month, billed = FIRST_MONTH, defaultdict(list)
    while month <= f"{datetime.fromtimestamp(pool.clocks[name].wall(), UTC):%Y-%m}":
        found = [await service.get_statement({"month": month})]
        if isinstance(found[0], Problem):  # Keys that never replaced each other are two vendors.
            require(found[0].field == "vendor", "no statement", found[0].detail)
            found = [
                await service.get_statement({"month": month, "features": use.feature})
                for use in sheet.features
            ]
        for signed in found:
            if getattr(signed, "field", "") == "features":  # It was not licensed in this month.
                continue
            (verified,) = read_statements(msgspec.json.encode(signed).decode())
            for use in verified.statement.features:
                billed[use.feature].append(use)
        month = add_months(month, 1)
    return sheet, billed
