"""Private user, network and mount namespaces that hold the test cluster.

Nothing inside can reach the host's network, and the namespaces end with the test process. Root is
not needed. Run as a program, this file holds the namespaces and creates sockets in them.
"""

import contextlib
import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

BRIDGE = "pods"
GATEWAY = "10.244.0.1"
PREFIX_LENGTH = 16
DIE_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"]
INHERITED_VARIABLES = ("PATH", "PYTHONDONTWRITEBYTECODE", "SPRAWL_BINARIES", "DEPLOY_OPERATOR")


class Sandbox:
    """Runs commands and opens connections inside the namespaces."""

    def __init__(self, folder):
        self.folder = Path(folder)
        self.environment = {k: os.environ[k] for k in INHERITED_VARIABLES if k in os.environ}
        self.environment["HOME"] = str(self.folder)
        self.environment["PYTHONPATH"] = str(Path(__file__).parents[1])
        self._processes = []
        self._lock = threading.Lock()
        self._channel, theirs = socket.socketpair()
        resolver = self.folder / "resolv.conf"
        resolver.write_text(f"nameserver {GATEWAY}\nsearch cluster.local\noptions ndots:4\n")
        with theirs:
            command = ["unshare", "--map-root-user", "--net", "--mount"]
            command += [sys.executable, __file__, resolver]
            self._holder = subprocess.Popen(command, stdin=theirs)
        if not self._channel.recv(1):
            self.close()
            raise RuntimeError("cannot create namespaces; run as root or allow user namespaces")

    def run(self, *command, input=None, check=True, env=None, timeout=180):
        """Runs a command to its end. With `check`, a failure is an assertion with its output."""
        result = subprocess.run(
            self._enter(command),
            input=input or "",
            env=self.environment | (env or {}),
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
        )
        if check and result.returncode != 0:
            words = " ".join(map(str, command))
            raise AssertionError(f"{words} failed:\n{result.stdout}{result.stderr}")
        return result

    def start(self, name, *command, env=None):
        """Starts a server that logs to `NAME.log`. It is killed when the calling thread ends."""
        with (self.folder / f"{name}.log").open("a") as log:
            process = subprocess.Popen(
                self._enter(command),
                env=self.environment | (env or {}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._processes.append(process)
        return process

    def log_tail(self, name, lines=40):
        return "\n".join((self.folder / f"{name}.log").read_text().splitlines()[-lines:])

    def connect(self, address, timeout=30, _source=None):
        """Connects to an IP address and port inside. Replaces `socket.create_connection`."""
        with self._lock:
            self._channel.sendall(b"s")
            _, (descriptor,), _, _ = socket.recv_fds(self._channel, 1, 1)
        with contextlib.ExitStack() as on_failure:
            connection = on_failure.enter_context(socket.socket(fileno=descriptor))
            connection.set_inheritable(False)
            connection.settimeout(timeout)
            connection.connect(address)
            on_failure.pop_all()
        return connection

    def close(self):
        for process in reversed(self._processes):
            process.kill()
            process.wait()
        self._channel.close()
        self._holder.wait()

    def _enter(self, command):
        enter = ["nsenter", "--target", self._holder.pid, "--preserve-credentials"]
        enter += ["--user", "--net", "--mount", "env", "--chdir", os.getcwd()]
        return [str(word) for word in (*enter, *DIE_WITH_PARENT, *command)]


def ip(*commands, prefix=()):
    """Runs several `ip` commands in one process."""
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def _hold(resolver):
    ip(
        "link set lo up",
        f"link add {BRIDGE} address 02:00:00:00:00:01 type bridge",
        f"address add {GATEWAY}/{PREFIX_LENGTH} dev {BRIDGE}",
        f"link set {BRIDGE} up",
    )
    subprocess.run(["mount", "--no-mtab", "--bind", resolver, "/etc/resolv.conf"], check=True)
    channel = socket.socket(fileno=sys.stdin.fileno())
    channel.sendall(b"r")
    while channel.recv(1):
        with socket.socket() as created:
            socket.send_fds(channel, [b"s"], [created.fileno()])


if __name__ == "__main__":
    _hold(sys.argv[1])
