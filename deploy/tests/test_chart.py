"""The Helm chart: its manifests, their installation, and their commands on the real binaries."""

import contextlib
import http.client
import json
import os
import re
import ssl
import subprocess
import sys
import textwrap
import tomllib
from pathlib import Path

import pytest
import yaml
from kube.sandbox import Sandbox
from nodes import BINARIES, wait_for

ROOT = Path(__file__).parents[2]
CHART = ROOT / "deploy/helm/sprawl"
PRODUCTION = yaml.safe_load((CHART / "values-production.yaml").read_text())
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}

# The production values with every remaining feature. No test reaches the S3 endpoint.
EVERYTHING = PRODUCTION | {
    "config": {"shards": 2, "max_topics": 2000000, "learning_rate": 0.25, "compress_peers": True}
    | {"cors_origins": ["https://a.example", "https://b.example"]},
    "tls": {"secretName": "sprawl-tls", "clientCaSecretName": "sprawl-tls"}
    | {"clientSecretName": "sprawl-client", "serverName": "localhost"},
    "s3": {"bucket": "messages", "region": "eu-west-1", "endpoint": "http://127.0.0.1:9000"}
    | {"secretName": "sprawl-s3", "prefix": "team/prod", "addressing": "path"},
    "kafka": {
        "enabled": True,
        "advertisedAddress": "$(POD_NAME).kafka.example:9092",
        "podServices": {"enabled": True, "annotations": {"hostname": "$(POD_NAME).kafka.example"}},
        "listeners": [
            {"name": "inside", "port": 9093, "auth": ["certificate"]},
            {"name": "outside", "port": 9094, "auth": ["plain", "certificate"]}
            | {"tlsSecretName": "sprawl-tls", "clientCaSecretName": "sprawl-tls"}
            | {"advertisedAddress": "k$(POD_INDEX).example", "podServices": {"type": "NodePort"}},
        ],
    },
    "connectors": {"allow": ["db.example:5432", "[fd00::1]:443"]},
    "mqtt": {"enabled": True},
    "grpc": {"enabled": True},
    "networkPolicy": {"enabled": True, "clients": [{"podSelector": {"matchLabels": {"a": "b"}}}]},
    "serviceMonitor": PRODUCTION["serviceMonitor"]
    | {"labels": {"release": "prometheus"}, "relabelings": [{"targetLabel": "a"}]}
    | {"metricRelabelings": [{"targetLabel": "b"}]},
    "extraEnv": [{"name": "OTEL_RESOURCE_ATTRIBUTES", "value": "k8s.pod.name=$(POD_NAME)"}],
    "extraEnvFrom": [{"secretRef": {"name": "more", "optional": True}}],
    "extraVolumes": [{"name": "audit", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "audit", "mountPath": "/var/log/sprawl"}],
    "service": {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"]},
    "ingress": {"host": "bus.example", "className": "edge", "tlsSecretName": "public"},
    "serviceAccount": {"annotations": {"role": "archive"}},
    "persistence": {"storageClass": "fast", "annotations": {"a": "b"}},
    "imagePullSecrets": [{"name": "registry"}],
    "affinity": {"nodeAffinity": {}},
    "nodeSelector": {"pool": "brokers"},
    "tolerations": [{"key": "brokers", "operator": "Exists"}],
    "podLabels": {"team": "platform"},
    "podAnnotations": {"a": "b"},
}
AUTHENTICATION = "auth.secretName=a,peerTls.secretName=a,clusterKey.secretName=a"
PROFILES = {"default": {}, "production": PRODUCTION, "everything": EVERYTHING}


def helm(*args, values=None):
    command = ["helm", *args, "--namespace=brokers", "--values=-"]
    environment = os.environ | {"KUBECONFIG": os.devnull}
    text = json.dumps(values or {})
    return subprocess.run(
        command, input=text, env=environment, capture_output=True, text=True, check=False
    )


def render(values=None, *settings):
    """Returns the objects of the release `sprawl`, by `KIND/NAME`."""
    result = helm("template", "sprawl", CHART, *(f"--set={s}" for s in settings), values=values)
    assert result.returncode == 0, result.stderr
    objects = filter(None, yaml.safe_load_all(result.stdout))
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in objects}


