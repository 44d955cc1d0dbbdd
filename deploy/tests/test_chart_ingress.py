"""The chart's Ingress, and the values that it passes on to Services and pods."""

import pytest
from test_chart import CHART, EVERYTHING, helm, node_template, render


@pytest.mark.parametrize("values", [{}, {"ingress": None}])
def test_there_is_no_ingress_without_a_host(values):
    assert "Ingress/sprawl" not in render(values)


def test_ingress_leads_to_the_http_port_of_the_client_service():
    objects = render({"fullnameOverride": "bus", "ingress": {"host": "bus.example"}})
    backend = {"service": {"name": "bus", "port": {"name": "http"}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    rule = {"host": "bus.example", "http": {"paths": paths}}
    assert objects["Ingress/bus"]["spec"] == {"rules": [rule]}
    assert "http" in [port["name"] for port in objects["Service/bus"]["spec"]["ports"]]


def test_ingress_has_class_certificate_and_annotations():
    values = {"host": "bus.example", "className": "edge", "tlsSecretName": "public"}
    ingress = render({"ingress": values | {"annotations": {"timeout": "60"}}})["Ingress/sprawl"]
    assert ingress["metadata"]["annotations"] == {"timeout": "60"}
    assert ingress["spec"]["ingressClassName"] == "edge"
    assert ingress["spec"]["tls"] == [{"hosts": ["bus.example"], "secretName": "public"}]


@pytest.mark.parametrize(
    ("ingress", "message"),
    [({"className": "edge"}, "need ingress.host"), ({"host": "https://a"}, "match pattern")],
)
def test_invalid_ingress_is_rejected(ingress, message):
    result = helm("template", "sprawl", CHART, values={"ingress": ingress})
    assert result.returncode != 0 and message in result.stderr


def test_only_the_client_service_is_annotated():
    objects = render({"service": {"annotations": {"internal": "true"}}})
    assert objects["Service/sprawl"]["metadata"]["annotations"] == {"internal": "true"}
    assert "annotations" not in objects["Service/sprawl-headless"]["metadata"]


def test_extra_volume_is_mounted():
    pod = node_template(render(EVERYTHING))["spec"]
    assert EVERYTHING["extraVolumes"][0] in pod["volumes"]
    assert EVERYTHING["extraVolumeMounts"][0] in pod["containers"][0]["volumeMounts"]


def test_sidecars_outlive_the_node() -> None:
    sidecars = [{"name": name, "image": "busybox", "args": ["a: b"]} for name in ("one", "two")]
    pod = node_template(render({"sidecars": sidecars}))["spec"]
    assert pod["initContainers"] == [one | {"restartPolicy": "Always"} for one in sidecars]
    assert "initContainers" not in node_template(render())["spec"]
