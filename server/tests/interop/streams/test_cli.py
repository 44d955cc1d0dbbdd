"""sprawlctl's commands for SQL, jobs, functions, connectors and schemas, and its SQL shell."""

import http.server
import json
import os
import pty
import re
import select
import signal
import subprocess
import threading
import uuid
from pathlib import Path

import pytest
from nodes import BINARIES, Node, wait_for

LUHN = Path(__file__).parents[4] / "docs/guide/functions/luhn.wat"
ENVIRONMENT = {k: v for k, v in os.environ.items() if not k.startswith("SPRAWL_")}
# The sequences with which the line editor draws its prompt.
PROMPT_CODES = re.compile(r"\x1b\[(\?20\d\d[hl]|\d*[CK])|\r(?=\x1b|$)")
SIGNING_KEY = "the-signing-key-of-the-command-line-tests"


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()


class Cli:
    """Runs sprawlctl against one node."""

    def __init__(self, node):
        self.node = node
        self.command = [BINARIES.resolve() / "sprawlctl", "-n", f"127.0.0.1:{node.http_port}"]

    def run(self, *arguments, stdin=b"", code=0):
        """Returns standard output and standard error."""
        stdin = stdin.encode() if isinstance(stdin, str) else stdin
        command = [*self.command, *arguments]
        done = subprocess.run(
            command, input=stdin, capture_output=True, env=ENVIRONMENT, timeout=60, check=False
        )
        assert done.returncode == code, done
        return done.stdout.decode(errors="replace"), done.stderr.decode()

    def text(self, *arguments, **options):
        return self.run(*arguments, **options)[0]

    def error(self, *arguments, **options):
        return self.run(*arguments, code=1, **options)[1]

    def json(self, *arguments, **options):
        lines = self.text("--output", "json", *arguments, **options).splitlines()
        return [json.loads(line) for line in lines]

    def publish(self, topic, *rows):
        self.run("publish", "-t", topic, "--lines", stdin="\n".join(map(json.dumps, rows)))


class Terminal:
    """A process on a pseudo-terminal."""

    def __init__(self, command, home):
        variables = ENVIRONMENT | {"HOME": str(home), "TERM": "xterm"}
        self.master, slave = pty.openpty()
        # As the leader of the terminal's session, the process gets SIGINT for Ctrl-C.
        self.process = subprocess.Popen(
            ["setsid", "--ctty", *command], stdin=slave, stdout=slave, stderr=slave, env=variables
        )
        os.close(slave)
        self.unread = b""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        os.close(self.master)

    def type(self, text):
        os.write(self.master, text.encode())

    def expect(self, text):
        """Waits for `text`, and returns the output before it."""
        while text.encode() not in self.unread:
            assert select.select([self.master], [], [], 30)[0], f"no {text!r} in {self.unread!r}"
            self.unread += os.read(self.master, 65536)
        before, _, self.unread = self.unread.partition(text.encode())
        return PROMPT_CODES.sub("", before.decode()).replace("\r\n", "\n")


@pytest.fixture(scope="module")
def webhook():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.bodies = []
        server.destination = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def cli(tmp_path_factory, webhook):
    secrets = tmp_path_factory.mktemp("secrets")
    (secrets / "hook-key").write_text(SIGNING_KEY)
    flags = ["--connector-allow", webhook.destination, "--connector-secrets-dir", secrets]
    with Node(tmp_path_factory.mktemp("cli"), flags) as node:
        yield Cli(node)


@pytest.fixture
def orders(cli):
    topic = f"orders_{uuid.uuid4().hex[:8]}"
    cli.publish(topic, {"id": 1, "name": "a;b"}, {"id": 2**53 + 1, "name": None})
    return topic


@pytest.fixture
def shell(cli, tmp_path):
    with Terminal([*cli.command, "sql"], tmp_path) as terminal:
        terminal.expect("sql> ")
        yield terminal


def test_rows_keep_their_column_order_and_digits(cli, orders):
    query = f"SELECT name, id FROM {orders} ORDER BY id"
    assert cli.text("sql", query) == "name  id\na;b   1\nNULL  9007199254740993\n(2 rows)\n"
    lines = cli.text("sql", query, "--output", "json").splitlines()
    assert lines == ['{"name":"a;b","id":1}', '{"name":null,"id":9007199254740993}']
    assert cli.text("sql", f"SELECT id FROM {orders} WHERE id < 0") == "(0 rows)\n"


