"""Runs one container, which a JSON object on standard input describes, and exits with its code.

The command gets its own mount, UTS, PID and user namespaces, and a root that holds only the listed
mounts. It runs as PID 1 without capabilities. SIGTERM is forwarded to it.
"""

import ctypes
import json
import os
import signal
import socket
import sys

CLONE_NEWNS = 0x20000
CLONE_NEWUTS = 0x4000000
CLONE_NEWUSER = 0x10000000
CLONE_NEWPID = 0x20000000
MS_RDONLY = 1
MS_REMOUNT = 0x20
MS_BIND = 0x1000
MS_REC = 0x4000
# A user namespace must repeat these flags when it remounts.
LOCKED_FLAGS = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
MNT_DETACH = 2
PR_SET_PDEATHSIG = 1

_libc = ctypes.CDLL(None, use_errno=True)


def main():
    spec = json.load(sys.stdin)
    _call("unshare", CLONE_NEWNS | CLONE_NEWUTS | CLONE_NEWPID)
    child = os.fork()
    if child == 0:
        _call("prctl", PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        socket.sethostname(spec["hostname"])
        _enter_root(spec["root"], spec["mounts"], spec["read_only"])
        _become(spec["user"], spec["group"])
        os.chdir(spec["directory"])
        os.execvpe(spec["command"][0], spec["command"], spec["environment"])
    signal.signal(signal.SIGTERM, lambda *_: os.kill(child, signal.SIGTERM))
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    sys.exit(code if code >= 0 else 128 - code)


def _enter_root(root, mounts, read_only):
    _call("mount", "tmpfs", root, "tmpfs", 0, None)
    for folder in ("proc", "tmp"):
        os.mkdir(f"{root}/{folder}")
    _call("mount", "proc", f"{root}/proc", "proc", LOCKED_FLAGS, None)
    mounts = sorted(mounts, key=lambda mount: mount[1])
    for source, target, _ in mounts:
        path = root + target
        if os.path.isdir(source):
            os.makedirs(path, exist_ok=True)
        elif not os.path.exists(path):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            os.mknod(path)
        _call("mount", source, path, None, MS_BIND | MS_REC, None)
    for _, target, writable in [*mounts, (None, "/", not read_only)]:
        if not writable:
            flags = os.statvfs(root + target).f_flag & LOCKED_FLAGS
            _call(
                "mount", None, root + target, None, MS_REMOUNT | MS_BIND | MS_RDONLY | flags, None
            )
    os.chdir(root)
    _call("pivot_root", ".", ".")
    _call("umount2", ".", MNT_DETACH)


def _become(user, group):
    _call("unshare", CLONE_NEWUSER)
    for name, text in (("uid_map", f"{user} 0 1"), ("gid_map", f"{group} 0 1")):
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)


def _call(name, *args):
    if getattr(_libc, name)(*(a.encode() if isinstance(a, str) else a for a in args)) != 0:
        raise OSError(ctypes.get_errno(), f"{name}{args}: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    main()
