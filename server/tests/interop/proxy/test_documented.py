"""The manual's nginx configuration before one node of three. Another node lists and closes."""

import contextlib
import http.client
import json
import subprocess

import pytest
from confluent_kafka import Producer
from nodes import ADMIN_TOKEN, BINARIES, running_cluster, wait_for
from proxied import (
    BEARER,
    CLIENT,
    LOCAL,
    PROXY,
    ProxiedNode,
    connect,
    documented_configuration,
    grpc_stream,
    kafka_settings,
    log_in_with_mqtt,
    mqtt_connect,
    nginx,
    request,
)
from websockets.exceptions import ConnectionClosed
from websockets.sync import client as websocket


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("documented")
    headers = {"n1": ["mqtt", "kafka"], "n2": [], "n3": []}
    nodes = [ProxiedNode(folder, ports, name=name) for name, ports in headers.items()]
    hosts = [f"--node={name}={LOCAL}" for name in headers]
    sprawlctl(nodes[0], "security", "init", "--dir", folder / "pki", *hosts)
    for node in nodes:
        own = f"pki/nodes/{node.name}/peer"
        node.flags += [f"--peer-tls-cert={own}.crt", f"--peer-tls-key={own}.key"]
        node.flags += ["--peer-tls-ca=pki/peer-ca.crt", "--cluster-key-file=pki/cluster.key"]
    with running_cluster(nodes), nginx(nodes[0], documented_configuration(nodes[0])):
        nodes[0].create_topic("orders")
        nodes[0].call("POST", "/subscribe", {"id": "workers", "topics": ["orders"]})
        yield nodes


def origin_of(client):
    return client["node"], client["address"], client["proxy"]


