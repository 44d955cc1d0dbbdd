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
