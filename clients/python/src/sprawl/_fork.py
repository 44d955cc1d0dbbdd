"""State that belongs to one process: threads, locks, sockets and message ids."""

import mmap
import os
import sys
import threading
from collections.abc import Callable

#: Linux 4.14 and later fill such memory with zeros in a child. Python has no name for the value.
_MADV_WIPEONFORK = 18
_MADV_INVALID = -1

# A lock that the parent held during the fork stays locked in the child, so each has its own.
_locks: dict[int, threading.RLock] = {}


class ProcessLocal:
    """An object that rebuilds its state at its first use after a fork.

    It compares process ids, because servers that fork in C skip the hooks of `os.register_at_fork`.
    """

    _pid = 0

    def _enter_process(self) -> None:
        if self._pid != (pid := current_pid()):
            with _locks.setdefault(pid, threading.RLock()):
                if self._pid != pid:
                    self._reset()
                    self._pid = pid

    def _reset(self) -> None:
        raise NotImplementedError


def _choose_pid_function() -> Callable[[], int]:
    """Returns `os.getpid`, or an equivalent that saves each `send` the system call."""
    page = _map_page_that_forks_wipe()
    if page is None:
        return os.getpid
    cache = memoryview(page).cast("i")

    def cached_pid() -> int:
        pid = cache[0]
        if pid == 0:
            pid = cache[0] = os.getpid()
        return pid

    return cached_pid


def _map_page_that_forks_wipe() -> mmap.mmap | None:
    if sys.platform != "linux":
        return None
    try:
        page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
        page.madvise(_MADV_WIPEONFORK)
    except OSError:
        return None
    # Some emulators accept any advice and ignore it. A child would then reuse its parent's ids.
    try:
        page.madvise(_MADV_INVALID)
    except OSError:
        return page
    return None


current_pid = _choose_pid_function()
