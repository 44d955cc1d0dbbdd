"""QoS levels, filters, and the properties and options of MQTT 5."""

import dataclasses

import pytest
from wire import (
    NO_LOCAL,
    NO_SUBSCRIPTION,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    V3,
    V5,
    forms,
    numbered,
)

PROPERTIES = {
    "PayloadFormatIndicator": 1,
    "ContentType": "text/plain",
    "ResponseTopic": "replies/7",
    "CorrelationData": b"\x00\xff",
    "UserProperty": [("z", "1"), ("a", "2"), ("z", "3")],
}


@pytest.mark.both_versions
@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize("granted", [0, 1, 2])
def test_message_arrives_at_the_lower_qos(connect, name, granted, persistent):
    subscriber = connect(name, persistent)
    publisher = connect()
    assert subscriber.subscribe(name, granted) == granted
    for qos in (0, 1, 2):
        payload = bytes([qos, 0, 0xFF])
        publisher.publish(name, payload, qos)
        message = subscriber.receive()
        assert (message.topic, message.payload, message.qos) == (name, payload, min(qos, granted))
        assert not message.retain and not message.duplicate


@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize("qos", [0, 1, 2])
def test_pipelined_messages_keep_their_order(connect, name, qos, persistent):
    subscriber = connect(name, persistent)
    publisher = connect(f"{name}-publisher", persistent)
    subscriber.subscribe(name, qos)
    ids = [publisher.send_publish(name, payload, qos) for payload in numbered(50)]
    if qos:
        assert [publisher.expect(PUBACK if qos == 1 else PUBREC).id for _ in ids] == ids
    assert subscriber.payloads(50) == numbered(50)


@pytest.mark.both_versions
def test_repeated_qos_2_publish_is_delivered_once(connect, name):
    client = connect()
    client.subscribe(name)
    packet_id = client.send_publish(name, b"once", 2)
    client.expect(PUBREC)
    client.send_publish(name, b"once", 2, repeats=packet_id)
    client.expect(PUBREC)
    client.send_ack(PUBREL, packet_id)
    client.expect(PUBCOMP)
    client.publish(name, b"id used again", 2, repeats=packet_id)
    assert client.payloads(2) == [b"once", b"id used again"]


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_publish_just_before_disconnect_is_delivered(connect, name, qos):
    subscriber = connect()
    publisher = connect()
    subscriber.subscribe(name)
    publisher.send_publish(name, b"last", qos)
    publisher.disconnect()
    assert subscriber.receive().payload == b"last"


@pytest.mark.parametrize("persistent", [False, True])
def test_subscription_starts_after_earlier_messages(connect, name, persistent):
    client = connect(name, persistent)
    client.publish(name, b"earlier")
    client.subscribe(name)
    client.assert_nothing_waits(name)


@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize(
    ("topic_filter", "matching", "others"),
    [
        ("a/+", ["a/b", "a/"], ["a", "a/b/c", "A/b"]),
        ("a/#", ["a", "a/", "a/b/c"], ["ab", "b/a"]),
        ("+/+/c", ["a/b/c", "//c"], ["a/c", "a/b/c/d"]),
        ("a.b/*/ü >", ["a.b/*/ü >"], ["a.b/x/ü >", "a/b/*/ü >"]),
    ],
    ids=["plus", "hash", "empty-levels", "literal"],
)
def test_filter_matches(connect, name, topic_filter, matching, others, persistent):
    client = connect(name, persistent)
    client.subscribe(f"{name}/{topic_filter}")
    for topic in others + matching:
        client.publish(f"{name}/{topic}", topic.encode())
    assert sorted(client.payloads(len(matching))) == sorted(topic.encode() for topic in matching)
    client.assert_nothing_waits(f"{name}/{matching[0]}")


def test_leading_wildcard_skips_dollar_topics(connect, name):
    wildcard = connect()
    explicit = connect()
    wildcard.subscribe(f"+/{name}")
    explicit.subscribe("$app/#")
    explicit.publish(f"$app/{name}", b"dollar")
    assert explicit.receive().payload == b"dollar"
    wildcard.assert_nothing_waits(f"app/{name}")


@pytest.mark.both_versions
@pytest.mark.parametrize("persistent", [False, True])
def test_unsubscribe_ends_only_that_subscription(connect, name, version, persistent):
    client = connect(name, persistent)
    client.subscribe(f"{name}/a")
    client.subscribe(f"{name}/b")
    assert client.unsubscribe(f"{name}/a") == ([0] if version == V5 else [])
    assert client.unsubscribe(f"{name}/a") == ([NO_SUBSCRIPTION] if version == V5 else [])
    client.publish(f"{name}/a", b"unsubscribed")
    client.assert_nothing_waits(f"{name}/b")


@pytest.mark.parametrize("persistent", [False, True])
def test_overlapping_filters_give_a_copy_for_each_identifier(connect, name, persistent):
    client = connect(name, persistent, ReceiveMaximum=1)
    client.subscribe(f"{name}/#", 2, SubscriptionIdentifier=456789)
    client.subscribe(f"{name}/+", 0, SubscriptionIdentifier=3)
    client.subscribe(f"{name}/a", 1)
    client.subscribe(f"{name}/a/#", 0)
    client.publish(f"{name}/a", b"all", 2)
    assert forms(client.receive() for _ in range(3)) == [([], 1), ([3], 0), ([456789], 2)]
    client.assert_nothing_waits(name)


