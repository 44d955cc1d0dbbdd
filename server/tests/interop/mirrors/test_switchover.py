"""What a planned switchover carries over or refuses, and its recovery."""

import json
import threading
from contextlib import closing, suppress

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)
from mirroring import create, messages, publish, url, wait_until_equal
from nodes import wait_for


def drain(node, name):
    """Acknowledges and returns all that a subscription delivers."""
    seen = []
    while pulled := node.get(f"/subscriptions/{name}/messages?max=100&wait=1s")["messages"]:
        node.call("POST", f"/subscriptions/{name}/ack", {"tokens": tokens(pulled)})
        seen += pulled
    return seen


def tokens(pulled):
    return [one["ack_token"] for one in pulled]


def is_writable(node):
    return node.request("POST", "/publish", {"topic": "orders", "payload": "x"})[0] == 200


def test_conflict_is_reported_and_refuses_the_switchover(pair):
    east, west = pair
    west.call("POST", "/subscribe", {"id": "billing", "topics": ["paid"]})
    for topic in ("paid", "orders"):
        publish(east, topic, range(10))
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    assert "'paid'" in west.get("/mirrors/dr")["error"]
    assert 'sprawl_mirror_conflicts{mirror="dr"} 1' in west.request("GET", "/metrics")[1]
    for options in ({"dry_run": True}, {}):
        status, text = west.request("POST", "/mirrors/dr/promote", options)
        assert (status, "topic 'paid'" in text) == (409, True), text
    assert west.request("DELETE", "/topics/paid")[0] in (200, 204)
    assert west.request("POST", "/mirrors/dr/promote", {"dry_run": True})[0] == 204
    assert is_writable(east)
    west.call("POST", "/mirrors/dr/promote")
    assert len(messages(west, "paid")) == 10


def test_settings_acknowledgements_and_dead_letters_are_carried_over(pair):
    east, west = pair
    only_eu = {"headers": {"region": "eu"}}
    east.call("POST", "/subscribe", {"id": "s", "topics": ["orders"], "filter": only_eu})
    create(west, [url(east)])
    wait_for("the subscription", lambda: west.request("GET", "/subscriptions/s")[0] == 200)
    east.call("PATCH", "/subscriptions/s", {"filter": None})
    publish(east, "orders", [0], delay="1d")
    publish(east, "orders", [1])
    failed = tokens(east.get("/subscriptions/s/messages?wait=9s")["messages"])
    east.call("POST", "/subscriptions/s/nack", {"tokens": failed, "dead_letter": True})
    publish(east, "orders", range(2, 50))
    assert len(drain(east, "s")) == 48
    west.call("POST", "/mirrors/dr/promote")
    publish(west, "orders", [50])
    assert [one["payload"] for one in drain(west, "s")] == ["50"]
    assert [one["payload"] for one in messages(west, "_dead.orders")] == ["1"]


@pytest.mark.parametrize("first_use", ["created before the mirror", "pulled from its copy"])
def test_local_subscription_is_left_alone_until_it_is_deleted(pair, first_use: str) -> None:
    def pending(name: str) -> int | None:
        status, text = west.request("GET", f"/subscriptions/{name}")
        return json.loads(text)["pending"] if status == 200 else None

    east, west = pair
    east.create_topic("prices.eu")
    for name in ("cache", "standby"):
        east.call("POST", "/subscribe", {"id": name, "topics": ["prices.*"]})
    if first_use == "created before the mirror":
        west.call("POST", "/subscribe", {"id": "cache", "topics": ["prices.*"]})
    create(west, [url(east)])
    if first_use == "pulled from its copy":
        wait_for("the subscription", lambda: pending("cache") == 0)
        assert drain(west, "cache") == []
    publish(east, "prices.eu", range(20))
    wait_until_equal(east, west, "prices.eu")
    for name in ("cache", "standby"):
        assert len(drain(east, name)) == 20
    wait_for("the acknowledgements", lambda: pending("standby") == 0)
    assert pending("cache") == 20

    status, text = west.request("POST", "/mirrors/dr/promote", {"dry_run": True})
    assert (status, "'cache' is used here" in text) == (409, True), text
    west.request("DELETE", "/subscriptions/cache")
    wait_for("a new copy", lambda: pending("cache") == 0)
    west.call("POST", "/mirrors/dr/promote")


