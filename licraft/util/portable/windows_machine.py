"""What an installation needs from Windows. The functions raise OSError, and run only there."""

import ctypes
import sys
import winreg
from contextlib import suppress
from ctypes import byref, c_void_p, wintypes
from pathlib import Path

assert sys.platform == "win32"

# These exist only on Windows, so the type checker must see the assertion first.
from licraft.util.portable.files import check_windows_call, security_attributes  # noqa: E402

_FILE_OBJECT = 1
_ACCESS_LIST = 4
_SET_PROTECTED = 0x80000000
_CONTROL_PROTECTED = 0x1000
_ENVIRONMENT_KEY = r"SYSTEM\CurrentControlSet\Control\Session Manager\Environment"
_INTERFACES_KEY = r"SYSTEM\CurrentControlSet\Services\Tcpip\Parameters\Interfaces"


def set_in_machine_path(directory: Path, is_listed: bool) -> bool:
    """Add a directory to all users' PATH, or remove it. Return whether that is a change."""
    access = winreg.KEY_QUERY_VALUE | winreg.KEY_SET_VALUE
    with winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, _ENVIRONMENT_KEY, 0, access) as key:
        text, kind = winreg.QueryValueEx(key, "Path")
        entries = text.split(";")
        others = [entry for entry in entries if Path(entry) != directory]
        if (others != entries) == is_listed:
            return False
        changed = f"{text.rstrip(';')};{directory}" if is_listed else ";".join(others)
        winreg.SetValueEx(key, "Path", 0, kind, changed)
    # Explorer then passes the new value to the terminals that it starts.
    broadcast = wintypes.HWND(0xFFFF)
    setting_change = 0x1A
    abort_if_hung = 2
    send = ctypes.WinDLL("user32").SendMessageTimeoutW
    send(broadcast, setting_change, None, "Environment", abort_if_hung, 1000, None)
    return True


def list_dhcp_addresses() -> list[str]:
    """Return the IPv4 addresses that a DHCP server has assigned to this machine."""
    addresses = []
    with suppress(OSError), winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, _INTERFACES_KEY) as key:
        for index in range(winreg.QueryInfoKey(key)[0]):
            with suppress(OSError), winreg.OpenKey(key, winreg.EnumKey(key, index)) as interface:
                if winreg.QueryValueEx(interface, "EnableDHCP")[0]:
                    addresses.append(winreg.QueryValueEx(interface, "DhcpIPAddress")[0])
    return addresses


def prevent_idle_sleep() -> None:
    """Keep an idle machine awake while this thread runs. A user can still put it to sleep."""
    continuous_system_required = wintypes.DWORD(0x80000001)
    ctypes.WinDLL("kernel32").SetThreadExecutionState(continuous_system_required)


def create_directory_with_access_list(path: Path, access_list: str) -> None:
    """Create a directory that has an access list, given in SDDL, from its first moment."""
    with security_attributes(access_list) as attributes:
        kernel = ctypes.WinDLL("kernel32", use_last_error=True)
        check_windows_call(kernel.CreateDirectoryW(str(path), byref(attributes)), str(path))


def inherits_access(path: Path) -> bool:
    """Return whether an access list is not protected from that of the parent directory."""
    descriptor = c_void_p()
    control = wintypes.WORD()
    security = ctypes.WinDLL("advapi32")
    unused = 4 * [None]
    read = security.GetNamedSecurityInfoW
    if code := read(str(path), _FILE_OBJECT, _ACCESS_LIST, *unused, byref(descriptor)):
        raise ctypes.WinError(code)
    security.GetSecurityDescriptorControl(descriptor, byref(control), byref(wintypes.DWORD()))
    ctypes.WinDLL("kernel32").LocalFree(descriptor)
    return not control.value & _CONTROL_PROTECTED


def replace_access_list(path: Path, access_list: str) -> None:
    """Give a file or directory a protected access list in SDDL, which its contents inherit."""
    security = ctypes.WinDLL("advapi32")
    entries = c_void_p()
    flag = byref(wintypes.BOOL())
    parts = wintypes.DWORD(_ACCESS_LIST | _SET_PROTECTED)
    with security_attributes(access_list) as attributes:
        security.GetSecurityDescriptorDacl(
            c_void_p(attributes.descriptor), flag, byref(entries), flag
        )
        replace = security.SetNamedSecurityInfoW
        if code := replace(str(path), _FILE_OBJECT, parts, None, None, entries, None):
            raise ctypes.WinError(code)
