"""Lists the pool's present and coming faults for an administrator, as this server sees them."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, repeat

from licraft.clock import iso
from licraft.core.license import CodeStatus
from licraft.core.state import ServerState, ServerStatus
from licraft.monitoring.legacy_alerts import parse
from licraft.pool_bodies import Concern, Topic
from licraft.server.administration.advice import concern_of
from licraft.server.administration.audit_log import AuditLog
from licraft.server.administration.notices import Notices
from licraft.server.administration.told_trouble import OwnTrouble, ToldTrouble
from licraft.server.clients.access_rules import AccessRules
from licraft.server.clients.answers import license_fault
from licraft.server.events.stream import Events
from licraft.server.events.usage_log import UsageLog
from licraft.server.license.expiry import some
from licraft.server.license.license_keeper import LicenseKeeper
from licraft.server.license.proof import Prover
from licraft.server.log.here import Here
from licraft.server.log.pool_time import PoolTime
from licraft.server.log.server_lease import ServerLease
from licraft.values import shown_duration

_CERTIFICATE_NOTICE_S = 30 * 86_400.0
_CLOCK_NOTICE_S = 86_400.0
_RESTORED_NOTICE_S = 7 * 86_400.0
_NOT_TOLD = "people are not told of trouble: the log says why"
_DRAINED = "is being drained: it grants nothing new, and sends its clients to the others"


class Trouble:
    """The lines that `licraft status` marks with `!`."""

    def __init__(
        self,
        here: Here,
        lease: ServerLease,
        keeper: LicenseKeeper,
        audit_log: AuditLog,
        time: PoolTime,
        rules: AccessRules,
        prover: Prover,
        usage_log: UsageLog,
        events: Events,
        advice: Callable[[], list[str]],
    ) -> None:
        self._here = here
        self._lease = lease
        self._keeper = keeper
        self._audit_log = audit_log
        self._time = time
        self._rules = rules
        self._prover = prover
        self._usage_log = usage_log
        self.told = ToldTrouble(here, self.own)
        self._advice = advice
        self.notices = Notices(here, events, self.lines, self.advice, self._of_being_cut_off)
        self._certificates: dict[str, float] = {}
        self._files: Sequence[Concern | str] = []
        self._tokens: list[str] = []
        self._sources: list[Callable[[], Iterable[Concern]]] = []

    def add_source(self, source: Callable[[], Iterable[Concern]]) -> None:
        """Add a function that returns current alerts of this server; its peers learn of them."""
        self._sources.append(source)

    def note_certificate(self, what: str, ends_s: float | None) -> None:
        """Note when a certificate that this server uses expires, in seconds since 1970."""
        if ends_s is not None:
            self._certificates[what] = ends_s

    def note_files(self, found: Sequence[Concern | str]) -> None:
        """Replace the list of faults in the files that this server's configuration names."""
        self._files = found

    def note_tokens(self, tokens: Iterable[str]) -> None:
        """Note the access tokens that this server takes: all servers should have the same."""
        self._tokens = sorted(tokens)

    def lines(self) -> list[Concern]:
        """All trouble of the pool, one line each; first the faults that touch the most clients."""
        me = self._here.name
        found = [
            *self._of_servers(),
            *_on("files", self._of_configuration(), me),
            *_on("clocks", self._of_clocks(), me),
            *_on("licenses", self._of_licenses()),
            *_on("licenses", self._of_proofs()),
            *self._of_seats(),
            *_on("policy", self._of_policy()),
            *_on("policy", self._of_reservations()),
            *_on("licenses", self._of_license_files()),
            *_on("files", self._of_tokens(), me),
            *self._of_files(),
            *self._of_certificates(),
            *(
                Concern(line, topic, name)
                for name, told in self.told.heard()
                for line, topic in zip(
                    told.lines, chain(told.topics, repeat("files")), strict=False
                )
            ),
        ]
        return [*{c.text: c if c.code else parse(c.text, c.about) for c in found}.values()]

    def advice(self) -> list[Concern]:
        """The advice on seats that lacked, one line for each topic, and on a restored pool."""
        found = [concern_of(line) for line in self._advice()]
        saved_s, restored_s = self._here.state.restored
        if restored_s and self._here.state.time_s < restored_s + _RESTORED_NOTICE_S:
            line = (
                f"this pool goes on from its state of {iso(saved_s)}: repeat later changes; seats"
                " that were taken offline later may be used beyond the license until their end"
            )
            found.append(Concern(line, "seats"))
        return [parse(line.text) for line in found]

    def own(self) -> OwnTrouble:
        """The trouble of this server that the others cannot see."""
        state = "" if self._lease.state_name() == "serving" else self.own_state()
        found = [
            *_on("files", self._of_configuration()),
            *_on("clocks", self._of_clocks()),
            *self._of_files(),
            *self._of_certificates(only_own=True),
        ]
        ends_s = self._here.status().certificate_ends_s.get(self._here.name)
        tokens = self._digest_of_tokens()
        lines, topics = [line.text for line in found], [line.topic for line in found]
        return OwnTrouble(state, lines, tokens, ends_s, self._usage_log.lacks_room, topics)

    def own_state(self) -> str:
        """The state of this server, as the rest of a sentence about it."""
        match self._lease.state_name():
            case "serving":
                left_s = self._lease.lease_remaining_s()
                return f"holds its lease for another {left_s:.1f} s"
            case "recovering":
                left_s = self._lease.recovering_s()
                return f"grants nothing for another {left_s:.0f} s: its record was lost"
            case "no_quorum":
                return "does not hold its lease: it hears no majority of the pool"
            case "draining" if not self._lease.stopping:
                return _DRAINED
            case "draining":
                return "is stopping"
            case "joining":
                return "is joining the pool: it counts once the leader has sent it the log"
            case "removing":
                return "is being removed from the pool: it grants nothing"
            case "removed":
                return "was removed from the pool and can be stopped"
            case "refused":
                return f"is refused by the others: {self._here.status().turned_away}"
            case _:
                return "is starting: it looks for the other servers"

    def _of_being_cut_off(self) -> str:
        """Why this server is no part of a working pool; empty if it is."""
        me, state = self._here.name, self._lease.state_name()
        if state in ("refused", "removed"):
            return f"server {me} {self.own_state()}"
        if state not in ("starting", "no_quorum"):
            return ""
        known = self._here.state.voters or [member.name for member in self._here.config.members]
        missed = [name for name in known if name not in {me, *self._here.status().connected}]
        line = f"server {me} grants no seats: it hears no majority of the pool"
        return f"{line}, and misses {some(missed)}" if missed else line

    def _of_servers(self) -> Iterator[Concern]:
        me = self._here.name
        if self._lease.state_name() != "serving":
            yield Concern(f"server {me} {self.own_state()}", "servers", me)
        for server in self._here.state.servers.values():
            if server.name != me and (state := self._state_of(server)):
                yield Concern(f"server {server.name} {state}", "servers", server.name)

    def _state_of(self, server: ServerState) -> str:
        """The state of another server, as the rest of a sentence; empty if it serves."""
        if server.removing:
            return "is being removed: it leaves when no client relies on its seats"
        if server.status is ServerStatus.JOINING:
            return "is joining the pool: it counts once the leader has sent it the log"
        if server.status is ServerStatus.DOWN:
            seats = "its seats may be borrowed" if server.reclaimed else "its seats are kept for it"
            return f"is down: {'; '.join([*self._why_down(server.name), seats])}"
        if server.status is ServerStatus.DRAINING:
            return _DRAINED
        return self.told.state_of(server.name)

    def _why_down(self, server: str) -> Iterator[str]:
        """The likely reasons: by the last message of a server, and by a look at its port."""
        last, status = self.told.last_of(server), self._here.status()
        if last.lacks_room:
            yield "its disk was nearly full"
        if server in status.silent and server not in status.connected:
            yield status.silent[server]
        elif (last.certificate_ends_s or math.inf) <= self._here.clock.wall():
            yield "its peer certificate has expired"

    def _of_configuration(self) -> Iterator[str]:
        """Addresses and times in this server's configuration that are not the pool's."""
        state, config = self._here.state, self._here.config
        if not state.formed:
            return
        known = state.servers.get(config.server)
        for member in config.members:
            if known is not None and member.name == known.name and member.api != known.api:
                yield (
                    f"{known.name} is configured with the URL {member.api}, and the pool tells"
                    f" programs {known.api}: it takes over a URL at whose port the server listens"
                )
        for key, own, pools in (
            ("lease", config.lease_s, state.lease_s),
            ("ttl", state.ttl_s if state.ttl_index else config.ttl_s, state.ttl_s),
            ("drift", config.drift, state.drift),
        ):
            if own != pools:
                yield (
                    f"{config.server} is configured with {key} {own:g}, "
                    f"the pool was formed with {pools:g}, which counts"
                )

    def _of_clocks(self) -> Iterator[str]:
        """A wall clock that contradicts the pool clock: one of the two is wrong."""
        me, time = self._here.name, self._time
        if not self._here.state.clock_s:
            return
        says, off = iso(self._here.state.time_s), _span(abs(time.behind_s()))
        if time.ahead():
            yield (
                f"the pool's clock says {says}, {off} ahead of {me}'s: if {me}'s is right, "
                "`licraft license set-clock` sets the pool's by it"
            )
        elif time.behind_s() > _CLOCK_NOTICE_S:
            left_s = time.doubted_for_s()
            yield (
                f"the pool's clock says {says}, {off} behind {me}'s: set {me}'s if it is wrong"
                + (f"; else it counts in {_span(left_s)}" if left_s else "")
            )

    def _of_licenses(self) -> Iterator[str]:
        """A missing license, and features whose license codes do not count or soon will not."""
        if self._here.state.formed and not self._here.state.license.sequence:
            yield "no license is installed: licraft license install FILE"
        features_by_fault: dict[str, list[str]] = {}
        for seats in self._here.state.table.features.values():
            if seats.status not in (CodeStatus.VALID, CodeStatus.EXPIRED) and not seats.gone:
                features_by_fault.setdefault(license_fault(seats), []).append(seats.feature)
        for fault, features in features_by_fault.items():
            yield f"{some(features)}: {fault}"
        yield from self._keeper.expiry.trouble()

    def _of_proofs(self) -> Iterator[str]:
        """Features of which programs that check their vendor's key get only some seats."""
        for feature, seats, unbound in self._prover.divided():
            bound = sum(seats.values())
            if unbound:
                yield (
                    f"{feature}: only {bound} {'seat is' if bound == 1 else 'seats are'} bound to"
                    " this pool's key, and programs that check their vendor's key get no others:"
                    f" ask the vendor for bound codes that replace {some(unbound)}"
                )
            if len(seats) > 1:
                each = ", ".join(f"{count} by {key or 'another'}" for key, count in seats.items())
                yield (
                    f"{feature}: licensed by several vendor keys ({each}), and programs that check"
                    " their vendor's key get the seats of that key alone"
                )

    def _of_seats(self) -> Iterator[Concern]:
        """Features with more seats in service than there should be."""
        features = self._here.state.table.features.values()
        over = [f"{seats.feature} over by {seats.over}" for seats in features if seats.over]
        over += [
            f"{seats.feature} at {name} over by {count}"
            for seats in features
            for name, count in seats.retiring.items()
        ]
        if over:
            first = next(seats.feature for seats in features if seats.over or seats.retiring)
            yield Concern(f"{some(over)}: falling as seats come back", "seats", first)
        for kept in self._here.state.kept.values():
            if (count := kept.written_off) > 0:
                seats_of = f"{count} {'seat' if count == 1 else 'seats'} of {kept.feature}"
                whose = " on ".join(name for name in kept.client[1:3] if name) or "somebody"
                yield Concern(
                    f"{seats_of} may be used beyond the license until {iso(kept.until_s)[:10]}:"
                    f" what {whose} had offline was written off",
                    "seats",
                    kept.feature,
                )

    def _of_policy(self) -> Iterator[str]:
        """A policy with lines that have no effect, or may mean something else."""
        policy = self._rules.policy
        if found := [*policy.faults, *policy.unclear]:
            more = f", and {len(found) - 1} more" if len(found) > 1 else ""
            yield f"policy {policy.number}, {found[0]}{more}"

    def _of_reservations(self) -> Iterator[str]:
        """Features of which a policy reserves more seats than there are now."""
        found = []
        for feature, reserved in self._rules.all_reserved().items():
            seats = self._here.state.table.features.get(feature)
            if seats is not None and seats.status is CodeStatus.VALID:
                there = seats.deployed - seats.over
                if reserved > there:
                    found.append(f"{reserved} seats of {feature}, of {there}")
        if found:
            policy = self._rules.policy.number
            yield f"policy {policy} reserves {some(found)}: its last reservations get what is left"

    def _of_license_files(self) -> Iterator[str]:
        state = self._here.state
        for name in state.license_conflicts:
            yield (
                f"server {name} was given another license file than the pool's number "
                f"{state.license.sequence}, which stays: `licraft license diff` shows how they"
                f" differ; install a greater number, or mend that file and SIGHUP {name}"
            )

    def _of_tokens(self) -> Iterator[str]:
        """Servers with different access tokens: some refuse programs that others accept."""
        tokens = {name: told.tokens for name, told in self.told.heard()}
        tokens[self._here.name] = self._digest_of_tokens()
        alike: dict[str, list[str]] = {}
        for name in sorted(tokens):
            alike.setdefault(tokens[name], []).append(name)
        if len(alike) > 1:
            yield (
                f"{' and '.join(map(some, alike.values()))} have different access tokens: give all"
                " servers the same files, and reload them"
            )

    def _digest_of_tokens(self) -> str:
        """The same at all servers with the same tokens; nobody else can compare it with any."""
        secret = bytes.fromhex(self._here.state.secret)
        digest = hashlib.blake2b(key=secret, digest_size=16)
        digest.update("\n".join(self._tokens).encode())
        return digest.hexdigest() if self._tokens else ""

    def _of_files(self) -> Iterator[Concern]:
        """Files of this server that are missing or faulty, or that it cannot write."""
        me = self._here.name
        for source in self._sources:
            yield from source()
        for line in (
            *self._keeper.trouble,
            *self._audit_log.trouble,
            *self._usage_log.trouble,
            *([_NOT_TOLD] if self.notices.faults else []),
            *self._files,
        ):
            if isinstance(line, Concern):
                yield line
                continue
            text = line if f"{me}'s" in line else f"server {me}: {line}"
            yield Concern(text, "notices" if line == _NOT_TOLD else "files", me)

    def _of_certificates(self, *, only_own: bool = False) -> Iterator[Concern]:
        """Certificates that expire soon: without one a server is cut off."""
        now_s, me = self._here.clock.wall(), self._here.name
        # A server that tells its trouble names its own one: it may have read another meanwhile.
        tell = {name for name, _ in self.told.heard()}
        peers = {
            name: ends_s
            for name, ends_s in self._here.status().certificate_ends_s.items()
            if name == me or not (only_own or name in tell)
        }
        for name, what, ends_s in (
            *((name, "its peer certificate", ends_s) for name, ends_s in sorted(peers.items())),
            *((self._here.name, what, ends_s) for what, ends_s in self._certificates.items()),
        ):
            if ends_s <= now_s:
                text = f"server {name}: {what} has expired: give it a new one"
            elif ends_s - now_s <= _CERTIFICATE_NOTICE_S:
                text = f"server {name}: {what} expires on {iso(ends_s)[:10]}: give it a new one"
            else:
                continue
            yield Concern(text, "certificates", name)


def _on(topic: Topic, lines: Iterable[str], about: str = "") -> list[Concern]:
    return [Concern(line, topic, about) for line in lines]


def _span(seconds: float) -> str:
    """A span of time in its greatest units, `12d` or `3h20m`."""
    unit_s = 86_400 if seconds >= 2 * 86_400 else 60
    return shown_duration(round(seconds / unit_s) * unit_s)