def node_template(objects):
    return objects["StatefulSet/sprawl"]["spec"]["template"]


def node_flags(objects):
    args = node_template(objects)["spec"]["containers"][0]["args"]
    return dict(arg.removeprefix("--").split("=", 1) for arg in args)


def selects(selector, item):
    return selector.items() <= item["metadata"]["labels"].items()


@pytest.mark.parametrize("profile", PROFILES)
def test_lint_passes(profile):
    result = helm("lint", "--strict", CHART, values=PROFILES[profile])
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(("own", "other"), [("east", "west"), ("west", "east")])
def test_mirrored_cluster_has_a_restricted_address_and_the_token_of_the_other(own, other):
    files = [f"--values={CHART}/values-{name}.yaml" for name in ("production", own)]
    result = helm("lint", "--strict", CHART, *files)
    assert result.returncode == 0, result.stdout + result.stderr
    values = yaml.safe_load((CHART / f"values-{own}.yaml").read_text())
    values["serviceMonitor"] |= PRODUCTION["serviceMonitor"]
    objects = render(PRODUCTION | values)
    service = objects["Service/sprawl"]["spec"]
    flags = node_flags(objects)
    assert service["type"] == "LoadBalancer" and service["loadBalancerSourceRanges"]
    assert {"tls-cert", "admin-token-file", "connector-secrets-dir"} <= set(flags)
    volumes = {one["name"]: one for one in node_template(objects)["spec"]["volumes"]}
    assert volumes["connectors"]["secret"]["secretName"] == f"sprawl-mirror-{other}"


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({}, ["500m"]),
        ({"resources": {"requests": {"cpu": 4}, "limits": None}}, ["4"]),
        ({"resources": {"limits": {"cpu": 2}}}, []),
        ({"config": {"cpu_allowance": 2}}, []),
        ({"extraEnv": [{"name": "SPRAWL_CPU_ALLOWANCE", "value": "3"}]}, ["3"]),
    ],
)
def test_cpu_request_is_the_default_allowance(values, expected):
    env = node_template(render(values))["spec"]["containers"][0]["env"]
    assert [one["value"] for one in env if one["name"] == "SPRAWL_CPU_ALLOWANCE"] == expected


def test_default_image_has_the_version_of_the_binary():
    version = subprocess.check_output([BINARIES / "sprawl", "--version"], text=True).split()[1]
    assert node_template(render())["spec"]["containers"][0]["image"] == f"sprawl:{version}"


def test_digest_replaces_the_tag():
    digest = "sha256:" + "a" * 64
    objects = render({"image": {"tag": "1", "digest": digest}})
    assert node_template(objects)["spec"]["containers"][0]["image"] == f"sprawl@{digest}"


def test_scaling_keeps_the_pod_template():
    assert node_template(render(EVERYTHING)) == node_template(render(EVERYTHING, "replicaCount=7"))


def test_config_change_replaces_the_pods():
    assert node_template(render()) != node_template(render({"config": {"shards": 2}}))


@pytest.mark.parametrize(("replicas", "named"), [(1, 1), (2, 2), (3, 3), (5, 3)])
def test_seeds_are_the_first_pods_and_the_headless_service(replicas, named):
    flags = node_flags(render({"replicaCount": replicas, "clusterDomain": "k8s.example"}))
    service = "sprawl-headless.brokers.svc.k8s.example:7946"
    pods = [f"sprawl-{ordinal}.{service}" for ordinal in range(named)]
    assert flags["seeds"].split(",") == [*pods, service]
    assert "found" not in flags


def test_nodes_can_find_each_other_before_they_are_ready():
    objects = render()
    nodes = objects["StatefulSet/sprawl"]["spec"]
    assert nodes["podManagementPolicy"] == "Parallel"
    assert objects[f"Service/{nodes['serviceName']}"]["spec"]["publishNotReadyAddresses"]
    assert "publishNotReadyAddresses" not in objects["Service/sprawl"]["spec"]


