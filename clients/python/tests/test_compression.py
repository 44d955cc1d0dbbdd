"""Compressed request and response bodies."""

import asyncio
import gzip
import json
import os
import subprocess
import sys
import threading
import tracemalloc
from compression import zstd
from pathlib import Path

import pytest
from mock_node import WAIT_SECONDS, problem, pull_response, store_all

import sprawl
from sprawl import (
    ApiError,
    AsyncClient,
    Client,
    NotStored,
    OutcomeUnknown,
    ProducerOptions,
    TransportError,
    _transport,
)

MODULES = {"gzip": gzip, "zstd": zstd}
TEXT = b"compressible " * 1000


@pytest.fixture(params=MODULES)
def coding(request):
    return request.param


@pytest.fixture
def client(node, coding):
    with Client(node.url, compression=coding, retry_timeout=0) as client:
        yield client


def compressed(coding, response):
    status, headers, body = response
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    return status, {**headers, "Content-Encoding": coding}, MODULES[coding].compress(body)


def topics_of_size(size):
    return 200, {}, b'{"topics": []}'.ljust(size)


def test_batch_is_compressed_at_level_1(node, client, coding):
    node.script("batch", lambda request: compressed(coding, store_all(request)))
    assert client.producer().send("t", TEXT, id="a").result().id == "a"
    (request,) = node.requests
    assert request.headers.get_all("Accept-Encoding") == [coding]
    assert request.headers["Content-Encoding"] == coding
    assert request.body[0].payload == TEXT
    module = MODULES[coding]
    assert request.wire == module.compress(module.decompress(request.wire), 1)


def test_nothing_is_compressed_by_default(node):
    with Client(node.url) as client:
        client.producer().send("t", TEXT).result()
    (request,) = node.requests
    assert request.headers["Accept-Encoding"] == "identity"
    assert "Content-Encoding" not in request.headers
    assert request.wire.endswith(TEXT)


def test_compression_starts_at_1024_bytes(node, client, coding):
    for size in (1023, 1024):
        client.update_topic("t", note="x" * (size - len('{"note": ""}')))
    client.list_topics()
    below, at, _ = node.requests
    assert len(below.wire) == 1023
    assert len(MODULES[coding].decompress(at.wire)) == 1024
    assert [r.headers["Content-Encoding"] for r in node.requests] == [None, coding, None]
    assert [r.headers["Accept-Encoding"] for r in node.requests] == [coding] * 3


def test_incompressible_body_is_sent_plain(node, client, coding):
    payload = os.urandom(16 << 10)
    client.producer().send("t", payload, id="a").result()
    (request,) = node.requests
    assert request.headers["Accept-Encoding"] == coding
    assert "Content-Encoding" not in request.headers
    assert request.wire.endswith(payload)


def test_send_does_not_wait_for_compression(node, monkeypatch):
    started = threading.Event()
    released = threading.Event()
    compress = gzip.compress

    def slow_compress(*arguments, **keywords):
        started.set()
        assert released.wait(WAIT_SECONDS)
        return compress(*arguments, **keywords)

    monkeypatch.setattr(gzip, "compress", slow_compress)
    with Client(node.url, compression="gzip") as client:
        producer = client.producer()
        producer.send("t", TEXT, key="k", id="a")
        assert started.wait(WAIT_SECONDS)
        producer.send("t", "small", key="k", id="b")
        released.set()
    assert node.batches() == [["a"], ["b"]]


def test_pull_is_decompressed(node, client, coding):
    node.script("messages", compressed(coding, (200, {}, pull_response((0, "k", TEXT)))))
    message = client.subscribe("s", "t").receive(WAIT_SECONDS)
    message.ack()
    assert message.payload == TEXT
    assert {request.headers["Accept-Encoding"] for request in node.requests} == {coding}


def test_error_response_is_decompressed(node, client, coding):
    node.script("topics", compressed(coding, problem(403)))
    with pytest.raises(ApiError) as raised:
        client.list_topics()
    assert (raised.value.status, raised.value.detail) == (403, "scripted")


def test_response_may_have_several_frames(node, client, coding):
    frames = b"".join(map(MODULES[coding].compress, (b'{"topics"', b": [1]}")))
    node.script("topics", (200, {"Content-Encoding": coding.upper()}, frames))
    assert client.list_topics() == [1]


def test_415_is_permanent(node, client):
    node.script("batch", problem(415))
    producer = client.producer()
    producer.send("t", TEXT)
    with pytest.raises(NotStored) as raised:
        producer.flush()
    assert (raised.value.status, len(node.requests)) == (415, 1)


def test_size_limit_applies_to_the_decompressed_response(node, client, coding, monkeypatch):
    limit = 1 << 20
    monkeypatch.setattr(_transport, "RESPONSE_BYTES_MAX", limit)
    for size in (limit - 1, limit, 32 * limit):
        node.script("topics", compressed(coding, topics_of_size(size)))
    assert client.list_topics() == []
    with pytest.raises(TransportError, match="too large"):
        client.list_topics()
    tracemalloc.start()
    try:
        with pytest.raises(TransportError, match="too large"):
            client.list_topics()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 3 * limit


@pytest.mark.parametrize("fault", ["corrupt", "truncated", "empty", "plain", "other coding"])
def test_malformed_refusal_leaves_the_outcome_unknown(node, client, coding, fault):
    refusal = problem(400, stored="no")
    status, headers, body = compressed(coding, refusal)
    malformed = {
        "corrupt": (status, headers, body[:4] + b"\xff" * (len(body) - 4)),
        "truncated": (status, headers, body[:-1]),
        "empty": (status, headers, b""),
        "plain": (status, headers, refusal[2]),
        "other coding": compressed("zstd" if coding == "gzip" else "gzip", refusal),
    }
    node.script("batch", malformed[fault], refusal)
    producer = client.producer(ProducerOptions(linger=0))
    producer.send("t", "hello")
    with pytest.raises(OutcomeUnknown):
        producer.flush()
    assert len(node.requests) == 2


def test_compressed_response_is_malformed_without_the_option(node, coding):
    node.script("topics", compressed(coding, topics_of_size(100)))
    with (
        Client(node.url, retry_timeout=0) as client,
        pytest.raises(TransportError, match="not requested"),
    ):
        client.list_topics()


def test_async_client_compresses(node, coding):
    async def publish():
        async with AsyncClient(node.url, compression=coding) as client:
            await client.producer().send("t", TEXT)

    asyncio.run(publish())
    assert node.requests[0].headers["Content-Encoding"] == coding


@pytest.mark.parametrize("value", ["br", "GZIP", "", True])
def test_unknown_compression_is_rejected(node, value):
    with pytest.raises(ValueError, match="compression must be"):
        Client(node.url, compression=value)


def test_only_zstd_needs_the_zstd_module(node):
    program = """if True:
        import sys
        sys.modules["_zstd"] = None
        import sprawl
        for compression in (None, "gzip", "zstd"):
            try:
                with sprawl.Client(sys.argv[1], compression=compression) as client:
                    print(client.list_topics())
            except ValueError as error:
                print(error)
    """
    source = Path(sprawl.__file__).parents[1]
    command = [sys.executable, "-B", "-c", program, node.url]
    lines = subprocess.check_output(command, cwd=source, text=True).splitlines()
    assert lines == ["[]", "[]", 'compression "zstd" needs a Python with compression.zstd']
