"""Faults of one node. Each ends before it returns, and says whether it took effect."""

import contextlib
import re
import signal
import time

from soak.protocols import PADDING


def kill(node, random):
    node.kill()
    time.sleep(random.uniform(0, 3))
    node.start()
    return True


def pause(node, random):
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(random.uniform(0.5, 5))
    node.process.send_signal(signal.SIGCONT)
    return True


def break_link(node, random):
    before = node.link.cuts
    node.link.broken = True
    time.sleep(random.uniform(1, 5))
    node.link.broken = False
    return node.link.cuts > before


def flip_bit(node, random):
    """Damages a stored payload. Damage to metadata would need an operator."""
    files = [path for path in node.files() if path.parent.name != "db"]
    for path in random.sample(files, len(files)):
        with contextlib.suppress(FileNotFoundError), path.open("r+b") as file:
            if places := [found.start() for found in re.finditer(PADDING.encode(), file.read())]:
                file.seek(place := random.choice(places))
                file.write(bytes([ord(PADDING[0]) ^ (1 << random.randrange(8))]))
                print(f"flipped a bit of byte {place} in {path}", flush=True)
                return True
    return False
