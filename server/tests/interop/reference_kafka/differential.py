"""Compiles and runs the Java driver, and configures Kafka for it."""

import subprocess
from pathlib import Path

from reference_kafka.broker import HERE, QUICK_JVM, classpath, java_command

PASSWORD = "a test password"
RUN_SECONDS_MAX = 900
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
    # Retention must not remove the records that have old timestamps.
    "log.initial.task.delay.ms": 86_400_000,
}


def compile_driver(classes):
    javac = Path(java_command("")[0]).with_name("javac")
    # Some jars name missing files in their manifests, which the lint "path" reports.
    options = ["-Xlint:all,-path", "-Werror", "-proc:none", *(f"-J{flag}" for flag in QUICK_JVM)]
    sources = HERE.glob("driver/*.java")
    subprocess.run([javac, *options, "-cp", classpath(), "-d", classes, *sources], check=True)


def driver_command(classes, main, *arguments):
    options = [*QUICK_JVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"]
    return [java_command("")[0], *options, "-cp", f"{classes}:{classpath()}", main, *arguments]


def run_driver(classes, address, seeds, scenarios=".*"):
    """Returns the transcript: a line per operation, with a tab before its result."""
    command = driver_command(classes, "Driver", address, scenarios, *map(str, seeds))
    return subprocess.check_output(command, text=True, timeout=RUN_SECONDS_MAX * len(seeds))
