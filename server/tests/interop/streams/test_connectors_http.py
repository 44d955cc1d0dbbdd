"""The webhook sink with a local server, and the S3 sink with moto."""

import base64
import contextlib
import hmac
import json
import select
import socket
import threading
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import botocore.config
import duckdb
import pytest
from connector_calls import append, connector_flags, create, dead_reasons, wait_until
from moto.server import ThreadedMotoServer
from nodes import Node, reserve_port, wait_for

SIGNING_KEY = b"the signing key of the tests"
SECRETS = {
    "signing": "whsec_" + base64.b64encode(SIGNING_KEY).decode(),
    "access": "ACCESSKEYOFTHETESTS",
    "secret": "the-secret-key-of-the-tests",
}


class Handler(BaseHTTPRequestHandler):
    """Answers each attempt for a message with the next status in its payload."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        attempt = sum(earlier == body for _, earlier in self.server.requests)
        self.server.requests.append((self.headers, body))
        if self.path == "/together" and json.loads(body)["offset"] < 4 and not attempt:
            self.server.together.wait(30)
        self.send_response(json.loads(body)["payload"][attempt])
        self.send_header("Retry-After", "0")
        self.send_header("Location", f"http://{self.server.forbidden}/")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def forbidden():
    """The address of a socket that is not on the allow-list, and must get no connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        assert select.select([listener], [], [], 0)[0] == []


@pytest.fixture(scope="module")
def webhook(forbidden):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests = []
        server.forbidden = forbidden
        server.together = threading.Barrier(4)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def s3():
    port = reserve_port()
    server = ThreadedMotoServer("127.0.0.1", port, verbose=False)
    server.start()
    yield boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{port}",
        region_name="us-east-1",
        aws_access_key_id="tests",
        aws_secret_access_key="tests",
        config=botocore.config.Config(proxies={}, defaults_mode="legacy"),
    )
    server.stop()


@pytest.fixture(scope="module")
def node(tmp_path_factory, webhook, s3, forbidden):
    """A node whose environment names the forbidden socket as its proxy and S3 endpoint."""
    folder = tmp_path_factory.mktemp("node")
    allowed = [
        f"127.0.0.1:{webhook.server_port}",
        s3.meta.endpoint_url.removeprefix("http://"),
    ]
    flags = [*connector_flags(folder, allowed, **SECRETS), "--log-level", "trace"]
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            for variable in (
                "HTTP_PROXY",
                "http_proxy",
                "ALL_PROXY",
                "AWS_ENDPOINT_URL",
            ):
                patch.setenv(variable, f"http://{forbidden}")
            for variable in ("NO_PROXY", "no_proxy"):
                patch.delenv(variable, raising=False)
            started = stack.enter_context(Node(folder, flags))
        yield started


def s3_config(endpoint):
    keys = {"access_key_secret": "access", "secret_key_secret": "secret"}
    return {
        "endpoint": endpoint,
        "bucket": "lake",
        "prefix": "raw/",
        "flush_interval_ms": 0,
    } | keys


def assert_no_secret_or_body_is_shown(node):
    shown = json.dumps(node.get("/connectors")) + node.log.read_text()
    for secret in (*SECRETS.values(), SIGNING_KEY.decode(), "payload_text"):
        assert secret not in shown


def test_webhook_gets_signed_requests_and_rejections_are_dead_letters(node, webhook):
    webhook.requests.clear()
    scripts = [[200], [503, 429, 307, 204], [400], [500, 500], [201]]
    append(node, node.create_topic("hook"), [(None, script) for script in scripts])
    url = f"http://127.0.0.1:{webhook.server_port}/"
    config = {"url": url, "signing_secret": "signing", "max_attempts": 2}
    create(node, "hook", "webhook_sink", "hook", config)
    wait_until(node, "hook", messages=3, dead_letters=2)

    offsets = [json.loads(body)["offset"] for _, body in webhook.requests]
    assert offsets == [0, 1, 1, 1, 1, 2, 3, 3, 4]
    ids = [headers["Idempotency-Key"] for headers, _ in webhook.requests]
    assert len(set(ids)) == len(set(zip(ids, offsets, strict=True))) == len(scripts)
    for headers, body in webhook.requests:
        signed = (
            f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        )
        signature = base64.b64encode(
            hmac.digest(SIGNING_KEY, signed, "sha256")
        ).decode()
        assert headers["webhook-signature"] == f"v1,{signature}"
    assert dead_reasons(node, "hook", 2) == [
        "the webhook answered with status 400",
        "the webhook answered with status 500, after 2 attempts",
    ]
    assert_no_secret_or_body_is_shown(node)


