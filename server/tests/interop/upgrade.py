#!/usr/bin/env python3
"""Upgrades a cluster node by node from release 0.3.0, and checks the formats and the way back.

Usage: upgrade.py RELEASED_BINARIES CURRENT_BINARIES
"""

import itertools
import re
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "fixtures"))
from generate import NODES, PORTS, running, wait_for
from nodes import Node, reserve_port

# The feature level and the highest directory format of the release.
RELEASED_LEVEL = 10
# Only fixtures need fixed ports.
PORTS.update({name: reserve_port() for name in NODES})
SEEDS = ["--seeds", ",".join(f"127.0.0.1:{PORTS[name]}" for name in NODES)]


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
        # At the next level, these get a lane and packs that the release cannot read.
        options = [{}, {}, {"priority": 9}, {"priority": 9}, {"delay": "1ms"}, {"delay": "1ms"}]
        batch = [{"topic": "prices", "payload": "x", **one} for one in options]
        status, text = cluster.nodes[node].request("POST", "/publish/batch", batch)
        assert status in (200, 207), text
    missing = set(sent)
    nodes = itertools.cycle(cluster.running)

    def receive():
        page = cluster.call("GET", "/subscriptions/audit/messages?wait=1s", node=next(nodes))
        cluster.respond("audit", "ack", page["messages"])
        missing.difference_update(message["id"] for message in page["messages"])
        return not missing

    wait_for("every message", receive)
    return sent


def redrive_to_one_consumer(cluster):
    """Stores a record that the release does not know: the recipient of a redriven copy."""
    cluster.create_topic("failed", {})
    cluster.create_topic("mail", {"dead_letter_topic": "failed"})
    cluster.subscribe("mailer", {"topics": ["mail"]})
    cluster.publish("mail", payload="x")
    message = cluster.get("/subscriptions/mailer/messages?wait=30s")["messages"][0]
    nack = {"tokens": [message["ack_token"]], "dead_letter": True}
    cluster.call("POST", "/subscriptions/mailer/nack", nack)
    wait_for("a redrive", lambda: cluster.call("POST", "/topics/failed/redrive", {})["redriven"])


def main():
    released, current = (Path(argument).resolve() for argument in sys.argv[1:])
    numbers = itertools.count()
    sent = []
    with running(released) as cluster:

        def restart(node, binaries=current):
            cluster.stop(node)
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
        cluster.settle()

        for node in NODES[:2]:
            restart(node)
        cluster.call("POST", "/auth/tokens", {"name": "app"})
        assert cluster.get("/status")["feature_level"] == RELEASED_LEVEL
        assert all(directory_format(cluster, name) <= RELEASED_LEVEL for name in NODES)
        # A node can go back until the last one is upgraded.
        restart(NODES[0], released)
        restart(NODES[0])
        restart(NODES[2])

        wait_for("the next level", lambda: cluster.get("/status")["feature_level"] > RELEASED_LEVEL)
        redrive_to_one_consumer(cluster)
        wait_for("the next format", lambda: directory_format(cluster, NODES[0]) > RELEASED_LEVEL)
        cluster.stop(NODES[0])
        assert_downgrade_is_rejected(cluster, NODES[0], released)
        cluster.start([NODES[0]], [*SEEDS, "--no-authentication"])
        cluster.settle()
        # The release gave this subscription an expiry of 7 days, which the upgrade lifts.
        wait_for("the migration", lambda: cluster.get("/subscriptions/idle")["expires"] is None)
        cluster.call("POST", "/subscriptions/audit/seek", {"to": "earliest"})
        assert {message["id"] for message in cluster.pull("audit")} == set(sent)
        print(f"upgraded three nodes; all {len(sent)} messages were delivered")


main()
