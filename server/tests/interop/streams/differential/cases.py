"""Random queries, jobs and chains of two jobs. `$name` is a table or a job of the current round."""

import random
from dataclasses import dataclass, field

from .expressions import MISTAKES, Expressions, Scope
from .tables import CLOSING_TIME, CUSTOMERS, EVENTS, ORDERS, scope_of

# The kind and the text of each output column.
Items = list[tuple[str, str]]

# Everyday SQL of other shapes, with the kinds of its columns.
OTHER_SHAPES = [
    ("int", "SELECT id AS c0 FROM $orders WHERE price > (SELECT AVG(price) FROM $orders)"),
    ("int", "SELECT id AS c0 FROM $orders WHERE customer IN (SELECT id FROM $customers)"),
    ("int", "WITH t AS (SELECT * FROM $orders WHERE {bool}) SELECT COUNT(*) AS c0 FROM t"),
    ("int", "SELECT ROW_NUMBER() OVER (PARTITION BY {text} ORDER BY id) AS c0 FROM $orders"),
    ("int", "SELECT id AS c0 FROM $orders ORDER BY id LIMIT 5 OFFSET {COUNT}"),
    ("int", "SELECT c.id AS c0 FROM $orders o {RIGHT|FULL} JOIN $customers c ON o.customer = c.id"),
    ("int", "SELECT customer AS c0 FROM $orders UNION SELECT id FROM $customers"),
    ("int", "SELECT id AS c0 FROM $orders WHERE created < NOW() - INTERVAL '1 day'"),
    ("int", "SELECT id AS c0 FROM $orders WHERE status = ANY(ARRAY['new', 'paid'])"),
    ("int", "SELECT id AS c0 FROM $orders WHERE attrs ? 'vip'"),
    ("text", "SELECT string_agg({text}, ',' ORDER BY id) AS c0 FROM $orders GROUP BY customer"),
    ("bool", "SELECT {bool_or|bool_and}({bool}) AS c0 FROM $orders GROUP BY customer"),
    ("float", "SELECT stddev({float}) AS c0 FROM $orders"),
    ("float", "SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY {float}) AS c0 FROM $orders"),
]


@dataclass
class Case:
    """A query, or the jobs whose last one has the result. Its columns are c0, c1 and so on."""

    statements: list[str]
    # The query that gives the same result in PostgreSQL.
    reference: str
    kinds: list[str]
    is_ordered: bool = False
    # The name of the job of each statement.
    jobs: list[str] = field(default_factory=list)
    # Whether a message replaces the earlier ones with its key.
    is_keyed: bool = False
    # Queries of the single expressions.
    parts: list[Case] = field(default_factory=list)


@dataclass
class Input:
    clause: str
    scope: Scope
    is_changing: bool
    # A unique column that is never NULL.
    key: str | None = "id"
    # The column by which each partition is ordered.
    time: str | None = None


def query(sql: str, kinds: list[str]) -> Case:
    return Case([sql], sql, kinds)


def generate(rng: random.Random, name: str) -> Case:
    """Returns a case. Its jobs have names that start with `name`."""
    match rng.choices(["query", "job", "chain", "other", "mistake"], [87, 6, 3, 3, 1])[0]:
        case "query":
            return Builder(rng, choose_input(rng, is_job=False)).query()
        case "job":
            return Builder(rng, choose_input(rng, is_job=True)).job(name)
        case "chain":
            return chain(rng, name)
        case "other":
            kind, form = rng.choice(OTHER_SHAPES)
        case _:
            kind = "decimal"
            form = f"SELECT {rng.choice(MISTAKES)} AS c0 FROM $orders"
    return query(Expressions(rng, scope_of(ORDERS)).fill(form), [kind])


