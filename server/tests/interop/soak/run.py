"""Runs three nodes under load and faults, and checks the result. A failure keeps their files."""

import argparse
import contextlib
import itertools
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from http.client import HTTPException
from pathlib import Path
from random import Random

from confluent_kafka import KafkaException
from grpc import RpcError
from nodes import running_cluster, wait_for
from soak import acks, checker, chores, cluster, consumers, faults, protocols
from soak.backups import Backups
from soak.link import spawn

CLIENT_ERRORS = (OSError, AssertionError, RuntimeError, HTTPException, KafkaException, RpcError)
CLIENT_ERRORS += (subprocess.TimeoutExpired,)
FAULTS = [faults.kill, faults.pause, faults.break_link, faults.flip_bit]
RECOVERY_SECONDS = 120
# The time after a fault within which its failovers begin.
FAILOVER_SECONDS = 3
# A client makes up for this much lateness, so that the load does not depend on the latency.
CATCH_UP_SECONDS = 20
PROTOCOLS = {
    "http": (protocols.write_http, protocols.read_http),
    "grpc": (protocols.write_grpc, protocols.read_grpc),
    "kafka": (protocols.write_kafka, protocols.read_kafka),
    "mqtt": (protocols.write_mqtt, protocols.read_mqtt),
}
# Each has two clients at a time. Only a group keeps keys in order across them.
CONSUMERS = {
    "subscription": (consumers.pull, False),
    "http group": (consumers.join_http, True),
    "kafka group": (consumers.join_kafka, True),
}


