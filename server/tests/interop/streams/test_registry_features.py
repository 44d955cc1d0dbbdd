"""Schema ids in headers, metadata, normalization, lists, and the less common forms of schemas."""

import base64
import json

import pytest
from confluent_kafka import KafkaError
from confluent_kafka.schema_registry import Schema, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, text_format
from sql_jobs import run
from test_registry import Note, client, decoded, json_object, produce, proto, record

IN_HEADER = {"schema.id.serializer": header_schema_id_serializer}
EDITION = """// Counts.
    edition = "2023";
    message M { int32 a = 1; int32 b = 2 [features.field_presence = IMPLICIT]; int32 c = 3; }
"""
EDITION_DESCRIPTOR = """
    name: "m.proto" syntax: "editions" edition: EDITION_2023
    message_type {
        name: "M"
        field { name: "a" number: 1 type: TYPE_INT32 }
        field { name: "b" number: 2 type: TYPE_INT32 options { features { field_presence: 2 } } }
        field { name: "c" number: 3 type: TYPE_INT32 }
    }
"""
OPTIONS = """
    syntax = "proto2";
    package shop;
    import "google/protobuf/descriptor.proto";
    message Label {
        optional string text = 1;
        extensions 10 to 20;
        extensions 30 [declaration = { number: 30, type: "int32", full_name: ".other.size" }];
    }
    extend Label { optional int32 rank = 10; }
    extend google.protobuf.MessageOptions { optional Label label = 50000; }
    message M { option (label) = { text: "[rank]: 1", [rank]: 2 }; }
"""


def test_schema_named_in_a_header_is_validated_and_decoded(node, name):
    node.call("PUT", f"/topics/{name}", {"partitions": 1, "schema": {"subject": f"{name}-value"}})
    context = SerializationContext(name, MessageField.VALUE, {})
    serializer = AvroSerializer(client(node), record("R", ("n", "long")), conf=IN_HEADER)
    payload = serializer({"n": 2**41}, context)
    assert payload == b"\x80" * 6 + b"\x01"
    assert produce(node, name, payload, context.headers) is None
    assert AvroDeserializer(client(node))(payload, context) == {"n": 2**41}
    assert decoded(node, name) == [{"n": 2**41}]
    unknown = {"__value_schema_id": b"\x01" * 17}
    for body, headers in [(b"\xff", context.headers), (payload, unknown), (payload, None)]:
        assert produce(node, name, body, headers).code() == KafkaError.INVALID_RECORD
    assert run(node, f"SELECT n FROM {name}")["rows"] == [{"n": 2**41}]


def test_header_holds_the_message_indexes_of_protobuf(node, name):
    context = SerializationContext(node.create_topic(name), MessageField.VALUE, {})
    payload = ProtobufSerializer(Note, client(node), IN_HEADER)(Note(text="hi"), context)
    assert produce(node, name, payload, context.headers) is None
    assert decoded(node, name) == [{"text": "hi"}]


def test_metadata_makes_a_version_and_is_inherited_and_searched(node, name):
    path = f"/registry/subjects/{name}/versions"
    first, second = ({"properties": {"major": major, "owner": name}} for major in "12")
    ids = [node.call("POST", path, {"schema": '"int"', "metadata": one}) for one in (first, second)]
    assert ids[0]["id"] != ids[1]["id"]
    assert node.call("POST", path, {"schema": '"int"'}) == ids[1]
    node.call("POST", path, {"schema": '"long"'})
    assert [node.get(f"{path}/{n}")["metadata"] for n in node.get(path)] == [first, second, second]
    found = client(node).get_latest_with_metadata(name, first["properties"])
    assert (found.version, found.schema.schema_str) == (1, '"int"')
    rules = {"schema": '"long"', "ruleSet": {"domainRules": [{"name": "encrypt"}]}}
    assert node.request("POST", path, rules)[0] == 422


def test_normalization_ignores_the_order_of_protobuf_fields(node, name):
    first = client(node).register_schema(name, proto("int32 a = 1; int32 b = 2;"))
    reordered = proto("int32 b = 2; int32 a = 1;")
    renumbered = proto("int32 b = 1; int32 a = 2;")
    assert client(node).register_schema(name, reordered, normalize_schemas=True) == first
    assert client(node).lookup_schema(name, reordered, normalize_schemas=True).version == 1
    assert client(node).register_schema(name, renumbered, normalize_schemas=True) != first
    assert client(node).register_schema(name, reordered) != first


