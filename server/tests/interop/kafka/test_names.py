"""Names that Kafka accepts, and that are not valid in the other protocols."""

from pathlib import Path

import pytest
from nodes import Node

from clients import TIMEOUT, admin, consumer, producer, receive, send, values


def test_topic_with_an_empty_level_survives_a_restart_and_is_read_over_http(tmp_path: Path) -> None:
    topic = "db..orders"
    with Node(tmp_path) as node:
        assert node.request("PUT", f"/topics/{topic}", {})[0] == 422
        send(producer(node), topic, [b"first"])
        node.call("POST", "/subscribe", {"id": "reader", "topics": [topic]})
        node.stop()
        node.start()
        node.wait_until_ready()
        assert node.payloads(topic) == ["first"]
        assert node.get("/subscriptions/reader")["topics"] == [topic]
        node.call("GET", f"/offsets/{topic}/reader")
        node.call("DELETE", f"/topics/{topic}")
        assert topic not in node.topics()


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("repeats", [1, 100])
def test_group_id_is_any_text(node: Node, name: str, protocol: str, repeats: int) -> None:
    topic = f".{name}."
    group = f"{name} " + "/a_b" * repeats
    send(producer(node), topic, [b"first"])
    with consumer(node, group, {"group.protocol": protocol}) as member:
        member.subscribe([topic])
        assert values(receive(member, 1)) == [b"first"]
    client = admin(node)
    listed = client.list_consumer_groups().result(TIMEOUT).valid
    assert [one.group_id for one in listed if one.group_id.startswith(name)] == [group]
