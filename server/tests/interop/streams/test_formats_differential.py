"""Values of random schemas pass reads, jobs and every sink as their formats' libraries read them.

Each seed has one format, two versions of a schema, and messages of both. FORMAT_SEEDS selects the
seeds, such as 0-499.
"""

import base64
import json
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import time
from decimal import Decimal

import pytest
import sql_jobs
from connector_calls import connector_flags, create, table_config
from formats.case import Column, instant
from formats.destinations import ParquetReader, running_receiver, table_rows
from formats.flow import Flow, Servers
from nodes import Node, wait_for
from postgres_server import PASSWORD, Postgres

FIRST, LAST = map(int, os.environ.get("FORMAT_SEEDS", "0-8").split("-"))
# A seed has six connectors, and a cluster at most 64.
SEEDS_AT_ONCE = 8
SEEDS_PER_NODE = 50
# 120,000 milliseconds in Avro, which PostgreSQL would read as noon.
TWO_MINUTES = b"\x80\xd3\x0e"


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        # Each sink signs in, and hashing the password would take much of its time.
        server.run(f"SET scram_iterations = 1; ALTER USER app PASSWORD '{PASSWORD}'")
        yield server


@pytest.fixture
def servers(tmp_path, postgres):
    with running_receiver() as receiver:
        flags = connector_flags(tmp_path, [postgres.address, receiver.address])
        # Each sink would parse all of the system's authorities.
        trusted = {"SSL_CERT_FILE": str(postgres.folder / "data/server.crt"), "SSL_CERT_DIR": ""}
        with Node(tmp_path, flags, variables=trusted) as node:
            yield Servers(node, postgres, receiver, ParquetReader(tmp_path))


@pytest.mark.parametrize("first", range(FIRST, LAST + 1, SEEDS_PER_NODE))
def test_values_arrive_as_the_reference_library_reads_them(servers, first):
    flows = [Flow(servers, seed) for seed in range(first, min(first + SEEDS_PER_NODE, LAST + 1))]
    with ThreadPoolExecutor(SEEDS_AT_ONCE) as pool:
        differences = [difference for found in pool.map(Flow.run, flows) for difference in found]
    assert not differences, "\n".join(differences)


def record(**fields):
    listed = [{"name": name, "type": kind} for name, kind in fields.items()]
    return json.dumps({"type": "record", "name": "Row", "fields": listed})


def test_binary_frames_are_not_decoded_by_the_schema_of_another_topic(servers):
    frame = servers.register("accounts-value", record(id="long")) + b"\x02"
    servers.publish("frames", [frame])
    servers.add_webhook("frames", "frames")
    servers.await_sink("frames", 1)
    [envelope] = servers.receiver.envelopes("frames")
    assert envelope["payload_text"].encode() == frame
    path = "/topics/frames/messages?offset=0&decode=true"
    assert "not a schema of this topic" in servers.node.get(path)["messages"][0]["decode_error"]
    assert sql_jobs.run(servers.node, "SELECT id FROM frames")["rows"] == []

    servers.register("frames-value", record(id="long"))
    assert servers.node.get(path)["messages"][0]["decoded"] == {"id": 1}


def test_subject_of_a_record_applies_only_to_a_topic_that_names_it(servers):
    servers.register("shop.Row", record(id="int"))
    servers.register("rows-shop.Row", record(id="int"))
    frame = servers.register("shop.Row", record(id="long")) + b"\x02"
    for topic in ("frames", "rows"):
        servers.publish(topic, [frame])
        servers.add_bucket(topic, topic, "ndjson")
        servers.await_sink(topic, 1)
    assert servers.receiver.envelopes("frames")[0]["payload_text"].encode() == frame
    assert servers.receiver.envelopes("rows")[0]["payload"] == {"id": 1}


def test_table_takes_old_rows_before_and_after_its_own_migration(servers):
    old = servers.register("stock-value", record(id="long", n="long"))
    newer = json.loads(record(id="long", amount="long", unit="string"))
    newer["fields"][1]["aliases"] = ["n"]
    newer["fields"][2]["default"] = "kg"
    servers.register("stock-value", json.dumps(newer))
    servers.publish("stock", [old + b"\x02\x0a"])
    servers.add_table("stock", "stock", [Column("id", "bigint"), Column("n", "bigint")])
    servers.await_sink("stock", 1)
    assert servers.node.request("DELETE", "/connectors/stock")[0] == 204
    servers.postgres.run("ALTER TABLE stock RENAME n TO amount; ALTER TABLE stock ADD unit text")
    servers.publish("stock", [old + b"\x04\x0c"])
    create(servers.node, "again", "postgres_sink", "stock", table_config(servers.postgres, "stock"))
    servers.await_sink("again", 2)
    rows = [{"id": 1, "amount": 5, "unit": "kg"}, {"id": 2, "amount": 6, "unit": "kg"}]
    assert table_rows(servers.postgres, "stock", []) == rows


