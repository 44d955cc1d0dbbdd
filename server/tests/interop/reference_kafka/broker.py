#!/usr/bin/env python3
"""Runs Apache Kafka on loopback, as a reference and a peer for tests.

For example:
    with KafkaCluster(folder, nodes=3, config={"num.partitions": 4}) as kafka:
        producer = Producer({"bootstrap.servers": kafka.address})
"""

import argparse
import base64
import contextlib
import functools
import json
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Self

HERE = Path(__file__).resolve().parent
if __name__ == "__main__":
    sys.path.append(str(HERE.parent))

from nodes import LOG_LINES_SHOWN, reserve_port, wait_for

WAIT_SECONDS_MAX = 300
# These shorten the start. A benchmark should pass its own, to keep the optimizing compiler.
QUICK_JVM = ("-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")


class Broker:
    """A broker and controller in one process. It keeps its ports and data when it restarts."""

    def __init__(self, folder: Path, node_id: int, jvm: tuple[str, ...]) -> None:
        self.id = node_id
        self._jvm = jvm
        self.address = f"127.0.0.1:{reserve_port()}"
        self.controller_address = f"127.0.0.1:{reserve_port()}"
        self.data = folder / f"kafka-{node_id}"
        self.log = self.data.with_suffix(".log")
        self.properties = self.data.with_suffix(".properties")
        self._process: subprocess.Popen[bytes] | None = None
        self._log_start = 0

    def configure(self, config: Mapping[str, object]) -> None:
        settings = {
            "node.id": self.id,
            "listeners": f"PLAINTEXT://{self.address},CONTROLLER://{self.controller_address}",
            "log.dirs": self.data,
            **config,
        }
        self.properties.write_text("".join(f"{k}={_escape(v)}\n" for k, v in settings.items()))

    def format(self, cluster_id: str) -> None:
        options = [f"--cluster-id={cluster_id}", f"--config={self.properties}"]
        run_java("kafka.tools.StorageTool", "format", *options)

    def start(self) -> None:
        command = java_command("kafka.Kafka", str(self.properties), jvm=self._jvm)
        with self.log.open("ab") as log:
            self._log_start = log.tell()
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            self.check_running()
            return b"Kafka Server started" in self.log.read_bytes()[self._log_start :]

        wait_for(f"Kafka to start; see {self.log}", is_ready, WAIT_SECONDS_MAX)

    def check_running(self) -> None:
        if self._process is None or self._process.poll() is not None:
            tail = self.log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
            raise RuntimeError("\n".join([f"Kafka node {self.id} is not running", *tail]))

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()


class KafkaCluster:
    """A new cluster with its data and logs in `folder`. `address` lists the bootstrap servers.

    `config` overrides the properties of every broker.
    """

    def __init__(
        self,
        folder: Path | str,
        nodes: int = 1,
        config: Mapping[str, object] | None = None,
        jvm: tuple[str, ...] = QUICK_JVM,
    ) -> None:
        folder = Path(folder).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        self.brokers = [Broker(folder, number + 1, jvm) for number in range(nodes)]
        self.address = ",".join(broker.address for broker in self.brokers)
        voters = ",".join(f"{one.id}@{one.controller_address}" for one in self.brokers)
        self._config = {
            "process.roles": "broker,controller",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": voters,
            "default.replication.factor": min(nodes, 3),
            "offsets.topic.replication.factor": min(nodes, 3),
            "transaction.state.log.replication.factor": min(nodes, 3),
            "transaction.state.log.min.isr": min(nodes, 2),
            "share.coordinator.state.topic.replication.factor": min(nodes, 3),
            "share.coordinator.state.topic.min.isr": min(nodes, 2),
            "offsets.topic.num.partitions": 3,
            "transaction.state.log.num.partitions": 3,
            "group.initial.rebalance.delay.ms": 0,
            "initial.broker.registration.timeout.ms": WAIT_SECONDS_MAX * 1000,
            **(config or {}),
        }

    def configure(self) -> None:
        """Writes the properties file of each broker."""
        for broker in self.brokers:
            broker.configure(self._config)

    def __enter__(self) -> Self:
        self.configure()
        cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            for broker in self.brokers:
                broker.format(cluster_id)
                broker.start()
            for broker in self.brokers:
                broker.wait_until_ready()
            on_failure.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for broker in self.brokers:
            broker.kill()


def classpath() -> str:
    """Returns the class path of the Java client, the tools and the broker."""
    return f"{_installation()[1]}/*"


def java_command(main: str, *arguments: str, jvm: tuple[str, ...] = QUICK_JVM) -> list[str]:
    """Returns the command that runs a class, or a source file, on that class path."""
    return [_installation()[0], *jvm, "-cp", classpath(), main, *arguments]


def run_java(main: str, *arguments: str, input: str = "") -> str:
    """Runs `java_command`, which must succeed, and returns its standard output."""
    command = java_command(main, *arguments)
    result = subprocess.run(
        command, input=input, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=False
    )
    if result.returncode != 0:
        raise RuntimeError(f"{main} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


@functools.cache
def _installation() -> list[str]:
    return subprocess.check_output([HERE / "install"], text=True).splitlines()


def _escape(value: object) -> str:
    """Java reads a properties file as Latin-1, with the escapes of a JSON string."""
    return json.dumps(str(value))[1:-1]


def _setting(text: str) -> tuple[str, str]:
    key, separator, value = text.partition("=")
    if not (key and separator):
        raise argparse.ArgumentTypeError(f"{text!r} is not KEY=VALUE")
    return key, value


def main() -> None:
    parser = argparse.ArgumentParser(description="Runs Apache Kafka on loopback.")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("classpath", help="print the class path of the client, tools and broker")
    run = commands.add_parser("run", help="print the bootstrap servers, and run until interrupted")
    run.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    run.add_argument("--config", type=_setting, action="append", default=[], metavar="KEY=VALUE")
    run.add_argument("--folder", help="a new folder for data and logs [default: a temporary one]")
    options = parser.parse_args()
    if options.command == "classpath":
        print(classpath())
        return
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit())
    with (
        tempfile.TemporaryDirectory() as temporary,
        KafkaCluster(options.folder or temporary, options.nodes, dict(options.config)) as kafka,
    ):
        print(kafka.address, flush=True)
        while True:
            time.sleep(1)
            for broker in kafka.brokers:
                broker.check_running()


if __name__ == "__main__":
    try:
        main()
    except (RuntimeError, OSError, subprocess.SubprocessError) as error:
        sys.exit(str(error))
