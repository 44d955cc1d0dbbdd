"""TLS, authentication, permissions, revocation, quotas and the audit log."""

import base64
import subprocess

import grpc
import pytest
from calls import (
    EARLIEST,
    SERVICES,
    TIMEOUT,
    Client,
    Code,
    GrpcNode,
    Stream,
    fails,
    subscribe,
)
from grpc_health.v1.health_pb2 import HealthCheckRequest
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha.reflection_pb2_grpc import ServerReflectionStub
from nodes import ADMIN_TOKEN, AUTHENTICATION, wait_for
from sprawl.v1.publisher_pb2 import STORED_NO, STORED_YES, PublishStreamRequest

PASSWORD = "correct horse battery"


@pytest.fixture(scope="module")
def identity(tmp_path_factory):
    """The key and certificate of the client `kiosk`, and the file of its CA."""
    folder = tmp_path_factory.mktemp("identity")
    for name, options in [
        ("ca", []),
        ("kiosk", ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]),
    ]:
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]
        command += ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
        subprocess.run([*command, *options], cwd=folder, check=True, capture_output=True)
    return [(folder / name).read_bytes() for name in ("kiosk.key", "kiosk.pem")], folder / "ca.pem"


@pytest.fixture(scope="module")
def node(tmp_path_factory, identity):
    """A node with TLS and authentication. The role `shop` covers the names below `shop`."""
    flags = [*AUTHENTICATION, "--tls-client-ca", identity[1], "--tls-client-auth", "optional"]
    with GrpcNode(tmp_path_factory.mktemp("secure"), flags, tls=True) as started:
        grant = {"actions": ["publish", "consume"], "topics": ["shop.>"], "groups": ["shop.>"]}
        role = {"name": "shop", "grants": [grant], "members": ["cert:kiosk"]}
        started.call("POST", "/auth/roles", role)
        started.create_topic("private")
        yield started


@pytest.fixture
def topic(node, request):
    return node.create_topic(f"shop.{request.node.name}")


@pytest.fixture
def token(node, request):
    """A token with the role `shop`."""
    return node.call("POST", "/auth/tokens", {"name": request.node.name[:60], "roles": ["shop"]})


@pytest.fixture
def client(node, token):
    with Client(node, f"Bearer {token['token']}") as connected:
        yield connected


def test_only_health_checks_need_no_credential(node):
    with Client(node) as anonymous:
        methods = [name for name in vars(anonymous) if name[0].isupper()]
        assert len(methods) > len(SERVICES)
        for name in methods:
            method = getattr(anonymous, name)
            with fails(Code.UNAUTHENTICATED, "authorization: Bearer"):
                list(method([])) if name in ("Subscribe", "PublishStream") else method()
        with fails(Code.UNAUTHENTICATED):
            list(ServerReflectionStub(anonymous.channel).ServerReflectionInfo(iter([]), TIMEOUT))
        assert HealthStub(anonymous.channel).Check(HealthCheckRequest(), TIMEOUT).status


def test_password_and_certificate_authenticate(node, topic, identity):
    node.create_user("ann", PASSWORD, ["shop"])
    basic = "Basic " + base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
    for credential in [{"authorization": basic}, {"identity": identity[0]}]:
        with Client(node, **credential) as client:
            client.publish(topic, [b"hello"])
    # A wrong token does not fall back to the certificate.
    with Client(node, "Bearer wrong", identity[0]) as client, fails(Code.UNAUTHENTICATED) as ending:
        client.Publish(message={"topic": topic})
    assert (ending["sprawl-stored"], node.payloads(topic)) == ("no", ["hello"] * 2)


def test_plain_connection_is_refused(node):
    with grpc.insecure_channel(node.target) as channel, pytest.raises(grpc.RpcError):
        HealthStub(channel).Check(HealthCheckRequest(), TIMEOUT)


def test_grpcurl_uses_tls_and_a_token(node):
    command = ["grpcurl", "-cacert", node.certificate, "-H", f"authorization: Bearer {ADMIN_TOKEN}"]
    command += [node.target, "sprawl.v1.ClusterService/GetClusterStatus"]
    assert node.name in subprocess.check_output(command, text=True, timeout=TIMEOUT)