def test_concurrent_requests_keep_the_order_of_each_key(node, webhook):
    """The first four requests are answered only once all of them have arrived."""
    webhook.requests.clear()
    scripts = [[503, 200] if n % 13 == 1 else [200] for n in range(40)]
    append(
        node,
        node.create_topic("wide"),
        [(str(n % 4), one) for n, one in enumerate(scripts)],
    )
    url = f"http://127.0.0.1:{webhook.server_port}/together"
    config = {"url": url, "signing_secret": "signing", "concurrency": "4"}
    create(node, "wide", "webhook_sink", "wide", config)
    wait_until(node, "wide", messages=40, dead_letters=0)
    assert not webhook.together.broken
    offsets = [json.loads(body)["offset"] for _, body in webhook.requests]
    expected = [n for n, script in enumerate(scripts) for _ in script]
    assert sorted(offsets, key=lambda n: n % 4) == sorted(expected, key=lambda n: n % 4)


def read_parquet(node, s3, folder, topic, count, **options):
    """Writes a topic as Parquet, and returns the downloaded files as a relation of DuckDB."""
    s3.create_bucket(Bucket=topic)
    config = (
        s3_config(s3.meta.endpoint_url)
        | {"bucket": topic, "format": "parquet"}
        | options
    )
    create(node, topic, "s3_sink", topic, config)
    wait_until(node, topic, messages=count, dead_letters=0)
    for one in s3.list_objects_v2(Bucket=topic)["Contents"]:
        (folder / one["Key"]).parent.mkdir(parents=True, exist_ok=True)
        content = s3.get_object(Bucket=topic, Key=one["Key"])["Body"].read()
        (folder / one["Key"]).write_bytes(content)
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.execute("SET TimeZone = 'UTC'")
    files = f"{folder}/raw/{topic}/**/*.parquet"
    offset = options.get("column_prefix", "sprawl_") + "offset"
    return database.read_parquet(files, hive_partitioning=True).order(offset)


def test_duckdb_reads_typed_columns_in_folders_by_time(node, s3, tmp_path):
    fields = [
        ("boolean", "true", "true"),
        ("integer", "-7", "-7"),
        ("bigint", "9007199254740993", "9007199254740993"),
        ("real", "1.5", "1.5"),
        ("double", "2", "2.0"),
        ("decimal(24,2)", "-12345678901234567890.1", "-12345678901234567890.10"),
        ("date", '"2026-02-01"', "2026-02-01"),
        ("timestamp", "1767225600123.456", "2026-01-01 00:00:00.123456"),
        ("timestamptz", '"2026-01-01T02:00:00+02:00"', "2026-01-01 00:00:00+00"),
        ("text", '"caf\\u00e9"', "caf\u00e9"),
        ("json", '{"a":[1]}', '{"a":[1]}'),
    ]
    row = "{" + ",".join(f'"c{n}":{one[1]}' for n, one in enumerate(fields)) + "}"
    unfit = '{"c1":"many","c5":0.001,"other":1}'
    times = ["2025-01-31T23:59:59Z", "2025-02-01T00:00:00Z"] * 2
    pairs = zip([row, unfit, "text", None], times, strict=True)
    messages = [
        {"key": "k", "payload": payload, "create_time": at} for payload, at in pairs
    ]
    node.create_topic("typed")
    node.call("POST", "/topics/typed/partitions/0/append", {"messages": messages})
    columns = {f"c{n}": one[0] for n, one in enumerate(fields)}
    options = {"columns": columns, "time_path": "dt=%Y-%m-%d/hr=%H"}
    table = read_parquet(node, s3, tmp_path, "typed", 4, **options)

    texts = table.select(", ".join(f"{name}::text" for name in columns)).fetchall()
    assert texts == [tuple(one[2] for one in fields), *[(None,) * len(fields)] * 3]
    assert table.select(
        "dt::text, hr::int, sprawl_key, sprawl_deleted, sprawl_extra, sprawl_raw"
    ).fetchall() == [
        ("2025-01-31", 23, b"k", False, None, None),
        ("2025-02-01", 0, b"k", False, unfit, None),
        ("2025-01-31", 23, b"k", False, None, b"text"),
        ("2025-02-01", 0, b"k", True, None, None),
    ]
    assert len(list(tmp_path.rglob("*.parquet"))) == 2


