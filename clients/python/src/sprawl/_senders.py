"""The threads on which a client's producers send. They exist only while there is work."""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future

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

    def run_all[T](self, calls: Sequence[Callable[[], T]]) -> list[T]:
        """Makes the calls concurrently, as far as there are threads, and returns their results.

        The caller makes each call that no other thread has begun. If it only waited, steps that
        occupy all threads would deadlock.
        """
        tasks = [_Task(call) for call in calls]
        for task in tasks[1:]:
            self.submit(task.step)
        for task in tasks:
            task.step()
        return [task.future.result() for task in tasks]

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


class _Task[T]:
    """A call that is made once, by the first thread that reaches it."""

    def __init__(self, call: Callable[[], T]) -> None:
        self._call = call
        self._claim = threading.Lock()
        self.future: Future[T] = Future()

    def step(self) -> bool:
        if self._claim.acquire(blocking=False):
            try:
                self.future.set_result(self._call())
            except BaseException as error:  # noqa: BLE001 - `run_all` raises it.
                self.future.set_exception(error)
        return False
