#!/usr/bin/env python3
"""Upgrades a cluster node by node from released binaries, while a client publishes and consumes.

Usage: upgrade.py RELEASED_BINARIES CURRENT_BINARIES
"""

import http.client
import itertools
import json
import re
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).parent / "fixtures"))
from generate import NODES, PORTS, running, wait_for

# The directory format of the current binaries, without Kafka clients. The release has format 1.
FORMAT = 5
SEEDS = ["--seeds", ",".join(f"127.0.0.1:{PORTS[name]}" for name in NODES)]
NEW_FEATURES = [
    ("PATCH", "/topics/prices", {"compaction": True}),
    ("POST", "/subscribe", {"topics": ["orders"], "group": "billing", "from": "earliest"}),
    ("POST", "/topics/prices/partitions/0/append", {"messages": [{"key": "k", "payload": None}]}),
    ("POST", "/topics/orders/partitions/0/split", None),
    ("POST", "/subscriptions/audit/seek", {"to": "earliest"}),
]


def status(cluster, node, method, path, body):
    client = http.client.HTTPConnection(cluster.addresses[node], timeout=60)
    client.request(method, path, None if body is None else json.dumps(body))
    return client.getresponse().status


def directory_format(cluster, node):
    return int(re.search(r"format\D+(\d+)", (cluster.folder / node / "identity").read_text())[1])


def assert_downgrade_is_rejected(cluster, node, released):
    """The release must reject the directory of a stopped, upgraded node, and change nothing."""

    def content():
        paths = (cluster.folder / node).rglob("*")
        return {path: path.read_bytes() for path in paths if path.is_file()}

    before = content()
    command = [released / "sprawl", "--node-id", node, "--data-dir", node]
    command += ["--bind-port", str(PORTS[node]), "--http-port", "0", *SEEDS]
    result = subprocess.run(
        command, cwd=cluster.folder, env={}, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 1 and f"format {FORMAT}" in result.stderr, result
    assert content() == before, "the release changed the directory"


def exchange_messages(cluster, numbers):
    """Publishes through every running node, and receives all of it through each in turn."""
    sent = []
    for node in cluster.processes:
        for number in itertools.islice(numbers, 20):
            message = {"id": str(number), "key": f"key-{number % 7}", "payload": "x" * 500}
            for topic in ["orders", "prices"]:
                cluster.call("POST", "/publish", {"topic": topic, **message}, node)
            sent.append(message["id"])
    missing, nodes = set(sent), itertools.cycle(cluster.processes)

    def receive():
        page = cluster.call("GET", "/subscriptions/audit/messages?wait=1s", node=next(nodes))
        cluster.respond("audit", "ack", page["messages"])
        missing.difference_update(message["id"] for message in page["messages"])
        return not missing

    wait_for("every message", receive)
    return sent


def main():
    released, current = (Path(argument).resolve() for argument in sys.argv[1:])
    numbers, sent = itertools.count(), []
    with running(released) as cluster:

        def restart(node):
            cluster.stop(node)
            if directory_format(cluster, node) == FORMAT:
                assert_downgrade_is_rejected(cluster, node, released)
            sent.extend(exchange_messages(cluster, numbers))
            cluster.binaries = current
            cluster.start([node], SEEDS)
            cluster.settle()
            sent.extend(exchange_messages(cluster, numbers))

        cluster.start(NODES, SEEDS)
        wait_for("three nodes", lambda: len(cluster.get("/cluster/status")["nodes"]) == 3)
        cluster.create_topic("orders", {"partitions": 4})
        cluster.create_topic("prices", {})
        cluster.subscribe("audit", {"topics": ["orders"], "ack_wait": "5s"})
        cluster.settle()

        for node, formats in [(NODES[0], [FORMAT, 1, 1]), (NODES[1], [FORMAT, FORMAT, 1])]:
            restart(node)
            for request in NEW_FEATURES:
                assert status(cluster, node, *request) == 409, f"{request} beside a released node"
            assert [directory_format(cluster, name) for name in NODES] == formats
        # An upgraded node cannot go back, but it still restarts beside a released one.
        restart(NODES[0])
        restart(NODES[2])

        for request in NEW_FEATURES:
            wait_for(str(request), lambda r=request: status(cluster, NODES[0], *r) == 200)
        assert all(directory_format(cluster, name) == FORMAT for name in NODES)
        assert {message["id"] for message in cluster.pull("audit")} == set(sent)
        print(f"upgraded three nodes; all {len(sent)} messages were delivered")


main()
