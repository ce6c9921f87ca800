"""Evaluation of the site policy for a client: access, priority, limits and reservations."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from datetime import datetime, tzinfo

from msgspec import UnsetType

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.license import NO_LICENSE
from licraft.core.pool.policy import NO_POLICY
from licraft.core.prices import Product
from licraft.core.product_version import count_too_old_versions
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.errors import TextError
from licraft.policies.ldap_membership import LdapMembership
from licraft.policies.policy import (
    Policy,
    QuotaDemand,
    SoldProducts,
    read_policy,
)
from licraft.policies.rule import DEFAULT_PRIORITY, PolicyRule
from licraft.policies.schedule import to_utc_datetime
from licraft.policies.site_rules import adapt_for_site
from licraft.policies.subjects import MAX_NAME, PolicyClient
from licraft.schema.checkouts import ClientInfo
from licraft.schema.demand import Attribution, SharedLimit, split_limits
from licraft.schema.problems import Problem
from licraft.server.checkout.model.denial_helpers import build_feature_denial
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.consensus.rpc import EMPTY, RAW, Rpc
from licraft.server.license.terms import LicensedTerms
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.util.clock import format_timestamp
from licraft.util.user_host_matching import fold_name

log = logging.getLogger(__name__)

POLICY_RPC: Rpc[bytes, None] = Rpc(b"policy:", RAW, EMPTY)
"""Has another server read the policy that follows, which is about to be installed."""
CLIENT_ADDRESS: ContextVar[str] = ContextVar("licraft_caller", default="")
"""The source address of the current HTTP request, set by the API layer."""
ANONYMOUS_CLIENT = ClientInfo()
MAX_CACHED_DECISIONS = 50_000
"""The size limit of each decision cache. There is one entry per client identity and feature."""

EMPTY_POLICY = Policy(0, [], [])
TIMER_VERBS = frozenset(("idle", "linger", "max_time"))
"""The kinds of rules that apply to a checkout after its request has ended."""
_DAY_S = 86_400
_MAX_LOGGED = 8
"""How many of a request's groups and limits are logged, because a site copies only short lines."""
_MAX_LIMIT = 2**31

type _Name = str | UnsetType
type _CacheKey = tuple[str, str, str, str, _Name, str, _Name]
"""The feature name, followed by the fields of a `PolicyClient` as the client sent them."""


