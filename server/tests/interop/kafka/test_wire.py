"""Requests that no client library sends, written to a socket."""

import contextlib
import gzip
import socket
import struct
import time
from pathlib import Path

import pytest
import zstandard
from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.util import calc_crc32c
from nodes import AUTHENTICATION, Node

PRODUCE = 0
FETCH = 1
METADATA = 3
API_VERSIONS = 18
SASL_HANDSHAKE = 17
DELETE_TOPICS = 20
SASL_AUTHENTICATE = 36
TOPIC_AUTHORIZATION_FAILED = 29
CORRUPT_MESSAGE = 2
MESSAGE_TOO_LARGE = 10
UNSUPPORTED_VERSION = 35
GZIP = 1
ZSTD = 4
CORRELATION_ID = 7
INT32_MAX = 2**31 - 1
MIB = 1 << 20
TOPIC = "wire"
# One record with a null key and the value "v". Its lengths are zigzag varints.
RECORD = b"\x0e\x00\x00\x00\x01\x02v\x00"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node of its own, so that other tests do not raise its peak memory."""
    with Node(tmp_path_factory.mktemp("wire")) as started:
        started.create_topic(TOPIC)
        yield started


def connect(node):
    return socket.create_connection(("127.0.0.1", node.port), timeout=20)


def string(text):
    return struct.pack(">h", len(text)) + text.encode()


def sized(data):
    return struct.pack(">i", len(data)) + data


def frame(key, version, body=b""):
    return sized(struct.pack(">hhi", key, version, CORRELATION_ID) + string("test") + body)


def exchange(connection, request):
    """Returns the response to a request, without its correlation id."""
    connection.sendall(request)
    with connection.makefile("rb") as stream:
        length, correlation_id = struct.unpack(">ii", stream.read(8))
        assert correlation_id == CORRELATION_ID
        return stream.read(length - 4)


def batch(records, codec=0, count=1):
    checked = struct.pack(">hiqqqhii", codec, count - 1, 1, 1, -1, -1, -1, count) + records
    return bytes(8) + sized(struct.pack(">ibI", -1, 2, calc_crc32c(checked)) + checked)


def produce(records):
    partitions = struct.pack(">ii", 1, 0) + sized(records)
    return frame(PRODUCE, 7, struct.pack(">hhii", -1, -1, 10_000, 1) + string(TOPIC) + partitions)


def produce_error(connection, records):
    response = exchange(connection, produce(records))
    return struct.unpack_from(">h", response, 4 + len(string(TOPIC)) + 8)[0]


def assert_is_served(connection):
    assert exchange(connection, frame(API_VERSIONS, 0))[:2] == bytes(2)


def gzip_bomb():
    """A small request whose batch decompresses to 512 MiB."""
    return produce(batch(gzip.compress(bytes(128 * MIB)) * 4, GZIP))


def zstd_bomb():
    compressor = zstandard.ZstdCompressor().compressobj()
    chunks = [compressor.compress(bytes(MIB)) for _ in range(512)]
    return produce(batch(b"".join(chunks) + compressor.flush(), ZSTD))


MALFORMED = {
    "oversized-frame": lambda: struct.pack(">i", INT32_MAX),
    "oversized-metadata": lambda: struct.pack(">ihh", 100 * MIB + 1, METADATA, 1),
    "oversized-produce": lambda: struct.pack(">ihh", 100 * MIB + 1, PRODUCE, 99),
    "negative-frame-size": lambda: struct.pack(">i", -5),
    "truncated-header": lambda: sized(b"\x00\x03"),
    "huge-array": lambda: frame(METADATA, 1, struct.pack(">i", INT32_MAX)),
    "huge-nested-array": lambda: frame(
        PRODUCE, 7, struct.pack(">hhii", -1, 1, 1, 1) + string(TOPIC) + struct.pack(">i", INT32_MAX)
    ),
    "http-request": lambda: b"GET / HTTP/1.1\r\n\r\n",
    "gzip-bomb": gzip_bomb,
    "zstd-bomb": zstd_bomb,
}


@pytest.mark.parametrize("kind", MALFORMED)
def test_malformed_request_closes_only_its_own_connection(node, kind):
    request = MALFORMED[kind]()
    with connect(node) as bystander:
        assert produce_error(bystander, batch(RECORD)) == 0
        end = node.partitions(TOPIC)[0]["end_offset"]
        peak = node.peak_memory()
        for _ in range(5):
            with connect(node) as connection, contextlib.suppress(ConnectionError):
                connection.sendall(request)
                # An error response may come first. A connection that stays open times out.
                while connection.recv(4096):
                    pass
        assert_is_served(bystander)
    assert node.partitions(TOPIC)[0]["end_offset"] == end
    assert node.peak_memory() - peak < 200 * MIB


def test_corrupt_batch_is_rejected_and_the_connection_stays_open(node):
    with connect(node) as connection:
        assert produce_error(connection, batch(RECORD)[:-2] + b"w\x00") == CORRUPT_MESSAGE
        assert produce_error(connection, batch(RECORD, count=INT32_MAX)) != 0
        assert produce_error(connection, batch(RECORD)) == 0


def test_unsupported_version_of_api_versions_is_answered_in_the_first_layout(node):
    with connect(node) as connection:
        response = exchange(connection, frame(API_VERSIONS, 99, bytes(4)))
        error, count = struct.unpack_from(">hi", response)
        ranges = list(struct.iter_unpack(">hhh", response[6:]))
        assert (error, len(ranges)) == (UNSUPPORTED_VERSION, count)
        assert (API_VERSIONS, 0) in [(key, lowest) for key, lowest, _ in ranges]
        assert_is_served(connection)


@pytest.mark.parametrize(("key", "version"), [(9999, 0), (METADATA, 99)])
def test_unsupported_api_or_version_gets_an_error(node, key, version):
    with connect(node) as connection:
        response = exchange(connection, frame(key, version, bytes(1)))
        assert struct.unpack_from(">h", response) == (UNSUPPORTED_VERSION,)
        assert_is_served(connection)


def test_fetch_at_the_end_waits_for_its_maximum_time(node):
    end = node.partitions(TOPIC)[0]["end_offset"]
    body = struct.pack(">iiiibi", -1, 1000, 1, MIB, 0, 1) + string(TOPIC)
    body += struct.pack(">iiqi", 1, 0, end, MIB)
    with connect(node) as connection:
        began = time.monotonic()
        response = exchange(connection, frame(FETCH, 4, body))
        assert time.monotonic() - began > 0.9
    assert struct.unpack_from(">hq", response, 8 + len(string(TOPIC)) + 8) == (0, end)


def test_produce_request_may_exceed_the_limit_on_http_bodies(node: Node) -> None:
    count = 12
    node.call("PUT", "/topics/wide", {"partitions": count})
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 2 * MIB)
    builder.append(0, None, None, bytes(MIB), [])
    records = sized(bytes(builder.build()))
    body = struct.pack(">hhii", -1, -1, 10_000, 1) + string("wide") + struct.pack(">i", count)
    body += b"".join(struct.pack(">i", index) + records for index in range(count))
    for index in range(count):
        # A read returns once the new partition serves.
        node.get(f"/topics/wide/messages?partition={index}")
    with connect(node) as connection:
        response = exchange(connection, frame(PRODUCE, 7, body))
    results = struct.iter_unpack(">ihqqq", response[8 + len(string("wide")) : -4])
    assert [result[:3] for result in results] == [(index, 0, 0) for index in range(count)]


def test_oversized_batch_gets_an_error_that_clients_do_not_retry(node: Node) -> None:
    with connect(node) as connection:
        assert produce_error(connection, bytes(11 * MIB)) == MESSAGE_TOO_LARGE
        assert_is_served(connection)


def test_denied_request_by_topic_id_does_not_reveal_the_name(tmp_path: Path) -> None:
    password = "correct horse battery"

    def ask(user: str, key: int, version: int, body: bytes) -> bytes:
        with connect(node) as connection:
            exchange(connection, frame(SASL_HANDSHAKE, 1, string("PLAIN")))
            token = sized(f"\0{user}\0{password}".encode())
            exchange(connection, frame(SASL_AUTHENTICATE, 1, token))
            # The header and the body each end without tagged fields.
            return exchange(connection, frame(key, version, b"\0" + body + b"\0"))

    with Node(tmp_path, AUTHENTICATION) as node:
        node.create_user("root", password, ["admin"])
        node.create_user("ann", password, [])
        node.create_topic("payroll")
        topic_id = ask("root", METADATA, 12, bytes(3)).split(b"payroll")[1][:16]
        timeout = struct.pack(">i", 10_000)
        for request in [
            (METADATA, 12, b"\2" + topic_id + bytes(4)),
            (DELETE_TOPICS, 6, b"\2\0" + topic_id + b"\0" + timeout),
            (PRODUCE, 13, b"\0\0\1" + timeout + b"\2" + topic_id + b"\2" + bytes(7)),
        ]:
            response = ask("ann", *request)
            assert struct.pack(">h", TOPIC_AUTHORIZATION_FAILED) in response
            assert b"payroll" not in response
