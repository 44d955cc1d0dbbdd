"""Measures a failover with many partitions. See docs/reference/benchmarks-scale.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/scale.py [PARTITIONS]
"""

import json
import re
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))

from nodes import Node, running_cluster

Message = dict[str, str]

TOPIC_PARTITIONS = 100
BATCH_MESSAGES = 5_000
WAIT_SECONDS = 180
WRITABLE_SECONDS_MAX = 5
LEADERSHIPS_SECONDS_MAX = 30
SERVING = "sprawl_partitions_serving"


def poll(what: str, condition: Callable[[], bool]) -> None:
    """Asks less often than `wait_for`, because the metrics of a large node are costly."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.25)


def download(node: Node, path: str, media_type: str) -> bytes:
    request = urllib.request.Request(node.url + path, headers={"Accept": media_type})
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(request, timeout=60) as response:
        return bytes(response.read())


def metric(node: Node, name: str) -> float:
    """Returns 0 if the node is too busy to report the metric."""
    try:
        text = download(node, "/metrics", "text/plain").decode()
    except urllib.error.HTTPError as error:
        if error.code != 503:
            raise
        return 0
    return sum(map(float, re.findall(rf"^{name} (\S+)", text, re.MULTILINE)))


def serving(nodes: list[Node]) -> float:
    return sum(metric(node, SERVING) for node in nodes)


def leaderships(asked: Node, name: str) -> int:
    """Reads the metadata. Unlike the metrics, that takes no time from the shards."""
    members = asked.get("/cluster/status")["nodes"]
    return sum(member["leads"] for member in members if member["node_id"] == name)


def publish(node: Node, messages: list[Message]) -> None:
    """Repeats each message until it is acknowledged."""
    pending: list[Message] = []

    def is_stored() -> bool:
        try:
            status, text = node.request("POST", "/publish/batch", pending)
        except OSError:
            return False
        assert status in (200, 207, 408, 429, 503, 504), text
        if status == 207:
            results = zip(pending, json.loads(text), strict=True)
            pending[:] = [message for message, result in results if result["stored"] != "yes"]
        return bool(status == 200)

    for first in range(0, len(messages), BATCH_MESSAGES):
        pending[:] = messages[first : first + BATCH_MESSAGES]
        poll("a batch to be stored", is_stored)


def create_partitions(nodes: list[Node], count: int) -> list[Message]:
    """Returns one message for each new partition."""
    node = nodes[0]
    topics = [f"t{number}" for number in range(count // TOPIC_PARTITIONS)]
    for topic in topics:
        node.call("PUT", f"/topics/{topic}", {"partitions": TOPIC_PARTITIONS, "replication": 3})
    poll("all leaders", lambda: serving(nodes) >= count)
    probes = [{"topic": topics[0], "key": str(key), "payload": "x"} for key in range(2_000)]
    results = node.call("POST", "/publish/batch", probes)
    keys = {result["partition"]: str(key) for key, result in enumerate(results)}
    assert len(keys) == TOPIC_PARTITIONS
    return [
        {"topic": topic, "key": key, "payload": "x" * 20}
        for topic in topics
        for key in keys.values()
    ]


def failover(folder: Path, count: int = 50_000) -> bool:
    with running_cluster([Node(folder, name=f"node-{n}") for n in "123"]) as nodes:
        messages = create_partitions(nodes, count)
        members = nodes[0].get("/cluster/status")["nodes"]
        name = next(member["node_id"] for member in members if member["role"] == "voter")
        victim = next(node for node in nodes if node.name == name)
        survivors = [node for node in nodes if node is not victim]
        began = time.monotonic()
        publish(survivors[0], messages)
        print(f"a write to every partition takes {time.monotonic() - began:.1f} s", flush=True)
        led = serving([victim])
        assert led > 0

        began = time.monotonic()
        victim.kill()
        publish(survivors[0], messages[:: TOPIC_PARTITIONS + 1])
        writable = time.monotonic() - began
        print(f"writable {writable:.1f} s after kill -9", flush=True)
        publish(survivors[0], messages)
        print(f"every partition written after {time.monotonic() - began:.1f} s", flush=True)

        began = time.monotonic()
        victim.start()
        victim.wait_until_ready()
        print(f"ready {time.monotonic() - began:.1f} s after the restart", flush=True)
        poll("the leaderships", lambda: leaderships(survivors[0], name) >= 0.95 * led)
        poll("the new leader", lambda: serving([victim]) >= 0.95 * led)
        back = time.monotonic() - began
        print(f"95 % of {led:,.0f} leaderships back after {back:.1f} s")
    return writable <= WRITABLE_SECONDS_MAX and back <= LEADERSHIPS_SECONDS_MAX


def main(*counts: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        is_met = failover(Path(folder), *map(int, counts))
    sys.exit(0 if is_met else "the target was missed")


if __name__ == "__main__":
    main(*sys.argv[1:])
