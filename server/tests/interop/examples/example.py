"""Runs a program of examples/, feeds it across the loss of a node, and reads its output."""

import contextlib
import os
import subprocess
import time

from broker import QUICK_JVM
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from nodes import LOG_LINES_SHOWN, ROOT, wait_for

EXAMPLES = ROOT / "examples"
PARTITIONS = 3
INPUTS = 200
INPUT_INTERVAL_SECONDS = 0.05
WAIT_SECONDS_MAX = 150
LOG_TIMES = (
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
    "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
)


def servers(cluster):
    return ",".join(node.address for node in cluster)


class Example:
    """A running example that writes to `topic`. Leaving the block kills it."""

    def __init__(self, name, cluster, topic, arguments=(), variables=None):
        self.cluster = cluster
        self.topic = topic
        self.log = cluster[0].folder / f"{name}.log"
        jvm = [*QUICK_JVM, *LOG_TIMES, f"-Djava.io.tmpdir={self.log.parent}"]
        environment = {
            **os.environ,
            "BOOTSTRAP_SERVERS": servers(cluster),
            "JDK_JAVA_OPTIONS": " ".join(jvm),
            **(variables or {}),
        }
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [EXAMPLES / name / "run", *arguments], env=environment, stdout=log, stderr=log
            )

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        self.process.kill()
        self.process.wait()
        if failure:
            print(self.log, *self.log.read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n")

    def wait_for(self, what, condition):
        def check():
            assert self.process.poll() is None, "the example has exited"
            return condition() or time.sleep(1)

        return wait_for(what, check, WAIT_SECONDS_MAX)

    def wait_for_output(self, count):
        node = next(node for node in self.cluster if node.process.poll() is None)
        self.wait_for(self.topic, lambda: self.topic in node.topics())
        self.wait_for(f"{count} records", lambda: len(self.output()) >= count)

    def output(self):
        return read(servers(self.cluster), self.topic)

    def feed_and_kill_leader(self, send):
        """Calls `send` with 1 to INPUTS. Halfway, kills a leader of the output, which stays down."""
        for number in range(1, INPUTS + 1):
            send(number)
            if number == INPUTS // 2:
                leader = self.cluster[0].partitions(self.topic)[0]["leader"]
                next(node for node in self.cluster if node.name == leader).kill()
            time.sleep(INPUT_INTERVAL_SECONDS)


def consumer(address, group):
    config = {
        "bootstrap.servers": address,
        "group.id": group,
        "isolation.level": "read_committed",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "log_level": 0,
    }
    return contextlib.closing(Consumer(config))


def read(address, topic):
    with consumer(address, "reader") as client:
        client.assign([TopicPartition(topic, n, OFFSET_BEGINNING) for n in range(PARTITIONS)])
        return drain(client)


def drain(client):
    """Returns the committed records up to the end of each partition, by partition and offset."""
    records = []
    ended = set()
    while len(ended) < PARTITIONS:
        record = client.poll(WAIT_SECONDS_MAX)
        assert record is not None, f"only partitions {ended} reached their end"
        if error := record.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            ended.add(record.partition())
        else:
            records.append(record)
    return sorted(records, key=lambda record: record.partition())
