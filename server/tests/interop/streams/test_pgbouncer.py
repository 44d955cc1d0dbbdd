"""The PostgreSQL source and sink behind PgBouncer."""

import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from connector_calls import append, connector_flags, wait_until
from nodes import Node, reserve_port, wait_for
from postgres_server import NOT_ROOT, PASSWORD, Postgres
from shop_schema import Shop

pytestmark = pytest.mark.long


@dataclass
class Pooler:
    """A PgBouncer with one database for each pool mode, and a node that may connect to it."""

    node: Node
    postgres: Postgres
    address: str

    def url(self, mode: str) -> str:
        return f"postgres://app@{self.address}/{mode}?sslmode=disable"

    def run(self, mode: str, sql: str) -> str:
        command = ["psql", "-XAt", f"{self.url(mode)}&password={PASSWORD}", "-c", sql]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


@pytest.fixture(scope="module")
def pooler(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pooler]:
    folder = tmp_path_factory.mktemp("pooler")
    port = reserve_port()
    address = f"127.0.0.1:{port}"
    with Postgres() as postgres, Node(folder, connector_flags(folder, [address])) as node:
        server = f"host=127.0.0.1 port={postgres.port} dbname=shop"
        (folder / "users").write_text(f'"app" "{PASSWORD}"\n')
        (folder / "pgbouncer.ini").write_text(
            f"[databases]\nsession = {server} pool_mode=session\n"
            f"transaction = {server} pool_mode=transaction\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            "auth_type = scram-sha-256\nauth_file = users\nlogfile = log\nserver_login_retry = 1\n"
        )
        with subprocess.Popen([*NOT_ROOT, "pgbouncer", "-q", "pgbouncer.ini"], cwd=folder) as child:
            try:
                started = Pooler(node, postgres, address)
                wait_for("PgBouncer", lambda: started.run("session", "SELECT 1"))
                yield started
            finally:
                child.kill()


def passes_on_replication() -> bool:
    version = subprocess.check_output(["pgbouncer", "--version"], text=True)
    return [int(part) for part in re.findall(r"\d+", version)[:2]] >= [1, 23]


def test_shared_sessions_are_refused_and_left_unchanged(pooler: Pooler) -> None:
    shop = Shop(pooler.node, pooler.postgres)
    append(shop.node, shop.node.create_topic(shop.name), [("2", {"id": 2})])
    shop.start("a", url=pooler.url("transaction"))
    shop.start_sink(shop.name, url=pooler.url("transaction"))
    for name in (shop.name, f"{shop.name}-sink"):
        assert "pool_mode = session" in wait_until(shop.node, name, status="retrying")["error"]
    assert pooler.run("transaction", "SHOW statement_timeout") == "0"
    shop.node.call("PATCH", f"{shop.path}-sink", {"config": {"url": pooler.url("session")}})
    wait_for("the row", lambda: shop.sql("TABLE b ORDER BY id") == "1\n2")


def test_source_streams_through_whole_sessions_or_says_why_not(pooler: Pooler) -> None:
    shop = Shop(pooler.node, pooler.postgres)
    shop.start("a", url=pooler.url("session"))
    if not passes_on_replication():
        assert "PgBouncer 1.23" in shop.error("retrying")
        assert shop.sql("TABLE pg_replication_slots") == ""
        return
    shop.expect("a", "snapshot 1")
    shop.sql("INSERT INTO a VALUES (2)")
    shop.expect("a", "snapshot 1", "insert 2")
    shop.postgres.stop("fast")
    shop.postgres.start()
    shop.sql("INSERT INTO a VALUES (3)")
    shop.expect("a", "snapshot 1", "insert 2", "insert 3")
    shop.sql("ALTER TABLE a ADD v int DEFAULT 7")
    shop.expect_rows("a")
    assert shop.node.request("DELETE", shop.path)[0] == 204
    assert shop.sql("TABLE pg_replication_slots") == ""
