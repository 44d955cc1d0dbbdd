"""The PostgreSQL source, with a real server. A table, its connector and its topic share a name."""

import itertools
import json
from decimal import Decimal

import pytest
from connector_calls import (
    connector_flags,
    create,
    dead_reasons,
    read,
    table_config,
    wait_until,
)
from nodes import Node, wait_for
from postgres_server import Postgres

NAMES = (f"t{number:02}" for number in itertools.count())
# About 64 KB that do not compress, so PostgreSQL stores them outside the row.
LARGE_TEXT = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 2000) n)"


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory, postgres):
    folder = tmp_path_factory.mktemp("node")
    with Node(folder, connector_flags(folder, [postgres.address])) as started:
        yield started


@pytest.fixture
def name(node):
    name = next(NAMES)
    yield name
    node.request("DELETE", f"/connectors/{name}")


def slots(postgres, name):
    return postgres.rows(f"SELECT * FROM pg_replication_slots WHERE slot_name ~ '^sprawl_{name}_'")


def start(node, postgres, name, **options):
    create(node, name, "postgres_source", name, table_config(postgres, name, **options))
    wait_for("the slot", lambda: any(one["confirmed_flush_lsn"] for one in slots(postgres, name)))


def pause(node, postgres, name):
    node.call("POST", f"/connectors/{name}/pause")
    sessions = f"SELECT pid FROM pg_stat_activity WHERE application_name = 'sprawl {name}'"
    wait_for("the sessions to end", lambda: not postgres.rows(sessions))


def changes(node, name, count):
    def change(message):
        row = message["payload"] and json.loads(message["payload"], parse_float=Decimal)
        return message["headers"]["postgres-operation"], message["key"], row

    return [change(message) for message in read(node, name, count)]


def test_publishes_existing_rows_then_committed_changes(node, postgres, name):
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY, v text); INSERT INTO {name} VALUES (1)")
    start(node, postgres, name)
    read(node, name, 1)
    postgres.run(f"""
        INSERT INTO {name} VALUES (2, 'a');
        BEGIN; INSERT INTO {name} VALUES (9, 'rolled back'); ROLLBACK;
        UPDATE {name} SET v = 'b' WHERE id = 2;
        UPDATE {name} SET id = 3 WHERE id = 2;
        ALTER TABLE {name} DROP v, ADD w bool;
        UPDATE {name} SET w = true WHERE id = 3;
        DELETE FROM {name} WHERE id = 1""")
    assert changes(node, name, 7) == [
        ("snapshot", "1", {"id": 1, "v": None}),
        ("insert", "2", {"id": 2, "v": "a"}),
        ("update", "2", {"id": 2, "v": "b"}),
        ("delete", "2", None),
        ("update", "3", {"id": 3, "v": "b"}),
        ("update", "3", {"id": 3, "w": True}),
        ("delete", "1", None),
    ]
    headers = read(node, name, 7)[-1]["headers"]
    assert headers["postgres-table"] == f"public.{name}"
    passed = f"'{headers['postgres-lsn']}' < '{{confirmed_flush_lsn}}'::pg_lsn"
    wait_for(
        "the slot to advance",
        lambda: postgres.run("SELECT " + passed.format(**slots(postgres, name)[0])) == "t",
    )


