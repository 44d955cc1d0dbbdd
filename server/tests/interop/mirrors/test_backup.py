"""Restores from the archive into a new cluster, with a folder as the object store."""

import json
import re
import shutil
import subprocess
import time

import pytest
from confluent_kafka import Producer
from mirroring import create, messages, publish, url, wait_until_equal
from nodes import ADMIN_TOKEN, AUTHENTICATION, BINARIES, Node, running_cluster, wait_for

CENTS = """(module (func (export "cents") (param i64) (result i64)
  (i64.mul (local.get 0) (i64.const 100))))"""


def ctl(node, *arguments, status=0):
    command = [BINARIES / "sprawlctl", "-n", url(node), *arguments]
    command += ["--token", ADMIN_TOKEN] * (ADMIN_TOKEN in node.flags)
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == status, done
    return done.stdout + done.stderr


def restore(node, backup, topic, **fields):
    body = {"cluster_id": backup["cluster_id"], "topic": topic, **fields}
    status, text = node.request("POST", "/store/archives/restore", body)
    return status, json.loads(text)


def consume(node, count):
    """Acknowledges the next messages of the subscription, and returns their payloads."""
    got = []

    def pull():
        path = f"/subscriptions/billing/messages?max={count - len(got)}"
        got.extend(node.get(path)["messages"])
        return len(got) == count

    wait_for(f"{count} deliveries", pull)
    node.call(
        "POST",
        "/subscriptions/billing/ack",
        {"tokens": [one["ack_token"] for one in got]},
    )
    return [int(one["payload"]) for one in got]


def subscribe(node):
    node.call(
        "POST",
        "/subscribe",
        {"id": "billing", "topics": ["orders"], "from": "earliest"},
    )


def publish_apart(node, topic, numbers):
    """Publishes in a millisecond of its own, and returns the time of the last message."""
    time.sleep(0.01)
    publish(node, topic, numbers)
    time.sleep(0.01)
    return max(message["timestamp"] for message in messages(node, topic))


def last_backup(node):
    text = node.request("GET", "/metrics?format=prometheus")[1]
    return int(
        re.search(r"^sprawl_backup_timestamp_seconds (\d+)", text, re.MULTILINE)[1]
    )


def test_backup_of_three_nodes_has_all_messages_and_positions(tmp_path, store):
    with running_cluster(
        [Node(tmp_path, store, name=f"old-{n}") for n in "123"]
    ) as old:
        old[0].create_topic("orders")
        old[0].create_topic("wide", 6)
        old[0].create_topic("empty")
        subscribe(old[0])
        publish(old[0], "orders", range(20))
        publish(old[0], "wide", range(300))
        assert last_backup(old[1]) == 0
        assert "is complete up to" in ctl(old[1], "backup")
        # This backup has no new message to upload, only a position.
        assert consume(old[0], 5) == list(range(5))
        backup = old[2].call("POST", "/backup")
        wide = messages(old[0], "wide")
        wait_for("the metric on another node", lambda: last_backup(old[0]) > 0)
    counts = {one["topic"]: sum(one["end_offsets"]) for one in backup["archived"]}
    assert (counts["orders"], counts["wide"], counts["empty"]) == (20, 300, 0)
    with Node(tmp_path, store, name="new") as new:
        for topic in ("orders", "wide", "empty"):
            status, report = restore(new, backup, topic)
            assert (status, report["message_count"], report["lost"]) == (
                200,
                counts[topic],
                0,
            )
        assert messages(new, "wide") == wide
        assert consume(new, 15) == list(range(5, 20))


def test_backup_needs_an_object_store(tmp_path):
    with Node(tmp_path) as node:
        assert node.request("POST", "/backup")[0] == 409
        assert "has no object store" in ctl(node, "backup", status=1)


@pytest.mark.long
def test_backup_fails_while_the_store_is_missing(tmp_path, store):
    with Node(tmp_path, store) as node:
        node.call("POST", "/backup")
        recorded = last_backup(node)
        publish(node, "orders", range(3))
        (tmp_path / "objects").rename(tmp_path / "unmounted")
        status, text = node.request("POST", "/backup")
        assert (status, last_backup(node)) == (503, recorded)
        assert "the backup is incomplete" in text


