"""Whether NumPy, which only usage reports need, loads on this machine.

Its wheels for x86-64 need the instructions of x86-64-v2. On an older CPU, importing it kills the
process with SIGILL, so only a child process can try that.
"""

import platform
import signal
import subprocess
import sys
from functools import cache

import crc32c

from licraft.util.python_process import python_command

CPU_FLAG = "sse4_2"
"""The last addition to x86-64-v2, as /proc/cpuinfo names it."""
_UNAFFECTED = "Seats, backups and the usage log are not affected"
OLD_CPU_PROBLEM = (
    "usage reports cannot run on this machine: NumPy needs an x86-64-v2 CPU, which the virtual "
    "CPUs kvm64 and qemu64 are not. Set the virtual machine's CPU type to host (in Proxmox, also "
    f"x86-64-v2-AES; in libvirt, host-model), and power it off and on. {_UNAFFECTED}"
)


def _has_old_cpu() -> bool:
    # crc32c has asked the CPU for SSE 4.2, on any system.
    return platform.machine().lower() in ("x86_64", "amd64") and not crc32c.hardware_based


@cache
def find_numpy_problem() -> str:
    """Try NumPy in a child process. Return why it does not load, or "" if it does."""
    done = subprocess.run(
        python_command(__name__), stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    if not done.returncode:
        return ""
    errors = done.stderr.decode(errors="replace").strip()
    if _has_old_cpu() or done.returncode == -signal.SIGILL or "X86_V2" in errors:
        return OLD_CPU_PROBLEM
    reason = errors.rpartition("\n")[2] or f"status {done.returncode}"
    return f"usage reports cannot run, because NumPy does not load: {reason}. {_UNAFFECTED}"


def find_cpu_problem() -> str:
    """Return why this CPU cannot run NumPy, or "". On a current CPU, this takes no time."""
    return find_numpy_problem() if _has_old_cpu() else ""  # NumPy may be built for that CPU.


if __name__ == "__main__":
    if sys.platform != "win32":
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    import numpy  # noqa: F401
