"""Jobs and queries over changes, UNNEST, UNION ALL, DISTINCT, and the expiry of keys."""

import json
import random
import sqlite3

import pytest
from nodes import wait_for
from sql_jobs import messages, publish, results, run, settle

TOTALS = "COUNT(*) AS n, SUM(v) AS s, MIN(v) AS lo, MAX(v) AS hi, COUNT(DISTINCT v) AS d"
# The options and the query of each table.
TABLES = [
    ("parallelism = 2", f"SELECT k, {TOTALS} FROM {{a}} WHERE v > 1 GROUP BY k"),
    ("parallelism = 2", f"SELECT {TOTALS} FROM {{a}}"),
    ("partitions = 2", "SELECT k, SUM(v) AS s FROM {a} GROUP BY k HAVING COUNT(*) > 2"),
    ("parallelism = 2", "SELECT id, v FROM {a} WHERE v > 2"),
    ("key = 'v, id'", "SELECT id, v FROM {a} WHERE v > 2"),
    ("parallelism = 2", "SELECT DISTINCT k, v FROM {a}"),
    ("key = 'l, r'", "SELECT a.id AS l, b.id AS r FROM {a} a LEFT JOIN {b} b ON a.k = b.k"),
    ("partitions = 1", "SELECT b.k, SUM(a.v) s FROM {a} a JOIN {b} b ON a.v = b.id GROUP BY b.k"),
    ("key = 't, id'", "SELECT 1 AS t, id, v FROM {a} UNION ALL SELECT 2, id, v FROM {b}"),
    ("partitions = 1", "SELECT k, SUM(v) AS s FROM {stream} GROUP BY k"),
]
STREAM = "SELECT a.k, b.v FROM {a} a JOIN {b} b ON a.v = b.id WHERE a.v > 0"


def compacted(node, topic, partitions=1):
    node.call("PUT", f"/topics/{topic}", {"compaction": True, "partitions": partitions})
    return topic


def change(node, topic, changes):
    """Publishes pairs of a key and a row, which is None for a delete."""
    batch = [
        {"topic": topic, "key": str(key), "payload": json.dumps(row) if row else ""}
        for key, row in changes
    ]
    node.call("POST", "/publish/batch", batch)


def values(rows):
    return [tuple(row.values()) for row in rows]


def query(node, sql):
    answer = run(node, sql)
    assert answer["skipped"] == 0, answer
    return values(answer["rows"])


def test_tables_and_queries_follow_random_changes(node, name):
    rng = random.Random(1)
    database = sqlite3.connect(":memory:")
    inputs = {side: compacted(node, f"{name}_{side}", 2) for side in "ab"}
    for topic in inputs.values():
        database.execute(f"CREATE TABLE {topic} (id, k, v)")
    # A topic that the stream creates is compacted, and would not keep its history.
    node.create_topic(name)
    run(node, f"CREATE STREAM {name} WITH (parallelism = 2) AS {STREAM.format(**inputs)}")
    database.execute(f"CREATE VIEW {name} AS {STREAM.format(**inputs)}")
    jobs = {}
    for number, (options, select) in enumerate(TABLES):
        job = f"{name}_{number}"
        jobs[job] = select.format(stream=name, **inputs)
        run(node, f"CREATE TABLE {job} WITH ({options}) AS {jobs[job]}")
    for side, deleted in [("a", 0.1), ("b", 0.1), ("a", 0.3), ("b", 0.3), ("a", 1)]:
        changes = []
        for key in [*range(20), *rng.choices(range(20), k=20)]:
            row = {"id": key, "k": rng.choice(["x", "y", "", None]), "v": rng.randrange(6)}
            changes.append((key, None if rng.random() < deleted else row))
            database.execute(f"DELETE FROM {inputs[side]} WHERE id = :id", row)
            if changes[-1][1]:
                database.execute(f"INSERT INTO {inputs[side]} VALUES (:id, :k, :v)", row)
        change(node, inputs[side], changes)
        settle(node, name)
        for job, select in jobs.items():
            assert settle(node, job)["rows_failed"] == 0, select
            newest = {one["key"]: one["payload"] for one in messages(node, job)}
            in_topic = values(json.loads(row) for row in newest.values() if row)
            for rows in (query(node, f"SELECT * FROM {job}"), query(node, select), in_topic):
                assert sorted(rows, key=repr) == sorted(database.execute(select), key=repr), select
    assert query(node, f"SELECT COUNT(*) > 20 FROM HISTORY({name})") == [(True,)]
    for job in [*jobs, name]:
        run(node, f"DROP JOB {job}")


