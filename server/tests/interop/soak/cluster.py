"""Secured nodes that serve every protocol, and their use of resources."""

import contextlib
import secrets
import subprocess
from pathlib import Path

from calls import GrpcNode
from mqtt_nodes import MqttNode
from nodes import AUTHENTICATION
from soak.link import Link

USER = "soak"
PASSWORD = secrets.token_hex()


class SoakNode(GrpcNode, MqttNode):
    def __init__(self, folder, flags, name, certificate):
        super().__init__(folder, flags, name=name)
        self.certificate = certificate
        self.url = f"https://127.0.0.1:{self.http_port}"
        self.link = Link(self.peer_port)
        self.flags += ["--advertise-port", str(self.link.port)]
        # Creating one for each request would cost more than the request.
        self.context = super()._tls_context()

    def _tls_context(self):
        return self.context

    def files(self):
        return sorted(path for path in (self.folder / self.name).rglob("*") if path.is_file())

    def usage(self):
        process = Path(f"/proc/{self.process.pid}")
        disk = 0
        for path in self.files():
            with contextlib.suppress(FileNotFoundError):
                disk += path.stat().st_blocks * 512
        return {
            "memory pages": int((process / "statm").read_text().split()[1]),
            "descriptors": len(list((process / "fd").iterdir())),
            "disk bytes": disk,
        }


def create_nodes(folder, volume):
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365"
    authority = "-subj /CN=soak -keyout ca.key -out ca.pem"
    leaf = "-subj /CN=localhost -keyout node.key -out node.pem -CA ca.pem -CAkey ca.key"
    leaf += " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    for options in (authority, leaf):
        subprocess.run(f"{request} {options}".split(), cwd=folder, check=True, capture_output=True)
    (folder / "backups").mkdir()
    flags = [*AUTHENTICATION, "--cluster-key", secrets.token_hex(), "--peer-tls-ca", "ca.pem"]
    for prefix in ("--tls", "--peer-tls"):
        flags += [f"{prefix}-cert", "node.pem", f"{prefix}-key", "node.key"]
    # A small cache and small files reach their steady size before the baseline is measured.
    # A node sizes its files by its disk, so the disk follows the volume of the writes.
    flags += ["--memory-max-size", "1MiB", "--disk-max-size", f"{max(128, 20 * volume)}MiB"]
    # The default history of metrics is still growing after an hour.
    flags += ["--metrics-history-size", "1MiB"]
    return [SoakNode(folder, flags, f"node-{n}", str(folder / "ca.pem")) for n in range(3)]
