"""Controls one small application, which apps/ implements on each client library.

It sets only the address, the login, the group, and that a new group starts at the earliest offset.
Each line of its input is an id, a command and arguments, between tabs. Commands run concurrently.

    send TOPIC KEY,KEY,... SIZE    prints the number of records that were acknowledged
    join TOPIC GROUP FATAL_KEY     prints "KEY PARTITION SIZE" for each record; exits at FATAL_KEY
    leave ID                       closes the consumer of a join
    rewind TOPIC GROUP             makes an empty group start again, in the library's usual way

Each line of output starts with the id. The last one of a command is "done" or "failed: REASON".
"""

import os
import subprocess
import sys
import threading
import uuid
from dataclasses import dataclass, field
from typing import Self

from nodes import wait_for
from reference_kafka.broker import HERE
from reference_kafka.differential import PASSWORD, WAIT_SECONDS, Side, driver_command

LIBRARIES = ["java", "librdkafka", "franz-go", "sarama", "kafkajs"]


@dataclass
class Call:
    """A command, and its output so far."""

    command: str
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    lines: list[str] = field(default_factory=list)
    outcome: str | None = None

    def check(self) -> None:
        if self.outcome not in (None, "done"):
            raise RuntimeError(f"{self.command} {self.outcome}")

    def wait(self) -> list[str]:
        wait_for(f"the end of {self.command}", lambda: self.outcome, WAIT_SECONDS)
        self.check()
        return self.lines


class Application:
    """A process of the application, connected to one side."""

    def __init__(self, side: Side, library: str) -> None:
        self.library = library
        command = {
            "java": driver_command(side.classes, "App"),
            "librdkafka": [sys.executable, HERE / "apps/librdkafka.py"],
            "franz-go": [os.environ["GO_APPLICATION"], library],
            "sarama": [os.environ["GO_APPLICATION"], library],
            "kafkajs": ["node", HERE / "apps/kafkajs.mjs"],
        }[library]
        self.process = subprocess.Popen(
            [*command, side.address, PASSWORD], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self._calls: dict[str, Call] = {}
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def start(self, command: str, *arguments: str) -> Call:
        call = Call(command)
        self._calls[call.id] = call
        self.process.stdin.write("\t".join([call.id, command, *arguments]).encode() + b"\n")
        self.process.stdin.flush()
        return call

    def _read(self) -> None:
        for line in self.process.stdout:
            call_id, _, text = line.decode().strip().partition(" ")
            if call_id not in self._calls:
                print(f"{self.library}: {line!r}", file=sys.stderr)
            elif text.startswith(("done", "failed")):
                self._calls[call_id].outcome = text
            else:
                self._calls[call_id].lines.append(text)
