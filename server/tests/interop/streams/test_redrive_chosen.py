"""Redrives of dead letters that are chosen by offset."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from connector_calls import read
from nodes import Node, wait_for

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
    assert sorted(result["redriven"] for result in results) == [1, 1]
    assert sorted(numbers(node, "t") + numbers(node, "failed")) == list(range(50))


def test_rejected_choice_changes_nothing(node):
    for number, headers in enumerate([HEADERS, {}, HEADERS]):
        publish(node, number, headers)
    assert node.request("POST", REDRIVE, {"offsets": [0, 1]})[0] == 422
    assert node.call("POST", REDRIVE, {"offsets": [2]}) == {"redriven": 1, "left": 2}
    assert (numbers(node, "t"), numbers(node, "failed")) == ([2], [0, 1])


def test_redriven_letters_stay_hidden_after_a_crash_until_they_are_trimmed(node):
    append(node, range(5))
    node.call("POST", REDRIVE, {"offsets": [1, 2]})
    node.kill()
    node.start()
    node.wait_until_ready()
    assert node.call("POST", REDRIVE, {"offsets": [2]})["not_found"] == [2]
    page = node.get("/topics/failed/messages?offset=1&max=1")
    assert ([one["offset"] for one in page["messages"]], page["next_offset"]) == ([3], 4)
    wait_for("the count", lambda: node.get("/topics/failed").get("message_count") == 3)
    assert node.call("POST", REDRIVE, {"max": 1}) == {"redriven": 1, "left": 2}
    assert node.get("/topics/failed/messages?offset=0")["start_offset"] == 3
    assert numbers(node, "t") == [1, 2, 0]


def test_another_choice_after_an_interrupted_redrive_doubles_nothing(node):
    append(node, range(300))
    with ThreadPoolExecutor() as pool:
        pool.submit(node.request, "POST", REDRIVE, {"offsets": list(range(1, 300, 2))})
        wait_for("the first message", lambda: node.payloads("t"))
        node.kill()
    node.start()
    node.wait_until_ready()
    node.call("POST", REDRIVE, {"offsets": [0, 2]})
    wait_for("the rest", lambda: node.call("POST", REDRIVE, {"max": 1000})["left"] == 0)
    assert (sorted(numbers(node, "t")), numbers(node, "failed")) == (list(range(300)), [])
