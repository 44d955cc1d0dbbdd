"""A topic with keys and several partitions, and the consumers whose positions the cluster keeps."""

import time

from soak.acks import Ack, Leader
from soak.protocols import kafka_settings, write_in_sequence

from clients import consumer

TOPIC = "keyed"
PARTITIONS = 4
KEYS = 16
BATCH = 100
LEASE_SECONDS = 10


def prepare(node):
    node.call("PUT", f"/topics/{TOPIC}", {"partitions": PARTITIONS, "retention": "10m"})
    settings = {"topics": [TOPIC], "from": "earliest", "max_deliver": 100}
    settings["ack_wait"] = LEASE_SECONDS
    node.call("POST", "/subscribe", {"id": "shared", **settings})
    node.call("POST", "/consumer-groups", {"id": "members", "session_timeout": "10s", **settings})


def leaders(node):
    return [Leader(one["leader"], one["epoch"]) for one in node.partitions(TOPIC)]


def write(node, ledger):
    def publish(payload, fields):
        key = str(fields["sequence"] % ledger.keys)
        node.call("POST", "/publish", {"topic": TOPIC, "key": key, "payload": payload, **fields})

    yield from write_in_sequence(ledger, publish)


def pull(node, reader, name="shared"):
    while True:
        asked = time.monotonic()
        messages = node.get(f"/subscriptions/{name}/messages?max={BATCH}&wait=1s")["messages"]
        numbers = {one["ack_token"]: reader.deliver(one.get("payload"), asked) for one in messages}
        if numbers:
            sent = time.monotonic()
            answer = node.call("POST", f"/subscriptions/{name}/ack", {"tokens": list(numbers)})
            for one in messages:
                if (token := one["ack_token"]) not in answer["expired"]:
                    reader.settle(numbers[token], Ack(sent, time.monotonic(), one["partition"]))
        yield len(numbers)


def join_http(node, reader):
    member = node.call("POST", "/subscribe", {"group": "members"})["id"]
    try:
        yield from pull(node, reader, member)
    finally:
        node.request("DELETE", f"/subscriptions/{member}")


def join_kafka(node, reader):
    settings = {"enable.auto.commit": False, "session.timeout.ms": 10_000}
    # A member that was expelled reads on until it finds out, so only older commits bind it.
    joined = time.monotonic()
    with consumer(node, "kafka-members", kafka_settings(node) | settings) as client:
        client.subscribe([TOPIC])
        while True:
            numbers = {}
            while len(numbers) < BATCH and (one := client.poll(0)) is not None:
                if not one.error():
                    numbers[one.partition(), one.offset()] = reader.deliver(one.value(), joined)
            if numbers:
                sent = time.monotonic()
                commits = client.commit(asynchronous=False)
                ends = {one.partition: one.offset for one in commits if not one.error}
                for (partition, offset), number in numbers.items():
                    if offset < ends.get(partition, 0):
                        reader.settle(number, Ack(sent, time.monotonic()))
            yield len(numbers)
