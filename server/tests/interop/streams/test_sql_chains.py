"""Jobs behind other jobs and behind splits, large state, stale tables, and replaced jobs."""

import json

import pytest
from nodes import Node, wait_for
from sql_jobs import messages, publish, results, run, settle
from test_api import Client, take

COUNTS = "SELECT window_start, COUNT(*) AS n FROM {} GROUP BY TUMBLE({}, INTERVAL '1' SECOND)"


def append(node, topic, partition, times):
    body = {"messages": [{"payload": json.dumps({"ts": time})} for time in times]}
    node.call("POST", f"/topics/{topic}/partitions/{partition}/append", body)


def wait_for_results(node, topic, count):
    wait_for(f"{count} results", lambda: len(results(node, topic)) >= count)
    return results(node, topic)


def resize(node, topic, action):
    node.call("POST", f"/topics/{topic}/partitions/{action}")
    wait_for("the move", lambda: not node.get(f"/topics/{topic}").get("moves"))


def test_slow_partition_holds_back_windows_behind_two_filters(node, name):
    source = node.create_topic(f"{name}_in", partitions=2)
    append(node, source, 0, range(0, 5001, 100))
    append(node, source, 1, [0, 1000])
    run(node, f"CREATE STREAM {name}_a AS SELECT * FROM {source} WHERE ts >= 0")
    run(node, f"CREATE STREAM {name}_b AS SELECT ts + 1000 AS t FROM {name}_a WHERE ts >= 0")
    select = COUNTS.format(f"{name}_b", "t")
    run(node, f"CREATE STREAM {name} WITH (grace = 0, idle_timeout = '1h') AS {select}")
    assert wait_for_results(node, name, 1) == [{"window_start": 1000, "n": 11}]
    append(node, source, 1, range(2000, 5001, 1000))
    assert [row["n"] for row in wait_for_results(node, name, 5)] == [11] * 5
    assert settle(node, name)["rows_late"] == 0


def test_row_that_a_filter_drops_closes_the_windows_behind_it(node, name):
    source = node.create_topic(f"{name}_in")
    append(node, source, 0, [0, 500])
    run(node, f"CREATE STREAM {name}_a AS SELECT * FROM {source} WHERE ts < 1000")
    run(node, f"CREATE STREAM {name} AS {COUNTS.format(f'{name}_a', 'ts')}")
    settle(node, name)
    append(node, source, 0, [6000])
    assert wait_for_results(node, name, 1) == [{"window_start": 0, "n": 2}]


def test_window_closes_with_the_windows_that_it_reads(node, name):
    source = node.create_topic(f"{name}_in")
    append(node, source, 0, [0, 1500, 1600, 71_000])
    select = COUNTS.format(source, "ts").replace("window_start", "window_start AS t")
    run(node, f"CREATE STREAM {name}_s AS {select}")
    select = f"SELECT SUM(n) AS n FROM {name}_s GROUP BY TUMBLE(t, INTERVAL '1' MINUTE)"
    run(node, f"CREATE STREAM {name} AS {select}")
    assert wait_for_results(node, name, 1) == [{"n": 3}]


def test_join_waits_for_a_paused_table_whose_readers_are_told(node, name):
    users = node.create_topic(f"{name}_u")
    orders = node.create_topic(f"{name}_o")
    table = f"{name}_t"
    run(node, f"CREATE TABLE {table} WITH (key = 'id') AS SELECT * FROM {users}")
    run(node, f"PAUSE JOB {table}")
    publish(node, users, [{"id": n} for n in range(50)])
    publish(node, orders, [{"buyer": n} for n in range(50)])
    select = f"SELECT u.id AS id FROM {orders} o JOIN {table} u ON o.buyer = u.id"
    run(node, f"CREATE STREAM {name} AS {select}")
    assert table in wait_for("the reason", lambda: node.get(f"/jobs/{name}")["waiting_for"])
    assert "is paused" in node.get(f"/tables/{table}/rows")["stale"]
    assert "is paused" in run(node, select)["stale"]
    run(node, f"RESUME JOB {table}")
    assert wait_for_results(node, name, 50) == [{"id": n} for n in range(50)]
    assert "stale" not in node.get(f"/tables/{table}/rows")


