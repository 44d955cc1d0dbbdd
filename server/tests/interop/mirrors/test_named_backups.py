"""Named backups: their independence of the cluster, their schedules, and their restore."""

import json
import os
import shutil
import time

import pytest
from confluent_kafka import Producer
from mirroring import messages, publish
from nodes import AUTHENTICATION, ROOT, Node, running_cluster, wait_for
from test_backup import consume, ctl, publish_apart, subscribe

TOTALS = "CREATE TABLE totals AS SELECT k, SUM(n) AS total FROM sales GROUP BY k"


@pytest.fixture
def vault(tmp_path):
    """A folder for backups, apart from any object store."""
    (tmp_path / "vault").mkdir()
    return str(tmp_path / "vault")


def names(node):
    return [one["name"] for one in node.get("/backups")["backups"]]


def objects(folder):
    return sorted(folder.glob("backups/*/data/*"), key=lambda path: path.stat().st_size)


def sell(node, amount):
    node.call("POST", "/publish", {"topic": "sales", "payload": json.dumps({"n": amount})})


def await_total(node, total):
    def totals():
        return [row["total"] for row in node.get("/tables/totals/rows")["rows"]]

    wait_for(f"a total of {total}", lambda: totals() == [total])


def test_deleted_topic_comes_back_under_any_name(tmp_path, store):
    with Node(tmp_path, store) as node:
        node.create_topic("orders")
        subscribe(node)
        publish(node, "orders", range(20))
        assert consume(node, 5) == list(range(5))
        ctl(node, "backup", "--name", "before")
        original = messages(node, "orders")
        publish(node, "orders", range(20, 30))
        assert "exists" in ctl(node, "backup", "--name", "before", status=1)
        assert "'orders' exists" in ctl(node, "restore", "--backup", "before", "orders", status=1)
        assert "only into an empty cluster" in ctl(node, "restore", "--backup", "before", status=1)
        node.call("DELETE", "/subscriptions/billing")
        node.call("DELETE", "/topics/orders")
        ctl(node, "restore", "--backup", "before", "orders", "--as", "copy")
        assert [one | {"topic": "orders"} for one in messages(node, "copy")] == original
        again = ["restore", "--backup", "before", "orders", "--as", "copy"]
        ctl(node, *again)
        assert "another retention" in ctl(node, *again, "--retention", "1h", status=1)
        node.call("DELETE", "/topics/copy/messages")
        assert "has lost messages" in ctl(node, *again, status=1)
        report = ctl(node, "restore", "--backup", "before", "orders", "unknown", status=1)
        assert "the backup has no topic 'unknown'" in report
        ctl(node, "backup", "delete", "before")
        node.kill()
        node.start()
        node.wait_until_ready()
        assert messages(node, "orders") == original
        publish(node, "orders", [100])
        assert consume(node, 16) == [*range(5, 20), 100]


def test_topic_restored_under_another_name_counts_a_redriven_message_once(tmp_path, store):
    with Node(tmp_path, store) as node:
        node.create_topic("orders")
        subscribe(node)
        node.call("POST", "/publish", {"topic": "orders", "payload": {"n": 1}})
        (message,) = node.get("/subscriptions/billing/messages?wait=10s")["messages"]
        rejection = {"tokens": [message["ack_token"]], "dead_letter": True}
        node.call("POST", "/subscriptions/billing/nack", rejection)
        wait_for("the topic", lambda: node.request("GET", "/topics/_dead.orders")[0] == 200)
        wait_for("the dead letter", lambda: messages(node, "_dead.orders"))
        assert node.call("POST", "/topics/_dead.orders/redrive", {})["redriven"] == 1
        ctl(node, "backup", "--name", "before")
        ctl(node, "restore", "--backup", "before", "orders", "--as", "copy")
        assert len(messages(node, "copy")) == 2
        rows = node.call("POST", "/sql", {"sql": "SELECT n FROM copy (n BIGINT)"})["rows"]
        assert rows == [{"n": 1}]


def test_restore_to_a_time_takes_a_re_created_topic_from_its_backup(tmp_path, store):
    with Node(tmp_path, store, name="old") as old:
        publish(old, "orders", range(3))
        old.call("POST", "/backup")
        original = messages(old, "orders")
        until = publish_apart(old, "orders", [3])
        old.call("DELETE", "/topics/orders")
        publish(old, "orders", [4])
        old.call("POST", "/backup")
    with Node(tmp_path, store, name="new") as new:
        report = ctl(new, "restore", "orders", "--until", until, status=1)
        assert "lacks its messages after" in report
        assert messages(new, "orders") == original