def sprawlctl(node, *arguments, code=0):
    command = [
        BINARIES / "sprawlctl",
        "--nodes",
        node.url,
        "--token",
        ADMIN_TOKEN,
        *arguments,
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code, done
    return done


def test_mqtt_client_is_listed_closed_and_audited(nodes):
    front, other, _ = nodes
    with connect(front.public["mqtt"]) as stream:
        assert log_in_with_mqtt(stream, "pump") == 0
        client = other.client(protocol="mqtt", name="pump", address="127.0.0.2/31")
        assert origin_of(client) == ("n1", CLIENT, PROXY)
        assert client["port"] == stream.getsockname()[1]
        assert client["received_bytes"] == len(mqtt_connect("pump"))
        assert client["id"] in sprawlctl(other, "clients", "list", "--all").stdout
        assert other.clients(name="pump", node="n2") == []
        assert "sprawlctl/" in sprawlctl(other, "clients", "list", "--all").stdout
        sprawlctl(other, "clients", "close", client["id"])
        disconnect = stream.makefile("rb").read()
        assert (disconnect[0], disconnect[2]) == (0xE0, 0x98)
    [event] = wait_for(
        "the event", lambda: other.get("/audit?action=client.close")["events"]
    )
    assert json.loads(event["detail"])["address"] == CLIENT


def test_event_stream_is_closed(nodes):
    front, other, _ = nodes
    with connect(front.public["http"]) as stream:
        response = request(stream, "GET", "/subscriptions/workers/stream")
        client = other.client(protocol="sse")
        assert origin_of(client) == ("n1", CLIENT, PROXY)
        other.close(client)
        with pytest.raises(http.client.IncompleteRead):
            response.read()


def test_websocket_is_closed(nodes):
    front, other, _ = nodes
    host = f"{LOCAL}:{front.public['http']}"
    stream = connect(front.public["http"])
    options = {"sock": stream, "additional_headers": BEARER, "origin": f"http://{host}"}
    with websocket.connect(
        f"ws://{host}/subscriptions/workers/ws", **options
    ) as socket:
        client = other.client(protocol="websocket")
        assert origin_of(client) == ("n1", CLIENT, PROXY)
        other.close(client)
        with pytest.raises(ConnectionClosed):
            socket.recv(30)


def test_grpc_and_kafka_clients_are_listed(nodes):
    front, other, _ = nodes
    with grpc_stream(front.public["grpc"], "-plaintext"):
        assert origin_of(other.client(protocol="grpc")) == ("n1", LOCAL, PROXY)
    producer = Producer(kafka_settings(front, "shop"))
    assert "orders" in producer.list_topics(timeout=30).topics
    assert origin_of(other.client(protocol="kafka", name="shop")) == (
        "n1",
        LOCAL,
        PROXY,
    )


def test_mqtt_over_websocket_has_the_forwarded_address(nodes):
    node = nodes[1]
    headers = {"X-Forwarded-For": CLIENT}
    options = {
        "sock": connect(node.ports["mqtt"], PROXY),
        "additional_headers": headers,
    }
    with websocket.connect(
        f"ws://{LOCAL}/mqtt", subprotocols=["mqtt"], **options
    ) as socket:
        socket.send(mqtt_connect("page"))
        assert origin_of(node.client(name="page")) == ("n2", CLIENT, PROXY)


def test_client_cannot_choose_its_address(nodes):
    front, other, _ = nodes
    for group, port in [("proxied", front.public["http"]), ("direct", front.http_port)]:
        with connect(port) as stream:
            headers = BEARER | {"X-Forwarded-For": "192.0.2.1"}
            join = {"group": group, "topics": ["orders"]}
            assert request(stream, "POST", "/subscribe", join, headers).status < 300
        assert other.member_host(group) == CLIENT


def test_login_limit_and_audit_log_separate_the_clients_of_a_proxy(nodes):
    front = nodes[0]
    forgetful = "127.0.0.4"
    front.create_user("ada", "the right password", [])

    def log_in(source, password):
        with connect(front.public["http"], source) as stream:
            body = {"username": "ada", "password": password}
            return request(stream, "POST", "/auth/login", body, {}).status

    def audited():
        return {
            (e["address"], e["outcome"])
            for e in front.get("/audit?action=login")["events"]
        }

    wait_for("the limit", lambda: log_in(forgetful, "a wrong password") == 429, 90)
    assert log_in(CLIENT, "the right password") == 200
    wait_for(
        "the events", lambda: audited() == {(forgetful, "failure"), (CLIENT, "success")}
    )
    front.wait_for_refusal("http", forgetful, "authentication")


def test_only_pages_of_the_proxy_may_use_the_api(nodes):
    port = nodes[0].public["http"]
    for page, status in [(f"http://{LOCAL}:{port}/", 200), (f"http://{LOCAL}/", 403)]:
        with connect(port) as stream:
            response = request(
                stream, "GET", "/topics", headers=BEARER | {"Referer": page}
            )
            assert response.status == status


def test_pages_cover_the_connections_of_all_nodes(nodes):
    source = "127.0.0.5"
    found = []
    after = ""
    with contextlib.ExitStack() as stack:
        for node in nodes:
            request(
                stack.enter_context(connect(node.http_port, source)), "GET", "/topics"
            ).read()
        while after is not None:
            page = nodes[0].get(f"/clients?address={source}&limit=2&after={after}")
            found = found + page["clients"]
            after = page["next"]
    assert sorted(client["node"] for client in found) == ["n1", "n2", "n3"]


def test_stopped_node_summarizes_its_refusals_and_is_reported_missing(nodes):
    front, _, last = nodes
    for _ in range(20):
        with connect(last.ports["mqtt"]) as stream:
            assert log_in_with_mqtt(stream, "lamp", "a wrong token") >= 0x80
    client = last.client(node="n3")
    last.stop()
    log = last.log.read_text()
    lines = [line for line in log.splitlines() if "protocol=mqtt" in line]
    counts = [
        int(line.split("count=")[1].split()[0]) if "count=" in line else 1
        for line in lines
    ]
    assert sum(counts) == 20
    assert len(lines) <= 4
    assert "a wrong token" not in log
    assert "did not respond: n3" in sprawlctl(front, "clients", code=1).stderr
    assert front.request("DELETE", f"/clients/{client['id']}")[0] == 503
