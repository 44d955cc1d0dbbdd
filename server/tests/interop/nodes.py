"""Starts Sprawl nodes as child processes on loopback, for all Python tests and tools.

Its callers have different packages installed, so it uses only the standard library. It also starts
release 0.3.0, which must know every flag that it always passes.
"""

import contextlib
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
BINARIES = Path(os.environ.get("SPRAWL_BINARIES") or ROOT / "target/debug").resolve()
ADMIN_TOKEN = "admin-token-of-the-interop-tests"
AUTHENTICATION = ["--admin-token", ADMIN_TOKEN]
LOG_LINES_SHOWN = 60
# A node does not inherit these variables, which would change its settings.
SETTING_PREFIXES = ("SPRAWL_", "OTEL_", "MINIO_")

_reservations = []


def reserve_port():
    """Returns a TCP port that stays reserved until this process exits, also while a server is down.

    The kernel never assigns a port to which a socket is bound. Because that socket does not listen,
    a server that sets SO_REUSEADDR can still listen on the port.
    """
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    # BSD systems share a port only between the wildcard address and a specific one.
    holder.bind(("127.0.0.1" if sys.platform == "linux" else "", 0))
    _reservations.append(holder)
    return holder.getsockname()[1]


def wait_for(what, condition, seconds=30):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.05)
    return result


class Node:
    """A node whose data and log are in `folder`. It keeps its ports when it restarts.

    With `tls`, it has a self-signed certificate. With `kafka`, it serves Kafka clients on `port`,
    or `address`. `variables` are added to its environment.
    """

    # The time limit for one response, and for the retries of `call`.
    request_seconds = 30

    def __init__(
        self,
        folder,
        flags=(),
        name="node-1",
        tls=False,
        *,
        kafka=True,
        binaries=BINARIES,
        variables=None,
        peer_port=None,
    ):
        self.folder = Path(folder)
        self.name = name
        self.flags = list(flags)
        self.binaries = binaries
        self.variables = variables or {}
        self.peer_port = peer_port or reserve_port()
        self.http_port = reserve_port()
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.http_port}"
        self.port = reserve_port() if kafka else None
        self.address = f"127.0.0.1:{self.port}" if kafka else None
        self.log = self.folder / f"{name}.log"
        self.certificate = self._create_certificate() if tls else None
        self.process = None

    def __enter__(self):
        self.start()
        try:
            self.wait_until_ready()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        assert "panicked" not in self.log.read_text(), self.log_tail()

    def _create_certificate(self):
        certificate = self.folder / "ca-cert"
        key = self.folder / "key.pem"
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]
        command += ["-subj", "/CN=localhost", "-keyout", key, "-out", certificate]
        command += ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
        subprocess.run(command, check=True, capture_output=True)
        self.flags += ["--tls-cert", certificate, "--tls-key", key]
        return str(certificate)

    def _tls_context(self):
        return ssl.create_default_context(cafile=self.certificate)

    def start(self):
        command = [self.binaries / "sprawl", "--node-id", self.name, "--data-dir", self.name]
        command += ["--bind-port", str(self.peer_port), "--http-port", str(self.http_port)]
        if self.port:
            command += ["--kafka-port", str(self.port)]
        command += self.flags
        environment = {k: v for k, v in os.environ.items() if not k.startswith(SETTING_PREFIXES)}
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, cwd=self.folder, env=environment | self.variables, stdout=log, stderr=log
            )

    def wait_until_ready(self):
        def is_ready():
            assert self.process.poll() is None, self.log_tail()
            with contextlib.suppress(OSError):
                return self.request("GET", "/health/ready")[0] == 200
            return False

        wait_for(f"{self.name} to be ready", is_ready, 60)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        """Shuts the node down, which must succeed."""
        self.process.terminate()
        assert self.process.wait(60) == 0, self.log_tail()

    def log_tail(self):
        return "\n".join(self.log.read_text().splitlines()[-LOG_LINES_SHOWN:])

    def peak_memory(self):
        """Returns the highest resident set size so far in bytes or, except on Linux, the current."""
        if sys.platform != "linux":
            command = ["ps", "-o", "rss=", "-p", str(self.process.pid)]
            return int(subprocess.check_output(command)) * 1024
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024

    def request(self, method, path, body=None):
        """Sends one HTTP request, and returns the status and the text of the response."""
        timeout = self.request_seconds
        if self.certificate:
            client = http.client.HTTPSConnection(
                "127.0.0.1", self.http_port, timeout=timeout, context=self._tls_context()
            )
        else:
            client = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=timeout)
        headers = {"Authorization": f"Bearer {ADMIN_TOKEN}"} if ADMIN_TOKEN in self.flags else {}
        with contextlib.closing(client):
            client.request(method, path, None if body is None else json.dumps(body), headers)
            response = client.getresponse()
            return response.status, response.read().decode()

    def call(self, method, path, body=None):
        """Returns the JSON of a successful response. Retries while the status is 503."""

        def attempt():
            response = self.request(method, path, body)
            return response[0] != 503 and response

        status, text = wait_for(f"{method} {path}", attempt, self.request_seconds)
        assert status in (200, 201, 202), f"{method} {path}: {status} {text}"
        return json.loads(text)

    def get(self, path):
        return self.call("GET", path)

    def partitions(self, topic):
        return self.get(f"/topics/{topic}")["partitions"]

    def create_topic(self, name: str, partitions: int = 1, **settings: object) -> str:
        self.call("PUT", f"/topics/{name}", {"partitions": partitions, **settings})
        wait_for(f"leaders of {name}", lambda: all(p["serving"] for p in self.partitions(name)))
        return name

    def topics(self):
        return [topic["name"] for topic in self.get("/topics")["topics"]]

    def payloads(self, topic):
        """Returns the payloads that an HTTP fetch finds in partition 0."""
        page = self.get(f"/topics/{topic}/messages?offset=0")
        return [message["payload"] for message in page["messages"]]

    def create_user(self, name, password, roles):
        self.call("POST", "/auth/users", {"name": name, "password": password, "roles": roles})


def secure_nodes(folder):
    """Yields three nodes with authentication, and the certificates that a cluster then needs."""
    names = ["n0", "n1", "n2"]
    command = [BINARIES / "sprawlctl", "security", "init", "--dir", folder / "pki"]
    subprocess.check_output(command + [f"--node={name}=127.0.0.1" for name in names])
    for name in names:
        flags = ["--cluster-key-file", "pki/cluster.key", "--peer-tls-ca", "pki/peer-ca.crt"]
        flags += ["--peer-tls-cert", f"pki/nodes/{name}/peer.crt"]
        flags += ["--peer-tls-key", f"pki/nodes/{name}/peer.key"]
        yield Node(folder, AUTHENTICATION + flags, name)


@contextlib.contextmanager
def running_cluster(nodes):
    """Starts three nodes as one cluster, and waits until all of them are Raft voters."""

    def count_voters():
        members = nodes[0].get("/cluster/status")["nodes"]
        return sum(member["role"] in ("leader", "voter") for member in members)

    seeds = ",".join(f"127.0.0.1:{node.peer_port}" for node in nodes)
    with contextlib.ExitStack() as stack:
        for node in nodes:
            node.flags += ["--seeds", seeds]
            node.start()
            stack.push(node)
        for node in nodes:
            node.wait_until_ready()
        wait_for("three Raft voters", lambda: count_voters() == 3, 60)
        yield nodes
