"""Messages that cross between MQTT, HTTP and Kafka, and the rules that map them to topics."""

import base64
import time

import pytest
from mqtt_nodes import MqttNode
from nodes import wait_for

RULES = ["--mqtt-topic", "devices", "--mqtt-rules", "sensors/+/alarm=alarms,sensors/#=telemetry"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with MqttNode(tmp_path_factory.mktemp("rules"), RULES) as started:
        yield started


def test_first_matching_rule_selects_the_topic(node, connect):
    client = connect()
    client.subscribe("+/1/+")
    stored_in = {
        "sensors/1/alarm": "alarms",
        "sensors/1/heat": "telemetry",
        "lamps/1/on": "devices",
    }
    for key, topic in stored_in.items():
        client.publish(key, b"value")
        assert client.receive().topic == key
        assert [other for other in stored_in.values() if node.messages(other, key)] == [topic]


def test_http_reads_an_mqtt_message(node, connect, name):
    client = connect()
    client.publish(name, b"21.5", ContentType="text/plain", UserProperty=[("unit", "C")])
    client.publish(name, b"\xff\x00")
    text, binary = node.messages("devices", name)
    assert (text["payload"], text["content_type"]) == ("21.5", "text/plain")
    assert text["headers"]["unit"] == "C"
    assert base64.b64decode(binary["payload_base64"]) == b"\xff\x00"


@pytest.mark.parametrize("persistent", [False, True])
def test_mqtt_receives_an_http_message(node, connect, name, persistent):
    client = connect(name, persistent)
    client.subscribe(name, 2)
    body = {"key": name, "payload": "on", "content_type": "text/plain", "headers": {"by": "ann"}}
    node.call("POST", "/publish", {"topic": "devices", **body})
    message = client.receive()
    assert (message.topic, message.payload, message.qos) == (name, b"on", 1)
    assert message.properties == {"ContentType": "text/plain", "UserProperty": [("by", "ann")]}


@pytest.mark.parametrize("persistent", [False, True])
def test_message_whose_key_does_not_map_to_its_topic_is_skipped(node, connect, name, persistent):
    client = connect(name, persistent)
    client.subscribe(f"{name}/#")
    for topic, key in [("devices", None), ("devices", f"{name}/+"), ("telemetry", name)]:
        node.call("POST", "/publish", {"topic": topic, "key": key, "payload": "skipped"})
    client.assert_nothing_waits(name)


def test_http_reads_a_retained_payload(node, connect, name):
    client = connect()
    path = f"/mqtt/retained/message?name={name}"
    client.publish(name, b"21.5", retain=True, ContentType="a/b", UserProperty=[("unit", "C")])
    found = node.get(path)
    assert (found["topic"], found["payload"], found["content_type"]) == ("devices", "21.5", "a/b")
    assert found["user_properties"] == [["unit", "C"]]
    assert node.sprawlctl("mqtt", "get-retained", name) == "21.5\n"
    assert node.request("GET", f"{path}&topic=alarms")[0] == 404
    client.publish(name, b"\xff\x00", retain=True)
    assert base64.b64decode(node.get(path)["payload_base64"]) == b"\xff\x00"
    client.publish(name, b"", retain=True)
    assert node.request("GET", path)[0] == 404


def test_retained_message_in_the_wrong_topic_is_refused_or_marked(node, connect, name):
    def listed():
        messages = node.get(f"/mqtt/retained?filter={name}")["messages"]
        return {message["topic"]: message.get("maps_to") for message in messages}

    connect().publish(name, b"right", retain=True)
    stray = {"topic": "telemetry", "key": name, "headers": {"mqtt-retain": "1"}}
    status, problem = node.request("POST", "/publish", {**stray, "payload": "wrong"})
    assert status == 422
    assert "maps to topic" in str(problem)

    node.kcat("-P", "-t", "telemetry", "-K", ":", "-H", "mqtt-retain=1", text=f"{name}:wrong\n")
    wait_for("the mark", lambda: listed() == {"devices": None, "telemetry": "devices"})
    assert node.get(f"/mqtt/retained/message?name={name}")["payload"] == "right"
    node.call("POST", "/publish", {**stray, "payload": ""})
    assert listed() == {"devices": None}


def test_kafka_reads_an_mqtt_message(node, connect):
    connect().publish("sensors/kafka/alarm", b"smoke", UserProperty=[("room", "7")])
    lines = node.kcat("-C", "-t", "alarms", "-e", "-f", r"%k|%s|%h\n").splitlines()
    (line,) = [line for line in lines if line.startswith("sensors/kafka/alarm|smoke|")]
    assert "room=7" in line


@pytest.mark.parametrize("persistent", [False, True])
def test_mqtt_receives_a_kafka_record(node, connect, name, persistent):
    client = connect(name, persistent)
    client.subscribe(name)
    node.kcat("-P", "-t", "devices", "-K", ":", "-H", "by=bob", text=f"{name}:off\n")
    message = client.receive()
    assert (message.topic, message.payload) == (name, b"off")
    assert message.properties == {"UserProperty": [("by", "bob")]}


def test_header_that_mqtt_cannot_express_does_not_block_delivery(node, connect, name):
    client = connect()
    client.subscribe(name)
    node.kcat("-P", "-t", "devices", "-K", ":", "-H", b"binary=\xff", text=f"{name}:value\n")
    assert client.receive().payload == b"value"


@pytest.mark.parametrize("kind", ["clean", "persistent", "qos0", "shared"])
def test_delayed_message_waits_and_holds_no_other_back(node, connect, name, kind):
    client = connect(name, kind in ("persistent", "qos0"))
    client.subscribe(f"$share/g/{name}" if kind == "shared" else name, int(kind != "qos0"))
    body = {"topic": "devices", "key": name, "headers": {"mqtt-retain": "1"}}
    node.call("POST", "/publish", {**body, "payload": "never", "delay": "1h"})
    node.call("POST", "/publish", {**body, "payload": "now"})
    assert client.receive().payload == b"now"
    began = time.monotonic()
    node.call("POST", "/publish", {**body, "payload": "soon", "delay": "1s"})
    assert client.receive().payload == b"soon"
    assert time.monotonic() - began > 0.9
