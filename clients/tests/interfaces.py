"""Describes each public interface as a set of lines. An addition changes no existing line.

`interfaces.py RELEASE` records them all in released/RELEASE.
"""

import json
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[2]
RELEASED = Path(__file__).with_name("released")
SDKS = ("go", "java", "node", "python")

Json = dict[str, Any]


def describe(name: str) -> set[str]:
    if name in SDKS:
        command = [str(ROOT / "clients" / name / "check"), "interface"]
        return set(subprocess.check_output(command, text=True).splitlines())
    return set(SCHEMAS[name]())


def proto() -> Iterator[str]:
    command = ["buf", "build", "--exclude-imports", "--exclude-source-info", "-o", "-#format=json"]
    for file in json.loads(subprocess.check_output(command, cwd=ROOT / "clients/proto"))["file"]:
        yield f"{file['name']} {file['syntax']} package {file['package']}"
        for option, value in file.get("options", {}).items():
            yield f"{file['name']} option {option} = {value}"
        # Generated code is imported by file, so a type cannot move to another one.
        for line in _proto_scope(f"{Path(file['name']).stem}:", file):
            yield line.replace(f".{file['package']}.", "")


def _proto_scope(prefix: str, scope: Json) -> Iterator[str]:
    for service in scope.get("service", []):
        for rpc in service["method"]:
            request = "stream " * rpc.get("clientStreaming", False) + rpc["inputType"]
            response = "stream " * rpc.get("serverStreaming", False) + rpc["outputType"]
            yield f"{prefix}{service['name']}.{rpc['name']}({request}) {response}"
    for enum in scope.get("enumType", []):
        for value in enum["value"]:
            yield f"{prefix}{enum['name']}.{value['name']} = {value['number']}"
    for message in scope.get("messageType", []) + scope.get("nestedType", []):
        yield prefix + message["name"]
        yield from _proto_scope(f"{prefix}{message['name']}.", message)
    for field in scope.get("field", []):
        kind = field.get("typeName") or field["type"].removeprefix("TYPE_").lower()
        if field["label"] == "LABEL_REPEATED":
            kind = f"repeated {kind}"
        elif field.get("proto3Optional"):
            kind = f"optional {kind}"
        elif "oneofIndex" in field:
            kind += f" in {scope['oneofDecl'][field['oneofIndex']]['name']}"
        yield f"{prefix}{field['name']} = {field['number']} {kind}"


def chart() -> Iterator[str]:
    folder = ROOT / "deploy/helm/sprawl"
    schema = json.loads((folder / "values.schema.json").read_text())
    values = yaml.safe_load((folder / "values.yaml").read_text())
    for name, definition in schema.pop("definitions").items():
        yield from _schema(f"#{name}", definition)
    yield from _schema("values", schema, values)
    yield from _defaults("values", values)


def crds() -> Iterator[str]:
    folder = ROOT / "deploy/operator"
    version = tomllib.loads((folder / "Cargo.toml").read_text())["package"]["version"]
    # The default image follows the operator's version.
    text = (folder / "crds/sprawl.yaml").read_text().replace(f"sprawl:{version}", "sprawl:VERSION")
    for definition in yaml.safe_load_all(text):
        spec = definition["spec"]
        kind = spec["names"]["kind"]
        yield f"{kind} {spec['group']} {spec['scope']}"
        for key, names in spec["names"].items():
            for name in names if isinstance(names, list) else [names]:
                yield f"{kind} {key} {name}"
        for served in (one for one in spec["versions"] if one["served"]):
            path = f"{kind.removeprefix('Sprawl')}/{served['name']}"
            for name, subresource in served["subresources"].items():
                yield f"{path} /{name}"
                yield from _defaults(f"{path} /{name}", subresource)
            for column in served["additionalPrinterColumns"]:
                yield f"{path} column {column['name']} {column['jsonPath']}"
            yield from _schema(path, served["schema"]["openAPIV3Schema"])


def _schema(path: str, schema: Json, defaults: object = None) -> Iterator[str]:
    """A field's constraints share a line, so that a new constraint counts as a change."""
    rest = {k: v for k, v in schema.items() if k not in ("description", "title", "$schema")}
    given = defaults if isinstance(defaults, dict) else {}
    for name, child in rest.pop("properties", {}).items():
        yield from _schema(f"{path}.{name}", child, given.get(name))
    for key, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(rest.get(key), dict):
            yield from _schema(path + suffix, rest.pop(key))
    if "enum" in rest:
        yield from (f"{path} accepts {json.dumps(value)}" for value in rest["enum"])
        rest["enum"] = True
    if "default" in rest:
        yield from _defaults(path, rest.pop("default"))
    for validation in rest.pop("x-kubernetes-validations", []):
        yield f"{path} rule {validation['rule']}"
    if required := sorted(set(rest.pop("required", [])) - set(given)):
        rest["required"] = required
    yield " ".join([path, *(f"{key}={rest[key]}" for key in sorted(rest))])


def _defaults(path: str, value: object) -> Iterator[str]:
    if isinstance(value, dict):
        for key, child in value.items():
            yield from _defaults(f"{path}.{key}", child)
    else:
        yield f"{path} = {json.dumps(value, sort_keys=True)}"


SCHEMAS = {"proto": proto, "chart": chart, "crds": crds}


def record(release: str) -> None:
    described = {name: describe(name) for name in (*SDKS, *SCHEMAS)}
    (RELEASED / release).mkdir(parents=True)
    for name, lines in described.items():
        (RELEASED / release / f"{name}.txt").write_text("\n".join(sorted(lines)) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: .ci/clients record RELEASE")
    record(sys.argv[1])