def test_selectors_match_the_nodes_but_not_the_test_pod():
    objects = render(PRODUCTION)
    selectors = [
        objects["Service/sprawl"]["spec"]["selector"],
        objects["Service/sprawl-headless"]["spec"]["selector"],
        objects["PodDisruptionBudget/sprawl"]["spec"]["selector"]["matchLabels"],
        objects["NetworkPolicy/sprawl"]["spec"]["podSelector"]["matchLabels"],
    ]
    for selector in selectors:
        assert selects(selector, node_template(objects))
        assert not selects(selector, objects["Pod/sprawl-test"])


def test_pods_get_no_service_links_or_api_token():
    objects = render()
    for pod in (node_template(objects), objects["Pod/sprawl-test"]):
        assert pod["spec"]["enableServiceLinks"] is False
        assert pod["spec"]["automountServiceAccountToken"] is False


def test_service_monitor_selects_only_the_headless_service():
    objects = render(EVERYTHING)
    selector = objects["ServiceMonitor/sprawl"]["spec"]["selector"]["matchLabels"]
    services = {name: item for name, item in objects.items() if item["kind"] == "Service"}
    matched = [name for name, service in services.items() if selects(selector, service)]
    assert matched == ["Service/sprawl-headless"]


def test_kafka_advertises_each_pod():
    host = "$(POD_NAME).sprawl-headless.brokers.svc.cluster.local"
    assert node_flags(render(PRODUCTION))["kafka-advertise-addr"] == host
    assert "kafka-port" not in node_flags(render())
    objects = render(EVERYTHING)
    for pod in ("sprawl-0", "sprawl-1", "sprawl-2"):
        service = objects[f"Service/{pod}"]
        assert service["spec"]["selector"]["statefulset.kubernetes.io/pod-name"] == pod
        assert service["metadata"]["annotations"] == {"hostname": f"{pod}.kafka.example"}


@pytest.mark.parametrize(("name", "port"), [("mqtt", 1883), ("grpc", 9090)])
def test_listener_is_off_by_default_and_reachable_when_enabled(name, port):
    default = render({"networkPolicy": {"enabled": True}})
    assert f"{name}-port" not in node_flags(default)
    objects = render({name: {"enabled": True}, "networkPolicy": {"enabled": True}})
    assert node_flags(objects)[f"{name}-port"] == str(port)
    (container,) = node_template(objects)["spec"]["containers"]
    assert {"name": name, "containerPort": port, "protocol": "TCP"} in container["ports"]
    for service in ("Service/sprawl", "Service/sprawl-headless"):
        exposed = {"name": name, "port": port, "targetPort": name}
        assert exposed in objects[service]["spec"]["ports"]
        assert exposed not in default[service]["spec"]["ports"]
    admitted = {"port": port, "protocol": "TCP"}
    assert admitted in objects["NetworkPolicy/sprawl"]["spec"]["ingress"][1]["ports"]
    assert admitted not in default["NetworkPolicy/sprawl"]["spec"]["ingress"][1]["ports"]


@pytest.mark.parametrize(
    ("zones", "hosts", "expected"),
    [
        ("required", "preferred", {"zone": "DoNotSchedule", "hostname": "ScheduleAnyway"}),
        ("none", "required", {"hostname": "DoNotSchedule"}),
        ("none", "none", {}),
    ],
)
def test_spreading(zones, hosts, expected):
    pod = node_template(render({"spread": {"zones": zones, "hosts": hosts}}))["spec"]
    rules = pod.get("topologySpreadConstraints", [])
    assert {r["topologyKey"].split("/")[1]: r["whenUnsatisfiable"] for r in rules} == expected


def test_connectors_get_their_allow_list_and_every_key_of_their_secret():
    assert not [flag for flag in node_flags(render()) if flag.startswith("connector")]
    objects = render({"connectors": {"allow": ["db:5432", "[fd00::1]:443"], "secretName": "keys"}})
    flags = node_flags(objects)
    pod = node_template(objects)["spec"]
    assert flags["connector-allow"] == "db:5432,[fd00::1]:443"
    mounts = {one["mountPath"]: one["name"] for one in pod["containers"][0]["volumeMounts"]}
    volumes = {one["name"]: one for one in pod["volumes"]}
    secret = volumes[mounts[flags["connector-secrets-dir"]]]["secret"]
    assert secret["secretName"] == "keys" and "items" not in secret


