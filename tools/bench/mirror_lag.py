"""Measures a mirror's lag between two clusters. See docs/reference/benchmarks-scale.md.

Usage: SPRAWL_BINARIES=target/fast python3 -B tools/bench/mirror_lag.py [RATE]
"""

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "server/tests/interop/mirrors"))

from mirroring import create, two_regions, url, wait_for_status
from nodes import BINARIES

SECONDS = 30
WARM_UP_SECONDS = 3


def measure(rate: int) -> None:
    with tempfile.TemporaryDirectory() as folder, two_regions(Path(folder)) as regions:
        east, west, to_east, _ = regions
        create(west[0], to_east)
        wait_for_status(west[0], "running")
        command = [str(BINARIES / "sprawlctl"), "-n", url(east[0]), "bench", "--topics", "3"]
        command += ["--rate", str(rate), "--size", "1024", "--batch", "200"]
        samples = []
        with subprocess.Popen([*command, "--duration", f"{SECONDS}s"]) as load:
            # The load's topics are deleted when it ends.
            end = time.monotonic() + SECONDS
            time.sleep(WARM_UP_SECONDS)
            while time.monotonic() < end and load.poll() is None:
                status = west[0].get("/mirrors/dr")
                samples.append((status["lag_seconds"], status["lag_messages"]))
                time.sleep(0.3)
        for name, values in zip(("seconds", "messages"), zip(*samples, strict=True), strict=True):
            print(f"lag in {name}: median {statistics.median(values):g}, maximum {max(values):g}")


if __name__ == "__main__":
    measure(int(sys.argv[1]) if len(sys.argv) > 1 else 20_000)