def test_change_of_a_joined_row_reaches_more_rows_than_one_step_holds(node, name):
    left = compacted(node, f"{name}_l")
    right = compacted(node, f"{name}_r")
    publish(node, left, [{"id": n, "k": 1} for n in range(6000)], key="id")
    select = f"SELECT r.v, COUNT(*) AS n FROM {left} l LEFT JOIN {right} r ON l.k = r.k GROUP BY 1"
    run(node, f"CREATE TABLE {name} AS {select}")
    settle(node, name)
    change(node, right, [(1, {"k": 1, "v": "new"})])
    wait_for("all rows", lambda: query(node, f"SELECT * FROM {name}") == [("new", 6000)])


def test_version_that_fails_retracts_the_previous_one(node, name):
    source = compacted(node, f"{name}_in")
    change(node, source, [(1, {"v": 1}), (2, {"v": 2}), (1, {"v": [1]})])
    run(node, f"CREATE TABLE {name} AS SELECT SUM(v) AS s FROM {source}")
    assert settle(node, name)["rows_failed"] == 1
    assert query(node, f"SELECT s FROM {name}") == [(2,)]


def test_window_follows_changes_until_it_closes(node, name):
    source = compacted(node, f"{name}_in")
    in_time = [(1, {"ts": 1, "v": 9}), (2, {"ts": 2, "v": 8}), (1, {"ts": 1, "v": 3}), (2, None)]
    afterwards = [(3, {"ts": 50}), (1, {"ts": 1, "v": 3, "unused": 1}), (1, None)]
    change(node, source, in_time + afterwards)
    select = f"SELECT {TOTALS} FROM {source} GROUP BY TUMBLE(ts, 10)"
    run(node, f"CREATE STREAM {name} WITH (grace = 0) AS {select}")
    assert settle(node, name)["rows_late"] == 1
    assert values(results(node, name)) == [(1, 3, 3, 3, 1)]


@pytest.mark.parametrize("counted", ["ts", "DISTINCT ts"])
def test_late_row_enters_its_open_hopping_windows(node, name, counted):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"ts": ts} for ts in (25, 10**15, 31, 29, 100)])
    select = f"SELECT window_end, COUNT({counted}) FROM {source} WHERE ts < 1000"
    run(node, f"CREATE STREAM {name} WITH (grace = 0) AS {select} GROUP BY HOP(ts, 10, 30)")
    assert settle(node, name)["rows_late"] == 1
    assert values(results(node, name)) == [(30, 1), (40, 3), (50, 3), (60, 1)]


def test_unnest_and_union_all_make_several_rows_of_one(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"id": 1, "items": [{"q": 5}, {"q": 7}]}, {"id": 2, "items": []}])
    items = "UNNEST(o.items) WITH ORDINALITY AS u(item, n)"
    select = f"SELECT id, item.q, u.n FROM {source} o, {items}"
    select += f" UNION ALL SELECT id, NULL, 0 FROM {source} WHERE id = 2"
    run(node, f"CREATE STREAM {name} AS {select}")
    settle(node, name)
    expected = [(1, 5, 1), (1, 7, 2), (2, None, 0)]
    assert values(results(node, name)) == query(node, f"{select} ORDER BY q") == expected
    assert [row[1] for row in query(node, f"{select} ORDER BY 2 DESC NULLS LAST")] == [7, 5, None]
    outer = f"SELECT id, SUM(item.q) FROM {source} o LEFT JOIN {items} ON TRUE GROUP BY id"
    assert query(node, f"{outer} ORDER BY id") == [(1, 12), (2, None)]


def test_distinct_on_keeps_the_first_or_the_best_row(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"k": k, "v": v} for k, v in [(1, 2), (2, 1), (1, 9), (1, 4)]])
    first = f"SELECT DISTINCT ON (k) * FROM {source}"
    best = f"{first} ORDER BY k, v DESC"
    run(node, f"CREATE STREAM {name} AS {first}")
    run(node, f"CREATE TABLE {name}_best AS {best}")
    settle(node, name)
    settle(node, f"{name}_best")
    assert values(results(node, name)) == [(1, 2), (2, 1)]
    assert query(node, f"SELECT * FROM {name}_best") == query(node, best) == [(1, 9), (2, 1)]


