"""Closing, seeking and changing settings with each SDK."""

import pytest
from drivers import Driver, publish
from nodes import wait_for
from servers import Worker


@pytest.fixture
def driver(language, proxy, topic):
    return Driver(language, [proxy], topic)


def test_close_returns_prefetched_messages(driver, node, proxy, topic):
    publish(node, topic, [None] * 5)
    proxy.pull_size = 5
    driver.run("consume", subscription=topic, count=1, backoff=[600])
    rest = node.get(f"/subscriptions/{topic}/messages?wait=10s")["messages"]
    assert [(m["payload"], m["attempt"]) for m in rest] == [(n, 1) for n in "1234"]


def test_close_reports_unsent_messages_at_its_deadline(driver, proxy):
    proxy.refusals["batch"] = 503
    with driver.start("produce", count=3, keys=1, rate=0, close_timeout=0.2) as producer:
        assert producer.wait() == 1
        assert {"unsent": 3, "unsettled": 0} in producer.lines()
        assert sorted(line["index"] for line in producer.lines() if "error" in line) == [0, 1, 2]


def test_flush_and_close_report_a_refused_message_once(driver, node, topic):
    node.call("PATCH", f"/topics/{topic}", {"max_message_bytes": 1024})
    lines = driver.run("unobserved", payload="x" * 2000)
    assert lines == [{"flush": True, "second_flush": False, "close": True}]
    assert node.payloads(topic) == []


@pytest.mark.parametrize("option", ["token", "keyring"])
def test_blank_credential_is_an_error(driver, node, topic, tmp_path, option):
    keyring = tmp_path / "empty.keys"
    keyring.touch()
    blank = {"token": " ", "keyring": keyring}[option]
    with driver.start("produce", count=1, keys=1, rate=0, **{option: blank}) as producer:
        assert producer.wait() != 0
        assert option in producer.log().lower()
    assert node.payloads(topic) == []


def test_close_reports_acks_and_handlers_at_its_deadline(driver, node, proxy, topic):
    publish(node, topic, "ab")
    proxy.pull_size = 2
    proxy.refusals["ack"] = 503
    with Worker(driver, subscription=topic, close_timeout=0.2) as worker:
        worker.next().succeed()
        worker.next()
        worker.process.close_input()
        assert worker.process.wait() == 1
        assert worker.process.lines() == [{"unsent": 0, "unsettled": 2}]


def test_producer_logs_an_outage_and_recovers(driver, node, proxy, topic):
    proxy.refusals["batch"] = 503
    with driver.start("produce", count=1, keys=1, rate=0) as producer:
        wait_for("the warning", lambda: "unavailable" in producer.log())
        proxy.refusals.clear()
        producer.finish()
    assert node.payloads(topic) == ["0"]


def test_administration_changes_only_what_it_names(driver, node, topic):
    config = node.call("PATCH", f"/topics/{topic}", {"retention": None, "compaction": True})
    publish(node, topic, "abc")
    node.call("POST", "/consumer-groups", {"id": topic, "topics": [topic], "ack_wait": 7})
    driver.run("manage", partitions=1, subscription=topic, max_deliver=9, seek=1)
    assert node.get(f"/topics/{topic}")["config"] == config
    group = node.get(f"/subscriptions/{topic}")
    assert (group["ack_wait"], group["max_deliver"], group["pending"]) == (7, 9, 2)


def test_consumer_updates_its_subscription_and_seeks_past_its_buffer(driver, node, proxy, topic):
    publish(node, topic, [None] * 6)
    settings = {"id": topic, "topics": [topic], "from": "earliest", "max_deliver": 9}
    node.call("POST", "/subscribe", settings)
    proxy.pull_size = 6
    lines = driver.run(
        "consume", subscription=topic, count=2, seek=4, backoff=[3], update_existing=True
    )
    assert [line["payload"] for line in lines] == ["0", "1", "4"]
    updated = node.get(f"/subscriptions/{topic}")
    assert (updated["backoff"], updated["max_deliver"]) == ([3], 9)


def test_member_logs_the_settings_that_its_group_ignores(driver, node, topic):
    node.call("POST", "/consumer-groups", {"id": topic, "topics": [topic]})
    publish(node, topic, "a")
    with driver.start("consume", group=topic, count=1, backoff=[3], max_deliver=5) as member:
        member.finish()
        assert "ignored" in member.log() and "backoff" in member.log()
        assert "max_deliver" not in member.log()