def test_config_file_keeps_types():
    config = EVERYTHING["config"] | {"log_level": 'a"b\\c<d>'}
    text = render({"config": config})["ConfigMap/sprawl-config"]["data"]["sprawl.toml"]
    assert tomllib.loads(text) == config
    assert "max_topics = 2000000\n" in text


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("replicas=3", "'replicas' not allowed"),
        ("replicaCount=0", "/replicaCount"),
        ("replicaCount=three", "/replicaCount"),
        ("persistence.size=10GB", "/persistence/size"),
        ("resources.limits.memory=1GiB", "/resources/limits/memory"),
        ("tls.enabled=true", "'enabled' not allowed"),
        ("peerTls.mode=optional", "/peerTls/mode"),
        ("spread.zones=always", "/spread/zones"),
        ("s3.bucket=b,s3.endpoint=minio:9000", "/s3/endpoint"),
        ("zone.fieldPath=eu-west-1a", "/zone/fieldPath"),
        ("config.log-level=debug", "log-level"),
        ("config.tls.cert=a", "/config/tls"),
        ("extraEnv[0].name=A,extraEnv[0].value=1", "/extraEnv/0/value"),
        (r"podLabels.app\.kubernetes\.io/name=a", "app.kubernetes.io/name"),
        ("fullnameOverride=a.b", "cannot name a StatefulSet"),
        (f"fullnameOverride={'a' * 53}", "at most 52"),
        ("shutdownDelaySeconds=60", "greater than shutdownDelaySeconds"),
        ("s3.bucket=b,s3.addressing=host", "/s3/addressing"),
        ("s3.secretName=a", "need s3.bucket"),
        ("auth.secretName=a", "needs peerTls.secretName"),
        ("peerTls.secretName=a", "needs clusterKey.secretName"),
        ("tls.clientCaSecretName=a", "need tls.secretName"),
        ("tls.secretName=a,tls.clientSecretName=a", "needs tls.clientCaSecretName"),
        ("tls.secretName=a,tls.clientCaSecretName=a", "needs tls.clientSecretName"),
        ("tls.secretName=a,tls.clientCaSecretName=a,tls.mode=optional", "clientAuth=optional"),
        (f"{AUTHENTICATION},serviceMonitor.enabled=true", "needs serviceMonitor.tokenSecretName"),
        ("kafka.podServices.enabled=true", "need kafka.enabled"),
        ("kafka.enabled=true,kafka.podServices.enabled=true", "needs kafka.advertisedAddress"),
        ("kafka.enabled=true,kafka.advertisedAddress=kafka.example", "must differ between pods"),
        (f"{AUTHENTICATION},authDisabled=true", "authDisabled excludes auth.secretName"),
        ("mqtt.port=1", "'port' not allowed"),
        ("config.grpc_port=1", "config.grpc_port is managed by the chart"),
        ("config.kafka_listeners=a", "config.kafka_listeners is managed by the chart"),
        ("config.admin_token=a", "config.admin_token is a secret"),
        ("config.found=true", "config.found is managed by the chart"),
        ("decommissioned={sprawl-2}", "replicaCount includes sprawl-2"),
    ],
)
def test_bad_values_are_rejected(settings, message):
    result = helm("template", "sprawl", CHART, f"--set={settings}")
    assert result.returncode != 0
    assert message in result.stderr


def service_monitor_definition():
    """Returns a CRD with only the fields that the chart uses, so that any other is an error."""

    def fields(*strings, **others):
        return {"type": "object", "properties": dict.fromkeys(strings, string) | others}

    def array(items):
        return {"type": "array", "items": items}

    string = {"type": "string"}
    key = fields("name", "key")
    rules = array(fields("action", "targetLabel", "replacement", sourceLabels=array(string)))
    endpoint = fields(
        *("port", "path", "scheme", "interval", "scrapeTimeout"),
        tlsConfig=fields(
            "serverName", ca=fields(secret=key), cert=fields(secret=key), keySecret=key
        ),
        authorization=fields("type", credentials=key),
        relabelings=rules,
        metricRelabelings=rules,
    )
    selector = fields(matchLabels={"type": "object", "additionalProperties": string})
    schema = fields(spec=fields("jobLabel", selector=selector, endpoints=array(endpoint)))
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
            "versions": [version],
        },
    }


