"""The Markdown and the notes that all generated pages share."""

import re
import tomllib
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"

# An object of a JSON, TOML or YAML document.
Object = dict[str, Any]


class DocsError(Exception):
    """A mistake in the manual or its sources. The message says what to change."""


def read_notes(page: str) -> Object:
    """Reads the written text of a page: the facts that the code does not state."""
    return tomllib.loads((ROOT / f"tools/docs/notes/{page}.toml").read_text())


def reject_unused(page: str, keys: Iterable[str]) -> None:
    """Fails if a note has outlived the item that it describes."""
    if names := ", ".join(sorted(keys)):
        raise DocsError(f"tools/docs/notes/{page}.toml names what the code lacks: {names}")


def prose(text: str) -> str:
    """Turns text from the code into one line of Markdown, and keeps its code spans."""
    parts = " ".join(text.split()).split("`")
    for index in range(0, len(parts), 2):
        escaped = re.sub(r"[\\*<\[]|\b_", r"\\\g<0>", parts[index])
        parts[index] = re.sub(r"(?<![\w-])--[a-z][a-z0-9-]*", r"`\g<0>`", escaped)
    return "`".join(parts)


def code(text: str) -> str:
    return f"`{text}`" if text else ""


def sentences(*texts: str) -> str:
    return " ".join(text.strip().removesuffix(".") + "." for text in texts if text)


def heading_link(heading: str) -> str:
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{heading}](#{anchor})"


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Formats a table without its empty columns."""
    if not rows:
        return ""
    columns = [index for index in range(len(header)) if any(row[index] for row in rows)]
    lines = []
    for row in [header, *rows]:
        cells = [row[index].replace("|", r"\|") for index in columns]
        lines.append(f"| {' | '.join(cells)} |")
    lines.insert(1, "|---" * len(columns) + "|")
    return "\n".join(lines)