def test_parquet_takes_its_columns_from_a_job(node, s3, tmp_path):
    append(node, node.create_topic("prices"), [(None, '{"id":1,"price":19.99}')])
    sql = "CREATE STREAM priced AS SELECT id, price FROM prices (id BIGINT, price DECIMAL(9,2))"
    node.call("POST", "/sql", {"sql": sql})
    table = read_parquet(node, s3, tmp_path, "priced", 1)
    assert table.select("id, price, sprawl_extra").fetchall() == [(1, Decimal("19.99"), None)]


@pytest.mark.parametrize(
    ("topic", "key", "deleted"),
    [("pairs", "s, n", (7, "8")), ("numbers", "n", (7, None)), ("texts", "s", (None, "8"))],
)
def test_parquet_tombstone_has_its_key_beside_prefixed_columns(
    node, s3, tmp_path, topic: str, key: str, deleted: tuple
) -> None:
    source = f"{topic}_in"
    node.call("PUT", f"/topics/{source}", {"partitions": 1, "compaction": True})
    append(node, source, [("k", {"n": 7, "s": "8"})])
    query = f"SELECT n, s FROM {source} (n INT, s TEXT)"
    options = f"key = '{key}', partitions = 1"
    node.call("POST", "/sql", {"sql": f"CREATE TABLE {topic} WITH ({options}) AS {query}"})
    wait_for("the row", lambda: node.payloads(topic))
    node.call("DELETE", f"/topics/{topic}/messages?partition=0&before=1")
    append(node, source, [("k", None)])
    table = read_parquet(node, s3, tmp_path, topic, 1, column_prefix="m_")
    assert table.select("n, s, m_deleted").fetchall() == [(*deleted, True)]
    assert not [name for name in table.columns if name.startswith("_")]

    clash = {"config": {"prefix": "other/", "time_path": "N=%Y"}}
    status, text = node.request("PATCH", f"/connectors/{topic}", clash)
    assert status == 422 and "rename the folder" in text


def test_s3_has_every_offset_in_exactly_one_object(node, s3):
    append(node, node.create_topic("lake"), [(f"k{n}", {"n": n}) for n in range(300)])
    create(node, "lake", "s3_sink", "lake", s3_config(s3.meta.endpoint_url))
    assert "NoSuchBucket" in wait_until(node, "lake", status="retrying")["error"]
    append(node, "lake", [("k0", None), (None, "two\nlines")])
    s3.create_bucket(Bucket="lake")
    wait_until(node, "lake", messages=302, dead_letters=0)

    names = [one["Key"] for one in s3.list_objects_v2(Bucket="lake")["Contents"]]
    ranges = [name.rsplit("-", 1)[0] for name in names]
    assert ranges == [
        f"raw/lake/0/{0:020}-{299:020}",
        f"raw/lake/0/{300:020}-{301:020}",
    ]
    content = b"".join(
        s3.get_object(Bucket="lake", Key=name)["Body"].read() for name in names
    )
    lines = [json.loads(line) for line in content.splitlines()]
    assert [line["offset"] for line in lines] == list(range(302))
    assert (lines[7]["key"], lines[7]["payload"]) == ("k7", {"n": 7})
    assert (lines[300]["tombstone"], lines[301]["payload_text"]) == (True, "two\nlines")
    assert_no_secret_or_body_is_shown(node)


def test_destination_off_the_allow_list_is_refused(node, forbidden):
    table = {"url": f"postgres://app@{forbidden}/shop", "table": "orders"}
    configs = {
        "webhook_sink": {"url": f"http://{forbidden}/", "signing_secret": "signing"},
        "s3_sink": s3_config(f"http://{forbidden}"),
        "postgres_sink": table,
        "postgres_source": table,
    }
    topic = node.create_topic("refused")
    for kind, config in configs.items():
        body = {"name": "refused", "type": kind, "topic": topic, "config": config}
        status, text = node.request("POST", "/connectors", body)
        assert status == 422
        assert f"--connector-allow {forbidden}" in text
