"""Tells people of the pool's trouble: each once when it has begun, and once when it is over.

The leader does, by an event and by the channels in its configuration. The replicated state knows
the notices. So a new leader goes on where the last one was; only a message that had just been sent
may come a second time, with the same id. `cut_off` has the trouble that no leader can tell.

Advice is told at most once a week for each topic, and its end is not. Nothing new is told on a
topic that administrators have muted.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256

from licraft.clock import iso
from licraft.core.notices import Notice
from licraft.core.outcomes import Code
from licraft.core.site_commands import NoteTrouble
from licraft.core.state import ServerStatus
from licraft.errors import ProposalError
from licraft.machine.notifying import Channel, Message, described, trial
from licraft.monitoring.events import EventKind
from licraft.monitoring.notices import ChannelView, NoticeList, NoticeView
from licraft.monitoring.troubles import is_more_urgent, key_of, may_last, topic_of
from licraft.pool_bodies import Concern
from licraft.replication.engine import EngineStatus
from licraft.server.administration.cut_off import CutOff
from licraft.server.administration.outbox import Outbox
from licraft.server.events.stream import Events
from licraft.server.log.here import Here
from licraft.wire import Problem

log = logging.getLogger(__name__)

_LOOK_S = 5.0
_RETRY_S = 60.0
_TEST_S = 10.0
"""The least time from one test message to the next."""
_MOST = 50
"""So many begin and end by one command."""
_ADVICE = "advice: "
"""The beginning of the key of advice."""
_ADVISED_S = 7 * 86_400

Lines = Callable[[], Sequence[Concern]]


class Notices:
    """Tells the trouble of the pool while this server leads, and its own while it is cut off."""

    def __init__(
        self, here: Here, events: Events, trouble: Lines, advice: Lines, cut_off: Callable[[], str]
    ) -> None:
        self._here = here
        self._events = events
        self._trouble = trouble
        self._advice = advice if here.config.notify_advice else list
        self._due_s = float("-inf")
        self._changed_s: dict[tuple[str, bool], float] = {}
        """Since when a trouble is there, or has gone; not yet noted."""
        self._telling: asyncio.Task[None] | None = None
        self._cut_off = CutOff(here, cut_off)
        self._outbox = Outbox(here)
        self.faults = self._outbox.faults
        """Why channels take no messages."""
        self._test_due_s = float("-inf")

    def listed(self) -> NoticeList:
        """This server's channels, and the pool's notices."""
        return self._listed(self.faults)

    async def test(self) -> NoticeList | Problem:
        """Send a test message by each channel; the answer has their faults."""
        here = self._here
        if not here.config.channels:
            detail = f"`notify` in the configuration of {here.name} names nobody"
            return Problem(409, Code.INVALID_REQUEST, detail)
        if (left_s := self._test_due_s - here.now()) > 0:
            return Problem(409, Code.INVALID_REQUEST, "a test was just sent", retry_after=left_s)
        self._test_due_s = here.now() + _TEST_S
        message = trial(here.config.pool, here.name, iso(here.clock.wall()))
        channels = here.config.channels
        faults = await asyncio.gather(*(self._outbox.send(each, message) for each in channels))
        return self._listed(dict(zip(channels, faults, strict=True)))

    def _listed(self, faults: Mapping[Channel, str]) -> NoticeList:
        here = self._here
        return NoticeList(
            here.name,
            here.status().leader,
            [ChannelView(*described(c), faults.get(c, "")) for c in here.config.channels],
            [
                NoticeView(n.text, iso(n.since_s), n.over, key.startswith(_ADVICE), not n.due)
                for key, n in here.state.notices.items()
            ],
            list(here.state.muted),
            list(here.state.mail_to),
        )

    def tick(self, status: EngineStatus) -> None:
        """Look for news, and begin to tell them."""
        now_s = self._here.now()
        if self._telling or now_s < self._due_s:
            return
        self._due_s = now_s + _LOOK_S
        if self._here.config.channels:
            self._cut_off.look(status)
        leads = status.leads and self._here.state.version >= NoteTrouble.SINCE
        if leads or self._cut_off.due:
            self._telling = asyncio.get_running_loop().create_task(self._tell(leads=leads))
            self._telling.add_done_callback(self._done)
        else:
            self.faults.clear()  # It would never find out that they are over.
            self._changed_s = {}

    def close(self) -> None:
        """Stop telling."""
        if self._telling is not None:
            self._telling.cancel()

    def _done(self, task: asyncio.Task[None]) -> None:
        self._telling = None
        if not task.cancelled() and (fault := task.exception()) is not None:
            log.error("people could not be told of the pool's trouble", exc_info=fault)

    async def _tell(self, *, leads: bool) -> None:
        """Send all messages that are due."""
        for message in list(self._cut_off.due):
            if await self._outbox.send_all(message):
                self._cut_off.due.remove(message)
        if leads:
            with suppress(ProposalError):  # The next look, here or elsewhere, finds the same.
                await self._tell_of_pool()
        if self.faults:
            self._due_s = self._here.now() + _RETRY_S

    async def _tell_of_pool(self) -> None:
        """Note new and past trouble, and send its notices."""
        lines = {key_of(line.text): line for line in self._trouble()}
        lines |= {_ADVICE + topic_of(line.text): line for line in self._advice()}
        muted = {key for key, line in lines.items() if line.topic in self._here.state.muted}
        await self._note_news({key: line.text for key, line in lines.items()}, muted)
        due = [(key, notice) for key, notice in self._here.state.notices.items() if notice.due]
        for key, notice in due:
            was_over = notice.over
            # Without a channel it stays due, for a leader that has one.
            if not was_over and (key in muted or not self._here.config.channels):
                continue
            silent = was_over and key.startswith(_ADVICE)
            if silent or await self._outbox.send_all(self._message(key, notice)):
                await self._note(told=((key, was_over),))

    async def _note_news(self, present: Mapping[str, str], muted: set[str]) -> None:
        """Commit the trouble that has begun or is over, and tell it as events."""
        begun, over = self._news(present, muted)
        notices = self._here.state.notices
        ended = [notices[key].text for key in over if not key.startswith(_ADVICE)]
        if begun or over:
            await self._note(begun=begun, over=over)
        for _, line in begun:
            self._events.tell(EventKind.TROUBLE, line)
        for line in ended:
            self._events.tell(EventKind.TROUBLE, f"over: {line}", reason="over")

    def _news(
        self, present: Mapping[str, str], muted: set[str]
    ) -> tuple[tuple[tuple[str, str], ...], tuple[str, ...]]:
        """Trouble that is there for a while and was not noted, and noted trouble that has gone."""
        notices = self._here.state.notices
        # A notice of advice lasts for its week, even if the advice changes; then it is over.
        lines = {k: v for k, v in present.items() if not (k.startswith(_ADVICE) and k in notices)}
        lines |= {
            key: notice.text
            for key, notice in notices.items()
            if key.startswith(_ADVICE) and self._here.state.time_s < notice.since_s + _ADVISED_S
        }
        new = [key for key, line in lines.items() if _is_new(line, notices.get(key))]
        down = [s.name for s in self._here.state.servers.values() if s.status is ServerStatus.DOWN]
        gone = [key for key, note in notices.items() if key not in lines and not note.over]
        changed = [
            *((key, True) for key in new if key not in muted),
            *((key, False) for key in gone if not may_last(notices[key].text, down)),
        ]
        now_s = self._here.now()
        self._changed_s = {change: self._changed_s.get(change, now_s) for change in changed}
        after_s = self._here.config.notify_after_s
        lasting = [change for change, at_s in self._changed_s.items() if now_s - at_s >= after_s]
        return (
            tuple((key, lines[key]) for key, is_there in lasting[:_MOST] if is_there),
            tuple(key for key, is_there in lasting[:_MOST] if not is_there),
        )

    async def _note(
        self,
        begun: tuple[tuple[str, str], ...] = (),
        over: tuple[str, ...] = (),
        told: tuple[tuple[str, bool], ...] = (),
    ) -> None:
        await self._here.proposer.submit(NoteTrouble(self._here.name, begun, over, told))

    def _message(self, key: str, notice: Notice) -> Message:
        state = self._here.state
        id = f"{state.pool}.{notice.index}.{sha256(key.encode()).hexdigest()[:8]}"
        return Message(
            f"{id}.over" if notice.over else id,
            state.shown_as or state.pool,
            self._here.name,
            notice.text,
            iso(notice.since_s),
            notice.over,
            key.startswith(_ADVICE),
        )


def _is_new(line: str, notice: Notice | None) -> bool:
    """Whether people are to be told of a trouble, or to be told anew."""
    return notice is None or (not notice.over and is_more_urgent(line, notice.text))
