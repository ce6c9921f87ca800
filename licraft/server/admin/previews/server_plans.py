"""Plans to drain, undrain, restart and stop servers, with all their sentences."""

from dataclasses import dataclass

from licraft.core.log.commands import Drain
from licraft.core.rules.preconditions import digest_facts, digest_subjects
from licraft.schema.changes import ChangePreview
from licraft.schema.problems import Problem
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.previews.plans import ChangePlan
from licraft.server.admin.process.process_control import ProcessControl
from licraft.server.context import ServerContext
from licraft.util.value_parsing import format_duration


@dataclass(eq=False, repr=False)
class ServerPlanner:
    """Works out what it would mean for clients to take a server out of service, or to return it."""

    _context: ServerContext
    _changes: AdminChangeHandlers
    _processes: ProcessControl

    def plan_drain(self, name: str, *, on: bool) -> ChangePlan:
        """Plan to drain or undrain a server."""
        state = self._context.state
        title = f"{'Drain' if on else 'Undrain'} {name}?"
        if refusal := self._changes.check_drain(name, on=on):
            return ChangePlan.refuse(title, refusal)
        others = state.list_granting_servers(besides=name)
        warning = ""
        if not on:
            line = f"{name} grants seats again, and borrows them as its clients request them."
        elif others:
            line = (
                f"{name} stops granting seats. Its seats, clients and waiting requests move to "
                f"{' or '.join(others)}, and no client loses a seat."
            )
        else:
            line = f"Running applications keep their seats, which stay on {name}."
            warning = (
                f"No server besides {name} grants seats, so all new checkouts are denied until a "
                "server is undrained."
            )

        async def run() -> str | Problem:
            answer = await self._changes.drain(name, on=on)
            if isinstance(answer, Problem):
                return answer
            granting = self._context.state.list_granting_servers()
            if name in granting:
                return f"{name} is granting seats again."
            return f"{name} is {answer.state}.{'' if granting else ' No server grants seats now.'}"

        preview = ChangePreview(title, [line], warning=warning)
        return ChangePlan(preview, digest_subjects(state, Drain(name, on)), run)

    async def plan_stop(self, name: str, order: str, *, anyway: bool) -> ChangePlan:
        """Plan to `stop` or `restart` a server. The pool may lose its quorum only `anyway`."""
        stops = order == "stop"
        title = f"{'Shut down' if stops else 'Restart'} {name}?"
        if refusal := await self._processes.check_action(name, order):
            return ChangePlan.refuse(title, refusal)
        state = self._context.state
        loses_quorum = await self._processes.check_quorum_without_server(name, order) is not None
        others = state.list_granting_servers(besides=name)
        lines = [
            "The server cannot be started again from here. It must be started on its host."
            if stops
            else "The server restarts in a few seconds with its current configuration file."
        ]
        warning = ""
        if loses_quorum:
            cause = f"Without {name} the pool loses quorum. " if len(state.voters) > 1 else ""
            warning = (
                f"{cause}No seats are granted until {name} is back, and clients lose their seats "
                f"if that takes longer than {format_duration(state.ttl_s)}."
            )
        elif others:
            grant = "grants" if len(others) == 1 else "grant"
            lines.insert(
                0, f"Clients keep their seats, and {' and '.join(others)} still {grant} seats."
            )
        else:
            warning = (
                f"No server besides {name} grants seats, so all new checkouts are denied until it "
                "is back or another server is undrained."
            )

        async def run() -> str | Problem:
            problem = await self._processes.send_action(name, order, anyway=anyway and loses_quorum)
            return problem or f"{name} is {'shutting down' if stops else 'restarting'}."

        return ChangePlan(ChangePreview(title, lines, warning=warning), digest_facts(warning), run)
