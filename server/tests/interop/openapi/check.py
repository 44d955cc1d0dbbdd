"""Sends a node valid and invalid requests that schemathesis derives from its /openapi.json, and
checks that the document describes each response. Arguments go to schemathesis.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from integers import check_integers
from nodes import Node

# Quotas and read-only topics come last, because they would block the other operations.
LAST = "^/(quotas|mirror-source/seal)"
# These make the node contact the addresses in their bodies. Without them, no mirror exists.
EXCLUDED = ["--exclude-name", "POST /mirrors", "--exclude-name", "POST /mirrors/{name}/failback"]
# These make it write to any folder that their bodies name.
EXCLUDED += ["--exclude-name", "POST /backups", "--exclude-name", "PUT /backup-schedules/{name}"]

with tempfile.TemporaryDirectory() as folder, Node(folder, kafka=False) as node:
    check_integers(node)

with tempfile.TemporaryDirectory() as folder, Node(folder, kafka=False) as node:
    for name in ("schemathesis.toml", "hooks.py"):
        shutil.copy(Path(__file__).with_name(name), folder)
    command = ["schemathesis", "run", f"{node.url}/openapi.json", "--no-color", *sys.argv[1:]]
    command += ["--continue-on-failure", "--generation-database", "none", "--request-timeout", "10"]
    statuses = [
        subprocess.call([*command, *selection], cwd=folder)
        for selection in (["--exclude-path-regex", LAST, *EXCLUDED], ["--include-path-regex", LAST])
    ]
sys.exit(1 if any(statuses) else 0)
