"""Jobs read and write Avro and Protobuf, checked with Confluent's serializers."""

import base64
import json
from datetime import UTC, date, datetime
from decimal import Decimal
from urllib.parse import quote

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from nodes import wait_for
from sql_jobs import messages, publish, results, run, settle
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
    many = [None, b | {"@branch": "Item"}, {"@branch": "Other", "sku": "c", "n": 1}]
    expected = {"one": a, "many": {"k": many}}
    assert run(node, f"SELECT * FROM {name}")["rows"] == [expected]
    run(node, f"CREATE STREAM {name}_out AS SELECT one.code, one.day FROM {name}")
    settle(node, f"{name}_out")
    assert results(node, f"{name}_out") == [a]


def send(node, topic, schema_id, body):
    payload = base64.b64encode(b"\0" + schema_id.to_bytes(4, "big") + body).decode()
    node.call("POST", "/publish", {"topic": topic, "payload_base64": payload})


def test_job_keeps_the_branches_of_unions(node, name):
    events = [json.loads(record(kind, ("id", "long")).schema_str) for kind in ("New", "Gone")]
    schema = record("Envelope", ("event", events), ("n", ["int", "long"]))
    for topic in (name, f"{name}_out"):
        schema_id = client(node).register_schema(f"{topic}-value", schema)
        node.call("PUT", f"/topics/{topic}", {"schema": {"subject": f"{topic}-value"}})
    for branch in (0, 2):
        send(node, name, schema_id, bytes([branch, 2, branch, 10]))
    run(node, f"CREATE STREAM {name}_out AS SELECT event, n FROM {name} WHERE event.id = 1")
    settle(node, f"{name}_out")
    sent, copied = (
        [one.get("payload_base64") or one["payload"] for one in messages(node, topic)]
        for topic in (name, f"{name}_out")
    )
    assert copied == sent
    found = run(node, f"SELECT event ->> '@branch' AS kind, n::int + 1 AS next FROM {name}_out")
    assert found["rows"] == [{"kind": "New", "next": 6}, {"kind": "Gone", "next": 6}]
    shown = node.get(f"/topics/{name}/messages?decode=true")["messages"][1]["decoded"]
    assert shown == {"event": {"@branch": "Gone", "id": 1}, "n": {"@branch": "long", "@value": 5}}


def test_running_job_reads_protobuf_by_field_number(node, name):
    def send_version(amount, more=""):
        text = f"""syntax = "proto3"; message Order {{ int64 {amount} = 1; Tax tax = 2; }}
            message Tax {{ int64 {amount} = 1; }} {more}"""
        schema_id = client(node).register_schema(f"{name}-value", Schema(text, "PROTOBUF"))
        send(node, name, schema_id, b"\0\x08\x0a\x12\x02\x08\x01")

    send_version("amount")
    sums = "SUM({0}) AS net, SUM(tax.{0}) AS tax FROM " + name
    run(node, f"CREATE TABLE {name}_sums AS SELECT {sums.format('amount')}")
    send_version("cents", "message Batch { repeated Order orders = 1; }")
    wait_for("both orders", lambda: node.get(f"/jobs/{name}_sums")["rows_in"] == 2)
    settle(node, f"{name}_sums")
    assert run(node, f"SELECT * FROM {name}_sums")["rows"] == [{"net": 20, "tax": 2}]
    assert run(node, f"SELECT {sums.format('cents')}")["rows"] == [{"net": 20, "tax": 2}]


def test_schema_of_another_topic_does_not_apply(node, name):
    schema_id = client(node).register_schema(f"{name}_other-value", record(name, ("id", "long")))
    send(node, name, schema_id, b"\2")
    found = run(node, f"SELECT id FROM {name}")
    assert (found["rows"], found["skipped"]) == ([], 1)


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


def test_elements_of_an_array_keep_their_branches(node, name):
    items = {"type": "array", "items": ["bytes", "string"]}
    schema_id = client(node).register_schema(f"{name}-value", record("R", ("parts", items)))
    send(node, name, schema_id, b"\x04\0\x06abc\x02\x08YWJj\0")
    run(node, f"CREATE STREAM {name}_out AS SELECT part FROM {name} r, UNNEST(r.parts) u(part)")
    settle(node, f"{name}_out")
    named = {"@branch": "bytes", "@value": "YWJj"}
    assert results(node, f"{name}_out") == [{"part": named}, {"part": "YWJj"}]
    # The branch has passed through a topic of plain JSON.
    assert run(node, f"SELECT LENGTH(part) AS n FROM {name}_out")["rows"] == [{"n": 4}] * 2


