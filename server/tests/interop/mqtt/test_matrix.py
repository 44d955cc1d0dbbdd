"""Each attribute of a message, from each publishing protocol to each way of consuming it."""

import base64
import contextlib
import json
import time
from dataclasses import dataclass, replace

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from mqtt_nodes import TIMEOUT, MqttNode, run
from nodes import reserve_port, wait_for
from wire import Will


@dataclass(frozen=True)
class Message:
    payload: bytes = b"value"
    content_type: str | None = None
    headers: tuple = ()
    ttl: int | None = None
    delay: int | None = None


ATTRIBUTES = {
    "text": Message("grüße".encode()),
    "binary": Message(bytes(range(256))),
    "empty": Message(b""),
    "content type": Message(content_type="text/csv"),
    "headers": Message(headers=(("unit", "°C"), ("void", ""))),
    "ttl": Message(ttl=1),
    "delay": Message(delay=3600),
}
# The attributes that a protocol cannot express.
LACKS = {"kafka": ("content type", "ttl", "delay"), "mqtt": ("delay",)}
LAST = Message(b"last")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    port = reserve_port()
    with MqttNode(tmp_path_factory.mktemp("matrix"), ["--grpc-port", str(port)]) as started:
        started.grpc_port = port
        started.create_topic("mqtt")
        yield started


def call_grpc(node, method, request):
    target = f"127.0.0.1:{node.grpc_port}"
    output = run("grpcurl", "-plaintext", "-d", json.dumps(request), target, f"sprawl.v1.{method}")
    return json.loads(output)


def as_json(key, message):
    fields = {"content_type": message.content_type, "headers": dict(message.headers)}
    fields |= {name: f"{s}s" for name in ("ttl", "delay") if (s := getattr(message, name))}
    fields = {name: value for name, value in fields.items() if value}
    return {"topic": "mqtt", "key": key, **fields}, base64.b64encode(message.payload).decode()


def publish(protocol, node, client, key, message):
    fields, payload = as_json(key, message)
    if protocol == "http":
        node.call("POST", "/publish", {**fields, "payload_base64": payload})
    elif protocol == "grpc":
        call_grpc(node, "PublisherService/Publish", {"message": {**fields, "payload": payload}})
    elif protocol == "kafka":
        producer = Producer({"bootstrap.servers": node.address})
        producer.produce("mqtt", message.payload, key, headers=list(message.headers))
        assert producer.flush(TIMEOUT) == 0
    else:
        values = {"ContentType": message.content_type, "MessageExpiryInterval": message.ttl}
        values["UserProperty"] = list(message.headers)
        client.publish(key, message.payload, **{name: it for name, it in values.items() if it})


def seen(payload, content_type, headers):
    own = [(name, value) for name, value in headers if not name.startswith("mqtt-")]
    return Message(payload, content_type, tuple(sorted(own)))


def from_http(one):
    payload = one.get("payload_base64")
    payload = base64.b64decode(payload) if payload is not None else one["payload"].encode()
    return seen(payload, one.get("content_type"), (one.get("headers") or {}).items())


def from_grpc(one):
    payload = base64.b64decode(one.get("payload", ""))
    return seen(payload, one.get("contentType"), one.get("headers", {}).items())


def from_mqtt(client):
    while True:
        one = client.receive()
        values = one.properties
        yield seen(one.payload, values.get("ContentType"), values.get("UserProperty", []))


def from_kafka(node, key, count):
    found = []
    config = {"bootstrap.servers": node.address, "group.id": "unused"}
    with contextlib.closing(Consumer(config)) as consumer:
        consumer.assign([TopicPartition("mqtt", 0, 0)])
        while len(found) < count:
            if (one := consumer.poll(TIMEOUT)).key() == key.encode():
                headers = [(name, value.decode()) for name, value in one.headers() or []]
                found.append(seen(one.value(), None, headers))
    return found


@pytest.mark.parametrize("protocol", ["http", "grpc", "kafka", "mqtt"])
def test_message_means_the_same_to_every_consumer(node, connect, name, protocol):
    for pulled in ("http", "grpc"):
        node.call("POST", "/subscribe", {"id": f"{name}-{pulled}", "topics": ["mqtt"]})
    for session, topic_filter in [("plain", name), ("shared", f"$share/g/{name}")]:
        client = connect(f"{name}-{session}", persistent=True)
        client.subscribe(topic_filter)
        client.disconnect()
    sent = [one for what, one in ATTRIBUTES.items() if what not in LACKS.get(protocol, ())]
    publisher = connect()
    for message in [*sent, LAST]:
        publish(protocol, node, publisher, name, message)
    time.sleep(1.1)

    # A read by offset ignores delays, and Kafka has no content type.
    stored = [replace(one, delay=None) for one in [*sent, LAST] if not one.ttl]
    due = [one for one in [*sent, LAST] if not one.ttl and not one.delay]
    records = from_kafka(node, name, len(stored))
    assert records == [replace(one, content_type=None) for one in stored]
    assert [from_http(one) for one in node.messages("mqtt", name)] == stored
    fetched = call_grpc(node, "ConsumerService/Fetch", {"topic": "mqtt", "offset": 0, "max": 99})
    assert [from_grpc(one) for one in fetched["messages"] if one["key"] == name] == stored

    pulled = node.get(f"/subscriptions/{name}-http/messages?max=99&wait=10s")
    assert [from_http(one) for one in pulled["messages"]] == due
    request = {"subscription": f"{name}-grpc", "max": 99, "wait": "10s"}
    pulled = call_grpc(node, "ConsumerService/Pull", request)
    assert [from_grpc(one) for one in pulled["messages"]] == due
    for session in ("plain", "shared"):
        messages = from_mqtt(connect(f"{name}-{session}", persistent=True))
        assert [next(messages) for _ in due] == due


def test_expiry_is_a_ttl_on_every_path_into_the_topic(node, connect, name):
    will = Will(f"{name}/will", properties={"MessageExpiryInterval": 600})
    client = connect(name, persistent=True, will=will)
    client.publish(f"{name}/retained", b"x", retain=True, MessageExpiryInterval=600)
    client.publish(f"{name}/qos-2", b"x", qos=2, MessageExpiryInterval=600)
    client.close()
    message = {"topic": "mqtt", "key": f"{name}/http", "payload": "x"}
    node.call("POST", "/publish/batch", [message | {"headers": {"Mqtt-Message-Expiry": "600"}}])
    for path in ("retained", "qos-2", "will", "http"):
        (stored,) = wait_for(path, lambda path=path: node.messages("mqtt", f"{name}/{path}"))
        assert stored["expires_at"]


def test_returning_session_gets_a_delayed_message_in_the_order_of_time(node, connect, name):
    client = connect(name, persistent=True)
    observer = connect(f"{name}-2", persistent=True)
    for one in (client, observer):
        one.subscribe(name)
    client.disconnect()
    observer.publish(name, b"first")
    node.call("POST", "/publish", {"topic": "mqtt", "key": name, "payload": "due", "delay": "1s"})
    assert observer.payloads(2) == [b"first", b"due"]
    wait_for("the queue", lambda: node.get(f"/mqtt/sessions/{name}")["queued"] == 2)
    observer.publish(name, b"last")
    assert connect(name, persistent=True).payloads(3) == [b"first", b"due", b"last"]
