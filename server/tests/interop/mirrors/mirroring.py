"""Creates mirrors and compares topics, for the tests and the benchmark of mirrors."""

import contextlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from nodes import Node, running_cluster, wait_for
from slow_link import slow_link

Json = dict[str, Any]


def url(node: Node) -> str:
    return f"{'https' if node.certificate else 'http'}://127.0.0.1:{node.http_port}"


def create(target: Node, source: list[str], topics: str = ">", **options: object) -> None:
    target.call("POST", "/mirrors", {"name": "dr", "source": source, "topics": [topics], **options})


def publish(node: Node, topic: str, numbers: Iterable[int], **fields: object) -> None:
    batch = [
        {"topic": topic, "id": f"m{n}", "key": f"k{n % 7}", "payload": str(n), **fields}
        for n in numbers
    ]
    wait_for(
        "a batch to be stored", lambda: node.request("POST", "/publish/batch", batch)[0] == 200
    )


def messages(node: Node, topic: str) -> list[Json]:
    """Returns the messages of all partitions, each partition in order."""
    found: list[Json] = []
    for partition in range(len(node.partitions(topic))):
        page: Json = {"next_offset": 0, "end_offset": 1}
        while page["next_offset"] < page["end_offset"]:
            query = f"partition={partition}&offset={page['next_offset']}&max=1000"
            page = node.get(f"/topics/{topic}/messages?{query}")
            found += page["messages"]
    return found


def wait_until_equal(source: Node, target: Node, topic: str) -> None:
    def is_equal() -> bool:
        return topic in target.topics() and messages(target, topic) == messages(source, topic)

    wait_for(f"the copy of {topic}", is_equal, 60)


def wait_for_status(node: Node, status: str) -> Json:
    def check() -> Json | None:
        mirror: Json = node.get("/mirrors/dr")
        return mirror if mirror["status"] == status else None

    found: Json = wait_for(f"the mirror to be {status}", check, 60)
    return found


@contextlib.contextmanager
def two_regions(folder: Path) -> Iterator[tuple[list[Node], list[Node], list[str], list[str]]]:
    """Yields two clusters of three nodes, and for each the URLs that lead to it with a delay."""
    with contextlib.ExitStack() as stack:
        east, west = (
            stack.enter_context(running_cluster([Node(folder, name=f"{at}-{n}") for n in "123"]))
            for at in ("east", "west")
        )
        to_east, to_west = (
            [stack.enter_context(slow_link(node.http_port)) for node in nodes]
            for nodes in (east, west)
        )
        yield east, west, to_east, to_west
