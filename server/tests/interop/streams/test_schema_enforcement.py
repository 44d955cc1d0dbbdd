"""A topic's `schema` setting on every way of publishing, and decoding on every way of reading."""

import base64
import json
import queue
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import paho.mqtt.client as mqtt
import pytest
from confluent_kafka import KafkaError, Producer
from nodes import AUTHENTICATION, Node, reserve_port, running_cluster
from websockets.sync.client import connect

SCHEMA = {"schemaType": "JSON", "schema": '{"properties":{"amount":{"type":"integer"}}}'}
VALID = '{"amount":1}'
INVALID = '{"amount":"one"}'


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    mqtt_port = reserve_port()
    with Node(tmp_path_factory.mktemp("schemas"), ["--mqtt-port", str(mqtt_port)]) as started:
        started.mqtt_port = mqtt_port
        yield started


@pytest.fixture
def topic(node):
    return require_schema(node, node.create_topic(f"t-{uuid.uuid4().hex}"))


def require_schema(node, topic):
    node.call("POST", f"/registry/subjects/{topic}-value/versions", SCHEMA)
    node.call("PATCH", f"/topics/{topic}", {"schema": {"subject": f"{topic}-value"}})
    return topic


def framed(schema_id, body):
    return base64.b64encode(b"\0" + schema_id.to_bytes(4, "big") + body.encode()).decode()


def test_setting_survives_a_patch_and_a_put_until_it_is_reset(node, topic):
    message = {"topic": topic, "payload": INVALID}
    assert node.call("PATCH", f"/topics/{topic}", {})["schema"] == {"subject": f"{topic}-value"}
    status, text = node.request("POST", "/publish", message)
    assert (status, json.loads(text)["stored"]) == (422, "no") and "amount" in text
    assert node.call("PUT", f"/topics/{topic}", {})["schema"] == {"subject": f"{topic}-value"}
    assert node.call("PUT", f"/topics/{topic}", {"reset": ["schema"]})["schema"] is None
    assert node.call("POST", "/publish", message)["offset"] == 0


def test_batch_stores_its_valid_messages(node, topic):
    other = node.create_topic(f"{topic}-free")
    sent = [(topic, INVALID), (other, INVALID), (topic, VALID), (topic, INVALID)]
    batch = [{"topic": name, "payload": payload} for name, payload in sent]
    status, text = node.request("POST", "/publish/batch", batch)
    assert status == 207
    assert [one.get("offset") for one in json.loads(text)] == [None, 0, 0, None]
    assert (node.payloads(topic), node.payloads(other)) == ([VALID], [INVALID])


def test_append_stores_nothing_if_one_message_is_invalid(node, topic):
    body = {"messages": [{"payload": VALID}, {"payload": INVALID}]}
    status, text = node.request("POST", f"/topics/{topic}/partitions/0/append", body)
    assert status == 422 and "messages[1]" in text
    assert node.payloads(topic) == []


def test_empty_payload_is_a_tombstone_only_on_a_compacted_topic(node, topic):
    message = {"topic": topic, "key": "k"}
    assert node.request("POST", "/publish", message)[0] == 422
    node.call("PATCH", f"/topics/{topic}", {"compaction": True})
    assert node.request("POST", "/publish", message)[0] == 200


def test_websocket_keeps_the_order_of_publishes(node, topic):
    node.call("POST", "/subscribe", {"id": topic, "topics": [topic]})
    # Large and small messages alternate, so that their checks end out of order.
    valid = [json.dumps({"amount": n, "pad": [0] * (n % 2 * 5000)}) for n in range(60)]
    with connect(f"ws://127.0.0.1:{node.http_port}/subscriptions/{topic}/ws", proxy=None) as socket:
        for payload in [*valid[:30], INVALID, *valid[30:]]:
            socket.send(json.dumps({"type": "publish", "topic": topic, "payload": payload}))
        kinds = [json.loads(socket.recv(30))["type"] for _ in range(61)]
    assert kinds.count("problem") == 1
    assert node.payloads(topic) == valid


