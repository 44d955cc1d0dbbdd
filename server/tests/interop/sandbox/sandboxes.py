"""Runs shell commands that start sandboxes, and finds what they leave behind."""

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any


class User:
    """A folder and an environment. The working directory tells its processes from all others."""

    def __init__(self, folder: Path, environment: dict[str, str]) -> None:
        self.folder = folder
        self.environment = environment
        self._started: list[subprocess.Popen[str]] = []

    def start(self, script: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            ["bash", "-euc", script],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._started.append(process)
        return process

    def run(self, script: str, code: int = 0) -> tuple[str, str]:
        """Returns standard output and standard error."""
        process = self.start(script)
        output, errors = process.communicate(timeout=150)
        assert process.returncode == code, f"{script}\n{output}{errors}"
        return output, errors

    def enter(self, script: str) -> subprocess.Popen[str]:
        """Runs a script that ends with a sandbox, and points later commands to that."""
        script = script.replace("sprawlctl sandbox", "exec sprawlctl sandbox --free-ports -o json")
        process = self.start(script)
        self.environment |= next_event(process)["variables"]
        return process

    def stop_all(self) -> None:
        for process in self._started:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def processes(self) -> dict[int, str]:
        """Returns the command lines of the running processes by their ids."""
        folder = self.folder.resolve()
        found = {}
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (entry / "cwd").readlink() == folder:
                    found[int(entry.name)] = (entry / "cmdline").read_text().replace("\0", " ")
        return found

    def leftovers(self) -> list[str]:
        return [*self.processes().values(), *os.listdir(self.environment["TMPDIR"])]


def next_event(sandbox: subprocess.Popen[str]) -> dict[str, Any]:
    line = sandbox.stdout.readline()
    assert line, sandbox.stderr.read()
    return json.loads(line)
