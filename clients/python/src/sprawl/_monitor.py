"""A condition variable that both threads and coroutines can wait on."""

import asyncio
import contextlib
import threading
from collections.abc import Callable


class Monitor(threading.Condition):
    def __init__(self, lock: threading.RLock | None = None) -> None:
        super().__init__(lock)
        self._events: dict[asyncio.Event, asyncio.AbstractEventLoop] = {}

    def notify_all(self) -> None:
        super().notify_all()
        while self._events:
            event, loop = self._events.popitem()
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(event.set)

    async def until(self, predicate: Callable[[], object], timeout: float | None = None) -> bool:
        """Works like `wait_for`, but takes the lock itself, and does not block the event loop."""
        loop = asyncio.get_running_loop()
        deadline = None if timeout is None else loop.time() + timeout
        while True:
            with self:
                if predicate():
                    return True
                if deadline is not None and loop.time() >= deadline:
                    return False
                event = asyncio.Event()
                self._events[event] = loop
            timer = None if deadline is None else loop.call_at(deadline, event.set)
            try:
                await event.wait()
            finally:
                if timer:
                    timer.cancel()
                with self:
                    self._events.pop(event, None)
