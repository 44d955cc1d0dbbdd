"""Leases, graceful close, trace context, compression, TLS and tokens of each SDK, on one node."""

import contextlib
import gzip
import http.client
import ssl
import subprocess
from compression import zstd

import pytest
from drivers import DRIVER_SECONDS_MAX, LANGUAGES, Driver, stored_messages
from nodes import ADMIN_TOKEN, AUTHENTICATION, Node, wait_for

TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
DECOMPRESS = {"gzip": gzip.decompress, "zstd": zstd.decompress}
GZIP_ONLY_LANGUAGES = ("go", "java")
LANGUAGES_AND_CODINGS = [
    (language, coding)
    for language in LANGUAGES
    for coding in DECOMPRESS
    if coding == "gzip" or language not in GZIP_ONLY_LANGUAGES
]
COMPRESSED_BODY_BYTES_MIN = 1024


class TlsNode(Node):
    """A node with a certificate from a CA: some TLS libraries reject a CA's own certificate."""

    def _create_certificate(self):
        def create(name, *arguments):
            command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]
            command += ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
            subprocess.run([*command, *arguments], cwd=self.folder, check=True, capture_output=True)

        create("ca", "-addext", "keyUsage=critical,keyCertSign")
        extensions = ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
        extensions += ["-addext", "basicConstraints=critical,CA:FALSE"]
        create("node", "-CA", "ca.pem", "-CAkey", "ca.key", *extensions)
        extensions += ["-addext", "extendedKeyUsage=clientAuth"]
        create("client", "-CA", "ca.pem", "-CAkey", "ca.key", *extensions[2:])
        self.flags += ["--tls-cert", "node.pem", "--tls-key", "node.key"]
        return str(self.folder / "ca.pem")

    def _tls_context(self):
        context = super()._tls_context()
        context.load_cert_chain(self.folder / "client.pem", self.folder / "client.key")
        return context


def assert_certificate_error_ends_a_send(driver):
    with driver.start("produce", count=1, keys=1, rate=0) as refused:
        refused.wait()
        # A producer that retried would also report the message as unsent when it closes.
        assert refused.lines() == [{"index": 0, "error": "not_stored"}]
        assert "certificate" in refused.log()


def assert_large_bodies_are_compressed(requests_or_responses, coding):
    large = [
        one
        for one in requests_or_responses
        if "Content-Encoding" in one.headers or len(one.content) >= COMPRESSED_BODY_BYTES_MIN
    ]
    assert large, "no body was large enough to compress"
    for one in large:
        assert one.headers["Content-Encoding"] == coding
        plain = DECOMPRESS[coding](one.content)
        assert len(plain) >= COMPRESSED_BODY_BYTES_MIN
        assert len(one.content) < len(plain)


def test_lease_is_extended_while_a_message_is_held(node):
    """The SDKs wait together, because a lease that outlasts a scheduling pause is long."""
    with contextlib.ExitStack() as stack:
        consumers = {}
        for language in LANGUAGES:
            topic = node.create_topic(f"held-{language}")
            node.call("POST", "/publish", {"topic": topic, "payload": "slow"})
            driver = Driver(language, [node], topic)
            consumer = driver.start("consume", subscription=topic, count=1, ack_wait=6, hold=15)
            consumers[f"/subscriptions/{topic}"] = stack.enter_context(consumer)

        def have_exited_without_redelivery():
            for path, consumer in consumers.items():
                if consumer.lines():
                    assert node.get(f"{path}/messages?wait=100ms")["messages"] == [], path
            return not any(consumer.is_running() for consumer in consumers.values())

        wait_for("the acks", have_exited_without_redelivery, DRIVER_SECONDS_MAX)
        for path, consumer in consumers.items():
            assert [line["attempt"] for line in consumer.finish()] == [1], path
            subscription = node.get(path)
            assert (subscription["ack_wait"], subscription["pending"]) == (6, 0), path


