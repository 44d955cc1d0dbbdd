"""The life of a job: late and bad rows, idle partitions, limits, pauses and restarts."""

import json

from nodes import Node, wait_for
from sql_jobs import messages, publish, results, run, settle

PER_SECOND = "SELECT window_start, COUNT(*) AS n FROM {} GROUP BY TUMBLE({}, INTERVAL '1' SECOND)"


def wait_for_failure(node, job):
    wait_for("the job to fail", lambda: node.get(f"/jobs/{job}")["status"] == "failed")
    return node.get(f"/jobs/{job}")["error"]


def test_late_and_bad_rows_go_to_the_errors_topic(node, name):
    source = node.create_topic(f"{name}_in")
    rows = [{"ts": 100}, {"ts": 1400}, {"ts": 900}, {"ts": 1500}, {"ts": 999}]
    rows += ["{broken", "[1]", {"ts": "yesterday"}, {"ts": "1970-01-01T00:00:09Z"}]
    publish(node, source, rows)
    options = f"grace = '500ms', errors_topic = '_dead.sql.{name}'"
    run(node, f"CREATE STREAM {name} WITH ({options}) AS {PER_SECOND.format(source, 'ts')}")
    status = settle(node, name)
    assert results(node, name) == [{"window_start": 0, "n": 2}, {"window_start": 1000, "n": 2}]
    errors = messages(node, f"_dead.sql.{name}")
    headers = [one["headers"] for one in errors]
    found = [(one["sprawl-source-offset"], one["sprawl-error-reason"]) for one in headers]
    assert found == [("4", "late"), ("5", "undecodable"), ("6", "undecodable"), ("7", "failed")]
    assert errors[1]["payload"] == "{broken"
    assert (status["rows_late"], status["rows_failed"], status["watermark"]) == (1, 3, 8500)


def test_errors_topic_outside_dead_shows_nothing_of_a_row(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"id": "SECRET-1", "age": "SECRET-2", "iban": "SECRET-3"}], key="id")
    select = f"SELECT age / 10 AS decade FROM {source}"
    run(node, f"CREATE STREAM {name} AS {select}")
    settle(node, name)
    [error] = messages(node, f"{name}.errors")
    assert "SECRET" not in json.dumps(error)
    assert error["headers"]["sprawl-error-reason"] == "failed"
    assert error["headers"]["sprawl-source-offset"] == "0"
    sql = f"CREATE OR REPLACE STREAM {name} WITH (errors_topic = '_dead.{source}') AS {select}"
    status, text = node.request("POST", "/sql", {"sql": sql})
    assert status == 409 and "dead letters" in text


def test_table_keeps_its_windows_unless_it_has_a_retention(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"ts": day * 86_400_000} for day in range(11)])
    select = PER_SECOND.format(source, "ts")
    for options, days in [("", 10), ("WITH (retention = '2d')", 2)]:
        run(node, f"CREATE OR REPLACE TABLE {name} {options} AS {select}")
        settle(node, name)
        assert len(node.get(f"/tables/{name}/rows")["rows"]) == days


def test_idle_partition_stops_holding_back_windows(node, name):
    source = node.create_topic(f"{name}_in", partitions=2)
    publish(node, source, [{"k": 1, "ts": 0}, {"k": 1, "ts": 6000}], key="k")
    select = PER_SECOND.format(source, "ts")
    run(node, f"CREATE STREAM {name} WITH (idle_timeout = '1s') AS {select}")
    assert wait_for("a window", lambda: results(node, name)) == [{"window_start": 0, "n": 1}]


def test_window_by_timestamp_closes_without_further_messages(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{}])
    select = PER_SECOND.format(source, "_timestamp")
    run(node, f"CREATE STREAM {name} WITH (grace = 0, idle_timeout = '1s') AS {select}")
    assert [row["n"] for row in wait_for("a window", lambda: results(node, name))] == [1]


def test_job_stops_at_its_state_limit_and_resumes_with_a_higher_one(node, name):
    source = node.create_topic(f"{name}_in")
    select = f"SELECT k, COUNT(*) AS n FROM {source} GROUP BY k"
    run(node, f"CREATE TABLE {name} WITH (state_limit = '1MiB') AS {select}")
    publish(node, source, [{"k": f"{n:0300}"} for n in range(3000)])
    assert "state_limit" in wait_for_failure(node, name)
    assert "has failed" in run(node, f"SELECT n FROM {name} LIMIT 1")["stale"]
    node.call("POST", f"/jobs/{name}/resume", {"state_limit": "20MiB"})
    settle(node, name)
    totals = run(node, f"SELECT COUNT(*) AS keys, SUM(n) AS n FROM {name}")["rows"]
    assert totals == [{"keys": 3000, "n": 3000}]


def test_job_stops_at_each_recreation_of_its_source(tmp_path):
    def recreate(rows):
        node.call("DELETE", "/topics/events")
        node.create_topic("events", partitions=3)
        publish(node, "events", rows, key="k")
        wait_for("the reason", lambda: "re-created" in wait_for_failure(node, "total"))

    def total():
        return run(node, "SELECT SUM(n) AS n FROM total")["rows"][0]["n"]

    with Node(tmp_path) as node:
        node.create_topic("events", partitions=3)
        publish(node, "events", [{"k": k} for k in range(30)], key="k")
        run(node, "CREATE TABLE total AS SELECT k, COUNT(*) AS n FROM events GROUP BY k")
        settle(node, "total")
        # Two of the new partitions stay empty.
        recreate([{"k": 1}])
        node.kill()
        node.start()
        node.wait_until_ready()
        assert "re-created" in wait_for_failure(node, "total")
        assert total() == 30
        run(node, "RESUME JOB total")
        wait_for("the new row", lambda: total() == 31)
        settle(node, "total")

        recreate([{"k": 2}])
        assert total() == 31


