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
