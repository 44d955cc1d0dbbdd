"""A secured three-node cluster under light load, and a Prometheus that scrapes it."""

import contextlib
import json
import math
import os
import shutil
import socket
import ssl
import struct
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import yaml
from nodes import (
    AUTHENTICATION,
    BINARIES,
    Node,
    reserve_port,
    running_cluster,
    wait_for,
)

MONITORING = Path(__file__).parents[1] / "monitoring"
RULE_FILES = [MONITORING / "prometheus" / name for name in ("recording.yaml", "alerts.yaml")]
NAMES = ["n1", "n2", "n3"]
# Loopback requests must not go to a proxy.
DIRECT = urllib.request.ProxyHandler({})


def sprawlctl(*arguments):
    environment = {k: v for k, v in os.environ.items() if not k.startswith("SPRAWL_")}
    command = [BINARIES / "sprawlctl", *arguments]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{arguments}: {result.stderr}"


class Cluster:
    """Has every feature that adds metrics. Its identity provider is always unreachable."""

    def __init__(self, folder, stack):
        self.secrets = folder / "secrets"
        self.ca = self.secrets / "ca.crt"
        hosts = [f"--node={name}=127.0.0.1" for name in NAMES]
        sprawlctl("security", "init", "--dir", self.secrets, "--encrypt", *hosts)
        (folder / "objects").mkdir()
        # The port is reserved but not listening, so connections to it are refused.
        provider = stack.enter_context(socket.socket())
        provider.bind(("127.0.0.1", 0))

        self.nodes = [Node(folder, AUTHENTICATION, name) for name in NAMES]
        flags = ["--health-port", "0", "--shards", "1", "--disk-max-size", "1GiB"]
        flags += ["--storage-type", "folder", "--archive-folder", "objects"]
        flags += ["--oidc-issuer", f"http://127.0.0.1:{provider.getsockname()[1]}"]
        flags += ["--oidc-audience", "sprawl"]
        for node in self.nodes:
            node.flags += flags + self._security_flags(node.name)
            node.certificate = str(self.ca)
        stack.enter_context(running_cluster(self.nodes))

        first = self.nodes[0]
        token = {"name": "prometheus", "roles": ["monitor"]}
        self.token = first.call("POST", "/auth/tokens", token)["token"]
        first.call("POST", "/quotas", {"name": "orders", "publish_messages_per_second": 1000})
        first.create_topic("orders", 3)
        self.member = first.call("POST", "/subscribe", {"group": "billing", "topics": ["orders"]})

        source = stack.enter_context(Node(folder, ["--shards", "1"], "source"))
        source.create_topic("invoices", 1)
        mirror = {"name": "dr", "source": [source.url], "topics": ["invoices"]}
        first.call("POST", "/mirrors", mirror)

    def _security_flags(self, name):
        files = {
            "--tls-cert": f"nodes/{name}/api.crt",
            "--tls-key": f"nodes/{name}/api.key",
            "--peer-tls-cert": f"nodes/{name}/peer.crt",
            "--peer-tls-key": f"nodes/{name}/peer.key",
            "--peer-tls-ca": "peer-ca.crt",
            "--cluster-key-file": "cluster.key",
            "--encryption-key-file": "root.key",
        }
        return [f"{flag}={self.secrets / file}" for flag, file in files.items()]

    def scrape(self, node, accept):
        """Returns the media type and the text of a node's metrics."""
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca))
        headers = {"Accept": accept, "Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(f"https://{target(node)}/metrics", headers=headers)
        with urllib.request.build_opener(DIRECT, tls).open(request, timeout=30) as response:
            return response.headers.get_content_type(), response.read().decode()

    def send_traffic(self):
        """Publishes through every node, consumes in the group, and sends a Kafka request."""
        for node in self.nodes:
            node.call("POST", "/publish", {"topic": "orders", "key": node.name, "payload": "hi"})
        first = self.nodes[0]
        member = f"/subscriptions/{self.member['id']}"
        tokens = [one["ack_token"] for one in first.get(f"{member}/messages?max=10")["messages"]]
        if tokens:
            first.call("POST", f"{member}/ack", {"tokens": tokens})
        context = ssl.create_default_context(cafile=self.ca)
        with (
            socket.create_connection(("127.0.0.1", first.port), 30) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1") as kafka,
        ):
            # ApiVersions v0: length, API key, version, correlation id and a null client id.
            kafka.sendall(struct.pack(">ihhih", 10, 18, 0, 1, -1))
            assert kafka.recv(4096)


def target(node):
    return f"127.0.0.1:{node.http_port}"


class Prometheus:
    """Runs the sample configuration and the rules, with all waits shortened to seconds."""

    def __init__(self, folder, cluster, stack):
        config = yaml.safe_load((MONITORING / "prometheus/prometheus.yaml").read_text())
        config["global"] = {"scrape_interval": "2s", "evaluation_interval": "1s"}
        config["scrape_configs"][0]["static_configs"][0]["targets"] = [
            target(node) for node in cluster.nodes
        ]
        (folder / "prometheus.yaml").write_text(yaml.safe_dump(config))
        shutil.copy(cluster.ca, folder)
        (folder / "sprawl.token").write_text(cluster.token + "\n")
        for path in RULE_FILES:
            rules = yaml.safe_load(path.read_text())
            for rule in (one for group in rules["groups"] for one in group["rules"]):
                if "for" in rule:
                    rule["for"] = "2s"
            (folder / path.name).write_text(yaml.safe_dump(rules))

        self.address = f"127.0.0.1:{reserve_port()}"
        command = ["prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=data"]
        command.append(f"--web.listen-address={self.address}")
        log = folder / "prometheus.log"
        with log.open("w") as output:
            process = subprocess.Popen(command, cwd=folder, stdout=output, stderr=output)
        stack.enter_context(process)
        stack.callback(process.kill)

        def is_ready():
            assert process.poll() is None, log.read_text()
            with contextlib.suppress(OSError):
                return self.get("query", query="1")
            return False

        wait_for("Prometheus to start", is_ready, 60)

    def get(self, path, **parameters):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.build_opener(DIRECT).open(url, timeout=30) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            assert error.code == 503, f"{parameters}: {error.read().decode()}"
            raise

    def values(self, query):
        """Returns the values of an instant query, without NaN and infinities."""
        values = (float(one["value"][1]) for one in self.get("query", query=query)["result"])
        return [value for value in values if math.isfinite(value)]

    def firing(self):
        """Returns the name and the `instance` label of each firing alert."""
        alerts = [one["labels"] for one in self.get("alerts")["alerts"] if one["state"] == "firing"]
        return {(labels["alertname"], labels.get("instance")) for labels in alerts}


def wait_for_data(cluster, prometheus, queries, seconds=45):
    """Sends traffic until each query has returned data. Returns those that never did."""
    deadline = time.monotonic() + seconds
    while True:
        cluster.send_traffic()
        queries = [query for query in queries if not prometheus.values(query)]
        if not queries or time.monotonic() > deadline:
            return queries
        time.sleep(0.5)