class Soak:
    def __init__(self, nodes, options):
        self.nodes = nodes
        self.options = options
        self.began = time.monotonic()
        self.writing_ended = threading.Event()
        self.reading_ended = threading.Event()
        self.threads = defaultdict(list)
        self.samples = defaultdict(list)
        self.progress = {fault.__name__: [] for fault in FAULTS}
        self.ledgers = {topic: checker.Ledger(scale=options.scale) for topic in PROTOCOLS}
        keyed = checker.Ledger(keys=consumers.KEYS, scale=options.scale)
        self.ledgers[consumers.TOPIC] = keyed
        self.readers = {
            name: protocols.Reader(consumers.TOPIC, keyed, True, is_ordered)
            for name, (_, is_ordered) in CONSUMERS.items()
        }
        self.faults = []
        self.violations = []
        self.backups = Backups(self.ledgers, self.readers["subscription"], self.faults)
        threading.excepthook = lambda failure: self.violations.append(repr(failure.exc_value))

    def now(self):
        return time.monotonic() - self.began

    def say(self, text):
        print(f"{self.now():7.1f} s  {text}", flush=True)

    def start(self, name, client, state, interval, ended):
        """Replaces the client after an error or a random time, through a random node."""
        random = Random(f"{self.options.seed} {name}")
        times = self.progress.setdefault(name, [])

        def work():
            due = self.now()
            while not ended.wait(0.2):
                node = random.choice(self.nodes)
                end = self.now() + random.uniform(5, 30)
                try:
                    with contextlib.closing(client(node, state)) as steps:
                        for count in steps:
                            if count:
                                times.append(self.now())
                            due = max(due + interval, self.now() - CATCH_UP_SECONDS)
                            if ended.wait(due - self.now()) or self.now() > end:
                                break
                except CLIENT_ERRORS as error:
                    self.say(f"{name} at {node.name}: {error!r:.300}".replace("\n", " "))

        self.threads[ended].append(spawn(work))

    def start_workloads(self):
        poll = max(0.5, 3 / self.options.rate)

        def read(name, client, *arguments):
            self.readers[name] = protocols.Reader(*arguments)
            self.start(name, client, self.readers[name], poll, self.reading_ended)

        ledgers = self.ledgers
        interval = 1 / self.options.rate
        ended = self.writing_ended
        for name, (writer, reader) in PROTOCOLS.items():
            step = protocols.KAFKA_STEP if name == "kafka" else 1
            self.start(f"{name} writer", writer, ledgers[name], step * interval, ended)
            read(f"{name} reader", reader, name, ledgers[name], name == "mqtt")
        read("mqtt topic", protocols.read_http, "mqtt", ledgers["mqtt"])
        read("job", protocols.read_http, "copied", ledgers["kafka"])
        self.start("keyed writer", consumers.write, ledgers[consumers.TOPIC], interval, ended)
        for (name, (client, _)), number in itertools.product(CONSUMERS.items(), (1, 2)):
            self.start(f"{name} {number}", client, self.readers[name], poll, self.reading_ended)
        self.start("topics", chores.churn_topics, self.violations, 3, ended)
        self.start("retention", chores.expire, [0], 1, ended)
        interval = min(20 * poll, self.options.seconds / 4)
        self.start("backups", self.backups.back_up, self.violations, interval, ended)

    def inject_faults(self):
        random = Random(self.options.seed)
        duration = self.options.seconds
        for fault in itertools.cycle(FAULTS):
            time.sleep(min(20 - FAILOVER_SECONDS, duration / 12))
            for node in self.nodes:
                node.wait_until_ready()
            if (began := self.now()) > duration:
                return
            for node in self.nodes:
                for resource, value in node.usage().items():
                    self.samples[f"{node.name} {resource}"].append((began, value))
            # The first node is never killed, so its leaks add up. Only the last is damaged, so
            # every message keeps an intact copy.
            victims = {faults.kill: self.nodes[1:], faults.flip_bit: self.nodes[2:]}
            if self.inject(fault, random.choice(victims.get(fault, self.nodes)), random):
                self.progress[fault.__name__].append(began)

    def inject(self, fault, node, random):
        """Runs one fault, and records the elections that follow it."""
        before = self.leaders(node)
        self.say(f"{fault.__name__} {node.name}")
        successors = {}
        is_over = threading.Event()
        watcher = spawn(self.watch_successors, node, before, successors, is_over)
        began = time.monotonic()
        took_effect = fault(node, random)
        ended = time.monotonic()
        is_over.set()
        node.wait_until_ready()
        watcher.join()
        elections = self.watch_elections(before, successors)
        self.faults.append(acks.Fault(fault.__name__, node.name, began, ended, elections))
        return took_effect

    def watch_successors(self, node, before, successors, is_over):
        """Notes each partition's next leader during a fault, before a second election hides it."""
        while not is_over.wait(0.1):
            for partition, new in enumerate(self.leaders(node)):
                if new.epoch > before[partition].epoch:
                    successors.setdefault(partition, new)

    def watch_elections(self, before, successors):
        """Asks the nodes until they agree, and notes when each finds that it was replaced."""
        elections = {}
        end = time.monotonic() + FAILOVER_SECONDS

        def agree():
            views = set()
            for node in self.nodes:
                views.add(view := tuple(self.leaders(node)))
                for partition, (old, new) in enumerate(zip(before, view, strict=True)):
                    if old.node == node.name and new.epoch > old.epoch:
                        first = successors.get(partition, new)
                        elections.setdefault(partition, acks.Election(old, first, time.monotonic()))
                time.sleep(0.1)
            return len(views) == 1 and time.monotonic() > end

        wait_for("agreement on the leaders", agree, RECOVERY_SECONDS)
        return elections

    def leaders(self, node):
        def ask():
            with contextlib.suppress(*CLIENT_ERRORS):
                return consumers.leaders(node)
            return None

        return wait_for("the leaders", ask, RECOVERY_SECONDS)

    def report(self, name, reader):
        self.say(f"{name}: {len(reader.received)} read, {len(reader.ledger.acknowledged)} due")
        for one in reader.returned:
            self.say(f"{name}: {one.evidence(self.faults)}")
        if total := len(reader.returned):
            excused = total - len(list(acks.unexcused(reader.returned, self.faults)))
            self.say(f"{name}: failovers explain {excused} of {total} deliveries after an ack")

    def stop(self, ended):
        ended.set()
        for thread in self.threads[ended]:
            thread.join(RECOVERY_SECONDS)
            if thread.is_alive():
                self.violations.append("a client did not stop")

    def has_caught_up(self):
        return all(one.ledger.acknowledged <= set(one.received) for one in self.readers.values())

    def read_again(self, topic):
        """Finds what was lost or changed after a reader had passed it."""
        ledger = self.ledgers[topic]
        stored = protocols.read_stored(self.nodes[-1], topic)
        due = ledger.acknowledged
        recent = ledger.since(time.monotonic() - checker.RETAINED_SECONDS, due).acknowledged
        for key in range(ledger.keys):
            own = {number for number in due if number % ledger.keys == key}
            found = [number for number in stored if number in own]
            yield from checker.check_stored(sorted(own), found, len(own & recent))

    def run(self):
        self.start_workloads()
        self.inject_faults()
        self.stop(self.writing_ended)
        # The checker names what is still missing.
        with contextlib.suppress(TimeoutError):
            wait_for("the readers", self.has_caught_up, RECOVERY_SECONDS)
        self.stop(self.reading_ended)
        checks = []
        duration = self.options.seconds
        for name, one in self.readers.items():
            self.report(name, one)
            checks.append((name, one.check(self.faults)))
        checks += [(topic, self.read_again(topic)) for topic in self.ledgers]
        self.say({name: len(times) for name, times in self.progress.items()})
        checks += [(n, checker.check_progress(t, duration)) for n, t in self.progress.items()]
        if duration >= checker.HOUR:
            for name, samples in self.samples.items():
                self.say(f"{name}, early and late: {checker.window_means(samples, duration)}")
        checks += [(n, checker.check_growth(s, duration)) for n, s in self.samples.items()]
        return self.violations + [f"{name}: {text}" for name, found in checks for text in found]


