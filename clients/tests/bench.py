"""Compares each SDK's producer with raw batched HTTP on the same node. Run by .ci/clients bench."""

import contextlib
import http.client
import os
import struct
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from drivers import LANGUAGES, Driver, driver_command
from nodes import Node

SECONDS = int(os.environ.get("CLIENT_BENCH_SECONDS", "10"))
TOPIC = "bench"
CONNECTIONS = 4
BATCH_MESSAGES = 1000
PAYLOAD_BYTES = 1024
MEDIA_TYPE = "application/vnd.sprawl.batch"
# Retention keeps the run from filling the disk.
TOPIC_SETTINGS = {"partitions": 4, "retention_bytes": "64MiB"}


def publish_raw(node, deadline):
    """Sends one prepared batch repeatedly, and returns the number of stored messages."""
    payload = struct.pack("<I", PAYLOAD_BYTES) + os.urandom(PAYLOAD_BYTES)
    body = struct.pack("<BBIHI", 1, 1, BATCH_MESSAGES, 1, len(TOPIC)) + TOPIC.encode() + payload
    body += (b"\0\0" + payload) * (BATCH_MESSAGES - 1)
    headers = {"Content-Type": MEDIA_TYPE, "Accept": MEDIA_TYPE}
    stored = 0
    connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=60)
    with contextlib.closing(connection):
        while time.monotonic() < deadline:
            connection.request("POST", "/publish/batch", body, headers)
            response = connection.getresponse()
            response.read()
            assert response.status == 200, f"raw publish: status {response.status}"
            stored += BATCH_MESSAGES
    return stored


def raw_rate(node):
    began = time.monotonic()
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        counts = [threads.submit(publish_raw, node, began + SECONDS) for _ in range(CONNECTIONS)]
    return sum(count.result() for count in counts) / (time.monotonic() - began)


def main():
    for language in LANGUAGES:
        driver_command(language)
    print(f"{'SDK':8}{'msg/s':>10}{'raw msg/s':>12}{'share':>8}")
    for language in LANGUAGES:
        with tempfile.TemporaryDirectory() as folder, Node(folder) as node:
            node.call("PUT", f"/topics/{TOPIC}", TOPIC_SETTINGS)
            node.call("POST", "/publish", {"topic": TOPIC, "payload": ""})
            raw = raw_rate(node)
            (result,) = Driver(language, [node], TOPIC).run("bench", seconds=SECONDS)
        rate = result["messages"] / result["seconds"]
        print(f"{language:8}{rate:10,.0f}{raw:12,.0f}{rate / raw:8.0%}", flush=True)


if __name__ == "__main__":
    main()
