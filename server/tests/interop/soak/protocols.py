"""Writers and readers of numbered messages.

Each generator is the life of one client, and yields the number of messages that a step handled.
"""

import contextlib
import json
import time

from calls import Client
from confluent_kafka import TopicPartition
from nodes import ADMIN_TOKEN
from paho.mqtt import client as mqtt
from soak.acks import Redelivery, unexcused
from soak.checker import RETURNED, check_messages, describe
from soak.cluster import PASSWORD, USER

from clients import consumer, producer

PADDING = "soak-padding" * 40
DAMAGED = -1
TIMEOUT = 10
# The messages in a step of the Kafka writer, on average: it commits three, and aborts one.
KAFKA_STEP = 4


def encode(number, scale=1):
    return json.dumps({"n": number, "scale": scale, "padding": PADDING * scale})


def decode(payload):
    try:
        row = json.loads(payload)
        return int(row["n"]) if row["padding"] == PADDING * int(row["scale"]) else DAMAGED
    except (ValueError, KeyError, TypeError):
        return DAMAGED


class Reader:
    """What the clients of one reader have received."""

    def __init__(self, topic, ledger, redelivers=False, is_ordered=True):
        self.topic = topic
        self.ledger = ledger
        self.redelivers = redelivers
        self.is_ordered = is_ordered
        self.offset = 0
        self.received = []
        # The confirmed acknowledgements of each number, and the deliveries that followed one.
        self.settled = {}
        self.returned = []

    def record(self, payloads):
        self.received.extend(map(decode, payloads))
        return len(payloads)

    def deliver(self, payload, asked):
        """Records a message that was requested at the time `asked`, and returns its number."""
        self.received.append(number := decode(payload))
        if earlier := [ack for ack in self.settled.get(number, []) if ack.confirmed < asked]:
            self.returned.append(Redelivery(number, time.monotonic(), earlier[-1]))
        return number

    def settle(self, number, ack):
        self.settled.setdefault(number, []).append(ack)

    def check(self, faults):
        yield from check_messages(self.ledger, self.received, self.redelivers, self.is_ordered)
        yield from describe({RETURNED: list(unexcused(self.returned, faults))})


def write_in_sequence(ledger, publish):
    while True:
        # A client repeats what its predecessor left unacknowledged.
        if len(ledger.batches) == len(ledger.acknowledged):
            ledger.next_batch(1)
        (number,) = ledger.batches[-1]
        publish(encode(number, ledger.scale), {"producer": "soak", "sequence": number})
        ledger.acknowledged.add(number)
        yield 1


def write_http(node, ledger):
    def publish(payload, fields):
        node.call("POST", "/publish", {"topic": "http", "payload": payload, **fields})

    yield from write_in_sequence(ledger, publish)


def read_http(node, reader):
    while True:
        page = node.get(f"/topics/{reader.topic}/messages?max=1000&offset={reader.offset}")
        reader.offset = page["next_offset"]
        yield reader.record([message.get("payload") for message in page["messages"]])


def read_stored(node, topic):
    """Returns the numbers that a topic holds, one partition after another."""
    numbers = []
    for partition in range(len(node.partitions(topic))):
        path = f"/topics/{topic}/messages?max=1000&partition={partition}"
        offset = 0
        while (page := node.get(f"{path}&offset={offset}"))["next_offset"] > offset:
            numbers += [decode(message.get("payload")) for message in page["messages"]]
            offset = page["next_offset"]
    return numbers


def write_grpc(node, ledger):
    def publish(payload, fields):
        client.Publish(message={"topic": "grpc", "payload": payload.encode(), **fields})

    with Client(node, f"Bearer {ADMIN_TOKEN}") as client:
        yield from write_in_sequence(ledger, publish)


def read_grpc(node, reader):
    with Client(node, f"Bearer {ADMIN_TOKEN}") as client:
        while True:
            page = client.Fetch(topic=reader.topic, partition=0, offset=reader.offset, max=1000)
            reader.offset = page.next_offset
            yield reader.record([message.payload for message in page.messages])


def kafka_settings(node):
    tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": node.certificate, "log_level": 0}
    return tls | {"sasl.mechanism": "PLAIN", "sasl.username": USER, "sasl.password": PASSWORD}


def write_kafka(node, ledger):
    client = producer(node, kafka_settings(node) | {"transactional.id": "soak"})
    client.init_transactions(TIMEOUT)
    while True:
        batch = ledger.next_batch(3)
        ledger.aborted.update(batch)
        client.begin_transaction()
        for number in batch:
            client.produce("kafka", encode(number, ledger.scale))
        client.flush(TIMEOUT)
        if len(ledger.batches) % 4 == 0:
            client.abort_transaction(TIMEOUT)
            continue
        ledger.aborted.difference_update(batch)
        client.commit_transaction(TIMEOUT)
        ledger.acknowledged.update(batch)
        yield len(batch)


def read_kafka(node, reader):
    settings = {"isolation.level": "read_committed", "enable.auto.commit": False}
    with consumer(node, "soak", kafka_settings(node) | settings) as client:
        client.assign([TopicPartition(reader.topic, 0, reader.offset)])
        while True:
            messages = [message for message in client.consume(1000, 0.2) if not message.error()]
            if messages:
                reader.offset = messages[-1].offset() + 1
            yield reader.record([message.value() for message in messages])


def drive(client, is_done):
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        if (error := client.loop(0.1)) or time.monotonic() > deadline:
            raise ConnectionError(mqtt.error_string(error) if error else "timed out")


@contextlib.contextmanager
def mqtt_client(node, name, clean_session):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean_session)
    client.tls_set(node.certificate)
    client.username_pw_set(USER, PASSWORD)
    client.connect("127.0.0.1", node.mqtt_port)
    with contextlib.closing(client.socket()):
        yield client


def write_mqtt(node, ledger):
    with mqtt_client(node, "writer", True) as client:
        drive(client, client.is_connected)
        while True:
            (number,) = ledger.next_batch(1)
            drive(client, client.publish("soak", encode(number, ledger.scale), qos=2).is_published)
            ledger.acknowledged.add(number)
            yield 1


def subscribe_mqtt(node):
    """Creates the session that every client of `read_mqtt` resumes."""
    with mqtt_client(node, "reader", False) as client:
        answers = []
        client.on_subscribe = lambda *answer: answers.append(answer)
        drive(client, client.is_connected)
        client.subscribe("soak", qos=1)
        drive(client, lambda: answers)


def read_mqtt(node, reader):
    with mqtt_client(node, "reader", False) as client:
        client.on_message = lambda _client, _data, message: reader.record([message.payload])
        while True:
            before = len(reader.received)
            end = time.monotonic() + 1
            drive(client, lambda end=end: time.monotonic() > end)
            yield len(reader.received) - before
