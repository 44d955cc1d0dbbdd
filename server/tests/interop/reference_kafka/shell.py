"""Runs Kafka's shell tools against one side, and keeps the part of their output that must agree."""

import json
import re
import subprocess
import threading
from typing import Self

from reference_kafka.differential import (
    FINISH,
    PASSWORD,
    Side,
    Transcript,
    driver_command,
)

RUN_SECONDS_MAX = 900
# The class behind each kafka-NAME.sh that talks to a broker, in org.apache.kafka.tools.
CLASSES = {
    "acls": "AclCommand",
    "broker-api-versions": "BrokerApiVersionsCommand",
    "client-metrics": "ClientMetricsCommand",
    "cluster": "ClusterTool",
    "configs": "kafka.admin.ConfigCommand",
    "console-consumer": "consumer.ConsoleConsumer",
    "console-producer": "ConsoleProducer",
    "console-share-consumer": "consumer.ConsoleShareConsumer",
    "consumer-groups": "consumer.group.ConsumerGroupCommand",
    "consumer-perf-test": "ConsumerPerformance",
    "delegation-tokens": "DelegationTokenCommand",
    "delete-records": "DeleteRecordsCommand",
    "e2e-latency": "EndToEndLatency",
    "features": "FeatureCommand",
    "get-offsets": "GetOffsetShell",
    "groups": "GroupsCommand",
    "leader-election": "LeaderElectionCommand",
    "log-dirs": "LogDirsCommand",
    "metadata-quorum": "MetadataQuorumCommand",
    "producer-perf-test": "ProducerPerformance",
    "reassign-partitions": "reassign.ReassignPartitionsCommand",
    "share-consumer-perf-test": "ShareConsumerPerformance",
    "share-groups": "consumer.group.ShareGroupCommand",
    "streams-application-reset": "StreamsResetter",
    "streams-groups": "streams.StreamsGroupCommand",
    "topics": "TopicCommand",
    "transactions": "TransactionsCommand",
    "verifiable-consumer": "VerifiableConsumer",
    "verifiable-producer": "VerifiableProducer",
    "verifiable-share-consumer": "VerifiableShareConsumer",
}


class Shell:
    """One JVM that runs the tools in turn."""

    def __init__(self, side: Side) -> None:
        self.side = side
        self.transcript: Transcript = {}
        (side.folder / "client.properties").write_text(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
            f'username="root" password="{PASSWORD}";\n'
        )
        command = driver_command(side.classes, "Tools", side.address)
        self._jvm = subprocess.Popen(
            command, cwd=side.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        # A console consumer waits for ever for a record that is missing.
        self._watchdog = threading.Timer(RUN_SECONDS_MAX, self._jvm.kill)
        self._watchdog.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._watchdog.cancel()
        self._jvm.kill()
        self._jvm.wait()

    def write(self, file: str, content: object) -> None:
        (self.side.folder / file).write_text(json.dumps(content))

    def settle(self) -> None:
        """Delays the next tool until all brokers know the changes so far."""
        print("settle", file=self._jvm.stdin)

    def output(self, command: str) -> str:
        """Runs a tool. Returns its output with single spaces, and then a line with its status."""
        tool, *arguments = command.split()
        main = CLASSES[tool]
        if not main.startswith("kafka."):
            main = f"org.apache.kafka.tools.{main}"
        option = "--config-file" if tool == "streams-application-reset" else "--command-config"
        login = ["--bootstrap-server", self.side.address, option, "client.properties"]
        words = arguments + login if tool == "cluster" else login + arguments
        print(main, *words, sep="\t", file=self._jvm.stdin, flush=True)
        lines = []
        with (self.side.folder / "tools.log").open("a", buffering=1) as log:
            log.write(f"$ {command}\n")
            for line in self._jvm.stdout:
                log.write(line)
                lines.append(" ".join(line.split()))
                if line.startswith("exit status"):
                    return "\n".join(lines)
        raise RuntimeError("\n".join([f"the JVM has ended or timed out in {command}:", *lines]))

    def run(self, command: str, keep: str = ".+", fails: bool = False, **values: object) -> None:
        """Notes a tool's status, the errors that it names, and the matches of `keep`.

        `values` replace the command's `{name}` fields, which differ between the sides.
        """
        text, _, status = self.output(command.format(**values)).rpartition("\n")
        errors = sorted(set(re.findall(r"common\.errors\.(\w+)", text)))
        has_failed = bool(errors) or status != "exit status 0"
        kept = errors if has_failed else sorted(re.findall(keep, text))
        tool, _, arguments = command.partition(" ")
        results = self.transcript.setdefault(tool, {FINISH: "ok"})
        results[f"{arguments} #{len(results)}"] = " | ".join([status, *kept])
        # A mistake in the command would otherwise fail alike on both sides, and pass.
        if has_failed and not fails:
            results[FINISH] = f"{arguments}: {text[:500]}"
