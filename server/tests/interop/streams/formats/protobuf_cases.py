"""Protobuf, with Google's library as the reference."""

import base64
import random
from dataclasses import dataclass, replace
from datetime import UTC

from google.protobuf import descriptor_pool, message_factory, timestamp_pb2
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
)
from google.protobuf.message import Message as Proto

from . import case
from .case import Case, Column, Fields, Message, Reading

# The byte after the schema id that selects the first message of a file.
FIRST_MESSAGE = b"\0"
TIMESTAMP = ".google.protobuf.Timestamp"
# For each integer type: its bits, whether it is signed, and the type of its column.
INTEGERS = {
    **dict.fromkeys(["int32", "sint32", "sfixed32"], (32, True, "integer")),
    **dict.fromkeys(["int64", "sint64", "sfixed64"], (64, True, "bigint")),
    **dict.fromkeys(["uint32", "fixed32"], (32, False, "bigint")),
    **dict.fromkeys(["uint64", "fixed64"], (64, False, "numeric(20,0)")),
}
SQL_TYPES = {
    **{name: column for name, (_, _, column) in INTEGERS.items()},
    "bool": "boolean",
    "float": "float8",
    "double": "float8",
    "string": "text",
    "bytes": "bytea",
    ".Row.State": "text",
    ".Row.Item": "jsonb",
    TIMESTAMP: "timestamptz",
}
WIDER = {"int32": "int64", "sint32": "sint64", "uint32": "uint64", "string": "bytes"}
SHAPES = ["plain"] * 4 + ["optional", "optional", "repeated", "map", "oneof"]


@dataclass
class Field:
    name: str
    number: int
    kind: str
    shape: str

    def sql_type(self) -> str:
        return "jsonb" if self.shape in ("repeated", "map") else SQL_TYPES[self.kind]


def generate(generator: random.Random) -> Case:
    versions = fields_of_versions(generator)
    files = [file_of(fields) for fields in versions]
    classes = [message_class(file) for file in files]
    messages = []
    for version, fields in enumerate(versions):
        for _ in range(case.ROWS_PER_VERSION):
            row = classes[version](id=len(messages))
            for field in fields[1:]:
                fill(generator, row, field)
            data = row.SerializeToString()
            written = reading(fields, classes[version].FromString(data))
            resolved = reading(versions[1], classes[1].FromString(data))
            messages.append(Message(version, FIRST_MESSAGE + data, written, resolved))
    former = {field.number: field.name for field in versions[0]}
    columns = [
        [Column(field.name, field.sql_type(), former.get(field.number)) for field in fields]
        for fields in versions
    ]
    texts = [base64.b64encode(file.SerializeToString()).decode() for file in files]

    def read(data: bytes) -> Fields:
        return to_json(classes[1].FromString(data.removeprefix(FIRST_MESSAGE)), True)

    return Case("PROTOBUF", texts, columns, messages, read)


def fields_of_versions(generator: random.Random) -> list[list[Field]]:
    key = Field("id", 1, "int64", "plain")
    old = [key]
    new = [key]
    for number in range(2, 10):
        kind = generator.choice(list(SQL_TYPES))
        field = Field(f"c{number}", number, kind, generator.choice(SHAPES))
        roll = generator.random()
        if roll < 0.1:
            new.append(field)
            continue
        old.append(field)
        # A oneof cannot lose a member.
        if roll < 0.2 and field.shape != "oneof":
            continue
        if roll < 0.4:
            field = replace(field, name=field.name + "n")
        elif roll < 0.7:
            field = replace(field, kind=WIDER.get(kind, kind))
        new.append(field)
    return [old, new]


