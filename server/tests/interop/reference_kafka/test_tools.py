"""Kafka's shell tools. The file tools.log in the folder of each side has their whole output."""

import re

from confluent_kafka import Producer
from nodes import wait_for
from reference_kafka.differential import WAIT_SECONDS, Pair, Side, Transcript
from reference_kafka.shell import CLASSES, Shell

LAYOUT = r"PartitionCount: \d+|ReplicationFactor: \d+|Partition: \d+|retention.ms=\d+"


def topics(shell: Shell) -> None:
    shell.run("topics --create --topic orders --partitions 2 --config retention.ms=3600000")
    shell.run("topics --create --topic orders", fails=True)
    shell.run("topics --create --topic orders --if-not-exists")
    for topic in ("bills", "load", "ledger", "moved", "app-store-changelog"):
        shell.run(f"topics --create --topic {topic}")
    shell.settle()
    shell.run("topics --alter --topic orders --partitions 3")
    shell.run("topics --alter --topic orders --partitions 1", fails=True)
    shell.settle()
    shell.run("topics --describe --topic orders", LAYOUT)
    shell.run("topics --describe --topic orders --topics-with-overrides", LAYOUT)
    for problem in ("under-replicated", "unavailable", "under-min-isr", "at-min-isr"):
        shell.run(f"topics --describe --topic bills --{problem}-partitions")
    shell.run("topics --delete --topic orders")
    shell.settle()
    shell.run("topics --list --topic orders|bills")
    shell.run("topics --list --exclude-internal", r"(?m)^_.*")


def configs(shell: Shell) -> None:
    settings = {
        "--topic bills": "retention.ms=6000000",
        "--user app": "producer_byte_rate=60000",
        "--client batch": "consumer_byte_rate=60000",
        "--user app --client batch": "producer_byte_rate=70000",
        "--group tuned": "consumer.session.timeout.ms=50000",
        "--broker-defaults": "log.retention.ms=2592000000",
    }
    for entity, setting in settings.items():
        shell.run(f"configs {entity} --alter --add-config {setting}")
    shell.settle()
    shell.run("configs --topic load --describe --all", r"(?m)^retention.ms=\d+")
    for entity, setting in settings.items():
        key = setting.partition("=")[0]
        shell.run(f"configs {entity} --describe", rf"(?<![:.]){key}=\d+")
        shell.run(f"configs {entity} --alter --delete-config {key}")
    shell.run("configs --user carol --alter --add-config SCRAM-SHA-512=[password=a-long-password]")
    for group in ("workers", "measured-share"):
        shell.run(f"configs --group {group} --alter --add-config share.auto.offset.reset=earliest")
    shell.settle()
    for entity, setting in settings.items():
        shell.run(f"configs {entity} --describe", setting)
    shell.run("configs --user carol --describe")
    shell.run("configs --topic bills --alter --add-config retention.ms=soon", fails=True)


def records(shell: Shell) -> None:
    shell.run("console-producer --topic bills")
    read = "console-consumer --topic bills --max-messages"
    shell.run(f"{read} 3 --group billing --from-beginning")
    shell.run(f"{read} 2 --partition 0 --offset 1 --formatter-property print.offset=true", ".+:.+")
    shell.run("console-share-consumer --topic bills --group workers --max-messages 3")
    for time in ("earliest", "latest", "1000", "9000000000000"):
        shell.run(f"get-offsets --topic bills --time {time}")


def groups(shell: Shell) -> None:
    billing = "consumer-groups --group billing"
    for position in ("to-earliest", "shift-by 2", "to-offset 99", "by-duration PT1H", "to-latest"):
        shell.run(f"{billing} --reset-offsets --all-topics --{position} --execute")
        shell.run(f"{billing} --describe")
    shell.run(f"{billing} --reset-offsets --topic bills:0 --to-current --dry-run --export")
    shell.run(f"{billing} --describe --members")
    shell.run(f"{billing} --describe --state", r"\) (.*)")
    shell.run("consumer-groups --list --state --type", "billing.*|workers.*")
    shell.run("groups --list", "billing.*|workers.*")
    shell.run(f"{billing} --delete-offsets --topic bills")
    shell.run(f"{billing} --describe")
    shell.run(f"{billing} --delete")
    shell.run(f"{billing} --describe", fails=True)
    workers = "share-groups --group workers"
    shell.run("share-groups --list --state", "workers.*")
    shell.run(f"{workers} --reset-offsets --topic bills --to-earliest --execute")
    shell.run(f"{workers} --describe")
    shell.run(f"{workers} --describe --state", r"\) (.*)")
    shell.run(f"{workers} --delete-offsets --topic bills")
    shell.run(f"{workers} --delete")
    shell.run("streams-groups --list")
    shell.run("streams-application-reset --application-id app --input-topics bills")
    shell.run("consumer-groups --group app --describe")
    shell.write("cut.json", {"partitions": [{"topic": "bills", "partition": 0, "offset": 2}]})
    shell.run("delete-records --offset-json-file cut.json")


