"""Consumer groups with confluent-kafka, and the HTTP API's view of them."""

import contextlib

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from nodes import Node, wait_for

from clients import (
    TIMEOUT,
    admin,
    consumer,
    numbered,
    producer,
    receive,
    result,
    send,
    values,
)

PARTITIONS = 4
FAST_HEARTBEATS = {"heartbeat.interval.ms": 200}


@pytest.fixture
def topic(node, name):
    return node.create_topic(name, PARTITIONS)


def spread(records):
    return [{"value": value, "partition": i % PARTITIONS} for i, value in enumerate(records)]


def owned(client):
    return {partition.partition for partition in client.assignment()}


def settle(*members):
    """Polls the members until they own equal shares of all partitions."""

    def is_balanced():
        assert [member.poll(0.02) for member in members] == [None] * len(members)
        shares = [owned(member) for member in members]
        is_even = all(len(share) == PARTITIONS // len(members) for share in shares)
        return is_even and len(set().union(*shares)) == PARTITIONS

    wait_for("a balanced assignment", is_balanced)


def subscribe(client, topic):
    """Subscribes, and returns a list that collects the revoked partitions."""
    revoked = []
    client.subscribe([topic], on_revoke=lambda _, lost: revoked.extend(p.partition for p in lost))
    return revoked


@pytest.mark.smoke
def test_group_resumes_at_its_committed_offsets(node, topic):
    for records in [numbered(40), numbered(40, first=40)]:
        send(producer(node), topic, spread(records))
        with consumer(node, topic) as client:
            client.subscribe([topic])
            assert sorted(values(receive(client, 40))) == records


@pytest.mark.parametrize(("strategy", "revocations"), [("range", 4), ("cooperative-sticky", 2)])
def test_members_share_partitions_and_take_them_back(node, topic, strategy, revocations):
    settings = {**FAST_HEARTBEATS, "partition.assignment.strategy": strategy}
    with consumer(node, topic, settings) as first:
        revoked = subscribe(first, topic)
        settle(first)
        with consumer(node, topic, settings) as second:
            second.subscribe([topic])
            settle(first, second)
            assert len(revoked) == revocations
            send(producer(node), topic, spread(numbered(40)))
            assert sorted(values(receive(first, 20) + receive(second, 20))) == numbered(40)
        settle(first)


def static_member(node, group, instance):
    return consumer(node, group, {**FAST_HEARTBEATS, "group.instance.id": instance})


def test_static_member_restarts_without_a_rebalance(node, topic):
    with static_member(node, topic, "a") as first:
        revoked = subscribe(first, topic)
        settle(first)
        with static_member(node, topic, "b") as second:
            second.subscribe([topic])
            settle(first, second)
            share = owned(second)
            revoked.clear()
        with static_member(node, topic, "b") as restarted:
            restarted.subscribe([topic])
            settle(first, restarted)
            assert first.poll(1) is None
            assert (owned(restarted), revoked) == (share, [])


def test_static_member_is_fenced_by_its_successor(node, topic):
    with static_member(node, topic, "a") as old, static_member(node, topic, "a") as new:
        old.subscribe([topic])
        settle(old)
        new.subscribe([topic])
        settle(new)
        error = old.poll(TIMEOUT).error()
        assert error.code() in (KafkaError._FATAL, KafkaError.FENCED_INSTANCE_ID)
        assert "fenced" in error.str().lower()


def test_commit_keeps_its_metadata_under_any_group_name(node, topic):
    with consumer(node, "a group/with ü and *") as client:
        client.commit(offsets=[TopicPartition(topic, 1, 7, "note")], asynchronous=False)
        unset, found = client.committed([TopicPartition(topic, i) for i in (0, 1)], TIMEOUT)
        assert unset.offset < 0
        assert (found.offset, found.metadata) == (7, "note")


def test_http_shows_the_lag_of_a_group_and_resets_its_offsets(node, name):
    topic = node.create_topic(name)
    send(producer(node), topic, numbered(10))
    with consumer(node, name, {"enable.auto.commit": False}) as client:
        client.subscribe([topic])
        client.commit(receive(client, 10)[5], asynchronous=False)

        offsets = node.get(f"/offsets/{topic}/{name}")
        assert (offsets["lag"], offsets["partitions"][0]["offset"]) == (4, 6)
        group = node.get(f"/consumer-groups/{name}")
        assert (group["topics"], group["lag"], group["state"]) == ([topic], 4, "stable")
        assert len(group["members"]) == 1
        assert offsets["partitions"][0]["member_id"] == group["members"][0]
        rates = f"/rates?topic={topic}"
        wait_for("a rate", lambda: any(node.get(rates)["history"]["series"]["delivery_rate"]))
        assert name in [group["id"] for group in node.get("/consumer-groups")["groups"]]

    node.call("PUT", f"/offsets/{topic}/{name}", {"to": 2})
    with consumer(node, name) as client:
        client.subscribe([topic])
        assert values(receive(client, 8)) == numbered(8, first=2)


@pytest.mark.parametrize("creator", ["kafka", "http"])
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_offsets_of_a_group_with_members_cannot_be_changed(
    node: Node, name: str, creator: str, protocol: str
) -> None:
    topic = node.create_topic(name)
    unused = node.create_topic(f"{name}-unused")
    if creator == "http":
        node.call("POST", "/consumer-groups", {"id": name, "topics": [topic], "from": "earliest"})
    send(producer(node), topic, numbered(10))
    commit = {"group_id": name, "topic": topic, "partition": 0, "offset": 3}
    changes = [
        ("POST", f"/subscriptions/{name}/seek", {"to": "earliest"}),
        ("PUT", f"/offsets/{topic}/{name}", {"to": 2}),
        ("POST", "/offsets", commit),
        ("PUT", f"/consumer-groups/{name}", {"topics": [unused]}),
        ("DELETE", f"/consumer-groups/{name}", None),
        ("DELETE", f"/subscriptions/{name}", None),
    ]
    settings = {"group.protocol": protocol, "enable.auto.commit": False}
    with consumer(node, name, settings) as client:
        client.subscribe([topic])
        client.commit(receive(client, 10)[5], asynchronous=False)
        for change in changes:
            status, text = node.request(*change)
            assert status == 409 and "has Kafka members" in text, (change, status, text)
        assert node.get(f"/offsets/{topic}/{name}")["partitions"][0]["offset"] == 6

        # As in Kafka, a topic that no member consumes can lose its offsets.
        node.call("PUT", f"/consumer-groups/{name}", {"topics": [topic, unused]})
        node.call("PUT", f"/consumer-groups/{name}", {"topics": [topic]})

    wait_for("an empty group", lambda: not node.get(f"/consumer-groups/{name}")["members"])
    (moved,) = node.call("POST", f"/subscriptions/{name}/seek", {"to": "earliest"})["offsets"]
    assert (moved["offset"], moved["lag"]) == (0, 10)
    assert node.request("POST", "/offsets", commit | {"offset": 11})[0] == 422
    node.call("POST", "/offsets", commit)
    with consumer(node, name, settings) as client:
        client.subscribe([topic])
        assert values(receive(client, 7)) == numbered(7, first=3)


def test_consumer_protocol_moves_only_the_partitions_of_the_new_member(node, topic):
    interval = ConfigEntry(
        "consumer.heartbeat.interval.ms", "200", incremental_operation=AlterConfigOpType.SET
    )
    # An automatic commit would take offsets away from the explicit one.
    client = admin(node)
    settings = {"group.protocol": "consumer", "enable.auto.commit": False}
    group = ConfigResource("group", topic, incremental_configs=[interval])
    result(client.incremental_alter_configs([group]))
    with consumer(node, topic, settings) as first:
        revoked = subscribe(first, topic)
        settle(first)
        with consumer(node, topic, settings) as second:
            second.subscribe([f"^{topic}$"])
            settle(first, second)
            assert set(revoked) == owned(second)
            assert len(node.get(f"/consumer-groups/{topic}")["members"]) == 2
        settle(first)
        send(producer(node), topic, spread(numbered(8)))
        assert sorted(values(receive(first, 8))) == numbered(8)
        assert [one.offset for one in first.commit(asynchronous=False)] == [2] * PARTITIONS


@pytest.mark.parametrize(
    "assignor", ["range", pytest.param("cooperative-sticky", marks=pytest.mark.long)]
)
def test_group_rolls_to_the_consumer_protocol_and_back(
    node: Node, topic: str, assignor: str
) -> None:
    interval = ConfigEntry(
        "consumer.heartbeat.interval.ms", "200", incremental_operation=AlterConfigOpType.SET
    )
    client = admin(node)
    group = ConfigResource("group", topic, incremental_configs=[interval])
    result(client.incremental_alter_configs([group]))
    writer = producer(node)
    old = {**FAST_HEARTBEATS, "partition.assignment.strategy": assignor}
    new = {"group.protocol": "consumer"}
    lost: list[TopicPartition] = []
    stack = contextlib.ExitStack()

    def start(settings: dict[str, object]) -> Consumer:
        member = stack.enter_context(consumer(node, topic, {**settings, "fetch.wait.max.ms": 20}))
        member.subscribe([topic], on_lost=lambda _, partitions: lost.extend(partitions))
        return member

    with stack:
        members = [start(old)]
        settle(*members)
        steps = [(new, "CONSUMER"), (new, "CONSUMER"), (old, "CONSUMER"), (old, "CLASSIC")]
        for step, (settings, group_type) in enumerate(steps):
            members.append(start(settings))
            # This also fails if a member reads a record again, because a commit was refused.
            settle(*members)
            assert result(client.describe_consumer_groups([topic])).type.name == group_type
            records = numbered(8, first=8 * step)
            send(writer, topic, spread(records))
            received = [value for member in members for value in values(receive(member, 4))]
            assert sorted(received) == records
            members.pop(0).close()
            settle(*members)
        assert lost == []


def test_consumer_that_never_joins_commits_with_the_consumer_protocol(node, topic):
    with consumer(node, topic, {"group.protocol": "consumer"}) as client:
        client.commit(offsets=[TopicPartition(topic, 0, 3)], asynchronous=False)
        assert client.committed([TopicPartition(topic, 0)], TIMEOUT)[0].offset == 3
