"""Seeded random inputs and queries, each with an equivalent batch query for SQLite."""

import random
import sqlite3
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

Row = dict[str, Any]
COLUMNS = ["id", "ts", "k", "n", "x", "s"]
WORDS = ["", "a", "ab", "Abc", "b_c", "it's", "zoë", " pad "]
# Rows are out of order by less than this, in milliseconds.
DISORDER = 2000
# The time of the rows that close all windows.
FAR_FUTURE = 10**12
FORMS = ["filter", "grouped", "tumble", "hop", "session", "interval", "lookup", "join_window"]


@dataclass
class Query:
    """`{a}` and `{b}` stand for two streams, and `{c}` for a table."""

    kind: str
    streaming: str
    batch: str
    may_be_parallel: bool = True


def events(rng: random.Random, count: int) -> list[Row]:
    def maybe(value: object) -> object:
        return None if rng.random() < 0.1 else value

    rows = []
    time = rng.randrange(-50_000, 50_000)
    for number in range(count):
        time += rng.choice([0, 10, 100, 250, 500, 500, 3000])
        values = [number, time - rng.randrange(0, DISORDER, 50), maybe(rng.randrange(6))]
        values += [maybe(rng.randrange(-50, 50)), maybe(rng.randrange(-400, 400) / 8)]
        rows.append(dict(zip(COLUMNS, [*values, maybe(rng.choice(WORDS))], strict=True)))
    return rows


def number(rng: random.Random, prefix: str, depth: int = 2) -> str:
    if depth == 0:
        return rng.choice([f"{prefix}n", f"{prefix}k", f"{prefix}x", str(rng.randrange(9))])
    left = number(rng, prefix, depth - 1)
    right = number(rng, prefix, depth - 1)
    return rng.choice(
        [
            f"({left} {rng.choice('+-*')} {right})",
            f"({prefix}n {rng.choice('/%')} NULLIF({prefix}k, 0))",
            f"ABS({left})",
            f"COALESCE({left}, {right})",
            f"NULLIF({left}, {right})",
            f"LENGTH({text(rng, prefix)})",
            f"CAST(ROUND({left}) AS INTEGER)",
            f"CASE WHEN {condition(rng, prefix, 0)} THEN {left} ELSE {right} END",
        ]
    )


def text(rng: random.Random, prefix: str) -> str:
    s = f"{prefix}s"
    choices = [s, f"({s} || '-')", f"TRIM({s})", f"SUBSTR({s}, 2, 2)", f"REPLACE({s}, 'a', 'xy')"]
    return rng.choice([*choices, f"COALESCE({s}, 'none')"])


def condition(rng: random.Random, prefix: str, depth: int = 1) -> str:
    if depth > 0 and rng.random() < 0.7:
        left = condition(rng, prefix, depth - 1)
        right = condition(rng, prefix, depth - 1)
        return rng.choice([f"({left} AND {right})", f"({left} OR {right})", f"(NOT {left})"])
    value = number(rng, prefix, depth)
    negation = rng.choice(["", "NOT "])
    return rng.choice(
        [
            f"({value} {rng.choice(['<', '<=', '<>', '>', '>='])} {number(rng, prefix, 0)})",
            f"({value} {negation}BETWEEN -20 AND 20)",
            f"({prefix}k {negation}IN (1, 2, 4))",
            f"({prefix}x IS {negation}NULL)",
            f"({prefix}s {negation}LIKE '{rng.choice(['a%', '%b%', '_b%', '%'])}')",
        ]
    )


def aggregates(rng: random.Random, prefix: str = "") -> str:
    calls = ["COUNT(*)", f"COUNT(DISTINCT {text(rng, prefix)})", f"MAX({text(rng, prefix)})"]
    calls += [f"{name}({number(rng, prefix, 1)})" for name in ("SUM", "AVG", "MIN", "COUNT")]
    calls += [f"SUM({prefix}n) FILTER (WHERE {condition(rng, prefix, 0)})"]
    return ", ".join(f"{call} AS v{index}" for index, call in enumerate(rng.sample(calls, 4)))


