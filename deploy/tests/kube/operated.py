"""The operator, installed from its manifests, and the resources that it manages."""

import json
import os
import signal
from pathlib import Path

import yaml

from .sprawl_pods import LOG_LINES_SHOWN, SprawlPods, eventually, is_ready

OPERATOR = Path(__file__).parents[2] / "operator"
OPERATOR_NAMESPACE = "sprawl-system"
GROUP = "/apis/sprawl.dev/v1alpha1"


def example(name, **spec):
    """Returns a resource of the operator's examples, with these fields of its spec replaced."""
    resource = yaml.safe_load((OPERATOR / f"examples/{name}.yaml").read_text())
    return resource | {"spec": resource["spec"] | spec}


def install_definitions(kubernetes):
    definitions = f"--filename={OPERATOR}/crds"
    kubernetes.kubectl("apply", "--validate=strict", definitions)
    kubernetes.kubectl("wait", "--for=condition=Established", definitions)


class Operator:
    """The operator's Deployment. Its pod has only the rights of its service account."""

    def __init__(self, kubernetes):
        binary = os.environ["DEPLOY_OPERATOR"]
        assert os.path.exists(binary), f"{binary} does not exist; build the operator first"
        self.kubernetes = kubernetes
        install_definitions(kubernetes)
        strict = ["--validate=strict", "--warnings-as-errors"]
        kubernetes.kubectl("apply", *strict, f"--filename={OPERATOR}/manifests")
        try:
            eventually("the operator to be ready", self._ready_pod, 60)
        except AssertionError as error:
            error.add_note(self.log())
            raise

    def kill(self):
        """Sends SIGKILL to the container, which the kubelet restarts after its backoff."""
        pod = eventually("the operator to be ready", self._ready_pod)
        (pid_file,) = self.kubernetes.folder.glob(f"pods/{pod['metadata']['uid']}/*.pid")
        os.kill(int(pid_file.read_text()), signal.SIGKILL)

    def restarts(self):
        pod = eventually("the operator to be ready", self._ready_pod)
        return pod["status"]["containerStatuses"][0]["restartCount"]

    def log(self):
        logs = self.kubernetes.folder.glob(f"pods/{OPERATOR_NAMESPACE}_*.log")
        return "".join(log.read_text() for log in logs)

    def _ready_pod(self):
        self.kubernetes.check_kubelet()
        pods = self.kubernetes.api.get(f"/api/v1/namespaces/{OPERATOR_NAMESPACE}/pods")["items"]
        return next(filter(is_ready, pods), None)


class Resource:
    """A SprawlCluster, SprawlTopic, SprawlUser or SprawlMirror."""

    def __init__(self, pods, manifest):
        self._pods = pods
        self._api = pods.api
        self.kind = manifest["kind"]
        self.name = manifest["metadata"]["name"]
        self._path = f"{GROUP}/namespaces/{pods.namespace}/{self.kind.lower()}s/{self.name}"
        pods.kubectl("create", "--validate=strict", "--filename=-", input=json.dumps(manifest))

    def get(self):
        return self._api.get(self._path)

    def change(self, **spec):
        self._api.patch(self._path, {"spec": spec})

    def delete(self):
        """Deletes the resource, and waits for its finalizers."""
        self._api.delete(self._path)
        eventually(f"{self.kind} {self.name} to go", lambda: not self._api.find(self._path))

    def condition(self, kind):
        """Returns a condition, or an empty one until the operator has seen the current spec."""
        resource = self.get()
        status = resource.get("status", {})
        if status.get("observedGeneration") != resource["metadata"]["generation"]:
            return {}
        return next((c for c in status.get("conditions", []) if c["type"] == kind), {})

    def wait_for(self, reason, kind="Ready", seconds=150):
        """Waits until a condition has this reason, and returns the condition."""

        def reached():
            self._pods.kubernetes.check_kubelet()
            return (condition := self.condition(kind)).get("reason") == reason and condition

        return eventually(f"{kind} of {self.kind} {self.name} to be {reason}", reached, seconds)

    def event_reasons(self):
        uid = self.get()["metadata"]["uid"]
        events = self._pods.list("events").values()
        return {event["reason"] for event in events if event["involvedObject"].get("uid") == uid}


class OperatedCluster(SprawlPods):
    """A namespace for the example cluster. `create` adds the SprawlCluster, as `resource`."""

    def __init__(self, operator):
        super().__init__(operator.kubernetes, example("cluster")["metadata"]["name"])
        self.operator = operator
        self.resource = None

    def create(self, **spec):
        self.resource = Resource(self, example("cluster", **spec))

    def wait_until_ready(self, count):
        """Waits for the operator to report `Ready`, checks its status, and returns the id."""
        self.resource.wait_for("Ready")
        status = self.resource.get()["status"]
        assert (status["replicas"], status["readyReplicas"]) == (count, count)
        assert sorted(self.members()) == self.pod_names(count)
        assert self.wait_until_healthy(count) == status["clusterId"]
        return status["clusterId"]

    def resize(self, count, **spec):
        self.resource.change(replicas=count, **spec)
        return self.wait_until_ready(count)

    def claims(self):
        return self.list("persistentvolumeclaims")

    def describe(self):
        resources = self.kubectl("get", "sprawl", "--output=json").stdout
        statuses = [item.get("status") for item in json.loads(resources)["items"]]
        log = "\n".join(self.operator.log().splitlines()[-2 * LOG_LINES_SHOWN :])
        return f"{super().describe()}\n\n{yaml.safe_dump(statuses)}\noperator:\n{log}"
