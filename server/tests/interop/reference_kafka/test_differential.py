"""Compares Sprawl with Apache Kafka. docs/reference/kafka-differences.md lists the variables."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import ROOT
from reference_kafka.accepted import ACCEPTED
from reference_kafka.broker import KafkaCluster
from reference_kafka.differential import KAFKA_CONFIG, run_driver

DEFAULT_SEEDS = range(1, 11) if os.environ.get("SPRAWL_LONG") == "1" else [1]
SEEDS = [int(seed) for seed in os.environ.get("DIFFERENTIAL_SEEDS", "").split() or DEFAULT_SEEDS]
SCENARIOS = os.environ.get("DIFFERENTIAL_SCENARIOS", ".*")


def kafka_transcript(classes, folder):
    saved = Path(os.environ.get("DIFFERENTIAL_TRANSCRIPT") or folder / "kafka.txt")
    if not saved.exists():
        with KafkaCluster(folder, config=KAFKA_CONFIG) as kafka:
            saved.write_text(run_driver(classes, kafka.address, SEEDS, SCENARIOS))
    return saved.read_text()


def parse(transcript):
    """Returns the selected results by seed and scenario, then by operation."""
    runs = {}
    for seed, scenario, operation, result in re.findall(r"(\d+)-(\w+) (.*)\t(.*)", transcript):
        if int(seed) in SEEDS and re.fullmatch(SCENARIOS, scenario):
            runs.setdefault((seed, scenario), {})[operation] = result
    return runs


def differences(scenario, kafka, sprawl):
    accepted = {row[1:] for row in ACCEPTED}
    if kafka["finish #1"] != "ok":
        yield f"did not finish on Kafka: {kafka['finish #1']}"
    # A scenario that ended early is one difference, not one for each remaining operation.
    for operation in kafka | sprawl if sprawl["finish #1"] == "ok" else sprawl:
        expected, actual = kafka.get(operation), sprawl.get(operation)
        name = f"{scenario} {operation.rpartition(' #')[0]}"
        if expected != actual and (name, expected, actual) not in accepted:
            yield f"{operation}: Kafka {expected!r}, Sprawl {actual!r}"


def test_sprawl_answers_as_kafka_does(classes, node, tmp_path):
    with ThreadPoolExecutor() as pool:
        reference = pool.submit(kafka_transcript, classes, tmp_path)
        sprawl = parse(run_driver(classes, node.address, SEEDS, SCENARIOS))
        kafka = parse(reference.result())
    assert sprawl, "no scenario was selected"
    assert kafka.keys() == sprawl.keys(), "Kafka's transcript lacks a seed or a scenario"
    found = [
        f"seed {seed}, {scenario} {difference}"
        for seed, scenario in sorted(kafka)
        for difference in differences(scenario, kafka[seed, scenario], sprawl[seed, scenario])
    ]
    if found:
        raise AssertionError("\n".join([f"{len(found)} differences:", *found]))


def test_accepted_differences_are_documented():
    page = (ROOT / "docs/reference/kafka-differences.md").read_text()
    assert [name for name, *_ in ACCEPTED if f"| `{name}` |" not in page] == []
