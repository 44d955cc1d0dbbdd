"""Several incidents at once on a cluster: each gets its warning, and healthy traffic gets none."""

import json
import os
import subprocess
import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition
from nodes import (
    ADMIN_TOKEN,
    AUTHENTICATION,
    BINARIES,
    Node,
    reserve_port,
    running_cluster,
    secure_nodes,
    wait_for,
)
from test_teams import Team

# The time for which `red.stops` has traffic, so that more is expected.
STEADY_SECONDS = 150
EXPECTED = {
    ("topic_silent", "red.stops", None),
    ("hot_key", "skewed", None),
    ("consumer_stalled", "red.flows", "red.absent"),
    ("consumer_stalled", "red.flows", "group"),
    ("consumer_stalled", "red.flows", "kafka"),
    ("consumer_stalled", "brief", "late"),
    ("consumer_stalled", "small", "late"),
    ("unread_expiring", "brief", "late"),
    ("unread_expiring", "small", "late"),
}


def keys(listing):
    """Leaves out the warnings about nodes, which depend on the machine."""
    return {(w["kind"], w["topic"], w["subscription"]) for w in listing["warnings"] if w["topic"]}


def prepare(node):
    for topic in ["red.stops", "red.flows"]:
        node.create_topic(topic)
    node.create_topic("skewed", 4)
    node.call("PUT", "/topics/brief", {"partitions": 1, "retention": "6m"})
    node.call("PUT", "/topics/small", {"partitions": 1, "retention_bytes": 1 << 20})
    for name in ["red.absent", "red.works"]:
        node.call("POST", "/subscribe", {"id": name, "topics": ["red.flows"]})
    node.call("POST", "/subscribe", {"id": "late", "topics": ["brief", "small"]})
    node.call("POST", "/consumer-groups", {"id": "group", "topics": ["red.flows"]})
    settings = {
        "bootstrap.servers": node.address,
        "group.id": "kafka",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "token",
        "sasl.password": ADMIN_TOKEN,
    }
    with closing(Consumer(settings)) as consumer:
        consumer.commit(offsets=[TopicPartition("red.flows", 0, 0)], asynchronous=False)


def work(node, topics=(), readers=()):
    """Sends half a second's traffic, and returns the warnings."""
    batch = [{"topic": topic, "payload": "x"} for topic in ["red.flows", "brief", *topics]]
    batch += [{"topic": "small", "payload": "x" * 10_000}]
    names = ["secret"] * 200 + [str(number) for number in range(20)]
    batch += [{"topic": "skewed", "key": key, "payload": "x"} for key in names]
    node.request("POST", "/publish/batch", batch)
    for reader in ["red.works", *readers]:
        messages = node.get(f"/subscriptions/{reader}/messages?max=100")["messages"]
        if tokens := [message["ack_token"] for message in messages]:
            node.request("POST", f"/subscriptions/{reader}/ack", {"tokens": tokens})
    time.sleep(0.5)
    found = keys(node.get("/warnings"))
    assert found <= EXPECTED
    return found


def sprawlctl(node, command):
    arguments = [BINARIES / "sprawlctl", "-n", node.url, command]
    return subprocess.check_output(
        arguments, env=os.environ | {"SPRAWL_TOKEN": ADMIN_TOKEN}, text=True
    )


