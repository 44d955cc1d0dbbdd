"""Settings of producers and consumers. Durations are in seconds."""

import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from ._keyring import Keyring

#: Keeps retries inside the two minutes for which a partition remembers an id.
DELIVERY_SECONDS_MAX = 100
BATCH_MESSAGES_MAX = 10_000
PULL_MESSAGES_MAX = 1_000
CONCURRENCY_MAX = 1_000
PULL_WAIT_SECONDS_MAX = 30
DURATION_SECONDS_MAX = 7 * 24 * 3600


def check_range(name: str, value: float, low: float, high: float = math.inf) -> None:
    try:
        is_within = low <= value <= high
    except TypeError:
        raise TypeError(f"{name} must be a number; got {type(value).__name__}") from None
    if not is_within:
        bounds = f"at least {low}" if high == math.inf else f"from {low} to {high}"
        raise ValueError(f"{name} must be {bounds}; got {value}")


def check_keyring(keyring: object) -> None:
    """Rejects a value such as an empty path, which would otherwise turn encryption off."""
    if keyring is not None and not isinstance(keyring, Keyring):
        raise TypeError(f"keyring must be a Keyring or None; got {type(keyring).__name__}")


def deadline_after(timeout: float | None, default: float) -> float:
    timeout = default if timeout is None else timeout
    check_range("timeout", timeout, 0, DURATION_SECONDS_MAX)
    return time.monotonic() + timeout


def duration(seconds: float) -> str:
    return f"{math.ceil(seconds * 1000)}ms"


@dataclass(frozen=True, kw_only=True)
class ProducerOptions:
    """Settings of a producer."""

    #: Time for which a batch waits for more messages.
    linger: float = 0.005
    batch_messages: int = 1_000
    batch_bytes: int = 1 << 20
    #: Limits on messages without an outcome. `send` waits while either one is reached.
    buffer_messages: int = 100_000
    buffer_bytes: int = 32 << 20
    #: Time after which a message is no longer retried.
    delivery_timeout: float = 60
    keyring: Keyring | None = None
    #: Writes `traceparent` and `tracestate` into a dict. `send` calls it in the caller's context.
    inject_trace: Callable[[dict[str, str]], object] | None = None

    def __post_init__(self) -> None:
        check_keyring(self.keyring)
        check_range("delivery_timeout", self.delivery_timeout, 0.001, DELIVERY_SECONDS_MAX)
        check_range("linger", self.linger, 0, self.delivery_timeout / 2)
        check_range("batch_messages", self.batch_messages, 1, BATCH_MESSAGES_MAX)
        for name in ("batch_bytes", "buffer_messages", "buffer_bytes"):
            check_range(name, getattr(self, name), 1)


@dataclass(frozen=True, kw_only=True)
class ConsumerOptions:
    """Settings of a consumer."""

    #: Position of a new subscription or group: `latest`, `earliest`, an offset or a time.
    start: str | int | None = None
    ack_wait: float | None = None
    session_timeout: float | None = None
    #: Further fields of `POST /subscribe`, such as `max_deliver`, `backoff` and `filter`.
    settings: Mapping[str, object] = field(default_factory=dict)
    #: Applies `ack_wait` and `settings` to an existing subscription or group.
    update_existing: bool = False
    #: Handlers that `run` calls at once. Messages of one key are handled one at a time.
    concurrency: int = 1
    #: Delay after a handler's first failure, unless the subscription has a `backoff`. Each further
    #: delay is four times as long, up to `max_retry_delay`.
    retry_delay: float = 2
    max_retry_delay: float = 300
    #: Most messages in one pull. A slow consumer pulls fewer.
    prefetch: int = 100
    #: Duration of a long poll. `seek` and `close` wait for the current one.
    poll_wait: float = 2
    #: Pulls pause while this many messages are unsettled.
    unsettled_messages: int = 10_000
    #: Time after which a message's lease is no longer extended.
    max_lease: float = 3600
    keyring: Keyring | None = None
    allow_plaintext: bool = False

    def __post_init__(self) -> None:
        check_keyring(self.keyring)
        check_range("prefetch", self.prefetch, 1, PULL_MESSAGES_MAX)
        check_range("poll_wait", self.poll_wait, 0.01, PULL_WAIT_SECONDS_MAX)
        check_range("unsettled_messages", self.unsettled_messages, 1)
        check_range("max_lease", self.max_lease, 0.001)
        check_range("concurrency", self.concurrency, 1, CONCURRENCY_MAX)
        check_range("max_retry_delay", self.max_retry_delay, 0, DURATION_SECONDS_MAX)
        check_range("retry_delay", self.retry_delay, 0, self.max_retry_delay)
