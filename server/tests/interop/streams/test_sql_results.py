"""The results of jobs and queries, compared with SQLite's for seeded random inputs and queries."""

import contextlib
import json
import os
import random
import threading

import pytest
import sql_reference as reference
from nodes import Node, running_cluster, wait_for
from sql_jobs import messages, publish, results, run, settle
from sql_reference import FORMS, as_multiset

SEEDS = range(int(os.environ.get("SQL_SEEDS", "2")))
PARTITIONS = 3


class Inputs:
    """Two streams and a table, on a node and for SQLite."""

    def __init__(self, node, prefix, rng, count):
        self.topics = {name: f"{prefix}_{name}" for name in "abc"}
        self.rows = {name: reference.events(rng, count) for name in "ab"}
        shift = self.rows["a"][0]["ts"] - self.rows["b"][0]["ts"]
        for row in self.rows["b"]:
            row["ts"] += shift
        changes = [{**row, "id": row["id"] % 8} for row in reference.events(rng, 30)]
        self.rows["c"] = list({row["id"]: row for row in changes}.values())
        node.create_topic(self.topics["a"], PARTITIONS)
        node.create_topic(self.topics["b"], PARTITIONS)
        node.call("PUT", f"/topics/{self.topics['c']}", {"compaction": True})
        publish(node, self.topics["c"], changes, key="id")

    def close_windows(self, node):
        # The ids are message keys, and so many reach every partition.
        last = dict.fromkeys(reference.COLUMNS) | {"ts": reference.FAR_FUTURE}
        for name in "ab":
            publish(node, self.topics[name], [last | {"id": -n} for n in range(1, 40)], key="id")

    def create(self, node, job, query, rng):
        parallelism = rng.choice([1, 2, 3]) if query.may_be_parallel else 1
        options = f"parallelism = {parallelism}, partitions = {rng.choice([1, 2])}"
        if "INTERVAL" in query.streaming:
            options += f", grace = '{reference.DISORDER}ms', idle_timeout = '1h'"
        select = query.streaming.format(**self.topics)
        run(node, f"CREATE {query.kind} {job} WITH ({options}) AS {select}")

    def check(self, node, job, query):
        status = settle(node, job)
        expected = as_multiset(reference.evaluate(query.batch, self.rows))
        assert messages(node, status["errors_topic"]) == [], query
        if query.kind == "TABLE":
            assert as_multiset(node.get(f"/tables/{job}/rows")["rows"]) == expected, query
        if "INTERVAL" in query.streaming or query.kind == "STREAM":
            assert as_multiset(results(node, job)) == expected, query
        else:
            newest = {one["key"]: one["payload"] for one in messages(node, job)}
            assert as_multiset(json.loads(row) for row in newest.values() if row) == expected, query
        return expected


@pytest.mark.parametrize("seed", SEEDS)
def test_jobs_and_queries_equal_sqlite(node, name, seed):
    rng = random.Random(seed)
    inputs = Inputs(node, name, rng, 300)
    queries = {f"{name}_{form}": reference.query(rng, form) for form in FORMS}
    for topic in "ab":
        publish(node, inputs.topics[topic], inputs.rows[topic][:100], key="id")
    for job, query in queries.items():
        inputs.create(node, job, query, rng)
    for topic in "ab":
        publish(node, inputs.topics[topic], inputs.rows[topic][100:], key="id")
    inputs.close_windows(node)
    compared = 0
    for job, query in queries.items():
        expected = inputs.check(node, job, query)
        once = run(node, query.streaming.format(**inputs.topics))
        assert (as_multiset(once["rows"]), once["skipped"]) == (expected, 0), query
        run(node, f"DROP JOB {job}")
        compared += expected.total()
    assert compared > 100


@pytest.mark.parametrize("kills", [2, pytest.param(10, marks=pytest.mark.long)])
def test_each_result_appears_once_while_nodes_are_killed(tmp_path, kills):
    rng = random.Random(kills)
    with running_cluster([Node(tmp_path, name=f"node-{n}") for n in (1, 2, 3)]) as nodes:
        inputs = Inputs(nodes[0], "in", rng, 300 * kills)
        queries = {f"out_{form}": reference.query(rng, form) for form in FORMS}
        for job, query in queries.items():
            inputs.create(nodes[0], job, query, rng)
        for round_number in range(kills):
            victim = nodes[round_number % 3]
            other = nodes[(round_number + 1) % 3]
            killer = threading.Timer(rng.uniform(0.05, 0.2), victim.kill)
            killer.start()
            for first in range(300 * round_number, 300 * (round_number + 1), 20):
                for topic in "ab":
                    rows = inputs.rows[topic][first : first + 20]
                    publish_until_stored(other, inputs.topics[topic], rows)
            killer.join()
            victim.start()
            victim.wait_until_ready()
        inputs.close_windows(nodes[0])
        assert sum(inputs.check(nodes[1], job, query).total() for job, query in queries.items())


def publish_until_stored(node, topic, rows):
    batch = [
        {"topic": topic, "id": str(row["id"]), "key": str(row["id"]), "payload": json.dumps(row)}
        for row in rows
    ]

    def is_stored():
        with contextlib.suppress(OSError):
            return node.request("POST", "/publish/batch", batch)[0] == 200
        return False

    wait_for("a batch to be stored", is_stored, 60)
