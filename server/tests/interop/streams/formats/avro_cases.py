"""Avro, with fastavro as the reference."""

import io
import itertools
import json
import random
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any

import fastavro

from . import case
from .case import Case, Column, Fields, Message, Reading

Schema = Any
DAY_MICROS = 86_400_000_000
DEBEZIUM = "io.debezium.time."
# For each annotated type: its base, the type of its column, and the microseconds of one unit.
TIMES = {
    "date": ("int", "date", DAY_MICROS),
    "time-millis": ("int", "time", 1_000),
    "time-micros": ("long", "time", 1),
    "timestamp-millis": ("long", "timestamptz", 1_000),
    "timestamp-micros": ("long", "timestamptz", 1),
    "local-timestamp-millis": ("long", "timestamp", 1_000),
    "local-timestamp-micros": ("long", "timestamp", 1),
    DEBEZIUM + "Date": ("int", "date", DAY_MICROS),
    DEBEZIUM + "Time": ("int", "time", 1_000),
    DEBEZIUM + "MicroTime": ("long", "time", 1),
    DEBEZIUM + "Timestamp": ("long", "timestamp", 1_000),
    DEBEZIUM + "MicroTimestamp": ("long", "timestamp", 1),
}
SQL_TYPES = {
    "boolean": "boolean",
    "int": "integer",
    "long": "bigint",
    "float": "float8",
    "double": "float8",
    "string": "text",
    "enum": "text",
    "bytes": "bytea",
    "fixed": "bytea",
}
PROMOTIONS = {"int": ["long", "double"], "float": ["double"], "string": ["bytes"]}
DEFAULTS = [
    ("long", -7),
    ("string", "none"),
    ("boolean", True),
    (["null", "double"], None),
]


def generate(generator: random.Random) -> Case:
    schemas = Schemas(generator)
    old, annotated, new = schemas.versions()
    messages = []
    # fastavro takes logical types from the writer, where Java takes them from the reader.
    for version, (writer, meaning) in enumerate([(old, annotated), (new, new)]):
        for _ in range(case.ROWS_PER_VERSION):
            body = io.BytesIO()
            row = value(generator, meaning) | {"id": len(messages)}
            fastavro.schemaless_writer(body, meaning, row)
            data = body.getvalue()
            written = reading(writer, read(data, writer))
            messages.append(Message(version, data, written, reading(new, read(data, meaning, new))))
    columns = [
        columns_of(old, []),
        columns_of(new, [field["name"] for field in old["fields"]]),
    ]
    texts = [json.dumps(old), json.dumps(new)]
    return Case("AVRO", texts, columns, messages, lambda data: read(data, new))


class Schemas:
    """Generates types with unique names."""

    def __init__(self, generator: random.Random) -> None:
        self.generator = generator
        self.numbers = itertools.count()

    def versions(self) -> tuple[Schema, Schema, Schema]:
        """Returns an old schema, the same with the logical types of the new one, and that."""
        key = {"name": "id", "type": "long"}
        fields = [[key], [key], [key]]
        for number in range(8):
            change = self.change({"name": f"c{number}", "type": self.any(0)})
            for version, field in zip(fields, change, strict=True):
                version.extend([field] if field else [])
        self.generator.shuffle(fields[2])
        old, annotated, new = ({"type": "record", "name": "Row", "fields": one} for one in fields)
        return old, annotated, new

    def change(self, field: Fields) -> tuple[Fields | None, Fields | None, Fields | None]:
        kind = field["type"]
        roll = self.generator.random()
        if roll < 0.1:
            return field, field, None
        if roll < 0.2:
            return None, None, self.with_default(field["name"])
        if roll < 0.3:
            return (
                field,
                field,
                field | {"name": field["name"] + "n", "aliases": [field["name"]]},
            )
        if roll < 0.6 and annotation(kind):
            return field | {"type": kind["type"]}, field, field
        if roll < 0.7:
            return field, field, field | {"type": self.wider(kind)}
        return field, field, field

    def wider(self, kind: Schema) -> Schema:
        match kind:
            case str() if kind in PROMOTIONS:
                return self.generator.choice(PROMOTIONS[kind])
            case {"type": "enum", "symbols": symbols}:
                return kind | {"symbols": ["FIRST", *symbols]}
            case {"type": "record", "fields": fields}:
                return kind | {"fields": [*fields, self.with_default("added")]}
            case list():
                return kind
        return ["null", kind]

    def with_default(self, name: str) -> Fields:
        kind, default = self.generator.choice(DEFAULTS)
        return {"name": name, "type": kind, "default": default}

    def any(self, depth: int) -> Schema:
        roll = self.generator.random()
        if roll < 0.55 or depth == 2:
            return self.scalar()
        if roll < 0.7:
            return self.generator.sample(["null", self.scalar()], 2)
        if roll < 0.76:
            return {"type": "array", "items": self.any(depth + 1)}
        if roll < 0.82:
            return {"type": "map", "values": self.any(depth + 1)}
        if roll < 0.9:
            fields = [{"name": name, "type": self.any(depth + 1)} for name in ("a", "b")]
            return self.named("record", fields=fields)
        twins = [self.named("record", fields=[{"name": "a", "type": "long"}]) for _ in range(2)]
        return self.generator.choice([twins, ["string", "bytes"], ["null", "long", "string"]])

    def scalar(self) -> Schema:
        roll = self.generator.random()
        if roll < 0.4:
            name = self.generator.choice(list(TIMES))
            attribute = "connect.name" if name.startswith(DEBEZIUM) else "logicalType"
            return {"type": TIMES[name][0], attribute: name}
        if roll < 0.5:
            digits = {"precision": 24, "scale": self.generator.choice([0, 2, 9])}
            base = self.generator.choice([{"type": "bytes"}, self.named("fixed", size=11)])
            return base | {"logicalType": "decimal"} | digits
        named = [self.named("enum", symbols=["A", "B"]), self.named("fixed", size=3)]
        primitives = ["boolean", "int", "long", "float", "double", "string", "bytes"]
        return self.generator.choice([*primitives, *named])

    def named(self, kind: str, **attributes: object) -> Schema:
        return {"type": kind, "name": f"shop.T{next(self.numbers)}", **attributes}


