"""Three nodes under load, while partition leaders are killed and restarted.

KAFKA_KILLS sets the number of kills.
"""

import os
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from confluent_kafka import KafkaException, TopicPartition
from nodes import Node, running_cluster, wait_for

from clients import consumer, producer, read_all

KILLS = int(os.environ.get("KAFKA_KILLS", "3"))
PARTITIONS = 6
INPUT = "input"
OUTPUT = "output"
GROUP = "transformer"
# The load is a burst of this many records every 10 ms.
BURST_RECORDS = 12
TRANSACTION_RECORDS_MAX = 5000
RECOVERY_SECONDS_MAX = 90
CALL_TIMEOUT_SECONDS = 10


class ClientHangError(Exception):
    """A call to librdkafka has outlasted its own timeout; see docs/reference/compatibility.md."""


def call_with_watchdog(operation, *arguments):
    """Runs a call on its own thread, which is abandoned if the call ignores its timeout."""
    result = Future()

    def run():
        try:
            result.set_result(operation(*arguments))
        except KafkaException as exception:
            result.set_exception(exception)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(CALL_TIMEOUT_SECONDS + 5)
    if thread.is_alive():
        raise ClientHangError
    return result.result()


@pytest.fixture
def cluster(tmp_path):
    nodes = [Node(tmp_path, name=f"node-{number}") for number in (1, 2, 3)]
    with running_cluster(nodes):
        for topic in (INPUT, OUTPUT):
            nodes[0].create_topic(topic, PARTITIONS)
        yield nodes


class Workload:
    """An idempotent producer of numbers, and a loop that copies them in transactions."""

    def __init__(self, cluster):
        self.node = cluster[0]
        self.settings = {
            "bootstrap.servers": ",".join(node.address for node in cluster),
            "reconnect.backoff.max.ms": 500,
        }
        self.stop_producing = threading.Event()
        self.stop = threading.Event()
        # The number of acknowledged records, and the committed input offset, of each partition.
        self.acknowledged = [0] * PARTITIONS
        self.copied = [0] * PARTITIONS
        self.failures = []

    def produce(self):
        """Sends 0, 1, 2… to each partition, and returns the number of records in each."""
        client = producer(self.node, {**self.settings, "enable.idempotence": True})
        sent = 0
        while not self.stop_producing.wait(0.01):
            for _ in range(BURST_RECORDS):
                number, partition = divmod(sent, PARTITIONS)
                client.produce(INPUT, b"%d" % number, None, partition, on_delivery=self._on_report)
                sent += 1
            client.poll(0)
        assert client.flush(RECOVERY_SECONDS_MAX) == 0
        return sent // PARTITIONS

    def _on_report(self, error, record):
        # A duplicate may be acknowledged without its offset.
        if error or record.offset() not in (None, int(record.value())):
            self.failures.append((error, record.partition(), record.offset(), record.value()))
        self.acknowledged[record.partition()] += 1

    def transform(self):
        """Copies records until it is stopped. After a failure, it restarts with new clients."""
        while not self.stop.is_set():
            writer = producer(self.node, {**self.settings, "transactional.id": GROUP})
            self._retry(writer.init_transactions)
            try:
                self._copy(writer)
            except ClientHangError:
                print("replacing a producer that hangs")
            except KafkaException as exception:
                if not exception.args[0].txn_requires_abort():
                    raise
                print(f"aborting: {exception}")
                self._retry(writer.abort_transaction)

    def _copy(self, writer):
        settings = {**self.settings, "enable.auto.commit": False, "group.instance.id": GROUP}
        with consumer(self.node, GROUP, settings) as reader:
            records = []
            # After a rebalance, the reader continues at the committed offsets.
            reader.subscribe([INPUT], on_revoke=lambda *_: records.clear())
            while not self.stop.is_set():
                deadline = time.monotonic() + 0.1
                while time.monotonic() < deadline and len(records) < TRANSACTION_RECORDS_MAX:
                    record = reader.poll(0.02)
                    if record is not None and record.error() is None:
                        records.append(record)
                if records:
                    self._commit(writer, records, reader.consumer_group_metadata())
                    records.clear()

    def _commit(self, writer, records, group):
        writer.begin_transaction()
        for record in records:
            writer.produce(OUTPUT, b"copy of " + record.value(), None, record.partition())
        ends = {record.partition(): record.offset() + 1 for record in records}
        offsets = [TopicPartition(INPUT, partition, end) for partition, end in ends.items()]
        self._retry(call_with_watchdog, writer.send_offsets_to_transaction, offsets, group)
        self._retry(writer.commit_transaction)
        for partition, end in ends.items():
            self.copied[partition] = end

    def _retry(self, operation, *arguments):
        while True:
            try:
                return operation(*arguments, CALL_TIMEOUT_SECONDS)
            except KafkaException as exception:
                if not exception.args[0].retriable() or self.stop.is_set():
                    raise


