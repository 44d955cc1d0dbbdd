"""The topics, jobs and sinks of one seed, and their comparison with the reference library."""

import base64
import random
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

import sql_jobs
from connector_calls import create, table_config
from nodes import Node, wait_for
from postgres_server import Postgres

from . import avro_cases, json_cases, protobuf_cases
from .case import Column, Fields, Message, is_same
from .destinations import ParquetReader, Receiver, parse_json, table_rows

GENERATORS = [avro_cases.generate, protobuf_cases.generate, json_cases.generate]
PREFIX_BYTES = 5
SINKS = ["hook", "lines", "files", "table", "job-files", "job-table"]


@dataclass
class Servers:
    """A node, and the destinations that it may reach."""

    node: Node
    postgres: Postgres
    receiver: Receiver
    parquet: ParquetReader

    def register(self, subject: str, schema: str, schema_type: str = "AVRO") -> bytes:
        """Registers a schema, and returns the prefix of its messages."""
        body = {"schemaType": schema_type, "schema": schema}
        answer = self.node.call("POST", f"/registry/subjects/{subject}/versions", body)
        return b"\0" + answer["id"].to_bytes(4, "big")

    def publish(self, topic: str, payloads: list[bytes]) -> None:
        encoded = [base64.b64encode(payload).decode() for payload in payloads]
        batch = [{"topic": topic, "payload_base64": one} for one in encoded]
        self.node.call("POST", "/publish/batch", batch)

    def add_webhook(self, name: str, topic: str) -> None:
        config = {"url": f"http://{self.receiver.address}/{name}", "signing_secret": "password"}
        create(self.node, name, "webhook_sink", topic, config)

    def add_bucket(self, name: str, topic: str, form: str) -> None:
        keys = {"access_key_secret": "password", "secret_key_secret": "password"}
        place = {"endpoint": f"http://{self.receiver.address}", "bucket": name}
        options = {"format": form, "flush_interval_ms": 100}
        create(self.node, name, "s3_sink", topic, keys | place | options)

    def add_table(self, name: str, topic: str, columns: list[Column]) -> None:
        listed = ", ".join(f"{column.name} {column.sql_type}" for column in columns)
        self.postgres.run(f"CREATE TABLE {topic} ({listed}, PRIMARY KEY (id))")
        create(self.node, name, "postgres_sink", topic, table_config(self.postgres, topic))

    def await_sink(self, name: str, count: int) -> None:
        def handled() -> Fields | None:
            status = self.node.get(f"/connectors/{name}")
            assert status["status"] not in ("failed", "retrying"), status
            total = (status["messages"] or 0) + (status["dead_letters"] or 0)
            return status if total >= count else None

        if wait_for(f"{name} to write {count} messages", handled, 60)["dead_letters"]:
            letters = sql_jobs.messages(self.node, f"_dead.connectors.{name}")
            raise AssertionError((name, [one["headers"]["Sprawl-Dead-Reason"] for one in letters]))


