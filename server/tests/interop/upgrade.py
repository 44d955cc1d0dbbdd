#!/usr/bin/env python3
"""Upgrades a cluster node by node from released binaries, while a client publishes and consumes.

Usage: upgrade.py RELEASED_BINARIES CURRENT_BINARIES
"""

import contextlib
import http.client
import itertools
import re
import sys
import threading
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "fixtures"))
from generate import NODES, PORTS, running, wait_for
from nodes import Node, reserve_port

# The directory format of the current binaries, without Kafka clients.
FORMAT = 5
# The format after a ROTATION and a pack, which no release before a9504302 supports.
NEWEST_FORMAT = 8
# The format after an election in the upgraded cluster, which balancing may cause at any time.
NEW_LEADER_FORMAT = 10
# From this level on, the release itself writes that format.
NEW_LEADER_LEVEL = 10
ROTATION_LEVEL = 7
ROTATION = ("POST", "/auth/tokens/app/rotate", {})
# The format of release 0f7b3ea, which lacks NEW_FEATURES. Later releases have them, and FORMAT.
FIRST_FORMAT = 1
# Only fixtures need fixed ports.
PORTS.update({name: reserve_port() for name in NODES})
SEEDS = ["--seeds", ",".join(f"127.0.0.1:{PORTS[name]}" for name in NODES)]
NEW_FEATURES = [
    ("PATCH", "/topics/prices", {"compaction": True}),
    ("POST", "/subscribe", {"topics": ["orders"], "group": "billing", "from": "earliest"}),
    ("POST", "/topics/prices/partitions/0/append", {"messages": [{"key": "k", "payload": None}]}),
    ("POST", "/topics/orders/partitions/0/split", None),
    ("POST", "/subscriptions/audit/seek", {"to": "earliest"}),
]


def status(cluster, node, method, path, body):
    return cluster.nodes[node].request(method, path, body)[0]


def directory_format(cluster, node):
    return int(re.search(r"format\D+(\d+)", (cluster.folder / node / "identity").read_text())[1])


def assert_downgrade_is_rejected(cluster, node, released):
    """The release must reject the directory of a stopped, upgraded node, and change nothing."""

    def content():
        paths = (cluster.folder / node).rglob("*")
        return {path: path.read_bytes() for path in paths if path.is_file()}

    before = content()
    old = Node(cluster.folder, SEEDS, node, kafka=False, binaries=released, peer_port=PORTS[node])
    old.log.unlink()
    old.start()
    try:
        refusal = f"format {directory_format(cluster, node)}"
        assert old.process.wait(60) == 1 and refusal in old.log_tail(), old.log_tail()
    finally:
        old.kill()
    assert content() == before, "the release changed the directory"


def exchange_messages(cluster, numbers):
    """Publishes through every running node, and receives all of it through each in turn."""
    sent = []
    for node in cluster.running:
        for number in itertools.islice(numbers, 20):
            message = {"id": str(number), "key": f"key-{number % 7}", "payload": "x" * 500}
            for topic in ["orders", "prices"]:
                cluster.call("POST", "/publish", {"topic": topic, **message}, node)
            sent.append(message["id"])
    missing = set(sent)
    nodes = itertools.cycle(cluster.running)

    def receive():
        page = cluster.call("GET", "/subscriptions/audit/messages?wait=1s", node=next(nodes))
        cluster.respond("audit", "ack", page["messages"])
        missing.difference_update(message["id"] for message in page["messages"])
        return not missing

    wait_for("every message", receive)
    return sent


