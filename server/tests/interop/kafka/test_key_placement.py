"""Keys that Kafka producers and HTTP clients share."""

import json

import pytest
from confluent_kafka.admin import NewPartitions
from nodes import Node, wait_for

from clients import admin, deliver, producer, read_all, result

KEYS = [f"user-{number}" for number in range(100)]
JAVA_PARTITIONER = {"partitioner": "murmur2_random"}


def produce(node: Node, topic: str, settings: dict[str, str] | None = None) -> dict[str, int]:
    """Writes a value for each key, and returns their partitions."""
    records = [{"key": key, "value": json.dumps({"id": key})} for key in KEYS]
    reports = deliver(producer(node, settings), topic, records)
    assert [report.error() for report in reports if report.error()] == []
    return {report.key().decode(): report.partition() for report in reports}


def publish(node: Node, topic: str, keys: list[str], payload: str) -> dict[str, int]:
    """Publishes over HTTP, and returns the partition of each key."""
    batch = [{"topic": topic, "key": key, "payload": payload} for key in keys]
    stored = node.call("POST", "/publish/batch", batch)
    return {key: one["partition"] for key, one in zip(keys, stored, strict=True)}


def test_default_topic_places_keys_as_the_java_client_does(node: Node, name: str) -> None:
    node.create_topic(name, 5)
    assert publish(node, name, KEYS, "value") == produce(node, name, JAVA_PARTITIONER)
    client = admin(node)
    result(client.create_partitions([NewPartitions(name, 7)]))
    assert publish(node, name, KEYS, "value") == produce(node, name, JAVA_PARTITIONER)


@pytest.mark.parametrize(("routing", "partitions"), [("modulo", 4), ("modulo", 7), ("range", 4)])
def test_tombstones_remove_keys_that_the_default_partitioner_has_placed(
    node: Node, name: str, routing: str, partitions: int
) -> None:
    node.call("PUT", f"/topics/{name}", {"partitions": 4, "compaction": True, "routing": routing})
    placed = produce(node, name)
    node.call("PATCH", f"/topics/{name}", {"partitions": partitions})
    deleted = publish(node, name, KEYS[:60], "")
    assert any(placed[key] != partition for key, partition in deleted.items())
    # A single publish takes another path than a batch, and finds the partitions already searched.
    for key in KEYS[60:80]:
        deleted[key] = node.call("POST", "/publish", {"topic": name, "key": key})["partition"]

    messages = read_all(node, name, partitions=partitions)
    newest = {(one.key().decode(), one.partition()): one.value() for one in messages}
    assert {key for (key, _), value in newest.items() if value} == set(KEYS[80:])
    assert set(newest) == set(placed.items()) | set(deleted.items()), "no needless tombstones"
    rows = node.call("POST", "/sql", {"sql": f'SELECT COUNT(*) AS n FROM "{name}"'})["rows"]
    assert rows == [{"n": 20}]


@pytest.mark.parametrize("partitions", [4, 8])
@pytest.mark.parametrize("deletion", ["none", "earlier request", "same request"])
def test_sql_takes_the_newest_value_of_a_key_in_two_partitions(
    node: Node, name: str, deletion: str, partitions: int
) -> None:
    def create_table(suffix: str) -> str:
        table = f"{name}-{suffix}"
        node.call("POST", "/sql", {"sql": f'CREATE TABLE "{table}" AS SELECT id FROM "{name}"'})
        return table

    def counts(source: str) -> list[dict[str, int]]:
        query = f"""SELECT COUNT(*) AS n FROM "{source}" WHERE id = 'new'"""
        return node.call("POST", "/sql", {"sql": query})["rows"]

    node.call("PUT", f"/topics/{name}", {"partitions": 4, "compaction": True})
    publish(node, name, KEYS, '{"id":"first"}')
    node.call("PATCH", f"/topics/{name}", {"partitions": partitions})
    tables = [create_table("before")]
    produce(node, name)
    batch = [{"topic": name, "key": key, "payload": '{"id":"new"}'} for key in KEYS]
    if deletion == "earlier request":
        publish(node, name, KEYS, "")
    elif deletion == "same request":
        batch = [{"topic": name, "key": key, "payload": ""} for key in KEYS] + batch
    node.call("POST", "/publish/batch", batch)

    expected = [{"n": len(KEYS)}]
    assert counts(name) == expected
    tables.append(create_table("after"))
    for table in tables:
        wait_for(f"the new values in {table}", lambda table=table: counts(table) == expected)


def test_open_transaction_neither_delays_a_tombstone_nor_hides_its_key(
    node: Node, name: str
) -> None:
    node.call("PUT", f"/topics/{name}", {"partitions": 4, "compaction": True})
    transaction = producer(node, {"transactional.id": name})
    transaction.init_transactions()
    transaction.begin_transaction()
    deliver(transaction, name, [{"key": "open", "value": "{}", "partition": 0}])
    placed = produce(node, name)
    assert 0 in placed.values()
    publish(node, name, KEYS, "")
    transaction.commit_transaction()

    messages = read_all(node, name, partitions=4)
    newest = {(one.key().decode(), one.partition()): one.value() for one in messages}
    assert {key for (key, _), value in newest.items() if value} == {"open"}