class PolicyEvaluator:
    """The installed site policy, with a cache of recent decisions.

    Parsing a large policy takes about a second, so it is done in a thread. The previous policy
    stays in effect meanwhile, and requests that the new policy might deny must await
    `wait_until_loaded`.
    """

    def __init__(
        self, replicated: ReplicatedState, terms: Callable[[], LicensedTerms] | None = None
    ) -> None:
        """`terms` returns the installed license, whose prices reservations of products need."""
        self._terms = terms
        self._replicated = replicated
        self._file = NO_POLICY
        self._license = NO_LICENSE
        self._period_s = _DAY_S
        self._period = 0
        self._denial_cache: dict[_CacheKey, Problem | None] = {}
        self._demand_cache: dict[_CacheKey, QuotaDemand | None] = {}
        self._groups_cache: dict[_CacheKey, tuple[str, ...]] = {}
        self._reserved_cache: dict[str, int] | None = None
        self._keys_cache: dict[tuple[_CacheKey, tuple[str, ...]], tuple[str, ...]] = {}
        self._recountable_cache: dict[str, bool] = {}
        self._timers_by_address = frozenset[str]()
        self._has_limits_by_address = False
        self._limit_subjects: dict[str, str] = {}
        self._reservation_keys_cache: dict[str, frozenset[str]] = {}
        self._generation = 0
        self._ldap = LdapMembership()
        self._ldap_revision = 0
        self.ldap_generation = 0
        """A counter that increases whenever the members of an LDAP group change."""
        self._preloaded: tuple[str, Policy] = "", EMPTY_POLICY
        self.current = EMPTY_POLICY
        """The installed policy, or the previous policy while the new one is being parsed."""
        self.loading: asyncio.Future[Policy] | None = None

    @property
    def policy(self) -> Policy:
        """The policy currently in effect; an empty policy if none is installed."""
        self._invalidate_if_stale()
        return self.current

    @property
    def cache_generation(self) -> int:
        """A counter that increases whenever earlier policy decisions may have become invalid."""
        self._invalidate_if_stale()
        return self._generation

    def _invalidate_if_stale(self) -> None:
        """Clear the caches if the license changed or a timed rule may have started or ended."""
        state = self._replicated.state
        if state.license is not self._license or state.time_s // self._period_s != self._period:
            self._license = state.license
            self._period = state.time_s // self._period_s
            self._invalidate_caches()

    def _invalidate_caches(self) -> None:
        self._denial_cache = {}
        self._demand_cache = {}
        self._groups_cache = {}
        self._reserved_cache = None
        self._keys_cache = {}
        self._recountable_cache = {}
        self._reservation_keys_cache = {}
        self._generation += 1

    def load_if_changed(self) -> None:
        """Start parsing the installed policy if it has changed, and update its LDAP groups.

        Call this after each state change.
        """
        file = self._replicated.state.policy
        ldap = self._replicated.state.ldap
        if ldap.revision != self._ldap_revision:
            self._ldap_revision = ldap.revision
            if self._ldap.update({name: group.members for name, group in ldap.groups.items()}):
                self.ldap_generation += 1
                self._invalidate_caches()
        if file is self._file or self.loading is not None:
            return  # Parse one at a time: a replayed log may contain many policies.
        self._file = file
        text, prepared = self._preloaded
        if not file.number:
            self._activate_policy(EMPTY_POLICY)
        elif text == file.text and bool(prepared.ldap_groups) == bool(file.ldap_groups):
            self._preloaded = "", EMPTY_POLICY
            self._activate_policy(prepared)
        else:
            self.loading = reading = self._parse_in_thread(file.text, bool(file.ldap_groups))
            if reading.done():
                self._on_parsed(reading)
            else:
                reading.add_done_callback(self._on_parsed)

    async def wait_until_loaded(self) -> None:
        """Wait until the installed policy has been parsed and is in effect."""
        while self.loading is not None:
            await asyncio.wait([self.loading])

    async def preload(self, text: str) -> Policy:
        """Parse and cache a policy that may be installed soon.

        Raise `TextError` if it is invalid.
        """
        policy = await self._parse_in_thread(text, True)
        self._preloaded = text, policy
        return policy

    async def preload_from_peer(self, body: bytes) -> None:
        """Preload a policy that a peer is about to install; ignore it if it cannot be parsed."""
        with suppress(TextError, UnicodeDecodeError):
            await self.preload(body.decode())

    def _parse_in_thread(self, text: str, allow_ldap: bool) -> asyncio.Future[Policy]:
        state = self._replicated.state
        features = list(state.table.features)
        is_site = state.uplink is not None
        return asyncio.get_running_loop().run_in_executor(
            None, _parse_policy, text, features, allow_ldap, is_site
        )

    def _on_parsed(self, reading: asyncio.Future[Policy]) -> None:
        number = self._file.number
        error = reading.exception()
        if error is None:
            self._activate_policy(reading.result())
        else:  # The policy may use syntax that only a newer release understands.
            cause = None if isinstance(error, TextError) else error
            log.error(
                "policy %d cannot be parsed and is not enforced on this server: %s",
                number,
                error,
                exc_info=cause,
            )
            self._activate_policy(Policy(number, [], []))
        self.load_if_changed()  # Another policy may have been installed in the meantime.

    def _activate_policy(self, policy: Policy) -> None:
        if not self._file.counts_by_rule:
            policy = policy.with_counters_by_line()
        self.current = policy
        self.loading = None
        self._timers_by_address = TIMER_VERBS.intersection(
            rule.verb for rule in policy.rules if _depends_on_address(rule)
        )
        self._has_limits_by_address = any(
            rule.verb == "limit" and _depends_on_address(rule) for rule in policy.rules
        )
        self._limit_subjects = {
            rule.counter_name: rule.common_subject for rule in policy.rules if rule.verb == "limit"
        }
        self._period_s = 60 if policy.has_schedules else _DAY_S
        self._invalidate_caches()

    def check_access(
        self, feature: str, client: ClientInfo | None, at_s: int | None = None
    ) -> Problem | None:
        """Return a denial if the policy excludes the client from the feature, otherwise None.

        The policy is evaluated for the current time, or for `at_s` on the pool clock. If the
        feature becomes available to the client later, the denial's `opens` field says when.
        """
        policy = self.policy
        if not policy.rules:
            return None
        if at_s is not None:
            return _evaluate_access(
                policy,
                feature,
                self._make_policy_client(_make_cache_key(feature, client)),
                to_utc_datetime(at_s),
            )
        cache_key = _make_cache_key(feature, client)
        if cache_key not in self._denial_cache:
            if len(self._denial_cache) >= MAX_CACHED_DECISIONS:
                self._denial_cache.clear()
            policy_client = self._make_policy_client(cache_key)
            self._denial_cache[cache_key] = _evaluate_access(
                policy, feature, policy_client, self._pool_time()
            )
        return self._denial_cache[cache_key]

    def check_product_access(
        self, feature: str, product: str, client: ClientInfo | None, at_s: int | None = None
    ) -> Problem | None:
        """Like `check_access`, for a product that is paid with `feature`. Both must be allowed.

        A rule that covers both names, such as a final `deny *`, counts only for the product.
        """
        denial = self.check_access(product, client, at_s)
        if denial is not None or (denial := self.check_access(feature, client, at_s)) is None:
            return denial
        at = self._pool_time() if at_s is None else to_utc_datetime(at_s)
        policy_client = self._make_policy_client(_make_cache_key(feature, client))
        rule = self.current.find_access_rule(feature, policy_client, at)
        return None if self.current.covers(rule, product) else denial

    def _make_policy_client(self, key: _CacheKey) -> PolicyClient:
        _, user, host, address, project, app, display = key
        client = PolicyClient(user, host, address, project or "", app, display or "")
        return self._ldap.add_groups(client)

    def _pool_time(self) -> datetime:
        return to_utc_datetime(self._replicated.state.time_s)

    def find_rule(
        self,
        verb: str,
        feature: str,
        client: ClientInfo | None,
        at_s: float | None = None,
        product: str = "",
    ) -> PolicyRule | None:
        """Return the first policy rule of a kind that matches the client now or at `at_s`.

        `verb` is the keyword that names the kind of rule, such as `idle`. If the feature pays for a
        `product`, a rule for that takes precedence.
        """
        policy = self.policy
        if verb not in policy.rule_types:
            return None
        at = self._pool_time() if at_s is None else to_utc_datetime(int(at_s))
        policy_client = self._make_policy_client(_make_cache_key(feature, client))
        own = policy.find_first_rule(verb, product, policy_client, at) if product else None
        return own or policy.find_first_rule(verb, feature, policy_client, at)

    def find_holder_rule(
        self, verb: str, fields: TokenFields, at_s: float | None = None
    ) -> PolicyRule | None:
        """Like `find_rule`, for the holder of a token.

        A request that a peer has forwarded has no address. If the token has none either, the holder
        may be exempt, so no rule applies. The same goes for the project and display of a job step.
        """
        address = fields.address or CLIENT_ADDRESS.get()
        product = fields.product_name
        if not address and verb in self._timers_by_address:
            rules_for = self.policy.index_by_feature(verb).rules_for
            if any(map(_depends_on_address, rules_for(fields.feature) + rules_for(product))):
                return None
        if is_step_checkout(fields.id):
            rules_for = self.policy.index_by_feature(verb).rules_for
            rules = rules_for(fields.feature) + rules_for(product)
            if any(map(_depends_on_project_or_display, rules)):
                return None
        token = CLIENT_ADDRESS.set(address)
        try:
            return self.find_rule(verb, fields.feature, fields.client_info, at_s, product)
        finally:
            CLIENT_ADDRESS.reset(token)

    def queue_priority(self, feature: str, client: ClientInfo | None, product: str = "") -> int:
        """Return the client's priority in the feature's queue. Lower values are served first."""
        policy = self.policy
        if policy.rule_types.isdisjoint(("priority", "reserve")):
            return DEFAULT_PRIORITY
        policy_client = self._make_policy_client(_make_cache_key(feature, client))
        return policy.queue_priority(feature, policy_client, self._pool_time(), product)

    def may_overtake_in_queue(self, feature: str, count: int, client: ClientInfo | None) -> bool:
        """Return whether a request for `count` seats may be served before larger waiting ones."""
        rule = self.find_rule("overtake", feature, client)
        return rule is not None and count <= rule.seats

    def attribute_request(self, client: ClientInfo | None, version: str | None) -> Attribution:
        """Return the groups, the project and the version under which a request is logged."""
        groups = self._find_groups(_make_cache_key("", client))
        project = (client or ANONYMOUS_CLIENT).project
        return {"groups": groups, "project": project or "", "version": version or ""}

    def _find_groups(self, key: _CacheKey) -> tuple[str, ...]:
        if not self.current.groups.names:
            return ()
        groups = self._groups_cache.get(key)
        if groups is None:
            if len(self._groups_cache) >= MAX_CACHED_DECISIONS:
                self._groups_cache.clear()
            found = self.current.groups.find_groups(self._make_policy_client(key))
            groups = self._groups_cache[key] = tuple(n[:MAX_NAME] for n in found[:_MAX_LOGGED])
        return groups

    def find_limits(
        self, feature: str, client: ClientInfo | None, product: Product | None
    ) -> Attribution:
        """Return the policy's limits on a request for seats or units of a feature."""
        demand = self.quota_demand(feature, client, product.feature if product else "")
        found = [(0, seats, key) for key, seats in demand.limits] if demand else []
        if product and (own := self.quota_demand(product.feature, client)):
            found += ((product.seats, seats, key) for key, seats in own.limits)
        logged = []
        for product_seats, seats, key in sorted(found)[:_MAX_LOGGED]:
            subject = self._limit_subjects.get(key.partition("/")[2], "")
            logged.append(SharedLimit(key, min(seats, _MAX_LIMIT), subject, product_seats))
        return split_limits(logged) if logged else {}

    def attribute_checkout(self, checkout: LedgerCheckout) -> tuple[ClientIdentity, Attribution]:
        """Return a checkout's client and what it counts against, both of which are in its token."""
        fields = decode_trusted_token(checkout.token)
        who = fields.client
        address = fields.address
        project = fields.project
        key = "", who.user, who.host, address, project, who.app, fields.display
        groups = self._find_groups(key)
        found: Attribution = {"groups": groups, "project": project, "version": fields.app_version}
        if "limit" in self.current.rule_types and (address or not self._has_limits_by_address):
            token = CLIENT_ADDRESS.set(address)
            try:
                found.update(self.find_limits(fields.feature, fields.client_info, fields.product))
            finally:
                CLIENT_ADDRESS.reset(token)
        return who, found

    def quota_demand(
        self, feature: str, client: ClientInfo | None, product: str = ""
    ) -> QuotaDemand | None:
        """Return the policy's limits and reservations that a checkout counts against.

        Return None if there are none. `product` is what the seats pay for.
        """
        policy = self.policy
        if not policy.has_quotas:
            return None
        cache_key = _make_cache_key(f"{feature}\n{product}" if product else feature, client)
        if cache_key not in self._demand_cache:
            if len(self._demand_cache) >= MAX_CACHED_DECISIONS:
                self._demand_cache.clear()
            policy_client = self._make_policy_client(cache_key)
            versions = self._count_versions(feature)
            self._demand_cache[cache_key] = policy.quota_demand(
                feature,
                policy_client,
                self._pool_time(),
                versions,
                product,
                self._list_sold(feature),
            )
        return self._demand_cache[cache_key]

    def product_demand(self, product: str, client: ClientInfo | None) -> QuotaDemand | None:
        """Return the quotas that count seats of a product which are paid with another feature."""
        demand = self.quota_demand(product, client)
        if (
            demand is None
            or not demand.reserved
            or product not in self._replicated.state.table.features
        ):
            return demand
        # The reservation, whose key is the last, is for the product's own seats.
        return QuotaDemand(demand.keys[:-1], demand.limits) if demand.keys[:-1] else None

    def _list_sold(self, feature: str) -> SoldProducts:
        if self._terms is None or "reserve" not in self.current.rule_types:
            return ()
        terms = self._terms()
        features = self._replicated.state.table.features
        names = (name for name in terms.products.get(feature, ()) if name not in features)
        first = [(name, terms.licensed_prices(name)[0].price) for name in names]
        return [(name, price) for name, price in first if price.paid_with == feature]

    def can_recount_limits(self, feature: str) -> bool:
        """Return whether a checkout's token is enough to find the feature's limits for it."""
        policy = self.policy
        if feature not in self._recountable_cache:
            self._recountable_cache[feature] = policy.can_recount_limits(feature)
        return self._recountable_cache[feature]

    def counts_by_address(self, feature: str) -> bool:
        """Return whether a limit or reservation of the feature depends on clients' addresses."""
        return any(
            _depends_on_address(rule)
            for verb in ("limit", "reserve")
            for rule in self.policy.index_by_feature(verb).rules_for(feature)
        )

    def updated_quota_keys(
        self, feature: str, client: ClientInfo, keys: tuple[str, ...], product: str = ""
    ) -> tuple[str, ...] | None:
        """Return a checkout's new quota counters if its user's LDAP groups have changed them."""
        cache_key = _make_cache_key(f"{feature}\n{product}", client), keys
        if cache_key not in self._keys_cache:
            if len(self._keys_cache) >= MAX_CACHED_DECISIONS:
                self._keys_cache.clear()
            policy_client = self._make_policy_client(cache_key[0])
            self._keys_cache[cache_key] = self.current.update_quota_keys(
                feature, policy_client, keys, product, self._list_sold(feature)
            )
        found = self._keys_cache[cache_key]
        return None if set(found) == set(keys) else found

    def updated_product_keys(
        self, product: str, client: ClientInfo, keys: tuple[str, ...]
    ) -> tuple[str, ...] | None:
        """Like `updated_quota_keys`, for the counters of `product_demand`."""
        found = self.updated_quota_keys(product, client, keys)
        if (
            found
            and product in self._replicated.state.table.features
            and self.active_reservations(product)
        ):
            found = found[:-1]
        return None if found is None or set(found) == set(keys) else found

    def active_reservations(self, feature: str) -> tuple[tuple[str, int], ...]:
        """Return the feature's current reservations as (quota counter key, seats) pairs."""
        policy = self.policy
        if "reserve" not in policy.rule_types:
            return ()
        return policy.list_reservations(
            feature, self._pool_time(), self._count_versions(feature), self._list_sold(feature)
        )

    def reservation_keys(self, feature: str) -> frozenset[str]:
        """Return the keys of `active_reservations`. Each checkout must have one of them."""
        self._invalidate_if_stale()
        if feature not in self._reservation_keys_cache:
            keys = frozenset(key for key, _ in self.active_reservations(feature))
            self._reservation_keys_cache[feature] = keys
        return self._reservation_keys_cache[feature]

    def reserved_seats_by_feature(self) -> dict[str, int]:
        """Return the number of currently reserved seats for each feature that has any."""
        policy = self.policy
        if self._reserved_cache is None:
            features = (
                self._replicated.state.table.features if "reserve" in policy.rule_types else ()
            )
            sums = {
                name: sum(seats for _, seats in self.active_reservations(name)) for name in features
            }
            self._reserved_cache = {name: seats for name, seats in sums.items() if seats}
        return self._reserved_cache

    def find_version_reservations(self, feature: str, position: int) -> dict[tuple[str, int], int]:
        """Return the reservations that need the licensed version at `position`, or a later one.

        Each (quota counter key, seats) pair maps to the position of the oldest version it can use.
        """
        policy = self.policy
        if "reserve" not in policy.rule_types:
            return {}
        versions = self._replicated.state.table.features[feature].versions
        return {
            (key, seats): oldest
            for version, key, seats in policy.list_version_reservations(feature, self._pool_time())
            if position <= (oldest := count_too_old_versions(versions, version)) < len(versions)
        }

    def _count_versions(self, feature: str) -> int:
        """Return the number of versions of the feature that are licensed side by side."""
        seats = self._replicated.state.table.features.get(feature)
        return max(1, len(seats.versions)) if seats is not None else 1


