"""The PostgreSQL sink, with a real server. A table, its connector and its topic share a name."""

import base64
import itertools
import json
from collections.abc import Iterator

import pytest
from connector_calls import (
    append,
    connector_flags,
    create,
    dead_reasons,
    table_config,
    wait_until,
)
from nodes import Node, wait_for
from postgres_server import PASSWORD, Postgres

NAMES = (f"t{number}" for number in itertools.count())
WRONG_PASSWORD = "another-password"


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory, postgres):
    folder = tmp_path_factory.mktemp("node")
    allowed = [postgres.address, f"localhost:{postgres.port}"]
    flags = connector_flags(folder, allowed, rotated=WRONG_PASSWORD)
    with Node(folder, [*flags, "--log-level", "info,tokio_postgres=trace"]) as started:
        yield started


@pytest.fixture
def name(node):
    topic = node.create_topic(next(NAMES), routing="range")
    yield topic
    node.request("DELETE", f"/connectors/{topic}")


def start(node, postgres, name, **options):
    return create(
        node, name, "postgres_sink", name, table_config(postgres, name, **options)
    )


def test_upserts_and_deletes_in_order(node, postgres, name):
    postgres.run(
        f"CREATE TABLE {name} (id int PRIMARY KEY, a text, b text DEFAULT 'default')"
    )
    counting = [("4", {"id": 4, "a": str(n)}) for n in range(1500)]
    messages = [
        ("1", {"id": 1, "a": "first", "b": "kept"}),
        ("2", {"id": 2}),
        ("1", {"id": 1, "a": None}),
        ("2", None),
        ("3", None),
        ("3", {"id": 3}),
    ]
    append(node, name, messages + counting)
    start(node, postgres, name)
    wait_until(node, name, messages=1506, dead_letters=0)
    assert postgres.rows(f"TABLE {name} ORDER BY id") == [
        {"id": 1, "a": None, "b": "kept"},
        {"id": 3, "a": None, "b": "default"},
        {"id": 4, "a": "1499", "b": "default"},
    ]


def test_converts_values_and_uses_the_configured_key(node, postgres, name):
    postgres.run(f"""
        CREATE TABLE {name} (serial int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, region text,
            at timestamptz, n int, exact numeric, list int[], j jsonb,
            twice int GENERATED ALWAYS AS (n * 2) STORED, UNIQUE (region, at))""")
    row = '"n":3.0,"exact":12345678901234567890.123,"list":[1,2],"j":{"a":"b"},"twice":0,"other":1'
    messages = [
        (None, f'{{"region":"{region}","at":1500,{row}}}') for region in ("eu", "us")
    ]
    append(node, name, [*messages, ('["us","1970-01-01T00:00:01.5Z"]', None)])
    start(
        node, postgres, name, key_columns=["region", "at"], ignore_unknown_fields=True
    )
    wait_until(node, name, messages=3, dead_letters=0)
    columns = "region, extract(epoch FROM at)::float8, n, exact, list, j, twice"
    found = postgres.run(f"SELECT {columns} FROM {name}")
    assert found == 'eu|1.5|3|12345678901234567890.123|{1,2}|{"a": "b"}|6'


def test_converts_offsets_days_and_base64(node, postgres, name):
    postgres.run(
        f"CREATE TABLE {name} (id int PRIMARY KEY, at timestamp, day date, data bytea)"
    )
    rows = [
        {
            "id": 1,
            "at": "2024-01-01T10:00:00.123456+02:00",
            "day": 19718,
            "data": "AQL/",
        },
        {"id": 2, "at": "2024-01-01 10:00", "day": "2024-02-29", "data": "\\x0a"},
        {"id": 3, "data": "not base64"},
    ]
    append(node, name, [(None, row) for row in rows])
    start(node, postgres, name)
    wait_until(node, name, messages=2, dead_letters=1)
    assert [
        list(row.values()) for row in postgres.rows(f"TABLE {name} ORDER BY id")
    ] == [
        [1, "2024-01-01T08:00:00.123456", "2023-12-27", "\\x0102ff"],
        [2, "2024-01-01T10:00:00", "2024-02-29", "\\x0a"],
    ]
    assert "base64" in dead_reasons(node, name, 1)[0]


