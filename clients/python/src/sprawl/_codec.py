"""The binary batch format, `application/vnd.sprawl.batch`."""

import math
import struct
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, TypeVar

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
_U8, _U16, _U32, _U64 = (struct.Struct(f"<{code}") for code in "BHIQ")
_START = struct.Struct("<BBI")
_POSITION = struct.Struct("<IQ")
_STATUS_STORED = _U16.pack(200)
#: The result of a stored message up to its id: status (skipped), flags, partition, offset, length.
_STORED = struct.Struct("<2xHIQI")

T = TypeVar("T")


class Receipt(NamedTuple):
    """Position of a stored message. `duplicate` is true if an earlier attempt stored it."""

    id: str
    partition: int
    offset: int
    duplicate: bool


def encode_message(
    topic: str,
    id: str,
    payload: bytes,
    key: bytes | None,
    content_type: str | None,
    headers: Mapping[str, str] | None,
    delay: float | None,
    ttl: float | None,
    priority: int | None,
) -> bytes:
    """Encodes one item. Each item names its topic, so items can be batched in any combination."""
    flags = _TOPIC | _ID
    parts = [b"", _string(topic), _string(id)]
    if key is not None:
        flags |= _KEY
        parts += (_U32.pack(len(key)), key)
    if content_type is not None:
        flags |= _CONTENT_TYPE
        parts.append(_string(content_type))
    if headers:
        flags |= _HEADERS
        parts.append(_U32.pack(len(headers)))
        parts += (_string(name) + _string(value) for name, value in headers.items())
    if delay is not None:
        flags |= _DELAY
        parts.append(_milliseconds("delay", delay))
    if ttl is not None:
        flags |= _TTL
        parts.append(_milliseconds("ttl", ttl))
    if priority is not None:
        check_range("priority", priority, 0, 9)
        flags |= _PRIORITY
        parts.append(bytes([priority]))
    parts[0] = _U16.pack(flags)
    parts += (_U32.pack(len(payload)), payload)
    return b"".join(parts)


def encode_batch(items: list[bytes]) -> bytes:
    return b"".join([_START.pack(_VERSION, _PUBLISH_REQUEST, len(items)), *items])


def decode_results(body: bytes, count: int) -> list[Receipt | ApiError]:
    def read(reader: _Reader) -> list[Receipt | ApiError]:
        if reader.start(_PUBLISH_RESULTS) != count:
            raise ValueError("wrong number of results")
        return _read_results(reader, count)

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


def _string(text: str) -> bytes:
    if not isinstance(text, str):
        raise TypeError(f"topics, ids, content types and headers must be str; got {type(text)}")
    encoded = text.encode()
    return _U32.pack(len(encoded)) + encoded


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


def _decode(body: bytes, read: Callable[[_Reader], T]) -> T:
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
