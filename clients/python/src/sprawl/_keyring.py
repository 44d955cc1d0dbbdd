"""Keyring files and the AES-256-GCM envelope."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Mapping

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ._errors import DecryptionError, KeyringError

MAGIC = b"\x89SPE"
VERSION = 1
KEY_BYTES = 32
NONCE_BYTES = 12
TAG_BYTES = 16
FILE_BYTES_MAX = 1 << 20
_KEY_ID_START = len(MAGIC) + 2
_KEY_ID = re.compile(r"[A-Za-z0-9._-]{1,64}")
_ENCODED_KEY = re.compile(r"[A-Za-z0-9+/]{43}=")
_KEY_ID_RULE = "a key id must have 1 to 64 characters from A-Z a-z 0-9 . _ -"


class Keyring:
    """Keys by id. The first one encrypts, and all of them decrypt."""

    def __init__(self, keys: Mapping[str, bytes]) -> None:
        if not keys:
            raise KeyringError("the keyring has no keys")
        for key_id, key in keys.items():
            if not _KEY_ID.fullmatch(key_id):
                raise KeyringError(_KEY_ID_RULE)
            if len(key) != KEY_BYTES:
                raise KeyringError(f"key {key_id} has {len(key)} bytes; expected {KEY_BYTES}")
        self._ciphers = {key_id.encode(): AESGCM(key) for key_id, key in keys.items()}
        first, self._cipher = next(iter(self._ciphers.items()))
        self._header = MAGIC + bytes([VERSION, len(first)]) + first

    @classmethod
    def load(cls, path: str | os.PathLike[str]) -> Keyring:
        """Reads a keyring file."""
        with open(path, "rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
        if len(content) > FILE_BYTES_MAX:
            raise KeyringError(f"{path}: the file is larger than {FILE_BYTES_MAX} bytes")
        try:
            if b"\0" not in content:
                return cls.parse(content.decode())
        except KeyringError as error:
            raise KeyringError(f"{path}: {error}") from None
        except UnicodeDecodeError:
            pass  # That exception holds the keys, so it must not become the context of ours.
        raise KeyringError(f"{path}: the file is not UTF-8 text; save it as UTF-8")

    @classmethod
    def parse(cls, text: str) -> Keyring:
        """Parses `ID=BASE64` lines. Errors never quote a line, since it may hold a key."""
        keys: dict[str, bytes] = {}
        for number, line in enumerate(re.split(r"\r\n?|\n", text.removeprefix("\ufeff")), 1):
            key_id, separator, key = (part.strip() for part in line.partition("="))
            if key_id.startswith("#") or not (key_id or separator):
                continue
            if not key:
                raise KeyringError(f"line {number}: expected ID=BASE64")
            if not _KEY_ID.fullmatch(key_id):
                raise KeyringError(f"line {number}: {_KEY_ID_RULE}")
            if not _ENCODED_KEY.fullmatch(key):
                raise KeyringError(
                    f"line {number}: a key must be {KEY_BYTES} bytes in padded standard base64, "
                    "without quotes or a trailing comment"
                )
            if key_id in keys:
                raise KeyringError(f"line {number}: an earlier line has the same key id")
            keys[key_id] = base64.b64decode(key)
        return cls(keys)

    def encrypt(self, payload: bytes, message_key: bytes | None = None) -> bytes:
        """Returns an envelope that is valid only with this message key."""
        nonce = os.urandom(NONCE_BYTES)
        sealed = self._cipher.encrypt(nonce, payload, self._header + (message_key or b""))
        return b"".join((self._header, nonce, sealed))

    def decrypt(self, envelope: bytes, message_key: bytes | None = None) -> bytes:
        """Returns the plaintext, or raises `DecryptionError`."""
        if not envelope.startswith(MAGIC):
            raise DecryptionError("the payload is not encrypted")
        if len(envelope) < _KEY_ID_START:
            raise DecryptionError("the envelope is truncated")
        version, id_length = envelope[len(MAGIC) : _KEY_ID_START]
        if version != VERSION:
            raise DecryptionError(f"envelope version {version} is not supported")
        nonce_start = _KEY_ID_START + id_length
        nonce_end = nonce_start + NONCE_BYTES
        if len(envelope) < nonce_end + TAG_BYTES:
            raise DecryptionError("the envelope is truncated")
        key_id = envelope[_KEY_ID_START:nonce_start]
        if key_id not in self._ciphers:
            name = key_id.decode("latin-1")
            if not _KEY_ID.fullmatch(name):
                raise DecryptionError("the envelope has an invalid key id")
            raise DecryptionError(f"the keyring has no key {name}")
        nonce = envelope[nonce_start:nonce_end]
        sealed = envelope[nonce_end:]
        associated = envelope[:nonce_start] + (message_key or b"")
        try:
            return self._ciphers[key_id].decrypt(nonce, sealed, associated)
        except InvalidTag:
            raise DecryptionError("the message was altered, or the key is wrong") from None

    def __repr__(self) -> str:
        return f"Keyring(ids={[key_id.decode() for key_id in self._ciphers]})"