def test_partial_row_updates_a_table_with_required_columns(node, postgres, name):
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY, a text NOT NULL, b int)")
    rows = [
        {"id": 1, "a": "x", "b": 1},
        {"id": 1, "b": 2},
        {"id": 1},
        {"id": 2, "b": 3},
    ]
    append(node, name, [(None, row) for row in rows])
    start(node, postgres, name)
    wait_until(node, name, messages=3, dead_letters=1)
    assert postgres.rows(f"TABLE {name}") == [{"id": 1, "a": "x", "b": 2}]
    assert "23502" in dead_reasons(node, name, 1)[0]


@pytest.mark.parametrize(("bad", "code"), [(99, "23514"), (None, "23502")])
def test_invalid_parent_does_not_hold_back_its_successor(node, postgres, name, bad, code):
    postgres.run(f"""CREATE TABLE {name} (id int PRIMARY KEY, v int NOT NULL CHECK (v < 10),
        p int REFERENCES {name} DEFERRABLE INITIALLY DEFERRED)""")
    rows = [{"id": 1, "v": 1, "p": 2}, {"id": 2, "v": bad, "p": None}, {"id": 2, "v": 1, "p": None}]
    append(node, name, [(None, row) for row in rows])
    start(node, postgres, name)
    wait_until(node, name, messages=2, dead_letters=1)
    assert postgres.rows(f"TABLE {name} ORDER BY id") == [rows[0], rows[2]]
    assert code in dead_reasons(node, name, 1)[0]


def test_trigger_rejects_a_row_with_its_own_code(node, postgres, name):
    postgres.run(f"""
        CREATE TABLE {name} (id int PRIMARY KEY);
        CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN RAISE 'no' USING errcode = 'U0001'; END $$;
        CREATE TRIGGER one BEFORE INSERT ON {name} FOR EACH ROW WHEN (NEW.id = 1)
            EXECUTE FUNCTION {name}()""")
    append(node, name, [(None, {"id": 1}), (None, {"id": 2})])
    start(node, postgres, name)
    wait_until(node, name, messages=1, dead_letters=1)
    assert postgres.rows(f"TABLE {name}") == [{"id": 2}]
    assert "U0001" in dead_reasons(node, name, 1)[0]


def test_hostile_names_and_values_stay_data(node, postgres, name):
    table = f'{name}"; DROP TABLE kept; --'
    column = "v\") VALUES ('x'); --"
    quoted_table, quoted_column = (
        '"' + one.replace('"', '""') + '"' for one in (table, column)
    )
    postgres.run(f"""
        CREATE TABLE kept ();
        CREATE TABLE {quoted_table} ("$1" text PRIMARY KEY, {quoted_column} text)""")
    texts = [
        "'); DROP TABLE kept; --",
        '"; --',
        "\\'",
        "$1 $$ %s",
        "a\nb\U0001f600",
        "null",
    ]
    rows = [{"$1": text, column: text} for text in texts]
    unknown = {"$1": "x", 'a") VALUES (1); DROP TABLE kept; --': 1}
    append(
        node, name, [(None, row) for row in [*rows, unknown]] + [("' OR true --", None)]
    )
    start(node, postgres, name, table=table, on_error="dead_letter")
    wait_until(node, name, messages=len(rows) + 1, dead_letters=1)
    found = postgres.rows(f"TABLE {quoted_table}")
    assert sorted(found, key=str) == sorted(rows, key=str)
    assert "has no column" in dead_reasons(node, name, 1)[0]
    assert postgres.rows("TABLE kept") == []
    assert texts[0] not in node.log.read_text()


