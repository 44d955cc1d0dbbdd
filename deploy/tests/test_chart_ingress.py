"""The chart's Ingress, and the values that it passes on to Services and pods."""

import pytest
from test_chart import AUTHENTICATION, CHART, EVERYTHING, helm, node_template, render

OPEN = "authDisabled=true"
MUTUAL_TLS = "tls.secretName=a,tls.clientCaSecretName=a,tls.clientSecretName=a"
POD_ADDRESS = {"advertisedAddress": "$(POD_NAME).example"}
LISTENER = {"name": "out", "port": 9094, "podServices": {"type": "NodePort"}} | POD_ADDRESS


@pytest.mark.parametrize("values", [{}, {"ingress": None}])
def test_there_is_no_ingress_without_a_host(values):
    assert "Ingress/sprawl" not in render(values)


def test_ingress_leads_to_the_http_port_of_the_client_service():
    objects = render({"fullnameOverride": "bus", "ingress": {"host": "bus.example"}}, OPEN)
    backend = {"service": {"name": "bus", "port": {"name": "http"}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    rule = {"host": "bus.example", "http": {"paths": paths}}
    assert objects["Ingress/bus"]["spec"] == {"rules": [rule]}
    assert "http" in [port["name"] for port in objects["Service/bus"]["spec"]["ports"]]


def test_ingress_has_class_certificate_and_annotations():
    values = {"host": "bus.example", "className": "edge", "tlsSecretName": "public"}
    values |= {"annotations": {"timeout": "60"}}
    ingress = render({"ingress": values}, OPEN)["Ingress/sprawl"]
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


@pytest.mark.parametrize(
    "values",
    [
        {"ingress": {"host": "bus.example"}},
        {"service": {"type": "LoadBalancer"}},
        {"service": {"type": "NodePort"}},
        {"kafka": {"enabled": True, "podServices": {"enabled": True}} | POD_ADDRESS},
        {"kafka": {"listeners": [LISTENER]}},
    ],
)
def test_open_nodes_are_exposed_only_on_request(values: dict) -> None:
    result = helm("template", "sprawl", CHART, values=values)
    assert result.returncode != 0 and "would expose nodes without authentication" in result.stderr
    for remedy in (OPEN, AUTHENTICATION, MUTUAL_TLS):
        assert "StatefulSet/sprawl" in render(values, remedy)


def test_only_disabled_authentication_reaches_the_nodes() -> None:
    variable = {"name": "SPRAWL_NO_AUTHENTICATION", "value": "true"}
    assert variable in node_template(render({}, OPEN))["spec"]["containers"][0]["env"]
    assert variable not in node_template(render())["spec"]["containers"][0]["env"]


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
