"""Administrative workloads. Like the clients, each yields whether a step made progress."""

import re
import subprocess
import time

from nodes import ADMIN_TOKEN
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


def back_up(node, violations):
    """Progress is a backup that passes verification."""
    location = node.folder / "backups"
    variables = {"SPRAWL_TOKEN": ADMIN_TOKEN, "HOME": str(node.folder)}

    def backup(*arguments):
        command = [node.binaries / "sprawlctl", "--nodes", node.url, "--ca-cert", node.certificate]
        command += ["backup", *arguments, "--location", location]
        done = subprocess.run(command, env=variables, capture_output=True, timeout=120, check=False)
        output = (done.stdout + done.stderr).decode()
        if done.returncode and arguments[0] == "verify" and re.search("damaged|missing", output):
            violations.append(output)
        assert done.returncode == 0, output

    while True:
        backup("--name", name := f"soak-{time.time_ns()}")
        backup("verify", name)
        yield 1
        for old in node.get(f"/backups?location={location}")["backups"]:
            if old["name"] != name:
                backup("delete", old["name"])
