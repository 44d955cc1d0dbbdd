"""A source and what managed and highly available servers do: failovers, restarts, and their TLS."""

import os
import signal
import subprocess

import pytest
from connector_calls import (
    append,
    connector_flags,
    create,
    read,
    table_config,
    wait_until,
)
from nodes import Node, wait_for
from postgres_server import PASSWORD, Postgres

SENDER = "SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical'"


@pytest.fixture
def postgres():
    with Postgres() as server:
        server.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
        yield server


@pytest.fixture
def node(tmp_path, postgres):
    allowed = [postgres.address, f"localhost:{postgres.port}"]
    with Node(tmp_path, connector_flags(tmp_path, allowed)) as started:
        yield started


def start(node, postgres, **options):
    create(node, "t", "postgres_source", "t", table_config(postgres, "t", **options))
    read(node, "t", 1)


def insert(node, postgres, key):
    """Inserts the next row, and checks that the topic has every row once."""
    postgres.run(f"INSERT INTO t VALUES ({key})")
    assert [int(one["key"]) for one in read(node, "t", key)] == list(range(1, key + 1))


def await_error(node, text, name="t"):
    wait_for(text, lambda: text in (node.get(f"/connectors/{name}")["error"] or ""), 60)


def await_slot_at_end(postgres, seconds):
    end = postgres.run("SELECT pg_current_wal_flush_lsn()")
    passed = f"SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn >= '{end}'"
    wait_for("the slot to advance", lambda: postgres.run(passed), seconds)


def test_continues_after_a_terminated_stream_and_a_read_only_start(node, postgres):
    start(node, postgres)
    insert(node, postgres, 2)
    postgres.run(f"SELECT pg_terminate_backend(({SENDER}))")
    insert(node, postgres, 3)
    postgres.stop("fast")
    (postgres.folder / "data/standby.signal").touch()
    postgres.start()
    await_error(node, "is a standby")
    postgres.run("SELECT pg_promote()", user="postgres")
    insert(node, postgres, 4)


@pytest.mark.parametrize("is_behind", [False, pytest.param(True, marks=pytest.mark.long)])
def test_follows_a_failover_unless_it_lost_a_published_change(tmp_path, postgres, is_behind):
    with (
        Postgres(primary=postgres) as standby,
        Node(tmp_path, connector_flags(tmp_path, [postgres.address, standby.address])) as node,
    ):
        start(node, postgres, url=postgres.url.replace("@", f"@{standby.address},"))

        def is_synchronized():
            # The standby keeps its copy of the slot once that has passed such a record.
            end = postgres.run("SELECT pg_current_wal_flush_lsn()")
            postgres.run("SELECT pg_log_standby_snapshot()", user="postgres")
            replayed = f"SELECT WHERE pg_last_wal_replay_lsn() >= '{end}'"
            copied = "SELECT FROM pg_replication_slots WHERE synced AND NOT temporary"
            return standby.rows(replayed) and standby.rows(copied)

        standby.configure("sync_replication_slots", "on")
        insert(node, postgres, 2)
        wait_for("the standby", is_synchronized, 90)
        if is_behind:
            standby.stop("fast")
            insert(node, postgres, 3)
        postgres.stop("immediate")
        if is_behind:
            standby.start()
        standby.run("SELECT pg_promote()", user="postgres")
        if is_behind:
            assert "lacks transactions" in wait_until(node, "t", status="failed")["error"]
        else:
            insert(node, standby, 3)


@pytest.mark.parametrize("mode", ["insert", "upsert"])
@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.long)])
def test_sink_writes_again_what_a_promoted_standby_lacks(tmp_path, postgres, mode, restarts):
    postgres.run(f"CREATE TABLE copy (id int {'PRIMARY KEY' * (mode == 'upsert')})")
    with (
        Postgres(primary=postgres) as standby,
        Node(tmp_path, connector_flags(tmp_path, [postgres.address, standby.address])) as node,
    ):
        url = postgres.url.replace("@", f"@{standby.address},")
        config = table_config(postgres, "copy", url=url, mode=mode)
        create(node, "t", "postgres_sink", node.create_topic("t"), config)
        # More batches than the checkpoint has receipts for.
        for key in range(30):
            append(node, "t", [(str(key), {"id": key})])
            wait_until(node, "t", messages=key + 1)
            if key == 4:
                wait_for("the standby", lambda: standby.run("SELECT count(*) FROM copy") == "5")
                standby.stop("fast")
        node.call("POST", "/connectors/t/pause")
        postgres.stop("immediate")
        standby.start()
        standby.run("SELECT pg_promote()", user="postgres")
        if restarts:
            # The server forgets the fork, and its log passes the lost positions.
            standby.run("CREATE TABLE other AS SELECT generate_series(1, 10000)")
            standby.stop("fast")
            standby.start()
        node.call("POST", "/connectors/t/resume")
        ids = [str(key) for key in range(30)]
        wait_for("the rows", lambda: standby.run("TABLE copy ORDER BY id").split() == ids, 60)