def test_cluster_comes_back_whole_from_a_folder(tmp_path, vault):
    with Node(tmp_path, name="old") as old:
        old.create_topic("orders", 4)
        old.create_topic("sales")
        publish(old, "orders", range(200))
        old.call("POST", "/sql", {"sql": TOTALS})
        sell(old, 5)
        await_total(old, 5)
        # Only the job's state has this amount now.
        old.call("DELETE", "/topics/sales/messages")
        ctl(old, "backup", "--name", "all", "--location", vault)
        original = messages(old, "orders")
    nodes = [Node(tmp_path, name=f"new-{n}") for n in "123"]
    with running_cluster(nodes) as new:
        ctl(new[1], "restore", "--backup", "all", "--location", vault)
        assert messages(new[1], "orders") == original
        sell(new[1], 2)
        await_total(new[1], 7)
        wait_for(
            "three replicas of each partition",
            lambda: all(len(one["in_sync"]) == 3 for one in new[1].partitions("orders")),
        )
        new[0].kill()
        publish(new[2], "orders", [200])
        assert len(messages(new[2], "orders")) == 201


@pytest.mark.parametrize("topics", [[], ["ledger"]])
def test_open_transaction_is_aborted_and_hides_no_committed_one(tmp_path, vault, topics):
    def begin(node, name, partitions):
        producer = Producer({"bootstrap.servers": node.address, "transactional.id": name})
        producer.init_transactions(30)
        producer.begin_transaction()
        for partition in partitions:
            producer.produce("ledger", name, partition=partition)
        assert producer.flush(30) == 0
        return producer

    with Node(tmp_path, name="old") as old:
        old.create_topic("ledger", 2)
        unfinished = begin(old, "open", [0])
        begin(old, "committed", [0, 1]).commit_transaction(30)
        wait_for("the commit", lambda: old.get("/topics/ledger/messages?partition=1")["messages"])
        ctl(old, "backup", "--name", "busy", "--location", vault)
        unfinished.commit_transaction(30)
    with Node(tmp_path, name="new") as new:
        ctl(new, "restore", "--backup", "busy", "--location", vault, *topics)
        assert [one["payload"] for one in messages(new, "ledger")] == ["committed"] * 2


def test_backup_of_format_1_restores(tmp_path, store):
    fixture = ROOT / "server/tests/fixtures/backup-1"
    shutil.copytree(fixture, tmp_path / "objects", dirs_exist_ok=True)
    with Node(tmp_path, store) as node:
        ctl(node, "restore", "--backup", "fixture")
        assert [int(one["payload"]) for one in messages(node, "orders")] == list(range(20))
        assert consume(node, 15) == list(range(5, 20))
        sell(node, 2)
        await_total(node, 7)


def test_later_backup_shares_objects_and_outlives_the_earlier_one(tmp_path, store):
    with Node(tmp_path, store) as node:
        for number in range(20):
            publish(node, "orders", [number], payload=os.urandom(50_000).hex())
        first = node.call("POST", "/backup")
        publish(node, "orders", [20])
        second = node.call("POST", "/backup")
        assert second["uploaded_bytes"] < first["bytes"] / 20
        ctl(node, "backup", "delete", first["name"])
        assert names(node) == [second["name"]]
        ctl(node, "backup", "verify", second["name"])
        ctl(node, "backup", "delete", second["name"])
        assert objects(tmp_path / "objects") == []


def test_requests_of_a_backup_follow_the_changed_partitions(tmp_path, store):
    # More than the requests that do not depend on the partitions, so the division drops those.
    partitions = 64

    def requests(node):
        return sum(node.get("/metrics?format=json")["object_store"]["requests"].values())

    def requests_per_partition(node):
        before = requests(node)
        node.call("POST", "/backup")
        return (requests(node) - before) // partitions

    with Node(tmp_path, store) as node:
        node.call("POST", "/backup")
        node.create_topic("orders", partitions)
        assert requests_per_partition(node) == 1
        batch = [{"topic": "orders", "key": str(key), "payload": "x"} for key in range(1_000)]
        node.call("POST", "/publish/batch", batch)
        assert requests_per_partition(node) == 9
        assert requests_per_partition(node) == 0
        node.call("POST", "/publish/batch", batch)
        before = requests(node)
        ctl(node, "backup", "--no-archive", "--name", "cheap")
        assert (requests(node) - before) // partitions == 1
        node.kill()
    with Node(tmp_path, store, name="new") as new:
        assert "restored backup cheap" in ctl(new, "restore")
        assert sum(one["message_count"] for one in new.partitions("orders")) == 2 * len(batch)


