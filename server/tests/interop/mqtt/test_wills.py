"""Will messages."""

import time
from collections.abc import Callable

import pytest
from wire import WITH_WILL, Client, Will, frame, numbered


@pytest.fixture
def watcher(connect, name):
    """A subscriber of the will's topic."""
    client = connect()
    client.subscribe(name, 2)
    return client


@pytest.mark.both_versions
@pytest.mark.parametrize("qos", [0, 1, 2])
def test_broken_connection_publishes_the_will_once(connect, name, watcher, qos):
    connect(will=Will(name, qos=qos)).close()
    message = watcher.receive()
    assert (message.payload, message.qos) == (b"gone", qos)
    watcher.assert_nothing_waits(name)


@pytest.mark.both_versions
def test_disconnect_discards_the_will(connect, name, watcher):
    connect(will=Will(name, b"discarded")).disconnect()
    connect(will=Will(name)).close()
    assert watcher.receive().payload == b"gone"
    watcher.assert_nothing_waits(name)


def test_disconnect_can_ask_for_the_will(connect, name, watcher):
    connect(will=Will(name)).disconnect(WITH_WILL)
    assert watcher.receive().payload == b"gone"


def test_protocol_error_publishes_the_will(connect, name, watcher):
    connect(will=Will(name)).send(frame(0))
    assert watcher.receive().payload == b"gone"


def test_keep_alive_timeout_publishes_the_will(connect, name, watcher):
    connect(will=Will(name), keep_alive=1)
    assert watcher.receive().payload == b"gone"


def test_takeover_publishes_the_will(connect, name, watcher):
    connect(name, will=Will(name))
    connect(name)
    assert watcher.receive().payload == b"gone"


def test_will_is_retained_with_its_properties(connect, name, watcher):
    properties = {"ContentType": "text/plain", "UserProperty": [("b", "1"), ("a", "2")]}
    connect(will=Will(name, retain=True, properties=properties)).close()
    assert watcher.receive().properties == properties
    later = connect()
    later.subscribe(name)
    message = later.receive()
    assert (message.payload, message.retain, message.properties) == (b"gone", True, properties)


@pytest.mark.parametrize(("delay", "expiry"), [(1, 600), (600, 1)])
def test_will_waits_for_its_delay_or_the_end_of_the_session(connect, name, watcher, delay, expiry):
    will = Will(name, properties={"WillDelayInterval": delay})
    client = connect(name, persistent=True, will=will, SessionExpiryInterval=expiry)
    began = time.monotonic()
    client.close()
    assert watcher.receive().payload == b"gone"
    assert time.monotonic() - began > 0.9


def test_resuming_the_session_cancels_a_delayed_will(node, connect, name, watcher):
    delay = {"WillDelayInterval": 3}
    connect(name, persistent=True, will=Will(name, b"cancelled", properties=delay)).close()
    node.wait_until_offline(name)
    connect(name, persistent=True)
    # This will is due later than the cancelled one.
    connect(f"{name}-later", persistent=True, will=Will(name, properties=delay)).close()
    assert watcher.receive().payload == b"gone"


@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize("qos", [1, 2])
def test_will_does_not_overwrite_the_next_connection(connect, name, watcher, qos, persistent):
    will = Will(name, b"offline", retain=True)
    client = None
    for _ in range(5):
        replaced, client = client, connect(name, persistent, will=will)
        client.publish(name, b"online", qos, retain=True)
        expected = [b"offline", b"online"] if replaced else [b"online"]
        assert watcher.payloads(len(expected)) == expected


@pytest.mark.parametrize(("level", "qos"), [("status", 1), ("data", 2)])
def test_data_does_not_overtake_the_status_or_qos_2(
    connect: Callable[..., Client], name: str, level: str, qos: int
) -> None:
    hub = connect()
    hub.subscribe(f"{name}/#", 1)
    device = connect(name, persistent=True, will=Will(f"{name}/status"))
    for number in range(0, 20, 2):
        device.send_publish(f"{name}/{level}", b"%d" % number, qos)
        device.send_publish(f"{name}/data", b"%d" % (number + 1))
    assert hub.payloads(20) == numbered(20)


@pytest.mark.long
@pytest.mark.parametrize("qos", [1, 2])
def test_completed_publish_on_the_topic_of_the_will_precedes_a_subscription(connect, name, qos):
    device = connect(name, persistent=True, will=Will(name))
    for number in range(20):
        watcher = connect()
        device.publish(name, b"%d" % number, qos, retain=True)
        watcher.subscribe(name)
        message = watcher.receive()
        assert (message.payload, message.retain) == (b"%d" % number, True)