def test_backup_has_users_and_is_audited(tmp_path, store):
    with Node(tmp_path, store + AUTHENTICATION, name="old") as old:
        old.create_user("ada", "a long password", ["monitor"])
        backup = old.call("POST", "/backup")
        assert backup["users"] == 1
        wait_for(
            "the audit event",
            lambda: '"action":"backup"' in old.request("GET", "/audit")[1],
        )
    with Node(tmp_path, store + AUTHENTICATION, name="new") as new:
        new.call(
            "POST",
            "/store/archives/restore-access",
            {"cluster_id": backup["cluster_id"]},
        )
        new.call(
            "POST", "/auth/login", {"username": "ada", "password": "a long password"}
        )


def test_restore_reports_the_time_of_its_newest_message(tmp_path, store):
    with Node(tmp_path, store, name="old") as old:
        last_before_cut = publish_apart(old, "cut", range(3))
        newest = publish_apart(old, "orders", range(3))
        publish(old, "cut", range(3, 6))
        subscribe(old)
        consume(old, 3)
        backup = old.call("POST", "/backup")
    with Node(tmp_path, store, name="new") as new:
        assert restore(new, backup, "orders")[1]["newest_message"] == newest
        assert restore(new, backup, "cut", until=newest)[1]["newest_message"] == last_before_cut


def test_restored_topic_outlives_the_archive_of_its_source(tmp_path, store):
    with Node(tmp_path, store, name="old") as old:
        until = publish_apart(old, "orders", range(3))
        original = messages(old, "orders")
        publish(old, "orders", range(3, 6))
        backup = old.call("POST", "/backup")
    with Node(tmp_path, store, name="new") as new:
        ctl(new, "restore", "--archive", "--until", until)
        left = new.call("POST", "/store/archives/copy-status", {"topic": "orders"})
        assert left == {"partitions_left": 0, "bytes_left": 0, "problem": None}
        [source] = tmp_path.glob(f"*/{backup['cluster_id']}")
        shutil.rmtree(source)
        new.kill()
        new.start()
        new.wait_until_ready()
        assert messages(new, "orders") == original


def test_transaction_that_one_topic_has_not_archived_is_aborted_in_the_other(tmp_path, store):
    def transfer(producer, name):
        producer.begin_transaction()
        for topic in "debits", "credits":
            producer.produce(topic, name)
        producer.commit_transaction(30)

    def payloads(node, topic):
        return [one["payload"] for one in messages(node, topic)]

    with Node(tmp_path, store, name="old") as old:
        old.create_topic("debits")
        old.create_topic("credits")
        producer = Producer({"bootstrap.servers": old.address, "transactional.id": "bank"})
        producer.init_transactions(30)
        transfer(producer, "whole")
        backup = old.call("POST", "/backup")
        [source] = tmp_path.glob(f"*/{backup['cluster_id']}")
        # Partition ids rise, so the last folder is that of the credits.
        credits = max((source / "state").iterdir())
        shutil.copytree(credits, tmp_path / "earlier")
        transfer(producer, "partial")
        old.call("POST", "/backup")
    shutil.rmtree(credits)
    shutil.copytree(tmp_path / "earlier", credits)
    with Node(tmp_path, store, name="new") as new:
        assert "debits: 1 messages of incomplete" in ctl(new, "restore", "--archive")
        assert [payloads(new, "debits"), payloads(new, "credits")] == [["whole"], ["whole"]]


def test_restore_until_warns_of_a_topic_whose_messages_are_all_later(tmp_path, store):
    with Node(tmp_path, store, name="old") as old:
        old.create_topic("unused")
        until = publish_apart(old, "orders", range(3))
        publish(old, "orders", range(3, 6))
        publish(old, "later", range(3))
        old.call("POST", "/backup")
    with Node(tmp_path, store, name="new") as new:
        output = ctl(new, "restore", "--until", until, "unused", "orders", "later")
        assert re.findall(r"topic '(\w+)' was restored empty", output) == ["later"], output