def test_parquet_keeps_the_nanoseconds_that_its_column_lacks(servers):
    nanos = {"type": "long", "logicalType": "timestamp-nanos"}
    prefix = servers.register("ticks-value", record(id="long", t=nanos))
    servers.publish("ticks", [prefix + b"\x02\xd0\x0f", prefix + b"\x04\xd2\x0f"])
    servers.add_bucket("ticks", "ticks", "parquet")
    servers.await_sink("ticks", 2)
    columns = [Column("id", "bigint"), Column("t", "timestamptz")]
    rows = servers.parquet.read("ticks", servers.receiver.received("ticks"), columns)
    assert [row["t"] for row in rows] == [instant(1)] * 2
    assert [row["sprawl_extra"] for row in rows] == [None, {"t": Decimal("0.001001")}]


def test_nested_time_keeps_its_unit_through_jobs_and_aggregates(servers):
    micros = {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}
    after = json.loads(record(id="long", made=micros)) | {"name": "Value"}
    prefix = servers.register("changes-value", record(after=["null", after]))
    servers.publish("changes", [prefix + b"\x02\x02\xd0\x0f"])
    sql_jobs.run(servers.node, "CREATE STREAM afters AS SELECT after FROM changes")
    select = "SELECT after.id::bigint AS id, MAX(after.made) AS made FROM afters GROUP BY 1"
    sql_jobs.run(servers.node, f"CREATE TABLE latest AS {select}")
    columns = [Column("id", "bigint"), Column("made", "timestamp")]
    servers.add_table("latest", "latest", columns)
    servers.add_bucket("files", "latest", "parquet")
    for sink in ("latest", "files"):
        servers.await_sink(sink, 1)
    row = {"id": 1, "made": instant(1_000).replace(tzinfo=None)}
    assert table_rows(servers.postgres, "latest", columns) == [row]
    files = servers.receiver.received("files")
    assert servers.parquet.read("files", files, columns) == [row | {"sprawl_extra": None}]


def test_times_of_different_units_do_not_meet_in_one_column(servers):
    node = servers.node
    micros = {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}
    millis = {"type": "long", "logicalType": "timestamp-millis"}
    prefix = servers.register("events-value", record(made=micros, sent=millis))
    servers.publish("events", [prefix + b"\xd0\x0f\x02"])
    assert sql_jobs.run(node, "SELECT made = sent AS same FROM events")["rows"] == [{"same": True}]
    servers.register("slots-value", record(slot={"type": "int", "logicalType": "time-millis"}))
    node.create_topic("slots")
    servers.register("strict-value", record(made=millis))
    node.create_topic("strict", schema={"subject": "strict-value"})
    sql_jobs.run(node, "CREATE STREAM loose AS SELECT sent AS made FROM events")
    for sql in [
        "CREATE STREAM strict AS SELECT made FROM events",
        "CREATE OR REPLACE STREAM loose AS SELECT made FROM events",
        "SELECT made FROM events UNION ALL SELECT slot FROM slots",
    ]:
        status, text = node.request("POST", "/sql", {"sql": sql})
        assert (status, "in another unit" in text) == (422, True), text
    select = "SELECT made::timestamp::text AS made FROM events"
    sql_jobs.run(node, f"CREATE STREAM strict AS {select}")
    sql_jobs.settle(node, "strict")
    assert sql_jobs.run(node, "SELECT made FROM strict")["rows"] == [{"made": 1}]


