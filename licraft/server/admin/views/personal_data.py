"""Finds everything that this server stores about one user."""

import asyncio
import re
from collections.abc import AsyncGenerator, Iterable, Iterator
from dataclasses import asdict, dataclass

import msgspec
from msgspec.structs import replace

from licraft.core.pool.state import PoolState
from licraft.core.rules.policies import describe_installed_policy
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.events import PoolEvent
from licraft.schema.personal_data import PersonalRecord
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.context import ServerContext
from licraft.server.events.audit_log import AuditLog
from licraft.server.events.audit_text import describe_record
from licraft.server.events.stream import EventStream
from licraft.server.health.failover_records import FailoverRecords
from licraft.server.usage.anonymize import decode_event
from licraft.server.usage.site_log_files import list_site_directories
from licraft.server.usage.usage_log import UsageLog
from licraft.util.clock import format_timestamp
from licraft.util.user_host_matching import fold_name, is_same_user, normalize_user

_encode = msgspec.json.Encoder().encode_lines


@dataclass(eq=False, repr=False)
class PersonalDataSearch:
    """Searches the replicated state, the checkouts, the events and the audit log for a user."""

    _context: ServerContext
    _views: PoolViews
    _events: EventStream
    _usage_log: UsageLog
    _audit_log: AuditLog
    _failovers: FailoverRecords

    async def list_records(self, user: str) -> AsyncGenerator[bytes]:
        """Yield each `PersonalRecord` as a line of JSON. An event may appear twice."""
        person = _Person(user)
        context = self._context
        found = list(person.search_settings(context.state))
        found += [
            PersonalRecord(
                "failovers",
                f"{each.id} {n}",
                f"lost {holder.feature}",
                each.failed_at,
                msgspec.to_builtins(holder),
            )
            for each in self._failovers.list_known()
            for n, holder in enumerate(each.expired_holders)
            if person.has_name(holder.user)
        ]
        held = await self._views.list_checkouts(None, person.short_name, context.name)
        found += [
            PersonalRecord(
                "checkouts",
                each.id,
                f"holds {each.count} of {each.feature}",
                each.granted_at,
                msgspec.to_builtins(each),
            )
            for each in (held.authorizations if isinstance(held, AuthorizationList) else ())
            if each.client is not None and person.has_name(each.client.user)
        ]
        recent = [stored.line + b"\n" for stored in self._events.events_after(0)]
        for slow in (person.search_holdings(context.state), person.search_events(recent, "")):
            found += await asyncio.to_thread(list, slow)
        found += await asyncio.to_thread(list, person.search_audit_log(self._audit_log))
        if found:
            yield _encode(found)
        sites = await asyncio.to_thread(list_site_directories, context.config.data_dir / "usage")
        for site in ("", *(path.name for path in sites)):
            async for block in self._usage_log.read("", "", site):
                if found := await asyncio.to_thread(list, person.search_events([block], site)):
                    yield _encode(found)


