"""Transactions with confluent-kafka, as Kafka and HTTP readers see them."""

import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from nodes import wait_for

from clients import TIMEOUT, consumer, producer, read_all, receive, send, values

UNCOMMITTED = {"isolation.level": "read_uncommitted"}


def begin(node, transactional_id, settings=None):
    """Returns a new producer with an open transaction."""
    client = producer(node, {"transactional.id": transactional_id, **(settings or {})})
    client.init_transactions(TIMEOUT)
    client.begin_transaction()
    return client


def pull(node, subscription, wait):
    page = node.get(f"/subscriptions/{subscription}/messages?wait={wait}")
    return [message["payload"] for message in page["messages"]]


@pytest.mark.smoke
def test_aborted_records_reach_only_uncommitted_readers(node, topic):
    node.call("POST", "/subscribe", {"id": topic, "topics": [topic], "from": "earliest"})
    client = begin(node, topic)
    send(client, topic, [b"aborted"])
    client.abort_transaction(TIMEOUT)
    client.begin_transaction()
    send(client, topic, [b"committed"])
    client.commit_transaction(TIMEOUT)
    client.begin_transaction()
    send(client, topic, [b"aborted last"])
    client.abort_transaction(TIMEOUT)

    assert values(read_all(node, topic)) == [b"committed"]
    assert values(read_all(node, topic, UNCOMMITTED)) == [b"aborted", b"committed", b"aborted last"]
    assert node.payloads(topic) == ["committed"]
    assert pull(node, topic, "10s") == ["committed"]
    assert pull(node, topic, "200ms") == []


def test_open_transaction_holds_back_later_records_until_it_commits(node, topic):
    other = node.create_topic(f"{topic}-other")
    node.call("POST", "/subscribe", {"id": topic, "topics": [topic], "from": "earliest"})
    client = begin(node, topic)
    send(client, topic, [b"open"])
    send(client, other, [b"elsewhere"])
    send(producer(node), topic, [b"plain"])

    assert read_all(node, topic) == []
    assert node.payloads(topic) == node.payloads(other) == pull(node, topic, "200ms") == []
    assert values(read_all(node, topic, UNCOMMITTED)) == [b"open", b"plain"]

    client.commit_transaction(TIMEOUT)
    assert values(read_all(node, topic)) == [b"open", b"plain"]
    assert values(read_all(node, other)) == [b"elsewhere"]
    assert pull(node, topic, "10s") == ["open", "plain"]


def test_new_producer_fences_the_old_one_and_aborts_its_transaction(node, topic):
    old = begin(node, topic)
    send(old, topic, [b"old"])
    new = begin(node, topic)
    with pytest.raises(KafkaException) as raised:
        old.commit_transaction(TIMEOUT)
    assert raised.value.args[0].code() == KafkaError._FENCED
    send(new, topic, [b"new"])
    new.commit_transaction(TIMEOUT)
    assert values(read_all(node, topic)) == [b"new"]


def test_transaction_is_aborted_after_its_timeout(node, topic):
    client = begin(node, topic, {"transaction.timeout.ms": 4000})
    send(client, topic, [b"abandoned"])
    send(producer(node), topic, [b"plain"])
    assert wait_for("the abort", lambda: node.payloads(topic)) == ["plain"]
    with pytest.raises(KafkaException):
        client.commit_transaction(TIMEOUT)


def test_offsets_commit_and_abort_with_their_transaction(node, topic):
    send(producer(node), topic, [b"a", b"b", b"c"])
    with consumer(node, topic, {"enable.auto.commit": False}) as member:
        member.subscribe([topic])
        receive(member, 3)
        client = begin(node, topic)
        for offset, end in [(1, client.commit_transaction), (3, client.abort_transaction)]:
            offsets = [TopicPartition(topic, 0, offset)]
            client.send_offsets_to_transaction(offsets, member.consumer_group_metadata(), TIMEOUT)
            end(TIMEOUT)
            assert member.committed([TopicPartition(topic, 0)], TIMEOUT)[0].offset == 1
            client.begin_transaction()
    assert node.get(f"/offsets/{topic}/{topic}")["lag"] == 2


def test_position_passes_aborted_records_at_the_end(node, topic):
    client = begin(node, topic)
    partition = TopicPartition(topic, 0, 0)
    send(client, topic, [b"x"])
    client.commit_transaction(TIMEOUT)
    with consumer(node, topic, {"check.crcs": True, "fetch.wait.max.ms": 50}) as reader:

        def position():
            assert reader.poll(0.05) is None
            return reader.position([partition])[0].offset

        reader.assign([partition])
        assert values(receive(reader, 1)) == [b"x"]
        client.begin_transaction()
        send(client, topic, [b"x"] * 50)
        client.abort_transaction(TIMEOUT)
        wait_for("the end offset", lambda: position() == 51)


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_offset_that_was_sent_last_stays_whichever_transaction_commits_last(node, topic, order):
    clients = [begin(node, f"{topic}-{number}") for number in range(2)]
    with consumer(node, topic) as reader:
        for client, offset in zip(clients, [5, 9], strict=True):
            offsets = [TopicPartition(topic, 0, offset)]
            client.send_offsets_to_transaction(offsets, reader.consumer_group_metadata(), TIMEOUT)
        for number in order:
            clients[number].commit_transaction(TIMEOUT)
        assert reader.committed([TopicPartition(topic, 0)], TIMEOUT)[0].offset == 9
