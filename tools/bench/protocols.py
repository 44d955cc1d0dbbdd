"""Measures the CPU time of one publish in each protocol. See docs/reference/benchmarks.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/protocols.py [CASE…]

The case `mosquitto` needs `mosquitto` on the PATH.
"""

import contextlib
import select
import socket
import ssl
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))

from mqtt import broker, cpu_seconds, frame, text
from nodes import AUTHENTICATION, Node, reserve_port

CASES = ["http", "https", "grpc", "mqtt", "mosquitto"]
CONNECTIONS = 64
ROUNDS = 3
ROUND_SECONDS = 2
TOPIC = b"events"
PAYLOAD = b"x" * 100

# The frame types and flags of HTTP/2.
DATA = 0
HEADERS = 1
SETTINGS = 4
PING = 6
WINDOW_UPDATE = 8
END_STREAM = 1
ACK = 1
END_HEADERS = 4


class Publisher:
    """A connection that has one message in flight."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def publish(self) -> None:
        raise NotImplementedError

    def read(self) -> bool:
        """Reads what has arrived, and returns whether the message is acknowledged."""
        raise NotImplementedError


class HttpPublisher(Publisher):
    def __init__(self, port: int, tls: ssl.SSLContext | None = None, token: str = "") -> None:
        super().__init__(port)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        body = b'{"topic":"%s","payload":"%s"}' % (TOPIC, PAYLOAD)
        head = f"POST /publish HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n"
        if token:
            head += f"authorization: Bearer {token}\r\n"
        self.request = f"{head}\r\n".encode() + body

    def publish(self) -> None:
        self.socket.sendall(self.request)

    def read(self) -> bool:
        response = self.socket.recv(4096)
        assert response.endswith(b'"stored":"yes"}'), response
        return True


def http2_frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return len(body).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + body


def protobuf_field(number: int, value: bytes) -> bytes:
    assert len(value) < 128, "the length must fit in one byte"
    return bytes([number << 3 | 2, len(value)]) + value


class GrpcPublisher(Publisher):
    FIELDS = (
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", b"/sprawl.v1.PublisherService/Publish"),
        (b":authority", b"localhost"),
        (b"content-type", b"application/grpc"),
        (b"te", b"trailers"),
    )

    def __init__(self, port: int) -> None:
        super().__init__(port)
        window = http2_frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4))
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        self.socket.sendall(preface + http2_frame(SETTINGS, 0, 0, b"") + window)
        request = protobuf_field(1, protobuf_field(1, TOPIC) + protobuf_field(2, PAYLOAD))
        self.message = b"\0" + len(request).to_bytes(4) + request
        self.stream = -1
        self.has_response = False
        # As in real clients, the first call adds its fields to HPACK's table, and later ones name
        # them by their indexes, which count down to 62.
        self.first_head = b"".join(
            bytes([0x40, len(name)]) + name + bytes([len(value)]) + value
            for name, value in self.FIELDS
        )
        self.later_head = bytes(0x80 | 62 + at for at in reversed(range(len(self.FIELDS))))

    def publish(self) -> None:
        self.stream += 2
        self.has_response = False
        head = self.first_head if self.stream == 1 else self.later_head
        self.socket.sendall(
            http2_frame(HEADERS, END_HEADERS, self.stream, head)
            + http2_frame(DATA, END_STREAM, self.stream, self.message)
        )

    def read(self) -> bool:
        data = self.socket.recv(4096)
        assert data, "the connection was closed"
        has_ended = False
        while data:
            end = 9 + int.from_bytes(data[:3])
            kind = data[3]
            flags = data[4]
            if kind == DATA:
                self.has_response = True
            elif kind == HEADERS and flags & END_STREAM:
                assert self.has_response, "the call failed"
                has_ended = True
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(http2_frame(kind, ACK, 0, data[9:end] if kind == PING else b""))
            data = data[end:]
        return has_ended


class MqttPublisher(Publisher):
    def __init__(self, port: int, name: str) -> None:
        super().__init__(port)
        self.socket.sendall(frame(0x10, text("MQTT") + bytes([4, 2, 0, 0]) + text(name)))
        assert self.socket.recv(4) == b"\x20\x02\0\0", f"{name} was refused"
        self.packet = frame(0x32, text(f"meters/{name}") + b"\0\1" + PAYLOAD)

    def publish(self) -> None:
        self.socket.sendall(self.packet)

    def read(self) -> bool:
        response = self.socket.recv(4096)
        assert response == b"\x40\x02\0\1", response
        return True


@contextlib.contextmanager
def connect(case: str) -> Iterator[tuple[list[Publisher], int]]:
    """Runs the server of a case, and yields its publishers and its process id."""
    if case in ("mqtt", "mosquitto"):
        with broker("Sprawl" if case == "mqtt" else case) as (port, pid):
            yield [MqttPublisher(port, f"p{number}") for number in range(CONNECTIONS)], pid
        return
    is_secure = case == "https"
    grpc_port = reserve_port()
    flags = ["--grpc-port", str(grpc_port), *(AUTHENTICATION if is_secure else [])]
    with tempfile.TemporaryDirectory() as folder, Node(folder, flags, tls=is_secure) as node:
        node.create_topic(TOPIC.decode())
        tls = None
        token = ""
        if is_secure:
            tls = ssl.create_default_context(cafile=node.certificate)
            token = node.call("POST", "/auth/tokens", {"name": "b", "roles": ["admin"]})["token"]
        publishers: list[Publisher] = [
            GrpcPublisher(grpc_port) if case == "grpc" else HttpPublisher(node.http_port, tls, token)
            for _ in range(CONNECTIONS)
        ]
        yield publishers, node.process.pid


def run(publishers: list[Publisher], seconds: float) -> int:
    """Publishes for a time, and returns the number of acknowledged messages."""
    waiting = {one.socket.fileno(): one for one in publishers}
    end = time.monotonic() + seconds
    count = 0
    with select.epoll() as poller:
        for number, one in waiting.items():
            poller.register(number, select.EPOLLIN)
            one.publish()
        while waiting:
            is_over = time.monotonic() >= end
            for number, _ in poller.poll():
                if not waiting[number].read():
                    continue
                count += 1
                if is_over:
                    poller.unregister(number)
                    del waiting[number]
                else:
                    waiting[number].publish()
    return count


def measure(case: str) -> tuple[float, float]:
    """Returns the rate of a new server, and its CPU time for each message in microseconds."""
    with connect(case) as (publishers, pid):
        run(publishers, 0.2)
        before = cpu_seconds(pid)
        count = run(publishers, ROUND_SECONDS)
        cost = (cpu_seconds(pid) - before) / count * 1e6
        for one in publishers:
            one.socket.close()
    return count / ROUND_SECONDS, cost


def main(cases: list[str]) -> None:
    rounds = [[measure(case) for case in cases] for _ in range(ROUNDS)]
    print("| Case | Messages/s | CPU, µs | Of the first case |\n|---|---|---|---|")
    for at, case in enumerate(cases):
        rate = statistics.median(results[at][0] for results in rounds)
        cost = statistics.median(results[at][1] for results in rounds)
        ratio = statistics.median(results[at][1] / results[0][1] for results in rounds)
        print(f"| {case} | {rate:,.0f} | {cost:.1f} | {ratio:.2f} |")


if __name__ == "__main__":
    if not set(sys.argv[1:]) <= set(CASES):
        sys.exit(__doc__)
    main(sys.argv[1:] or CASES)
