"""Binary batches, envelopes and keyring files."""

import base64
import itertools
import struct

import pytest
from mock_node import blob

from sprawl import DecryptionError, Keyring, KeyringError, Receipt, TransportError
from sprawl._codec import decode_id, decode_pull, decode_results, encode_batch, encode_head

KEY = base64.b64encode(bytes(range(32))).decode()
ENVELOPE = bytes.fromhex(
    "8953504501 026b31 a0a1a2a3a4a5a6a7a8a9aaab 8e7d10412a 411ac305404c24254c0deb16e150145f"
)
FULL_PULL = b"".join(
    [
        struct.pack("<BBIHQHIQQ", 1, 4, 2, 1, 9, 0xFFF, 3, 4, 5000),
        blob("t") + blob("id") + blob(b"\xff") + blob("text/plain"),
        struct.pack("<I", 2) + blob("TraceParent") + blob("p") + blob("null") + b"\xff" * 4,
        struct.pack("<QQB", 6000, 7000, 9) + blob("meter") + struct.pack("<QQI", 41, 8000, 2),
        blob("token") + blob("hi"),
        struct.pack("<HIQQI", 0x400, 3, 5, 0, 1) + blob("token"),
    ]
)


def test_every_publish_field_is_encoded():
    head = encode_head("t", b"i", 1, b"k", "c", {"n": "v"}, 1, 2.5, 0)
    assert encode_batch([head], [b"p"]) == b"".join(
        [
            struct.pack("<BBI", 1, 1, 1),
            b"\xff\0" + blob("t") + blob("i") + blob("k") + blob("c"),
            b"\1\0\0\0" + blob("n") + blob("v") + struct.pack("<QQB", 1000, 2500, 0) + blob("p"),
        ]
    )


def test_items_with_different_starts_do_not_share_one():
    for topic, id, key in itertools.product(("t", "ü"), ("", "f", "10", "é"), (None, b"k")):
        head = encode_head(topic, id.encode(), 0, key, None, None, None, None, None)
        flags = b"\7\0" if key else b"\3\0"
        assert head == flags + blob(topic) + blob(id) + (blob(key) if key else b"") + blob("")
        assert decode_id(head) == id


def test_every_pull_field_is_decoded():
    full, bare = decode_pull(FULL_PULL)
    assert (full.id, full.key_bytes, full.payload, full.attempt) == ("id", b"\xff", b"hi", 2)
    assert (full.timestamp, full.deliver_at, full.expires_at, full.create_time) == (5, 6, 7, 8)
    assert (full.priority, full.producer, full.sequence, full.traceparent) == (9, "meter", 41, "p")
    assert full.header_list == [("TraceParent", b"p"), ("null", None)]
    assert (bare.topic, bare.offset, bare.key, bare.payload) == ("t", 5, None, None)


def test_publish_results_are_decoded_and_malformed_ones_rejected():
    def stored(flags):
        return struct.pack("<HHIQ", 200, flags, 3, 4) + blob("id")

    refused = struct.pack("<HH", 422, 0) + blob("type") + blob("title") + blob("detail")
    start = struct.pack("<BBI", 1, 2, 3) + stored(0) + refused
    valid = start + stored(1)
    first, error, last = decode_results(valid, 3)
    assert (first, error.status, last) == (("id", 3, 4, False), 422, ("id", 3, 4, True))
    truncated = [valid[:length] for length in range(len(valid))]
    for body in [*truncated, valid + b"\0", start + stored(2), valid[:-1] + b"\xff"]:
        with pytest.raises(TransportError):
            decode_results(body, 3)


@pytest.mark.parametrize("ids", [[], [""], ["aa", "bb", "é"], ["a", "bb", "ccc"], ["f", "10"]])
def test_receipts_are_decoded_whatever_the_lengths_of_their_ids(ids):
    expected = [Receipt(id, n, 2**40 + n, n == 1) for n, id in enumerate(ids)]
    body = struct.pack("<BBI", 1, 2, len(ids))
    for id, partition, offset, duplicate in expected:
        body += struct.pack("<HHIQ", 200, duplicate, partition, offset) + blob(id)
    assert repr(decode_results(body, len(ids))) == repr(expected)
    for malformed in [body[:-1], body + bytes(max(len(ids), 1))]:
        with pytest.raises(TransportError):
            decode_results(malformed, len(ids))


def test_result_of_the_same_size_is_not_taken_for_a_receipt():
    start = struct.pack("<BBIHHIQ", 1, 2, 2, 200, 0, 0, 0) + blob("id")
    # Its bytes at the place of an id's length also hold 2.
    refused = struct.pack("<HH", 422, 0) + blob("type") + blob("") + blob("no")
    assert decode_results(start + refused, 2)[1].status == 422
    for flags, id in [(2, b"id"), (0, b"\xff\xff")]:
        with pytest.raises(TransportError):
            decode_results(start + struct.pack("<HHIQ", 200, flags, 0, 0) + blob(id), 2)


def test_malformed_responses_are_rejected():
    truncated = [FULL_PULL[:length] for length in range(len(FULL_PULL))]
    for body in [*truncated, FULL_PULL + b"\0", b"\2" + FULL_PULL[1:]]:
        with pytest.raises(TransportError):
            decode_pull(body)


def test_documented_envelope_decrypts_and_no_change_to_it_does():
    keyring = Keyring.parse(f"new={'A' * 43}=\nk1={KEY}")
    assert keyring.decrypt(ENVELOPE, b"customer-7") == b"hello"
    assert keyring.encrypt(b"").startswith(b"\x89SPE\1\3new")
    for index, byte in enumerate(ENVELOPE):
        start = ENVELOPE[:index]
        for changed in (start, start + bytes([byte ^ 1]) + ENVELOPE[index + 1 :]):
            with pytest.raises(DecryptionError):
                keyring.decrypt(changed, b"customer-7")


def test_keyring_file_from_windows_is_read(tmp_path):
    (tmp_path / "keys").write_bytes(f"\ufeff# a=b\r\n\r\n k1 = {KEY} \r\n".encode())
    keyring = Keyring.load(tmp_path / "keys")
    assert keyring.decrypt(ENVELOPE, b"customer-7") == b"hello"
    assert repr(keyring) == "Keyring(ids=['k1'])"


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"# none", "no keys"),
        (KEY.encode(), "line 1: expected ID=BASE64"),
        (f"a={KEY}\na={KEY}".encode(), "line 2: an earlier line"),
        (f"a b={KEY}".encode(), "key id"),
        (f'a="{KEY}"'.encode(), "without quotes"),
        (f"a={KEY[:-1]}".encode(), "32 bytes"),
        (f"a={KEY}".encode("utf-16"), "UTF-8"),
    ],
)
def test_invalid_keyring_is_explained_without_its_keys(tmp_path, content, reason):
    (tmp_path / "keys").write_bytes(content)
    with pytest.raises(KeyringError, match=reason) as raised:
        Keyring.load(tmp_path / "keys")
    assert KEY[:8] not in str(raised.value)
