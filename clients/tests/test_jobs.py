"""Each SDK as a job queue: sharing work, errors on dead letters, and scheduling."""

import contextlib
import time
from datetime import datetime
from pathlib import Path

import pytest
from drivers import Driver, publish, stored_messages
from nodes import Node, wait_for
from servers import Proxy, Worker
from test_encryption import OLD, write_keyring
from test_workers import pull_sizes, receive


@pytest.fixture
def driver(language: str, proxy: Proxy, topic: str) -> Driver:
    return Driver(language, [proxy], topic)


def dead_letter_error(node: Node, topic: str) -> str | None:
    dead = f"_dead.{topic}"
    wait_for("a dead letter", lambda: node.request("GET", f"/topics/{dead}")[0] == 200)
    (letter,) = node.get(f"/topics/{dead}/messages?offset=0&wait=30s")["messages"]
    return letter["headers"].get("Sprawl-Dead-Error")


def test_busy_worker_gives_back_its_buffer_with_its_attempts(
    driver: Driver, node: Node, proxy: Proxy, topic: str
) -> None:
    publish(node, topic, [None])
    proxy.pull_size = 6
    with Worker(driver, subscription=topic, concurrency=2, max_deliver=1) as worker:
        # While this handler runs, every pull is a prefetch.
        worker.next()
        publish(node, topic, [None] * 6)
        second = worker.next()
        wait_for("the release", lambda: proxy.seen("release"))
        assert receive(node, topic, 5) == dict.fromkeys(range(1, 6), 1)
        pulls = len(pull_sizes(proxy))
        second.succeed()
        wait_for("the next pull", lambda: len(pull_sizes(proxy)) > pulls)
        assert pull_sizes(proxy)[pulls] == 1


@pytest.mark.long
def test_lone_worker_gets_back_its_messages_in_order(
    driver: Driver, node: Node, proxy: Proxy, topic: str
) -> None:
    publish(node, topic, "a")
    proxy.pull_size = 3
    with Worker(driver, subscription=topic, concurrency=2) as worker:
        worker.next()
        publish(node, topic, "bbbbbb")
        slow = worker.next()
        wait_for("the release", lambda: proxy.seen("release"))
        slow.succeed()
        assert [worker.next().succeed().number for _ in range(5)] == [1, 2, 3, 4, 5]


@pytest.mark.long
def test_slow_jobs_after_quick_ones_start_on_every_worker(
    driver: Driver, node: Node, topic: str
) -> None:
    with contextlib.ExitStack() as stack:
        quick = stack.enter_context(Worker(driver, subscription=topic))
        publish(node, topic, [None] * 103)
        for _ in range(100):
            quick.next().succeed()
        others = [stack.enter_context(Worker(driver, subscription=topic)) for _ in range(2)]
        calls = [worker.next() for worker in [quick, *others]]
        assert {call.number: call.attempt for call in calls} == {100: 1, 101: 1, 102: 1}


@pytest.mark.long
def test_dead_letter_carries_the_last_error(driver: Driver, node: Node, topic: str) -> None:
    publish(node, topic, "a")
    with Worker(driver, subscription=topic, max_deliver=2, retry_delay=0.01) as worker:
        worker.next().fail("first")
        worker.next().fail("second " + "€" * 1000)
        error = dead_letter_error(node, topic)
    assert error and "second €" in error and len(error.encode()) <= 1024


@pytest.mark.long
def test_error_stays_with_a_worker_that_decrypts(
    driver: Driver, node: Node, topic: str, tmp_path: Path
) -> None:
    keyring = write_keyring(tmp_path / "keys", OLD)
    driver.produce(1, keyring=keyring)
    with Worker(driver, subscription=topic, max_deliver=1, keyring=keyring) as worker:
        worker.next().fail("a secret")
        assert dead_letter_error(node, topic) is None


@pytest.mark.long
def test_message_is_scheduled_for_a_time(driver: Driver, node: Node, topic: str) -> None:
    due = int(time.time()) + 3600
    driver.produce(1, deliver_at=due)
    driver.produce(1, deliver_at=due - 7200)
    future, past = stored_messages(node, topic)
    assert abs(datetime.fromisoformat(future["deliver_at"]).timestamp() - due) < 60
    assert not past.get("deliver_at")