def test_table_keeps_the_branches_of_its_keys_and_aggregates(node, name):
    schema = record("R", ("k", ["bytes", "string"]), ("n", ["int", "long"]))
    for topic in (name, f"{name}_out"):
        schema_id = client(node).register_schema(f"{topic}-value", schema)
    node.call("PUT", f"/topics/{name}_out", {"schema": {"subject": f"{name}_out-value"}})
    send(node, name, schema_id, b"\0\x06abc\x02\x0a")
    run(node, f"CREATE TABLE {name}_max AS SELECT k, MAX(n) AS n FROM {name} GROUP BY k")
    run(node, f"CREATE STREAM {name}_out AS SELECT * FROM {name}_max")
    wait_for("the copy", lambda: messages(node, f"{name}_out"))
    assert messages(node, f"{name}_out")[0]["payload"] == messages(node, name)[0]["payload"]
    row = {"k": {"@branch": "bytes", "@value": "YWJj"}, "n": {"@branch": "long", "@value": 5}}
    assert node.get(f"/tables/{name}_max/rows")["rows"] == [row]
    assert run(node, f"SELECT k, n + 1 AS n FROM {name}_max")["rows"] == [row | {"n": 6}]


@pytest.mark.parametrize("tasks", [1, 3])
def test_table_keeps_bytes_apart_from_the_string_of_their_base64(node, name, tasks):
    schema = record("R", ("k", ["bytes", "string"]))
    schema_id = client(node).register_schema(f"{name}-value", schema)
    as_bytes = b"\0\x06" + base64.b64decode("1234")
    for body in (as_bytes, b"\x02\x081234", as_bytes):
        send(node, name, schema_id, body)
    select = f"SELECT k, COUNT(*) AS n FROM {name} GROUP BY k"
    run(node, f"CREATE TABLE {name}_counts WITH (parallelism = {tasks}) AS {select}")
    settle(node, f"{name}_counts")
    rows = [{"k": "1234", "n": 1}, {"k": {"@branch": "bytes", "@value": "1234"}, "n": 2}]
    assert run(node, f"SELECT * FROM {name}_counts ORDER BY n")["rows"] == rows
    keys = {message["key"] for message in messages(node, f"{name}_counts")}
    wrapped = '{"@branch":"bytes","@value":"1234"}'
    assert keys == {"1234", wrapped}
    assert node.get(f"/tables/{name}_counts/rows?key={quote(wrapped)}")["rows"] == rows[1:]


def test_plain_json_with_the_members_of_a_named_branch_is_not_changed(node, name):
    rows = [{"j": {"@branch": kind, "@value": None}} for kind in ("json", "string")]
    publish(node, name, [json.dumps(row, separators=(",", ":")) for row in rows])
    run(node, f"CREATE STREAM {name}_out AS SELECT * FROM {name} WHERE j IS NOT NULL")
    settle(node, f"{name}_out")
    assert results(node, f"{name}_out") == rows
    assert run(node, f"SELECT j FROM {name} GROUP BY j ORDER BY j ->> '@branch'")["rows"] == rows


@pytest.mark.parametrize("former", ["at", "sent"])
def test_copy_keeps_the_unit_in_which_its_job_reads_a_time(node, name, former):
    def send_version(field):
        text = json.dumps({"type": "record", "name": "R", "fields": [field]})
        schema_id = client(node).register_schema(f"{name}-value", Schema(text, "AVRO"))
        send(node, name, schema_id, b"\xd0\x0f")

    send_version({"name": former, "type": "long"})
    run(node, f"CREATE STREAM {name}_out AS SELECT * FROM {name}")
    micros = {"type": "long", "logicalType": "timestamp-micros"}
    send_version({"name": "at", "aliases": ["sent"], "type": micros})
    wait_for("both rows", lambda: results(node, f"{name}_out") == [{former: 1000}] * 2)
    # As a time, the job's number would count as milliseconds.
    assert run(node, f"SELECT at::text AS at FROM {name}_out")["rows"] == [{"at": "1000"}] * 2
    time = {"at": "1970-01-01 00:00:00.001+00"}
    assert run(node, f"SELECT at::text AS at FROM {name}")["rows"] == [time] * 2
