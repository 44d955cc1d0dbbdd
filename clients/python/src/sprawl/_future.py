"""The future of one message's receipt.

A standard future creates a `threading.Condition`, which is eight objects for the garbage collector
to track. Few futures are ever waited on, so this one creates it at the first wait.
"""

import _thread
import os
import threading
from concurrent.futures import Future
from concurrent.futures._base import PENDING

from ._codec import Receipt
from ._errors import ClosedError
from ._lane import Outcome


class _LazyCondition(_thread.RLock):  # type: ignore[misc]  # Only the type stub is final.
    """A lock with the two methods of a condition that `Future` calls while it holds the lock."""

    __slots__ = ("__dict__", "pid")
    pid: int
    _waiters: threading.Condition | None = None

    def wait(self, timeout: float | None = None) -> bool:
        if self.pid != os.getpid():
            raise ClosedError("the message was sent before the fork; the parent gets its outcome")
        if self._waiters is None:
            self._waiters = threading.Condition(self)
        return self._waiters.wait(timeout)

    def notify_all(self) -> None:
        if self._waiters is not None:
            self._waiters.notify_all()
            self._waiters = None  # It refers to this lock, and a cycle would delay freeing both.


class ReceiptFuture(Future[Receipt]):
    def __init__(self) -> None:
        # Replaces `Future.__init__`. A test checks that both set the same attributes.
        condition = _LazyCondition()
        condition.pid = os.getpid()
        self._condition = condition  # type: ignore[assignment]
        self._state = PENDING
        self._result = None
        self._exception = None
        self._waiters = []
        self._done_callbacks: list[object] = []

    def cancel(self) -> bool:
        """Returns False: a queued message cannot be withdrawn."""
        return False

    def resolve(self, outcome: Outcome) -> None:
        if isinstance(outcome, Receipt):
            self.set_result(outcome)
        else:
            self.set_exception(outcome)
