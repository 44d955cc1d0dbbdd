"""The routes under /mqtt, `sprawlctl mqtt`, metrics, and the options of the listener."""

import json

import pytest
from mqtt_nodes import MqttNode
from nodes import wait_for
from wire import SHUTTING_DOWN, TOO_LARGE, Will, frame


@pytest.fixture
def node(tmp_path):
    """A node for one test, so that lists and counters are exact."""
    with MqttNode(tmp_path) as started:
        yield started


def test_sessions_are_listed_described_and_deleted(node, connect):
    online = connect("a", will=Will("status"))
    offline = connect("b/1", persistent=True)
    offline.subscribe("lamps/+", 2)
    offline.disconnect()
    online.publish("lamps/1", b"on")
    wait_for("a queued message", lambda: node.get("/mqtt/sessions/b%2F1")["queued"] == 1)

    page = node.get("/mqtt/sessions?limit=1")
    (first,) = page["sessions"]
    assert (first["client_id"], first["node"], first["has_will"]) == ("a", node.name, True)
    (second,) = node.get(f"/mqtt/sessions?after={page['next']}")["sessions"]
    assert (second["client_id"], second["connected"], second["expiry"]) == ("b/1", False, 600)
    assert second["subscriptions"] == [{"filter": "lamps/+", "qos": 2}]

    assert node.get("/mqtt/sessions?limit=1&text=B/") == {"sessions": [second], "next": None}
    assert node.get(f"/mqtt/sessions?text={node.name}")["sessions"] == [first]

    node.call("DELETE", "/mqtt/sessions/a")
    assert online.wait_until_closed() >= 0x80
    node.call("DELETE", "/mqtt/sessions/b%2F1")
    assert node.request("DELETE", "/mqtt/sessions/b%2F1")[0] == 404
    assert not connect("b/1", persistent=True).connack.session_present


def test_retained_messages_are_listed_and_deleted(node, connect):
    assert node.retained("#") == []
    client = connect()
    topics = ["doors/1", "lamps/1", "lamps/2"]
    for topic in topics:
        client.publish(topic, b"on", retain=True)
    assert node.retained("#") == topics
    page = node.get("/mqtt/retained?filter=lamps/%2B&limit=1")
    (message,) = page["messages"]
    assert (message["name"], message["topic"], message["qos"]) == ("lamps/1", "mqtt", 1)
    assert page["next"] == "lamps/1"
    assert node.get("/mqtt/retained?text=LAMPS&limit=1") == page
    page = node.get("/mqtt/retained?text=s/2&limit=1")
    assert ([one["name"] for one in page["messages"]], page["next"]) == (["lamps/2"], None)
    assert node.request("GET", "/mqtt/retained?filter=a%23")[0] == 422

    node.call("DELETE", "/mqtt/retained?name=lamps/1")
    assert node.retained("#") == ["doors/1", "lamps/2"]
    client.subscribe("lamps/1")
    client.assert_nothing_waits("lamps/1")


def test_consequences_of_a_topic_have_its_sessions_and_retained_messages(node, connect):
    offline = connect("a", persistent=True)
    offline.subscribe("lamps/+", 1)
    offline.disconnect()
    client = connect("b", persistent=True)
    for name in ["doors/1", "lamps/1"]:
        client.publish(name, b"on", retain=True)
    node.call("PUT", "/topics/other", {})

    report = node.get("/topics/mqtt/consequences")
    counts = {one["kind"]: one["count"] for one in report["consequences"]}
    assert counts == {"messages": 2, "mqtt_retained": 2, "mqtt_sessions": 1}
    assert report["incomplete"] == []
    assert node.get("/topics/other/consequences") == {"consequences": [], "incomplete": []}


