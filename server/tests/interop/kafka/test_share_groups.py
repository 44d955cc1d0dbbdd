"""Share groups with confluent-kafka."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import ShareConsumer
from nodes import Node, wait_for

WORKERS = 3


@pytest.mark.long
def test_waiting_consumers_share_one_partition(node: Node, topic: str) -> None:
    receivers: list[int] = []
    stopped = threading.Event()

    def work(number: int) -> None:
        consumer = ShareConsumer({"bootstrap.servers": f"127.0.0.1:{node.port}", "group.id": topic})
        consumer.subscribe([topic])
        while not stopped.is_set():
            receivers.extend(number for _ in consumer.poll(0.5))
        consumer.close()

    def is_even() -> bool:
        node.call("POST", "/publish", {"topic": topic, "payload": "job"})
        latest = receivers[-10 * WORKERS :]
        return all(latest.count(number) >= 9 for number in range(WORKERS))

    with ThreadPoolExecutor(WORKERS) as pool:
        workers = [pool.submit(work, number) for number in range(WORKERS)]
        try:
            wait_for("even shares", is_even, 60)
        finally:
            stopped.set()
            for worker in workers:
                worker.result()


def test_offsets_of_a_group_with_members_cannot_be_changed(node: Node, topic: str) -> None:
    positions = f"/subscriptions/{topic}.share.{topic}"
    seek = ("POST", f"{positions}/seek", {"to": "earliest"})
    changes = [seek, ("DELETE", positions), ("DELETE", f"/consumer-groups/{topic}")]

    def receives() -> bool:
        node.call("POST", "/publish", {"topic": topic, "payload": "job"})
        return len(consumer.poll(0.5)) > 0

    with ShareConsumer({"bootstrap.servers": node.address, "group.id": topic}) as consumer:
        consumer.subscribe([topic])
        wait_for("a record", receives)
        for change in changes:
            status, text = node.request(*change)
            assert status == 409 and "has Kafka members" in text, (change, status, text)

    wait_for("an empty group", lambda: not node.get(f"/consumer-groups/{topic}")["members"])
    assert node.call(*seek)["offsets"][0]["offset"] == 0
    node.call("DELETE", f"/consumer-groups/{topic}")