@pytest.fixture(scope="module")
def service_monitors(kubernetes):
    definition = service_monitor_definition()
    kubernetes.kubectl("apply", "--filename=-", input=json.dumps(definition))
    path = "/apis/monitoring.coreos.com/v1/servicemonitors"
    wait_for("the ServiceMonitor API", lambda: kubernetes.api.find(path))


def names(kubernetes, namespace, resource):
    items = kubernetes.api.get(f"/api/v1/namespaces/{namespace}/{resource}")["items"]
    return sorted(item["metadata"]["name"] for item in items)


@pytest.mark.usefixtures("service_monitors")
@pytest.mark.parametrize("profile", PROFILES)
def test_installs_under_strict_validation_and_the_restricted_standard(kubernetes, profile):
    namespace = kubernetes.new_namespace(RESTRICTED)
    release = ["sprawl", CHART, f"--namespace={namespace}", "--values=-"]
    values = json.dumps(PROFILES[profile])
    notes = kubernetes.helm("install", *release, input=values).stdout
    assert ("authentication is off" in notes) == (profile == "default")
    pods = ["sprawl-0", "sprawl-1", "sprawl-2"]
    wait_for("the pods", lambda: names(kubernetes, namespace, "pods") == pods, 90)

    # The rendered manifests include the test pod, which needs the installed service account.
    manifests = kubernetes.helm("template", *release, input=values).stdout
    strict = ["--server-side", "--field-manager=helm", "--dry-run=server", "--validate=strict"]
    kubernetes.kubectl("apply", *strict, "--warnings-as-errors", "--filename=-", input=manifests)

    kubernetes.helm("uninstall", "sprawl", f"--namespace={namespace}")
    wait_for("the pods to go", lambda: not names(kubernetes, namespace, "pods"), 90)
    claims = names(kubernetes, namespace, "persistentvolumeclaims")
    assert claims == [f"data-{pod}" for pod in pods]


def test_scaling_down_needs_decommissioned_nodes(kubernetes):
    namespace = kubernetes.new_namespace()
    path = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/sprawl"

    def upgrade(settings, check=True):
        release = ["sprawl", CHART, f"--namespace={namespace}", f"--set={settings}"]
        return kubernetes.helm("upgrade", "--install", *release, check=check)

    upgrade("replicaCount=5")
    rejected = upgrade("replicaCount=3,decommissioned={sprawl-4}", check=False)
    assert "sprawlctl cluster decommission sprawl-3" in rejected.stderr
    assert kubernetes.api.get(path)["spec"]["replicas"] == 5
    upgrade("replicaCount=3,decommissioned={sprawl-3,sprawl-4}")
    assert kubernetes.api.get(path)["spec"]["replicas"] == 3


def test_upgrade_is_rejected_while_a_pod_is_not_ready(kubernetes):
    namespace = kubernetes.new_namespace()
    release = ["sprawl", CHART, f"--namespace={namespace}"]
    path = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/sprawl"

    def status(field):
        return kubernetes.api.get(path)["status"].get(field)

    kubernetes.helm("install", *release)
    wait_for("the pods", lambda: status("replicas") == 3, 90)
    ready = '{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}'
    for pod in ("pod/sprawl-1", "pod/sprawl-2"):
        kubernetes.kubectl("patch", pod, "-n", namespace, "--subresource=status", "-p", ready)
    wait_for("two ready pods", lambda: status("readyReplicas") == 2)
    rejected = kubernetes.helm("upgrade", *release, "--set=image.tag=next", check=False)
    assert "only 2 of 3 pods are ready" in rejected.stderr
    kubernetes.helm("upgrade", *release, "--set=image.tag=next,upgradeWhileUnready=true")