def test_local_kafka_group_keeps_its_offset(pair) -> None:
    def commit(node, group: str, offset: int) -> None:
        with closing(Consumer({"bootstrap.servers": node.address, "group.id": group})) as client:
            client.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)

    def committed(group: str) -> list[int]:
        status, text = west.request("GET", f"/offsets?group_id={group}")
        return [one["offset"] for one in json.loads(text)["offsets"]] if status == 200 else []

    east, west = pair
    east.create_topic("orders")
    publish(east, "orders", range(5))
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    commit(west, "cache", 1)
    for offset in (4, 5):
        for group in ("cache", "standby"):
            commit(east, group, offset)
        wait_for("the offset", lambda offset=offset: committed("standby") == [offset])
    assert committed("cache") == [1]


def test_keys_stay_in_order_across_a_split(pair):
    east, west = pair
    east.create_topic("orders", 1)
    east.call("POST", "/subscribe", {"id": "s", "topics": ["orders"]})
    publish(east, "orders", range(700))
    east.call("PATCH", "/topics/orders", {"partitions": 2})
    later = iter(range(700, 10**6, 7))

    def has_moved():
        first = next(later)
        publish(east, "orders", range(first, first + 7))
        return any(one["partition"] == 1 for one in messages(east, "orders"))

    wait_for("a moved key", has_moved)
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    west.call("POST", "/mirrors/dr/promote")
    seen = [int(one["payload"]) for one in drain(west, "s")]
    assert len(seen) == len(messages(east, "orders"))
    assert sorted(seen, key=lambda n: n % 7) == sorted(seen, key=lambda n: (n % 7, n))


def test_interrupted_switchover_rolls_back_by_itself(pair):
    east, west = pair
    east.call("POST", "/publish/batch", [{"topic": "orders", "payload": "x" * 100_000}] * 20)
    create(west, [url(east)], rate_limit="10KiB", compression="none")
    wait_for("the topic", lambda: "orders" in west.topics())

    def promote():
        with suppress(OSError):
            west.request("POST", "/mirrors/dr/promote", {"timeout": "5s"})

    request = threading.Thread(target=promote)
    request.start()
    wait_for("a read-only source", lambda: not is_writable(east))
    west.kill()
    request.join()
    west.start()
    west.wait_until_ready()
    wait_for("a writable source", lambda: is_writable(east), 60)
    assert not is_writable(west)
    assert west.get("/mirrors/dr")["switchover_error"]


def test_kafka_commit_keeps_its_metadata(pair):
    def consumer(node):
        return Consumer({"bootstrap.servers": node.address, "group.id": "streams"})

    east, west = pair
    east.create_topic("orders")
    publish(east, "orders", range(5))
    with closing(consumer(east)) as old:
        old.commit(offsets=[TopicPartition("orders", 0, 3, "a time")], asynchronous=False)
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    west.call("POST", "/mirrors/dr/promote")
    with closing(consumer(west)) as new:
        [found] = new.committed([TopicPartition("orders", 0)], timeout=30)
    assert (found.offset, found.metadata) == (3, "a time")


def test_share_group_keeps_its_configs(pair):
    east, west = pair
    old, new = (AdminClient({"bootstrap.servers": node.address}) for node in pair)
    name = "share.auto.offset.reset"
    operation = AlterConfigOpType.SET
    entry = ConfigEntry(name, "earliest", incremental_operation=operation)
    group = ConfigResource(ResourceType.GROUP, "workers", incremental_configs=[entry])
    old.incremental_alter_configs([group])[group].result(30)
    publish(east, "orders", range(5))
    # A share group keeps its positions in a subscription of this name.
    east.call("POST", "/subscribe", {"id": "workers.share.orders", "topics": ["orders"]})
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    west.call("POST", "/mirrors/dr/promote")
    assert new.describe_configs([group])[group].result(30)[name].value == "earliest"
