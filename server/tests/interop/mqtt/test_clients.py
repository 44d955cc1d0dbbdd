"""mosquitto's clients, paho-mqtt and mqtt.js, over each transport."""

import contextlib
import os
import queue
from pathlib import Path

import paho.mqtt.client as paho
import pytest
from mqtt_nodes import TIMEOUT, MqttNode, run
from wire import CONNECT, V3, V5, numbered, properties

pytestmark = pytest.mark.both_versions


@pytest.fixture(scope="module", params=["plain", "tls"])
def node(tmp_path_factory, request):
    with MqttNode(tmp_path_factory.mktemp(request.param), tls=request.param == "tls") as started:
        yield started


def mosquitto(program, node, version, *arguments, text=""):
    command = [program, "-h", "localhost", "-p", str(node.mqtt_port)]
    command += ["-V", "5" if version == V5 else "311"]
    command += ["--cafile", node.certificate] if node.certificate else []
    return run(*command, *arguments, text=text).splitlines()


@pytest.mark.smoke
@pytest.mark.parametrize("qos", ["0", "1", "2"])
def test_mosquitto_reads_a_retained_message(node, version, name, qos):
    mosquitto("mosquitto_pub", node, version, "-t", f"{name}/a", "-q", qos, "-r", "-m", "on")
    options = ["-t", f"{name}/#", "-q", "2", "-C", "1", "-F", "%t %q %p"]
    assert mosquitto("mosquitto_sub", node, version, *options) == [f"{name}/a {qos} on"]


def test_mosquitto_resumes_a_session(node, version, name):
    session = ["-c", "-i", name, "-t", name, "-q", "1"]
    lines = [str(n) for n in range(50)]
    mosquitto("mosquitto_sub", node, version, *session, "-E")
    mosquitto("mosquitto_pub", node, version, "-t", name, "-q", "2", "-l", text="\n".join(lines))
    assert mosquitto("mosquitto_sub", node, version, *session, "-C", "50") == lines


@contextlib.contextmanager
def paho_session(node, version, transport, client_id):
    """Yields a client with a persistent session, and the queue of its callbacks' results."""
    session = {"clean_session": False} if version == V3 else {}
    client = paho.Client(
        paho.CallbackAPIVersion.VERSION2,
        client_id,
        protocol=version,
        transport=transport,
        **session,
    )
    events = queue.Queue()
    client.on_connect = lambda _client, _data, flags, *_: events.put(flags.session_present)
    client.on_subscribe = lambda _client, _data, _id, codes, _: events.put(codes)
    client.on_message = lambda _client, _data, message: events.put(message.payload)
    if node.certificate:
        client.tls_set(node.certificate)
    expiry = properties(CONNECT, SessionExpiryInterval=600)
    session = {"clean_start": False, "properties": expiry} if version == V5 else {}
    client.connect("127.0.0.1", node.mqtt_port, **session)
    client.loop_start()
    try:
        yield client, lambda: events.get(timeout=TIMEOUT)
    finally:
        client.disconnect()
        client.loop_stop()


@pytest.mark.smoke
@pytest.mark.parametrize("transport", ["tcp", "websockets"])
def test_paho_publishes_subscribes_and_resumes(node, connect, version, name, transport):
    with paho_session(node, version, transport, name) as (client, next_event):
        assert next_event() is False
        client.subscribe(name, 2)
        assert next_event() == [2]
        for qos in (0, 1, 2):
            payloads = [*numbered(30), os.urandom(100_000)]
            for payload in payloads:
                client.publish(name, payload, qos)
            assert [next_event() for _ in payloads] == payloads
    connect().publish(name, b"queued")
    with paho_session(node, version, transport, name) as (_, next_event):
        assert next_event() is True
        assert next_event() == b"queued"


@pytest.mark.smoke
@pytest.mark.parametrize("transport", ["mqtt", "ws"])
def test_mqtt_js_publishes_subscribes_and_resumes(node, version, name, transport):
    url = f"{transport}{'s' if node.certificate else ''}://127.0.0.1:{node.mqtt_port}/mqtt"
    script = Path(__file__).with_name("mqttjs.mjs")
    assert run("node", script, url, str(version), name, node.certificate or "") == "passed\n"
