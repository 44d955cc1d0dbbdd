"""Continuous load on a cluster, and a record of its pods' disruptions."""

import contextlib
import http.client
import itertools
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from .sprawl_pods import eventually, is_ready

PARTITIONS = 6
BATCH_SIZE = 6
INTERVAL_SECONDS = 0.2
REQUEST_TIMEOUT_SECONDS = 3
MAX_STALL_SECONDS = 30

_topic_numbers = itertools.count(1)


@contextlib.contextmanager
def _background(task):
    """Runs `task(stop)` on a thread until the block ends, and raises its error."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(task, stop)
        try:
            yield
        finally:
            stop.set()
    result.result()


class Load:
    """Publishes about 30 messages a second to a new topic, and retries them as a client would."""

    def __init__(self, cluster):
        self.topic = f"load-{next(_topic_numbers)}"
        self._cluster = cluster
        self._acknowledged = {}
        self._longest_stall = 0
        cluster.call("PUT", f"/topics/{self.topic}", {"partitions": PARTITIONS, "replication": 3})

    @contextlib.contextmanager
    def running(self):
        """Publishes before, during and after the block, and then checks the topic."""
        with _background(self._publish):
            self._wait_for_progress()
            yield self
            self._wait_for_progress()
        assert self._longest_stall < MAX_STALL_SECONDS
        self.check()

    def check(self):
        """Checks that the topic has each acknowledged message once, at its acknowledged offset."""
        stored = {}
        for partition in range(PARTITIONS):
            path = f"/topics/{self.topic}/messages?partition={partition}&max=1000"
            offset = 0
            while (page := self._cluster.get(f"{path}&offset={offset}"))["messages"]:
                for message in page["messages"]:
                    assert message["id"] not in stored, f"{message['id']} is stored twice"
                    stored[message["id"]] = (partition, message["offset"], message["payload"])
                offset = page["next_offset"]
        lost = [name for name, entry in self._acknowledged.items() if stored.get(name) != entry]
        assert not lost, f"{len(lost)} of {len(self._acknowledged)} messages are lost: {lost[:10]}"
        print(f"{len(self._acknowledged)} messages; longest stall {self._longest_stall:.1f} s")

    def _wait_for_progress(self):
        goal = len(self._acknowledged) + 5 * BATCH_SIZE
        eventually("publishes to succeed", lambda: len(self._acknowledged) >= goal, 60)

    def _publish(self, stop):
        numbers = itertools.count()
        while not stop.wait(INTERVAL_SECONDS):
            pending = [
                {"topic": self.topic, "id": f"m{n}", "key": f"k{n}", "payload": f"payload {n}"}
                for n in itertools.islice(numbers, BATCH_SIZE)
            ]
            started = time.monotonic()
            while (pending := self._send(pending)) and not stop.wait(INTERVAL_SECONDS):
                pass
            self._longest_stall = max(self._longest_stall, time.monotonic() - started)

    def _send(self, messages):
        """Sends messages to any ready pod, and returns those that were not acknowledged."""
        if not (addresses := self._cluster.ready_addresses()):
            return messages
        options = {"address": random.choice(addresses), "timeout": REQUEST_TIMEOUT_SECONDS}
        with contextlib.suppress(OSError, http.client.HTTPException):
            status, text = self._cluster.request("POST", "/publish/batch", messages, **options)
            results = json.loads(text) if status in (200, 207) else []
            for message, result in zip(messages, results, strict=False):
                if result["status"] == "published":
                    position = (result["partition"], result["offset"])
                    self._acknowledged[message["id"]] = (*position, message["payload"])
        return [message for message in messages if message["id"] not in self._acknowledged]


class Disruptions:
    """Follows every change of the cluster's pods. A pod is down from its deletion until ready."""

    def __init__(self, cluster, topic):
        # Each set of pods that were down together, and the exit code of each deleted pod.
        self.outages = []
        self.exit_codes = {}
        # The topic's partitions at the start of each pod's deletion, in the order of deletion.
        self.deletions = {}
        self._cluster = cluster
        self._topic = topic
        self._started = {name for name, pod in cluster.pods().items() if is_ready(pod)}

    @contextlib.contextmanager
    def recording(self):
        with _background(self._record):
            yield self

    def _record(self, stop):
        down = set()
        for _, pod in self._cluster.api.watch(f"{self._cluster.core}/pods", stop):
            name = pod["metadata"]["name"]
            if is_ready(pod):
                self._started.add(name)
                down.discard(name)
            elif name in self._started and name not in down:
                down.add(name)
                self.outages.append(set(down))
            if "deletionTimestamp" in pod["metadata"]:
                if name not in self.deletions:
                    self.deletions[name] = self._cluster.get(f"/topics/{self._topic}")["partitions"]
                for container in pod["status"].get("containerStatuses", []):
                    self.exit_codes[name] = container["state"].get("terminated", {}).get("exitCode")

    def check_rolling_restart(self, pods):
        """Checks that each pod stopped once, alone and cleanly, while the others were in sync."""
        assert sorted(map(sorted, self.outages)) == [[pod] for pod in pods], self.outages
        assert self.exit_codes == dict.fromkeys(pods, 0)
        for pod, partitions in self.deletions.items():
            for partition in partitions:
                assert len(set(partition["in_sync"]) - {pod}) >= 2, f"{pod} stopped at {partition}"

    def check_scale_down(self, pods):
        """Checks that only `pods` went, in this order, each after it had handed over everything."""
        assert list(self.deletions) == pods
        assert set().union(*self.outages) == set(pods)
        for pod, partitions in self.deletions.items():
            for partition in partitions:
                assert pod not in partition["replicas"], f"{pod} was removed at {partition}"
                assert len(partition["in_sync"]) >= 3, f"{pod} was removed at {partition}"


@contextlib.contextmanager
def under_load(cluster):
    """Runs a block under load, and fails if a message is lost. Yields the `Disruptions`."""
    with Load(cluster).running() as load, Disruptions(cluster, load.topic).recording() as record:
        yield record
