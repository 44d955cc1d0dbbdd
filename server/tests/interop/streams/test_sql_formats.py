"""Jobs read and write Avro and Protobuf, checked with Confluent's serializers."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from nodes import wait_for
from sql_jobs import publish, results, run, settle
from test_registry import Order, client, context, json_object, produce, record

ROW = '{"id": -7, "price": -12.3, "day": "1969-12-31", "at": "1969-12-31T23:59:59.999999Z"}'
COLUMNS = "(id BIGINT, price DECIMAL(30,2), day DATE, at TIMESTAMPTZ, note TEXT)"
DATE = {"type": "int", "logicalType": "date"}


def first(node, topic, deserializer):
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": topic})
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return deserializer(wait_for("a row", lambda: consumer.poll(0.1)).value(), context(topic))
    finally:
        consumer.close()


def assert_refused(node, sql, reason):
    status, text = node.request("POST", "/sql", {"sql": sql})
    assert (status, reason in text) == (422, True), text


def test_job_registers_the_schema_of_its_output(node, name):
    publish(node, name, [ROW])
    for form in ("avro", "protobuf"):
        create = f"CREATE STREAM {name}_{form} WITH (format = '{form}') AS"
        assert_refused(node, f"{create} SELECT id FROM {name}", "is not known")
        run(node, f"{create} SELECT id, price * 2 AS twice, day, at, note FROM {name} {COLUMNS}")
        settle(node, f"{name}_{form}")
        found = run(node, f"SELECT concat_ws(' ', id, twice, day + 1, at, note) FROM {name}_{form}")
        text = "-7 -24.60 1970-01-01 1969-12-31 23:59:59.999999+00"
        assert found["rows"] == [{"concat_ws": text}]
    assert first(node, f"{name}_avro", AvroDeserializer(client(node))) == {
        "id": -7,
        "twice": Decimal("-24.60"),
        "day": date(1969, 12, 31),
        "at": datetime(1969, 12, 31, 23, 59, 59, 999999, UTC),
        "note": None,
    }


def write_required(node, name, schema, rows):
    """Copies rows to a topic that requires a schema. Only the first row fits."""
    output = f"{name}_out"
    client(node).register_schema(f"{output}-value", schema)
    node.call("PUT", f"/topics/{output}", {"schema": {"subject": f"{output}-value"}})
    publish(node, name, rows)
    assert_refused(node, f"CREATE STREAM {output} AS SELECT other FROM {name}", "has no field")
    run(node, f"CREATE STREAM {output} AS SELECT * FROM {name}")
    status = settle(node, output)
    assert (status["rows_out"], status["rows_failed"]) == (1, len(rows) - 1)
    return output


def test_job_writes_the_required_avro_schema(node, name):
    money = {"type": "fixed", "name": "M", "size": 4, "logicalType": "decimal", "precision": 4}
    lists = {"type": "map", "values": {"type": "array", "items": ["string", "double", "long"]}}
    schema = record("R", ("cost", money | {"scale": 1}), ("lists", lists), ("day", DATE, 1))
    row = {"cost": -1.5, "lists": {"a": [2**62 + 1, 0.5, "x"], "b": []}}
    bad = [row | {"cost": 1.55}, row | {"cost": 1000}, row | {"more": 1}, {"cost": 1}]
    output = write_required(node, name, schema, [row, *bad])
    assert first(node, output, AvroDeserializer(client(node))) == row | {"day": date(1970, 1, 2)}


def test_job_writes_the_required_protobuf_schema(node, name):
    text = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
        message City { int32 zip = 1; }
        message Order { int64 id = 1; City city = 2; google.protobuf.Timestamp at = 3;
            map<int32, string> names = 5; repeated sint32 steps = 6; }"""
    row = {"id": -1, "city": {"zip": 7}, "at": 1500.001, "names": {"3": "c"}, "steps": [-1, 2]}
    output = write_required(node, name, Schema(text, "PROTOBUF"), [row, {"city": {"zip": 2**31}}])
    order = first(node, output, ProtobufDeserializer(Order))
    assert (order.id, order.city.zip, order.at.ToMicroseconds()) == (-1, 7, 1_500_001)
    assert run(node, f"SELECT * FROM {output}")["rows"] == [row]