class Flow:
    """A source with four sinks, a job to JSON with two, and a job to the source's newest schema."""

    def __init__(self, servers: Servers, seed: int) -> None:
        self.servers = servers
        self.node = servers.node
        self.generator = random.Random(seed)
        self.case = GENERATORS[seed % len(GENERATORS)](self.generator)
        self.source = f"seed{seed}"
        self.json = f"{self.source}_json"
        self.copy = f"{self.source}_copy"
        self.old, self.new = self.case.columns
        kept = {column.former for column in self.new}
        self.removed = [column for column in self.old if column.name not in kept]
        self.selected = {
            job: self.generator.choice(["*", ", ".join(column.name for column in self.new)])
            for job in (self.json, self.copy)
        }
        self.differences: list[str] = []

    def run(self) -> list[str]:
        """Returns the differences from the reference."""
        try:
            self.start()
        except AssertionError as failure:
            self.differences.append(f"{self.source} start: {failure}")
        else:
            self.check()
        for sink in SINKS:
            self.node.request("DELETE", f"/connectors/{self.source}-{sink}")
        for job in (self.json, self.copy):
            self.node.request("DELETE", f"/jobs/{job}")
        return self.differences

    def start(self) -> None:
        servers = self.servers
        kind = self.case.schema_type
        prefixes = [
            servers.register(f"{self.source}-value", one, kind) for one in self.case.schemas
        ]
        servers.register(f"{self.copy}-value", self.case.schemas[1], kind)
        for topic in (self.source, self.copy):
            self.node.create_topic(topic, schema={"subject": f"{topic}-value"})
        payloads = [
            prefixes[one.version] * one.has_schema_id + one.body for one in self.case.messages
        ]
        servers.publish(self.source, payloads)
        for job, listed in self.selected.items():
            sql_jobs.run(self.node, f"CREATE STREAM {job} AS SELECT {listed} FROM {self.source}")
        servers.add_webhook(f"{self.source}-hook", self.source)
        servers.add_bucket(f"{self.source}-lines", self.source, "ndjson")
        servers.add_bucket(f"{self.source}-files", self.source, "parquet")
        servers.add_table(f"{self.source}-table", self.source, self.new + self.removed)
        servers.add_bucket(f"{self.source}-job-files", self.json, "parquet")
        servers.add_table(f"{self.source}-job-table", self.json, self.new)

    def check(self) -> None:
        for check in (self.check_jobs, self.check_json, self.check_parquet, self.check_tables):
            try:
                check()
            except (AssertionError, TimeoutError) as failure:
                self.differences.append(f"{self.source} {check.__name__}: {failure}")

    def await_sink(self, sink: str) -> str:
        """Returns the full name of a sink, once it has written all rows."""
        name = f"{self.source}-{sink}"
        job = self.node.get(f"/jobs/{self.json}") if sink.startswith("job") else None
        self.servers.await_sink(name, job["rows_out"] if job else len(self.case.messages))
        return name

    def check_jobs(self) -> None:
        for job in (self.json, self.copy):
            if sql_jobs.settle(self.node, job)["rows_failed"]:
                errors = self.node.get(f"/jobs/{job}")["errors_topic"]
                reasons = [one["headers"] for one in sql_jobs.messages(self.node, errors)]
                raise AssertionError((job, reasons))
        resolved = [message.resolved for message in self.case.messages]
        rows = [parse_json(one["payload"]) for one in sql_jobs.messages(self.node, self.json)]
        wanted = [one.exact for one in resolved]
        self.compare("job", self.as_selected(self.json, rows), self.as_selected(self.json, wanted))
        copies = [payload_of(one)[PREFIX_BYTES:] for one in sql_jobs.messages(self.node, self.copy)]
        found = self.as_selected(self.copy, map(self.case.read, copies))
        self.compare("copy", found, self.as_selected(self.copy, [one.value for one in resolved]))

    def as_selected(self, job: str, rows: Iterable[Fields]) -> list[Fields]:
        """A time that a statement names is an instant, without the offset of its text."""
        times = [one.name for one in self.new if one.sql_type == "timestamptz"]
        named = [] if self.selected[job] == "*" else times

        def instants(row: Fields) -> Fields:
            texts = [name for name in named if isinstance(row.get(name), str)]
            return {name: datetime.fromisoformat(row[name]) for name in texts}

        return [row | instants(row) for row in rows]

    def check_json(self) -> None:
        plain = [message.written.plain for message in self.case.messages]
        _, text = self.node.request("GET", f"/topics/{self.source}/messages?offset=0&decode=true")
        read = parse_json(text)["messages"]
        self.compare(
            "read",
            [one.get("decoded") or parse_json(one["payload"]) for one in read],
            plain,
        )
        for sink in ("hook", "lines"):
            envelopes = self.servers.receiver.envelopes(self.await_sink(sink))
            self.compare(sink, [envelope["payload"] for envelope in envelopes], plain)

    def check_parquet(self) -> None:
        direct = []
        for message in self.case.messages:
            extra = self.removed_fields(message, message.written.exact)
            direct.append(message.resolved.cells | {"sprawl_extra": extra or None})
        resolved = [message.resolved.cells for message in self.case.messages]
        for sink, wanted in (("files", direct), ("job-files", resolved)):
            name = self.await_sink(sink)
            files = self.servers.receiver.received(name)
            self.compare(sink, self.servers.parquet.read(name, files, self.new), wanted)

    def check_tables(self) -> None:
        direct = [
            message.resolved.cells | self.removed_fields(message, message.written.cells)
            for message in self.case.messages
        ]
        for sink in ("table", "job-table"):
            self.await_sink(sink)
        postgres = self.servers.postgres
        self.compare("table", table_rows(postgres, self.source, self.new + self.removed), direct)
        resolved = [message.resolved.cells for message in self.case.messages]
        self.compare("job-table", table_rows(postgres, self.json, self.new), resolved)

    def removed_fields(self, message: Message, written: Fields) -> Fields:
        """A sink of the source keeps the fields that the newest schema has dropped."""
        return {one.name: written[one.name] for one in self.removed if message.version == 0}

    def compare(self, place: str, found: Iterable[Fields], wanted: list[Fields]) -> None:
        """Compares rows in their order. A top-level field that is missing counts as null."""
        found = list(found)
        assert len(found) == len(wanted), f"{place} has {len(found)} of {len(wanted)} rows"
        for number, (row, wanted_row) in enumerate(zip(found, wanted, strict=True)):
            for name in sorted(row.keys() | wanted_row.keys()):
                if not is_same(row.get(name), wanted_row.get(name)):
                    self.differences.append(
                        f"{self.source} {place}, row {number}, {name}: "
                        f"{row.get(name)!r} instead of {wanted_row.get(name)!r}"
                    )


def payload_of(message: Fields) -> bytes:
    if "payload_base64" in message:
        return base64.b64decode(message["payload_base64"])
    return message["payload"].encode()
