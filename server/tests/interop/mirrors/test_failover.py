"""Promotion and failback."""

import json
import threading

import pytest
from mirroring import (
    create,
    messages,
    publish,
    two_regions,
    url,
    wait_for_status,
    wait_until_equal,
)
from nodes import wait_for


def consume(node, count):
    """Joins the group, and acknowledges messages until `count` says that they are enough."""
    joined = {"group": "billing", "topics": ["orders"], "from": "earliest"}
    member = node.call("POST", "/subscribe", joined)["id"]
    seen = []

    def is_done():
        pulled = node.get(f"/subscriptions/{member}/messages?max=50&wait=200ms")["messages"]
        if pulled:
            tokens = [one["ack_token"] for one in pulled]
            node.call("POST", f"/subscriptions/{member}/ack", {"tokens": tokens})
        seen.extend(int(one["payload"]) for one in pulled)
        return count(seen)

    wait_for("the group's messages", is_done, 60)
    node.request("DELETE", f"/subscriptions/{member}")
    return seen


def lag_of_group(node):
    status, text = node.request("GET", "/offsets?group_id=billing")
    return status == 200 and sum(one["lag"] for one in json.loads(text)["offsets"])


def test_planned_switchover_under_load_loses_nothing_in_both_directions(pair):
    east, west = pair
    east.create_topic("orders", 2)
    create(west, [url(east)])
    wait_for_status(west, "running")
    acknowledged = []

    def write_until_read_only(node):
        while True:
            payload = f"{node.name}-{len(acknowledged)}"
            status, _ = node.request("POST", "/publish", {"topic": "orders", "payload": payload})
            if status != 200:
                return
            acknowledged.append(payload)

    for primary, standby in (pair, pair[::-1]):
        before = len(acknowledged)
        writer = threading.Thread(target=write_until_read_only, args=(primary,))
        writer.start()
        wait_for("some messages", lambda before=before: len(acknowledged) > before + 20)
        report = standby.call("POST", "/mirrors/dr/promote")
        writer.join()
        assert [one["missing_from"] for one in report["topics"][0]["partitions"]] == [None, None]
        assert sorted(one["payload"] for one in messages(standby, "orders")) == sorted(acknowledged)
        assert standby.call("POST", "/mirrors/dr/promote") == report
        # A failback in the wrong direction is refused.
        assert standby.request("POST", "/mirrors/dr/failback", {"source": [url(primary)]})[0] == 409
        assert (
            primary.call("POST", "/mirrors/dr/failback", {"source": [url(standby)]})["diverged"]
            == []
        )
    publish(east, "orders", range(5))
    wait_until_equal(east, west, "orders")


def test_switchover_that_times_out_leaves_the_source_writable(pair):
    east, west = pair
    batch = [{"topic": "orders", "payload": "x" * 100_000}] * 20
    east.call("POST", "/publish/batch", batch)
    create(west, [url(east)], rate_limit="10KiB", compression="none")
    wait_for("the topic", lambda: "orders" in west.topics())
    status, text = west.request("POST", "/mirrors/dr/promote", {"timeout": "1s"})
    assert (status, "the source is writable" in text) == (503, True), text
    publish(east, "orders", [1])
    west.call("PATCH", "/mirrors/dr", {"rate_limit": None})
    wait_until_equal(east, west, "orders")


def lose_the_primary_and_fail_back(east, west, to_east, to_west):
    east[0].create_topic("orders", 3)
    create(west[0], to_east)
    publish(east[0], "orders", range(300))
    early = consume(east[0], lambda seen: len(seen) >= 120)
    wait_until_equal(east[0], west[0], "orders")
    wait_for("the group's offsets", lambda: lag_of_group(west[0]) == 300 - len(early))
    west[0].call("POST", "/mirrors/dr/pause")
    wait_for_status(west[-1], "paused")
    publish(east[0], "orders", range(300, 330))
    west[0].get("/mirrors/dr")
    written = messages(east[0], "orders")
    for node in east:
        node.kill()

    report = west[0].call("POST", "/mirrors/dr/promote", {"force": True})
    copied = messages(west[0], "orders")
    missing = [one for one in written if one not in copied]
    reported = [
        (one["partition"], offset)
        for one in report["topics"][0]["partitions"]
        for offset in range(one["missing_from"], one["missing_until"] or 0)
    ]
    assert reported == [(one["partition"], one["offset"]) for one in missing] != []
    publish(west[0], "orders", range(400, 450))
    expected = {int(one["payload"]) for one in messages(west[0], "orders")} - set(early)
    assert set(consume(west[-1], lambda seen: set(seen) >= expected)) == expected

    for node in east:
        node.start()
    for node in east:
        node.wait_until_ready()
    status, text = east[0].request("POST", "/mirrors/dr/failback", {"source": to_west})
    assert status == 409, text
    assert sum(one["until"] - one["from"] for one in json.loads(text)["diverged"]) == len(missing)
    assert messages(east[0], "orders") == written
    east[0].call("POST", "/mirrors/dr/failback", {"source": to_west, "diverged": "keep"})
    kept = [one["payload"] for one in messages(east[0], "orders.diverged")]
    assert kept == [one["payload"] for one in missing]
    assert east[0].call("POST", "/mirrors/dr/promote")["forced"] is False
    assert messages(east[0], "orders") == messages(west[0], "orders")
    publish(east[0], "orders", [500])
    assert consume(east[0], lambda seen: 500 in seen) == [500]