def file_of(fields: list[Field]) -> FileDescriptorProto:
    file = FileDescriptorProto(name="row.proto", syntax="proto3")
    file.dependency.append(timestamp_pb2.DESCRIPTOR.name)
    row = file.message_type.add(name="Row")
    state = row.enum_type.add(name="State")
    for number, symbol in enumerate(["NEW", "PAID"]):
        state.value.add(name=symbol, number=number)
    item = row.nested_type.add(name="Item")
    for number, (name, kind) in enumerate([("size", "uint64"), ("tag", "bytes")], 1):
        add_field(item, name, number, kind)
    # The members of a oneof are adjacent, and the oneofs of optional fields come last.
    if members := [field for field in fields if field.shape == "oneof"]:
        row.oneof_decl.add(name="choice")
    for field in members:
        add_field(row, field.name, field.number, field.kind).oneof_index = 0
    for field in fields:
        if field.shape == "map":
            entry = row.nested_type.add(name=f"{field.name.capitalize()}Entry")
            entry.options.map_entry = True
            add_field(entry, "key", 1, "string")
            add_field(entry, "value", 2, field.kind)
            added = add_field(row, field.name, field.number, f".Row.{entry.name}")
        elif field.shape != "oneof":
            added = add_field(row, field.name, field.number, field.kind)
        if field.shape in ("repeated", "map"):
            added.label = added.LABEL_REPEATED
        elif field.shape == "optional":
            added.proto3_optional = True
            added.oneof_index = len(row.oneof_decl)
            row.oneof_decl.add(name=f"_{field.name}")
    return file


def add_field(message: DescriptorProto, name: str, number: int, kind: str) -> FieldDescriptorProto:
    field = message.field.add(name=name, number=number, label="LABEL_OPTIONAL")
    if kind.startswith("."):
        field.type = field.TYPE_ENUM if kind == ".Row.State" else field.TYPE_MESSAGE
        field.type_name = kind
    else:
        field.type = FieldDescriptorProto.Type.Value(f"TYPE_{kind.upper()}")
    return field


def message_class(file: FileDescriptorProto) -> type[Proto]:
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Row"))


def fill(generator: random.Random, row: Proto, field: Field) -> None:
    if field.shape == "repeated":
        found = [value(generator, field.kind) for _ in range(generator.randrange(3))]
    elif field.shape == "map":
        keys = generator.sample(case.TEXTS, generator.randrange(3))
        found = {key: value(generator, field.kind) for key in keys}
    else:
        found = value(generator, field.kind) if generator.random() < 0.8 else None
    row.MergeFrom(type(row)(**{field.name: found}))


def value(generator: random.Random, kind: str) -> object:
    if kind in INTEGERS:
        bits, is_signed, _ = INTEGERS[kind]
        return case.integer(generator, bits, is_signed)
    seconds, micros = divmod(case.micros(generator), 1_000_000)
    return {
        "bool": generator.random() < 0.5,
        "float": case.single(generator),
        "double": case.double(generator),
        "string": generator.choice(case.TEXTS),
        "bytes": case.binary(generator),
        ".Row.State": generator.randrange(2),
        ".Row.Item": {
            "size": case.integer(generator, 64, False),
            "tag": case.binary(generator),
        },
        TIMESTAMP: {"seconds": seconds, "nanos": micros * 1_000},
    }[kind]


def reading(fields: list[Field], row: Proto) -> Reading:
    exact = to_json(row, True)
    cells = dict(exact)
    for field in fields:
        if exact[field.name] is not None and field.sql_type() == "bytea":
            cells[field.name] = getattr(row, field.name)
        elif exact[field.name] is not None and field.sql_type() == "timestamptz":
            cells[field.name] = getattr(row, field.name).ToDatetime(UTC)
    return Reading(exact, to_json(row, False), exact, cells)


def to_json(message: Proto, is_exact: bool) -> Fields:
    fields = {}
    for field in message.DESCRIPTOR.fields:
        found = getattr(message, field.name)
        if field.message_type and field.message_type.GetOptions().map_entry:
            item = field.message_type.fields_by_name["value"]
            fields[field.name] = {key: value_json(item, found[key], is_exact) for key in found}
        elif field.is_repeated:
            fields[field.name] = [value_json(field, one, is_exact) for one in found]
        elif field.has_presence and not message.HasField(field.name):
            fields[field.name] = None
        else:
            fields[field.name] = value_json(field, found, is_exact)
    return fields


def value_json(field: FieldDescriptor, found: object, is_exact: bool) -> object:
    if field.enum_type:
        return field.enum_type.values_by_number[found].name
    if field.message_type and f".{field.message_type.full_name}" == TIMESTAMP:
        return case.time_json(found.ToDatetime(UTC), is_exact)
    if field.message_type:
        return to_json(found, is_exact)
    if isinstance(found, float):
        return case.number_json(found)
    return case.bytes_json(found) if isinstance(found, bytes) else found