def load(shell: Shell) -> None:
    size = "--topic load --num-records 50"
    shell.run(f"producer-perf-test {size} --record-size 100 --throughput -1", r"(\d+) rec.*99.9th")
    timeout = "--timeout 120000"
    shell.run(f"consumer-perf-test {size} --group measured {timeout}", ", (50),")
    shell.run(f"share-consumer-perf-test {size} --group measured-share {timeout}", ", (50),")
    shell.run("verifiable-producer --topic load --max-messages 5", r'"offset":\d+')
    verified = "--topic load --max-messages 55 --verbose --group-id"
    shell.run(f"verifiable-consumer {verified} verified", r'"value":"\d"')
    shell.run(
        f"verifiable-share-consumer {verified} verified-share --offset-reset-strategy earliest",
        r'"value":"\d"',
    )
    shell.run(f"e2e-latency {size} --producer-acks all --record-size 100", "Percentiles")


def security(shell: Shell) -> None:
    deny = "--deny-principal User:app --operation Read --topic a- --resource-pattern-type prefixed"
    role = "--allow-principal User:app --producer --consumer --topic bills --group billing"
    for acl in (deny, role):
        shell.run(f"acls --add {acl}")
    shell.settle()
    shell.run("acls --list")
    shell.run("acls --list --topic a-b --resource-pattern-type match")
    for acl in (deny, role):
        shell.run(f"acls --remove --force {acl}")
    shell.settle()
    shell.run("acls --list")
    shell.run("delegation-tokens --describe", fails=True)
    shell.run("delegation-tokens --create --max-life-time-period -1", fails=True)


def transactions(shell: Shell) -> None:
    settings = {"transactional.id": "payer", "transaction.timeout.ms": 900_000}
    producer = Producer(shell.side.login() | settings)
    producer.init_transactions(WAIT_SECONDS)
    producer.begin_transaction()
    producer.produce("ledger", "entry")
    assert producer.flush(WAIT_SECONDS) == 0
    shell.run("transactions list", r"payer \d+ \d+ (\w+)")
    shell.run("transactions describe --transactional-id payer", "Ongoing 900000|ledger-0")
    shell.run("transactions describe-producers --topic ledger --partition 0", r"(?m)\S+$")
    shell.run("transactions find-hanging --topic ledger")
    shell.run("transactions forceTerminateTransaction --transactionalId payer")
    shell.run("transactions list", "payer.*Ongoing")


def cluster(shell: Shell) -> None:
    shell.run("cluster cluster-id", "Cluster ID")
    shell.run("cluster list-endpoints", "127.0.0.1|unfenced|broker")
    shell.run("broker-api-versions", r"(?m)^(?:Produce|Fetch|Metadata|JoinGroup)\(.*")
    shell.run("features describe", r"((?:group|share|transaction).version).*Level: [1-9]")
    shell.run("metadata-quorum describe --status", r'(?m)^\w+:|"id"')
    shell.run("metadata-quorum describe --replication", "Leader|Follower|Observer")
    shell.run("log-dirs --describe --topic-list bills", r'"error":\w+|bills-0|"offsetLag":\d+')
    shell.run("leader-election --election-type preferred --topic bills --partition 0")
    shell.run("leader-election --election-type unclean --all-topic-partitions")
    shell.run("client-metrics --list")
    shell.run("client-metrics --alter --name all --interval 60000", fails=True)


def reassignment(shell: Shell) -> None:
    described = shell.output("topics --describe --topic moved")
    replicas = [int(one) for one in re.search(r"Replicas: (\S+)", described)[1].split(",")]
    shell.run(
        "configs --broker {id} --describe --all",
        r"(?m)^(?:num.partitions|auto.create.topics.enable|default.replication.factor)=\w+",
        id=replicas[0],
    )
    shell.write("topics.json", {"version": 1, "topics": [{"topic": "moved"}]})
    shell.run(
        "reassign-partitions --generate --topics-to-move-json-file topics.json --broker-list {ids}",
        "Current.*|Proposed.*",
        ids=",".join(map(str, replicas)),
    )
    plan = "reassign-partitions --reassignment-json-file plan.json"
    for factor in (2, 3):
        partition = {"topic": "moved", "partition": 0, "replicas": replicas[:factor]}
        shell.write("plan.json", {"version": 1, "partitions": [partition]})
        shell.run(f"{plan} --execute", "Success.*")
        wait_for(
            "the reassignment",
            lambda: "No partition" in shell.output("reassign-partitions --list"),
            WAIT_SECONDS,
        )
        shell.settle()
        shell.run("topics --describe --topic moved", LAYOUT)
        # The tool's verdict depends on the brokers and their order, which Sprawl chooses itself.
        shell.run(f"{plan} --verify", "Clearing [a-z-]+")


def run_tools(side: Side) -> Transcript:
    parts = [topics, configs, records, groups, load, security, transactions, cluster, reassignment]
    with Shell(side) as shell:
        for part in parts:
            part(shell)
    assert shell.transcript.keys() == CLASSES.keys()
    return shell.transcript


def test_tools_print_what_they_print_on_kafka(pair: Pair) -> None:
    pair.compare("tools", run_tools)