def test_snapshot_and_log_agree_on_types_and_hostile_names(node, postgres, name):
    table = f'{name}"; DROP TABLE x; --'
    quoted = '"' + table.replace('"', '""') + '"'
    values = """'é''"\\', 12345678901234567890.123, 'NaN', true, '{"a": [1]}', 7,
        '2024-02-29 12:00:00.5+01', 'infinity', '\\x00ff', '{1,2}', 'a', '10.1.2.3'"""
    postgres.run(f"""
        CREATE DOMAIN amount AS int;
        CREATE TABLE {quoted} (id int, "a"" b'); --" text, n numeric, f float8, b bool, j jsonb,
            d amount, at timestamptz, never timestamp, raw bytea, list int[], c char(2), ip inet,
            twice int GENERATED ALWAYS AS (id * 2) STORED,
            PRIMARY KEY ("a"" b'); --", id) INCLUDE (n));
        INSERT INTO {quoted} VALUES (1, {values})""")
    start(node, postgres, name, table=table)
    read(node, name, 1)
    postgres.run(f"UPDATE {quoted} SET id = 1")
    row = {
        "id": 1,
        "a\" b'); --": "é'\"\\",
        "n": Decimal("12345678901234567890.123"),
        "f": "NaN",
        "b": True,
        "j": {"a": [1]},
        "d": 7,
        "at": "2024-02-29T11:00:00.5Z",
        "never": "infinity",
        "raw": "\\x00ff",
        "list": "{1,2}",
        "c": "a ",
        "ip": "10.1.2.3",
    }
    key = '["é\'\\"\\\\",1]'
    assert changes(node, name, 2) == [("snapshot", key, row), ("update", key, row)]


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_update_keeps_a_large_value_that_the_log_omits(node, postgres, name, identity):
    postgres.run(f"""
        CREATE TABLE {name} (id int PRIMARY KEY, n int, large text);
        ALTER TABLE {name} REPLICA IDENTITY {identity};
        INSERT INTO {name} VALUES (1, 0, {LARGE_TEXT})""")
    start(node, postgres, name, snapshot=False)
    postgres.run(f"UPDATE {name} SET n = 1")
    assert changes(node, name, 1) == [("update", "1", postgres.rows(f"TABLE {name}")[0])]


def test_rows_written_during_the_start_appear_once(node, postgres, name):
    postgres.run(f"""
        CREATE TABLE {name} (region text, id int, PRIMARY KEY (region, id)) PARTITION BY HASH (id);
        CREATE TABLE {name}a PARTITION OF {name} FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE {name}b PARTITION OF {name} FOR VALUES WITH (MODULUS 2, REMAINDER 1);
        INSERT INTO {name} SELECT n % 3, n FROM generate_series(1, 4500) n""")
    create(node, name, "postgres_source", name, table_config(postgres, name))
    ids = itertools.count(4501)

    def insert_until_streaming():
        postgres.run(";".join(f"INSERT INTO {name} VALUES (0, {next(ids)})" for _ in range(200)))
        return node.get(f"/connectors/{name}")["messages"] or 0

    wait_for("the snapshot", lambda: insert_until_streaming() > 4500)
    last = next(ids)
    postgres.run(f"INSERT INTO {name} VALUES (0, {last})")
    wait_for("the last row", lambda: any(row["id"] == last for *_, row in changes(node, name, 1)))
    assert sorted(row["id"] for *_, row in changes(node, name, last)) == list(range(1, last + 1))


def test_change_in_both_the_log_and_the_snapshot_appears_once(node, postgres, name):
    postgres.run(f"""
        CREATE TABLE {name} (id int PRIMARY KEY);
        ALTER TABLE {name} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""")
    # Row security stops the connector between the creation of its slot and its snapshot.
    start(node, postgres, name)
    assert "row-level security" in wait_until(node, name, status="failed")["error"]
    postgres.run(f"ALTER TABLE {name} DISABLE ROW LEVEL SECURITY; INSERT INTO {name} VALUES (1)")
    with postgres.transaction(f"INSERT INTO {name} VALUES (2)"):
        postgres.run(f"INSERT INTO {name} VALUES (3)")
        node.call("POST", f"/connectors/{name}/resume")
        read(node, name, 2)
    found = [change[:2] for change in changes(node, name, 3)]
    assert found == [("snapshot", "1"), ("snapshot", "3"), ("insert", "2")]


def test_change_that_cannot_be_a_message_is_a_dead_letter(node, postgres, name):
    postgres.run(f"""
        CREATE TABLE {name} (id text PRIMARY KEY, v text);
        INSERT INTO {name} VALUES ('a', repeat('x', 3000000)), (repeat('k', 50000), '')""")
    start(node, postgres, name)
    dead_reasons(node, name, 2)
    postgres.run(f"""
        INSERT INTO {name} VALUES ('b', repeat('x', 1000000)), ('c', repeat('x', 17000000));
        INSERT INTO {name} VALUES ('d', repeat('x', 999000)), ('e', repeat('x', 999000))""")
    assert [key for _, key, _ in changes(node, name, 2)] == ["d", "e"]
    too_large = "the row exceeds 1000000 bytes"
    assert dead_reasons(node, name, 4) == [
        too_large,
        "the key exceeds 4096 bytes",
        too_large,
        too_large,
    ]


