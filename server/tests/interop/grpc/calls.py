"""Nodes with a gRPC listener, and a client on the generated stubs."""

import contextlib
import importlib
import queue
import re
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from nodes import Node, reserve_port, wait_for
from sprawl.v1.consumer_pb2 import SubscribeRequest

TIMEOUT = 30
SERVICES = ["publisher", "consumer", "topic", "subscription", "group", "cluster"]
EARLIEST = {"earliest": True}
Code = grpc.StatusCode


def seconds(count):
    return timedelta(seconds=count)


class GrpcNode(Node):
    def __init__(self, folder, flags=(), **options):
        self.grpc_port = reserve_port()
        super().__init__(folder, [*flags, "--grpc-port", str(self.grpc_port)], **options)
        self.target = f"127.0.0.1:{self.grpc_port}"

    def metric(self, series):
        found = re.search(rf"^{re.escape(series)} (\S+)$", self.request("GET", "/metrics")[1], re.MULTILINE)
        return float(found[1]) if found else 0


class Client(contextlib.AbstractContextManager):
    """One connection. Each method of the API is an attribute, and a unary one takes the fields of
    its request as keywords. `identity` is the key and certificate for mutual TLS."""

    def __init__(self, node, authorization=None, identity=(None, None)):
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        if node.certificate:
            trust = grpc.ssl_channel_credentials(Path(node.certificate).read_bytes(), *identity)
            self.channel = grpc.secure_channel(node.target, trust, options)
        else:
            self.channel = grpc.insecure_channel(node.target, options)
        self.metadata = [("authorization", authorization)] if authorization else []
        for service in SERVICES:
            messages = importlib.import_module(f"sprawl.v1.{service}_pb2")
            stubs = importlib.import_module(f"sprawl.v1.{service}_pb2_grpc")
            stub = getattr(stubs, f"{service.title()}ServiceStub")(self.channel)
            for name, method in vars(stub).items():
                setattr(self, name, self._bind(method, getattr(messages, f"{name}Request")))

    def __exit__(self, *_):
        self.channel.close()

    def _bind(self, method, request):
        def call(requests=None, timeout=TIMEOUT, **fields):
            sent = request(**fields) if requests is None else iter(requests)
            return method(sent, timeout=timeout, metadata=self.metadata)

        return call

    def publish(self, topic, payloads, **fields):
        """Publishes a batch, all of which must be stored."""
        messages = [{"topic": topic, "payload": payload, **fields} for payload in payloads]
        results = self.PublishBatch(messages=messages).results
        assert [result.error for result in results if result.HasField("error")] == []

    def subscription(self, topic, **delivery):
        """Creates a subscription under the name of its topic."""
        self.CreateSubscription(
            subscription=topic, topics=[topic], start=EARLIEST, delivery=delivery
        )
        return topic

    def pull(self, subscription, count):
        messages = []
        while len(messages) < count:
            wanted = count - len(messages)
            messages += self.Pull(subscription=subscription, max=wanted, wait=seconds(5)).messages
        return messages

    def fetch_all(self, topic, partition=0):
        messages = []
        offset = 0
        while True:
            page = self.Fetch(topic=topic, partition=partition, offset=offset, max=1000)
            messages = [*messages, *page.messages]
            offset = page.next_offset
            if offset == page.end_offset:
                return messages


class Stream(contextlib.AbstractContextManager):
    """A bidirectional call whose requests are sent one by one."""

    def __init__(self, method, *requests, **options):
        self._requests = queue.SimpleQueue()
        for request in requests:
            self.send(request)
        self.responses = method(iter(self._requests.get, None), **options)

    def __exit__(self, *_):
        self.close()
        self.responses.cancel()

    def send(self, request):
        self._requests.put(request)

    def close(self):
        self._requests.put(None)

    def receive(self, count):
        """Returns the messages of the next responses of a Subscribe call."""
        messages = []
        while len(messages) < count:
            messages += next(self.responses).messages
        return messages


def subscribe(client, subscription, credit, **options):
    first = SubscribeRequest(subscription=subscription, credit=credit)
    return Stream(client.Subscribe, first, **options)


@contextlib.contextmanager
def fails(code, text=""):
    """Expects a failed call. Afterwards, the yielded dictionary has its trailers."""
    trailers = {}
    with pytest.raises(grpc.RpcError) as raised:
        yield trailers
    assert raised.value.code() == code, raised.value.details()
    assert text in raised.value.details()
    trailers.update(raised.value.trailing_metadata() or ())


def retrying(method, **fields):
    """Repeats an idempotent call while it fails with a code that permits a retry."""

    def attempt():
        try:
            return [method(**fields)]
        except grpc.RpcError as error:
            if error.code() not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
                raise
            return None

    return wait_for("a call to succeed", attempt, 60)[0]


def numbered(count):
    return [b"%d" % number for number in range(count)]


def payloads(messages):
    return [message.payload for message in messages]


def tokens(messages):
    return [message.ack_token for message in messages]