def test_job_writes_the_required_json_schema(node, name):
    output = write_required(node, name, json_object(n={"type": "number"}), [{"n": 1}, {"n": "x"}])
    assert run(node, f"SELECT n / 2 AS half FROM {output}")["rows"] == [{"half": 0.5}]


def test_keys_are_decoded_and_old_rows_follow_the_newest_schema(node, name):
    node.create_topic(name)
    keys = AvroSerializer(client(node), record("K", ("id", "long")))
    values = AvroSerializer(client(node), record("V", ("name", "string")))
    producer = Producer({"bootstrap.servers": node.address})
    for number, row in ((100, {"name": "a"}), (200, {"name": "b"}), (100, None)):
        key = keys({"id": number}, SerializationContext(name, MessageField.KEY))
        producer.produce(name, values(row, context(name)), key)
    assert producer.flush(30) == 0
    newer = json.loads(record("V", ("title", "string"), ("day", DATE, 1)).schema_str)
    newer["fields"][0]["aliases"] = ["name"]
    client(node).register_schema(f"{name}-value", Schema(json.dumps(newer), "AVRO"))
    assert_refused(node, f"SELECT name FROM {name}", "does not exist")
    run(node, f"CREATE TABLE {name}_now AS SELECT *, _key.id, UPPER(title) FROM {name}")
    settle(node, f"{name}_now")
    rows = run(node, f"SELECT * FROM {name}_now")["rows"]
    assert rows == [{"title": "b", "day": "1970-01-02", "id": 200, "upper": "B"}]


def test_nested_avro_records_follow_the_newest_schema(node, name):
    def version(*fields):
        item = {"type": "record", "name": "Item", "fields": fields}
        other = json.loads(record("Other", ("sku", "string"), ("n", "int")).schema_str)
        items = {"type": "array", "items": ["null", other, "Item"]}
        return record("V", ("one", item), ("many", {"type": "map", "values": items}))

    node.create_topic(name)
    old = AvroSerializer(client(node), version({"name": "sku", "type": "string"}))
    row = {"one": {"sku": "a"}, "many": {"k": [None, {"sku": "b"}, {"sku": "c", "n": 1}]}}
    assert produce(node, name, old(row, context(name))) is None
    code = {"name": "code", "type": "string", "aliases": ["sku"]}
    newer = version(code, {"name": "day", "type": DATE, "default": 1})
    client(node).register_schema(f"{name}-value", newer)
    a, b = ({"code": text, "day": "1970-01-02"} for text in "ab")
    expected = {"one": a, "many": {"k": [None, b, {"sku": "c", "n": 1}]}}
    assert run(node, f"SELECT * FROM {name}")["rows"] == [expected]
    run(node, f"CREATE STREAM {name}_out AS SELECT one.code, one.day FROM {name}")
    settle(node, f"{name}_out")
    assert results(node, f"{name}_out") == [a]


def test_property_that_a_json_schema_allows_is_a_column(node, name):
    schema = Schema(json.dumps({"properties": {"a": {"type": "integer"}}}), "JSON")
    client(node).register_schema(f"{name}-value", schema)
    publish(node, name, [{"a": 1, "extra": 2}])
    assert run(node, f"SELECT a, extra FROM {name}")["rows"] == [{"a": 1, "extra": 2}]


def test_column_that_no_message_of_a_schema_has_is_refused(node, name):
    closed = {"properties": {"a": {"type": "integer"}, "b": {}}, "additionalProperties": False}
    start = 'syntax = "proto3"; message B { string b = 1; } message A { int32 a = 1;'
    schemas = [
        Schema(json.dumps(closed), "JSON"),
        Schema(start + "}", "PROTOBUF"),
        Schema(start + "B b = 2; }", "PROTOBUF"),
    ]
    for number, schema in enumerate(schemas):
        topic = f"{name}_{number}"
        client(node).register_schema(f"{topic}-value", schema)
        publish(node, topic, [{"a": 1, "extra": 2}])
        assert_refused(node, f"SELECT extra FROM {topic}", "does not exist")
        found = run(node, f"SELECT a, b, extra FROM {topic} (extra INT)")
        assert found["rows"] == [{"a": 1, "b": None, "extra": 2}]
        assert run(node, f"SELECT * FROM {topic}")["rows"] == [{"a": 1, "extra": 2}]
