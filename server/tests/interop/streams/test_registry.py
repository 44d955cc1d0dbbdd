"""The schema registry with confluent-kafka's client, serializers and deserializers, unchanged."""

import base64
import json
import socket
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import (
    ProtobufDeserializer,
    ProtobufSerializer,
)
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import (
    descriptor_pb2,
    descriptor_pool,
    message_factory,
    text_format,
)
from google.protobuf.timestamp_pb2 import DESCRIPTOR as TIMESTAMP_FILE
from google.type.money_pb2 import DESCRIPTOR as MONEY_FILE
from nodes import Node, running_cluster, wait_for

CITY_DESCRIPTOR = """
    name: "geo/city.proto" package: "geo" syntax: "proto3"
    message_type { name: "City" field { name: "zip" number: 1 type: TYPE_INT32 } }
"""
ORDER_DESCRIPTOR = """
    name: "order.proto" package: "shop" syntax: "proto3"
    dependency: ["geo/city.proto", "google/protobuf/timestamp.proto", "google/type/money.proto"]
    message_type { name: "Unused" }
    message_type {
        name: "Order"
        field { name: "id" number: 1 type: TYPE_INT64 }
        field { name: "city" number: 2 type: TYPE_MESSAGE type_name: ".geo.City" }
        field { name: "at" number: 3 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
        field { name: "price" number: 4 type: TYPE_MESSAGE type_name: ".google.type.Money" }
        nested_type { name: "Note" field { name: "text" number: 1 type: TYPE_STRING } }
    }
"""
ORDER_PROTO = """
    syntax = "proto3";
    package shop;
    import "geo/city.proto";
    import "google/protobuf/timestamp.proto";
    import "google/type/money.proto";
    message Unused {}
    message Order {
        int64 id = 1;
        geo.City city = 2;
        google.protobuf.Timestamp at = 3;
        google.type.Money price = 4;
        message Note { string text = 1; }
    }
"""


def message_classes():
    """Returns the classes that protoc would generate for Order and Order.Note."""
    pool = descriptor_pool.DescriptorPool()
    for file in (TIMESTAMP_FILE, MONEY_FILE):
        pool.AddSerializedFile(file.serialized_pb)
    for text in (CITY_DESCRIPTOR, ORDER_DESCRIPTOR):
        file = text_format.Parse(text, descriptor_pb2.FileDescriptorProto())
        pool.AddSerializedFile(file.SerializeToString())
    types = map(pool.FindMessageTypeByName, ["shop.Order", "shop.Order.Note"])
    return [message_factory.GetMessageClass(message_type) for message_type in types]


Order, Note = message_classes()


def client(node):
    """Returns a new client. A client caches answers, so a test of a change needs another one."""
    return SchemaRegistryClient({"url": f"http://127.0.0.1:{node.http_port}/registry"})


def context(topic):
    return SerializationContext(topic, MessageField.VALUE)


def record(name, *fields, references=()):
    """Returns an Avro record. A field is its name, its type and, optionally, its default."""
    declared = [dict(zip(["name", "type", "default"], field, strict=False)) for field in fields]
    text = json.dumps({"type": "record", "name": name, "fields": declared})
    return Schema(text, "AVRO", list(references))


def json_object(references=(), **properties):
    schema = {"title": "T", "properties": properties, "additionalProperties": False}
    return Schema(json.dumps(schema), "JSON", list(references))


def proto(fields):
    return Schema(f'syntax = "proto3"; message M {{ {fields} }}', "PROTOBUF")


def produce(node, topic, value, headers=None):
    """Sends one record over Kafka, and returns its error or None."""
    results = []
    producer = Producer({"bootstrap.servers": node.address})
    producer.produce(topic, value, headers=headers, on_delivery=lambda why, _: results.append(why))
    assert producer.flush(30) == 0
    return results[0]


def round_trip(node, topic, serializer, deserializer, value):
    """Returns `value` as a Kafka consumer sees it, and as an HTTP fetch decodes it."""
    assert produce(node, topic, serializer(value, context(topic))) is None
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": topic})
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        message = wait_for("a record", lambda: consumer.poll(0.1))
    finally:
        consumer.close()
    return deserializer(message.value(), context(topic)), decoded(node, topic)[0]


