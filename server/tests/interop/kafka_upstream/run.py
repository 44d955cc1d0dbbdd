"""Runs the broker tests of franz-go and librdkafka against one Sprawl node or Kafka broker."""

import argparse
import asyncio
import contextlib
import os
import re
import shlex
import signal
import socket
import sys
import tempfile
from collections import Counter
from pathlib import Path

from kafka_upstream.cases import kgo_cases, librdkafka_cases
from kafka_upstream.expected import FAILURES, LATE_FAILURES
from nodes import ROOT, Node
from reference_kafka.broker import KafkaCluster, java_command

# librdkafka's tests assume these.
PARTITIONS = 4
CLOSED_PORT = 65531
TOOLS = {"kafka-topics.sh": "TopicCommand", "kafka-acls.sh": "AclCommand"}
KAFKA_CONFIG = {
    "num.partitions": PARTITIONS,
    "group.share.min.record.lock.duration.ms": 1000,
    "share.coordinator.state.topic.num.partitions": 3,
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}
# These change ACLs or configs that apply to other tests.
ALONE = r"Acls|AlterConfigs|DescribeCluster|DescribeTopics|authorized_ops"


@contextlib.contextmanager
def running_broker(kind):
    """Yields the environment that points the tests at a new broker."""
    with tempfile.TemporaryDirectory() as name, socket.socket() as closed:
        closed.bind(("127.0.0.1", CLOSED_PORT))
        folder = Path(name)
        (folder / "bin").mkdir()
        for script, tool in TOOLS.items():
            command = shlex.join(java_command(f"org.apache.kafka.tools.{tool}"))
            (folder / "bin" / script).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            (folder / "bin" / script).chmod(0o755)
        if kind == "kafka":
            broker = KafkaCluster(folder, config=KAFKA_CONFIG)
        else:
            broker = Node(folder, ["--kafka-default-partitions", str(PARTITIONS)])
        with broker:
            (folder / "test.conf").write_text(f"bootstrap.servers={broker.address}\n")
            yield {
                "PATH": os.environ["PATH"],
                "KGO_SEEDS": broker.address,
                "BROKERS": broker.address,
                "KAFKA_PATH": name,
                "RDKAFKA_TEST_CONF": f"{name}/test.conf",
            }


def log_path(name, options):
    return options.logs / f"{options.broker}.{name}.log"


async def run_case(case, environment, options):
    log = log_path(case.name, options)
    with log.open("w") as output:
        process = await asyncio.create_subprocess_exec(
            *case.command,
            env=environment | case.variables,
            cwd=environment["KAFKA_PATH"],
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        status = await asyncio.wait_for(process.wait(), options.timeout)
        return case.outcome(status, log.read_text(errors="replace"))
    except TimeoutError:
        return "timeout"
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def run_cases(cases, environment, options):
    results = {}
    slots = asyncio.Semaphore(options.jobs)

    async def run(case):
        async with slots:
            results[case.name] = await run_case(case, environment, options)
            print(case.name, results[case.name], flush=True)

    await asyncio.gather(
        *(run(case) for case in cases if not re.search(ALONE, case.name))
    )
    for case in cases:
        if case.name not in results:
            await run(case)
    return results


def is_unexpected(name, outcome, options):
    if outcome in ("pass", "skip"):
        return False
    for pattern, text in LATE_FAILURES.items():
        if re.search(pattern, name):
            return text not in log_path(name, options).read_text(errors="replace")
    return not any(re.search(pattern, name) for pattern in FAILURES)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cache", type=Path, help="given by .ci/suites/kafka-upstream")
    parser.add_argument("--broker", choices=("sprawl", "kafka"), default="sprawl")
    parser.add_argument(
        "--only", default="", help="a regular expression, such as classic.0081"
    )
    parser.add_argument("--jobs", type=int, default=8, help="tests that run at once")
    parser.add_argument(
        "--timeout", type=int, default=300, help="seconds for each test"
    )
    parser.add_argument(
        "--attempts", type=int, default=2, help="some tests depend on timing"
    )
    parser.add_argument(
        "--logs", type=Path, default=ROOT / "target/test-logs/kafka-upstream"
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))

    cases = [
        *kgo_cases(options.cache / "kgo"),
        *librdkafka_cases(options.cache / "librdkafka"),
    ]
    cases = [case for case in cases if re.search(options.only, case.name)]
    if not cases:
        parser.error("no test was selected")
    options.logs.mkdir(parents=True, exist_ok=True)
    results = {}
    for _ in range(options.attempts):
        # The suites use the same group ids, so each has its own broker.
        for suite in sorted({case.suite for case in cases}):
            with running_broker(options.broker) as environment:
                own = [case for case in cases if case.suite == suite]
                results |= asyncio.run(run_cases(own, environment, options))
        cases = [
            case
            for case in cases
            if is_unexpected(case.name, results[case.name], options)
        ]
        if not cases:
            break
        options.jobs = 1
    counts = Counter(
        (name.partition(".")[0], outcome) for name, outcome in results.items()
    )
    for (suite, outcome), count in sorted(counts.items()):
        print(f"{suite}: {count} {outcome}")
    if cases:
        sys.exit(f"failed: {' '.join(case.name for case in cases)}; see {options.logs}")


if __name__ == "__main__":
    main()
