"""Retries, prefetching and concurrency of each SDK's `run`."""

import itertools

import pytest
from drivers import Driver, publish
from nodes import wait_for
from servers import Worker


@pytest.fixture
def driver(language, proxy, topic):
    return Driver(language, [proxy], topic)


def delays(proxy):
    return [body.get("delay") for body in proxy.bodies("nack") for _ in body["tokens"]]


def pull_sizes(proxy):
    return [int(request.query["max"]) for request in proxy.seen("messages")]


def receive(node, consumer, count):
    """Pulls and acks without an SDK, and returns the attempt of each message by its number."""
    attempts = {}

    def has_all():
        path = f"/subscriptions/{consumer}"
        if messages := node.get(f"{path}/messages?wait=1s")["messages"]:
            node.call("POST", f"{path}/ack", {"tokens": [m["ack_token"] for m in messages]})
            attempts.update((int(m["payload"]), m["attempt"]) for m in messages)
        return len(attempts) >= count

    wait_for("the messages", has_all)
    return attempts


def test_default_retry_delay_grows_and_failures_are_logged(driver, node, proxy, topic):
    path = f"/subscriptions/{topic}"
    node.call("POST", "/subscribe", {"id": topic, "topics": [topic]})

    def lease():
        return node.get(f"{path}/messages?wait=10s")["messages"][0]["ack_token"]

    # Uses up attempts, so that the test need not wait for the delays.
    publish(node, topic, "a")
    node.call("POST", f"{path}/nack", {"tokens": [lease()]})
    second_attempt = lease()
    publish(node, topic, "b")
    node.call("POST", f"{path}/nack", {"tokens": [second_attempt, lease()]})
    publish(node, topic, "c")
    # One pull takes all three, so that no retry can come between them.
    proxy.pull_size = 3
    proxy.refusals["messages"] = 503
    with Worker(driver, subscription=topic) as worker:
        worker.process.wait_until("the warning", lambda: "unavailable" in worker.process.log())
        proxy.refusals.clear()
        attempts = [worker.next().fail("no database").attempt for _ in range(3)]
        wait_for("the nacks", lambda: len(delays(proxy)) == 3)
        assert dict(zip(attempts, delays(proxy))) == {1: "2000ms", 2: "8000ms", 3: "32000ms"}
        wait_for("the log", lambda: worker.process.log().count("no database") >= 3)


def test_repeated_failures_slow_the_worker_down(driver, node, topic):
    publish(node, topic, [None] * 20)
    # On a slow machine, retries are due sooner than new messages, and one message fails often.
    with Worker(driver, subscription=topic, retry_delay=0.1, max_deliver=13) as worker:
        starts = [worker.next().fail().started_at for _ in range(12)]
        assert all(later - earlier >= 0.09 for earlier, later in itertools.pairwise(starts[9:]))
        assert sorted(worker.next().succeed().number for _ in range(20)) == list(range(20))


def test_concurrent_handlers_keep_key_order_across_a_retry(driver, node, proxy, topic):
    publish(node, topic, "aabbcc")
    proxy.pull_size = 6
    with Worker(driver, group=topic, concurrency=4, backoff=[0.05]) as worker:
        a, b, c = sorted((worker.next() for _ in range(3)), key=lambda call: call.key)
        assert (a.number, b.number, c.number) == (0, 2, 4)
        a.fail()
        retried = [worker.next().succeed() for _ in range(2)]
        assert [(call.number, call.attempt) for call in retried] == [(0, 2), (1, 1)]
        for call in (c, b):
            call.succeed()
            assert worker.next().succeed().number == call.number + 1
        worker.process.finish()
    assert delays(proxy) == [None], "the group's own backoff applies"
    assert node.get(f"/subscriptions/{topic}")["pending"] == 0


def test_slow_worker_leaves_the_backlog_to_others(driver, node, proxy, topic):
    publish(node, topic, [None] * 10)
    with Worker(driver, subscription=topic) as worker:
        first = worker.next()
        assert receive(node, topic, 9) == dict.fromkeys(range(1, 10), 1)
        # The empty poll makes the handler slow.
        assert node.get(f"/subscriptions/{topic}/messages?wait=100ms")["messages"] == []
        assert pull_sizes(proxy) == [1]
        publish(node, topic, [None] * 10)
        first.succeed()
        worker.next()
        assert pull_sizes(proxy) == [1, 1]


def test_fast_consumer_pulls_in_batches_that_it_marks_as_prefetched(driver, node, proxy, topic):
    publish(node, topic, [None] * 300)
    driver.run("consume", subscription=topic, count=300)
    batches = [pull for pull in proxy.seen("messages") if pull.query["max"] != "1"]
    assert {pull.headers["Sprawl-Prefetch"] for pull in batches} == {"true"}
    assert 8 <= max(pull_sizes(proxy)) <= 100


@pytest.mark.long
def test_crash_costs_the_neighbours_no_attempt(driver, node, topic):
    publish(node, topic, [None] * 12)
    attempts = {}
    poison = 8
    for _ in range(2):
        with Worker(driver, subscription=topic, ack_wait=6) as worker:
            while (call := worker.next()).number != poison:
                attempts[call.number] = call.succeed().attempt

    def is_drained():
        attempts.update(receive(node, topic, 0))
        return node.get(f"/subscriptions/{topic}")["pending"] == 0

    wait_for("the remaining messages", is_drained)
    assert attempts.pop(poison) > 1
    assert list(attempts.values()) == [1] * 11


@pytest.mark.long
def test_rebalance_costs_buffered_messages_no_attempt(driver, node, proxy, topic):
    topic = node.create_topic(f"{topic}-wide", partitions=2)
    for partition in (0, 1):
        messages = [{"key": f"k{partition}", "payload": str(n)} for n in range(4)]
        node.call("POST", f"/topics/{topic}/partitions/{partition}/append", {"messages": messages})
    proxy.pull_size = 8
    with Worker(driver, topic=topic, group=topic, ack_wait=6, concurrency=2) as worker:
        running = [worker.next(), worker.next()]
        member = node.call("POST", "/subscribe", {"group": topic})["id"]
        wait_for("the release", lambda: proxy.seen("release"))
        for call in running:
            call.succeed()
        assert receive(node, member, 3) == {1: 1, 2: 1, 3: 1}