def check_reports(node):
    health = node.get("/health")
    assert health["status"] == "warning"
    assert {key[0] for key in EXPECTED} <= {finding["code"] for finding in health["findings"]}
    assert node.request("GET", "/health/ready")[0] == 200
    assert 'sprawl_warnings{kind="consumer_stalled"} 5' in node.request("GET", "/metrics")[1]
    printed = sprawlctl(node, "warnings")
    print(printed)
    assert printed.count("it has no members") == 2
    assert "secret" not in printed
    assert "retention is deleting messages of topic small" in printed
    assert "retention will delete messages of topic brief" in printed
    assert "attention needed" in sprawlctl(node, "diagnose")
    assert node.log.read_text().count("topic red.stops has had no message") == 1
    own = json.loads(Team(node, "red").send("GET", "/warnings")[1])["warnings"]
    assert [(w["topic"], w["subscription"]) for w in own] == [
        ("red.flows", "red.absent"),
        ("red.stops", None),
    ]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_jobs_sinks_and_mirrors_are_watched(tmp_path):
    closed = f"127.0.0.1:{reserve_port()}"
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets/key").write_text("k" * 32)
    flags = ["--connector-allow", closed, "--connector-secrets-dir", "secrets"]
    with Node(tmp_path, AUTHENTICATION + flags) as node, Node(tmp_path, name="far") as far:
        node.call("PUT", "/topics/red.in", {"partitions": 1, "retention": "3m"})
        for name in ["works", "rests"]:
            node.call("POST", "/sql", {"sql": f'CREATE STREAM {name} AS SELECT a FROM "red.in"'})
        node.call("POST", "/jobs/rests/pause")
        config = {"url": f"http://{closed}/", "signing_secret": "key"}
        sink = {"name": "hook", "type": "webhook_sink", "topic": "red.in", "config": config}
        node.call("POST", "/connectors", sink)
        far.create_topic("far")
        node.call("POST", "/quotas", {"name": "far", "topics": ["far"], "max_stored_bytes": 1})
        node.call("POST", "/mirrors", {"name": "dr", "source": [far.url], "topics": ["far"]})
        expected = {
            ("consumer_stalled", "connector hook"),
            ("consumer_stalled", "mirror dr"),
            ("unread_expiring", "connector hook"),
            ("unread_expiring", "job rests"),
        }

        def found():
            node.call("POST", "/publish", {"topic": "red.in", "payload": '{"a": 1}'})
            far.call("POST", "/publish", {"topic": "far", "payload": "x"})
            time.sleep(1)
            listed = node.get("/warnings")["warnings"]
            return {(w["kind"], w["reader"]) for w in listed if w["reader"]}

        wait_for("all warnings", lambda: found() == expected, 170)
        print(sprawlctl(node, "warnings"))
        assert json.loads(Team(node, "red").send("GET", "/warnings")[1])["warnings"] == []
        node.call("POST", "/jobs/rests/resume")
        wait_for("one to clear", lambda: ("unread_expiring", "job rests") not in found(), 60)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_warnings_are_raised_survive_a_failure_and_clear(tmp_path):
    with running_cluster(list(secure_nodes(tmp_path))) as nodes:
        node = nodes[2]
        prepare(node)
        stop = time.monotonic() + STEADY_SECONDS
        while time.monotonic() < stop:
            work(node, ["red.stops"])
        wait_for("all warnings", lambda: work(node) == EXPECTED, 120)
        check_reports(node)

        nodes[0].kill()
        wait_for("a partial list", lambda: node.get("/warnings")["partial"], 60)
        mended = {key for key in EXPECTED if "red.stops" in key or "red.absent" in key}
        assert mended <= keys(node.get("/warnings"))
        wait_for("two to clear", lambda: not mended & work(node, ["red.stops"], ["red.absent"]), 60)


def test_loss_of_a_whole_backlog_is_reported(tmp_path):
    with Node(tmp_path) as node:
        node.call("PUT", "/topics/once", {"partitions": 1, "retention": "35s"})
        for name in ["absent", "works"]:
            node.call("POST", "/subscribe", {"id": name, "topics": ["once"]})
        node.call("POST", "/publish", {"topic": "once", "payload": "x"})
        [message] = node.get("/subscriptions/works/messages?wait=10s")["messages"]
        node.call("POST", "/subscriptions/works/ack", {"tokens": [message["ack_token"]]})

        def losses():
            listed = node.get("/warnings")["warnings"]
            return [w["subscription"] for w in listed if "retention deleted" in w["summary"]]

        assert wait_for("the loss", losses, 100) == ["absent"]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_warnings_survive_a_rolling_restart(tmp_path):
    expected = {("topic_silent", "stops", None), ("consumer_stalled", "stops", "absent")}

    def publish():
        nodes[0].request("POST", "/publish", {"topic": "stops", "payload": "x"})

    def check():
        for listing in [one.get("/warnings") for one in nodes]:
            assert listing["partial"] or keys(listing) == expected

    def repeat(action, seconds):
        for _ in range(seconds):
            action()
            time.sleep(1)

    def all_list(wanted):
        return all(keys(one.get("/warnings")) == wanted for one in nodes)

    with running_cluster([Node(tmp_path, name=f"n{at}") for at in range(3)]) as nodes:
        nodes[0].create_topic("stops")
        nodes[0].call("POST", "/subscribe", {"id": "absent", "topics": ["stops"]})
        repeat(publish, STEADY_SECONDS)
        wait_for("both warnings", lambda: all_list(expected), 120)
        for node in nodes:
            node.kill()
            node.start()
            node.wait_until_ready()
            repeat(check, 15)
        repeat(check, 110)
        assert all_list(expected)
        publish()
        wait_for("one to clear", lambda: all_list({("consumer_stalled", "stops", "absent")}), 60)