def test_failed_job_makes_all_behind_it_stale(node, name):
    source = node.create_topic(f"{name}_in")
    first = f"{name}_a"
    select = f"SELECT k, COUNT(*) AS n FROM {source} GROUP BY k"
    run(node, f"CREATE TABLE {first} WITH (state_limit = '1KiB') AS {select}")
    run(node, f"CREATE STREAM {name}_b AS SELECT * FROM {first}")
    run(node, f"CREATE TABLE {name} AS SELECT COUNT(*) AS n FROM {name}_b")
    notice = f"table '{name}' is stale: the upstream job '{first}' has failed"
    with Client(node).live(f"SELECT * FROM {name} EMIT CHANGES") as lines:
        publish(node, source, [{"k": n} for n in range(200)])
        assert next(line for line in lines if "stale" in line) == {"stale": notice}
    assert node.get(f"/tables/{name}/rows")["stale"] == notice
    assert run(node, f"SELECT * FROM {name}")["stale"] == notice
    assert "has failed" in run(node, f"SELECT * FROM {name}_b")["stale"]
    node.call("POST", f"/jobs/{first}/resume", {"state_limit": "1MiB"})
    wait_for("the recovery", lambda: "stale" not in node.get(f"/tables/{name}/rows"))


@pytest.mark.parametrize("topic_exists", [False, True], ids="ab")
def test_dropped_job_makes_all_behind_it_stale(node, name, topic_exists):
    source = node.create_topic(f"{name}_in")
    first = f"{name}_a"
    if topic_exists:
        node.create_topic(first)
    create = f"CREATE STREAM {first} AS SELECT * FROM {source}"
    run(node, create)
    run(node, f"CREATE TABLE {name} AS SELECT COUNT(*) AS n FROM {first}")
    settle(node, name)
    run(node, f"DROP JOB {first}")
    for topic in (first, name):
        assert "its job was dropped" in run(node, f"SELECT * FROM {topic}")["stale"]
    assert "stale" not in run(node, f"SELECT * FROM {source}")
    run(node, create)
    wait_for("the recovery", lambda: "stale" not in node.get(f"/tables/{name}/rows"))


def test_live_window_waits_for_the_slow_partition_of_a_job(node, name):
    source = node.create_topic(f"{name}_in", partitions=2)
    append(node, source, 0, range(0, 5001, 100))
    append(node, source, 1, [0, 1000])
    run(node, f"CREATE STREAM {name} AS SELECT * FROM {source} WHERE ts >= 0")
    select = f"{COUNTS.format(name, 'ts')} EMIT CHANGES WITH (grace = 0)"
    with Client(node).live(select, **{"from": "earliest"}) as lines:
        assert take(lines, 1) == [{"window_start": 0, "n": 11}]
        append(node, source, 1, range(2000, 5001, 1000))
        assert [row["n"] for row in take(lines, 4)] == [11] * 4


def test_live_join_waits_for_a_paused_table(node, name):
    users = node.create_topic(f"{name}_u")
    orders = node.create_topic(f"{name}_o")
    run(node, f"CREATE TABLE {name} WITH (key = 'id') AS SELECT * FROM {users}")
    run(node, f"PAUSE JOB {name}")
    publish(node, users, [{"id": 7}])
    select = f"SELECT u.id AS id FROM {orders} o LEFT JOIN {name} u ON o.buyer = u.id EMIT CHANGES"
    with Client(node).live(select) as lines:
        assert "is paused" in next(lines)["stale"]
        publish(node, orders, [{"buyer": 7}])
        run(node, f"RESUME JOB {name}")
        assert next(lines) | next(lines) == {"row": {"id": 7}, "stale": None}


@pytest.mark.parametrize(("condition", "failed"), [("", 1), ("WHERE ts < 9999", 0)], ids="ab")
def test_absurd_time_closes_no_window(node, name, condition, failed):
    source = node.create_topic(f"{name}_in")
    append(node, source, 0, [1_800_000_000_000_000, 0, 500, 6000])
    run(node, f"CREATE STREAM {name} AS {COUNTS.format(f'{source} {condition}', 'ts')}")
    assert wait_for_results(node, name, 1) == [{"window_start": 0, "n": 2}]
    assert settle(node, name)["rows_failed"] == failed