@pytest.mark.parametrize(
    ("damage", "error"),
    [
        ("SELECT pg_drop_replication_slot('{slot}')", "does not exist"),
        ("SELECT pg_replication_slot_advance('{slot}', pg_current_wal_lsn())", "was advanced"),
        ("DROP PUBLICATION {slot}", "has no publication"),
    ],
)
def test_lost_changes_stop_the_connector(node, postgres, name, damage, error):
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1)")
    start(node, postgres, name)
    read(node, name, 1)
    pause(node, postgres, name)
    slot = slots(postgres, name)[0]["slot_name"]
    postgres.run(f"INSERT INTO {name} VALUES (2); " + damage.format(slot=slot))
    node.call("POST", f"/connectors/{name}/resume")
    assert f'slot "{slot}" {error}' in wait_until(node, name, status="failed")["error"]
    assert len(read(node, name, 1)) == 1


@pytest.mark.parametrize(
    "change", ["DROP CONSTRAINT {name}_pkey, ADD PRIMARY KEY (v)", "ALTER id TYPE numeric(10, 2)"]
)
def test_changed_key_stops_the_connector(node, postgres, name, change):
    postgres.run(f"""
        CREATE DOMAIN {name}_a AS int; CREATE DOMAIN {name}_b AS {name}_a;
        CREATE TABLE {name} (id int PRIMARY KEY, v {name}_b); INSERT INTO {name} VALUES (1, 10)""")
    start(node, postgres, name)
    assert json.loads(read(node, name, 1)[0]["payload"]) == {"id": 1, "v": 10}
    postgres.run(f"ALTER TABLE {name} ALTER id TYPE bigint")
    # The catalog does not show whether the rewrite had a USING clause, so the table is reloaded.
    assert changes(node, name, 2) == [("snapshot", "1", {"id": 1, "v": 10})] * 2
    postgres.run(f"INSERT INTO {name} VALUES (2, 20)")
    assert changes(node, name, 3)[2] == ("insert", "2", {"id": 2, "v": 20})
    postgres.run(f"ALTER TABLE {name} {change.format(name=name)}; DELETE FROM {name}")
    assert "primary key" in wait_until(node, name, status="failed")["error"]
    assert len(read(node, name, 3)) == 3


def test_table_without_a_key_stays_writable_and_deletion_leaves_nothing(node, postgres, name):
    postgres.run(f"CREATE TABLE {name} (id int); INSERT INTO {name} VALUES (1)")
    create(node, name, "postgres_source", name, table_config(postgres, name))
    assert "needs a primary key" in wait_until(node, name, status="failed")["error"]
    postgres.run(f"UPDATE {name} SET id = 2; ALTER TABLE {name} ADD PRIMARY KEY (id)")
    node.call("POST", f"/connectors/{name}/resume")
    assert changes(node, name, 1) == [("snapshot", "2", {"id": 2})]
    assert node.request("DELETE", f"/connectors/{name}")[0] == 204
    assert slots(postgres, name) == []
    assert postgres.rows(f"SELECT 1 FROM pg_publication WHERE pubname ~ '^sprawl_{name}_'") == []


@pytest.mark.long
@pytest.mark.parametrize("operation", ["snapshot", "insert"])
def test_crashes_within_a_snapshot_or_transaction_repeat_no_row(node, postgres, name, operation):
    count = 60_000
    insert = f"INSERT INTO {name} SELECT generate_series(1, {count})"
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY)")
    if operation == "snapshot":
        postgres.run(insert)
    start(node, postgres, name, snapshot=operation == "snapshot")
    if operation == "insert":
        postgres.run(insert)

    def published():
        return node.get(f"/connectors/{name}")["messages"] or 0

    wait_for("the first batch", published)
    node.kill()
    node.start()
    node.wait_until_ready()
    before = wait_for("the stored count", published)
    wait_for("another batch", lambda: published() > min(before, count - 1))
    postgres.stop("immediate")
    postgres.start()
    wait_until(node, name, messages=count)
    postgres.run(f"DELETE FROM {name} WHERE id = 1")
    expected = [(operation, str(n), {"id": n}) for n in range(1, count + 1)]
    assert changes(node, name, count + 1) == [*expected, ("delete", "1", None)]
