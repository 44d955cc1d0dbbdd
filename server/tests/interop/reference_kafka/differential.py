"""The two clusters of the differential suite, and the comparison of what happens on them."""

import contextlib
import json
import os
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from nodes import running_cluster, secure_nodes, wait_for
from reference_kafka.accepted import ACCEPTED
from reference_kafka.broker import (
    HERE,
    QUICK_JVM,
    WAIT_SECONDS_MAX,
    KafkaCluster,
    classpath,
    java_command,
)

NODES = 3
PASSWORD = "a test password"
WAIT_SECONDS = int(os.environ.get("DIFFERENTIAL_WAIT_SECONDS", "120"))
KAFKA_CONFIG = {
    "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "inter.broker.listener.name": "PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "listener.name.plaintext.plain.sasl.jaas.config": (
        "org.apache.kafka.common.security.plain.PlainLoginModule required "
        f'username="root" password="{PASSWORD}" user_root="{PASSWORD}" user_app="{PASSWORD}";'
    ),
    **{
        f"listener.name.plaintext.scram-sha-{bits}.sasl.jaas.config": (
            "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        )
        for bits in (256, 512)
    },
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    # The controller's listener has no authentication.
    "super.users": "User:root;User:ANONYMOUS",
    "group.consumer.heartbeat.interval.ms": 200,
    "group.consumer.min.heartbeat.interval.ms": 200,
    "group.share.heartbeat.interval.ms": 200,
    "group.share.min.heartbeat.interval.ms": 200,
    "share.coordinator.state.topic.num.partitions": 1,
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 2000,
    # The default of 128 MiB for each broker would fill the heap that they share.
    "log.cleaner.dedupe.buffer.size": 2 << 20,
    # A busy machine must not start an election, or fence a broker.
    "controller.quorum.fetch.timeout.ms": 20_000,
    "broker.session.timeout.ms": 60_000,
}

# The result of each operation, by case. An operation that is repeated ends in " #NUMBER". The last
# one of a case is FINISH, which is "ok" unless the case ended early.
Transcript = dict[str, dict[str, str]]
FINISH = "finish #1"


@dataclass
class Side:
    """A running cluster with the users `root` and `app`."""

    address: str
    folder: Path
    classes: Path

    def login(self) -> dict[str, str]:
        """Returns the settings with which confluent-kafka connects as `root`."""
        return {
            "bootstrap.servers": self.address,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "root",
            "sasl.password": PASSWORD,
        }


class Pair(contextlib.ExitStack):
    """Kafka and Sprawl. Each cluster starts when it is first needed."""

    def __init__(self, folder: Path, classes: Path) -> None:
        super().__init__()
        self._folder = folder
        self._classes = classes

    @cached_property
    def kafka(self) -> Side:
        """Three brokers in one JVM, which loads and compiles their code only once."""
        folder = self._folder / "kafka"
        cluster = KafkaCluster(folder, NODES, KAFKA_CONFIG)
        cluster.configure()
        files = [str(broker.properties) for broker in cluster.brokers]
        command = driver_command(self._classes, "Brokers", *files, log_level="warn")
        log = folder / "kafka.log"
        with log.open("w") as output:
            jvm = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output)
        self.enter_context(jvm)
        self.callback(jvm.kill)

        def is_ready() -> bool:
            text = log.read_text()
            assert jvm.poll() is None, text
            return all(f"started {file}" in text for file in files)

        wait_for(f"Kafka to start; see {log}", is_ready, WAIT_SECONDS_MAX)
        return Side(cluster.address, folder, self._classes)

    @cached_property
    def sprawl(self) -> Side:
        folder = self._folder / "sprawl"
        folder.mkdir()
        nodes = self.enter_context(running_cluster(list(secure_nodes(folder))))
        nodes[0].create_user("root", PASSWORD, ["admin"])
        nodes[0].create_user("app", PASSWORD, [])
        return Side(",".join(node.address for node in nodes), folder, self._classes)

    def compare(self, name: str, run: Callable[[Side], Transcript]) -> None:
        """Runs the same cases on both sides at once, and fails with all their differences."""
        with ThreadPoolExecutor() as pool:
            reference = pool.submit(self._run_on_kafka, name, run)
            sprawl = run(self.sprawl)
            kafka = reference.result()
        assert sprawl, "no case was selected"
        assert sprawl.keys() <= kafka.keys(), "Kafka's transcript lacks a case"
        found = [one for case in sprawl for one in differences(case, kafka[case], sprawl[case])]
        if found:
            raise AssertionError("\n".join([f"{len(found)} differences:", *found]))

    def _run_on_kafka(self, name: str, run: Callable[[Side], Transcript]) -> Transcript:
        saved = Path(os.environ.get("DIFFERENTIAL_TRANSCRIPTS") or self._folder) / f"{name}.json"
        if not saved.exists():
            saved.parent.mkdir(exist_ok=True)
            saved.write_text(json.dumps(run(self.kafka), indent=2))
        return json.loads(saved.read_text())


def differences(case: str, kafka: dict[str, str], sprawl: dict[str, str]) -> Iterator[str]:
    accepted = {row[1:] for row in ACCEPTED}
    if kafka[FINISH] != "ok":
        yield f"{case} did not finish on Kafka: {kafka[FINISH]}"
    # A case that ended early is one difference, not one for each remaining operation.
    for operation in kafka | sprawl if sprawl[FINISH] == "ok" else sprawl:
        expected = kafka.get(operation)
        actual = sprawl.get(operation)
        name = f"{case} {operation.partition(' #')[0]}"
        if expected != actual and (name, expected, actual) not in accepted:
            yield f"{case} {operation}:\n  Kafka  {expected!r}\n  Sprawl {actual!r}"


def compile_driver(classes: Path) -> None:
    javac = Path(java_command("")[0]).with_name("javac")
    # Some jars name missing files in their manifests, which the lint "path" reports.
    options = ["-Xlint:all,-path", "-Werror", "-proc:none", *(f"-J{flag}" for flag in QUICK_JVM)]
    sources = HERE.glob("*/*.java")
    subprocess.run([javac, *options, "-cp", classpath(), "-d", classes, *sources], check=True)


def driver_command(classes: Path, main: str, *arguments: str, log_level: str = "off") -> list[str]:
    options = [*QUICK_JVM, f"-Dorg.slf4j.simpleLogger.defaultLogLevel={log_level}"]
    return [java_command("")[0], *options, "-cp", f"{classes}:{classpath()}", main, *arguments]
