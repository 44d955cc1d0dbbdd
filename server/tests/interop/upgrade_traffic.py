"""Clients that publish and consume throughout a rolling upgrade, and then look for losses."""

import contextlib
import http.client
import itertools
import json
import threading
import time

from confluent_kafka import Consumer, Producer
from nodes import wait_for
from paho.mqtt import client as mqtt

PATIENCE_SECONDS = 120
PAUSE_SECONDS = 0.05
BATCH_MESSAGES = 10


class Traffic:
    """Runs a subclass's `publish` and `consume` in loops. Each payload is a number."""

    def __init__(self, protocol):
        self.protocol = protocol
        self.acknowledged = []
        self.received = []
        self.is_publishing = True
        self.is_consuming = True
        self.failures = []
        self.publisher = self.start(self.publish_all)
        self.consumer = self.start(self.consume_all)

    def start(self, loop):
        def run():
            try:
                loop()
            except Exception as failure:
                self.failures.append(failure)
                raise

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def publish_all(self):
        while self.is_publishing:
            first = len(self.acknowledged)
            numbers = range(first, first + BATCH_MESSAGES)
            wait_for("an acknowledgement", lambda n=numbers: self.publish(n), PATIENCE_SECONDS)
            self.acknowledged += numbers
            time.sleep(PAUSE_SECONDS)

    def consume_all(self):
        while self.is_consuming:
            self.consume()
            time.sleep(PAUSE_SECONDS)

    def wait_for(self, what, condition):
        wait_for(f"{self.protocol} {what}", lambda: self.failures or condition(), PATIENCE_SECONDS)
        assert not self.failures, f"{self.protocol}: {self.failures}"

    def await_progress(self):
        """Waits until a message that is published from now on has been received."""
        later = len(self.acknowledged) + BATCH_MESSAGES
        self.wait_for("to continue", lambda: max(self.received, default=0) >= later)

    def verify(self):
        """Stops the clients. The consumer must have received every acknowledged message."""
        self.await_progress()
        self.is_publishing = False
        self.wait_for("to stop publishing", lambda: not self.publisher.is_alive())
        self.wait_for("to deliver everything", lambda: set(self.acknowledged) <= set(self.received))
        self.is_consuming = False
        self.wait_for("to stop consuming", lambda: not self.consumer.is_alive())
        print(f"{self.protocol}: all {len(self.acknowledged)} messages were received")


class HttpTraffic(Traffic):
    """Batches with message ids, and a subscription. Each request goes to the next node."""

    def __init__(self, nodes):
        self.node = nodes[0]
        self.turns = itertools.cycle(nodes)
        self.node.create_topic("web", 4)
        subscription = {"id": "web", "topics": ["web"], "ack_wait": "5s", "max_deliver": 100}
        self.node.call("POST", "/subscribe", subscription)
        super().__init__("HTTP")

    def attempt(self, method, path, body=None):
        with contextlib.suppress(OSError, http.client.HTTPException):
            status, text = next(self.turns).request(method, path, body)
            assert status in (200, 207) or status >= 500, f"{path}: {status} {text}"
            if status == 200:
                return json.loads(text)
        return None

    def publish(self, numbers):
        batch = [{"topic": "web", "id": str(one), "payload": str(one)} for one in numbers]
        return self.attempt("POST", "/publish/batch", batch) is not None

    def consume(self):
        page = self.attempt("GET", "/subscriptions/web/messages?max=1000")
        if page and page["messages"]:
            self.received += [int(message["payload"]) for message in page["messages"]]
            tokens = [message["ack_token"] for message in page["messages"]]
            self.attempt("POST", "/subscriptions/web/ack", {"tokens": tokens})

    def verify(self):
        super().verify()
        stored = sum(one["end_offset"] for one in self.node.partitions("web"))
        assert stored == len(self.acknowledged), f"{stored} messages are stored"


class KafkaTraffic(Traffic):
    """An idempotent producer, and a member of a group. Both stay open."""

    def __init__(self, nodes):
        self.node = nodes[0]
        self.node.create_topic("clicks", 4)
        servers = {"bootstrap.servers": ",".join(node.address for node in nodes), "log_level": 0}
        self.producer = Producer({**servers, "enable.idempotence": True})
        self.member = Consumer({**servers, "group.id": "clicks", "auto.offset.reset": "earliest"})
        self.member.subscribe(["clicks"])
        super().__init__("Kafka")

    def publish(self, numbers):
        errors = []
        for one in numbers:
            self.producer.produce(
                "clicks", str(one), str(one), on_delivery=lambda error, _: errors.append(error)
            )
        assert self.producer.flush(PATIENCE_SECONDS) == 0 and not any(errors), errors
        return True

    def consume(self):
        records = self.member.consume(1000, PAUSE_SECONDS)
        self.received += [int(one.value()) for one in records if not one.error()]

    def verify(self):
        super().verify()
        self.member.close()
        stored = sum(one["end_offset"] for one in self.node.partitions("clicks"))
        assert stored == len(self.acknowledged), f"{stored} records are stored"


class MqttTraffic(Traffic):
    """Publishes with QoS 1 to a persistent session. A client that is cut off changes nodes."""

    def __init__(self, ports):
        self.sender = MqttClient("sensor", ports)
        self.receiver = MqttClient("display", ports)
        granted = []
        self.receiver.client.on_subscribe = lambda *_: granted.append(True)
        self.receiver.client.on_message = self.on_message
        wait_for("the display to connect", self.receiver.poll, PATIENCE_SECONDS)
        self.receiver.client.subscribe("sensors/#", 1)
        wait_for("the subscription", lambda: self.receiver.poll() and granted, PATIENCE_SECONDS)
        super().__init__("MQTT")

    def on_message(self, _client, _data, message):
        self.received.append(int(message.payload))

    def publish(self, numbers):
        # The client sends unacknowledged messages again when it has reconnected.
        pending = {self.sender.client.publish("sensors/hall", one, 1).mid for one in numbers}

        def on_publish(_client, _data, packet_id, reason, _properties):
            assert not reason.is_failure, reason
            pending.discard(packet_id)

        self.sender.client.on_publish = on_publish
        wait_for("the PUBACKs", lambda: self.sender.poll() and not pending, PATIENCE_SECONDS)
        return True

    def consume(self):
        self.receiver.poll()


class MqttClient:
    """A client with a persistent session, which works only while it is polled."""

    def __init__(self, name, ports):
        self.ports = itertools.cycle(ports)
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean_session=False)

    def poll(self):
        """Handles the packets of a short time. Returns whether the client is connected."""
        deadline = time.monotonic() + PAUSE_SECONDS
        while time.monotonic() < deadline:
            if not self.client.socket() or self.client.loop(0.01) != mqtt.MQTT_ERR_SUCCESS:
                with contextlib.suppress(OSError):
                    self.client.connect("127.0.0.1", next(self.ports))
                return False
        return self.client.is_connected()
