"""etcd, kube-apiserver and kube-controller-manager, inside a sandbox."""

import itertools
import json
import secrets
import sys
import time

from nodes import wait_for

from .api import API_PORT, Api
from .sandbox import GATEWAY

ETCD_CLIENTS = "http://127.0.0.1:2379"
ETCD_PEERS = "http://127.0.0.1:2380"
SERVER = f"https://{GATEWAY}:{API_PORT}"


class Kubernetes:
    """A control plane. Its address is reachable only through `sandbox`."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.folder = sandbox.folder
        self.certificate = self.folder / "certs/apiserver.crt"
        self._namespaces = itertools.count(1)
        self._kubelet = None
        token = secrets.token_hex(16)
        self.kubeconfig = self.write_kubeconfig("admin", token)
        sandbox.environment["KUBECONFIG"] = str(self.kubeconfig)
        signing_key = self.folder / "service-accounts.key"
        sandbox.run("openssl", "genrsa", "-out", signing_key, "2048")
        self._start_etcd()
        self._start_api_server(token, signing_key)
        self._start_controller_manager(signing_key)

    def kubectl(self, *args, input=None, check=True):
        """Returns the `CompletedProcess`, with text output. With `check`, it must succeed."""
        return self.sandbox.run("kubectl", *args, input=input, check=check)

    def helm(self, *args, input=None, check=True):
        """Returns the `CompletedProcess`, with text output. With `check`, it must succeed."""
        return self.sandbox.run("helm", *args, input=input, check=check)

    def new_namespace(self, labels=None):
        """Creates a namespace that can admit pods, and returns its name."""
        name = f"test-{next(self._namespaces)}"
        metadata = {"name": name, "labels": labels or {}}
        self.api.create("/api/v1/namespaces", {"metadata": metadata})
        account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
        wait_for(f"the service account of {name}", lambda: self.api.find(account), 90)
        return name

    def start_nodes(self):
        """Starts the real scheduler and the kubelet stand-in."""
        options = [f"--kubeconfig={self.kubeconfig}", "--secure-port=0", "--leader-elect=false"]
        self.sandbox.start("kube-scheduler", "kube-scheduler", *options)
        command = [sys.executable, "-m", "kube.kubelet", self.folder]
        self._kubelet = self.sandbox.start("kubelet", *command)

    def check_kubelet(self):
        assert self._kubelet.poll() is None, self.sandbox.log_tail("kubelet")

    def write_kubeconfig(self, user, token):
        cluster = {"server": SERVER, "certificate-authority": str(self.certificate)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": user, "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": user}}],
            "current-context": "test",
        }
        path = self.folder / f"{user}.kubeconfig"
        path.touch(0o600)
        path.write_text(json.dumps(config))
        return path

    def _start_etcd(self):
        self.sandbox.start(
            "etcd",
            "etcd",
            f"--data-dir={self.folder}/etcd",
            f"--listen-client-urls={ETCD_CLIENTS}",
            f"--advertise-client-urls={ETCD_CLIENTS}",
            f"--listen-peer-urls={ETCD_PEERS}",
            f"--initial-advertise-peer-urls={ETCD_PEERS}",
            f"--initial-cluster=default={ETCD_PEERS}",
            "--unsafe-no-fsync",
        )

    def _start_api_server(self, token, signing_key):
        tokens = self.folder / "tokens.csv"
        tokens.write_text(f"{token},admin,1,system:masters\n")
        process = self.sandbox.start(
            "kube-apiserver",
            "kube-apiserver",
            f"--etcd-servers={ETCD_CLIENTS}",
            f"--bind-address={GATEWAY}",
            f"--advertise-address={GATEWAY}",
            f"--secure-port={API_PORT}",
            "--endpoint-reconciler-type=none",
            f"--cert-dir={self.certificate.parent}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            # Copies a machine's zone label to its pods, as Kubernetes 1.35 does by default.
            "--feature-gates=PodTopologyLabelsAdmission=true",
            # This version of etcd cannot serve streaming lists.
            "--feature-gates=WatchList=false",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--service-account-issuer={SERVER}",
            f"--service-account-key-file={signing_key}",
            f"--service-account-signing-key-file={signing_key}",
        )

        def is_ready():
            assert process.poll() is None, self.sandbox.log_tail("kube-apiserver")
            time.sleep(0.25)
            try:
                self.api = Api(self.kubeconfig, self.sandbox.connect)
                return self.api.request("GET", "/readyz")[0] == 200
            except OSError:
                return False

        wait_for("kube-apiserver to be ready", is_ready, 180)

    def _start_controller_manager(self, signing_key):
        self.sandbox.start(
            "kube-controller-manager",
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            "--secure-port=0",
            "--leader-elect=false",
            # The stand-in's nodes send no heartbeats.
            "--controllers=*,-node-lifecycle-controller",
            f"--service-account-private-key-file={signing_key}",
            f"--root-ca-file={self.certificate}",
            f"--flex-volume-plugin-dir={self.folder}/volume-plugins",
        )