def test_close_sends_acks_returns_the_rest_and_leaves_the_group(driver, node, topic):
    node.call("POST", "/publish/batch", [{"topic": topic, "payload": str(n)} for n in range(10)])
    assert [line["payload"] for line in driver.run("consume", group=topic, count=4)] == list("0123")
    assert node.get(f"/consumer-groups/{topic}")["members"] == []
    (partition,) = node.get(f"/offsets/{topic}/{topic}")["partitions"]
    assert (partition["offset"], partition["lag"]) == (4, 6)
    lines = driver.run("consume", group=topic, count=6)
    assert sorted(line["payload"] for line in lines) == list("456789")
    assert {line["attempt"] for line in lines} == {1}


@pytest.mark.smoke
def test_trace_context_reaches_the_consumer(driver, node, topic):
    driver.produce(1, traceparent=TRACEPARENT)
    assert stored_messages(node, topic)[0]["headers"]["traceparent"] == TRACEPARENT
    assert driver.run("consume", subscription=topic, count=1)[0]["traceparent"] == TRACEPARENT


@pytest.mark.smoke
@pytest.mark.parametrize(("language", "coding"), LANGUAGES_AND_CODINGS)
def test_bodies_are_compressed_both_ways(language, coding, node, proxy, topic):
    # The payloads are short, but batches are large and compressible: each message names the topic.
    count = 500
    proxy.pull_size = 50
    driver = Driver(language, [proxy], topic, compression=coding)

    receipts = driver.produce(count)
    sent = {(receipt["offset"], "k0", str(receipt["index"])) for receipt in receipts}
    assert {(m["offset"], m["key"], m["payload"]) for m in stored_messages(node, topic)} == sent
    lines = driver.run("consume", subscription=topic, count=count)
    assert {(line["offset"], line["key"], line["payload"]) for line in lines} == sent

    batches = proxy.seen("batch")
    pulls = proxy.seen("messages")
    assert {request.headers["Accept-Encoding"] for request in batches + pulls} == {coding}
    assert_large_bodies_are_compressed(batches, coding)
    assert_large_bodies_are_compressed([pull.response for pull in pulls if pull.response], coding)


@pytest.mark.smoke
def test_tls_and_token_are_used_and_verified(language, tmp_path):
    with TlsNode(tmp_path, AUTHENTICATION, tls=True) as node:
        topic = node.create_topic("secure")
        driver = Driver(language, [node], topic, token=ADMIN_TOKEN, ca_cert=node.certificate)
        driver.produce(2)
        tokens = ["expired-token", ADMIN_TOKEN, "unused-token"]
        rotating = Driver(language, [node], topic, tokens=tokens, ca_cert=node.certificate)
        assert [m["payload"] for m in rotating.run("consume", group="g", count=2)] == ["0", "1"]

        with driver.start("produce", count=1, keys=1, rate=0, token="wrong-token") as refused:
            refused.wait()
            assert refused.lines() == [{"index": 0, "error": "not_stored"}]
        distrusting = Driver(language, [node], "untrusted", token=ADMIN_TOKEN)
        with distrusting.start("admin", partitions=1) as refused:
            assert refused.wait() != 0
            assert ADMIN_TOKEN not in refused.stderr.read_text()
        assert_certificate_error_ends_a_send(distrusting)
        assert "untrusted" not in node.topics()
        assert node.payloads(topic) == ["0", "1"]


def test_client_certificate_is_presented(language, tmp_path):
    with TlsNode(tmp_path, ["--tls-client-ca", "ca.pem"], tls=True) as node:
        topic = node.create_topic("mutual")
        with pytest.raises(OSError):
            anonymous = ssl.create_default_context(cafile=node.certificate)
            client = http.client.HTTPSConnection("127.0.0.1", node.http_port, context=anonymous)
            with contextlib.closing(client):
                client.request("GET", "/topics")
                client.getresponse()
        identity = {"client_cert": tmp_path / "client.pem", "client_key": tmp_path / "client.key"}
        Driver(language, [node], topic, ca_cert=node.certificate, **identity).produce(2)
        assert node.payloads(topic) == ["0", "1"]
