"""Elections in a partition whose only in-sync replica is killed."""

import pytest
from confluent_kafka import OFFSET_BEGINNING, ElectionType, KafkaError, TopicPartition
from confluent_kafka.admin import NewTopic
from nodes import Node, running_cluster, wait_for

from clients import admin, consumer, producer, read_all, receive, result, send, values

TOPIC = "orders"


@pytest.mark.timeout(180)
def test_replica_outside_the_isr_takes_over_without_reusing_offsets(tmp_path):
    nodes = {name: Node(tmp_path, name=name) for name in ("node-1", "node-2", "node-3")}
    with running_cluster(list(nodes.values())):
        client = admin(nodes["node-1"])
        config = {"unclean.leader.election.enable": "true"}
        result(client.create_topics([NewTopic(TOPIC, 1, 2, config=config)]))
        assert send(producer(nodes["node-1"]), TOPIC, [b"kept"]) == [0]
        # A follower that is slow to store the first record leaves the ISR for a while.
        wait_for("an ISR of two", lambda: len(nodes["node-1"].partitions(TOPIC)[0]["in_sync"]) == 2)
        (before,) = nodes["node-1"].partitions(TOPIC)
        leader = nodes[before["leader"]]
        (follower,) = (nodes[name] for name in before["in_sync"] if name != leader.name)
        (witness,) = (node for node in nodes.values() if node not in (leader, follower))

        def state():
            return witness.partitions(TOPIC)[0]

        with consumer(witness, "readers", {"enable.auto.commit": False}) as reader:
            reader.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
            follower.kill()
            wait_for("an ISR of one", lambda: state()["in_sync"] == [leader.name])
            assert send(producer(witness), TOPIC, [b"lost"] * 3) == [1, 2, 3]
            assert values(receive(reader, 4)) == [b"kept", b"lost", b"lost", b"lost"]

            leader.kill()
            follower.start()
            wait_for("a new leader", lambda: state()["serving"] and state()["trusted"] == 1, 60)
            assert min(send(producer(witness), TOPIC, [b"new"] * 5)) > 3
            assert values(receive(reader, 5)) == [b"new"] * 5

        leader.start()
        wait_for("a full ISR", lambda: len(state()["in_sync"]) == 2 and not state()["tail"], 90)
        follower.kill()
        wait_for("another leader", lambda: state()["leader"] != follower.name and state()["serving"])
        assert values(read_all(witness, TOPIC)) == [b"kept"] + [b"new"] * 5


@pytest.mark.timeout(180)
def test_election_fails_while_the_only_replica_is_down(tmp_path):
    nodes = {name: Node(tmp_path, name=name) for name in ("node-1", "node-2", "node-3")}
    with running_cluster(list(nodes.values())):
        client = admin(nodes["node-1"])
        result(client.create_topics([NewTopic(TOPIC, 1, 1)]))
        assert send(producer(nodes["node-1"]), TOPIC, [b"kept"]) == [0]

        def elect(kind):
            (error,) = client.elect_leaders(kind, [TopicPartition(TOPIC, 0)]).result().values()
            return error.code()

        assert elect(ElectionType.PREFERRED) == KafkaError.ELECTION_NOT_NEEDED

        nodes.pop(nodes["node-1"].partitions(TOPIC)[0]["leader"]).kill()
        for survivor in nodes.values():
            wait_for("no leader", lambda one=survivor: not one.partitions(TOPIC)[0]["leader"], 60)
        client = admin(next(iter(nodes.values())))
        assert elect(ElectionType.PREFERRED) == KafkaError.PREFERRED_LEADER_NOT_AVAILABLE
        assert elect(ElectionType.UNCLEAN) == KafkaError.ELIGIBLE_LEADERS_NOT_AVAILABLE
