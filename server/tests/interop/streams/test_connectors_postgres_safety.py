"""A source never makes the writes of the application fail, on the oldest and newest PostgreSQL."""

import itertools
import json
import os

import pytest
from connector_calls import connector_flags, create, read, table_config, wait_until
from nodes import Node, wait_for
from postgres_server import Postgres

NAMES = (f"t{number:02}" for number in itertools.count())
# In these statements, @ stands for the name of the table.
PLAIN = "CREATE TABLE @ (id int PRIMARY KEY, v int NOT NULL);"
NESTED = """
    CREATE TABLE @ (id int PRIMARY KEY, v int NOT NULL) PARTITION BY RANGE (id);
    CREATE TABLE @_mid PARTITION OF @ FOR VALUES FROM (0) TO (9) PARTITION BY RANGE (id);
    CREATE TABLE @_leaf PARTITION OF @_mid DEFAULT;"""
STORED = "ALTER TABLE @ ADD twice int GENERATED ALWAYS AS (v * 2) STORED;"
VIRTUAL = "ALTER TABLE @ ADD twice int GENERATED ALWAYS AS (v * 2) VIRTUAL;"
FULL = "ALTER TABLE @ REPLICA IDENTITY FULL;"
LEAF = "ALTER TABLE @_leaf REPLICA IDENTITY "
OTHER_INDEX = "CREATE UNIQUE INDEX @_v ON @_leaf (v);" + LEAF + "USING INDEX @_v;"
ATTACH = """
    CREATE TABLE @_new (LIKE @); ALTER TABLE @_new REPLICA IDENTITY NOTHING;
    ALTER TABLE @ ATTACH PARTITION @_new DEFAULT"""
# A sequence keeps its value after a rollback.
TRIGGER = """
    CREATE SEQUENCE @_calls;
    CREATE FUNCTION @_count() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN PERFORM nextval('@_calls'); RETURN NULL; END $$;
    CREATE TRIGGER counts BEFORE UPDATE OR DELETE ON @ EXECUTE FUNCTION @_count();"""
WRITES = "UPDATE @ SET v = 2; DELETE FROM @"
SLOTS = "SELECT slot_name FROM pg_replication_slots WHERE slot_name ~ '^sprawl_@_'"
PUBLICATIONS = "SELECT pubname FROM pg_publication WHERE pubname ~ '^sprawl_@_'"


class Source:
    """A table with one row, and its connector. They share a name with the topic."""

    def __init__(self, node: Node, postgres: Postgres, definition: str) -> None:
        self.node = node
        self.postgres = postgres
        self.name = next(NAMES)
        self.sql(definition + "; INSERT INTO @ VALUES (1, 1)")
        create(node, self.name, "postgres_source", self.name, table_config(postgres, self.name))

    def sql(self, statements: str) -> str:
        return self.postgres.run(statements.replace("@", self.name))

    def rows(self, count: int) -> list[dict[str, int] | None]:
        return [json.loads(one["payload"] or "null") for one in read(self.node, self.name, count)]

    def wait_for_keys(self, *keys: str) -> None:
        def live_keys() -> set[str]:
            messages = self.node.get(f"/topics/{self.name}/messages")["messages"]
            newest = {one["key"]: one["payload"] for one in messages}
            return {key for key, payload in newest.items() if payload}

        wait_for(f"the keys {keys}", lambda: live_keys() == set(keys))

    def error(self) -> str:
        return wait_until(self.node, self.name, status="failed")["error"].replace(self.name, "@")


