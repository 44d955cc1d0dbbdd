"""The environment variables and volume files that a pod takes from the API."""

import base64
import re

from .api import API_PORT
from .images import PROGRAMS
from .sandbox import GATEWAY

NODE_CAPACITY = {"cpu": "1000", "memory": "4Ti", "ephemeral-storage": "4Ti", "pods": "110"}
UNITS = {"": 1, "m": 1e-3}
UNITS |= {unit: 1000**power for power, unit in enumerate("kMGT", 1)}
UNITS |= {f"{unit}i": 1024**power for power, unit in enumerate("KMGT", 1)}


class MissingInputError(Exception):
    """A required Secret, ConfigMap or key does not exist. The pod waits for it."""


def parse_quantity(text):
    number, unit = re.fullmatch(r"([\d.]+)(\w*)", str(text)).groups()
    return float(number) * UNITS[unit]


def expand(text, variables):
    """Replaces `$(NAME)`. As in Kubernetes, an unknown name stays, and `$$` is an escaped `$`."""

    def replace(match):
        return "$" if match[0] == "$$" else variables.get(match[1], match[0])

    return re.sub(r"\$\$|\$\(([^)]+)\)", replace, text)


class PodInputs:
    def __init__(self, api, pod):
        self._api = api
        self._pod = pod
        self._namespace = f"/api/v1/namespaces/{pod['metadata']['namespace']}"

    def environment(self, container):
        variables = {"PATH": PROGRAMS, "HOSTNAME": self._pod["metadata"]["name"]}
        variables |= self._service_links()
        for source in container.get("envFrom", []):
            kind = "secrets" if "secretRef" in source else "configmaps"
            data = self._data(kind, source.get("secretRef") or source["configMapRef"])
            variables |= {source.get("prefix", "") + k: v.decode() for k, v in data.items()}
        for variable in container.get("env", []):
            if "valueFrom" not in variable:
                variables[variable["name"]] = expand(variable.get("value", ""), variables)
            elif (value := self._value(variable["valueFrom"], container)) is not None:
                variables[variable["name"]] = value
        return variables

    def files(self, volume):
        """Returns the contents of a volume, or of a source of a projected volume, by path."""
        if "projected" in volume:
            sources = volume["projected"]["sources"]
            return {path: data for s in sources for path, data in self.files(s).items()}
        if "downwardAPI" in volume:
            return {i["path"]: self._value(i).encode() for i in volume["downwardAPI"]["items"]}
        if "serviceAccountToken" in volume:
            account = self._pod["spec"]["serviceAccountName"]
            issued = self._api.create(f"{self._namespace}/serviceaccounts/{account}/token", {})
            return {volume["serviceAccountToken"]["path"]: issued["status"]["token"].encode()}
        if "secret" not in volume and "configMap" not in volume:
            raise NotImplementedError(f"the kubelet stand-in does not support the volume {volume}")
        kind = "secrets" if "secret" in volume else "configmaps"
        source = volume.get("secret") or volume["configMap"]
        data = self._data(kind, source)
        if "items" not in source:
            return data
        files = {item["path"]: _key(data, item["key"], source) for item in source["items"]}
        return {path: content for path, content in files.items() if content is not None}

    def _service_links(self):
        links = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        if self._pod["spec"].get("enableServiceLinks", True):
            for service in self._api.get(f"{self._namespace}/services")["items"]:
                if (address := service["spec"].get("clusterIP", "None")) != "None":
                    name = service["metadata"]["name"].upper().replace("-", "_")
                    port = str(service["spec"]["ports"][0]["port"])
                    links[f"{name}_SERVICE_HOST"] = address
                    links[f"{name}_SERVICE_PORT"] = port
                    links[f"{name}_PORT"] = f"tcp://{address}:{port}"
        return links

    def _value(self, source, container=None):
        if "fieldRef" in source:
            return self._field(source["fieldRef"]["fieldPath"])
        if reference := source.get("resourceFieldRef"):
            group, resource = reference["resource"].split(".")
            fallback = NODE_CAPACITY[resource] if group == "limits" else 0
            amount = parse_quantity(container["resources"].get(group, {}).get(resource, fallback))
            return str(int(-(-amount // (parse_quantity(reference.get("divisor", 1)) or 1))))
        kind = "secrets" if "secretKeyRef" in source else "configmaps"
        reference = source.get("secretKeyRef") or source["configMapKeyRef"]
        value = _key(self._data(kind, reference), reference["key"], reference)
        return None if value is None else value.decode()

    def _field(self, path):
        if match := re.fullmatch(r"metadata\.(\w+)\['(.+)'\]", path):
            return self._pod["metadata"].get(match[1], {}).get(match[2], "")
        section, field = path.split(".")
        return self._pod[section][field]

    def _data(self, kind, reference):
        name = reference.get("secretName") or reference["name"]
        found = self._api.find(f"{self._namespace}/{kind}/{name}")
        if found is None and not reference.get("optional"):
            raise MissingInputError(f"{kind}/{name} not found")
        decode = base64.b64decode if kind == "secrets" else str.encode
        return {key: decode(value) for key, value in (found or {}).get("data", {}).items()}


def _key(data, key, reference):
    if key not in data and not reference.get("optional"):
        raise MissingInputError(f"key {key} not found in {reference}")
    return data.get(key)
