"""The life of one pod: its network, its volumes, its containers and its status."""

import contextlib
import ipaddress
import itertools
import logging
import shutil
import subprocess
import time

from .api import ApiError
from .pod_inputs import MissingInputError, PodInputs
from .runtime import Container, timestamp
from .sandbox import BRIDGE, GATEWAY, PREFIX_LENGTH, ip

TICK_SECONDS = 0.2
VOLUME_REFRESH_SECONDS = 10

_logger = logging.getLogger(__name__)
# An address is never reused, so a re-created pod always has a new one.
_pod_numbers = itertools.count(1)


class PodWorker:
    """Runs a pod on the calling thread. Another thread passes it changes through `update`."""

    def __init__(self, api, storage, folder, pod):
        metadata = pod["metadata"]
        self.name = metadata["name"]
        self.spec = pod["spec"]
        self.folder = folder / metadata["uid"]
        self.log = folder / f"{metadata['namespace']}_{self.name}.log"
        self._api = api
        self._storage = storage
        self._metadata = metadata
        self._path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{self.name}"
        self._number = next(_pod_numbers)
        self.address = str(ipaddress.ip_address(GATEWAY) + self._number)
        self._addresses = {"podIP": self.address, "hostIP": GATEWAY}
        self.inputs = PodInputs(api, pod | {"status": self._addresses})
        self.enter_network = []
        policy = self.spec["restartPolicy"]
        init_policy = "Never" if policy == "Never" else "OnFailure"
        self._init = [Container(self, c, init_policy) for c in self.spec.get("initContainers", [])]
        self._main = [Container(self, c, policy) for c in self.spec["containers"]]
        self._volumes = None
        self._refresh_at = 0
        self._mount_error = None
        self._grace_seconds = metadata.get("deletionGracePeriodSeconds")
        self._reported = None
        self._conditions = {}
        self._start_time = timestamp()

    def update(self, pod, is_gone):
        self._grace_seconds = 0 if is_gone else pod["metadata"].get("deletionGracePeriodSeconds")

    def run(self):
        (self.folder / "root").mkdir(parents=True)
        self._write_resolver_files()
        with self._network():
            while self._phase() in ("Pending", "Running"):
                time.sleep(TICK_SECONDS)
                self._poll()
                self._report()
        self._report()
        shutil.rmtree(self.folder)
        while self._grace_seconds is None:
            time.sleep(TICK_SECONDS)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._metadata["uid"]}}
        with _unless_replaced():
            self._api.delete(self._path, options)

    def mounts(self, container):
        """Returns the mounts of a container as (source, target, writable)."""
        if self._volumes is None:
            raise MissingInputError(self._mount_error)
        mounts = [(str(self.folder / f), f"/etc/{f}", False) for f in ("hosts", "resolv.conf")]
        for mount in container.get("volumeMounts", []):
            folder, writable = self._volumes[mount["name"]]
            source = folder / mount.get("subPath", "")
            if not source.exists():
                source.mkdir(parents=True)
            mounts.append((str(source), mount["mountPath"], writable and not mount.get("readOnly")))
        return mounts

    def _poll(self):
        if self._grace_seconds is not None:
            for container in self._init + self._main:
                container.stop(self._grace_seconds)
        elif time.monotonic() >= self._refresh_at:
            try:
                self._volumes = {v["name"]: self._volume(v) for v in self.spec.get("volumes", [])}
                self._refresh_at = time.monotonic() + VOLUME_REFRESH_SECONDS
            except (MissingInputError, ApiError) as error:
                self._mount_error = str(error)
                self._refresh_at = time.monotonic() + 1
        for container in [c for c in self._init if c.exit_code != 0][:1] or self._main:
            container.poll()

    def _volume(self, volume):
        """Creates or refreshes a volume. Returns its folder, and whether it is writable."""
        if claim := volume.get("persistentVolumeClaim"):
            return self._storage.folder_of(self._metadata["namespace"], claim["claimName"]), True
        folder = self.folder / "volumes" / volume["name"]
        folder.mkdir(parents=True, exist_ok=True)
        if "emptyDir" in volume:
            return folder, True
        for name, content in self.inputs.files(volume).items():
            path = folder / name
            staged = self.folder / "staged"
            if not path.exists() or path.read_bytes() != content:
                path.parent.mkdir(parents=True, exist_ok=True)
                staged.write_bytes(content)
                staged.replace(path)
        return folder, False

    def _write_resolver_files(self):
        domain = f"{self._metadata['namespace']}.svc.cluster.local"
        names = hostname = self.spec.get("hostname", self.name)
        if "subdomain" in self.spec:
            names = f"{hostname}.{self.spec['subdomain']}.{domain} {hostname}"
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{self.address} {names}\n")
        (self.folder / "resolv.conf").write_text(
            f"nameserver {GATEWAY}\nsearch {domain} svc.cluster.local cluster.local\n"
            "options ndots:5\n"
        )

    @contextlib.contextmanager
    def _network(self):
        """Holds a network namespace on the bridge. It has no default route."""
        link = f"pod{self._number}"
        pipe = subprocess.PIPE
        command = ["unshare", "--net", "sh", "-c", "echo; read -r _"]
        with subprocess.Popen(command, stdin=pipe, stdout=pipe) as holder:
            holder.stdout.readline()
            self.enter_network = ["nsenter", "--target", str(holder.pid), "--net"]
            ip(
                f"link add {link} type veth peer name eth0 netns {holder.pid}",
                f"link set {link} master {BRIDGE} up",
            )
            ip(
                "link set lo up",
                f"address add {self.address}/{PREFIX_LENGTH} dev eth0",
                "link set eth0 up",
                prefix=self.enter_network,
            )
            _logger.info("%s has address %s", self._path, self.address)
            yield

    def _phase(self):
        if any(c.finished and c.exit_code != 0 for c in self._init):
            return "Failed"
        if all(c.finished for c in self._main):
            return "Succeeded" if all(c.exit_code == 0 for c in self._main) else "Failed"
        started = all(c.exit_code is not None or c.status()["state"]["running"] for c in self._main)
        return "Running" if started else "Pending"

    def _report(self):
        ready = all(container.ready for container in self._main)
        initialized = all(container.exit_code == 0 for container in self._init)
        current = {"PodScheduled": True, "Initialized": initialized}
        for kind, value in (current | {"ContainersReady": ready, "Ready": ready}).items():
            if self._conditions.get(kind, {}).get("status") != str(value):
                condition = {"type": kind, "status": str(value), "lastTransitionTime": timestamp()}
                self._conditions[kind] = condition
        status = self._addresses | {
            "phase": self._phase(),
            "startTime": self._start_time,
            "conditions": list(self._conditions.values()),
            "initContainerStatuses": [container.status() for container in self._init],
            "containerStatuses": [container.status() for container in self._main],
        }
        if status != self._reported:
            self._reported = status
            patch = {"metadata": {"uid": self._metadata["uid"]}, "status": status}
            with _unless_replaced():
                self._api.patch(f"{self._path}/status", patch)


@contextlib.contextmanager
def _unless_replaced():
    """Ignores the error of a request for a pod that is gone, or whose name has a new pod."""
    try:
        yield
    except ApiError as error:
        if error.status not in (404, 409) and "metadata.uid" not in str(error):
            raise