def windows(rows: str, size: int, slide: int) -> str:
    """A relation with each of `rows` once per window that holds it."""
    steps = " UNION ALL ".join(f"SELECT {step} AS step" for step in range(size // slide + 1))
    start = f"(ts - (ts % {slide} + {slide}) % {slide} - step * {slide})"
    bounds = f"{start} AS window_start, {start} + {size} AS window_end"
    return f"(SELECT r.*, {bounds} FROM ({rows}) r, ({steps}) WHERE ts < {start} + {size})"


def sessions(rows: str, gap: int) -> str:
    """A relation with each of `rows` and the bounds of its session."""
    order = "PARTITION BY k ORDER BY ts, id"
    starts = f"SELECT *, COALESCE(ts - LAG(ts) OVER ({order}) >= {gap}, 1) AS new FROM ({rows})"
    numbered = f"SELECT *, SUM(new) OVER ({order}) AS session FROM ({starts})"
    whole = "OVER (PARTITION BY k, session)"
    bounds = f"MIN(ts) {whole} AS window_start, MAX(ts) {whole} + {gap} AS window_end"
    return f"(SELECT *, {bounds} FROM ({numbered}))"


def interval(milliseconds: int) -> str:
    return f"INTERVAL '{milliseconds}' MILLISECOND"


def windowed(rng: random.Random, form: str, where: str) -> Query:
    select = f"SELECT k, window_start, window_end, {aggregates(rng)}"
    having = rng.choice(["", " HAVING COUNT(*) > 1"])
    rows = f"SELECT * FROM {{a}} WHERE {where}"
    slide = rng.choice([1000, 2500, 7000])
    size = slide if form == "tumble" else slide * rng.choice([2, 3]) + rng.choice([0, 500])
    window, relation = {
        "tumble": (f"TUMBLE(ts, {interval(size)})", windows(rows, size, slide)),
        "hop": (f"HOP(ts, {interval(slide)}, {interval(size)})", windows(rows, size, slide)),
        "session": (f"SESSION(ts, {interval(slide)})", sessions(rows, slide)),
    }[form]
    return Query(
        rng.choice(["STREAM", "TABLE"]),
        f"{select} FROM {{a}} WHERE {where} GROUP BY k, {window}{having}",
        f"{select} FROM {relation} GROUP BY k, window_start, window_end{having}",
    )


def joined(rng: random.Random, form: str) -> Query:
    join = rng.choice(["JOIN", "LEFT JOIN"])
    extra = rng.choice(["", " AND a.n < b.n"])
    where = f"WHERE a.id >= 0 AND {condition(rng, 'a.')}"
    select = f"SELECT a.id AS id, b.id AS other, {number(rng, 'b.')} AS v"
    if form == "lookup":
        sql = f"{select} FROM {{a}} a {join} {{c}} b ON a.k = b.k{extra} {where}"
        return Query("STREAM", sql, sql)
    before = rng.choice([0, 1000])
    after = rng.choice([500, 4000])
    right = rng.choice(["{b}", "{b}", "{a}"])
    on = f"FROM {{a}} a {join} {right} b ON a.k = b.k{extra} AND b.ts BETWEEN"
    streaming = f"{on} a.ts - {interval(before)} AND a.ts + {interval(after)} {where}"
    batch = f"{on} a.ts - {before} AND a.ts + {after} {where}"
    if form == "interval":
        return Query("STREAM", f"{select} {streaming}", f"{select} {batch}")
    pairs = windows(f"SELECT a.ts, a.k, b.n {batch}", 3000, 3000)
    values = "window_start, COUNT(*) AS pairs"
    return Query(
        "STREAM",
        f"SELECT a.k AS k, {values}, SUM(b.n) AS v {streaming} "
        f"GROUP BY a.k, TUMBLE(a.ts, {interval(3000)})",
        f"SELECT k, {values}, SUM(n) AS v FROM {pairs} GROUP BY k, window_start",
        may_be_parallel=False,
    )


def query(rng: random.Random, form: str) -> Query:
    # The rows that close the windows have negative ids.
    where = f"id >= 0 AND {condition(rng, '')}"
    if form == "filter":
        sql = f"SELECT id, {number(rng, '')} AS v, {text(rng, '')} AS t FROM {{a}} WHERE {where}"
        return Query("STREAM", sql, sql)
    if form == "grouped":
        keys = rng.choice(["k", "s", "k, s"])
        having = rng.choice(["", " HAVING SUM(n) > 0"])
        sql = f"SELECT {keys}, {aggregates(rng)} FROM {{a}} WHERE {where} GROUP BY {keys}{having}"
        return Query("TABLE", sql, sql)
    return windowed(rng, form, where) if form in ("tumble", "hop", "session") else joined(rng, form)


def evaluate(sql: str, tables: dict[str, list[Row]]) -> list[Row]:
    database = sqlite3.connect(":memory:")
    database.row_factory = sqlite3.Row
    database.execute("PRAGMA case_sensitive_like = true")
    for name, rows in tables.items():
        database.execute(f"CREATE TABLE {name} ({', '.join(COLUMNS)})")
        database.executemany(f"INSERT INTO {name} VALUES (:{', :'.join(COLUMNS)})", rows)
    return [dict(row) for row in database.execute(sql.format(a="a", b="b", c="c"))]


def as_multiset(rows: Iterable[Row]) -> Counter[tuple[tuple[str, object], ...]]:
    def rounded(value: object) -> object:
        return round(value, 6) if isinstance(value, float) else value

    return Counter(tuple((name, rounded(value)) for name, value in row.items()) for row in rows)
