"""Three nodes, the loss of a leader, and graceful shutdown."""

import contextlib

from calls import (
    EARLIEST,
    TIMEOUT,
    Client,
    Code,
    GrpcNode,
    Stream,
    fails,
    numbered,
    payloads,
    retrying,
    subscribe,
    tokens,
)
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from nodes import running_cluster, wait_for
from sprawl.v1.publisher_pb2 import STORED_YES, PublishStreamRequest


def publish_in_order(client, sent, on_response=lambda index: None):
    """Pipelines messages with one key, and sends them again from the first one that failed."""
    requests = [
        PublishStreamRequest(
            messages=[
                {
                    "topic": "orders",
                    "key": "k",
                    "payload": one,
                    "producer": "p",
                    "sequence": int(one),
                }
            ]
        )
        for one in sent
    ]
    for request in requests:
        request.messages[0].id = f"id-{request.messages[0].sequence}"

    def attempt():
        stored = []
        for response in client.PublishStream(list(requests), timeout=60):
            stored.append(response.results[0].stored == STORED_YES)
            on_response(len(stored))
        del requests[: [*stored, False].index(False)]
        return not requests

    wait_for("all messages to be stored", attempt, 60)


def test_nothing_is_lost_or_reordered_when_the_leader_dies(tmp_path):
    nodes = {name: GrpcNode(tmp_path, name=name) for name in ("node-1", "node-2", "node-3")}
    with running_cluster(list(nodes.values())), contextlib.ExitStack() as stack:
        clients = {name: stack.enter_context(Client(node)) for name, node in nodes.items()}
        first = clients["node-1"]
        sent = numbered(400)
        status = first.GetClusterStatus()
        assert sorted((node.node_id, node.voter) for node in status.nodes) == [
            (n, True) for n in nodes
        ]
        assert status.controller in nodes

        retrying(first.PutTopic, topic="orders", settings={"partitions": 1, "replication": 3})
        publish_in_order(clients["node-2"], sent[:10])

        def partition():
            return first.GetTopic(topic="orders").topic.partitions[0]

        wait_for("three in-sync replicas", lambda: len(partition().in_sync) == 3)
        leader = partition().leader
        producer, consumer = (client for name, client in clients.items() if name != leader)
        settings = {"topics": ["orders"], "start": EARLIEST}
        retrying(consumer.CreateSubscription, subscription="billing", **settings)
        with subscribe(consumer, "billing", 10_000, timeout=80) as stream:
            received = stream.receive(10)
            publish_in_order(producer, sent[10:], lambda at: at == 100 and nodes[leader].kill())
            assert nodes[leader].process.poll() is not None
            # Leases are lost with the leader, so a message may arrive twice.
            while len(set(payloads(received))) < len(sent):
                received += stream.receive(1)
        assert list(dict.fromkeys(payloads(received))) == sent
        assert payloads(retrying(consumer.fetch_all, topic="orders")) == sent
        assert retrying(producer.Ack, subscription="billing", tokens=tokens(received[-1:])).accepted


def test_partition_has_no_leader_once_its_only_node_dies(tmp_path):
    nodes = {name: GrpcNode(tmp_path, name=name) for name in ("node-1", "node-2", "node-3")}
    with running_cluster(list(nodes.values())):
        with Client(nodes["node-1"]) as client:
            retrying(client.PutTopic, topic="orders", settings={"partitions": 1, "replication": 1})
            leader = retrying(client.GetTopic, topic="orders").topic.partitions[0].leader
        nodes.pop(leader).kill()
        with Client(next(iter(nodes.values()))) as client:

            def leaders():
                listed = [one for one in retrying(client.ListTopics).topics if one.name == "orders"]
                topics = [retrying(client.GetTopic, topic="orders").topic, *listed]
                return [topic.partitions[0].leader for topic in topics]

            wait_for("no leader in either answer", lambda: leaders() == ["", ""], 60)


def test_shutdown_ends_streams_with_a_retryable_status(tmp_path):
    with GrpcNode(tmp_path) as node, Client(node) as client:
        topic = client.subscription(node.create_topic("orders"))
        health = HealthStub(client.channel).Watch(HealthCheckRequest(), TIMEOUT)
        assert HealthCheckResponse.SERVING in (response.status for response in health)
        request = PublishStreamRequest(messages=[{"topic": topic}])
        with subscribe(client, topic, 9) as consuming, Stream(client.PublishStream) as publishing:
            publishing.send(request)
            assert len(consuming.receive(1)) == 1
            node.process.terminate()
            assert next(publishing.responses).results[0].stored == STORED_YES
            with fails(Code.UNAVAILABLE, "shutting down") as trailers:
                next(publishing.responses)
            assert trailers["sprawl-stored"] == "no"
            with fails(Code.UNAVAILABLE, "shutting down"):
                next(consuming.responses)
        assert next(health).status == HealthCheckResponse.NOT_SERVING
        assert node.process.wait(TIMEOUT) == 0
        assert "timed out draining" not in node.log.read_text()
