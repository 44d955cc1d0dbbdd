"""One gRPC call per socket, for memory_loads.py. A gRPC library would read every response."""

import contextlib
import socket
import struct
from collections.abc import Iterator

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA = 0
HEADERS = 1
RST_STREAM = 3
SETTINGS = 4
WINDOW_UPDATE = 8
END_STREAM = 1
ACK = 1
END_HEADERS = 4
INITIAL_WINDOW_SIZE = 4
DEFAULT_WINDOW_BYTES = 65_535
FRAME_BYTES_MAX = 16_384
CONNECTION = 0
STREAM = 1


def field(number: int, value: bytes | int) -> bytes:
    """Encodes a Protobuf field."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def small_call(method: str, request: bytes, flags: int) -> bytes:
    """Encodes a connection with one call, whose request fits in a frame."""
    return opening(method) + frame(DATA, flags, STREAM, with_length(request))


def call(port: int, method: str, request: bytes) -> bool:
    """Makes a unary call, and returns whether it succeeded. An error has no response message."""
    unsent = memoryview(with_length(request))
    windows = {CONNECTION: DEFAULT_WINDOW_BYTES, STREAM: DEFAULT_WINDOW_BYTES}
    initial_window = DEFAULT_WINDOW_BYTES
    client = socket.create_connection(("127.0.0.1", port), 60)
    with client, contextlib.suppress(ConnectionError):
        client.sendall(opening(method))
        for kind, flags, stream, body in read_frames(client):
            if kind == DATA and body:
                return True
            if kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM):
                return False
            if kind == WINDOW_UPDATE:
                windows[stream] += int.from_bytes(body, "big")
            if kind == SETTINGS and not flags & ACK:
                for setting, value in struct.iter_unpack(">HI", body):
                    if setting == INITIAL_WINDOW_SIZE:
                        windows[STREAM] += value - initial_window
                        initial_window = value
                client.sendall(frame(SETTINGS, ACK, CONNECTION, b""))
            while (size := min(len(unsent), FRAME_BYTES_MAX, *windows.values())) > 0:
                end = END_STREAM if size == len(unsent) else 0
                client.sendall(frame(DATA, end, STREAM, bytes(unsent[:size])))
                unsent = unsent[size:]
                windows[CONNECTION] -= size
                windows[STREAM] -= size
    return False


def read_frames(client: socket.socket) -> Iterator[tuple[int, int, int, bytes]]:
    """Yields the type, flags, stream and body of each frame."""
    with client.makefile("rb") as reader:
        while len(head := reader.read(9)) == 9:
            length, kind, flags, stream = struct.unpack(">IBBI", b"\0" + head)
            yield kind, flags, stream, reader.read(length)


def opening(method: str) -> bytes:
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":authority": "127.0.0.1",
        ":path": f"/sprawl.v1.{method}",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    block = b""
    for name, value in headers.items():
        # An HPACK literal, whose lengths take one byte below 127.
        block += bytes([0, len(name)]) + name.encode() + bytes([len(value)]) + value.encode()
    settings = frame(SETTINGS, 0, CONNECTION, b"")
    return PREFACE + settings + frame(HEADERS, END_HEADERS, STREAM, block)


def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return struct.pack(">IBBI", len(body), kind, flags, stream)[1:] + body


def with_length(message: bytes) -> bytes:
    return struct.pack(">BI", 0, len(message)) + message


def varint(value: int) -> bytes:
    digits = b""
    while value > 127:
        digits += bytes([value & 127 | 128])
        value >>= 7
    return digits + bytes([value])
