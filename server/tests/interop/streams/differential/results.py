"""Reads the results of PostgreSQL and of Sprawl, and compares them by value."""

import json
import math
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

from nodes import Node
from postgres_server import Postgres
from sql_jobs import Row, messages

EPOCH = datetime.fromtimestamp(0, UTC)
SESSION = """
SET timezone = 'UTC'; SET datestyle = 'ISO'; SET jit = off;
CREATE FUNCTION pg_temp.answer(query text, OUT result jsonb) LANGUAGE plpgsql AS $$ BEGIN
    EXECUTE format('SELECT coalesce(jsonb_agg(one), ''[]'') FROM (%s) one', query) INTO result;
EXCEPTION WHEN OTHERS THEN result = to_jsonb(SQLERRM);
END $$;
"""


def parse(text: str) -> Any:
    return json.loads(text, parse_float=Decimal)


def ask_postgres(postgres: Postgres, queries: list[str]) -> list[list[Row] | str]:
    """Returns the rows of each query, or its error."""
    script = "".join(f"SELECT pg_temp.answer($query${query}$query$);\n" for query in queries)
    return [parse(line) for line in postgres.run(SESSION + script).splitlines()]


def current_rows(node: Node, topic: str, is_keyed: bool = True) -> list[Row]:
    """Returns the rows of a topic or, if it is keyed, the newest row of each key."""
    found = messages(node, topic)
    if is_keyed:
        found = {(one.get("key"), one.get("key_base64")): one for one in found}.values()
    return [parse(one["payload"]) for one in found if one["payload"]]


def comparable(kind: str, value: object) -> object:
    """Converts the two JSON forms of a time, text and milliseconds, into one."""
    if kind == "time" and isinstance(value, str):
        time = datetime.fromisoformat(value)
        since = time.replace(tzinfo=time.tzinfo or UTC) - EPOCH
        return Decimal(since // timedelta(microseconds=1)).scaleb(-3)
    return Decimal(value) if type(value) is int else value


def is_same(kind: str, left: object, right: object) -> bool:
    if type(left) is not type(right):
        return False
    if kind == "float" and isinstance(left, Decimal):
        return math.isclose(left, right, rel_tol=1e-12, abs_tol=1e-9)
    return left == right


def difference(
    kinds: dict[str, str], expected: list[Row], actual: list[Row], is_ordered: bool = False
) -> str | None:
    """Describes how two results differ. Only floating-point columns have a tolerance."""
    if odd := [row for row in actual if row.keys() != kinds.keys()]:
        return f"Sprawl has the columns {list(odd[0])}"
    wanted, extra = (
        [[comparable(kind, row[name]) for name, kind in kinds.items()] for row in rows]
        for rows in (expected, actual)
    )
    missing = []
    for row in wanted:
        for index, candidate in enumerate(extra[:1] if is_ordered else extra):
            if all(map(is_same, kinds.values(), row, candidate)):
                del extra[index]
                break
        else:
            missing.append(row)
    if not missing and not extra:
        return None
    shown = [f"{len(rows)} {sorted(rows, key=str)[:2]}" for rows in (missing, extra)]
    return f"rows only in PostgreSQL: {shown[0]}; only in Sprawl: {shown[1]}"