def is_in_sync(node):
    partitions = node.partitions(INPUT) + node.partitions(OUTPUT)
    is_replicated = node.get("/cluster/status")["partitions"]["under_replicated"] == 0
    return is_replicated and all(p["serving"] and len(p["in_sync"]) == 3 for p in partitions)


def by_partition(records):
    return [[r.value() for r in records if r.partition() == index] for index in range(PARTITIONS)]


def assert_same(found, expected):
    """Reports the first difference, since a diff of such long lists would take minutes."""
    for partition, records in enumerate(by_partition(found)):
        for index, (record, wanted) in enumerate(zip(records, expected, strict=False)):
            assert record == wanted, f"partition {partition}, record {index}"
        count = len(records)
        assert count == len(expected), f"partition {partition}"


@pytest.mark.timeout(120 + 40 * KILLS)
def test_killed_leaders_lose_double_and_reorder_nothing(cluster):
    workload = Workload(cluster)
    nodes = {node.name: node for node in cluster}

    def wait_until_copied(ends):
        def is_copied():
            for task in (producing, transforming):
                if task.done():
                    task.result()
            assert workload.failures == []
            return all(copied >= end for copied, end in zip(workload.copied, ends, strict=True))

        wait_for(f"transactions to reach {ends}", is_copied, RECOVERY_SECONDS_MAX)

    def wait_for_progress():
        wait_until_copied([count + 20 for count in workload.acknowledged])

    with ThreadPoolExecutor() as threads:
        producing = threads.submit(workload.produce)
        transforming = threads.submit(workload.transform)
        try:
            for kill in range(KILLS):
                wait_for("full ISRs", lambda: is_in_sync(cluster[0]), RECOVERY_SECONDS_MAX)
                wait_for_progress()
                # The nodes take turns, so that the coordinators are killed too.
                partitions = cluster[0].partitions(INPUT) + cluster[0].partitions(OUTPUT)
                leaders = sorted({p["leader"] for p in partitions if p["leader"]})
                victim = nodes[leaders[kill % len(leaders)]]
                began = time.monotonic()
                victim.kill()
                wait_for_progress()
                print(f"killed {victim.name}; recovered in {time.monotonic() - began:.1f} s")
                victim.start()
                victim.wait_until_ready()
            workload.stop_producing.set()
            count = producing.result()
            wait_until_copied([count] * PARTITIONS)
        finally:
            workload.stop_producing.set()
            workload.stop.set()

    metadata = producer(cluster[0], workload.settings).list_topics(INPUT, CALL_TIMEOUT_SECONDS)
    for partition in metadata.topics[INPUT].partitions.values():
        # Kafka's tools report a leader that is not the first replica. -1 stands for none.
        assert partition.leader in (partition.replicas[0], -1)

    numbers = [b"%d" % number for number in range(count)]
    assert_same(read_all(cluster[0], INPUT, workload.settings, PARTITIONS), numbers)
    copies = [b"copy of " + number for number in numbers]
    assert_same(read_all(cluster[0], OUTPUT, workload.settings, PARTITIONS), copies)
    offsets = cluster[0].get(f"/offsets/{INPUT}/{GROUP}")["partitions"]
    assert [partition["offset"] for partition in offsets] == [count] * PARTITIONS
    print(f"{count * PARTITIONS} records were stored and copied exactly once")
