"""The HTTP interface of SQL: bad input, permissions, tables, custom functions and live queries."""

import base64
import contextlib
import http.client
import json
import re
from pathlib import Path
from urllib.parse import urlencode

import pytest
from nodes import ADMIN_TOKEN, AUTHENTICATION, Node, running_cluster, wait_for

EXAMPLES = Path(__file__).parents[4] / "docs/guide/functions"
# A binary module that exports f() -> i64, which returns 42.
BINARY = bytes.fromhex(
    "0061736d010000000105016000017e03020100070501016600000a06010400422a0b"
)
# head(text, int) returns that many bytes from the start of the text.
HEAD = """(module (memory (export "memory") 1)
    (func (export "alloc") (param i32) (result i32) (i32.const 8))
    (func (export "f") (param i32 i32 i64) (result i64)
        (i64.or (i64.shl (i64.extend_i32_u (local.get 0)) (i64.const 32)) (local.get 2))))"""
MEMORY = '(memory (export "memory") 1)'


class Client:
    """Sends requests to a node, with a token if it has one."""

    def __init__(self, node, token=None):
        self.node = node
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}

    @contextlib.contextmanager
    def open(self, method, path, body=None):
        connection = http.client.HTTPConnection(
            "127.0.0.1", self.node.http_port, timeout=60
        )
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), self.headers)
            with connection.getresponse() as response:
                yield response

    def call(self, method, path, body=None, status=200):
        with self.open(method, path, body) as response:
            text = response.read()
        assert response.status == status, f"{method} {path} {body}: {text}"
        return json.loads(text) if text else None

    def sql(self, statement, status=200):
        return self.call("POST", "/sql", {"sql": statement}, status)

    def rows(self, statement):
        return self.sql(statement)["rows"]

    def create(self, statement):
        return self.sql(statement, 201)["job"]

    def topic(self, name, rows=(), **settings):
        self.call("PUT", f"/topics/{name}", {"partitions": 1, **settings})
        self.publish(name, rows)

    def publish(self, topic, rows, key=None):
        batch = [{"topic": topic, "payload": row} for row in rows]
        for message in batch if key else []:
            message["key"] = str(message["payload"][key])
        if batch:
            self.call("POST", "/publish/batch", batch)

    def lookup(self, table, status=200, **query):
        return self.call(
            "GET", f"/tables/{table}/rows?{urlencode(query)}", status=status
        )

    def job_with(self, name, **fields):
        def matching():
            job = self.call("GET", f"/jobs/{name}")
            return fields.items() <= job.items() and job

        return wait_for(f"job {name} to have {fields}", matching)

    def function(self, name, wat, parameters=("int",), returns="int", status=200):
        body = {"wat": wat, "parameters": parameters, "returns": returns, "export": "f"}
        return self.call("PUT", f"/functions/{name}", body, status)

    def metric(self, name):
        with self.open("GET", "/metrics") as response:
            text = response.read().decode()
        return float(re.search(rf"^{re.escape(name)} (\S+)$", text, re.MULTILINE)[1])

    @contextlib.contextmanager
    def live(self, statement, **options):
        """Yields the lines of a live query that has started, without keep-alives."""
        with self.open("POST", "/sql", {"sql": statement, **options}) as response:
            assert response.status == 200, response.read()
            assert response.getheader("Content-Type") == "application/x-ndjson"
            lines = (json.loads(line) for line in response if line.strip())
            assert next(lines) == {"kind": "started"}
            yield lines


def module(body, declarations=""):
    return f'(module {declarations} (func $f (export "f") (param i64) (result i64) {body}))'


def take(lines, count):
    return [next(lines)["row"] for _ in range(count)]


@pytest.fixture
def api(node):
    return Client(node)


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("secured"), AUTHENTICATION) as secured:
        yield Client(secured, ADMIN_TOKEN)


def client_with(admin, name, /, **topics_by_action):
    grants = [
        {"actions": [key], "topics": topics} for key, topics in topics_by_action.items()
    ]
    admin.call("POST", "/auth/roles", {"name": name, "grants": grants}, 201)
    token = admin.call("POST", "/auth/tokens", {"name": name, "roles": [name]}, 201)
    return Client(admin.node, token["token"])


