"""The machine's uptime, including time spent suspended, and the identity of its current boot.

The C client reads the same values, because both clients share the files of offline seats.
`licraft exec` reads the uptime before it loads anything else, so keep the imports minimal.
"""

from __future__ import annotations

import os
import sys
import time

# On Linux and macOS, `time.monotonic` stops while the machine is suspended. The clock that keeps
# running is CLOCK_BOOTTIME on Linux and the system's own CLOCK_MONOTONIC on macOS.
CLOCK_ID: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_BOOT_ID = "/proc/sys/kernel/random/boot_id"
_BOOT_TOKEN = "/dev/shm/licraft-boot-"
_TOKEN_LENGTH = 32
_F_GET_SEALS = 1034

if sys.platform == "win32":
    import ctypes

    # From Python 3.13, `time.monotonic` reads another counter than the C client.
    _read_ticks_ms = ctypes.WinDLL("kernel32").GetTickCount64
    _read_ticks_ms.restype = ctypes.c_uint64

    def boottime() -> float:
        """Return the time in seconds on a monotonic clock that keeps running during suspend."""
        return float(_read_ticks_ms()) / 1000

else:

    def boottime() -> float:
        """Return the time in seconds on a monotonic clock that keeps running during suspend."""
        return time.monotonic() if CLOCK_ID is None else time.clock_gettime(CLOCK_ID)


def boot_id() -> str:
    """Return an ID that no other boot of this machine has, or "" if the system reveals none."""
    if sys.platform == "win32":
        found = _read_windows_boot_id()
    elif sys.platform == "darwin":
        found = _read_macos_boot_id()
    else:
        found = read_boot_id()
    return found


def read_boot_id() -> str:
    """Return Linux's boot ID, or "". Earlier releases expect no other ID in the clients' files."""
    try:
        with open(_BOOT_ID, "rb") as file:
            return file.read().decode().strip()
    except (OSError, ValueError):
        return ""


def read_boot_session() -> str:
    """Return what identifies this boot where `read_boot_id` does not, or "".

    An equal value proves the same boot. A different one does not prove a reboot: Windows may count
    waking from hibernation as a boot, and a token may be deleted.
    """
    if sys.platform == "linux":
        session = "" if read_boot_id() else _read_boot_token()
    else:
        session = boot_id()
    return session


if sys.platform == "win32":

    def _read_windows_boot_id() -> str:
        """Combine the boot counter with the boot time, because a write filter resets the first."""
        system_time_of_day_information = 3
        times = (ctypes.c_uint64 * 6)()
        query = ctypes.WinDLL("ntdll").NtQuerySystemInformation
        if query(system_time_of_day_information, times, ctypes.sizeof(times), None):
            return ""
        counter = ctypes.c_uint32.from_address(0x7FFE02C4).value  # KUSER_SHARED_DATA.BootId
        # Setting the clock changes BootTime and BootTimeBias by the same amount.
        return f"{counter}-{(times[0] - times[4]) % 2**64}"

else:

    def _read_macos_boot_id() -> str:
        try:
            import ctypes

            sysctl = ctypes.CDLL(None).sysctlbyname
        except (ImportError, OSError, AttributeError):
            return ""
        value = ctypes.create_string_buffer(64)
        size = ctypes.c_size_t(len(value) - 1)
        failed = sysctl(
            b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t(0)
        )
        return "" if failed else value.value.decode()

    def _read_boot_token() -> str:
        """Return a random token that is kept in memory, for a sandbox that hides /proc/sys."""
        import fcntl

        flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_APPEND | os.O_NONBLOCK
        try:
            with open(os.open(f"{_BOOT_TOKEN}{os.geteuid()}", flags, 0o600), "rb", 0) as file:
                fcntl.fcntl(file, _F_GET_SEALS)  # This fails for a file that is on a disk.
                status = os.fstat(file.fileno())
                if status.st_uid != os.geteuid():
                    return ""
                if not status.st_size:  # If two processes append, both read the first token.
                    os.write(file.fileno(), os.urandom(_TOKEN_LENGTH // 2).hex().encode())
                token = os.pread(file.fileno(), _TOKEN_LENGTH, 0).decode()
        except (OSError, ValueError):
            return ""
        return token if len(token) == _TOKEN_LENGTH else ""
