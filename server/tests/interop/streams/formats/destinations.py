"""The destinations of sinks, whose rows come back as Python's values."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime, time
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import duckdb
from postgres_server import Postgres

from .case import Column, Fields, number_json

# DuckDB's name for the Parquet type of each type of column that is not a decimal of fixed scale.
PARQUET_TYPES = {
    "boolean": "BOOLEAN",
    "integer": "INTEGER",
    "bigint": "BIGINT",
    "float8": "DOUBLE",
    "numeric": "VARCHAR",
    "text": "VARCHAR",
    "jsonb": "VARCHAR",
    "bytea": "BLOB",
    "date": "DATE",
    "time": "TIME",
    "timestamp": "TIMESTAMP",
    "timestamptz": "TIMESTAMP WITH TIME ZONE",
}


def parse_json(text: str | bytes) -> Any:
    """Parses JSON without rounding its numbers."""
    return json.loads(text, parse_float=Decimal)


class Receiver(ThreadingHTTPServer):
    """Takes the requests of webhooks and the uploads of S3 sinks."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.bodies: list[tuple[str, bytes]] = []

    def received(self, sink: str) -> list[bytes]:
        """Returns the distinct bodies that were sent to the path or the bucket `sink`."""
        own = [body for path, body in list(self.bodies) if path.split("/")[1] == sink]
        return list(dict.fromkeys(own))

    def envelopes(self, sink: str) -> list[Fields]:
        lines = [line for body in self.received(sink) for line in body.splitlines()]
        return sorted(map(parse_json, lines), key=lambda envelope: envelope["offset"])


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.bodies.append((self.path, body))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_PUT(self) -> None:
        self.do_POST()

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def running_receiver() -> Iterator[Receiver]:
    with Receiver() as receiver:
        threading.Thread(target=receiver.serve_forever, args=[0.05], daemon=True).start()
        yield receiver
        receiver.shutdown()


def parquet_type(sql_type: str) -> str:
    return PARQUET_TYPES.get(sql_type) or sql_type.replace("numeric", "DECIMAL")


class ParquetReader:
    """Reads files with DuckDB."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.database = duckdb.connect(config={"autoinstall_known_extensions": False})
        self.database.execute("SET GLOBAL TimeZone = 'UTC'")

    def read(self, sink: str, files: list[bytes], columns: list[Column]) -> list[Fields]:
        """Checks the types of the columns, and returns the rows with their other fields."""
        paths = [self.folder / f"{sink}-{number}.parquet" for number in range(len(files))]
        for path, content in zip(paths, files, strict=True):
            path.write_bytes(content)
        # Each thread needs its own cursor.
        cursor = self.database.cursor()
        table = cursor.read_parquet([str(path) for path in paths]).order("id")
        types = dict(zip(table.columns, map(str, table.types), strict=True))
        wanted = {column.name: parquet_type(column.sql_type) for column in columns}
        other = {
            name: (types.get(name), one) for name, one in wanted.items() if types.get(name) != one
        }
        assert not other, f"the types and the wanted types differ: {other}"
        columns = [*columns, Column("sprawl_extra", "jsonb")]
        # DuckDB needs another library for values with a zone.
        casts = [one.name + "::timestamp" * (one.sql_type == "timestamptz") for one in columns]
        return [
            {one.name: parquet_cell(one, found) for one, found in zip(columns, row, strict=True)}
            for row in table.select(", ".join(casts)).fetchall()
        ]


def parquet_cell(column: Column, found: object) -> object:
    match column.sql_type, found:
        case "jsonb" | "numeric", str(text):
            return parse_json(text)
        case "timestamptz", datetime() as moment:
            return moment.replace(tzinfo=UTC)
        case _, float(number):
            return number_json(number)
    return found


def table_rows(postgres: Postgres, table: str, columns: list[Column]) -> list[Fields]:
    parsers = {
        "bytea": lambda text: bytes.fromhex(text.removeprefix("\\x")),
        "date": date.fromisoformat,
        "time": time.fromisoformat,
        "timestamp": datetime.fromisoformat,
        "timestamptz": datetime.fromisoformat,
    }
    query = f"SET timezone = 'UTC'; SELECT coalesce(json_agg(t ORDER BY id), '[]') FROM {table} t"
    rows = parse_json(postgres.run(query))
    for row in rows:
        for column in columns:
            if row[column.name] is not None and column.sql_type in parsers:
                row[column.name] = parsers[column.sql_type](row[column.name])
    return rows
