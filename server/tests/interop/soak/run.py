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
from soak import checker, chores, cluster, faults, protocols
from soak.link import spawn

CLIENT_ERRORS = (OSError, AssertionError, RuntimeError, HTTPException, KafkaException, RpcError)
FAULTS = [faults.kill, faults.pause, faults.break_link, faults.flip_bit]
RECOVERY_SECONDS = 120
# Half of the topics' retention.
RETAINED_SECONDS = 300
PROTOCOLS = {
    "http": (protocols.write_http, protocols.read_http),
    "grpc": (protocols.write_grpc, protocols.read_grpc),
    "kafka": (protocols.write_kafka, protocols.read_kafka),
    "mqtt": (protocols.write_mqtt, protocols.read_mqtt),
}


class Soak:
    def __init__(self, nodes, options):
        self.nodes, self.options, self.began = nodes, options, time.monotonic()
        self.writing_ended, self.reading_ended = threading.Event(), threading.Event()
        self.threads, self.samples = defaultdict(list), defaultdict(list)
        self.progress = {fault.__name__: [] for fault in FAULTS}
        self.readers, self.violations = {}, []
        threading.excepthook = lambda failure: self.violations.append(repr(failure.exc_value))

    def now(self):
        return time.monotonic() - self.began

    def say(self, text):
        print(f"{self.now():7.1f} s  {text}", flush=True)

    def start(self, name, client, state, interval, ended):
        """Replaces the client after an error or a random time, through a random node."""
        random, times = Random(f"{self.options.seed} {name}"), self.progress.setdefault(name, [])

        def work():
            while not ended.wait(0.2):
                node, end = random.choice(self.nodes), self.now() + random.uniform(5, 30)
                try:
                    with contextlib.closing(client(node, state)) as steps:
                        for count in steps:
                            if count:
                                times.append(self.now())
                            if ended.wait(interval) or self.now() > end:
                                break
                except (*CLIENT_ERRORS, subprocess.TimeoutExpired) as error:
                    self.say(f"{name} at {node.name}: {error!r:.300}".replace("\n", " "))

        self.threads[ended].append(spawn(work))

    def start_workloads(self):
        def read(name, client, *arguments):
            self.readers[name] = protocols.Reader(*arguments)
            self.start(name, client, self.readers[name], 0.5, self.reading_ended)

        ledgers, ended = defaultdict(checker.Ledger), self.writing_ended
        for name, (writer, reader) in PROTOCOLS.items():
            self.start(f"{name} writer", writer, ledgers[name], 1 / self.options.rate, ended)
            read(f"{name} reader", reader, name, ledgers[name], name == "mqtt")
        read("mqtt topic", protocols.read_http, "mqtt", ledgers["mqtt"])
        read("job", protocols.read_http, "copied", ledgers["kafka"])
        self.start("topics", chores.churn_topics, self.violations, 3, ended)
        self.start("retention", chores.expire, [0], 1, ended)
        self.start("backups", chores.back_up, self.violations, 10, ended)

    def inject_faults(self):
        random, duration = Random(self.options.seed), self.options.seconds
        for fault in itertools.cycle(FAULTS):
            time.sleep(min(20, duration / 12))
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
            node = random.choice(victims.get(fault, self.nodes))
            self.say(f"{fault.__name__} {node.name}")
            if fault(node, random):
                self.progress[fault.__name__].append(began)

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
        first, node = self.readers[f"{topic} reader"], self.nodes[-1]
        second = protocols.Reader(topic, first.ledger)
        bounds = node.get(f"/topics/{topic}/messages?max=1")
        second.offset, pages = bounds["start_offset"], protocols.read_http(node, second)
        while next(pages):
            pass
        due = first.ledger.acknowledged
        stored = [number for number in second.received if number in due]
        recent = sum(at > self.now() - RETAINED_SECONDS for at in self.progress[f"{topic} writer"])
        return checker.check_stored(sorted(due), stored, recent)

    def run(self):
        self.start_workloads()
        self.inject_faults()
        self.stop(self.writing_ended)
        # The checker names what is still missing.
        with contextlib.suppress(TimeoutError):
            wait_for("the readers", self.has_caught_up, RECOVERY_SECONDS)
        self.stop(self.reading_ended)
        checks, duration = [], self.options.seconds
        for name, one in self.readers.items():
            self.say(f"{name}: {len(one.received)} read, {len(one.ledger.acknowledged)} due")
            checks.append((name, checker.check_messages(one.ledger, one.received, one.redelivers)))
        checks += [(topic, self.read_again(topic)) for topic in PROTOCOLS]
        self.say({name: len(times) for name, times in self.progress.items()})
        checks += [(n, checker.check_progress(t, duration)) for n, t in self.progress.items()]
        checks += [(n, checker.check_growth(s, duration)) for n, s in self.samples.items()]
        return self.violations + [f"{name}: {text}" for name, found in checks for text in found]


def prepare(node):
    node.create_user(cluster.USER, cluster.PASSWORD, ["admin"])
    for topic in PROTOCOLS:
        node.call("PUT", f"/topics/{topic}", {"partitions": 1, "retention": "10m"})
    node.call("PUT", "/topics/brief", {"partitions": 1, "retention": "2s"})
    node.call("POST", "/sql", {"sql": "CREATE STREAM copied AS SELECT n, padding FROM kafka"})
    node.call("PATCH", "/topics/copied", {"retention": "10m"})
    protocols.subscribe_mqtt(node)


def main():
    parser = argparse.ArgumentParser(prog=".ci/soak", description=__doc__)
    parser.add_argument("--seconds", type=int, default=checker.HOUR, help="duration (3600)")
    parser.add_argument("--seed", type=int, default=1, help="chooses nodes and fault lengths (1)")
    parser.add_argument("--rate", type=int, default=50, help="most writes/s per protocol (50)")
    options = parser.parse_args()
    if min(options.seconds, options.rate) < 1:
        parser.error("--seconds and --rate must be at least 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="sprawl-soak-"))
    print(f"seed {options.seed}; data and logs are in {folder}", flush=True)
    with running_cluster(cluster.create_nodes(folder)) as nodes:
        prepare(nodes[0])
        violations = Soak(nodes, options).run()
    if violations:
        sys.exit("\n".join(["the soak failed:", *violations]))
    shutil.rmtree(folder)
    print("the soak passed")


if __name__ == "__main__":
    main()