def test_bad_sql_is_located(api, name):
    api.topic(name)
    problem = api.sql(f"SELECT a,\n  lowr(b) FROM {name}", 422)
    assert (problem["line"], problem["column"]) == (2, 3)
    assert "lower" in problem["hint"].lower()
    deep = "(" * 5000 + "1" + ")" * 5000
    for statement in [
        "",
        "\0",
        "DELETE FROM t",
        f"SELECT {deep} FROM {name}",
        " " * 100_000,
    ]:
        assert api.sql(statement, 422)["hint"]


def test_job_lifecycle(api, name):
    api.topic(f"{name}_in", [{"n": 1}, {"n": 2}, "no object"])
    statement = f"CREATE STREAM {name} AS SELECT n FROM {name}_in"
    job = api.create(statement)
    assert (job["kind"], job["sql"], job["sources"]) == (
        "stream",
        statement,
        [f"{name}_in"],
    )
    api.job_with(
        name, status="running", lag=0, rows_in=3, rows_out=2, rows_failed=1, error=None
    )
    assert (
        api.metric(f'sprawl_sql_job_output_rows_total{{name="{name}",task="0"}}') == 2
    )
    assert name in [row["name"] for row in api.rows("SHOW STREAMS")]
    assert name not in [row["name"] for row in api.rows("SHOW TABLES")]
    api.sql(statement, 409)
    again = api.sql(
        f"CREATE STREAM IF NOT EXISTS {name} AS SELECT 1 AS x FROM {name}_in"
    )
    assert again["job"]["sql"] == statement

    assert api.sql(f"PAUSE JOB {name}")["job"]["status"] == "paused"
    api.publish(f"{name}_in", [{"n": 3}])
    api.job_with(name, status="paused", lag=1, rows_out=2)
    assert api.call("POST", f"/jobs/{name}/resume")["status"] == "running"
    wait_for("all results", lambda: len(api.rows(f"SELECT n FROM {name}")) == 3)

    api.sql(f"DROP TABLE {name}", 409)
    api.call("DELETE", f"/jobs/{name}", status=204)
    api.call("GET", f"/jobs/{name}", status=404)
    api.sql(f"DROP JOB {name}", 404)
    assert api.sql(f"DROP JOB IF EXISTS {name}") == {"kind": "dropped", "name": name}
    assert api.rows(f"SELECT n FROM {name}") == [{"n": 1}, {"n": 2}, {"n": 3}]


def test_job_can_start_at_the_end(api, name):
    api.topic(f"{name}_in", [{"n": 1}])
    api.create(
        f"CREATE STREAM {name} WITH (start = 'latest') AS SELECT n FROM {name}_in"
    )
    api.publish(f"{name}_in", [{"n": 2}])
    assert wait_for("a result", lambda: api.rows(f"SELECT n FROM {name}")) == [{"n": 2}]


def test_conflicting_jobs_are_refused_and_create_nothing(api):
    api.topic("c0")
    api.topic("c_wide", partitions=65)
    api.topic("c_strict", schema={"subject": "c_strict-value"})
    api.create("CREATE STREAM c1 AS SELECT * FROM c0")
    api.create("CREATE STREAM c2 AS SELECT * FROM c1")
    before = api.node.topics()
    for kind, options, source, status, reason in [
        ("STREAM", "topic = 'c0'", "c2", 409, "cycle"),
        ("STREAM", "errors_topic = 'c0'", '"c2.errors"', 409, "cycle"),
        ("STREAM", "topic = 'c2'", "c0", 409, "another job"),
        ("STREAM", "errors_topic = 'c2'", "c0", 409, "another job"),
        ("STREAM", "topic = 'c_strict'", "c0", 409, "requires a schema"),
        ("STREAM", "topic = '_audit'", "c0", 422, "_audit"),
        ("STREAM", "parallelism = 1", "c_wide", 422, "parallelism to 2"),
        ("TABLE", "parallelism = 2", "c_wide", 422, "65 partitions"),
        ("TABLE", "topic = 'c_wide'", "c0", 422, "compacted"),
    ]:
        problem = api.sql(
            f"CREATE {kind} c3 WITH ({options}) AS SELECT * FROM {source}", status
        )
        assert reason in problem["detail"], options
    api.sql('SELECT * FROM "_sys.jobs.c1"', 422)
    assert "65" in api.sql("SELECT * FROM c_wide EMIT CHANGES", 422)["detail"]
    assert set(api.node.topics()) - set(before) <= {"_events"}
    api.call("DELETE", "/topics/c_wide")


