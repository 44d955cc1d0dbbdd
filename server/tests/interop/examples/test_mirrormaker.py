import pytest
from broker import KafkaCluster
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from example import (
    INPUTS,
    PARTITIONS,
    WAIT_SECONDS_MAX,
    Example,
    consumer,
    drain,
    read,
    servers,
)
from nodes import reserve_port

RETENTION_MS = str(30 * 24 * 3600 * 1000)


@pytest.fixture
def kafka(tmp_path):
    """The address of a Kafka whose topic starts with aborted records, so a copy's offsets differ."""
    with KafkaCluster(tmp_path) as source:
        admin = AdminClient({"bootstrap.servers": source.address})
        admin.create_topics([NewTopic("orders", PARTITIONS)])["orders"].result()
        producer = Producer({"bootstrap.servers": source.address, "transactional.id": "aborted"})
        producer.init_transactions(WAIT_SECONDS_MAX)
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce("orders", "aborted", partition=partition)
        assert producer.flush(WAIT_SECONDS_MAX) == 0
        producer.abort_transaction(WAIT_SECONDS_MAX)
        yield source.address


def consume_as_billing(address):
    with consumer(address, "billing") as client:
        client.subscribe(["orders"])
        records = drain(client)
        client.commit(asynchronous=False)
    return [int(record.value()) for record in records]


def billing_offsets(address):
    with consumer(address, "billing") as client:
        partitions = [TopicPartition("orders", n) for n in range(PARTITIONS)]
        return [found.offset for found in client.committed(partitions, WAIT_SECONDS_MAX)]


def set_retention(address):
    admin = AdminClient({"bootstrap.servers": address})
    entry = ConfigEntry("retention.ms", RETENTION_MS, incremental_operation=AlterConfigOpType.SET)
    topic = ConfigResource("topic", "orders", incremental_configs=[entry])
    admin.incremental_alter_configs([topic])[topic].result()


def retention(address):
    admin = AdminClient({"bootstrap.servers": address})
    topic = ConfigResource("topic", "orders")
    return admin.describe_configs([topic])[topic].result()["retention.ms"].value


def contents(address):
    records = read(address, "orders")
    return [(r.partition(), r.key(), r.value(), r.headers(), r.timestamp()) for r in records]


def test_group_continues_on_an_exact_copy(kafka, cluster):
    sprawl = servers(cluster)
    producer = Producer({"bootstrap.servers": kafka, "enable.idempotence": True})
    sent = [0] * PARTITIONS

    def send(number):
        partition = number % PARTITIONS
        producer.produce("orders", str(number), f"k{number}", partition, headers={"n": str(number)})
        assert producer.flush(WAIT_SECONDS_MAX) == 0
        sent[partition] += 1

    send(0)
    assert consume_as_billing(kafka) == [0]
    variables = {"SOURCE_SERVERS": kafka, "REST_PORT": str(reserve_port())}
    with Example("mirrormaker", cluster, "orders", variables=variables) as example:
        example.wait_for_output(1)
        example.feed_and_kill_leader(send)
        set_retention(kafka)
        assert len(consume_as_billing(kafka)) == INPUTS
        assert billing_offsets(kafka) != sent
        example.wait_for("translated offsets", lambda: billing_offsets(sprawl) == sent)
        example.wait_for("the new retention", lambda: retention(sprawl) == RETENTION_MS)

        unread = list(range(INPUTS + 1, INPUTS + 31))
        for number in unread:
            send(number)
        example.wait_for_output(sum(sent))

    assert contents(sprawl) == contents(kafka)
    assert sorted(consume_as_billing(sprawl)) == unread
