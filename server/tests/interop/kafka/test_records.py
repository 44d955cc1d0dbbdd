"""Produce, fetch and offset lookups, with confluent-kafka."""

import time

import pytest
from confluent_kafka import (
    OFFSET_END,
    TIMESTAMP_CREATE_TIME,
    KafkaError,
    TopicPartition,
)
from nodes import wait_for

from clients import (
    CODECS,
    TIMEOUT,
    consumer,
    deliver,
    numbered,
    producer,
    read_all,
    receive,
    send,
    values,
)

HEADERS = [("hop", b"a"), ("null", None), ("hop", b"\xff\x00"), ("empty", b""), ("hop", b"a")]
RECORDS = [
    {"key": b"\xff\x00\xfe", "value": bytes(range(256)), "timestamp": 1_700_000_000_123},
    {"key": b"deleted", "value": None, "timestamp": 1},
    {"key": b"", "value": b"", "timestamp": 1_600_000_000_000},
    {"key": None, "value": None, "timestamp": 1_600_000_000_001},
    {"key": None, "value": b"x" * 500_000, "timestamp": 1_500_000_000_000, "headers": HEADERS},
]


@pytest.mark.parametrize("codec", ["none", *CODECS])
def test_records_round_trip_exactly(node, topic, codec):
    client = producer(node, {"compression.type": codec, "linger.ms": 100})
    assert send(client, topic, RECORDS) == list(range(len(RECORDS)))
    found = [(m.key(), m.value(), m.timestamp(), m.headers()) for m in read_all(node, topic)]
    assert found == [
        (r["key"], r["value"], (TIMESTAMP_CREATE_TIME, r["timestamp"]), r.get("headers"))
        for r in RECORDS
    ]


@pytest.mark.parametrize("acks", ["0", "1", "all"])
def test_every_acks_level_stores_in_order(node, topic, acks):
    client = producer(node, {"acks": acks, "batch.num.messages": 10})
    send(client, topic, numbered(200))
    wait_for("200 records", lambda: node.partitions(topic)[0]["end_offset"] == 200)
    assert values(read_all(node, topic)) == numbered(200)


def test_idempotent_producer_pipelines_batches_in_order(node, topic):
    client = producer(node, {"enable.idempotence": True, "batch.num.messages": 10})
    assert send(client, topic, numbered(3000)) == list(range(3000))
    assert values(read_all(node, topic)) == numbered(3000)


@pytest.mark.parametrize(("is_compacted", "deletion"), [(True, None), (False, b"")])
def test_published_tombstone_is_null_in_a_compacted_topic(node, name, is_compacted, deletion):
    node.create_topic(name, compaction=is_compacted)
    node.call("POST", "/publish", {"topic": name, "id": "1", "key": "alone", "payload": ""})
    batch = [{"key": "batched", "payload": ""}, {"key": "kept", "payload": "value"}]
    node.call("POST", "/publish/batch", [{"topic": name, **one} for one in batch])
    # A Kafka producer can send null, so its empty value deletes nothing.
    send(producer(node), name, [{"key": b"empty", "value": b""}])
    assert [(one.key(), one.value()) for one in read_all(node, name)] == [
        (b"alone", deletion),
        (b"batched", deletion),
        (b"kept", b"value"),
        (b"empty", b""),
    ]


def test_first_record_creates_its_topic(node, name):
    send(producer(node), name, [{"value": b"first", "partition": 0}])
    assert node.payloads(name) == ["first"]


def test_record_above_the_limit_of_its_topic_is_rejected(node, topic):
    node.call("PATCH", f"/topics/{topic}", {"max_message_bytes": 2000})
    client = producer(node)
    (report,) = deliver(client, topic, [b"x" * 5000])
    assert report.error().code() == KafkaError.MSG_SIZE_TOO_LARGE
    assert send(client, topic, [b"small"]) == [0]


def test_lookup_by_time_finds_the_first_record_at_or_after_it(node, topic):
    base = int(time.time() * 1000) - 60_000
    records = [{"value": b"v", "timestamp": base + delta} for delta in [100, 300, 200, 400]]
    send(producer(node), topic, records)
    with consumer(node, topic) as client:
        for delta, offset in [(0, 0), (100, 0), (101, 1), (200, 1), (301, 3), (401, OFFSET_END)]:
            (found,) = client.offsets_for_times([TopicPartition(topic, 0, base + delta)], TIMEOUT)
            assert (found.error, found.offset) == (None, offset), delta
        assert client.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT) == (0, 4)


def test_long_poll_returns_as_soon_as_a_record_arrives(node, topic):
    longest_wait = 30  # The limit of the node, in seconds.
    writer = producer(node)
    send(writer, topic, [b"early"])
    with consumer(node, topic, {"fetch.wait.max.ms": longest_wait * 1000}) as client:
        earliest_expiry = time.monotonic() + longest_wait
        client.assign([TopicPartition(topic, 0, 0)])
        assert values(receive(client, 1)) == [b"early"]
        assert client.poll(1) is None
        send(writer, topic, [b"late"])
        assert values(receive(client, 1)) == [b"late"]
        assert time.monotonic() < earliest_expiry, "the fetch waited until it expired"


def test_offset_beyond_the_end_resets_the_consumer(node, topic):
    send(producer(node), topic, numbered(3))
    with consumer(node, topic) as client:
        client.assign([TopicPartition(topic, 0, 1000)])
        assert values(receive(client, 3)) == numbered(3)


def test_http_shows_a_timestamp_beyond_the_year_9999_as_a_number(node, topic):
    microseconds = 1_700_000_000_000_000
    send(producer(node), topic, [{"value": b"x", "timestamp": microseconds}])
    (message,) = node.get(f"/topics/{topic}/messages?offset=0")["messages"]
    assert (message.get("create_time"), message["create_time_ms"]) == (None, microseconds)
