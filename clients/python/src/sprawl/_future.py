"""The future of one message's receipt.

A standard future creates a `threading.Condition`, which is eight objects for the garbage collector
to track, and takes its lock in every method. Few futures are ever waited on, so this one has no
lock until the code of `concurrent.futures` asks for it.

Without a lock, each side of a race writes first and reads second, so at least one sees the other.
`resolve` stores the outcome, and then looks for callbacks and waiters. A thread that adds a
callback or waits announces itself, and then looks for the outcome.
"""

import _thread
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from concurrent.futures._base import FINISHED, LOGGER, PENDING, _Waiter

from ._codec import Receipt
from ._errors import ClosedError
from ._lane import resolving

Callback = Callable[[Future[Receipt]], object]


class _LazyCondition(_thread.RLock):  # type: ignore[misc]  # Only the type stub is final.
    """A lock with the two methods of a condition that `Future` calls while it holds the lock."""

    __slots__ = ("_sleepers", "pid", "waiters")
    #: The process that sent the message.
    pid: int

    def __init__(self) -> None:
        self._sleepers: threading.Condition | None = None
        #: The calls of `wait` and `as_completed` that include the future.
        self.waiters: list[_Waiter] = []

    def wait(self, timeout: float | None = None) -> bool:
        if self.pid != os.getpid():
            raise ClosedError("the message was sent before the fork; the parent gets its outcome")
        if self._sleepers is None:
            self._sleepers = threading.Condition(self)
        return self._sleepers.wait(timeout)

    def notify_all(self) -> None:
        if self._sleepers is not None:
            self._sleepers.notify_all()
            self._sleepers = None  # It refers to this lock, and a cycle would delay freeing both.


class ReceiptFuture(Future[Receipt]):
    # The state of `Future`. It exists for waiters, and follows `_outcome` only under the lock.
    _state = PENDING
    _result: Receipt | None = None
    _exception: BaseException | None = None
    _created_condition: _LazyCondition | None = None

    def __init__(self, pid: int) -> None:
        # Replaces `Future.__init__`. A test checks that this class has all of its attributes.
        self._pid = pid
        self._outcome: Receipt | BaseException | None = None
        #: `resolve` appends `_end_of_callbacks`, and runs the callbacks before it.
        self._done_callbacks: list[Callback] = []

    def cancel(self) -> bool:
        """Returns False: a queued message cannot be withdrawn."""
        return False

    def done(self) -> bool:
        return self._outcome is not None

    def result(self, timeout: float | None = None) -> Receipt:
        if isinstance(self._outcome, Receipt):
            return self._outcome
        self._refuse_deadlock(timeout)
        try:
            return super().result(timeout)
        finally:
            del self  # The exception's traceback refers to this frame, which would be a cycle.

    def exception(self, timeout: float | None = None) -> BaseException | None:
        outcome = self._outcome
        if outcome is None:
            self._refuse_deadlock(timeout)
            return super().exception(timeout)
        return None if isinstance(outcome, Receipt) else outcome

    def add_done_callback(self, fn: Callback) -> None:
        if self._outcome is None:
            self._done_callbacks.append(fn)
            if self._outcome is None or not self._withdraw_if_late(fn):
                return
        try:
            fn(self)
        except Exception:  # noqa: BLE001 - logged, as `Future` does.
            self._log_callback_error()

    def set_result(self, result: Receipt) -> None:
        self.resolve(result)

    def set_exception(self, exception: BaseException) -> None:  # type: ignore[override]
        self.resolve(exception)

    def resolve(self, outcome: Receipt | BaseException) -> None:
        """Sets the outcome. Only the thread that took the message from its lane calls this."""
        if self._outcome is not None:
            raise InvalidStateError(f"{FINISHED}: {self!r}")
        self._outcome = outcome
        self._done_callbacks.append(_end_of_callbacks)
        if self._created_condition is not None:
            self._finish(self._created_condition)
        for callback in self._done_callbacks:
            if callback is _end_of_callbacks:
                break
            try:
                callback(self)
            except Exception:  # noqa: BLE001 - logged, as `Future` does.
                self._log_callback_error()

    @property
    def _condition(self) -> _LazyCondition:  # type: ignore[override]
        """The lock, which `concurrent.futures` takes before it reads the state."""
        condition = self._created_condition
        if condition is None:
            condition = _LazyCondition()
            condition.pid = self._pid
            # If several threads get here, `setdefault` gives all of them the same lock.
            condition = vars(self).setdefault("_created_condition", condition)
        # A thread that holds the lock may have seen a pending state, and be about to sleep.
        is_held = condition._is_owned()  # type: ignore[union-attr]  # The type stub omits it.
        if self._outcome is not None and self._state != FINISHED and not is_held:
            self._finish(condition)
        return condition

    @property
    def _waiters(self) -> list[_Waiter]:  # type: ignore[override]
        return self._condition.waiters

    def _refuse_deadlock(self, timeout: float | None) -> None:
        """Refuses an endless wait in a callback that holds up this very message."""
        lane = resolving.lane
        if timeout is None and lane is not None and not self.done() and lane.holds(self):
            raise RuntimeError("waiting for this message would deadlock in a future's callback")

    def _finish(self, condition: _LazyCondition) -> None:
        """Copies the outcome to the state of `Future`, and wakes the waiters, once."""
        with condition:
            if self._state == FINISHED:
                return
            if isinstance(self._outcome, BaseException):
                self._exception = self._outcome
                self._state = FINISHED
                for waiter in condition.waiters:
                    waiter.add_exception(self)
            else:
                self._result = self._outcome
                self._state = FINISHED
                for waiter in condition.waiters:
                    waiter.add_result(self)
            condition.notify_all()

    def _withdraw_if_late(self, callback: Callback) -> bool:
        """Removes a callback that was appended too late for `resolve`, and says if it was."""
        callbacks = self._done_callbacks
        is_late = False
        with self._condition:
            for index, other in enumerate(callbacks):
                if other is _end_of_callbacks:
                    is_late = True
                elif is_late and other is callback:
                    del callbacks[index]
                    return True
        return False

    def _log_callback_error(self) -> None:
        LOGGER.exception("exception calling callback for %r", self)


def _end_of_callbacks(_: Future[Receipt]) -> None:
    """A marker in the list of callbacks, which is never called."""
