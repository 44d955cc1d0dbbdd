"""The asyncio API. It shares the I/O threads of the blocking one, and never blocks the loop."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Self

from ._client import CLOSE_TIMEOUT_SECONDS, RETRY_TIMEOUT_SECONDS, TIMEOUT_SECONDS, Client, FilePath
from ._codec import Receipt
from ._compression import Compression
from ._consumer import Consumer
from ._dispatch import CALLS_PER_YIELD
from ._fork import ProcessLocal
from ._message import Message
from ._options import ConsumerOptions, ProducerOptions, deadline_after
from ._producer import Producer, delay_until
from ._records import Outcome
from ._subscription import Json, Position


class AsyncProducer(ProcessLocal):
    """The asyncio form of `Producer`, for use on one event loop."""

    def __init__(self, producer: Producer) -> None:
        self._producer = producer

    def _reset(self) -> None:
        self._admission = _Admission()
        self._calls = 0
        self._mailbox = _Mailbox()

    async def send(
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
    ) -> asyncio.Future[Receipt]:
        """Waits for buffer space, queues the message, and returns the future of its receipt.

        Cancelling the future does not withdraw the message.
        """
        self._enter_process()
        if deliver_at is not None:
            delay = delay_until(deliver_at, delay)
        producer = self._producer
        future: asyncio.Future[Receipt] = asyncio.get_running_loop().create_future()
        recipient = _LoopRecipient(self._mailbox, future)
        producer._enter_process()
        message = producer._encode(
            topic, payload, key, headers, id, content_type, ttl, delay, priority
        )
        self._calls += 1
        must_yield = self._calls % CALLS_PER_YIELD == 0
        if not must_yield and self._admission.tasks == 0:
            with producer._lock:
                if producer._try_queue(message, recipient):
                    return future
        # The lock is fair, so tasks that wait for space keep their order.
        async with self._admission:
            if must_yield:
                await asyncio.sleep(0)
            try_queue = functools.partial(producer._try_queue, message, recipient)
            if not await producer._changed.until(try_queue, producer._options.delivery_timeout):
                future.set_exception(producer._buffer_timeout(message))
        return future

    async def flush(self) -> None:
        """Waits until every earlier message has its outcome.

        Raises the first `NotStored` or `OutcomeUnknown` since the previous flush.
        """
        await self._await_outcomes()
        self._producer._report_failure()

    async def _await_outcomes(self) -> None:
        self._enter_process()
        async with self._admission:
            is_done = self._producer._begin_flush()
        await self._producer._changed.until(is_done)
        self._mailbox.resolve_futures()

    async def close(self, timeout: float | None = None) -> None:
        """Works like `flush`, but raises `CloseError` if messages remain after `timeout`."""
        self._enter_process()
        deadline = deadline_after(timeout, self._producer._close_timeout)
        # Sends that wait for buffer space come first.
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._await_outcomes(), deadline - time.monotonic())
        try:
            await asyncio.to_thread(self._producer._close, deadline)
        finally:
            self._mailbox.resolve_futures()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class _Admission:
    """A lock that counts the tasks that hold it or wait for it.

    `asyncio.Lock.locked` is false between a release and the next task's wakeup, so a `send` that
    relied on it could overtake that task.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self.tasks = 0

    async def __aenter__(self) -> None:
        self.tasks += 1
        try:
            await self._lock.acquire()
        except BaseException:
            self.tasks -= 1
            raise

    async def __aexit__(self, *_: object) -> None:
        self.tasks -= 1
        self._lock.release()


class _Mailbox:
    """Carries outcomes from the sending threads to the loop, and wakes it once for many."""

    def __init__(self) -> None:
        self._outcomes: deque[tuple[asyncio.Future[Receipt], Outcome]] = deque()
        self._is_wakeup_due = False

    def put(self, future: asyncio.Future[Receipt], outcome: Outcome) -> None:
        self._outcomes.append((future, outcome))
        if not self._is_wakeup_due:
            self._is_wakeup_due = True
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                future.get_loop().call_soon_threadsafe(self.resolve_futures)

    def resolve_futures(self) -> None:
        # Cleared first, so that an outcome is either counted below or wakes the loop again.
        self._is_wakeup_due = False
        for _ in range(len(self._outcomes)):
            future, outcome = self._outcomes.popleft()
            if future.cancelled():
                continue
            if isinstance(outcome, Receipt):
                future.set_result(outcome)
            else:
                future.set_exception(outcome)


@dataclass(eq=False, repr=False, slots=True)
class _LoopRecipient:
    mailbox: _Mailbox
    future: asyncio.Future[Receipt]

    def resolve(self, outcome: Outcome) -> None:
        self.mailbox.put(self.future, outcome)


