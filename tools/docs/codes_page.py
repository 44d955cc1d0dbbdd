"""The page of the names that scripts match on: health codes, problem types and audit actions."""

import re
from http import HTTPStatus

from pages import ROOT, DocsError, code, prose, table

INTRODUCTION = "Scripts should match on these names, because the text beside them can change."
HEALTH = """
Each finding of `/health` has one of these codes.
[Monitoring](../operating/monitoring.md#health) says which of them are critical.
"""
PROBLEMS = "The `type` of an HTTP error is `urn:sprawl:problem:` followed by one of these names."
AUDIT = """
The [audit log](../operating/security/audit.md#actions) records changes over HTTP as these actions.
"""
# Python has another name for this status.
STATUS_NAMES = {"PAYLOAD_TOO_LARGE": "REQUEST_ENTITY_TOO_LARGE"}


def codes() -> list[str]:
    blocks = ["# Codes and actions", INTRODUCTION]
    blocks += ["## Health codes", HEALTH, health_codes()]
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
    rows = [[code(name), meanings[variant]] for variant, name in arms]
    return complete_table(["Code", "Meaning"], rows, len(meanings), "HealthCode")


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
        for method, action in re.findall(r'(\w+) => [^;]*Some\("(.+)"\);', routes):
            rows.append([code(action), code(f"{method} {path}")])
    return complete_table(["Action", "Route"], sorted(rows), source.count('Some("'), "routes!")