def test_bad_rows_are_dead_letters_and_the_rest_is_written(node, postgres, name):
    postgres.run(f"""
        CREATE TABLE {name} (id int PRIMARY KEY, n int CHECK (n > 0), v varchar(3), j jsonb,
            q tsquery, parent int REFERENCES {name} DEFERRABLE INITIALLY DEFERRED)""")
    bad = [
        ("not JSON", "not a JSON object"),
        ([1], "not a JSON object"),
        ({"n": 1}, 'key column "id" is missing'),
        ({"id": 0, "n": "private-value"}, "22P02"),
        ({"id": 0, "n": 1 << 40}, "22003"),
        ({"id": 0, "n": -1}, "23514"),
        ({"id": 0, "v": "long"}, "22001"),
        ({"id": 0, "v": "\0"}, "22P05"),
        ({"id": 0, "q": "& &"}, "42601"),
        ({"id": 0, "parent": 99}, "23503"),
        ('{"id":0,"j":' + "[" * 100_000 + "]" * 100_000 + "}", "54001"),
        (None, "a tombstone needs a key"),
    ]
    pairs = [
        [(None, payload), (None, {"id": n + 1})] for n, (payload, _) in enumerate(bad)
    ]
    append(node, name, list(itertools.chain(*pairs)))
    start(node, postgres, name, on_error="dead_letter")
    wait_until(node, name, messages=len(bad), dead_letters=len(bad))
    # Alone in its batch, this row fails only at the commit.
    append(node, name, [(None, {"id": 0, "parent": 99})])
    reasons = dead_reasons(node, name, len(bad) + 1)
    for reason, expected in zip(
        reasons, [text for _, text in bad] + ["23503"], strict=True
    ):
        assert expected in reason
    assert postgres.run(f"SELECT min(id), count(*) FROM {name}") == f"1|{len(bad)}"
    assert "private-value" not in node.log.read_text()


def wait_for_reason(node, name, reason):
    wait_for(
        reason, lambda: reason in str(node.get(f"/connectors/{name}")["error"]), 60
    )
    wait_until(node, name, status="retrying", dead_letters=0)


def redrive(node, name):
    return node.call("POST", f"/topics/_dead.connectors.{name}/redrive", {})


@pytest.mark.parametrize(
    ("cause", "reason", "remedy"),
    [
        ("ALTER TABLE @ RENAME TO @x", "does not exist", "ALTER TABLE @x RENAME TO @"),
        (
            "ALTER TABLE @ DROP CONSTRAINT @_pkey",
            "42P10",
            "ALTER TABLE @ ADD UNIQUE (id)",
        ),
        ("ALTER TABLE @ DROP v", "has no column", "ALTER TABLE @ ADD v text"),
        (
            "REVOKE INSERT ON @ FROM app",
            "permission denied",
            "GRANT INSERT ON @ TO app",
        ),
        ("DROP TABLE @p", "no partition", "CREATE TABLE @p PARTITION OF @ DEFAULT"),
        (
            "CREATE TYPE @e AS ENUM (); ALTER TABLE @ DROP v, ADD v @e",
            "enum",
            "ALTER TYPE @e ADD VALUE 'private'",
        ),
        (
            "CREATE TABLE @f (v text PRIMARY KEY); ALTER TABLE @ ADD FOREIGN KEY (v) REFERENCES @f",
            "foreign key",
            "INSERT INTO @f VALUES ('private')",
        ),
        (
            "ALTER USER app SET default_transaction_read_only = on",
            "read-only",
            "SET default_transaction_read_only = off; ALTER USER app RESET ALL",
        ),
    ],
)
def test_sink_waits_and_says_why(node, postgres, name, cause, reason, remedy):
    table = "CREATE TABLE @ (id int PRIMARY KEY, v text) PARTITION BY LIST (id)"
    postgres.run(
        f"{table}; CREATE TABLE @p PARTITION OF @ DEFAULT; {cause}".replace("@", name)
    )
    append(node, name, [(None, {"id": 1, "v": "private"})])
    start(node, postgres, name, key_columns=["id"])
    wait_for_reason(node, name, reason)
    health = str(node.request("GET", "/health")[1])
    postgres.run(remedy.replace("@", name))
    assert f"{name} (" in health and reason in health and "private" not in health
    wait_until(node, name, status="running", messages=1, dead_letters=0)
    assert postgres.rows(f"TABLE {name}") == [{"id": 1, "v": "private"}]


def test_row_waits_neither_for_its_own_batch_nor_for_a_replaced_parent(
    node, postgres, name
):
    postgres.run(
        f"CREATE TABLE {name} (id int PRIMARY KEY, up int REFERENCES {name}, n int)"
    )
    rows = [
        {"id": 1, "up": 2, "n": 1},
        {"id": 1, "n": 2},
        {"id": 2},
        {"id": 3, "up": 9},
    ]
    append(node, name, [*[(None, row) for row in rows], ("3", None)])
    start(node, postgres, name)
    wait_until(node, name, messages=5, dead_letters=0)
    assert postgres.run(f"TABLE {name} ORDER BY id").split() == ["1|2|2", "2||"]


