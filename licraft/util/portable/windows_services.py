"""Windows' service control manager. The functions raise OSError, and run only on Windows."""

import ctypes
import os
import sys
import winreg
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ctypes import byref, c_void_p, wintypes
from subprocess import list2cmdline

assert sys.platform == "win32"

STOPPED = 1
START_PENDING = 2
STOP_PENDING = 3
RUNNING = 4
AUTO_START = 2
DISABLED = 4
STOP_CONTROL = 0x1
RELOAD_CONTROL = 0x6
"""SERVICE_CONTROL_PARAMCHANGE, which only administrators may send."""

_PRESHUTDOWN_CONTROL = 0xF
_ACCEPT_STOP_RELOAD_PRESHUTDOWN = 0x1 | 0x8 | 0x100
_MANAGER_CONNECT_AND_CREATE = 0x1 | 0x2
_SERVICE_ALL_ACCESS = 0xF01FF
_OWN_PROCESS = 0x10
_ERROR_NORMAL = 1
_CONFIG_DESCRIPTION = 1
_CONFIG_FAILURE_ACTIONS = 2
_CONFIG_PRESHUTDOWN_TIMEOUT = 7
_ACTION_RESTART = 1
_RESTART_DELAY_MS = 2000
_STOP_TIMEOUT_MS = 30_000
_ERROR_SERVICE_DOES_NOT_EXIST = 1060

_advapi = ctypes.WinDLL("advapi32", use_last_error=True)
for _name in ("OpenSCManagerW", "OpenServiceW", "CreateServiceW", "RegisterServiceCtrlHandlerExW"):
    getattr(_advapi, _name).restype = wintypes.HANDLE
_Status = wintypes.DWORD * 7
_Main = ctypes.WINFUNCTYPE(None, wintypes.DWORD, c_void_p)
_Handler = ctypes.WINFUNCTYPE(wintypes.DWORD, wintypes.DWORD, wintypes.DWORD, c_void_p, c_void_p)


class _TableEntry(ctypes.Structure):
    _fields_ = (("name", wintypes.LPWSTR), ("main", _Main))


class _FailureActions(ctypes.Structure):
    _fields_ = (
        ("reset_period_s", wintypes.DWORD),
        ("reboot_message", wintypes.LPWSTR),
        ("command", wintypes.LPWSTR),
        ("count", wintypes.DWORD),
        ("actions", ctypes.POINTER(wintypes.DWORD)),
    )


def _check(result: int | None) -> int:
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
    return result


@contextmanager
def _closing(result: int | None) -> Iterator[wintypes.HANDLE]:
    handle = wintypes.HANDLE(_check(result))
    try:
        yield handle
    finally:
        _advapi.CloseServiceHandle(handle)


@contextmanager
def _open_manager() -> Iterator[wintypes.HANDLE]:
    with _closing(_advapi.OpenSCManagerW(None, None, _MANAGER_CONNECT_AND_CREATE)) as manager:
        yield manager


@contextmanager
def _open_service(name: str) -> Iterator[wintypes.HANDLE]:
    with (
        _open_manager() as manager,
        _closing(_advapi.OpenServiceW(manager, name, _SERVICE_ALL_ACCESS)) as service,
    ):
        yield service


def install_service(
    name: str, description: str, command: list[str], start_type: int = AUTO_START
) -> None:
    """Create or update a service that runs as the virtual account `NT SERVICE\\name`."""
    # Unquoted, C:\Program Files\x.exe could start C:\Program.exe.
    line = f'"{command[0]}" {list2cmdline(command[1:])}'
    settings = _OWN_PROCESS, start_type, _ERROR_NORMAL, line, None, None, None
    account = f"NT SERVICE\\{name}", None
    if not read_service_state(name):
        with _open_manager() as manager:
            identity = manager, name, name, _SERVICE_ALL_ACCESS
            with _closing(_advapi.CreateServiceW(*identity, *settings, *account)):
                pass
    # Windows repeats the last action for all later failures.
    restart = (wintypes.DWORD * 2)(_ACTION_RESTART, _RESTART_DELAY_MS)
    with _open_service(name) as service:
        _check(_advapi.ChangeServiceConfigW(service, *settings, *account, None))
        for level, value in (
            (_CONFIG_DESCRIPTION, wintypes.LPWSTR(description)),
            (_CONFIG_FAILURE_ACTIONS, _FailureActions(0, None, None, 1, restart)),
            (_CONFIG_PRESHUTDOWN_TIMEOUT, wintypes.DWORD(_STOP_TIMEOUT_MS)),
        ):
            _check(_advapi.ChangeServiceConfig2W(service, level, byref(value)))


def read_service_state(name: str) -> int:
    """Return a state such as `RUNNING`, or 0 if there is no such service."""
    status = _Status()
    try:
        with _open_service(name) as service:
            _check(_advapi.QueryServiceStatus(service, status))
    except OSError as error:
        if error.winerror != _ERROR_SERVICE_DOES_NOT_EXIST:
            raise
    return int(status[1])


def is_stopped_but_automatic(name: str) -> bool:
    """Return whether a service is stopped although it is set to start at boot."""
    return read_service_state(name) == STOPPED and read_start_type(name) == AUTO_START


def read_start_type(name: str) -> int:
    """Return when an existing service starts, such as `AUTO_START`."""
    path = rf"SYSTEM\CurrentControlSet\Services\{name}"
    with winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, path) as key:
        return int(winreg.QueryValueEx(key, "Start")[0])


def start_service(name: str) -> None:
    """Begin to start a service that is stopped."""
    with _open_service(name) as service:
        _check(_advapi.StartServiceW(service, 0, None))


def control_service(name: str, control: int) -> None:
    """Send a control, such as `STOP_CONTROL`, to a running service."""
    with _open_service(name) as service:
        _check(_advapi.ControlService(service, control, _Status()))


def delete_service(name: str) -> None:
    """Delete a service that is stopped, if it exists."""
    if read_service_state(name):
        with _open_service(name) as service:
            _check(_advapi.DeleteService(service))


def run_as_service(
    name: str, run: Callable[[], None], reload: Callable[[], None], stop: Callable[[], None]
) -> None:
    """Be the service that Windows has started, until `run` returns.

    `reload` and `stop` are called in another thread, and must not block.
    """
    handle = wintypes.HANDLE()

    def report(state: int) -> None:
        accepted = _ACCEPT_STOP_RELOAD_PRESHUTDOWN if state == RUNNING else 0
        hint_ms = _STOP_TIMEOUT_MS if state == STOP_PENDING else 0
        _advapi.SetServiceStatus(handle, _Status(_OWN_PROCESS, state, accepted, 0, 0, 0, hint_ms))

    def handle_control(control: int, *_: object) -> int:
        if control in (STOP_CONTROL, _PRESHUTDOWN_CONTROL):
            report(STOP_PENDING)
            stop()
        elif control == RELOAD_CONTROL:
            reload()
        return 0

    def serve(*_: object) -> None:
        try:
            handle.value = _check(_advapi.RegisterServiceCtrlHandlerExW(name, handler, None))
            report(RUNNING)
            run()
        except BaseException:  # noqa: BLE001  # ctypes would only print it.
            os._exit(1)  # Windows restarts a service that exits without having reported STOPPED.
        report(STOPPED)

    handler = _Handler(handle_control)
    _check(_advapi.StartServiceCtrlDispatcherW((_TableEntry * 2)(_TableEntry(name, _Main(serve)))))
