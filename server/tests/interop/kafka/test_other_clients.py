"""kafka-python and kafkajs, which implement the protocol independently of librdkafka."""

import contextlib
import itertools
import subprocess
from pathlib import Path

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition

from clients import CODECS, TIMEOUT, numbered, read_all, values


@pytest.mark.smoke
def test_kafka_python_administers_produces_and_consumes_in_a_group(node, name):
    connection = {"bootstrap_servers": node.address}
    reading = {"group_id": name, "auto_offset_reset": "earliest", "consumer_timeout_ms": 30_000}
    headers = [("hop", b"a"), ("hop", b"\xff")]
    with KafkaAdminClient(**connection) as admin:
        admin.create_topics({name: {"num_partitions": 2}}, wait_for_metadata=True)
        assert name in admin.list_topics()

        for records in [numbered(20), numbered(20, first=20)]:
            with contextlib.closing(KafkaProducer(**connection)) as producer:
                sent = [
                    producer.send(name, value, b"\xff", headers, partition=index % 2)
                    for index, value in enumerate(records)
                ]
                for future in sent:
                    future.get(TIMEOUT)
            with contextlib.closing(KafkaConsumer(name, **connection, **reading)) as consumer:
                received = list(itertools.islice(consumer, len(records)))
            assert sorted(message.value for message in received) == records
            assert all((m.key, m.headers) == (b"\xff", headers) for m in received)

        offsets = admin.list_group_offsets({name: None})[name]
        assert [offsets[TopicPartition(name, index)].offset for index in (0, 1)] == [20, 20]
        admin.delete_groups([name])
        assert name not in [group["group_id"] for group in admin.list_groups()]
        admin.delete_topics([name])
        assert name not in node.topics()


@pytest.mark.parametrize("codec", CODECS)
def test_kafka_python_compresses(node, topic, codec):
    producer = KafkaProducer(bootstrap_servers=node.address, compression_type=codec, linger_ms=50)
    with contextlib.closing(producer):
        for future in [producer.send(topic, value) for value in numbered(100)]:
            future.get(TIMEOUT)
    assert values(read_all(node, topic)) == numbered(100)


@pytest.mark.smoke
@pytest.mark.parametrize("scenario", ["records", "transactions", "admin"])
def test_kafkajs(node, name, scenario):
    command = ["node", Path(__file__).with_name("kafkajs.mjs"), scenario, node.address, name]
    subprocess.run(command, check=True, timeout=60)
