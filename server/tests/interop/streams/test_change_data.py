"""Seeded pipelines from PostgreSQL through SQL into PostgreSQL, with migrations, pauses and kills.

Several seeds share a node and a server, each in its own schema. The server has short timeouts,
and may be upgraded. One sink of each seed writes to a remote server, which fails over to a standby
that is behind, and whose policies may hide rows for a while.

A seed fixes the statements and the faults, but not their timing. CHANGE_DATA_SEEDS selects seeds,
as `FIRST-LAST`.
"""

import json
import os
import random
import re
import time
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from change_data_model import SECRET, SERVER_SETUP, Application
from connector_calls import (
    JsonObject,
    connector_flags,
    create,
    dead_reasons,
    read,
    table_config,
)
from nodes import Node, wait_for
from postgres_server import ACCESS_RULES, Postgres

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

FIRST, LAST = map(int, os.environ.get("CHANGE_DATA_SEEDS", "0-9").split("-"))
# A seed has up to six connectors, and a cluster at most 64.
SEEDS_AT_ONCE = 10
ROUNDS = 6
SETTLE_SECONDS = 90
# With a unique and a foreign key, the old and the new row of a changed key wait for each other.
# So do rows that exchange unique values. The sink must say so, and lose nothing.
CONSTRAINT_WAIT = re.compile("waits: (it conflicts with another row|foreign key)")


def difference(found: Iterable[JsonObject], wanted: Iterable[JsonObject]) -> str:
    """Describes how two multisets of rows differ, if they do."""
    have = Counter(json.dumps(row, sort_keys=True) for row in found)
    need = Counter(json.dumps(row, sort_keys=True) for row in wanted)
    if have == need:
        return ""
    text = f"lacks {list(need - have)[:3]}, and has {list(have - need)[:3]}"
    return re.sub(r"(.)\1{20,}", r"\1...", text)


class Remote:
    """A primary and its asynchronous standby."""

    def __init__(self, primary: Postgres, standby: Postgres) -> None:
        self.current = primary
        self.standby = standby
        self.url = primary.url.replace("@", f"@{standby.address},")

    def stop_standby(self) -> None:
        end = self.current.run("SELECT pg_current_wal_flush_lsn()")
        replayed = f"SELECT 1 WHERE pg_last_wal_replay_lsn() >= '{end}'"
        wait_for("the standby", lambda: self.standby.run(replayed))
        self.standby.stop("fast")

    def fail_over(self) -> None:
        self.current.stop("immediate")
        self.standby.start()
        self.standby.run("SELECT pg_promote()", user="postgres")
        self.current = self.standby


