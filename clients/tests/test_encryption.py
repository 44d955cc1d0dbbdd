"""Each SDK decrypts what each other one encrypted, and rejects what was tampered with."""

import base64
import re

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from drivers import CLIENTS, LANGUAGES, Driver, stored_messages

TOPIC = "encrypted"
KEYS = {"k1": bytes(range(32)), "2027-01.b_": bytes(range(224, 256))}
OLD, NEW = KEYS


def write_keyring(path, *ids):
    """Writes a keyring as an editor on Windows might."""
    lines = ["\ufeff# keys", "", *(f" {i}={base64.b64encode(KEYS[i]).decode()} " for i in ids)]
    path.write_bytes("\r\n".join(lines).encode())
    return path


def documented_envelope():
    page = (CLIENTS.parent / "docs/guide/end-to-end-encryption.md").read_text()
    block = page.split("## Test vector")[1].split("```")[1]
    return bytes.fromhex(" ".join(re.findall(r"^(?:[0-9a-f]{2} )+", block, re.MULTILINE)))


def decrypt(message):
    """Returns the key id, nonce and plaintext of a stored message, without an SDK."""
    envelope = base64.b64decode(message["payload_base64"])
    assert envelope[:5] == b"\x89SPE\x01"
    end = 6 + envelope[5]
    key_id = envelope[6:end].decode()
    nonce = envelope[end : end + 12]
    associated = envelope[:end] + message["key"].encode()
    return key_id, nonce, AESGCM(KEYS[key_id]).decrypt(nonce, envelope[end + 12 :], associated)


def invalid_messages(envelope):
    def flip(index):
        changed = bytearray(envelope)
        changed[index] ^= 2
        return changed

    # The magic, version, key id length, key id, nonce, ciphertext and tag.
    payloads = [flip(index) for index in (0, 4, 5, 7, 8, 20, -1)]
    payloads += [envelope[:5], envelope[:21], envelope + b"\0", b"plaintext", b""]
    return [("customer-7", payload) for payload in payloads] + [("customer-8", envelope)]


@pytest.fixture(scope="module")
def rotated(tmp_path_factory):
    return write_keyring(tmp_path_factory.mktemp("keys") / "rotated", NEW, OLD)


@pytest.fixture(scope="module")
def expected(node, rotated):
    """Fills the topic, and returns the plaintext at each offset: None for an invalid message."""
    node.create_topic(TOPIC)
    for language in LANGUAGES:
        for keyring in (write_keyring(rotated.with_name("original"), OLD), rotated):
            Driver(language, [node], TOPIC, keyring=keyring).produce(2)
    key_ids, nonces, plaintexts = zip(*map(decrypt, stored_messages(node, TOPIC)), strict=True)
    assert key_ids == (OLD, OLD, NEW, NEW) * len(LANGUAGES)
    assert plaintexts == (b"0", b"1") * 2 * len(LANGUAGES)
    assert len(set(nonces)) == len(nonces)

    envelope = documented_envelope()
    invalid = invalid_messages(envelope)
    for key, payload in [*invalid, ("customer-7", envelope)]:
        encoded = base64.b64encode(payload).decode()
        node.call("POST", "/publish", {"topic": TOPIC, "key": key, "payload_base64": encoded})
    return [text.decode() for text in plaintexts] + [None] * len(invalid) + ["hello"]


def test_decrypts_every_sdk_and_rejects_tampering(language, node, rotated, expected):
    driver = Driver(language, [node], TOPIC, keyring=rotated)
    lines = driver.run("consume", subscription=f"decrypt-{language}", count=len(expected))
    assert {line["offset"]: (line.get("payload"), line.get("error")) for line in lines} == {
        offset: (text, None if text else "decryption") for offset, text in enumerate(expected)
    }
    assert node.get(f"/subscriptions/decrypt-{language}")["pending"] == 0
