"""Runs the cases of one seed, and gives each a verdict."""

import enum
import random
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from nodes import Node, wait_for
from postgres_server import Postgres
from sql_jobs import Row

from .cases import Case, generate
from .results import ask_postgres, current_rows, difference, parse
from .tables import Tables

CASES = 500
# The time for which jobs that have read all of their input may still deliver results.
DELIVERY_SECONDS = 15


class Outcome(enum.IntEnum):
    """From the best to the worst."""

    ANSWERED = enum.auto()
    REJECTED_BY_BOTH = enum.auto()
    REFUSED = enum.auto()
    ERROR_ROWS = enum.auto()
    DIFFERENT = enum.auto()


@dataclass
class Verdict:
    case: Case
    outcome: Outcome
    detail: str = ""


def judge(case: Case, expected: list[Row] | str, actual: list[Row] | Verdict) -> Verdict:
    if isinstance(actual, Verdict):
        is_invalid = isinstance(expected, str)
        return Verdict(case, Outcome.REJECTED_BY_BOTH, expected) if is_invalid else actual
    if isinstance(expected, str):
        return Verdict(case, Outcome.DIFFERENT, f"only PostgreSQL fails: {expected}")
    kinds = {f"c{number}": kind for number, kind in enumerate(case.kinds)}
    found = difference(kinds, expected, actual, case.is_ordered)
    return Verdict(case, Outcome.DIFFERENT, found) if found else Verdict(case, Outcome.ANSWERED)


class Round:
    def __init__(self, node: Node, postgres: Postgres, seed: int) -> None:
        self.node = node
        self.postgres = postgres
        rng = random.Random(seed)
        self.cases = [generate(rng, f"job_{seed}_{number}") for number in range(CASES)]
        self.tables = Tables(node, postgres, seed)

    def run(self) -> list[Verdict]:
        """Starts half of the jobs during the snapshot, and the others over a history of changes.
        Compares each job before and after a truncation."""
        queries = [case for case in self.cases if not case.jobs]
        jobs = [case for case in self.cases if case.jobs]
        started = [self.start(case) for case in jobs[::2]]
        self.tables.change(may_truncate=False)
        started += [self.start(case) for case in jobs[1::2]]
        verdicts = [one for one in started if isinstance(one, Verdict)]
        verdicts += self.check_queries(queries[::2])
        before = self.check_jobs([one for one in started if isinstance(one, Case)])
        verdicts += [one for one in before if one.outcome != Outcome.ANSWERED]
        self.tables.change(may_truncate=True)
        verdicts += self.check_queries(queries[1::2])
        verdicts += self.check_jobs([one.case for one in before if one.outcome == Outcome.ANSWERED])
        self.tables.drop()
        return verdicts

    def send(self, case: Case, sql: str) -> list[Row] | Verdict:
        def attempt() -> tuple[int, str] | None:
            response = self.node.request("POST", "/sql", {"sql": self.tables.for_sprawl(sql)})
            return response if response[0] != 503 else None

        status, text = wait_for(sql, attempt)
        answer = parse(text)
        if status == 422:
            return Verdict(case, Outcome.REFUSED, answer["detail"])
        assert status in (200, 201) and not answer.get("truncated"), f"{sql}: {text}"
        if answer.get("skipped"):
            return Verdict(case, Outcome.ERROR_ROWS, answer["skipped_reason"])
        return answer.get("rows", [])

    def start(self, case: Case) -> Case | Verdict:
        for statement in case.statements:
            if isinstance(refusal := self.send(case, statement), Verdict):
                return refusal
        return case

    def expect(self, cases: list[Case]) -> list[list[Row] | str]:
        queries = [self.tables.for_postgres(case.reference) for case in cases]
        return ask_postgres(self.postgres, queries)

    def check_queries(self, cases: list[Case]) -> list[Verdict]:
        with ThreadPoolExecutor(3) as pool:
            answers = pool.map(lambda case: self.send(case, case.statements[0]), cases)
            results = zip(cases, self.expect(cases), answers, strict=True)
            return [self.shrink(judge(*result)) for result in results]

    def shrink(self, verdict: Verdict) -> Verdict:
        """Replaces a difference by that of its shortest expression that differs too."""
        if verdict.outcome != Outcome.DIFFERENT or not verdict.case.parts:
            return verdict
        parts = self.check_queries(sorted(verdict.case.parts, key=lambda one: len(one.reference)))
        return next((one for one in parts if one.outcome == Outcome.DIFFERENT), verdict)

    def check_jobs(self, cases: list[Case]) -> list[Verdict]:
        verdicts = []
        expected = self.expect(cases)
        statuses = wait_for("the jobs to read their input", self.idle_jobs, 120)
        deadline = time.monotonic() + DELIVERY_SECONDS
        for case, rows in zip(cases, expected, strict=True):
            verdict = self.check_job(case, rows, statuses)
            while verdict.outcome == Outcome.DIFFERENT and time.monotonic() < deadline:
                time.sleep(0.3)
                statuses |= {job: self.node.get(f"/jobs/{job}") for job in case.jobs}
                verdict = self.check_job(case, rows, statuses)
            verdicts.append(self.shrink(verdict))
        return verdicts

    def idle_jobs(self) -> dict[str, Row] | None:
        jobs = self.node.get("/jobs")["jobs"]
        assert not [(job["sql"], job["error"]) for job in jobs if job["status"] == "failed"]
        is_idle = all(job["status"] == "running" and job["lag"] == 0 for job in jobs)
        return {job["name"]: job for job in jobs} if is_idle else None

    def check_job(self, case: Case, expected: list[Row] | str, statuses: dict[str, Row]) -> Verdict:
        for job in case.jobs:
            if statuses[job]["rows_late"]:
                return Verdict(case, Outcome.DIFFERENT, f"{job} calls rows late that are in order")
            if statuses[job]["rows_failed"]:
                errors = statuses[job]["errors_topic"]
                [first] = self.node.get(f"/topics/{errors}/messages?max=1&wait=10s")["messages"]
                reason = first["headers"]["sprawl-error"]
                return judge(case, expected, Verdict(case, Outcome.ERROR_ROWS, reason))
        job = case.jobs[-1]
        results = [current_rows(self.node, job, case.is_keyed)]
        if case.is_keyed:
            results.append(self.send(case, f"SELECT * FROM {job}"))
        return max((judge(case, expected, rows) for rows in results), key=lambda one: one.outcome)
