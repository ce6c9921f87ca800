"""File locks, as the C client takes them too."""

import errno
import sys


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Lock a file until it is closed, or return False if another holds the lock. Raises OSError.

    On Windows, the lock covers the byte at the file's position, and is never shared.
    """
    try:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        else:
            import fcntl

            fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno not in (errno.EWOULDBLOCK, errno.EACCES, errno.EDEADLK):
            raise
        return False
    return True