def test_list_and_deletion_follow_every_acknowledged_publish(node, connect):
    client = connect()

    def retain_behind_backlog():
        node.call("POST", "/publish/batch", [{"topic": "mqtt", "key": "a", "payload": "x"}] * 1000)
        client.publish("a", b"on", retain=True)

    for _ in range(20):
        retain_behind_backlog()
        assert node.retained("#") == ["a"]
        retain_behind_backlog()
        node.call("DELETE", "/mqtt/retained?name=a")
        assert node.retained("#") == []


def test_sprawlctl_manages_sessions_and_retained_messages(node, connect):
    client = connect("meter-7", persistent=True)
    client.subscribe("commands/#")
    client.publish("meters/7", b"12", retain=True)
    assert "meter-7" in node.sprawlctl("mqtt", "sessions")
    assert "commands/#" in node.sprawlctl("mqtt", "session", "meter-7")
    assert json.loads(node.sprawlctl("--output", "json", "mqtt", "session", "meter-7"))["connected"]
    assert "meters/7" in node.sprawlctl("mqtt", "retained")

    node.sprawlctl("mqtt", "delete-retained", "meters/7")
    node.sprawlctl("mqtt", "delete-session", "meter-7")
    assert node.retained("#") == []
    assert not node.has_session("meter-7")


def test_metrics_count_connections_messages_and_errors(node, connect, dial):
    replaced = connect("a")
    client = connect("a")
    broken = connect()
    broken.send(frame(0))
    for closed in (replaced, broken):
        closed.wait_until_closed()
        closed.close()
    rejected = dial()
    rejected.connect("a" * 257)
    rejected.close()
    client.subscribe("a")
    client.assert_nothing_waits("a")

    gauges = ["connections", "subscriptions"]
    counters = ["received_messages", "sent_messages", "takeovers", "protocol_errors"]
    for metric in gauges + [f"{name}_total" for name in [*counters, "rejected_connections"]]:
        wait_for(
            f"{metric} to be 1", lambda metric=metric: node.metric(f"sprawl_mqtt_{metric}") == 1
        )
    assert node.metric("sprawl_mqtt_received_bytes_total") > 257
    assert node.metric("sprawl_mqtt_sent_bytes_total") > 0
    assert node.metric("sprawl_delivered_total") == 1

    for qos in (0, 2):
        client.subscribe(f"qos/{qos}", qos)
        client.publish(f"qos/{qos}", b"x", qos=2)
        assert client.receive().qos == qos
    # The node has sent PUBREL, so it has read both the PUBACK and the PUBREC.
    assert node.metric("sprawl_acknowledged_total") == 2
    of_topic = 'sprawl_topic_acknowledged_total{topic="mqtt"} 2\n'
    wait_for("the topic's count", lambda: of_topic in node.request("GET", "/metrics")[1])


def test_state_survives_a_controlled_shutdown(node, connect):
    client = connect("a", persistent=True)
    client.subscribe("queued")
    client.publish("retained", b"retained", retain=True)
    node.process.terminate()
    client.assert_closed_with(SHUTTING_DOWN)
    client.close()
    assert node.process.wait() == 0

    node.start()
    node.wait_until_ready()
    other = connect()
    other.publish("queued", b"queued")
    other.subscribe("retained")
    assert other.receive().payload == b"retained"
    assert connect("a", persistent=True).receive().payload == b"queued"


def test_options_set_the_limits(tmp_path, connect):
    flags = ["--mqtt-max-packet-size", "1KiB", "--mqtt-max-keep-alive", "1m"]
    with MqttNode(tmp_path, [*flags, "--mqtt-max-session-expiry", "30s"], name="limited") as node:
        client = connect("a", persistent=True, to=node, keep_alive=120)
        limits = client.connack.properties
        assert (limits["ServerKeepAlive"], limits["SessionExpiryInterval"]) == (60, 30)
        # The headers of these packets take 9 bytes.
        client.publish("a", bytes(limits["MaximumPacketSize"] - 9))
        client.send_publish("a", bytes(1024 - 8))
        client.assert_closed_with(TOO_LARGE)
