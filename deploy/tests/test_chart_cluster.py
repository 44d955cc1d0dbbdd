"""The chart's pods, running under the kubelet stand-in."""

import contextlib
from pathlib import Path

import pytest
from kube.load import Load, under_load
from kube.sprawl_pods import SprawlPods, eventually

pytestmark = pytest.mark.long

CHART = Path(__file__).parents[1] / "helm/sprawl"


class Release(SprawlPods):
    def __init__(self, kubernetes):
        super().__init__(kubernetes, "sprawl")

    def helm(self, command, *args):
        return self.kubernetes.helm(command, self.name, *args, f"--namespace={self.namespace}")

    def upgrade(self, *args):
        self.helm("upgrade", CHART, "--install", "--reuse-values", *args)


@pytest.fixture(scope="module")
def release(kubernetes_with_nodes):
    with contextlib.closing(Release(kubernetes_with_nodes)) as installed:
        installed.upgrade("--set=shutdownDelaySeconds=1")
        yield installed


@pytest.fixture
def empty_namespace(kubernetes_with_nodes):
    with contextlib.closing(Release(kubernetes_with_nodes)) as not_installed:
        yield not_installed


def test_pods_form_one_cluster_that_passes_helm_test(release):
    release.wait_until_healthy(3)
    release.helm("test", "--timeout=120s")
    assert release.list("pods")["sprawl-test"]["status"]["phase"] == "Succeeded"
    for pod in release.pods().values():
        assert pod["status"]["containerStatuses"][0]["restartCount"] == 0


def test_upgrade_restarts_one_node_at_a_time_and_loses_nothing(release):
    cluster_id = release.wait_until_healthy(3)
    with under_load(release) as disruptions:
        release.upgrade("--set=image.tag=next")
        eventually("the new image", lambda: release.images() == ["sprawl:next"] * 3, 180)
        assert release.wait_until_healthy(3) == cluster_id
    disruptions.check_rolling_restart(release.pod_names(3))


def test_first_pod_rejoins_with_an_empty_volume(release):
    cluster_id = release.wait_until_healthy(3)
    old_disk = release.members()["sprawl-0"]["disk_id"]
    with Load(release).running():
        release.api.delete(f"{release.core}/persistentvolumeclaims/data-sprawl-0")
        release.api.delete(f"{release.core}/pods/sprawl-0")
        eventually("a new disk", lambda: release.members()["sprawl-0"]["disk_id"] != old_disk)
        assert release.wait_until_healthy(3) == cluster_id


def test_documented_steps_add_and_remove_a_node(release):
    cluster_id = release.wait_until_healthy(3)
    first_pods = release.pod_uids()
    with under_load(release) as disruptions:
        release.upgrade("--set=replicaCount=4")
        assert release.wait_until_healthy(4) == cluster_id
        eventually("a rebalance", lambda: release.members()["sprawl-3"]["partitions"])
        release.sprawlctl("cluster", "decommission", "sprawl-3")
        eventually("the node to leave", lambda: "sprawl-3" not in release.sprawlctl("nodes"))
        release.upgrade("--set=replicaCount=3,decommissioned={sprawl-3}")
        eventually("its pod to go", lambda: release.pod_uids() == first_pods)
    disruptions.check_scale_down(["sprawl-3"])


def test_documented_steps_grow_the_volumes(release):
    release.wait_until_healthy(3)
    pods = release.pod_uids()
    for pod in pods:
        larger = {"spec": {"resources": {"requests": {"storage": "20Gi"}}}}
        release.api.patch(f"{release.core}/persistentvolumeclaims/data-{pod}", larger)
    release.kubectl("delete", "statefulset", release.name, "--cascade=orphan")
    release.upgrade("--set=persistence.size=20Gi")
    eventually("the nodes to see the space", lambda: release.disk_gibibytes() == [20] * 3)
    eventually("adoption", lambda: release.stateful_set()["status"].get("updatedReplicas") == 3)
    assert release.pod_uids() == pods


def test_reinstalled_release_keeps_its_data(release):
    cluster_id = release.wait_until_healthy(3)
    with Load(release).running() as load:
        pass
    release.helm("uninstall")
    eventually("the pods to go", lambda: not release.pods())
    release.upgrade()
    assert release.wait_until_healthy(3) == cluster_id
    load.check()


def test_production_values_give_a_secure_cluster_in_three_zones(empty_namespace):
    release = empty_namespace
    release.create_security_secrets()
    # There is no Prometheus Operator here; test_chart.py covers the ServiceMonitor.
    release.upgrade(
        f"--values={CHART}/values-production.yaml", "--set=serviceMonitor.enabled=false"
    )
    release.wait_until_healthy(3)
    release.helm("test", "--timeout=120s")
    assert release.request("GET", "/topics", authorization="")[0] == 401
    members = release.members()
    assert {node["zone"] for node in members.values()} == {"zone-a", "zone-b", "zone-c"}
    for name, node in members.items():
        assert node["kafka_address"].startswith(f"{name}.sprawl-headless.{release.namespace}.svc")
