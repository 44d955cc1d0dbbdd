"""HTTP connections to the nodes, with failover."""

import contextlib
import email.utils
import http.client
import json
import math
import random
import ssl
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote, urlsplit

from ._codec import MEDIA_TYPE
from ._compression import Compression, Compressor, DecompressionError
from ._credentials import Credentials
from ._errors import ApiError, ClosedError, RequestError, TransportError, api_error, transport_error
from ._fork import ProcessLocal
from ._log import OutageLog

FAILOVER_STATUSES = frozenset({502, 503, 504})
BACKOFF_SECONDS_MIN = 0.05
BACKOFF_SECONDS_MAX = 2.0
RETRY_AFTER_SECONDS_MAX = 3600
IDLE_CONNECTIONS_MAX = 16
#: Shorter than the 30 s after which a node closes an idle connection.
IDLE_SECONDS_MAX = 20
RESPONSE_BYTES_MAX = 256 << 20


def backoff(failures: int, retry_after: float = 0) -> float:
    """Returns the jittered wait after a number of consecutive failures."""
    ceiling = min(BACKOFF_SECONDS_MAX, BACKOFF_SECONDS_MIN * 2.0 ** min(failures - 1, 16))
    return min(retry_after, RETRY_AFTER_SECONDS_MAX) + random.uniform(ceiling / 2, ceiling)


def segment(name: str) -> str:
    """Escapes a name for use in a path."""
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not a valid name")
    return quote(name, safe="")


