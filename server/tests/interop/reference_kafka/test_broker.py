"""The launcher of Apache Kafka, from Python and from the command line."""

import contextlib
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import wait_for
from reference_kafka.broker import HERE, WAIT_SECONDS_MAX, KafkaCluster, run_java

LAUNCHER = [sys.executable, HERE / "broker.py"]
TOPIC = "orders"


def create_topic(address, brokers):
    """Creates the topic with the brokers' defaults, and returns its partitions."""
    admin = AdminClient({"bootstrap.servers": address})

    def metadata():
        return admin.list_topics(timeout=WAIT_SECONDS_MAX)

    wait_for("all brokers", lambda: len(metadata().brokers) == brokers)
    admin.create_topics([NewTopic(TOPIC)])[TOPIC].result()
    return wait_for("the topic", lambda: metadata().topics.get(TOPIC)).partitions


def produce(address, *values):
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
    errors = []
    for value in values:
        producer.produce(TOPIC, value, "key", on_delivery=lambda error, _: errors.append(error))
    producer.flush(WAIT_SECONDS_MAX)
    assert errors == [None] * len(values)


def consume_with_java(address, count):
    options = [f"--bootstrap-server={address}", f"--topic={TOPIC}", f"--max-messages={count}"]
    tool = "org.apache.kafka.tools.consumer.ConsoleConsumer"
    return run_java(tool, *options, "--from-beginning").splitlines()


@pytest.mark.long
def test_command_runs_a_configured_broker_until_it_is_stopped(tmp_path):
    folder = tmp_path / "new folder"
    command = [*LAUNCHER, "run", "--config", "num.partitions=4", "--folder", folder]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as launcher:
        try:
            address = launcher.stdout.readline().strip()
            host, port = address.split(":")
            assert host == "127.0.0.1"
            assert len(create_topic(address, 1)) == 4
            produce(address, "a", "b", "c")
            assert consume_with_java(address, 3) == ["a", "b", "c"]
            connection = socket.create_connection((host, port), WAIT_SECONDS_MAX)
        finally:
            launcher.terminate()
    assert launcher.returncode == 0
    with connection, contextlib.suppress(ConnectionResetError):
        assert connection.recv(1) == b""
    assert (folder / f"kafka-1/{TOPIC}-3").is_dir()


def test_classpath_has_the_client_of_kafka_4():
    classpath = subprocess.check_output([*LAUNCHER, "classpath"], text=True).strip()
    assert len(list(Path(classpath).parent.glob("kafka-clients-4.*.jar"))) == 1


def test_invalid_setting_is_reported(tmp_path):
    cluster = KafkaCluster(tmp_path, config={"num.partitions": "many"})
    with pytest.raises(RuntimeError, match=r"Invalid value many .* num\.partitions"), cluster:
        pass


@pytest.mark.long
def test_three_brokers_keep_messages_when_the_leader_restarts(tmp_path):
    with KafkaCluster(tmp_path, nodes=3, config={"min.insync.replicas": 2}) as kafka:
        (partition,) = create_topic(kafka.address, 3).values()
        assert sorted(partition.replicas) == [1, 2, 3]
        produce(kafka.address, "before")
        leader = kafka.brokers[partition.leader - 1]
        leader.kill()
        produce(kafka.address, "after")
        leader.start()
        leader.wait_until_ready()
        assert consume_with_java(leader.address, 2) == ["before", "after"]
