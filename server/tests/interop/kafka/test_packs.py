"""Batches that are stored as one entry, as every kind of reader sees them."""

import pytest
from confluent_kafka import TopicPartition
from nodes import Node, wait_for

from clients import (
    CODECS,
    consumer,
    numbered,
    producer,
    read_all,
    receive,
    send,
    values,
)

ONE_BATCH = {"linger.ms": 5_000}


def segment_files(node):
    return [path for path in (node.folder / node.name / "db/segments").iterdir() if path.is_file()]


def fetch(node, topic, offset, count=1000):
    page = node.get(f"/topics/{topic}/messages?offset={offset}&max={count}")
    return [message["payload"].encode() for message in page["messages"]]


def send_batch(node, topic, records, codec="zstd"):
    client = producer(node, {**ONE_BATCH, "compression.type": codec})
    # Without metadata, the first records would be sent as soon as they have a partition.
    client.list_topics(topic)
    return send(client, topic, records)


def restart(node):
    node.start()
    node.wait_until_ready()


@pytest.mark.parametrize("codec", ["none", *CODECS])
def test_every_reader_starts_inside_a_batch(node, topic, codec):
    sent = numbered(600)
    send_batch(node, topic, sent[:300], codec)
    send_batch(node, topic, sent[300:], codec)
    size = node.partitions(topic)[0]["bytes"]
    assert size < 600 * (125 if codec == "none" else 30)
    assert fetch(node, topic, 298, 5) == sent[298:303]
    with consumer(node, f"{topic}-group", {"check.crcs": True}) as client:
        client.assign([TopicPartition(topic, 0, 123)])
        assert values(receive(client, 477)) == sent[123:]

    node.call("DELETE", f"/topics/{topic}/messages?partition=0&before=350")
    assert values(read_all(node, topic)) == sent[350:]
    node.call("POST", "/subscribe", {"id": topic, "topics": [topic], "from": "earliest"})
    pulled = node.get(f"/subscriptions/{topic}/messages?max=3&wait=10s")["messages"]
    assert [message["offset"] for message in pulled] == [350, 351, 352]


def test_compressed_publishes_keep_their_ids_across_a_crash(tmp_path):
    sent = numbered(400)
    batch = [{"topic": "t", "id": it[:6].decode(), "payload": it.decode()} for it in sent]
    with Node(tmp_path) as node:
        assert node.request("PUT", "/topics/t", {"compression": "brotli"})[0] == 422
        assert node.call("PUT", "/topics/t", {"compression": "zstd"})["compression"] == "zstd"
        node.call("POST", "/publish/batch", batch[:300] + batch[100:110])
        node.kill()
        restart(node)
        node.call("POST", "/publish/batch", batch[200:])
        assert node.partitions("t")[0]["bytes"] < 400 * 50
        assert fetch(node, "t", 0) == values(read_all(node, "t")) == sent


def test_salvage_gives_up_one_batch_and_keeps_all_offsets(tmp_path):
    sent = numbered(300)
    with Node(tmp_path) as node:
        node.create_topic("t")
        for first in (0, 100, 200):
            send_batch(node, "t", sent[first : first + 100], "none")
        node.stop()
        for path in segment_files(node):
            path.write_bytes(path.read_bytes().replace(b"000150.", b"000151."))
        restart(node)
        assert wait_for("a leader", lambda: fetch(node, "t", 200)) == sent[200:]
        assert node.request("GET", "/topics/t/messages?offset=170")[0] >= 500

        def lost():
            return [run for it in node.get("/store/damage")["replicas"] for run in it["lost"]]

        (run,) = wait_for("the lost entry", lost)
        node.call("POST", "/store/salvage", {"topic": "t", "entries": run["entries"]})
        wait_for("the salvage", lambda: not lost())
        assert send_batch(node, "t", [b"next"]) == [300]
        assert values(read_all(node, "t")) == [*sent[:100], *sent[200:], b"next"]


def test_compaction_keeps_a_compressed_topic_within_its_size_limit(node, topic):
    node.call("PATCH", f"/topics/{topic}", {"compaction": True, "retention_bytes": 1 << 20})
    keys = [b"%d" % (number % 3000) for number in range(3500)]
    send_batch(node, topic, [{"key": key, "value": b"x" * 1000} for key in keys])
    wait_for("a compaction", lambda: node.partitions(topic)[0]["message_count"] < 3500, 60)
    assert [message.key() for message in read_all(node, topic)] == keys[500:]
    assert node.partitions(topic)[0]["bytes"] < 1 << 19
