"""A volume provisioner. Each volume is a tmpfs of the requested size, so nodes see it grow."""

import contextlib
import subprocess

from .api import ApiError
from .pod_inputs import parse_quantity

PROVISIONER = "tmpfs.test"
ZONE_LABEL = "topology.kubernetes.io/zone"
VOLUMES = "/api/v1/persistentvolumes"


def storage_class(name, expandable=True):
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name},
        "provisioner": PROVISIONER,
        "allowVolumeExpansion": expandable,
        "volumeBindingMode": "WaitForFirstConsumer",
    }


class Storage:
    def __init__(self, api, folder):
        self._api = api
        self._folder = folder
        default = storage_class("standard")
        default["metadata"]["annotations"] = {"storageclass.kubernetes.io/is-default-class": "true"}
        api.create("/apis/storage.k8s.io/v1/storageclasses", default)

    def folder_of(self, namespace, claim):
        found = self._api.get(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}")
        return self._folder / found["spec"]["volumeName"]

    def watch_claims(self):
        """Creates a volume in the zone of a claim's first pod, and grows it with the claim."""
        for change, claim in self._api.watch("/api/v1/persistentvolumeclaims"):
            metadata = claim["metadata"]
            if change == "DELETED" or "deletionTimestamp" in metadata:
                continue
            name = f"pvc-{metadata['uid']}"
            size = claim["spec"]["resources"]["requests"]["storage"]
            node = metadata.get("annotations", {}).get("volume.kubernetes.io/selected-node")
            if node and not (self._folder / name).exists():
                self._create(name, size, claim, node)
            elif claim["status"].get("capacity", {"storage": size})["storage"] != size:
                self._grow(name, size, metadata)

    def watch_volumes(self):
        """Deletes the volume of a deleted claim."""
        for _, volume in self._api.watch(VOLUMES):
            folder = self._folder / volume["metadata"]["name"]
            if volume["status"].get("phase") == "Released" and folder.exists():
                subprocess.run(["umount", "--no-mtab", "--lazy", folder], check=True)
                folder.rmdir()
                self._api.delete(f"{VOLUMES}/{folder.name}")

    def _create(self, name, size, claim, node):
        (self._folder / name).mkdir(parents=True)
        self._mount(name, size, "rw")
        zone = self._api.get(f"/api/v1/nodes/{node}")["metadata"]["labels"][ZONE_LABEL]
        in_zone = {"matchExpressions": [{"key": ZONE_LABEL, "operator": "In", "values": [zone]}]}
        annotations = {"pv.kubernetes.io/provisioned-by": PROVISIONER}
        spec = {
            "capacity": {"storage": size},
            "accessModes": claim["spec"]["accessModes"],
            "storageClassName": claim["spec"]["storageClassName"],
            "persistentVolumeReclaimPolicy": "Delete",
            "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
            "csi": {"driver": PROVISIONER, "volumeHandle": name},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [in_zone]}},
        }
        metadata = {"name": name, "annotations": annotations}
        self._api.create(VOLUMES, {"metadata": metadata, "spec": spec})

    def _grow(self, name, size, claim):
        self._mount(name, size, "remount")
        capacity = {"capacity": {"storage": size}}
        path = f"/api/v1/namespaces/{claim['namespace']}/persistentvolumeclaims/{claim['name']}"
        # The claim may have been deleted since the event.
        with contextlib.suppress(ApiError):
            self._api.patch(f"{VOLUMES}/{name}", {"spec": capacity})
            self._api.patch(f"{path}/status", {"status": capacity})

    def _mount(self, name, size, mode):
        options = f"{mode},size={int(parse_quantity(size))}"
        command = ["mount", "--no-mtab", "--options-mode=ignore", "-t", "tmpfs", "-o", options]
        subprocess.run([*command, "tmpfs", self._folder / name], check=True)