def test_topic_keeps_its_units_without_its_job_and_the_source(servers):
    node = servers.node
    micros = {"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"}
    prefix = servers.register("events-value", record(id="long", made=micros))
    servers.publish("events", [prefix + b"\x02\xd0\x0f"])
    sql_jobs.run(node, "CREATE STREAM copies AS SELECT id, made FROM events")
    sql_jobs.settle(node, "copies")
    node.call("DELETE", "/registry/subjects/events-value")
    sql_jobs.run(node, "DROP STREAM copies")
    rows = sql_jobs.run(node, "SELECT made::timestamp::text AS made FROM copies")["rows"]
    assert rows == [{"made": "1970-01-01 00:00:00.001"}]
    columns = [Column("id", "bigint"), Column("made", "timestamp")]
    servers.add_table("copies", "copies", columns)
    servers.await_sink("copies", 1)
    row = {"id": 1, "made": instant(1_000).replace(tzinfo=None)}
    assert table_rows(servers.postgres, "copies", columns) == [row]
    for made in ("_timestamp", "1000"):
        again = f"CREATE STREAM copies AS SELECT {made} AS made FROM events"
        status, text = node.request("POST", "/sql", {"sql": again})
        assert (status, "in another unit" in text) == (422, True), text


def test_table_takes_no_key_that_it_would_confuse_with_another(servers):
    node = servers.node
    node.create_topic("docs", compaction=True)
    message = {"topic": "docs", "headers": {"postgres-json-nulls": '["id"]'}}
    for number, value in enumerate([None, "5", "x"]):
        node.call("POST", "/publish", message | {"key": str(number), "payload": {"id": value}})
    prefix = servers.register("blobs-value", record(id=["bytes", "string"]))
    servers.publish("blobs", [prefix + b"\0\x06abc", prefix + b"\x02\x08YWJj"])
    for topic, declared, sql_type in (("docs", "(id JSONB)", "jsonb"), ("blobs", "", "text")):
        name = f"{topic}_counts"
        select = f"SELECT id, COUNT(*) AS n FROM {topic} {declared} GROUP BY id"
        sql_jobs.run(node, f"CREATE TABLE {name} AS {select}")
        servers.add_table(name, name, [Column("id", sql_type), Column("n", "bigint")])
        wait_for("the dead letter", lambda n=name: node.get(f"/connectors/{n}")["dead_letters"])
        (letter,) = sql_jobs.messages(node, f"_dead.connectors.{name}")
        assert "cannot tell this value" in letter["headers"]["Sprawl-Dead-Reason"]

    def keys(table):
        return sorted(servers.postgres.run(f"SELECT id FROM {table}").split())

    wait_for("the string", lambda: keys("blobs_counts") == ["YWJj"])
    wait_for("the other documents", lambda: keys("docs_counts") == ['"x"', "null"])
    node.call("POST", "/publish", {"topic": "docs", "key": "0", "payload": None})
    wait_for("the deletion of null", lambda: keys("docs_counts") == ['"x"'])


def test_column_of_numbers_keeps_its_unit_while_the_schema_evolves(servers):
    def time_type(base, name):
        return {"type": base, "logicalType": name}

    old = record(id="long", made="long", slot=time_type("int", "time-millis"))
    new = record(
        id="long", made=time_type("long", "timestamp-micros"), slot=time_type("long", "time-micros")
    )
    old, new = (servers.register("shifts-value", schema) for schema in (old, new))
    servers.publish("shifts", [old + b"\x02\xd2\x0f\x02", new + b"\x04\xd2\x0f\xd0\x0f"])
    columns = [Column(name, "bigint") for name in ("id", "made", "slot")]
    servers.add_table("shifts", "shifts", columns)
    servers.await_sink("shifts", 2)
    rows = [{"id": number, "made": 1_001, "slot": 1} for number in (1, 2)]
    assert table_rows(servers.postgres, "shifts", columns) == rows


def test_json_stays_json_through_an_avro_job_and_in_parquet(servers):
    node = servers.node
    message = {"topic": "docs", "headers": {"postgres-json-nulls": '["doc"]'}}
    for number, document in enumerate([{"a": None}, None, "5", 5, "true"]):
        node.call("POST", "/publish", message | {"payload": {"id": number, "doc": document}})
    select = "SELECT id, doc FROM docs (id BIGINT, doc JSONB)"
    sql_jobs.run(node, f"CREATE STREAM encoded WITH (format = 'avro') AS {select}")
    sql_jobs.run(node, f"CREATE STREAM plain AS {select}")
    columns = [Column("id", "bigint"), Column("doc", "jsonb")]
    servers.add_table("encoded", "encoded", columns)
    servers.add_bucket("plain", "plain", "parquet")
    for sink in ("encoded", "plain"):
        servers.await_sink(sink, 5)
    types = "SELECT string_agg(jsonb_typeof(doc), ' ' ORDER BY id) FROM encoded"
    assert servers.postgres.run(types).strip() == "object null string number string"
    as_text = [columns[0], Column("doc", "text")]
    rows = servers.parquet.read("plain", servers.receiver.received("plain"), as_text)
    assert rows[1]["doc"] == "null"