class Pipeline:
    """The connectors and the job of one seed."""

    def __init__(
        self, node: Node, postgres: Postgres, remote: Remote, seed: int, version: int
    ) -> None:
        self.node = node
        self.remote = remote
        self.postgres = postgres
        self.name = f"seed{seed}"
        self.version = version
        self.application = Application(seed, version)
        self.enter = f"SET search_path = {self.name}, public; SET timezone = 'UTC';"
        self.connectors: list[str] = []
        self.paused: set[str] = set()
        self.history = [self.application.schema()]

    def connect(
        self, suffix: str, kind: str, topic: str, table: str | None, **options: object
    ) -> None:
        config = table_config(self.postgres, table, schema=self.name, **options)
        create(self.node, self.name + suffix, kind, topic, config)
        self.connectors.append(self.name + suffix)

    def start_sources(self) -> None:
        self.postgres.run(f"CREATE SCHEMA {self.name}; {self.enter} {self.history[0]}")
        # This topic is not compacted, and so keeps every event.
        self.node.call("PUT", f"/topics/{self.name}.outbox", {})
        # The spellings of a key go to different partitions.
        settings = {"partitions": 4, "compaction": True}
        self.node.call("PUT", f"/topics/{self.name}.accounts", settings)
        self.connect("", "postgres_source", self.name, None, tables=self.application.tables())
        if self.application.has_clicks:
            topic = f"{self.name}.clicks"
            self.connect("-clicks", "postgres_source", topic, "clicks", insert_only=True)

    def start_sinks(self) -> None:
        # The outbox's snapshot is the first, and would replace the events that precede it.
        read(self.node, f"{self.name}.customers", 1)
        topics = {table: f'"{self.name}.{table}"' for table in ("customers", "orders")}
        result = f"{self.name}_result"
        statement = f"CREATE TABLE {result} AS {self.application.query.format(**topics)}"
        self.node.call("POST", "/sql", {"sql": statement})
        self.connect("-result", "postgres_sink", result, "result")
        for table in topics:
            topic = f"{self.name}.{table}"
            copy = f"{table}_copy"
            self.connect(f"-{table}", "postgres_sink", topic, copy, ignore_unknown_fields=True)
        schema = self.application.remote_schema()
        self.remote.current.run(f"CREATE SCHEMA {self.name}; {self.enter} {schema}")
        table = self.remote_table()
        mode = "insert" if table == "clicks" else "upsert"
        topic = f"{self.name}.{table}"
        self.connect("-remote", "postgres_sink", topic, table, url=self.remote.url, mode=mode)

    def remote_table(self) -> str:
        return "clicks" if self.application.has_clicks else "accounts"

    def add_policies(self, *commands: str) -> None:
        """Lets the remote sink apply these commands to all accounts."""
        statements = "ALTER TABLE accounts ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;"
        for command in commands:
            condition = "WITH CHECK" if command == "INSERT" else "USING"
            policy = f"may_{command} ON accounts FOR {command} {condition} (true)"
            statements += f"CREATE POLICY {policy};"
        self.remote.current.run(f"{self.enter} BEGIN; {statements} COMMIT")

    def next_round(self) -> str:
        """Pauses or resumes a connector, and returns the statements of the round."""
        application = self.application
        connector = application.random.choice([self.name, *self.connectors])
        statements = application.work()
        if application.chance(0.4):
            self.resume()
        if application.chance(0.4):
            self.node.call("POST", f"/connectors/{connector}/pause")
            self.paused.add(connector)
        elif application.chance(0.3):
            statements += f"""SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                WHERE application_name = 'sprawl {connector}';"""
        self.history.append(f"-- paused: {sorted(self.paused)}\n{statements}")
        return self.enter + statements

    def resume(self) -> None:
        while self.paused:
            self.node.call("POST", f"/connectors/{self.paused.pop()}/resume")

    def select(self, queries: dict[str, str]) -> dict[str, list[JsonObject]]:
        parts = (
            f"'{name}', (SELECT coalesce(jsonb_agg(found), '[]') FROM ({query}) found)"
            for name, query in queries.items()
        )
        text = self.postgres.run(f"{self.enter} SELECT jsonb_build_object({', '.join(parts)})")
        return json.loads(text.replace('+00:00"', 'Z"'))

    def check_topics(self) -> Iterator[tuple[str, str]]:
        application = self.application
        tables = [entry["table"] for entry in application.tables()]
        # The remote copy shows whether the topic of the accounts is right.
        tables.remove("accounts")
        tables += ["clicks"] * application.has_clicks
        queries = {table: application.rows_of(table) for table in tables}
        # A column list does not grow with the table.
        more = [] if application.hides_secret else ["secret", *application.added["customers"]]
        columns = ", ".join(["id, email, score, tier, tags::text, note", *more])
        queries["customers"] = f"SELECT {columns} FROM customers"
        for table, rows in self.select(queries).items():
            messages = read(self.node, f"{self.name}.{table}", 0)
            assert not (application.hides_secret and SECRET in str(messages)), self.name
            newest = {one["key"]: one["payload"] for one in messages}
            found = [json.loads(payload) for payload in newest.values() if payload]
            if rows:
                # A row lacks the columns that were added since, and keeps the dropped ones.
                found = [{column: row.get(column) for column in rows[0]} for row in found]
            wanted = {str(row): row for row in rows}.values() if table == "visits" else rows
            yield f"topic {table}", difference(found, wanted)
            if table == "outbox":
                inserts = [m for m in messages if m["headers"]["postgres-operation"] == "insert"]
                events = [int(one["key"]) for one in inserts]
                if events != application.events:
                    yield "events", f"are {events}, not {application.events}"

    def check_destinations(self) -> Iterator[tuple[str, str]]:
        orders = self.application.rows_of("orders")
        result = self.application.query.format(orders="published", customers="customers")
        wanted = {
            "customers_copy": "SELECT id, email, score, tier, note FROM customers",
            "orders_copy": f"SELECT id, region, customer, product, amount FROM {orders} o",
            "result": f"WITH published AS {orders} {result}",
        }
        rows = self.select(wanted | {f"found {table}": f"TABLE {table}" for table in wanted})
        for table in wanted:
            yield table, difference(rows[f"found {table}"], rows[table])
        table = self.remote_table()
        columns = "page" if table == "clicks" else "id::text, n, balance"
        query = f"SELECT {columns} FROM {self.name}.{table}"
        found = self.remote.current.rows(query)
        yield f"remote {table}", difference(found, self.postgres.rows(query))

    def problems(self) -> dict[str, str]:
        found = dict(self.check_topics()) | dict(self.check_destinations())
        for name in self.connectors:
            connector = self.node.get(f"/connectors/{name}")
            role = name.removeprefix(self.name).lstrip("-") or "source"
            if connector["status"] not in ("running", "degraded"):
                found[f"{role} connector"] = f"is {connector['status']}: {connector['error']}"
            if connector["dead_letters"]:
                reasons = dead_reasons(self.node, name, connector["dead_letters"])
                # These versions must report an attach (rule F6i). The rows are compared anyway.
                if self.version < 15 and "ATTACH PARTITION" in "".join(self.history):
                    reasons = [one for one in reasons if "after ATTACH PARTITION" not in one]
                # A partition that is written at once is reported, but only once (rule F6k).
                late = [one for one in reasons if "a new partition was written" in one]
                for reason in late[: self.application.count_unpublished_partitions()]:
                    reasons.remove(reason)
                found[f"{role} dead letters"] = "; ".join(reasons[:3])
        return {subject: text for subject, text in found.items() if text}

    def release_deadlock(self, problems: dict[str, str]) -> None:
        """Drops the copy's unique constraint if the sink says that it waits."""
        reason = problems.get("customers connector", "")
        if not CONSTRAINT_WAIT.search(reason):
            return
        warnings.warn(f"{self.name}: the sink {reason}", stacklevel=1)
        drop = "ALTER TABLE customers_copy DROP CONSTRAINT IF EXISTS customers_copy_email_key"
        self.postgres.run(self.enter + drop)
        # Resuming ends the backoff.
        for table in ("customers", "orders"):
            self.node.call("POST", f"/connectors/{self.name}-{table}/resume")

    def stop(self) -> None:
        for name in self.connectors:
            self.node.call("POST", f"/connectors/{name}/pause")