def choose_input(rng: random.Random, is_job: bool) -> Input:
    match rng.choices(["orders", "events", "declared", "join"], [5, 2, 1, 2])[0]:
        case "orders":
            return Input("$orders", scope_of(ORDERS), True)
        case "events" | "declared" as table:
            return Input(f"${table}", scope_of(EVENTS), False, time="created")
    # A job that looks up events in a changing table has no single right result.
    table, columns = rng.choice([("orders", ORDERS), ("events", EVENTS)][: 1 if is_job else 2])
    scope = scope_of(columns, "o.")
    for kind, names in scope_of(CUSTOMERS, "c.").items():
        scope[kind] += names
    join = f"${table} o {{|LEFT |INNER }}JOIN $customers c ON o.customer = c.id{{||| AND c.active}}"
    return Input(Expressions(rng, scope).fill(join), scope, True, "o.id")


def chain(rng: random.Random, name: str) -> Case:
    source = choose_input(rng, is_job=True)
    builder = Builder(rng, source)
    first = builder.job(f"{name}_first")
    scope = {}
    # The last bits of a floating-point sum depend on the order of its terms.
    for number, kind in enumerate(first.kinds):
        if kind != "float" or builder.keeps_rows:
            scope.setdefault(kind, []).append(f"f.c{number}")
    key = "f.c0" if builder.keeps_rows else None
    time = "f.c1" if builder.keeps_rows and source.time and not first.is_keyed else None
    second = Builder(rng, Input(f"{name}_first f", scope, first.is_keyed, key, time)).job(name)
    second.statements[:0] = first.statements
    second.jobs[:0] = first.jobs
    second.parts = first.parts
    second.reference = f"WITH {name}_first AS MATERIALIZED ({first.reference}) {second.reference}"
    return second


