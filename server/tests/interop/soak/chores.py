"""Administrative workloads. Like the clients, each yields whether a step made progress."""

import time

from soak.protocols import encode


def churn_topics(node, violations):
    while True:
        for topic in node.topics():
            if topic.startswith("churn-"):
                node.request("DELETE", f"/topics/{topic}")
        topic = node.create_topic(f"churn-{time.time_ns()}")
        node.call("POST", "/publish", {"topic": topic, "id": topic, "payload": topic})
        if (found := node.payloads(topic)) != [topic]:
            violations.append(f"{topic} holds {found}")
        node.call("DELETE", f"/topics/{topic}")
        yield 1


def expire(node, starts):
    while True:
        node.call("POST", "/publish", {"topic": "brief", "payload": encode(0)})
        starts.append(node.get("/topics/brief/messages?max=1")["start_offset"])
        yield starts[-1] > starts[-2]
