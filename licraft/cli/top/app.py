"""The main loop of `licraft top`, which handles pool updates, keys and signals."""

import asyncio
import os
import signal
import termios
import threading
import time

from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.terminal.errors import OK
from licraft.cli.top.polling import fetch_initial_state, poll_pool, stream_events
from licraft.cli.top.pool_state import ObservedPool
from licraft.cli.top.render import render_screen, visible_row_keys
from licraft.cli.top.terminal import Terminal, decode_keys
from licraft.cli.top.ui_state import UiState
from licraft.client import AsyncClient

_MIN_FRAME_INTERVAL_S = 0.05
"""The shortest time between two frames."""
_IDLE_FACTOR = 4
"""After a slow frame (thousands of features), pause this many times as long as the frame took."""
_EXIT_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
_HANGUP_STATUS = 128 + signal.SIGHUP
"""The exit status when the terminal has been closed."""


async def run_top(pool_options: PoolOptions) -> int:
    """Show the pool until the user quits, and return the exit status."""
    async with AsyncClient(
        verify=pool_options.verify, connection=pool_options.connection
    ) as client:
        observed = await fetch_initial_state(client)  # Errors appear on the normal screen.
        return await _TopApp(client, observed, Terminal()).run()


class _TopApp:
    """A running `licraft top` session."""

    def __init__(
        self, client: AsyncClient, observed_pool: ObservedPool, terminal: Terminal
    ) -> None:
        self._client = client
        self._pool_state = observed_pool
        self._terminal = terminal
        self._ui_state = UiState()
        self._loop = asyncio.get_running_loop()
        self._changed = asyncio.Event()
        self._feature_opened = asyncio.Event()
        self._status = OK

    async def run(self) -> int:
        """Redraw the screen after each change until the user quits; return the exit status."""
        client = self._client
        observed = self._pool_state
        changed = self._changed.set
        self._install_signal_handlers()  # Do this first, so that every exit restores the terminal.
        tasks = [
            asyncio.create_task(
                poll_pool(client, observed, self._ui_state, self._feature_opened, changed)
            ),
            asyncio.create_task(stream_events(client, observed, changed)),
        ]
        for task in tasks:
            task.add_done_callback(lambda _: changed())
        changed()
        try:
            with self._terminal:
                self._loop.add_reader(self._terminal.input, self._handle_input)
                while not self._ui_state.should_quit:
                    await self._changed.wait()
                    self._changed.clear()
                    for task in tasks:
                        if task.done():
                            task.result()  # Raises the task's exception.
                    begun_s = time.monotonic()
                    columns, lines = self._terminal.size()
                    shown = render_screen(observed, self._ui_state, columns, lines)
                    try:
                        self._terminal.draw(shown)
                    except OSError:
                        self._quit(_HANGUP_STATUS)
                    took_s = time.monotonic() - begun_s
                    await asyncio.sleep(max(_MIN_FRAME_INTERVAL_S, _IDLE_FACTOR * took_s))
        finally:
            self._loop.remove_reader(self._terminal.input)
            for task in tasks:
                task.cancel()
        return self._status

    def _install_signal_handlers(self) -> None:
        handle = self._loop.add_signal_handler
        handle(signal.SIGINT, self._quit, OK)
        for number in _EXIT_SIGNALS:
            handle(number, self._quit, 128 + number)
        handle(signal.SIGWINCH, self._changed.set)
        handle(signal.SIGTSTP, self._suspend)
        handle(signal.SIGCONT, self._resume)

    def _quit(self, status: int) -> None:
        self._status = status
        self._ui_state.should_quit = True
        self._changed.set()

    def _suspend(self) -> None:
        """Handle Ctrl-Z: restore the terminal and suspend the process."""
        self._terminal.restore()
        self._loop.remove_signal_handler(signal.SIGTSTP)
        signal.pthread_kill(threading.get_ident(), signal.SIGTSTP)
        # Execution resumes here after `fg`.
        self._loop.add_signal_handler(signal.SIGTSTP, self._suspend)
        self._resume()

    def _resume(self) -> None:
        try:
            self._terminal.enter_full_screen()
        except OSError, termios.error:  # SIGCONT comes with SIGHUP.
            self._quit(_HANGUP_STATUS)
        self._changed.set()

    def _handle_input(self) -> None:
        """Read pending key presses and apply them to the UI state."""
        try:
            typed = os.read(self._terminal.input, 1024)
        except OSError:
            typed = b""
        if not typed:
            self._quit(_HANGUP_STATUS)
        before = self._ui_state.feature
        for key in decode_keys(typed):
            self._ui_state.handle_key(key, visible_row_keys(self._pool_state, self._ui_state))
        if self._ui_state.feature != before:
            self._feature_opened.set()
        self._changed.set()
