"""A stand-in for the kubelets, volume driver and DNS of a cluster. It runs inside the sandbox.

It runs each pod's real command as a local process. It does not enforce resource limits, network
policies, seccomp profiles or file ownership, and it pulls no images. Each pod logs to
`pods/NAMESPACE_NAME.log` in the folder of the test cluster.
"""

import logging
import os
import sys
import threading
from pathlib import Path

from .api import Api
from .dns import Dns
from .pod import PodWorker
from .pod_inputs import NODE_CAPACITY
from .storage import ZONE_LABEL, Storage

MACHINES = 6
ZONES = ("zone-a", "zone-b", "zone-c")

_logger = logging.getLogger(__name__)


def main(folder):
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    threading.excepthook = _exit_on_error
    api = Api(os.environ["KUBECONFIG"])
    storage = Storage(api, folder / "volumes")
    dns = Dns(api)
    for task in (storage.watch_claims, storage.watch_volumes, dns.watch_endpoints, dns.serve):
        threading.Thread(target=task, daemon=True).start()
    for number in range(MACHINES):
        _register(api, f"machine-{number}", ZONES[number % len(ZONES)])
    workers = {}
    for change, pod in api.watch("/api/v1/pods"):
        uid = pod["metadata"]["uid"]
        if uid in workers:
            workers[uid].update(pod, is_gone=change == "DELETED")
        elif "nodeName" in pod["spec"] and change != "DELETED":
            workers[uid] = PodWorker(api, storage, folder / "pods", pod)
            threading.Thread(target=workers[uid].run, daemon=True).start()


def _register(api, name, zone):
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", ZONE_LABEL: zone}
    status = {"capacity": NODE_CAPACITY, "conditions": [{"type": "Ready", "status": "True"}]}
    api.create("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
    api.patch(f"/api/v1/nodes/{name}", {"spec": {"taints": None}})


def _exit_on_error(failure):
    _logger.critical("the kubelet stand-in failed", exc_info=failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
