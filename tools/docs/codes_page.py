"""The page of the names that scripts match on, such as health codes and problem types."""

import re
from http import HTTPStatus

from pages import (
    ROOT,
    DocsError,
    code,
    prose,
    read_notes,
    reject_unused,
    sentences,
    table,
)

INTRODUCTION = "Scripts should match on these names, because the text beside them can change."
HEALTH = """
Each finding of [`/health`](../operating/monitoring.md#health) has one of these codes. A critical
one makes the status 503, and a warning leaves it at 200.
"""
MEMORY = "A node reports its [use of memory](../operating/memory.md) in these parts."
PROBLEMS = "The `type` of an HTTP error is `urn:sprawl:problem:` followed by one of these names."
AUDIT = """
The [audit log](../operating/security/audit.md#actions) records changes over HTTP as these actions.
"""
# Python has another name for this status.
STATUS_NAMES = {"PAYLOAD_TOO_LARGE": "REQUEST_ENTITY_TOO_LARGE"}


def codes() -> list[str]:
    blocks = ["# Codes and actions", INTRODUCTION]
    blocks += ["## Health codes", HEALTH, health_codes()]
    blocks += ["## Parts of memory", MEMORY, memory_parts()]
    blocks += ["## Problem types", PROBLEMS, problem_types()]
    return [*blocks, "## Audit actions", AUDIT, audit_actions()]


def variants(source: str, enum: str) -> dict[str, str]:
    """Returns the doc comment of each variant of an enum."""
    body = source.split(f"enum {enum} {{\n")[1].split("\n}")[0]
    found = re.findall(r"^((?: +///.*\n)*) +(\w+),", body, re.MULTILINE)
    return {name: prose(comment.replace("///", "")) for comment, name in found}


def complete_table(header: list[str], rows: list[list[str]], count: int, item: str) -> str:
    """Formats a table, and fails if the pattern that read `item` has missed a row."""
    if not rows or len(rows) != count:
        raise DocsError(f"tools/docs/codes_page.py reads {len(rows)} of {count} entries of {item}")
    return table(header, sorted(rows))


def health_codes() -> str:
    source = (ROOT / "server/service/src/cluster/health_code.rs").read_text()
    meanings = variants(source, "HealthCode")
    arms = re.findall(r'Self::(\w+) => "(\w+)"', source)
    health = read_notes("codes")["health"]
    reject_unused("codes", {*health["critical"], *health["notes"]} - {name for _, name in arms})
    rows = []
    for variant, name in arms:
        severity = "critical" if name in health["critical"] else "warning"
        meaning = sentences(meanings[variant], health["notes"].get(name, ""))
        rows.append([code(name), severity, meaning])
    return complete_table(["Code", "Severity", "Meaning"], rows, len(meanings), "HealthCode")


def memory_parts() -> str:
    source = (ROOT / "server/service/src/memory.rs").read_text()
    report = source.split("fn report(")[1].split("\n    }")[0]
    notes = read_notes("codes")["memory"]
    rows = []
    for name in re.findall(r'\(\s*"(\w+)",', report):
        if name not in notes:
            raise DocsError(f"add [memory.{name}] to tools/docs/notes/codes.toml")
        part = notes.pop(name)
        rows.append([code(name), part["holds"], part["remedy"]])
    reject_unused("codes", notes)
    return table(["Part", "Holds", "If it is large"], rows)


def problem_types() -> str:
    source = (ROOT / "server/http/src/problem.rs").read_text()
    meanings = variants(source, "Kind")
    arms = re.findall(r'Self::(\w+) =>[\s{]*\(StatusCode::(\w+), "(.+?)", "(.+?)"\)', source)
    rows = []
    for variant, status, name, title in arms:
        number = HTTPStatus[STATUS_NAMES.get(status, status)].value
        rows.append([str(number), code(name), meanings[variant] or title])
    return complete_table(["Status", "Type", "Meaning"], rows, len(meanings), "Kind")


def audit_actions() -> str:
    source = (ROOT / "server/http/src/api/routes/table.rs").read_text()
    rows = []
    for path, routes in re.findall(r'"(/\S*)" \{([^}]*)\}', source):
        for method, action in re.findall(r'([A-Z]+)(?: \+ query)? => [^;]*Some\("(.+)"\);', routes):
            rows.append([code(action), code(f"{method} {path}")])
    return complete_table(["Action", "Route"], sorted(rows), source.count('Some("'), "routes!")