@pytest.mark.parametrize("mode", ["upsert", "insert"])
def test_parent_may_be_in_a_later_batch_or_another_partition(node, postgres, mode):
    def add(partition, rows):
        messages = [{"payload": json.dumps(row)} for row in rows]
        path = f"/topics/{name}/partitions/{partition}/append"
        node.call("POST", path, {"messages": messages})

    name = next(NAMES)
    node.call("PUT", f"/topics/{name}", {"partitions": 2})
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY, up int REFERENCES {name})")
    # Each partition needs the other, and the first its own second batch.
    add(0, [{"id": -1, "up": 1099}, {"id": -2, "up": -3}])
    add(0, [{"id": n} for n in range(1100)])
    add(1, [{"id": -3, "up": -1}, {"id": -4, "up": -5}])
    add(0, [{"id": -6, "up": -4}])
    start(node, postgres, name, mode=mode)
    count = f"SELECT count(*) FROM {name}"
    wait_for("the rows with parents", lambda: postgres.run(count) == "1103")
    wait_for_reason(node, name, "foreign key")
    node.call("POST", f"/connectors/{name}/pause")
    add(1, [{"id": -5}])
    node.call("POST", f"/connectors/{name}/resume")
    wait_until(node, name, status="running", messages=1106, dead_letters=0, lag=0)
    assert postgres.run(count) == "1106"
    node.request("DELETE", f"/connectors/{name}")


def test_inserts_happen_once_although_the_batch_is_repeated(node, postgres, name):
    postgres.run(f"""
        CREATE TABLE {name}p (n int PRIMARY KEY); INSERT INTO {name}p VALUES (1), (3);
        CREATE TABLE {name} (id serial, n int REFERENCES {name}p)""")
    append(node, name, [*[(None, {"n": n}) for n in (1, 1, 2, 3, "bad")], ("1", None)])
    start(node, postgres, name, mode="insert")
    wait_for_reason(node, name, "offset 2 of partition 0")
    assert postgres.run(f"SELECT count(*) FROM {name}") == "3"
    node.kill()
    postgres.run(f"INSERT INTO {name}p VALUES (2)")
    node.start()
    node.wait_until_ready()
    wait_until(node, name, messages=4, dead_letters=2)
    assert postgres.run(f"SELECT n FROM {name} ORDER BY n").split() == list("1123")


def test_redrive_inserts_only_where_the_row_was_rejected(node, postgres, name):
    other = f"{name}x"
    postgres.run(f"CREATE TABLE {name} (n smallint); CREATE TABLE {other} (n int)")
    append(node, name, [(None, {"n": 99_999})])
    for sink in (name, other):
        create(
            node,
            sink,
            "postgres_sink",
            name,
            table_config(postgres, sink, mode="insert"),
        )
    dead_reasons(node, name, 1)
    postgres.run(f"ALTER TABLE {name} ALTER n TYPE int")
    redrive(node, name)
    for sink in (name, other):
        wait_until(node, sink, messages=1, lag=0)
        assert postgres.run(f"TABLE {sink}") == "99999"


@pytest.mark.parametrize("kind", ["keyless", "compacted", "split"])
def test_redrive_never_undoes_a_newer_change(node, postgres, name, kind):
    def publish(ids, n):
        for one in ids:
            key = {} if kind == "keyless" else {"key": str(one)}
            row = json.dumps({"id": one, "n": n})
            node.call("POST", "/publish", {"topic": name, "payload": row} | key)

    node.call("PATCH", f"/topics/{name}", {"compaction": kind == "compacted"})
    postgres.run(
        f"CREATE TABLE {name} (id int PRIMARY KEY, n int CONSTRAINT c CHECK (n > 1))"
    )
    publish(range(12), 1)
    start(node, postgres, name)
    dead_reasons(node, name, 12)
    # Rejected a second time, they must keep their first positions.
    redrive(node, name)
    dead_reasons(node, name, 12)
    append(node, name, [("0", None)])
    if kind == "split":
        node.call("POST", f"/topics/{name}/partitions/0/split")
    publish(range(1, 10), 2)
    wait_until(node, name, messages=10, dead_letters=24)
    postgres.run(f"ALTER TABLE {name} DROP CONSTRAINT c")
    assert redrive(node, name).get("outdated") == (10 if kind == "compacted" else None)
    wait_until(node, name, messages=12, lag=0, dead_letters=24)
    assert (
        postgres.run(f"SELECT n FROM {name} ORDER BY id").split()
        == ["2"] * 9 + ["1"] * 2
    )


