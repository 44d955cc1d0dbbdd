"""The blocking client."""

from __future__ import annotations

import os
import ssl
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import Self

from . import _subscription
from ._compression import Compression
from ._consumer import Consumer
from ._credentials import Credentials
from ._errors import ApiError, CloseError, SprawlError, close_error
from ._failures import ClientFailures
from ._fork import ProcessLocal
from ._options import (
    DURATION_SECONDS_MAX,
    ConsumerOptions,
    ProducerOptions,
    check_range,
    deadline_after,
)
from ._producer import Producer
from ._routes import Router
from ._senders import Senders
from ._subscription import Json, Position
from ._transport import Transport, segment

FilePath = str | os.PathLike[str]

TIMEOUT_SECONDS = 15
RETRY_TIMEOUT_SECONDS = 30
CLOSE_TIMEOUT_SECONDS = 20


class Client(ProcessLocal):
    """Connections to a cluster. Safe to share between threads, and to use after a fork.

    `timeout` limits each wait for a node. `retry_timeout` limits the retries of administration,
    joins and acks. `client_key` defaults to the file of `client_cert`.

    `token_provider` returns the current token. It is called on any thread: once a minute, and
    when a node rejects the token.

    `compression` compresses request and response bodies of at least 1 KiB. Nodes of release 0.3.0
    refuse a compressed request with status 415.
    """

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
        check_range("timeout", timeout, 0.001, DURATION_SECONDS_MAX)
        check_range("retry_timeout", retry_timeout, 0, DURATION_SECONDS_MAX)
        check_range("close_timeout", close_timeout, 0, DURATION_SECONDS_MAX)
        files = {"ca_cert": ca_cert, "client_cert": client_cert, "client_key": client_key}
        for name, path in files.items():
            if path is not None and not os.fspath(path):
                raise ValueError(f"{name} is empty; name a file, or pass None")
        if client_key and not client_cert:
            raise ValueError("client_key needs client_cert")
        tls = None
        if ca_cert or client_cert:
            tls = ssl.create_default_context(cafile=ca_cert and os.fspath(ca_cert))
            if client_cert:
                tls.load_cert_chain(client_cert, client_key)
        urls = nodes.split(",") if isinstance(nodes, str) else nodes
        self._transport = Transport(
            urls, Credentials(token, token_provider), tls, timeout, retry_timeout, compression
        )
        self._router = Router(self._transport)
        self._senders = Senders()
        self._failures = ClientFailures()
        self._close_timeout = close_timeout
        self._children: weakref.WeakSet[Producer | Consumer] = weakref.WeakSet()

    def _reset(self) -> None:
        self._lock = threading.Lock()

    def producer(self, options: ProducerOptions | None = None) -> Producer:
        """Creates a producer."""
        self._transport.check_open()
        options = options or ProducerOptions()
        producer = Producer(
            self._transport,
            self._router,
            self._senders,
            options,
            self._close_timeout,
            self._failures,
        )
        return self._adopt(producer)

    def subscribe(
        self, id: str, topics: str | Sequence[str], options: ConsumerOptions | None = None
    ) -> Consumer:
        """Creates a subscription or attaches to it. Its consumers share the messages."""
        return self._consumer(id, topics, options, is_group=False)

    def join(
        self, group: str, topics: str | Sequence[str], options: ConsumerOptions | None = None
    ) -> Consumer:
        """Joins a consumer group, creating it if necessary. Its members divide the partitions."""
        return self._consumer(group, topics, options, is_group=True)

    def update_subscription(self, id: str, **settings: object) -> Json:
        """Changes only the given delivery settings of a subscription or group."""
        return _subscription.update(self._transport, id, settings)

    def seek(
        self, id: str, to: Position, *, topic: str | None = None, partition: int | None = None
    ) -> list[Json]:
        """Moves a subscription or group to `earliest`, `latest`, an offset or a time."""
        return _subscription.seek(self._transport, id, to, topic, partition)

    def create_topic(self, name: str, **settings: object) -> Json:
        """Creates a topic. If it exists, changes only the given settings."""
        try:
            return self._topic("PUT", name, settings, {"If-None-Match": "*"})
        except ApiError as error:
            if error.status != 412:
                raise
        return self._topic("PATCH", name, settings)

    def update_topic(self, name: str, **settings: object) -> Json:
        """Changes only the given settings, and returns the configuration."""
        return self._topic("PATCH", name, settings)

    def describe_topic(self, name: str) -> Json:
        """Returns a topic's configuration and the state of its partitions."""
        return self._topic("GET", name)

    def list_topics(self) -> list[Json]:
        """Returns a summary of each topic."""
        return list(self._transport.call("GET", "/topics")["topics"])

    def delete_topic(self, name: str) -> None:
        """Deletes a topic with its messages."""
        self._topic("DELETE", name)

    def close(self, timeout: float | None = None) -> None:
        """Closes the client's consumers, then its producers, then its connections.

        Raises `CloseError` if work remains after `timeout` seconds, by default `close_timeout`.
        Otherwise it raises the first failure of a message that no `flush` has reported.
        """
        deadline = deadline_after(timeout, self._close_timeout)
        for producer in self._children_of(Producer):
            producer._begin_flush()
        errors: list[SprawlError] = []

        def close_all[Child: (Producer, Consumer)](kind: type[Child]) -> None:
            for child in self._children_of(kind):
                try:
                    child._close(deadline)
                except SprawlError as error:
                    errors.append(error)

        try:
            # All consumers start to close first, so that a stuck one does not use up their time.
            for consumer in self._children_of(Consumer):
                consumer._begin_close(deadline)
            close_all(Consumer)
            close_all(Producer)
        finally:
            self._transport.close()
        errors.extend(self._failures.take())
        if late := [error for error in errors if isinstance(error, CloseError)]:
            unsent = sum(e.unsent for e in late)
            unsettled = sum(e.unsettled for e in late)
            raise close_error(unsent=unsent, unsettled=unsettled) from late[0].__cause__
        if errors:
            raise errors[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _children_of[Child: (Producer, Consumer)](self, kind: type[Child]) -> list[Child]:
        self._enter_process()
        with self._lock:
            return [child for child in self._children if isinstance(child, kind)]

    def _topic(
        self, method: str, name: str, body: object = None, headers: dict[str, str] | None = None
    ) -> Json:
        return self._transport.call(method, f"/topics/{segment(name)}", body, headers=headers) or {}

    def _consumer(
        self,
        name: str,
        topics: str | Sequence[str],
        options: ConsumerOptions | None,
        *,
        is_group: bool,
    ) -> Consumer:
        topics = [topics] if isinstance(topics, str) else topics
        options = options or ConsumerOptions()
        return self._adopt(
            Consumer(self._transport, topics, name, is_group, options, self._close_timeout)
        )

    def _adopt[Child: (Producer, Consumer)](self, child: Child) -> Child:
        self._enter_process()
        with self._lock:
            self._children.add(child)
        return child