def test_expired_key_is_deleted_downstream(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"k": "a"}])
    select = f"SELECT k, COUNT(*) AS n FROM {source} GROUP BY k"
    run(node, f"CREATE TABLE {name} WITH (state_ttl = '200ms') AS {select}")
    expected = ['{"k":"a","n":1}', None]
    wait_for("a tombstone", lambda: [one["payload"] for one in messages(node, name)] == expected)
    assert query(node, f"SELECT * FROM {name}") == []


def test_statements_that_would_be_wrong_are_refused(node, name):
    table = compacted(node, f"{name}_t")
    stream = node.create_topic(f"{name}_s")
    interval = f"{table} t JOIN {stream} s ON t.k = s.k AND s.ts BETWEEN t.ts AND t.ts + 5"
    union = f"SELECT k FROM {stream} UNION ALL SELECT k FROM {table}"
    for statement, expected in [
        (f"STREAM x AS SELECT COUNT(*) FROM {table} GROUP BY SESSION(ts, 5)", "HISTORY"),
        (f"STREAM x AS SELECT t.k FROM {interval}", "HISTORY"),
        (f"STREAM x WITH (key = k) AS SELECT k FROM {table}", "HISTORY"),
        (f"STREAM x AS SELECT DISTINCT k FROM {table}", "HISTORY"),
        (f"STREAM x AS SELECT e FROM {table}, UNNEST(k) e", "HISTORY"),
        (f"TABLE x WITH (key = k) AS {union}", "only appended"),
        (f"TABLE x AS SELECT e FROM {stream}, UNNEST(k) e", "needs a key"),
        (f"STREAM x AS SELECT v, k FROM {stream} UNION ALL {union}", "number of columns"),
        (f"STREAM x AS SELECT DISTINCT ON (k) v FROM {stream} ORDER BY k, v", "first row"),
        (f"TABLE x AS SELECT DISTINCT ON (k) v FROM {stream} ORDER BY v", "must start with"),
        (f"STREAM x WITH (state_ttl = 1) AS SELECT k FROM {stream}", "applies only"),
        (f"STREAM x AS SELECT t.k FROM {interval} JOIN {table} u ON u.k = t.k", "flink.md"),
        (f"STREAM x AS SELECT SUM(v) OVER () AS s FROM {stream}", "flink.md"),
        (f"STREAM x AS SELECT * FROM (SELECT RANK() OVER () FROM {stream})", "flink.md"),
        (f"STREAM x AS SELECT * FROM {stream} MATCH_RECOGNIZE (PATTERN (a))", "flink.md"),
    ]:
        answer = node.request("POST", "/sql", {"sql": f"CREATE {statement}"})
        assert answer[0] == 422, (statement, answer)
        assert expected in str(answer), statement


def test_session_with_too_many_distinct_values_fails_its_job(node, name):
    def session(ts, size):
        return [{"ts": ts, "v": f"{number:0450}"} for number in range(size)]

    source = node.create_topic(f"{name}_in")
    publish(node, source, session(0, 4000) + session(100, 1))
    select = f"SELECT COUNT(DISTINCT v) AS n FROM {source} GROUP BY SESSION(ts, 10)"
    run(node, f"CREATE STREAM {name} WITH (grace = 0) AS {select}")
    wait_for("the first session", lambda: results(node, name))
    publish(node, source, session(100, 7000) + session(200, 1))
    wait_for("the failure", lambda: node.get(f"/jobs/{name}")["status"] == "failed", 60)
    assert "too many distinct values" in node.get(f"/jobs/{name}")["error"]
    assert results(node, name) == [{"n": 4000}]


def test_merge_of_sessions_with_too_many_distinct_values_fails_its_job(node, name):
    source = node.create_topic(f"{name}_in")
    rows = [{"ts": n // 1800 * 15, "v": f"{n:0450}"} for n in range(5400)]
    publish(node, source, rows + [{"ts": ts} for ts in (7, 22, 10_000)])
    select = f"SELECT COUNT(DISTINCT v) FROM {source} GROUP BY SESSION(ts, 10)"
    run(node, f"CREATE STREAM {name} WITH (grace = '1s') AS {select}")
    wait_for("the failure", lambda: node.get(f"/jobs/{name}")["status"] == "failed", 60)
    error = node.get(f"/jobs/{name}")["error"]
    assert ("too many distinct values" in error, results(node, name)) == (True, [])
