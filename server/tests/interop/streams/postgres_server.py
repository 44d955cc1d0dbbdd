"""A PostgreSQL server on loopback, and its client psql."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

from nodes import reserve_port, wait_for

PASSWORD = "the-password-of-the-tests"
# The connectors' user has a password and is no superuser. The tests connect through the socket.
ACCESS_RULES = "local all,replication all trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
SESSION_TIMEOUTS = "(statement|^lock|transaction|session)_timeout"
# PostgreSQL refuses to run as root. Another user could not read root's cache, where it is
# installed, so root gets another id in a user namespace.
NOT_ROOT = ["unshare", "--map-user=65534", "--map-group=65534"] if os.geteuid() == 0 else []


class Postgres:
    """A server with the database `shop`, owned by `app`. Its certificate is for `localhost`."""

    def __init__(self, programs: str = "", primary: Self | None = None, port: int = 0) -> None:
        """Takes the server from `programs`, or else the PATH. With `primary`, it is a standby."""
        self.primary = primary
        self.programs = Path(programs)
        # The settings of the tests' own sessions, as in PGOPTIONS.
        self.options = ""
        self.port = port or reserve_port()
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"postgres://app@{self.address}/shop?sslmode=disable"
        # The folders of pytest are too long for the path of a socket.
        self.folder = Path(tempfile.mkdtemp(prefix="sprawl-postgres-"))

    def __enter__(self) -> Self:
        if self.primary:
            self._follow(self.primary)
            return self
        initdb = self.programs / "initdb"
        self._run(initdb, "-N", "-E", "UTF8", "--no-locale", "-U", "postgres", "data")
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-nodes", "-days", "2"]
        request += ["-pkeyopt", "ec_paramgen_curve:prime256v1", "-subj", "/CN=localhost"]
        request += ["-addext", "subjectAltName=DNS:localhost"]
        request += ["-addext", "basicConstraints=critical,CA:FALSE"]
        self._run(*request, "-keyout", "data/server.key", "-out", "data/server.crt")
        self.certificate = (self.folder / "data/server.crt").read_text()
        (self.folder / "data/pg_hba.conf").write_text(ACCESS_RULES)
        with (self.folder / "data/postgresql.conf").open("a") as settings:
            settings.write(
                f"port = {self.port}\nlisten_addresses = '127.0.0.1'\nssl = on\nfsync = off\n"
                f"unix_socket_directories = '{self.folder}'\nwal_level = logical\n"
                "password_encryption = 'scram-sha-256'\n"
                "max_wal_senders = 30\nmax_connections = 150\n"
                "max_replication_slots = 30\ntimezone = 'Asia/Tokyo'\ndatestyle = 'German'\n"
            )
        self.start()
        setup = f"CREATE USER app REPLICATION PASSWORD '{PASSWORD}'; CREATE DATABASE shop OWNER app"
        self.run(setup, user="postgres", database="postgres")
        return self

    def __exit__(self, *_: object) -> None:
        if (self.folder / "data/postmaster.pid").exists():
            self.stop("immediate")
        shutil.rmtree(self.folder)

    def _follow(self, primary: Self) -> None:
        login = f"host={primary.folder} port={primary.port} user=postgres dbname=postgres"
        options = ["-NRC", "-S", f"standby_{self.port}", "-c", "fast", "-d", login]
        self._run(self.programs / "pg_basebackup", "-D", "data", *options)
        with (self.folder / "data/postgresql.conf").open("a") as settings:
            settings.write(
                f"port = {self.port}\nunix_socket_directories = '{self.folder}'\n"
                "hot_standby_feedback = on\n"
            )
        self.start()

    def _run(self, *command: str | Path) -> None:
        done = subprocess.run(
            [*NOT_ROOT, *command], cwd=self.folder, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def _psql(self, user: str = "app", database: str = "shop") -> list[str]:
        options = ["-XqAt", "-v", "ON_ERROR_STOP=1", "-h", str(self.folder), "-p", str(self.port)]
        return ["psql", *options, "-U", user, "-d", f"dbname={database} options='{self.options}'"]

    def start(self) -> None:
        self._run(self.programs / "pg_ctl", "-D", "data", "-l", "log", "start")

    def stop(self, mode: str) -> None:
        """Stops the server. The mode `immediate` is a crash."""
        self._run(self.programs / "pg_ctl", "-D", "data", "-m", mode, "stop")

    def upgrade(self) -> None:
        """Moves to the version on the PATH, once the slots have passed all changes."""
        options = ["-N", "-E", "UTF8", "--no-locale", "--no-data-checksums", "-U", "postgres"]
        self._run("initdb", *options, "new")
        for name in ("postgresql.conf", "pg_hba.conf", "server.key", "server.crt"):
            shutil.copy(self.folder / "data" / name, self.folder / "new")
        wait_for("pg_upgrade to accept the slots", self._try_upgrade, 180)
        (self.folder / "data").rename(self.folder / "old")
        (self.folder / "new").rename(self.folder / "data")
        self.programs = Path()
        self.start()

    def _try_upgrade(self) -> bool:
        """Any late commit makes pg_upgrade refuse a slot, even one of autovacuum or of a reload."""
        end = self.run("SELECT pg_current_wal_flush_lsn()")
        behind = f"SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn < '{end}'"
        wait_for("the slots to advance", lambda: not self.run(behind), 90)
        self.stop("fast")
        options = ["-N", "-U", "postgres", "-p", str(self.port), "-P", str(self.port)]
        # Its sessions are not exempt from the database's timeouts.
        program = ["env", f"PGOPTIONS={self.options}", "pg_upgrade"]
        try:
            self._run(*program, *options, "-b", self.programs, "-d", "data", "-D", "new")
        except AssertionError as error:
            if "consume the pending WAL" not in str(error):
                raise
            self.start()
            return False
        return True

    def limit_sessions(self, limit: str) -> None:
        """Sets every timeout that the server has, for all sessions but those of the tests."""
        names = self.run(f"SELECT name FROM pg_settings WHERE name ~ '{SESSION_TIMEOUTS}'").split()
        self.options = " ".join(f"-c {name}=0" for name in names)
        self.run("".join(f"ALTER DATABASE shop SET {name} = '{limit}';" for name in names))

    def run(self, sql: str, **login: str) -> str:
        """Runs statements, each in its own transaction, and returns their output."""
        done = subprocess.run(
            self._psql(**login), input=sql, capture_output=True, encoding="utf-8", check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def configure(self, setting: str, value: str) -> None:
        change = f"ALTER SYSTEM SET {setting} = '{value}'; SELECT pg_reload_conf()"
        self.run(change, user="postgres")

    def rows(self, query: str) -> list[dict[str, Any]]:
        return json.loads(self.run(f"SELECT coalesce(json_agg(found), '[]') FROM ({query}) found"))

    @contextmanager
    def transaction(self, sql: str, is_ended_by_another: bool = False) -> Iterator[None]:
        """Runs statements in a transaction that commits at the end of the block."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(self._psql(), text=True, **pipes) as client:
            print(f"BEGIN; {sql}; SELECT 'open';", file=client.stdin, flush=True)
            assert client.stdout.readline() == "open\n"
            yield
            client.communicate("COMMIT;")
        assert (client.returncode != 0) == is_ended_by_another
