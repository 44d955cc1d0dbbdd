#!/usr/bin/env python3
"""The tiers at full size, as an operator sees them: real nodes and a real MinIO.

drill.py [settings] [kills] [outage]

It needs `minio` on the PATH, release binaries in SPRAWL_BINARIES, and for `outage` the right to
mount a tmpfs. `.ci/nightly drill` provides them.
"""

import base64
import contextlib
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

import nodes as launcher

USER, SECRET, BUCKET, TOPIC = "drill", "a-secret-key", "messages", "history"
SOON = "--memory-max-size 1MiB --segment-size 1MiB --segment-age 2s --disk-to-cloud-age 5s".split()
# Messages of 2 000 bytes: 200 MB.
MESSAGES, BATCH = 100_000, 100
AWAY_SECONDS = 180
# Disks keep two minutes of ids whatever is archived, and a store is tried again within a minute.
LIMIT_SECONDS = 400
BEGAN = time.monotonic()


def say(text):
    print(f"{time.monotonic() - BEGAN:6.1f} s  {text}", flush=True)


def eventually(what, look, quiet=False):
    began = time.monotonic()
    while time.monotonic() - began < LIMIT_SECONDS:
        # A node that does not answer yet, or with a problem in the place of what was asked for.
        with contextlib.suppress(OSError, KeyError):
            if found := look():
                if not quiet:
                    say(f"{what}: after {time.monotonic() - began:.1f} s")
                return found
        time.sleep(0.1 if quiet else 1)
    raise AssertionError(f"{what}: not within {LIMIT_SECONDS} s")


