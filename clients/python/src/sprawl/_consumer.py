"""The consumer of a subscription, or member of a group."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Self

from . import _subscription
from ._dispatch import Dispatcher
from ._inbox import Inbox
from ._message import Message
from ._options import ConsumerOptions, deadline_after
from ._subscription import Json, Position
from ._transport import Transport


class Consumer:
    """Receives messages, and extends their leases until they are settled.

    All methods are safe to call from any thread. After a fork, the consumer stays with the parent:
    in the child, `stop` and `close` do nothing, and other calls raise `ClosedError`.
    """

    def __init__(
        self,
        transport: Transport,
        topics: Sequence[str],
        name: str,
        is_group: bool,
        options: ConsumerOptions,
        close_timeout: float,
    ) -> None:
        self._transport = transport
        self._name = name
        self._close_timeout = close_timeout
        request = _subscription.subscribe_request(topics, name, is_group, options)
        if options.update_existing:
            _subscription.update_if_present(transport, name, request)
        self._inbox = Inbox(transport, request, is_group, options)
        self._inbox.owner = self
        self._dispatcher = Dispatcher(self._inbox, options)

    def receive(self, timeout: float | None = None) -> Message | None:
        """Returns the next message, or None after `timeout` seconds or once stopped."""
        inbox = self._inbox
        with inbox.changed:
            taken = inbox.changed.wait_for(lambda: inbox.take() or inbox.is_stopped, timeout)
        return taken if isinstance(taken, Message) else None

    def __iter__(self) -> Iterator[Message]:
        return iter(self.receive, None)

    def run(self, handler: Callable[[Message], object]) -> None:
        """Handles messages until stopped, on other threads if `concurrency` is above 1.

        Acks when the handler returns. If it raises, logs the error and nacks with a delay.
        """
        self._dispatcher.run(handler)

    def seek(
        self, to: Position, *, topic: str | None = None, partition: int | None = None
    ) -> list[Json]:
        """Works like `Client.seek`, and also discards this consumer's prefetched messages."""
        with self._inbox.emptied():
            return _subscription.seek(self._transport, self._name, to, topic, partition)

    def update(self, **settings: object) -> Json:
        """Changes only the given delivery settings of the subscription or group."""
        self._inbox.check_process()
        updated = _subscription.update(self._transport, self._name, settings)
        self._inbox.adopt(updated)
        return updated

    def stop(self) -> None:
        """Ends iteration and `run`, without blocking. Messages can be settled until `close`."""
        if not self._inbox.is_inherited:
            self._inbox.stop()

    def flush(self) -> None:
        """Waits until earlier acks and nacks are sent, and raises if any could not be."""
        self._inbox.flush()

    def close(self, timeout: float | None = None) -> None:
        """Waits for handlers, sends acks, returns buffered messages and leaves the group.

        Raises `CloseError` if handlers or acks remain after `timeout` seconds, by default the
        client's `close_timeout`.
        """
        self._close(deadline_after(timeout, self._close_timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _begin_close(self, deadline: float, caller: object = None) -> None:
        if not self._inbox.is_inherited:
            self._inbox.begin_close(deadline, caller or threading.current_thread())

    def _close(self, deadline: float) -> None:
        if not self._inbox.is_inherited:
            self._begin_close(deadline)
            self._inbox.finish_close(deadline)