def test_job_reports_its_state_limit_and_a_missing_output(api, name):
    api.topic(f"{name}_in", [{"k": number} for number in range(200)])
    select = f"SELECT k, COUNT(*) AS n FROM {name}_in GROUP BY k"
    api.create(f"CREATE TABLE {name} WITH (state_limit = '1KiB') AS {select}")
    api.job_with(name, lag=0)
    api.publish(f"{name}_in", [{"k": 200}])
    assert "limit" in api.job_with(name, status="failed")["error"]
    assert api.metric(f'sprawl_sql_job_failed{{name="{name}",task="0"}}') == 1
    api.call("POST", f"/jobs/{name}/resume", {"state_limit": "5GiB"}, 422)
    assert (
        api.call("POST", f"/jobs/{name}/resume", {"state_limit": "1MiB"})["status"]
        == "running"
    )
    api.job_with(name, status="running", rows_in=201, state_limit=1 << 20)
    api.call("DELETE", f"/topics/{name}.errors")
    assert f"{name}.errors" in api.call("GET", f"/jobs/{name}")["error"]


def test_table_rows_are_merged_from_all_tasks(api, name):
    api.topic(f"{name}_in", [{"k": number} for number in range(2500)], partitions=2)
    select = f"SELECT k, COUNT(*) AS n FROM {name}_in GROUP BY k"
    api.create(f"CREATE TABLE {name} WITH (parallelism = 2) AS {select}")
    api.job_with(name, status="running", lag=0)

    def keys(**query):
        result = api.lookup(name, **query)
        return [row["k"] for row in result["rows"]], result["truncated"]

    assert keys() == (list(range(2500)), False)
    assert keys(key=7) == ([7], False)
    assert (
        keys(key='"7"')
        == keys(key="[7]")
        == keys(**{"from": 9, "to": 8})
        == ([], False)
    )
    assert keys(**{"from": 8, "to": 11, "limit": 4}) == ([8, 9, 10, 11], False)
    assert keys(**{"from": 8, "limit": 3}) == ([8, 9, 10], True)
    assert sum(one["offset"] for one in api.lookup(name, key=1)["positions"]) == 2500
    assert api.rows(f"SELECT SUM(n) AS n FROM {name} WHERE k >= 100") == [{"n": 2400}]
    assert api.rows(f"SELECT k FROM {name} ORDER BY k DESC LIMIT 1") == [{"k": 2499}]
    api.lookup(name, 422, key="x" * 5000)
    api.lookup(f"{name}_in", 404)


def test_table_with_message_keys_is_looked_up_by_text(api, name):
    api.topic(f"{name}_in")
    api.publish(f"{name}_in", [{"id": 7, "v": "old"}, {"id": 7, "v": "new"}], key="id")
    api.create(f"CREATE TABLE {name} AS SELECT v FROM {name}_in")
    api.job_with(name, rows_in=2)
    assert (
        api.lookup(name, key=7)["rows"]
        == api.lookup(name, key='"7"')["rows"]
        == [{"v": "new"}]
    )


def test_query_reports_truncation_and_skipped_rows(api, name):
    api.topic(name, ["no object"], partitions=2)
    for start in range(0, 10_500, 3500):
        api.publish(name, [{"n": number} for number in range(start, start + 3500)])
    result = api.sql(f"SELECT n FROM {name} ORDER BY n")
    assert (result["rows"], result["truncated"]) == (
        [{"n": n} for n in range(10_000)],
        True,
    )
    assert result["skipped"] == 1 and "JSON" in result["skipped_reason"]
    assert sum(position["offset"] for position in result["positions"]) == 10_501
    limited = api.sql(f"SELECT n FROM {name} LIMIT 5")
    assert (len(limited["rows"]), limited["truncated"]) == (5, False)


def test_example_function_checks_card_numbers(api, name):
    wat = (EXAMPLES / "luhn.wat").read_text()
    api.call(
        "PUT",
        "/functions/luhn",
        {"wat": wat, "parameters": ["text"], "returns": "bool"},
    )
    cards = ["4539 1488 0343 6467", "4539-1488-0343-6468", "059", "0", "5x9", None]
    api.topic(name, [{"card": card} for card in cards] + [{"card": 59}])
    result = api.sql(f"SELECT luhn(card) AS ok FROM {name}")
    assert [row["ok"] for row in result["rows"]] == [
        True,
        False,
        True,
        False,
        False,
        None,
    ]
    assert "argument 1 is an integer, not text" in result["skipped_reason"]


