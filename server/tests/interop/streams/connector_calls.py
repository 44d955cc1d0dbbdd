"""Requests that the tests of connectors make to a node."""

import json
from pathlib import Path
from typing import Any

from nodes import Node, wait_for
from postgres_server import PASSWORD, Postgres

JsonObject = dict[str, Any]


def connector_flags(folder: Path, allowed: list[str], **secrets: str) -> list[str]:
    """Writes the secrets and the secret `password`, and returns the flags of a node."""
    directory = folder / "secrets"
    directory.mkdir()
    for name, value in ({"password": PASSWORD} | secrets).items():
        (directory / name).write_text(value + "\n")
    flags = [f"--connector-allow={destination}" for destination in allowed]
    return [*flags, f"--connector-secrets-dir={directory}"]


def create(node: Node, name: str, kind: str, topic: str, config: JsonObject) -> JsonObject:
    body = {"name": name, "type": kind, "topic": topic, "config": config}
    return node.call("POST", "/connectors", body)


def table_config(postgres: Postgres, table: str, /, **options: object) -> JsonObject:
    return {"url": postgres.url, "password_secret": "password", "table": table} | options


def wait_until(node: Node, name: str, **wanted: object) -> JsonObject:
    """Returns a connector once it has the wanted fields."""
    connector = {}

    def matches() -> bool:
        connector.update(node.get(f"/connectors/{name}"))
        return wanted.items() <= connector.items()

    try:
        wait_for(f"{name} to have {wanted}", matches, 60)
    except TimeoutError as error:
        error.add_note(f"it is {connector}")
        raise
    return connector


def append(node: Node, topic: str, messages: list[tuple[str | None, object]]) -> None:
    """Appends keys with payloads: a text as it is, None as a tombstone, and the rest as JSON."""

    def encode(payload: object) -> str | None:
        return payload if payload is None or isinstance(payload, str) else json.dumps(payload)

    batch = [{"key": key, "payload": encode(payload)} for key, payload in messages]
    node.call("POST", f"/topics/{topic}/partitions/0/append", {"messages": batch})


def read(node: Node, topic: str, count: int) -> list[JsonObject]:
    """Returns all messages of partition 0, once there are at least `count`."""
    messages = []
    offset = 0

    def has_all() -> bool:
        nonlocal offset
        while page := node.get(f"/topics/{topic}/messages?offset={offset}&max=1000")["messages"]:
            messages.extend(page)
            offset = page[-1]["offset"] + 1
        return len(messages) >= count

    wait_for(f"{count} messages in {topic}", has_all, 60)
    return messages


def dead_reasons(node: Node, name: str, count: int) -> list[str]:
    letters = read(node, f"_dead.connectors.{name}", count)
    return [letter["headers"]["Sprawl-Dead-Reason"] for letter in letters]