def test_keys_stay_in_order_while_input_and_output_are_resized(node, name):
    source = node.create_topic(f"{name}_in", routing="range")
    middle = node.create_topic(f"{name}_m", routing="range")
    run(node, f"CREATE STREAM {middle} WITH (parallelism = 2) AS SELECT * FROM {source}")
    rows = [{"k": n % 20, "n": n} for n in range(900)]
    for first, action in [(0, "0/split"), (300, "1/merge"), (600, "0/split")]:
        publish(node, source, rows[first : first + 300], key="k")
        resize(node, middle, action)
        resize(node, source, action)
    run(node, f"CREATE STREAM {name} WITH (parallelism = 2) AS SELECT * FROM {middle}")
    copied = wait_for_results(node, name, len(rows))
    live = {"sql": f"SELECT * FROM {middle} LIMIT 900 EMIT CHANGES", "from": "earliest"}
    lines = node.request("POST", "/sql", live)[1].splitlines()
    followed = [json.loads(line)["row"] for line in lines if line.startswith('{"row"')]
    for found in (copied, run(node, f"SELECT * FROM {middle}")["rows"], followed):
        assert sorted(found, key=lambda row: row["k"]) == sorted(rows, key=lambda row: row["k"])


def test_state_on_disk_survives_a_restart(tmp_path):
    with Node(tmp_path) as node:
        publish(node, "events", [{"k": n * 7919 % 2300} for n in range(2300)])
        select = f"SELECT k, COUNT(*) AS n, '{'x' * 8000}' AS filler FROM events GROUP BY k"
        run(node, f"CREATE TABLE large AS {select}")
        assert settle(node, "large")["state_limit"] == 4 << 30
        assert any(tmp_path.rglob("tasks.pages"))
        node.kill()
        node.start()
        node.wait_until_ready()
        publish(node, "events", [{"k": n} for n in range(0, 2300, 100)])
        settle(node, "large")
        assert run(node, "SELECT SUM(n) AS n FROM large WHERE k < 500")["rows"] == [{"n": 505}]


def test_replaced_stream_continues_and_keeps_its_open_windows(node, name):
    source = node.create_topic(f"{name}_in")
    append(node, source, 0, [0, 1000, 1100])
    counts = COUNTS.format(source, "ts")
    plain = f"SELECT ts AS n FROM {source}"
    for job, select in [(name, counts), (f"{name}_p", plain)]:
        heading = f"CREATE OR REPLACE STREAM {job} WITH (grace = 0)"
        run(node, f"{heading} AS {select}")
        settle(node, job)
        for _ in range(2):
            run(node, f"{heading} AS {select.replace('AS n', '* 10 AS n')}")
        assert node.get(f"/jobs/{job}")["revision"] == 1
    append(node, source, 0, [2000])
    assert [row["n"] for row in wait_for_results(node, name, 2)] == [1, 20]
    assert [row["n"] for row in wait_for_results(node, f"{name}_p", 4)] == [0, 1000, 1100, 20_000]
    sql = f"CREATE OR REPLACE TABLE {name} WITH (topic = '{name}_t') AS {counts}"
    status, text = node.request("POST", "/sql", {"sql": sql})
    assert status == 409 and "it is a stream" in text


