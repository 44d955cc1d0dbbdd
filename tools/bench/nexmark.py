"""Measures SQL jobs on auction bids, after Nexmark. See docs/reference/benchmarks-scale.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/nexmark.py [BIDS]
"""

import http.client
import json
import os
import random
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop/streams"))

from nodes import Node
from sql_jobs import run, settle

BATCH = 500
CONNECTIONS = 4
AUCTIONS = 1000
TEN_SECONDS = "INTERVAL '10' SECOND"
COUNTS = "SELECT auction, window_start, COUNT(*) AS bids, MAX(price) AS top FROM bids GROUP BY"
QUERIES = {
    "q1_conversion": "SELECT auction, bidder, price * 0.908 AS price, ts FROM bids",
    "q2_selection": "SELECT auction, price FROM bids WHERE auction % 123 = 0",
    "half_of_rows": "SELECT * FROM bids WHERE price > 5000",
    "q5_hopping": f"{COUNTS} auction, HOP(ts, INTERVAL '2' SECOND, {TEN_SECONDS})",
    "q7_tumbling": f"{COUNTS} auction, TUMBLE(ts, {TEN_SECONDS})",
    "q11_sessions": f"{COUNTS} auction, SESSION(ts, INTERVAL '300' MILLISECOND)",
}


def batches(count: int) -> list[bytes]:
    """Request bodies with bids of about 100 bytes, at 10,000 per second of event time."""
    rng = random.Random(1)

    def message(number: int) -> dict[str, str]:
        bid = {"auction": rng.randrange(AUCTIONS), "bidder": rng.randrange(10_000)}
        bid |= {"price": rng.randrange(10_000), "ts": number // 10}
        return {"topic": "bids", "payload": json.dumps({**bid, "channel": "x" * 24})}

    firsts = range(0, count, BATCH)
    return [json.dumps([message(n) for n in range(at, at + BATCH)]).encode() for at in firsts]


def publish_rate(node: Node, bodies: list[bytes]) -> float:
    def send(body: bytes) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", node.http_port)
        connection.request("POST", "/publish/batch", body)
        response = connection.getresponse()
        response.read()
        connection.close()
        if response.status != 200:
            raise RuntimeError(f"a batch got status {response.status}")

    began = time.monotonic()
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(send, bodies))
    return len(bodies) * BATCH / (time.monotonic() - began)


def usage(node: Node) -> tuple[float, float]:
    """The node's CPU time in seconds, and its peak resident size in MB."""
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), node.peak_memory() / 1e6


def measure(count: int) -> None:
    with tempfile.TemporaryDirectory() as folder, Node(folder) as node:
        node.create_topic("bids")
        published = publish_rate(node, batches(count))
        print(f"\n{count:,} bids, published at {published:,.0f}/s\n")
        print("| Query | Events/s | Of the publish rate | Per CPU second | State, KB | Peak, MB |")
        print("|---|---|---|---|---|---|")
        for job, select in QUERIES.items():
            # A restart resets the peak, and empties the read cache.
            node.kill()
            node.start()
            node.wait_until_ready()
            options = "WITH (grace = '1s') " if "GROUP BY" in select else ""
            began = time.monotonic()
            (cpu_before, _) = usage(node)
            run(node, f"CREATE STREAM {job} {options}AS {select}")
            status = settle(node, job, 600)
            rate = count / (time.monotonic() - began)
            (cpu, peak) = usage(node)
            print(
                f"| {job} | {rate:,.0f} | {rate / published:.2f} | "
                f"{count / (cpu - cpu_before):,.0f} | {status['state_bytes'] / 1e3:,.0f} | "
                f"{peak:.0f} |"
            )
            run(node, f"DROP JOB {job}")


if __name__ == "__main__":
    bids = int(sys.argv[1]) if len(sys.argv) > 1 else 500_000
    measure(bids)
    measure(10 * bids)
