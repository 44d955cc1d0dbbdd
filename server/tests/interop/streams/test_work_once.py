"""The consumers that get a redriven message, and the time at which sinks write a delayed one."""

import json
import threading
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition
from connector_calls import connector_flags, create, read, wait_until
from nodes import Node, wait_for


class Webhook(ThreadingHTTPServer):
    """Records the messages that it accepts. It rejects those that are sent to `rejected` paths."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.accepted: list[tuple[str, int, float]] = []
        self.rejected: set[str] = set()

    def offsets(self, name: str) -> list[int]:
        return [offset for path, offset, _ in list(self.accepted) if path == name]


class Handler(BaseHTTPRequestHandler):
    server: Webhook

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        name = self.path[1:]
        is_rejected = name in self.server.rejected
        if not is_rejected:
            self.server.accepted.append((name, body["offset"], datetime.now().timestamp()))
        self.send_response(400 if is_rejected else 204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def webhook() -> Iterator[Webhook]:
    with Webhook() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, webhook: Webhook) -> Iterator[Node]:
    folder = tmp_path_factory.mktemp("node")
    allowed = [f"127.0.0.1:{webhook.server_port}"]
    with Node(folder, connector_flags(folder, allowed, key="the-signing-key-of-the-tests")) as node:
        yield node


def add_sink(node: Node, webhook: Webhook, name: str, topic: str) -> None:
    url = f"http://127.0.0.1:{webhook.server_port}/{name}"
    create(node, name, "webhook_sink", topic, {"url": url, "signing_secret": "key"})


def publish(node: Node, topic: str, amount: int = 1, **fields: object) -> None:
    node.call("POST", "/publish", {"topic": topic, "payload": {"amount": amount}, **fields})


def pull(node: Node, name: str) -> list[Any]:
    return node.get(f"/subscriptions/{name}/messages?max=10&wait=10s")["messages"]


def reject_and_redrive(node: Node, topic: str) -> None:
    """Has the subscription that is named after `topic` reject its only message."""
    tokens = [message["ack_token"] for message in pull(node, topic)]
    node.call("POST", f"/subscriptions/{topic}/nack", {"tokens": tokens, "dead_letter": True})
    wait_for("the topic", lambda: node.request("GET", f"/topics/_dead.{topic}")[0] == 200)
    read(node, f"_dead.{topic}", 1)
    assert node.call("POST", f"/topics/_dead.{topic}/redrive", {})["redriven"] == 1
    assert [message["offset"] for message in pull(node, topic)] == [1]


def kafka_offsets(node: Node, topic: str, count: int) -> list[int]:
    with closing(Consumer({"bootstrap.servers": node.address, "group.id": "readers"})) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return [message.offset() for message in consumer.consume(count, timeout=30)]


@pytest.mark.parametrize("topic", ["plain", "compacted"])
def test_other_consumers_pass_the_copy(node: Node, webhook: Webhook, topic: str) -> None:
    def rows(sql: str) -> list[Any]:
        return node.call("POST", "/sql", {"sql": sql})["rows"]

    node.call("PUT", f"/topics/{topic}", {"partitions": 1, "compaction": topic == "compacted"})
    for name in (topic, f"{topic}-idle"):
        node.call("POST", "/subscribe", {"id": name, "topics": [topic]})
    add_sink(node, webhook, topic, topic)
    publish(node, topic, 100, key="a")
    query = f"SELECT amount FROM {topic} (amount BIGINT)"
    node.call("POST", "/sql", {"sql": f"CREATE STREAM {topic}_out WITH (partitions = 1) AS {query}"})
    reject_and_redrive(node, topic)
    assert node.get(f"/subscriptions/{topic}-idle")["pending"] == 1

    publish(node, topic, 5, key="b")
    expected = [{"amount": 100}, {"amount": 5}]
    assert rows(query) == expected
    assert [json.loads(one["payload"]) for one in read(node, f"{topic}_out", 2)] == expected
    wait_until(node, topic, lag=0)
    assert webhook.offsets(topic) == kafka_offsets(node, topic, 2) == [0, 2]
    assert [message["offset"] for message in pull(node, f"{topic}-idle")] == [0, 2]


def test_copy_is_for_all_once_compaction_has_removed_its_original(node: Node) -> None:
    def is_compacted() -> bool:
        node.call("POST", "/store/compact", {})
        return read(node, "prices", 1)[0]["offset"] == 1

    node.call("PUT", "/topics/prices", {"partitions": 1, "compaction": True})
    node.call("POST", "/subscribe", {"id": "prices", "topics": ["prices"]})
    publish(node, "prices", key="a")
    reject_and_redrive(node, "prices")
    node.request("DELETE", "/subscriptions/prices")
    wait_for("the compaction", is_compacted, 60)
    node.call("POST", "/subscribe", {"id": "late", "topics": ["prices"], "from": "earliest"})
    assert [message["offset"] for message in pull(node, "late")] == [1]
    assert kafka_offsets(node, "prices", 1) == [1]
    assert len(node.call("POST", "/sql", {"sql": "SELECT * FROM prices"})["rows"]) == 1


def test_dead_letter_of_a_sink_returns_only_to_it(node: Node, webhook: Webhook) -> None:
    node.call("PUT", "/topics/parcels", {"partitions": 1})
    node.call("POST", "/subscribe", {"id": "parcels", "topics": ["parcels"]})
    webhook.rejected.add("broken")
    for name in ("broken", "working"):
        add_sink(node, webhook, name, "parcels")
    publish(node, "parcels")
    read(node, "_dead.connectors.broken", 1)
    webhook.rejected.clear()
    node.call("POST", "/topics/_dead.connectors.broken/redrive", {})
    publish(node, "parcels")
    for name, offsets in [("broken", [1, 2]), ("working", [0, 2])]:
        wait_until(node, name, lag=0)
        assert webhook.offsets(name) == offsets
    assert [message["offset"] for message in pull(node, "parcels")] == [0, 2]


def test_forwarded_copy_reaches_every_consumer(node: Node) -> None:
    node.call("POST", "/subscribe", {"id": "forwarded", "topics": ["forwarded"]})
    headers = {"Sprawl-Redriven-To": "mail", "Region": "eu", "Sprawl-Redriven-During": "0 1"}
    publish(node, "forwarded", id="redriven-" + "0" * 32, headers=headers)
    publish(node, "forwarded", id="redriven-1", headers=headers)
    received = {message["id"]: message["headers"] for message in pull(node, "forwarded")}
    assert received == {"redriven-" + "0" * 32: {"Region": "eu"}, "redriven-1": headers}


def test_sink_writes_a_delayed_message_when_it_is_due(node: Node, webhook: Webhook) -> None:
    node.call("PUT", "/topics/reminders", {"partitions": 1})
    add_sink(node, webhook, "reminders", "reminders")
    publish(node, "reminders", delay="1h")
    publish(node, "reminders", delay="2s")
    publish(node, "reminders")
    wait_until(node, "reminders", messages=2, lag=0)
    assert sorted(webhook.offsets("reminders")) == [1, 2]
    due = datetime.fromisoformat(read(node, "reminders", 3)[1]["deliver_at"]).timestamp()
    [posted] = [at for name, offset, at in webhook.accepted if (name, offset) == ("reminders", 1)]
    # Cluster time may differ a little from the clock of the test.
    assert posted > due - 0.5


def test_sink_writes_a_delayed_message_that_has_left_the_log(node: Node, webhook: Webhook) -> None:
    def is_trimmed() -> bool:
        return node.get("/topics/bulky/messages?max=1")["start_offset"] > 0

    node.call("PUT", "/topics/bulky", {"partitions": 1})
    publish(node, "bulky", delay="5s")
    node.call("POST", "/publish/batch", [{"topic": "bulky", "payload": "x" * 200_000}] * 20)
    add_sink(node, webhook, "bulky", "bulky")
    wait_until(node, "bulky", lag=0)
    node.call("POST", "/connectors/bulky/pause")
    node.call("PATCH", "/topics/bulky", {"retention_bytes": 1 << 20})
    wait_for("the trim", is_trimmed, 60)
    node.call("POST", "/connectors/bulky/resume")
    wait_until(node, "bulky", messages=21, status="running")
    assert sorted(webhook.offsets("bulky")) == list(range(21))