def test_permissions_limit_calls_and_listings(node, client, topic):
    results = client.PublishBatch(messages=[{"topic": topic}, {"topic": "private"}]).results
    assert [result.stored for result in results] == [STORED_YES, STORED_NO]
    assert results[1].error.code == Code.PERMISSION_DENIED.value[0]
    for method, fields in [
        (client.Publish, {"message": {"topic": "private"}}),
        (client.Fetch, {"topic": "private"}),
        (client.Pull, {"subscription": "private"}),
        (client.GetTopic, {"topic": "private"}),
        (client.PutTopic, {"topic": topic}),
        (client.PurgeTopic, {"topic": topic}),
        (client.DeleteTopic, {"topic": topic}),
        (client.CreateSubscription, {"subscription": "shop.all", "topics": [">"]}),
        (client.JoinGroup, {"group": "other", "settings": {"topics": [topic]}}),
        (client.Seek, {"subscription": client.subscription(topic), "to": EARLIEST}),
        (client.GetClusterStatus, {}),
    ]:
        with fails(Code.PERMISSION_DENIED):
            method(**fields)
    assert {one.name.split(".")[0] for one in client.ListTopics().topics} == {"shop"}
    assert node.payloads("private") == []


def test_hidden_dead_letter_topic_survives_a_read_modify_write(node):
    node.call("PUT", "/topics/team", {"dead_letter_topic": "secret"})
    grants = [{"actions": ["admin"], "topics": ["team"]}]
    node.call("POST", "/auth/roles", {"name": "team", "grants": grants})
    token = node.call("POST", "/auth/tokens", {"name": "team", "roles": ["team"]})["token"]
    with Client(node, f"Bearer {token}") as client:
        settings = client.GetTopic(topic="team").topic.settings
        assert settings.dead_letter_topic == "[hidden]"
        assert [one.settings for one in client.ListTopics().topics] == [settings]
        assert client.PutTopic(topic="team", settings=settings).settings == settings
    assert node.get("/topics/team")["config"]["dead_letter_topic"] == "secret"


def test_revocation_ends_open_streams_and_releases_leases(node, client, topic, token):
    request = PublishStreamRequest(messages=[{"topic": topic}])
    with (
        Stream(client.PublishStream, request) as publishing,
        subscribe(client, client.subscription(topic, ack_wait={"seconds": 600}), 5) as consuming,
    ):
        next(publishing.responses)
        (leased,) = consuming.receive(1)
        node.call("DELETE", f"/auth/tokens/{token['id']}")
        for stream in (publishing, consuming):
            with fails(Code.UNAUTHENTICATED):
                next(stream.responses)
    with Client(node, f"Bearer {ADMIN_TOKEN}") as admin:
        assert admin.pull(topic, 1)[0].id == leased.id


def test_stream_of_a_rotated_token_ends_with_the_overlap(node, client, topic, token):
    path = f"/auth/tokens/{token['id']}"
    with subscribe(client, client.subscription(topic), 5) as consuming:
        with Client(node, f"Bearer {node.call('POST', f'{path}/rotate')['token']}") as rotated:
            rotated.publish(topic, [b"during"])
        assert [one.payload for one in consuming.receive(1)] == [b"during"]
        node.call("DELETE", f"{path}/previous-secrets")
        with fails(Code.UNAUTHENTICATED):
            next(consuming.responses)


def test_publish_quota_says_when_to_retry(node, client, topic, token):
    limit = {"principal": f"token:{token['name']}", "publish_messages_per_second": 1}
    node.call("POST", "/quotas", {"name": "slow", **limit})
    client.publish(topic, [b""] * 100)
    with fails(Code.RESOURCE_EXHAUSTED) as trailers:
        client.Publish(message={"topic": topic})
    assert trailers["sprawl-stored"] == "no"
    assert 1_000 < int(trailers["grpc-retry-pushback-ms"]) <= 100_000
    (response,) = client.PublishStream([PublishStreamRequest(messages=[{"topic": topic}] * 2)])
    assert [one.stored for one in response.results] == [STORED_NO] * 2
    assert response.results[0].error.retry_after.seconds > 1


def test_connection_quota_applies(node, client, token):
    limit = {"principal": f"token:{token['name']}", "max_connections": 1}
    node.call("POST", "/quotas", {"name": "single", **limit})
    client.ListTopics()
    with Client(node, f"Bearer {token['token']}") as second, fails(Code.RESOURCE_EXHAUSTED):
        second.ListTopics()


def test_changes_and_denials_reach_the_audit_log(node, client):
    with Client(node, f"Bearer {ADMIN_TOKEN}") as admin:
        admin.PutTopic(topic="audited")
        with fails(Code.INVALID_ARGUMENT):
            admin.UpdateTopic(topic="audited", settings={"replication": 0})
        with fails(Code.PERMISSION_DENIED):
            client.DeleteTopic(topic="audited")
        admin.DeleteTopic(topic="audited")

    def recorded():
        events = [one for one in node.get("/audit")["events"] if "audited" in one["resource"]]
        return len(events) >= 4 and events

    events = wait_for("four audit events", recorded)
    assert {event["protocol"] for event in events} == {"grpc"}
    assert sorted((event["action"], event["outcome"]) for event in events) == [
        ("manage", "denied"),
        ("topic.delete", "success"),
        ("topic.update", "failure"),
        ("topic.update", "success"),
    ]
