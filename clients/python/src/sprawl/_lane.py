"""A producer's ordered queue, which has one request in flight at a time."""

import math
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from ._codec import Receipt, decode_results, encode_batch
from ._errors import (
    NotStored,
    OutcomeUnknown,
    PublishError,
    RequestError,
    SprawlError,
    TransportError,
)
from ._options import ProducerOptions
from ._senders import Senders
from ._transport import FAILOVER_STATUSES, Transport, backoff

#: An attempt just before the delivery timeout still gets this long.
ATTEMPT_SECONDS_MIN = 1.0

Outcome = Receipt | PublishError


@dataclass(eq=False, repr=False, slots=True)
class Record:
    """An encoded message that awaits its outcome."""

    id: str
    #: The topic and key, or None without a key.
    order_key: tuple[str, bytes] | None
    item: bytes
    resolve: Callable[[Outcome], None]
    sequence: int = 0
    queued_at: float = 0
    is_retry: bool = False
    may_be_stored: bool = False

    def failure(self, reason: str, cause: SprawlError | None) -> PublishError:
        kind = OutcomeUnknown if self.may_be_stored else NotStored
        if cause:
            error = kind(": ".join(filter(None, (reason, cause.detail))), cause.status, cause.type)
        else:
            error = kind(reason)
        error.id = self.id
        return error


