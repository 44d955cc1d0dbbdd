"""The pages that come from schemas: the node's OpenAPI document, and the operator's CRDs."""

import json
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import yaml  # type: ignore[import-untyped]
from pages import ROOT, Object, code, heading_link, prose, sentences, table

sys.path.append(str(ROOT / "server/tests/interop"))

from nodes import Node

FIELD_HEADER = ["Field", "Type", "Description"]
CONSTRAINTS = {
    "default": "Default",
    "minimum": "Minimum",
    "maximum": "Maximum",
    "maxItems": "Maximum items",
    "maxLength": "Maximum length",
}
HTTP_INTRODUCTION = """
This page lists the routes of a node, and the [types](#types) of their bodies. The
[guide](../guide/http.md) shows how to use them. Each node serves the same information at
`/openapi.json`, for code generators. A permission matters only with
[authorization](../operating/security/authorization.md). An error has a
[ProblemDocument](#problemdocument) as its body, unless another type is given.
"""
OPERATOR_INTRODUCTION = """
This page lists the fields of the resources that the [operator](../operating/operator.md) manages.
You write `spec`, and the operator writes `status`. A required field of an optional object is needed
only if you set that object.
"""


def http_api(binaries: Path) -> list[str]:
    document = fetch_openapi(binaries)
    groups: dict[str, list[str]] = {}
    for path, operations in sorted(document["paths"].items()):
        for method, operation in sorted(operations.items()):
            group = groups.setdefault(f"Routes: {operation['tags'][0]}", [])
            group += [f"### `{method.upper()} {path}`", *describe_operation(operation)]
    contents = "\n".join(f"- {heading_link(heading)}" for heading in sorted(groups))
    blocks = ["# HTTP routes", HTTP_INTRODUCTION, contents]
    for heading, group in sorted(groups.items()):
        blocks += [f"## {heading}", *group]
    blocks.append("## Types")
    for name, schema in sorted(document["components"]["schemas"].items()):
        blocks += [f"### {name}", describe(schema)]
        if "properties" not in schema:
            blocks.append(f"Type: {type_name(schema)}.")
        for part in [schema, *parts_of(schema)]:
            blocks.append(table(FIELD_HEADER, list(fields(part))))
    return blocks


def operator_fields() -> list[str]:
    blocks = ["# Operator fields", OPERATOR_INTRODUCTION]
    text = (ROOT / "deploy/operator/crds/sprawl.yaml").read_text()
    for definition in yaml.load_all(text, yaml.CSafeLoader):
        spec = definition["spec"]
        blocks.append(f"## {spec['names']['kind']}")
        for version in spec["versions"]:
            schema = version["schema"]["openAPIV3Schema"]
            api_version = f"Its `apiVersion` is `{spec['group']}/{version['name']}`"
            blocks.append(sentences(describe(schema), api_version))
            blocks.append(table(FIELD_HEADER, list(fields(schema))))
    return blocks


def fetch_openapi(binaries: Path) -> Object:
    with (
        tempfile.TemporaryDirectory() as folder,
        Node(folder, ["--shards", "1"], kafka=False, binaries=binaries) as node,
    ):
        return node.get("/openapi.json")


def describe_operation(operation: Object) -> list[str]:
    facts = [prose(operation.get(key, "")) for key in ("summary", "description")]
    if "x-permission" in operation:
        facts.append(f"Permission: `{operation['x-permission']}`")
    if body := operation.get("requestBody"):
        facts += [f"Body: {body_type(body)}", describe(body)]
    parameters = []
    for parameter in operation.get("parameters", []):
        schema = parameter["schema"]
        kind = type_name(schema) + (", required" if parameter.get("required") else "")
        description = describe(schema | parameter)
        parameters.append([code(parameter["name"]), parameter["in"], kind, description])
    responses = [
        [status, describe(response), body_type(response)]
        for status, response in sorted(operation["responses"].items())
    ]
    return [
        sentences(*facts),
        table(["Parameter", "In", "Type", "Description"], parameters),
        table(["Status", "Meaning", "Body"], responses),
    ]


def body_type(body: Object) -> str:
    names = []
    for media_type, content in sorted(body.get("content", {}).items()):
        if media_type == "application/problem+json":
            continue
        if media_type.endswith(("/json", "+json")):
            names.append(type_name(content.get("schema", {})))
        else:
            names.append(code(media_type))
    return " or ".join(dict.fromkeys(names))


def fields(schema: Object, prefix: str = "") -> Iterator[list[str]]:
    """Yields a row for each field, including those of nested objects."""
    for name, field in sorted(schema.get("properties", {}).items()):
        kind = type_name(field) + (", required" if name in schema.get("required", []) else "")
        yield [code(prefix + name), kind, describe(field)]
        yield from fields(field, f"{prefix}{name}.")
        yield from fields(field.get("items") or {}, f"{prefix}{name}[].")


def parts_of(schema: Object) -> list[Object]:
    return [part for key in ("allOf", "anyOf", "oneOf") for part in schema.get(key, [])]


def type_name(schema: Object) -> str:
    if "$ref" in schema:
        return heading_link(schema["$ref"].rpartition("/")[2])
    if "enum" in schema:
        return " or ".join(code(json.dumps(value).strip('"')) for value in schema["enum"])
    if schema.get("x-kubernetes-int-or-string"):
        return "integer or string"
    if "type" not in schema:
        separator = " and " if "allOf" in schema else " or "
        parts = dict.fromkeys(map(type_name, parts_of(schema)))
        return separator.join(sorted(parts, key=lambda name: name == "null")) or "any"
    kinds: list[str] = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
    names = {}
    if items := schema.get("items"):
        names["array"] = f"list of {type_name(items)}"
    if isinstance(values := schema.get("additionalProperties"), dict):
        names["object"] = f"map of {type_name(values)}"
    return " or ".join(names.get(kind, kind) for kind in kinds)


def describe(schema: Object) -> str:
    # An optional reference has its description in one of its alternatives.
    facts = [prose(part.get("description", "")) for part in [schema, *parts_of(schema)]]
    for key, label in CONSTRAINTS.items():
        value = schema.get(key)
        is_unsigned = key == "minimum" and value == 0
        if value is not None and not is_unsigned:
            facts.append(f"{label}: `{json.dumps(value).removesuffix('.0')}`")
    for rule in schema.get("x-kubernetes-validations", []):
        facts.append(f"Rule: {prose(rule.get('message', rule['rule']))}")
    return sentences(*facts)
