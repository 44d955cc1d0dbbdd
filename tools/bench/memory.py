"""Measures a node's memory per unit, and under overload. See docs/reference/benchmarks-scale.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/memory.py sizes|limit [CASE...]

`limit` fails if the node exceeds 1.1 times its limit, or loses a message. The variables
MEMORY_LIMIT_MIB (512) and LOAD_FACTOR (10) change the limit and the offered load.
"""

import contextlib
import os
import re
import resource
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))

from memory_loads import HOLD_SECONDS, KAFKA_FETCH, LOADS, MIB, Run, kafka_request
from mqtt import mqtt_node, subscribers
from nodes import reserve_port

LIMIT_BYTES = int(os.environ.get("MEMORY_LIMIT_MIB", "512")) * MIB
LOAD_FACTOR = int(os.environ.get("LOAD_FACTOR", "10"))
PEAK_RATIO_MAX = 1.1
# The time in which the allocator returns freed memory.
SETTLE_SECONDS = 4


@contextlib.contextmanager
def new_run(flags: list[str]) -> Iterator[Run]:
    with tempfile.TemporaryDirectory() as folder:
        node, port = mqtt_node(folder)
        node.flags += ["--shards", "2", "--mqtt-max-connections", "8000", *flags]
        grpc_port = reserve_port()
        node.flags += ["--grpc-port", str(grpc_port)]
        run = Run(node, port, grpc_port, LOAD_FACTOR * LIMIT_BYTES)
        with node, run.sockets:
            node.create_topic("data")
            yield run


def stays_within_limit(load: Callable[[Run], None]) -> bool:
    with new_run(["--memory-limit", str(LIMIT_BYTES)]) as run:
        node = run.node
        run.acknowledged["data"] += run.publish("data", b"{}")
        load(run)
        time.sleep(HOLD_SECONDS)
        memory = run.memory()
        load_peak = node.peak_memory()
        run.sockets.close()
        node.kill()
        node.start()
        node.wait_until_ready()
        lost = 0
        for topic, count in run.acknowledged.items():
            lost += max(0, count - node.get(f"/topics/{topic}")["message_count"])
        # Coordinators and jobs resume after the node is ready.
        time.sleep(HOLD_SECONDS)
        restart_peak = node.peak_memory()
    peak = max(load_peak, restart_peak)
    print(
        f"{load.__name__}: peak {peak // MIB} MiB, {peak / LIMIT_BYTES:.2f} of the limit "
        f"({load_peak // MIB} under load, {restart_peak // MIB} after the restart); "
        f"pressure {memory['pressure']}, {memory['rejections']:,} rejections for pressure; "
        f"{run.failed_publishes:,} publishes failed, "
        f"{run.acknowledged.total():,} messages acknowledged, {lost} lost",
        flush=True,
    )
    return bool(peak <= PEAK_RATIO_MAX * LIMIT_BYTES and lost == 0)


def partition(run: Run, numbers: range) -> None:
    for number in numbers[::500]:
        topic = run.node.create_topic(f"t{number}", 500)
        batch = [{"topic": topic, "key": str(key), "payload": "x"} for key in range(2_000)]
        run.node.call("POST", "/publish/batch", batch)


def http_connection(run: Run, numbers: range) -> None:
    for _ in numbers:
        run.stall_get("/topics/data/messages?offset=0&wait=30s")


def kafka_connection(run: Run, numbers: range) -> None:
    head = struct.pack(">iiiib", -1, 30_000, 1, MIB, 0)
    for _ in numbers:
        run.stall(run.node.port, kafka_request(KAFKA_FETCH, 4, head, struct.pack(">qi", 0, MIB)))


def mqtt_connection(run: Run, numbers: range) -> None:
    for client in subscribers([run.mqtt_port], [f"d{n}" for n in numbers], "command/{}"):
        run.sockets.enter_context(client.socket)


def offline_mqtt_session(run: Run, numbers: range) -> None:
    for first in numbers[::500]:
        mqtt_connection(run, range(first, first + 500))
        run.sockets.close()


def subscribe_all(run: Run, bodies: list[dict[str, object]]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda body: run.node.call("POST", "/subscribe", body), bodies))


def subscription(run: Run, numbers: range) -> None:
    subscribe_all(run, [{"id": f"s{n}", "topics": ["data"]} for n in numbers])


def group(run: Run, numbers: range, topic: str = "data") -> None:
    settings = {"topics": [topic], "session_timeout": "1h"}
    subscribe_all(run, [{"group": f"g{n}", **settings} for n in numbers])


def group_of_100_partitions(run: Run, numbers: range) -> None:
    group(run, numbers, run.node.create_topic("wide", 100))


UNITS: dict[Callable[[Run, range], None], int] = {
    partition: 10_000,
    http_connection: 5_000,
    kafka_connection: 5_000,
    mqtt_connection: 5_000,
    offline_mqtt_session: 50_000,
    subscription: 2_500,
    group: 2_500,
    group_of_100_partitions: 500,
}


def settled_memory(run: Run) -> int:
    time.sleep(SETTLE_SECONDS)
    status = Path(f"/proc/{run.node.process.pid}/status").read_text()
    return int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) * 1_024


def measure_unit(add: Callable[[Run, range], None], count: int) -> None:
    """The first fifth of the units warms the node up, so that fixed costs do not count."""
    with new_run([]) as run:
        empty = settled_memory(run)
        add(run, range(count // 5))
        before = settled_memory(run)
        measured = range(count // 5, count)
        add(run, measured)
        after = settled_memory(run)
    print(
        f"{add.__name__}: {(after - before) / len(measured) / 1e3:.1f} kB each; "
        f"{empty / 1e6:.0f} MB with none, {after / 1e6:.0f} MB with {count:,}",
        flush=True,
    )


def main(mode: str = "", *cases: str) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if mode == "sizes":
        units = {add.__name__: (add, count) for add, count in UNITS.items()}
        for name in cases or units:
            measure_unit(*units[name])
    elif mode == "limit":
        loads = {load.__name__: load for load in LOADS}
        failed = [name for name in cases or loads if not stays_within_limit(loads[name])]
        sys.exit(f"failed: {', '.join(failed)}" if failed else 0)
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main(*sys.argv[1:])
