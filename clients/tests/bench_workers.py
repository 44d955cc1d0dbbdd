"""Compares four workers of each SDK with an ideal queue. Run by .ci/clients bench-workers."""

import contextlib
import json
import queue
import random
import sys
import tempfile
import time

from drivers import LANGUAGES, Driver, driver_command
from nodes import Node, running_cluster
from servers import CALL_SECONDS_MAX, PLAIN_TEXT, Worker

WORKERS = 4
RATIO_MAX = 1.3
WARM_UP_JOBS = 400
#: The milliseconds of each job. Quick jobs make pulls large, just before the slow ones.
LOADS = {
    "quick, then slow": [5] * 200 + [1000] * 24,
    "shuffled": random.Random(1).sample([5] * 200 + [100] * 60 + [1000] * 18, 278),
}


class TimedWorker(Worker):
    """A worker whose handler takes the milliseconds in the payload."""

    def __init__(self, driver: Driver, done: queue.SimpleQueue[tuple[str, int]], name: str) -> None:
        self.done = done
        super().__init__(driver, subscription=name)

    def respond(self, _: object, content: bytes) -> tuple[int, dict[str, str], bytes]:
        job = json.loads(content)
        time.sleep(int(job["payload"]) / 1000)
        self.done.put((self.url, job["attempt"]))
        return 200, PLAIN_TEXT, b""


def measure(language: str, nodes: list[Node]) -> dict[str, float]:
    """Returns the seconds from the publish of each load to the end of its last job."""
    topic = nodes[0].create_topic(language)
    done: queue.SimpleQueue[tuple[str, int]] = queue.SimpleQueue()
    active: set[str] = set()

    def run(jobs: list[int]) -> float:
        began = time.monotonic()
        nodes[0].call("POST", "/publish/batch", [{"topic": topic, "payload": str(n)} for n in jobs])
        for _ in jobs:
            worker, attempt = done.get(timeout=CALL_SECONDS_MAX)
            assert attempt == 1, "a job has lost an attempt"
            active.add(worker)
        return time.monotonic() - began

    with contextlib.ExitStack() as stack:
        for number in range(WORKERS):
            driver = Driver(language, [nodes[number % len(nodes)]], topic)
            stack.enter_context(TimedWorker(driver, done, topic))
        deadline = time.monotonic() + CALL_SECONDS_MAX
        while len(active) < WORKERS:
            assert time.monotonic() < deadline, "a worker gets no jobs"
            run([200] * WORKERS)
        run([0] * WARM_UP_JOBS)
        return {name: run(jobs) for name, jobs in LOADS.items()}


def main() -> None:
    for language in LANGUAGES:
        driver_command(language)
    worst = 0.0
    print(f"{'SDK':8}{'load':18}{'seconds':>8}{'ideal':>8}{'ratio':>8}")
    with tempfile.TemporaryDirectory() as folder:
        nodes = [Node(folder, name=f"node-{number}") for number in (1, 2, 3)]
        with running_cluster(nodes):
            for language in LANGUAGES:
                for name, seconds in measure(language, nodes).items():
                    ideal = sum(LOADS[name]) / 1000 / WORKERS
                    ratio = seconds / ideal
                    worst = max(worst, ratio)
                    print(f"{language:8}{name:18}{seconds:8.2f}{ideal:8.2f}{ratio:8.2f}")
    if worst > RATIO_MAX:
        sys.exit(f"an SDK took more than {RATIO_MAX} times the ideal time")


if __name__ == "__main__":
    main()
