"""A subscriber whose session has no expiry gets a burst that does not fit in its mailbox."""

from collections.abc import Callable
from pathlib import Path

import pytest
from mqtt_nodes import MqttNode
from nodes import wait_for
from wire import QUOTA_EXCEEDED, Client, numbered

Connect = Callable[..., Client]
# So many messages of 1 MB overflow a mailbox.
BURST = 12


def overflow(publisher: Client, topic: str) -> None:
    """Publishes a burst, and waits until the node has passed it to the mailboxes."""
    for payload in numbered(BURST):
        publisher.publish(topic, payload.ljust(1_000_000))
    publisher.subscribe(f"marker/{topic}")
    publisher.assert_nothing_waits(f"marker/{topic}")


def take(subscriber: Client, count: int) -> list[bytes]:
    return [payload.rstrip() for payload in subscriber.payloads(count)]


def test_burst_waits_in_the_log_and_keeps_its_order(connect: Connect, name: str) -> None:
    subscriber = connect(ReceiveMaximum=1)
    publisher = connect()
    subscriber.subscribe(f"{name}/+")
    overflow(publisher, f"{name}/a")
    publisher.publish(f"{name}/b", b"between", 0)
    publisher.publish(f"{name}/b/c", b"unwanted")
    assert take(subscriber, BURST - 1) == numbered(BURST - 1)
    # The second overflow begins before the subscriber has read all of the first.
    overflow(publisher, f"{name}/c")
    assert take(subscriber, BURST + 2) == [b"11", b"between", *numbered(BURST)]
    subscriber.assert_nothing_waits(f"{name}/a")


def test_burst_of_qos_0_waits_in_the_log(connect: Connect, name: str) -> None:
    subscriber = connect(ReceiveMaximum=1)
    publisher = connect()
    subscriber.subscribe(f"{name}/first")
    subscriber.subscribe(f"{name}/burst", 0)
    # The second message waits for the window, so that no socket buffer can take the burst.
    for payload in (b"a", b"b"):
        publisher.publish(f"{name}/first", payload)
    overflow(publisher, f"{name}/burst")
    assert take(subscriber, BURST + 2) == [b"a", b"b", *numbered(BURST)]
    subscriber.assert_nothing_waits(f"{name}/burst")


def test_message_that_falls_due_behind_a_burst_arrives_once(
    node: MqttNode, connect: Connect, name: str
) -> None:
    subscriber = connect(ReceiveMaximum=1)
    publisher = connect()
    subscriber.subscribe(name)
    overflow(publisher, name)
    publisher.subscribe(name)
    for delay in ("1h", "50ms"):
        body = {"topic": "mqtt", "key": name, "payload": delay, "delay": delay}
        node.call("POST", "/publish", body)
    assert publisher.receive().payload == b"50ms"
    assert take(subscriber, BURST + 1) == [*numbered(BURST), b"50ms"]
    subscriber.assert_nothing_waits(name)


def test_gap_disconnects_only_above_qos_0(tmp_path: Path, connect: Connect) -> None:
    with MqttNode(tmp_path) as node:
        subscriber = connect(to=node, ReceiveMaximum=1)
        subscriber.subscribe("a")
        tolerant = connect(to=node, ReceiveMaximum=1)
        tolerant.subscribe("first")
        tolerant.subscribe("a", 0)
        publisher = connect(to=node)
        for payload in (b"x", b"y"):
            publisher.publish("first", payload)
        overflow(publisher, "a")
        node.call("DELETE", "/topics/mqtt/messages")
        with pytest.raises(ConnectionResetError, match=f"DISCONNECT {QUOTA_EXCEEDED:#x}"):
            subscriber.payloads(BURST)
        # Nine messages fill the mailbox.
        assert take(tolerant, 11) == [b"x", b"y", *numbered(9)]
        dropped = "sprawl_mqtt_dropped_messages_total"
        wait_for("the metric", lambda: node.metric(dropped) == BURST - 9)
        tolerant.assert_nothing_waits("a")
        assert node.metric("sprawl_mqtt_slow_consumers_total") == 1
