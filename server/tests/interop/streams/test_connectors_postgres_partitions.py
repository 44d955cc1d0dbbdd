"""Sources on partitioned tables that need REPLICA IDENTITY FULL, which new partitions lack."""

import json
import os
from collections.abc import Iterator

import pytest
from connector_calls import connector_flags, dead_reasons, read
from nodes import Node, wait_for
from postgres_server import Postgres
from shop_schema import Shop

FILTERED = {"table": "a", "where": "age >= 18"}
KEYLESS = {"table": "a", "full_row": True}
NEW_PARTITION = "CREATE TABLE a2 PARTITION OF a FOR VALUES FROM (10) TO (20);"
ENTRIES = """SELECT prrelid::regclass FROM pg_publication_rel
    JOIN pg_publication p ON p.oid = prpubid WHERE pubinsert ORDER BY prrelid"""


@pytest.fixture(scope="module")
def servers() -> Iterator[dict[int, Postgres]]:
    with Postgres(os.environ["OLDEST_POSTGRES_BIN"]) as oldest, Postgres() as newest:
        yield {13: oldest, 18: newest}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, servers: dict[int, Postgres]) -> Iterator[Node]:
    folder = tmp_path_factory.mktemp("node")
    with Node(folder, connector_flags(folder, [one.address for one in servers.values()])) as node:
        yield node


@pytest.fixture
def shop(
    request: pytest.FixtureRequest, node: Node, servers: dict[int, Postgres]
) -> Iterator[Shop]:
    shop = Shop(node, servers[getattr(request, "param", 18)])
    yield shop
    assert node.request("DELETE", shop.path)[0] == 204
    assert shop.sql("TABLE pg_publication") == ""


def create_table(shop: Shop, key: str) -> None:
    shop.sql(f"""DROP TABLE a; CREATE TABLE a (id int {key}, age int) PARTITION BY RANGE (id);
        CREATE TABLE a1 PARTITION OF a FOR VALUES FROM (0) TO (10);
        ALTER TABLE a REPLICA IDENTITY FULL; ALTER TABLE a1 REPLICA IDENTITY FULL;
        INSERT INTO a VALUES (1, 30), (2, 5)""")


def start_filtered(shop: Shop, **options: object) -> None:
    create_table(shop, "PRIMARY KEY")
    shop.start(FILTERED, "c", **options)
    wait_for("the stream", lambda: shop.sql("SELECT 1 FROM pg_stat_replication"))


def expect_rows(shop: Shop, condition: str = "true") -> None:
    def found() -> list[list[int]]:
        newest = {one["key"]: one["payload"] for one in read(shop.node, f"{shop.name}.a", 1)}
        rows = [json.loads(payload) for payload in newest.values() if payload]
        return sorted([row["id"], row["age"]] for row in rows)

    rows = shop.postgres.rows(f"SELECT * FROM {shop.name}.a WHERE {condition}")
    wanted = sorted([row["id"], row["age"]] for row in rows)
    wait_for(f"the rows {wanted}", lambda: found() == wanted)


def await_entries(shop: Shop, *tables: str) -> None:
    wait_for(f"the entries {tables}", lambda: shop.sql(ENTRIES).split() == list(tables))


@pytest.mark.parametrize("snapshot", [True, False])
def test_partition_written_while_the_node_is_down_is_loaded(
    node: Node, shop: Shop, snapshot: bool
) -> None:
    start_filtered(shop, snapshot=snapshot)
    shop.sql("UPDATE a SET age = 31 WHERE id = 1")
    earlier = ["snapshot 1"] * snapshot + ["update 1"]
    shop.expect("a", *earlier)
    node.kill()
    shop.sql(f"""{NEW_PARTITION} INSERT INTO a VALUES (11, 17), (12, 4), (13, 40);
        UPDATE a SET age = age + 1; DELETE FROM a WHERE age = 41""")
    node.start()
    node.wait_until_ready()
    shop.expect("a", *earlier, "update 1", "snapshot 11")
    shop.sql("UPDATE a SET age = 22 - age WHERE id > 10; UPDATE a SET id = 14 WHERE id = 1")
    shop.expect("a", *earlier, "update 1", "snapshot 11", "delete 11", "delete 1", "insert 14")
    [reason] = dead_reasons(node, shop.name, 1)
    assert "a new partition was written" in reason


@pytest.mark.long
def test_paused_source_keeps_every_event_of_a_partition_made_ahead(node: Node, shop: Shop) -> None:
    start_filtered(shop)
    shop.expect("a", "snapshot 1")
    with shop.paused():
        shop.sql(NEW_PARTITION)
        await_entries(shop, "c", "a1", "a2")
        shop.sql("INSERT INTO a VALUES (11, 20), (12, 2); DELETE FROM a WHERE id > 10")
    shop.sql("INSERT INTO a VALUES (13, 20)")
    shop.expect("a", "snapshot 1", "insert 11", "delete 11", "insert 13")
    assert node.get(shop.path)["dead_letters"] == 0