def settle(pipelines: list[Pipeline]) -> dict[Pipeline, dict[str, str]]:
    """Waits for every pipeline to be right, and returns the problems of those that are not."""
    deadline = time.monotonic() + SETTLE_SECONDS
    unsettled: dict[Pipeline, dict[str, str]] = {one: {} for one in pipelines}
    while unsettled and time.monotonic() < deadline:
        time.sleep(2)
        for pipeline, earlier in list(unsettled.items()):
            problems = unsettled[pipeline] = pipeline.problems()
            if not problems:
                del unsettled[pipeline]
                pipeline.stop()
            elif problems == earlier:
                pipeline.release_deadlock(problems)
    return unsettled


def upgrade(node: Node, postgres: Postgres, pipelines: list[Pipeline]) -> None:
    """Runs pg_upgrade, which needs all writers stopped, and all sources running."""
    for pipeline in pipelines:
        pipeline.resume()
        for suffix in ("result", "customers", "orders"):
            node.call("POST", f"/connectors/{pipeline.name}-{suffix}/pause")
            pipeline.paused.add(f"{pipeline.name}-{suffix}")
    sinks = "application_name ~ '-(result|customers|orders)$'"
    sessions = f"SELECT 1 FROM pg_stat_activity WHERE {sinks}"
    wait_for("the sinks to stop", lambda: not postgres.run(sessions))
    postgres.upgrade()