def test_volume_size_changes_without_replacing_pods(kubernetes):
    namespace = kubernetes.new_namespace()
    release = ["sprawl", CHART, f"--namespace={namespace}"]
    path = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/sprawl"

    def pods():
        items = kubernetes.api.get(f"/api/v1/namespaces/{namespace}/pods")["items"]
        return {pod["metadata"]["uid"] for pod in items}

    def has_current_pods():
        return kubernetes.api.get(path)["status"].get("updatedReplicas") == 3

    kubernetes.helm("install", *release)
    wait_for("the pods", has_current_pods, 90)
    before = pods()
    kubernetes.kubectl("delete", "statefulset/sprawl", "--cascade=orphan", "-n", namespace)
    kubernetes.helm("upgrade", *release, "--set=persistence.size=20Gi")
    wait_for("the pods to be adopted", has_current_pods, 90)
    (claim,) = kubernetes.api.get(path)["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "20Gi"
    assert pods() == before


def create_secrets(folder):
    """Returns the Secrets of docs/operating/kubernetes.md, each as a map of key to text."""
    security = [BINARIES / "sprawlctl", "security"]
    for args in (["init", "--encrypt", "--node=sprawl=localhost"], ["cert", "--client=chart"]):
        subprocess.run([*security, *args, f"--dir={folder}"], check=True, capture_output=True)

    def read(name):
        return (folder / name).read_text()

    def pair(name):
        return {"tls.crt": read(f"{name}.crt"), "tls.key": read(f"{name}.key")}

    return {
        "sprawl-tls": pair("nodes/sprawl/api") | {"ca.crt": read("ca.crt")},
        "sprawl-peer-tls": pair("nodes/sprawl/peer") | {"ca.crt": read("peer-ca.crt")},
        "sprawl-keys": {name: read(name) for name in ("cluster.key", "admin.token", "root.key")},
        "sprawl-client": pair("clients/chart"),
        "sprawl-s3": {"accessKey": "access", "secretKey": "secret"},
    }


def local_command(pod, objects, secrets, root):
    """Returns the arguments and variables of a pod's container, with its volumes under `root`."""
    (container,) = pod["spec"]["containers"]
    volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
    for mount in container["volumeMounts"]:
        folder = Path(f"{root}{mount['mountPath']}")
        volume = volumes.get(mount["name"], {})
        folder.mkdir(parents=True)
        if secret := volume.get("secret"):
            for item in secret["items"]:
                (folder / item["path"]).write_text(secrets[secret["secretName"]][item["key"]])
        elif config := volume.get("configMap"):
            for name, text in objects[f"ConfigMap/{config['name']}"]["data"].items():
                (folder / name).write_text(text)
        else:
            (folder / "lost+found").mkdir()
    fields = {"metadata.name": "sprawl-0", "metadata.namespace": "brokers"}
    fields |= {"status.podIP": "127.0.0.1", "metadata.labels['topology.kubernetes.io/zone']": "z1"}
    fields["metadata.labels['apps.kubernetes.io/pod-index']"] = "0"
    variables = {}

    def expand(text):
        text = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)
        return text.replace("=/", f"={root}/")

    for variable in container["env"]:
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": path}}:
                variables[variable["name"]] = fields[path]
            case {"secretKeyRef": {"name": name, "key": key}}:
                variables[variable["name"]] = secrets[name][key]
            case _:
                variables[variable["name"]] = expand(variable["value"])
    return [expand(arg) for arg in container["args"]], variables


class LocalNode:
    """The chart's node with every feature, in a private network without DNS or S3."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.objects = render(EVERYTHING)
        self.secrets = create_secrets(sandbox.folder / "security")
        template = node_template(self.objects)
        (self.container,) = template["spec"]["containers"]
        args, variables = local_command(template, self.objects, self.secrets, sandbox.folder / "n")
        # That variable belongs to the tests, not to the chart.
        program = ["env", "-u", "SPRAWL_BINARIES", BINARIES / "sprawl"]
        # The seeds do not exist here.
        process = sandbox.start("node", *program, *args, "--found", env=variables)

        def is_ready():
            assert process.poll() is None, sandbox.log_tail("node")
            with contextlib.suppress(OSError):
                return self.probe("readinessProbe") == 200
            return False

        wait_for("the node to be ready", is_ready, 120)

    def get(self, port_name, path, wrap=lambda connection: connection, headers=None):
        (port,) = (p["containerPort"] for p in self.container["ports"] if p["name"] == port_name)
        with contextlib.closing(http.client.HTTPConnection("localhost", port)) as client:
            client.sock = wrap(self.sandbox.connect(("127.0.0.1", port)))
            client.request("GET", path, headers=headers or {})
            response = client.getresponse()
            return response.status, response.read().decode()

    def probe(self, name):
        action = self.container[name]["httpGet"]
        return self.get(action["port"], action["path"])[0]

    def sprawlctl(self, root, args=None):
        """Runs the test pod's command, or `args` with its credentials, and returns the output."""
        pod = self.objects["Pod/sprawl-test"]
        (command, *options), variables = local_command(pod, self.objects, self.secrets, root)
        words = [BINARIES / "sprawlctl", *(args or [command]), *options]
        return self.sandbox.run(*words, env=variables).stdout


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with contextlib.closing(Sandbox(tmp_path_factory.mktemp("chart"))) as sandbox:
        yield LocalNode(sandbox)