def test_function_passes_every_type_and_keeps_no_state(api, name):
    api.topic(name, [{"n": 1, "t": "größe"}] * 2)
    count = "(global.set $n (i64.add (global.get $n) (local.get 0))) (global.get $n)"
    api.function("counter", module(count, "(global $n (mut i64) (i64.const 0))"))
    half = """(module (func (export "f") (param f64 i32) (result f64)
        (select (f64.div (local.get 0) (f64.const 2)) (f64.const nan) (local.get 1))))"""
    api.function("half", half, ["float", "bool"], "float")
    api.function("head", HEAD, ["text", "int"], "text")
    binary = {"wasm_base64": base64.b64encode(BINARY).decode(), "export": "f"}
    api.call("PUT", "/functions/answer", {**binary, "parameters": [], "returns": "int"})
    columns = (
        "counter(n) a, half(n, TRUE) b, half(n, FALSE) c, head(t, 4) d, answer() e"
    )
    expected = {"a": 1, "b": 0.5, "c": None, "d": "grö", "e": 42}
    assert api.rows(f"SELECT {columns} FROM {name}") == [expected] * 2
    for length, reason in [
        (3, "not UTF-8"),
        (70_000, "outside the memory"),
        (-1, "longer than"),
    ]:
        assert (
            reason in api.sql(f"SELECT head(t, {length}) FROM {name}")["skipped_reason"]
        )


@pytest.mark.parametrize(
    ("wat", "reason"),
    [
        (module("(loop (br 0)) (i64.const 0)"), "fuel"),
        (module("(drop (memory.grow (i32.const 64))) (i64.const 0)", MEMORY), "4 MiB"),
        (module("(call $f (local.get 0))"), "stack"),
        (module("(i64.load (i32.const 70000))", MEMORY), "out of bounds"),
        (module("unreachable"), "unreachable"),
    ],
    ids=["loop", "growth", "recursion", "address", "trap"],
)
def test_function_that_exceeds_a_limit_fails_only_its_row(api, name, wat, reason):
    api.function(name, wat)
    api.topic(f"{name}_in", [{"n": 1}, {"n": None}])
    select = f"SELECT {name}(n) AS n FROM {name}_in"
    result = api.sql(select)
    assert (result["rows"], result["skipped"]) == ([{"n": None}], 1)
    assert reason in result["skipped_reason"]
    api.create(f"CREATE STREAM {name} AS {select}")
    api.job_with(name, status="running", rows_out=1, rows_failed=1)


def test_invalid_modules_are_refused(api):
    zero = "(i64.const 0)"
    endless = "(func $start (loop (br 0))) (start $start)"
    for wat, reason in [
        (
            module(zero, '(import "wasi_snapshot_preview1" "fd_write" (func))'),
            "no imports",
        ),
        (module(zero, '(memory (export "memory") 65)'), "cannot start"),
        (module(zero, "(memory 1)"), "exported"),
        (module(zero, "(table 100000 funcref)"), "cannot start"),
        (module(zero, endless), "fuel"),
        (module("(i32.const 0)"), "invalid"),
        (module(zero) + " " * (512 << 10), "the limit is"),
        ("(module " + "(" * 100_000, "invalid"),
        ("(module)", "must export"),
    ]:
        assert reason in api.function("refused", wat, status=422)["detail"], wat[:80]
    assert (
        "(f64) -> (i64)"
        in api.function("refused", module(zero), ["float"], status=422)["detail"]
    )
    assert "built-in" in api.function("lower", module(zero), status=422)["detail"]
    api.call("GET", "/functions/refused", status=404)