def test_restore_until_warns_only_of_unarchived_messages_before_that_time(tmp_path, store):
    with Node(tmp_path, store, name="old") as old:
        publish(old, "orders", range(3))
        publish(old, "lacking", range(3))
        old.call("POST", "/backup")
        # The unarchived entries of `orders` start before the time, but its messages do not.
        subscribe(old)
        until = publish_apart(old, "lacking", range(3, 6))
        publish(old, "orders", range(3, 6))
        publish(old, "lacking", range(6, 9))
        ctl(old, "backup", "--no-archive")
    with Node(tmp_path, store, name="new") as new:
        assert "may lack messages" in ctl(new, "restore", "--until", until, "lacking", status=1)
        assert "may lack messages" not in ctl(new, "restore", "--until", until, "orders")
        assert len(messages(new, "orders")) == 3


def test_restore_until_cuts_within_and_between_segments(tmp_path, store):
    with Node(tmp_path, store, name="old") as old:
        old.create_topic("orders")
        subscribe(old)
        times = {10: publish_apart(old, "orders", range(10))}
        times[20] = publish_apart(old, "orders", range(10, 20))
        old.call("POST", "/backup")
        times[30] = publish_apart(old, "orders", range(20, 30))
        publish_apart(old, "orders", range(30, 40))
        publish(old, "later", range(3))
        consume(old, 35)
        backup = old.call("POST", "/backup")
        original = messages(old, "orders")
    with Node(tmp_path, store, name="new") as new:
        for count, until in {
            0: "2020-01-01T00:00:00Z",
            10: times[10],
            20: times[20],
        }.items():
            status, report = restore(new, backup, "orders", until=until)
            assert (status, report["message_count"], report["left_out"]) == (
                200,
                count,
                40 - count,
            )
            assert messages(new, "orders") == original[:count]
            assert restore(new, backup, "orders", until=times[30])[0] == 409
            new.call("DELETE", "/subscriptions/billing")
            new.call("DELETE", "/topics/orders")
        assert restore(new, backup, "orders", until="2999-01-01")[0] == 422
        assert ctl(new, "restore", "--until", "yesterday", status=2).count("invalid time") == 1
        assert "orders: 10 later messages left out" in ctl(
            new, "restore", "--until", times[30]
        )
        assert messages(new, "later") == []
        publish(new, "orders", range(100, 103))
        assert consume(new, 3) == [100, 101, 102]
        continued = messages(new, "orders")
        assert continued[:30] == original[:30]
        assert [one["offset"] for one in continued] == list(range(33))
        new.kill()
        new.start()
        new.wait_until_ready()
        assert messages(new, "orders") == continued
        second = new.call("POST", "/backup")
        ctl(new, "archive", "verify")
    # A restored cluster's own archive refers to the cut segment, and can be cut again.
    with Node(tmp_path, store, name="third") as third:
        assert restore(third, second, "orders")[0] == 200
        assert messages(third, "orders") == continued
        third.call("DELETE", "/topics/orders")
        assert restore(third, second, "orders", until=times[10])[0] == 200
        publish(third, "orders", [200])
        third.call("POST", "/backup")
        ctl(third, "archive", "verify")
        assert [int(one["payload"]) for one in messages(third, "orders")] == [
            *range(10),
            200,
        ]


def test_restore_until_reports_purges_and_refuses_compacted_history(tmp_path, store):
    with Node(tmp_path, [*store, "--disk-to-cloud-age", "1s"], name="old") as old:
        old.call("PUT", "/topics/prices", {"compaction": True})
        old.create_topic("purged")
        publish(old, "purged", range(5))
        early = publish_apart(old, "prices", range(7))
        old.call("DELETE", "/topics/purged/messages")
        publish(old, "purged", range(5, 8))
        publish_apart(old, "prices", range(7, 14))
        old.call("POST", "/backup")
        wait_for("compaction", lambda: len(messages(old, "prices")) == 7)
        backup = old.call("POST", "/backup")
    with Node(tmp_path, store, name="new") as new:
        status, report = restore(new, backup, "purged", until=early)
        assert (status, report["message_count"], report["expired"]) == (200, 0, 5)
        publish(new, "purged", [9])
        assert [one["offset"] for one in messages(new, "purged")] == [5]
        status, problem = restore(new, backup, "prices", until=early)
        assert status == 409
        assert "prices" not in new.topics()
        earliest = re.search(r"restored to (\S+) or later", problem["detail"])[1]
        assert restore(new, backup, "prices", until=earliest)[1]["message_count"] == 7


