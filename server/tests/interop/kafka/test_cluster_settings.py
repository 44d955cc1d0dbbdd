"""Cluster defaults, quotas by client id, and changes of the replication factor."""

import contextlib
import json
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from kafka import KafkaAdminClient, TopicPartition
from nodes import BINARIES, Node, running_cluster, wait_for
from test_wire import RECORD, TOPIC, batch, connect, exchange, frame, sized, string

from clients import admin, result

PRODUCE = 0
INCREMENTAL_ALTER_CONFIGS = 44
ALTER_CLIENT_QUOTAS = 49
REQUEST_TIMED_OUT = 7
INVALID_CONFIG = 40
INVALID_REQUEST = 42
BROKER = 4
CLUSTER_SOURCE = 3
DAY = 86_400


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("settings")) as started:
        started.create_topic(TOPIC)
        yield started


def set_default(node: Node, config: str, value: str) -> int:
    """Sets a config of the default broker, and returns the error code."""
    body = struct.pack(">ib", 1, BROKER) + string("") + struct.pack(">i", 1)
    body += string(config) + bytes(1) + string(value) + bytes(1)
    with connect(node) as connection:
        response = exchange(connection, frame(INCREMENTAL_ALTER_CONFIGS, 0, body))
    return struct.unpack_from(">h", response, 8)[0]


def retention(node: Node, topic: str) -> float | None:
    return node.get(f"/topics/{topic}")["config"]["retention"]


def test_kafka_topics_follow_the_default_retention(node: Node) -> None:
    client = admin(node)
    result(client.create_topics([NewTopic("heir", 1)]))
    result(client.create_topics([NewTopic("own", 1, config={"retention.ms": "604800000"})]))
    node.call("PUT", "/topics/named", {"routing": "modulo", "retention": "7d"})
    assert set_default(node, "log.retention.ms", "86400000") == 0
    found = [retention(node, topic) for topic in ("heir", "own", "named", TOPIC)]
    assert found == [DAY, 7 * DAY, 7 * DAY, 7 * DAY]
    entry = result(client.describe_configs([ConfigResource("topic", "heir")]))["retention.ms"]
    assert (entry.value, entry.source) == ("86400000", CLUSTER_SOURCE)

    deletion = ConfigEntry("retention.ms", None, incremental_operation=AlterConfigOpType.DELETE)
    change = ConfigResource("topic", "own", incremental_configs=[deletion])
    result(client.incremental_alter_configs([change]))
    assert retention(node, "own") == DAY
    node.call("PATCH", "/cluster/defaults", {"retention": None})
    assert retention(node, "own") is None


def test_new_topics_take_the_defaults_but_no_group_of_sprawl_does(node: Node) -> None:
    command = [BINARIES / "sprawlctl", "--nodes", node.url, "--output", "json", "cluster"]
    command += ["defaults", "--partitions", "3", "--group-expires", "30d"]
    assert json.loads(subprocess.check_output(command, timeout=30))["partitions"] == 3
    node.call("POST", "/publish", {"topic": "published", "payload": "x"})
    node.call("POST", "/consumer-groups", {"id": "team", "topics": ["subscribed"]})
    assert [len(node.partitions(topic)) for topic in ("published", "subscribed")] == [3, 3]
    assert node.get("/cluster/defaults")["group_expires"] == 30 * DAY
    assert node.get("/consumer-groups/team")["expires"] is None
    assert node.call("PATCH", "/cluster/defaults", {"reset": ["partitions"]})["partitions"] == 1


def test_invalid_default_changes_nothing(node: Node) -> None:
    before = node.get("/cluster/defaults")
    assert set_default(node, "min.insync.replicas", "4") == INVALID_CONFIG
    assert set_default(node, "log.retention.ms", "soon") == INVALID_CONFIG
    assert set_default(node, "num.io.threads", "4") == INVALID_REQUEST
    assert node.request("PATCH", "/cluster/defaults", {"partitions": 2, "retention": 0})[0] == 422
    assert node.get("/cluster/defaults") == before


def test_each_client_id_has_the_most_specific_quota(node: Node) -> None:
    def set_rate(encoded_name: bytes, rate: float) -> None:
        body = struct.pack(">ii", 1, 1) + string("client-id") + encoded_name + struct.pack(">i", 1)
        body += string("producer_byte_rate") + struct.pack(">d", rate) + bytes(2)
        assert exchange(connection, frame(ALTER_CLIENT_QUOTAS, 0, body))[8:10] == bytes(2)

    def produce(client_id: str) -> int:
        """Sends 60 records without time to wait for a quota, and returns the error code."""
        records = b"".join(RECORD[:3] + bytes([2 * delta]) + RECORD[4:] for delta in range(60))
        request = struct.pack(">hhi", PRODUCE, 7, 7) + string(client_id)
        request += struct.pack(">hhii", -1, -1, 0, 1) + string(TOPIC)
        request += struct.pack(">ii", 1, 0) + sized(batch(records, count=60))
        response = exchange(connection, sized(request))
        return struct.unpack_from(">h", response, 12 + len(string(TOPIC)))[0]

    with connect(node) as connection:
        set_rate(struct.pack(">h", -1), 1)
        set_rate(string("fast app"), 1e9)
        errors = [produce(name) for name in ("a", "b", "fast app", "fast app", "a")]
    assert errors == [0, 0, 0, 0, REQUEST_TIMED_OUT]


@pytest.mark.long
def test_reassignment_changes_the_replication_factor(tmp_path: Path) -> None:
    nodes = [Node(tmp_path, name=f"node-{number}") for number in (1, 2, 3)]
    first = nodes[0]
    with (
        running_cluster(nodes),
        contextlib.closing(KafkaAdminClient(bootstrap_servers=first.address)) as client,
    ):
        first.call("PUT", "/topics/grown", {"partitions": 2, "replication": 1})
        lister = admin(first)
        wait_for("three brokers", lambda: len(lister.list_topics(timeout=10).brokers) == 3)
        brokers = list(lister.list_topics(timeout=10).brokers)
        partitions = [TopicPartition("grown", index) for index in (0, 1)]
        assert all(client.alter_partition_reassignments({partitions[0]: brokers}).values())
        for factor in (3, 2):
            plan = dict.fromkeys(partitions, brokers[:factor])
            assert client.alter_partition_reassignments(plan) == dict.fromkeys(partitions)
            wait_for("the end of the moves", lambda: not client.list_partition_reassignments(), 60)
            described = lister.list_topics(timeout=10).topics["grown"].partitions.values()
            assert [len(partition.isrs) for partition in described] == [factor, factor]
