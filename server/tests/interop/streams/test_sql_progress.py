"""A job that makes no progress says why."""

import time

from confluent_kafka import Producer
from nodes import Node, wait_for
from sql_jobs import publish, run

PER_SECOND = "SELECT window_start, COUNT(*) AS n FROM {} GROUP BY TUMBLE(ts, INTERVAL '1' SECOND)"


def wait_for_cause(node, job, words):
    def status_with_cause():
        status = node.get(f"/jobs/{job}")
        return status if words in (status["waiting_for"] or "") else None

    return wait_for(f"the cause {words!r}", status_with_cause)


def is_in_health(node, job):
    findings = node.get("/health")["findings"]
    return any(one["code"] == "jobs_stalled" and job in one["detail"] for one in findings)


def test_rows_ahead_of_the_clock_stall_a_job(tmp_path):
    with Node(tmp_path) as node:
        publish(node, "readings", [{"ts": int(time.time() + 3600) * 1000}])
        run(node, f"CREATE STREAM counts AS {PER_SECOND.format('readings')}")
        assert wait_for_cause(node, "counts", "in the future")["stalled"]
        wait_for("the finding", lambda: is_in_health(node, "counts"))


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
