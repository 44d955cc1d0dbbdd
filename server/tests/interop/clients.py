"""Shortcuts for confluent-kafka and kcat. Other settings keep their defaults."""

import contextlib
import subprocess
import time

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient

TIMEOUT = 30
CODECS = ["gzip", "snappy", "lz4", "zstd"]


def producer(node, settings=None):
    return Producer({"bootstrap.servers": node.address, **(settings or {})})


def consumer(node, group, settings=None):
    """Returns a context manager with a consumer that starts at the earliest offset."""
    common = {"bootstrap.servers": node.address, "group.id": group, "auto.offset.reset": "earliest"}
    return contextlib.closing(Consumer({**common, **(settings or {})}))


def admin(node, settings=None):
    return AdminClient({"bootstrap.servers": node.address, **(settings or {})})


def result(futures):
    """Returns the result of an admin call about one resource."""
    (future,) = futures.values()
    return future.result(TIMEOUT)


def deliver(client, topic, records):
    """Sends records, which are values or arguments of `produce`. Returns their delivery reports."""
    reports = []
    for record in records:
        arguments = record if isinstance(record, dict) else {"value": record}
        client.produce(topic, on_delivery=lambda _, report: reports.append(report), **arguments)
    assert client.flush(TIMEOUT) == 0, "some records got no response"
    return reports


def produce_error(client, topic, record=b"value"):
    """Sends one record, and returns its error code or None.

    librdkafka raises the error of a topic if the metadata arrives before the record is queued.
    Otherwise the error is in the delivery report.
    """
    try:
        (report,) = deliver(client, topic, [record])
    except KafkaException as exception:
        return exception.args[0].code()
    return report.error() and report.error().code()


def send(client, topic, records):
    """Sends records that must all be accepted, and returns their offsets."""
    reports = deliver(client, topic, records)
    assert [report.error() for report in reports if report.error()] == []
    return [report.offset() for report in reports]


def receive(client, count):
    messages = []
    deadline = time.monotonic() + TIMEOUT
    while len(messages) < count:
        assert time.monotonic() < deadline, f"received {len(messages)} of {count} messages"
        if (message := client.poll(0.1)) is not None:
            assert message.error() is None
            messages.append(message)
    return messages


def read_all(node, topic, settings=None, partitions=1):
    """Reads a topic from its start to its end, without joining a group."""
    reading = {"enable.partition.eof": True, "enable.auto.commit": False, "check.crcs": True}
    reading["fetch.wait.max.ms"] = 50
    messages = []
    unfinished = set(range(partitions))
    with consumer(node, "reader", {**reading, **(settings or {})}) as client:
        client.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in unfinished])
        while unfinished:
            message = client.poll(TIMEOUT)
            assert message is not None, f"partitions {unfinished} did not reach their end"
            if message.error() is None:
                messages.append(message)
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.partition())
    return messages


def values(messages):
    return [message.value() for message in messages]


def numbered(count, first=0):
    """Returns distinct values that sort in order, and that are worth compressing."""
    return [b"%06d" % number + b"." * 100 for number in range(first, first + count)]


def kcat(node, *arguments, lines=()):
    """Runs kcat with `lines` as its input, and returns the lines of its output."""
    command = ["kcat", "-b", node.address, *arguments]
    text = b"".join(line + b"\n" for line in lines)
    done = subprocess.run(command, input=text, capture_output=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.splitlines()