def test_node_knows_every_variable(node):
    assert not re.search(r"SPRAWL_|MINIO_", node.sandbox.log_tail("node", 1000))


@pytest.mark.parametrize("probe", ["startupProbe", "livenessProbe", "readinessProbe"])
def test_probe_needs_no_credentials(node, probe):
    assert node.probe(probe) == 200


def test_ipv6_pod_answers_probes_and_clients_with_the_variables_of_the_image(tmp_path):
    objects = render({"bindAddress": "::"})
    args, variables = local_command(node_template(objects), objects, {}, tmp_path / "n")
    args = [arg.replace("=127.0.0.1", "=::1") for arg in args]
    image = re.search(r"^ENV (.*)", (ROOT / "deploy/docker/Dockerfile").read_text(), re.MULTILINE)
    variables = dict(pair.split("=") for pair in image[1].split()) | variables
    probe = """
        import contextlib, http.client
        for port in (9070, 9071):
            with contextlib.suppress(OSError):
                client = http.client.HTTPConnection("::1", port)
                client.request("GET", "/health/ready")
                print(client.getresponse().status)
    """
    with contextlib.closing(Sandbox(tmp_path)) as sandbox:
        process = sandbox.start("node", BINARIES / "sprawl", *args, "--found", env=variables)

        def is_ready():
            assert process.poll() is None, sandbox.log_tail("node")
            return sandbox.run(sys.executable, "-c", textwrap.dedent(probe)).stdout == "200\n200\n"

        wait_for("both ports to answer on IPv6", is_ready, 120)


def test_node_has_the_name_zone_and_kafka_address_of_its_pod(node, tmp_path):
    (member,) = json.loads(node.sprawlctl(tmp_path, ["nodes", "--output=json"]))["nodes"]
    assert (member["node_id"], member["zone"]) == ("sprawl-0", "z1")
    assert member["kafka_address"] == "sprawl-0.kafka.example:9092"


def test_command_of_the_test_pod_passes(node, tmp_path):
    assert "1000" in node.sprawlctl(tmp_path)


def test_service_monitor_settings_reach_the_metrics(node, tmp_path):
    token = node.sprawlctl(tmp_path, ["tokens", "create", "prometheus", "--role=monitor"])
    secrets = node.secrets | {"sprawl-monitor": {"token": token.strip()}}
    (endpoint,) = node.objects["ServiceMonitor/sprawl"]["spec"]["endpoints"]
    tls = endpoint["tlsConfig"]
    authorization = endpoint["authorization"]

    def read(reference):
        return secrets[reference["name"]][reference["key"]]

    context = ssl.create_default_context(cadata=read(tls["ca"]["secret"]))
    (tmp_path / "client.pem").write_text(read(tls["cert"]["secret"]) + read(tls["keySecret"]))
    context.load_cert_chain(tmp_path / "client.pem")

    def wrap(connection):
        return context.wrap_socket(connection, server_hostname=tls["serverName"])

    headers = {"Authorization": f"{authorization['type']} {read(authorization['credentials'])}"}
    status, text = node.get(endpoint["port"], endpoint["path"], wrap, headers)
    assert (endpoint["scheme"], status) == ("https", 200)
    assert "sprawl_uptime_seconds" in text
    assert node.get(endpoint["port"], endpoint["path"], wrap)[0] == 403
