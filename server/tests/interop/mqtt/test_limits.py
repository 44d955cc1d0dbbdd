"""The limits that are settings. Whatever exceeds one is refused, and nothing else changes."""

import pytest
from mqtt_nodes import MqttNode
from nodes import wait_for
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
    client = connect()
    lasting = connect("lasting", persistent=True)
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


@pytest.mark.smoke
def test_backlog_and_retained_messages_cover_more_than_64_partitions(tmp_path, dial):
    with MqttNode(tmp_path, ["--mqtt-rules=big/#=big"]) as wide:
        wide.call("PUT", "/topics/big", {"partitions": 64})
        wide.call("PUT", "/topics/mqtt", {"partitions": 1, "routing": "range"})
        absent = dial(wide)
        client = dial(wide)
        absent.connect("absent", clean=False, SessionExpiryInterval=600)
        assert absent.subscribe("#") == 1
        absent.disconnect()
        wide.call("POST", "/topics/mqtt/partitions/0/split")

        client.connect("c")
        lamps = [f"lamps/{number:02}" for number in range(20)]
        for topic in ["big/1", *lamps[:10]]:
            client.publish(topic, b"on", retain=True)
        message = {"topic": "mqtt", "payload": "on", "headers": {"mqtt-retain": "1"}}
        for topic in lamps[10:]:
            wide.call("POST", "/publish", {**message, "key": topic})
        assert wide.retained("lamps/+") == lamps
        assert wide.retained("big/+") == ["big/1"]
        returned = dial(wide)
        returned.connect("absent", clean=False, SessionExpiryInterval=600)
        assert sorted(returned.receive().topic for _ in range(21)) == ["big/1", *lamps]
        returned.assert_nothing_waits("last")

        wide.call("DELETE", "/topics/big")
        client.publish(lamps[0], b"", retain=True)
        assert wide.retained("lamps/+") == lamps[1:]
        wait_for("the sweep", lambda: wide.retained("big/+") == [])


def test_backlog_of_many_filters_is_found_in_many_partitions(tmp_path, connect, name):
    with MqttNode(tmp_path) as wide:
        wide.create_topic("mqtt", 70)
        absent = connect(name, persistent=True, to=wide)
        client = connect(to=wide)
        assert [absent.subscribe(f"{number}/+") for number in range(10)] == [1] * 10
        absent.disconnect()
        topics = [f"{number}/{leaf}" for number in range(12) for leaf in "abc"]
        for topic in topics:
            client.publish(topic, b"on")
        wait_for("the count", lambda: wide.metric("sprawl_mqtt_queued_messages") == 30)
        returned = connect(name, persistent=True, to=wide)
        assert sorted(returned.receive().topic for _ in range(30)) == topics[:30]
        returned.assert_nothing_waits("0/a")


@pytest.mark.long
def test_partition_beyond_the_limit_refuses_sessions_but_retains(tmp_path, connect, name):
    with MqttNode(tmp_path, ["--mqtt-rules=a/#=a,b/#=b"]) as wide:
        for topic, partitions in [("a", 1024), ("b", 1024), ("mqtt", 1)]:
            wide.create_topic(topic, partitions)
        client = connect(name, persistent=True, to=wide)
        assert [client.subscribe(one) for one in ("a/1", "b/1", "c")] == [1, 1, QUOTA_EXCEEDED]
        wait_for("the finding", lambda: "cannot read mqtt/0" in str(wide.get("/health")))
        client.publish("c", b"on", retain=True)
        assert wide.retained("c") == ["c"]

        wide.call("DELETE", "/topics/a")
        wait_for("its end", lambda: "cannot read" not in str(wide.get("/health")))
        assert client.subscribe("c") == 1
        assert client.payloads(1) == [b"on"]
