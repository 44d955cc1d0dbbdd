"""Runs the commands of the disaster-recovery runbook, and compares what they print."""

import os
import re
import subprocess
from pathlib import Path

from mirroring import messages, publish, url, wait_until_equal
from nodes import BINARIES

RUNBOOK = Path(__file__).parents[4] / "docs/operating/regions.md"


def test_runbook(pair, tmp_path):
    east, west = pair
    environment = {"EAST": url(east), "WEST": url(west)}
    environment["PATH"] = f"{BINARIES.resolve()}:{os.environ['PATH']}"
    runbook = RUNBOOK.read_text().split("\n## Disaster recovery\n")[1].split("\n## ")[0]
    sections = dict(re.findall(r"^### (.*?)\n(.*?)(?=^### |\Z)", runbook, re.DOTALL | re.MULTILINE))
    unrun = {title for title, text in sections.items() if "```sh" in text}

    def run(title):
        unrun.remove(title)
        for commands in re.findall(r"```sh\n(.*?)```", sections[title], re.DOTALL):
            done = subprocess.run(
                ["bash", "-ec", commands],
                env=environment,
                cwd=tmp_path,
                capture_output=True,
                check=False,
            )
            assert done.returncode == 0, (commands, done.stdout, done.stderr)

    def is_writable(node):
        return node.request("POST", "/publish", {"topic": "orders.paid", "payload": "x"})[0] == 200

    publish(east, "orders.paid", range(10))
    run("Prepare")
    wait_until_equal(east, west, "orders.paid")
    run("Rehearse")
    assert (is_writable(east), is_writable(west)) == (True, False)
    wait_until_equal(east, west, "orders.paid")
    east.kill()
    run("Fail over")
    assert is_writable(west)
    west.kill()
    east.start()
    east.wait_until_ready()
    publish(east, "orders.paid", [99])
    west.start()
    west.wait_until_ready()
    run("Fail back")
    assert [one["payload"] for one in messages(east, "orders.paid.diverged")] == ["99"]
    assert (is_writable(east), is_writable(west)) == (True, False)
    wait_until_equal(east, west, "orders.paid")
    assert len(messages(west, "orders.paid")) == 13
    assert not unrun
