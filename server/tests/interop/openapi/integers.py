"""Sends 1.0 in every integer field of every request body. JSON Schema counts it as an integer."""

import re


def bodies(schema, schemas, number, parents=()):
    """Yields, for each integer within a schema, a value that holds only `number` at its place."""
    if not isinstance(schema, dict):
        return
    name = schema.get("$ref", "").rpartition("/")[2]
    if name and name not in parents:
        yield from bodies(schemas[name], schemas, number, (*parents, name))
    if "integer" in schema.get("type", ""):
        yield number
    fields = {"any": schema.get("additionalProperties"), **schema.get("properties", {})}
    for field, inner in fields.items():
        yield from ({field: one} for one in bodies(inner, schemas, number, parents))
    yield from ([one] for one in bodies(schema.get("items"), schemas, number, parents))
    for kind in ("oneOf", "anyOf", "allOf"):
        for inner in schema.get(kind, []):
            yield from bodies(inner, schemas, number, parents)


def check_integers(node):
    document = node.get("/openapi.json")
    count = 0
    refused = []
    for route, operations in document["paths"].items():
        path = re.sub(r"\{\w+\}", "a", route.replace("{partition}", "0"))
        for method, operation in operations.items():
            content = operation.get("requestBody", {}).get("content", {})
            schema = next((one["schema"] for kind, one in content.items() if "json" in kind), None)
            for body in bodies(schema, document["components"]["schemas"], 1.0):
                count += 1
                status, answer = node.request(method.upper(), path, body)
                if status >= 400 and re.search(r"floating point|\b1\.0\b|untagged", str(answer)):
                    refused.append(f"{method} {route} {body}: {answer}")
    assert count > 50, f"only {count} integer fields were found"
    assert not refused, "\n".join(refused)
