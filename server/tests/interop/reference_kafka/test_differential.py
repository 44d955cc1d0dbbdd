"""Seeded operations of the Java client. .ci/suites/reference-kafka lists the variables."""

import os
import re
import subprocess

import pytest
from nodes import ROOT
from reference_kafka.accepted import ACCEPTED
from reference_kafka.differential import Pair, Side, Transcript, driver_command

DEFAULT_SEEDS = range(1, 11) if os.environ.get("SPRAWL_LONG") == "1" else [1]
SEEDS = [int(seed) for seed in os.environ.get("DIFFERENTIAL_SEEDS", "").split() or DEFAULT_SEEDS]
SCENARIOS = os.environ.get("DIFFERENTIAL_SCENARIOS", ".*")
RUN_SECONDS_MAX = 900


def run_scenarios(side: Side, seed: int) -> Transcript:
    command = driver_command(side.classes, "Driver", side.address, SCENARIOS, str(seed))
    output = subprocess.check_output(command, text=True, timeout=RUN_SECONDS_MAX)
    transcript: Transcript = {}
    for scenario, operation, result in re.findall(r"\d+-(\w+) (.*)\t(.*)", output):
        transcript.setdefault(scenario, {})[operation] = result
    return transcript


@pytest.mark.parametrize("seed", SEEDS)
def test_sprawl_answers_as_kafka_does(pair: Pair, seed: int) -> None:
    pair.compare(f"seed-{seed}", lambda side: run_scenarios(side, seed))


def test_accepted_differences_are_documented() -> None:
    page = (ROOT / "docs/reference/kafka-differences.md").read_text()
    assert [name for name, *_ in ACCEPTED if f"| `{name}` |" not in page] == []
