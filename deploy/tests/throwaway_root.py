"""A writable copy of this machine's root file system, for tests that install packages.

The copy is an overlay in memory, with its own mounts, processes and network, so nothing that runs
in it changes the machine or reaches it. Creating it needs root, or sudo without a password.
"""

import os
import re
import subprocess
from pathlib import Path

AS_ROOT = [] if os.geteuid() == 0 else ["sudo", "--non-interactive"]
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# Runs as process 1 of the namespaces. It exits when its input closes, which ends all the others.
SETUP = """
mount -t tmpfs tmpfs "$1"
cd "$1"
mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mount -t proc proc root/proc
mount -t sysfs -o ro sysfs root/sys
mount -t tmpfs -o mode=755 tmpfs root/run
mount -t tmpfs -o mode=755 tmpfs root/dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom root/dev/
shift
while [ $# != 0 ]; do
  mkdir -p "root$1"
  mount --bind -o ro "$2" "root$1"
  shift 2
done
ip link set lo up
echo ready
read -r _ || true
"""


def library_folder(binary):
    """Returns the folder of a development build's RocksDB, or None for a release build."""
    dynamic = subprocess.check_output(["readelf", "--dynamic", binary], text=True)
    match = re.search(r"Library r(?:un)?path: \[(.*)\]", dynamic)
    return match and Path(match[1])


class ThrowawayRoot:
    """`mounts` maps paths in the copy to the folders that appear there, read-only."""

    def __init__(self, folder, mounts, binary):
        self.folder = Path(folder) / "overlay"
        self.mounts = dict(mounts)
        self.environment = {"PATH": PATH, "LC_ALL": "C"}
        self.children = []
        # Other users cannot read the cache folder from which a development build loads RocksDB.
        self.libraries = {}
        if libraries := library_folder(binary):
            self.mounts["/mnt/libraries"] = libraries
            self.libraries = {"LD_LIBRARY_PATH": "/mnt/libraries"}

    def __enter__(self):
        self.folder.mkdir()
        command = [*AS_ROOT, "unshare", "--mount", "--net", "--propagation", "private"]
        command += ["sh", "-c", 'echo $$; exec unshare --pid --fork --kill-child "$@"', "sh"]
        command += ["sh", "-ec", SETUP, "sh", self.folder]
        command += [path for mount in self.mounts.items() for path in mount]
        self.holder = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.namespaces = f"/proc/{self.holder.stdout.readline().strip()}/ns"
        assert self.holder.stdout.readline() == "ready\n", "cannot create the throwaway root"
        return self

    def __exit__(self, *_):
        self.holder.communicate(timeout=60)
        for child in self.children:
            child.wait(timeout=60)

    def _command(self, script, environment):
        command = [*AS_ROOT, "nsenter", f"--mount={self.namespaces}/mnt"]
        command += [f"--net={self.namespaces}/net", f"--pid={self.namespaces}/pid_for_children"]
        command += ["chroot", self.folder / "root", "env", "-i"]
        command += [f"{k}={v}" for k, v in {**self.environment, **environment}.items()]
        return [*command, "sh", "-ec", script]

    def attempt(self, script, environment=None):
        """Runs a shell script as root, and returns its result."""
        command = self._command(script, environment or {})
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def run(self, script, environment=None):
        """Runs a shell script that must succeed, and returns its output."""
        result = self.attempt(script, environment)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def start(self, script, environment=None):
        """Runs a shell script in the background. Its output goes to that of the test."""
        self.children.append(subprocess.Popen(self._command(script, environment or {})))
        return self.children[-1]

    def exists(self, path):
        return self.attempt(f"test -e {path} || test -L {path}").returncode == 0
