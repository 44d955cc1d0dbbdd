"""A scripted node on loopback, with its own implementation of binary batches."""

import collections
import contextlib
import gzip
import http.server
import io
import json
import queue
import socket
import struct
import threading
import time
from compression import zstd
from types import SimpleNamespace

WAIT_SECONDS = 20
#: Closes the connection without a response.
DROP = object()
DECOMPRESS = {"gzip": gzip.decompress, "zstd": zstd.decompress}


def wait_for(condition):
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


@contextlib.contextmanager
def refusing_url():
    """Yields the URL of a port that is reserved, but does not listen."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


def blob(value):
    value = value.encode() if isinstance(value, str) else value
    return struct.pack("<I", len(value)) + value


def problem(status, headers=None, **fields):
    document = {"type": "urn:sprawl:problem:test", "detail": "scripted", **fields}
    return status, headers or {}, document


def results(*statuses, retry_after=0):
    """Scripts one status per message. 504 is an unknown outcome."""

    def respond(request):
        body = struct.pack("<BBI", 1, 2, len(statuses))
        for offset, (status, message) in enumerate(zip(statuses, request.body, strict=True)):
            if status == 200:
                body += struct.pack("<HHIQ", 200, 0, 0, offset) + blob(message.id)
            else:
                body += struct.pack("<HHI", status, 4 | (status == 504), retry_after)
                body += blob("urn:sprawl:problem:test") + blob("Test") + blob("scripted")
        return 207, {}, body

    return respond


def store_all(request):
    return results(*[200] * len(request.body))(request)


def pull_response(*messages):
    """Encodes (offset, key, payload[, priority]) tuples. The ack token is `t` and the offset."""
    body = struct.pack("<BBIH", 1, 4, len(messages), 0)
    for offset, key, payload, *priority in messages:
        flags = 0x405 | (0x80 if priority else 0) | (0 if payload is None else 0x800)
        body += struct.pack("<HIQQ", flags, 0, offset, 0) + blob("t") + blob(key)
        body += bytes(priority) + struct.pack("<I", 1) + blob(f"t{offset}")
        body += b"" if payload is None else blob(payload)
    return body


def parse_publish(body):
    stream = io.BytesIO(body[2:])

    def number(size):
        return int.from_bytes(stream.read(size), "little")

    def text():
        return stream.read(number(4)).decode()

    def message():
        flags = number(2)
        _topic = text()
        id = text()
        key = text() if flags & 0x04 else None
        headers = {text(): text() for _ in range(number(4))} if flags & 0x10 else {}
        return SimpleNamespace(id=id, key=key, headers=headers, payload=stream.read(number(4)))

    return [message() for _ in range(number(4))]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self):
        path = self.path.partition("?")[0]
        route = path.rpartition("/")[2] if self.command != "DELETE" else "delete"
        wire = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        coding = self.headers["Content-Encoding"]
        body = DECOMPRESS[coding](wire) if coding else wire
        body = parse_publish(body) if route == "batch" else json.loads(body or "null")
        request = SimpleNamespace(
            route=route,
            path=path,
            body=body,
            wire=wire,
            headers=self.headers,
            time=time.monotonic(),
        )
        response = self.server.respond(request)
        if response is DROP:
            self.close_connection = True
            return
        status, headers, body = response
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = respond

    def log_message(self, *_):
        pass


class MockNode(http.server.ThreadingHTTPServer):
    """Answers each route from its script, and then with success."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.requests = []
        self.pulls = queue.Queue()
        self.scripts = collections.defaultdict(collections.deque)
        self.ack_wait = 30
        #: The response to lookups. Without one, they get 404, as from release 0.3.0.
        self.routes = None

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def script(self, route, *responses):
        self.scripts[route] += responses

    def deliver(self, *messages):
        self.pulls.put(pull_response(*messages))

    def seen(self, route):
        return [request for request in self.requests if request.route == route]

    def batches(self):
        return [[message.id for message in request.body] for request in self.seen("batch")]

    def tokens(self, route):
        return [token for request in self.seen(route) for token in request.body["tokens"]]

    def respond(self, request):
        self.requests.append(request)
        with contextlib.suppress(IndexError):
            response = self.scripts[request.route].popleft()
            return response(request) if callable(response) else response
        if request.route == "batch":
            return store_all(request)
        if request.route == "routes":
            return (200, {}, self.routes) if self.routes else problem(404)
        if request.route == "messages":
            with contextlib.suppress(queue.Empty):
                return 200, {}, self.pulls.get(timeout=0.05)
            return 200, {}, pull_response()
        member = f"m{len(self.seen('subscribe'))}"
        return 200, {}, {"id": member, "ack_wait": self.ack_wait, "expired": [], "topics": []}
