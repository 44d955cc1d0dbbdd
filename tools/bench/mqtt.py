"""Measures MQTT beside mosquitto, and a fleet of devices. See docs/reference/benchmarks-scale.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/mqtt.py rates|fleet [SCALE]

`rates` needs `mosquitto` on the PATH. SCALE, such as 0.1, shrinks the fleet.
"""

import contextlib
import os
import resource
import select
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))

from nodes import Node, reserve_port, running_cluster, wait_for

CONNACK = 2
PUBLISH = 3
PUBACK = 4
SUBACK = 9
RUN_SECONDS = 10
# The unacknowledged messages of a publisher, as in mosquitto's clients.
WINDOW = 20


def text(value: str) -> bytes:
    return len(value).to_bytes(2, "big") + value.encode()


def frame(first: int, body: bytes) -> bytes:
    length = len(body)
    digits = b""
    while length > 127:
        length, digits = length >> 7, digits + bytes([length & 127 | 128])
    return bytes([first]) + digits + bytes([length]) + body


class Client:
    """An MQTT 3.1.1 connection that acknowledges what it gets, and counts packets by type."""

    def __init__(self, port: int, name: str, is_persistent: bool = False) -> None:
        self.name = name
        self.counts = [0] * 16
        self.unread = b""
        self.sent = 0
        self.topics: set[bytes] | None = None
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        flags = bytes([4, 0 if is_persistent else 2, 0, 0])
        self.socket.sendall(frame(0x10, text("MQTT") + flags + text(name)))

    def subscribe(self, topic: str) -> None:
        self.socket.sendall(frame(0x82, b"\0\1" + text(topic) + b"\1"))

    def publish(self, topics: Iterable[str], payload: bytes, retain: bool = False) -> None:
        packets = []
        for topic in topics:
            self.sent += 1
            number = (self.sent % 65_535 + 1).to_bytes(2, "big")
            packets.append(frame(0x32 | retain, text(topic) + number + payload))
        self.socket.sendall(b"".join(packets))

    def free(self, window: int) -> int:
        return window - self.sent + self.counts[PUBACK]

    def read(self) -> None:
        more = self.socket.recv(1 << 20)
        assert more, f"the connection of {self.name} was closed"
        data = self.unread + more
        at = 0
        acks = []
        while at + 2 <= len(data):
            start = at + 2
            length = data[at + 1]
            if length > 127:
                start = at + 3
                length = length - 128 + (int.from_bytes(data[at + 2 : at + 3]) << 7)
            if start + length > len(data):
                break
            kind = data[at] >> 4
            self.counts[kind] += 1
            assert kind != CONNACK or data[start + 1] == 0, f"{self.name} was refused"
            if kind == PUBLISH:
                end = start + 2 + data[start + 1]
                acks.append(b"\x40\x02" + data[end : end + 2])
                if self.topics is not None:
                    self.topics.add(data[start + 2 : end])
            at = start + length
        self.unread = data[at:]
        if acks:
            self.socket.sendall(b"".join(acks))


def serve(
    clients: list[Client],
    is_done: Callable[[], bool],
    after_read: Callable[[Client], None] = lambda _: None,
) -> None:
    """Reads from the clients until a condition holds, which is checked every 20 ms."""
    by_socket = {one.socket.fileno(): one for one in clients}
    deadline = time.monotonic() + 1_200
    with select.epoll() as poller:
        for number in by_socket:
            poller.register(number, select.EPOLLIN)
        while not is_done():
            assert time.monotonic() < deadline, "timed out"
            check_at = time.monotonic() + 0.02
            while time.monotonic() < check_at:
                for number, _ in poller.poll(0.02):
                    by_socket[number].read()
                    after_read(by_socket[number])


def await_each(clients: list[Client], kind: int, count: int = 1) -> None:
    serve(clients, lambda: all(one.counts[kind] >= count for one in clients))


def subscribers(ports: list[int], names: list[str], topic: str) -> list[Client]:
    """Connects persistent sessions. `{}` in the topic stands for the client id."""
    clients: list[Client] = []
    for first in range(0, len(names), 500):
        part = enumerate(names[first : first + 500], first)
        new = [Client(ports[at % len(ports)], name, True) for at, name in part]
        for one in new:
            one.subscribe(topic.format(one.name))
        await_each(new, SUBACK)
        clients += new
    return clients


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def throughput(port: int) -> int:
    """Returns the acknowledged messages of 1,000 publishers."""
    payload = bytes(100)
    clients = [Client(port, f"p{number}") for number in range(1_000)]
    await_each(clients, CONNACK)
    end = time.monotonic() + RUN_SECONDS

    def refill(client: Client) -> None:
        client.publish([f"meters/{client.name}"] * client.free(WINDOW), payload)

    for client in clients:
        refill(client)
    serve(clients, lambda: time.monotonic() >= end, refill)
    return sum(one.counts[PUBACK] for one in clients)