def test_table_keeps_its_totals_after_its_input_is_gone_unless_the_loss_is_accepted(node, name):
    def replace(columns, options=""):
        select = f"SELECT k, {columns} FROM {source} GROUP BY k"
        sql = f"CREATE OR REPLACE TABLE {name} {options} AS {select}"
        return node.request("POST", "/sql", {"sql": sql})

    def wait_for_rows(expected):
        wait_for("the rows", lambda: node.get(f"/tables/{name}/rows")["rows"] == expected)

    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"k": 1, "v": 1000}, {"k": 2, "v": 700}, {"k": 1, "v": 5}])
    replace("SUM(v) AS s")
    settle(node, name)
    node.call("DELETE", f"/topics/{source}/messages?partition=0&before=2")

    assert replace("sum(v)\n  AS s")[0] == 200
    job = node.get(f"/jobs/{name}")
    assert job["revision"] == 0 and "\n" in job["sql"]
    assert replace("SUM(v) * 2 AS twice")[0] == 201
    doubled = [{"k": 1, "twice": 2010}, {"k": 2, "twice": 1400}]
    wait_for_rows(doubled)
    wait_for("the new rows in the topic", lambda: results(node, name)[-2:] == doubled)

    status, text = replace("MAX(v) AS top")
    assert status == 409 and "accept_data_loss" in text
    wait_for_rows(doubled)
    assert replace("MAX(v) AS top", "WITH (accept_data_loss = true)")[0] == 201
    wait_for_rows([{"k": 1, "top": 5}])
    assert replace("MIN(v) AS low")[0] == 201
    wait_for_rows([{"k": 1, "low": 5}])


def test_table_whose_input_has_expired_is_not_rebuilt(node, name):
    source = f"{name}_in"
    node.call("PUT", f"/topics/{source}", {"ttl": "1s"})
    sql = f"CREATE OR REPLACE TABLE {name} AS SELECT SUM(v) AS s FROM {source}"
    run(node, sql)
    publish(node, source, [{"v": 1}])
    wait_for("the message to expire", lambda: not messages(node, source))
    status, text = node.request("POST", "/sql", {"sql": sql.replace("SUM", "MAX")})
    assert status == 409 and "accept_data_loss" in text


def test_stream_is_rebuilt_only_while_it_has_the_input_of_its_open_windows(node, name):
    def replace(aggregate):
        select = COUNTS.format(source, "ts").replace("COUNT(*)", aggregate)
        sql = f"CREATE OR REPLACE STREAM {name} WITH (grace = 0) AS {select}"
        return node.request("POST", "/sql", {"sql": sql})[0]

    source = node.create_topic(f"{name}_in")
    append(node, source, 0, [0, 1000, 1100])
    replace("COUNT(*)")
    settle(node, name)
    node.call("DELETE", f"/topics/{source}/messages?partition=0&before=2")
    assert replace("MAX(ts)") == 409
    append(node, source, 0, [2000])
    assert [row["n"] for row in wait_for_results(node, name, 2)] == [1, 2]


def test_replaced_table_keeps_its_start_and_a_stream_over_it_is_not_replaced(node, name):
    source = node.create_topic(f"{name}_in")
    heading = f"CREATE OR REPLACE TABLE {name} WITH (start = 'latest')"
    for value, column in [(100, "a"), (1, "b")]:
        publish(node, source, [{"v": value}])
        run(node, f"{heading} AS SELECT SUM(v) AS {column} FROM {source}")
    wait_for("the total", lambda: run(node, f"SELECT * FROM {name}")["rows"] == [{"b": 1}])
    sql = f"CREATE OR REPLACE STREAM {name}_s AS SELECT b FROM {name}"
    run(node, sql)
    assert node.request("POST", "/sql", {"sql": f"{sql} WHERE b > 1"})[0] == 409


@pytest.mark.parametrize(("tasks", "is_dropped"), [(1, False), (3, False), (1, True)])
def test_replaced_table_leaves_no_old_key(node, name, tasks, is_dropped):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"id": n} for n in range(1200)])
    heading = f"CREATE OR REPLACE TABLE {name} WITH (parallelism = {tasks})"
    for keys in (600, 3):
        if is_dropped:
            run(node, f"DROP TABLE IF EXISTS {name}")
        run(node, f"{heading} AS SELECT id % {keys} AS k, COUNT(*) AS n FROM {source} GROUP BY 1")
        settle(node, name)

    def current():
        newest = {one["key"]: one["payload"] for one in messages(node, name)}
        return [json.loads(newest[key]) for key in sorted(newest) if newest[key]]

    expected = [{"k": k, "n": 400} for k in range(3)]
    wait_for("the old keys to go", lambda: current() == expected)
    assert node.get(f"/tables/{name}/rows")["rows"] == expected
