"""The webhook sink with a local server, and the S3 sink with moto."""

import base64
import contextlib
import hmac
import json
import select
import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import boto3
import botocore.config
import pytest
from connector_calls import append, connector_flags, create, dead_reasons, wait_until
from moto.server import ThreadedMotoServer
from nodes import Node, reserve_port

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
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.forbidden = [], forbidden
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
    allowed = [f"127.0.0.1:{webhook.server_port}", s3.meta.endpoint_url.removeprefix("http://")]
    flags = [*connector_flags(folder, allowed, **SECRETS), "--log-level", "trace"]
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            for variable in ("HTTP_PROXY", "http_proxy", "ALL_PROXY", "AWS_ENDPOINT_URL"):
                patch.setenv(variable, f"http://{forbidden}")
            for variable in ("NO_PROXY", "no_proxy"):
                patch.delenv(variable, raising=False)
            started = stack.enter_context(Node(folder, flags))
        yield started


def s3_config(endpoint):
    keys = {"access_key_secret": "access", "secret_key_secret": "secret"}
    return {"endpoint": endpoint, "bucket": "lake", "prefix": "raw/", "flush_interval_ms": 0} | keys


def assert_no_secret_or_body_is_shown(node):
    shown = json.dumps(node.get("/connectors")) + node.log.read_text()
    for secret in (*SECRETS.values(), SIGNING_KEY.decode(), "payload_text"):
        assert secret not in shown


def test_webhook_gets_signed_requests_and_rejections_are_dead_letters(node, webhook):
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
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        signature = base64.b64encode(hmac.digest(SIGNING_KEY, signed, "sha256")).decode()
        assert headers["webhook-signature"] == f"v1,{signature}"
    assert dead_reasons(node, "hook", 2) == [
        "the webhook answered with status 400",
        "the webhook answered with status 500, after 2 attempts",
    ]
    assert_no_secret_or_body_is_shown(node)


def test_s3_has_every_offset_in_exactly_one_object(node, s3):
    append(node, node.create_topic("lake"), [(f"k{n}", {"n": n}) for n in range(300)])
    create(node, "lake", "s3_sink", "lake", s3_config(s3.meta.endpoint_url))
    assert "NoSuchBucket" in wait_until(node, "lake", status="failed")["error"]
    append(node, "lake", [("k0", None), (None, "two\nlines")])
    s3.create_bucket(Bucket="lake")
    node.call("POST", "/connectors/lake/resume")
    wait_until(node, "lake", messages=302, dead_letters=0)

    names = [one["Key"] for one in s3.list_objects_v2(Bucket="lake")["Contents"]]
    ranges = [name.rsplit("-", 1)[0] for name in names]
    assert ranges == [f"raw/lake/0/{0:020}-{299:020}", f"raw/lake/0/{300:020}-{301:020}"]
    content = b"".join(s3.get_object(Bucket="lake", Key=name)["Body"].read() for name in names)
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
