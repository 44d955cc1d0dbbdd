"""Two teams on one node: their schemas stay apart, and neither can use up a shared pool."""

import base64
import http.client
import json
import socket
from contextlib import ExitStack, closing, suppress
from typing import Any

import pytest
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
    record_subject_name_strategy,
    topic_record_subject_name_strategy,
    topic_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from connector_calls import read
from nodes import AUTHENTICATION, Node, reserve_port, wait_for


class Team:
    """A token with one action on the names under its own, and on further topics."""

    def __init__(self, node: Node, name: str, *topics: str, action: str = "admin") -> None:
        grant = {"actions": [action], "topics": [f"{name}.>", *topics], "groups": [f"{name}.>"]}
        node.call("POST", "/auth/roles", {"name": name, "grants": [grant]})
        self.token = node.call("POST", "/auth/tokens", {"name": name, "roles": [name]})["token"]
        self.port = node.http_port

    def open(self, stack: ExitStack, method: str, path: str, body: Any) -> http.client.HTTPResponse:
        client = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        stack.enter_context(closing(client))
        headers = {"Authorization": f"Bearer {self.token}"}
        client.request(method, path, body and json.dumps(body), headers)
        return client.getresponse()

    def send(self, method: str, path: str, body: Any = None) -> tuple[int, str]:
        with ExitStack() as stack:
            response = self.open(stack, method, path, body)
            return response.status, response.read().decode(errors="replace")

    def registry(self) -> SchemaRegistryClient:
        url = f"http://127.0.0.1:{self.port}/registry"
        return SchemaRegistryClient({"url": url, "basic.auth.user.info": f"token:{self.token}"})


def record(name: str, kind: str = "long", *references: SchemaReference) -> Schema:
    text = {"type": "record", "name": name, "fields": [{"name": "salary", "type": kind}]}
    return Schema(json.dumps(text), "AVRO", list(references))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("teams"), AUTHENTICATION) as started:
        yield started


@pytest.fixture(scope="module")
def red(node):
    return Team(node, "red", "_dead.sql.red")


@pytest.fixture(scope="module")
def blue(node):
    return Team(node, "blue", "_dead.sql.blue", "_schemas.com.blue.>", "_schemas.common.>")


def test_denial_does_not_name_the_hidden_topics_of_a_job(node: Node, red: Team) -> None:
    node.create_topic("green.secret")
    for name, output in [("hidden", "green.secret-copy"), ("red.fed", "red.fed")]:
        query = 'SELECT * FROM "green.secret"'
        sql = f"""CREATE STREAM "{name}" WITH (topic = '{output}') AS {query}"""
        node.call("POST", "/sql", {"sql": sql})
    for request in [
        ("GET", "/jobs/hidden"),
        ("DELETE", "/jobs/hidden"),
        ("POST", "/jobs/hidden/pause"),
        ("POST", "/jobs/red.fed/resume"),
    ]:
        status, text = red.send(*request)
        assert (status, "secret" in text) == (403, False), text
    for name in ("hidden", "red.fed"):
        assert node.request("DELETE", f"/jobs/{name}")[0] == 204


@pytest.mark.parametrize(
    "subject", ["blue.pay-value", "blue.pay-com.acme.Pay", "com.blue.Pay", "common/pay.avsc"]
)
def test_other_team_cannot_read_a_subject(red, blue, subject):
    number = blue.registry().register_schema(subject, record("Pay"))
    versions = f"subjects/{subject.replace('/', '%2F')}/versions"
    by_id = [f"schemas/ids/{number}{end}" for end in ["", "/schema", "/subjects", "/versions"]]
    for path in [*by_id, versions, f"{versions}/1", f"{versions}/1/referencedby"]:
        statuses = [team.send("GET", f"/registry/{path}")[0] for team in (blue, red)]
        assert statuses == [200, 403], path
    assert [subject in team.registry().get_subjects() for team in (blue, red)] == [True, False]
    assert red.send("PUT", "/topics/red.typed", {"schema": {"subject": subject}})[0] == 403
    copy = {"action": "schema", "number": number}
    assert [team.send("POST", "/mirror-source", copy)[0] for team in (blue, red)] == [200, 403]


def test_record_name_that_no_role_mentions_is_private(node, red):
    path = "/registry/subjects/com.green.Pay/versions"
    node.call("POST", path, {"schema": record("Private").schema_str})
    assert red.send("GET", f"{path}/1")[0] == 403


def test_decoding_needs_the_right_to_read_the_schema(node, red, blue):
    number = blue.registry().register_schema("blue.raw-value", record("Raw"))
    payload = base64.b64encode(b"\0" + number.to_bytes(4) + b"\2").decode()
    # This makes the other team's subject apply to the topic, but must not grant access to it.
    red.registry().register_schema("red.raw-blue.raw-value", record("Link"))
    denial = f"token:red may not read schema {number}"
    for name, team, expected in [("blue", blue, "salary"), ("red", red, denial)]:
        node.call("POST", "/publish", {"topic": f"{name}.raw", "payload_base64": payload})
        assert expected in team.send("GET", f"/topics/{name}.raw/messages?decode=true")[1]
        query = f"SELECT * FROM {name}.raw"
        status, rows = team.send("POST", "/sql", {"sql": query})
        assert (status, "salary" in rows) == (200, team is blue), rows
        job = f"CREATE STREAM {name}.copy WITH (errors_topic = '_dead.sql.{name}') AS {query}"
        status, answer = team.send("POST", "/sql", {"sql": job})
        assert status < 300, answer
        assert expected in str(read(node, "blue.copy" if team is blue else "_dead.sql.red", 1))