class Node:
    """One node's address and idle connections."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url.strip())
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError("a node URL must look like http://HOST:PORT or https://HOST:PORT")
        if "@" in parts.netloc or parts.query or parts.fragment:
            raise ValueError("a node URL must have no credentials, query or fragment")
        self.is_tls = parts.scheme == "https"
        self.name = parts.netloc
        self.host = parts.hostname
        self.port = parts.port or (443 if self.is_tls else 80)
        self.prefix = quote(parts.path.rstrip("/"), safe="/%")
        self.is_untrusted = False
        #: The time of the last node failure, after which routing avoids the node.
        self.failed_at = -math.inf
        self.idle: list[tuple[http.client.HTTPConnection, float]] = []


class Transport(ProcessLocal):
    """Sends requests to the current node, and moves to the next one when it fails."""

    def __init__(
        self,
        urls: Sequence[str],
        credentials: Credentials,
        tls: ssl.SSLContext | None,
        timeout: float,
        retry_timeout: float,
        compression: Compression | None,
    ) -> None:
        self.nodes = [Node(url) for url in urls]
        if not self.nodes:
            raise ValueError("at least one node URL is required")
        if tls and not all(node.is_tls for node in self.nodes):
            raise ValueError("certificates are set, but a node URL does not start with https://")
        if not tls and any(node.is_tls for node in self.nodes):
            tls = ssl.create_default_context()
        self._credentials = credentials
        self._compressor = Compressor(compression)
        self._tls = tls
        self.timeout = timeout
        self.retry_timeout = retry_timeout
        self.publish_outages = OutageLog("publishing")
        self._is_closed = False
        self.node = self.nodes[0]
        self._enter_process()

    def _reset(self) -> None:
        self._lock = threading.Lock()
        # Closing an inherited socket sends nothing, so the parent's connection stays open.
        self._close_idle()

    def call(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout: float | None = None,
        retry_timeout: float | None = None,
        headers: Mapping[str, str] | None = None,
        cancel: threading.Event | None = None,
    ) -> Any:
        """Sends JSON and returns JSON, with retries. The request must be safe to repeat."""
        deadline = time.monotonic() + (retry_timeout or self.retry_timeout)
        content = None if body is None else json.dumps(body).encode()
        failures = 0
        was_ambiguous = False
        while True:
            if cancel and cancel.is_set():
                raise ClosedError("the request was cancelled by close")
            node = self.node
            try:
                response = self.send(node, method, path, content, timeout or self.timeout, headers)
                with contextlib.suppress(ValueError):
                    return json.loads(response)
                self.fail_over(node)
                raise transport_error(f"{node.name}: the response is not JSON", is_ambiguous=True)
            except RequestError as error:
                if method == "DELETE" and error.status == 404 and was_ambiguous:
                    return None
                failures += 1
                error.is_ambiguous = was_ambiguous = was_ambiguous or error.is_ambiguous
                pause = backoff(failures, error.retry_after)
                is_late = time.monotonic() + pause > deadline
                # Slow failures must not use up the time before every node has had an attempt.
                has_untried_node = failures < len(self.nodes) and not error.retry_after
                if not error.is_retriable or (is_late and not has_untried_node):
                    raise
            time.sleep(pause)

    def send(
        self,
        node: Node,
        method: str,
        path: str,
        body: bytes | None,
        timeout: float,
        headers: Mapping[str, str] | None = None,
        *,
        is_binary: bool = False,
        may_fail_over: bool = True,
    ) -> bytes:
        """Makes one attempt, and returns the body of a 2xx response."""
        self._enter_process()
        media_type = MEDIA_TYPE if is_binary else "application/json"
        headers = {**(headers or {}), "User-Agent": "sprawl-python", "Accept": media_type}
        if body is not None:
            headers["Content-Type"] = media_type
        body, coding_headers = self._compressor.encode_request(body)
        headers |= coding_headers

        def exchange(token: str | None) -> bytes:
            authorization = {"Authorization": f"Bearer {token}"} if token else {}
            all_headers = {**headers, **authorization}
            try:
                return self._exchange(node, method, path, body, timeout, all_headers)
            except RequestError as error:
                if isinstance(error, TransportError) or error.status in FAILOVER_STATUSES:
                    if may_fail_over:
                        self.fail_over(node)
                    else:
                        node.failed_at = time.monotonic()
                raise

        token = self._credentials.token()
        try:
            return exchange(token)
        except ApiError as error:
            if error.status != 401 or (fresh := self._credentials.token(rejected=token)) == token:
                raise
        return exchange(fresh)

    def _exchange(
        self,
        node: Node,
        method: str,
        path: str,
        body: bytes | None,
        timeout: float,
        headers: Mapping[str, str],
    ) -> bytes:
        connection = self._connect(node, timeout)
        try:
            connection.sock.settimeout(timeout)
            # A node can refuse a request, and close the connection, before it has read the body.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                connection.request(method, node.prefix + path, body, headers)
            with connection.getresponse() as response:
                content = response.read(RESPONSE_BYTES_MAX)
                if response.length or len(content) == RESPONSE_BYTES_MAX:
                    raise http.client.HTTPException("the response is truncated or too large")
            coding = response.getheader("Content-Encoding", "")
            content = self._compressor.decode_response(content, coding, RESPONSE_BYTES_MAX)
        except (OSError, http.client.HTTPException, DecompressionError) as error:
            connection.close()
            # In TLS 1.3, the node's verdict on the client's certificate follows the handshake.
            if _is_certificate_error(error):
                raise self._connect_error(node, error) from error
            is_described = isinstance(error, OSError | DecompressionError)
            reason = error if is_described else "invalid HTTP response"
            raise transport_error(f"{node.name}: {reason}", is_ambiguous=True) from None
        node.is_untrusted = False
        if 200 <= response.status < 300:
            self._release(node, connection)
            return content
        connection.close()
        raise _problem(response, content)

    def fail_over(self, failed: Node) -> None:
        """Notes a node failure, and selects the next node if the failed one is the current one."""
        failed.failed_at = time.monotonic()
        with self._lock:
            if self.node is failed:
                self.node = self.nodes[(self.nodes.index(failed) + 1) % len(self.nodes)]

    def check_open(self) -> None:
        if self._is_closed:
            raise ClosedError("the client is closed")

    def close(self) -> None:
        self._enter_process()
        with self._lock:
            self._is_closed = True
            self._close_idle()

    def _close_idle(self) -> None:
        for node in self.nodes:
            while node.idle:
                node.idle.pop()[0].close()

    def _connect(self, node: Node, timeout: float) -> http.client.HTTPConnection:
        self.check_open()
        while True:
            with self._lock:
                if not node.idle:
                    break
                connection, since = node.idle.pop()
            if time.monotonic() - since < IDLE_SECONDS_MAX and _is_open(connection):
                return connection
            connection.close()
        timeout = min(timeout, self.timeout)
        if node.is_tls:
            connection = http.client.HTTPSConnection(
                node.host, node.port, timeout=timeout, context=self._tls
            )
        else:
            connection = http.client.HTTPConnection(node.host, node.port, timeout=timeout)
        try:
            connection.connect()
        except OSError as cause:
            connection.close()
            raise self._connect_error(node, cause) from cause
        return connection

    def _connect_error(self, node: Node, cause: Exception) -> RequestError:
        node.is_untrusted = _is_certificate_error(cause)
        reason = f"certificate rejected: {cause}" if node.is_untrusted else cause
        error = transport_error(f"cannot connect to {node.name}: {reason}", is_ambiguous=False)
        error.is_retriable = not all(other.is_untrusted for other in self.nodes)
        return error

    def _release(self, node: Node, connection: http.client.HTTPConnection) -> None:
        with self._lock:
            if connection.sock and not self._is_closed and len(node.idle) < IDLE_CONNECTIONS_MAX:
                node.idle.append((connection, time.monotonic()))
                return
        connection.close()


def _is_certificate_error(error: Exception) -> bool:
    reason = str(getattr(error, "reason", ""))
    return isinstance(error, ssl.SSLError) and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason)


def _is_open(connection: http.client.HTTPConnection) -> bool:
    """Detects a closed connection before a request on it would become ambiguous."""
    try:
        connection.sock.setblocking(False)
        connection.sock.recv(1)
    except OSError as error:
        return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
    return False


def _problem(response: http.client.HTTPResponse, content: bytes) -> ApiError:
    document = {}
    with contextlib.suppress(ValueError):
        if isinstance(parsed := json.loads(content), dict):
            document = parsed
    status = response.status
    type = document.get("type")
    stored = document.get("stored")
    # Authentication and size checks reject a request before it is read, and omit `stored`.
    is_ambiguous = stored != "no" if stored else not 400 <= status < 500
    detail = str(document.get("detail") or response.reason)
    return api_error(status, type, detail, is_ambiguous, _retry_after(response))


def _retry_after(response: http.client.HTTPResponse) -> float:
    value = response.getheader("Retry-After", "").strip()
    if value.isdecimal():
        return float(value)
    with contextlib.suppress(ValueError, OverflowError):
        return max(0, email.utils.parsedate_to_datetime(value).timestamp() - time.time())
    return 0