def test_kafka_rejects_invalid_records_and_accepts_tombstones(node, topic):
    producer = Producer({"bootstrap.servers": node.address})
    errors = []
    for value in [INVALID, VALID, None]:
        producer.produce(topic, value, "k", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(30) == 0
    assert [error and error.code() for error in errors] == [KafkaError.INVALID_RECORD, None, None]
    assert node.payloads(topic) == [VALID, None]


def test_mqtt_checks_publishes_and_wills(node):
    require_schema(node, node.create_topic("mqtt"))
    reasons = queue.Queue()

    def start(will):
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
        client.on_connect = client.on_publish = lambda *args: reasons.put(args[3].is_failure)
        client.will_set("status", will)
        client.connect("127.0.0.1", node.mqtt_port)
        client.loop_start()
        return client

    client = start(VALID)
    assert not reasons.get(timeout=30)
    # A message on the topic of the will takes another path, through the session.
    for name in ["data", "status"]:
        for payload in [INVALID, VALID, ""]:
            client.publish(name, payload, qos=1, retain=True)
            assert reasons.get(timeout=30) == (payload == INVALID), (name, payload)
    client.disconnect()
    client.loop_stop()
    rejected = start(INVALID)
    assert reasons.get(timeout=30)
    rejected.disconnect()
    rejected.loop_stop()


def test_redrive_stops_before_an_invalid_message(node, topic):
    dead = node.create_topic(f"{topic}-dead")
    for payload in [VALID, INVALID, VALID]:
        headers = {"Sprawl-Dead-Topic": topic}
        node.call("POST", "/publish", {"topic": dead, "payload": payload, "headers": headers})
    assert node.call("POST", f"/topics/{dead}/redrive", {}) == {"redriven": 1, "left": 2}
    assert node.request("POST", f"/topics/{dead}/redrive", {})[0] == 422
    assert (node.payloads(topic), node.payloads(dead)) == ([VALID], [INVALID, VALID])


def test_fetch_pull_and_event_stream_decode(node):
    topic = node.create_topic("mixed")
    schema_id = node.call("POST", "/registry/subjects/mixed-value/versions", SCHEMA)["id"]
    for name in ["pulled", "streamed"]:
        node.call("POST", "/subscribe", {"id": name, "topics": [topic]})
    for payload in ["dGV4dA==", framed(schema_id, '{"amount":\n1}'), framed(999_999, "")]:
        node.call("POST", "/publish", {"topic": topic, "payload_base64": payload})
    url = f"http://127.0.0.1:{node.http_port}/subscriptions/streamed/stream?decode=true"
    with urlopen(url, timeout=30) as stream:
        events = (json.loads(line[6:]) for line in stream if line.startswith(b"data: "))
        streamed = [next(events) for _ in range(3)]
    fetched = node.get(f"/topics/{topic}/messages?decode=true")["messages"]
    pulled = node.get("/subscriptions/pulled/messages?decode=true&wait=10s")["messages"]
    for messages in [fetched, pulled, streamed]:
        assert [(m.get("schema_id"), m.get("decoded"), "decode_error" in m) for m in messages] == [
            (None, None, False),
            (schema_id, {"amount": 1}, False),
            (999_999, None, True),
        ]
    assert "schema_id" not in node.get(f"/topics/{topic}/messages")["messages"][1]


def test_subjects_need_grants_on_their_topics(tmp_path):
    with Node(tmp_path, AUTHENTICATION) as node:
        grants = [{"actions": ["publish"], "topics": ["orders"]}]
        node.call("POST", "/auth/roles", {"name": "writer", "grants": grants})
        node.create_user("ann", "the-password-of-ann", ["writer"])
        for subject in ["hidden-value", "lib%2Fmoney.json"]:
            node.call("POST", f"/registry/subjects/{subject}/versions", SCHEMA)
        basic = {"Authorization": "Basic " + base64.b64encode(b"ann:the-password-of-ann").decode()}

        def send(method, path, body=None, headers=basic):
            """Returns the JSON of a success, or the error code."""
            url = f"http://127.0.0.1:{node.http_port}/registry/{path}"
            request = Request(url, body and json.dumps(body).encode(), headers, method=method)
            try:
                with urlopen(request, timeout=30) as response:
                    return json.load(response)
            except HTTPError as error:
                with error:
                    return json.load(error)["error_code"]

        other = {"schemaType": "JSON", "schema": "{}"}
        hidden = {"name": "h", "subject": "hidden-value", "version": 1}
        assert send("GET", "subjects", headers={}) == 401
        assert send("POST", "subjects/orders-value/versions", SCHEMA)["id"] == 1
        assert send("POST", "subjects/lib%2Fmoney.json/versions", SCHEMA) == 403
        grants.append({"actions": ["consume"], "topics": ["_schemas.lib.>"]})
        node.call("PUT", "/auth/roles/writer", {"grants": grants})
        assert send("POST", "subjects/lib%2Fmoney.json/versions", SCHEMA)["id"] == 1
        assert send("GET", "subjects") == ["lib/money.json", "orders-value"]
        assert send("GET", "schemas/ids/1/subjects") == ["lib/money.json", "orders-value"]
        for request in [
            ("POST", "subjects/hidden-value/versions", SCHEMA),
            ("POST", "subjects/lib%2Fmoney.json/versions", other),
            ("POST", "subjects/orders-value/versions", {**other, "references": [hidden]}),
            ("POST", "subjects/orders-value/versions", {**other, "id": 9}),
            ("GET", "subjects/hidden-value/versions/1"),
            ("GET", "subjects/missing-value/versions/1"),
            ("DELETE", "subjects/orders-value"),
            ("PUT", "config/orders-value", {"compatibility": "NONE"}),
            ("PUT", "mode", {"mode": "READONLY"}),
        ]:
            assert send(*request) == 403, request


@pytest.mark.long
def test_nodes_agree_on_ids_and_know_a_new_one_at_once(tmp_path):
    with running_cluster([Node(tmp_path, name=f"node-{n}") for n in range(3)]) as nodes:
        topic = require_schema(nodes[0], nodes[0].create_topic("orders"))
        nodes[0].call("PUT", "/registry/config", {"compatibility": "NONE"})

        def register_and_use(number):
            schema = {"schemaType": "JSON", "schema": json.dumps({"const": number})}
            path = "/registry/subjects/orders-value/versions"
            schema_id = nodes[number % 3].call("POST", path, schema)["id"]
            message = {"topic": topic, "payload_base64": framed(schema_id, str(number))}
            nodes[(number + 1) % 3].call("POST", "/publish", message)
            nodes[(number + 2) % 3].get(f"/registry/schemas/ids/{schema_id}")
            return schema_id

        with ThreadPoolExecutor(6) as pool:
            assert sorted(pool.map(register_and_use, range(30))) == list(range(2, 32))
        for one in nodes:
            assert one.get("/registry/subjects/orders-value/versions") == list(range(1, 32))
