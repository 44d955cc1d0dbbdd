"""The application of application.py, on confluent-kafka."""

import os
import sys
import threading
from contextlib import closing

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

LOGIN = {
    "bootstrap.servers": sys.argv[1],
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "root",
    "sasl.password": sys.argv[2],
}
FLUSH_SECONDS_MAX = 90
leaving: set[str] = set()


def say(call: str, text: object) -> None:
    os.write(sys.stdout.fileno(), f"{call} {text}\n".encode())


def send(call: str, topic: str, keys: str, size: str) -> None:
    client = Producer(LOGIN)
    errors = []
    for key in keys.split(","):
        value = os.urandom(int(size))
        client.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    if client.flush(FLUSH_SECONDS_MAX):
        raise KafkaException(f"only {len(errors)} records got a response")
    # Comparing a KafkaError with None by == raises an exception.
    say(call, sum(error is None for error in errors))


def consumer(group: str) -> closing[Consumer]:
    return closing(Consumer(LOGIN | {"group.id": group, "auto.offset.reset": "earliest"}))


def join(call: str, topic: str, group: str, fatal_key: str) -> None:
    with consumer(group) as client:
        client.subscribe([topic])
        while call not in leaving:
            record = client.poll(0.5)
            if record is None:
                continue
            if record.error():
                raise KafkaException(record.error())
            key = record.key().decode()
            if key == fatal_key:
                os._exit(1)
            say(call, f"{key} {record.partition()} {len(record.value())}")


def leave(_call: str, member: str) -> None:
    leaving.add(member)


def rewind(_call: str, topic: str, group: str) -> None:
    with consumer(group) as client:
        partitions = client.list_topics(topic).topics[topic].partitions
        starts = [TopicPartition(topic, number, 0) for number in partitions]
        client.commit(offsets=starts, asynchronous=False)


def run(call: str, command: str, *arguments: str) -> None:
    try:
        {"send": send, "join": join, "leave": leave, "rewind": rewind}[command](call, *arguments)
        say(call, "done")
    except KafkaException as error:
        say(call, f"failed: {error}")


for line in sys.stdin:
    threading.Thread(target=run, args=line.rstrip("\n").split("\t"), daemon=True).start()
