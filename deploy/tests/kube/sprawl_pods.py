"""A client's view of the Sprawl cluster that the chart or the operator runs."""

import contextlib
import http.client
import json
import re
import ssl
import time

from nodes import BINARIES

HTTP_PORT = 9070
POLL_SECONDS = 0.3
LOG_LINES_SHOWN = 15


def eventually(what, condition, seconds=120):
    """Returns the first true result of `condition`. Polls less often than `wait_for`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(POLL_SECONDS)
    return result


def is_ready(pod):
    conditions = {c["type"]: c["status"] for c in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class SprawlPods:
    """The nodes of the StatefulSet `name`, in a new namespace that admits only restricted pods."""

    def __init__(self, kubernetes, name):
        self.kubernetes = kubernetes
        self.api = kubernetes.api
        self.name = name
        policy = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.namespace = kubernetes.new_namespace(policy)
        self.core = f"/api/v1/namespaces/{self.namespace}"
        self.host = f"{name}.{self.namespace}.svc"
        self.authority = None
        self.token = None

    def close(self):
        self.api.delete(self.core)

    def kubectl(self, *args, **options):
        return self.kubernetes.kubectl(f"--namespace={self.namespace}", *args, **options)

    def list(self, resource):
        """Returns the objects of a core resource, by name."""
        self.kubernetes.check_kubelet()
        items = self.api.get(f"{self.core}/{resource}")["items"]
        return {item["metadata"]["name"]: item for item in items}

    def pods(self):
        pods = self.list("pods").items()
        return {name: pod for name, pod in pods if pod["metadata"].get("ownerReferences")}

    def pod_names(self, count):
        return [f"{self.name}-{ordinal}" for ordinal in range(count)]

    def pod_uids(self):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def images(self):
        return [pod["spec"]["containers"][0]["image"] for pod in self.pods().values()]

    def ready_addresses(self):
        return [pod["status"]["podIP"] for pod in self.pods().values() if is_ready(pod)]

    def stateful_set(self):
        return self.api.get(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}")

    def create_secret(self, name, data):
        self.api.create(f"{self.core}/secrets", {"metadata": {"name": name}, "stringData": data})

    def create_security_secrets(self):
        """Creates the Secrets `sprawl-tls`, `sprawl-peer-tls` and `sprawl-keys`, and uses them."""
        folder = self.kubernetes.folder / f"{self.namespace}-security"
        options = ["--encrypt", f"--node=all={self.host}", f"--dir={folder}"]
        self.kubernetes.sandbox.run(BINARIES / "sprawlctl", "security", "init", *options)
        secrets = {
            "sprawl-keys": {name: name for name in ("cluster.key", "admin.token", "root.key")}
        }
        for name, pair, ca in (("tls", "api", "ca.crt"), ("peer-tls", "peer", "peer-ca.crt")):
            files = {f"tls.{kind}": f"nodes/all/{pair}.{kind}" for kind in ("crt", "key")}
            secrets[f"sprawl-{name}"] = files | {"ca.crt": ca}
        for name, files in secrets.items():
            self.create_secret(name, {key: (folder / f).read_text() for key, f in files.items()})
        self.authority = folder / "ca.crt"
        self.token = (folder / "admin.token").read_text().strip()

    def sprawlctl(self, *args):
        """Runs sprawlctl against the client service."""
        scheme = "https" if self.authority else "http"
        settings = {"SPRAWL_NODES": f"{scheme}://{self.host}:{HTTP_PORT}"}
        if self.authority:
            settings |= {"SPRAWL_CA_CERT": str(self.authority), "SPRAWL_TOKEN": self.token}
        return self.kubernetes.sandbox.run(BINARIES / "sprawlctl", *args, env=settings).stdout

    def request(self, method, path, body=None, address=None, authorization=None, timeout=15):
        """Sends one request to a ready pod. Returns the status and the text of the response."""
        address = address or eventually("a ready pod", self.ready_addresses)[0]
        if authorization is None and self.token:
            authorization = f"Bearer {self.token}"
        headers = {"Authorization": authorization} if authorization else {}
        with contextlib.closing(http.client.HTTPConnection(address, HTTP_PORT)) as client:
            client.sock = self.kubernetes.sandbox.connect((address, HTTP_PORT), timeout)
            if self.authority:
                context = ssl.create_default_context(cafile=self.authority)
                client.sock = context.wrap_socket(client.sock, server_hostname=self.host)
            client.request(method, path, None if body is None else json.dumps(body), headers)
            response = client.getresponse()
            return response.status, response.read().decode()

    def call(self, method, path, body=None, address=None):
        """Returns the JSON of a successful response. Retries while the cluster is unavailable."""

        def attempt():
            with contextlib.suppress(OSError, http.client.HTTPException):
                response = self.request(method, path, body, address)
                return response[0] not in (503, 504) and response
            return False

        status, text = eventually(f"{method} {path}", attempt, 60)
        assert status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text or "null")

    def get(self, path, address=None):
        return self.call("GET", path, address=address)

    def members(self):
        """Returns the nodes that have not left the cluster, by name."""
        nodes = self.get("/cluster/status")["nodes"]
        return {node["node_id"]: node for node in nodes if node["state"] != "left"}

    def disk_gibibytes(self):
        """Returns the size of its volume that each ready node reports."""
        pages = [self.request("GET", "/metrics", address=a)[1] for a in self.ready_addresses()]
        sizes = [re.search(r"\nsprawl_disk_total_bytes (\S+)", page)[1] for page in pages]
        return [float(size) / 2**30 for size in sizes]

    def wait_until_healthy(self, count):
        """Waits for `count` ready pods that are the members of one cluster, and returns its id."""

        def statuses():
            if len(addresses := self.ready_addresses()) != count:
                return None
            found = [self.get("/cluster/status", address) for address in addresses]
            states = {name: node["state"] for name, node in self.members().items()}
            is_healthy = states == dict.fromkeys(self.pod_names(count), "healthy")
            return is_healthy and not found[0]["partitions"]["under_replicated"] and found

        found = eventually(f"{count} healthy nodes", statuses)
        (cluster_id,) = {status["cluster_id"] for status in found}
        return cluster_id

    def describe(self):
        """Returns the state of the namespace and the end of each pod's log, for a failed test."""
        parts = [self.kubectl("get", "pods,persistentvolumeclaims", "--output=wide").stdout]
        for log in sorted(self.kubernetes.folder.glob(f"pods/{self.namespace}_*.log")):
            tail = self.kubernetes.sandbox.log_tail(f"pods/{log.stem}", LOG_LINES_SHOWN)
            parts.append(f"{log}:\n{tail}")
        return "\n\n".join([*parts, self.kubernetes.sandbox.log_tail("kubelet", LOG_LINES_SHOWN)])
