"""Measures a GROUP BY over many keys, and its failover. See docs/reference/benchmarks.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/group_by.py [KEYS]
"""

import contextlib
import http.client
import json
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop/streams"))

from nexmark import usage
from nodes import Node, running_cluster, wait_for
from sql_jobs import Row, run, settle

STATEMENT = """CREATE TABLE totals AS
SELECT account, COUNT(*) AS n, SUM(amount) AS total FROM events GROUP BY account"""
APPEND = "/topics/events/partitions/0/append"
MESSAGE = rb'{"payload":"{\"account\":\"k%016x\",\"amount\":%d}"}'
BATCH = 1000
CONNECTIONS = 4
# An odd factor permutes the 64-bit numbers, so keys arrive in no order, and can be mapped back.
FACTOR = 0x9E3779B97F4A7C15
INVERSE = pow(FACTOR, -1, 2**64)
# One key in this many gets a second event after the failover.
REPEAT = 10
STALL_SECONDS = 300


def publish(node: Node, numbers: range) -> None:
    def send(first: int) -> bool:
        batch = [MESSAGE % (n * FACTOR % 2**64, n % 1000) for n in numbers[first : first + BATCH]]
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.http_port)) as client:
            client.request("POST", APPEND, b'{"messages":[%s]}' % b",".join(batch))
            response = client.getresponse()
            text = response.read()
        if response.status != 200 and json.loads(text).get("stored") != "no":
            raise RuntimeError(f"a batch got status {response.status}: {text!r}")
        return response.status == 200

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        firsts = range(0, len(numbers), BATCH)
        list(pool.map(lambda first: wait_for("an append", lambda: send(first), 120), firsts))


def await_rows(node: Node, count: int) -> Row:
    """Waits until the job has read `count` rows, and has written their results."""
    done = 0
    progressed = time.monotonic()
    shown = time.monotonic()
    while done < count:
        time.sleep(0.5)
        job = node.get("/jobs/totals")
        now = time.monotonic()
        if job["status"] == "failed" or now - progressed > STALL_SECONDS:
            raise RuntimeError(f"the job stopped after {done:,} rows: {job['error']}")
        if (job["rows_in"] or 0) > done:
            done = job["rows_in"]
            progressed = now
        if now - shown > 15:
            print(f"{done:,} rows", file=sys.stderr)
            shown = now
    return settle(node, "totals", STALL_SECONDS)


def task_leader(nodes: list[Node]) -> Node:
    name = nodes[0].partitions("_sys.jobs.totals")[0]["leader"]
    return next(node for node in nodes if node.name == name)


def fail_over(leader: Node, survivor: Node) -> float:
    """Returns the seconds from kill -9 until a lookup shows a new event in an old key's total."""
    # The id makes it safe to repeat.
    event = {"topic": "events", "payload": {"account": f"k{0:016x}", "amount": 0}}
    event |= {"id": "after-the-failover"}

    def is_counted() -> bool:
        status, text = survivor.request("GET", f"/tables/totals/rows?key=k{0:016x}")
        return status == 200 and [row["n"] for row in json.loads(text)["rows"]] == [2]

    began = time.monotonic()
    leader.kill()
    wait_for("a publish", lambda: survivor.request("POST", "/publish", event)[0] == 200, 120)
    wait_for("the job to resume", is_counted, STALL_SECONDS)
    return time.monotonic() - began


def count_wrong(node: Node, keys: int) -> int:
    """Returns the number of keys whose newest result in the output topic is wrong or missing."""
    is_right = bytearray(keys)
    offset = 0
    end = 1
    while offset < end:
        page = node.get(f"/topics/totals/messages?offset={offset}&max=1000")
        offset = page["next_offset"]
        end = page["end_offset"]
        for row in json.loads(f"[{','.join(one['payload'] for one in page['messages'])}]"):
            number = int(row["account"][1:], 16) * INVERSE % 2**64
            events = 1 if number % REPEAT else 2
            is_right[number] = (row["n"], row["total"]) == (events, events * (number % 1000))
    return is_right.count(0)


def report(label: str, value: str) -> None:
    print(f"| {label} | {value} |", flush=True)


def measure(nodes: list[Node], keys: int) -> bool:
    """Prints the figures, and returns whether all results are right."""
    nodes[0].create_topic("events")
    publish(nodes[0], range(keys))
    print(f"| GROUP BY over {keys:,} keys, on three nodes | |\n|---|---|")
    report("Peak RSS of a node before the job, MB", f"{max(usage(n)[1] for n in nodes):.0f}")

    began = time.monotonic()
    before = {node: usage(node)[0] for node in nodes}
    run(nodes[0], STATEMENT)
    job = await_rows(nodes[0], keys)
    leader = task_leader(nodes)
    cpu = {node: usage(node)[0] - before[node] for node in nodes}
    report("Events/s", f"{keys / (time.monotonic() - began):,.0f}")
    report("Events per CPU second of the busiest node", f"{keys / max(cpu.values()):,.0f}")
    report("Events per CPU second of all three nodes", f"{keys / sum(cpu.values()):,.0f}")
    report("State, MB", f"{job['state_bytes'] / 1e6:,.0f}")
    report("Peak RSS of a node, MB", f"{max(usage(node)[1] for node in nodes):.0f}")

    rest = [node for node in nodes if node is not leader]
    report("Time to resume after kill -9, s", f"{fail_over(leader, rest[0]):.1f}")
    repeated = range(REPEAT, keys, REPEAT)
    publish(rest[0], repeated)
    await_rows(rest[0], keys + 1 + len(repeated))
    report("Peak RSS of a node after the failover, MB", f"{max(usage(n)[1] for n in rest):.0f}")
    wrong = count_wrong(rest[0], keys)
    report("Wrong or missing keys", f"{wrong:,}")
    return wrong == 0


if __name__ == "__main__":
    scale = int(sys.argv[1]) if len(sys.argv) > 1 else 10_000_000
    with tempfile.TemporaryDirectory() as folder:
        members = [Node(folder, name=f"node-{number}", kafka=False) for number in (1, 2, 3)]
        with running_cluster(members):
            sys.exit(0 if measure(members, scale) else 1)
