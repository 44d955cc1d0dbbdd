"""A node that can connect to its peers, but accepts no connections from them."""

import pytest
from nodes import Node, running_cluster, wait_for
from soak.link import Link

from clients import producer, send

PARTITIONS = 6


@pytest.mark.parametrize("role", ["leader", "voter"])
def test_other_nodes_take_over_from_an_unreachable_one(tmp_path, role):
    links = {}
    for number in range(3):
        node = Node(tmp_path, name=f"node-{number}")
        links[node] = Link(node.peer_port)
        node.flags += ["--advertise-port", str(links[node].port)]

    with running_cluster(list(links)) as nodes:

        def find_victim():
            members = nodes[0].get("/cluster/status")["nodes"]
            names = [member["node_id"] for member in members if member["role"] == role]
            return next((node for node in nodes if node.name in names), None)

        def is_in_sync():
            return all(len(one["in_sync"]) == 3 for one in nodes[0].partitions(topic))

        topic = nodes[0].create_topic("orders", PARTITIONS)
        wait_for("three replicas in sync", is_in_sync, 90)
        victim = wait_for(f"a Raft {role}", find_victim)
        other = next(node for node in nodes if node is not victim)

        def has_failed_over():
            partitions = other.partitions(topic)
            return all(one["serving"] and one["leader"] != victim.name for one in partitions)

        links[victim].broken = True
        wait_for("other leaders", has_failed_over, 60)
        records = [{"value": b"x", "partition": number} for number in range(PARTITIONS)]
        client = producer(other, {"enable.idempotence": True})
        assert send(client, topic, records) == [0] * PARTITIONS
        links[victim].broken = False
        wait_for("the node to catch up", is_in_sync, 90)
