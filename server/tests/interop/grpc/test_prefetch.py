"""Messages in a stream's buffer pay only for failures that they may have caused."""

import signal
import subprocess
import sys

from calls import (
    EARLIEST,
    Client,
    Code,
    GrpcNode,
    fails,
    numbered,
    payloads,
    seconds,
    subscribe,
    tokens,
)
from nodes import wait_for
from sprawl.v1.consumer_pb2 import SubscribeRequest

HOUR = seconds(3600)
READER = """
import sys, grpc
from sprawl.v1.consumer_pb2 import SubscribeRequest
from sprawl.v1.consumer_pb2_grpc import ConsumerServiceStub
channel = grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)])
request = SubscribeRequest(subscription=sys.argv[2], credit=100)
list(ConsumerServiceStub(channel).Subscribe(iter([request])))
"""


def in_flight(client: Client, name: str) -> int:
    return client.GetSubscription(subscription=name).subscription.in_flight


def test_release_and_cancel_free_messages_without_an_attempt(client: Client, topic: str) -> None:
    client.publish(topic, numbered(10))
    client.subscription(topic, max_deliver=1, ack_wait=HOUR)
    assert client.Release(subscription=topic, tokens=tokens(client.pull(topic, 10))).accepted == 10
    for _ in range(2):
        with subscribe(client, topic, 50) as stream:
            assert sorted(payloads(stream.receive(10))) == sorted(numbered(10))
        wait_for("free messages", lambda: in_flight(client, topic) == 0)


def test_only_the_message_that_breaks_the_stream_is_dead_lettered(
    node: GrpcNode, client: Client
) -> None:
    topic = node.create_topic("crashes", 3)
    client.publish(topic, [*numbered(20), b"poison"])
    client.subscription(topic, max_deliver=1, ack_wait=HOUR)
    for _ in range(2):
        with subscribe(client, topic, 50) as stream:
            stream.receive(21)
        wait_for("free messages", lambda: in_flight(client, topic) == 0)
    handled: list[bytes] = []
    while len(handled) < 21:
        with subscribe(client, topic, 50) as stream:
            while len(handled) < 21:
                (message,) = stream.receive(1)
                handled.append(message.payload)
                if message.payload == b"poison":
                    break
                client.Ack(subscription=topic, tokens=[message.ack_token])
    assert sorted(handled) == sorted([*numbered(20), b"poison"])
    wait_for("no backlog", lambda: not client.GetSubscription(subscription=topic).subscription.pending)
    assert payloads(client.fetch_all(f"_dead.{topic}")) == [b"poison"]


def test_leases_that_expire_in_the_buffer_are_not_sent_again(client: Client, topic: str) -> None:
    client.publish(topic, numbered(10))
    with subscribe(client, client.subscription(topic, ack_wait=HOUR), 10) as stream:
        buffer = stream.receive(10)
        client.Extend(subscription=topic, tokens=tokens(buffer), by=seconds(0.001))
        wait_for("expired leases", lambda: in_flight(client, topic) == 0)
        for message in buffer:
            assert client.Ack(subscription=topic, tokens=[message.ack_token]).accepted == 1
            stream.send(SubscribeRequest(credit=1))
        client.publish(topic, [b"new"])
        assert payloads(stream.receive(1)) == [b"new"]


def test_client_that_settles_only_full_batches_gets_its_suspects(client: Client, topic: str) -> None:
    for payload in numbered(10):
        client.Publish(message={"topic": topic, "key": "k", "payload": payload})
    client.subscription(topic, ack_wait=HOUR)
    for _ in range(2):
        with subscribe(client, topic, 10) as stream:
            stream.receive(10)
        wait_for("free messages", lambda: in_flight(client, topic) == 0)
    with subscribe(client, topic, 10, timeout=60) as stream:
        batch = stream.receive(10)
        assert payloads(batch) == numbered(10)
        assert {message.attempt for message in batch} == {1}
        assert client.Ack(subscription=topic, tokens=tokens(batch)).accepted == 10


def test_waiting_streams_share_a_backlog(client: Client, topic: str) -> None:
    client.subscription(topic, ack_wait=HOUR)
    with subscribe(client, topic, 500) as one, subscribe(client, topic, 500) as other:
        for stream in (one, other):
            stream.responses.initial_metadata()
        client.publish(topic, numbered(100))
        assert one.receive(1) and other.receive(1)


def test_frozen_member_leaves_and_its_buffer_goes_to_another(
    node: GrpcNode, client: Client, topic: str
) -> None:
    client.publish(topic, numbered(10))
    settings = {"topics": [topic], "start": EARLIEST, "delivery": {"max_deliver": 1, "ack_wait": HOUR}}
    frozen = client.JoinGroup(group=topic, settings=settings, session_timeout=seconds(2)).member.id
    # The stream without credit keeps the member in its group while the process starts.
    with subscribe(client, frozen, 0) as keeper:
        reader = subprocess.Popen([sys.executable, "-c", READER, node.target, frozen])
        try:
            wait_for("a full buffer", lambda: in_flight(client, topic) == 10)
            reader.send_signal(signal.SIGSTOP)
            keeper.responses.cancel()
            wait_for("an empty group", lambda: not client.GetGroup(group=topic).group.members)
            assert node.metric("sprawl_grpc_open_calls") > 0, "the connection is still open"
        finally:
            reader.kill()
            reader.wait()
    joined = client.JoinGroup(group=topic, settings={"delivery": {"max_deliver": 9}})
    assert joined.ignored == ["max_deliver"]
    assert [message.attempt for message in client.pull(joined.member.id, 10)] == [1] * 10


def test_metadata_turns_prefetch_off(client: Client, topic: str) -> None:
    client.publish(topic, numbered(1))
    client.subscription(topic, ack_wait=seconds(0.1))
    client.metadata = [("sprawl-prefetch", "false")]
    with subscribe(client, topic, 2) as stream:
        assert [message.attempt for message in stream.receive(2)] == [1, 2]
    client.metadata = [("sprawl-prefetch", "10")]
    with fails(Code.INVALID_ARGUMENT, "sprawl-prefetch"):
        client.Pull(subscription=topic)
