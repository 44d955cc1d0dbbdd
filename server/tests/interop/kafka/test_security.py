"""TLS, SASL, permissions and quotas, with the principals of the HTTP API."""

import http.client
import ssl
import time
from contextlib import closing
from functools import partial

import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)
from nodes import AUTHENTICATION, Node, wait_for

from clients import (
    TIMEOUT,
    admin,
    consumer,
    kcat,
    numbered,
    produce_error,
    producer,
    read_all,
    receive,
    result,
    send,
    values,
)

PASSWORD = "correct horse battery"
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node with TLS and authentication. The role `shop` covers the names below `shop`."""
    with Node(tmp_path_factory.mktemp("secure"), AUTHENTICATION, tls=True) as started:
        grant = {"actions": ["publish", "consume"], "topics": ["shop.>"], "groups": ["shop.>"]}
        started.call("POST", "/auth/roles", {"name": "shop", "grants": [grant]})
        started.create_user("root", PASSWORD, ["admin"])
        started.create_user("ann", PASSWORD, ["shop"])
        yield started


@pytest.fixture
def topic(node, name):
    return node.create_topic(f"shop.{name}")


def tls(node, protocol="SASL_SSL"):
    return {"security.protocol": protocol, "ssl.ca.location": node.certificate}


def login(node, user, mechanism="PLAIN", password=PASSWORD):
    credentials = {"sasl.username": user, "sasl.password": password}
    return {**tls(node), "sasl.mechanism": mechanism, **credentials}


def bearer(node, token):
    supply = {"oauth_cb": lambda _: (token, time.time() + 3600)}
    return {**tls(node), "sasl.mechanism": "OAUTHBEARER", **supply}


def assert_round_trip(node, topic, settings):
    send(producer(node, settings), topic, numbered(3))
    with consumer(node, topic, settings) as client:
        client.subscribe([topic])
        assert values(receive(client, 3)) == numbered(3)


def assert_authentication_fails(node, settings):
    errors = []
    client = producer(node, {**settings, "error_cb": lambda error: errors.append(error.code())})

    def has_failed():
        client.poll(0.1)
        return KafkaError._AUTHENTICATION in errors

    wait_for("an authentication error", has_failed)


def test_tls_works_without_authentication(tmp_path):
    with Node(tmp_path, tls=True) as node:
        assert_round_trip(node, node.create_topic("orders"), tls(node, "SSL"))


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_password_authenticates(node, topic, mechanism):
    assert_round_trip(node, topic, login(node, "ann", mechanism))


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_wrong_password_is_rejected(node, mechanism):
    # A user of its own, because failed attempts lock a user out.
    node.create_user(mechanism.lower(), PASSWORD, ["shop"])
    assert_authentication_fails(node, login(node, mechanism.lower(), mechanism, "wrong password"))


def test_api_token_authenticates_as_a_bearer_token(node, topic):
    token = node.call("POST", "/auth/tokens", {"name": "checkout", "roles": ["shop"]})["token"]
    assert_round_trip(node, topic, bearer(node, token))
    assert_authentication_fails(node, bearer(node, token + "x"))


def test_connection_of_a_rotated_token_ends_with_the_overlap(node, topic):
    old = node.call("POST", "/auth/tokens", {"name": "rotated", "roles": ["shop"]})["token"]
    errors = []
    on_error = {"error_cb": lambda error: errors.append(error.code())}
    client = producer(node, {**login(node, "token", password=old), **on_error})
    send(client, topic, [b"before"])
    new = node.call("POST", "/auth/tokens/rotated/rotate")["token"]
    send(client, topic, [b"during"])
    node.call("DELETE", "/auth/tokens/rotated/previous-secrets")
    client.produce(topic, b"too late")
    wait_for("the rejection", lambda: client.poll(0.1) and KafkaError._AUTHENTICATION in errors)
    client.purge()
    send(producer(node, login(node, "token", password=new)), topic, [b"after"])
    stored = node.call("GET", f"/topics/{topic}/messages?offset=0")["messages"]
    assert [one["payload"] for one in stored] == ["before", "during", "after"]


def test_kcat_authenticates(node, topic):
    flags = [f"-X{key}={value}" for key, value in login(node, "ann", "SCRAM-SHA-512").items()]
    kcat(node, *flags, "-P", "-t", topic, lines=numbered(3))
    assert kcat(node, *flags, "-C", "-t", topic, "-e") == numbered(3)


def test_client_without_credentials_gets_no_metadata(node):
    with pytest.raises(KafkaException):
        producer(node, tls(node, "SSL")).list_topics(timeout=2)


def test_denied_topic_is_neither_listed_nor_written_nor_read(node, topic):
    ann = login(node, "ann")
    secret = node.create_topic("payroll")
    node.call("POST", "/publish", {"topic": secret, "payload": "salary"})
    listed = producer(node, ann).list_topics(timeout=TIMEOUT).topics
    assert topic in listed and secret not in listed
    assert produce_error(producer(node, ann), secret) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    with consumer(node, topic, ann) as client:
        client.subscribe([secret])
        assert client.poll(TIMEOUT).error().code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert node.payloads(secret) == ["salary"]


def test_denied_group_and_transactional_id_are_rejected(node, topic):
    ann = login(node, "ann")
    with consumer(node, "payroll", ann) as client:
        client.subscribe([topic])
        assert client.poll(TIMEOUT).error().code() == KafkaError.GROUP_AUTHORIZATION_FAILED
    with pytest.raises(KafkaException) as raised:
        producer(node, {**ann, "transactional.id": "payroll"}).init_transactions(TIMEOUT)
    assert raised.value.args[0].code() == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


def test_description_of_a_group_omits_the_topics_that_the_client_may_not_see(node, topic):
    secret = node.create_topic("payroll")
    group = "shop.mixed"

    def assigned(user):
        client = admin(node, login(node, user))
        members = result(client.describe_consumer_groups([group])).members
        return {one.topic for member in members for one in member.assignment.topic_partitions}

    with consumer(node, group, {**login(node, "root"), "group.protocol": "classic"}) as client:
        client.subscribe([topic, secret])
        wait_for("the assignment", lambda: client.poll(0.1) is None and client.assignment())
        assert assigned("root") == {topic, secret}
        assert assigned("ann") == {topic}


def test_subscriptions_of_a_share_group_name_no_hidden_topic(node, topic):
    secret = node.create_topic("salaries")
    token = node.call("POST", "/auth/tokens", {"name": "lister", "roles": ["shop"]})["token"]
    setting = ConfigEntry(
        "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
    )
    resource = ConfigResource(ResourceType.GROUP, "shop.queue", incremental_configs=[setting])
    client = admin(node, login(node, "root"))
    result(client.incremental_alter_configs([resource]))
    for name in (topic, secret):
        node.call("POST", "/subscribe", {"id": f"shop.queue.share.{name}", "topics": [name]})
    trust = ssl.create_default_context(cafile=node.certificate)
    with closing(http.client.HTTPSConnection("127.0.0.1", node.http_port, context=trust)) as api:
        api.request("GET", "/subscriptions", headers={"Authorization": f"Bearer {token}"})
        listing = api.getresponse().read().decode()
    assert f"shop.queue.share.{topic}" in listing and secret not in listing


def test_acl_takes_effect_until_it_is_deleted(node, topic):
    node.create_user("bob", PASSWORD, [])
    bob = login(node, "bob")
    client = admin(node, login(node, "root"))
    resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL)
    rule = (*resource, "User:bob", "*", AclOperation.WRITE, AclPermissionType.ALLOW)
    assert produce_error(producer(node, bob), topic) == KafkaError.TOPIC_AUTHORIZATION_FAILED

    result(client.create_acls([AclBinding(*rule)]))
    assert client.describe_acls(AclBindingFilter(*rule)).result(TIMEOUT) == [AclBinding(*rule)]
    assert produce_error(producer(node, bob), topic) is None
    with consumer(node, topic, bob) as reader:
        reader.assign([TopicPartition(topic, 0, 0)])
        assert reader.poll(TIMEOUT).error() is not None, "the ACL allows only writes"

    assert result(client.delete_acls([AclBindingFilter(*rule)])) == [AclBinding(*rule)]
    assert produce_error(producer(node, bob), topic) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert node.payloads(topic) == ["value"]


def https_status(node, token, method, path, body=None):
    trust = ssl.create_default_context(cafile=node.certificate)
    with closing(http.client.HTTPSConnection("127.0.0.1", node.http_port, context=trust)) as api:
        api.request(method, path, body, {"Authorization": f"Bearer {token}"})
        return api.getresponse().status


def test_share_subscription_follows_the_denials_and_the_deletion_of_its_group(node, topic):
    token = node.call("POST", "/auth/tokens", {"name": "sharer", "roles": ["shop"]})["token"]
    client = admin(node, login(node, "root"))
    group = "shop.workers"
    setting = ConfigEntry(
        "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
    )
    resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=[setting])
    result(client.incremental_alter_configs([resource]))
    share = f"{group}.share.{topic}"
    node.call("POST", "/subscribe", {"id": share, "topics": [topic]})
    status = partial(https_status, node, token, "GET", f"/subscriptions/{share}/messages")
    assert status() == 200
    # No member has joined yet, and it is a share group already.
    assert group not in [one.group_id for one in client.list_consumer_groups().result().valid]

    denial = AclBinding("group", group, "literal", "token:sharer", "*", "read", "deny")
    result(client.create_acls([denial]))
    assert status() == 403

    result(client.delete_consumer_groups([group]))
    assert share not in str(node.get("/subscriptions"))


def test_denial_overrides_a_role_over_http_too(node, topic):
    token = node.call("POST", "/auth/tokens", {"name": "denied", "roles": ["shop"]})["token"]
    client = admin(node, login(node, "root"))
    status = partial(https_status, node, token)
    for host, expected in [("192.0.2.1", 200), ("127.0.0.1", 403)]:
        denial = AclBinding("topic", topic, "literal", "token:denied", host, "read", "deny")
        result(client.create_acls([denial]))
        assert status("GET", f"/topics/{topic}/messages") == expected
        assert status("POST", "/subscribe", '{"id": "shop.all", "topics": ["shop.>"]}') == expected
    assert status("GET", "/subscriptions/shop.all/messages") == 403
    assert status("GET", f"/topics/{topic}") == 200


def test_publish_quota_slows_a_producer_without_losing_records(node, topic):
    quota = {"name": "slow", "topics": [topic], "publish_messages_per_second": 100}
    node.call("POST", "/quotas", quota)
    ann = login(node, "ann")
    began = time.monotonic()
    send(producer(node, {**ann, "batch.num.messages": 50}), topic, numbered(400))
    # The budget holds 100 records, and the last batch may leave a debt of 50.
    assert time.monotonic() - began > 2
    assert node.get("/quotas/slow")["usage"]["throttled"] > 0
    assert values(read_all(node, topic, {**ann, "group.id": topic})) == numbered(400)


def test_quota_of_a_kafka_user_limits_a_token_of_that_name_on_any_topic(node):
    token = node.call("POST", "/auth/tokens", {"name": "meter", "roles": ["admin"]})["token"]
    settings = login(node, "token", password=token)
    client = admin(node, settings)
    result(client.create_topics([NewTopic("_readings", 1)]))
    # This is the form in which AlterClientQuotas stores the rate of the user `meter`.
    name = "kafka.producer_byte_rate.meter"
    quota = {"name": name, "principal": "user:meter", "publish_bytes_per_second": 10_000}
    node.call("POST", "/quotas", quota)
    send(producer(node, {**settings, "batch.num.messages": 1}), "_readings", [bytes(10_000)] * 3)
    assert node.get(f"/quotas/{name}")["usage"]["throttled"] > 0
