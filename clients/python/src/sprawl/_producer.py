"""The batching producer."""

from __future__ import annotations

import functools
import itertools
import os
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from datetime import datetime
from typing import Self

from ._codec import Receipt, decode_id, encode_head, encode_id
from ._errors import ClosedError, NotStored, close_error
from ._failures import ClientFailures, FirstFailure
from ._fork import ProcessLocal
from ._future import ReceiptFuture
from ._lane import Lane, resolving
from ._monitor import Monitor
from ._options import ProducerOptions, deadline_after
from ._records import OrderKey, Recipient
from ._routes import Router
from ._senders import Senders
from ._transport import Transport
from ._writer import WriterLane

LANES = 4
TRACE_HEADERS = ("traceparent", "tracestate")

#: The fields `head`, `payload`, `topic`, `order_key` and `is_resend` of a `Record`.
Encoded = tuple[bytes, bytes, str, OrderKey, bool]


class Producer(ProcessLocal):
    """Publishes messages in batches. Safe to share between threads, and to use after a fork."""

    def __init__(
        self,
        transport: Transport,
        router: Router,
        senders: Senders,
        options: ProducerOptions,
        close_timeout: float,
        client_failures: ClientFailures,
    ) -> None:
        self._transport = transport
        self._router = router
        self._senders = senders
        self._options = options
        self._close_timeout = close_timeout
        self._client_failures = client_failures
        self._is_closed = False
        self._enter_process()

    def _reset(self) -> None:
        # Taking the lock directly is faster than through the monitor.
        self._lock = lock = threading.RLock()
        self._changed = Monitor(lock)
        # With its parent's prefix, a child's messages would be dropped as duplicates.
        name = os.urandom(12).hex()
        self._id_prefix = f"{name}-".encode()
        self._id_format = self._id_prefix + b"%x"
        self._id_numbers = itertools.count()
        self._sequence = self._buffered_messages = self._buffered_bytes = 0
        self._failure = FirstFailure(self._client_failures)
        lane_numbers = itertools.count()
        self._lanes = [
            Lane(
                self._transport,
                self._router,
                self._senders,
                WriterLane(name, lane_numbers),
                self._options,
                lock,
                self._on_done,
                self._failure,
            )
            for _ in range(LANES)
        ]

    def send(
        self,
        topic: str,
        payload: bytes | str | None,
        *,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
        id: str | None = None,
        content_type: str | None = None,
        ttl: float | None = None,
        delay: float | None = None,
        deliver_at: datetime | float | None = None,
        priority: int | None = None,
    ) -> Future[Receipt]:
        """Queues a message. The future fails with `NotStored` or `OutcomeUnknown`.

        Waits while the buffer is full, for up to the delivery timeout. The future's callbacks run
        on a sending thread, and must not block. A payload of None is a tombstone, which is sent
        empty and unencrypted. `deliver_at` schedules the message for a time on this machine's
        clock; a number is in seconds since the Unix epoch.
        """
        if deliver_at is not None:
            delay = delay_until(deliver_at, delay)
        self._enter_process()
        message = self._encode(topic, payload, key, headers, id, content_type, ttl, delay, priority)
        future = ReceiptFuture(self._pid)
        with self._lock:
            is_queued = self._try_queue(message, future) or self._changed.wait_for(
                functools.partial(self._try_queue, message, future),
                self._options.delivery_timeout,
            )
        if not is_queued:
            future.resolve(self._buffer_timeout(message))
        return future

    def flush(self) -> None:
        """Waits until every earlier message has its outcome.

        Raises the first `NotStored` or `OutcomeUnknown` since the previous flush.
        """
        is_done = self._begin_flush()
        with self._changed:
            self._changed.wait_for(is_done)
        self._report_failure()

    def close(self, timeout: float | None = None) -> None:
        """Flushes for up to `timeout` seconds, by default the client's `close_timeout`.

        Then fails the remaining messages, and raises `CloseError` if there were any. Otherwise it
        raises like `flush`.
        """
        self._close(deadline_after(timeout, self._close_timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _close(self, deadline: float) -> None:
        is_done = self._begin_flush(is_closing=True)
        with self._changed:
            self._changed.wait_for(is_done, deadline - time.monotonic())
            failures = [failure for lane in self._lanes for failure in lane.abandon()]
        for record, failure in failures:
            record.recipient.resolve(failure)
        if failures:
            with self._changed:
                self._changed.notify_all()
            raise close_error(unsent=len(failures)) from self._failure.take()
        self._report_failure()

    def _report_failure(self) -> None:
        if error := self._failure.take():
            raise error

    def _buffer_timeout(self, message: Encoded) -> NotStored:
        """Returns the failure of a message that found no space, and keeps it for `flush`."""
        error = NotStored("the producer's buffer stayed full until the delivery timeout")
        head, *_ = message
        error.id = decode_id(head)
        self._failure.record(error)
        return error

    def _encode(
        self,
        topic: str,
        payload: bytes | str | None,
        key: str | None,
        headers: Mapping[str, str] | None,
        id: str | None,
        content_type: str | None,
        ttl: float | None,
        delay: float | None,
        priority: int | None,
    ) -> Encoded:
        """Validates and encodes a message, and encrypts its payload if there is a keyring.

        The caller has called `_enter_process`.
        """
        is_tombstone = payload is None
        if not isinstance(payload, bytes):
            payload = _payload_bytes(payload, key)
        if key is not None and not isinstance(key, str):
            raise TypeError(f"key must be str; got {type(key).__name__}")
        key_bytes = None if key is None else key.encode()
        id_bytes = self._id_format % next(self._id_numbers) if id is None else encode_id(id)
        if self._options.inject_trace:
            headers = _with_trace_context(headers or {}, self._options.inject_trace)
        if self._options.keyring and not is_tombstone:
            payload = self._options.keyring.encrypt(payload, key_bytes)
        head = encode_head(
            topic, id_bytes, len(payload), key_bytes, content_type, headers, delay, ttl, priority
        )
        order_key = None if key_bytes is None else (topic, key_bytes)
        is_resend = id is not None and id_bytes.startswith(self._id_prefix)
        return head, payload, topic, order_key, is_resend

    def _try_queue(self, message: Encoded, recipient: Recipient) -> bool:
        """Queues the message if the buffer has space. The caller holds the lock."""
        if self._is_closed:
            raise ClosedError("the producer is closed")
        options = self._options
        head, payload, topic, order_key, is_resend = message
        size = len(head) + len(payload)
        total_size = self._buffered_bytes + size
        # An empty buffer takes a message of any size.
        if self._buffered_messages and (
            self._buffered_messages >= options.buffer_messages or total_size > options.buffer_bytes
        ):
            self._begin_flush(is_waiting=False)
            return False
        # Messages without a key fill one lane's batch at a time.
        lane = hash(order_key) if order_key else self._sequence // options.batch_messages
        self._sequence += 1
        self._buffered_messages += 1
        self._buffered_bytes = total_size
        fields = (
            head,
            payload,
            size,
            topic,
            order_key,
            is_resend,
            recipient,
            self._sequence,
            time.monotonic(),
            False,
        )
        self._lanes[lane % LANES].append(fields, size)
        return True

    def _begin_flush(
        self, *, is_closing: bool = False, is_waiting: bool = True
    ) -> Callable[[], bool]:
        """Ends the linger of all queued messages, and returns the test for their completion."""
        self._enter_process()
        if is_waiting and resolving.lane in self._lanes:
            raise RuntimeError("flush and close would deadlock in a future's callback")
        with self._changed:
            sequence = self._sequence
            for lane in self._lanes:
                lane.flush(sequence)
            if is_closing:
                self._is_closed = True
                self._changed.notify_all()
        return lambda: all(lane.is_done_through(sequence) for lane in self._lanes)

    def _on_done(self, messages: int, size: int) -> None:
        self._buffered_messages -= messages
        self._buffered_bytes -= size
        self._changed.notify_all()


def delay_until(deliver_at: datetime | float, delay: float | None) -> float | None:
    """Converts a due time to a delay, because a binary batch has no field for the time."""
    if delay is not None:
        raise ValueError("give either delay or deliver_at")
    due = deliver_at.timestamp() if isinstance(deliver_at, datetime) else deliver_at
    remaining = due - time.time()
    return None if remaining <= 0 else remaining


def _payload_bytes(payload: object, key: str | None) -> bytes:
    if isinstance(payload, str):
        return payload.encode()
    if isinstance(payload, bytearray):
        return bytes(payload)  # The caller may change it while the message is queued.
    if payload is not None:
        raise TypeError(f"payload must be bytes or str; got {type(payload).__name__}")
    if key is None:
        raise ValueError("a tombstone (payload None) needs a key")
    return b""


def _with_trace_context(
    headers: Mapping[str, str], inject: Callable[[dict[str, str]], object]
) -> Mapping[str, str]:
    present = {name.lower() for name in headers}
    # A tracestate belongs to its traceparent, so neither is added to a message that has a parent.
    if "traceparent" in present:
        return headers
    carrier: dict[str, str] = {}
    inject(carrier)
    added = {name: carrier[name] for name in TRACE_HEADERS if name in carrier.keys() - present}
    return {**headers, **added}
