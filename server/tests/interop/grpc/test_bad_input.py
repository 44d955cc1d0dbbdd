"""Malformed and oversized input fails only its own call or connection."""

import contextlib
import http.client
import socket
import struct

import h2.connection
import h2.events
import pytest
from calls import TIMEOUT, Client, Code, GrpcNode, fails, seconds
from nodes import wait_for
from sprawl.v1.consumer_pb2 import SubscribeRequest
from sprawl.v1.publisher_pb2 import PublishRequest, PublishStreamRequest

PUBLISH = "/sprawl.v1.PublisherService/Publish"
BATCH = "/sprawl.v1.PublisherService/PublishBatch"
STREAM = "/sprawl.v1.PublisherService/PublishStream"
SUBSCRIBE = "/sprawl.v1.ConsumerService/Subscribe"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node of its own, so that its peak memory is that of these tests."""
    with GrpcNode(tmp_path_factory.mktemp("bad-input")) as started:
        yield started


def framed(message):
    return struct.pack(">BI", 0, len(message)) + message


class RawConnection(contextlib.AbstractContextManager):
    """An HTTP/2 connection that sends what gRPC libraries would not, and enforces no deadline."""

    def __init__(self, node):
        self.socket = socket.create_connection(("127.0.0.1", node.grpc_port), TIMEOUT)
        self.http = h2.connection.H2Connection()
        self.http.initiate_connection()

    def __exit__(self, *_):
        self.socket.close()

    def send(self, path, body, metadata=(), end=True):
        stream = self.http.get_next_available_stream_id()
        head = [(":method", "POST"), (":scheme", "http"), (":authority", "[::1]"), (":path", path)]
        self.http.send_headers(stream, [*head, ("content-type", "application/grpc"), *metadata])
        self.http.send_data(stream, body, end_stream=end)
        self.socket.sendall(self.http.data_to_send())

    def call(self, *request, **options):
        """Returns the status code, and whether the message was stored."""
        self.send(*request, **options)
        while True:
            received = self.socket.recv(1 << 16)
            assert received, "the node closed the connection"
            for event in self.http.receive_data(received):
                if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                    headers = {name.decode(): value.decode() for name, value in event.headers}
                    if "grpc-status" in headers:
                        number = int(headers["grpc-status"])
                        (code,) = [code for code in Code if code.value[0] == number]
                        return code, headers.get("sprawl-stored")


def test_bad_frames_fail_only_their_call(node, client, topic):
    good = framed(PublishRequest(message={"topic": topic}).SerializeToString())
    with RawConnection(node) as connection:
        for body, metadata, code in [
            (b"", [], Code.INVALID_ARGUMENT),
            (framed(b""), [], Code.INVALID_ARGUMENT),
            (framed(b"\x0a\xff\xff"), [], Code.INVALID_ARGUMENT),
            (framed(b"\x0a\x03\x0a\x01\xff"), [], Code.INVALID_ARGUMENT),
            (framed(b"\x7b" * 10_000), [], Code.INVALID_ARGUMENT),
            (good + good, [], Code.INVALID_ARGUMENT),
            (b"\x00\xff\xff\xff\xff", [], Code.INVALID_ARGUMENT),
            (good[:-1], [], Code.INTERNAL),
            (b"\x07" + good[1:], [], Code.INTERNAL),
            (good, [("grpc-encoding", "gzip")], Code.UNIMPLEMENTED),
            (good, [("grpc-timeout", "soon")], Code.INVALID_ARGUMENT),
        ]:
            assert connection.call(PUBLISH, body, metadata) == (code, "no"), body[:20]
        assert connection.call("/sprawl.v1.Nothing/Here", good) == (Code.UNIMPLEMENTED, None)
        assert client.fetch_all(topic) == []
        assert connection.call(PUBLISH, good, [("grpc-timeout", "99999999H")]) == (Code.OK, None)


def test_node_enforces_the_deadline(node, client, topic):
    request = framed(SubscribeRequest(subscription=client.subscription(topic)).SerializeToString())
    timeout = [("grpc-timeout", "100m")]
    with RawConnection(node) as connection:
        assert connection.call(SUBSCRIBE, request, timeout, end=False)[0] == Code.DEADLINE_EXCEEDED
        ending = connection.call(PUBLISH, b"\x00\x00", timeout, end=False)
        assert ending == (Code.DEADLINE_EXCEEDED, "unknown")


def test_client_that_does_not_read_leases_little(node, client, topic):
    for _ in range(4):
        client.publish(topic, [bytes(2_000)] * 500)
    request = SubscribeRequest(subscription=client.subscription(topic), credit=1_000_000)
    expired = 'sprawl_grpc_calls_total{method="Subscribe",code="DEADLINE_EXCEEDED"}'
    before = node.metric(expired)
    with RawConnection(node) as connection:
        connection.send(SUBSCRIBE, framed(request.SerializeToString()), [("grpc-timeout", "2S")])
        wait_for("the deadline", lambda: node.metric(expired) > before)
        assert client.GetSubscription(subscription=topic).subscription.in_flight <= 1_000


def test_stream_answers_earlier_requests_before_a_malformed_one_ends_it(client, topic):
    good = PublishStreamRequest(messages=[{"topic": topic}]).SerializeToString()
    responses = client.channel.stream_stream(STREAM)(iter([good, good, b"\xff", good]), TIMEOUT)
    assert next(responses) and next(responses)
    with fails(Code.INVALID_ARGUMENT) as trailers:
        next(responses)
    assert (trailers["sprawl-stored"], len(client.fetch_all(topic))) == ("no", 2)


def test_millions_of_empty_elements_are_refused_without_decoding(node, client):
    before = node.peak_memory()
    # Decoded, these messages would take a gigabyte.
    with fails(Code.INVALID_ARGUMENT, "messages: more than 10000"):
        client.channel.unary_unary(BATCH)(b"\x0a\x00" * 4_000_000, TIMEOUT)
    with fails(Code.INVALID_ARGUMENT, "headers: more than 200000"):
        client.channel.unary_unary(BATCH)((b"\x0a\x64" + b"\x32\x00" * 50) * 5_000, TIMEOUT)
    with fails(Code.INVALID_ARGUMENT, "tokens: more than 10000"):
        client.Ack(subscription="any", tokens=[""] * 500_000)
    assert node.peak_memory() - before < 200 << 20


def test_oversized_and_invalid_values_are_refused(client, topic):
    for method, fields, text in [
        (client.Publish, {"message": {"topic": topic, "payload": bytes(11 << 20)}}, "10485760"),
        (client.Ack, {"subscription": topic, "tokens": ["x" * (2 << 20)]}, "1048576"),
        (client.Ack, {"subscription": topic, "tokens": ["é\n" * 100_000]}, "tokens"),
        (client.Publish, {"message": {"topic": topic, "ttl": {"seconds": 1 << 62}}}, "ttl"),
        (client.Publish, {"message": {"topic": topic, "priority": 10}}, "priority"),
        (client.Fetch, {"topic": topic, "offset": (1 << 64) - 1}, "offset"),
        (client.Fetch, {"topic": topic, "at": {"seconds": -1}}, "at"),
        (client.Fetch, {"topic": topic, "max": 1001}, "max"),
        (client.Fetch, {"topic": topic, "wait": seconds(31)}, "wait"),
        (client.GetTopic, {}, "topic"),
        (
            client.CreateSubscription,
            {"topics": [topic], "delivery": {"filter": {"key": {}}}},
            "filter",
        ),
    ]:
        with fails(Code.INVALID_ARGUMENT, text):
            method(**fields)
    assert client.fetch_all(topic) == []


def test_other_protocols_are_turned_away(node):
    with contextlib.closing(http.client.HTTPConnection(node.target, timeout=TIMEOUT)) as plain:
        plain.request("GET", "/topics")
        assert plain.getresponse().status == 415
    with socket.create_connection(("127.0.0.1", node.grpc_port), TIMEOUT) as broken:
        broken.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 100)
        with contextlib.suppress(ConnectionResetError):
            while broken.recv(4096):
                pass
    with Client(node) as client:
        assert client.GetClusterStatus().node_id == node.name