@pytest.fixture(scope="module")
def servers():
    with Postgres(os.environ["OLDEST_POSTGRES_BIN"]) as oldest, Postgres() as newest:
        yield {int(one.run("SHOW server_version_num")) // 10_000: one for one in (oldest, newest)}


@pytest.fixture(scope="module")
def node(tmp_path_factory, servers):
    folder = tmp_path_factory.mktemp("node")
    with Node(folder, connector_flags(folder, [one.address for one in servers.values()])) as node:
        yield node


@pytest.fixture(autouse=True)
def delete_connectors(node):
    yield
    for connector in node.get("/connectors")["connectors"]:
        assert node.request("DELETE", f"/connectors/{connector['name']}")[0] == 204


@pytest.mark.parametrize("version", [13, 18])
def test_published_tables_stay_writable(node, servers, version):
    definitions = [
        PLAIN + STORED + FULL,
        NESTED + STORED + LEAF + "FULL",
        NESTED + LEAF + "USING INDEX @_leaf_pkey",
        PLAIN + "REVOKE DELETE ON @ FROM app",
        *([PLAIN + VIRTUAL] if version >= 18 else []),
    ]
    sources = [Source(node, servers[version], f"{one}; {TRIGGER}") for one in definitions]
    for source in sources:
        source.rows(1)
        assert source.sql("SELECT is_called FROM @_calls") == "f"
        source.sql("GRANT DELETE ON @ TO app;" + WRITES)
    for source in sources:
        assert source.rows(3) == [{"id": 1, "v": 1}, {"id": 1, "v": 2}, None]


@pytest.mark.parametrize("version", [13, 18])
def test_unsuitable_tables_are_refused_and_nothing_is_left(node, servers, version):
    errors = {
        PLAIN + "ALTER TABLE @ REPLICA IDENTITY NOTHING": "needs a primary key",
        PLAIN + "CREATE TABLE @_child () INHERITS (@)": "@_child inherits from public.@",
        NESTED + LEAF + "NOTHING": "@_leaf has no replica identity",
        NESTED + OTHER_INDEX: "@_leaf is not its primary key",
        NESTED + OTHER_INDEX + "DROP INDEX @_v": "@_leaf has no replica identity",
    }
    if version >= 18:
        errors[PLAIN + VIRTUAL + FULL] = "@ has a virtual generated column"
        errors[NESTED + VIRTUAL + LEAF + "FULL"] = "@_leaf has a virtual generated column"
    sources = {Source(node, servers[version], one): error for one, error in errors.items()}
    for source, error in sources.items():
        assert error in source.error()
        assert source.sql(f"{WRITES}; {SLOTS}; {PUBLICATIONS}") == ""


@pytest.mark.parametrize("version", [13, 18])
def test_source_gives_way_to_a_later_change_of_its_table(node, servers, version):
    cases = [
        (PLAIN, "ALTER TABLE @ DROP CONSTRAINT @_pkey", "@ has no replica identity"),
        (NESTED, ATTACH, "@_new has no replica identity"),
        (PLAIN, "DROP TABLE @;" + PLAIN, "the table was dropped"),
        *([(PLAIN + FULL, VIRTUAL, "virtual generated column")] if version >= 18 else []),
    ]
    sources = [(Source(node, servers[version], one), *rest) for one, *rest in cases]
    for source, change, _ in sources:
        source.rows(1)
        source.sql(change)
    for source, _, error in sources:
        assert error in source.error()
        assert source.sql(f"{WRITES}; {SLOTS}") == ""


def test_publication_of_an_earlier_release_is_repaired(node, servers):
    source = Source(node, servers[18], PLAIN + STORED + FULL)
    source.rows(1)
    publication = source.sql(PUBLICATIONS)
    source.sql(f"ALTER PUBLICATION {publication} SET (publish_generated_columns = none)")
    wait_for("the repair", lambda: source.sql(PUBLICATIONS + " AND pubgencols = 's'"))
    # Setting an option causes a reload, so the number of messages varies.
    source.sql("INSERT INTO @ VALUES (2, 2); DELETE FROM @ WHERE id = 1")
    source.wait_for_keys("2")
    source.sql("UPDATE @ SET id = 3, v = 3")
    source.wait_for_keys("3")
    messages = node.get(f"/topics/{source.name}/messages")["messages"]
    rows = [json.loads(one["payload"]) for one in messages if one["key"] == "3"]
    assert rows[-1] == {"id": 3, "v": 3}


@pytest.mark.parametrize("version", [13, 18])
@pytest.mark.parametrize(("definition", "table"), [(PLAIN, "@"), (NESTED, "@_leaf")])
def test_key_changed_under_a_restored_identity_is_deleted(
    node, servers, version, definition, table
):
    source = Source(node, servers[version], f"{definition} CREATE UNIQUE INDEX @_v ON {table} (v)")
    source.rows(1)
    alter = f"ALTER TABLE {table} REPLICA IDENTITY"
    source.sql(f"BEGIN; {alter} USING INDEX @_v; UPDATE @ SET id = 2; {alter} DEFAULT; COMMIT")
    source.wait_for_keys("2")


@pytest.mark.parametrize("version", [13, 18])
def test_later_identity_index_of_a_partition_fails_the_source(node, servers, version):
    source = Source(node, servers[version], NESTED + LEAF + "USING INDEX @_leaf_pkey")
    source.rows(1)
    source.sql(OTHER_INDEX)
    assert "@_leaf is not its primary key" in source.error()
    source.sql(f"UPDATE @ SET id = 2; {LEAF} DEFAULT")
    node.call("POST", f"/connectors/{source.name}/resume")
    source.wait_for_keys("2")


@pytest.mark.parametrize("version", [13, 18])
def test_changes_omitted_by_a_restored_publication_are_reloaded(node, servers, version):
    source = Source(node, servers[version], PLAIN)
    source.rows(1)
    alter = f"ALTER PUBLICATION {source.sql(PUBLICATIONS)} SET"
    source.sql(f"""BEGIN; {alter} (publish = 'insert'); UPDATE @ SET id = 2;
        {alter} (publish = 'insert, update, delete, truncate'); COMMIT""")
    source.wait_for_keys("2")


@pytest.mark.parametrize("version", [13, 18])
def test_routine_operations_cause_no_reload(node, servers, version):
    source = Source(node, servers[version], PLAIN)
    source.rows(1)
    source.sql("CREATE TABLE @_other (id int PRIMARY KEY)")
    source.sql(f"ALTER PUBLICATION {source.sql(PUBLICATIONS)} ADD TABLE @_other")
    source.sql("VACUUM FREEZE @, pg_publication")
    source.sql(FULL + "INSERT INTO @ VALUES (2, 2)")
    assert source.rows(2) == [{"id": 1, "v": 1}, {"id": 2, "v": 2}]


@pytest.mark.long
def test_paused_source_gives_way_too(node, servers):
    source = Source(node, servers[18], NESTED)
    source.rows(1)
    node.call("POST", f"/connectors/{source.name}/pause")
    sessions = "SELECT pid FROM pg_stat_activity WHERE application_name = 'sprawl @'"
    wait_for("the sessions to end", lambda: not source.sql(sessions))
    source.sql(ATTACH)
    wait_for("the slot to be dropped", lambda: not source.sql(SLOTS))
    source.sql(WRITES)
    error = wait_for("the error", lambda: node.get(f"/connectors/{source.name}")["error"])
    assert "dropped the replication slot" in error
    node.call("POST", f"/connectors/{source.name}/resume")
    assert "@_new has no replica identity" in source.error()


@pytest.mark.long
def test_suspended_sources_report_their_lag_and_their_failure(node, servers):
    *intact, broken = (Source(node, servers[version], PLAIN) for version in (13, 18, 18))
    for source in (*intact, broken):
        source.rows(1)
    node.call("POST", "/quotas", {"name": "full", "max_stored_bytes": 1})
    for source in (*intact, broken):
        wait_until(node, source.name, status="suspended")
        source.sql("CREATE TABLE @_other AS SELECT generate_series(1, 50000)")
    broken.sql("ALTER TABLE @ DROP CONSTRAINT @_pkey")

    def lags() -> list[int]:
        return [node.get(f"/connectors/{one.name}")["lag"] or 0 for one in intact]

    assert "dropped the replication slot" in broken.error()
    wait_for("the lag to grow", lambda: min(lags()) > 1_000_000)
    node.call("DELETE", "/quotas/full")
    wait_for("the lag to shrink", lambda: max(lags()) < 1_000_000)


@pytest.mark.long
@pytest.mark.parametrize("rate", [1, 500])
def test_snapshot_gives_way_to_alter_table(node, servers, rate):
    # The quota makes the snapshot stall, or proceed slowly.
    node.call("POST", "/quotas", {"name": "slow", "publish_messages_per_second": rate})
    count = 8_000
    fill = f"INSERT INTO @ SELECT generate_series(2, {count}), 1"
    source = Source(node, servers[18], PLAIN + fill)
    messages = f"/topics/{source.name}/messages"
    wait_for("the first batch", lambda: node.get(messages)["messages"])
    source.sql("ALTER TABLE @ ADD later int")
    node.call("DELETE", "/quotas/slow")
    wait_for("the snapshot", lambda: node.get(messages)["end_offset"] == count, 60)
    last = node.get(f"{messages}?offset={count - 1}")["messages"]
    assert [json.loads(one["payload"]) for one in last] == [{"id": count, "v": 1, "later": None}]
