"""Persistent sessions, takeover, expiry and keep-alive."""

import time

import pytest
from nodes import wait_for
from wire import (
    KEEP_ALIVE_TIMEOUT,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    TAKEN_OVER,
    V3,
    numbered,
)

IDENTIFIER_REJECTED = 2


@pytest.mark.both_versions
@pytest.mark.parametrize("qos", [1, 2])
def test_persistent_session_queues_messages_while_offline(connect, name, qos):
    client = connect(name, persistent=True)
    assert not client.connack.session_present
    client.subscribe(name, qos)
    client.disconnect()
    publisher = connect()
    for payload in numbered(10):
        publisher.publish(name, payload, qos)

    client = connect(name, persistent=True)
    assert client.connack.session_present
    assert client.payloads(10) == numbered(10)
    client.disconnect()
    connect(name, persistent=True).assert_nothing_waits(name)


@pytest.mark.both_versions
def test_clean_start_discards_the_session(connect, name):
    client = connect(name, persistent=True)
    client.subscribe(f"{name}/old")
    client.disconnect()
    connect().publish(f"{name}/old", b"queued")
    client = connect(name)
    assert not client.connack.session_present
    client.subscribe(name)
    client.publish(f"{name}/old", b"live")
    client.assert_nothing_waits(name)
    client.disconnect()
    assert not connect(name, persistent=True).connack.session_present


@pytest.mark.both_versions
@pytest.mark.parametrize("qos", [1, 2])
def test_unacknowledged_message_is_sent_again_with_its_packet_id(connect, name, qos):
    client = connect(name, persistent=True)
    client.subscribe(name, qos)
    connect().publish(name, b"value", qos)
    first = client.expect(PUBLISH)
    client.close()
    again = connect(name, persistent=True).receive()
    assert (again.id, again.payload, again.duplicate) == (first.id, b"value", True)


@pytest.mark.both_versions
def test_received_qos_2_message_resumes_with_pubrel(connect, name):
    client = connect(name, persistent=True)
    client.subscribe(name, 2)
    connect().publish(name, b"value", 2)
    message = client.expect(PUBLISH)
    client.send_ack(PUBREC, message.id)
    client.expect(PUBREL)
    client.close()

    client = connect(name, persistent=True)
    assert client.expect(PUBREL).id == message.id
    client.send_ack(PUBCOMP, message.id)
    client.assert_nothing_waits(name)


@pytest.mark.both_versions
def test_qos_2_publish_repeated_after_a_reconnect_is_delivered_once(connect, name):
    subscriber = connect()
    publisher = connect(name, persistent=True)
    subscriber.subscribe(name)
    packet_id = publisher.send_publish(name, b"once", 2)
    publisher.expect(PUBREC)
    publisher.close()
    connect(name, persistent=True).publish(name, b"once", 2, repeats=packet_id)
    assert subscriber.receive().payload == b"once"
    subscriber.assert_nothing_waits(name)


@pytest.mark.both_versions
@pytest.mark.parametrize("persistent", [False, True])
def test_second_connection_takes_the_session_over(connect, name, persistent):
    old = connect(name, persistent)
    old.subscribe(name)
    new = connect(name, persistent)
    old.assert_closed_with(TAKEN_OVER)
    assert new.connack.session_present == persistent
    if not persistent:
        new.subscribe(name)
    new.assert_nothing_waits(name)


def test_session_expires(node, connect, name):
    client = connect(name, persistent=True, SessionExpiryInterval=1)
    client.subscribe(name)
    client.disconnect()
    wait_for("the session to expire", lambda: not node.has_session(name))
    assert not connect(name, persistent=True).connack.session_present


def test_disconnect_can_end_a_persistent_session(connect, name):
    connect(name, persistent=True).disconnect(SessionExpiryInterval=0)
    assert not connect(name, persistent=True).connack.session_present


def test_queued_message_expires(connect, name):
    client = connect(name, persistent=True)
    publisher = connect()
    client.subscribe(name)
    client.disconnect()
    publisher.publish(name, b"brief", MessageExpiryInterval=1)
    publisher.publish(name, b"lasting", MessageExpiryInterval=600)
    time.sleep(1.1)
    message = connect(name, persistent=True).receive()
    assert message.payload == b"lasting"
    assert 0 < message.properties["MessageExpiryInterval"] < 600


def test_empty_client_id_gets_an_assigned_one(connect):
    assigned = connect(persistent=True).connack.properties["AssignedClientIdentifier"]
    assert assigned != connect().connack.properties["AssignedClientIdentifier"]
    assert connect(assigned, persistent=True).connack.session_present


def test_persistent_mqtt_3_session_needs_a_client_id(dial):
    assert dial(version=V3).connect("", clean=False).code == IDENTIFIER_REJECTED


def test_connack_reports_the_limits(connect):
    limits = connect(keep_alive=0, SessionExpiryInterval=0xFFFFFFFF).connack.properties
    assert limits["ServerKeepAlive"] == 20 * 60
    assert limits["SessionExpiryInterval"] == 7 * 24 * 3600
    assert limits["MaximumPacketSize"] == 1 << 20
    assert (limits["ReceiveMaximum"], limits["TopicAliasMaximum"]) == (128, 16)


@pytest.mark.both_versions
def test_silent_client_is_disconnected_after_its_keep_alive(connect):
    client = connect(keep_alive=1)
    began = time.monotonic()
    client.ping()
    client.assert_closed_with(KEEP_ALIVE_TIMEOUT)
    assert time.monotonic() - began >= 1.5
