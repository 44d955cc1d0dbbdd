"""The content of a mirror, and the faults that stop it."""

import json
import re
import socket
import subprocess
import time
from pathlib import Path

from confluent_kafka import Producer
from mirroring import create, messages, publish, url, wait_for_status, wait_until_equal
from nodes import AUTHENTICATION, Node, wait_for


def test_mirror_keeps_messages_settings_schemas_and_positions(pair):
    east, west = pair
    east.call("PUT", "/topics/orders", {"partitions": 2, "retention": "3d"})
    schema = east.call("POST", "/registry/subjects/orders-value/versions", {"schema": '"long"'})
    publish(east, "orders", range(40), headers={"region": "eu"}, priority=7)
    east.call("DELETE", "/topics/orders/messages?partition=0&before=5")
    publish(east, "orders", range(40, 50), ttl="1ms")
    publish(east, "orders", range(50, 60))
    publish(east, "private", range(3))
    east.call("POST", "/consumer-groups", {"id": "g", "topics": ["orders"], "from": "earliest"})
    east.call("POST", "/offsets", {"topic": "orders", "group_id": "g", "partition": 1, "offset": 9})
    create(west, [url(east)], "orders")
    wait_until_equal(east, west, "orders")
    assert len(messages(west, "orders")) == 45
    assert west.topics() == ["orders"]
    copied = west.get(f"/registry/schemas/ids/{schema['id']}")
    assert copied == {"schema": '"long"', "guid": schema["guid"]}

    def committed(node):
        status, text = node.request("GET", "/offsets?group_id=g")
        return status == 200 and [one["offset"] for one in json.loads(text)["offsets"]]

    wait_for("the group's offsets", lambda: committed(west) == committed(east) == [5, 9])
    status, text = west.request("POST", "/publish", {"topic": "orders", "payload": "x"})
    assert (status, json.loads(text)["stored"]) == (409, "no")

    east.call("PATCH", "/topics/orders", {"partitions": 3, "retention": "5d"})
    publish(east, "orders", range(60, 90))
    west.kill()
    west.start()
    west.wait_until_ready()
    publish(east, "orders", range(90, 120))
    wait_until_equal(east, west, "orders")
    assert west.get("/topics/orders")["config"] == east.get("/topics/orders")["config"]
    assert 'sprawl_mirror_lag_messages{mirror="dr",topic="orders"}' in metrics(west)

    west.call("POST", "/mirrors/dr/promote")
    before = {one["key"]: one["partition"] for one in messages(west, "orders")}
    publish(west, "orders", range(110, 130))
    assert {one["key"]: one["partition"] for one in messages(west, "orders")} == before
    ids = [one["id"] for one in messages(west, "orders")]
    assert len(ids) == len(set(ids)) == 115


def metrics(node):
    return node.request("GET", "/metrics")[1]


def test_two_clusters_mirror_each_other_without_a_loop(pair):
    east, west = pair
    for node in pair:
        publish(node, f"from-{node.name}", range(10))
        publish(node, "both", [len(node.name), node.http_port])
    create(west, [url(east)])
    create(east, [url(west)])
    wait_until_equal(east, west, "from-east")
    wait_until_equal(west, east, "from-west")
    for node, other in (pair, pair[::-1]):
        mirrored = wait_for_status(node, "running")["mirrored"]
        statuses = {one["topic"]: one["status"] for one in mirrored}
        assert statuses == {f"from-{other.name}": "mirroring", "both": "conflict"}
        assert [len(messages(node, topic)) for topic in sorted(node.topics())] == [2, 10, 10]


