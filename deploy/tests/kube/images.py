"""Container images, as mounts of local binaries and their libraries. Every tag is the same."""

import functools
import os
import re
import subprocess
from pathlib import Path

USER = 10001
PROGRAMS = "/usr/local/bin"
SYSTEM_FILES = (
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    "/etc/ld.so.cache",
    "/etc/ssl/certs/ca-certificates.crt",
    "/sys",
    "/dev/null",
    "/dev/urandom",
)


class MissingImageError(Exception):
    pass


def pull(image):
    """Returns the entrypoint of an image, and its mounts as (source, target, writable)."""
    name = re.split("[:@]", image.rsplit("/", 1)[-1])[0]
    if name == "sprawl":
        folder = Path(os.environ["SPRAWL_BINARIES"])
        programs = {"sprawl": folder / "sprawl", "sprawlctl": folder / "sprawlctl"}
    elif name == "sprawl-operator":
        programs = {name: Path(os.environ["DEPLOY_OPERATOR"])}
    else:
        raise MissingImageError(f"image {image} does not exist")
    shared = {path for path in SYSTEM_FILES if os.path.exists(path)}
    for program in programs.values():
        shared |= _library_folders(program)
    mounts = [(path, path, path.startswith("/dev/")) for path in shared]
    mounts += [(str(path), f"{PROGRAMS}/{file}", False) for file, path in programs.items()]
    return f"{PROGRAMS}/{name}", mounts


@functools.cache
def _library_folders(program):
    listing = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    folders = {os.path.dirname(path) for path in re.findall(r"=> (/\S+)", listing)}
    return {folder for folder in folders if not folder.startswith(("/lib", "/usr/lib"))}
