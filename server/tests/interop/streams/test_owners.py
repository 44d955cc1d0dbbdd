"""The owners and names of jobs and connectors, when teams share a node."""

import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
from connector_calls import (
    JsonObject,
    append,
    connector_flags,
    read,
    table_config,
    wait_until,
)
from nodes import ADMIN_TOKEN, AUTHENTICATION, Node, wait_for
from postgres_server import Postgres
from test_teams import Team

API_KEY = "Bearer the-key-of-the-endpoint"


class Handler(BaseHTTPRequestHandler):
    """Rejects the first request, and accepts the others."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.append(self.headers)
        self.send_response(200 if len(self.server.requests) > 1 else 422)
        self.end_headers()


@pytest.fixture(scope="module")
def webhook():
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory, webhook):
    """A node with the job `old.copy`, from before authentication was turned on."""
    folder = tmp_path_factory.mktemp("owners")
    flags = connector_flags(folder, [f"127.0.0.1:{webhook.server_port}"], key=API_KEY, two="a\nb")
    with Node(folder, flags) as started:
        fill(started, "old.data", 1)
        started.call("POST", "/sql", copy("old.copy", "old.data"))
        started.stop()
        started.flags += AUTHENTICATION
        started.start()
        started.wait_until_ready()
        yield started


def call(team: Team, request: str, body: Any = None, status: int = 200) -> Any:
    got, text = team.send(*request.split(), body)
    assert got == status, text
    return text and json.loads(text)


def fill(node: Node, topic: str, count: int) -> None:
    node.create_topic(topic)
    append(node, topic, [(None, {"v": topic})] * count)


def copy(name: str, source: str, output: str | None = None) -> JsonObject:
    options = f"WITH (topic = '{output}', errors_topic = '{output}.bad')" if output else ""
    return {"sql": f"CREATE STREAM {name} {options} AS SELECT v FROM {source}"}


def grant(node: Node, role: str, *topics: str) -> None:
    grants = [{"actions": ["admin"], "topics": [topic]} for topic in topics]
    node.call("PUT", f"/auth/roles/{role}", {"grants": grants})


def ctl(node: Node, *words: str) -> str:
    command = [node.binaries / "sprawlctl", "-n", node.url, "--token", ADMIN_TOKEN, *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_job_without_an_owner_runs_and_is_listed_until_it_is_taken_over(node):
    fill(node, "old.data", 1)
    read(node, "old.copy", 2)
    assert "job old.copy has no owner" in ctl(node, "diagnose")
    assert "belongs to admin:bootstrap" in ctl(node, "owners", "take", "job", "old.copy")
    assert "no owner" not in ctl(node, "diagnose")


def test_both_teams_see_a_suspended_job_and_its_owner_can_drop_it(node):
    red = Team(node, "red", "blue.data")
    blue = Team(node, "blue")
    fill(node, "blue.data", 1)
    call(red, "POST /sql", copy("red.copy", "blue.data"), 201)
    grant(node, "red", "blue.data")
    [seen] = call(blue, "GET /owners")["actors"]
    assert (seen["owner"], seen["reads"], seen["writes"]) == ("token:red", ["blue.data"], [])
    assert seen["name"] == "[hidden]"
    assert "on another topic" in seen["suspension"]["detail"]
    call(blue, "GET /owners?topic=red.copy", status=403)
    call(blue, "POST /jobs/red.copy/take-ownership", status=403)
    call(blue, "DELETE /jobs/red.copy", status=403)

    grant(node, "red")
    assert "consume on topic blue.data" in call(red, "GET /jobs/red.copy")["error"]
    assert "job red.copy" in json.dumps(node.get("/health"))
    assert call(red, "POST /jobs/red.copy/pause")["status"] == "paused"
    assert "job red.copy" not in json.dumps(node.get("/health"))
    call(red, "POST /jobs/red.copy/resume", status=403)
    call(red, "DELETE /jobs/red.copy", status=204)


def test_job_reports_what_was_removed_while_it_was_suspended(node):
    team = Team(node, "gap")
    fill(node, "gap.data", 1)
    call(team, "POST /sql", copy("gap.copy", "gap.data"), 201)
    read(node, "gap.copy", 1)
    grant(node, "gap")
    # More than the page that the task has fetched ahead.
    for _ in range(3):
        fill(node, "gap.data", 500)
    node.call("DELETE", "/topics/gap.data/messages")
    fill(node, "gap.data", 1)
    assert "retention has passed" in node.get("/jobs/gap.copy")["error"]
    node.call("POST", "/jobs/gap.copy/take-ownership")
    wait_for("the loss", lambda: "were removed" in str(node.get("/jobs/gap.copy")["error"]))


@pytest.mark.parametrize("action", ["publish", "consume"])
def test_job_keeps_to_the_rate_of_its_owner(node, action):
    team = Team(node, action)
    job = f"{action}.copy"
    fill(node, f"{action}.data", 500)
    limit = {f"{action}_messages_per_second": 2}
    node.call("POST", "/quotas", {"name": action, "principal": f"token:{action}"} | limit)
    call(team, "POST /sql", copy(job, f"{action}.data"), 201)
    assert len(read(node, job, 3)) < 500
    assert node.get(f"/jobs/{job}")["rate_quotas"] == [action]
    node.call("DELETE", f"/quotas/{action}")
    assert len(read(node, job, 500)) == 500


def test_name_of_a_job_neither_hides_nor_blocks_another_team(node):
    early = Team(node, "early")
    fill(node, "early.data", 1)
    call(early, "POST /sql", copy("late.data", "early.data", "early.one"), 201)
    read(node, "early.one", 1)
    late = Team(node, "late")
    call(early, "POST /sql", copy("late.report", "early.data", "early.two"), 403)
    call(early, "POST /sql", copy("early.data", "early.one", "early.two"), 409)
    fill(node, "late.data", 1)
    rows = node.call("POST", "/sql", {"sql": "SELECT v FROM late.data"})["rows"]
    assert rows == [{"v": "late.data"}]
    call(late, "DELETE /jobs/late.data", status=204)
    node.call("POST", "/sql", copy("late.kept", "early.data", "early.two"))
    call(late, "DELETE /jobs/late.kept", status=403)


def sink(webhook: HTTPServer, name: str, topic: str, **options: object) -> JsonObject:
    config = {"url": f"http://127.0.0.1:{webhook.server_port}/", "signing_secret": "password"}
    return {"name": name, "type": "webhook_sink", "topic": topic, "config": config | options}


def test_team_sees_its_sink_without_secrets_and_redrives_its_dead_letters(node, webhook):
    shop = Team(node, "shop", "_dead.shop.>")
    other = Team(node, "other")
    fill(node, "shop.data", 1)
    headers = {"headers": {"X-Team": "shop"}, "secret_headers": {"Authorization": "key"}}
    body = sink(webhook, "hook", "shop.data", **headers) | {"dead_letter_topic": "_dead.shop.data"}
    node.call("POST", "/connectors", body)
    read(node, "_dead.shop.data", 1)
    call(shop, "POST /topics/_dead.shop.data/redrive")
    wait_for("the delivery", lambda: call(shop, "GET /connectors/hook")["messages"] == 1)
    sent = [(one["X-Team"], one["Authorization"]) for one in webhook.requests]
    assert sent == [("shop", API_KEY)] * 2
    assert [one["config"] for one in call(shop, "GET /connectors")["connectors"]] == [{}]
    assert call(other, "GET /connectors")["connectors"] == []
    call(other, "GET /connectors/hook", status=403)
    assert call(shop, "GET /connectors/hook")["dead_letter_topic"] == "_dead.shop.data"
    grant(node, "other", "shop.data")
    assert call(other, "GET /connectors/hook")["dead_letter_topic"] == "[hidden]"
    assert [one["name"] for one in call(other, "GET /owners")["actors"]] == ["hook"]
    grant(node, "other", "_dead.shop.data")
    assert [one["name"] for one in call(other, "GET /owners")["actors"]] == ["[hidden]"]
    shown = json.dumps([node.get("/connectors"), node.get("/audit")]) + node.log.read_text()
    assert API_KEY not in shown


def test_sink_with_unusable_headers_or_foreign_dead_letters_is_refused(node, webhook):
    node.create_topic("connectors.bad")
    for options, reason in [
        ({"headers": {"Host": "x"}}, "set by the connector"),
        ({"headers": {"Authorization": "x"}}, "is a credential"),
        ({"headers": {"a b": "x"}}, "name of a header"),
        ({"headers": {"a": "x\r\nb: y"}}, "control character"),
        ({"headers": {"a": "x"}, "secret_headers": {"A": "key"}}, "set twice"),
        ({"secret_headers": {"a": "two"}}, "control character"),
        ({"secret_headers": {"a": "missing"}}, "cannot be read"),
        ({}, "holds the dead letters"),
    ]:
        body = sink(webhook, "bad", "old.data", **options)
        status, problem = node.request("POST", "/connectors", body)
        assert status == 422 and reason in str(problem)


def test_mirror_waits_for_room_for_a_topic_and_cannot_switch_over_without_it(node, tmp_path):
    node.call("POST", "/quotas", {"name": "far", "topics": ["far.>"], "max_topics": 1})
    with Node(tmp_path) as source:
        for topic in ("far.one", "far.two"):
            fill(source, topic, 1)
        node.call("POST", "/mirrors", {"name": "far", "source": [source.url], "topics": ["far.>"]})
        wait_for("the first topic", lambda: node.request("GET", "/topics/far.one")[0] == 200)
        read(node, "far.one", 1)
        assert "max_topics" in node.get("/mirrors/far")["suspension"]["detail"]
        assert node.request("POST", "/mirrors/far/promote", {})[0] == 409
        node.call("DELETE", "/quotas/far")
        wait_for("the mirror", lambda: len(node.get("/mirrors/far")["mirrored"]) == 2)
        read(node, "far.two", 1)
        assert node.request("DELETE", "/mirrors/far?force=true")[0] == 204


def test_source_waits_for_the_grant_and_the_quota_of_its_owner(tmp_path):
    role = "/auth/roles/ops"
    admin = {"cluster": "admin"}
    quota = {"name": "q", "principal": "token:ops", "topics": ["rows"], "max_stored_bytes": 1}
    cases = [
        (("PUT", role, {"cluster": "none"}), "lacks the permission", ("PUT", role, admin)),
        (("POST", "/quotas", quota), "max_stored_bytes", ("DELETE", "/quotas/q")),
    ]
    with (
        Postgres() as postgres,
        Node(tmp_path, [*AUTHENTICATION, *connector_flags(tmp_path, [postgres.address])]) as node,
    ):
        postgres.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (0)")
        owner = Team(node, "ops")
        config = table_config(postgres, "t")
        node.call("PUT", role, admin)
        source = {"name": "rows", "type": "postgres_source", "topic": "rows", "config": config}
        assert owner.send("POST", "/connectors", source)[0] < 300
        # The admin's own source shows when a change could have arrived.
        node.call("POST", "/connectors", source | {"name": "witness", "topic": "witness"})
        read(node, "rows", 1)
        for count, (restrict, reason, lift) in enumerate(cases, 1):
            node.call(*restrict)
            assert reason in wait_until(node, "rows", status="suspended")["error"]
            postgres.run(f"INSERT INTO t VALUES ({count})")
            read(node, "witness", count + 1)
            assert len(read(node, "rows", count)) == count
            node.call(*lift)
            ids = [json.loads(one["payload"])["id"] for one in read(node, "rows", count + 1)]
            assert ids == list(range(count + 1))
