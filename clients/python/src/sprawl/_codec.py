"""The binary batch format, `application/vnd.sprawl.batch`."""

import functools
import math
import struct
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from ._errors import ApiError, api_error, transport_error
from ._message import Message
from ._options import check_range

MEDIA_TYPE = "application/vnd.sprawl.batch"
_VERSION = 1
_PUBLISH_REQUEST = 1
_PUBLISH_RESULTS = 2
_PULL_RESPONSE = 4
_TOPIC, _ID, _KEY, _CONTENT_TYPE, _HEADERS, _DELAY, _TTL, _PRIORITY = (1 << n for n in range(8))
_PRODUCER, _CREATE_TIME, _ACK_TOKEN, _PAYLOAD = (1 << n for n in range(8, 12))
_DUPLICATE = _UNKNOWN = _GENERATION = 0x001
_RETRY_AFTER = 0x004
_NULL_LENGTH = 0xFFFFFFFF
_SECONDS_MAX = 100 * 365 * 24 * 3600
_CACHED_STARTS_MAX = 1024
_U8, _U16, _U32, _U64 = (struct.Struct(f"<{code}") for code in "BHIQ")
_START = struct.Struct("<BBI")
_POSITION = struct.Struct("<IQ")
_STATUS_STORED = _U16.pack(200)
#: The result of a stored message up to its id: status (skipped), flags, partition, offset, length.
_STORED = struct.Struct("<2xHIQI")


class Receipt(NamedTuple):
    """Position of a stored message. `duplicate` is true if an earlier attempt stored it."""

    id: str
    partition: int
    offset: int
    duplicate: bool


def encode_head(
    topic: str,
    id: bytes,
    payload_length: int,
    key: bytes | None,
    content_type: str | None,
    headers: Mapping[str, str] | None,
    delay: float | None,
    ttl: float | None,
    priority: int | None,
) -> bytes:
    """Encodes an item up to its payload, which is not copied until `encode_batch`.

    Each item names its topic, so items can be batched in any combination.
    """
    if not isinstance(topic, str):
        raise _not_a_string(topic)
    flags = _TOPIC | _ID
    optional = b""
    if key is not None:
        flags |= _KEY
        optional += _U32.pack(len(key)) + key
    if content_type is not None:
        flags |= _CONTENT_TYPE
        optional += _string(content_type)
    if headers:
        flags |= _HEADERS
        optional += _U32.pack(len(headers))
        optional += b"".join(map(_header, headers.items()))
    if delay is not None:
        flags |= _DELAY
        optional += _milliseconds("delay", delay)
    if ttl is not None:
        flags |= _TTL
        optional += _milliseconds("ttl", ttl)
    if priority is not None:
        check_range("priority", priority, 0, 9)
        flags |= _PRIORITY
        optional += bytes([priority])
    return _item_start(flags, topic, len(id)) + id + optional + _U32.pack(payload_length)


def encode_id(id: str) -> bytes:
    if not isinstance(id, str):
        raise _not_a_string(id)
    return id.encode()


def decode_id(head: bytes) -> str:
    """Returns the id in a result of `encode_head`."""
    return decode_id_bytes(head).decode()


def decode_id_bytes(head: bytes) -> bytes:
    """Reads without a `_Reader`, because routing calls this for every message without a key."""
    (topic_length,) = _U32.unpack_from(head, _U16.size)
    topic_end = _U16.size + _U32.size + topic_length
    (id_length,) = _U32.unpack_from(head, topic_end)
    id_start = topic_end + _U32.size
    return head[id_start : id_start + id_length]


def encode_batch(heads: list[bytes], payloads: list[bytes]) -> bytes:
    parts = [b""] * (1 + 2 * len(heads))
    parts[0] = _START.pack(_VERSION, _PUBLISH_REQUEST, len(heads))
    parts[1::2] = heads
    parts[2::2] = payloads
    return b"".join(parts)


def decode_results(body: bytes, count: int) -> list[Receipt | ApiError]:
    def read(reader: _Reader) -> list[Receipt | ApiError]:
        if reader.start(_PUBLISH_RESULTS) != count:
            raise ValueError("wrong number of results")
        return _read_uniform_receipts(reader, count) or _read_results(reader, count)

    return _decode(body, read)


def decode_pull(body: bytes) -> list[Message]:
    def read(reader: _Reader) -> list[Message]:
        count = reader.start(_PULL_RESPONSE)
        if reader.flags(_GENERATION):
            reader.number(_U64)
        messages: list[Message] = []
        for _ in range(count):
            messages.append(_read_message(reader, messages[-1].topic if messages else None))
        return messages

    return _decode(body, read)


@functools.lru_cache(maxsize=_CACHED_STARTS_MAX)
def _item_start(flags: int, topic: str, id_length: int) -> bytes:
    """Encodes an item up to its id, which is the same for most messages of a topic."""
    return _U16.pack(flags) + _string(topic) + _U32.pack(id_length)


def _string(text: str) -> bytes:
    if not isinstance(text, str):
        raise _not_a_string(text)
    encoded = text.encode()
    return _U32.pack(len(encoded)) + encoded


def _not_a_string(value: object) -> TypeError:
    return TypeError(f"topics, ids, content types and headers must be str; got {type(value)}")


def _header(header: tuple[str, str]) -> bytes:
    name, value = header
    return _string(name) + _string(value)