def fan_out(port: int) -> int:
    """Returns the deliveries to 500 persistent sessions. The publisher stays at most 500 ahead."""
    clients = subscribers([port], [f"s{number}" for number in range(500)], "all")
    publisher = Client(port, "publisher")
    end = time.monotonic() + RUN_SECONDS

    def refill() -> bool:
        ahead = publisher.sent - min(one.counts[PUBLISH] for one in clients)
        publisher.publish(["all"] * min(500 - ahead, publisher.free(500)), bytes(100))
        return time.monotonic() >= end

    serve([*clients, publisher], refill)
    return sum(one.counts[PUBLISH] for one in clients)


def mqtt_node(folder: str, name: str = "node-1") -> tuple[Node, int]:
    port = reserve_port()
    return Node(folder, ["--mqtt-port", str(port), "--log-level", "warn"], name=name), port


@contextlib.contextmanager
def broker(name: str) -> Iterator[tuple[int, int]]:
    """Runs a broker, and yields its port and its process id."""
    with tempfile.TemporaryDirectory() as folder:
        node, port = mqtt_node(folder)
        if name == "Sprawl":
            with node:
                yield port, node.process.pid
            return
        config = Path(folder) / "mosquitto.conf"
        config.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nlog_type none\n")
        with subprocess.Popen(["mosquitto", "-c", config]) as process, socket.socket() as probe:
            try:
                wait_for("mosquitto", lambda: probe.connect_ex(("127.0.0.1", port)) == 0)
                yield port, process.pid
            finally:
                process.kill()


def rates() -> None:
    for case in (throughput, fan_out):
        counts = []
        for name in ("mosquitto", "Sprawl"):
            with broker(name) as (port, pid):
                before = cpu_seconds(pid)
                count = case(port)
                cost = (cpu_seconds(pid) - before) / count * 1e6
            print(f"{case.__name__}, {name}: {count / RUN_SECONDS:,.0f}/s, {cost:.1f} µs of CPU")
            counts.append(count)
        print(f"{case.__name__}: {counts[1] / counts[0]:.2f} times mosquitto", flush=True)


def publish_all(port: int, topics: list[str], payload: bytes, retain: bool = False) -> None:
    client = Client(port, "backend")

    def refill(_: Client) -> None:
        client.publish(topics[client.sent : client.sent + client.free(500)], payload, retain)

    serve([client], lambda: client.counts[PUBACK] == len(topics), refill)
    client.socket.close()


def count_retained(port: int, expected: int) -> None:
    reader = Client(port, "reader")
    topics: set[bytes] = set()
    reader.topics = topics
    reader.subscribe("state/#")
    serve([reader], lambda: len(topics) == expected)


def fleet(scale: float) -> None:
    names = [f"d{number}" for number in range(int(100_000 * scale))]
    online = names[: len(names) // 10]
    states = [f"state/{a}/{b}" for a in names for b in range(10)]
    with tempfile.TemporaryDirectory() as folder:
        nodes, ports = map(list, zip(*(mqtt_node(folder, f"node-{n}") for n in "123"), strict=True))
        with running_cluster(nodes):

            def report(what: str, began: float) -> float:
                running = [node for node in nodes if node.process.poll() is None]
                peaks = ", ".join(f"{node.peak_memory() / 1e6:.0f}" for node in running)
                print(f"{what}: {time.monotonic() - began:.1f} s; peak MB {peaks}", flush=True)
                return time.monotonic()

            began = time.monotonic()
            for first in range(len(online), len(names), 500):
                for absent in subscribers(ports, names[first : first + 500], "command/{}"):
                    absent.socket.close()
            devices = subscribers(ports, online, "command/{}")
            began = report(f"{len(names):,} sessions", began)
            publish_all(ports[0], states, os.urandom(1_000), retain=True)
            count_retained(ports[1], len(states))
            began = report(f"{len(states):,} retained messages, stored and read", began)
            publish_all(ports[0], [f"command/{name}" for name in names], b"first")
            await_each(devices, PUBLISH)
            report("a command for each session", began)

            began = time.monotonic()
            nodes[2].kill()
            staying = [one for at, one in enumerate(devices) if at % 3 != 2]
            publish_all(ports[0], [f"command/{one.name}" for one in staying], b"second")
            await_each(staying, PUBLISH, 2)
            began = report("after kill -9, a command for each remaining connection", began)
            for first in range(len(online), len(names), 500):
                part = enumerate(names[first : first + 500])
                returned = [Client(ports[at % 2], name, True) for at, name in part]
                await_each(returned, PUBLISH)
                for one in returned:
                    one.socket.close()
            count_retained(ports[1], len(states))
            report("each absent session got its command, and all retained messages remain", began)


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if sys.argv[1:] == ["rates"]:
        rates()
    elif sys.argv[1:2] == ["fleet"]:
        fleet(float(sys.argv[2]) if len(sys.argv) > 2 else 1.0)
    else:
        sys.exit(__doc__)
