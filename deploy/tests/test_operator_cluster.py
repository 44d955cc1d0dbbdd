"""The operator's changes to a running cluster. The tests share one cluster, to save time."""

import contextlib

import pytest
from kube.load import Load, under_load
from kube.operated import OperatedCluster
from kube.sprawl_pods import eventually, is_ready

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def shared_cluster(operator):
    with contextlib.closing(OperatedCluster(operator)) as created:
        created.create(authDisabled=True)
        yield created


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.resize(3, autoscaling=None)
    return shared_cluster


def wait_for_replicas_on_every_node(cluster):
    eventually("a rebalance", lambda: all(n["partitions"] for n in cluster.members().values()))


def test_example_cluster_passes_the_end_to_end_check(cluster):
    assert "no messages were lost" in cluster.sprawlctl("test")
    assert cluster.resource.condition("Available")["status"] == "True"
    assert "Created" in cluster.resource.event_reasons()
    budgets = f"/apis/policy/v1/namespaces/{cluster.namespace}/poddisruptionbudgets"
    assert cluster.api.get(f"{budgets}/{cluster.name}")["status"]["expectedPods"] == 3


def test_scale_subresource_selects_the_pods(cluster):
    options = ["--subresource=scale", "--output=jsonpath={.status.selector}"]
    selector = cluster.kubectl("get", f"sprawlcluster/{cluster.name}", *options).stdout
    assert f"instance={cluster.name}" in selector
    pods = cluster.kubectl("get", "pods", f"--selector={selector}", "--output=name").stdout
    assert pods.split() == [f"pod/{name}" for name in cluster.pod_names(3)]


def test_ingress_and_service_annotations_follow_the_spec_without_a_restart(cluster):
    def annotations():
        service = cluster.api.get(f"/api/v1/namespaces/{cluster.namespace}/services/{cluster.name}")
        return service["metadata"].get("annotations", {})

    path = f"/apis/networking.k8s.io/v1/namespaces/{cluster.namespace}/ingresses/{cluster.name}"
    pods = cluster.pod_uids()
    cluster.resource.change(ingress={"host": "a.example"}, serviceAnnotations={"internal": "true"})
    eventually("the Ingress", lambda: cluster.api.find(path))
    assert cluster.api.get(path)["spec"]["rules"][0]["host"] == "a.example"
    assert annotations()["internal"] == "true"
    cluster.resource.change(ingress=None, serviceAnnotations=None)
    eventually("the Ingress to go", lambda: not cluster.api.find(path))
    assert "internal" not in annotations()
    assert cluster.pod_uids() == pods


def test_scaling_to_five_nodes_and_back_loses_nothing(cluster):
    cluster_id = cluster.wait_until_ready(3)
    first_pods = cluster.pod_uids()
    with under_load(cluster) as disruptions:
        assert cluster.resize(5) == cluster_id
        wait_for_replicas_on_every_node(cluster)
        cluster.kubectl("scale", f"sprawlcluster/{cluster.name}", "--replicas=3")
        assert cluster.wait_until_ready(3) == cluster_id
    disruptions.check_scale_down(["demo-4", "demo-3"])
    assert cluster.pod_uids() == first_pods
    assert sorted(cluster.claims()) == [f"data-{pod}" for pod in cluster.pod_names(5)]
    assert {"ScaledUp", "Decommissioning", "ScaledDown"} <= cluster.resource.event_reasons()


def test_scale_down_finishes_after_the_operator_is_killed(cluster):
    def decommission_has_begun():
        node = cluster.members().get("demo-4")
        return node is None or node["leaving"]

    cluster.resize(5, storage={"scaleDownPolicy": "Delete"})
    restarts = cluster.operator.restarts()
    with under_load(cluster) as disruptions:
        wait_for_replicas_on_every_node(cluster)
        cluster.resource.change(replicas=3)
        eventually("a decommission", decommission_has_begun)
        cluster.operator.kill()
        assert cluster.stateful_set()["spec"]["replicas"] > 3
        cluster.wait_until_ready(3)
    assert cluster.operator.restarts() == restarts + 1
    disruptions.check_scale_down(["demo-4", "demo-3"])
    eventually("two claims to go", lambda: len(cluster.claims()) == 3)
    assert sorted(cluster.claims()) == [f"data-{pod}" for pod in cluster.pod_names(3)]


def test_upgrade_restarts_one_node_at_a_time_and_loses_nothing(cluster):
    controller = cluster.get("/cluster/status")["leader"]
    with under_load(cluster) as disruptions:
        cluster.resize(3, image="sprawl:next")
        assert cluster.images() == ["sprawl:next"] * 3
    disruptions.check_rolling_restart(cluster.pod_names(3))
    assert list(disruptions.deletions)[-1] == controller
    assert "RestartingNode" in cluster.resource.event_reasons()


