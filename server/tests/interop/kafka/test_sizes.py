"""The meaning of max.message.bytes, and large records and batches."""

import os

import pytest
from confluent_kafka import KafkaError
from nodes import Node, wait_for

from clients import deliver, produce_error, producer, read_all, send, values

LARGE = {"message.max.bytes": 20_000_000}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    flags = ["--body-max-size", "64KiB", "--kafka-max-request-size", "16MiB"]
    with Node(tmp_path_factory.mktemp("sizes"), flags) as started:
        yield started


def test_limit_counts_headers_and_applies_after_compression(node, topic):
    node.call("PATCH", f"/topics/{topic}", {"max_message_bytes": 2000})
    client = producer(node, {"compression.type": "zstd"})
    (report,) = deliver(client, topic, [{"value": b"x", "headers": [("a", os.urandom(3000))]}])
    assert report.error().code() == KafkaError.MSG_SIZE_TOO_LARGE
    assert send(client, topic, [b"x" * 50_000]) == [0]
    assert values(read_all(node, topic)) == [b"x" * 50_000]


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_large_record_is_read_and_dead_lettered(node, topic, codec):
    dead = node.create_topic(f"{topic}-dead")
    value = b"x" * 11_000_000
    settings = {"max_message_bytes": 20_000_000, "dead_letter_topic": dead}
    node.call("PATCH", f"/topics/{topic}", settings)
    client = producer(node, {**LARGE, "compression.type": codec})
    assert send(client, topic, [{"key": b"\xff", "value": value}]) == [0]
    assert values(read_all(node, topic)) == [value]

    once = {"from": "earliest", "max_deliver": 1, "ack_wait": "1s"}
    node.call("POST", "/subscribe", {"id": topic, "topics": [topic], **once})
    assert len(node.get(f"/subscriptions/{topic}/messages?wait=10s")["messages"]) == 1
    (letter,) = wait_for("the dead letter", lambda: read_all(node, dead))
    assert (letter.key(), letter.value()) == (b"\xff", value)


def test_compressed_batch_may_expand_beyond_a_pack(node: Node, topic: str) -> None:
    sent = [bytes([number]) * 1_000_000 for number in range(12)]
    one_batch = {"batch.size": 20_000_000, "batch.num.messages": len(sent), "linger.ms": 1000}
    client = producer(node, {**LARGE, **one_batch, "compression.type": "zstd"})
    assert send(client, topic, sent) == list(range(len(sent)))
    assert values(read_all(node, topic)) == sent


def test_oversized_request_fails_at_once_and_shows_in_health(node: Node, topic: str) -> None:
    node.call("PATCH", f"/topics/{topic}", {"max_message_bytes": 20_000_000})
    client = producer(node, LARGE)
    assert produce_error(client, topic, bytes(17_000_000)) == KafkaError.MSG_SIZE_TOO_LARGE
    assert send(client, topic, [b"next"]) == [0]
    _, health = node.request("GET", "/health")
    assert "kafka_requests_too_large" in health
    assert "--kafka-max-request-size" in health
