"""Each SDK produces and consumes on three nodes while a partition leader is killed."""

import pytest
from drivers import Driver, driver_command, stored_messages
from nodes import Node, running_cluster, wait_for

pytestmark = pytest.mark.long

TOPIC = "orders"
GROUP = "billing"
PARTITIONS = 3
KEYS = 16
COUNT = 1500
RATE = 300
CONSUMED_BEFORE_KILL = 50


@pytest.fixture
def cluster(language, tmp_path):
    driver_command(language)
    nodes = [Node(tmp_path, name=f"node-{number}") for number in (1, 2, 3)]
    with running_cluster(nodes):
        yield nodes


def is_in_sync(node):
    partitions = node.partitions(TOPIC)
    return all(p["serving"] and len(p["in_sync"]) == 3 for p in partitions)


def has_member(node):
    is_created = node.request("GET", f"/consumer-groups/{GROUP}")[0] == 200
    return is_created and node.get(f"/consumer-groups/{GROUP}")["members"]


def position(message):
    return message["partition"], message["offset"]


def assert_complete_and_in_key_order(messages):
    for key in range(KEYS):
        numbers = [int(m["payload"]) for m in messages if m["key"] == f"k{key}"]
        assert numbers == list(range(key, COUNT, KEYS)), f"key k{key}"
    assert len(messages) == COUNT


def test_killed_leader_loses_doubles_and_reorders_nothing(language, cluster):
    Driver(language, cluster, TOPIC).run("admin", partitions=PARTITIONS)
    wait_for("the topic", lambda: TOPIC in cluster[0].topics())
    wait_for("full ISRs", lambda: is_in_sync(cluster[0]), 60)
    assert len(cluster[0].partitions(TOPIC)) == PARTITIONS
    assert f"{TOPIC}.temporary" not in cluster[0].topics()

    # The victim comes first in the list, so the clients lose their connections too.
    leader = cluster[0].partitions(TOPIC)[0]["leader"]
    victim, survivor, _ = nodes = sorted(cluster, key=lambda node: node.name != leader)
    driver = Driver(language, nodes, TOPIC)
    with driver.start("consume", group=GROUP, count=COUNT, ack_wait=5) as consumer:
        consumer.wait_until("the join", lambda: has_member(survivor))
        with driver.start("produce", count=COUNT, keys=KEYS, rate=RATE) as producer:
            producer.wait_until("receipts", lambda: len(producer.lines()) >= CONSUMED_BEFORE_KILL)
            # Otherwise the producer could finish while the test waits for a slow consumer.
            with producer.paused():
                consumer.wait_until(
                    "messages", lambda: len(consumer.lines()) >= CONSUMED_BEFORE_KILL
                )
            victim.kill()
            assert len(producer.lines()) < COUNT, "the producer finished before the kill"
            results = producer.finish()
        deliveries = consumer.finish()

    assert [result for result in results if "error" in result] == []
    stored = stored_messages(survivor, TOPIC)
    assert_complete_and_in_key_order(stored)
    assert sorted((r["index"], r["id"], position(r)) for r in results) == sorted(
        (int(m["payload"]), m["id"], position(m)) for m in stored
    )

    # Delivery is at least once, so only the first delivery of each message has to be in order.
    first_deliveries = {}
    contents = {position(m): (m["key"], m["payload"]) for m in stored}
    for delivery in deliveries:
        assert (delivery["key"], delivery["payload"]) == contents[position(delivery)]
        first_deliveries.setdefault(position(delivery), delivery)
    assert_complete_and_in_key_order(list(first_deliveries.values()))