def test_skipped_rows_are_reported(cli, orders):
    cli.run("publish", "-t", orders, "-p", "not JSON")
    printed, notice = cli.run("sql", f"SELECT id FROM {orders}; SHOW JOBS", code=1)
    assert printed.endswith("(2 rows)\n")
    assert "rows skipped because of an error: 1" in notice


def test_script_is_split_outside_quotes_and_comments(cli, orders, tmp_path):
    script = (
        f"\ufeff-- it's; a comment\r\nSELECT id /* ; */\r\nFROM {orders} WHERE name = 'a;b';;"
        f'SELECT COUNT(*) AS "n;" FROM {orders} -- no semicolon'
    )
    (tmp_path / "script.sql").write_text(script)
    expected = [{"id": 1}, {"n;": 2}]
    assert cli.json("sql", stdin=script) == expected
    assert cli.json("sql", "--file", tmp_path / "script.sql") == expected
    (tmp_path / "script.sql").write_text(script, encoding="utf-16-le")
    assert cli.json("sql", "--file", tmp_path / "script.sql") == expected


def test_script_stops_at_an_error_and_points_at_it(cli, orders):
    count = f"SELECT COUNT(*) AS n FROM {orders};\n"
    script = f"{count}\nSELECT id,\n  'é' AS e, uper(name) FROM {orders};\n{count}"
    printed, error = cli.run("sql", stdin=script, code=1)
    assert printed == "n\n2\n(1 row)\n"
    _, line, caret, hint = error.splitlines()
    assert line.startswith("line 4: ")
    assert caret.index("^") == line.index("uper")
    assert hint.startswith("hint: ") and "upper" in hint.lower()


def test_bad_input_is_explained(cli, tmp_path):
    assert "--encoding" in cli.error("sql", stdin="SHOW JOBS /* café */;".encode("cp1252"))
    assert "longer than 1 MiB" in cli.error("sql", stdin="SELECT '" + ("x" * 999 + "\n") * 1100)
    assert "inside a comment" in cli.error("sql", "/* SHOW JOBS;")
    assert "is empty" in cli.error("sql", " ")
    assert "cannot read" in cli.error("sql", "--file", tmp_path / "missing.sql")
    assert "cannot read" in cli.error("sql", "--file", tmp_path)


def test_live_query_ends_after_max_rows_or_an_interrupt(cli, orders):
    query = ["sql", f"SELECT id FROM {orders} EMIT CHANGES", "--from", "earliest"]
    assert cli.text(*query, "--max", "1") == "id\n1\n"
    with subprocess.Popen([*cli.command, *query], stdout=subprocess.PIPE, env=ENVIRONMENT) as live:
        try:
            assert live.stdout.readline() == b"id\n"
        finally:
            live.send_signal(signal.SIGINT)
        assert live.wait(30) == 0


def test_shell_returns_to_the_prompt_after_errors_and_interrupts(cli, orders, shell):
    shell.type("SELECT nonsense nonsense nonsense;\n")
    assert "hint: " in shell.expect("sql> ")
    shell.type("SELECT 'unfinished;\n")
    shell.expect("  -> ")
    shell.type("\x03")
    shell.expect("sql> ")

    shell.type(f"SELECT name FROM {orders}\n")
    shell.expect("  -> ")
    shell.type("EMIT CHANGES;\nexit\n")  # Ctrl-C also discards the lines that wait.
    shell.expect("Ctrl-C stops the query")
    cli.publish(orders, {"name": "fresh"})
    assert "a;b" not in shell.expect("fresh")
    cli.run("publish", "-t", orders, "-p", "not JSON")
    shell.expect("rows skipped because of an error: 1")
    shell.type("\x03")
    shell.expect("sql> ")

    shell.type(f"SELECT COUNT(*) AS n FROM {orders};\n")
    assert "n\n4\n(1 row)\n" in shell.expect("sql> ")
    shell.type("\x04")
    assert shell.process.wait(30) == 0


def test_shell_edits_a_statement_from_the_history_of_an_earlier_shell(cli, orders, shell, tmp_path):
    shell.type(f"SELECT id FROM {orders}\nLIMIT 1;\n")
    shell.expect("(1 row)")
    assert (tmp_path / ".sprawl_sql_history").stat().st_mode & 0o077 == 0
    with Terminal([*cli.command, "sql"], tmp_path) as later:
        later.expect("sql> ")
        up = "\x1b[A"
        left = "\x1b[D"
        backspace = "\x7f"
        later.type(f"{up}{left}{backspace}2\n")
        assert str(2**53 + 1) in later.expect("(2 rows)")


