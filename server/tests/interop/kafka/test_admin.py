"""The admin client of confluent-kafka."""

import pytest
from confluent_kafka import (
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    TopicPartition,
)
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)
from nodes import wait_for

from clients import (
    TIMEOUT,
    admin,
    consumer,
    numbered,
    producer,
    read_all,
    receive,
    result,
    send,
)


def error_code(futures):
    with pytest.raises(KafkaException) as raised:
        result(futures)
    return raised.value.args[0].code()


def test_topic_is_created_grown_and_deleted(node, name):
    client = admin(node)
    result(client.create_topics([NewTopic(name, 2)]))
    assert error_code(client.create_topics([NewTopic(name, 2)])) == KafkaError.TOPIC_ALREADY_EXISTS

    result(client.create_partitions([NewPartitions(name, 5)]))
    wait_for(
        "5 partitions", lambda: len(client.list_topics(timeout=5).topics[name].partitions) == 5
    )
    assert len(node.partitions(name)) == 5
    shrinking = client.create_partitions([NewPartitions(name, 3)])
    assert error_code(shrinking) == KafkaError.INVALID_PARTITIONS

    result(client.delete_topics([name]))
    assert name not in node.topics()
    assert error_code(client.delete_topics([name])) == KafkaError.UNKNOWN_TOPIC_OR_PART


def test_topic_configs_are_the_settings_that_http_shows(node, name):
    client = admin(node)
    config = {"cleanup.policy": "compact,delete", "retention.ms": "3600000"}
    result(client.create_topics([NewTopic(name, 1, config=config)]))
    settings = node.get(f"/topics/{name}")["config"]
    assert (settings["compaction"], settings["retention"]) == (True, 3600)

    entry = ConfigEntry("retention.ms", "7200000", incremental_operation=AlterConfigOpType.SET)
    change = ConfigResource("topic", name, incremental_configs=[entry])
    result(client.incremental_alter_configs([change]))
    described = result(client.describe_configs([ConfigResource("topic", name)]))
    assert described["retention.ms"].value == "7200000"
    settings = node.get(f"/topics/{name}")["config"]
    assert (settings["compaction"], settings["retention"]) == (True, 7200)


def test_deleted_records_are_not_read(node, topic):
    send(producer(node), topic, numbered(10))
    client = admin(node)
    assert result(client.delete_records([TopicPartition(topic, 0, 7)])).low_watermark == 7
    assert [message.offset() for message in read_all(node, topic)] == [7, 8, 9]


def test_group_is_listed_described_and_deleted(node, topic):
    client = admin(node)

    def groups():
        return [group.group_id for group in client.list_consumer_groups().result(TIMEOUT).valid]

    send(producer(node), topic, numbered(5))
    with consumer(node, topic, {"client.id": "worker"}) as member:
        member.subscribe([topic])
        receive(member, 5)
        assert topic in groups()
        (described,) = result(client.describe_consumer_groups([topic])).members
        assert described.client_id == "worker"
        assert described.assignment.topic_partitions == [TopicPartition(topic, 0)]
        assert error_code(client.delete_consumer_groups([topic])) == KafkaError.NON_EMPTY_GROUP

    def offsets():
        found = result(client.list_consumer_group_offsets([ConsumerGroupTopicPartitions(topic)]))
        return [(p.topic, p.partition, p.offset) for p in found.topic_partitions]

    assert offsets() == [(topic, 0, 5)]
    rewind = ConsumerGroupTopicPartitions(topic, [TopicPartition(topic, 0, 1)])
    result(client.alter_consumer_group_offsets([rewind]))
    assert offsets() == [(topic, 0, 1)]
    result(client.delete_consumer_groups([topic]))
    assert topic not in groups()


@pytest.mark.parametrize(
    ("config", "value"),
    [
        ("retention.ms", 0),
        ("retention.ms", 10),
        ("retention.ms", 2**63 - 1),
        ("retention.bytes", -2),
        ("retention.bytes", 10),
        ("retention.bytes", 2**63 - 1),
        ("max.message.bytes", 0),
        ("max.message.bytes", 2**31 - 1),
        ("delete.retention.ms", 1),
    ],
)
def test_config_outside_the_supported_range_reads_back_as_set(node, name, config, value):
    client = admin(node)

    def alter(topic, key, text):
        entry = ConfigEntry(key, text, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", topic, incremental_configs=[entry])
        result(client.incremental_alter_configs([resource]))

    def read(topic):
        return result(client.describe_configs([ConfigResource("topic", topic)]))[config].value

    created, altered = f"{name}-created", f"{name}-altered"
    result(client.create_topics([NewTopic(created, 1, config={config: str(value)})]))
    result(client.create_topics([NewTopic(altered, 1)]))
    alter(altered, config, str(value))
    for topic in (created, altered):
        assert read(topic) == str(value)
        for policy in ("compact,delete", "compact", "delete"):
            alter(topic, "cleanup.policy", policy)
            assert read(topic) == str(value), policy
