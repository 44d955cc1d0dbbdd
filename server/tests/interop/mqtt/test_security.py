"""Authentication, permissions and quotas, with the principals of the HTTP API."""

import ssl
import time
import urllib.error
import urllib.request

import pytest
from mqtt_nodes import MqttNode, run
from nodes import AUTHENTICATION, BINARIES, wait_for
from wire import (
    BAD_CREDENTIALS,
    NOT_AUTHORIZED,
    PUBACK,
    QUOTA_EXCEEDED,
    V3,
    V5,
    Will,
    numbered,
)

PASSWORD = "correct horse battery"
ANN = {"user": "ann", "password": PASSWORD}
ROOT = {"user": "root", "password": PASSWORD}
RULES = ["--mqtt-rules", "shop/#=shop,slow/#=slow"]
# The return codes of MQTT 3.1.1.
V3_BAD_CREDENTIALS = 4
V3_NOT_AUTHORIZED = 5
V3_SUBSCRIBE_FAILURE = 0x80


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node with TLS and authentication. The role `shop` covers the MQTT topics below `shop`."""
    folder = tmp_path_factory.mktemp("secure")
    run(BINARIES / "sprawlctl", "security", "init", "--dir", folder / "pki")
    run(BINARIES / "sprawlctl", "security", "cert", "--dir", folder / "pki", "--client", "till")
    flags = ["--tls-client-ca", folder / "pki/ca.crt", "--tls-client-auth", "optional"]
    with MqttNode(folder, AUTHENTICATION + RULES + flags, tls=True) as started:
        grant = {"actions": ["publish", "consume"], "topics": ["shop"]}
        role = {"name": "shop", "grants": [grant], "members": ["cert:till"]}
        started.call("POST", "/auth/roles", role)
        started.create_user("root", PASSWORD, ["admin"])
        started.create_user("ann", PASSWORD, ["shop"])
        yield started


def create_token(node, name, roles=("shop",)):
    return node.call("POST", "/auth/tokens", {"name": name, "roles": roles})["token"]


def assert_round_trip(client, name):
    assert client.subscribe(f"shop/{name}") == 1
    client.assert_nothing_waits(f"shop/{name}")


@pytest.mark.both_versions
def test_password_authenticates(connect, name):
    assert_round_trip(connect(**ANN), name)


@pytest.mark.parametrize(("version", "user"), [(V3, "token"), (V5, "token"), (V5, None)])
def test_token_authenticates(node, connect, name, user):
    assert_round_trip(connect(user=user, password=create_token(node, name.lower())), name)


def test_client_certificate_authenticates(node, dial, name):
    tls = ssl.create_default_context(cafile=node.certificate)
    tls.load_cert_chain(node.folder / "pki/clients/till.crt", node.folder / "pki/clients/till.key")
    client = dial(tls=tls)
    assert client.connect().code == 0
    assert_round_trip(client, name)


@pytest.mark.parametrize(
    ("version", "wrong", "missing"),
    [(V3, V3_BAD_CREDENTIALS, V3_NOT_AUTHORIZED), (V5, BAD_CREDENTIALS, NOT_AUTHORIZED)],
)
def test_wrong_or_missing_credential_is_rejected(node, dial, wrong, missing):
    assert dial().connect(user="ann", password="wrong secret").code == wrong
    assert dial().connect(user="token", password="wrong secret").code == wrong
    assert dial().connect().code == missing
    assert "wrong secret" not in node.log.read_text()


@pytest.mark.parametrize("persistent", [False, True])
@pytest.mark.parametrize("qos", [1, 2])
def test_denied_publish_stores_nothing(node, connect, name, qos, persistent):
    client = connect(name, persistent, **ANN)
    assert client.try_publish(name, b"denied", qos, retain=True) == NOT_AUTHORIZED
    assert_round_trip(client, name)
    assert node.messages("mqtt", name) == node.retained(name) == []


@pytest.mark.parametrize("version", [V3])
def test_denied_publish_closes_an_mqtt_3_connection(node, connect, name):
    client = connect(**ANN)
    client.send_publish(name, b"denied")
    client.wait_until_closed()
    assert client.unread == node.messages("mqtt", name) == []


@pytest.mark.both_versions
@pytest.mark.parametrize("topic_filter", ["payroll", "#", "+/a", "$share/g/shop/a"])
def test_filter_that_reaches_a_denied_topic_or_group_is_rejected(connect, version, topic_filter):
    denied = NOT_AUTHORIZED if version == V5 else V3_SUBSCRIBE_FAILURE
    assert connect(**ANN).subscribe(topic_filter) == denied


def test_will_on_a_denied_topic_is_rejected(dial):
    assert dial().connect(will=Will("payroll"), **ANN).code == NOT_AUTHORIZED


@pytest.mark.parametrize("clean", [False, True])
def test_session_belongs_to_its_principal(connect, dial, name, clean):
    owner = connect(name, persistent=True, **ROOT)
    owner.subscribe(name)
    assert dial().connect(name, clean, SessionExpiryInterval=60, **ANN).code == NOT_AUTHORIZED
    owner.assert_nothing_waits(name)


def test_session_outlives_the_rotation_of_its_token(node, connect, name):
    old = connect(name, persistent=True, password=create_token(node, "meter"))
    token = node.call("POST", "/auth/tokens/meter/rotate")["token"]
    assert old.subscribe(f"shop/{name}") == 1
    node.call("DELETE", "/auth/tokens/meter/previous-secrets")
    old.assert_closed_with(NOT_AUTHORIZED)
    connect(**ANN).publish(f"shop/{name}", b"queued")
    new = connect(name, persistent=True, password=token)
    assert new.receive().payload == b"queued"
    node.call("POST", "/auth/tokens/meter/rotate", {"overlap": "600ms"})
    new.assert_closed_with(NOT_AUTHORIZED)


def test_revoking_a_token_closes_its_connection(node, connect):
    client = connect(password=create_token(node, "revoked"))
    node.call("DELETE", "/auth/tokens/revoked")
    client.assert_closed_with(NOT_AUTHORIZED)


def test_removing_a_grant_stops_live_and_queued_messages(node, connect, dial, name):
    grant = {"actions": ["consume"], "topics": ["shop"]}
    node.call("POST", "/auth/roles", {"name": "reader", "grants": [grant]})
    token = create_token(node, "reader", ["reader"])
    topic = f"shop/{name}"
    live = connect(password=token)
    offline = connect(name, persistent=True, password=token)
    for client in (live, offline):
        assert client.subscribe(topic) == 1
    offline.disconnect()

    node.call("PUT", "/auth/roles/reader", {"grants": []})
    live.assert_closed_with(NOT_AUTHORIZED)
    connect(**ANN).publish(topic, b"secret")
    resumed = dial()
    resumed.send(resumed.connect_packet(name, False, password=token, SessionExpiryInterval=60))
    resumed.assert_closed_with(NOT_AUTHORIZED)
    assert not any(packet.payload for packet in resumed.unread)


def test_removing_a_grant_discards_the_will(node, connect, name):
    grant = {"actions": ["publish"], "topics": ["shop"]}
    node.call("POST", "/auth/roles", {"name": "writer", "grants": [grant]})
    token = create_token(node, "writer", ["writer"])
    topic = f"shop/{name}"
    watcher = connect(**ANN)
    client = connect(name, password=token, will=Will(topic))
    watcher.subscribe(topic)
    node.call("PUT", "/auth/roles/writer", {"grants": []})
    client.assert_closed_with(NOT_AUTHORIZED)
    wait_for("the session to end", lambda: node.request("GET", f"/mqtt/sessions/{name}")[0] == 404)
    connect(will=Will(topic, b"later"), **ANN).close()
    assert watcher.receive().payload == b"later"
    watcher.assert_nothing_waits(topic)


def test_publish_quota_slows_a_publisher_without_losing_messages(node, connect):
    client = connect(**ROOT)
    client.subscribe("slow/a")
    quota = {"name": "slow", "topics": ["slow"], "publish_messages_per_second": 50}
    node.call("POST", "/quotas", quota)
    began = time.monotonic()
    for first in range(0, 150, 10):
        for payload in numbered(10, first):
            client.send_publish("slow/a", payload)
        assert [client.expect(PUBACK).code for _ in range(10)] == [0] * 10
    # The budget holds 50 messages, and the last batch may leave a debt of 10.
    assert time.monotonic() - began > 1.5
    assert node.get("/quotas/slow")["usage"]["throttled"] > 0
    assert client.payloads(150) == numbered(150)


def test_connection_quota_rejects_a_further_connection(node, connect, dial):
    token = create_token(node, "single")
    node.call("POST", "/quotas", {"name": "one", "principal": "token:single", "max_connections": 1})
    first = connect(password=token)
    assert dial().connect(password=token).code == QUOTA_EXCEEDED
    first.disconnect()
    wait_for("a free connection", lambda: dial().connect(password=token).code == 0)


def create_device(node, name, *filters):
    """Returns the credentials of a token whose role has only grants on MQTT topics."""
    grant = {"actions": ["publish", "consume"], "mqtt_topics": list(filters)}
    role = node.call("POST", "/auth/roles", {"name": name, "grants": [grant]})
    assert role["grants"] == [{**grant, "topics": [], "groups": []}]
    return {"user": name, "password": create_token(node, name, [name])}


def test_one_rule_confines_each_device_to_its_own_topics(node, connect, dial):
    own = create_device(node, "dev-a", "devices/{username}/#", "by-id/{client_id}")
    device = connect("a", persistent=True, **own)
    root = connect(**ROOT)
    root.publish("devices/dev-b/state", b"secret", retain=True)
    for name in ("devices/dev-b/state", "devices/+/state", "#", "by-id/b", "$share/g/devices/#"):
        assert device.subscribe(name) == NOT_AUTHORIZED
    for qos in (1, 2):
        assert device.try_publish("devices/dev-b/state", b"", qos, retain=True) == NOT_AUTHORIZED
    assert dial().connect(will=Will("devices/dev-b/state"), **own).code == NOT_AUTHORIZED
    assert connect("+", **own).subscribe("by-id/+") == NOT_AUTHORIZED

    for name in ("devices/dev-a/#", "$share/g/by-id/a"):
        assert device.subscribe(name) == 1
    device.assert_nothing_waits("devices/dev-a/state")
    device.assert_nothing_waits("by-id/a")
    connect(will=Will("devices/dev-a/state"), **own).close()
    assert device.receive().payload == b"gone"


def test_grant_on_mqtt_topics_gives_nothing_over_http(node):
    token = create_device(node, "dev-c", "#")["password"]
    url = f"https://127.0.0.1:{node.http_port}/topics/mqtt/messages"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(request, context=ssl.create_default_context(cafile=node.certificate))


def test_removing_a_grant_on_mqtt_topics_closes_the_connection(node, connect):
    device = connect(**create_device(node, "dev-d", "a/#"))
    assert device.subscribe("a/b") == 1
    grant = {"actions": ["consume"], "mqtt_topics": ["a/c"]}
    node.call("PUT", "/auth/roles/dev-d", {"grants": [grant]})
    device.assert_closed_with(NOT_AUTHORIZED)