def run_rounds(
    node: Node, postgres: Postgres, pipelines: list[Pipeline], seed: int, is_upgraded: bool
) -> None:
    faults = random.Random(seed)
    remote = pipelines[0].remote
    node_crash = faults.randrange(ROUNDS)
    server_stop = faults.randrange(ROUNDS)
    standby_stop, failover = sorted(faults.sample(range(ROUNDS), 2))
    row_security = faults.randrange(ROUNDS)
    server_upgrade = faults.randrange(ROUNDS - 1) if is_upgraded else None
    for number in range(ROUNDS):
        postgres.run("\n".join(pipeline.next_round() for pipeline in pipelines))
        if number == node_crash:
            node.kill()
            node.start()
            node.wait_until_ready()
        if number == server_stop:
            postgres.stop(faults.choice(["fast", "immediate"]))
            postgres.start()
        if number == server_upgrade:
            upgrade(node, postgres, pipelines)
        if number == standby_stop:
            remote.stop_standby()
        if number == failover:
            remote.fail_over()
        if number == row_security:
            for pipeline in pipelines[::2]:
                pipeline.add_policies("SELECT", "INSERT", "UPDATE")
    for pipeline in pipelines:
        pipeline.add_policies("ALL")
        pipeline.resume()


def trust_connectors(postgres: Postgres) -> None:
    """Connectors reconnect often here, and an unoptimized node is slow at SCRAM."""
    rules = ACCESS_RULES.replace("scram-sha-256", "trust")
    (postgres.folder / "data/pg_hba.conf").write_text(rules)
    postgres.run("SELECT pg_reload_conf()", user="postgres")


@pytest.mark.parametrize("first", range(FIRST, LAST + 1, SEEDS_AT_ONCE))
def test_destinations_equal_the_source(tmp_path: Path, first: int) -> None:
    programs = os.environ.get("CHANGE_DATA_POSTGRES_BIN", "")
    is_upgraded = not programs and first // SEEDS_AT_ONCE % 2 == 0
    with ExitStack() as stack:
        postgres = Postgres(os.environ["UPGRADABLE_POSTGRES_BIN"] if is_upgraded else programs)
        primary = Postgres(programs)
        standby = Postgres(programs, primary)
        for server in (postgres, primary):
            stack.enter_context(server)
            trust_connectors(server)
            server.run(SERVER_SETUP)
            server.limit_sessions("300ms")
        standby.options = primary.options
        remote = Remote(primary, stack.enter_context(standby))
        flags = connector_flags(tmp_path, [postgres.address, primary.address, standby.address])
        node = stack.enter_context(Node(tmp_path, flags, kafka=False))
        version = int(postgres.run("SHOW server_version_num")) // 10_000
        seeds = range(first, min(first + SEEDS_AT_ONCE, LAST + 1))
        pipelines = [Pipeline(node, postgres, remote, seed, version) for seed in seeds]
        for pipeline in pipelines:
            pipeline.start_sources()
        for pipeline in pipelines:
            pipeline.start_sinks()
        run_rounds(node, postgres, pipelines, first, is_upgraded)
        report = []
        for pipeline, problems in settle(pipelines).items():
            script = tmp_path / f"{pipeline.name}.sql"
            script.write_text("\n".join(pipeline.history))
            report.append(
                f"{pipeline.name} on PostgreSQL {version}, whose statements are in {script}"
            )
            report += [f"  {subject} {text}" for subject, text in problems.items()]
        if report:
            pytest.fail("\n".join(report))
