"""The operator's resource definitions, as the API server enforces them. No operator runs."""

import json

import pytest
from kube.operated import OPERATOR, example, install_definitions

REFERENCE = {"name": "keys", "key": "token"}

# The example, the change to its spec, and the parts of the expected error.
INVALID = [
    ("cluster", {"replicas": 0}, ["spec.replicas", "greater than or equal to 1"]),
    ("cluster", {"replicas": "three"}, ["spec.replicas", "must be of type integer"]),
    ("cluster", {"replica": 3}, ['unknown field "spec.replica"']),
    ("cluster", {"storage": {"size": "plenty"}}, ["spec.storage.size", "such as 100Gi"]),
    ("cluster", {"deletionPolicy": "Purge"}, ["spec.deletionPolicy", '"Retain", "Delete"']),
    ("cluster", {"adminTokenSecretRef": REFERENCE}, ["needs peerTls", "needs tls"]),
    ("cluster", {"adminTokenSecretRef": REFERENCE, "authDisabled": True}, ["excludes"]),
    ("cluster", {"ingress": {"host": "a.example"}}, ["ingress needs adminTokenSecretRef"]),
    ("cluster", {"serviceType": "LoadBalancer"}, ["serviceType needs adminTokenSecretRef"]),
    ("cluster", {"autoscaling": {"minReplicas": 5, "maxReplicas": 4}}, ["must not exceed"]),
    ("cluster", {"autoscaling": {"maxReplicas": 9, "maxMonthlyCost": 900}}, ["nodeMonthlyCost"]),
    ("cluster", {"kafka": {"enabled": True, "advertisedAddress": "kafka"}}, ["$(POD_NAME)"]),
    ("cluster", {"env": [{"name": "SPRAWL_FOUND", "value": "true"}]}, ["operator manages this"]),
    ("cluster", {"bindAddress": "localhost"}, ["spec.bindAddress", '"0.0.0.0", "::"']),
    ("cluster", {"shutdownDelaySeconds": -1}, ["spec.shutdownDelaySeconds", "or equal to 0"]),
    ("topic", {"cluster": None}, ["spec.cluster", "Required"]),
    ("topic", {"partitions": 2000}, ["spec.partitions", "less than or equal to 1024"]),
    ("topic", {"replication": 1, "minInSync": 2}, ["minInSync must not exceed replication"]),
    ("topic", {"retention": "a while"}, ["spec.retention", "must be a duration"]),
    ("topic", {"topicName": "two words"}, ["spec.topicName"]),
    ("user", {"grants": [{"actions": ["write"], "topics": ["a"]}]}, ["actions", '"publish"']),
    ("user", {"passwordSecretRef": REFERENCE}, ["passwordSecretRef needs type Password"]),
    ("mirror", {"source": []}, ["spec.source", "at least 1 items"]),
    ("mirror", {"source": ["east:9070"]}, ["spec.source[0]", "should match"]),
    ("mirror", {"tokenSecret": "database"}, ["spec.tokenSecret", "^mirror-"]),
    ("mirror", {"rateLimit": "fast"}, ["spec.rateLimit", "should match"]),
]
INVALID_CHANGES = [
    ("cluster", {"storage": {"size": "5Gi"}}, ["size can only grow"]),
    ("cluster", {"storage": {"storageClassName": "fast"}}, ["storageClassName is immutable"]),
    ("cluster", {"clusterKeySecretRef": REFERENCE}, ["clusterKeySecretRef is immutable"]),
    ("cluster", {"peerTls": {"secretName": "peer"}}, ["peerTls changes one step at a time"]),
    ("topic", {"partitions": 2}, ["partitions can only grow"]),
    ("topic", {"cluster": "other"}, ["cluster is immutable"]),
    ("topic", {"topicName": "other"}, ["topicName is immutable"]),
    ("user", {"type": "Password"}, ["type is immutable"]),
    ("mirror", {"cluster": "other"}, ["cluster is immutable"]),
]


def case_names(cases):
    return [f"{kind}-{'-'.join(change)}" for kind, change, _ in cases]


@pytest.fixture(scope="module")
def kubectl(kubernetes):
    """Runs kubectl in a namespace that has the small examples, and returns its errors."""
    install_definitions(kubernetes)
    namespace = f"--namespace={kubernetes.new_namespace()}"
    kinds = ("cluster", "topic", "user", "mirror")
    files = [f"--filename={OPERATOR}/examples/{kind}.yaml" for kind in kinds]
    kubernetes.kubectl("create", namespace, *files)

    def run(*args, input=None):
        result = kubernetes.kubectl(*args, namespace, "--dry-run=server", input=input, check=False)
        assert (result.returncode == 0) == (result.stderr == ""), result
        return result.stderr

    return run


def test_examples_are_valid(kubectl):
    files = f"--filename={OPERATOR}/examples"
    assert kubectl("apply", "--server-side", "--validate=strict", files) == ""


@pytest.mark.parametrize(("kind", "change", "parts"), INVALID, ids=case_names(INVALID))
def test_invalid_resource_is_rejected(kubectl, kind, change, parts):
    resource = example(kind, **change) | {"metadata": {"name": "invalid"}}
    error = kubectl("create", "--filename=-", input=json.dumps(resource))
    assert all(part in error for part in parts), error


@pytest.mark.parametrize(
    ("kind", "change", "parts"), INVALID_CHANGES, ids=case_names(INVALID_CHANGES)
)
def test_invalid_change_is_rejected(kubectl, kind, change, parts):
    name = example(kind)["metadata"]["name"]
    patch = json.dumps({"spec": change})
    error = kubectl("patch", f"sprawl{kind}", name, "--type=merge", f"--patch={patch}")
    assert all(part in error for part in parts), error


def test_cluster_name_must_fit_the_names_of_its_pods(kubectl):
    resource = example("cluster") | {"metadata": {"name": "n" * 51}}
    assert "at most 50 lower-case letters" in kubectl(
        "create", "--filename=-", input=json.dumps(resource)
    )
