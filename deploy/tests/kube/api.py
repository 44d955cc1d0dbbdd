"""A minimal client of the Kubernetes API, cheaper to poll with than kubectl."""

import contextlib
import http.client
import json
import socket
import ssl
from pathlib import Path

from .sandbox import GATEWAY

API_PORT = 6443
TIMEOUT_SECONDS = 60


class ApiError(Exception):
    def __init__(self, status, message):
        super().__init__(message)
        self.status = status


class Api:
    def __init__(self, kubeconfig, connect=socket.create_connection):
        config = json.loads(Path(kubeconfig).read_text())
        authority = config["clusters"][0]["cluster"]["certificate-authority"]
        self._context = ssl.create_default_context(cafile=authority)
        self._token = config["users"][0]["user"]["token"]
        self._connect = connect

    def get(self, path):
        return self._call("GET", path)

    def find(self, path):
        """Returns the object, or None if it does not exist."""
        try:
            return self.get(path)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def create(self, path, body):
        return self._call("POST", path, body)

    def patch(self, path, body):
        """Applies a JSON merge patch."""
        return self._call("PATCH", path, body)

    def delete(self, path, options=None):
        return self._call("DELETE", path, options)

    def watch(self, path, stop=None):
        """Yields (type, object) for the existing objects and every change, until `stop` is set."""
        # The list's version is current. Resuming at that of an object would replay old changes.
        existing = self.get(path)
        yield from (("ADDED", item) for item in existing["items"])
        version = int(existing["metadata"]["resourceVersion"])
        is_last = False
        while not is_last:
            # One more request after the stop gives a slow reader the changes that it has missed.
            is_last = stop is not None and stop.is_set()
            query = f"{path}?watch=true&allowWatchBookmarks=true&resourceVersion={version}"
            query += "&timeoutSeconds=1" if stop else ""
            with self._send("GET", query, None, timeout=None) as response:
                for line in response:
                    event = json.loads(line)
                    if event.get("type", "ERROR") == "ERROR":
                        raise ApiError(response.status, f"watch of {path}: {event}")
                    version = max(version, int(event["object"]["metadata"]["resourceVersion"]))
                    if event["type"] != "BOOKMARK":
                        yield event["type"], event["object"]

    def request(self, method, path, body=None):
        """Returns the status and the text of the response."""
        with self._send(method, path, body, TIMEOUT_SECONDS) as response:
            return response.status, response.read().decode()

    def _call(self, method, path, body=None):
        status, text = self.request(method, path, body)
        if status >= 300:
            raise ApiError(status, f"{method} {path}: {status} {text}")
        return json.loads(text)

    @contextlib.contextmanager
    def _send(self, method, path, body, timeout):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        with contextlib.closing(http.client.HTTPConnection(GATEWAY, API_PORT)) as client:
            connection = self._connect((GATEWAY, API_PORT), timeout)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.sock = self._context.wrap_socket(connection, server_hostname=GATEWAY)
            client.request(method, path, None if body is None else json.dumps(body), headers)
            yield client.getresponse()