@pytest.mark.parametrize("end", ["\r", "\r\n"])
def test_line_ends_do_not_change_what_a_file_means(cli, orders, tmp_path, end):
    cli.run("publish", "-t", orders, "--lines", stdin=f'{{"id":2}}{end}{{"id":3}}{end}')
    script = f"-- small ones{end}SELECT COUNT(*) AS n FROM {orders} -- only{end}WHERE id < 9;{end}"
    assert cli.json("sql", stdin=script) == [{"n": 3}]
    assert cli.node.call("POST", "/sql", {"sql": script})["rows"] == [{"n": 3}]

    clean = '// An order.\nsyntax = "proto3";\nmessage Order { int64 id = 1; }\n'
    (tmp_path / "ORDER.PROTO").write_text(clean, newline=end)
    [registered] = cli.json("schemas", "register", orders, tmp_path / "ORDER.PROTO")
    for text in (clean, clean.replace("\n", end)):
        body = {"schemaType": "PROTOBUF", "schema": text}
        assert cli.node.call("POST", f"/registry/subjects/{orders}/versions", body) == registered
    cli.run("schemas", "delete", orders, "--permanent")


def test_rows_of_a_failed_table_come_with_a_notice(cli):
    cli.publish("crowd", *({"id": number} for number in range(200)))
    select = "SELECT id, COUNT(*) AS n FROM crowd GROUP BY id"
    cli.run("sql", f"CREATE TABLE heads WITH (state_limit = '1KiB') AS {select}")
    wait_for("the job to fail", lambda: cli.node.get("/jobs/heads")["status"] == "failed")
    notice = cli.node.get("/tables/heads/rows")["stale"]
    assert notice in cli.error("sql", "SELECT * FROM heads")
    assert notice in cli.error("jobs", "rows", "heads", "--output", "json")
    assert notice in cli.run("jobs", "rows", "heads", "--allow-partial")[1]
    cli.run("jobs", "drop", "heads")


def test_control_characters_do_not_reach_the_terminal(cli, shell):
    row = {"a\x1b[2J": "\x1b]0;title\x07\r\n\x9b\u202e", "nested": ["\x9b"], "z": "end"}
    cli.publish("hostile", row)
    shell.type("SELECT * FROM hostile; SELECT * FROM hostile EMIT CHANGES;\n")
    once = shell.expect("waiting for rows")
    cli.publish("hostile", row)
    for shown in (once, shell.expect("end")):
        assert r"a\x1b[2J" in shown and r"\x1b]0;title\x07\x0d\n\u009b\u202e" in shown
        assert shown.replace("\n", "").isprintable()


def test_job_is_shown_looked_up_paused_and_dropped(cli):
    cli.publish("visits", *({"page": page} for page in ["a b&c", "a b&c", "m", "z"]))
    statement = "CREATE TABLE views AS SELECT page, COUNT(*) AS n FROM visits GROUP BY page"
    assert cli.text("sql", statement) == "created table views\n"
    wait_for("the job to catch up", lambda: cli.json("jobs", "show", "views")[0]["rows_in"] == 4)
    assert cli.text("jobs").splitlines()[1].split()[:5] == ["views", "table", "running", "0", "4"]
    assert statement in cli.text("jobs", "show", "views")
    assert statement in cli.text("sql", "DESCRIBE views")
    assert "visits" in cli.text("jobs", "explain", "views")

    assert cli.json("jobs", "rows", "views", "a b&c") == [{"page": "a b&c", "n": 2}]
    assert cli.json("jobs", "rows", "views", "--from", "b", "--to", "m") == [{"page": "m", "n": 1}]
    assert len(cli.json("jobs", "rows", "views", "--limit", "2")) == 2

    assert cli.text("jobs", "pause", "views") == "job views is paused\n"
    [job] = cli.json("jobs", "resume", "views", "--state-limit", "36MiB")
    assert (job["status"], job["state_limit"]) == ("running", 36 << 20)
    assert cli.text("jobs", "drop", "views") == "dropped job views\n"
    assert "views" in cli.error("jobs", "rows", "views")


def test_functions_are_created_from_text_and_binary_modules(cli):
    cli.run("functions", "create", "luhn", LUHN, "--parameters", "text", "--returns", "bool")
    # (module (func (export "f") (result i64) (i64.const 42)))
    module = bytes.fromhex("0061736d010000000105016000017e03020100070501016600000a06010400422a0b")
    cli.run("functions", "create", "answer", "-", "--returns", "int", "--export", "f", stdin=module)
    cli.publish("cards", {"card": "4242 4242 4242 4242"})
    rows = cli.json("sql", "SELECT luhn(card) AS ok, answer() AS n FROM cards")
    assert rows == [{"ok": True, "n": 42}]
    assert cli.json("functions", "show", "luhn")[0]["parameters"] == ["text"]
    cli.run("functions", "delete", "answer")
    assert [line.split()[0] for line in cli.text("functions").splitlines()] == ["FUNCTION", "luhn"]


