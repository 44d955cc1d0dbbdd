"""Received messages."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from ._errors import DecryptionError
from ._options import DURATION_SECONDS_MAX, check_range

#: The node keeps no more of the error in a nack.
ERROR_BYTES_MAX = 1024


class Settlement(NamedTuple):
    route: str
    delay: float | None = None
    is_dead_letter: bool = False
    error: str | None = None


ACK = Settlement("ack")
#: Returns a message without using up a delivery attempt.
RELEASE = Settlement("release")


def error_text(error: str | BaseException | None) -> str | None:
    """Returns the text that a nack carries for an error."""
    if isinstance(error, BaseException):
        error = "".join(traceback.format_exception_only(error)).strip()
    if not error:
        return None
    return error.encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore")


@dataclass(eq=False, repr=False, slots=True)
class Message:
    """A delivered message. Times are in seconds since the Unix epoch.

    `ack`, `nack` and `dead_letter` do not block, and only the first such call has an effect.
    """

    topic: str
    partition: int
    offset: int
    timestamp: float
    id: str | None = None
    key_bytes: bytes | None = None
    content_type: str | None = None
    #: Headers as stored: names can repeat, and values can be binary or null.
    header_list: list[tuple[str, bytes | None]] = field(default_factory=list)
    deliver_at: float | None = None
    expires_at: float | None = None
    create_time: float | None = None
    priority: int = 4
    producer: str | None = None
    sequence: int | None = None
    #: Number of deliveries, including this one.
    attempt: int = 1
    #: Set if the payload cannot be decrypted. The message can still be settled.
    error: DecryptionError | None = None
    _payload: bytes | None = field(default=None, init=False)
    _token: str = field(default="", init=False)
    _is_settled: bool = field(default=False, init=False)
    _settle: Callable[[Message, Settlement], None] = field(init=False)

    @property
    def payload(self) -> bytes | None:
        """The payload, or None if it is null. Raises `error` if that is set."""
        if self.error:
            raise self.error
        return self._payload

    @property
    def key(self) -> str | None:
        """The key as text. `key_bytes` preserves a key that is not UTF-8."""
        return None if self.key_bytes is None else self.key_bytes.decode(errors="replace")

    @property
    def headers(self) -> dict[str, str]:
        """The last non-null value of each header, as text."""
        return {k: v.decode(errors="replace") for k, v in self.header_list if v is not None}

    @property
    def traceparent(self) -> str | None:
        return self._header("traceparent")

    @property
    def tracestate(self) -> str | None:
        return self._header("tracestate")

    def ack(self) -> None:
        """Marks the message as done."""
        self._settle(self, ACK)

    def nack(self, delay: float | None = None, *, error: str | BaseException | None = None) -> None:
        """Returns the message for redelivery, after `delay` seconds if given.

        If this was its last attempt, the dead letter carries `error`.
        """
        check_range("delay", delay or 0, 0, DURATION_SECONDS_MAX)
        self._settle(self, Settlement("nack", delay, error=error_text(error)))

    def dead_letter(self, *, error: str | BaseException | None = None) -> None:
        """Moves the message to its topic's dead-letter topic, where it carries `error`."""
        self._settle(self, Settlement("nack", is_dead_letter=True, error=error_text(error)))

    def _header(self, name: str) -> str | None:
        return next((v for k, v in self.headers.items() if k.lower() == name), None)

    def __repr__(self) -> str:
        return f"Message(topic={self.topic!r}, partition={self.partition}, offset={self.offset})"
