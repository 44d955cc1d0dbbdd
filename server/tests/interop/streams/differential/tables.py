"""Random rows and changes, in PostgreSQL and in topics."""

import base64
import io
import json
import random
import string
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import fastavro
from connector_calls import create, table_config
from nodes import Node, wait_for
from postgres_server import Postgres
from sql_jobs import Row

from .results import current_rows

# The kind and the Avro type of each SQL type.
TYPES = {
    "integer": ("int", "int"),
    "bigint": ("id", "long"),
    "numeric(10,2)": (
        "decimal",
        {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2},
    ),
    "numeric": ("decimal", None),
    "double precision": ("float", "double"),
    "text": ("text", "string"),
    "varchar(20)": ("text", "string"),
    "boolean": ("bool", "boolean"),
    "date": ("date", {"type": "int", "logicalType": "date"}),
    "timestamptz": ("time", {"type": "long", "logicalType": "timestamp-micros"}),
    "timestamp": ("time", None),
    "jsonb": ("json", None),
    "text[]": ("array", {"type": "array", "items": "string"}),
}
SHARED = {
    "id": "integer",
    "customer": "integer",
    "quantity": "integer",
    "trace": "bigint",
    "price": "numeric(10,2)",
    "weight": "double precision",
    "status": "varchar(20)",
    "note": "text",
    "paid": "boolean",
    "due": "date",
    "created": "timestamptz",
}
ORDERS = SHARED | {"rate": "numeric", "shipped": "timestamp", "attrs": "jsonb"}
EVENTS = SHARED | {"tags": "text[]"}
CUSTOMERS = {"id": "integer", "name": "text", "credit": "numeric(10,2)", "active": "boolean"}
# The tables that reach Sprawl through a source, with their highest id.
CAPTURED = {"orders": (ORDERS, 30), "customers": (CUSTOMERS, 8)}
TEXTS = ["", "Ada", "ada", " padded  ", "O'Neil", "José Émile", "東京", "10", "9", "a_b 50%"]
TEXTS += ["ada@example.com", "Bob.Lee@Example.ORG", 'say "hi"\\', "two\nlines", "null", "true"]
# The end of a year, of a long month and of a leap February, and two changes to summer time.
DAYS = ["2023-12-31", "2024-01-31", "2024-02-29", "2024-03-10", "2024-03-31"]
# The time of the last event of each partition, which closes the windows of the others.
CLOSING_TIME = datetime(2024, 7, 1, 1, tzinfo=UTC)
PARTITIONS = 3


def scope_of(columns: dict[str, str], prefix: str = "") -> dict[str, list[str]]:
    scope = {}
    for name, sql_type in columns.items():
        scope.setdefault(TYPES[sql_type][0], []).append(prefix + name)
    return scope


def declare(columns: dict[str, str]) -> str:
    return ", ".join(f"{name} {sql_type}" for name, sql_type in columns.items())


def literal(value: object) -> str:
    if isinstance(value, list):
        value = "{" + ",".join(value) + "}"
    text = json.dumps(value) if isinstance(value, dict) else str(value)
    return "NULL" if value is None else "'" + text.replace("'", "''") + "'"


def insert(table: str, rows: list[Row]) -> str:
    values = ", ".join(f"({', '.join(map(literal, row.values()))})" for row in rows)
    return f"INSERT INTO {table} VALUES {values} ON CONFLICT DO NOTHING;"


def random_time(rng: random.Random) -> datetime:
    micros = rng.randrange(2 * 86_400 * 10**6)
    micros -= micros % rng.choice([1, 1000, 10**6, 12 * 3600 * 10**6])
    return datetime.fromisoformat(f"{rng.choice(DAYS)}T00:00Z") + timedelta(microseconds=micros)


def random_value(rng: random.Random, sql_type: str) -> object:
    tags = rng.choices(["gift", "rush", "bulk"], k=rng.randrange(4))
    attrs = {"vip": rng.random() < 0.5, "level": rng.choice([1, 2, 10, None]), "tags": tags}
    attrs["address"] = {"city": rng.choice(TEXTS)}
    choices = {
        "integer": range(-2, 10),
        "bigint": [1, 2**53, 2**53 + 1, 2**63 - 1, -(2**40)],
        "numeric(10,2)": [
            Decimal(cents).scaleb(-2)
            for cents in [0, 250, 1999, *rng.sample(range(-999, 40_000), 5)]
        ],
        "numeric": [Decimal(text) for text in ["0.1", "0.075", "1", "-0.5", "12.345678", "100"]],
        "double precision": [0.0, 0.1, 2.5, rng.randrange(-40, 400) / 8, rng.randrange(9999) / 100],
        "text": TEXTS,
        "varchar(20)": ["new", "paid", "paid", "Paid", "shipped"],
        "boolean": [True, False],
        "date": [random_time(rng).date()],
        "timestamptz": [random_time(rng)],
        "timestamp": [random_time(rng).replace(tzinfo=None)],
        "jsonb": [dict(rng.sample(list(attrs.items()), 3))],
        "text[]": [tags],
    }
    return None if rng.random() < 0.12 else rng.choice(choices[sql_type])


