"""Pulls, settlement, streams and consumer groups."""

from datetime import UTC, datetime, timedelta

import pytest
from calls import (
    EARLIEST,
    Client,
    Code,
    fails,
    numbered,
    payloads,
    seconds,
    subscribe,
    tokens,
)
from nodes import wait_for
from sprawl.v1.consumer_pb2 import SubscribeRequest


def backlog(client, name):
    subscription = client.GetSubscription(subscription=name).subscription
    return subscription.pending, subscription.in_flight


def test_ack_nack_and_extend(client, topic):
    client.publish(topic, numbered(3))
    name = client.subscription(topic)
    first, second, third = client.pull(name, 3)
    assert client.Ack(subscription=name, tokens=[first.ack_token]).accepted == 1
    assert client.Nack(subscription=name, tokens=[second.ack_token]).accepted == 1
    (again,) = client.pull(name, 1)
    assert (again.payload, again.attempt) == (second.payload, 2)

    extended = client.Extend(subscription=name, tokens=tokens([first, third]), by=seconds(0.1))
    assert (extended.accepted, extended.expired) == (1, [first.ack_token])
    (expired,) = client.pull(name, 1)
    assert expired.payload == third.payload
    client.Nack(subscription=name, tokens=tokens([again, expired]), dead_letter=True)
    wait_for("an empty backlog", lambda: backlog(client, name) == (0, 0))


@pytest.mark.parametrize(
    ("field", "error"), [("sprawl-error", "full"), ("sprawl-error-bin", b"full")]
)
def test_metadata_schedules_a_job_and_explains_its_nack(
    client: Client, topic: str, monkeypatch: pytest.MonkeyPatch, field: str, error: str | bytes
) -> None:
    name = client.subscription(topic)
    tomorrow = (datetime.now(UTC) + timedelta(days=1)).isoformat()
    monkeypatch.setattr(client, "metadata", [("sprawl-deliver-at", tomorrow)])
    client.publish(topic, [b"later"])
    monkeypatch.setattr(client, "metadata", [(field, error)])
    client.publish(topic, [b"now"])
    client.Nack(subscription=name, tokens=tokens(client.pull(name, 1)), dead_letter=True)
    wait_for("the dead letter", lambda: backlog(client, name) == (1, 0))
    (letter,) = client.fetch_all(f"_dead.{topic}")
    assert (letter.payload, letter.headers["Sprawl-Dead-Error"]) == (b"now", "full")


def test_long_poll_ends_before_the_deadline(client, topic):
    name = client.subscription(topic)
    # A wait of 30 s would outlast the deadline, and fail the call.
    assert client.Pull(subscription=name, wait=seconds(30), timeout=0.25 + 2).messages == []


def test_stream_leases_only_as_much_as_its_credit(client, topic):
    client.publish(topic, numbered(500))
    with subscribe(client, client.subscription(topic), 3) as stream:
        received = stream.receive(3)
        assert backlog(client, topic) == (500, 3)
        stream.send(SubscribeRequest(credit=250))
        received += stream.receive(250)
        assert backlog(client, topic) == (500, 253)
        stream.send(SubscribeRequest(credit=7))
        stream.close()
        received += [message for response in stream.responses for message in response.messages]
    assert payloads(received) == numbered(260)
    assert client.Ack(subscription=topic, tokens=tokens(received)).accepted == 260


def test_stream_delivers_new_messages_until_its_subscription_is_deleted(node, client, topic):
    with subscribe(client, client.subscription(topic), 10) as stream:
        node.call("POST", "/publish", {"topic": topic, "payload": "from HTTP"})
        assert payloads(stream.receive(1)) == [b"from HTTP"]
        client.DeleteSubscription(subscription=topic)
        with fails(Code.NOT_FOUND):
            next(stream.responses)


def test_stream_rejects_a_missing_or_changed_subscription(client, topic):
    with subscribe(client, "missing", 1) as stream, fails(Code.NOT_FOUND):
        next(stream.responses)
    with subscribe(client, client.subscription(topic), 1) as stream:
        stream.send(SubscribeRequest(subscription="other"))
        with fails(Code.INVALID_ARGUMENT, "subscription"):
            next(stream.responses)


def test_cancelled_stream_is_closed_and_counted(node, client, topic):
    cancelled = 'sprawl_grpc_calls_total{method="Subscribe",code="CANCELLED"}'
    wait_for("earlier calls to end", lambda: node.metric("sprawl_grpc_open_calls") == 0)
    before = node.metric(cancelled)
    with subscribe(client, client.subscription(topic), 0):
        wait_for("an open call", lambda: node.metric("sprawl_grpc_open_calls") == 1)
    wait_for("no open call", lambda: node.metric("sprawl_grpc_open_calls") == 0)
    assert node.metric(cancelled) == before + 1
    assert node.metric("sprawl_grpc_received_bytes_total") > 0
    assert node.metric("sprawl_grpc_sent_bytes_total") > 0


def test_members_share_partitions_and_take_over(node, client):
    topic = node.create_topic("shared", 2)
    settings = {"topics": [topic], "start": EARLIEST}
    members = [client.JoinGroup(group="workers", settings=settings).member.id for _ in range(2)]

    def is_balanced():
        group = client.GetGroup(group="workers").group
        return not group.rebalancing and [len(one.partitions) for one in group.members] == [1, 1]

    wait_for("one partition per member", is_balanced)
    results = client.PublishBatch(messages=[{"topic": topic}] * 60).results
    (owned,) = client.Heartbeat(member=members[0]).member.partitions
    share = sum(result.partition == owned.partition for result in results)
    with subscribe(client, members[0], 99) as stays, subscribe(client, members[1], 99) as leaves:
        received = stays.receive(share)
        assert {message.partition for message in received} == {owned.partition}
        unacknowledged = leaves.receive(60 - share)
        client.LeaveGroup(member=members[1])
        with fails(Code.NOT_FOUND):
            next(leaves.responses)
        taken = stays.receive(60 - share)
    assert [message.id for message in taken] == [message.id for message in unacknowledged]
    assert client.Ack(subscription=members[0], tokens=tokens(received + taken)).accepted == 60