class Minio:
    """A server that ends with its part of the drill."""

    def __init__(self, stack, folder):
        self.stack, self.folder, self.port = stack, folder, launcher.reserve_port()
        self.url = f"http://127.0.0.1:{self.port}"

    def start(self, secret=SECRET):
        (self.folder / BUCKET).mkdir(parents=True, exist_ok=True)
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.folder.parent)}
        variables |= {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": secret}
        variables |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        words = ["minio", "server", self.folder, "--address", f"127.0.0.1:{self.port}"]
        with open(f"{self.folder}.log", "a") as log:
            self.child = subprocess.Popen(words, env=variables, stdout=log, stderr=log)
        self.stack.callback(self.kill)
        ready = f"{self.url}/minio/health/ready"
        eventually(ready, lambda: urllib.request.urlopen(ready), quiet=True)

    def kill(self):
        self.child.kill()
        self.child.wait()

    def variables(self):
        keys = {"MINIO_ENDPOINT": self.url, "MINIO_ACCESS_KEY": USER, "MINIO_SECRET_KEY": SECRET}
        return {**keys, "SPRAWL_STORAGE_TYPE": "s3", "SPRAWL_STORAGE_S3_BUCKET": BUCKET}


class Node(launcher.Node):
    def __init__(self, folder, name, flags, variables):
        variables = {"HOME": str(folder), **variables}
        super().__init__(folder, flags, name, kafka=False, variables=variables)

    def ask(self, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        try:
            return json.load(urllib.request.urlopen(self.url + path, data, timeout=60))
        except urllib.error.HTTPError as problem:
            return json.load(problem)

    def run_control(self, *words):
        words = [self.binaries / "sprawlctl", "-n", self.url, *words]
        return subprocess.run(words, stdout=subprocess.PIPE, text=True)

    def control(self, *words):
        ran = self.run_control(*words)
        ran.check_returncode()
        return ran.stdout.strip()


def cluster(stack, folder, minio):
    # A limit gives small segment files, and makes /store report the size of the database.
    flags = [*SOON, "--disk-max-size", "1GiB"]
    nodes = [Node(folder, str(at), flags, minio.variables()) for at in range(3)]
    return stack.enter_context(launcher.running_cluster(nodes))


def payload(number):
    return base64.b64encode(random.Random(number).randbytes(1_500)).decode()


def publish(node, numbers):
    for first in numbers[::BATCH]:
        some = range(first, first + BATCH)
        batch = [{"topic": TOPIC, "id": str(at), "payload": payload(at)} for at in some]

        def is_stored():
            answers = node.ask("/publish/batch", batch)
            return isinstance(answers, list) and all(one["stored"] == "yes" for one in answers)

        eventually("a batch is stored", is_stored, quiet=True)


def tiers(nodes):
    """Messages and bytes of each tier, over all nodes."""
    shown = [node.ask("/store") for node in nodes]
    total = lambda tier, what: sum(one[tier][what] for one in shown)
    names = ["memory", "disk", "cloud"]
    return {tier: (total(tier, "message_count"), total(tier, "used_bytes")) for tier in names}


def show(nodes):
    held = tiers(nodes).items()
    say(", ".join(f"{tier} {count} messages {size / 1e6:.0f} MB" for tier, (count, size) in held))


def partition(node):
    return node.ask(f"/topics/{TOPIC}")["partitions"][0]


def whole(nodes):
    def is_well():
        # The drill's producer does stop, so `topic_silent` is a correct warning.
        findings = [one for node in nodes for one in node.ask("/health")["findings"]]
        return all(one["code"] == "topic_silent" for one in findings)

    serves = lambda shown: shown["serving"] and len(shown["in_sync"]) == 3
    eventually("three copies count", lambda: serves(partition(nodes[0])) and is_well())


def archived(nodes, count):
    def is_done():
        # The topic exists once a node has raised a warning, and is archived like any other.
        events = nodes[0].ask("/topics/_events").get("message_count") or 0
        held = tiers(nodes)
        return (held["disk"][0], held["cloud"][0]) == (0, count + events)

    eventually(f"{count} messages are in the bucket alone", is_done)
    show(nodes)


def checked(message):
    assert message["payload"] == payload(int(message["id"])), message
    return int(message["id"]), message["timestamp"]


def read(node, count):
    """Every message by its offset, once and byte for byte; gives their numbers and times."""
    found = []
    page = lambda: node.ask(f"/topics/{TOPIC}/messages?max=1000&offset={len(found)}")["messages"]
    while messages := page():
        found += map(checked, messages)
    assert len(found) == len(dict(found)) == count, (len(found), count)
    say(f"{count} messages are read by offset")
    return found


def read_by_time_and_subscription(node, found):
    for _, at in found[:: len(found) // 50]:
        [first] = node.ask(f"/topics/{TOPIC}/messages?max=1&at={at}")["messages"]
        assert checked(first) == next(one for one in found if one[1] >= at), at
    node.ask("/subscribe", {"id": "all", "topics": [TOPIC], "from": "earliest"})
    came = set()
    while messages := node.ask("/subscriptions/all/messages?max=1000&wait=5s")["messages"]:
        came.update(map(checked, messages))
        node.ask("/subscriptions/all/ack", {"tokens": [one["ack_token"] for one in messages]})
    assert came == set(found), len(came)
    say("and by time, and by a subscription")


def settings(stack, folder, minio):
    """By default, by flags and by variables: each shows in /store and /metrics."""
    flags = ["-storageType=s3", "-s3Bucket", BUCKET, "-s3Endpoint", minio.url]
    flags += ["-s3AccessKey", USER, "-s3SecretKey", SECRET]
    for how, flags, variables, kind in [
        ("default", [], {}, "disk"),
        ("flags", flags + SOON, {}, "s3"),
        ("variables", SOON, minio.variables(), "s3"),
    ]:
        node = stack.enter_context(Node(folder, how, flags, variables))
        publish(node, range(BATCH))
        if kind == "s3":
            archived([node], BATCH)
        for shown in [node.ask("/store"), node.ask("/metrics?format=json")["storage"]]:
            assert shown["storage_type"] == kind, shown
        metrics = urllib.request.urlopen(node.url + "/metrics").read().decode()
        assert f'sprawl_storage_type{{type="{kind}"}} 1' in metrics
        pin = {"topic": TOPIC, "tier": "memory"}
        assert node.ask("/store/tiers", pin) == pin and node.ask("/store/tiers")["pinned"] == [pin]
        request = node.ask("/store/compact", {})["request"]
        is_done = lambda: node.ask("/store")["compaction"]["completed"] >= request
        eventually(f"by {how} it is {kind}, pinned and compacted", is_done)


def kills(stack, folder, minio):
    """Leaders are killed while they upload; then all disks are lost."""
    nodes, quarter = cluster(stack, folder, minio), MESSAGES // 4
    publish(nodes[0], range(quarter))
    for first in range(quarter, MESSAGES, quarter):
        show(nodes)
        leader = int(partition(nodes[0])["leader"])
        waiting = nodes[leader].ask("/store")["archive"]["waiting_bytes"]
        nodes[leader].kill()
        say(f"node {leader} is killed with {waiting / 1e6:.1f} MB to upload")
        publish(nodes[leader - 1], range(first, first + quarter // 2))
        nodes[leader].start()
        whole(nodes)
        publish(nodes[leader - 1], range(first + quarter // 2, first + quarter))
    archived(nodes, MESSAGES)
    found = read(nodes[0], MESSAGES)
    read_by_time_and_subscription(nodes[1], found)
    eventually("the disks hold less than one copy", lambda: tiers(nodes)["disk"][1] < 200e6)
    show(nodes)
    publish(nodes[0], range(MESSAGES, MESSAGES + quarter))
    for node in nodes:
        node.kill()
    for node in nodes:
        shutil.rmtree(node.folder / node.name)
    say(f"all disks are lost after {MESSAGES + quarter} messages")
    nodes = cluster(stack, folder, minio)
    say(nodes[0].control("restore", "--check"))
    restore = nodes[0].run_control("--output", "json", "restore")
    say(restore.stdout.strip())
    # There is a line for each topic, and `_events` exists if a node has raised a warning.
    topics = [json.loads(line) for line in restore.stdout.splitlines()]
    [restored] = [one for one in topics if one["topic"] == TOPIC]
    # The command fails if it knows of messages that the archive lacks.
    assert restore.returncode == (1 if any(one["lost"] for one in topics) else 0), restore
    assert restored["message_count"] + restored["lost"] <= MESSAGES + quarter
    whole(nodes)
    assert read(nodes[2], restored["message_count"])[:MESSAGES] == found
    say(nodes[0].control("archive", "verify"))


def outage(stack, folder, minio):
    """The store is away under load, one disk fills, and the store comes back with another key."""
    (folder / "2").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", folder / "2"], check=True)
    stack.callback(subprocess.run, ["umount", folder / "2"])
    nodes = cluster(stack, folder, minio)
    problems = lambda: [one for node in nodes for one in node.ask("/store")["archive"]["problems"]]
    publish(nodes[0], range(BATCH))
    archived(nodes, BATCH)
    minio.kill()
    began, longest, count = time.monotonic(), 0, MESSAGES * 3 // 2
    for first in range(BATCH, count, BATCH):
        time.sleep(max(0, began + AWAY_SECONDS * first / count - time.monotonic()))
        sent = time.monotonic()
        publish(nodes[0], range(first, first + BATCH))
        longest = max(longest, time.monotonic() - sent)
    say(f"{AWAY_SECONDS} s without the store; the longest publish took {longest:.2f} s")
    show(nodes)
    say(eventually("it is said", problems))
    say(health := nodes[2].ask("/health"))
    assert health["status"] == "critical" and "disk" in str(health["findings"])
    minio.start("another-secret-key")
    eventually("the key is refused", lambda: "SignatureDoesNotMatch" in str(problems()))
    say(problems())
    minio.kill()
    minio.start()
    archived(nodes, count)
    whole(nodes)
    read(nodes[2], count)


if __name__ == "__main__":
    parts = {part.__name__: part for part in [settings, kills, outage]}
    if not set(sys.argv[1:]) <= set(parts) or not shutil.which("minio"):
        sys.exit(__doc__)
    for name in sys.argv[1:] or parts:
        folder = Path(tempfile.mkdtemp(prefix="sprawl-drill-"))
        print(f"\n== {parts[name].__doc__} If it fails, the logs stay in {folder}", flush=True)
        with contextlib.ExitStack() as stack:
            minio = Minio(stack, folder / "minio")
            minio.start()
            parts[name](stack, folder, minio)
        shutil.rmtree(folder)