def decoded(node, topic):
    page = node.get(f"/topics/{topic}/messages?offset=0&decode=true")
    return [message["decoded"] for message in page["messages"]]


def publish(node, topic, payload):
    message = {"topic": topic, "payload_base64": base64.b64encode(payload).decode()}
    return node.request("POST", "/publish", message)


def failure(call, *arguments, **options):
    """Returns the HTTP status and the error code of a call that must fail."""
    with pytest.raises(SchemaRegistryError) as caught:
        call(*arguments, **options)
    return caught.value.http_status_code, caught.value.error_code


@pytest.fixture
def topic(node, name):
    return node.create_topic(name)


@pytest.mark.smoke
def test_avro_with_a_reference(node, topic):
    registry = client(node)
    registry.register_schema(f"{topic}-city", record("geo.City", ("zip", "int")))
    schema = record(
        "Order",
        ("id", "long"),
        ("city", ["null", "geo.City"]),
        ("at", {"type": "long", "logicalType": "timestamp-micros"}),
        ("price", {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}),
        references=[SchemaReference("geo.City", f"{topic}-city", 1)],
    )
    at = datetime.fromtimestamp(1.5, UTC)
    order = {"id": 2**62 + 1, "city": {"zip": 7}, "at": at, "price": Decimal("-12.34")}
    serializer = AvroSerializer(registry, schema)
    deserializer = AvroDeserializer(client(node))
    consumed, fetched = round_trip(node, topic, serializer, deserializer, order)
    assert consumed == order
    assert fetched == order | {"at": 1500, "price": -12.34}


def test_json_schema_with_a_reference(node, topic):
    registry = client(node)
    registry.register_schema(f"{topic}-city", json_object(zip={"type": "integer"}))
    references = [SchemaReference("city.json", f"{topic}-city", 1)]
    schema = json_object(references, id={"type": "integer"}, city={"$ref": "city.json"})
    order = {"id": 1, "city": {"zip": 7}}
    serializer = JSONSerializer(schema, registry)
    deserializer = JSONDeserializer(None, schema_registry_client=client(node))
    assert round_trip(node, topic, serializer, deserializer, order) == (order, order)


def test_protobuf_with_imports(node, topic):
    order = Order(id=2**62 + 1, city={"zip": 7}, at={"seconds": 2}, price={"units": 3})
    serializer = ProtobufSerializer(Order, client(node))
    deserializer = ProtobufDeserializer(Order, schema_registry_client=client(node))
    consumed, fetched = round_trip(node, topic, serializer, deserializer, order)
    assert consumed == order
    price = {"currency_code": "", "units": 3, "nanos": 0}
    assert fetched == {"id": 2**62 + 1, "city": {"zip": 7}, "at": 2000, "price": price}

    note = ProtobufSerializer(Note, client(node))(Note(text="a"), context(topic))
    assert produce(node, topic, note) is None
    assert decoded(node, topic)[1] == {"text": "a"}
    assert client(node).get_versions(f"{topic}-value") == [1]
    assert "int64 id = 1;" in client(node).get_latest_version(f"{topic}-value").schema.schema_str


@pytest.mark.parametrize("use_latest", [False, True], ids=["lookup", "latest"])
def test_protobuf_serializer_uses_a_schema_registered_as_text(node, topic, use_latest):
    registry = client(node)
    city = 'syntax = "proto3"; package geo; message City { int32 zip = 1; }'
    registry.register_schema("geo/city.proto", Schema(city, "PROTOBUF"))
    references = [SchemaReference("geo/city.proto", "geo/city.proto", 1)]
    schema = Schema(ORDER_PROTO, "PROTOBUF", references)
    schema_id = registry.register_schema(f"{topic}-value", schema)
    options = {"auto.register.schemas": False, "use.latest.version": use_latest}
    payload = ProtobufSerializer(Order, client(node), options)(Order(id=1), context(topic))
    assert int.from_bytes(payload[1:5]) == schema_id
    deserializer = ProtobufDeserializer(Order, schema_registry_client=client(node))
    assert deserializer(payload, context(topic)) == Order(id=1)


