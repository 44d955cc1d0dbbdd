"""Retained messages."""

import pytest
from nodes import wait_for
from wire import NO_RETAINED, RETAIN_AS_PUBLISHED, RETAINED_IF_NEW


@pytest.mark.both_versions
@pytest.mark.parametrize("persistent", [False, True])
def test_subscriber_gets_the_latest_retained_message_of_each_topic(connect, name, persistent):
    publisher = connect()
    for qos in (0, 1, 2):
        publisher.publish(f"{name}/{qos}", b"old", retain=True)
        publisher.publish(f"{name}/{qos}", b"new", qos, retain=True)
        publisher.publish(f"{name}/{qos}", b"not retained")
    subscriber = connect(name, persistent)
    subscriber.subscribe(f"{name}/+", 2)
    messages = [subscriber.receive() for _ in range(3)]
    qos_max = 1 if persistent else 2
    assert sorted((m.topic, m.payload, m.qos, m.retain) for m in messages) == [
        (f"{name}/{qos}", b"new", min(qos, qos_max), True) for qos in (0, 1, 2)
    ]
    subscriber.assert_nothing_waits(f"{name}/0")


@pytest.mark.both_versions
def test_empty_retained_message_is_delivered_and_deletes_the_previous_one(connect, name):
    client = connect()
    client.subscribe(name)
    client.publish(name, b"value", retain=True)
    client.publish(name, b"", retain=True)
    messages = [client.receive() for _ in range(2)]
    assert [(m.payload, m.retain) for m in messages] == [(b"value", False), (b"", False)]
    later = connect()
    later.subscribe(name)
    later.assert_nothing_waits(name)


@pytest.mark.parametrize("persistent", [False, True])
def test_retain_as_published_keeps_the_flag(connect, name, persistent):
    client = connect(name, persistent)
    client.subscribe(name, 1 | RETAIN_AS_PUBLISHED)
    for retain in (True, False):
        client.publish(name, b"value", retain=retain)
        assert client.receive().retain == retain


@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize(
    ("handling", "counts"),
    [(0, [1, 1]), (RETAINED_IF_NEW, [1, 0]), (NO_RETAINED, [0, 0])],
    ids=["always", "if-new", "never"],
)
def test_retain_handling(connect, name, handling, counts, persistent):
    client = connect(name, persistent)
    client.publish(name, b"value", retain=True)
    for count in counts:
        client.subscribe(name, 1 | handling)
        assert client.payloads(count) == [b"value"] * count
        client.assert_nothing_waits(name)


@pytest.mark.parametrize("persistent", [False, True])
def test_wildcard_gets_many_retained_messages(connect, name, persistent):
    publisher = connect()
    topics = [f"{name}/{number}" for number in range(600)]
    for topic in topics:
        publisher.publish(topic, b"value", 0, retain=True)
    publisher.publish(name, b"acknowledged after the others are stored")
    subscriber = connect(name, persistent)
    subscriber.subscribe(f"{name}/#", 0)
    assert sorted(subscriber.receive().topic for _ in topics) == sorted(topics)


def test_retained_message_keeps_its_properties_until_it_expires(node, connect, name):
    client = connect()
    lasting = {"UserProperty": [("a", "1")], "MessageExpiryInterval": 600}
    client.publish(f"{name}/lasting", b"lasting", retain=True, **lasting)
    # Published second, so that its expiry proves that the first is at least a second old.
    client.publish(f"{name}/brief", b"brief", retain=True, MessageExpiryInterval=1)
    wait_for("the expiry", lambda: node.retained(f"{name}/+") == [f"{name}/lasting"])
    client.subscribe(f"{name}/+")
    message = client.receive()
    assert message.properties["UserProperty"] == [("a", "1")]
    assert 0 < message.properties["MessageExpiryInterval"] < 600
    client.assert_nothing_waits(f"{name}/brief")