def test_redrive_is_rejected_if_later_messages_are_gone(node, postgres, name):
    postgres.run(
        f"CREATE TABLE {name} (id int PRIMARY KEY, n int CONSTRAINT c CHECK (n > 1))"
    )
    append(node, name, [(None, {"id": 1, "n": n}) for n in (1, 2)])
    start(node, postgres, name)
    dead_reasons(node, name, 1)
    postgres.run(f"ALTER TABLE {name} DROP CONSTRAINT c")
    node.call("DELETE", f"/topics/{name}/messages?partition=0&before=2")
    redrive(node, name)
    assert "may be newer" in dead_reasons(node, name, 1)[0]
    assert postgres.run(f"TABLE {name}") == "1|2"


def test_edit_restarts_a_stopped_sink_at_its_position(node, postgres, name):
    postgres.run(f"CREATE TABLE {name} (n int)")
    append(node, name, [(None, {"n": 1})])
    start(node, postgres, name, mode="insert", on_error="stop")
    wait_until(node, name, messages=1)
    append(node, name, [(None, {"n": "private"}), (None, {"n": 2})])
    error = wait_until(node, name, status="failed", dead_letters=0)["error"]
    assert "offset 1" in error and "22P02" in error and "private" not in error
    path = f"/connectors/{name}"
    for refused in (
        {"password_secret": "absent"},
        {"table": None},
        {"key_columns": ["n"]},
    ):
        assert node.request("PATCH", path, {"config": refused})[0] == 422
    assert node.request("PATCH", path, {"dead_letter_topic": name})[0] == 422
    node.call(
        "PATCH",
        path,
        {"config": {"on_error": None}, "dead_letter_topic": f"{name}.dead"},
    )
    wait_until(node, name, status="degraded", messages=2, dead_letters=1)
    wait_for("the dead letter", lambda: node.payloads(f"{name}.dead"))
    assert postgres.run(f"TABLE {name} ORDER BY n").split() == ["1", "2"]


@pytest.mark.parametrize(
    "schema",
    [
        "string",
        {"type": "record", "name": "k", "fields": [{"name": "id", "type": "string"}]},
    ],
)
def test_tombstone_with_an_avro_key_deletes_its_row(node, postgres, name, schema):
    postgres.run(
        f"CREATE TABLE {name} (id text PRIMARY KEY); INSERT INTO {name} VALUES ('a')"
    )
    path = f"/registry/subjects/{name}-key/versions"
    number = node.call("POST", path, {"schema": json.dumps(schema)})["id"]
    key = base64.b64encode(number.to_bytes(5, "big") + b"\x02a").decode()
    tombstone = {"key_base64": key, "payload": None}
    node.call("POST", f"/topics/{name}/partitions/0/append", {"messages": [tombstone]})
    start(node, postgres, name)
    wait_until(node, name, messages=1)
    assert postgres.rows(f"TABLE {name}") == []


def test_lagging_copy_never_goes_back_across_splits_and_merges(node, postgres, name):
    source = f"{name}s"
    postgres.run(f"""
        CREATE TABLE {name} (id int PRIMARY KEY, n int);
        CREATE TABLE {source} (LIKE {name} INCLUDING ALL);
        INSERT INTO {source} SELECT generate_series(1, 20), 0;
        CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no'; END $$;
        CREATE TRIGGER one BEFORE UPDATE ON {name} FOR EACH ROW WHEN (NEW.n <> OLD.n + 1)
            EXECUTE FUNCTION {name}()""")
    create(node, source, "postgres_source", name, table_config(postgres, source))
    for done, move in enumerate(["0/split", "1/merge", "0/split", "0/merge"], 1):
        wait_until(node, source, messages=20 * done)
        node.call("POST", f"/topics/{name}/partitions/{move}")
        wait_for("the range to move", lambda: not node.get(f"/topics/{name}")["moves"])
        postgres.run(f"UPDATE {source} SET n = n + 1")
    start(node, postgres, name)
    wait_until(node, name, messages=100, dead_letters=0)
    assert postgres.run(f"SELECT min(n), count(*) FROM {name}") == "4|20"


