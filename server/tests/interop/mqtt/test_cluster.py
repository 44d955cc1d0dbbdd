"""Three nodes, of which each is killed in turn."""

import contextlib
import dataclasses
import signal
import time

import pytest
from mqtt_nodes import MqttNode
from nodes import running_cluster, wait_for
from test_shared import receive_from_any
from wire import (
    DISCONNECT,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    TAKEN_OVER,
    Will,
    forms,
    frame,
    numbered,
)

RECOVERY_SECONDS_MAX = 60


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    with running_cluster([MqttNode(folder, name=f"node-{n}") for n in (1, 2, 3)]) as nodes:
        yield nodes


@pytest.fixture
def node(cluster):
    return cluster[0]


@pytest.fixture
def connect(dial):
    """Connects as a client library does: again, while the node is unavailable."""

    def connect(to, client_id="", **options):
        def attempt():
            with contextlib.suppress(ConnectionError):
                client = dial(to)
                expiry = 600 if client_id else 0
                connack = client.connect(
                    client_id, not client_id, SessionExpiryInterval=expiry, **options
                )
                return connack.code == 0 and client
            return None

        return wait_for(f"a connection to {to.name}", attempt, RECOVERY_SECONDS_MAX)

    return connect


def is_in_sync(node):
    is_replicated = node.get("/cluster/status")["partitions"]["under_replicated"] == 0
    return is_replicated and all(len(p["in_sync"]) == 3 for p in node.partitions("mqtt"))


def test_every_node_delivers_what_any_node_received(cluster, connect, name):
    clients = [connect(node) for node in cluster]
    for client in clients:
        client.subscribe(name)
    for client, payload in zip(clients, numbered(3), strict=True):
        client.publish(name, payload)
    assert [client.payloads(3) for client in clients] == [numbered(3)] * 3


def test_members_on_every_node_share_the_messages(cluster, connect, name):
    members = [connect(node) for node in cluster]
    for member in members:
        member.subscribe(f"$share/{name}/{name}")
    publisher = connect(cluster[0])
    counts = [0] * len(members)

    def has_served_all() -> bool:
        publisher.publish(name, b"job")
        for index, received in enumerate(receive_from_any(members, 1)):
            counts[index] += len(received)
        return min(counts) >= 5

    wait_for("five messages for each member", has_served_all)


def test_session_is_taken_over_through_another_node(cluster, connect, name):
    client = connect(cluster[0], name)
    client.subscribe(name)
    for node in cluster[1:]:
        old, client = client, connect(node, name)
        old.assert_closed_with(TAKEN_OVER)
        assert client.connack.session_present
        client.assert_nothing_waits(name)


def test_last_messages_survive_an_immediate_move_to_another_node(cluster, connect, name):
    observer = connect(cluster[0])
    observer.subscribe(name)
    for number in range(12):
        client = connect(cluster[number % 3], name, will=Will(name))
        for payload in numbered(3, 3 * number):
            client.publish(name, payload, qos=0)
        client.send(frame(DISCONNECT))
    assert observer.payloads(36) == numbered(36)


def test_pause_of_a_node_fires_no_will(cluster, connect, name):
    watcher = connect(cluster[0])
    watcher.subscribe(name)
    device = connect(cluster[1], name, will=Will(name))
    cluster[1].process.send_signal(signal.SIGSTOP)
    try:
        time.sleep(4)
    finally:
        cluster[1].process.send_signal(signal.SIGCONT)
    device.publish(name, b"online")
    assert watcher.receive().payload == b"online"
    device.disconnect()
    wait_for("full ISRs", lambda: is_in_sync(cluster[0]), RECOVERY_SECONDS_MAX)


def test_paused_node_does_not_publish_for_a_client_that_has_moved(cluster, connect, name):
    old = connect(cluster[1], name)
    cluster[1].process.send_signal(signal.SIGSTOP)
    try:
        time.sleep(1.5)
        old.send_publish(name, b"stale", 1, retain=True)
        new = connect(cluster[0], name)
        new.publish(name, b"new", retain=True)
    finally:
        cluster[1].process.send_signal(signal.SIGCONT)
    old.assert_closed_with(TAKEN_OVER)
    wait_for("full ISRs", lambda: is_in_sync(cluster[0]), RECOVERY_SECONDS_MAX)
    new.subscribe(name)
    assert new.receive().payload == b"new"


def test_copies_of_a_message_continue_on_another_node(cluster, connect, name):
    survivor, dying, _ = cluster
    subscriber = connect(dying, name)
    for identifier, topic_filter in enumerate([name, f"{name}/#"], 1):
        subscriber.subscribe(topic_filter, 2, SubscriptionIdentifier=identifier)
    connect(survivor).publish(name, b"both", 2)
    received, unanswered = (subscriber.expect(PUBLISH) for _ in range(2))
    assert forms([received, unanswered]) == [([1], 2), ([2], 2)]
    subscriber.send_ack(PUBREC, received.id)
    subscriber.expect(PUBREL)

    dying.kill()
    try:
        subscriber = connect(survivor, name)
        assert subscriber.expect(PUBREL).id == received.id
        subscriber.send_ack(PUBCOMP, received.id)
        assert subscriber.receive() == dataclasses.replace(unanswered, duplicate=True)
        subscriber.assert_nothing_waits(f"{name}/marker")
    finally:
        dying.start()
        dying.wait_until_ready()
    wait_for("full ISRs", lambda: is_in_sync(survivor), RECOVERY_SECONDS_MAX)


@pytest.mark.parametrize("victim", [0, 1, 2])
def test_sessions_survive_the_death_of_their_node(cluster, connect, name, victim):
    dying = cluster[victim]
    survivor = cluster[victim - 1]
    watcher = connect(survivor, f"{name}-watcher")
    watcher.subscribe(f"{name}/will")
    watcher.disconnect()
    subscriber = connect(dying, f"{name}-subscriber")
    subscriber.subscribe(name, 2)
    publisher = connect(dying, f"{name}-publisher", will=Will(f"{name}/will"))
    publisher.publish(f"{name}/retained", b"retained", retain=True)
    for payload in numbered(10):
        publisher.publish(name, payload, 2)
    completed = [subscriber.receive() for _ in range(5)]
    assert [message.payload for message in completed] == numbered(5)
    unacknowledged = subscriber.expect(PUBLISH)
    unreleased = publisher.send_publish(name, b"10", 2)
    publisher.expect(PUBREC)

    dying.kill()
    try:
        assert connect(survivor, f"{name}-watcher").receive().payload == b"gone"
        publisher = connect(survivor, f"{name}-publisher")
        publisher.publish(name, b"10", 2, repeats=unreleased)
        publisher.publish(name, b"11", 2)

        subscriber = connect(survivor, f"{name}-subscriber")
        assert subscriber.connack.session_present
        again = subscriber.expect(PUBLISH)
        assert (again.id, again.payload, again.duplicate) == (unacknowledged.id, b"5", True)
        subscriber.send_ack(PUBREC, again.id)
        # Nothing acknowledges a PUBCOMP, so the node may have died before it stored the last one.
        while (release := subscriber.expect(PUBREL)).id != again.id:
            assert release.id in [message.id for message in completed]
            subscriber.send_ack(PUBCOMP, release.id)
        subscriber.send_ack(PUBCOMP, again.id)
        assert subscriber.payloads(6) == numbered(6, first=6)
        subscriber.subscribe(f"{name}/retained")
        assert subscriber.receive().payload == b"retained"
    finally:
        dying.start()
        dying.wait_until_ready()
    wait_for("full ISRs", lambda: is_in_sync(survivor), RECOVERY_SECONDS_MAX)
