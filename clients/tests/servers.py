"""Servers on loopback through which a test observes and steers a driver."""

import contextlib
import http.client
import http.server
import json
import queue
import threading
import time
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

CALL_SECONDS_MAX = 60
PLAIN_TEXT = {"Content-Type": "text/plain"}
PROBLEM_JSON = {"Content-Type": "application/problem+json"}
FORWARDED_RESPONSE_HEADERS = ("Content-Type", "Content-Encoding")


class Exchange(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(ConnectionError):  # Tests kill drivers.
            super().handle()

    def respond(self):
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, headers, body = self.server.respond(self, content)
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = respond

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Exchange)
        self.url = f"http://127.0.0.1:{self.server_port}"

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Call:
    """One call of a worker's handler, which blocks until the test ends it."""

    def __init__(self, key, payload, attempt):
        self.key = key
        self.number = int(payload)
        self.attempt = attempt
        self.started_at = time.monotonic()
        self.outcome = queue.SimpleQueue()

    def succeed(self):
        self.outcome.put((200, PLAIN_TEXT, b""))
        return self

    def fail(self, text="the database is away"):
        self.outcome.put((500, PLAIN_TEXT, text.encode()))
        return self


class Worker(Server):
    """The driver's command `work`, whose handler the test plays."""

    def __init__(self, driver, **settings):
        super().__init__()
        self.calls = queue.SimpleQueue()
        self.process = driver.start("work", handler=f"{self.url}/", **settings)

    def __exit__(self, *failure):
        self.process.__exit__(*failure)
        super().__exit__()

    def respond(self, _, content):
        self.calls.put(call := Call(**json.loads(content)))
        return call.outcome.get()

    def next(self):
        return self.calls.get(timeout=CALL_SECONDS_MAX)


class Proxy(Server):
    """Forwards to a node, and records the requests. A route is the last segment of a path.

    A request's `response` is None until the node has answered. Bodies are kept as they were sent.
    """

    def __init__(self, node):
        super().__init__()
        self._port = node.http_port
        self._requests = []
        #: The status with which to refuse a route.
        self.refusals = {}
        #: Replaces the size of each pull, which otherwise depends on the speed of the machine.
        self.pull_size = None

    def seen(self, route):
        return [request for request in self._requests if request.route == route]

    def bodies(self, route):
        return [json.loads(request.content) for request in self.seen(route)]

    def respond(self, request, content):
        url = urlsplit(request.path)
        path = request.path
        headers = request.headers
        route = url.path.rpartition("/")[2]
        query = dict(parse_qsl(url.query))
        seen = SimpleNamespace(
            route=route, query=query, headers=headers, content=content, response=None
        )
        status = self.refusals.get(route)
        self._requests.append(seen)
        if status:
            problem = {"type": "about:blank", "status": status, "detail": "refused", "stored": "no"}
            return status, PROBLEM_JSON, json.dumps(problem).encode()
        if route == "messages" and self.pull_size:
            path = path.replace(f"max={query['max']}", f"max={self.pull_size}")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port)) as node:
            node.request(request.command, path, content, headers)
            response = node.getresponse()
            body = response.read()
        seen.response = SimpleNamespace(headers=response.headers, content=body)
        names = [name for name in FORWARDED_RESPONSE_HEADERS if name in response.headers]
        return response.status, {name: response.headers[name] for name in names}, body
