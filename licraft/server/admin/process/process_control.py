"""Remote control of the pool's server processes.

An administrator can read a server's log, and reload, restart or stop the server.

Each action is first recorded in the audit log. The target server then behaves as if an
administrator had sent it the corresponding signal on its machine. A reload reports the result of
each step, and a restart is rejected if the server would fail to start again.
"""

import asyncio
import logging
from typing import Protocol

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.core.log.commands import SignalServer
from licraft.schema.config_reload import ReloadReport, ReloadStep
from licraft.schema.problems import Problem
from licraft.schema.servers import LogLine, ServerLog
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.process.log_buffer_and_signals import LogBufferAndSignalSender
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.consensus.rpc import EMPTY, TEXT, Rpc, msgpack_codec
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext

log = logging.getLogger(__name__)

_ASK_S = 3.0
_FILES_S = 8.0
_AUDIT_RETRY_S = 2.0
_STOP_GRACE_S = 10.0
"""How long a server is assumed to be going down after a stop or restart request.

By then the server is either stopping or has rejected the request.
"""
_SIGNAL_DELAY_S = 0.2
"""The delay before an action is carried out, which leaves time to send the response first."""


class _ProcessStatus(msgspec.Struct, array_like=True):
    """A server's response to an RPC that queries or controls its process.

    `stays` is whether that server will remain in service. `orders` lists which of the actions
    `reload`, `restart` and `stop` it supports.
    """

    stays: bool
    orders: list[str]
    lines: list[LogLine] = []


class ReloadableFiles(Protocol):
    """The configuration files of a running server, which can be reloaded and validated."""

    async def reload(self) -> list[ReloadStep]:
        """Reload the server's configuration files, and return the result of each step."""

    async def find_restart_problem(self) -> str:
        """Return why the server would fail to start with the current files.

        Return "" if it would start.
        """


SERVICE_RPC = Rpc(b"service:", TEXT, msgpack_codec(_ProcessStatus))
"""Requests the status of a server's process. The text is `log`, an order, or empty."""
RELOAD_RPC = Rpc(b"service:reload-and-report", EMPTY, msgpack_codec(list[ReloadStep]))
"""Reloads a server's files, and returns the result of each step."""
CHECK_RESTART_RPC = Rpc(b"service:check-restart", EMPTY, msgpack_codec(str))
"""Returns the reason why a server could not start again, or an empty string."""


