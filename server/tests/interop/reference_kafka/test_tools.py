"""Kafka's command-line tools against Sprawl."""

import re
import subprocess

import pytest
from confluent_kafka import Producer
from reference_kafka.broker import WAIT_SECONDS_MAX
from reference_kafka.differential import PASSWORD, driver_command

TOPICS = "org.apache.kafka.tools.TopicCommand"
CONFIGS = "kafka.admin.ConfigCommand"
GROUPS = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
ACLS = "org.apache.kafka.tools.AclCommand"
TRANSACTIONS = "org.apache.kafka.tools.TransactionsCommand"
SASL = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}

pytestmark = pytest.mark.timeout(WAIT_SECONDS_MAX)


@pytest.fixture(scope="module")
def tool(classes, node):
    """Runs a tool, which must succeed, and returns its output with single spaces."""
    config = node.folder / "client.properties"
    config.write_text(
        "".join(f"{key}={value}\n" for key, value in SASL.items())
        + "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
        + f'username="root" password="{PASSWORD}";\n'
    )
    options = ["--bootstrap-server", node.address, "--command-config", config]

    def run(main, arguments):
        print(main, *options, *arguments.split(), sep="\t", file=jvm.stdin, flush=True)
        output = ""
        while (line := jvm.stdout.readline()) and not line.startswith("exit status"):
            output += line
        assert line == "exit status 0\n", output
        assert not re.search("Error|Exception", output), output
        return " ".join(output.split())

    command = driver_command(classes, "Tools")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as jvm:
        yield run
        jvm.kill()


def test_topics(tool):
    tool(TOPICS, "--create --topic orders --partitions 2")
    tool(TOPICS, "--alter --topic orders --partitions 3")
    assert "PartitionCount: 3" in tool(TOPICS, "--describe --topic orders")
    tool(TOPICS, "--delete --topic orders")
    assert "orders" not in tool(TOPICS, "--list")


@pytest.mark.parametrize(
    ("entity", "key"), [("--topic tuned", "retention.ms"), ("--user app", "producer_byte_rate")]
)
def test_configs(tool, entity, key):
    tool(TOPICS, "--create --if-not-exists --topic tuned")
    tool(CONFIGS, f"{entity} --alter --add-config {key}=60000")
    assert f"{key}=60000" in tool(CONFIGS, f"{entity} --describe")
    tool(CONFIGS, f"{entity} --alter --delete-config {key}")
    assert f"{key}=60000" not in tool(CONFIGS, f"{entity} --describe")


def test_consumer_groups(tool):
    tool(TOPICS, "--create --topic bills")
    tool(GROUPS, "--group billing --reset-offsets --topic bills --to-earliest --execute")
    assert "billing bills 0 0 0 0" in tool(GROUPS, "--group billing --describe")
    assert "billing Empty" in tool(GROUPS, "--list --state")
    tool(GROUPS, "--group billing --delete")
    assert "billing" not in tool(GROUPS, "--list")


def test_acls(tool):
    acl = "--deny-principal User:app --operation Read --topic app- --resource-pattern-type prefixed"
    tool(ACLS, f"--add {acl}")
    assert "operation=READ, permissionType=DENY" in tool(ACLS, "--list")
    tool(ACLS, f"--remove --force {acl}")
    assert "DENY" not in tool(ACLS, "--list")


def test_transactions(tool, node):
    tool(TOPICS, "--create --topic ledger")
    login = {"bootstrap.servers": node.address, "sasl.username": "root", "sasl.password": PASSWORD}
    transaction = {"transactional.id": "payer", "transaction.timeout.ms": 900_000}
    producer = Producer(SASL | login | transaction)
    producer.init_transactions(WAIT_SECONDS_MAX)
    producer.begin_transaction()
    producer.produce("ledger", "entry")
    assert producer.flush(WAIT_SECONDS_MAX) == 0
    assert re.search(r"payer \d+ \d+ Ongoing", tool(TRANSACTIONS, "list"))
    assert "ledger-0" in tool(TRANSACTIONS, "describe --transactional-id payer")
    assert tool(TRANSACTIONS, "describe-producers --topic ledger --partition 0").endswith(" 0")
    assert "ledger" not in tool(TRANSACTIONS, "find-hanging --topic ledger")
    tool(TRANSACTIONS, "forceTerminateTransaction --transactionalId payer")
    assert "Ongoing" not in tool(TRANSACTIONS, "list")