def test_tls_and_credentials(tmp_path):
    secrets = tmp_path / "secrets"
    secrets.mkdir()
    (secrets / "mirror-east").write_text("a-wrong-token")
    flags = ["--connector-secrets-dir", secrets]
    east = Node(tmp_path, AUTHENTICATION, "east", tls=True)
    # The node's own certificate is that of a CA, which rustls does not accept from a server.
    command = ["openssl", "req", "-x509", "-key", tmp_path / "key.pem", "-out", east.certificate]
    command += ["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*command, "-addext", "basicConstraints=CA:FALSE"], check=True)
    with east, Node(tmp_path, flags) as west:
        grant = {"actions": ["consume"], "topics": ["orders"]}
        east.call("POST", "/auth/roles", {"name": "reader", "grants": [grant]})
        token = east.call("POST", "/auth/tokens", {"name": "west", "roles": ["reader"]})["token"]
        publish(east, "orders", range(10))
        ca = Path(east.certificate).read_text()
        create(west, [url(east)], "orders", token_secret="mirror-east", ca_pem=ca)
        assert "rejected the credential" in wait_for_status(west, "failed")["error"]
        (secrets / "mirror-east").write_text(token)
        west.call("POST", "/mirrors/dr/resume")
        wait_until_equal(east, west, "orders")
        # The token cannot make the source read-only.
        assert west.request("POST", "/mirrors/dr/promote")[0] == 409
        publish(east, "orders", range(10, 20))
        wait_until_equal(east, west, "orders")
        assert token not in json.dumps(west.get("/mirrors")) + west.log.read_text()
        other = {"name": "x", "source": [url(east)], "topics": [">"], "token_secret": "postgres"}
        assert west.request("POST", "/mirrors", other)[0] == 422

        # The token sees neither the dead-letter target nor the other topic of a consumer.
        east.call("PATCH", "/topics/orders", {"dead_letter_topic": "secret", "ttl": "1h"})
        wait_for("the settings", lambda: west.get("/topics/orders")["config"]["ttl"])
        assert west.get("/topics/orders")["config"]["dead_letter_topic"] is None
        grants = [{"actions": ["admin"], "topics": ["orders"], "groups": [">"]}]
        east.call("PUT", "/auth/roles/reader", {"grants": grants})
        west.create_topic("secret")
        east.call("POST", "/subscribe", {"id": "both", "topics": ["orders", "secret"]})
        wait_for("the consumer", lambda: west.request("GET", "/subscriptions/both")[0] == 200)
        assert west.get("/subscriptions/both")["topics"] == ["orders"]
        status, problem = west.request("POST", "/mirrors/dr/promote")
        assert status == 409 and "may not see the dead-letter topic of 'orders'" in str(problem)
        assert "secret" not in str(problem)


def test_wrong_address_stops_only_its_mirror(pair):
    east, west = pair
    publish(east, "orders", range(10))
    west.call("POST", "/mirrors", {"name": "good", "source": [url(east)], "topics": ["orders"]})
    # A bound socket that does not listen refuses connections.
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        create(west, [f"http://127.0.0.1:{closed.getsockname()[1]}"], "other")
        assert "cannot reach the source" in wait_for_status(west, "failed")["error"]
    wait_until_equal(east, west, "orders")
    west.call("PATCH", "/mirrors/dr", {"source": [url(west)]})
    assert "this cluster itself" in wait_for_status(west, "failed")["error"]
    expected = {'sprawl_mirror_failed{mirror="dr"} 1', 'sprawl_mirror_failed{mirror="good"} 0'}
    wait_for("the metrics", lambda: expected <= set(metrics(west).splitlines()))
    assert west.request("DELETE", "/mirrors/dr")[0] == 204
    assert west.request("DELETE", "/mirrors/good")[0] == 409


def test_recreated_source_topic_stops_only_its_copy(pair):
    east, west = pair
    for topic in ("orders", "other"):
        publish(east, topic, range(10))
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    copied = messages(west, "orders")
    assert east.request("DELETE", "/topics/orders")[0] in (200, 204)
    publish(east, "orders", range(100, 130))
    assert wait_for_status(west, "failed")["error"].startswith("orders: the source")
    west.call("POST", "/mirrors/dr/resume")
    assert "re-created" in wait_for_status(west, "failed")["error"]
    publish(east, "other", range(10, 20))
    wait_until_equal(east, west, "other")
    assert messages(west, "orders") == copied
    assert west.request("DELETE", "/topics/orders")[0] in (200, 204)
    wait_until_equal(east, west, "orders")


def test_messages_removed_before_the_copy_stop_it_until_a_resume(pair):
    east, west = pair
    publish(east, "orders", range(10))
    create(west, [url(east)])
    wait_until_equal(east, west, "orders")
    west.call("POST", "/mirrors/dr/pause")
    # The pause reaches the copier a moment after the metadata.
    time.sleep(0.5)
    publish(east, "orders", range(10, 30))
    assert west.get("/mirrors/dr")["lag_messages"] == 20
    east.call("DELETE", "/topics/orders/messages?partition=0&before=25")
    west.call("POST", "/mirrors/dr/resume")
    assert "removed offsets 10 to 24" in wait_for_status(west, "failed")["error"]
    west.call("POST", "/mirrors/dr/resume")
    expected = [*range(10), *range(25, 30)]
    wait_for("the rest", lambda: [one["offset"] for one in messages(west, "orders")] == expected)


def test_compressed_batches_cross_the_link_as_they_are_stored(pair):
    east, west = pair
    east.call("PUT", "/topics/events", {"partitions": 1, "compression": "gzip"})
    publish(east, "events", range(900), payload="the same words " * 60)
    east.call("DELETE", "/topics/events/messages?partition=0&before=30")
    create(west, [url(east)], "events", compression="none")
    wait_until_equal(east, west, "events")

    def total(name):
        series = f'sprawl_mirror_{name}_total{{mirror="dr"}} '
        return int(west.request("GET", "/metrics")[1].split(series)[1].split()[0])

    wait_for("the count of messages", lambda: total("copied_messages") == 870)
    assert total("received_bytes") < 200_000


def test_open_transaction_counts_as_lag_and_its_abort_takes_little_space(pair):
    east, west = pair
    east.call("PUT", "/topics/events", {"partitions": 1})
    producer = Producer({"bootstrap.servers": east.address, "transactional.id": "open"})
    producer.init_transactions(60)
    producer.begin_transaction()
    for _ in range(25_000):
        producer.produce("events", b"aborted")
    assert producer.flush(60) == 0
    publish(east, "events", range(3))
    create(west, [url(east)], "events")
    wait_for("a lag", lambda: (west.get("/mirrors/dr")["lag_seconds"] or 0) > 3)

    def lags() -> list[float]:
        found = re.findall(r"\nsprawl_mirror_lag_seconds\S+ (\S+)", metrics(west))
        return [float(value) for value in found]

    wait_for("the lag in the metric", lambda: any(lag > 3 for lag in lags()))
    producer.abort_transaction(60)
    wait_for("the later messages", lambda: len(messages(west, "events")) == 3)
    wait_for("no lag in the metric", lambda: any(lag < 3 for lag in lags()))
    wait_until_equal(east, west, "events")
    assert west.partitions("events")[0]["bytes"] < 10_000