def prepare(node):
    node.create_user(cluster.USER, cluster.PASSWORD, ["admin"])
    for topic in PROTOCOLS:
        node.call("PUT", f"/topics/{topic}", {"partitions": 1, "retention": "10m"})
    node.call("PUT", "/topics/brief", {"partitions": 1, "retention": "2s"})
    job = "CREATE STREAM copied AS SELECT n, scale, padding FROM kafka"
    node.call("POST", "/sql", {"sql": job})
    wait_for("the audit log", lambda: node.request("GET", "/topics/_audit")[0] == 200)
    for topic in ("copied", "_audit"):
        node.call("PATCH", f"/topics/{topic}", {"retention": "10m"})
    protocols.subscribe_mqtt(node)
    consumers.prepare(node)


def main():
    parser = argparse.ArgumentParser(prog=".ci/soak", description=__doc__)
    parser.add_argument("--seconds", type=int, default=checker.HOUR, help="duration (3600)")
    parser.add_argument("--seed", type=int, default=1, help="chooses nodes and fault lengths (1)")
    parser.add_argument("--rate", type=int, default=50, help="messages/s per protocol (50)")
    parser.add_argument("--scale", type=int, default=1, help="message size, in 500 bytes (1)")
    options = parser.parse_args()
    if min(options.seconds, options.rate, options.scale) < 1:
        parser.error("--seconds, --rate and --scale must be at least 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="sprawl-soak-"))
    print(f"seed {options.seed}; data and logs are in {folder}", flush=True)
    with running_cluster(cluster.create_nodes(folder, options.rate * options.scale)) as nodes:
        prepare(nodes[0])
        soak = Soak(nodes, options)
        violations = soak.run()
    try:
        violations.extend(f"restore: {text}" for text in soak.backups.check_restore(folder))
    except CLIENT_ERRORS as error:
        violations.append(f"restore: {error}")
    if violations:
        sys.exit("\n".join(["the soak failed:", *violations]))
    shutil.rmtree(folder)
    print("the soak passed")


if __name__ == "__main__":
    main()
