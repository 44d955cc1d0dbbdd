#!/usr/bin/env python3
"""Upgrades a cluster from release 0.3.0 under HTTP, Kafka and MQTT traffic, and loses none of it.

After each restart, it also checks Kafka transactions, queued MQTT messages and SQL jobs.

Usage: upgrade_clients.py RELEASED_BINARIES CURRENT_BINARIES
"""

import contextlib
import json
import sys
import tempfile
from pathlib import Path

from confluent_kafka import Consumer, Producer
from nodes import Node, reserve_port, running_cluster, wait_for
from paho.mqtt import client as mqtt
from upgrade_traffic import HttpTraffic, KafkaTraffic, MqttTraffic

PATIENCE_SECONDS = 120
KEYS = 12
# The feature level of the current binaries.
CURRENT_LEVEL = 11


class Orders:
    """Kafka transactions write a topic, which a Kafka group and SQL jobs read."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.rounds = 0
        self.tables = []
        self.servers = {"bootstrap.servers": ",".join(n.address for n in nodes), "log_level": 0}
        nodes[0].create_topic("orders", 3)
        self.producer = Producer({**self.servers, "transactional.id": "shop"})
        self.producer.init_transactions(PATIENCE_SECONDS)

    def check(self):
        self.rounds += 1
        self.write(-1)
        self.producer.abort_transaction(PATIENCE_SECONDS)
        written = self.write(self.rounds)
        self.producer.commit_transaction(PATIENCE_SECONDS)
        received = self.consume()
        assert sorted(received) == sorted(written), received
        self.check_tables()

    def write(self, amount):
        values = [json.dumps({"customer": key, "amount": amount}) for key in range(KEYS)]
        self.producer.begin_transaction()
        for key, value in enumerate(values):
            self.producer.produce("orders", value, partition=key % 3)
        assert self.producer.flush(PATIENCE_SECONDS) == 0
        return values

    def consume(self):
        """A new member continues at the offsets that the previous one committed."""
        group = {"group.id": "billing", "auto.offset.reset": "earliest"}
        settings = {**self.servers, **group, "enable.auto.commit": False}
        received = []
        with contextlib.closing(Consumer(settings)) as consumer:

            def receive():
                received.extend(one.value().decode() for one in consumer.consume(100, 0.5))
                return len(received) >= KEYS

            consumer.subscribe(["orders"])
            wait_for("the committed orders", receive, PATIENCE_SECONDS)
            consumer.commit(asynchronous=False)
        return received

    def check_tables(self):
        """The first node plans each job, and nodes of either version run it."""
        self.tables.append(f"totals_{self.rounds}")
        query = "SELECT customer, SUM(amount) AS total FROM orders GROUP BY customer"
        create = f"CREATE TABLE IF NOT EXISTS {self.tables[-1]} AS {query}"
        self.nodes[0].call("POST", "/sql", {"sql": create})
        expected = [{"total": sum(range(self.rounds + 1))}] * KEYS

        def is_current(node, table):
            status, text = node.request("POST", "/sql", {"sql": f"SELECT total FROM {table}"})
            return status == 200 and json.loads(text)["rows"] == expected

        for node in self.nodes:
            for table in self.tables:
                what = f"{table} on {node.name}"
                wait_for(what, lambda n=node, t=table: is_current(n, t), PATIENCE_SECONDS)


class Sessions:
    """One persistent MQTT session for each node, whose messages are queued during a restart."""

    def __init__(self, ports):
        self.ports = ports
        self.rounds = 0
        self.queued = set()
        for port in ports:
            self.subscribe(port)

    @contextlib.contextmanager
    def connected(self, port, name, **callbacks):
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean_session=False)
        for event, callback in callbacks.items():
            setattr(client, event, callback)
        client.connect("127.0.0.1", port)
        client.loop_start()
        wait_for(f"{name} to connect", client.is_connected, PATIENCE_SECONDS)
        yield client
        client.disconnect()
        client.loop_stop()

    def subscribe(self, port):
        done = []
        with self.connected(port, f"app-{port}", on_subscribe=lambda *_: done.append(1)) as client:
            client.subscribe("meters/#", 1)
            wait_for("the subscription", lambda: done, PATIENCE_SECONDS)

    def queue(self):
        self.rounds += 1
        self.queued = {f"{self.rounds}-{port}" for port in self.ports}
        for port in self.ports:
            with self.connected(port, "meter") as client:
                sent = client.publish("meters/hall", f"{self.rounds}-{port}", 2)
                wait_for("the publish", sent.is_published, PATIENCE_SECONDS)

    def check(self):
        missing = set()

        def receive(_client, _data, message):
            missing.discard(message.payload.decode())

        for port in self.ports:
            missing.update(self.queued)
            with self.connected(port, f"app-{port}", on_message=receive):
                wait_for("the queued messages", lambda: not missing, PATIENCE_SECONDS)


def is_in_sync(node):
    partitions = (one for topic in node.topics() for one in node.partitions(topic))
    return all(one["serving"] and len(one["in_sync"]) == 3 for one in partitions)


def upgrade(nodes, mqtt_ports, current):
    def level():
        return nodes[0].get("/status")["feature_level"]

    orders = Orders(nodes)
    sessions = Sessions(mqtt_ports)
    orders.check()
    traffic = [HttpTraffic(nodes), KafkaTraffic(nodes), MqttTraffic(mqtt_ports)]
    # The last restart reads what was stored at the new feature level.
    for node in [*nodes, nodes[0]]:
        print(f"restarting {node.name}", flush=True)
        sessions.queue()
        node.stop()
        for one in traffic:
            one.await_progress()
        node.binaries = current
        node.start()
        node.wait_until_ready()
        wait_for("replicas in sync", lambda n=node: is_in_sync(n), PATIENCE_SECONDS)
        if node is nodes[-1]:
            wait_for("the current level", lambda: level() == CURRENT_LEVEL, PATIENCE_SECONDS)
        orders.check()
        sessions.check()
    for one in traffic:
        one.verify()
    print("Kafka clients, MQTT sessions and SQL jobs continued after each restart")


def main():
    released, current = (Path(argument).resolve() for argument in sys.argv[1:])
    ports = [reserve_port() for _ in range(3)]
    with tempfile.TemporaryDirectory() as folder:
        nodes = [
            Node(folder, ["--mqtt-port", str(port)], f"node-{number}", binaries=released)
            for number, port in enumerate(ports, 1)
        ]
        with running_cluster(nodes):
            try:
                upgrade(nodes, ports, current)
            except Exception:
                for node in nodes:
                    print(f"== {node.name}\n{node.log_tail()}")
                raise


main()
