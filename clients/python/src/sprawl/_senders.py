"""The threads on which a client's producers send. They exist only while there is work."""

import threading
from collections import deque
from collections.abc import Callable

from ._fork import ProcessLocal

THREADS_MAX = 32


class Senders(ProcessLocal):
    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._steps: deque[Callable[[], bool]] = deque()
        self._threads = 0

    def submit(self, step: Callable[[], bool]) -> None:
        """Repeats `step` until it returns False. Steps take turns if threads are scarce."""
        self._enter_process()
        with self._lock:
            self._steps.append(step)
            if self._threads == THREADS_MAX:
                return
            self._threads += 1
        try:
            threading.Thread(target=self._run, name="sprawl-producer", daemon=True).start()
        except RuntimeError:  # The system has no thread left, or the interpreter is exiting.
            self._run()

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._steps:
                    self._threads -= 1
                    return
                step = self._steps.popleft()
            if step():
                with self._lock:
                    self._steps.append(step)