def _milliseconds(name: str, seconds: float) -> bytes:
    check_range(name, seconds, 0, _SECONDS_MAX)
    return _U64.pack(math.ceil(seconds * 1000))


class _Reader:
    def __init__(self, body: bytes) -> None:
        self.body = body
        self.position = 0

    def unpack(self, layout: struct.Struct) -> tuple[Any, ...]:
        values = layout.unpack_from(self.body, self.position)
        self.position += layout.size
        return values

    def number(self, layout: struct.Struct) -> int:
        value: int = layout.unpack_from(self.body, self.position)[0]
        self.position += layout.size
        return value

    def start(self, kind: int) -> int:
        version, found, count = self.unpack(_START)
        if (version, found) != (_VERSION, kind):
            raise ValueError("unknown version or kind")
        return int(count)

    def flags(self, known: int) -> int:
        flags = self.number(_U16)
        if flags & ~known:
            raise ValueError("unknown flag")
        return flags

    def take(self, length: int) -> bytes:
        start, self.position = self.position, self.position + length
        if self.position > len(self.body):
            raise ValueError("truncated")
        return self.body[start : self.position]

    def blob(self) -> bytes:
        return self.take(self.number(_U32))

    def string(self) -> str:
        return self.blob().decode()

    def time(self) -> float:
        return self.number(_U64) / 1000


def _decode[T](body: bytes, read: Callable[[_Reader], T]) -> T:
    reader = _Reader(body)
    try:
        value = read(reader)
        if reader.position == len(body):
            return value
        reason = "trailing bytes"
    except (ValueError, struct.error) as error:
        reason = str(error)
    raise transport_error(
        f"invalid response at byte {reader.position}: {reason}", is_ambiguous=True
    )


def _read_uniform_receipts(reader: _Reader, count: int) -> list[Receipt | ApiError] | None:
    """Reads the usual response as a table: all messages are stored, and their ids equally long.

    Returns None for any other response, and leaves the reader where it was.
    """
    rows = reader.body[reader.position :]
    if count == 0 or len(rows) % count != 0:
        return None
    id_length = len(rows) // count - _STORED.size
    if id_length < 0:
        return None
    layout = f"<HHIQI{id_length}s"
    # The constructor of a named tuple is a Python function, which only calls this one.
    create = tuple.__new__
    receipts: list[Receipt | ApiError] = []
    for status, flags, partition, offset, length, id in struct.iter_unpack(layout, rows):
        if status != 200 or flags > _DUPLICATE or length != id_length:
            return None
        receipts.append(create(Receipt, (id.decode(), partition, offset, flags == _DUPLICATE)))
    reader.position += len(rows)
    return receipts


def _read_results(reader: _Reader, count: int) -> list[Receipt | ApiError]:
    """Reads stored results without the reader's methods, to save calls."""
    body = reader.body
    results: list[Receipt | ApiError] = []
    for _ in range(count):
        if not body.startswith(_STATUS_STORED, reader.position):
            results.append(_read_failure(reader))
            continue
        flags, partition, offset, id_length = _STORED.unpack_from(body, reader.position)
        start = reader.position + _STORED.size
        reader.position = end = start + id_length
        if flags & ~_DUPLICATE:
            raise ValueError("unknown flag")
        if end > len(body):
            raise ValueError("truncated")
        results.append(Receipt(body[start:end].decode(), partition, offset, flags == _DUPLICATE))
    return results


def _read_failure(reader: _Reader) -> ApiError:
    status = reader.number(_U16)
    flags = reader.flags(_UNKNOWN | _ID | _RETRY_AFTER)
    if flags & _ID:
        reader.string()
    retry_after = reader.number(_U32) if flags & _RETRY_AFTER else 0
    type = reader.string()
    _title = reader.string()
    detail = reader.string()
    return api_error(status, type, detail, bool(flags & _UNKNOWN), retry_after)


def _read_message(reader: _Reader, previous_topic: str | None) -> Message:
    flags = reader.flags(2 * _PAYLOAD - 1)
    partition, offset = reader.unpack(_POSITION)
    timestamp = reader.time()
    topic = reader.string() if flags & _TOPIC else previous_topic
    if topic is None or not flags & _ACK_TOKEN:
        raise ValueError("a message has no topic or no ack token")
    message = Message(topic, partition, offset, timestamp)
    if flags & _ID:
        message.id = reader.string()
    if flags & _KEY:
        message.key_bytes = reader.blob()
    if flags & _CONTENT_TYPE:
        message.content_type = reader.string()
    for _ in range(reader.number(_U32) if flags & _HEADERS else 0):
        name = reader.string()
        length = reader.number(_U32)
        message.header_list.append((name, None if length == _NULL_LENGTH else reader.take(length)))
    if flags & _DELAY:
        message.deliver_at = reader.time()
    if flags & _TTL:
        message.expires_at = reader.time()
    if flags & _PRIORITY:
        message.priority = reader.number(_U8)
    if flags & _PRODUCER:
        message.producer = reader.string()
        message.sequence = reader.number(_U64)
    if flags & _CREATE_TIME:
        message.create_time = reader.time()
    message.attempt = reader.number(_U32)
    message._token = reader.string()
    if flags & _PAYLOAD:
        message._payload = reader.blob()
    return message
