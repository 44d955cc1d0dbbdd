"""Named Kafka listeners: the chart's manifests, and the rules that the operator shares with it."""

import json

import pytest
from kube.operated import example, install_definitions
from test_chart import CHART, helm, node_flags, node_template, render

INSIDE = {"name": "a", "port": 9093}
OUTSIDE = {"name": "b", "port": 9094, "advertisedAddress": "example:3100$(POD_INDEX)"}
SERVICES = {
    "type": "NodePort",
    "firstNodePort": 31000,
    "annotations": {"host": "$(POD_NAME).example", "index": "$(POD_INDEX)"},
}
VALID = [
    INSIDE | {"tls": "off", "auth": ["none"]},
    OUTSIDE | {"tlsSecretName": "own", "clientCaSecretName": "clients", "podServices": SERVICES},
]
# The listeners, and the messages of which the error has one.
INVALID = [
    ([INSIDE, INSIDE | {"port": 9095}], ["is taken", "Duplicate value"]),
    ([INSIDE, INSIDE | {"name": "c"}], ["is taken", "its own port"]),
    ([INSIDE | {"name": "kafka"}], ["is taken"]),
    ([INSIDE | {"port": 9070}], ["is taken", "are taken"]),
    ([INSIDE | {"advertisedAddress": "example"}], ["advertisedAddress"]),
    ([INSIDE | {"advertisedAddress": "$(POD_NAME)&tls=off"}], ["advertisedAddress"]),
    ([INSIDE | {"tls": "node"}], ["the node's TLS needs"]),
    ([INSIDE | {"tls": "off", "tlsSecretName": "own"}], ["tls excludes tlsSecretName"]),
    ([INSIDE | {"clientCaSecretName": "clients"}], ["needs tlsSecretName"]),
    ([INSIDE | {"auth": []}], ["/0/auth", "[0].auth"]),
    ([INSIDE | {"auth": ["gssapi"]}], ["/auth/0", "auth[0]"]),
    ([INSIDE | {"auth": ["none", "plain"]}], ["excludes other methods"]),
    ([INSIDE | {"auth": ["certificate"]}], ["needs clientCaSecretName"]),
    ([INSIDE | {"auth": ["plain"]}], ["needs auth.secretName", "needs adminTokenSecretRef"]),
    ([INSIDE | {"podServices": SERVICES}], ["needs advertisedAddress"]),
    ([OUTSIDE | {"podServices": SERVICES}], ["authDisabled"]),
    ([OUTSIDE | {"podServices": SERVICES | {"type": "ClusterIP"}}], ["firstNodePort needs"]),
    (
        [OUTSIDE | {"podServices": SERVICES | {"loadBalancerSourceRanges": ["10.0.0.0/8"]}}],
        ["needs the type LoadBalancer"],
    ),
]


@pytest.fixture(scope="module")
def objects():
    return render({"kafka": {"listeners": VALID}, "networkPolicy": {"enabled": True}})


@pytest.fixture(scope="module")
def create_cluster(kubernetes):
    """Lets the API server validate a SprawlCluster with these listeners."""
    install_definitions(kubernetes)
    args = ["--filename=-", "--dry-run=server", f"--namespace={kubernetes.new_namespace()}"]

    def create(listeners):
        text = json.dumps(example("cluster", kafka={"listeners": listeners}))
        return kubernetes.kubectl("create", *args, input=text, check=False)

    return create


def test_listeners_become_one_flag(objects):
    inside, outside = node_flags(objects)["kafka-listeners"].split(",")
    host = "$(POD_NAME).sprawl-headless.brokers.svc.cluster.local"
    assert inside == f"a://:9093?advertise={host}&tls=off&auth=none"
    assert outside.split("&") == [
        "b://:9094?advertise=example:3100$(POD_INDEX)",
        "cert=/etc/sprawl/kafka-b/tls.crt",
        "key=/etc/sprawl/kafka-b/tls.key",
        "client-ca=/etc/sprawl/kafka-b-ca/ca.crt",
    ]
    assert "kafka-listeners" not in node_flags(render())


def test_each_pod_is_reachable_through_a_service_of_its_own(objects):
    (container,) = node_template(objects)["spec"]["containers"]
    assert {"name": "kafka-b", "containerPort": 9094, "protocol": "TCP"} in container["ports"]
    admitted = objects["NetworkPolicy/sprawl"]["spec"]["ingress"][1]["ports"]
    assert {9093, 9094} <= {one["port"] for one in admitted}
    for index in range(3):
        pod = f"sprawl-{index}"
        metadata, spec = (objects[f"Service/{pod}-b"][part] for part in ("metadata", "spec"))
        assert metadata["annotations"] == {"host": f"{pod}.example", "index": str(index)}
        assert spec["selector"]["statefulset.kubernetes.io/pod-name"] == pod
        port = {"name": "kafka", "port": 9094, "targetPort": "kafka-b", "nodePort": 31000 + index}
        assert (spec["type"], spec["ports"]) == ("NodePort", [port])
        assert f"Service/{pod}-a" not in objects


def test_names_of_services_must_fit():
    listener = OUTSIDE | {"name": "n" * 9, "podServices": SERVICES}
    values = {"fullnameOverride": "n" * 52, "kafka": {"listeners": [listener]}}
    assert "exceed 63 characters" in helm("template", "sprawl", CHART, values=values).stderr


def test_operator_takes_the_listeners_of_the_chart(create_cluster):
    result = create_cluster(VALID)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(("listeners", "messages"), INVALID)
def test_chart_and_operator_reject_invalid_listeners(create_cluster, listeners, messages):
    rendered = helm("template", "sprawl", CHART, values={"kafka": {"listeners": listeners}})
    for result in (rendered, create_cluster(listeners)):
        assert result.returncode != 0
        assert any(message in result.stderr for message in messages), result.stderr