def test_schemas_are_listed_and_a_final_slash_is_ignored(node, name):
    for text in ('"int"', '"long"'):
        node.call("POST", f"/registry/subjects/{name}/versions/", {"schema": text})
    versions = [node.get(f"/registry/subjects/{name}/versions/{number}") for number in (1, 2)]
    assert node.get(f"/registry/schemas?subjectPrefix={name}") == versions
    assert node.get(f"/registry/schemas/?subjectPrefix={name}&latestOnly=true") == versions[1:]
    assert node.get(f"/registry/schemas?subjectPrefix={name}&limit=1") == versions[:1]
    assert node.get("/registry/") == node.get("/registry") == {}
    assert node.get("/registry/config/") == node.get("/registry/config")
    assert node.request("GET", "/registry/nothing/")[0] == 404


@pytest.mark.parametrize(
    ("kind", "valid", "invalid"),
    [
        ("int", 1, "1"),
        ("int", -(2**31), 2**31),
        ("string", "", None),
        (["string", "null"], None, 0),
        ({"type": "array", "items": "long"}, [1], [1.5]),
        ({"type": "enum", "name": "E", "symbols": ["A"]}, "A", "B"),
        (json.loads(record("Inner", ("x", "int")).schema_str), {"x": 1}, {}),
    ],
)
def test_new_avro_field_needs_a_valid_default(node, name, kind, valid, invalid):
    client(node).register_schema(name, record("R"))
    assert client(node).test_compatibility(name, record("R", ("added", kind, valid)))
    with pytest.raises(SchemaRegistryError, match=r"added.*default is not a valid"):
        client(node).register_schema(name, record("R", ("added", kind, invalid)))


def test_pattern_may_start_with_look_ahead(node, name):
    schema = json_object(code={"pattern": r"^(?=.*\d)(?!admin|[)])(\w+)+$"})
    client(node).register_schema(name, schema)
    node.call("PUT", f"/topics/{name}", {"schema": {"subject": name}})
    long = "a" * 5000
    for code, status in {f"{long}1": 200, "abc": 422, "admin1": 422, f"1{long}!": 422}.items():
        message = {"topic": name, "payload": {"code": code}}
        assert node.request("POST", "/publish", message)[0] == status, code
    for pattern in ("a(?=b)", "^(?=a)b|c", "^(?=(a*)\\1)", "^(?=a)(a+\\b)+"):
        with pytest.raises(SchemaRegistryError, match="look-ahead"):
            client(node).register_schema(name, json_object(code={"pattern": pattern}))


def test_edition_keeps_the_presence_of_its_fields(node, name):
    number = client(node).register_schema(name, Schema(EDITION, "PROTOBUF"))
    file = text_format.Parse(EDITION_DESCRIPTOR, descriptor_pb2.FileDescriptorProto())
    serialized = Schema(base64.b64encode(file.SerializeToString()).decode(), "PROTOBUF")
    assert client(node).register_schema(name, serialized) == number
    assert produce(node, node.create_topic(name), number.to_bytes(5) + b"\x00\x18\x07") is None
    assert decoded(node, name) == [{"a": None, "b": 0, "c": 7}]
    for old, new, why in [("IMPLICIT", "LEGACY_REQUIRED", "proto2"), ("2023", "1999", "2023 or")]:
        with pytest.raises(SchemaRegistryError, match=why):
            client(node).register_schema(name, Schema(EDITION.replace(old, new), "PROTOBUF"))


def test_option_may_name_an_extension_without_its_package(node, name):
    number = client(node).register_schema(name, Schema(OPTIONS, "PROTOBUF"))
    qualified = Schema(OPTIONS.replace("[rank]: 2", "[shop.rank]: 2"), "PROTOBUF")
    assert client(node).register_schema(name, qualified) == number
    assert b"[rank]: 1" in base64.b64decode(
        client(node).get_schema(number, fmt="serialized").schema_str
    )