class _Person:
    """A user, under any spelling of the name."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.short_name = normalize_user(name)
        self._word = re.compile(rf"(?<![\w.-]){re.escape(self.short_name)}(?![\w-]|\.\w)")
        self._in_json = msgspec.json.encode(self.short_name).decode()[1:-1]

    def has_name(self, name: str) -> bool:
        return is_same_user(self._name, name)

    def is_mentioned(self, *texts: str) -> bool:
        return any(self._word.search(fold_name(text)) for text in texts)

    def search_settings(self, state: PoolState) -> Iterator[PersonalRecord]:
        policies = {**state.past_policies, state.policy.number: describe_installed_policy(state)}
        for number, policy in policies.items():
            if self.is_mentioned(policy.text):
                lines = enumerate(policy.text.splitlines(), 1)
                places = ", ".join(str(n) for n, line in lines if self.is_mentioned(line))
                text = f"named in policy {number}, line {places}"
                yield PersonalRecord("policies", str(number), text, policy.time)
            if self.is_mentioned(policy.who):
                text = f"installed policy {number}"
                yield PersonalRecord("policies", f"{number} author", text, policy.time)
        for subject, revision in state.revisions.latest.items():
            if self.is_mentioned(revision.who, subject):
                text = f"{revision.who} last changed {subject}"
                yield PersonalRecord("settings", subject, text, revision.time)
        texts = {f"contact {feature}".strip(): text for feature, text in state.contacts.items()}
        texts |= {f"email recipient {n}": text for n, text in enumerate(state.mail_to, 1)}
        texts |= {f"alert {key}": alert.text for key, alert in state.tracked_alerts.items()}
        for id, text in texts.items():
            if self.is_mentioned(text):
                yield PersonalRecord("settings", id, f"{id}: {text}")
        for name, token in state.administrators.items():
            if self.is_mentioned(name):
                text = f"{name} has a personal token ({token.role})"
                if token.subject:
                    text += f", created after signing in as {token.subject}"
                yield PersonalRecord("administrators", name, text, format_timestamp(token.since_s))

    def search_holdings(self, state: PoolState) -> Iterator[PersonalRecord]:
        """Search the large parts of the state. Each is copied first, so a thread can do it."""
        for feature, listed in state.named_users.copy().items():
            for name, place in listed.users.copy().items():
                if self.has_name(name):
                    text = f"named user of {feature} ({place.status})"
                    time = format_timestamp(place.assigned_s)
                    yield PersonalRecord(
                        "named users", f"{feature} {name}", text, time, asdict(place)
                    )
        for name, group in state.ldap.groups.copy().items():
            if any(map(self.has_name, group.names)):
                yield PersonalRecord("LDAP groups", name, f"member of {name}")
        for id, held in state.pool_held.copy().items():
            clients = [held.client, *(step.client for step in held.lent.copy().values())]
            if own := [each for each in clients if self.has_name(each.user)]:
                text = f"{held.purpose}: {held.count} of {held.feature}"
                data = {"host": own[0].host, "app": own[0].app, "for": held.held_for}
                data |= {"until": format_timestamp(held.until_s)}
                data |= asdict(held.origin) if held.origin else {}
                yield PersonalRecord("held seats", id, text, format_timestamp(held.since_s), data)
        for job, booking in state.bookings.copy().items():
            if not booking.is_held and self.has_name(booking.client.user):
                data = {"host": booking.client.host, "app": booking.client.app}
                yield PersonalRecord("held seats", job, f"planned booking for {job}", "", data)

    def search_audit_log(self, audit_log: AuditLog) -> Iterator[PersonalRecord]:
        for each in audit_log.read_records():
            if self.is_mentioned(each.who, each.what, each.before, each.after):
                words = describe_record(each, lambda _: "seat")
                text = f"{words.actor} {words.action}"
                yield PersonalRecord("audit log", str(each.number), text, each.time, asdict(each))

    def search_events(self, blocks: Iterable[bytes], site: str) -> Iterator[PersonalRecord]:
        for block in filter(self._may_be_in, blocks):
            for event in filter(
                None, map(decode_event, filter(self._may_be_in, block.splitlines()))
            ):
                if (own := self._select_own_part(event)) is not None:
                    store = f"events of site {site}" if site else "events"
                    text = _describe_event(own)
                    yield PersonalRecord(store, own.id, text, own.time, msgspec.to_builtins(own))

    def _may_be_in(self, lines: bytes) -> bool:
        return self._in_json in fold_name(lines.decode(errors="replace"))

    def _select_own_part(self, event: PoolEvent) -> PoolEvent | None:
        """Return an event without its texts and its other users, or None if it has no such part."""
        is_own = event.client is not None and self.has_name(event.client.user)
        requesters = [each for each in event.requesters or () if self.has_name(each.user)]
        if is_own:
            asker = event.asker if self.is_mentioned(event.asker) else ""
            return replace(event, text="", help="", summary="", asker=asker)
        params = event.change.params.values() if event.change else ()
        if requesters or self.is_mentioned(event.text, event.help, event.asker, *params):
            return PoolEvent(
                *(event.id, event.time, event.kind, event.server),
                feature=event.feature,
                reason=event.reason,
                requesters=requesters or None,
            )
        return None


def _describe_event(event: PoolEvent) -> str:
    reason = f" ({event.reason})" if event.reason else ""
    if who := event.client or (event.requesters and event.requesters[0]):
        count = (event.requesters[0] if event.requesters else event).count
        return (
            f"{event.kind}{reason}: {count} of {event.feature} on {who.host or 'an unknown host'}"
        )
    return f"mentioned in the text of an event: {event.kind}{reason} {event.feature}".rstrip()