class Tables:
    """The inputs of one round. Their types come from a source, the registry, or a declaration."""

    def __init__(self, node: Node, postgres: Postgres, seed: int) -> None:
        self.node = node
        self.postgres = postgres
        self.rng = random.Random(f"rows {seed}")
        self.names = {name: f"{name}_{seed}" for name in [*CAPTURED, "events", "declared"]}
        self._create_events()
        for table, (columns, _) in CAPTURED.items():
            name = self.names[table]
            # Every update changes `revision`, which shows when the source has caught up.
            definition = f"{declare(columns)}, revision serial, PRIMARY KEY (id)"
            postgres.run(f"CREATE TABLE {name} ({definition}); {self._fill(table)}")
            if seed % 2:
                node.call("PUT", f"/topics/{name}", {"partitions": 2, "compaction": True})
            create(node, name, "postgres_source", name, table_config(postgres, name))

    def for_postgres(self, sql: str) -> str:
        return string.Template(sql).safe_substitute(self.names, declared=self.names["events"])

    def for_sprawl(self, sql: str) -> str:
        declared = f"{self.names['declared']} ({declare(SHARED)})"
        return string.Template(sql).safe_substitute(self.names, declared=declared)

    def change(self, may_truncate: bool) -> None:
        """Changes the captured tables, and waits until their topics have the changes."""
        script = []
        for _ in range(6):
            tables = self.rng.choices(list(CAPTURED), [3, 1], k=self.rng.randint(1, 5))
            end = "ROLLBACK" if self.rng.random() < 0.1 else "COMMIT"
            script.append(f"BEGIN; {' '.join(map(self._random_change, tables))} {end};")
        if may_truncate:
            table = self.rng.choice(["orders", *CAPTURED])
            script.insert(3, f"TRUNCATE {self.names[table]}; {self._fill(table)}")
        self.postgres.run("\n".join(script))
        for table in CAPTURED:
            self._await_source(self.names[table])

    def drop(self) -> None:
        for table in CAPTURED:
            assert self.node.request("DELETE", f"/connectors/{self.names[table]}")[0] < 300

    def _await_source(self, name: str) -> None:
        wanted = sorted(row["revision"] for row in self.postgres.rows(f"TABLE {name}"))

        def has_caught_up() -> bool:
            return sorted(row["revision"] for row in current_rows(self.node, name)) == wanted

        wait_for(f"topic {name} to equal its table", has_caught_up, 60)

    def _row(self, columns: dict[str, str], number: int) -> Row:
        return {name: random_value(self.rng, one) for name, one in columns.items()} | {"id": number}

    def _fill(self, table: str) -> str:
        columns, highest = CAPTURED[table]
        numbers = self.rng.sample(range(highest), highest * 3 // 4)
        return insert(self.names[table], [self._row(columns, number) for number in numbers])

    def _random_change(self, table: str) -> str:
        (columns, highest) = CAPTURED[table]
        name = self.names[table]
        rng = self.rng
        one, other = rng.sample(range(highest), 2)
        row = self._row(columns, one)
        update = f"UPDATE {name} SET revision = DEFAULT"
        values = ", ".join(f"{c} = {literal(row[c])}" for c in rng.sample(list(columns)[1:], 3))
        changes = [
            insert(name, [row, self._row(columns, other)]),
            f"{update}, {values} WHERE id = {one};",
            f"{update}, {values} WHERE id % 7 = {one % 7};",
            f"{update}, id = {other} WHERE id = {one} AND {other} NOT IN (SELECT id FROM {name});",
            f"DELETE FROM {name} WHERE id = {one};",
        ]
        return rng.choice(changes)

    def _create_events(self) -> None:
        name = self.names["events"]
        times = sorted(random_time(self.rng) for _ in range(24)) + [CLOSING_TIME] * PARTITIONS
        rows = [self._row(EVENTS, number) | {"created": at} for number, at in enumerate(times)]
        self.postgres.run(f"CREATE TABLE {name} ({declare(EVENTS)}); {insert(name, rows)}")
        fields = [{"name": one, "type": ["null", TYPES[kind][1]]} for one, kind in EVENTS.items()]
        schema = {"type": "record", "name": "Event", "fields": fields}
        path = f"/registry/subjects/{name}-value/versions"
        prefix = self.node.call("POST", path, {"schema": json.dumps(schema)})["id"].to_bytes(5)

        def to_avro(row: Row) -> bytes:
            fastavro.schemaless_writer(body := io.BytesIO(), schema, row)
            return prefix + body.getvalue()

        self._publish(name, [to_avro(row) for row in rows])
        # PostgreSQL writes these times with the offset of its own zone.
        lines = self.postgres.run(f"SELECT row_to_json(e) FROM {name} e ORDER BY id")
        self._publish(self.names["declared"], lines.encode().splitlines())

    def _publish(self, topic: str, payloads: list[bytes]) -> None:
        self.node.create_topic(topic, PARTITIONS)
        messages = [{"payload_base64": base64.b64encode(one).decode()} for one in payloads]
        for number in range(PARTITIONS):
            path = f"/topics/{topic}/partitions/{number}/append"
            self.node.call("POST", path, {"messages": messages[number::PARTITIONS]})