def test_function_can_change_only_while_no_job_uses_it(api, name):
    api.topic(f"{name}_in", [{"n": 1}])
    select = f"SELECT {name}(n) AS n FROM {name}_in"
    # The padding spreads the module over several settings.
    api.function(name, " " * 200_000 + module("(i64.const 1)"))
    assert api.rows(select) == [{"n": 1}]
    registered = api.function(name, module("(i64.const 2)"))
    assert api.rows(select) == [{"n": 2}]
    api.create(f"CREATE STREAM {name} AS {select}")
    assert api.function(name, module("(i64.const 2)")) == registered
    api.function(name, module("(i64.const 3)"), status=409)
    api.call("DELETE", f"/functions/{name}", status=409)
    assert registered in api.rows("SHOW FUNCTIONS")
    api.sql(f"DROP JOB {name}")
    api.call("DELETE", f"/functions/{name}", status=204)
    api.sql(select, 422)


def test_live_query_follows_new_messages_and_partitions(api, name):
    api.topic(name, [{"n": 0}])
    with api.live(f"SELECT n FROM {name} WHERE n <> 2 EMIT CHANGES") as lines:
        api.publish(name, [{"n": 1}, {"n": 2}, {"n": 3}])
        assert take(lines, 2) == [{"n": 1}, {"n": 3}]
        api.publish(name, ["no object"])
        assert next(lines)["skipped"] == 1
        api.call("PATCH", f"/topics/{name}", {"partitions": 3})
        api.publish(name, [{"n": number} for number in range(10, 40)], key="n")
        assert sorted(row["n"] for row in take(lines, 30)) == list(range(10, 40))
        api.call("DELETE", f"/topics/{name}")
        assert [line["status"] for line in lines] == [404]


def test_live_query_joins_closes_windows_and_ends_at_its_limit(api, name):
    api.topic(f"{name}_names", compaction=True)
    api.publish(f"{name}_names", [{"id": 1, "who": "ann"}], key="id")
    api.topic(name, [{"id": 1, "ts": time} for time in (0, 500, 1000, 2000)])
    window = "TUMBLE(ts, INTERVAL '1' SECOND)"
    counts = f"SELECT COUNT(*) AS n FROM {name} GROUP BY {window} LIMIT 2 EMIT CHANGES"
    with api.live(f"{counts} WITH (grace = 0)", **{"from": "earliest"}) as lines:
        assert list(lines) == [{"row": {"n": 2}}, {"row": {"n": 1}}]
    join = f"SELECT r.who, l.ts FROM {name} l JOIN {name}_names r ON l.id = r.id"
    assert len(api.rows(join)) == 4
    with api.live(f"{join} EMIT CHANGES") as lines:
        api.publish(name, [{"id": 1, "ts": 9}])
        assert take(lines, 1) == [{"who": "ann", "ts": 9}]


def test_live_queries_are_limited_and_end_with_their_clients(admin, name):
    admin.topic(name)
    statement = f"SELECT * FROM {name} EMIT CHANGES"
    with contextlib.ExitStack() as stack:
        for _ in range(32):
            stack.enter_context(admin.live(statement))
        assert admin.metric("sprawl_sql_live_queries") == 32
        assert "too many live queries" in admin.sql(statement, 503)["detail"]
    wait_for("the queries to end", lambda: admin.metric("sprawl_sql_live_queries") == 0)


def test_statements_need_permissions(admin):
    admin.topic("private", [{"n": 1}])
    admin.topic("team.in", [{"n": 1}])
    admin.create(
        "CREATE TABLE hidden AS SELECT n, COUNT(*) AS c FROM private GROUP BY n"
    )
    reader = client_with(admin, "reader", consume=["team.>"])
    manager = client_with(admin, "manager", consume=["team.>"], manage=["team.>"])
    owner = client_with(admin, "owner", admin=["team.>"])
    create = 'CREATE STREAM "team.out" AS SELECT n FROM "team.in"'
    assert reader.rows('SELECT n FROM "team.in"') == [{"n": 1}]
    for client in (reader, manager):
        client.sql(create, 403)
    for statement in [
        "SELECT * FROM private",
        "SELECT * FROM privat",
        "SELECT * FROM hidden",
        "EXPLAIN SELECT * FROM private",
        "SELECT * FROM private EMIT CHANGES",
        'SELECT l.n FROM "team.in" l JOIN hidden r ON l.n = r.n',
        'CREATE STREAM "team.out" AS SELECT n FROM private',
        'CREATE STREAM "team.out" WITH (errors_topic = \'private\') AS SELECT n FROM "team.in"',
        "DESCRIBE hidden",
        "DESCRIBE missing",
        "PAUSE JOB hidden",
        "DROP JOB IF EXISTS hidden",
        "SHOW FUNCTIONS",
    ]:
        owner.sql(statement, 403)
    owner.lookup("hidden", 403)
    owner.function("f", module("(i64.const 0)"), status=403)
    owner.create(create)
    assert [job["name"] for job in reader.rows("SHOW JOBS")] == ["team.out"]
    for client in (reader, manager):
        client.call("POST", "/jobs/team.out/pause", status=403)
        client.call("DELETE", "/jobs/team.out", status=403)
    owner.call("POST", "/jobs/team.out/pause")
    owner.sql('DROP STREAM "team.out"')

    def recorded():
        events = admin.call("GET", "/audit?principal=token:owner&outcome=success")[
            "events"
        ]
        return [(event["action"], event["resource"]) for event in reversed(events)]

    wait_for("three audit events", lambda: len(recorded()) >= 3)
    path = "/jobs/team.out"
    assert recorded() == [
        ("job.create", path),
        ("job.pause", f"{path}/pause"),
        ("job.delete", path),
    ]


