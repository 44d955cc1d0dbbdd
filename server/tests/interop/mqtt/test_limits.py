"""The limits that are settings. Whatever exceeds one is refused, and nothing else changes."""

import pytest
from mqtt_nodes import MqttNode
from wire import PUBLISH, QUOTA_EXCEEDED, SUBACK, SUBSCRIBE, V3, frame, string, u16

LIMITS = {"subscriptions": "600", "retained-size": "1MiB", "packet-size": "2MiB"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    flags = [f"--mqtt-max-{name}={value}" for name, value in LIMITS.items()]
    with MqttNode(tmp_path_factory.mktemp("limits"), flags) as started:
        yield started


@pytest.mark.parametrize("persistent", [False, True])
def test_subscriptions_of_a_session_are_limited(connect, name, persistent):
    client = connect(name, persistent)
    filters = b"".join(string(f"{name}/{number}") + b"\x21" for number in range(601))
    client.send(frame(SUBSCRIBE, u16(1) + b"\0" + filters, flags=2))
    assert client.expect(SUBACK).code == [1] * 600 + [QUOTA_EXCEEDED]
    assert client.subscribe(f"{name}/0", 2) == 2
    client.assert_nothing_waits(f"{name}/599")


def test_retained_message_that_does_not_fit_is_refused_and_the_old_one_stays(node, connect):
    client, lasting = connect(), connect("lasting", persistent=True)
    assert client.try_publish("huge", bytes(1_600_000), retain=True) == 0x83
    for number in range(9):
        client.publish(f"doc/{number}", bytes(100_000), retain=True)
    client.subscribe("doc/8")
    client.receive()

    assert client.try_publish("doc/9", bytes(100_000), retain=True) == QUOTA_EXCEEDED
    assert lasting.try_publish("doc/0", bytes(200_000), 2, retain=True) == QUOTA_EXCEEDED
    old = connect(version=V3)
    old.send_publish("doc/9", bytes(100_000), retain=True)
    old.wait_until_closed()
    assert old.unread == node.messages("mqtt", "doc/9") == []

    client.publish("doc/1", b"1" * 100_000, retain=True)
    client.subscribe("doc/0")
    assert len(client.expect(PUBLISH).payload) == 100_000


def test_sessions_are_limited(tmp_path, dial):
    with MqttNode(tmp_path, ["--mqtt-max-sessions=4"]) as small:
        codes = [dial(small).connect(f"c{number}").code for number in range(30)]
    assert sorted(codes) == [0] * 4 + [QUOTA_EXCEEDED] * 26
