"""The SDKs' check scripts and conformance drivers, as child processes."""

import contextlib
import functools
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from nodes import wait_for

CLIENTS = Path(__file__).resolve().parents[1]
LANGUAGES = os.environ.get("CLIENT_LANGUAGES", "").split() or sorted(
    path.parent.name for path in CLIENTS.glob("*/check")
)
# A check script may have to install its toolchain and compile first.
CHECK_SECONDS_MAX = 1800
DRIVER_SECONDS_MAX = 120
OUTPUT_CHARACTERS_SHOWN = 4000


class Process:
    """A command whose output goes to files. Leaving the context kills its process group."""

    def __init__(self, command, folder, environment=None, stdin=subprocess.DEVNULL):
        self.command = command
        self._folder = tempfile.TemporaryDirectory()
        self.stdout, self.stderr = (Path(self._folder.name, name) for name in ("out", "err"))
        with self.stdout.open("w") as stdout, self.stderr.open("w") as stderr:
            self._process = subprocess.Popen(
                command,
                cwd=folder,
                env={**os.environ, **(environment or {})},
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        self.kill()
        if failure:
            print(self.command)
            for output in (self.stdout, self.stderr):
                print(output.read_text(errors="replace")[-OUTPUT_CHARACTERS_SHOWN:])
        self._folder.cleanup()

    def kill(self):
        if self.is_running():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
        self.close_input()

    def close_input(self):
        """Tells the command `work` to close its consumer."""
        if self._process.stdin:
            self._process.stdin.close()

    def log(self):
        return self.stderr.read_text(errors="replace")

    def is_running(self):
        return self._process.poll() is None

    @contextlib.contextmanager
    def paused(self):
        self._process.send_signal(signal.SIGSTOP)
        yield
        self._process.send_signal(signal.SIGCONT)

    def wait(self, seconds=DRIVER_SECONDS_MAX):
        return self._process.wait(seconds)

    def lines(self):
        """Returns the JSON of the complete lines printed so far."""
        return [json.loads(line) for line in self.stdout.read_bytes().split(b"\n")[:-1]]

    def wait_until(self, what, condition):
        """Waits for `condition`, and fails at once if the process exits first."""

        def is_met():
            was_running = self.is_running()
            result = condition()
            assert result or was_running, f"the driver exited before {what}"
            return result

        wait_for(what, is_met, DRIVER_SECONDS_MAX)

    def finish(self):
        self.close_input()
        assert self.wait() == 0, "the driver failed"
        return self.lines()


def check(language, *arguments, environment=None):
    """Runs an SDK's check script, and returns its standard output."""
    command = [CLIENTS / language / "check", *arguments]
    with Process(command, CLIENTS.parent, environment) as process:
        assert process.wait(CHECK_SECONDS_MAX) == 0, f"{language}/check {arguments[0]} failed"
        return process.stdout.read_text()


@functools.cache
def driver_command(language):
    if built := os.environ.get("CLIENT_DRIVERS"):
        return json.loads(built)[language]
    return json.loads(check(language, "driver").strip().splitlines()[-1])


class Driver:
    """The conformance driver of one SDK, bound to nodes and a topic."""

    def __init__(self, language, nodes, topic, **settings):
        self.command = driver_command(language)
        self.settings = {"nodes": [node.url for node in nodes], "topic": topic, **settings}

    def start(self, command, **settings):
        argument = json.dumps({**self.settings, **settings}, default=str)
        return Process([*self.command, command, argument], CLIENTS.parent, stdin=subprocess.PIPE)

    def run(self, command, **settings):
        with self.start(command, **settings) as process:
            return process.finish()

    def produce(self, count, keys=1, **settings):
        results = self.run("produce", count=count, keys=keys, rate=0, **settings)
        assert sorted(r["index"] for r in results if "error" not in r) == list(range(count))
        return results


def publish(node, topic, keys):
    """Stores one message for each of `keys`, with its index as the payload."""
    batch = [{"topic": topic, "key": key, "payload": str(n)} for n, key in enumerate(keys)]
    node.call("POST", "/publish/batch", batch)


def stored_messages(node, topic):
    """Returns the messages of a topic in log order, read over HTTP without an SDK."""
    messages = []
    for partition in node.partitions(topic):
        offset = 0
        path = f"/topics/{topic}/messages?partition={partition['partition']}&max=1000"
        while (page := node.get(f"{path}&offset={offset}"))["messages"]:
            messages += page["messages"]
            offset = page["next_offset"]
    return messages


if __name__ == "__main__":
    # Builds the drivers, and prints the value for CLIENT_DRIVERS.
    with contextlib.redirect_stdout(sys.stderr):
        commands = {language: driver_command(language) for language in LANGUAGES}
    print(json.dumps(commands))