class AsyncConsumer:
    """The asyncio form of `Consumer`, for use on one event loop."""

    def __init__(self, consumer: Consumer) -> None:
        self._consumer = consumer
        self._calls = 0

    async def receive(self, timeout: float | None = None) -> Message | None:
        """Returns the next message, or None after `timeout` seconds or once stopped.

        Cancellation loses no message.
        """
        inbox = self._consumer._inbox
        message = None

        def take() -> bool:
            nonlocal message
            message = inbox.take()
            return message is not None or inbox.is_stopped

        self._calls += 1
        if self._calls % CALLS_PER_YIELD == 0:
            await asyncio.sleep(0)
        await inbox.changed.until(take, timeout)
        return message

    def __aiter__(self) -> AsyncConsumer:
        return self

    async def __anext__(self) -> Message:
        if message := await self.receive():
            return message
        raise StopAsyncIteration

    async def run(self, handler: Callable[[Message], Awaitable[object]]) -> None:
        """Handles messages until stopped, in other tasks if `concurrency` is above 1.

        Acks when the handler returns. If it raises, logs the error and nacks with a delay.
        Cancellation returns the handlers' messages without using up an attempt.
        """
        await self._consumer._dispatcher.run_async(handler)

    async def seek(
        self, to: Position, *, topic: str | None = None, partition: int | None = None
    ) -> list[Json]:
        """Works like `AsyncClient.seek`, and also discards this consumer's prefetched messages."""
        return await asyncio.to_thread(self._consumer.seek, to, topic=topic, partition=partition)

    async def update(self, **settings: object) -> Json:
        """Changes only the given delivery settings of the subscription or group."""
        return await asyncio.to_thread(self._consumer.update, **settings)

    def stop(self) -> None:
        """Ends iteration and `run`. Messages can be settled until `close`."""
        self._consumer.stop()

    async def flush(self) -> None:
        """Waits until earlier acks and nacks are sent, and raises if any could not be."""
        await asyncio.to_thread(self._consumer.flush)

    async def close(self, timeout: float | None = None) -> None:
        """Waits for handlers, sends acks, returns buffered messages and leaves the group."""
        deadline = deadline_after(timeout, self._consumer._close_timeout)
        self._consumer._begin_close(deadline, asyncio.current_task())
        await asyncio.to_thread(self._consumer._close, deadline)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncClient:
    """The asyncio form of `Client`, with the same arguments."""

    def __init__(
        self,
        nodes: str | Sequence[str],
        *,
        token: str | None = None,
        ca_cert: FilePath | None = None,
        client_cert: FilePath | None = None,
        client_key: FilePath | None = None,
        timeout: float = TIMEOUT_SECONDS,
        retry_timeout: float = RETRY_TIMEOUT_SECONDS,
        close_timeout: float = CLOSE_TIMEOUT_SECONDS,
        token_provider: Callable[[], str] | None = None,
        compression: Compression | None = None,
    ) -> None:
        self._client = Client(
            nodes,
            token=token,
            ca_cert=ca_cert,
            client_cert=client_cert,
            client_key=client_key,
            timeout=timeout,
            retry_timeout=retry_timeout,
            close_timeout=close_timeout,
            token_provider=token_provider,
            compression=compression,
        )

    def producer(self, options: ProducerOptions | None = None) -> AsyncProducer:
        """Creates a producer."""
        return AsyncProducer(self._client.producer(options))

    async def subscribe(
        self, id: str, topics: str | Sequence[str], options: ConsumerOptions | None = None
    ) -> AsyncConsumer:
        """Creates a subscription or attaches to it. Its consumers share the messages."""
        return await _open(lambda: self._client.subscribe(id, topics, options))

    async def join(
        self, group: str, topics: str | Sequence[str], options: ConsumerOptions | None = None
    ) -> AsyncConsumer:
        """Joins a consumer group, creating it if necessary. Its members divide the partitions."""
        return await _open(lambda: self._client.join(group, topics, options))

    async def update_subscription(self, id: str, **settings: object) -> Json:
        """Changes only the given delivery settings of a subscription or group."""
        return await asyncio.to_thread(self._client.update_subscription, id, **settings)

    async def seek(
        self, id: str, to: Position, *, topic: str | None = None, partition: int | None = None
    ) -> list[Json]:
        """Moves a subscription or group to `earliest`, `latest`, an offset or a time."""
        return await asyncio.to_thread(self._client.seek, id, to, topic=topic, partition=partition)

    async def create_topic(self, name: str, **settings: object) -> Json:
        """Creates a topic. If it exists, changes only the given settings."""
        return await asyncio.to_thread(self._client.create_topic, name, **settings)

    async def update_topic(self, name: str, **settings: object) -> Json:
        """Changes only the given settings, and returns the configuration."""
        return await asyncio.to_thread(self._client.update_topic, name, **settings)

    async def describe_topic(self, name: str) -> Json:
        """Returns a topic's configuration and the state of its partitions."""
        return await asyncio.to_thread(self._client.describe_topic, name)

    async def list_topics(self) -> list[Json]:
        """Returns a summary of each topic."""
        return await asyncio.to_thread(self._client.list_topics)

    async def delete_topic(self, name: str) -> None:
        """Deletes a topic with its messages."""
        await asyncio.to_thread(self._client.delete_topic, name)

    async def close(self, timeout: float | None = None) -> None:
        """Closes the client's consumers, then its producers, then its connections."""
        deadline = deadline_after(timeout, self._client._close_timeout)
        for consumer in self._client._children_of(Consumer):
            consumer._begin_close(deadline, asyncio.current_task())
        await asyncio.to_thread(self._client.close, timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


async def _open(create: Callable[[], Consumer]) -> AsyncConsumer:
    """Creates a consumer on a thread. If the caller is cancelled, the consumer is closed."""

    def close_abandoned(done: asyncio.Future[Consumer]) -> None:
        if not done.cancelled() and not done.exception():
            threading.Thread(target=done.result().close, name="sprawl-close").start()

    future = asyncio.get_running_loop().run_in_executor(None, create)
    try:
        return AsyncConsumer(await asyncio.shield(future))
    except asyncio.CancelledError:
        future.add_done_callback(close_abandoned)
        raise
