"""Publishes rows, creates jobs and reads their results, for the tests and the benchmark of SQL."""

import json
from collections.abc import Iterable
from typing import Any

from nodes import Node, wait_for

Row = dict[str, Any]
BATCH_ROWS = 1000


def publish(node: Node, topic: str, rows: Iterable[Row | str], key: str | None = None) -> None:
    """Publishes each row as JSON, or text as it is. `key` names the field of the message key."""
    messages = []
    for row in rows:
        message = {"topic": topic, "payload": row if isinstance(row, str) else json.dumps(row)}
        if key and isinstance(row, dict):
            message["key"] = str(row[key])
        messages.append(message)
    for first in range(0, len(messages), BATCH_ROWS):
        node.call("POST", "/publish/batch", messages[first : first + BATCH_ROWS])


def run(node: Node, sql: str) -> Row:
    answer: Row = node.call("POST", "/sql", {"sql": sql})
    return answer


def messages(node: Node, topic: str) -> list[Row]:
    """Returns the messages of all partitions, each partition in order."""
    found: list[Row] = []
    for partition in range(len(node.partitions(topic))):
        offset = 0
        while True:
            query = f"partition={partition}&offset={offset}&max=1000"
            page = node.get(f"/topics/{topic}/messages?{query}")
            found += page["messages"]
            offset = page["next_offset"]
            if offset >= page["end_offset"]:
                break
    return found


def count(node: Node, topic: str) -> int:
    """Returns the number of messages that a topic has ever stored."""
    numbers = range(len(node.partitions(topic)))
    paths = [f"/topics/{topic}/messages?partition={number}&offset=0&max=1" for number in numbers]
    return sum(node.get(path)["end_offset"] for path in paths)


def results(node: Node, topic: str) -> list[Row]:
    return [json.loads(one["payload"]) for one in messages(node, topic) if one["payload"]]


def settle(node: Node, job: str, seconds: float = 60) -> Row:
    """Waits until a job has read its input and written its results. Returns its status."""
    previous: list[Row] = [{}]

    def is_settled() -> Row | None:
        status: Row = node.get(f"/jobs/{job}")
        assert status["status"] != "failed", status["error"]
        is_idle = status["status"] == "running" and status["lag"] == 0
        # Windows close in the steps after the one that moved the watermark.
        is_unchanged, previous[0] = status == previous[0], status
        if not (is_idle and is_unchanged):
            return None
        stored = count(node, status["topic"]) + count(node, status["errors_topic"])
        is_written = stored >= status["rows_out"] + status["rows_late"] + status["rows_failed"]
        return status if is_written else None

    settled: Row = wait_for(f"job {job} to settle", is_settled, seconds)
    return settled