def test_failback_copies_offsets_whose_diverged_messages_are_gone(pair):
    east, west = pair
    publish(east, "orders", range(5))
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    west.call("POST", "/mirrors/dr/promote", {"force": True})
    publish(east, "orders", range(5, 10))
    east.call("DELETE", "/topics/orders/messages?partition=0&before=10")
    publish(west, "orders", range(100, 120))
    assert east.call("POST", "/mirrors/dr/failback", {"source": [url(west)]})["diverged"] == []
    wait_until_equal(west, east, "orders")
    assert len(messages(east, "orders")) == 25


def test_failback_keeps_messages_that_exceed_an_append(pair):
    east, west = pair
    publish(east, "orders", range(5))
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    west.call("POST", "/mirrors/dr/promote", {"force": True})
    payloads = ["a", "b" * (5 << 20), "c" * (9 << 20), "d" * (5 << 20), "e" * (5 << 20), "f"]
    for payload in payloads:
        message = {"topic": "orders", "key": "k", "headers": {"h": "v"}, "payload": payload}
        east.call("POST", "/publish", message)
    east.call("POST", "/mirrors/dr/failback", {"source": [url(west)], "diverged": "keep"})
    kept = messages(east, "orders.diverged")
    assert [one["payload"] for one in kept] == payloads
    origins = [(one["key"], one["headers"]["sprawl-source-offset"]) for one in kept]
    assert origins == [("k", str(offset)) for offset in range(5, 11)]
    assert all(one["headers"]["h"] == "v" for one in kept)


def job_error(node, name):
    return wait_for(f"job {name} to fail", lambda: node.get(f"/jobs/{name}").get("error"), 60)


def test_job_stops_when_a_failback_replaces_its_source(pair):
    east, west = pair

    def counts():
        return east.get("/tables/totals/rows")["rows"]

    east.create_topic("orders", 1)
    east.call("POST", "/publish/batch", [{"topic": "orders", "payload": {"k": 1}}] * 5)
    select = "SELECT k, COUNT(*) AS n FROM orders GROUP BY k"
    east.call("POST", "/sql", {"sql": f"CREATE TABLE totals AS {select}"})
    create(west, [url(east)], "orders")
    wait_until_equal(east, west, "orders")
    west.call("POST", "/mirrors/dr/promote", {"force": True})
    east.call("POST", "/publish", {"topic": "orders", "payload": {"k": 1}})
    wait_for("the count", lambda: counts() == [{"k": 1, "n": 6}])
    east.call("POST", "/mirrors/dr/failback", {"source": [url(west)], "diverged": "discard"})
    wait_until_equal(west, east, "orders")
    wait_for("the reason", lambda: "re-created" in job_error(east, "totals"))
    assert counts() == [{"k": 1, "n": 6}]

    east.call("POST", "/sql", {"sql": "DROP TABLE totals"})
    east.call("POST", "/sql", {"sql": f"CREATE TABLE totals AS {select}"})
    wait_for("the new count", lambda: counts() == [{"k": 1, "n": 5}])


def test_job_reports_a_read_only_output_and_keeps_its_results(pair):
    east, west = pair
    east.create_topic("orders", 1)
    east.call("POST", "/sql", {"sql": "CREATE STREAM copied AS SELECT k FROM orders"})
    create(west, [url(east)], "copied")
    wait_until_equal(east, west, "copied")
    west.call("POST", "/mirrors/dr/promote")
    east.call("POST", "/publish", {"topic": "orders", "payload": {"k": 1}})
    assert "read-only" in job_error(east, "copied")

    east.call("POST", "/mirrors/dr/failback", {"source": [url(west)]})
    east.call("POST", "/mirrors/dr/promote")
    wait_for("the result", lambda: len(messages(east, "copied")) == 1)
    wait_for("the job to run", lambda: east.get("/jobs/copied")["status"] == "running")


def test_forced_promotion_and_failback(pair):
    east, west = pair
    lose_the_primary_and_fail_back([east], [west], [url(east)], [url(west)])


@pytest.mark.long
def test_forced_promotion_and_failback_of_two_clusters_over_a_slow_link(tmp_path):
    with two_regions(tmp_path) as regions:
        lose_the_primary_and_fail_back(*regions)


@pytest.mark.long
def test_copy_survives_the_loss_of_nodes_on_both_sides(tmp_path):
    with two_regions(tmp_path) as (east, west, to_east, _):
        east[0].create_topic("orders", 4)
        create(west[0], to_east)
        for number, victim in enumerate([*west, *east[1:]]):
            publish(east[0], "orders", range(200 * number, 200 * number + 100))
            victim.kill()
            publish(east[0], "orders", range(200 * number + 100, 200 * number + 200))
            victim.start()
            victim.wait_until_ready()
        wait_until_equal(east[0], west[0], "orders")
        assert len(messages(west[1], "orders")) == 1000
