"""The page of limits, whose values are computed from the constants in the source."""

import ast
import operator
import re
from collections.abc import Callable
from functools import cache
from pathlib import Path

from pages import ROOT, DocsError, read_notes, table

REFERENCE = re.compile(r"{(\S+): ([^}|]+?)(?: \| (\w+))?}")
LITERAL = re.compile(r"{=([^}]+)}")
OPERATORS: dict[type[ast.operator], Callable[[int, int], int]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.floordiv,
    ast.LShift: operator.lshift,
    ast.RShift: operator.rshift,
}
# These turn a Rust expression into a Python one. A duration becomes milliseconds.
REWRITES = {
    r',\s*"[a-z-]+",\s*&\[[^]]*\],?|\.normal\(\)': "",
    r"Duration::from_secs": "1000 * ",
    r"Duration::from_millis|\w+::new|FairShare::above|\.expect\(.*\)| as \w+": "",
    r"Duration::ZERO": "0",
    r"u64::MAX": str(2**64 - 1),
    r"\w+::": "",
    r"\.\.=": ",",
}
DAY = 86_400_000
TIME_UNITS = {"years": 365 * DAY, "days": DAY, "h": 3_600_000, "min": 60_000, "s": 1_000}
SIZE_UNITS = {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10}


def limits() -> list[str]:
    notes = read_notes("limits")
    blocks = ["# Limits", notes["introduction"]]
    for heading, section in notes["sections"].items():
        rows = []
        for name, limit in section["limits"].items():
            written = LITERAL.sub("", REFERENCE.sub("", limit["value"]))
            if set(re.findall(r"(?<!MQTT )(?<![\w.])\d[\d,.]*\b", written)) - {"0", "1"}:
                raise DocsError(f'the limit "{name}" has a written number; name its constant')
            cells = [fill(limit.get(key, "")) for key in ("value", "flag", "exceeded")]
            rows.append([name, *cells])
        blocks += [f"## {heading}", fill(section.get("text", ""))]
        blocks.append(table(["Limit", "Value", "Flag", "When exceeded"], rows))
    return blocks


def fill(text: str) -> str:
    def replace(match: re.Match[str]) -> str:
        path, expression, unit = match.groups()
        try:
            return format_value(evaluate(ROOT / path, parse(expression)), unit)
        except (DocsError, OSError, SyntaxError) as error:
            raise DocsError(f"{match[0]} in tools/docs/notes: {error}") from error

    return LITERAL.sub(r"\1", REFERENCE.sub(replace, text))


def format_value(value: int, unit: str | None) -> str:
    match unit:
        case None:
            return f"{value:,}"
        case "size":
            for name, size in SIZE_UNITS.items():
                if value >= size and 2 * value % size == 0:
                    return f"{value / size:,g} {name}"
            return f"{value:,} bytes"
        case "time":
            for name, length in TIME_UNITS.items():
                # One day is written as 24 h, so that no unit needs a singular.
                shortest = 2 * length if length >= DAY else length
                if value >= shortest and value % length == 0:
                    return f"{value // length:,} {name}"
            return f"{value:,} ms"
    raise DocsError(f"the unit must be size or time, not {unit}")


def parse(expression: str) -> ast.expr:
    for pattern, replacement in REWRITES.items():
        expression = re.sub(pattern, replacement, expression)
    return ast.parse(f"({expression})", mode="eval").body


def evaluate(path: Path, expression: ast.expr) -> int:
    match expression:
        case ast.Constant(int(value)):
            return value
        case ast.BinOp(left, operation, right) if type(operation) in OPERATORS:
            return OPERATORS[type(operation)](evaluate(path, left), evaluate(path, right))
        case ast.Name(name):
            return evaluate(*definition(path, name))
        case ast.Attribute(ast.Name(name), "start" | "end" as bound):
            path, bounds = definition(path, name)
            if isinstance(bounds, ast.Tuple):
                return evaluate(path, bounds.elts[0 if bound == "start" else 1])
    raise DocsError(f"cannot compute {ast.unparse(expression)}")


def definition(path: Path, name: str) -> tuple[Path, ast.expr]:
    """Finds a constant, or a field's default, in a file or among its imports from the core."""
    if name.isupper():
        pattern = re.compile(rf"const {name}(?:: [^=]+)? =([^;]+);")
    else:
        pattern = re.compile(rf"\b{name}: ((?:\d|\w+::\w+\()[^,}}]*)")
    found = [(path, text) for text in pattern.findall(product_code(path))]
    if not found and name.isupper() and re.search(rf"\b{name}\b", product_code(path)):
        found = [(at, text) for at in core_files() for text in pattern.findall(product_code(at))]
    if len(found) != 1:
        raise DocsError(f"expected one definition of {name}, but found {len(found)}")
    path, text = found[0]
    return path, parse(text)


@cache
def core_files() -> list[Path]:
    return list((ROOT / "core/src").rglob("*.rs"))


@cache
def product_code(path: Path) -> str:
    return path.read_text().partition("#[cfg(test)]\nmod tests {")[0]