class Load:
    """Publishes without a pause, and repeats each batch until a node has acknowledged it."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.acknowledged = []
        self.is_running = True
        cluster.create_topic("load", {"partitions": 4})
        self.thread = threading.Thread(target=self.publish, daemon=True)
        self.thread.start()

    def publish(self):
        for node in itertools.cycle(NODES):
            # Larger batches would be packed, which raises the directory format.
            ids = [str(len(self.acknowledged) + number) for number in range(7)]
            batch = [{"topic": "load", "id": one, "payload": one} for one in ids]
            with contextlib.suppress(OSError, http.client.HTTPException):
                if status(self.cluster, node, "POST", "/publish/batch", batch) == 200:
                    self.acknowledged += ids
                    if not self.is_running:
                        return

    def verify(self):
        self.is_running = False
        self.thread.join(60)
        partitions = self.cluster.get("/topics/load")["partitions"]
        stored = [one["id"] for part in partitions for one in self.cluster.read("load", part)]
        assert stored and sorted(stored, key=int) == self.acknowledged
        print(f"all {len(stored)} messages of the load were stored once")


def main():
    released, current = (Path(argument).resolve() for argument in sys.argv[1:])
    numbers = itertools.count()
    sent = []
    with running(released) as cluster:

        def restart(node, binaries=current):
            cluster.stop(node)
            if directory_format(cluster, node) > max(old_formats):
                assert_downgrade_is_rejected(cluster, node, released)
            sent.extend(exchange_messages(cluster, numbers))
            cluster.binaries = binaries
            # The cluster gets a token, with which the current version stays open only if told to.
            cluster.start([node], [*SEEDS, "--no-authentication"] if binaries == current else SEEDS)
            cluster.settle()
            sent.extend(exchange_messages(cluster, numbers))

        cluster.start(NODES, SEEDS)
        wait_for("three nodes", lambda: len(cluster.get("/cluster/status")["nodes"]) == 3)
        cluster.create_topic("orders", {"partitions": 4})
        cluster.create_topic("prices", {})
        cluster.subscribe("audit", {"topics": ["orders"], "ack_wait": "5s"})
        cluster.call("POST", "/subscribe", {"id": "idle", "topics": ["prices"]})
        load = Load(cluster)
        cluster.settle()

        is_first_release = directory_format(cluster, NODES[0]) == FIRST_FORMAT
        # The releases before a9504302 do not report their level, which is at most 6.
        old_level = cluster.get("/status").get("feature_level", 6)
        mixed_formats = {FORMAT, NEW_LEADER_FORMAT} if old_level >= NEW_LEADER_LEVEL else {FORMAT}
        old_formats = {FIRST_FORMAT} if is_first_release else mixed_formats
        for upgraded, node in enumerate(NODES[:2], 1):
            restart(node)
            if is_first_release:
                for request in NEW_FEATURES:
                    assert status(cluster, node, *request) == 409, f"{request} beside the release"
            formats = [directory_format(cluster, name) for name in NODES]
            assert set(formats[:upgraded]) <= mixed_formats, formats
            assert set(formats[upgraded:]) <= old_formats, formats
        if not is_first_release:
            cluster.call("POST", "/auth/tokens", {"name": "app"})
            # A rotation that succeeds would raise the format, so it waits until the end.
            if old_level < ROTATION_LEVEL:
                assert status(cluster, NODES[0], *ROTATION) == 409, "a rotation beside the release"
            # A node can go back while its format is unchanged.
            restart(NODES[0], released)
        restart(NODES[0])
        restart(NODES[2])
        load.verify()

        for request in NEW_FEATURES:
            wait_for(str(request), lambda r=request: status(cluster, NODES[0], *r) == 200)
        assert all(directory_format(cluster, name) in (FORMAT, NEW_LEADER_FORMAT) for name in NODES)
        if not is_first_release:
            wait_for("a rotation", lambda: status(cluster, NODES[0], *ROTATION) == 200)
            assert directory_format(cluster, NODES[0]) >= NEWEST_FORMAT - 1
            cluster.call("POST", "/publish/batch", [{"topic": "packed", "payload": "x"}] * 100)
            with_packs = (NEWEST_FORMAT, NEW_LEADER_FORMAT)
            wait_for("a pack", lambda: directory_format(cluster, NODES[0]) in with_packs)
        # The releases gave this subscription an expiry of 7 days, which the upgrade lifts.
        wait_for("the migration", lambda: cluster.get("/subscriptions/idle")["expires"] is None)
        assert {message["id"] for message in cluster.pull("audit")} == set(sent)
        print(f"upgraded three nodes; all {len(sent)} messages were delivered")


main()
