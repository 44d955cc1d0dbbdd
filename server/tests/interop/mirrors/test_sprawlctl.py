"""The output of `sprawlctl mirror`."""

import json
import subprocess

from mirroring import publish, url, wait_for_status, wait_until_equal
from nodes import BINARIES, wait_for


def mirror(node, *arguments, code=0):
    command = [BINARIES / "sprawlctl", "-n", url(node), "mirror", *arguments]
    done = subprocess.run(command, env={}, capture_output=True, text=True, check=False)
    assert done.returncode == code, done
    return done


def rows(done):
    return [line.split() for line in done.stdout.splitlines()]


def test_promotion_without_topics_warns(pair):
    east, west = pair
    mirror(west, "create", "dr", "--source", url(east), "--topics", "misspelt")
    assert "had copied no topic" in mirror(west, "promote", "dr", "--force").stderr


def test_missing_and_diverged_offsets_are_printed(pair):
    east, west = pair
    east.create_topic("orders", 1)
    publish(east, "orders", range(5))
    mirror(west, "create", "dr", "--source", url(east), "--topics", "orders")
    wait_until_equal(east, west, "orders")
    assert mirror(west, "pause", "dr").stdout == "mirror dr is paused\n"
    publish(east, "orders", range(5, 8))
    wait_for("the lag", lambda: rows(mirror(west))[1][:3] == ["dr", "paused", "3"])
    assert "promote it first" in mirror(west, "delete", "dr", code=1).stderr

    assert rows(mirror(west, "promote", "dr", "--force"))[-1] == ["orders", "0", "5", "5-7"]
    assert "promoted by force" in mirror(west, "status", "dr").stdout

    failback = ["failback", "dr", "--source", url(west)]
    refused = mirror(east, *failback, code=1)
    assert rows(refused)[1:] == [["orders", "0", "5-7", "-"]]
    assert "--keep-diverged" in refused.stderr
    refusal = json.loads(mirror(east, *failback, "--output", "json", code=1).stdout)
    assert [(one["from"], one["until"]) for one in refusal["diverged"]] == [(5, 8)]
    mirror(east, *failback, "--keep-diverged", "--discard-diverged", code=2)
    kept = mirror(east, *failback, "--keep-diverged")
    assert rows(kept)[-1] == ["orders", "0", "5-7", "orders.diverged"]
    assert mirror(west, "delete", "dr").stdout == "deleted mirror dr\n"


def test_update_changes_only_the_given_settings(pair):
    east, west = pair
    mirror(west, "create", "dr", "--source", url(east), "-t", "a,b.>", "--rate-limit", "1MiB")
    wait_for_status(west, "running")

    def update(*arguments):
        changed = json.loads(mirror(west, "update", "dr", "--output", "json", *arguments).stdout)
        return [changed[field] for field in ("topics", "rate_limit", "compression")]

    assert update("--compression", "none") == [["a", "b.>"], 1 << 20, "none"]
    assert update("--rate-limit", "none", "-t", "c") == [["c"], None, "none"]
    assert "no change was given" in mirror(west, "update", "dr", code=1).stderr
    assert "at most 1h" in mirror(west, "promote", "dr", "--timeout", "2h", code=1).stderr
