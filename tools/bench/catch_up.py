"""Measures the bytes that a node reads for a catch-up. See docs/reference/benchmarks-scale.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/catch_up.py disk|minio

`disk` needs TMPDIR on a disk, and `minio` needs that program on the PATH.
"""

import base64
import contextlib
import os
import re
import struct
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))

from drill import Minio
from nodes import Node
from scale import download, metric, poll, publish

TOPICS = [f"t{number}" for number in range(1_000)]
TOPIC_MESSAGES = 1_200
RATIO_MAX = 2
QUIET_SECONDS = 10
# The read cache would hide reads, and the scrubber would add its own.
FLAGS = ["--memory-max-size", "1MiB", "--scrub-rate", "0"]


def payload(size: int) -> str:
    return base64.b85encode(os.urandom(size * 4 // 5)).decode()


def fill(node: Node) -> None:
    for topic in TOPICS:
        node.call("PUT", f"/topics/{topic}", {})
    for _ in range(TOPIC_MESSAGES):
        text = payload(200)
        publish(node, [{"topic": topic, "payload": text} for topic in TOPICS])


def wait_until_constant(counter: Callable[[], float]) -> None:
    def is_constant() -> bool:
        before = counter()
        time.sleep(QUIET_SECONDS)
        return counter() == before

    poll("the end of background work", is_constant)


def catch_up(node: Node, title: str, bytes_read: Callable[[], float]) -> float:
    """Returns the bytes that the node reads for each byte that it returns."""
    before = bytes_read()
    returned = 0
    for topic in TOPICS[::50]:
        offset = 0
        while offset < TOPIC_MESSAGES:
            path = f"/topics/{topic}/messages?offset={offset}&max=1000"
            page = download(node, path, "application/vnd.sprawl.batch")
            (count,) = struct.unpack_from("<I", page, 2)
            assert count > 0, f"{topic} ends at offset {offset}"
            offset += count
            returned += len(page)
    read = bytes_read() - before
    print(f"{title}: read {read:,.0f} bytes for {returned:,}: {read / returned:.2f}", flush=True)
    assert read > returned / 4, "a cache has served the reads"
    return read / returned


def cold_catch_up(node: Node, title: str) -> float:
    def bytes_read() -> float:
        counters = Path(f"/proc/{node.process.pid}/io").read_text()
        return float(re.findall(r"read_bytes: (\d+)", counters)[0])

    wait_until_constant(lambda: metric(node, "sprawl_segment_cleaned_bytes_total"))
    for path in (node.folder / node.name).rglob("*"):
        if path.is_file():
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return catch_up(node, title, bytes_read)


def from_disk(folder: Path) -> float:
    with Node(folder, FLAGS) as node:
        fill(node)
        cold_catch_up(node, "partly in the current log file")
        filler = {"topic": node.create_topic("filler"), "payload": payload(500_000)}
        for _ in range(300):
            publish(node, [filler])
        return cold_catch_up(node, "in complete log files")


def from_minio(folder: Path) -> float:
    with contextlib.ExitStack() as stack:
        minio = Minio(stack, folder / "minio")
        minio.start()
        flags = [*FLAGS, "--segment-age", "3s", "--disk-to-cloud-age", "5s"]
        node = stack.enter_context(Node(folder, flags, variables=minio.variables()))

        def bytes_read() -> float:
            return metric(node, "sprawl_object_read_bytes_total")

        fill(node)
        poll("the eviction", lambda: node.get("/store")["disk"]["message_count"] == 0)
        wait_until_constant(bytes_read)
        return catch_up(node, "in MinIO", bytes_read)


def main(case: str = "") -> None:
    cases = {"disk": from_disk, "minio": from_minio}
    if case not in cases:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder:
        ratio = cases[case](Path(folder))
    sys.exit(0 if ratio <= RATIO_MAX else "the target was missed")


if __name__ == "__main__":
    main(*sys.argv[1:])
