"""A job that makes no progress says why."""

import time

import pytest
from confluent_kafka import Producer
from nodes import Node, running_cluster, wait_for
from sql_jobs import publish, run

PER_SECOND = "SELECT window_start, COUNT(*) AS n FROM {} GROUP BY TUMBLE(ts, INTERVAL '1' SECOND)"


def wait_for_cause(node, job, words):
    def status_with_cause():
        status = node.get(f"/jobs/{job}")
        return status if words in (status["waiting_for"] or "") else None

    return wait_for(f"the cause {words!r}", status_with_cause, 60)


def is_in_health(node, job):
    findings = node.get("/health")["findings"]
    return any(one["code"] == "jobs_stalled" and job in one["detail"] for one in findings)


def test_rows_ahead_of_the_clock_stall_a_job(tmp_path):
    with Node(tmp_path) as node:
        publish(node, "readings", [{"ts": int(time.time() + 3600) * 1000}])
        run(node, f"CREATE STREAM counts AS {PER_SECOND.format('readings')}")
        assert wait_for_cause(node, "counts", "in the future")["stalled"]
        wait_for("the finding", lambda: is_in_health(node, "counts"))
        assert "\nsprawl_sql_stalled_jobs 1\n" in node.request("GET", "/metrics")[1]
        run(node, "PAUSE JOB counts")
        assert "\nsprawl_sql_stalled_jobs 0\n" in node.request("GET", "/metrics")[1]


def test_job_is_stalled_while_it_rejects_every_row(node, name):
    source = node.create_topic(f"{name}_in")
    run(node, f"CREATE STREAM {name} AS SELECT n + 1 AS m FROM {source}")
    publish(node, source, [{"n": "text"}] * 10)
    assert wait_for_cause(node, name, "in succession: 10")["stalled"]
    publish(node, source, [{"n": 1}])
    wait_for("the end of the wait", lambda: node.get(f"/jobs/{name}")["waiting_for"] is None)


def test_idle_input_is_named_but_does_not_stall_a_job(node, name):
    source = node.create_topic(f"{name}_in")
    publish(node, source, [{"ts": 100}])
    run(node, f"CREATE STREAM {name} WITH (idle_timeout = '1s') AS {PER_SECOND.format(source)}")
    assert not wait_for_cause(node, name, "event time of 6000 or later")["stalled"]


def test_open_transaction_is_named(node, name):
    source = node.create_topic(f"{name}_in")
    run(node, f"CREATE STREAM {name} AS SELECT n FROM {source}")
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": name})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(source, b'{"n": 1}')
    producer.flush(30)
    wait_for_cause(node, name, f'an open transaction in partition 0 of "{source}"')
    producer.commit_transaction(30)
    wait_for("the row", lambda: node.get(f"/jobs/{name}")["rows_out"] == 1)
    assert node.get(f"/jobs/{name}")["waiting_for"] is None


@pytest.mark.long
def test_unavailable_input_and_output_are_named(tmp_path):
    with running_cluster([Node(tmp_path, name=f"node-{number}") for number in range(3)]) as nodes:
        node, victim = nodes[:2]
        node.create_topic("safe")
        node.create_topic("fragile", 6, replication=1)
        assert victim.name in [partition["leader"] for partition in node.partitions("fragile")]
        run(node, "CREATE STREAM writer WITH (topic = 'fragile', key = 'n') AS SELECT n FROM safe")
        run(node, "CREATE STREAM reader AS SELECT n FROM fragile")
        victim.kill()
        publish(node, "safe", [{"n": number} for number in range(100)])
        assert wait_for_cause(node, "writer", 'of "fragile" to accept')["stalled"]
        assert wait_for_cause(node, "reader", 'of "fragile" to become available')["stalled"]
        victim.start()
        wait_for("all rows", lambda: node.get("/jobs/reader")["rows_out"] == 100, 60)
        assert not node.get("/jobs/writer")["stalled"]