def test_catalog_comes_back_with_paused_jobs_and_connectors(tmp_path, store):
    def order(node, *amounts):
        for amount in amounts:
            node.call(
                "POST", "/publish", {"topic": "orders", "payload": f'{{"n":{amount}}}'}
            )

    def prices(node):
        return [json.loads(one["payload"])["price"] for one in messages(node, "prices")]

    def total(node):
        return [row["total"] for row in node.get("/tables/totals/rows")["rows"]]

    (tmp_path / "key").write_text("a signing secret")
    with Node(tmp_path, name="webhook") as webhook:
        # The webhook only has to be an address of this test; the sink's topic stays empty.
        flags = [*store, "--connector-secrets-dir", str(tmp_path)]
        flags += ["--connector-allow", f"127.0.0.1:{webhook.http_port}"]
        with Node(tmp_path, flags, name="old") as old:
            old.create_topic("orders")
            old.create_topic("alerts")
            for subject, kind in {
                "gone": "int",
                "kept": "string",
                "last": "long",
            }.items():
                old.call(
                    "POST",
                    f"/registry/subjects/{subject}/versions",
                    {"schema": f'"{kind}"'},
                )
            for path in ("gone", "gone?permanent=true", "last", "last?permanent=true"):
                old.call("DELETE", f"/registry/subjects/{path}")
            old.call(
                "PUT",
                "/functions/cents",
                {"wat": CENTS, "parameters": ["int"], "returns": "int"},
            )
            ctl(
                old,
                "sql",
                "CREATE STREAM prices AS SELECT cents(n) AS price FROM orders",
            )
            ctl(
                old,
                "sql",
                "CREATE TABLE totals AS SELECT k, SUM(n) AS total FROM orders GROUP BY k",
            )
            config = {"url": url(webhook), "signing_secret": "key"}
            sink = {
                "name": "hook",
                "type": "webhook_sink",
                "topic": "alerts",
                "config": config,
            }
            old.call("POST", "/connectors", sink)
            order(old, 1, 2)
            wait_for(
                "the results", lambda: prices(old) == [100, 200] and total(old) == [3]
            )
            backup = old.call("POST", "/backup")
        assert [backup[kind] for kind in ("schemas", "functions", "jobs")] == [1, 1, 2]
        with Node(tmp_path, flags, name="new") as new:
            assert "job prices was not restored" in ctl(
                new, "restore", "--catalog", status=1
            )
            early = ctl(new, "restore", "--catalog", "--until", "2020-01-01")
            assert "left out job prices: created later" in early
            report = ctl(new, "restore")
            assert "restored job prices, paused at orders/0@2" in report
            assert "restored job totals, paused at orders/0@0" in report
            assert "restored connector hook, paused at alerts/0@0" in report
            assert new.get("/registry/subjects/kept/versions/1")["id"] == 2
            assert (
                new.call("POST", "/registry/subjects/x/versions", {"schema": '"int"'})[
                    "id"
                ]
                == 4
            )
            assert new.get("/connectors/hook")["status"] == "paused"
            order(new, 4)
            assert "paused at orders/0@2" in ctl(new, "restore", "--catalog")
            for job in ("prices", "totals"):
                assert new.get(f"/jobs/{job}")["status"] == "paused"
                new.call("POST", f"/jobs/{job}/resume")
            wait_for(
                "the results",
                lambda: prices(new) == [100, 200, 400] and total(new) == [7],
            )


def test_mirrored_topic_comes_back_writable_without_its_mirror(tmp_path, store):
    with (
        Node(tmp_path, name="source") as source,
        Node(tmp_path, store, name="old") as old,
    ):
        publish(source, "orders", range(10))
        create(old, [url(source)], "orders")
        wait_until_equal(source, old, "orders")
        old.call("POST", "/backup")
        original = messages(source, "orders")
    with Node(tmp_path, store, name="new") as new:
        ctl(new, "restore")
        assert new.get("/mirrors")["mirrors"] == []
        assert messages(new, "orders") == original
        publish(new, "orders", [10])
        assert len(messages(new, "orders")) == 11