def test_protobuf_serializer_may_register_well_known_types(node, topic):
    serializer = ProtobufSerializer(Order, client(node), {"skip.known.types": False})
    assert produce(node, topic, serializer(Order(at={"seconds": 1}), context(topic))) is None
    assert decoded(node, topic)[0]["at"] == 1000


def test_avro_reader_resolves_messages_of_an_older_version(node, topic):
    old = record("User", ("id", "int"))
    new = record("User", ("id", "long"), ("plan", "string", "free"))
    payloads = [
        AvroSerializer(client(node), old)({"id": 1}, context(topic)),
        AvroSerializer(client(node), new)({"id": 2, "plan": "paid"}, context(topic)),
    ]
    assert client(node).get_versions(f"{topic}-value") == [1, 2]
    deserializer = AvroDeserializer(client(node), new)
    plans = [deserializer(payload, context(topic))["plan"] for payload in payloads]
    assert plans == ["free", "paid"]
    broken = AvroSerializer(client(node), record("User", ("id", "string")))
    assert failure(broken, {"id": "3"}, context(topic)) == (409, 409)


# For each format: a schema, and one that reads its data but not the other way round.
WIDENINGS = {
    "avro": (record("R", ("a", "int")), record("R", ("a", "long"))),
    "json": (json_object(a={}), json_object(a={}, b={})),
    "protobuf": (proto(""), proto("message Inner {}")),
}


@pytest.mark.parametrize("kind", WIDENINGS)
def test_compatibility_level_decides_the_direction(node, name, kind):
    registry = client(node)
    (narrow, wide) = WIDENINGS[kind]
    levels = {"BACKWARD": "widen", "FORWARD": "narrow", "FULL": "", "NONE": "widen narrow"}
    for level, allowed in levels.items():
        for change, first, second in [("widen", narrow, wide), ("narrow", wide, narrow)]:
            subject = f"{name}-{level}-{change}"
            registry.set_compatibility(subject, level)
            assert registry.get_compatibility(subject) == level
            registry.register_schema(subject, first)
            assert registry.test_compatibility(subject, second) == (change in allowed), subject
            if change in allowed:
                registry.register_schema(subject, second)
            else:
                assert failure(registry.register_schema, subject, second) == (409, 409)
            assert registry.get_versions(subject) == ([1, 2] if change in allowed else [1])


def test_transitive_level_checks_every_version(node, name):
    registry = client(node)
    registry.register_schema(name, record("R"))
    registry.register_schema(name, record("R", ("a", "int", 0)))
    without_default = record("R", ("a", "int"))
    registry.set_compatibility(name, "BACKWARD_TRANSITIVE")
    assert not registry.test_compatibility_all_versions(name, without_default)
    assert failure(registry.register_schema, name, without_default) == (409, 409)
    registry.set_compatibility(name, "BACKWARD")
    registry.register_schema(name, without_default)
    assert registry.get_versions(name) == [1, 2, 3]


def test_soft_delete_keeps_the_id_and_hard_delete_removes_it(node, topic):
    subject = f"{topic}-value"
    schema = record(topic, ("a", "int"))
    payload = AvroSerializer(client(node), schema)({"a": 1}, context(topic))
    schema_id = int.from_bytes(payload[1:5])
    assert node.request("DELETE", f"/registry/subjects/{subject}?permanent=true")[0] == 404

    assert client(node).delete_subject(subject) == [1]
    assert subject not in client(node).get_subjects()
    assert subject in client(node).get_subjects(deleted=True)
    assert failure(client(node).get_latest_version, subject) == (404, 40401)
    assert AvroDeserializer(client(node))(payload, context(topic)) == {"a": 1}

    assert client(node).delete_subject(subject, permanent=True) == [1]
    assert failure(client(node).get_schema, schema_id) == (404, 40403)
    assert client(node).register_schema(subject, schema) > schema_id


def test_referenced_version_cannot_be_deleted(node, name):
    registry = client(node)
    registry.register_schema(f"{name}-part", record("Part"))
    references = [SchemaReference("Part", f"{name}-part", 1)]
    whole = registry.register_schema(name, record("Whole", ("a", "Part"), references=references))
    assert registry.get_referenced_by(f"{name}-part", 1) == [whole]
    assert failure(registry.delete_version, f"{name}-part", 1) == (422, 42206)
    assert registry.delete_version(name, 1) == 1
    assert registry.delete_version(f"{name}-part", 1) == 1


