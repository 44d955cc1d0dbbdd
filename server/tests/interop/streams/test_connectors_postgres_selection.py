"""A source that takes some columns or rows of a table, or a table without a primary key."""

import json
from collections.abc import Iterator

import pytest
from connector_calls import JsonObject, connector_flags, read
from nodes import Node, wait_for
from postgres_server import Postgres
from shop_schema import Shop

PEOPLE = "ALTER TABLE a ADD email text DEFAULT 'private', ADD age int DEFAULT 30;"
FULL = "ALTER TABLE a REPLICA IDENTITY FULL;"
KEYLESS = "ALTER TABLE a DROP CONSTRAINT a_pkey; INSERT INTO a VALUES (1);"


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, postgres: Postgres) -> Iterator[Node]:
    folder = tmp_path_factory.mktemp("node")
    with Node(folder, connector_flags(folder, [postgres.address])) as started:
        yield started


@pytest.fixture
def shop(node: Node, postgres: Postgres) -> Iterator[Shop]:
    shop = Shop(node, postgres)
    yield shop
    node.request("DELETE", shop.path)
    node.request("DELETE", f"{shop.path}-sink")


def expect_copied(shop: Shop, *ids: int) -> None:
    wanted = [str(one) for one in ids]
    wait_for(f"the rows {ids}", lambda: shop.sql("SELECT id FROM b ORDER BY id").split() == wanted)


def copy_keyless(shop: Shop) -> None:
    shop.sql("DROP TABLE b; CREATE TABLE b (sprawl_row_id text PRIMARY KEY, id int)")
    shop.start_sink(f"{shop.name}.a", ignore_unknown_fields=True)


@pytest.mark.parametrize("option", [{"exclude_columns": ["email"]}, {"columns": ["age", "id"]}])
def test_left_out_column_stays_in_the_database(node: Node, shop: Shop, option: JsonObject) -> None:
    # Any query for the column would fail.
    shop.sql(f"{PEOPLE} REVOKE SELECT ON a FROM app; GRANT SELECT (id, age) ON a TO app")
    shop.start({"table": "a"} | option)
    shop.expect("a", "snapshot 1")
    published = "SELECT attnames FROM pg_publication_tables WHERE schemaname = current_schema"
    assert shop.sql(published) == "{id,age}"
    assert node.request("POST", "/sql", {"sql": f'SELECT email FROM "{shop.name}.a"'})[0] == 422
    shop.sql("""ALTER TABLE a RENAME email TO mail; ALTER TABLE a ADD phone text DEFAULT 'private';
        UPDATE a SET age = 31""")
    shop.expect("a", "snapshot 1", "update 1")
    shop.sql("ALTER TABLE a RENAME age TO years")
    shop.expect_rows("a", "id, years")
    assert "private" not in str(read(node, f"{shop.name}.a", 3))


@pytest.mark.parametrize("column", ["email", "renamed"])
def test_edited_columns_keep_the_pending_changes(node: Node, shop: Shop, column: str) -> None:
    shop.sql(PEOPLE)
    shop.start("a")
    shop.expect("a", "snapshot 1")
    with shop.paused():
        shop.sql("INSERT INTO a VALUES (2); DELETE FROM a WHERE id = 2")
        if column != "email":
            shop.sql(f"ALTER TABLE a RENAME email TO {column}")
        shop.edit({"table": "a", "exclude_columns": [column]})
    shop.expect("a", "snapshot 1", "insert 2", "delete 2", "snapshot 1")
    assert "private" not in str(read(node, f"{shop.name}.a", 4)[1:])
    shop.edit("a")
    shop.expect_rows("a")


def test_rows_enter_and_leave_the_condition(shop: Shop) -> None:
    shop.sql(f"{PEOPLE} {FULL} INSERT INTO a VALUES (2, '', 17), (3, '', NULL)")
    shop.start({"table": "a", "where": "age >= 18 -- adults"})
    shop.expect("a", "snapshot 1")
    shop.sql("UPDATE a SET age = 18 WHERE id = 2; UPDATE a SET age = 9 WHERE id <> 2")
    shop.expect("a", "snapshot 1", "insert 2", "delete 1")
    shop.edit({"table": "a", "where": "id = 3"})
    shop.expect("a", "snapshot 1", "insert 2", "delete 1", "snapshot 3", "delete 2")


def test_snapshot_follows_a_given_publication(shop: Shop) -> None:
    shop.sql(f"""{PEOPLE} INSERT INTO a VALUES (2);
        CREATE PUBLICATION ours FOR TABLE a (id, age) WHERE (id > 1)""")
    shop.start("a", publication="ours")
    shop.expect("a", "snapshot 2")
    shop.sql("DELETE FROM a WHERE id = 1; INSERT INTO a VALUES (3)")
    shop.expect_rows("a", "id, age")


@pytest.mark.parametrize(
    ("setup", "option", "error"),
    [
        ("", {"exclude_columns": ["e_mail"]}, "does not exist"),
        ("", {"exclude_columns": ["id"]}, "is in the primary key"),
        (FULL, {"exclude_columns": ["email"]}, "needs REPLICA IDENTITY DEFAULT"),
        ("", {"where": "age > 1"}, "use only key columns"),
        ("", {"where": "id >"}, "syntax error"),
        ("", {"where": "true); SELECT (1"}, "multiple commands"),
        ("", {"where": "id > random()"}, "mutable functions"),
        (KEYLESS, {"full_row": True}, "REPLICA IDENTITY FULL"),
    ],
)
def test_unsuitable_option_leaves_the_table_writable(
    shop: Shop, setup: str, option: JsonObject, error: str
) -> None:
    shop.sql(PEOPLE + setup)
    shop.start({"table": "a"} | option)
    assert error in shop.error()
    assert shop.sql("UPDATE a SET age = 1; TABLE pg_replication_slots") == ""