def test_change_of_resources_finishes_after_the_operator_is_killed(cluster):
    def limits():
        containers = [pod["spec"]["containers"][0] for pod in cluster.pods().values()]
        return [container["resources"]["limits"]["memory"] for container in containers]

    restarts = cluster.operator.restarts()
    with under_load(cluster) as disruptions:
        cluster.resource.change(resources={"limits": {"memory": "2Gi"}})
        eventually("the first restart", lambda: disruptions.deletions)
        cluster.operator.kill()
        assert limits().count("1Gi") >= 2
        cluster.wait_until_ready(3)
    assert limits() == ["2Gi"] * 3
    assert cluster.operator.restarts() == restarts + 1
    disruptions.check_rolling_restart(cluster.pod_names(3))


def test_bad_image_stops_at_the_first_node_until_it_is_corrected(cluster):
    image = cluster.images()[0]
    with under_load(cluster) as disruptions:
        cluster.resource.change(image="misspelled:1")
        eventually("a pod with the image", lambda: "misspelled:1" in cluster.images())
        (broken,) = [name for name, pod in cluster.pods().items() if not is_ready(pod)]
        eventually("the node to be down", lambda: cluster.members()[broken]["down_since"])
        condition = cluster.resource.condition("Ready")
        assert condition["status"] == "False"
        assert broken in condition["message"]
        cluster.resize(3, image=image)
    assert disruptions.outages == [{broken}]


def test_services_of_a_kafka_listener_follow_the_pods_and_the_spec(cluster):
    def wait_for_services(count):
        names = {"demo", "demo-headless", *(f"{pod}-out" for pod in cluster.pod_names(count))}
        eventually(f"services of {count} pods", lambda: set(cluster.list("services")) == names)

    listener = {"name": "out", "port": 9094, "advertisedAddress": "example:3100$(POD_INDEX)"}
    exposed = listener | {"podServices": {"type": "NodePort", "firstNodePort": 31000}}
    for count in (3, 4, 3):
        cluster.resize(count, kafka={"listeners": [exposed]})
        wait_for_services(count)
    cluster.resize(3, kafka={"listeners": [listener]})
    wait_for_services(0)


def test_volumes_grow_without_a_restart(cluster):
    pods = cluster.pod_uids()
    assert cluster.disk_gibibytes() == [10] * 3
    cluster.resource.change(storage={"size": "20Gi"})
    cluster.resource.wait_for("VolumesReady", "VolumesReady")
    for pod in pods:
        assert cluster.claims()[f"data-{pod}"]["status"]["capacity"]["storage"] == "20Gi"
    eventually("the nodes to see the space", lambda: cluster.disk_gibibytes() == [20] * 3)
    assert cluster.pod_uids() == pods
    assert "VolumeExpanded" in cluster.resource.event_reasons()


def test_autoscaler_follows_advice_within_its_cost_ceiling_and_cooldown(cluster):
    thresholds = {"msg_rate_scale_up_threshold": 2, "msg_rate_scale_down_threshold": 1}
    cluster.call("PUT", "/ai/thresholds", thresholds)
    policy = {"maxReplicas": 6, "nodeMonthlyCost": 100, "maxMonthlyCost": 450}
    with under_load(cluster) as disruptions:
        cluster.resource.change(autoscaling=policy | {"scaleUpCooldownSeconds": 0})
        eventually("a fourth node", lambda: len(cluster.members()) == 4, 200)
        cluster.resource.wait_for("CostCeiling", "Autoscaling")
        cluster.wait_until_ready(4)
        assert cluster.get("/ai/recommendations")["recommended_nodes"] > 4
        size = cluster.resource.get()["spec"]["storage"]["size"]
        assert cluster.claims()["data-demo-3"]["status"]["capacity"]["storage"] == size

        cluster.resource.change(autoscaling={"maxMonthlyCost": 600, "scaleUpCooldownSeconds": 3600})
        cluster.resource.wait_for("Cooldown", "Autoscaling")
        assert cluster.stateful_set()["spec"]["replicas"] == 4

        cluster.resource.change(autoscaling={"maxMonthlyCost": 300})
        cluster.wait_until_ready(3)
    disruptions.check_scale_down(["demo-3"])
    assert "Autoscaled" in cluster.resource.event_reasons()


def test_deleting_the_cluster_keeps_its_data_unless_asked(cluster):
    cluster_id = cluster.wait_until_ready(3)
    spec = cluster.resource.get()["spec"]
    with Load(cluster).running() as load:
        pass
    cluster.resource.delete()
    eventually("the pods to go", lambda: not cluster.pods())

    cluster.create(**spec | {"deletionPolicy": "Delete"})
    assert cluster.wait_until_ready(3) == cluster_id
    load.check()

    cluster.resource.delete()
    eventually("the claims to go", lambda: not cluster.claims())