def test_later_backup_replaces_a_truncated_object(tmp_path, store):
    with Node(tmp_path, store) as node:
        publish(node, "orders", [1], payload=os.urandom(50_000).hex())
        node.call("POST", "/backup")
        os.truncate(objects(tmp_path / "objects")[-1], 1_000)
        ctl(node, "backup", "verify", node.call("POST", "/backup")["name"])


@pytest.mark.parametrize("fault", ["flipped", "missing"])
def test_damaged_object_is_named_and_nothing_is_restored(tmp_path, store, fault):
    with Node(tmp_path, store, name="old") as old:
        publish(old, "small", [1])
        publish(old, "orders", [1], payload=os.urandom(50_000).hex())
        ctl(old, "backup", "--name", "broken")
    largest = objects(tmp_path / "objects")[-1]
    content = bytearray(largest.read_bytes())
    content[1_000] ^= 1
    largest.write_bytes(content)
    if fault == "missing":
        largest.unlink()
    with Node(tmp_path, store, name="new") as new:
        assert largest.name in ctl(new, "backup", "verify", "broken", status=1)
        assert largest.name in ctl(new, "restore", "--backup", "broken", status=1)
        assert not {"small", "orders"} & set(new.topics())


def test_encrypted_backup_needs_its_root_key_and_has_the_users(tmp_path, vault):
    def key(name):
        path = tmp_path / name
        if not path.exists():
            path.touch(0o600)
            path.write_text(os.urandom(32).hex())
        return ["--encryption-key-file", str(path), *AUTHENTICATION]

    place = ["--location", vault]
    with Node(tmp_path, key("right"), name="old") as old:
        publish(old, "orders", [1], payload="a secret")
        old.create_user("ada", "a long password", ["monitor"])
        ctl(old, "backup", "--name", "locked", *place)
    assert not any(b"a secret" in path.read_bytes() for path in objects(tmp_path / "vault"))
    for name, flags in {"wrong": key("other"), "keyless": []}.items():
        with Node(tmp_path, flags, name=name) as new:
            assert "root key" in ctl(new, "backup", "verify", "locked", *place, status=1)
            assert "root key" in ctl(new, "restore", "--backup", "locked", *place, status=1)
            assert "orders" not in new.topics()
    with Node(tmp_path, key("right"), name="new") as new:
        ctl(new, "restore", "--backup", "locked", *place)
        assert new.payloads("orders") == ["a secret"]
        new.call("POST", "/auth/login", {"username": "ada", "password": "a long password"})


def test_restore_continues_after_its_node_is_killed(tmp_path, store):
    with Node(tmp_path, store, name="old") as old:
        old.create_topic("orders", 32)
        for first in range(0, 400, 20):
            publish(old, "orders", range(first, first + 20), payload=os.urandom(5_000).hex())
        ctl(old, "backup", "--name", "all")
        original = messages(old, "orders")
        cluster = old.get("/backups/all")["cluster_id"]
    shutil.rmtree(tmp_path / "objects" / cluster)
    with Node(tmp_path, store, name="new") as new:
        new.call("POST", "/backups/all/restore")
        while "orders" not in new.topics():
            assert new.get("/backup-operations")["operations"][0]["error"] is None
            time.sleep(0.005)
        new.kill()
        new.start()
        new.wait_until_ready()
        wait_for(
            "the end of the restore",
            lambda: new.get("/backup-operations")["operations"][0]["status"] == "complete",
            60,
        )
        assert messages(new, "orders") == original


def test_schedule_keeps_its_newest_backups_and_reports_failure(tmp_path, store, vault):
    def is_failing():
        return "backups_failing" in node.request("GET", "/health")[1]

    def complete():
        operations = node.get("/backup-operations")["operations"]
        return [one["backup"] for one in operations if one["status"] == "complete"]

    with Node(tmp_path, store) as node:
        ctl(node, "backup", "--name", "manual")
        ctl(node, "backup", "schedule", "often", "--every", "1s", "--keep", "2")
        wait_for("four backups", lambda: len(complete()) >= 4)
        first = complete()[1]
        kept = names(node)
        assert "manual" in kept
        assert first not in kept
        assert not is_failing()
        ctl(node, "backup", "schedule", "often", "--every", "1s", "--location", vault)
        shutil.rmtree(vault, ignore_errors=True)
        wait_for("a health finding", is_failing, 60)
        ctl(node, "backup", "unschedule", "often")
        wait_for("the end of the finding", lambda: not is_failing())