@pytest.mark.long
def test_new_partition_of_a_running_source_gets_the_full_identity(shop: Shop) -> None:
    shop.sql(f"""DROP TABLE a; CREATE TABLE a (id int PRIMARY KEY) PARTITION BY LIST (id); {FULL}
        CREATE TABLE a1 PARTITION OF a FOR VALUES IN (1); ALTER TABLE a1 REPLICA IDENTITY FULL;
        INSERT INTO a VALUES (1)""")
    shop.start({"table": "a", "full_row": True})
    read(shop.node, f"{shop.name}.a", 1)
    with shop.paused():
        shop.sql("""ALTER TABLE a DROP CONSTRAINT a_pkey;
            CREATE TABLE a2 PARTITION OF a FOR VALUES IN (2)""")
        identity = "SELECT relreplident FROM pg_class WHERE oid = 'a2'::regclass"
        wait_for("the identity", lambda: shop.sql(identity) == "f", 60)
        shop.sql("UPDATE a SET id = 2")
    copy_keyless(shop)
    expect_copied(shop, 2)


def test_snapshot_needs_no_privilege_on_the_whole_table(shop: Shop) -> None:
    shop.sql(f"""{PEOPLE} CREATE PUBLICATION narrow FOR TABLE a (id, age);
        REVOKE ALL ON a FROM app; GRANT SELECT (id, age) ON a TO app""")
    shop.start("a", publication="narrow")
    shop.expect("a", "snapshot 1")


def test_column_list_gives_way_to_a_later_full_identity(shop: Shop) -> None:
    shop.sql(PEOPLE)
    shop.start({"table": "a", "columns": ["id"]})
    shop.expect("a", "snapshot 1")
    shop.sql(FULL)
    assert "stopped publishing" in shop.error()
    shop.sql("UPDATE a SET age = 1")


def test_insert_only_table_needs_no_key_and_stays_writable(node: Node, shop: Shop) -> None:
    shop.sql(PEOPLE + KEYLESS)
    shop.start({"table": "a", "columns": ["id"], "where": "age > 0"}, "c", insert_only=True)
    copy_keyless(shop)
    shop.expect("c", "snapshot 1")
    shop.sql("""UPDATE a SET id = 5; DELETE FROM a; TRUNCATE a, c; INSERT INTO a VALUES (9, '', 0);
        ALTER TABLE c ADD v int DEFAULT 7; INSERT INTO c VALUES (2);
        COPY a (id) FROM STDIN;\n2\n2\n\\.\n""")
    expect_copied(shop, 1, 1, 2, 2)
    shop.expect("c", "snapshot 1", "insert 2")
    assert node.get(shop.path)["dead_letters"] == 0


def test_full_row_is_deleted_with_its_last_copy(shop: Shop) -> None:
    shop.sql(PEOPLE + KEYLESS + FULL)
    shop.start({"table": "a", "full_row": True})
    copy_keyless(shop)
    expect_copied(shop, 1)
    shop.sql("ALTER TABLE a ADD v json; UPDATE a SET id = 2, v = '[]' WHERE ctid = '(0,1)'")
    expect_copied(shop, 1, 2)
    shop.sql("DELETE FROM a WHERE id = 1")
    expect_copied(shop, 2)
    shop.sql("ALTER TABLE a DROP email; UPDATE a SET id = 3")
    expect_copied(shop, 3)


@pytest.mark.long
def test_interrupted_snapshot_of_a_keyless_table_keeps_each_row_once(
    node: Node, shop: Shop
) -> None:
    count = 4_000
    topic = f"{shop.name}.a"
    shop.sql(f"{KEYLESS} TRUNCATE a; INSERT INTO a SELECT generate_series(1, {count})")
    node.call("POST", "/quotas", {"name": "slow", "publish_messages_per_second": 1})
    shop.start("a", "c", insert_only=True)
    assert len(read(node, topic, 1)) < count
    with shop.paused():
        node.call("DELETE", "/quotas/slow")
        shop.sql("INSERT INTO a VALUES (0)")
    shop.expect("c", "snapshot 1")
    shop.sql("INSERT INTO c VALUES (2)")
    shop.expect("c", "snapshot 1", "insert 2")
    newest = {one["key"]: one["payload"] for one in read(node, topic, count)}
    assert sorted(json.loads(row)["id"] for row in newest.values()) == list(range(count + 1))


def test_pending_changes_omit_a_left_out_column_that_is_dropped(node: Node, shop: Shop) -> None:
    shop.sql(PEOPLE)
    shop.start("a")
    shop.expect("a", "snapshot 1")
    with shop.paused():
        shop.sql("INSERT INTO a VALUES (2); ALTER TABLE a DROP email")
        shop.edit({"table": "a", "columns": ["id", "age"]})
    assert "private" not in str(read(node, f"{shop.name}.a", 4)[1:])


def test_accepted_loss_keeps_the_events_of_a_keyless_table(node: Node, shop: Shop) -> None:
    shop.sql(KEYLESS)
    shop.start("a", "c", insert_only=True)
    shop.expect("c", "snapshot 1")
    with shop.paused():
        shop.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots; TRUNCATE a")
    assert "accept the loss" in shop.error()
    node.call("POST", f"{shop.path}/resume")
    shop.expect("c", "snapshot 1", "snapshot 1")
    shop.sql("INSERT INTO a VALUES (2)")
    assert all(one["payload"] for one in read(node, f"{shop.name}.a", 3))