def test_live_query_ends_when_its_permission_is_removed(admin, name):
    admin.topic(name)
    client = client_with(admin, "revoked", consume=[name])
    with client.live(f"SELECT n FROM {name} EMIT CHANGES") as lines:
        admin.publish(name, [{"n": 1}])
        assert take(lines, 1) == [{"n": 1}]
        admin.call("PUT", "/auth/roles/revoked", {"grants": []})
        admin.publish(name, [{"n": 2}])
        assert [line.get("status") for line in lines] == [403]


def test_reads_use_the_consume_quota(admin, name):
    admin.topic(name, [{"k": 1, "text": "x" * 1000}])
    admin.create(f"CREATE TABLE {name}_t WITH (key = 'k') AS SELECT * FROM {name}")
    admin.job_with(f"{name}_t", rows_in=1)
    admin.publish(name, [{"k": 1, "text": "y" * 1000}])
    for quota, topic in [("history", name), ("table", f"{name}_t")]:
        body = {"name": quota, "topics": [topic], "consume_bytes_per_second": 1}
        admin.call("POST", "/quotas", body, 201)
    assert len(admin.rows(f"SELECT k FROM {name}")) == 2
    admin.sql(f"SELECT k FROM {name}", 429)
    assert len(admin.lookup(f"{name}_t")["rows"]) == 1
    admin.lookup(f"{name}_t", 429)
    admin.sql(f"SELECT k FROM {name}_t", 429)


def test_live_query_ends_at_shutdown(tmp_path):
    with Node(tmp_path) as node:
        api = Client(node)
        api.topic("t")
        with api.live("SELECT * FROM t EMIT CHANGES") as lines:
            node.process.terminate()
            assert list(lines) == [
                {"error": "the node is shutting down", "status": 503}
            ]
        assert node.process.wait(60) == 0


@pytest.mark.long
def test_live_query_sends_keep_alives_and_waits_for_a_slow_client(api, name):
    api.topic(name)
    with api.open(
        "POST", "/sql", {"sql": f"SELECT * FROM {name} EMIT CHANGES"}
    ) as response:
        assert [response.readline() for _ in range(2)] == [
            b'{"kind":"started"}\n',
            b"\n",
        ]
        # More than the limit on a query's state, which unread rows would count towards.
        for number in range(160):
            api.publish(name, [{"n": number, "text": "x" * 500_000}])
        rows = (json.loads(line)["row"]["n"] for line in response if line.strip())
        assert [next(rows) for _ in range(160)] == list(range(160))


@pytest.mark.long
def test_job_without_a_quorum_is_unavailable(tmp_path):
    with running_cluster(
        [Node(tmp_path, name=f"node-{number}") for number in range(3)]
    ) as nodes:
        first, second, third = map(Client, nodes)
        first.topic("t", [{"k": 1}], partitions=3)
        second.function("one", module("(i64.const 1)"))
        select = "SELECT k, SUM(one(k)) FROM t GROUP BY k"
        third.create(f"CREATE TABLE c WITH (parallelism = 3) AS {select}")
        first.job_with("c", status="running", lag=0)
        assert second.lookup("c")["rows"] == [{"k": 1, "sum": 1}]
        nodes[1].kill()
        nodes[2].kill()
        assert "task" in first.job_with("c", status="unavailable")["error"]
