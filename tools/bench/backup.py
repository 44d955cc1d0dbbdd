"""Measures backups of three nodes into MinIO. See docs/reference/benchmarks-scale.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/backup.py [MEGABYTES]

It needs `minio` on the PATH, and the package `confluent-kafka`.
"""

import contextlib
import os
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))

from confluent_kafka import Producer  # type: ignore[import-not-found]
from drill import Minio
from nodes import Node, running_cluster, wait_for

MESSAGE_BYTES = 64 << 10
PARTITIONS = 6


def fill(node: Node, megabytes: int) -> None:
    producer = Producer({"bootstrap.servers": node.address, "queue.buffering.max.kbytes": 32 << 10})
    for number in range(megabytes * 1_000_000 // MESSAGE_BYTES):
        while len(producer) >= 256:
            producer.poll(0.01)
        producer.produce("data", os.urandom(MESSAGE_BYTES), partition=number % PARTITIONS)
    assert producer.flush(120) == 0


def back_up(node: Node, name: str) -> dict[str, Any]:
    """Makes a backup while a client publishes one message after another.

    As a control, another thread syncs a file on the disk that the nodes share with MinIO.
    """
    done = threading.Event()
    waits = []
    syncs = []

    def sync() -> None:
        with tempfile.TemporaryFile(buffering=0) as file:
            while not done.wait(0.1):
                began = time.monotonic()
                file.write(b"x")
                os.fsync(file.fileno())
                syncs.append(time.monotonic() - began)

    def probe() -> None:
        while not done.wait(0.005):
            sent = time.monotonic()
            node.call("POST", "/publish", {"topic": "probe", "payload": "x"})
            waits.append(time.monotonic() - sent)

    def has_ended() -> bool:
        operation = node.get("/backup-operations")["operations"][-1]
        assert operation["status"] != "failed", operation
        return bool(operation["status"] == "complete")

    client = threading.Thread(target=probe)
    control = threading.Thread(target=sync)
    began = time.monotonic()
    client.start()
    control.start()
    try:
        node.call("POST", "/backups", {"name": name})
        wait_for("the backup", has_ended, 1_200)
    finally:
        done.set()
        client.join()
        control.join()
    backup: dict[str, Any] = node.get(f"/backups/{name}")
    waits.sort()
    print(
        f"{name}: {time.monotonic() - began:.1f} s, uploaded {backup['uploaded_bytes']:,} of "
        f"{backup['bytes']:,} bytes, pause {backup['pause_ms']} ms; {len(waits)} publishes took "
        f"{waits[len(waits) // 2] * 1e3:.0f} ms at the median, "
        f"{waits[len(waits) * 99 // 100] * 1e3:.0f} ms at p99, at most {waits[-1] * 1e3:.0f} ms; "
        f"the longest sync of the control took {max(syncs, default=0) * 1e3:.0f} ms",
        flush=True,
    )
    return backup


def measure(megabytes: int) -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        minio = Minio(stack, Path(folder) / "minio")
        minio.start()
        nodes = [Node(folder, name=f"node-{n}", variables=minio.variables()) for n in "123"]
        node = stack.enter_context(running_cluster(nodes))[0]
        node.create_topic("data", PARTITIONS)
        node.create_topic("probe")
        fill(node, megabytes)
        back_up(node, "first")
        fill(node, megabytes // 100)
        second = back_up(node, "second")
        print(f"the second backup uploaded {second['uploaded_bytes'] / second['bytes']:.2%}")


if __name__ == "__main__":
    measure(int(sys.argv[1]) if len(sys.argv) > 1 else 5_000)