def test_each_copy_of_a_backlog_is_acknowledged_by_itself(connect, name):
    client = connect(name, True)
    client.subscribe(f"{name}/#", 2, SubscriptionIdentifier=1)
    client.subscribe(f"{name}/+", 2, SubscriptionIdentifier=2)
    client.disconnect()
    connect().publish(f"{name}/a", b"both", 2)
    client = connect(name, True)
    first = client.receive()
    unacknowledged = client.expect(PUBLISH)
    assert forms([first, unacknowledged]) == [([1], 2), ([2], 2)]
    client.disconnect()
    client = connect(name, True)
    assert client.receive() == dataclasses.replace(unacknowledged, duplicate=True)
    client.assert_nothing_waits(name)


def test_subscription_that_begins_during_a_backlog_gets_no_copy_of_it(connect, name):
    client = connect(name, True)
    client.subscribe(f"{name}/#", 1, SubscriptionIdentifier=1)
    client.disconnect()
    publisher = connect()
    # The node prepares fewer messages than these for a client that acknowledges none.
    backlog = numbered(100)
    for payload in backlog:
        publisher.publish(f"{name}/a", payload)
    client = connect(name, True, ReceiveMaximum=1)
    client.subscribe(f"{name}/+", 1, SubscriptionIdentifier=2)
    assert client.payloads(len(backlog)) == backlog
    publisher.publish(f"{name}/a", b"new")
    assert forms(client.receive() for _ in range(2)) == [([1], 1), ([2], 1)]


def test_delayed_message_of_a_session_has_a_copy_for_each_identifier(node, connect, name):
    client = connect(name, True)
    client.subscribe(f"{name}/#", 2, SubscriptionIdentifier=1)
    client.subscribe(f"{name}/+", 2, SubscriptionIdentifier=2)
    client.subscribe(f"{name}/+/#", 0, SubscriptionIdentifier=3)
    client.subscribe(f"{name}/a", 1)
    message = {"key": f"{name}/a", "payload": "", "headers": {"mqtt-qos": "2"}, "delay": 1}
    node.call("POST", "/publish", {"topic": "mqtt", **message})
    assert forms(client.receive() for _ in range(4)) == [([], 1), ([1], 2), ([2], 2), ([3], 0)]
    client.assert_nothing_waits(name)


@pytest.mark.parametrize("kind", ["clean", "persistent", "shared"])
def test_client_gets_its_whole_receive_maximum_before_it_acknowledges(connect, name, kind):
    client = connect(name, kind == "persistent", ReceiveMaximum=1000)
    client.subscribe(f"$share/g/{name}" if kind == "shared" else name)
    publisher = connect()
    for payload in numbered(1001):
        publisher.send_publish(name, payload)
    batch = [client.expect(PUBLISH) for _ in range(1000)]
    client.ping()
    assert client.unread == []
    for message in batch:
        client.acknowledge(message)
    batch.append(client.receive())
    assert sorted(message.payload for message in batch) == sorted(numbered(1001))


@pytest.mark.parametrize("persistent", [False, True])
def test_no_local_skips_the_messages_of_the_client_itself(connect, name, persistent):
    client = connect(name, persistent)
    client.subscribe(name, 1 | NO_LOCAL)
    client.publish(name, b"own")
    connect().publish(name, b"other")
    assert client.receive().payload == b"other"


@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize("qos", [1, 2])
def test_properties_reach_mqtt_5_subscribers(connect, name, qos, persistent):
    new = connect(name, persistent)
    old = connect(version=V3)
    for subscriber in (new, old):
        subscriber.subscribe(name)
    new.publish(name, b"text", qos, **PROPERTIES)
    assert new.receive().properties == PROPERTIES
    assert old.receive().payload == b"text"


def test_empty_payload_is_delivered(connect, name):
    client = connect()
    client.subscribe(name)
    client.publish(name, b"")
    assert client.receive().payload == b""


def test_topic_alias_stands_for_its_latest_name(connect, name):
    client = connect()
    client.subscribe(f"{name}/+")
    for topic in (f"{name}/a", f"{name}/b"):
        client.publish(topic, b"named", TopicAlias=1)
        client.publish("", b"aliased", TopicAlias=1)
        assert [client.receive().topic for _ in range(2)] == [topic, topic]


@pytest.mark.parametrize("persistent", [False, True])
def test_receive_maximum_limits_unacknowledged_messages(connect, name, persistent):
    client = connect(name, persistent, ReceiveMaximum=2)
    witness = connect()
    for subscriber in (client, witness):
        subscriber.subscribe(name)
    for payload in numbered(3):
        witness.publish(name, payload)
    assert witness.payloads(3) == numbered(3)
    first = client.expect(PUBLISH)
    _ = client.expect(PUBLISH)
    client.ping()
    assert client.unread == []
    client.acknowledge(first)
    assert client.receive().payload == b"2"


@pytest.mark.parametrize("persistent", [False, True])
def test_message_above_the_maximum_packet_size_of_a_client_is_skipped(connect, name, persistent):
    client = connect(name, persistent, MaximumPacketSize=200, ReceiveMaximum=1)
    client.subscribe(name)
    client.publish(name, bytes(200))
    client.assert_nothing_waits(name)


def test_large_message_arrives_whole(connect, name):
    client = connect()
    payload = bytes(range(256)) * 4000
    client.subscribe(name)
    client.publish(name, payload)
    assert client.receive().payload == payload