def avro_note(node, topic):
    note = json.loads(record("Note", ("text", "string")).schema_str)
    schema = record("Order", ("note", note))
    return AvroSerializer(client(node), schema)({"note": {"text": "abc"}}, context(topic))


def json_note(node, topic):
    schema = json_object(note={"properties": {"text": {"type": "string"}}})
    return JSONSerializer(schema, client(node))({"note": {"text": "abc"}}, context(topic))


def protobuf_note(node, topic):
    return ProtobufSerializer(Note, client(node))(Note(text="abc"), context(topic))


@pytest.mark.parametrize(
    ("serialize", "good", "bad", "field"),
    [
        (avro_note, b"abc", b"ab\xff", "note.text"),
        (json_note, b'"abc"', b"123", "note.text"),
        (protobuf_note, b"abc", b"ab\xff", "text"),
    ],
    ids=["avro", "json", "protobuf"],
)
def test_topic_rejects_invalid_messages(node, topic, serialize, good, bad, field):
    valid = serialize(node, topic)
    node.call("PATCH", f"/topics/{topic}", {"schema": {"subject": f"{topic}-value"}})
    invalid = valid.replace(good, bad)
    status, text = publish(node, topic, invalid)
    assert status == 422 and f'field "{field}"' in json.loads(text)["detail"], text
    assert produce(node, topic, invalid).code() == KafkaError.INVALID_RECORD

    foreign = AvroSerializer(client(node), record("Other"))({}, context(f"{topic}-other"))
    for payload in (foreign, b"\0\x7f\0\0\0" + valid[5:], b"text"):
        assert publish(node, topic, payload)[0] == 422

    assert publish(node, topic, valid)[0] == 200
    assert produce(node, topic, valid) is None
    assert len(decoded(node, topic)) == 2


def test_ref_to_a_url_or_a_file_is_refused_without_reading_it(node, name, tmp_path):
    file = tmp_path / "schema.json"
    file.write_text("{}")
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}/schema.json"
        for target in (url, file.as_uri()):
            schema = json_object(a={"$ref": target})
            assert failure(client(node).register_schema, name, schema) == (422, 42201)
        client(node).register_schema(name, Schema(json.dumps({"$schema": url}), "JSON"))
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_concurrent_registrations_on_three_nodes_agree_and_survive_a_restart(tmp_path):
    nodes = [Node(tmp_path, name=f"node-{number}") for number in (1, 2, 3)]
    schemas = [record("R", (f"field_{number}", "int", 0)) for number in range(6)]

    def register(node, first):
        """Registers every schema, starting with schema `first`, and returns their ids."""
        registry = client(node)
        order = [(first + step) % len(schemas) for step in range(len(schemas))]
        return {index: registry.register_schema("events-value", schemas[index]) for index in order}

    def history(node):
        registry = client(node)
        versions = registry.get_versions("events-value")
        return {v: registry.get_version("events-value", v).schema_id for v in versions}

    with running_cluster(nodes):
        nodes[0].create_topic("events")
        with ThreadPoolExecutor() as pool:
            ids, *others = pool.map(register, nodes, [0, 2, 4])
        assert others == [ids, ids] and len(set(ids.values())) == len(schemas)
        before = history(nodes[0])
        assert list(before) == [1, 2, 3, 4, 5, 6] and set(before.values()) == set(ids.values())
        nodes[0].call("PATCH", "/topics/events", {"schema": {"subject": "events-value"}})
        payload = AvroSerializer(client(nodes[1]), schemas[0])({"field_0": 1}, context("events"))

        for step in (Node.kill, Node.start, Node.wait_until_ready):
            for node in nodes:
                step(node)
        for node in nodes:
            assert history(node) == before
            assert AvroDeserializer(client(node))(payload, context("events")) == {"field_0": 1}
        assert produce(nodes[2], "events", payload) is None
        assert produce(nodes[2], "events", payload[:-1]).code() == KafkaError.INVALID_RECORD
        assert client(nodes[2]).register_schema("new", record("New")) > max(ids.values())
