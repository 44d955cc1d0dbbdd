"""Two versions of a schema with their messages, as a format's reference library reads them."""

import base64
import math
import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

Fields = dict[str, Any]
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
ROWS_PER_VERSION = 4
TEXTS = [
    "",
    "plain",
    "007",
    "null",
    "AQI=",
    'a "quote" and a \\',
    "two\nlines",
    "çafé 🦀",
    "{}",
]


@dataclass
class Column:
    """A top-level field. Its name in the older version is `former`, if it had one."""

    name: str
    sql_type: str
    former: str | None = None


@dataclass
class Reading:
    """A message as one version of the schema shows it."""

    # The library's own value.
    value: Any
    # The JSON of a read or a webhook, and that of SQL, which has every digit of a time.
    plain: Fields
    exact: Fields
    # The value of each field in a column of its type.
    cells: Fields


@dataclass
class Message:
    """An encoded value, read with the schema that wrote it and with the newest one."""

    version: int
    body: bytes
    written: Reading
    resolved: Reading
    has_schema_id: bool = True


@dataclass
class Case:
    """`schemas` and `columns` have the older version first. `read` decodes with the newest one."""

    schema_type: str
    schemas: list[str]
    columns: list[list[Column]]
    messages: list[Message]
    read: Callable[[bytes], Any]


def integer(generator: random.Random, bits: int, is_signed: bool = True) -> int:
    """Returns an integer, often at the edge of its type or beyond the precision of a double."""
    low, high = (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1) if is_signed else (0, 2**bits - 1)
    return generator.choice([low, high, 0, 5, min(high, 2**53 + 1), generator.randint(low, high)])


def double(generator: random.Random) -> float:
    special = [0.0, 0.1, -2.0, 1e300, 5e-324, math.inf, -math.inf, math.nan]
    return generator.choice([*special, *(generator.uniform(-1e6, 1e6) for _ in range(4))])


def single(generator: random.Random) -> float:
    """Returns a float whose shortest digits are the same as those of a double."""
    return generator.randint(-4000, 4000) / 8


def binary(generator: random.Random) -> bytes:
    return generator.choice([b"", b"text", b"\0\xff", generator.randbytes(7)])


def micros(generator: random.Random) -> int:
    """Returns an instant between the years 1900 and 2200, as microseconds since 1970."""
    return generator.choice([0, -1, 1_000, generator.randint(-22 * 10**14, 72 * 10**14)])


def instant(count: int) -> datetime:
    return EPOCH + timedelta(microseconds=count)


def number_json(number: float) -> Decimal | str:
    if math.isnan(number):
        return "NaN"
    if math.isinf(number):
        return "Infinity" if number > 0 else "-Infinity"
    return Decimal(repr(number))


def bytes_json(data: bytes) -> str:
    return base64.b64encode(data).decode()


def time_json(time: datetime, is_exact: bool) -> Decimal | int:
    count = (time.replace(tzinfo=time.tzinfo or UTC) - EPOCH) // timedelta(microseconds=1)
    return Decimal(count).scaleb(-3) if is_exact else count // 1_000


def is_same(left: object, right: object) -> bool:
    """Compares like `==`, except that a boolean is no number, and NaN equals itself."""
    if isinstance(left, dict) and isinstance(right, dict):
        return left.keys() == right.keys() and all(is_same(left[key], right[key]) for key in left)
    if isinstance(left, list | tuple) and isinstance(right, list | tuple):
        return len(left) == len(right) and all(map(is_same, left, right))
    if isinstance(left, float) and isinstance(right, float) and math.isnan(left):
        return math.isnan(right)
    return isinstance(left, bool) == isinstance(right, bool) and left == right
