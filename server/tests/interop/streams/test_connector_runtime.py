"""The runtime of connectors, shown with webhook sinks: validation, positions, loss and failover."""

import base64
import contextlib
import itertools
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from nodes import Node, running_cluster, wait_for

NAMES = (f"c{number}" for number in itertools.count())


class Webhook(ThreadingHTTPServer):
    """Records the requests that it accepts. `statuses` maps a path to its status."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.accepted = []
        self.statuses = {}

    def requests(self, name):
        return [(key, body) for path, key, body in list(self.accepted) if path == f"/{name}"]

    def payloads(self, name):
        return [body.get("payload") for _, body in self.requests(name)]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status = self.server.statuses.get(self.path, 200)
        if status == 200:
            self.server.accepted.append((self.path, self.headers["Idempotency-Key"], body))
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def webhook():
    with Webhook() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def flags(tmp_path_factory, webhook):
    secrets = tmp_path_factory.mktemp("secrets")
    (secrets / "key").write_text("the-signing-key-of-the-tests")
    allowed = f"127.0.0.1:{webhook.server_port}"
    return ["--connector-allow", allowed, "--connector-secrets-dir", secrets]


@pytest.fixture(scope="module")
def node(tmp_path_factory, flags):
    with Node(tmp_path_factory.mktemp("node"), flags) as started:
        yield started


@pytest.fixture
def name(node):
    """The name of a connector, and of its existing topic."""
    return node.create_topic(next(NAMES))


def definition(webhook, name, /, **fields):
    config = {"url": f"http://127.0.0.1:{webhook.server_port}/{name}", "signing_secret": "key"}
    return {"name": name, "type": "webhook_sink", "topic": name, "config": config} | fields


def create(node, webhook, name, **fields):
    return node.call("POST", "/connectors", definition(webhook, name, **fields))


def publish(node, topic, payloads, key=None):
    messages = [
        {"topic": topic, "payload": one} | ({"key": key(one)} if key else {}) for one in payloads
    ]
    results = node.call("POST", "/publish/batch", messages)
    assert {one["status"] for one in results} == {"published"}


def wait_until(node, name, **wanted):
    def matches():
        connector = node.get(f"/connectors/{name}")
        return wanted.items() <= connector.items() and connector

    return wait_for(f"{name} to have {wanted}", matches)


def metric(node, series):
    text = node.request("GET", "/metrics")[1]
    return int(re.search(rf"^{re.escape(series)} (\d+)", text, re.MULTILINE)[1])


def pause(node, name):
    def stops():
        return node.log.read_text().count(f'stopped a connector connector="{name}"')

    before = stops()
    assert node.call("POST", f"/connectors/{name}/pause")["status"] == "paused"
    wait_for("the worker to stop", lambda: stops() > before)


def test_pause_keeps_the_position_and_delete_forgets_it(node, webhook, name):
    publish(node, name, [1, 2])
    create(node, webhook, name)
    wait_until(node, name, messages=2, lag=0, status="running")
    pause(node, name)
    publish(node, name, [3])
    wait_until(node, name, lag=1, status="paused")
    node.call("POST", f"/connectors/{name}/resume")
    wait_until(node, name, messages=3)
    assert webhook.payloads(name) == [1, 2, 3]

    assert node.request("DELETE", f"/connectors/{name}")[0] == 204
    assert node.request("GET", f"/connectors/{name}")[0] == 404
    create(node, webhook, name, start="latest")
    publish(node, name, [4])
    wait_until(node, name, messages=1, lag=0)
    assert webhook.payloads(name) == [1, 2, 3, 4]


def test_cycle_of_dead_letter_topics_is_rejected(node, webhook, name):
    create(node, webhook, name, dead_letter_topic=f"{name}-b")
    create(node, webhook, f"{name}-b", dead_letter_topic=f"{name}-c")
    closing = definition(webhook, f"{name}-c", dead_letter_topic=name)
    status, text = node.request("POST", "/connectors", closing)
    assert status == 422 and "back to this sink's topic" in text
    create(node, webhook, f"{name}-c")


def test_creation_is_idempotent_for_the_same_settings(node, webhook, name):
    assert create(node, webhook, name)["created_at"] == create(node, webhook, name)["created_at"]
    assert node.request("POST", "/connectors", definition(webhook, name, start="latest"))[0] == 409
    assert name in [one["name"] for one in node.get("/connectors")["connectors"]]


@pytest.mark.parametrize(
    ("fields", "detail"),
    [
        ({"name": "_a"}, "name: must have 1 to 100"),
        ({"name": "a" * 101}, "name: must have 1 to 100"),
        ({"type": "ftp_sink"}, "type: "),
        ({"topic": "missing"}, "does not exist"),
        ({"topic": "_sys.groups"}, "cannot read a _sys topic"),
        ({"start": "now"}, "start: must be earliest or latest"),
        ({"dead_letter_topic": "_audit"}, "reserved"),
        ({"topic": "same", "dead_letter_topic": "same"}, "must differ"),
        ({"config": {}}, "config is invalid"),
        ({"config": []}, "config must be a JSON object"),
    ],
)
def test_bad_definition_is_rejected(node, webhook, fields, detail):
    status, text = node.request("POST", "/connectors", definition(webhook, "bad", **fields))
    assert status == 422 and detail in json.loads(text)["detail"], text
    assert node.request("GET", "/connectors/bad")[0] == 404


def test_destination_and_secret_must_be_configured(node, webhook, name):
    with Webhook() as unlisted:
        status, text = node.request("POST", "/connectors", definition(unlisted, name))
    assert status == 422 and "--connector-allow" in text
    body = definition(webhook, name)
    body["config"]["signing_secret"] = "absent"
    status, text = node.request("POST", "/connectors", body)
    assert status == 422 and "absent" in text


def test_retrying_and_failed_connectors_say_why_and_continue(node, webhook, name):
    webhook.statuses[f"/{name}"] = 429
    publish(node, name, [1])
    create(node, webhook, name)
    assert "429" in wait_until(node, name, status="retrying", lag=1)["error"]
    webhook.statuses[f"/{name}"] = 410
    assert "410" in wait_until(node, name, status="failed")["error"]
    wait_for("the metric", lambda: metric(node, 'sprawl_connectors{status="failed"}') == 1)
    del webhook.statuses[f"/{name}"]
    node.call("POST", f"/connectors/{name}/resume")
    wait_until(node, name, status="running", error=None, messages=1)
    assert webhook.payloads(name) == [1]


def test_trimmed_input_stops_the_sink_until_its_loss_is_accepted(node, webhook, name):
    create(node, webhook, name)
    pause(node, name)
    publish(node, name, [1, 2, 3])
    node.call("DELETE", f"/topics/{name}/messages?partition=0&before=2")
    node.call("POST", f"/connectors/{name}/resume")
    assert "offsets 0 to 1" in wait_until(node, name, status="failed")["error"]
    assert webhook.payloads(name) == []
    node.call("POST", f"/connectors/{name}/resume")
    wait_until(node, name, status="running", messages=1, lag=0)
    assert webhook.payloads(name) == [3]


@pytest.mark.parametrize("is_paused", [False, True])
def test_recreated_topic_stops_the_sink_until_it_is_resumed(node, webhook, name, is_paused):
    publish(node, name, [1, 2])
    create(node, webhook, name)
    wait_until(node, name, messages=2)
    if is_paused:
        pause(node, name)
    node.call("DELETE", f"/topics/{name}")
    node.create_topic(name, 2)
    publish(node, name, [3, 4, 5])
    if is_paused:
        node.call("POST", f"/connectors/{name}/resume")
    assert "deleted" in wait_until(node, name, status="failed")["error"]
    node.call("POST", f"/connectors/{name}/resume")
    wait_until(node, name, status="running", messages=5, lag=0)
    assert sorted(webhook.payloads(name)) == [1, 2, 3, 4, 5]


def test_lagging_sink_keeps_key_order_when_the_topic_grows(node, webhook, name):
    create(node, webhook, name)
    pause(node, name)
    publish(node, name, range(400), key=lambda number: str(number % 8))
    node.call("PATCH", f"/topics/{name}", {"partitions": 3})
    wait_for("the ranges to move", lambda: not node.get(f"/topics/{name}")["moves"])
    publish(node, name, range(400, 440), key=lambda number: str(number % 8))
    node.call("POST", f"/connectors/{name}/resume")
    wait_until(node, name, messages=440, lag=0)
    assert len({body["partition"] for _, body in webhook.requests(name)}) > 1
    for key in range(8):
        assert [one for one in webhook.payloads(name) if one % 8 == key] == list(range(key, 440, 8))


def test_large_dead_letters_never_block_the_sink(node, webhook, name):
    webhook.statuses[f"/{name}"] = 400
    for size in (900_000, 900_000, 900_000, 3_000_000, 1):
        publish(node, name, ["x" * size])
    dead = create(node, webhook, name)["dead_letter_topic"]
    wait_until(node, name, dead_letters=5, messages=0, lag=0)

    def letters():
        found = node.get(f"/topics/{dead}/messages?offset=0")["messages"]
        return len(found) == 5 and [one["headers"] for one in found]

    headers = wait_for("the dead letters", letters)
    assert [one["Sprawl-Dead-Offset"] for one in headers] == list("01234")
    assert ["Sprawl-Dead-Truncated" in one for one in headers] == [False] * 3 + [True, False]


def test_registered_format_arrives_as_json(node, webhook, name):
    schema = {"type": "record", "name": "R", "fields": [{"name": "n", "type": "long"}]}
    path = f"/registry/subjects/{name}-value/versions"
    prefix = b"\0" + node.call("POST", path, {"schema": json.dumps(schema)})["id"].to_bytes(4)
    for body in (b"\x0e", b"\xff"):
        encoded = base64.b64encode(prefix + body).decode()
        node.call("POST", "/publish", {"topic": name, "payload_base64": encoded})
    create(node, webhook, name)
    wait_until(node, name, messages=1, dead_letters=1)
    assert webhook.payloads(name) == [{"n": 7}]


def test_every_node_reports_a_sink_whose_messages_become_dead_letters(tmp_path, webhook, flags):
    name = next(NAMES)
    webhook.statuses[f"/{name}"] = 500
    with running_cluster([Node(tmp_path, flags, f"node-{n}") for n in range(3)]) as nodes:
        node = nodes[0]

        def reports():
            return {f"{name} (its latest" in one.request("GET", "/health")[1] for one in nodes}

        def count(status):
            return sum(metric(one, f'sprawl_connectors{{status="{status}"}}') for one in nodes)

        node.create_topic(name)
        body = definition(webhook, name)
        body["config"]["max_attempts"] = 1
        node.call("POST", "/connectors", body)
        publish(node, name, [1, 2])
        connector = wait_until(node, name, status="degraded", dead_letters=2, lag=0)
        assert f"_dead.connectors.{name}" in connector["error"]
        wait_for("the findings", lambda: reports() == {True})
        assert (count("degraded"), count("running")) == (1, 0)

        del webhook.statuses[f"/{name}"]
        publish(node, name, [3])
        wait_until(node, name, status="running", error=None, messages=1)
        assert reports() == {False}
        assert (count("degraded"), count("running")) == (0, 1)


def test_connector_cannot_publish_to_a_topic_that_requires_a_schema(node, webhook, name):
    node.call("PUT", "/topics/strict", {"schema": {"subject": "strict-value"}})
    url = f"postgres://user@127.0.0.1:{webhook.server_port}/db?sslmode=disable"
    source = {"type": "postgres_source", "topic": "strict", "config": {"url": url, "table": "t"}}
    for fields in (source, {"dead_letter_topic": "strict"}):
        status, text = node.request("POST", "/connectors", definition(webhook, name, **fields))
        assert status == 422 and "requires a schema" in text


@pytest.mark.long
def test_sink_repeats_its_idempotency_keys_when_its_node_is_killed(tmp_path, webhook, flags):
    name = next(NAMES)
    count = 1000
    with running_cluster([Node(tmp_path, flags, f"node-{n}") for n in range(3)]) as nodes:
        nodes[0].create_topic(name, 3)
        create(nodes[0], webhook, name)

        def runner():
            running = 'sprawl_connectors{status="running"}'
            return next((node for node in nodes if metric(node, running)), None)

        for first in range(0, 3 * count, count):
            victim = wait_for("the connector to run", runner)
            other = next(node for node in nodes if node is not victim)
            publish(other, name, range(first, first + count), key=lambda n: str(n % 16))
            wait_for("deliveries", lambda first=first: max(webhook.payloads(name) or [-1]) >= first)
            victim.kill()
            wait_until(other, name, messages=first + count, lag=0, status="running")
            victim.start()
            victim.wait_until_ready()

    unique = {key: body["payload"] for key, body in webhook.requests(name)}
    for key in range(16):
        ordered = [one for one in unique.values() if one % 16 == key]
        assert ordered == list(range(key, 3 * count, 16))