def test_daily_totals_of_a_source_follow_its_truncation(node, postgres):
    postgres.run("""
        CREATE TABLE sales (id int PRIMARY KEY, sold timestamptz, price numeric(24,2));
        CREATE TABLE daily (d date PRIMARY KEY, total numeric, span interval);
        INSERT INTO sales VALUES (1, '2026-03-01 10:00Z', 12345678901234567890.10),
            (2, '2026-03-01 11:00:00.000001Z', 0.25)""")
    create(node, "sales", "postgres_source", "sales", table_config(postgres, "sales"))
    sql = """CREATE TABLE daily AS SELECT DATE_TRUNC('day', sold) AS d, SUM(price) AS total,
        MAX(sold) - MIN(sold) AS span FROM sales GROUP BY DATE_TRUNC('day', sold)"""
    node.call("POST", "/sql", {"sql": sql})
    start(node, postgres, "daily")
    expected = "01.03.2026|12345678901234567890.35|01:00:00.000001"
    wait_for("the total", lambda: postgres.run("TABLE daily") == expected)
    postgres.run("TRUNCATE sales")
    wait_for("the deletion", lambda: not postgres.run("TABLE daily"))


def wait_for_rows(postgres: Postgres, table: str, query: str) -> None:
    difference = f"(TABLE {table} EXCEPT ALL {query}) UNION ALL ({query} EXCEPT ALL TABLE {table})"
    wait_for(f"the rows of {table}", lambda: not postgres.run(difference), 60)


@pytest.fixture
def origin(node: Node, postgres: Postgres) -> Iterator[str]:
    """A table with a source, in which each row has the key of the other in reverse."""
    table = next(NAMES)
    postgres.run(f"""CREATE TABLE {table} (a int, b int, c int, PRIMARY KEY (a, b));
        INSERT INTO {table} VALUES (1, 2, 3), (2, 1, 4)""")
    create(node, table, "postgres_source", table, table_config(postgres, table))
    wait_until(node, table, messages=2)
    yield table
    node.request("DELETE", f"/connectors/{table}")


@pytest.mark.parametrize(
    ("job", "query"),
    [
        (None, "SELECT * FROM @"),
        ("STREAM @", "SELECT * FROM @"),
        ("TABLE @", "SELECT b AS a, a::bigint AS b, c FROM @"),
        ("TABLE @", "SELECT a, b, COUNT(*) AS c FROM @ GROUP BY a, b"),
        ("TABLE @", "SELECT DISTINCT ON (a, b) * FROM @"),
        ("TABLE @ WITH (key = 'a, b')", "SELECT * FROM @"),
    ],
)
def test_tombstone_finds_its_row_by_the_names_of_the_key(
    node: Node, postgres: Postgres, origin: str, job: str | None, query: str
) -> None:
    copy = next(NAMES)
    query = query.replace("@", origin)
    postgres.run(f"CREATE TABLE {copy} (a int, b int, c int, PRIMARY KEY (b, a))")
    if job:
        node.call("POST", "/sql", {"sql": f"CREATE {job.replace('@', copy)} AS {query}"})
    create(node, copy, "postgres_sink", copy if job else origin, table_config(postgres, copy))
    wait_for_rows(postgres, copy, query)
    postgres.run(f"DELETE FROM {origin} WHERE a = 1")
    wait_for_rows(postgres, copy, query)
    node.request("DELETE", f"/connectors/{copy}")


