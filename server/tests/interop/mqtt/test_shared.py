"""Shared subscriptions."""

import select

import pytest
from mqtt_nodes import TIMEOUT
from wire import PUBLISH, numbered


def receive_from_any(members, count):
    """Returns the payloads that each member received, once they have `count` together."""
    received = {member.socket: [] for member in members}
    while sum(map(len, received.values())) < count:
        readable, _, _ = select.select(list(received), [], [], TIMEOUT)
        assert readable, received
        for member in members:
            if member.socket in readable:
                received[member.socket].append(member.receive().payload)
    return list(received.values())


@pytest.mark.both_versions
@pytest.mark.parametrize("qos", [0, 1])
def test_members_share_the_messages_and_each_group_gets_all(connect, name, qos):
    members = [connect(), connect()]
    other = connect()
    publisher = connect()
    for member in members:
        assert member.subscribe(f"$share/{name}/{name}/+", qos) == qos
    other.subscribe(f"$share/other/{name}/+", qos)
    publisher.publish(f"{name}/not/matching", b"other")
    for payload in numbered(40):
        publisher.publish(f"{name}/{payload.decode()}", payload)
    first, second = receive_from_any(members, 40)
    assert sorted(first + second) == sorted(other.payloads(40)) == sorted(numbered(40))


def test_member_without_free_capacity_does_not_block_the_group(connect, name):
    stalled = connect(ReceiveMaximum=1)
    active = connect()
    publisher = connect()
    stalled.subscribe(f"$share/g/{name}/+")
    publisher.publish(f"{name}/first", b"first")
    stalled.expect(PUBLISH)
    active.subscribe(f"$share/g/{name}/+")
    for payload in numbered(10):
        publisher.publish(f"{name}/{payload.decode()}", payload)
    assert sorted(active.payloads(10)) == numbered(10)


def test_unacknowledged_message_passes_to_another_member(connect, name):
    first = connect()
    second = connect()
    first.subscribe(f"$share/g/{name}")
    connect().publish(name, b"work")
    first.expect(PUBLISH)
    second.subscribe(f"$share/g/{name}")
    first.close()
    assert second.receive().payload == b"work"


def test_persistent_member_gets_what_was_published_while_it_was_offline(connect, name):
    member = connect(name, persistent=True)
    member.subscribe(f"$share/g/{name}")
    member.disconnect()
    connect().publish(name, b"work")
    assert connect(name, persistent=True).receive().payload == b"work"


def test_unsubscribed_member_gets_no_more_messages(connect, name):
    leaving = connect()
    staying = connect()
    publisher = connect()
    for member in (leaving, staying):
        member.subscribe(f"$share/g/{name}")
    assert leaving.unsubscribe(f"$share/g/{name}") == [0]
    for payload in numbered(10):
        publisher.publish(name, payload)
    assert staying.payloads(10) == numbered(10)


def test_shared_subscription_gets_qos_1_at_most_and_no_retained_messages(connect, name):
    client = connect()
    client.publish(name, b"retained", retain=True)
    assert client.subscribe(f"$share/g/{name}", 2) == 1
    client.assert_nothing_waits(name)


def test_connected_member_gets_no_message_twice(node, connect, name):
    member = connect()
    publisher = connect()
    member.subscribe(f"$share/slow/{name}")
    ids = [one["id"] for one in node.get("/subscriptions")["subscriptions"]]
    (shared,) = (one for one in ids if one.startswith("mqtt-share.slow."))
    node.call("PATCH", f"/subscriptions/{shared}", {"max_deliver": 1, "ack_wait": "3s"})
    publisher.publish(name, b"work")
    work = member.expect(PUBLISH)
    assert select.select([member.socket], [], [], 5)[0] == []
    member.acknowledge(work)
    member.assert_nothing_waits(name)


def test_slow_members_get_equal_parts_of_a_burst(connect, name):
    members = [connect(), connect()]
    publisher = connect()
    for member in members:
        member.subscribe(f"$share/g/{name}")
    for payload in numbered(32):
        publisher.send_publish(name, payload)
    parts = [[member.expect(PUBLISH).payload for _ in range(16)] for member in members]
    assert sorted(parts[0] + parts[1]) == sorted(numbered(32))


def test_share_ends_with_its_last_session(connect, name):
    first = connect(name)
    publisher = connect()
    second = connect()
    first.subscribe(f"$share/g/{name}")
    first.disconnect()
    for payload in numbered(20):
        publisher.publish(name, payload)
    second.subscribe(f"$share/g/{name}")
    second.assert_nothing_waits(name)
