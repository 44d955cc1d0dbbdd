"""The results of SQL jobs as retained messages."""

import json
from collections.abc import Callable, Iterator

import pytest
from mqtt_nodes import MqttNode
from nodes import wait_for
from wire import Client

PEAKS = "SELECT 'peaks/' || _key AS name, MAX(_payload) AS heat FROM mqtt"
REPLACE = "CREATE OR REPLACE TABLE peaks WITH (mqtt_retain = true) AS"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MqttNode]:
    with MqttNode(tmp_path_factory.mktemp("jobs"), ["--mqtt-rules=peaks/#=peaks"]) as started:
        started.create_topic("mqtt", 1)
        yield started


def test_retained_messages_follow_the_rows_of_a_table(
    node: MqttNode, connect: Callable[..., Client]
) -> None:
    client = connect()
    node.call("PUT", "/topics/peaks", {"compaction": True, "retention": None})
    for room in ("attic", "hall", "kitchen"):
        client.publish(room, b"21")
    groups = "GROUP BY name HAVING MAX(_payload) < 50"
    node.sprawlctl("sql", f"{REPLACE} {PEAKS} {groups}")
    wait_for("the results", lambda: len(node.retained("#")) == 3)
    client.subscribe("peaks/hall")
    message = client.receive()
    assert message.retain
    assert json.loads(message.payload) == {"name": "peaks/hall", "heat": 21}

    client.publish("hall", b"99")
    assert client.receive().payload == b""
    assert node.retained("#") == ["peaks/attic", "peaks/kitchen"]
    node.sprawlctl("sql", f"{REPLACE} {PEAKS} WHERE _key <> 'attic' {groups}")
    wait_for("the rebuilt table", lambda: node.retained("#") == ["peaks/kitchen"])
    without = f"CREATE OR REPLACE TABLE peaks AS {PEAKS} {groups}"
    assert node.request("POST", "/sql", {"sql": without})[0] == 409


@pytest.mark.parametrize(
    ("value", "query", "reason"),
    [
        ("true", f"{PEAKS} GROUP BY name", "--mqtt-rules"),
        ("true", f"{PEAKS} GROUP BY name, _partition", "a key of one column"),
        ("true", "SELECT COUNT(*) FROM mqtt", "a key of one column"),
        ("maybe", f"{PEAKS} GROUP BY name", "true or false"),
    ],
)
def test_job_whose_results_cannot_be_retained_is_refused(
    node: MqttNode, value: str, query: str, reason: str
) -> None:
    sql = f"CREATE TABLE other WITH (mqtt_retain = {value}) AS {query}"
    status, problem = node.request("POST", "/sql", {"sql": sql})
    assert status == 422
    assert reason in str(problem)
