"""The errors, recipients and retention of dead letters, and jobs that are due at a time."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from connector_calls import append, read
from nodes import Node, wait_for


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("queues"), []) as node:
        yield node


def subscribe(node: Node, name: str, topic: str) -> None:
    node.call("POST", "/subscribe", {"id": name, "topics": [topic], "from": "earliest"})


def pull(node: Node, name: str) -> list[Any]:
    return node.get(f"/subscriptions/{name}/messages?max=10&wait=10s")["messages"]


def nack(node: Node, name: str, **options: Any) -> None:
    tokens = [message["ack_token"] for message in pull(node, name)]
    node.call("POST", f"/subscriptions/{name}/nack", {"tokens": tokens, **options})


def dead_letters(node: Node, topic: str, count: int) -> list[Any]:
    wait_for("the topic", lambda: node.request("GET", f"/topics/_dead.{topic}")[0] == 200)
    return read(node, f"_dead.{topic}", count)


def test_dead_letter_has_the_last_error(node: Node) -> None:
    subscribe(node, "errors", "errors")
    node.call("POST", "/publish", {"topic": "errors", "payload": "job"})
    nack(node, "errors", error="first")
    nack(node, "errors", error="second\n" + "é" * 1000)
    nack(node, "errors", dead_letter=True)
    [letter] = dead_letters(node, "errors", 1)
    assert letter["headers"]["Sprawl-Dead-Error"] == "second " + "é" * 508


def test_only_the_failed_subscription_gets_a_redriven_letter(node: Node) -> None:
    redrive = "/topics/_dead.orders/redrive"
    subscribe(node, "mail", "orders")
    append(node, "orders", [(key, "job") for key in "abc"])
    nack(node, "mail", dead_letter=True)
    dead_letters(node, "orders", 3)
    node.call("POST", redrive, {"offsets": [1]})
    subscribe(node, "billing", "orders")
    subscribe(node, "review", "_dead.orders")
    for name, offsets in [("mail", [3]), ("billing", [0, 1, 2]), ("review", [0, 2])]:
        assert [message["offset"] for message in pull(node, name)] == offsets
    node.request("DELETE", "/subscriptions/mail")
    assert node.request("POST", redrive, {})[0] == 409
    assert node.call("POST", redrive, {"to": "all"}) == {"redriven": 2, "left": 0}
    assert len(pull(node, "billing")) == 2


def test_dead_letters_follow_a_longer_retention_unless_theirs_was_shortened(node: Node) -> None:
    for topic, retention, follows in [("kept", "7d", True), ("brief", "1h", False)]:
        node.call("PUT", f"/topics/{topic}", {})
        subscribe(node, topic, f"_dead.{topic}")
        node.call("PATCH", f"/topics/_dead.{topic}", {"retention": retention})
        node.call("PATCH", f"/topics/{topic}", {"retention": None})
        assert (node.get(f"/topics/_dead.{topic}")["config"]["retention"] is None) == follows


def test_job_waits_for_its_time(node: Node) -> None:
    subscribe(node, "timed", "timed")
    due = datetime.now(UTC) + timedelta(hours=1)
    job = {"topic": "timed", "payload": "job", "deliver_at": due.isoformat()}
    node.call("POST", "/publish", job)
    node.call("POST", "/publish", job | {"deliver_at": "2020-01-01T00:00:00Z"})
    assert [message["offset"] for message in pull(node, "timed")] == [1]
    stored = datetime.fromisoformat(read(node, "timed", 2)[0]["deliver_at"])
    assert abs(stored - due) < timedelta(minutes=1)
    for change in [{"delay": "1s"}, {"deliver_at": "soon"}, {"ttl": "1m"}]:
        assert node.request("POST", "/publish", job | change)[0] == 422
