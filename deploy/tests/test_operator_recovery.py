"""The operator's handling of changes that are cancelled, incomplete or made behind its back."""

import contextlib
import time

import pytest
from kube.load import Load
from kube.operated import OperatedCluster
from kube.sprawl_pods import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]


@pytest.fixture
def cluster(operator):
    with contextlib.closing(OperatedCluster(operator)) as created:
        yield created


def annotations(cluster, pod):
    return cluster.claims().get(f"data-{pod}", {}).get("metadata", {}).get("annotations", {})


def wait_for_message(cluster, text):
    eventually(text, lambda: text in cluster.resource.condition("Ready").get("message", ""))


def wait_for_new_disk(cluster, pod, old):
    eventually("a new node", lambda: cluster.members().get(pod, old)["disk_id"] != old["disk_id"])
    cluster.wait_until_healthy(len(cluster.pods()))


def test_single_node_grows_and_a_cancelled_scale_down_rejoins(cluster):
    cluster.create(replicas=1)
    cluster_id = cluster.wait_until_ready(1)
    assert cluster.resize(4) == cluster_id
    with Load(cluster).running():
        old = cluster.members()["demo-3"]
        cluster.resource.change(replicas=3)
        eventually("a mark", lambda: "sprawl.dev/decommission" in annotations(cluster, "demo-3"))
        cluster.resource.change(replicas=4)
        wait_for_new_disk(cluster, "demo-3", old)
        assert cluster.wait_until_ready(4) == cluster_id
        assert annotations(cluster, "demo-3")["sprawl.dev/data-directory"] == "2"

        # The first node once ran alone, and must not found a second cluster on an empty volume.
        for pod in ("demo-0", "demo-3"):
            old = cluster.members()[pod]
            cluster.api.delete(f"{cluster.core}/persistentvolumeclaims/data-{pod}")
            cluster.api.delete(f"{cluster.core}/pods/{pod}")
            wait_for_new_disk(cluster, pod, old)
            eventually("a record", lambda p=pod: "sprawl.dev/cluster-id" in annotations(cluster, p))
        assert cluster.wait_until_ready(4) == cluster_id
        assert annotations(cluster, "demo-3")["sprawl.dev/data-directory"] == "2"


def test_wrong_server_name_is_repaired_and_the_admin_token_rotates(cluster):
    cluster.create_security_secrets()
    cluster.create(
        tls={"secretName": "sprawl-tls"},
        peerTls={"secretName": "sprawl-peer-tls"},
        adminTokenSecretRef={"name": "sprawl-keys", "key": "admin.token"},
    )
    cluster_id = cluster.wait_until_ready(3)
    cluster.resource.change(tls={"serverName": "misspelled"})
    wait_for_message(cluster, "certificate")
    assert cluster.resize(3, tls={"serverName": None}) == cluster_id

    pods = cluster.pod_uids()
    cluster.resource.change(adminTokenSecretRef={"name": "next", "key": "token"})
    assert "next" in cluster.resource.wait_for("InvalidSecret")["message"]
    assert cluster.pod_uids() == pods

    old, cluster.token = cluster.token, cluster.token[::-1]
    cluster.create_secret("next", {"token": cluster.token})
    assert cluster.wait_until_ready(3) == cluster_id
    assert cluster.request("GET", "/status", authorization=f"Bearer {old}")[0] == 401


def test_single_node_obeys_its_disruption_budget_and_skips_no_peer_tls_mode(cluster):
    def report_disruption(since):
        budgets = f"/apis/policy/v1/namespaces/{cluster.namespace}/poddisruptionbudgets"
        path = f"{budgets}/{cluster.name}/status"
        cluster.api.patch(path, {"status": {"disruptedPods": {"demo-0": since}}})
        allowed = 0 if since else 1
        eventually(
            "the budget", lambda: cluster.api.get(path)["status"]["disruptionsAllowed"] == allowed
        )

    cluster.create(replicas=1)
    cluster_id = cluster.wait_until_ready(1)
    pods = cluster.pod_uids()
    report_disruption(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()))
    cluster.create_security_secrets()
    cluster.authority = None
    cluster.token = None
    for mode in ("accept", "prefer", "required"):
        cluster.resource.change(peerTls={"secretName": "sprawl-peer-tls", "mode": mode})
    wait_for_message(cluster, "disruption budget")
    assert cluster.pod_uids() == pods
    template = cluster.stateful_set()["spec"]["template"]
    assert "--peer-tls-mode=accept" in template["spec"]["containers"][0]["args"]

    report_disruption(None)
    assert cluster.wait_until_ready(1) == cluster_id
    assert "--peer-tls-mode=required" in cluster.pods()["demo-0"]["spec"]["containers"][0]["args"]


def test_second_cluster_must_be_accepted(cluster):
    cluster.create(replicas=1)
    old = cluster.wait_until_ready(1)
    assert annotations(cluster, "demo-0")["sprawl.dev/cluster-id"] == old
    cluster.api.delete(f"{cluster.core}/persistentvolumeclaims/data-demo-0")
    cluster.api.delete(f"{cluster.core}/pods/demo-0")
    message = cluster.resource.wait_for("SplitCluster")["message"]
    assert cluster.resource.get()["status"]["clusterId"] == old

    cluster.kubectl("annotate", "sprawlcluster/demo", message.split()[-1])
    new = cluster.wait_until_ready(1)
    assert annotations(cluster, "demo-0")["sprawl.dev/cluster-id"] == new != old


def test_missed_decommission_rejoins_and_an_unusable_store_stops_the_rollout(cluster):
    cluster.create()
    cluster_id = cluster.wait_until_ready(3)
    old = cluster.members()["demo-1"]
    assert all(node["zone"] for node in cluster.members().values())
    cluster.resource.change(paused=True)
    cluster.resource.wait_for("Paused")
    cluster.call("POST", "/cluster/nodes/demo-1/decommission")
    eventually("the node to leave", lambda: "demo-1" not in cluster.members())
    cluster.resource.change(paused=False)
    wait_for_new_disk(cluster, "demo-1", old)
    assert cluster.wait_until_ready(3) == cluster_id

    # Nothing listens on this port in a pod's own network namespace.
    store = {"bucket": "messages", "endpoint": "http://127.0.0.1:9000"}
    pods = cluster.pod_uids()
    cluster.create_secret("s3", {"accessKey": "access", "secretKey": "secret"})
    cluster.resource.change(s3=store | {"credentialsSecretName": "s3"})
    wait_for_message(cluster, "cannot use the object store")
    assert len(pods.items() & cluster.pod_uids().items()) == 2
    removal = ["--type=merge", '--patch={"spec": {"s3": null}}']
    result = cluster.kubectl("patch", "sprawlcluster/demo", *removal, check=False)
    assert "s3 cannot be removed" in result.stderr
