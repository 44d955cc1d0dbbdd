"""Kafka's ACLs in the HTTP API, in sprawlctl, and in backups."""

import subprocess

from confluent_kafka import KafkaError
from confluent_kafka.admin import AclBinding, AclBindingFilter
from nodes import ADMIN_TOKEN, AUTHENTICATION, BINARIES, Node

from clients import TIMEOUT, admin, produce_error, producer, result, send

PASSWORD = "correct horse battery"
ALLOW = ("TOPIC", "shop", "PREFIXED", "User:ann", "*", "WRITE", "ALLOW")
DENY = ("TOPIC", "shop.pay", "LITERAL", "User:ann", "127.0.0.1", "ALL", "DENY")
FIELDS = ["principal", "permission", "operation", "resource_type", "pattern_type", "name", "host"]
ROWS = [
    ["User:ann", "Deny", "All", "Topic", "Literal", "shop.pay", "127.0.0.1"],
    ["User:ann", "Allow", "Write", "Topic", "Prefixed", "shop", "*"],
]
LISTED = {"count": 2, "acls": [dict(zip(FIELDS, row, strict=True)) for row in ROWS]}


def login(user, password):
    credentials = {"sasl.username": user, "sasl.password": password}
    return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", **credentials}


def create_acls(node, *rules):
    client = admin(node, login("token", ADMIN_TOKEN))
    for rule in rules:
        result(client.create_acls([AclBinding(*rule)]))
    return client


def ctl(node, *arguments):
    command = [BINARIES / "sprawlctl", "-n", node.url, *arguments]
    variables = {"SPRAWL_TOKEN": ADMIN_TOKEN}
    return subprocess.check_output(command, env=variables, text=True, timeout=TIMEOUT).splitlines()


def test_acls_are_listed(tmp_path):
    with Node(tmp_path, AUTHENTICATION) as node:
        create_acls(node, ALLOW, DENY)
        assert node.get("/auth/acls") == LISTED
        for command in (["acls"], ["acl", "list"]):
            assert [line.split() for line in ctl(node, *command)[1:]] == ROWS


def test_acl_that_an_earlier_release_stored_as_a_role_is_listed_and_revoked(tmp_path):
    rule = ("TOPIC", "shop.", "PREFIXED", "User:ann", "*", "WRITE", "ALLOW")
    role = {
        "name": "kafka-acls.ann",
        "description": "User:ann; Write Topic Prefixed shop.",
        "grants": [{"actions": ["publish"], "topics": ["shop.>"]}],
        "members": ["user:ann"],
    }
    with Node(tmp_path, AUTHENTICATION) as node:
        node.create_user("ann", PASSWORD, [])
        node.call("POST", "/auth/roles", role)
        topic = node.create_topic("shop.cart")
        # Creating it again must not leave a second copy that outlasts the deletion.
        client = create_acls(node, rule)
        listed = client.describe_acls(AclBindingFilter(*rule)).result(TIMEOUT)
        assert listed == [AclBinding(*rule)]
        ann = producer(node, login("ann", PASSWORD))
        send(ann, topic, [b"allowed"])
        result(client.delete_acls([AclBindingFilter(*rule)]))
        assert produce_error(ann, topic, b"denied") == KafkaError.TOPIC_AUTHORIZATION_FAILED
        assert node.request("GET", "/auth/roles/kafka-acls.ann")[0] == 404

        # A restore can bring the role back to a cluster that has the same ACL.
        create_acls(node, rule)
        node.call("POST", "/auth/roles", role)
        result(client.delete_acls([AclBindingFilter(*rule)]))
        assert client.describe_acls(AclBindingFilter(*rule)).result(TIMEOUT) == []


def test_acls_are_restored_unless_their_principal_has_others(tmp_path):
    (tmp_path / "objects").mkdir()
    flags = [*AUTHENTICATION, "--storage-type=folder", f"--archive-folder={tmp_path}/objects"]
    with Node(tmp_path, flags, name="old") as old:
        old.create_user("ann", PASSWORD, [])
        create_acls(old, ALLOW, DENY)
        backup = {"cluster_id": old.call("POST", "/backup")["cluster_id"]}
    with Node(tmp_path, flags, name="new") as new:
        client = create_acls(new, ALLOW)
        status, text = new.request("POST", "/store/archives/restore-access", backup)
        assert status == 409 and "a different set of ACLs for 'user:ann'" in text
        assert new.get("/auth/users")["users"] == []
        result(client.delete_acls([AclBindingFilter(*ALLOW)]))
        for _ in range(2):
            assert new.call("POST", "/store/archives/restore-access", backup)["acls"] == 2
        assert new.get("/auth/acls") == LISTED
        ann = producer(new, login("ann", PASSWORD))
        send(ann, new.create_topic("shop.cart"), [b"allowed"])
        error = produce_error(ann, new.create_topic("shop.pay"), b"denied")
        assert error == KafkaError.TOPIC_AUTHORIZATION_FAILED
