"""An oracle for the scan triggers: no round may leave out what a full scan would find.

Rounds start at the same times whatever they examine, so nothing is then found later than by
scanning everything in each round.
"""

from contextlib import contextmanager
from copy import copy
from itertools import chain
from unittest.mock import patch

from licraft.core.site_records.sites import SITE_ID_PREFIX
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.checkout.quotas.scan_triggers import ScanBacklog


@contextmanager
def compared_with_full_scans():
    """Raise AssertionError at the end if any server's round has left out a claim."""
    faults = []
    restart, scan = QuotaClaimer._restart_backfill_scan, QuotaClaimer._scan_for_stale_claims

    def check(claimer, kind, backlog, find):
        if not backlog.has_all and (ids := find(claimer).difference(copy(backlog).take())):
            context = claimer._context
            where = f"{context.name} at index {context.state.index}"
            faults.append(f"{where} would not look for the {kind} claims of {sorted(ids)[:5]}")

    def checked_restart(claimer, *, is_full=True):
        if not is_full:
            check(claimer, "missing", claimer.scan_triggers.missing, _find_missing)
        restart(claimer, is_full=is_full)

    def checked_scan(claimer):
        if not claimer._stale_claim_scan.__length_hint__():
            check(claimer, "stale", claimer.scan_triggers.stale, _find_unused)
        scan(claimer)

    with (
        patch.object(QuotaClaimer, "_restart_backfill_scan", checked_restart),
        patch.object(QuotaClaimer, "_scan_for_stale_claims", checked_scan),
    ):
        yield
    assert not faults, faults[0]


def _find_missing(claimer):
    finder = copy(claimer.missing_claims)
    finder._backlog = ScanBacklog()  # The oracle must not schedule anything.
    return {each.id for each in chain.from_iterable(finder.iter_batches()) if each}


def _find_unused(claimer):
    """Return a server's claims without a checkout, including those that are protected for now."""
    state, ledger = claimer._state, claimer._grants.ledger
    return {
        id
        for id, claim in state.quotas.claims.items()
        if claimer._context.name in claim.servers
        and not (ledger.get(id) or id in ledger.departing)
        and not (id in state.pool_held and id.startswith(SITE_ID_PREFIX))
    }
