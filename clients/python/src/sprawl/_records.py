"""Encoded messages that await their outcomes."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple, Protocol

from ._codec import Receipt, decode_id
from ._errors import NotStored, OutcomeUnknown, PublishError, SprawlError

Outcome = Receipt | PublishError
#: The topic and key, or None without a key.
OrderKey = tuple[str, bytes] | None


class Recipient(Protocol):
    """Takes the outcome of one message, on any thread."""

    def resolve(self, outcome: Outcome) -> None: ...


class Record(NamedTuple):
    #: The encoded message up to its payload.
    head: bytes
    payload: bytes
    #: The length of both.
    size: int
    topic: str
    order_key: OrderKey
    #: True if the application supplied an id that has the producer's own prefix.
    is_resend: bool
    recipient: Recipient
    sequence: int
    queued_at: float
    may_be_stored: bool

    def failure(self, reason: str, cause: SprawlError | None) -> PublishError:
        kind = OutcomeUnknown if self.may_be_stored else NotStored
        if cause:
            error = kind(": ".join(filter(None, (reason, cause.detail))), cause.status, cause.type)
        else:
            error = kind(reason)
        error.id = decode_id(self.head)
        return error


#: A `Record` as a plain tuple, which is several times cheaper to create.
Fields = tuple[bytes, bytes, int, str, OrderKey, bool, Recipient, int, float, bool]

_WIDTH = len(Record._fields)
_HEAD = Record._fields.index("head")
_PAYLOAD = Record._fields.index("payload")
_SIZE = Record._fields.index("size")
_TOPIC = Record._fields.index("topic")
_ORDER_KEY = Record._fields.index("order_key")
_IS_RESEND = Record._fields.index("is_resend")
_RECIPIENT = Record._fields.index("recipient")


class Records:
    """A sequence of records, whose fields lie one after another in a single list.

    A message that is stored at its first attempt never becomes a `Record`. That saves the object
    and its garbage collection, and slices do the work for a whole batch without a Python loop.
    """

    def __init__(self, records: Iterable[Record] = ()) -> None:
        self._fields: list[Any] = list(itertools.chain.from_iterable(records))
        # Taken records leave a gap, so that a long queue is not moved for every batch.
        self._start = 0

    def __len__(self) -> int:
        return (len(self._fields) - self._start) // _WIDTH

    def __iter__(self) -> Iterator[Record]:
        for start in range(self._start, len(self._fields), _WIDTH):
            yield Record._make(self._fields[start : start + _WIDTH])

    def first(self) -> Record:
        return Record._make(self._fields[self._start : self._start + _WIDTH])

    def heads(self) -> list[bytes]:
        return self._fields[self._start + _HEAD :: _WIDTH]

    def payloads(self) -> list[bytes]:
        return self._fields[self._start + _PAYLOAD :: _WIDTH]

    def topics(self) -> list[str]:
        return self._fields[self._start + _TOPIC :: _WIDTH]

    def order_keys(self) -> list[OrderKey]:
        return self._fields[self._start + _ORDER_KEY :: _WIDTH]

    def has_resend(self) -> bool:
        return any(self._fields[self._start + _IS_RESEND :: _WIDTH])

    def recipients(self) -> list[Recipient]:
        return self._fields[self._start + _RECIPIENT :: _WIDTH]

    def size(self) -> int:
        sizes: list[int] = self._fields[self._start + _SIZE :: _WIDTH]
        return sum(sizes)

    def count_within(self, messages_max: int, bytes_max: int) -> int:
        """Returns how many records from the start fit both limits."""
        # The options accept a float such as 1e3.
        end = self._start + int(messages_max) * _WIDTH
        sizes = self._fields[self._start + _SIZE : end : _WIDTH]
        totals = list(itertools.accumulate(sizes))
        return bisect.bisect_right(totals, bytes_max)

    def select(self, indexes: Iterable[int]) -> Records:
        """Returns a copy of the records at `indexes`."""
        selected = Records()
        for index in indexes:
            start = self._start + index * _WIDTH
            selected._fields += self._fields[start : start + _WIDTH]
        return selected

    def append(self, fields: Fields) -> int:
        """Adds a record, and returns the number of records."""
        # One step, so that a `KeyboardInterrupt` cannot leave half a record.
        self._fields += fields
        return (len(self._fields) - self._start) // _WIDTH

    def prepend(self, records: Records) -> None:
        self._fields[: self._start] = records._fields[records._start :]
        self._start = 0

    def take(self, count: int) -> Records:
        """Removes and returns the first `count` records."""
        end = self._start + count * _WIDTH
        taken = Records()
        taken._fields = self._fields[self._start : end]
        if end >= len(self._fields) // 2:
            del self._fields[:end]
            self._start = 0
        else:
            self._fields[self._start : end] = [None] * len(taken._fields)
            self._start = end
        return taken
