"""Backlogs, presence, the topics below `$SYS`, bridges and further listeners."""

import json
import ssl
from types import SimpleNamespace

import pytest
from mqtt_nodes import MqttNode
from nodes import reserve_port, wait_for
from wire import (
    CONNACK,
    NOT_AUTHORIZED,
    PUBACK,
    PUBLISH,
    V3,
    Will,
    numbered,
)


def publish_over_http(node, key, payloads):
    for first in range(0, len(payloads), 1000):
        part = payloads[first : first + 1000]
        batch = [{"topic": "mqtt", "key": key, "payload": one.decode()} for one in part]
        node.call("POST", "/publish/batch", batch)


@pytest.mark.parametrize("is_connected", [False, True])
def test_backlog_is_bounded_by_retention_alone(node, connect, name, is_connected):
    client = connect(name, persistent=True)
    client.subscribe(name)
    if not is_connected:
        client.disconnect()
    publish_over_http(node, name, numbered(11_000))
    if not is_connected:
        client = connect(name, persistent=True)
    assert client.payloads(11_000) == numbered(11_000)
    client.assert_nothing_waits(name)


@pytest.mark.parametrize("qos", [0, 1])
def test_subscribing_again_keeps_the_backlog_ahead_of_the_retained_value(node, connect, name, qos):
    client = connect(name, persistent=True)
    client.subscribe(name)
    client.disconnect()
    publish_over_http(node, name, numbered(2_000))
    connect().publish(name, b"latest", retain=True)
    client = connect(name, persistent=True)
    assert client.subscribe(name, qos) == qos
    assert client.payloads(2_002) == [*numbered(2_000), b"latest", b"latest"]
    client.assert_nothing_waits(name)


def test_metric_counts_the_backlog_of_an_absent_session(tmp_path, connect, name):
    with MqttNode(tmp_path) as node:
        client = connect(name, persistent=True, to=node)
        client.subscribe(name)
        client.disconnect()
        publish_over_http(node, name, numbered(500))
        wait_for("the metric", lambda: node.metric("sprawl_mqtt_queued_messages") == 500)


def test_default_partitions_do_not_break_the_order_of_a_client(tmp_path, connect, name):
    with MqttNode(tmp_path) as node:
        node.call("PATCH", "/cluster/defaults", {"partitions": 8})
        client = connect(name, persistent=True, to=node)
        client.subscribe("+")
        client.disconnect()
        publisher = connect(to=node)
        for number, payload in enumerate(numbered(20)):
            publisher.publish(f"key-{number}", payload)
        assert connect(name, persistent=True, to=node).payloads(20) == numbered(20)


def test_backlog_keeps_the_order_of_a_key_across_a_split(tmp_path, connect, name):
    with MqttNode(tmp_path) as node:
        node.create_topic("mqtt", routing="range")
        client = connect(name, persistent=True, to=node)
        client.subscribe("+")
        client.disconnect()
        publisher = connect(to=node)
        keys = "abcdefgh"
        for payload in numbered(2):
            for key in keys:
                publisher.publish(key, payload)
            node.sprawlctl("topics", "split", "mqtt", "--partition", "0")
        client = connect(name, persistent=True, to=node)
        received = [client.receive() for _ in range(2 * len(keys))]
    for key in keys:
        assert [one.payload for one in received if one.topic == key] == numbered(2)


@pytest.mark.parametrize("persistent", [False, True])
def test_messages_of_one_topic_keep_their_order_across_qos_levels(connect, name, persistent):
    watcher = connect(name, persistent)
    publisher = connect()
    watcher.subscribe(name, 1)
    for number, payload in enumerate(numbered(60)):
        publisher.publish(name, payload, number % 2)
    assert watcher.payloads(60) == numbered(60)


def test_online_follows_the_will_of_the_previous_connection(connect, name):
    watcher = connect(f"{name}-watcher", persistent=True)
    watcher.subscribe(name)
    connect(name, will=Will(name, b"offline"))
    connect(name, will=Will(name, b"offline")).publish(name, b"online", 0)
    assert watcher.payloads(2) == [b"offline", b"online"]


def test_message_expiry_interval_of_zero_means_no_expiry(connect, name):
    watcher = connect()
    watcher.subscribe(name)
    properties = {"ContentType": "a", "UserProperty": [("a", "b")], "MessageExpiryInterval": 0}
    device = connect(name, will=Will(name, properties=properties), SessionExpiryInterval=0)
    device.publish(name, b"now", PayloadFormatIndicator=1, **properties)
    device.close()
    for payload in (b"now", b"gone"):
        message = watcher.receive()
        assert (message.payload, message.properties["ContentType"]) == (payload, "a")
        assert "MessageExpiryInterval" not in message.properties


def test_connections_are_logged_and_published_below_sys(node, connect):
    watcher = connect()
    watcher.subscribe("$SYS/broker/clients/meter%2F1/+")
    connect("meter/1").disconnect()
    events = [json.loads(payload) for payload in watcher.payloads(2)]
    assert [(one["event"], one["client_id"], one["address"]) for one in events] == [
        ("connected", "meter/1", "127.0.0.1"),
        ("disconnected", "meter/1", "127.0.0.1"),
    ]
    assert 'MQTT client disconnected client="meter/1"' in node.log.read_text()


def test_sys_has_figures_and_is_read_only(connect):
    client = connect()
    client.subscribe("$SYS/broker/clients/connected")
    figure = client.receive()
    assert figure.retain
    assert int(figure.payload) >= 1
    assert client.try_publish("$SYS/broker/uptime", b"0") == NOT_AUTHORIZED


def test_bridge_keeps_the_retain_flag_and_does_not_get_its_own_messages(connect, dial, name):
    bridge = dial(version=V3)
    state = f"$SYS/broker/connection/{name}/state"
    watcher = connect()
    packet = bridge.connect_packet(name, will=Will(state, b"0", retain=True))
    bridge.send(packet.replace(b"MQTT\x04", b"MQTT\x84"))
    assert bridge.expect(CONNACK).code == 0
    bridge.publish(state, b"1", retain=True)
    assert watcher.try_publish(state, b"0") == NOT_AUTHORIZED
    watcher.subscribe("$SYS/broker/connection/#")
    assert watcher.receive().payload == b"1"
    bridge.subscribe(name)
    bridge.send_publish(name, b"own")
    bridge.expect(PUBACK)
    connect().publish(name, b"other", retain=True)
    message = bridge.expect(PUBLISH)
    assert (message.payload, message.retain) == (b"other", True)


def test_further_listener_has_its_own_tls_and_shares_the_sessions(tmp_path, connect, dial, name):
    port = reserve_port()
    flags = ["--mqtt-addr", "127.0.0.1", "--mqtt-listeners", f":{port}?tls=off"]
    with MqttNode(tmp_path, flags, tls=True) as node:
        plain = connect(to=SimpleNamespace(mqtt_port=port, certificate=None))
        plain.subscribe(name)
        connect(to=node).publish(name, b"over TLS")
        assert plain.receive().payload == b"over TLS"
        with pytest.raises((ssl.SSLError, ConnectionError)):
            dial(SimpleNamespace(mqtt_port=port, certificate=node.certificate))
