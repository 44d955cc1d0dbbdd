"""Malformed and oversized packets, and clients that break the protocol or its limits."""

import contextlib
import random

import pytest
from nodes import wait_for
from wire import (
    BAD_METHOD,
    CONNACK,
    CONNECT,
    INVALID_ALIAS,
    INVALID_CLIENT_ID,
    INVALID_FILTER,
    INVALID_NAME,
    MALFORMED,
    PINGREQ,
    PROTOCOL_ERROR,
    PUBLISH,
    PUBREL,
    QUOTA_EXCEEDED,
    RECEIVE_MAXIMUM_EXCEEDED,
    SUBSCRIBE,
    TOO_LARGE,
    V3,
    V5,
    Will,
    frame,
    string,
    u16,
)

UNACCEPTABLE_VERSION = 1
# The last zero byte is an empty list of properties in MQTT 5.
BAD_PACKETS = {
    "reserved-type": frame(0),
    "server-packet": frame(CONNACK, b"\0\0\0"),
    "five-length-bytes": b"\x30\xff\xff\xff\xff\x01",
    "qos-3": frame(PUBLISH, string("a") + u16(1) + b"\0", flags=6),
    "packet-id-0": frame(PUBLISH, string("a") + u16(0) + b"\0", flags=2),
    "name-past-the-end": frame(PUBLISH, u16(500) + b"a\0"),
    "name-not-utf-8": frame(PUBLISH, string(b"\xff\xfe") + b"\0"),
    "subscribe-flags": frame(SUBSCRIBE, u16(1) + b"\0" + string("a") + b"\0"),
    "subscribe-without-filters": frame(SUBSCRIBE, u16(1) + b"\0", flags=2),
    "pubrel-flags": frame(PUBREL, u16(1)),
    "ping-with-a-body": frame(PINGREQ, b"\0"),
}


@pytest.fixture(autouse=True)
def bystander(connect, name):
    """Another client, whose connection must work after each test."""
    client = connect()
    client.subscribe(f"{name}/bystander")
    yield
    client.assert_nothing_waits(f"{name}/bystander")


@pytest.mark.both_versions
@pytest.mark.parametrize("packet", BAD_PACKETS)
def test_malformed_packet_closes_the_connection(connect, version, packet):
    client = connect()
    client.send(BAD_PACKETS[packet])
    assert client.wait_until_closed() in ([MALFORMED, PROTOCOL_ERROR] if version == V5 else [None])


@pytest.mark.both_versions
def test_second_connect_closes_the_connection(connect):
    client = connect()
    client.send(client.connect_packet())
    client.assert_closed_with(PROTOCOL_ERROR)


@pytest.mark.parametrize(
    "data",
    [
        frame(PINGREQ),
        frame(CONNECT, string("HTTP") + b"\x04\x02" + u16(0) + string("")),
        frame(CONNECT, string("MQTT") + b"\x04\x03" + u16(0) + string("")),
        b"\x10\xff\xff\x7f",
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
    ],
    ids=["not-connect", "protocol-name", "reserved-flag", "oversized", "plain-http"],
)
def test_bad_first_packet_closes_the_connection(dial, data):
    client = dial()
    client.send(data)
    answer = b""
    with contextlib.suppress(ConnectionResetError):
        while more := client.socket.recv(4096):
            answer += more
    assert not answer.startswith(b"\x20") or answer[3] != 0, "the node accepted the connection"


def test_unknown_protocol_level_is_rejected(dial):
    client = dial(version=V3)
    client.send(frame(CONNECT, string("MQTT") + b"\x06\x02" + u16(0) + string("")))
    assert client.wait_until_closed() == UNACCEPTABLE_VERSION


@pytest.mark.both_versions
def test_oversized_packet_is_refused_at_its_header(connect):
    client = connect()
    client.send(b"\x30\xff\xff\xff\x7f")
    client.assert_closed_with(TOO_LARGE)


@pytest.mark.parametrize(
    "topic", ["a/+", "a/#", "", "a\0b", "a" * 961], ids=["plus", "hash", "empty", "nul", "long"]
)
def test_invalid_topic_name_closes_the_connection(connect, topic):
    client = connect()
    client.send_publish(topic, b"value", 0)
    assert client.wait_until_closed() in (INVALID_NAME, MALFORMED, PROTOCOL_ERROR)


@pytest.mark.parametrize(
    "topic_filter",
    ["a/#/b", "a+", "a#", "", "$share/g", "$share//a", "$share/+/a", "a" * 961],
    ids=lambda text: text[:12].encode().hex(),
)
def test_invalid_filter_is_rejected(connect, topic_filter):
    assert connect().subscribe(topic_filter) == INVALID_FILTER


@pytest.mark.parametrize(("topic", "alias"), [("a", 17), ("", 1)], ids=["too-high", "unknown"])
def test_invalid_topic_alias_closes_the_connection(connect, topic, alias):
    client = connect()
    client.send_publish(topic, b"value", TopicAlias=alias)
    assert client.wait_until_closed() in (INVALID_ALIAS, PROTOCOL_ERROR)


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"client_id": "a" * 257}, INVALID_CLIENT_ID),
        ({"will": Will("a/#")}, INVALID_NAME),
        ({"AuthenticationMethod": "SCRAM-SHA-1"}, BAD_METHOD),
    ],
    ids=["client-id", "will-topic", "enhanced-authentication"],
)
def test_invalid_connect_is_rejected(dial, options, code):
    assert dial().connect(**options).code == code


def test_exceeding_the_receive_maximum_closes_the_connection(connect, name):
    client = connect()
    for _ in range(client.connack.properties["ReceiveMaximum"] + 1):
        client.send_publish(name, b"never released", 2)
    client.assert_closed_with(RECEIVE_MAXIMUM_EXCEEDED)


@pytest.mark.long
def test_subscriber_that_does_not_acknowledge_is_disconnected(node, connect, name):
    stalled = connect(ReceiveMaximum=1)
    publisher = connect()
    before = node.metric("sprawl_mqtt_slow_consumers_total")
    stalled.subscribe(name)
    for _ in range(12):
        publisher.publish(name, bytes(1_000_000))
    # The node waits for a minute.
    stalled.socket.settimeout(180)
    stalled.assert_closed_with(QUOTA_EXCEEDED)
    wait_for("the metric", lambda: node.metric("sprawl_mqtt_slow_consumers_total") == before + 1)


def test_packets_may_arrive_byte_by_byte(dial, name):
    client = dial()
    for byte in client.connect_packet(name) + frame(PINGREQ):
        client.send(bytes([byte]))
    assert client.expect(CONNACK).code == 0


@pytest.mark.both_versions
def test_random_bytes_harm_no_other_connection(connect):
    generator = random.Random(1)
    for _ in range(50):
        client = connect()
        body = generator.randbytes(generator.randrange(40))
        client.send(frame(generator.randrange(16), body, generator.randrange(4)) + frame(0))
        client.wait_until_closed()