class ProcessControl:
    """Handlers that read the log of any server in the pool, and reload, restart or stop it."""

    def __init__(
        self, context: ServerContext, lease: ServerLease, change_handlers: AdminChangeHandlers
    ) -> None:
        self._context = context
        self._lease = lease
        self._change_handlers = change_handlers
        self._lock = asyncio.Lock()
        self._ending_until_s = float("-inf")
        self.log_and_signals: LogBufferAndSignalSender | None = None
        """This server's process, or None if the server does not run in a process of its own."""
        self.files: ReloadableFiles | None = None
        """This server's configuration files, or None while the server is starting."""
        context.peers.register(SERVICE_RPC, lambda _, action: self._run_local_action(action))
        context.peers.register(RELOAD_RPC, lambda *_: self._reload_files())
        context.peers.register(CHECK_RESTART_RPC, lambda *_: self._check_restart_would_succeed())

    async def read_log(self, server: str) -> ServerLog | Problem:
        """Return the most recent lines of a server's log."""
        told = await self._request_process_status(server, "log")
        return told if isinstance(told, Problem) else ServerLog(told.lines)

    async def reload(self, server: str) -> ReloadReport | Problem:
        """Make a server reload its configuration files, and return each step's result."""
        async with self._lock:
            refusal = await self._validate_and_audit(server, "reload", anyway=True)
        if refusal is not None:
            return refusal
        steps = await self._send_rpc(server, RELOAD_RPC, None, _FILES_S)
        return (
            _outcome_unknown_error(server)
            if isinstance(steps, Problem)
            else ReloadReport(server, steps)
        )

    async def audit_automatic_reload(self, setting: str) -> None:
        """Record in the audit log that this server has loaded the changed files of a setting.

        This waits until the pool has a quorum.
        """
        context = self._context
        REQUESTER.set(AdminRequester(f"changed files of {setting}", context.name))
        while True:
            outcome = await self._change_handlers.commit(SignalServer(context.name, "reload"))
            if not isinstance(outcome, Problem) or outcome.code == DenialCode.OUTCOME_UNKNOWN:
                return
            await asyncio.sleep(_AUDIT_RETRY_S)

    async def send_action(self, server: str, order: str, *, anyway: bool = False) -> Problem | None:
        """Make a server `reload`, `restart` or `stop`. Return None once it has accepted the
        request.

        Unless `anyway` is set, a restart or stop is rejected if the pool would lose its quorum.
        """
        async with self._lock:
            refusal = await self._validate_and_audit(
                server, order, anyway=anyway or order == "reload"
            )
            if refusal is None and isinstance(
                await self._request_process_status(server, order), Problem
            ):
                return _outcome_unknown_error(server)
        return refusal

    async def _validate_and_audit(self, server: str, order: str, *, anyway: bool) -> Problem | None:
        """Validate a request to reload, restart or stop a server, and add it to the audit log.

        Return an error response if the request is rejected.
        """
        if refusal := await self.check_action(server, order):
            return refusal
        if not anyway and (refusal := await self.check_quorum_without_server(server, order)):
            return refusal
        outcome = await self._change_handlers.commit(SignalServer(server, order))
        return outcome if isinstance(outcome, Problem) else None

    async def check_action(self, server: str, order: str) -> Problem | None:
        """Explain why a server cannot reload, restart or stop, if that is so."""
        told = await self._request_process_status(server)
        if isinstance(told, Problem):
            return told
        if order not in told.orders:
            detail = (
                f"cannot {order} {server} remotely: it is still starting, it is one of several "
                "server processes on its machine, or it runs on Windows without the service; use "
                "the service manager on that machine"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail, field="server")
        if order == "restart":
            reason = await self._send_rpc(server, CHECK_RESTART_RPC, None, _FILES_S)
            if isinstance(reason, Problem):
                return reason
            if reason:
                detail = f"{server} was not restarted, because it could not start again: {reason}"
                return Problem(409, DenialCode.INVALID_REQUEST, detail, field="server")
        return None

    async def _check_restart_would_succeed(self) -> str:
        return await self.files.find_restart_problem() if self.files else ""

    async def _reload_files(self) -> list[ReloadStep]:
        if self.files is None:
            self._run_local_action("reload")  # It reloads once it has started.
            return []
        log.warning("an administrator requested a reload of %s", self._context.name)
        # Shield the reload, because the caller may disconnect, for example if the reload revokes
        # its token.
        return await asyncio.shield(self.files.reload())

    def _run_local_action(self, action: str) -> _ProcessStatus:
        log_and_signals = self.log_and_signals
        now_s = self._context.now()
        orders = log_and_signals.supported_actions() if log_and_signals else []
        if log_and_signals and action in orders:
            log.warning("an administrator requested that %s %s", self._context.name, action)
            if action != "reload":
                self._ending_until_s = now_s + _STOP_GRACE_S
            asyncio.get_running_loop().call_later(
                _SIGNAL_DELAY_S, log_and_signals.send_signal, action
            )
        stays = self._lease.is_valid() and not (
            now_s < self._ending_until_s or self._lease.stopping
        )
        return _ProcessStatus(
            stays,
            orders,
            log_and_signals.recent_log_lines() if log_and_signals and action == "log" else [],
        )

    async def check_quorum_without_server(self, server: str, order: str) -> Problem | None:
        """Return an error if the pool would lose its quorum without `server`.

        The peers are queried directly, because the replicated state does not show that a server is
        about to stop.
        """
        state = self._context.state
        others = [name for name in state.voters if name != server]
        left = sum(await asyncio.gather(*map(self._will_stay_up, others)))
        if 2 * left > len(state.voters):
            return None
        detail = (
            f"without {server}, only {left} of {len(state.voters)} servers would be working, "
            f"which is not a majority, so no seats could be granted; confirm this to {order} it "
            "anyway"
        )
        return Problem(409, DenialCode.INVALID_REQUEST, detail, field="anyway")

    async def _will_stay_up(self, server: str) -> bool:
        told = await self._request_process_status(server)
        return not isinstance(told, Problem) and told.stays

    async def _request_process_status(
        self, server: str, action: str = ""
    ) -> _ProcessStatus | Problem:
        return await self._send_rpc(server, SERVICE_RPC, action, _ASK_S)

    async def _send_rpc[RequestT, T](
        self, server: str, rpc: Rpc[RequestT, T], request: RequestT, timeout_s: float
    ) -> T | Problem:
        context = self._context
        if server == context.name:
            return rpc.response.decode(await context.peers.handle(server, rpc, rpc.encode(request)))
        if server not in context.state.servers:
            detail = f"no server {server} in this pool; it has {', '.join(context.state.servers)}"
            return Problem(404, DenialCode.NOT_FOUND, detail, field="server")
        response = await context.peers.try_call(server, rpc, request, timeout_s)
        if response is None:
            return Problem(
                409, DenialCode.INVALID_REQUEST, f"{server} is not responding", field="server"
            )
        return response


def _outcome_unknown_error(server: str) -> Problem:
    detail = (
        f"{server} did not respond, so the request may or may not have been carried out: "
        "check before you retry"
    )
    return Problem(503, DenialCode.OUTCOME_UNKNOWN, detail)
