"""Named Kafka listeners, each with its own address, TLS and authentication."""

import re
import subprocess

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from nodes import (
    AUTHENTICATION,
    BINARIES,
    Node,
    reserve_port,
    running_cluster,
    wait_for,
)

from clients import TIMEOUT, consumer, numbered, produce_error, receive, send, values

PASSWORD = "correct horse battery"


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    """The folder of a CA that did not sign the node's certificate."""
    folder = tmp_path_factory.mktemp("pki") / "security"
    for arguments in (["init", "--node=own=localhost,127.0.0.1"], ["cert", "--client=billing"]):
        command = [BINARIES / "sprawlctl", "security", *arguments, f"--dir={folder}"]
        subprocess.run(command, check=True, capture_output=True)
    return folder


@pytest.fixture(scope="module")
def ports():
    return {name: reserve_port() for name in ("inherited", "scram", "open", "mutual", "both")}


@pytest.fixture(scope="module")
def node(tmp_path_factory, pki, ports):
    """A node with TLS and authentication. The role `shop` may publish to the topic `shop`."""
    own = f"cert={pki}/nodes/own/api.crt&key={pki}/nodes/own/api.key&client-ca={pki}/ca.crt"
    queries = {
        "inherited": "",
        "scram": "tls=off&auth=scram-sha-512",
        "open": "tls=off&auth=none",
        "mutual": f"{own}&auth=certificate",
        "both": f"{own}&auth=plain",
    }
    flags = [f"--kafka-listeners={name}://:{ports[name]}?{text}" for name, text in queries.items()]
    with Node(tmp_path_factory.mktemp("listeners"), AUTHENTICATION + flags, tls=True) as started:
        grants = [{"actions": ["publish"], "topics": [started.create_topic("shop")]}]
        started.call("PUT", "/auth/roles/shop", {"grants": grants, "members": ["cert:billing"]})
        started.create_user("ann", PASSWORD, ["shop"])
        yield started


def bootstrap(port):
    return {"bootstrap.servers": f"127.0.0.1:{port}", "broker.address.family": "v4"}


def connect(port, settings=None):
    return Producer(bootstrap(port) | (settings or {}))


def brokers(port, settings=None, timeout=TIMEOUT):
    metadata = connect(port, settings).list_topics(timeout=timeout)
    return {(broker.host, broker.port) for broker in metadata.brokers.values()}


def login(protocol, mechanism="PLAIN"):
    credentials = {"sasl.username": "ann", "sasl.password": PASSWORD}
    return {"security.protocol": protocol, "sasl.mechanism": mechanism, **credentials}


def trusting(ca):
    return {"security.protocol": "SSL", "ssl.ca.location": str(ca)}


def certified(pki):
    return trusting(pki / "ca.crt") | {
        "ssl.certificate.location": f"{pki}/clients/billing.crt",
        "ssl.key.location": f"{pki}/clients/billing.key",
    }


def assert_served(port, settings=None):
    send(connect(port, settings), "shop", [b"value"])


def assert_refused(port, settings=None):
    with pytest.raises(KafkaException):
        brokers(port, settings, timeout=0.5)


def test_name_of_the_node_is_advertised_as_a_name(tmp_path):
    port = reserve_port()
    flags = ["--advertise-addr=localhost", f"--kafka-listeners=B://:{port}?advertise=127.0.0.1"]
    with Node(tmp_path, flags) as node:
        assert brokers(node.port) == {("localhost", node.port)}
        assert brokers(port) == {("127.0.0.1", port)}


def test_listener_has_the_tls_and_authentication_of_the_node_by_default(node, ports):
    assert_served(ports["inherited"], trusting(node.certificate) | login("SASL_SSL"))
    assert_refused(ports["inherited"], trusting(node.certificate))
    assert_refused(ports["inherited"], login("SASL_PLAINTEXT"))


def test_listener_accepts_only_its_mechanisms(node, ports):
    assert_served(ports["scram"], login("SASL_PLAINTEXT", "SCRAM-SHA-512"))
    assert_refused(ports["scram"], login("SASL_PLAINTEXT", "PLAIN"))


def test_clients_without_authentication_act_as_the_user_anonymous(node, ports):
    def is_warned():
        # On a busy machine, a client may give up before the node has seen it.
        assert_refused(ports["open"])
        return "create the user ANONYMOUS" in node.log.read_text()

    wait_for("a warning", is_warned)
    node.create_user("ANONYMOUS", PASSWORD, ["shop"])
    assert_served(ports["open"])
    error = produce_error(connect(ports["open"]), node.create_topic("salaries"))
    assert error == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert_refused(ports["scram"])


def test_listener_has_its_own_certificate_and_client_ca(node, ports, pki):
    assert_served(ports["mutual"], certified(pki))
    assert_refused(ports["mutual"], certified(pki) | trusting(node.certificate))
    assert_refused(ports["mutual"], certified(pki) | login("SASL_SSL"))


def test_connections_of_a_listener_with_its_own_certificate_are_counted(node, ports, pki):
    def established():
        metric = r'sprawl_tls_client_connections_total{outcome="established"} (\d+)'
        return int(re.search(metric, node.request("GET", "/metrics")[1])[1])

    first = established()
    second = established()
    assert_served(ports["mutual"], certified(pki))
    # Each scrape adds its own connection.
    assert established() - second > second - first


def test_listener_can_require_a_certificate_and_a_password(node, ports, pki):
    assert_served(ports["both"], certified(pki) | login("SASL_SSL"))
    assert_refused(ports["both"], certified(pki))
    assert_refused(ports["both"], trusting(pki / "ca.crt") | login("SASL_SSL"))


def test_auth_needs_authentication_on_the_node(tmp_path):
    node = Node(tmp_path, ["--kafka-listeners=A://:0?auth=plain"])
    node.start()
    try:
        assert node.process.wait(TIMEOUT) == 1
    finally:
        node.kill()
    assert "auth requires authentication on the node" in node.log_tail()


def test_clients_get_the_addresses_of_their_listener_on_three_nodes(tmp_path):
    outside = [reserve_port() for _ in range(3)]
    partial = reserve_port()
    nodes = [
        Node(tmp_path, [f"--kafka-listeners=OUTSIDE://:{port}?advertise=localhost"], f"n{port}")
        for port in outside
    ]
    nodes[0].flags.append(f"--kafka-listeners=OUT://:{partial}")

    def wait_for_brokers(host, ports):
        wanted = {(host, port) for port in ports}
        wait_for(f"the brokers {wanted}", lambda: all(brokers(port) == wanted for port in ports))

    with running_cluster(nodes):
        wait_for_brokers("localhost", outside)
        wait_for_brokers("127.0.0.1", [node.port for node in nodes])
        assert brokers(partial) == {("127.0.0.1", partial)}
        topic = nodes[0].create_topic("orders", 3)
        records = [{"value": value, "partition": at} for at, value in enumerate(numbered(3))]
        send(connect(outside[0]), topic, records)
        with consumer(nodes[0], "readers", bootstrap(outside[0])) as client:
            client.subscribe([topic])
            assert sorted(values(receive(client, 3))) == numbered(3)
