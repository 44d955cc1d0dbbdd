"""The loads of memory.py. Each offers a node a multiple of what would fill its memory."""

import contextlib
import http.client
import json
import os
import socket
import struct
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import raw_grpc
from mqtt import CONNACK, PUBACK, SUBACK, Client, await_each
from nodes import Node

MIB = 1 << 20
WRITERS = 512
# The size and the number of the messages that readers ask for.
LARGE_BYTES = 4 * MIB
LARGE_COUNT = 32
HOLD_SECONDS = 5
# A load that adds state ends after this many rejections in a row.
REJECTIONS_MAX = 50
KAFKA_PRODUCE = 0
KAFKA_FETCH = 1


class Run:
    """One node under one load, and the messages that it has acknowledged."""

    def __init__(self, node: Node, mqtt_port: int, grpc_port: int, offered_bytes: int) -> None:
        self.node = node
        self.mqtt_port = mqtt_port
        self.grpc_port = grpc_port
        self.offered_bytes = offered_bytes
        self.sockets = contextlib.ExitStack()
        self.acknowledged: Counter[str] = Counter()
        # The node's own count leaves out the publishes that a full request buffer rejects.
        self.failed_publishes = 0

    def memory(self) -> dict[str, Any]:
        return dict(self.node.get("/metrics?format=json")["memory"])

    def stall(self, port: int, request: bytes) -> None:
        """Sends a request and reads nothing. Small segments keep the kernel's buffers small."""
        client = self.sockets.enter_context(socket.socket())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1_024)
        client.connect(("127.0.0.1", port))
        client.sendall(request)

    def stall_get(self, path: str) -> None:
        self.stall(self.node.http_port, f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())

    def publish(self, topic: str, payload: bytes) -> bool:
        client = http.client.HTTPConnection("127.0.0.1", self.node.http_port, timeout=60)
        with contextlib.closing(client):
            try:
                client.request("POST", f"/topics/{topic}/messages", payload)
                status = client.getresponse().status
            except ConnectionError:
                return False
        assert status in (200, 408, 429, 503, 504), status
        return status == 200

    def write_concurrently(self, write: Callable[[int], bool]) -> None:
        """Calls `write`, which sends 1 MiB to the topic `data`, until all bytes are offered."""
        with ThreadPoolExecutor(WRITERS) as pool:
            results = list(pool.map(write, range(self.offered_bytes // MIB)))
        self.acknowledged["data"] += results.count(True)
        self.failed_publishes += results.count(False)

    def store_large_messages(self) -> range:
        """Fills the topic `data`, and returns the numbers of the readers."""
        for _ in range(LARGE_COUNT):
            payload = os.urandom(LARGE_BYTES // 2).hex().encode()
            assert self.publish("data", payload), "a message for the readers was rejected"
            self.acknowledged["data"] += 1
        return range(self.offered_bytes // LARGE_BYTES)

    def add_state(self, bytes_each: int, add: Callable[[int], bool]) -> None:
        rejections = 0
        for number in range(self.offered_bytes // bytes_each):
            rejections = 0 if add(number) else rejections + 1
            if rejections == REJECTIONS_MAX:
                assert self.memory()["rejections"] > 0, "another limit ended the load early"
                return

    def accepts(self, method: str, path: str, body: object) -> bool:
        status, text = self.node.request(method, path, body)
        assert status in (200, 201, 409, 429, 503, 504), text
        return bool(status < 300)


def kafka_request(key: int, version: int, head: bytes, partition: bytes) -> bytes:
    """Encodes a request for partition 0 of the topic `data`."""
    topics = struct.pack(">ih4sii", 1, 4, b"data", 1, 0) + partition
    body = struct.pack(">hhih", key, version, 1, 0) + head + topics
    return struct.pack(">i", len(body)) + body


def kafka_length(length: int) -> bytes:
    return raw_grpc.varint(2 * length)


def crc32c(data: bytes) -> int:
    table = list(range(256))
    for _ in range(8):
        table = [entry >> 1 ^ (entry & 1) * 0x82F63B78 for entry in table]
    checksum = 0xFFFFFFFF
    for byte in data:
        checksum = table[checksum & 255 ^ byte] ^ checksum >> 8
    return checksum ^ 0xFFFFFFFF


def kafka_batch(value: bytes) -> bytes:
    """Encodes a batch of one record without a key."""
    record = b"\0\0\0\1" + kafka_length(len(value)) + value + b"\0"
    now = int(time.time() * 1_000)
    checked = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1)
    checked += kafka_length(len(record)) + record
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def uploads(run: Run) -> None:
    head = f"POST /publish HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {8 * MIB + 1}\r\n\r\n"
    request = head.encode() + bytes(8 * MIB)
    for _ in range(run.offered_bytes // len(request)):
        client = socket.create_connection(("127.0.0.1", run.node.http_port))
        with contextlib.suppress(ConnectionError):
            run.sockets.enter_context(client).sendall(request)


def http_publishes(run: Run) -> None:
    payload = os.urandom(MIB)
    run.write_concurrently(lambda _: run.publish("data", payload))


def kafka_publishes(run: Run) -> None:
    batch = kafka_batch(os.urandom(MIB - 100))
    head = struct.pack(">hhi", -1, -1, 30_000)
    request = kafka_request(KAFKA_PRODUCE, 3, head, struct.pack(">i", len(batch)) + batch)

    def write(_: int) -> bool:
        with socket.create_connection(("127.0.0.1", run.node.port), 60) as client:
            try:
                client.sendall(request)
                error_code = client.recv(1_024)[26:28]
            except ConnectionError:
                return False
        return error_code == b"\0\0"

    run.write_concurrently(write)


def grpc_publishes(run: Run) -> None:
    message = raw_grpc.field(1, b"data") + raw_grpc.field(2, os.urandom(MIB))
    request = raw_grpc.field(1, message)

    def write(_: int) -> bool:
        return raw_grpc.call(run.grpc_port, "PublisherService/Publish", request)

    assert write(0), "the idle node rejected a gRPC publish"
    run.acknowledged["data"] += 1
    run.write_concurrently(write)


def http_fetches(run: Run) -> None:
    for number in run.store_large_messages():
        run.stall_get(f"/topics/data/messages?offset={number % LARGE_COUNT}")


def kafka_fetches(run: Run) -> None:
    head = struct.pack(">iiiib", -1, 500, 1, 50 * MIB, 0)
    for number in run.store_large_messages():
        partition = struct.pack(">qi", number % LARGE_COUNT, LARGE_BYTES)
        run.stall(run.node.port, kafka_request(KAFKA_FETCH, 4, head, partition))


def grpc_fetches(run: Run) -> None:
    method = "ConsumerService/Fetch"
    for number in run.store_large_messages():
        # The message at offset 0 is small, and would be alone in its response.
        request = raw_grpc.field(1, b"data") + raw_grpc.field(3, 1 + number % LARGE_COUNT)
        if number == 0:
            assert raw_grpc.call(run.grpc_port, method, request), "the idle node rejected a fetch"
        run.stall(run.grpc_port, raw_grpc.small_call(method, request, raw_grpc.END_STREAM))


def subscribe_readers(run: Run) -> range:
    readers = run.store_large_messages()
    for number in readers:
        body = {"id": f"s{number}", "topics": ["data"], "from": number % LARGE_COUNT}
        run.node.call("POST", "/subscribe", body)
    return readers


def stall_subscribers(run: Run, route: str) -> None:
    for number in subscribe_readers(run):
        run.stall_get(f"/subscriptions/s{number}/{route}")


def pulls(run: Run) -> None:
    stall_subscribers(run, "messages?wait=5s")


def streams(run: Run) -> None:
    stall_subscribers(run, "stream")


def grpc_streams(run: Run) -> None:
    for number in subscribe_readers(run):
        request = raw_grpc.field(1, f"s{number}".encode()) + raw_grpc.field(2, LARGE_COUNT)
        run.stall(run.grpc_port, raw_grpc.small_call("ConsumerService/Subscribe", request, 0))


def mqtt_subscribers(run: Run) -> None:
    """Sends 8 MiB to each of many subscribers that do not read."""
    names = [f"d{number}" for number in range(run.offered_bytes // (8 * MIB))]
    clients = [Client(run.mqtt_port, name) for name in names]
    for client in clients:
        run.sockets.enter_context(client.socket)
        client.subscribe(client.name)
    await_each(clients, SUBACK)
    publisher = Client(run.mqtt_port, "publisher")
    payload = os.urandom(MIB // 2)
    with publisher.socket:
        for name in names:
            publisher.publish([name] * 16, payload)
            await_each([publisher], PUBACK, publisher.sent)
    run.acknowledged["mqtt"] += publisher.sent


def mqtt_sessions(run: Run) -> None:
    """Opens persistent sessions with 100 long filters each, until the node takes no more."""
    try:
        for number in range(run.offered_bytes // 100_000):
            client = Client(run.mqtt_port, f"d{number}", is_persistent=True)
            run.sockets.enter_context(client.socket).settimeout(HOLD_SECONDS)
            for level in range(100):
                client.subscribe(f"{number}/{level:0900}")
            while client.counts[CONNACK] + client.counts[SUBACK] <= 100:
                client.read()
    except (TimeoutError, ConnectionError, AssertionError):
        if run.memory()["pressure"] == "normal":
            raise


def partitions(run: Run) -> None:
    body = {"partitions": 256}
    run.add_state(256 * 10_000, lambda number: run.accepts("PUT", f"/topics/t{number}", body))


def groups(run: Run) -> None:
    run.node.create_topic("wide", 512)

    def add(number: int) -> bool:
        return run.accepts("POST", "/subscribe", {"group": f"g{number}", "topics": ["wide"]})

    run.add_state(MIB, add)


def jobs(run: Run) -> None:
    """Starts jobs that each keep 32 MiB of state."""
    for key in range(256):
        row = json.dumps({"k": key, "v": os.urandom(32 << 10).hex()})
        run.acknowledged["data"] += run.publish("data", row.encode())

    def add(number: int) -> bool:
        sql = f"CREATE TABLE j{number} AS SELECT k, MAX(v) AS v FROM data GROUP BY k"
        return run.accepts("POST", "/sql", {"sql": sql})

    run.add_state(32 * MIB, add)


LOADS = [
    uploads,
    http_publishes,
    kafka_publishes,
    grpc_publishes,
    http_fetches,
    kafka_fetches,
    grpc_fetches,
    pulls,
    streams,
    grpc_streams,
    mqtt_subscribers,
    mqtt_sessions,
    partitions,
    groups,
    jobs,
]