def test_consumer_deserializes_under_every_naming_strategy(node, blue):
    writer = Team(node, "shop", "_schemas.com.shop.>", "_schemas.common.>", action="publish")
    reader = Team(node, "reader", "shop.orders", "_schemas.com.shop.>", action="consume")
    blue.registry().register_schema("common/money.avsc", record("lib.Money"))
    money = SchemaReference("lib.Money", "common/money.avsc", 1)
    context = SerializationContext("shop.orders", MessageField.VALUE)
    value = {"salary": {"salary": 7}}
    for strategy in [
        topic_subject_name_strategy,
        topic_record_subject_name_strategy,
        record_subject_name_strategy,
    ]:
        schema = record(f"com.shop.{strategy.__name__}", "lib.Money", money)
        conf = {"subject.name.strategy": strategy}
        payload = AvroSerializer(writer.registry(), schema, conf=conf)(value, context)
        assert AvroDeserializer(reader.registry())(payload, context) == value
    assert reader.send("GET", "/registry/subjects/common%2Fmoney.avsc/versions/latest")[0] == 403


def test_topic_shows_its_required_subject_until_that_changes(node, blue):
    number = blue.registry().register_schema("com.blue.Typed", record("Typed"))
    guest = Team(node, "guest", "_dead.blue.typed", action="consume")
    for schema, status in [({"subject": "com.blue.Typed"}, 200), (None, 403)]:
        assert blue.send("PUT", "/topics/blue.typed", {"schema": schema})[0] < 300
        assert guest.send("GET", f"/registry/schemas/ids/{number}")[0] == status


def test_live_aggregates_keep_a_reserve(node, red, blue):
    def follow(team, topic):
        sql = f"SELECT c, COUNT(*) AS n FROM {topic} GROUP BY c EMIT CHANGES"
        return team.open(stack, "POST", "/sql", {"sql": sql}).status

    for topic in ["red.live", "blue.live"]:
        node.call("PUT", f"/topics/{topic}", {})
    with ExitStack() as stack:
        assert [follow(red, "red.live") for _ in range(9)] == [200] * 8 + [503]
        assert [follow(blue, "blue.live") for _ in range(3)] == [200, 200, 503]
    metrics = node.request("GET", "/metrics?format=prometheus")[1]
    assert 'sprawl_pool_rejections_total{pool="live_aggregates"} 2' in metrics
    with ExitStack() as stack:
        wait_for("a free place", lambda: follow(red, "red.live") == 200)


def connect(team: Team, port: int, stack: ExitStack) -> int:
    """Returns the code of an MQTT 3.1.1 CONNACK."""
    fields = [b"", b"token", team.token.encode()]
    body = b"\0\4MQTT\4\xc2\0\0" + b"".join(len(one).to_bytes(2) + one for one in fields)
    client = stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))
    client.sendall(bytes([0x10, len(body)]) + body)
    return client.recv(4, socket.MSG_WAITALL)[3]


def await_slot(team: Team, port: int, stack: ExitStack) -> int:
    """Like `connect`. A refused connection keeps its slot for a moment after its CONNACK."""
    codes = []

    def is_answered():
        with suppress(ConnectionError, IndexError):
            codes.append(connect(team, port, stack))
        return bool(codes)

    wait_for("a free connection slot", is_answered)
    return codes[0]


def test_silent_connections_leave_a_reserve_for_other_addresses(tmp_path):
    port = reserve_port()
    flags = [*AUTHENTICATION, "--mqtt-max-connections=16", f"--mqtt-port={port}"]
    with Node(tmp_path, flags) as node, ExitStack() as stack:
        blue = Team(node, "blue", "_dead.sql.blue")
        for _ in range(20):
            stack.enter_context(socket.create_connection(("127.0.0.1", port), 30, ("127.0.0.2", 0)))
        assert connect(blue, port, stack) == 0
        metrics = node.request("GET", "/metrics?format=prometheus")[1]
        assert 'sprawl_pool_rejections_total{pool="unauthenticated_connections"} 5' in metrics


def test_fixed_pools_keep_a_reserve_only_for_a_second_team(tmp_path):
    def subscribe(team, name, topic):
        return team.send("POST", "/subscribe", {"id": name, "topics": [topic]})[0]

    def publish(team, topic):
        return team.send("POST", "/publish", {"topic": topic, "payload": "x"})[0]

    port = reserve_port()
    limits = ["--max-topics=8", "--max-subscriptions=2", "--mqtt-max-connections=2"]
    with Node(tmp_path, [*AUTHENTICATION, *limits, f"--mqtt-port={port}"]) as node:
        red = Team(node, "red", "_dead.sql.red")
        assert [subscribe(red, f"red.{n}", "red.0") for n in range(3)] == [200, 200, 409]
        red.send("DELETE", "/subscriptions/red.1")
        blue = Team(node, "blue", "_dead.sql.blue")
        assert [subscribe(red, f"red.{n}", "red.0") for n in range(2)] == [200, 429]
        assert subscribe(blue, "blue.0", "blue.0") == 200
        with ExitStack() as stack:
            assert [connect(red, port, stack) == 0 for _ in range(2)] == [True, False]
            assert await_slot(blue, port, stack) == 0
        wait_for("the audit topic", lambda: node.request("GET", "/topics/_audit")[0] == 200)
        assert {publish(red, f"red.{n}") for n in range(8)} == {200, 429}
        assert "fair share of topics" in red.send("PUT", "/topics/red.9", {"partitions": 1})[1]
        assert [publish(red, "red.0"), publish(Team(node, "green"), "green.0")] == [200, 200]
