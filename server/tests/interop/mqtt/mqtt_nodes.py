"""Sprawl nodes with an MQTT listener, and their command-line clients."""

import os
import subprocess
from urllib.parse import quote

from nodes import BINARIES, Node, reserve_port, wait_for

TIMEOUT = 30


class MqttNode(Node):
    """A node that also listens on `mqtt_port`."""

    def __init__(self, folder, flags=(), **options):
        super().__init__(folder, flags, **options)
        self.mqtt_port = reserve_port()
        self.flags += ["--mqtt-port", str(self.mqtt_port)]

    def metric(self, name):
        """Returns the sum of a metric's series."""
        _, text = self.request("GET", "/metrics")
        lines = [line for line in text.splitlines() if line.startswith((f"{name} ", f"{name}{{"))]
        assert lines, f"{name} is not in /metrics"
        return sum(float(line.split()[-1]) for line in lines)

    def has_session(self, client_id):
        return self.request("GET", f"/mqtt/sessions/{client_id}")[0] != 404

    def wait_until_offline(self, client_id):
        path = f"/mqtt/sessions/{client_id}"
        wait_for(f"{client_id} to be offline", lambda: not self.get(path)["connected"])

    def retained(self, topic_filter):
        """Returns the names of the retained messages that match a filter."""
        page = self.get(f"/mqtt/retained?filter={quote(topic_filter)}")
        return [message["name"] for message in page["messages"]]

    def messages(self, topic, key):
        """Returns the messages with `key` that HTTP fetches find in a Sprawl topic."""
        found = []
        for partition in range(len(self.partitions(topic))):
            path = f"/topics/{topic}/messages?partition={partition}&offset=0&max=1000"
            found += [message for message in self.get(path)["messages"] if message["key"] == key]
        return found

    def sprawlctl(self, *arguments):
        url = f"http://127.0.0.1:{self.http_port}"
        return run(BINARIES / "sprawlctl", "--nodes", url, *arguments)

    def kcat(self, *arguments, text=""):
        return run("kcat", "-b", self.address, *arguments, text=text)


def run(*command, text=""):
    """Runs a program that must succeed, and returns its output."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith("SPRAWL_")}
    done = subprocess.run(
        command,
        input=text,
        env=environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
