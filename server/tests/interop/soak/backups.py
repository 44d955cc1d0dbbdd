"""Backs the cluster up under faults, and compares a restore with the history."""

import re
import subprocess
import time
from dataclasses import dataclass

from nodes import ADMIN_TOKEN, AUTHENTICATION, Node
from soak import acks, checker, consumers, protocols


def control(node, *arguments):
    command = [node.binaries / "sprawlctl", "--nodes", node.url]
    command += ["--ca-cert", node.certificate] if node.certificate else []
    command += [*arguments, "--location", node.folder / "backups"]
    variables = {"SPRAWL_TOKEN": ADMIN_TOKEN, "HOME": str(node.folder)}
    done = subprocess.run(command, env=variables, capture_output=True, timeout=120, check=False)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()


@dataclass
class Backup:
    name: str
    began: float
    # What each topic must and may hold.
    ledgers: dict
    # The subscription's deliveries up to the end of the backup.
    received: list


class Backups:
    def __init__(self, ledgers, subscription, faults):
        self.ledgers = ledgers
        self.subscription = subscription
        self.newest = None
        self.faults = faults

    def back_up(self, node, violations):
        """Progress is a backup that passes verification."""
        while True:
            backup = self.create(node)
            try:
                control(node, "backup", "verify", backup.name)
            except AssertionError as error:
                if re.search("damaged|missing|corrupt", str(error)):
                    violations.append(str(error))
                raise
            self.newest = backup
            yield 1
            for old in node.get(f"/backups?location={node.folder / 'backups'}")["backups"]:
                if old["name"] != backup.name:
                    control(node, "backup", "delete", old["name"])

    def create(self, node):
        name = f"soak-{time.time_ns()}"
        began = time.monotonic()
        due = {topic: set(ledger.acknowledged) for topic, ledger in self.ledgers.items()}
        control(node, "backup", "--name", name)
        oldest = time.monotonic() - checker.RETAINED_SECONDS
        ledgers = {topic: one.since(oldest, due[topic]) for topic, one in self.ledgers.items()}
        return Backup(name, began, ledgers, list(self.subscription.received))

    def check_restore(self, folder):
        """Restores the newest backup, which shares objects with deleted ones, into a new node."""
        if not (backup := self.newest):
            yield "there is no backup"
            return
        with Node(folder, AUTHENTICATION, "restored") as node:
            control(node, "restore", "--backup", backup.name, "--retention", "1d")
            for topic, ledger in backup.ledgers.items():
                stored = protocols.read_stored(node, topic)
                print(f"restored {topic}: {len(stored)} read, {len(ledger.acknowledged)} due")
                yield from (f"{topic}: {text}" for text in checker.check_recent(ledger, stored))
            yield from (f"subscription: {text}" for text in self.check_position(node, backup))

    def check_position(self, node, backup):
        ledger = backup.ledgers[consumers.TOPIC]
        reader = protocols.Reader(consumers.TOPIC, ledger)
        for number, confirmed in self.subscription.settled.items():
            reader.settled[number] = [ack for ack in confirmed if ack.confirmed < backup.began]
        # Messages that were in flight return when their leases end.
        deadline = time.monotonic() + 2 * consumers.LEASE_SECONDS
        for count in consumers.pull(node, reader):
            if not count and time.monotonic() > deadline:
                break
        lost = ledger.acknowledged.difference(backup.received, reader.received)
        for one in reader.returned:
            print(f"restored subscription: {one.evidence(self.faults)}")
        returned = list(acks.unexcused(reader.returned, self.faults))
        return checker.describe({"lost": lost, checker.RETURNED: returned})