class Builder:
    """Builds one statement over an input."""

    def __init__(self, rng: random.Random, source: Input) -> None:
        self.rng = rng
        self.source = source
        self.expressions = Expressions(rng, source.scope)
        # Whether the result has the input's key as c0, and its time as c1.
        self.keeps_rows = False

    def query(self) -> Case:
        shapes = [self.rows] * 8 + [self.groups] * 6 + [self.top] * 2
        shapes += [self.distinct, self.latest, self.union]
        if self.source.time:
            shapes += [self.windows, self.windows]
        if self.source.clause == "$events":
            shapes.append(self.unnest)
        return self.rng.choice(shapes)()

    def job(self, name: str) -> Case:
        source = self.source
        options = []
        shapes = ["groups"] * 4 + ["rows"] * 4 * bool(source.key) + ["distinct"]
        shapes += ["latest"] * bool(source.key) + ["windows"] * 3 * bool(source.time)
        shapes += ["union", "unnest"] * (source.clause == "$events")
        shape = self.rng.choice(shapes)
        is_join = "JOIN" in source.clause
        case = self.windows(only_closed=True) if shape == "windows" else getattr(self, shape)()
        is_table = shape in ("groups", "distinct", "latest")
        if shape == "rows" and (is_join or self.rng.random() < 0.4):
            is_table = True
            options = ["key = 'c0'"]
        if self.rng.random() < 0.2:
            options.append("partitions = 2")
        if not is_join and self.rng.random() < 0.15:
            options.append("parallelism = 2")
        heading = f"CREATE {'TABLE' if is_table else 'STREAM'} {name}"
        options += ["grace = 0", f"errors_topic = '_dead.sql.{name}'"]
        heading += f" WITH ({', '.join(options)})"
        case.statements = [f"{heading} AS {case.statements[0]}"]
        case.jobs = [name]
        case.is_keyed = is_table or source.is_changing
        return case

    def select(self, items: Items, end: str = "", start: str = "", join: str = "") -> Case:
        columns = ", ".join(f"{text} AS c{number}" for number, (_, text) in enumerate(items))
        where = f" WHERE {self.expressions.of('bool')}" if self.rng.random() < 0.55 else ""
        origin = f"FROM {self.source.clause}"
        case = query(f"SELECT {start}{columns} {origin}{join}{where}{end}", [k for k, _ in items])
        for kind, text in self.expressions.parts:
            sql = f"SELECT {self.source.key} AS c0, {text} AS c1 {origin}"
            case.parts.append(query(sql, ["int", kind]))
        return case

    def values(self) -> Items:
        kinds = [self.expressions.any_kind() for _ in range(self.rng.randint(1, 3))]
        return [(kind, self.expressions.of(kind)) for kind in kinds]

    def keys(self, count: int) -> Items:
        kinds = [self.expressions.any_kind("float") for _ in range(count)]
        return list(dict.fromkeys((kind, self.expressions.of(kind, 1)) for kind in kinds))

    def aggregates(self) -> Items:
        return [self.expressions.aggregate() for _ in range(self.rng.randint(1, 3))]

    def order(self, column: str) -> str:
        direction = self.expressions.fill("{| ASC| DESC| DESC| NULLS FIRST| DESC NULLS LAST}")
        return f"{column}{direction}, {self.source.key}"

    def rows(self) -> Case:
        self.keeps_rows = True
        time = [("time", self.source.time)] if self.source.time else []
        return self.select([("int", self.source.key), *time, *self.values()])

    def top(self) -> Case:
        column = self.rng.choice(["c1", "2", self.keys(1)[0][1]])
        end = f" ORDER BY {self.order(column)} LIMIT {self.rng.choice([1, 5, 10, 100])}"
        case = self.select([("int", self.source.key), *self.values()], end)
        case.is_ordered = True
        return case

    def groups(self) -> Case:
        keys = self.keys(self.rng.choice([0, 1, 1, 1, 2]))
        names = [self.rng.choice([text, str(n + 1)]) for n, (_, text) in enumerate(keys)]
        end = f" GROUP BY {', '.join(names)}" if keys else ""
        if keys and self.rng.random() < 0.25:
            forms = ["COUNT(*) {IS} {1|2|3}", "{SUM|MAX}({decimal}) > {DECIMAL}"]
            end += f" HAVING {self.expressions.fill(self.rng.choice(forms))}"
        return self.select(keys + self.aggregates(), end)

    def distinct(self) -> Case:
        return self.select(self.keys(self.rng.randint(1, 2)), start="DISTINCT ")

    def latest(self) -> Case:
        [key] = self.keys(1)
        [(_, rank)] = self.keys(1)
        end = f" ORDER BY {key[1]}, {self.order(rank)}"
        return self.select([key, *self.values()], end, f"DISTINCT ON ({key[1]}) ")

    def union(self) -> Case:
        case = self.select(self.values())
        other = Builder(self.rng, Input("$events", scope_of(EVENTS), False))
        second = other.select([(kind, other.expressions.of(kind)) for kind in case.kinds])
        both = query(f"{case.reference} UNION ALL {second.reference}", case.kinds)
        both.parts = case.parts + second.parts
        return both

    def unnest(self) -> Case:
        join = self.expressions.fill("{,| CROSS JOIN} UNNEST(tags) AS u(tag)")
        return self.select([("text", "tag"), *self.values()], join=join)

    def windows(self, only_closed: bool = False) -> Case:
        time = self.source.time
        hours = self.rng.choice([6, 24, 168])
        hops = self.rng.randint(1, 3)
        slide = f"INTERVAL '{hours}' HOUR"
        size = f"INTERVAL '{hours * hops}' HOUR"
        window = f"HOP({time}, {slide}, {size})" if hops > 1 else f"TUMBLE({time}, {size})"
        keys = self.keys(self.rng.randint(0, 1))
        starts = f", LATERAL (SELECT date_bin({slide}, {time}, 'epoch') - hop * {slide}"
        starts += f" AS window_start FROM generate_series(0, {hops - 1}) hop) starts"
        end = f" GROUP BY {'1, ' * len(keys)}{window}"
        case = self.select([*keys, ("time", "window_start"), *self.aggregates()], end, join=starts)
        case.statements = [case.reference.replace(starts, "")]
        case.reference = case.reference.replace(window, "window_start")
        if only_closed:
            case.reference += f" HAVING window_start + {size} <= '{CLOSING_TIME}'"
        return case
