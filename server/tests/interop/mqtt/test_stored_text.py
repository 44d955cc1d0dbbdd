"""Text on which an MQTT client may disconnect. No publisher can get it to a subscriber."""

import base64

import pytest
from mqtt_nodes import run
from wire import INVALID_NAME, MALFORMED, SUBSCRIBE, V5, Will, frame, string, u16

DISALLOWED = ["\n", "\x7f", "\x85", "\ufdd0", "\uffff"]
each_character = pytest.mark.parametrize("character", DISALLOWED, ids=lambda text: hex(ord(text)))


def append(node, *messages):
    """Stores messages in the way of Kafka producers and SQL jobs, which check no MQTT rule."""
    node.call("POST", "/topics/mqtt/partitions/0/append", {"messages": list(messages)})


@pytest.mark.both_versions
@each_character
def test_name_or_filter_with_the_character_closes_the_connection(connect, version, character):
    publisher = connect()
    publisher.send_publish(f"a{character}", b"value")
    publisher.assert_closed_with(MALFORMED)
    subscriber = connect()
    head = u16(1) + (b"\0" if version == V5 else b"")
    subscriber.send(frame(SUBSCRIBE, head + string(f"a{character}") + b"\0", flags=2))
    subscriber.assert_closed_with(MALFORMED)


@pytest.mark.parametrize(
    "properties",
    [{"ContentType": "\n"}, {"ResponseTopic": "\n"}, {"UserProperty": [("a", "\n")]}],
    ids=lambda properties: next(iter(properties)),
)
def test_property_with_a_control_character_is_refused(connect, dial, properties):
    client = connect()
    client.send_publish("a", b"value", **properties)
    client.assert_closed_with(MALFORMED)
    assert dial().connect(will=Will("a", properties=properties)).code == INVALID_NAME


def test_will_on_a_name_with_a_control_character_is_refused(dial):
    assert dial().connect(will=Will("a\n")).code == INVALID_NAME


def test_client_id_is_escaped_in_the_name_of_its_event(connect):
    watcher = connect()
    watcher.subscribe("$SYS/broker/clients/meter%0A%C2%85/+")
    connect("meter\n\x85")
    assert watcher.receive().topic.endswith("/connected")


def test_libmosquitto_reads_past_stored_messages_that_it_would_reject(node, name):
    session = ["mosquitto_sub", "-h", "127.0.0.1", "-p", str(node.mqtt_port), "-V", "5", "-q", "1"]
    session += ["-c", "-i", name, "-t", f"{name}/#"]
    run(*session, "-E")
    for character in DISALLOWED:
        headers = {"note": character, character: "x", "mqtt-response-topic": character}
        append(
            node,
            {"key": f"{name}/{character}", "payload": "skipped"},
            {"key": name, "payload": "sent", "headers": {**headers, "kept": "yes"}},
        )
    lines = run(*session, "-C", str(len(DISALLOWED)), "-F", "%p %P").splitlines()
    assert lines == ["sent kept:yes"] * len(DISALLOWED)


@pytest.mark.parametrize("kind", ["live", "shared", "retained"])
def test_subscriber_gets_a_stored_message_without_its_invalid_properties(node, connect, name, kind):
    client = connect()
    if kind != "retained":
        client.subscribe(f"$share/g/{name}/#" if kind == "shared" else f"{name}/#")
    headers = {"mqtt-retain": "1", "mqtt-payload-format": "1", "mqtt-response-topic": ""}
    headers |= {"trace": "a\nb", "mark": "\ufeff", "kept": "yes"}
    message = {"payload_base64": base64.b64encode(b"\xff").decode(), "headers": headers}
    append(node, {"key": f"{name}/\n", **message}, {"key": f"{name}/a", **message})
    if kind == "retained":
        client.subscribe(f"{name}/#")
    received = client.receive()
    assert (received.topic, received.payload) == (f"{name}/a", b"\xff")
    assert received.properties == {"UserProperty": [("kept", "yes")]}
    client.assert_nothing_waits(name)
