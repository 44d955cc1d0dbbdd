"""The PROXY protocol before TLS, on every listener."""

import contextlib
import socket
import ssl

import pytest
from confluent_kafka import Consumer
from nodes import wait_for
from proxied import (
    BEARER,
    CLIENT,
    LOCAL,
    PROTOCOLS,
    PROXY,
    ProxiedNode,
    connect,
    grpc_stream,
    kafka_settings,
    log_in_with_mqtt,
    nginx,
    request,
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = ProxiedNode(tmp_path_factory.mktemp("passthrough"), PROTOCOLS, tls=True)
    servers = "".join(
        f"server {{ listen {LOCAL}:{node.public[p]}; proxy_pass {LOCAL}:{node.ports[p]}; }}"
        for p in PROTOCOLS
    )
    with node, nginx(node, f"stream {{ proxy_protocol on; {servers} }}"):
        yield node


def secure(node, stream):
    context = ssl.create_default_context(cafile=node.certificate)
    return context.wrap_socket(stream, server_hostname=LOCAL)


def test_http_client_behind_a_tcp_proxy_cannot_choose_its_address(node):
    with secure(node, connect(node.public["http"])) as stream:
        headers = BEARER | {"X-Forwarded-For": "192.0.2.1", "User-Agent": "shop"}
        request(stream, "GET", "/topics", headers=headers).read()
        client = node.client(name="shop")
        assert (client["address"], client["proxy"]) == (CLIENT, PROXY)
        node.close(client)
        assert stream.recv(1) == b""


def test_grpc_connection_is_closed(node):
    with grpc_stream(node.public["grpc"], "-cacert", node.certificate):
        client = node.client(protocol="grpc")
        assert (client["address"], client["proxy"]) == (LOCAL, PROXY)
        node.close(client)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_kafka_member_has_its_own_host_and_is_closed(node, protocol):
    settings = kafka_settings(node, protocol) | {
        "group.id": protocol,
        "group.protocol": protocol,
    }
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe([node.create_topic(protocol)])
        wait_for(
            "an assignment", lambda: not consumer.poll(0.05) and consumer.assignment()
        )
        assert node.member_host(protocol) == LOCAL
        client = node.client(protocol="kafka", name=protocol)
        assert client["proxy"] == PROXY
        node.close(client)


def test_both_versions_of_the_header_name_an_mqtt_client(node):
    ends = socket.inet_pton(socket.AF_INET6, "2001:db8::7") + bytes(16) + b"\0\5\0\6"
    version_2 = connect(node.ports["mqtt"], PROXY)
    version_2.sendall(b"\r\n\r\n\0\r\nQUIT\n\x21\x21" + len(ends).to_bytes(2) + ends)
    for plain, address in [
        (version_2, "2001:db8::7"),
        (connect(node.public["mqtt"]), CLIENT),
    ]:
        with secure(node, plain) as stream:
            assert log_in_with_mqtt(stream, address) == 0
            assert node.client(name=address)["address"] == address


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_header_is_required_of_a_proxy_and_refused_of_others(node, protocol):
    with pytest.raises((ssl.SSLError, ConnectionError)):
        secure(node, connect(node.ports[protocol], PROXY))
    node.wait_for_refusal(protocol, PROXY, "proxy")
    with connect(node.ports[protocol]) as stream:
        stream.sendall(b"PROXY TCP4 192.0.2.1 192.0.2.2 5 6\r\n")
        node.wait_for_refusal(protocol, CLIENT, "tls")
    series = f'sprawl_clients_refused_total{{protocol="{protocol}",reason="proxy"}} 1\n'
    assert series in node.request("GET", "/metrics")[1]
