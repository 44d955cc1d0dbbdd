"""A producer's ordered queue, which has one batch in flight at a time.

A batch keeps its number until each of its messages has an outcome. That can take several attempts,
and an attempt has one request for each node that gets a part of it.
"""

import functools
import math
import threading
import time
from collections.abc import Callable, Sequence

from ._codec import Receipt, decode_results, encode_batch
from ._errors import OutcomeUnknown, RequestError, TransportError
from ._failures import FirstFailure
from ._options import ProducerOptions
from ._records import Fields, Outcome, Recipient, Record, Records
from ._routes import Router
from ._senders import Senders
from ._transport import FAILOVER_STATUSES, Node, Transport, backoff
from ._writer import WriterLane

#: An attempt just before the delivery timeout still gets this long.
ATTEMPT_SECONDS_MIN = 1.0

#: What an attempt did with a message. None if its request was too large, and has to be halved.
Result = Receipt | RequestError | None


class _Resolving(threading.local):
    """The lane whose callbacks the current thread is running."""

    lane: Lane | None = None


resolving = _Resolving()


class Lane:
    """Batches and retries on a sending thread. The producer's lock guards the queue."""

    def __init__(
        self,
        transport: Transport,
        router: Router,
        senders: Senders,
        writer: WriterLane,
        options: ProducerOptions,
        lock: threading.RLock,
        on_done: Callable[[int, int], None],
        first_failure: FirstFailure,
    ) -> None:
        self._transport = transport
        self._router = router
        self._writer = writer
        # The headers for every request of the current batch.
        self._headers: dict[str, str] = {}
        self._options = options
        self._on_done = on_done
        self._first_failure = first_failure
        self._changed = threading.Condition(lock)
        self._queue = Records()
        # The number of messages at the start of the queue that remain of the current batch.
        self._queued_retries = 0
        self._queued_bytes = 0
        self._first_in_flight = math.inf
        self._flush_through = 0
        self._in_flight = Records()
        self._senders = senders
        self._is_scheduled = False
        self._failures = 0
        self._not_before = 0.0
        self._last_error: RequestError | None = None
        # A 413 lowers this limit until the refused messages are done.
        self._retry_messages_max = options.batch_messages
        # The messages whose callbacks are running.
        self._finished = Records()

    def append(self, fields: Fields, size: int) -> None:
        """Queues a message, and wakes the thread if it starts or fills the next batch."""
        count = self._queue.append(fields)
        bytes_before = self._queued_bytes
        self._queued_bytes += size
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
        if self._in_flight:
            self._first_in_flight = math.inf
        records = [record._replace(may_be_stored=True) for record in self._in_flight]
        records += self._dequeue(len(self._queue))
        self._in_flight = Records()
        self._changed.notify()
        return [(r, r.failure("close timed out", self._last_error)) for r in records]

    def is_done_through(self, sequence: int) -> bool:
        first_queued = self._queue.first().sequence if self._queue else math.inf
        return min(first_queued, self._first_in_flight) > sequence

    def holds(self, recipient: Recipient) -> bool:
        """Whether a message is queued or being resolved. Only the lane's own thread calls this."""
        return recipient in self._finished.recipients() or recipient in self._queue.recipients()

    def _is_batch_full(self) -> bool:
        return (
            len(self._queue) >= self._options.batch_messages
            or self._queued_bytes >= self._options.batch_bytes
        )

    def _deadline(self, record: Record) -> float:
        return record.queued_at + self._options.delivery_timeout

    def _step(self) -> bool:
        """Makes one attempt, and returns whether more messages are queued."""
        with self._changed:
            batch, is_expired = self._take()
            if not batch:
                self._is_scheduled = False
                return False
            size = batch.size()
            self._queued_bytes -= size
            self._first_in_flight = batch.first().sequence
            self._in_flight = Records() if is_expired else batch
        outcomes: Sequence[Outcome]
        if is_expired:
            finished = batch
            outcomes = [record.failure("delivery timed out", self._last_error) for record in batch]
        else:
            results = self._attempt(batch)
            with self._changed:
                if not self._in_flight:  # `abandon` has failed the batch.
                    return False
                self._in_flight = Records()
                finished, outcomes = self._handle_results(batch, results)
            if self._last_error:
                self._transport.publish_outages.failed(self._last_error)
            elif outcomes and isinstance(outcomes[0], Receipt):
                self._transport.publish_outages.succeeded()
        if len(finished) < len(batch):
            size = finished.size()
        self._finished = finished
        resolving.lane = self
        for recipient, outcome in zip(finished.recipients(), outcomes, strict=True):
            if not isinstance(outcome, Receipt):
                self._first_failure.record(outcome)
                if isinstance(outcome, OutcomeUnknown):
                    self._writer.retire()
            recipient.resolve(outcome)
        resolving.lane = None
        self._finished = Records()
        with self._changed:
            self._first_in_flight = math.inf
            self._on_done(len(finished), size)
            self._is_scheduled = bool(self._queue)
            return self._is_scheduled

    def _take(self) -> tuple[Records, bool]:
        """Waits for a batch, or for expired messages. Returns none if the queue is empty."""
        while self._queue:
            now = time.monotonic()
            if expired := self._count_expired(now):
                return self._dequeue(expired), True
            first = self._queue.first()
            due = self._not_before
            if not (first.sequence <= self._flush_through or self._is_batch_full()):
                due = max(due, first.queued_at + self._options.linger)
            if due <= now:
                return self._take_batch(), False
            self._changed.wait(min(due, self._deadline(first)) - now)
        return Records(), False

    def _count_expired(self, now: float) -> int:
        for index, record in enumerate(self._queue):
            if self._deadline(record) > now:
                return index
        return len(self._queue)

    def _take_batch(self) -> Records:
        # New messages never join a retry, where they could overtake a refused one of their key.
        if self._queued_retries:
            return self._dequeue_within(min(self._queued_retries, self._retry_messages_max))
        self._retry_messages_max = self._options.batch_messages
        batch = self._dequeue_within(self._options.batch_messages)
        self._headers = self._writer.begin_batch(has_resend=batch.has_resend())
        return batch

    def _dequeue_within(self, messages_max: int) -> Records:
        count = self._queue.count_within(messages_max, self._options.batch_bytes)
        # A message that is larger than a batch goes alone.
        return self._dequeue(max(count, 1))

    def _dequeue(self, count: int) -> Records:
        self._queued_retries = max(self._queued_retries - count, 0)
        return self._queue.take(count)

    def _attempt(self, batch: Records) -> list[Result]:
        """Sends each node its part, waits for all of them, and returns one result per message."""
        parts = self._router.split(batch)
        if len(parts) == 1:
            (node,) = parts
            return self._publish(node, batch)
        requests = [
            functools.partial(self._publish, node, batch.select(indexes))
            for node, indexes in parts.items()
        ]
        responses = self._senders.run_all(requests)
        results: list[Result] = [None] * len(batch)
        for indexes, response in zip(parts.values(), responses, strict=True):
            for index, result in zip(indexes, response, strict=True):
                results[index] = result
        return results

    def _publish(self, node: Node, part: Records) -> list[Result]:
        """Makes one request, and returns one result per message."""
        transport = self._transport
        remaining = self._deadline(part.first()) - time.monotonic()
        timeout = min(transport.timeout, max(remaining, ATTEMPT_SECONDS_MIN))
        try:
            body = encode_batch(part.heads(), part.payloads())
            response = transport.send(
                node, "POST", "/publish/batch", body, timeout, self._headers, is_binary=True
            )
            results = decode_results(response, len(part))
        except RequestError as error:
            if isinstance(error, TransportError):
                transport.fail_over(node)
            if error.status == 413 and len(part) > 1:
                return [None] * len(part)
            return [error] * len(part)
        except Exception as cause:  # noqa: BLE001 - every future must be resolved.
            unexpected = TransportError(f"unexpected {type(cause).__name__} while publishing")
            unexpected.is_ambiguous = True
            return [unexpected] * len(part)
        if all(not isinstance(r, Receipt) and r.status in FAILOVER_STATUSES for r in results):
            transport.fail_over(node)
        return [*results]

    def _handle_results(
        self, batch: Records, results: list[Result]
    ) -> tuple[Records, Sequence[Outcome]]:
        """Queues the retries, and returns the other messages and their outcomes."""
        receipts = [result for result in results if isinstance(result, Receipt)]
        if len(receipts) == len(batch):
            self._last_error = None
            self._failures = 0
            return batch, receipts
        if too_large := results.count(None):
            self._retry_messages_max = too_large // 2
        if too_large == len(batch):
            self._requeue(batch)
            return Records(), []
        self._last_error = None
        return self._handle_failures(list(batch), results)

    def _handle_failures(
        self, batch: list[Record], results: list[Result]
    ) -> tuple[Records, Sequence[Outcome]]:
        finished = []
        outcomes: list[Outcome] = []
        retries = []
        retry_after = 0.0
        # The keys of later messages in the batch that are stored, and that may be.
        stored = set()
        uncertain = set()
        for record, result in zip(reversed(batch), reversed(results), strict=True):
            if result is None:
                retries.append(record)
                continue
            key = record.order_key
            if isinstance(result, Receipt):
                stored.add(key)
                finished.append(record)
                outcomes.append(result)
                continue
            if result.is_ambiguous:
                record = record._replace(may_be_stored=True)
            retry_after = max(retry_after, result.retry_after)
            if not result.is_retriable:
                finished.append(record)
                outcomes.append(record.failure("", result))
            elif key and (key in stored or (key in uncertain and not result.is_ambiguous)):
                reason = "not retried, because a later message of its key may be stored"
                finished.append(record)
                outcomes.append(record.failure(reason, result))
            else:
                retries.append(record)
                self._last_error = result
            if result.is_ambiguous:
                uncertain.add(key)
        # A part that was only too large needs no backoff.
        self._failures = self._failures + 1 if self._last_error else 0
        if self._last_error or retry_after:
            self._not_before = time.monotonic() + backoff(self._failures, retry_after)
        self._requeue(Records(reversed(retries)))
        return Records(reversed(finished)), outcomes[::-1]

    def _requeue(self, records: Records) -> None:
        self._queued_retries += len(records)
        self._queued_bytes += records.size()
        self._queue.prepend(records)