def test_connector_delivers_and_is_paused_and_deleted(cli, orders, webhook):
    config = {"url": f"http://{webhook.destination}/", "signing_secret": "hook-key"}
    create = ["connectors", "create", "hook", "--type", "webhook_sink", "-t", orders]
    assert "not valid JSON" in cli.error(*create, "--config", "{url")
    cli.run(*create, "--config-file", "-", stdin=json.dumps(config))
    wait_for("two deliveries", lambda: cli.json("connectors", "show", "hook")[0]["messages"] == 2)
    assert b"a;b" in b"".join(webhook.bodies)
    shown = cli.text("connectors", "show", "hook")
    assert "hook-key" in shown and SIGNING_KEY not in shown
    assert cli.text("connectors", "pause", "hook") == "connector hook is paused\n"
    assert cli.text("connectors").splitlines()[1].split()[:4] == [
        "hook",
        "webhook_sink",
        orders,
        "paused",
    ]
    [edited] = cli.json("connectors", "edit", "hook", "--config", '{"timeout_ms": "900"}')
    assert (edited["config"]["timeout_ms"], edited["status"], edited["lag"]) == (900, "paused", 0)
    assert cli.json("connectors", "resume", "hook")[0]["status"] == "running"
    cli.run("connectors", "delete", "hook")
    assert cli.json("connectors") == [{"connectors": []}]


def avro(kind, name="Reading"):
    return json.dumps({"type": "record", "name": name, "fields": [{"name": "n", "type": kind}]})


def test_schemas_are_registered_checked_and_deleted(cli, tmp_path):
    subject = "a/b c?"
    file = tmp_path / "reading.avsc"
    file.write_text(avro("int"))
    cli.run("schemas", "register", subject, file)
    assert "--type" in cli.error("schemas", "check", subject, "-", stdin='{"type":"string"}')
    check = ["schemas", "check", subject, "-"]
    assert cli.text(*check, stdin=avro("long")) == "compatible\n"
    assert cli.text(*check, stdin=avro("string"), code=1).startswith("incompatible\n  ")

    file.write_text(avro("string"))
    assert "compatible" in cli.error("schemas", "register", subject, file)
    assert cli.text("schemas", "compatibility", subject, "--set", "none") == "NONE\n"
    cli.run("schemas", "register", subject, file)
    assert cli.text("schemas", "compatibility", subject, "--set", "default") == "BACKWARD\n"
    assert cli.text("schemas", "versions", subject) == "1\n2\n"
    assert '"int"' in cli.text("schemas", "show", subject, "--version", "1")

    file.write_text(avro("Reading", name="Outer"))
    cli.run("schemas", "register", "outer", file, "--reference", f"Reading={subject}:1")
    assert f"Reading={subject}:1" in cli.text("schemas", "show", "outer")
    cli.run("schemas", "delete", subject, "--version", "2")
    assert cli.json("schemas", "versions", subject) == [[1]]
    cli.run("schemas", "delete", "outer", "--permanent")
    assert "outer" not in cli.node.get("/registry/subjects?deleted=true")
    assert subject in cli.text("schemas").splitlines()


def test_topic_requires_a_schema_and_its_messages_are_decoded(cli):
    register = ["schemas", "register", "levels-value", "-", "--type", "avro"]
    [schema] = cli.json(*register, stdin=avro("int"))
    header = b"\0" + schema["id"].to_bytes(4, "big")
    cli.run("topics", "create", "levels", "--schema", "levels-value")
    cli.run("publish", "-t", "levels", stdin=header + b"\x54")
    assert "levels-value" in cli.error("publish", "-t", "levels", "-p", "plain")
    cli.run("topics", "update", "levels", "--schema", "none")
    cli.run("publish", "-t", "levels", "-p", "plain")

    for command in (["fetch"], ["tail", "--from", "earliest"], ["subscribe", "--from", "earliest"]):
        assert cli.text(*command, "-t", "levels", "--max", "2", "--decode") == '{"n":42}\nplain\n'
    [message] = cli.json("fetch", "-t", "levels", "--max", "1", "--decode")
    assert (message["decoded"], message["schema_id"]) == ({"n": 42}, schema["id"])
    cli.run("publish", "-t", "levels", stdin=header + b"\xff")
    assert "cannot decode levels/0 offset 2" in cli.error("fetch", "-t", "levels", "--decode")
