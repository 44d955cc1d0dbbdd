"""kcat, and messages that cross between Kafka and HTTP."""

import json

import pytest

from clients import CODECS, kcat, numbered


@pytest.mark.parametrize("codec", CODECS)
def test_kcat_reads_what_it_compressed(node, topic, codec):
    kcat(node, "-P", "-t", topic, "-z", codec, lines=numbered(100))
    assert kcat(node, "-C", "-t", topic, "-e") == numbered(100)


@pytest.mark.smoke
def test_kcat_group_resumes_at_its_committed_offset(node, name):
    for records in [numbered(10), numbered(10, first=10)]:
        kcat(node, "-P", "-t", name, "-p", "0", lines=records)
        assert kcat(node, "-G", name, "-X", "auto.offset.reset=earliest", "-e", name) == records


def test_kcat_lists_metadata_and_queries_offsets(node, name):
    node.create_topic(name, 3)
    kcat(node, "-P", "-t", name, "-p", "2", lines=numbered(4))
    metadata = json.loads(b"".join(kcat(node, "-L", "-J", "-t", name)))
    (broker,) = metadata["brokers"]
    assert broker["name"] == node.address
    assert [p["leader"] for p in metadata["topics"][0]["partitions"]] == [broker["id"]] * 3
    assert kcat(node, "-Q", "-t", f"{name}:2:-1") == [f"{name} [2] offset 4".encode()]


@pytest.mark.smoke
def test_kcat_reads_a_message_published_over_http(node, topic):
    message = {"key": "bob", "headers": {"region": "eu"}, "payload": "paid"}
    node.call("POST", "/publish", {"topic": topic, **message})
    (line,) = kcat(node, "-C", "-t", topic, "-e", "-f", r"%k|%s|%h\n")
    key, value, headers = line.split(b"|")
    assert (key, value) == (b"bob", b"paid")
    assert b"region=eu" in headers.split(b",")


@pytest.mark.smoke
def test_http_reads_a_record_produced_by_kcat(node, topic):
    kcat(node, "-P", "-t", topic, "-K", ":", "-H", "region=eu", lines=[b"bob:paid"])
    (message,) = node.get(f"/topics/{topic}/messages?offset=0")["messages"]
    assert (message["key"], message["payload"]) == ("bob", "paid")
    assert message["headers"] == {"region": "eu"}
