"""JSON Schema, with the library jsonschema as the reference."""

import json
import random
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal

import jsonschema

from . import case
from .case import Case, Column, Fields, Message, Reading

NULL = {"type": "null"}
# The schema of each type of column.
TYPES = {
    "boolean": {"type": "boolean"},
    "bigint": {"type": "integer"},
    "numeric": {"type": "number"},
    "text": {"type": "string"},
    "date": {"type": "string", "format": "date"},
    "timestamptz": {"type": "string", "format": "date-time"},
    "jsonb": {"type": "object"},
}
SPELLINGS = ["required", "list", "anyOf", "oneOf", "reference"]
# The type of a property's column, and the spelling of its schema.
Properties = dict[str, tuple[str, str]]


def generate(generator: random.Random) -> Case:
    old: Properties = {"id": ("bigint", "required")}
    new = dict(old)
    for number in range(8):
        sql_type = generator.choice(list(TYPES))
        spelling = generator.choice(SPELLINGS)
        if spelling == "required" or generator.random() < 0.8:
            old[f"c{number}"] = (sql_type, spelling)
        is_widened = sql_type == "bigint" and generator.random() < 0.5
        new[f"c{number}"] = ("numeric" if is_widened else sql_type, spelling)
    schemas = [schema_of(old), schema_of(new)]
    messages = []
    for version, properties in enumerate([old, new]):
        for _ in range(case.ROWS_PER_VERSION):
            body = json.dumps(row_of(generator, properties) | {"id": len(messages)}).encode()
            written = reading(properties, read(body, schemas[version]))
            resolved = reading(new, read(body, schemas[1]))
            messages.append(Message(version, body, written, resolved, generator.random() < 0.5))
    columns = [
        [Column(name, kind, name if name in old else None) for name, (kind, _) in one.items()]
        for one in (old, new)
    ]
    texts = [json.dumps(schema) for schema in schemas]
    return Case("JSON", texts, columns, messages, lambda data: read(data, schemas[1]))


def schema_of(properties: Properties) -> Fields:
    def spell(sql_type: str, spelling: str) -> Fields:
        plain = TYPES[sql_type]
        return {
            "required": plain,
            "list": plain | {"type": [plain["type"], "null"]},
            "anyOf": {"anyOf": [plain, NULL]},
            "oneOf": {"oneOf": [NULL, plain]},
            "reference": {"anyOf": [{"$ref": f"#/definitions/{sql_type}"}, NULL]},
        }[spelling]

    return {
        "type": "object",
        "properties": {name: spell(*one) for name, one in properties.items()},
        "required": [name for name, (_, spelling) in properties.items() if spelling == "required"],
        "additionalProperties": False,
        "definitions": TYPES,
    }


def row_of(generator: random.Random, properties: Properties) -> Fields:
    row = {}
    for name, (sql_type, spelling) in properties.items():
        roll = generator.random()
        if spelling == "required" or roll < 0.7:
            row[name] = value(generator, sql_type)
        elif roll < 0.85:
            row[name] = None
    return row


def value(generator: random.Random, sql_type: str) -> object:
    zone = timezone(timedelta(minutes=generator.choice([0, 120, -570])))
    moment = case.instant(case.micros(generator)).astimezone(zone)
    return {
        "boolean": generator.random() < 0.5,
        "bigint": case.integer(generator, 64),
        "numeric": generator.choice([case.integer(generator, 70), generator.uniform(-1e6, 1e6)]),
        "text": generator.choice(case.TEXTS),
        "date": moment.date().isoformat(),
        "timestamptz": moment.isoformat(),
        "jsonb": {generator.choice(case.TEXTS): [None, case.integer(generator, 70), 0.1]},
    }[sql_type]


def read(data: bytes, schema: Fields) -> Fields:
    """Returns the fields that are not null, which SQL cannot tell from missing ones."""
    row = json.loads(data, parse_float=Decimal)
    jsonschema.Draft7Validator(schema).validate(row)
    return {name: found for name, found in row.items() if found is not None}


def reading(properties: Properties, row: Fields) -> Reading:
    parsers = {"date": date.fromisoformat, "timestamptz": datetime.fromisoformat}
    cells = dict.fromkeys(properties)
    for name, found in row.items():
        parse = parsers.get(properties[name][0])
        cells[name] = parse(found) if parse else found
    return Reading(row, row, row, cells)