@pytest.mark.parametrize(("key", "written"), [("c", 0), ("b, c", 2), ("a", 2)])
def test_table_with_another_key_is_refused_until_it_is_corrected(
    node: Node, postgres: Postgres, origin: str, name: str, key: str, written: int
) -> None:
    postgres.run(f"CREATE TABLE {name} (a int, b int, c int, PRIMARY KEY ({key}))")
    create(node, name, "postgres_sink", origin, table_config(postgres, name))
    wait_until(node, name, messages=written)
    postgres.run(f"DELETE FROM {origin} WHERE a = 1")
    wait_for_reason(node, name, 'the messages have the key ("a", "b")')
    assert len(postgres.rows(f"TABLE {name}")) == written
    postgres.run(f"ALTER TABLE {name} DROP CONSTRAINT {name}_pkey, ADD PRIMARY KEY (b, a)")
    wait_for_rows(postgres, name, f"TABLE {origin}")


@pytest.mark.parametrize(
    ("constraint", "last"),
    [("UNIQUE (n)", 1100), ("EXCLUDE (n WITH =)", 1100), ("UNIQUE (n) DEFERRABLE", 0)],
)
def test_conflict_waits_for_the_change_that_frees_its_value(
    node: Node, postgres: Postgres, name: str, constraint: str, last: int
) -> None:
    node.call("PATCH", f"/topics/{name}", {"compaction": True})
    postgres.run(f"""CREATE TABLE {name} (id int PRIMARY KEY, n int, {constraint});
        INSERT INTO {name} SELECT n, n FROM generate_series(0, 1099) n""")
    # Each row takes the value of the next, and the last is in the second batch.
    rows = [{"id": n, "n": n + 1} for n in range(1099)] + [{"id": 1099, "n": last}]
    append(node, name, [(str(row["id"]), row) for row in rows])
    start(node, postgres, name)
    wait_until(node, name, messages=1100, dead_letters=0)
    assert postgres.rows(f"TABLE {name} ORDER BY id") == rows
    append(node, name, [("-1", {"id": -1, "n": 1})])
    wait_for_reason(node, name, "conflicts with another row")
    node.call("PATCH", f"/connectors/{name}", {"config": {"on_error": "dead_letter"}})
    wait_until(node, name, status="degraded", dead_letters=1)


def test_rows_of_inheriting_tables_are_updated_and_deleted(
    node: Node, postgres: Postgres, name: str
) -> None:
    postgres.run(f"""CREATE TABLE {name} (id int PRIMARY KEY, n int);
        CREATE TABLE {name}c (PRIMARY KEY (id)) INHERITS ({name});
        CREATE TABLE {name}r (id int REFERENCES {name}c ON DELETE CASCADE);
        INSERT INTO {name}c VALUES (1, 0), (2, 0); INSERT INTO {name}r VALUES (1)""")
    append(node, name, [("1", None), ("2", {"id": 2, "n": 2}), ("3", {"id": 3, "n": 3})])
    start(node, postgres, name, on_delete="restrict")
    wait_for_reason(node, name, "would cascade")
    postgres.run(f"DELETE FROM {name}r")
    wait_until(node, name, messages=3, dead_letters=0)
    assert postgres.run(f"TABLE {name} ORDER BY id").split() == ["2|2", "3|3"]


def test_policy_that_may_hide_rows_holds_the_sink_back(node, postgres, name):
    postgres.run(f"""CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1);
        ALTER TABLE {name} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY everything ON {name} USING (true);
        CREATE POLICY keep ON {name} AS RESTRICTIVE FOR DELETE USING (id > 1)""")
    append(node, name, [("1", None)])
    start(node, postgres, name)
    assert "row-level security" in wait_until(node, name, status="retrying", messages=0)["error"]
    postgres.run(f"DROP POLICY keep ON {name}")
    wait_until(node, name, messages=1)
    assert postgres.rows(f"TABLE {name}") == []


