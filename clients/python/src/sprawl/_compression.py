"""The content coding of request and response bodies."""

import gzip
import io
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Literal

Compression = Literal["gzip", "zstd"]

#: A smaller body fits in one packet anyway.
COMPRESSED_BODY_BYTES_MIN = 1024
#: The fastest ordinary level of both codings.
LEVEL = 1
READ_BYTES_MAX = 64 << 10


class DecompressionError(Exception):
    """A response body is corrupt, too large, or in a coding that was not requested."""


class Compressor:
    """Applies a client's `compression` option. Safe to share between threads."""

    def __init__(self, compression: Compression | None) -> None:
        self._coding = None if compression is None else _load_coding(compression)

    def encode_request(self, body: bytes | None) -> tuple[bytes | None, dict[str, str]]:
        """Returns the body to send, and the headers to add."""
        coding = self._coding
        if coding is None:
            return body, {}
        headers = {"Accept-Encoding": coding.name}
        if body is not None and len(body) >= COMPRESSED_BODY_BYTES_MIN:
            compressed = coding.compress(body)
            if len(compressed) < len(body):
                return compressed, {**headers, "Content-Encoding": coding.name}
        return body, headers

    def decode_response(self, body: bytes, content_encoding: str, limit: int) -> bytes:
        """Returns the plain body. Decompression fails as soon as it reaches `limit` bytes."""
        name = content_encoding.strip().lower()
        if name in ("", "identity"):
            return body
        coding = self._coding
        if coding is None or name != coding.name:
            raise DecompressionError("the response has a Content-Encoding that was not requested")
        if not body:  # The gzip module would accept this as an empty file.
            raise DecompressionError(f"the {name} response is empty")
        plain = io.BytesIO()
        try:
            with coding.open(io.BytesIO(body)) as reader:
                while chunk := reader.read(READ_BYTES_MAX):
                    if plain.tell() + len(chunk) >= limit:
                        raise DecompressionError("the decompressed response is too large")
                    plain.write(chunk)
        except coding.errors as error:
            raise DecompressionError(f"the {name} response is corrupt or truncated") from error
        return plain.getvalue()


@dataclass(frozen=True, kw_only=True)
class _Coding:
    name: str
    compress: Callable[[bytes], bytes]
    open: Callable[[io.BytesIO], io.BufferedIOBase]
    #: What the reader raises for an invalid body.
    errors: tuple[type[Exception], ...]


def _load_coding(name: Compression) -> _Coding:
    if name == "gzip":
        return _Coding(
            name=name,
            compress=partial(gzip.compress, compresslevel=LEVEL),
            open=lambda body: gzip.GzipFile(fileobj=body),
            errors=(EOFError, gzip.BadGzipFile, zlib.error),
        )
    if name == "zstd":
        # Python can be built without this module, which must not affect other clients.
        try:
            from compression import zstd
        except ImportError as error:
            raise ValueError('compression "zstd" needs a Python with compression.zstd') from error
        return _Coding(
            name=name,
            compress=partial(zstd.compress, level=LEVEL),
            open=zstd.ZstdFile,
            errors=(EOFError, zstd.ZstdError),
        )
    raise ValueError(f'compression must be "gzip", "zstd" or None; got {name!r}')
