"""Administration of topics, subscriptions and groups."""

from calls import EARLIEST, Code, fails, numbered, payloads, seconds, tokens
from nodes import wait_for
from sprawl.v1 import topic_pb2
from sprawl.v1.subscription_pb2 import DeliverySettings


def test_topic_settings_are_kept_updated_reset_and_cleared(node, client):
    settings = topic_pb2.TopicSettings(
        partitions=2,
        replication=1,
        min_in_sync=1,
        durability=topic_pb2.DURABILITY_LEADER,
        retention=seconds(3600),
        retention_bytes=1 << 30,
        ttl=seconds(60),
        max_message_bytes=999,
        dead_letter_topic="failures",
        compaction=True,
        tier=topic_pb2.TIER_DISK,
        routing=topic_pb2.ROUTING_MODULO,
    )
    assert client.PutTopic(topic="orders", settings=settings).settings == settings
    assert node.get("/topics/orders")["config"]["max_message_bytes"] == 999

    updated = client.UpdateTopic(topic="orders", settings={"partitions": 3}, clear=["ttl"])
    settings.partitions = 3
    settings.ClearField("ttl")
    assert updated.settings == client.GetTopic(topic="orders").topic.settings == settings
    assert client.PutTopic(topic="orders").settings == settings
    settings.ClearField("max_message_bytes")
    reset = client.PutTopic(topic="orders", reset_settings=["max_message_bytes"])
    assert reset.settings == settings

    with fails(Code.INVALID_ARGUMENT, "clear"):
        client.UpdateTopic(topic="orders", clear=["partitions"])
    with fails(Code.INVALID_ARGUMENT, "both"):
        client.UpdateTopic(topic="orders", settings={"ttl": seconds(9)}, clear=["ttl"])
    with fails(Code.INVALID_ARGUMENT, "durability"):
        client.UpdateTopic(topic="orders", settings={"durability": 9})
    with fails(Code.NOT_FOUND):
        client.UpdateTopic(topic="missing")


def test_topic_is_described_purged_and_deleted(node, client, topic):
    client.publish(topic, numbered(5))
    assert client.PurgeTopic(topic=topic, partition=0, before=2).start_offsets == {0: 2}
    (shown,) = [one for one in client.ListTopics().topics if one.name == topic]
    (partition,) = shown.partitions
    assert (shown.message_count, partition.start_offset, partition.end_offset) == (3, 2, 5)
    assert (partition.leader, partition.in_sync) == (node.name, [node.name])
    client.DeleteTopic(topic=topic)
    with fails(Code.NOT_FOUND):
        client.GetTopic(topic=topic)


def test_subscription_settings_apply_and_change(client, topic):
    conditions = {"key": {"prefix": "eu"}, "headers": {"kind": {"one_of": {"values": ["a", "b"]}}}}
    fields = {"ack_wait": seconds(9), "max_deliver": 2, "backoff": [seconds(1)]}
    fields |= {"filter": conditions, "expires": seconds(0)}
    name = client.subscription(topic, **fields)
    shown = client.GetSubscription(subscription=name).subscription
    assert (shown.delivery, shown.topics) == (DeliverySettings(**fields), [topic])
    assert shown.start.earliest
    client.publish(topic, [b"other"], key="us", headers={"kind": "a"})
    client.publish(topic, [b"match"], key="eu-1", headers={"kind": "b"})
    assert payloads(client.pull(name, 1)) == [b"match"]

    changed = client.UpdateSubscription(
        subscription=name, delivery={"max_deliver": 7}, clear=["filter"]
    )
    expected = DeliverySettings(**{**fields, "max_deliver": 7, "filter": None})
    assert changed.subscription.delivery == expected
    assert name in [one.id for one in client.ListSubscriptions().subscriptions]
    with fails(Code.FAILED_PRECONDITION):
        client.CreateSubscription(subscription=name, topics=["another"])


def test_seek_moves_offsets_back(client, topic):
    client.publish(topic, numbered(4))
    name = client.subscription(topic)
    client.Ack(subscription=name, tokens=tokens(client.pull(name, 4)))
    wait_for("the offset", lambda: client.ListOffsets(subscription=name).offsets[0].offset == 4)
    (moved,) = client.Seek(subscription=name, to={"offset": 1}).offsets
    assert (moved.topic, moved.offset, moved.end_offset, moved.lag) == (topic, 1, 4, 3)
    assert payloads(client.pull(name, 3)) == numbered(4)[1:]
    with fails(Code.INVALID_ARGUMENT, "to: is required"):
        client.Seek(subscription=name)


def test_group_is_created_changed_and_deleted(client, topic):
    settings = {"topics": [topic], "start": EARLIEST, "metadata": {"team": "billing"}}
    assert client.CreateGroup(group=topic, settings=settings).group.settings.metadata == {
        "team": "billing"
    }
    with fails(Code.FAILED_PRECONDITION):
        client.CreateGroup(group=topic, settings=settings)
    changed = client.PutGroup(group=topic, settings={"session_timeout": seconds(77)}).group.settings
    assert changed.metadata == {"team": "billing"}
    changed = client.PutGroup(group=topic, clear=["metadata"]).group.settings
    assert (changed.topics, changed.session_timeout.seconds, changed.metadata) == ([topic], 77, {})

    member = client.JoinGroup(group=topic, instance_id="a").member
    assert (member.instance_id, member.session_timeout.seconds) == ("a", 77)
    (listed,) = [group for group in client.ListGroups().groups if group.id == topic]
    assert [one.id for one in listed.members] == [member.id]
    client.DeleteGroup(group=topic)
    with fails(Code.NOT_FOUND):
        client.Heartbeat(member=member.id)
