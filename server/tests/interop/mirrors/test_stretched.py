"""Reads from followers in a cluster of three nodes, each in its own zone."""

import contextlib
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import OFFSET_BEGINNING, TopicPartition
from nodes import BINARIES, Node, running_cluster, wait_for

from clients import consumer, numbered, producer, receive, send, values


@contextlib.contextmanager
def three_zones(folder):
    """Yields nodes by name. Each node's zone is its name."""
    nodes = [Node(folder, ["--zone", name], name) for name in ("east", "west", "north")]
    with running_cluster(nodes):
        yield {node.name: node for node in nodes}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with three_zones(tmp_path_factory.mktemp("zones")) as nodes:
        yield nodes


def create(cluster, topic):
    """Creates a topic, and returns its leader and its two followers."""
    cluster["east"].create_topic(topic)
    for node in cluster.values():
        wait_for("the topic", lambda node=node: topic in node.topics())
        wait_for(
            "a full ISR",
            lambda node=node: len(node.partitions(topic)[0]["in_sync"]) == 3,
        )
    leader = cluster[cluster["east"].partitions(topic)[0]["leader"]]
    return leader, *(node for node in cluster.values() if node is not leader)


def publish(node, topic, payload):
    node.call(
        "POST", "/publish/batch", [{"topic": topic, "id": payload, "payload": payload}]
    )


def fetch(node, topic, query):
    return [
        one["payload"]
        for one in node.get(f"/topics/{topic}/messages?{query}")["messages"]
    ]


def served(node):
    """Returns the number of messages that the node's followers have returned."""
    metrics = node.request("GET", "/metrics")[1]
    return int(
        re.search(r"^sprawl_follower_fetched\S* (\d+)", metrics, re.MULTILINE)[1]
    )


def expect_served(node, count):
    wait_for(
        f"{count} messages from followers on {node.name}", lambda: served(node) == count
    )


def test_follower_serves_its_zone_through_any_node(cluster):
    leader, follower, other = create(cluster, "any-node")
    publish(leader, "any-node", "a")
    before = served(follower)
    for node in (follower, other, leader):
        assert fetch(node, "any-node", f"zone={follower.name}&wait=20s") == ["a"]
    command = [
        BINARIES / "sprawlctl",
        "--nodes",
        f"http://127.0.0.1:{other.http_port}",
        "fetch",
    ]
    command += ["-t", "any-node", "--zone", follower.name, "--format", "json"]
    assert (
        '"a"'
        in subprocess.run(command, check=True, capture_output=True, text=True).stdout
    )
    expect_served(follower, before + 4)


def test_long_poll_at_a_follower_returns_a_new_message(cluster):
    leader, follower, _ = create(cluster, "poll")
    publish(leader, "poll", "a")
    before = served(follower)
    assert fetch(follower, "poll", f"zone={follower.name}&wait=20s") == ["a"]
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(
            fetch, follower, "poll", f"zone={follower.name}&offset=1&wait=20s"
        )
        assert (
            fetch(follower, "poll", f"zone={follower.name}&offset=1&wait=200ms") == []
        )
        publish(leader, "poll", "b")
        assert poll.result() == ["b"]
    expect_served(follower, before + 2)


def test_leader_serves_other_zones_and_judges_offsets(cluster):
    leader, follower, _ = create(cluster, "fallback")
    publish(leader, "fallback", "a")
    for zone in ("", "elsewhere", leader.name):
        assert fetch(follower, "fallback", f"zone={zone}") == ["a"]
    path = "/topics/fallback/messages"
    assert (
        follower.request("GET", f"{path}?zone={follower.name}&offset=5&wait=20s")[0]
        == 409
    )
    assert (
        follower.request("GET", f"{path}?zone={follower.name}&partition_id=999")[0]
        == 409
    )
    assert follower.request("GET", f"{path}?zone={'z' * 65}")[0] == 422


def test_kafka_consumer_reads_from_its_rack(cluster):
    leader, follower, _ = create(cluster, "racks")
    writer = producer(leader)
    before = served(follower)
    wait_for("three brokers", lambda: len(writer.list_topics("racks", 30).brokers) == 3)
    send(writer, "racks", numbered(50))
    with consumer(leader, "near", {"client.rack": follower.name}) as client:
        client.assign([TopicPartition("racks", 0, OFFSET_BEGINNING)])
        assert values(receive(client, 50)) == numbered(50)
        send(writer, "racks", numbered(50, 50))
        assert values(receive(client, 50)) == numbered(50, 50)
    expect_served(follower, before + 100)


def test_reads_continue_when_the_zone_fails(tmp_path):
    with three_zones(tmp_path) as cluster:
        leader, follower, other = create(cluster, "outage")
        publish(leader, "outage", "a")
        follower.kill()
        assert fetch(other, "outage", f"zone={follower.name}") == ["a"]
        wait_for(
            "a smaller ISR", lambda: len(other.partitions("outage")[0]["in_sync"]) == 2
        )
        publish(leader, "outage", "b")
        assert fetch(other, "outage", f"zone={follower.name}&offset=1") == ["b"]
