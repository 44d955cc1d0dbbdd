"""Sends a consumer's acks, nacks and releases in batches, in the order of the calls."""

import itertools
import threading
import time
from collections import deque
from collections.abc import Callable

from ._errors import ClosedError, RequestError, SprawlError
from ._log import log
from ._message import Message, Settlement
from ._monitor import Monitor
from ._options import duration
from ._subscription import Session
from ._transport import Transport

TOKENS_PER_REQUEST_MAX = 10_000
ACK_LINGER_SECONDS = 0.005


class Settler:
    """A queue that the consumer's monitor guards."""

    def __init__(
        self,
        transport: Transport,
        changed: Monitor,
        on_done: Callable[[list[Message]], None],
        ends_membership: Callable[[Session, RequestError], bool],
    ) -> None:
        self._transport = transport
        self._changed = changed
        self._on_done = on_done
        self._ends_membership = ends_membership
        self._queue: deque[tuple[Session, Settlement, Message]] = deque()
        self._queued = self._done = self._failed = 0
        self._error: SprawlError | None = None
        self.is_closed = False
        #: Set at the deadline of `close`, to end all retries.
        self.abandoned = threading.Event()

    @property
    def unconfirmed(self) -> int:
        """The settlements that are waiting, or have failed since the last `take_error`."""
        return self._queued - self._done + self._failed

    def append(self, session: Session, settlement: Settlement, message: Message) -> None:
        message._is_settled = True
        self._queue.append((session, settlement, message))
        self._queued += 1
        if len(self._queue) == 1:
            self._changed.notify_all()

    def wait(self, timeout: float | None = None) -> None:
        """Waits until the queued settlements have succeeded or failed."""
        target = self._queued
        self._changed.wait_for(lambda: self._done >= target, timeout)

    def take_error(self) -> SprawlError | None:
        error, self._error, self._failed = self._error, None, 0
        return error

    def run(self) -> None:
        """Sends until the queue is closed and empty."""
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._queue or self.is_closed)
                if not self._queue:
                    return
            time.sleep(ACK_LINGER_SECONDS)
            with self._changed:
                count = min(len(self._queue), TOKENS_PER_REQUEST_MAX)
                batch = [self._queue.popleft() for _ in range(count)]
            error = None
            for (session, settlement), run in itertools.groupby(batch, lambda entry: entry[:2]):
                messages = [entry[2] for entry in run]
                # After one exhausted retry period, the rest of the batch is left to redelivery.
                if not (isinstance(error, RequestError) and error.is_retriable):
                    error = self._send(session, settlement, messages)
                with self._changed:
                    self._on_done(messages)
                    self._done += len(messages)
                    if error:
                        self._error = error
                        self._failed += len(messages)
                    self._changed.notify_all()

    def _send(
        self, session: Session, settlement: Settlement, messages: list[Message]
    ) -> SprawlError | None:
        route = settlement.route
        body: dict[str, object] = {"tokens": [message._token for message in messages]}
        if settlement.delay is not None:
            body["delay"] = duration(settlement.delay)
        if settlement.is_dead_letter:
            body["dead_letter"] = True
        if settlement.error:
            body["error"] = settlement.error
        try:
            path = f"{session.path}/{route}"
            if expired := self._transport.call("POST", path, body, cancel=self.abandoned)[
                "expired"
            ]:
                log.info("%d leases ended before the %s", len(expired), route)
        except RequestError as error:
            if not self._ends_membership(session, error):
                log.warning("could not %s %d messages: %s", route, len(messages), error)
                return error
        except ClosedError, KeyError, TypeError:
            return SprawlError(f"the {route} was not confirmed")
        return None
