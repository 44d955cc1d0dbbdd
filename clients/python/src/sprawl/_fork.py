"""State that belongs to one process: threads, locks, sockets and message ids."""

import os
import threading

# A lock that the parent held during the fork stays locked in the child, so each has its own.
_locks: dict[int, "threading.RLock"] = {}


class ProcessLocal:
    """An object that rebuilds its state at its first use after a fork.

    It compares process ids, because servers that fork in C skip the hooks of `os.register_at_fork`.
    """

    _pid = 0

    def _enter_process(self) -> None:
        if self._pid != (pid := os.getpid()):
            with _locks.setdefault(pid, threading.RLock()):
                if self._pid != pid:
                    self._reset()
                    self._pid = pid

    def _reset(self) -> None:
        raise NotImplementedError
