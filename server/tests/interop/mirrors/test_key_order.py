"""The order of keys in a copy, without a switchover."""

import json

from mirroring import create, url, wait_until_equal
from nodes import wait_for
from test_switchover import drain


def test_readers_of_a_copy_get_keys_in_order_across_moves(pair):
    east, west = pair
    east.create_topic("orders", 1, routing="range")
    east.call("POST", "/subscribe", {"id": "s", "topics": ["orders"]})
    rows = [{"k": n % 20, "n": n} for n in range(1200)]
    batch = [{"topic": "orders", "key": str(row["k"]), "payload": json.dumps(row)} for row in rows]
    # One range passes through partition 1 without a message there.
    for step, actions in enumerate([[], ["0/split", "1/split"], ["2/merge", "1/merge"]]):
        for action in actions:
            east.call("POST", f"/topics/orders/partitions/{action}")
            wait_for("the move", lambda: not east.get("/topics/orders").get("moves"))
        east.call("POST", "/publish/batch", batch[400 * step : 400 * (step + 1)])
    create(west, [url(east)])
    wait_for("the subscription", lambda: west.request("GET", "/subscriptions/s")[0] == 200)
    wait_until_equal(east, west, "orders")
    queried = west.call("POST", "/sql", {"sql": "SELECT * FROM orders"})["rows"]
    west.call("POST", "/mirrors/dr/promote", {"force": True})
    for found in (queried, [json.loads(one["payload"]) for one in drain(west, "s")]):
        assert sorted(found, key=lambda row: row["k"]) == sorted(rows, key=lambda row: row["k"])