@pytest.mark.parametrize("has_references", [False, True])
@pytest.mark.parametrize(
    ("key_type", "spellings"),
    [("citext", ["'a' || n", "'A' || n"]), ("numeric", ["n", "n + 0.0"])],
)
def test_key_that_changes_its_spelling_keeps_its_row(
    node, postgres, name, key_type, spellings, has_references
):
    origin = f"{name}_origin"
    postgres.run(f"""CREATE EXTENSION IF NOT EXISTS citext;
        CREATE TABLE {origin} (id {key_type} PRIMARY KEY, n int);
        CREATE TABLE {name} (LIKE {origin} INCLUDING ALL);
        CREATE TABLE {name}_child (parent {key_type} REFERENCES {name} ON DELETE CASCADE);
        INSERT INTO {origin} SELECT {spellings[0]}, n FROM generate_series(1, 20) n""")
    node.call("PUT", f"/topics/{origin}", {"partitions": 4, "compaction": True})
    create(node, origin, "postgres_source", origin, table_config(postgres, origin))
    create(node, name, "postgres_sink", origin, table_config(postgres, name))
    wait_until(node, name, messages=20)
    if has_references:
        postgres.run(f"INSERT INTO {name}_child SELECT id FROM {name}")
    node.call("POST", f"/connectors/{name}/pause")
    for spelling in (1, 0, 1):
        postgres.run(f"UPDATE {origin} SET id = {spellings[spelling]}")
    wait_until(node, origin, messages=140)
    node.call("POST", f"/connectors/{name}/resume")
    wait_until(node, name, messages=140, dead_letters=0)
    assert postgres.run(f"TABLE {name} ORDER BY n") == postgres.run(f"TABLE {origin} ORDER BY n")
    assert len(postgres.rows(f"TABLE {name}_child")) == 20 * has_references
    node.request("DELETE", f"/connectors/{origin}")


def test_sink_ends_the_session_of_its_predecessor(node, postgres, name):
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY)")
    append(node, name, [(None, {"id": 1})])
    start(node, postgres, name)
    wait_until(node, name, messages=1)
    key = postgres.run(f"""
        SELECT classid::int8 << 32 | objid::int8 FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'advisory' AND application_name = 'sprawl {name}'""")
    node.call("POST", f"/connectors/{name}/pause")
    stale = f"DO 'BEGIN PERFORM pg_advisory_lock({key}); END'; INSERT INTO {name} VALUES (2)"
    with postgres.transaction(stale, is_ended_by_another=True):
        node.call("POST", f"/connectors/{name}/resume")
        append(node, name, [(None, {"id": 3})])
        wait_until(node, name, messages=2)
    assert postgres.rows(f"TABLE {name} ORDER BY id") == [{"id": 1}, {"id": 3}]


@pytest.mark.parametrize(
    ("host", "is_trusted", "error"),
    [
        ("localhost", True, None),
        ("localhost", False, "certificate"),
        ("127.0.0.1", True, "name"),
    ],
)
def test_tls_verifies_the_issuer_and_the_name(
    node, postgres, name, host, is_trusted, error
):
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY)")
    append(node, name, [(None, {"id": 1})])
    url = f"postgres://app@{host}:{postgres.port}/shop"
    start(
        node,
        postgres,
        name,
        url=url,
        ca_pem=postgres.certificate if is_trusted else None,
    )
    if error:
        assert error in wait_until(node, name, status="retrying", messages=0)["error"]
        return
    wait_until(node, name, messages=1)
    sessions = f"pg_stat_activity USING (pid) WHERE application_name = 'sprawl {name}'"
    assert postgres.run(f"SELECT ssl FROM pg_stat_ssl JOIN {sessions}") == "t"


def test_password_can_be_replaced_and_is_never_shown(node, postgres, name):
    postgres.run(f"CREATE TABLE {name} (id int PRIMARY KEY)")
    append(node, name, [(None, {"id": 1})])
    answers = [start(node, postgres, name, password_secret="rotated")]
    answers.append(wait_until(node, name, status="retrying"))
    assert "password authentication failed" in answers[-1]["error"]
    (node.folder / "secrets/rotated").write_text(PASSWORD)
    answers += [wait_until(node, name, messages=1), node.get("/connectors")]
    inline_url = postgres.url.replace("app@", f"app:{PASSWORD}@")
    for option in ({"url": inline_url}, {"password": PASSWORD}):
        config = table_config(postgres, name, **option)
        body = {
            "name": "inline",
            "type": "postgres_sink",
            "topic": name,
            "config": config,
        }
        answers.append(node.request("POST", "/connectors", body))
        assert answers[-1][0] == 422
    shown = (
        json.dumps(answers) + node.request("GET", "/metrics")[1] + node.log.read_text()
    )
    stored = [path for path in (node.folder / node.name).rglob("*") if path.is_file()]
    for secret in (PASSWORD, WRONG_PASSWORD):
        assert secret not in shown
        assert not any(secret.encode() in path.read_bytes() for path in stored)