def test_source_continues_after_pg_upgrade(tmp_path):
    with (
        Postgres(os.environ["UPGRADABLE_POSTGRES_BIN"]) as postgres,
        Node(tmp_path, connector_flags(tmp_path, [postgres.address])) as node,
    ):
        postgres.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
        start(node, postgres)
        insert(node, postgres, 2)
        postgres.upgrade()
        postgres.run("BEGIN; INSERT INTO t VALUES (3); DELETE FROM t WHERE id = 3; COMMIT")
        found = [one["headers"]["postgres-operation"] for one in read(node, "t", 4)]
        assert found == ["snapshot", "insert", "insert", "delete"]


@pytest.mark.long
def test_source_outlasts_the_timeouts_of_the_server_and_says_why_it_waits(node, postgres):
    postgres.limit_sessions("500ms")
    creator = "SELECT active_pid FROM pg_replication_slots"
    with postgres.transaction("CREATE TABLE other ()"):
        create(node, "t", "postgres_source", "t", table_config(postgres, "t"))
        first = wait_for("the slot", lambda: postgres.run(creator))
        await_error(node, "waits for running transactions")
        assert postgres.run(creator) == first
    read(node, "t", 1)
    insert(node, postgres, 2)


def test_tls_modes_verify_what_libpq_verifies(tmp_path, node, postgres):
    # As PostgreSQL's manual makes it: self-signed, marked as a CA, and with only a common name.
    request = ["openssl", "req", "-x509", "-key", "server.key", "-subj", "/CN=localhost"]
    request += ["-addext", "basicConstraints=critical,CA:TRUE", "-out", "server.crt"]
    subprocess.run(request, cwd=postgres.folder / "data", check=True)
    own = (postgres.folder / "data/server.crt").read_text()
    other = postgres.certificate
    (tmp_path / "secrets/bundle").write_text(other * 400 + own)
    (tmp_path / "secrets/other").write_text(other)
    rules = "local all all trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n"
    (postgres.folder / "data/pg_hba.conf").write_text(rules)
    postgres.stop("fast")
    postgres.start()
    cases = [
        ("127.0.0.1", "allow", None),
        ("127.0.0.1", "require", None),
        ("127.0.0.1", "verify-ca&sslrootcert=bundle", None),
        ("localhost", "verify-full&sslrootcert=bundle", None),
        ("127.0.0.1", "verify-full&sslrootcert=bundle", "invalid peer certificate"),
        ("localhost", "require&sslrootcert=other", "invalid peer certificate"),
        ("127.0.0.1", "disable", "no encryption"),
    ]
    for number, (host, mode, error) in enumerate(cases):
        name = f"c{number}"
        url = f"postgres://app@{host}:{postgres.port}/shop?sslmode={mode}"
        create(node, name, "postgres_source", name, table_config(postgres, "t", url=url))
        if error:
            await_error(node, error, name)
            node.call("POST", f"/connectors/{name}/pause")
        else:
            wait_until(node, name, messages=1)


@pytest.mark.long
@pytest.mark.parametrize("method", ["md5", "password"])
def test_older_logins_work_and_prefer_accepts_a_server_without_tls(node, postgres, method):
    postgres.run(f"SET password_encryption = md5; ALTER USER app PASSWORD '{PASSWORD}'")
    rules = f"local all all trust\nhost all all 127.0.0.1/32 {method}\n"
    (postgres.folder / "data/pg_hba.conf").write_text(rules)
    postgres.configure("ssl", "off")
    start(node, postgres, url=postgres.url.replace("disable", "prefer"))
    insert(node, postgres, 2)


@pytest.mark.long
def test_silent_stream_is_reported_and_its_slot_taken_over(node, postgres):
    start(node, postgres)
    insert(node, postgres, 2)
    sender = int(postgres.run(SENDER))
    os.kill(sender, signal.SIGSTOP)
    try:
        await_error(node, "is in use")
    finally:
        os.kill(sender, signal.SIGCONT)
    insert(node, postgres, 3)


@pytest.mark.long
def test_idle_table_releases_the_log_and_an_invalidated_slot_fails(node, postgres):
    start(node, postgres)
    postgres.run("CREATE TABLE other AS SELECT generate_series(1, 10000)")
    await_slot_at_end(postgres, 30)
    node.call("POST", "/connectors/t/pause")
    wait_for("the stream to end", lambda: not postgres.run(SENDER))
    postgres.configure("max_slot_wal_keep_size", "0")
    segment = "UPDATE t SET id = id + 1; SELECT pg_switch_wal(); CHECKPOINT;"
    postgres.run(segment * 3, user="postgres")
    node.call("POST", "/connectors/t/resume")
    assert "max_slot_wal_keep_size" in wait_until(node, "t", status="failed")["error"]
    assert node.request("DELETE", "/connectors/t")[0] == 204
    start(node, postgres)
    found = [(one["key"], bool(one["payload"])) for one in read(node, "t", 3)]
    assert found == [("1", True), ("4", True), ("1", False)]


@pytest.mark.long
def test_source_is_never_a_synchronous_standby(node, postgres):
    postgres.configure("synchronous_commit", "local")
    postgres.configure("synchronous_standby_names", "*")
    start(node, postgres)
    insert(node, postgres, 2)
    await_slot_at_end(postgres, 90)
    insert(node, postgres, 3)
    assert postgres.run("SELECT sync_state FROM pg_stat_replication", user="postgres") == "async"
