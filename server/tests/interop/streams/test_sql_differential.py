"""Random queries, jobs and chains of jobs give PostgreSQL's result, or say that they cannot.

SQL_CASES sets the number of cases, and SQL_FIRST_SEED the seed of the first 500.
"""

import math
import os
import tempfile
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from connector_calls import connector_flags
from differential.rounds import CASES, Outcome, Round
from nodes import Node
from postgres_server import Postgres

ROUNDS = math.ceil(int(os.environ.get("SQL_CASES", "500")) / CASES)
FIRST_SEED = int(os.environ.get("SQL_FIRST_SEED", "1"))
# The valid cases of seed 1 that Sprawl refuses, and those in which it fails rows.
UNANSWERED = {Outcome.REFUSED: 15, Outcome.ERROR_ROWS: 0}
# Text is ordered by code point, and letter case follows Unicode.
DATABASE = """DROP DATABASE shop;
CREATE DATABASE shop OWNER app TEMPLATE template0
    LOCALE_PROVIDER builtin BUILTIN_LOCALE 'C.UTF-8'"""


def report(verdicts):
    """Prints the totals, and the shortest case for each reason why cases were not answered."""
    groups = defaultdict(list)
    for seed, verdict in verdicts:
        if verdict.outcome != Outcome.ANSWERED:
            text = f"seed {seed}: {'; '.join(verdict.case.statements)}"
            groups[verdict.outcome, verdict.detail].append(text)
    for (outcome, detail), texts in sorted(groups.items(), key=lambda g: (g[0][0], -len(g[1]))):
        print(f"{outcome.name} {len(texts)}x {detail}\n    {min(texts, key=len)}")
    for jobs, label in enumerate(["queries", "jobs", "chains"]):
        names = [one.outcome.name for _, one in verdicts if len(one.case.jobs) == jobs]
        print(f"{len(names)} {label}: {dict(Counter(names))}")


@pytest.mark.timeout(180 * ROUNDS)
def test_no_result_differs_silently_and_most_cases_are_answered():
    verdicts = []
    with Postgres() as postgres:
        postgres.run(DATABASE, user="postgres", database="postgres")
        for seed in range(FIRST_SEED, FIRST_SEED + ROUNDS):
            # A new node is faster than dropping the jobs and their topics.
            with (
                tempfile.TemporaryDirectory() as folder,
                Node(folder, connector_flags(Path(folder), [postgres.address])) as node,
            ):
                verdicts += [(seed, verdict) for verdict in Round(node, postgres, seed).run()]
    report(verdicts)
    totals = Counter(verdict.outcome for _, verdict in verdicts)
    assert totals.total() == ROUNDS * CASES
    assert totals[Outcome.DIFFERENT] == 0
    assert totals[Outcome.ANSWERED] >= 0.9 * totals.total()
    if pinned := Counter(verdict.outcome for seed, verdict in verdicts if seed == 1):
        assert {outcome: pinned[outcome] for outcome in UNANSWERED} == UNANSWERED
