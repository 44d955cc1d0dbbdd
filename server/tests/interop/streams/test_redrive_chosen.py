"""Redrives of dead letters that are chosen by offset."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from connector_calls import read
from nodes import Node

HEADERS = {"Sprawl-Dead-Topic": "t", "Sprawl-Dead-Partition": "0"}
REDRIVE = "/topics/failed/redrive"


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, []) as node:
        for topic in ("t", "failed"):
            node.call("PUT", f"/topics/{topic}", {"partitions": 1})
        yield node


def publish(node, number, headers):
    message = {"topic": "failed", "payload": str(number), "headers": headers}
    node.call("POST", "/publish", message)


def append(node, numbers):
    messages = [{"payload": str(number), "headers": HEADERS} for number in numbers]
    node.call("POST", "/topics/failed/partitions/0/append", {"messages": messages})


def numbers(node, topic):
    return [int(message["payload"]) for message in read(node, topic, 0)]


def test_chosen_letters_are_redriven_once_and_the_others_stay_in_order(node):
    for number in range(3):
        publish(node, number, HEADERS)
    append(node, range(3, 1010))
    body = {"offsets": [1005, 1]}
    assert node.call("POST", REDRIVE, body) == {"redriven": 2, "left": 1008}
    assert node.call("POST", REDRIVE, body)["not_found"] == [1, 1005]
    assert numbers(node, "failed") == [n for n in range(1010) if n not in (1, 1005)]
    node.call("POST", REDRIVE, {"max": 3})
    assert numbers(node, "t") == [1, 1005, 0, 2, 3]


def test_simultaneous_choices_do_not_keep_a_redriven_letter(node):
    append(node, range(50))
    with ThreadPoolExecutor() as pool:
        results = pool.map(lambda at: node.call("POST", REDRIVE, {"offsets": [at]}), [2, 4])
    assert sorted(result["redriven"] for result in results) == [0, 1]
    assert sorted(numbers(node, "t") + numbers(node, "failed")) == list(range(50))


def test_rejected_choice_changes_nothing(node):
    for number, headers in enumerate([HEADERS, {}, HEADERS]):
        publish(node, number, headers)
    assert node.request("POST", REDRIVE, {"offsets": [0, 1]})[0] == 422
    assert node.call("POST", REDRIVE, {"offsets": [2]}) == {"redriven": 1, "left": 2}
    assert (numbers(node, "t"), numbers(node, "failed")) == ([2], [0, 1])


def test_only_the_oldest_can_be_chosen_in_a_long_partition(node):
    for _ in range(11):
        append(node, range(1000))
    assert node.request("POST", REDRIVE, {"offsets": [1]})[0] == 409
    assert node.call("POST", REDRIVE, {"offsets": [0, 1]})["redriven"] == 2
    assert node.get("/topics/failed/messages?offset=0")["start_offset"] == 2