def test_new_partition_in_use_is_waited_for(shop: Shop) -> None:
    start_filtered(shop)
    shop.expect("a", "snapshot 1")
    shop.node.kill()
    shop.sql(NEW_PARTITION)
    with shop.postgres.transaction(f"INSERT INTO {shop.name}.a VALUES (11, 20)"):
        shop.node.start()
        shop.node.wait_until_ready()
        error = wait_for("the error", lambda: shop.node.get(shop.path)["error"])
        assert "a2 cannot be published yet" in error
        shop.sql("SET lock_timeout = '1s'; UPDATE a SET age = 31")
    expect_rows(shop)


@pytest.mark.parametrize("removal", ["DROP TABLE a1", "ALTER TABLE a DETACH PARTITION a1"])
def test_removed_partition_keeps_its_pending_changes(shop: Shop, removal: str) -> None:
    start_filtered(shop)
    shop.expect("a", "snapshot 1")
    with shop.paused():
        shop.sql(f"INSERT INTO a VALUES (3, 20); DELETE FROM a WHERE id = 3; {removal}")
    shop.expect("a", "snapshot 1", "insert 3", "delete 3", "delete 1")
    assert shop.sql(ENTRIES) == "c"


def test_only_truncation_of_all_partitions_empties_the_topic(shop: Shop) -> None:
    start_filtered(shop)
    shop.sql(NEW_PARTITION)
    await_entries(shop, "c", "a1", "a2")
    shop.sql("INSERT INTO a VALUES (11, 20)")
    shop.expect("a", "snapshot 1", "insert 11")
    shop.sql("TRUNCATE a1")
    shop.expect("a", "snapshot 1", "insert 11", "snapshot 11", "delete 1")
    shop.sql("TRUNCATE a")
    shop.expect("a", "snapshot 1", "insert 11", "snapshot 11", "delete 1", "truncate 11")


def test_new_partition_follows_the_condition_after_a_rename_and_edits(shop: Shop) -> None:
    start_filtered(shop)
    shop.sql(f"ALTER TABLE a RENAME age TO years; ALTER TABLE a ADD age int; {NEW_PARTITION}")
    await_entries(shop, "c", "a1", "a2")
    shop.sql("INSERT INTO a VALUES (11, 20, 1), (12, 2, 20)")
    expect_rows(shop, "years >= 18")
    shop.edit(FILTERED | {"where": "age > 5"}, "c")
    expect_rows(shop, "age > 5")
    shop.edit("a", "c")
    await_entries(shop, "c", "a")
    shop.sql("UPDATE a SET age = 7")
    expect_rows(shop)


def test_edits_of_the_tables_keep_or_remove_all_partitions(shop: Shop) -> None:
    start_filtered(shop)
    shop.edit(FILTERED, "b")
    await_entries(shop, "b", "a1")
    shop.sql("INSERT INTO a VALUES (3, 20)")
    shop.expect("a", "snapshot 1", "insert 3")
    shop.edit("b")
    await_entries(shop, "b")
    assert shop.sql("SELECT count(*) FROM pg_publication") == "1"


@pytest.mark.parametrize("shop", [13, 18], indirect=True)
def test_keyless_partition_may_have_its_own_order_of_columns(shop: Shop) -> None:
    create_table(shop, "")
    shop.start(KEYLESS)
    expect_rows(shop)
    shop.sql("""BEGIN; CREATE TABLE a2 (age int, id int); INSERT INTO a2 VALUES (7, 11), (8, 12);
        ALTER TABLE a ATTACH PARTITION a2 DEFAULT; UPDATE a SET age = age + 1; COMMIT""")
    expect_rows(shop)
    shop.sql("UPDATE a SET age = 50 WHERE id = 11; DELETE FROM a WHERE id = 12")
    expect_rows(shop)
    # A reload would hide a wrong hash.
    assert read(shop.node, f"{shop.name}.a", 1)[-2]["headers"]["postgres-operation"] == "update"


@pytest.mark.parametrize(
    ("shop", "option"), [(13, {}), (18, {"where": "id < 9"})], indirect=["shop"]
)
def test_table_that_is_published_whole_continues_as_partitions(
    node: Node, shop: Shop, option: dict[str, str]
) -> None:
    """Without its key, the table is published as release 0.3.0 did."""
    create_table(shop, "PRIMARY KEY")
    shop.start(KEYLESS | option)
    expect_rows(shop)
    assert shop.sql(ENTRIES) == "a"
    node.kill()
    shop.sql("ALTER TABLE a DROP CONSTRAINT a_pkey; INSERT INTO a VALUES (3, 3)")
    node.start()
    node.wait_until_ready()
    await_entries(shop, "a1")
    if option:
        shop.sql("INSERT INTO a VALUES (9, 9)")
    shop.sql(f"{NEW_PARTITION} UPDATE a SET age = 6 WHERE age = 5")
    messages = read(node, f"{shop.name}.a", 5)
    operations = [one["headers"]["postgres-operation"] for one in messages]
    assert operations == ["snapshot", "snapshot", "insert", "delete", "update"]
    assert node.get(shop.path)["dead_letters"] == 0


def test_partition_of_another_owner_is_refused(shop: Shop) -> None:
    create_table(shop, "PRIMARY KEY")
    shop.sql("ALTER TABLE a1 OWNER TO postgres", user="postgres")
    shop.start(FILTERED)
    assert "must own them all" in shop.error()
