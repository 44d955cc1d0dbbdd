"""Redrives of a subscription's dead letters into a compacted topic."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
from connector_calls import append, read
from nodes import Node, wait_for

KEYS = [str(number) for number in range(90)]


def reject_all(node, count):
    leased = node.get("/subscriptions/s/messages?max=100&wait=10s")["messages"]
    tokens = [message["ack_token"] for message in leased]
    node.call("POST", "/subscriptions/s/nack", {"tokens": tokens, "dead_letter": True})
    wait_for("the topic", lambda: node.request("GET", "/topics/_dead.t")[0] == 200)
    read(node, "_dead.t", count)


def redrive(node, offsets=None):
    body = {"partition": 0, "offsets": list(offsets)} if offsets else {}
    return node.call("POST", "/topics/_dead.t/redrive", body)


def kept(count, redriven=0):
    return {"redriven": redriven, "left": count, "skipped": count, "unverified": count}


@pytest.mark.parametrize("change", ["none", "grown", "purged", "created again"])
def test_redrive_keeps_a_letter_that_may_be_outdated(tmp_path, change):
    def publish(payload: str, count: int = 8) -> None:
        for key in KEYS[:count]:
            node.call("POST", "/publish", {"topic": "t", "key": key, "payload": payload})

    with Node(tmp_path, []) as node:
        config = {"partitions": 1, "compaction": True, "routing": "modulo"}
        node.call("PUT", "/topics/t", config)
        node.call("POST", "/subscribe", {"id": "s", "topics": ["t"]})
        publish("old")
        reject_all(node, 8)
        expected = kept(8)
        if change == "none":
            expected = {"redriven": 8, "left": 0}
        elif change == "grown":
            admin = AdminClient({"bootstrap.servers": node.address})
            admin.create_partitions([NewPartitions("t", 2)])["t"].result()
            publish("new", 5)
            stayed = len(read(node, "t", 8)) - 8
            assert 0 < stayed < 5
            # The barrier shows the new values of moved keys, but a Kafka producer could pass it.
            expected = kept(3, redriven=5) | {"outdated": 5}
        elif change == "purged":
            publish("new")
            node.call("DELETE", "/topics/t/messages")
        else:
            node.request("DELETE", "/topics/t")
            node.call("PUT", "/topics/t", config)
            publish("new")
        assert redrive(node, range(8) if change == "grown" else None) == expected
        assert len(read(node, "_dead.t", 0)) == expected["left"]


@pytest.mark.parametrize("ttl", [None, "1h"])
def test_redrive_does_not_restore_a_key_whose_tombstone_is_gone(tmp_path, ttl):
    def keys():
        return {message["key"] for message in read(node, "t", 1)}

    def is_forgotten():
        append(node, "t", [("other", "x")])
        # Compaction waits for the subscription.
        leased = node.get("/subscriptions/s/messages?max=100&wait=10s")["messages"]
        node.call("POST", "/subscriptions/s/ack", {"tokens": [one["ack_token"] for one in leased]})
        node.call("POST", "/store/compact", {})
        return "deleted" not in keys()

    with Node(tmp_path, []) as node:
        admin = AdminClient({"bootstrap.servers": node.address})
        config = {"cleanup.policy": "compact", "delete.retention.ms": "1"}
        admin.create_topics([NewTopic("t", 1, config=config)])["t"].result()
        node.call("PATCH", "/topics/t", {"ttl": ttl})
        node.call("POST", "/subscribe", {"id": "s", "topics": ["t"]})
        for count, key in enumerate(["deleted", "kept"], 1):
            append(node, "t", [(key, "old")])
            reject_all(node, count)
        append(node, "t", [("deleted", None)])
        wait_for("the removal of the tombstone", is_forgotten, 60)
        assert redrive(node) == kept(1) | {"left": 2}
        assert [letter["offset"] for letter in read(node, "_dead.t", 2)] == [0, 1]
        assert redrive(node, [1]) == {"redriven": 1, "left": 1}
        assert redrive(node) == kept(1)
        assert [letter["key"] for letter in read(node, "_dead.t", 1)] == ["deleted"]
        assert keys() == {"kept", "other"}


@pytest.mark.parametrize("form", ["published", "appended"])
def test_redrive_replaces_no_message_that_came_before_or_during_it(tmp_path, form):
    def write(keys, payload):
        for key in keys:
            if form == "appended":
                append(node, "t", [(key, payload)])
            else:
                node.call("POST", "/publish", {"topic": "t", "key": key, "payload": payload})

    with Node(tmp_path, []) as node, ThreadPoolExecutor() as pool:
        node.call("PUT", "/topics/t", {"partitions": 1, "compaction": True})
        node.call("POST", "/subscribe", {"id": "s", "topics": ["t"]})
        write(KEYS, "old")
        reject_all(node, len(KEYS))
        write(KEYS[:10], "new")
        racing = pool.submit(write, KEYS[:19:-1], "new")
        result = node.call("POST", "/topics/_dead.t/redrive", {"max": 100})
        racing.result()
        assert (result["redriven"], result["left"]) == (len(KEYS), 0)
        assert result["outdated"] >= 10
        newest = {message["key"]: message for message in read(node, "t", len(KEYS))}
        assert [key for key in KEYS if newest[key]["payload"] == "old"] == KEYS[10:20]
        for key in KEYS[10:20]:
            assert newest[key]["headers"]["Sprawl-Redriven-From"] == f"t/0/{key}"
            assert "Sprawl-Redriven-Into" not in newest[key]["headers"]