def _parse_policy(text: str, features: list[str], allow_ldap: bool, is_site: bool) -> Policy:
    """Parse a policy and index its rules by feature, so that the event loop does not have to."""
    policy = read_policy(text, allow_ldap=allow_ldap)
    policy = adapt_for_site(policy) if is_site else policy
    policy.preload_features(features)
    return policy


def _depends_on_address(rule: PolicyRule) -> bool:
    return "address" in rule.subjects.kinds or "address" in rule.exempt.kinds


def _depends_on_project_or_display(rule: PolicyRule) -> bool:
    return not {"project", "display"}.isdisjoint((*rule.subjects.kinds, *rule.exempt.kinds))


def _make_cache_key(feature: str, client: ClientInfo | None) -> _CacheKey:
    who = client or ANONYMOUS_CLIENT
    return feature, who.user, who.host, CLIENT_ADDRESS.get(), who.project, who.app, who.display


def _evaluate_access(
    policy: Policy, feature: str, client: PolicyClient, at: datetime
) -> Problem | None:
    """Return a denial quoting the deciding rule and its line number, or None if allowed."""
    rule = policy.find_access_rule(feature, client, at)
    if rule is None or rule.is_allow_rule:
        return None
    whom = client.user or client.host or "this client"
    opens = policy.next_allowed_time(feature, client, at)
    until = f" until {_format_opening_time(opens, at, policy.zone)}" if opens else ""
    detail = f"closed to {whom}{until} by line {rule.line} of policy {policy.number}"
    detail += f", `{rule}`"
    if rule.say:
        detail += f": {rule.say}"
    elif (
        not opens
        and rule.subjects.everyone
        and (named := _find_rule_ignoring_case(policy, feature, client))
    ):
        detail += (
            f"; line {named.line} allows `{named.people}`, which differs from {whom} only in "
            "capitalization"
        )
    opens_at = format_timestamp(opens.timestamp()) if opens else None
    return build_feature_denial(
        403, DenialCode.EXCLUDED, feature, detail, opens=opens_at, say=rule.say or None
    )


def _format_opening_time(opens: datetime, at: datetime, zone: tzinfo) -> str:
    """Format the time `opens` in the policy's time zone, including the date unless it is today."""
    local = opens.astimezone(zone)
    day = "" if local.date() == at.astimezone(zone).date() else f"{local.date()} "
    return f"{day}{local.hour}:{local.minute:02} {local.tzname()}"


def _find_rule_ignoring_case(
    policy: Policy, feature: str, client: PolicyClient
) -> PolicyRule | None:
    """Return an allow rule that would match this user or host if names were case-insensitive."""
    names = {fold_name(f"={kind} {getattr(client, kind)}") for kind in ("user", "host")}
    for rule in policy.rules_for(feature):
        groups = [rule.subjects, *rule.subjects.groups]
        if rule.is_allow_rule and not all(
            names.isdisjoint(group.exact_keys_lowercased) for group in groups
        ):
            return rule
    return None
