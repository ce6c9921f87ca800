"""The parent's decision whether a pool with a site's credential may act as that site."""

from collections.abc import Callable

from licraft.core.command_outcomes import DenialCode
from licraft.core.log.commands import AdmitSitePool, Command, RecordSiteCandidate
from licraft.core.rules.site_identity import is_vacant
from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import Site
from licraft.schema.problems import Problem
from licraft.schema.sites import CHECKING_SITE, SITE_CHECK_S
from licraft.server.consensus.proposer import wait_for_outcome
from licraft.server.context import ServerContext
from licraft.server.sites.messages import LeaseRequest, SiteRequest
from licraft.server.sites.status import is_unreported

_MAX_PAUSE_S = 60.0
"""A candidate that was not heard for this long waits again: the outage may have been here."""


class SiteIdentityGuard:
    """Keeps a second pool from displacing a connected site (see `core.rules.site_identity`)."""

    def __init__(self, context: ServerContext, check_rate: Callable[[str], Problem | None]) -> None:
        self._context = context
        self._check_rate = check_rate
        self._heard_s: dict[str, dict[str, tuple[float, float]]] = {}
        """By site and candidate: when this server first heard it, and when it last did."""

    async def check(self, name: str, request: SiteRequest) -> Problem | None:
        """Return an error unless the sender is the site's pool, or becomes it with this request."""
        state = self._context.state
        instance = request.instance
        site = state.sites[name]
        if isinstance(request, LeaseRequest) and request.was_refused and is_unreported(site):
            # Its report would free the seats that are withheld for the other pool.
            return Problem(409, DenialCode.SUPERSEDED, f"another pool is already the site {name}")
        if instance == site.instance:
            return None
        if not isinstance(request, LeaseRequest):
            return _refuse_past_pool(name, site, instance)
        credential = site.credential
        if (command := self._choose_command(name, site, request)) is not None:
            if denial := self._check_rate(f"{name} (new pool)"):  # Not the current pool's limit.
                return denial
            await wait_for_outcome(self._context.proposer.submit(command), timeouts.COMMIT_S)
        site = self._context.state.sites.get(name, Site(""))
        if (site.instance, site.credential) == (instance, credential):
            self._heard_s.pop(name, None)
            return None
        refusal = None if command else _refuse_past_pool(name, site, instance)
        return refusal or Problem(503, DenialCode.RECOVERING, f"{CHECKING_SITE} {name}")

    def _choose_command(self, name: str, site: Site, request: LeaseRequest) -> Command | None:
        instance = request.instance
        admit = AdmitSitePool(name, site.credential, instance, request.serial, request.replaces)
        if not instance or request.serial <= site.past_serials.get(instance, 0):
            return None
        if request.replaces or is_vacant(site):
            return admit
        if instance in site.past_instances:
            return None
        waited_s = self._measure_wait_s(name, site, instance)
        if instance not in site.candidates:
            return RecordSiteCandidate(name, instance)
        return admit if waited_s >= SITE_CHECK_S else None

    def _measure_wait_s(self, name: str, site: Site, instance: str) -> float:
        now = self._context.now()
        before = self._heard_s.get(name, {})
        heard = self._heard_s[name] = {id: before[id] for id in site.candidates if id in before}
        first_s, last_s = heard.get(instance, (now, now))
        heard[instance] = first_s if now - last_s < _MAX_PAUSE_S else now, now
        return now - heard[instance][0]


def _refuse_past_pool(name: str, site: Site, instance: str) -> Problem | None:
    if instance not in site.past_instances:
        return None
    how = "is already" if site.past_serials.get(instance) == 0 else "has since joined as"
    return Problem(409, DenialCode.SUPERSEDED, f"another pool {how} the site {name}")
