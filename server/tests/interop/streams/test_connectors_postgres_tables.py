"""A source with several tables: its topics, edits, truncation, and a publication of the user."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from connector_calls import (
    append,
    connector_flags,
    create,
    dead_reasons,
    read,
    table_config,
    wait_until,
)
from nodes import Node, wait_for
from postgres_server import Postgres
from shop_schema import Shop

PARTITIONED = """CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id);
    CREATE TABLE rest PARTITION OF p DEFAULT; INSERT INTO p VALUES (1)"""
WRITE_AND_ATTACH = """CREATE TABLE high (LIKE p); INSERT INTO high VALUES (8);
    ALTER TABLE p ATTACH PARTITION high FOR VALUES IN (8, 9)"""


def is_before_15(shop: Shop) -> bool:
    return int(shop.sql("SHOW server_version_num")) < 150000


def add_nine(shop: Shop) -> str:
    """Returns statements that make the empty table nine a partition without causing a reload."""
    if is_before_15(shop):
        return "DROP TABLE nine; CREATE TABLE nine PARTITION OF p FOR VALUES IN (9)"
    return "ALTER TABLE p ATTACH PARTITION nine FOR VALUES IN (9)"


@pytest.fixture(scope="module", params=["newest", pytest.param("oldest", marks=pytest.mark.long)])
def postgres(request):
    with Postgres(os.environ["OLDEST_POSTGRES_BIN"] if request.param == "oldest" else "") as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory, postgres):
    folder = tmp_path_factory.mktemp("node")
    with Node(folder, connector_flags(folder, [postgres.address])) as started:
        yield started


@pytest.fixture
def shop(node, postgres):
    shop = Shop(node, postgres)
    yield shop
    node.request("DELETE", shop.path)
    node.request("DELETE", f"{shop.path}-sink")


@pytest.fixture
def slot(node: Node, shop: Shop) -> Iterator[str]:
    """The name of a slot that must outlive the connector."""
    yield shop.name
    assert node.request("DELETE", shop.path)[0] == 204
    slots = "SELECT slot_name, active FROM pg_replication_slots"
    wait_for("the idle slot", lambda: shop.sql(slots) == f"{shop.name}|f")
    shop.sql(f"SELECT pg_drop_replication_slot('{shop.name}')")
    assert shop.sql(f"SELECT 1 FROM pg_publication WHERE pubname ~ '{shop.name}'") == ""


def test_tables_share_a_slot_and_truncation_deletes_their_rows(node, shop):
    created = shop.start("a", {"table": "b", "topic": f"{shop.name}.other"})
    assert created["topics"] == [f"{shop.name}.a", f"{shop.name}.other"]
    topic = node.get(f"/topics/{shop.name}.a")["config"]
    assert (topic["compaction"], topic["retention"]) == (True, None)
    shop.expect("other", "snapshot 1")
    shop.sql("""BEGIN; INSERT INTO a VALUES (2); DELETE FROM a WHERE id = 1; TRUNCATE a, b, c;
        INSERT INTO a VALUES (2); COMMIT; TRUNCATE b; INSERT INTO b VALUES (5)""")
    shop.expect("a", "snapshot 1", "insert 2", "delete 1", "truncate 2", "insert 2")
    shop.expect("other", "snapshot 1", "truncate 1", "insert 5")
    assert shop.sql("SELECT count(*) FROM pg_replication_slots") == "1"
    assert node.get(shop.path)["dead_letters"] == 0


def test_truncation_reaches_a_job_and_its_sink(node, shop):
    shop.sql("INSERT INTO a VALUES (2), (3); CREATE TABLE sums (odd int PRIMARY KEY, total int)")
    shop.start("a")
    query = f'SELECT id % 2 AS odd, SUM(id) AS total FROM "{shop.name}.a" GROUP BY id % 2'
    node.call("POST", "/sql", {"sql": f"CREATE TABLE sums AS {query}"})
    config = table_config(shop.postgres, "sums", schema=shop.name)
    create(node, "sums", "postgres_sink", "sums", config)
    wait_for("the sums", lambda: shop.sql("TABLE sums ORDER BY odd") == "0|2\n1|4")
    shop.sql("TRUNCATE a; INSERT INTO a VALUES (7)")
    wait_for("the new sum", lambda: shop.sql("TABLE sums") == "1|7")


def test_json_null_and_sql_null_stay_distinct_in_a_sink(node: Node, shop: Shop) -> None:
    def is_copied() -> bool:
        return shop.sql("TABLE b ORDER BY id") == shop.sql("TABLE a ORDER BY id")

    shop.sql("""DROP TABLE a, b; CREATE DOMAIN document AS jsonb NOT NULL;
        CREATE TABLE a (id jsonb PRIMARY KEY, j json, "x,y" jsonb, d document);
        CREATE TABLE b (LIKE a INCLUDING ALL);
        INSERT INTO a VALUES ('1', 'null', NULL, 'null'), ('null', '"null"', 'null', '"1"')""")
    shop.start("a")
    shop.start_sink(f"{shop.name}.a")
    wait_for("the snapshot", is_copied)
    shop.sql("""DELETE FROM a WHERE id = 'null'; UPDATE a SET j = NULL, "x,y" = 'null', d = '2'""")
    wait_for("the changes", is_copied)
    # Without the source's headers, only a required column takes the JSON value.
    append(node, f"{shop.name}.a", [("1", {"id": 1, "x,y": None, "d": None})])
    wait_for("the partial row", lambda: shop.sql("TABLE b") == "1|||null")


@pytest.mark.parametrize(("kind", "columns"), [("STREAM", "*"), ("TABLE", "id, j")])
def test_json_null_and_sql_null_stay_distinct_through_jobs(
    node: Node, shop: Shop, kind: str, columns: str
) -> None:
    def is_copied() -> bool:
        query = "SELECT id, j IS NULL, j FROM {} ORDER BY id"
        return shop.sql(query.format("b")) == shop.sql(query.format("a"))

    shop.sql("""DROP TABLE a, b; CREATE TABLE a (id int PRIMARY KEY, j jsonb);
        CREATE TABLE b (LIKE a INCLUDING ALL); INSERT INTO a VALUES (1, 'null'), (2, NULL)""")
    shop.start("a")
    shop.expect("a", "snapshot 1", "snapshot 2")
    first, second = f"{shop.name}_first", f"{shop.name}_second"
    for job, source in ((first, f"{shop.name}.a"), (second, first)):
        statement = f'CREATE {kind} {job} AS SELECT {columns} FROM "{source}"'
        node.call("POST", "/sql", {"sql": statement})
    shop.start_sink(second)
    wait_for("the snapshot", is_copied)
    # Stored sinks can have this option.
    node.call("PATCH", f"{shop.path}-sink", {"config": {"accept_json_null_loss": True}})
    shop.sql("UPDATE a SET j = CASE WHEN j IS NULL THEN 'null'::jsonb END")
    wait_for("the changes", is_copied)
    query = f"SELECT id, j, j IS NULL AS is_null FROM {second} ORDER BY id"
    rows = node.call("POST", "/sql", {"sql": query})["rows"]
    assert rows == [{"id": 1, "j": None, "is_null": True}, {"id": 2, "j": None, "is_null": False}]
    if kind == "TABLE":
        assert [row["j"] for row in node.get(f"/tables/{second}/rows")["rows"]] == [None, None]


def test_added_table_gets_a_snapshot_that_includes_older_transactions(shop):
    shop.start("a")
    shop.expect("a", "snapshot 1")
    with shop.postgres.transaction(f"INSERT INTO {shop.name}.b VALUES (2)"):
        shop.edit("b", "a")
        assert "wait for the transactions" in shop.error("retrying")
    shop.expect("b", "snapshot 1", "snapshot 2")
    shop.sql("INSERT INTO a VALUES (3); INSERT INTO b VALUES (4)")
    shop.expect("a", "snapshot 1", "insert 3")
    shop.expect("b", "snapshot 1", "snapshot 2", "insert 4")
    shop.edit("b")
    published = "SELECT tablename FROM pg_publication_tables WHERE schemaname = current_schema"
    wait_for("a to leave the publication", lambda: shop.sql(published) == "b")


def test_broken_table_is_reloaded_and_the_others_lose_nothing(shop):
    shop.sql("INSERT INTO b VALUES (2)")
    shop.start("a", "b")
    shop.expect("b", "snapshot 1", "snapshot 2")
    shop.sql("ALTER TABLE b REPLICA IDENTITY NOTHING")
    assert "has no replica identity" in shop.error()
    shop.sql("""DELETE FROM b WHERE id = 1; INSERT INTO a VALUES (2);
        ALTER TABLE b REPLICA IDENTITY DEFAULT""")
    shop.node.call("POST", f"{shop.path}/resume")
    assert "some may be missing" in shop.error()
    shop.edit("a")
    shop.expect("a", "snapshot 1", "insert 2")
    shop.edit("a", "b")
    shop.expect("b", "snapshot 1", "snapshot 2", "snapshot 2", "delete 1")


def test_changes_that_the_log_omits_reload_the_table(shop):
    shop.sql("""CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE TABLE rest PARTITION OF p DEFAULT; INSERT INTO p VALUES (2)""")
    shop.start("a", "b", "p")
    shop.expect("p", "snapshot 2")
    shop.sql("ALTER TABLE b ADD v int")
    for table, change in [
        ("a", "ALTER TABLE a ADD v int DEFAULT 7"),
        ("a", "ALTER TABLE a RENAME v TO w; INSERT INTO a VALUES (2, 1)"),
        ("a", "ALTER TABLE a ALTER w TYPE int USING w * 100"),
        ("a", "ALTER TABLE a DROP w, ADD w int"),
        ("a", "ALTER TABLE a ALTER id TYPE int USING id + 1"),
        ("a", "ALTER TABLE a ALTER id TYPE bigint USING id * 2"),
        ("p", "ALTER TABLE p ATTACH PARTITION c FOR VALUES IN (1)"),
        ("p", "TRUNCATE rest"),
        ("p", "ALTER TABLE p DETACH PARTITION c"),
    ]:
        shop.sql(change)
        shop.expect_rows(table)
    shop.sql("ALTER TABLE b DROP v; INSERT INTO b VALUES (2)")
    shop.expect("b", "snapshot 1", "insert 2")


def test_reattached_partition_is_reloaded(shop):
    shop.sql(PARTITIONED)
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql("""ALTER TABLE p DETACH PARTITION rest; UPDATE rest SET id = 9;
            ALTER TABLE p ATTACH PARTITION rest DEFAULT""")
    shop.expect_rows("p")


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
def test_changed_key_does_not_cascade_in_a_sink(shop, action):
    def expect(rows):
        wait_for(f"the rows {rows}", lambda: shop.sql("TABLE b ORDER BY id").split() == rows)

    shop.sql(f"""ALTER TABLE a ADD p int; INSERT INTO a VALUES (2, 1), (3, 2);
        ALTER TABLE b ADD p int REFERENCES b ON DELETE {action}""")
    shop.start("a")
    shop.expect_rows("a")
    shop.start_sink(f"{shop.name}.a", on_delete="cascade")
    expect(["1|", "2|1", "3|2"])
    shop.sql("UPDATE a SET id = 9 WHERE id = 1")
    expect(["1|", "2|1", "3|2", "9|"])
    shop.sql("UPDATE a SET p = 9 WHERE id = 2")
    expect(["2|9", "3|2", "9|"])
    shop.sql("DELETE FROM a WHERE id = 2")
    expect(["9|"] if action == "CASCADE" else ["3|", "9|"])


@pytest.mark.parametrize(
    ("route", "action"), [("job", "CASCADE"), ("reload", "SET NULL"), ("partition", "SET DEFAULT")]
)
def test_unmarked_change_of_a_key_waits_for_the_referring_rows(node, shop, route, action):
    shop.sql(f"""{PARTITIONED}; CREATE TABLE nine PARTITION OF p FOR VALUES IN (9);
        INSERT INTO a VALUES (2); INSERT INTO p VALUES (2);
        ALTER TABLE c ADD p int REFERENCES b ON DELETE {action}; UPDATE c SET p = 1""")
    table = "p" if route == "partition" else "a"
    shop.start(table)
    topic = f"{shop.name}.{table}"
    if route == "job":
        query = f'SELECT id FROM "{topic}" GROUP BY id'
        topic = f"{shop.name}_ids"
        node.call("POST", "/sql", {"sql": f"CREATE TABLE {topic} AS {query}"})
    shop.start_sink(topic)
    wait_for("the rows", lambda: shop.sql("TABLE b ORDER BY id") == "1\n2")
    if route == "reload":
        shop.sql("ALTER TABLE a ALTER id TYPE int USING CASE id WHEN 1 THEN 9 ELSE id END")
    else:
        shop.sql(f"UPDATE {table} SET id = 9 WHERE id = 1")
    error = wait_until(node, f"{shop.name}-sink", status="retrying")["error"]
    assert '"c_p_fkey" would cascade' in error
    wait_for("the new key", lambda: shop.sql("TABLE b ORDER BY id") == "1\n2\n9")
    assert shop.sql("UPDATE c SET p = 9 WHERE p = 1; TABLE c") == "1|9"
    wait_for("the deletion", lambda: shop.sql("TABLE b ORDER BY id") == "2\n9")


def test_on_delete_restricts_the_tombstones_of_an_application(node, shop):
    def edit(value):
        return node.request("PATCH", f"{shop.path}-sink", {"config": {"on_delete": value}})[0]

    shop.sql(f"""DROP TABLE b; {PARTITIONED}; ALTER TABLE p RENAME TO b;
        ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES rest ON DELETE CASCADE""")
    node.call("PUT", f"/topics/{shop.name}", {})
    append(node, shop.name, [("1", None), ("1", {"id": 1})])
    shop.start_sink(shop.name, on_delete="restrict")
    wait_until(node, f"{shop.name}-sink", messages=2, lag=0)
    assert edit("always") == 422
    append(node, shop.name, [("1", None)])
    assert "set on_delete" in wait_until(node, f"{shop.name}-sink", status="retrying")["error"]
    assert shop.sql("TABLE c") == "1"
    # By default, the tombstones of an application cascade.
    assert edit(None) == 200
    wait_for("the cascade", lambda: shop.sql("TABLE b UNION TABLE c") == "")


def test_migrations_that_change_no_row_publish_none(shop: Shop) -> None:
    shop.sql(f"""{PARTITIONED}; CREATE TYPE size AS ENUM ('big'); CREATE TYPE mood AS ENUM ('sad');
        ALTER TABLE p ADD v mood""")
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql(f"""ALTER TYPE mood ADD VALUE 'glad'; ALTER TYPE mood ADD VALUE 'low' BEFORE 'sad';
            ALTER TABLE p ADD w size; CREATE TABLE nine (LIKE p INCLUDING ALL); {add_nine(shop)};
            INSERT INTO p VALUES (2, 'glad', 'big')""")
    shop.expect("p", "snapshot 1", "insert 2")
    # A reload would have begun before the first insert was published.
    shop.sql("INSERT INTO p VALUES (9, 'low')")
    shop.expect("p", "snapshot 1", "insert 2", "insert 9")


@pytest.mark.parametrize(
    ("column", "value", "then"),
    [
        ("mood", "new", ""),
        ("mood", "new", "ALTER TYPE mood ADD VALUE 'new'"),
        ("mood[]", "{new}", ""),
    ],
)
def test_label_that_is_added_and_renamed_unseen_reloads_the_table(
    shop: Shop, column: str, value: str, then: str
) -> None:
    shop.sql(f"CREATE TYPE mood AS ENUM ('sad'); ALTER TABLE a ADD v {column}")
    shop.start("a")
    shop.expect("a", "snapshot 1")
    with shop.paused():
        shop.sql(f"""ALTER TYPE mood ADD VALUE 'new'; UPDATE a SET v = '{value}';
            ALTER TYPE mood RENAME VALUE 'new' TO 'glad'; {then}""")
    shop.expect_rows("a", "id, v::text")


def test_renamed_enum_label_reloads_the_tables_that_use_it(shop):
    shop.sql("""CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN moods AS mood[];
        CREATE TYPE span AS RANGE (subtype = mood); CREATE TYPE pair AS (s span, n int);
        ALTER TABLE a ADD v moods DEFAULT '{sad}';
        ALTER TABLE b ADD v pair DEFAULT ROW('[sad,)', 1);
        CREATE TABLE k (id mood PRIMARY KEY); INSERT INTO k VALUES ('sad')""")
    shop.start("a", "b", "c", "k")
    shop.expect("k", "snapshot sad")
    shop.sql("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'")
    shop.expect("k", "snapshot sad", "snapshot blue", "delete sad")
    shop.expect_rows("a", "id, v::text")
    shop.expect_rows("b", "id, v::text")
    shop.expect("c", "snapshot 1")


@pytest.mark.long
def test_reload_waits_for_writers_and_publishes_all_their_changes(node, shop):
    table = f"{shop.name}.a"
    shop.sql("""CREATE TYPE mood AS ENUM ('sad'); ALTER TABLE a ADD v mood DEFAULT 'sad';
        INSERT INTO a VALUES (2)""")
    node.call("PUT", f"/topics/{table}", {})
    shop.start("a")
    shop.expect("a", "snapshot 1", "snapshot 2")
    node.call("DELETE", f"/topics/{table}/messages")
    with ExitStack() as later:
        with shop.postgres.transaction(f"INSERT INTO {table} VALUES (3)"):
            shop.sql("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'")
            first = shop.error("retrying")
            assert "waits for the transactions" in first
            replace = f"DELETE FROM {table}; INSERT INTO {table} VALUES (2)"
            later.enter_context(shop.postgres.transaction(replace))
        wait_for("the second wait", lambda: shop.error("retrying") != first)
    # The second writer commits after the log is drained, so its changes follow the snapshot.
    shop.expect("a", "insert 3", "snapshot 2", "snapshot 3", "delete 1", "delete 2", "insert 2")
    shop.sql("INSERT INTO a VALUES (4)")
    shop.expect_rows("a")


def test_reload_keeps_the_events_of_an_outbox(shop: Shop) -> None:
    event = "BEGIN; INSERT INTO a VALUES ({0}); DELETE FROM a WHERE id = {0}; COMMIT;"
    shop.start("a")
    shop.expect("a", "snapshot 1")
    with shop.paused():
        shop.sql(f"{event.format(2)} ALTER TABLE a ADD v int DEFAULT 7; {event.format(3)}")
    shop.expect("a", "snapshot 1", "insert 2", "delete 2", "insert 3", "delete 3", "snapshot 1")


def test_reload_passes_a_large_row_whose_logged_key_has_become_invalid(shop: Shop) -> None:
    shop.sql("""CREATE TYPE mood AS ENUM ('sad');
        CREATE TABLE k (id mood PRIMARY KEY, n int, large text);
        ALTER TABLE k ALTER large SET STORAGE EXTERNAL;
        INSERT INTO k VALUES ('sad', 0, repeat('x', 3000))""")
    shop.start("k")
    shop.expect("k", "snapshot sad")
    with shop.paused():
        shop.sql("UPDATE k SET n = 1; ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'")
    shop.expect("k", "snapshot sad", "update sad", "snapshot blue", "delete sad")


def test_reload_deletes_rows_that_have_left_the_topic(node, shop):
    node.call("PUT", f"/topics/{shop.name}.a", {})
    shop.sql("INSERT INTO a VALUES (2)")
    shop.start("a", "b")
    shop.expect("b", "snapshot 1")
    with shop.paused():
        node.call("DELETE", f"/topics/{shop.name}.a/messages")
        shop.sql("""DELETE FROM a WHERE id = 1; ALTER TABLE a ADD v int DEFAULT 7;
            UPDATE a SET id = 3""")
    shop.expect("a", "delete 1", "delete 2", "update 3", "snapshot 3")
    assert "may lack a tombstone" in dead_reasons(node, shop.name, 1)[0]


@pytest.mark.parametrize("removal", ["DROP TABLE", "TRUNCATE"])
def test_partition_that_is_filled_and_emptied_unseen_leaves_no_rows(shop, removal):
    shop.sql(PARTITIONED)
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql(f"""CREATE TABLE two PARTITION OF p FOR VALUES IN (2);
            INSERT INTO p VALUES (2), (3); {removal} two""")
    shop.expect_rows("p")
    shop.sql("CREATE TABLE four PARTITION OF p FOR VALUES IN (4); INSERT INTO p VALUES (4)")
    reload = ["snapshot 1", "snapshot 3", "delete 2"]
    shop.expect("p", "snapshot 1", "insert 2", "insert 3", *reload, "insert 4")


def test_inheriting_table_fails_the_source_until_it_is_listed(shop: Shop) -> None:
    shop.start("a")
    shop.expect("a", "snapshot 1")
    shop.sql("ALTER TABLE b INHERIT a; INSERT INTO a VALUES (2); INSERT INTO b VALUES (3)")
    assert "b inherits from" in shop.error()
    shop.edit("a", "b")
    shop.expect("a", "snapshot 1", "insert 2")
    shop.expect("b", "snapshot 1", "snapshot 3")


def test_unlogged_partition_fails_the_source_until_it_is_logged(node, shop):
    shop.sql(f"{PARTITIONED}; ALTER TABLE rest SET UNLOGGED")
    shop.start("p")
    assert "rest is UNLOGGED" in shop.error()
    assert shop.sql("TABLE pg_replication_slots") == ""
    shop.sql("ALTER TABLE rest SET LOGGED")
    node.call("POST", f"{shop.path}/resume")
    shop.expect("p", "snapshot 1")
    shop.sql("CREATE UNLOGGED TABLE two PARTITION OF p FOR VALUES IN (2); INSERT INTO p VALUES (2)")
    assert "two is UNLOGGED" in shop.error()
    shop.sql("ALTER TABLE two SET LOGGED")
    node.call("POST", f"{shop.path}/resume")
    shop.expect_rows("p")


def test_partition_attached_by_its_creator_reloads_the_table_unless_it_is_empty(shop):
    shop.sql(PARTITIONED)
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql("""BEGIN; CREATE TABLE nine (LIKE p);
            ALTER TABLE p ATTACH PARTITION nine FOR VALUES IN (9); COMMIT;
            INSERT INTO p VALUES (2)""")
    reload = ["snapshot 1", "snapshot 2"] if is_before_15(shop) else []
    shop.expect("p", "snapshot 1", "insert 2", *reload)
    shop.sql("""BEGIN; CREATE TABLE three (LIKE p); INSERT INTO three VALUES (3);
        ALTER TABLE p ATTACH PARTITION three FOR VALUES IN (3); COMMIT""")
    shop.expect_rows("p")


def test_column_that_loses_its_name_unseen_reloads_the_table(shop):
    shop.start("a", "b", "c")
    shop.expect("c", "snapshot 1")
    for table, change in [
        ("a", "RENAME v TO w"),
        ("b", "RENAME v TO w; ALTER TABLE b ADD v int"),
        ("c", "DROP v, ADD v int"),
    ]:
        shop.sql(f"""BEGIN; ALTER TABLE {table} ADD v int; UPDATE {table} SET v = 7;
            ALTER TABLE {table} {change}; COMMIT""")
        shop.expect_rows(table)


@pytest.mark.parametrize(
    ("seen", "before", "after"),
    [
        ("", "DROP v;ADD v int", "RENAME v TO w"),
        ("DROP v", "ADD v int", "RENAME v TO w"),
        ("DROP v", "RENAME u TO v", "RENAME v TO u"),
        ("", "RENAME v TO w;ADD v int", "DROP w;RENAME v TO w"),
        ("", "RENAME v TO w;RENAME u TO v", "DROP v;RENAME w TO v;ADD w int"),
    ],
)
def test_dropped_column_does_not_hide_a_rename(shop, seen, before, after):
    def alter(steps):
        return "".join(f"ALTER TABLE a {step};" for step in steps.split(";") if step)

    shop.sql("ALTER TABLE a ADD u int, ADD v int")
    shop.start("a")
    shop.expect("a", "snapshot 1")
    shop.sql(f"{alter(seen)} INSERT INTO a VALUES (2)")
    shop.expect("a", "snapshot 1", "insert 2")
    shop.sql(f"BEGIN; {alter(before)} UPDATE a SET v = 7; {alter(after)} COMMIT")
    shop.expect_rows("a")


def test_dropped_and_added_column_need_no_reload(shop):
    shop.sql("ALTER TABLE a ADD u int, ADD v int")
    shop.start("a")
    shop.expect("a", "snapshot 1")
    shop.sql("""BEGIN; UPDATE a SET u = 7; ALTER TABLE a DROP u, ADD w int;
        INSERT INTO a VALUES (2); COMMIT""")
    shop.expect("a", "snapshot 1", "update 1", "insert 2")


def test_source_without_snapshots_reports_outdated_rows_and_continues(node, shop):
    shop.start("a", snapshot=False)
    wait_for("the slot", lambda: shop.sql("SELECT confirmed_flush_lsn FROM pg_replication_slots"))
    shop.sql("INSERT INTO a VALUES (2)")
    shop.expect("a", "insert 2")
    shop.sql("ALTER TABLE a ADD u int DEFAULT 7")
    assert "snapshot is false" in dead_reasons(node, shop.name, 1)[0]
    shop.sql("""BEGIN; ALTER TABLE a ADD v int; INSERT INTO a VALUES (3, 3, 3);
        ALTER TABLE a RENAME v TO w; COMMIT""")
    assert "snapshot is false" in dead_reasons(node, shop.name, 2)[1]
    shop.expect("a", "insert 2", "insert 3")


@pytest.mark.long
def test_source_with_many_columns_runs_and_notices_a_renamed_one(shop):
    tables = [f"w{number:02}" for number in range(25)]
    columns = ", ".join(f"c{number} int" for number in range(1500))
    shop.sql(";".join(f"CREATE TABLE {one} (id int PRIMARY KEY, {columns})" for one in tables))
    shop.sql("INSERT INTO w23 VALUES (1); INSERT INTO w24 VALUES (1)")
    shop.start(*tables)
    shop.expect("w24", "snapshot 1")
    with shop.paused():
        shop.sql("ALTER TABLE w23 ADD v int; ALTER TABLE w24 RENAME c7 TO v")
    shop.expect_rows("w24")
    shop.expect("w23", "snapshot 1")


@pytest.mark.long
def test_keys_that_exceed_the_checkpoint_fail_the_source_until_tables_are_removed(shop):
    tables = [f"k{number}" for number in range(120)]
    key = [f"c{number:062}" for number in range(32)]
    columns = f"{' int, '.join(key)} int, PRIMARY KEY ({', '.join(key)})"
    shop.sql(";".join(f"CREATE TABLE {one} ({columns})" for one in tables))
    shop.start("a", *tables)
    assert "move some tables to another connector" in shop.error()
    shop.edit("a")
    shop.expect("a", "snapshot 1")


@pytest.mark.parametrize("exists", [False, True])
def test_named_slot_is_created_or_taken_over(shop: Shop, slot: str, exists: bool) -> None:
    if exists:
        shop.sql(f"SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')")
    # This change is older than the publication, so the slot could not decode it.
    shop.sql("INSERT INTO a VALUES (2)")
    shop.start("a", slot=slot)
    shop.expect("a", "snapshot 1", "snapshot 2")
    with shop.paused():
        shop.sql("INSERT INTO a VALUES (3)")
    shop.expect("a", "snapshot 1", "snapshot 2", "insert 3")


def test_unsuitable_slot_is_refused_and_left_alone(node: Node, shop: Shop, slot: str) -> None:
    config = table_config(shop.postgres, "a", slot="No-Slot")
    body = {"name": shop.name, "type": "postgres_source", "topic": shop.name, "config": config}
    assert node.request("POST", "/connectors", body)[0] == 422
    shop.sql(f"SELECT pg_create_physical_replication_slot('{slot}')")
    shop.start("a", slot=slot)
    assert "must be a permanent logical slot" in shop.error()


def test_existing_publication_is_checked_and_left_alone(node, shop):
    alter = 'ALTER PUBLICATION "it\'s, ours"'
    setup = """ALTER TABLE a OWNER TO postgres; GRANT SELECT ON a TO app;
        CREATE PUBLICATION "it's, ours" FOR TABLE a, c WITH (publish = 'insert')"""
    shop.sql(setup, user="postgres")
    shop.start("a", publication="it's, ours")
    assert "must publish insert, update, delete and truncate" in shop.error()
    shop.sql(f"{alter} SET (publish = 'insert, update, delete, truncate')", user="postgres")
    node.call("POST", f"{shop.path}/resume")
    shop.expect("a", "snapshot 1")
    shop.sql("INSERT INTO c VALUES (7); TRUNCATE c; DELETE FROM a", user="postgres")
    shop.expect("a", "snapshot 1", "delete 1")
    gap = f"BEGIN; {alter} DROP TABLE a; INSERT INTO a VALUES (2); {alter} ADD TABLE a; COMMIT"
    shop.sql(gap, user="postgres")
    assert "some may be missing" in shop.error()
    assert node.request("DELETE", shop.path)[0] == 204
    assert shop.sql("SELECT pubname FROM pg_publication") == "it's, ours"
    assert shop.sql("TABLE pg_replication_slots") == ""


def test_functions_in_the_search_path_are_not_called(shop: Shop) -> None:
    shop.sql(f"""CREATE DOMAIN amount AS int; ALTER TABLE a ADD v amount DEFAULT 42;
        CREATE FUNCTION public.concat({shop.name}.amount) RETURNS text
            LANGUAGE sql AS $$SELECT 'another value'$$""")
    shop.start("a")
    shop.expect_rows("a")


def test_snapshot_pages_follow_the_order_of_an_extension_type(node: Node, shop: Shop) -> None:
    count = 2_500
    shop.sql(f"""CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad');
        CREATE DOMAIN feeling AS mood;
        CREATE TABLE k (team char(2), name citext, v feeling, n int, PRIMARY KEY (team, name, v));
        INSERT INTO k SELECT 10 + n / 2400, CASE n % 2 WHEN 0 THEN 'A' ELSE 'a' END || n, 'sad', n
        FROM generate_series(1, {count}) n""")
    shop.start("k", "a")
    shop.expect("a", "snapshot 1")
    numbers = [json.loads(one["payload"])["n"] for one in read(node, f"{shop.name}.k", count)]
    assert sorted(numbers) == list(range(1, count + 1))


def test_sql_knows_the_columns_at_once_and_follows_them(node, shop):
    def status(column):
        statement = f'SELECT {column} FROM "{shop.name}.a"'
        return node.request("POST", "/sql", {"sql": statement})[0]

    shop.start("a")
    assert (status("ID"), status("price")) == (200, 422)
    shop.sql("ALTER TABLE a ADD price numeric(10, 2)")
    wait_for("the new column", lambda: status("price") == 200)


def test_unsafe_edits_are_refused(node, shop):
    shop.start("a")
    shop.expect("a", "snapshot 1")
    for config in (
        {"table": "b"},
        {"slot": "other"},
        {"publication": "other"},
        {"tables": ["a", {"table": "b", "topic": "_sys.groups"}]},
        {"tables": ["a", {"table": "b", "topic": f"{shop.name}.a"}]},
        {"url": shop.postgres.url.replace("/shop", ",other.test/shop")},
    ):
        assert node.request("PATCH", shop.path, {"config": config})[0] == 422, config


@pytest.mark.long
def test_quota_of_any_topic_suspends_the_source(node, shop):
    shop.start("a", "b")
    shop.expect("b", "snapshot 1")
    node.call("POST", "/quotas", {"name": "b", "topics": [f"{shop.name}.b"], "max_stored_bytes": 1})
    wait_until(node, shop.name, status="suspended")
    # The stream of a source that does not read must not hold up a shutdown.
    shop.sql("DELETE FROM b")
    shop.postgres.stop("fast")
    shop.postgres.start()
    node.call("DELETE", "/quotas/b")
    shop.expect("b", "snapshot 1", "delete 1")


@pytest.mark.long
def test_crash_within_a_truncation_deletes_each_row_once(node, shop):
    count = 20_000
    node.call("PUT", f"/topics/{shop.name}.a", {"partitions": 3})
    shop.sql(f"INSERT INTO a SELECT generate_series(2, {count})")
    shop.start("a", "b")
    shop.expect("b", "snapshot 1")
    shop.sql("TRUNCATE a; DELETE FROM b")
    wait_for("a tombstone", lambda: (node.get(shop.path)["messages"] or 0) > count + 1)
    node.kill()
    node.start()
    node.wait_until_ready()
    shop.expect("b", "snapshot 1", "delete 1")
    assert node.get(shop.path)["messages"] == 2 * count + 2


def test_nested_label_and_older_empty_partition_publish_no_row(shop: Shop) -> None:
    shop.sql(f"""CREATE TYPE mood AS ENUM ('sad'); CREATE TYPE pair AS (n int, moods mood[]);
        CREATE TABLE nine (id int PRIMARY KEY, v pair); {PARTITIONED}; ALTER TABLE p ADD v pair""")
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql(f"""ALTER TYPE mood ADD VALUE 'so "glad"'; {add_nine(shop)};
            INSERT INTO p VALUES (2, ROW(1, ARRAY['so "glad"'::mood, NULL]))""")
    shop.expect("p", "snapshot 1", "insert 2")
    shop.sql("INSERT INTO p VALUES (9)")
    shop.expect("p", "snapshot 1", "insert 2", "insert 9")
    shop.sql("DELETE FROM p WHERE id = 1")
    shop.expect("p", "snapshot 1", "insert 2", "insert 9", "delete 1")


def test_partition_that_is_emptied_while_detached_leaves_no_rows(shop: Shop) -> None:
    attach = "ALTER TABLE p ATTACH PARTITION nine FOR VALUES IN (9)"
    shop.sql(PARTITIONED)
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql(f"""CREATE TABLE nine (LIKE p); {attach}; INSERT INTO p VALUES (9);
            ALTER TABLE p DETACH PARTITION nine; DELETE FROM nine; VACUUM nine; {attach}""")
    if is_before_15(shop):
        # The stream still has the changes of the detached table, so the sweep finds no row.
        shop.expect("p", "snapshot 1", "insert 9", "delete 9", "snapshot 1")
    else:
        shop.expect("p", "snapshot 1", "insert 9", "snapshot 1", "delete 9")


@pytest.mark.long
@pytest.mark.parametrize("is_older", [False, True])
def test_table_that_is_written_and_attached_in_a_backlog_is_followed(
    shop: Shop, is_older: bool
) -> None:
    nine = "CREATE TABLE nine (id int PRIMARY KEY)"
    shop.sql(f"{nine}; {PARTITIONED}" if is_older else f"{PARTITIONED}; {nine}")
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql("INSERT INTO nine VALUES (9); DELETE FROM nine")
        size = "VACUUM nine; SELECT pg_relation_size('nine')"
        wait_for("the empty file", lambda: shop.sql(size) == "0")
        shop.sql("""BEGIN; SAVEPOINT inner_part;
            ALTER TABLE p ATTACH PARTITION nine FOR VALUES IN (9); COMMIT;
            INSERT INTO p VALUES (2)""")
    reload = ["snapshot 1", "snapshot 2"] if is_before_15(shop) else []
    shop.expect("p", "snapshot 1", "insert 2", *reload)
    shop.sql("INSERT INTO p VALUES (9), (10)")
    shop.expect("p", "snapshot 1", "insert 2", *reload, "insert 9", "insert 10")


@pytest.mark.long
def test_partition_that_is_attached_before_the_first_snapshot_is_followed(shop: Shop) -> None:
    shop.sql(f"""{PARTITIONED};
        CREATE PUBLICATION {shop.name} FOR TABLE a, p WITH (publish_via_partition_root)""")
    shop.start("a", publication=shop.name)
    shop.expect("a", "snapshot 1")
    with shop.paused():
        shop.sql(WRITE_AND_ATTACH)
        shop.edit("a", "p")
    shop.expect("p", "snapshot 1", "snapshot 8")
    shop.sql("INSERT INTO p VALUES (9)")
    shop.expect("p", "snapshot 1", "snapshot 8", "insert 9")
    with shop.paused():
        shop.sql(f"DROP PUBLICATION {shop.name}")


@pytest.mark.long
def test_source_without_snapshots_reports_an_attach_and_follows_it(node: Node, shop: Shop) -> None:
    shop.sql(PARTITIONED)
    shop.start("p", snapshot=False)
    streams = f"""SELECT 1 FROM pg_stat_replication
        WHERE application_name = 'sprawl {shop.name}' AND state = 'streaming'"""
    wait_for("the stream", lambda: shop.sql(streams, user="postgres"))
    shop.sql("INSERT INTO p VALUES (2)")
    shop.expect("p", "insert 2")
    with shop.paused():
        shop.sql(WRITE_AND_ATTACH)
    assert "partitions changed" in dead_reasons(node, shop.name, 1)[0]
    shop.sql("INSERT INTO p VALUES (9)")
    shop.expect("p", "insert 2", "insert 9")


@pytest.mark.long
def test_source_without_snapshots_reports_an_attach_while_it_starts(node: Node, shop: Shop) -> None:
    shop.sql(PARTITIONED)
    slots = f"SELECT 1 FROM pg_replication_slots WHERE slot_name LIKE 'sprawl_{shop.name}%'"
    # The creation of the slot waits for this transaction, and so does the first check.
    with shop.postgres.transaction(f"INSERT INTO {shop.name}.b VALUES (2)"):
        shop.start("p", snapshot=False)
        wait_for("the slot", lambda: shop.sql(slots))
        shop.sql(WRITE_AND_ATTACH)
    assert "partitions changed" in dead_reasons(node, shop.name, 1)[0]
    shop.sql("INSERT INTO p VALUES (9)")
    shop.expect("p", "insert 9")


@pytest.mark.long
@pytest.mark.parametrize("is_older", [False, True])
def test_row_that_comes_and_goes_after_an_attach_is_published_or_reported(
    node: Node, shop: Shop, is_older: bool
) -> None:
    high = "CREATE TABLE high (id int PRIMARY KEY)"
    shop.sql(f"{high}; {PARTITIONED}" if is_older else f"{PARTITIONED}; {high}")
    shop.start("p")
    shop.expect("p", "snapshot 1")
    with shop.paused():
        shop.sql("""INSERT INTO high VALUES (8);
            ALTER TABLE p ATTACH PARTITION high FOR VALUES IN (8, 9);
            INSERT INTO p VALUES (9); DELETE FROM p WHERE id = 9""")
    if is_before_15(shop):
        assert "may lack events" in dead_reasons(node, shop.name, 1)[0]
        wait_for("the finding", lambda: f"{shop.name} (" in node.request("GET", "/health")[1])
        shop.expect_rows("p")
    else:
        shop.expect("p", "snapshot 1", "insert 9", "delete 9", "snapshot 1", "snapshot 8")
        assert node.get(shop.path)["dead_letters"] == 0


@pytest.mark.long
def test_dropped_partition_is_not_reported_as_an_attach(node: Node, shop: Shop) -> None:
    shop.sql(f"""{PARTITIONED}; CREATE TABLE nine PARTITION OF p FOR VALUES IN (9);
        INSERT INTO p VALUES (9)""")
    shop.start("p")
    shop.expect("p", "snapshot 1", "snapshot 9")
    shop.sql("DROP TABLE nine")
    shop.expect_rows("p")
    assert node.get(shop.path)["dead_letters"] == 0


@pytest.mark.long
def test_insert_only_follows_a_partition_in_and_out_or_is_refused(shop: Shop) -> None:
    shop.sql(f"{PARTITIONED}; CREATE TABLE low (LIKE p)")
    shop.start("p", insert_only=True)
    if is_before_15(shop):
        assert "insert_only needs PostgreSQL 15" in shop.error()
        return
    shop.expect("p", "snapshot 1")
    shop.sql("INSERT INTO low VALUES (6); INSERT INTO p VALUES (2)")
    shop.expect("p", "snapshot 1", "insert 2")
    shop.sql("""BEGIN; SAVEPOINT inner_part;
        ALTER TABLE p ATTACH PARTITION low FOR VALUES IN (6, 7, 8, 9);
        INSERT INTO p VALUES (7), (3); COMMIT""")
    attached = ["snapshot 1", "insert 2", "insert 7", "insert 3"]
    shop.expect("p", *attached)
    with shop.paused():
        shop.sql("""INSERT INTO p VALUES (8); ALTER TABLE p DETACH PARTITION low;
            INSERT INTO low VALUES (9); INSERT INTO p VALUES (4)""")
    shop.expect("p", *attached, "insert 8", "insert 4")


@pytest.mark.parametrize(
    "damage",
    [
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots; TRUNCATE a",
        "DROP TABLE a; CREATE TABLE a (id int PRIMARY KEY)",
    ],
)
def test_each_loss_of_changes_needs_its_own_resume(node: Node, shop: Shop, damage: str) -> None:
    shop.start("b", "a")
    shop.expect("a", "snapshot 1")
    for key in (2, 3):
        with shop.paused():
            shop.sql(f"{damage}; INSERT INTO a VALUES ({key})")
        assert "resume the connector to accept the loss" in shop.error()
        node.call("POST", f"{shop.path}/resume")
        shop.expect_rows("a")


def test_left_out_row_is_reported_until_the_dead_letters_are_purged(node: Node, shop: Shop) -> None:
    def reports() -> list[bool]:
        query = {"sql": f'SELECT id FROM "{shop.name}.a"'}
        answers = [node.request("GET", "/health"), node.request("POST", "/sql", query)]
        return ["left out changes" in text for _, text in answers]

    shop.sql("ALTER TABLE a ADD v text; INSERT INTO a VALUES (2, repeat('x', 1100000))")
    shop.start("a")
    wait_for("the reports", lambda: all(reports()))
    node.call("DELETE", f"/topics/_dead.connectors.{shop.name}/messages")
    wait_for("the reports to end", lambda: not any(reports()))


def test_sink_learns_the_order_of_an_application_s_keys(node: Node, shop: Shop) -> None:
    shop.sql("DROP TABLE b; CREATE TABLE b (x int, y int, PRIMARY KEY (x, y))")
    node.create_topic(shop.name)
    append(node, shop.name, [("[2,1]", {"x": 1, "y": 2}), ("[1,2]", {"x": 2, "y": 1})])
    shop.start_sink(shop.name)
    wait_until(node, f"{shop.name}-sink", messages=2)
    # The restarted sink gets only the tombstone.
    node.call("POST", f"{shop.path}-sink/pause")
    node.call("POST", f"{shop.path}-sink/resume")
    append(node, shop.name, [("[2,1]", None)])
    wait_until(node, f"{shop.name}-sink", messages=3)
    assert shop.sql("TABLE b") == "2|1"


def test_tombstone_waits_if_the_keys_are_not_those_of_the_table(node: Node, shop: Shop) -> None:
    node.create_topic(shop.name)
    append(node, shop.name, [("1", {"id": 7}), ("1", None)])
    shop.start_sink(shop.name)
    assert "set key_columns" in wait_until(node, f"{shop.name}-sink", status="retrying")["error"]
    assert shop.sql("TABLE b ORDER BY id") == "1\n7"
