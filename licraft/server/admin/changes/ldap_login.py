"""Protection of the pool's LDAP account, which a directory locks after a few wrong passwords.

The pool sends a wrong password only once. Its servers take turns to read the directory, and each
commits a rejection together with the end of its turn. The next server then knows about it, also
after a restart or an election. Until all servers support that, each remembers only its own.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

from licraft.core.command_outcomes import CommandEffect, CommandOutcome
from licraft.core.log.commands import Command, SetLdapLogin
from licraft.core.pool.ldap_groups import LdapLogin
from licraft.core.pool.state import ServerStatus
from licraft.schema.problems import Problem
from licraft.server.context import ServerContext
from licraft.system.ldap.messages import READ_TIMEOUT_S, Directory, DirectoryReading, GroupQuery

_MAX_REJECTIONS = 16
"""More than a pool has servers, each of which may have another wrong password."""
_MAX_TURN_S = READ_TIMEOUT_S + 15
_RETRY_S = 1.0
_TASK = "ldap login"
_ADVICE = (
    "licraft does not send this password again, so that the account is not locked. Correct it, or "
    "else fix the account and run `licraft policy sync --retry-password`"
)


class LdapLoginGuard:
    """Reads the directory, unless that would repeat a login that it has rejected."""

    def __init__(
        self,
        context: ServerContext,
        commit: Callable[[Command], Awaitable[CommandOutcome | Problem]],
    ) -> None:
        self._context = context
        self._commit = commit
        self._unrecorded: dict[str, str] = {}
        """The rejections that this server has not committed yet."""
        self._lock = asyncio.Lock()

    def tick(self) -> None:
        """End a turn that was interrupted by a restart or by a failed commit."""
        context = self._context
        if self._needs_release() and not (self._lock.locked() or context.tasks.is_running(_TASK)):
            context.tasks.start(self._release_later(), _TASK)

    async def read_groups(self, directory: Directory, query: GroupQuery) -> DirectoryReading:
        """Read groups when it is this server's turn."""
        reading = DirectoryReading(error=f"{self._context.name} is stopping")

        async def read() -> None:
            nonlocal reading
            reading = await self._read(directory, query)

        # A background task is canceled when the server stops, and a request handler is not. It also
        # outlives a canceled request, which would otherwise lose the result of the login.
        await self._lock.acquire()
        task = self._context.tasks.start(read())
        task.add_done_callback(lambda _: self._lock.release())
        await asyncio.wait([task])
        return reading

    async def forget_rejections(self) -> Problem | None:
        """Allow one more attempt with each rejected password."""
        async with self._lock:
            self._unrecorded.clear()
            # Even without a known rejection, because this server's state may be behind.
            while True:
                login = self._context.state.ldap_login
                outcome = await self._commit(SetLdapLogin(login, replace(login, rejections=())))
                if isinstance(outcome, Problem):
                    return outcome
                if outcome.effect is CommandEffect.DONE:
                    break
        return None

    async def _read(self, directory: Directory, query: GroupQuery) -> DirectoryReading:
        digest = await directory.digest_login(self._context.state.secret)
        if digest and (refusal := await self._take_turn(digest)):
            return DirectoryReading(error=refusal)
        reading = await directory.read_groups(query)
        if digest and reading.is_password_rejected:
            self._unrecorded[digest] = reading.error = f"{reading.error}. {_ADVICE}"
        await self._release()
        return reading

    async def _take_turn(self, digest: str) -> str:
        """Wait until this server may log in. Return the reason if it may not."""
        context = self._context
        while True:
            login = context.state.ldap_login
            if rejection := self._list_rejections().get(digest):
                return rejection
            if self._is_taken(login) and await self._wait_for_change(login):
                continue
            outcome = await self._commit(SetLdapLogin(login, replace(login, reader=context.name)))
            if isinstance(outcome, Problem):
                return outcome.detail
            if outcome.effect is CommandEffect.DONE:
                return ""

    def _is_taken(self, login: LdapLogin) -> bool:
        """Return whether it is the turn of another server that is still up."""
        reader = self._context.state.servers.get(login.reader)
        is_up = reader is not None and reader.status is ServerStatus.UP
        return is_up and login.reader != self._context.name

    async def _wait_for_change(self, login: LdapLogin) -> bool:
        context = self._context
        return await context.wait_until(
            lambda: context.state.ldap_login != login or not self._is_taken(login), _MAX_TURN_S
        )

    def _list_rejections(self) -> dict[str, str]:
        return dict(self._context.state.ldap_login.rejections) | self._unrecorded

    def _needs_release(self) -> bool:
        return self._context.state.ldap_login.reader == self._context.name or bool(self._unrecorded)

    async def _release(self) -> None:
        """End this server's turn, and commit its rejections. If that fails, `tick` retries."""
        if not self._needs_release():
            return
        login = self._context.state.ldap_login
        reader = "" if login.reader == self._context.name else login.reader
        rejections = tuple(self._list_rejections().items())[-_MAX_REJECTIONS:]
        outcome = await self._commit(SetLdapLogin(login, LdapLogin(reader, rejections)))
        if not isinstance(outcome, Problem) and outcome.effect is CommandEffect.DONE:
            self._unrecorded.clear()

    async def _release_later(self) -> None:
        await asyncio.sleep(_RETRY_S)
        async with self._lock:
            await self._release()