def test_protobuf_rows_keep_their_types_once_another_message_contains_them(servers):
    order = 'syntax = "proto3"; message Order { int64 id = 1; bytes tag = 2; uint64 size = 3; }'
    texts = [order, order + " message Batch { repeated Order orders = 1; }"]
    prefixes = [servers.register("orders-value", text, "PROTOBUF") for text in texts]
    bodies = [bytes([0, 0x08, number]) + b"\x12\x01\xff\x18\x07" for number in (1, 2)]
    servers.publish("orders", [prefixes[0] + bodies[0], prefixes[1] + bodies[1]])
    servers.add_bucket("orders", "orders", "parquet")
    servers.await_sink("orders", 2)
    columns = [Column("id", "bigint"), Column("tag", "bytea"), Column("size", "numeric(20,0)")]
    rows = servers.parquet.read("orders", servers.receiver.received("orders"), columns)
    assert rows == [{"id": n, "tag": b"\xff", "size": 7, "sprawl_extra": None} for n in (1, 2)]


def test_parquet_follows_a_protobuf_number_whose_name_another_field_takes(servers):
    versions = ["int64 amount = 2;", "int64 cents = 2; double amount = 3;"]
    texts = [f'syntax = "proto3"; message Sale {{ int64 id = 1; {one} }}' for one in versions]
    old, _ = (servers.register("sales-value", text, "PROTOBUF") for text in texts)
    servers.publish("sales", [old + bytes([0, 0x08, 1, 0x10, 99])])
    servers.add_bucket("sales", "sales", "parquet")
    servers.await_sink("sales", 1)
    columns = [Column("id", "bigint"), Column("cents", "bigint"), Column("amount", "float8")]
    rows = servers.parquet.read("sales", servers.receiver.received("sales"), columns)
    assert rows == [{"id": 1, "cents": 99, "amount": 0, "sprawl_extra": None}]


def test_key_that_is_no_record_has_the_unit_of_its_field(servers):
    kind = {"type": "int", "logicalType": "time-millis"}
    key = servers.register("slots-key", json.dumps(kind)) + TWO_MINUTES
    servers.register("slots-value", record(id=kind))
    servers.node.create_topic("slots", compaction=True)
    columns = [Column("id", "time")]
    servers.add_table("slots", "slots", columns)
    servers.postgres.run("INSERT INTO slots VALUES ('00:02:00'), ('12:00:00')")
    tombstone = {"key_base64": base64.b64encode(key).decode(), "payload": None}
    servers.node.call("POST", "/topics/slots/partitions/0/append", {"messages": [tombstone]})
    servers.await_sink("slots", 1)
    assert table_rows(servers.postgres, "slots", columns) == [{"id": time(12)}]


def test_key_that_a_job_passes_on_keeps_its_schema_and_its_unit(servers):
    node = servers.node
    schema = record(id={"type": "int", "logicalType": "time-millis"})
    key_prefix = servers.register("hours-key", schema)
    value_prefix = servers.register(
        "hours-value", record(id=json.loads(schema)["fields"][0]["type"], n="long")
    )
    node.create_topic("hours", compaction=True)
    sql_jobs.run(node, "CREATE TABLE open_hours AS SELECT * FROM hours")
    columns = [Column("id", "time"), Column("n", "bigint")]
    for topic in ("hours", "open_hours"):
        servers.add_table(topic, topic, columns)

    def write(count, fields):
        key = base64.b64encode(key_prefix + count).decode()
        payload = fields and base64.b64encode(value_prefix + count + fields).decode()
        message = {"key_base64": key} | (
            {"payload_base64": payload} if fields else {"payload": None}
        )
        node.call("POST", "/topics/hours/partitions/0/append", {"messages": [message]})

    def await_rows(rows):
        for table in ("hours", "open_hours"):
            wait_for(
                table,
                lambda table=table: table_rows(servers.postgres, table, columns) == rows,
            )

    write(TWO_MINUTES, b"\x02")
    await_rows([{"id": time(0, 2), "n": 1}])
    write(TWO_MINUTES, None)
    await_rows([])