def annotation(schema: Schema) -> str | None:
    """Returns the name of a type of `TIMES`."""
    name = isinstance(schema, dict) and schema.get("logicalType", schema.get("connect.name"))
    return name if name in TIMES else None


def kind_of(schema: Schema) -> str:
    return schema if isinstance(schema, str) else schema["type"]


def value(generator: random.Random, schema: Schema) -> object:
    match schema:
        case list():
            branch = generator.choice(schema)
            inside = value(generator, branch)
            return (branch["name"], inside) if kind_of(branch) == "record" else inside
        case dict() if name := annotation(schema):
            _, sql_type, unit = TIMES[name]
            count = case.micros(generator)
            return (count % DAY_MICROS if sql_type == "time" else count) // unit
        case {"logicalType": "decimal", "scale": scale}:
            unscaled = generator.choice([0, -1, 128, generator.randint(-(10**23), 10**23)])
            return Decimal(unscaled).scaleb(-scale)
        case {"type": "record", "fields": fields}:
            return {field["name"]: value(generator, field["type"]) for field in fields}
        case {"type": "array", "items": items}:
            return [value(generator, items) for _ in range(generator.randrange(3))]
        case {"type": "map", "values": values}:
            keys = generator.sample(case.TEXTS, generator.randrange(3))
            return {key: value(generator, values) for key in keys}
        case {"type": "enum", "symbols": symbols}:
            return generator.choice(symbols)
        case {"type": "fixed", "size": size}:
            return generator.randbytes(size)
    return {
        "null": None,
        "boolean": generator.random() < 0.5,
        "int": case.integer(generator, 32),
        "long": case.integer(generator, 64),
        "float": case.single(generator),
        "double": case.double(generator),
        "string": generator.choice(case.TEXTS),
        "bytes": case.binary(generator),
    }[schema]


def read(data: bytes, writer: Schema, reader: Schema = None) -> Fields:
    return fastavro.schemaless_reader(io.BytesIO(data), writer, reader, return_record_name=True)


def reading(schema: Schema, row: Fields) -> Reading:
    cells = {field["name"]: cell(field["type"], row[field["name"]]) for field in schema["fields"]}
    return Reading(row, to_json(schema, row, False), to_json(schema, row, True), cells)


def only_branch(schema: Schema) -> Schema:
    """Returns the type of an optional value, and any other type as it is."""
    others = [one for one in schema if one != "null"] if isinstance(schema, list) else []
    return others[0] if len(others) == 1 else schema


def without_name(found: object) -> object:
    return found[1] if isinstance(found, tuple) else found


def to_json(schema: Schema, found: object, is_exact: bool) -> object:
    match only_branch(schema), without_name(found):
        case _, None:
            return None
        case list(), dict(fields):
            return {"@branch": found[0]} | fields
        case list(), bytes(data):
            return {"@branch": "bytes", "@value": case.bytes_json(data)}
        case {"type": "record", "fields": fields}, row:
            return {one["name"]: to_json(one["type"], row[one["name"]], is_exact) for one in fields}
        case {"type": "array", "items": kind}, items:
            return [to_json(kind, item, is_exact) for item in items]
        case {"type": "map", "values": kind}, entries:
            return {key: to_json(kind, item, is_exact) for key, item in entries.items()}
        case {"logicalType": "date"}, day:
            return day.isoformat() if is_exact else (day - date(1970, 1, 1)).days
        case kind, time(hour=hour, minute=minute, second=second, microsecond=fraction):
            count = ((hour * 60 + minute) * 60 + second) * 1_000_000 + fraction
            return count // TIMES[kind["logicalType"]][2]
        case _, date() as moment:
            return case.time_json(moment, is_exact)
        case _, float(number):
            return case.number_json(number)
        case _, bytes(data):
            return case.bytes_json(data)
        case _, other:
            return other


def sql_type(schema: Schema) -> str:
    match only_branch(schema):
        case list():
            return "jsonb"
        case {"logicalType": "decimal", "precision": precision, "scale": scale}:
            return f"numeric({precision},{scale})"
        case kind if name := annotation(kind):
            return TIMES[name][1]
        case kind:
            return SQL_TYPES.get(kind_of(kind), "jsonb")


def cell(schema: Schema, found: object) -> object:
    column = sql_type(schema)
    if found is None or column in ("jsonb", "float8"):
        return to_json(schema, found, True)
    name = annotation(only_branch(schema))
    if name and name.startswith(DEBEZIUM):
        moment = case.EPOCH.replace(tzinfo=None) + timedelta(microseconds=found * TIMES[name][2])
        return {"date": moment.date(), "time": moment.time(), "timestamp": moment}[column]
    return without_name(found)


def columns_of(schema: Schema, former_names: list[str]) -> list[Column]:
    columns = []
    for field in schema["fields"]:
        names = [field["name"], *field.get("aliases", [])]
        former = next((name for name in names if name in former_names), None)
        columns.append(Column(field["name"], sql_type(field["type"]), former))
    return columns
