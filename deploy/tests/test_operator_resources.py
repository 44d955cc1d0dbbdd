"""SprawlTopic, SprawlUser and SprawlMirror, on a cluster with TLS and authentication."""

import base64
import contextlib
import json

import pytest
from kube.operated import OperatedCluster, Resource, example
from kube.sprawl_pods import HTTP_PORT, eventually

pytestmark = pytest.mark.long

DAY = 24 * 3600


@pytest.fixture(scope="module")
def cluster(operator):
    with contextlib.closing(OperatedCluster(operator)) as created:
        created.create_security_secrets()
        created.create(
            tls={"secretName": "sprawl-tls"},
            peerTls={"secretName": "sprawl-peer-tls"},
            adminTokenSecretRef={"name": "sprawl-keys", "key": "admin.token"},
            kafka={"enabled": True},
        )
        created.wait_until_ready(3)
        yield created
        assert created.token not in operator.log()


def create(cluster, kind, name, **spec):
    return Resource(cluster, example(kind, **spec) | {"metadata": {"name": name}})


def publish(cluster, topic, authorization=None):
    """Returns the status of a publish."""
    message = {"topic": topic, "payload": "kept"}
    return cluster.request("POST", "/publish", message, authorization=authorization)[0]


def secret(cluster, name):
    data = cluster.list("secrets")[name]["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def test_secure_cluster_passes_the_end_to_end_check(cluster):
    assert "no messages were lost" in cluster.sprawlctl("test")
    assert publish(cluster, "open", authorization="") == 401
    for name, node in cluster.members().items():
        assert node["kafka_address"] == f"{name}.demo-headless.{cluster.namespace}.svc:9092"


def test_topic_follows_its_resource(cluster):
    def settings():
        config = cluster.get("/topics/orders")["config"]
        return [config[key] for key in ("partitions", "replication", "min_in_sync", "retention")]

    topic = create(cluster, "topic", "orders")
    topic.wait_for("Ready")
    assert settings() == [6, 3, 2, 3 * DAY]

    topic.change(partitions=8, retention="5d")
    topic.wait_for("Ready")
    assert settings() == [8, 3, 2, 5 * DAY]
    assert topic.get()["status"]["partitions"] == 8

    cluster.call("PATCH", "/topics/orders", {"retention": "9d"})
    eventually("the retention to be restored", lambda: settings()[3] == 5 * DAY, 60)


def test_deleting_a_topic_resource_keeps_the_messages_unless_asked(cluster):
    topic = create(cluster, "topic", "ledger", partitions=1)
    topic.wait_for("Ready")
    cluster.call("POST", "/publish", {"topic": "ledger", "payload": "kept"})
    topic.delete()

    adopted = create(cluster, "topic", "ledger", partitions=1, deletionPolicy="Delete")
    adopted.wait_for("Ready")
    messages = cluster.get("/topics/ledger/messages?offset=0")["messages"]
    assert [message["payload"] for message in messages] == ["kept"]

    adopted.delete()
    eventually("the topic to go", lambda: cluster.request("GET", "/topics/ledger")[0] == 404, 20)


def test_second_resource_for_a_topic_can_neither_change_nor_delete_it(cluster):
    create(cluster, "topic", "first", topicName="shared", partitions=1).wait_for("Ready")
    second = create(cluster, "topic", "second", topicName="shared", deletionPolicy="Delete")
    assert "first" in second.wait_for("NameConflict")["message"]
    second.delete()
    assert cluster.get("/topics/shared")["config"]["partitions"] == 1


def test_resource_that_never_adopted_a_topic_does_not_delete_it(cluster):
    cluster.call("PUT", "/topics/foreign", {"partitions": 1, "routing": "range"})
    topic = create(cluster, "topic", "foreign", routing="modulo", deletionPolicy="Delete")
    topic.wait_for("Rejected")
    topic.delete()
    assert cluster.get("/topics/foreign")["config"]["partitions"] == 1


@pytest.mark.parametrize("kind", ["topic", "user"])
def test_resource_of_a_missing_cluster_reports_it_and_can_be_deleted(cluster, kind):
    manifest = example(kind, cluster="absent") | {"metadata": {"name": "orphan"}}
    resource = Resource(cluster, manifest)
    assert "absent" in resource.wait_for("ClusterNotFound")["message"]
    resource.delete()


def test_token_has_the_grants_of_its_resource_until_that_is_deleted(cluster):
    for topic in ("orders.paid", "payroll"):
        cluster.call("POST", "/publish", {"topic": topic, "payload": "first"})
    user = create(cluster, "user", "billing")
    user.wait_for("Ready")
    token = secret(cluster, "billing")["token"]
    bearer = f"Bearer {token}"
    eventually("the token to work", lambda: publish(cluster, "orders.paid", bearer) == 200, 20)
    assert publish(cluster, "payroll", bearer) == 403

    cluster.call("POST", "/auth/tokens/billing/rotate", {})
    user.change(grants=[{"actions": ["publish"], "topics": ["payroll"]}])
    eventually("the new grant", lambda: publish(cluster, "payroll", bearer) == 200, 20)
    eventually("the new secret", lambda: secret(cluster, "billing").get("rotations") == "2", 40)
    bearer = f"Bearer {secret(cluster, 'billing')['token']}"
    eventually("it to work", lambda: publish(cluster, "payroll", bearer) == 200, 20)
    assert publish(cluster, "orders.paid", bearer) == 403
    assert token not in str(user.get()) + cluster.operator.log() + str(cluster.list("events"))

    user.delete()
    eventually("the revocation", lambda: publish(cluster, "payroll", bearer) == 401, 20)
    eventually("the Secret to go", lambda: "billing" not in cluster.list("secrets"), 20)


def test_token_is_revoked_although_its_role_was_replaced(cluster):
    def status():
        return cluster.request("GET", "/auth/whoami", authorization=bearer)[0]

    user = create(cluster, "user", "audit")
    user.wait_for("Ready")
    bearer = f"Bearer {secret(cluster, 'audit')['token']}"
    eventually("the token to work", lambda: status() == 200, 20)
    cluster.call("PUT", "/auth/roles/k8s.audit", {"description": "by hand", "cluster": "monitor"})
    user.delete()
    eventually("the revocation", lambda: status() == 401, 20)
    assert cluster.get("/auth/roles/k8s.audit")["description"] == "by hand"


def test_deleting_the_secret_rotates_a_password(cluster):
    def status_with(credentials):
        pair = f"{credentials['username']}:{credentials['password']}"
        basic = f"Basic {base64.b64encode(pair.encode()).decode()}"
        return cluster.request("GET", "/auth/whoami", authorization=basic)[0]

    create(cluster, "user", "reports", type="Password").wait_for("Ready")
    old = secret(cluster, "reports")
    eventually("the password to work", lambda: status_with(old) == 200, 20)

    cluster.api.delete(f"{cluster.core}/secrets/reports")
    eventually("a new Secret", lambda: "reports" in cluster.list("secrets"), 60)
    new = secret(cluster, "reports")
    eventually("the new password to work", lambda: status_with(new) == 200, 20)
    assert status_with(old) == 401


def test_user_does_not_overwrite_an_existing_secret(cluster):
    cluster.create_secret("taken", {"token": "of another application"})
    user = create(cluster, "user", "taken")
    user.wait_for("NameConflict")
    user.delete()
    assert secret(cluster, "taken") == {"token": "of another application"}


def test_mirror_follows_its_resource_until_it_is_promoted(operator, cluster):
    def copied():
        status, text = cluster.request("GET", "/topics/east.orders/messages?offset=0")
        return len(json.loads(text)["messages"]) if status == 200 else 0

    with contextlib.closing(OperatedCluster(operator)) as source:
        source.create(replicas=1)
        source.wait_until_ready(1)
        assert publish(source, "east.orders") == 200
        urls = [f"http://{source.ready_addresses()[0]}:{HTTP_PORT}"]
        mirror = create(cluster, "mirror", "dr", source=urls, topics=["east.>"], tokenSecret=None)
        mirror.wait_for("Ready")
        eventually("the first copy", lambda: copied() == 1)
        assert publish(cluster, "east.orders") == 409

        mirror.change(paused=True, rateLimit="1Mi")
        mirror.wait_for("Paused")
        assert cluster.get("/mirrors/dr")["rate_limit"] == 1 << 20
        assert publish(source, "east.orders") == 200
        mirror.change(paused=False)
        mirror.wait_for("Ready")
        eventually("the second copy", lambda: copied() == 2)

        cluster.call("POST", "/mirrors/dr/promote")
        mirror.wait_for("Promoted")
        assert {"Created", "Updated"} <= mirror.event_reasons()
        mirror.delete()
        assert publish(cluster, "east.orders") == 200
        assert copied() == 3