class Lane:
    """Batches and retries on a sending thread. The producer's lock guards the queue."""

    def __init__(
        self,
        transport: Transport,
        senders: Senders,
        options: ProducerOptions,
        lock: "threading.RLock",
        on_done: Callable[[int, int], None],
    ) -> None:
        self._transport = transport
        self._options = options
        self._on_done = on_done
        self._changed = threading.Condition(lock)
        self._queue: deque[Record] = deque()
        self._queued_bytes = 0
        self._first_in_flight = math.inf
        self._flush_through = 0
        self._in_flight: list[Record] = []
        self._senders = senders
        self._is_scheduled = False
        self._failures = 0
        self._not_before = 0.0
        self._last_error: RequestError | None = None
        # A 413 lowers this limit until the refused messages are done.
        self._retry_messages_max = options.batch_messages
        #: The thread that is running the callbacks of futures.
        self.thread: threading.Thread | None = None

    def append(self, record: Record) -> None:
        """Queues a message, and wakes the thread if it starts or fills the next batch."""
        self._queue.append(record)
        count = len(self._queue)
        bytes_before = self._queued_bytes
        self._queued_bytes += len(record.item)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._senders.submit(self._step)
        elif (
            count == self._options.batch_messages
            or bytes_before < self._options.batch_bytes <= self._queued_bytes
        ):
            self._changed.notify()

    def flush(self, sequence: int) -> None:
        """Ends the linger of the messages up to `sequence`."""
        self._flush_through = sequence
        self._changed.notify()

    def abandon(self) -> list[tuple[Record, Outcome]]:
        """Removes the messages that have no outcome, and returns their failures."""
        for record in self._in_flight:
            record.may_be_stored = True
            self._first_in_flight = math.inf
        records = [*self._in_flight, *self._queue]
        self._in_flight = []
        self._queue.clear()
        self._changed.notify()
        return [(r, r.failure("close timed out", self._last_error)) for r in records]

    def is_done_through(self, sequence: int) -> bool:
        first_queued = self._queue[0].sequence if self._queue else math.inf
        return min(first_queued, self._first_in_flight) > sequence

    def _is_batch_full(self) -> bool:
        return (
            len(self._queue) >= self._options.batch_messages
            or self._queued_bytes >= self._options.batch_bytes
        )

    def _deadline(self, record: Record) -> float:
        return record.queued_at + self._options.delivery_timeout

    def _step(self) -> bool:
        """Handles one batch, and returns whether more messages are queued."""
        with self._changed:
            batch, is_expired = self._take()
            if not batch:
                self._is_scheduled = False
                return False
            self._queued_bytes -= sum(len(record.item) for record in batch)
            self._first_in_flight = batch[0].sequence
            self._in_flight = [] if is_expired else batch
        outcomes: list[tuple[Record, Outcome]]
        if is_expired:
            outcomes = [(r, r.failure("delivery timed out", self._last_error)) for r in batch]
        else:
            results = self._publish(batch)
            with self._changed:
                if not self._in_flight:  # `abandon` has failed the batch.
                    return False
                self._in_flight = []
                outcomes = self._handle_results(batch, results)
            if self._last_error:
                self._transport.publish_outages.failed(self._last_error)
            elif outcomes and isinstance(outcomes[0][1], Receipt):
                self._transport.publish_outages.succeeded()
        size = 0
        self.thread = threading.current_thread()
        for record, outcome in outcomes:
            record.resolve(outcome)
            size += len(record.item)
        with self._changed:
            self._first_in_flight = math.inf
            self.thread = None
            self._on_done(len(outcomes), size)
            self._is_scheduled = bool(self._queue)
            return self._is_scheduled

    def _take(self) -> tuple[list[Record], bool]:
        """Waits for a batch, or for expired messages. Returns none if the queue is empty."""
        queue = self._queue
        while queue:
            now = time.monotonic()
            expired = []
            while queue and self._deadline(queue[0]) <= now:
                expired.append(queue.popleft())
            if expired:
                return expired, True
            first = queue[0]
            due = self._not_before
            if not (first.sequence <= self._flush_through or self._is_batch_full()):
                due = max(due, first.queued_at + self._options.linger)
            if due <= now:
                return self._take_batch(), False
            self._changed.wait(min(due, self._deadline(first)) - now)
        return [], False

    def _take_batch(self) -> list[Record]:
        # New messages never join a retry, where they could overtake a refused one of their key.
        queue = self._queue
        batch = [self._queue.popleft()]
        is_retry = batch[0].is_retry
        size = len(batch[0].item)
        if not is_retry:
            self._retry_messages_max = self._options.batch_messages
        while queue and queue[0].is_retry == is_retry and len(batch) < self._retry_messages_max:
            size += len(queue[0].item)
            if size > self._options.batch_bytes:
                break
            batch.append(queue.popleft())
        return batch

    def _publish(self, batch: list[Record]) -> list[Receipt | RequestError] | None:
        """Returns one result per message, or None if the batch has to be split."""
        transport = self._transport
        node = self._transport.node
        remaining = self._deadline(batch[0]) - time.monotonic()
        timeout = min(transport.timeout, max(remaining, ATTEMPT_SECONDS_MIN))
        try:
            body = encode_batch([record.item for record in batch])
            response = transport.send(node, "POST", "/publish/batch", body, timeout, is_binary=True)
            results = decode_results(response, len(batch))
        except RequestError as error:
            if isinstance(error, TransportError):
                transport.fail_over(node)
            return None if error.status == 413 and len(batch) > 1 else [error] * len(batch)
        except Exception as cause:  # noqa: BLE001 - every future must be resolved.
            unexpected = TransportError(f"unexpected {type(cause).__name__} while publishing")
            unexpected.is_ambiguous = True
            return [unexpected] * len(batch)
        if all(not isinstance(r, Receipt) and r.status in FAILOVER_STATUSES for r in results):
            transport.fail_over(node)
        return [*results]

    def _handle_results(
        self, batch: list[Record], results: list[Receipt | RequestError] | None
    ) -> list[tuple[Record, Outcome]]:
        """Queues the retries, and returns the final outcomes."""
        if results is None:
            self._retry_messages_max = len(batch) // 2
            self._requeue(batch[::-1])
            return []
        outcomes: list[tuple[Record, Outcome]] = []
        retries = []
        retry_after = 0.0
        # The keys of later messages in the batch that are stored, and that may be.
        stored = set()
        uncertain = set()
        self._last_error = None
        for record, result in zip(reversed(batch), reversed(results), strict=True):
            key = record.order_key
            if isinstance(result, Receipt):
                stored.add(key)
                outcomes.append((record, result))
                continue
            record.may_be_stored |= result.is_ambiguous
            retry_after = max(retry_after, result.retry_after)
            if not result.is_retriable:
                outcomes.append((record, record.failure("", result)))
            elif key and (key in stored or (key in uncertain and not result.is_ambiguous)):
                reason = "not retried, because a later message of its key may be stored"
                outcomes.append((record, record.failure(reason, result)))
            else:
                retries.append(record)
                self._last_error = result
            if result.is_ambiguous:
                uncertain.add(key)
        self._failures = self._failures + 1 if retries else 0
        if retries or retry_after:
            self._not_before = time.monotonic() + backoff(self._failures, retry_after)
        self._requeue(retries)
        return outcomes[::-1]

    def _requeue(self, newest_first: list[Record]) -> None:
        for record in newest_first:
            record.is_retry = True
            self._queued_bytes += len(record.item)
        self._queue.extendleft(newest_first)