def test_job_stops_when_its_input_was_removed(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"n": 0}])
    run(node, f"CREATE STREAM {name} AS SELECT n FROM {source}")
    settle(node, name)
    run(node, f"PAUSE JOB {name}")
    # A paused job still holds the one page that it has fetched.
    publish(node, source, [{"n": n} for n in range(1, 3001)])
    node.call("DELETE", f"/topics/{source}/messages?partition=0&before=2990")
    run(node, f"RESUME JOB {name}")
    assert "were removed" in wait_for_failure(node, name)
    run(node, f"RESUME JOB {name}")
    settle(node, name)
    numbers = [row["n"] for row in results(node, name)]
    assert numbers[-11:] == list(range(2990, 3001))
    assert numbers[:-11] == list(range(len(numbers) - 11))


def test_row_with_more_matches_than_fit_a_step_is_joined(node, name):
    left = node.create_topic(f"{name}_l")
    right = node.create_topic(f"{name}_r")
    publish(node, right, [{"k": 1, "ts": 0}] * 2500 + [{"k": 2, "ts": 0}])
    on = "a.k = b.k AND b.ts BETWEEN a.ts AND a.ts"
    run(node, f"CREATE STREAM {name} AS SELECT a.k AS k FROM {left} a JOIN {right} b ON {on}")
    settle(node, name)
    publish(node, left, [{"k": 1, "ts": 0}, {"k": 2, "ts": 0}])
    assert settle(node, name)["rows_failed"] == 0
    assert results(node, name) == [{"k": 1}] * 2500 + [{"k": 2}]


def test_row_that_is_too_large_for_its_windows_is_rejected_alone(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"ts": 0, "s": "x" * 50_000}, {"ts": 0, "s": "y"}, {"ts": 10**6}])
    window = "HOP(ts, INTERVAL '1' SECOND, INTERVAL '100' SECOND)"
    run(node, f"CREATE STREAM {name} AS SELECT MAX(s) AS s FROM {source} GROUP BY {window}")
    assert settle(node, name)["rows_failed"] == 1
    assert results(node, name) == [{"s": "y"}] * 100


def test_table_that_lacks_a_row_because_of_a_limit_says_so(tmp_path, name):
    def is_reported():
        findings = node.get("/health")["findings"]
        return any(one["code"] == "jobs_incomplete" and name in one["detail"] for one in findings)

    # A finding names only three jobs, and the shared node has those of other tests.
    with Node(tmp_path) as node:
        source = node.create_topic(f"{name}_in")
        publish(node, source, [{"k": "x" * 1000}, {"k": "y"}])
        run(node, f"CREATE TABLE {name} AS SELECT k, COUNT(*) AS n FROM {source} GROUP BY k")
        assert "exceed a limit" in settle(node, name)["error"]
        wait_for("the finding", is_reported)
        run(node, f"PAUSE JOB {name}")
        run(node, f"RESUME JOB {name}")
        assert "exceed a limit" in run(node, f"SELECT * FROM {name}")["stale"]
        # A failure hides the warning, so the resume that ends it accepts nothing.
        node.call("DELETE", f"/topics/{source}")
        node.create_topic(source)
        publish(node, source, [{"k": "z"}])
        wait_for("the failure", lambda: "re-created" in wait_for_failure(node, name))
        run(node, f"RESUME JOB {name}")
        wait_for("the new row", lambda: {"k": "z", "n": 1} in results(node, name))
        assert "exceed a limit" in settle(node, name)["error"]
        run(node, f"RESUME JOB {name}")
        wait_for("the mark to go", lambda: not run(node, f"SELECT * FROM {name}").get("stale"))
        assert not is_reported()


def test_table_follows_tombstones_and_survives_a_restart(tmp_path):
    with Node(tmp_path) as node:
        node.create_topic("changes")
        publish(node, "changes", [{"id": n, "v": n} for n in range(4)], key="id")
        run(node, "CREATE TABLE rows AS SELECT * FROM changes WHERE v < 100")
        settle(node, "rows")
        node.kill()
        node.start()
        node.wait_until_ready()
        node.call("POST", "/publish", {"topic": "changes", "key": "1", "payload": ""})
        publish(node, "changes", [{"id": 2, "v": 100}, {"id": 3, "v": 4}], key="id")
        settle(node, "rows")
        assert node.get("/tables/rows/rows")["rows"] == [{"id": 0, "v": 0}, {"id": 3, "v": 4}]
        changes = [(one["key"], one["payload"]) for one in messages(node, "rows")][4:]
        assert changes == [("1", None), ("2", None), ("3", json.dumps({"id": 3, "v": 4}))]


def test_change_stream_keeps_its_rows_or_is_marked_stale(node: Node, name: str) -> None:
    source = f"{name}_rows"
    node.call("PUT", f"/topics/{source}", {"compaction": True, "retention": None})
    node.call("POST", "/publish", {"topic": source, "key": "1", "payload": '{"id":1}'})
    run(node, f"CREATE STREAM {name} WITH (partitions = 1) AS SELECT id FROM {source}")
    config = node.get(f"/topics/{name}")["config"]
    assert config["compaction"] and config["retention"] is None
    query = {"sql": f"SELECT id FROM {name}"}
    wait_for("the row", lambda: node.call("POST", "/sql", query)["rows"])
    assert not node.call("POST", "/sql", query).get("stale")

    node.call("PATCH", f"/topics/{name}", {"retention": "1d"})
    assert "remove its retention" in node.get(f"/jobs/{name}")["advice"]
    node.call("DELETE", f"/topics/{name}/messages?partition=0&before=1")
    assert "lost its oldest messages" in node.call("POST", "/sql", query)["stale"]
