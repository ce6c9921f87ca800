"""Sends messages to people by the channels of one server, by each channel once."""

from __future__ import annotations

import asyncio
import logging
import re
from dataclasses import replace

from licraft.machine.notifying import Channel, Mail, Message, told
from licraft.pool_bodies import MAIL_ADDRESS
from licraft.server.log.here import Here

log = logging.getLogger(__name__)


class Outbox:
    """Knows which channels fail, and which have taken a message that others have not."""

    def __init__(self, here: Here) -> None:
        self._here = here
        self._sent: set[tuple[str, Channel]] = set()
        self.faults: dict[Channel, str] = {}
        """Why channels take no messages."""

    async def send_all(self, message: Message) -> bool:
        """Send a message by all channels that have not taken it; returns whether all have."""
        channels = self._here.config.channels
        for channel in channels:
            if (message.id, channel) in self._sent:
                continue
            fault = await self.send(channel, message)
            if not fault:
                self._sent.add((message.id, channel))
                self.faults.pop(channel, None)
            elif self.faults.get(channel) != fault:
                self.faults[channel] = fault
                log.error("people are not told of the pool's trouble: %s", fault)
        if any((message.id, channel) not in self._sent for channel in channels):
            return False
        self._sent = {each for each in self._sent if each[0] != message.id}
        return True

    async def send(self, channel: Channel, message: Message) -> str:
        """Send by one channel, a mail also to the pool's `mail_to`; returns why that failed."""
        if isinstance(channel, Mail):
            # Those of a restored pool come from a file.
            more = [to for to in self._here.state.mail_to if re.match(MAIL_ADDRESS, to)]
            channel = replace(channel, to=tuple(dict.fromkeys((*channel.to, *more))))
        return await asyncio.to_thread(told, channel, message)
