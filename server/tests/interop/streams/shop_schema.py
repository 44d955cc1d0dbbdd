"""The schema and the connectors of one test of a PostgreSQL source."""

import itertools
import json
from collections.abc import Iterator
from contextlib import contextmanager

from connector_calls import JsonObject, create, read, table_config, wait_until
from nodes import Node, wait_for
from postgres_server import Postgres

NAMES = (f"s{number:02}" for number in itertools.count())


class Shop:
    """A schema with the tables a, b and c, which shares its name with its connector."""

    def __init__(self, node: Node, postgres: Postgres) -> None:
        self.node = node
        self.postgres = postgres
        self.name = next(NAMES)
        self.path = f"/connectors/{self.name}"
        tables = (f"CREATE TABLE {t} (id int PRIMARY KEY); INSERT INTO {t} SELECT 1" for t in "abc")
        self.sql(f"CREATE SCHEMA {self.name};" + ";".join(tables))

    def sql(self, statements: str, **login: str) -> str:
        return self.postgres.run(f"SET search_path = {self.name}; {statements}", **login)

    def start(self, *tables: object, **options: object) -> JsonObject:
        config = table_config(self.postgres, None, schema=self.name, tables=tables, **options)
        return create(self.node, self.name, "postgres_source", self.name, config)

    def start_sink(self, topic: str, **options: object) -> JsonObject:
        config = table_config(self.postgres, "b", schema=self.name, **options)
        return create(self.node, f"{self.name}-sink", "postgres_sink", topic, config)

    def edit(self, *tables: object) -> None:
        self.node.call("PATCH", self.path, {"config": {"tables": tables}})

    def expect(self, table: str, *wanted: str) -> None:
        messages = read(self.node, f"{self.name}.{table}", len(wanted))
        found = [f"{one['headers']['postgres-operation']} {one['key']}" for one in messages]
        assert found == list(wanted), f"the topic of {table} has {found}, not {list(wanted)}"

    def expect_rows(self, table: str, columns: str = "*") -> None:
        def is_current() -> bool:
            messages = read(self.node, f"{self.name}.{table}", 1)
            rows = {one["key"]: one["payload"] for one in messages}
            return [json.loads(row) for _, row in sorted(rows.items()) if row] == wanted

        wanted = self.postgres.rows(f"SELECT {columns} FROM {self.name}.{table} ORDER BY id")
        wait_for(f"the topic of {table} to have {wanted}", is_current)

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.node.call("POST", f"{self.path}/pause")
        sessions = f"SELECT 1 FROM pg_stat_activity WHERE application_name = 'sprawl {self.name}'"
        wait_for("the sessions to end", lambda: not self.sql(sessions))
        yield
        self.node.call("POST", f"{self.path}/resume")

    def error(self, status: str = "failed") -> str:
        return wait_until(self.node, self.name, status=status)["error"]
