"""A consumer's leased messages, and the three threads that pull, settle and renew them."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from ._codec import decode_pull
from ._errors import ApiError, ClosedError, DecryptionError, RequestError, SprawlError, close_error
from ._keyring import MAGIC
from ._log import OutageLog, log
from ._message import RELEASE, Message, Settlement
from ._monitor import Monitor
from ._options import ConsumerOptions, duration
from ._pacing import BUFFER_WAIT_SECONDS_MAX, Window
from ._settler import TOKENS_PER_REQUEST_MAX, Settler
from ._subscription import Json, Session, subscribe
from ._transport import Transport, backoff

RENEWAL_TIMEOUT_SECONDS_MIN = 1.0
ACK_BEFORE_PULL_SECONDS_MAX = 1.0
#: The part of the close timeout that handlers and an open pull may use. Acks need the rest.
DRAIN_SHARE = 0.75


class Pull(NamedTuple):
    """The response that delivered a message."""

    session: Session
    received_at: float


class Inbox:
    """State that the monitor `changed` guards."""

    def __init__(
        self, transport: Transport, request: Json, is_group: bool, options: ConsumerOptions
    ) -> None:
        self._transport = transport
        self._options = options
        self._is_group = is_group
        self._request = request
        self._pid = os.getpid()
        self._changed = Monitor()
        self._buffer: deque[Message] = deque()
        self._leases: dict[Message, Pull] = {}
        self._window = Window(options.prefetch)
        self._outages = OutageLog("consuming")
        self._settler = Settler(transport, self._changed, self._discard, self._lose_membership)
        self._error: Exception | None = None
        self._is_wanted = self._is_pulling = self._has_left = self.is_stopped = False
        self._settles_first = False
        self._give_back_at = math.inf
        self._seeks = self._abandoned_handlers = 0
        self._drain_deadline = math.inf
        #: A group holds back a key until its earlier messages are acked. With small pulls, a
        #: caller of `receive` that collects messages before it acks them would wait for ever.
        self.is_adaptive = not is_group
        #: The messages that `close` waits for, with the thread or task of each one's handler.
        self.handlers: dict[Message, object] = {}
        #: The client refers to its consumers weakly, so the threads keep an open one alive.
        self.owner: object = None
        self._session: Session | None = subscribe(transport, request)
        for loop in (self._pull_loop, self._settle_loop, self._renew_loop):
            threading.Thread(
                target=self._guard, args=[loop], name="sprawl-consumer", daemon=True
            ).start()

    @property
    def is_inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def changed(self) -> Monitor:
        self.check_process()
        return self._changed

    @property
    def is_closed(self) -> bool:
        return self._has_left or self._settler.abandoned.is_set()

    @property
    def has_backoff(self) -> bool:
        return bool(self._session and self._session.has_backoff)

    def check_process(self) -> None:
        if self.is_inherited:
            raise ClosedError("the consumer belongs to the parent; create one after the fork")

    def take(self, is_eligible: Callable[[Message], bool] | None = None) -> Message | None:
        """Removes the first eligible message, or asks for a pull. The caller holds the lock."""
        if self.is_stopped or self._seeks:
            return None
        if self._error:
            raise self._error
        if message := next(filter(is_eligible, self._buffer), None):
            self._buffer.remove(message)
        elif not self._is_wanted:
            self._is_wanted = True
            self._changed.notify_all()
        return message

    def adopt(self, settings: Json) -> None:
        with self.changed:
            if self._session:
                self._session.adopt(settings)
                self._changed.notify_all()

    @contextlib.contextmanager
    def emptied(self) -> Iterator[None]:
        """Returns the buffered messages, and pulls no others until the end of the block."""
        with self.changed:
            self._seeks += 1
        try:
            with self._changed:
                self._changed.wait_for(lambda: not self._is_pulling)
                if self._settler.is_closed:
                    raise ClosedError("the consumer is closed")
                self._withdraw(list(self._buffer))
                self._settler.wait()
            yield
        finally:
            with self._changed:
                self._seeks -= 1
                self._changed.notify_all()

    def flush(self) -> None:
        with self.changed:
            self._settler.wait()
            if error := self._settler.take_error():
                raise error

    def stop(self) -> None:
        with self.changed:
            self.is_stopped = True
            self._changed.notify_all()

    def begin_close(self, deadline: float, caller: object) -> None:
        """Starts to close in the background. A handler that calls it is not waited for."""
        with self.changed:
            now = time.monotonic()
            self._drain_deadline = min(self._drain_deadline, now + (deadline - now) * DRAIN_SHARE)
            self.handlers = {m: owner for m, owner in self.handlers.items() if owner is not caller}
            self.stop()
            self.seal_if_drained()

    def seal_if_drained(self) -> None:
        """Queues the last settlements of a closing consumer. The caller holds the lock."""
        if self._drain_deadline == math.inf or self._settler.is_closed:
            return
        # Leaving a group returns all its messages, also those of an open pull.
        is_pulling = self._is_pulling and not (self._is_group and self._session)
        if (self.handlers or is_pulling) and time.monotonic() < self._drain_deadline:
            return
        if not self._is_group:
            self._withdraw(list(self._buffer))
        self._abandoned_handlers = sum(not message._is_settled for message in self.handlers)
        self._settler.is_closed = True
        self._changed.notify_all()

    def finish_close(self, deadline: float) -> None:
        """Waits for the end of `begin_close`, and reports unfinished work to the first caller."""
        settler = self._settler
        with self.changed:
            while not settler.is_closed:
                self._changed.wait(self._drain_deadline - time.monotonic())
                self.seal_if_drained()
            self._changed.wait_for(lambda: self.is_closed, deadline - time.monotonic())
            if settler.abandoned.is_set():
                return
            settler.abandoned.set()
            self._changed.notify_all()
            unsettled = settler.unconfirmed + self._abandoned_handlers
            error = settler.take_error()
        if isinstance(error, ApiError):
            raise error
        if unsettled:
            raise close_error(unsettled=unsettled) from error

    def _guard(self, loop: Callable[[], None]) -> None:
        """Runs a thread, and passes its failure to `receive`."""
        try:
            loop()
        except Exception as error:  # noqa: BLE001 - `receive` must not wait for a dead thread.
            with self._changed:
                self._error = error
                self._changed.notify_all()

    def _lose_membership(self, session: Session | None, error: RequestError) -> bool:
        """Returns whether the error ends a membership. If so, discards the member's messages."""
        if not (self._is_group and session and error.status == 404):
            return False
        with self._changed:
            if self._session is session and not self._settler.is_closed:
                log.warning("lost the group membership; joining again")
                self._session = None
                self._buffer.clear()
                self._leases.clear()
                self._changed.notify_all()
        return True

    def _room(self) -> int:
        options = self._options
        return min(
            options.prefetch - len(self._buffer), options.unsettled_messages - len(self._leases)
        )

    def _pull_loop(self) -> None:
        def is_due() -> bool:
            return not self._seeks and (not self._session or (self._is_wanted and self._room() > 0))

        failures = 0
        pause = 0.0
        while True:
            with self._changed:
                if failures:
                    self._changed.wait_for(lambda: self.is_stopped, pause)
                while not (self.is_stopped or is_due()):
                    self._changed.wait(self._give_back())
                if self.is_stopped:
                    return
                session = self._session
                self._is_pulling = True
            try:
                if session:
                    self._pull(session)
                    self._outages.succeeded()
                    failures = 0
                else:
                    self._session = subscribe(self._transport, self._request)
                    pause = 0
            except RequestError as error:
                if error.is_retriable:
                    self._outages.failed(error)
                elif not self._lose_membership(session, error):
                    raise
                failures += 1
                pause = backoff(failures, error.retry_after)
            finally:
                with self._changed:
                    self._is_pulling = False
                    self.seal_if_drained()
                    self._changed.notify_all()

    def _give_back(self) -> float | None:
        """Releases a buffer that has waited too long. Returns the seconds until that is due."""
        is_busy = self._buffer and not self._is_wanted
        if not is_busy or self._give_back_at == math.inf:
            return None
        if (remaining := self._give_back_at - time.monotonic()) > 0:
            return remaining
        self._withdraw(list(self._buffer))
        self._window.reset()
        # Otherwise the next pull would overtake these messages.
        self._settles_first = True
        return None

    def _pull(self, session: Session) -> None:
        options = self._options
        transport = self._transport
        count = self._room()
        if self.is_adaptive:
            count = min(count, self._window.next_size(time.monotonic()))
        with self._changed:
            # A message that came alone would pay an attempt if the next one crashed the process.
            if self._settles_first:
                self._settler.wait(ACK_BEFORE_PULL_SECONDS_MAX)
            if self.is_stopped or self._seeks:
                return
            is_prefetch = count > 1 or any(not message._is_settled for message in self._leases)
        headers = {"Sprawl-Prefetch": "true"} if is_prefetch else None
        path = f"{session.path}/messages?max={count}&wait={duration(options.poll_wait)}"
        node = transport.node
        timeout = transport.timeout + options.poll_wait
        body = transport.send(node, "GET", path, None, timeout, headers, is_binary=True)
        try:
            messages = decode_pull(body)
        except RequestError:
            transport.fail_over(node)
            raise
        pull = Pull(session, time.monotonic())
        self._settles_first = len(messages) == 1
        self._window.on_response(len(messages), pull.received_at)
        # No other member could take the messages of this member's partitions.
        is_shared = is_prefetch and not self._is_group
        self._give_back_at = pull.received_at + BUFFER_WAIT_SECONDS_MAX if is_shared else math.inf
        settle = functools.partial(self._settle, pull)
        for message in messages:
            message._settle = settle
            _decrypt(message, options)
        with self._changed:
            # A receiver that still finds nothing asks again.
            self._is_wanted = False
            if self._session is session:
                self._buffer += messages
                self._leases.update(dict.fromkeys(messages, pull))

    def _settle(self, pull: Pull, message: Message, settlement: Settlement) -> None:
        with self.changed:
            if message._is_settled:
                return
            if self._settler.is_closed:
                raise ClosedError("the consumer is closed; the message will be delivered again")
            if settlement.route != "ack":
                self._discard_revoked(message, pull)
            self._settler.append(pull.session, settlement, message)

    def _withdraw(self, messages: list[Message]) -> None:
        """Stops extending leases, and releases the messages that were not handed out."""
        if self._settler.is_closed:
            return
        pulls = {m: self._leases[m] for m in messages if m in self._leases and not m._is_settled}
        for message in filter(pulls.__contains__, self._buffer):
            self._settler.append(pulls[message].session, RELEASE, message)
        self._discard(list(pulls))
        for message, pull in pulls.items():
            self._discard_revoked(message, pull)

    def _discard_revoked(self, returned: Message, pull: Pull) -> None:
        """Discards buffered messages that a group delivers again after `returned`."""
        key = _order_key(returned)
        if not self._is_group or key is None:
            return
        revoked = [
            message
            for message in self._buffer
            if _order_key(message) == key
            and message.offset > returned.offset
            and self._leases[message] is pull
        ]
        self._discard(revoked)

    def _discard(self, messages: list[Message]) -> None:
        if messages:
            for message in messages:
                self._leases.pop(message, None)
            self._buffer = deque(message for message in self._buffer if message in self._leases)
            self._changed.notify_all()

    def _settle_loop(self) -> None:
        self._settler.run()
        try:
            if self._is_group and self._session:
                self._transport.call("DELETE", self._session.path, cancel=self._settler.abandoned)
        except SprawlError as error:
            if error.status != 404:
                log.warning("could not leave the group; the session will expire: %s", error)
        with self._changed:
            self._has_left = True
            self._changed.notify_all()

    def _renew_loop(self) -> None:
        renewed_at = time.monotonic()
        while True:
            with self._changed:
                if self._settler.is_closed:
                    return
                session = self._session
                now = time.monotonic()
                if not session:
                    self._changed.wait()
                    continue
                if (remaining := renewed_at + session.renewal_interval - now) > 0:
                    self._changed.wait(remaining)
                    continue
                renewed_at = now
                oldest = now - self._options.max_lease
                self._withdraw([m for m, p in self._leases.items() if p.received_at < oldest])
                held = list(self._leases)
            try:
                self._renew(session, held)
            except RequestError as error:
                if not self._lose_membership(session, error):
                    log.warning("could not renew the leases or the session: %s", error)
                    retry_at = time.monotonic() + error.retry_after
                    renewed_at = max(renewed_at, retry_at - session.renewal_interval)

    def _renew(self, session: Session, held: list[Message]) -> None:
        interval = session.renewal_interval
        timeout = min(self._transport.timeout, max(interval, RENEWAL_TIMEOUT_SECONDS_MIN))
        post = functools.partial(
            self._transport.call,
            "POST",
            timeout=timeout,
            cancel=self._settler.abandoned,
            retry_timeout=min(interval, self._transport.retry_timeout),
        )
        # An extension counts as a heartbeat.
        if self._is_group and not held:
            post(f"{session.path}/heartbeat")
        for start in range(0, len(held), TOKENS_PER_REQUEST_MAX):
            by_token = {m._token: m for m in held[start : start + TOKENS_PER_REQUEST_MAX]}
            body = {"tokens": list(by_token), "by": duration(session.ack_wait)}
            expired = post(f"{session.path}/extend", body)["expired"]
            with self._changed:
                self._withdraw([by_token[token] for token in expired if token in by_token])


def _order_key(message: Message) -> tuple[str, int, bytes, int] | None:
    """Returns the scope in which a group orders the message, or None if it is unordered."""
    if message.key_bytes is None or message.deliver_at is not None:
        return None
    return message.topic, message.partition, message.key_bytes, message.priority


def _decrypt(message: Message, options: ConsumerOptions) -> None:
    payload = message._payload or b""
    if not options.keyring or (options.allow_plaintext and not payload.startswith(MAGIC)):
        return
    try:
        message._payload = options.keyring.decrypt(payload, message.key_bytes)
    except DecryptionError as error:
        message._payload = None
        message.error = error.with_traceback(None)
