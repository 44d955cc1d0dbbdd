"""Nodes behind nginx. Each party has its own loopback address."""

import contextlib
import http.client
import json
import re
import socket
import subprocess
from urllib.parse import urlencode

from nodes import ADMIN_TOKEN, AUTHENTICATION, ROOT, Node, reserve_port, wait_for

LOCAL = "127.0.0.1"
PROXY = "127.0.0.2"
CLIENT = "127.0.0.3"
BEARER = {"Authorization": f"Bearer {ADMIN_TOKEN}"}
PROTOCOLS = ("http", "grpc", "mqtt", "kafka")


class ProxiedNode(Node):
    """A node that listens on `ports`, and whose proxy listens on `public`."""

    def __init__(self, folder, with_header, **options):
        super().__init__(folder, AUTHENTICATION, **options)
        own = (self.http_port, reserve_port(), reserve_port(), self.port)
        self.ports = dict(zip(PROTOCOLS, own, strict=True))
        self.public = {protocol: reserve_port() for protocol in PROTOCOLS}
        self.flags += [f"--{name}-port={self.ports[name]}" for name in ("grpc", "mqtt")]
        self.flags += [f"--kafka-advertise-addr={LOCAL}:{self.public['kafka']}"]
        self.flags += [f"--trusted-proxies={PROXY}"]
        if with_header:
            self.flags += [
                "--proxy-protocol",
                ",".join(str(self.ports[p]) for p in with_header),
            ]

    def clients(self, **filters):
        return self.get(f"/clients?{urlencode(filters)}")["clients"]

    def client(self, **filters):
        """Waits for an authenticated connection."""
        filters["principal"] = self.get("/auth/whoami")["principal"]
        return wait_for(f"a client with {filters}", lambda: self.clients(**filters))[0]

    def close(self, client):
        self.call("DELETE", f"/clients/{client['id']}")
        wait_for(
            "the close",
            lambda: client["id"] not in [one["id"] for one in self.clients()],
        )

    def member_host(self, group):
        """Waits for the host of a group's only member. A node omits it if the lookup is slow."""

        def host():
            members = self.get(f"/consumer-groups/{group}")["assignments"]
            assert len(members) <= 1, members
            return members and members[0].get("host")

        return wait_for(f"the host of the member of {group}", host)

    def wait_for_refusal(self, protocol, address, reason):
        line = f"refused a client protocol={protocol} address={address} reason={reason}"
        wait_for(line, lambda: line in self.log.read_text())


def documented_configuration(node):
    """Returns the manual's example, with the addresses of `node`."""
    page = (ROOT / "docs/operating/clients.md").read_text()
    text = re.search(r"```nginx\n(.*?)```", page, re.DOTALL)[1]
    documented = [(8080, 9070), (8081, 9071), (11883, 1883), (19092, 9092)]
    for protocol, (public, own) in zip(PROTOCOLS, documented, strict=True):
        text = text.replace(
            f"listen {public};", f"listen {LOCAL}:{node.public[protocol]};"
        )
        text = text.replace(f"10.0.0.5:{own};", f"{LOCAL}:{node.ports[protocol]};")
    assert "10.0.0." not in text
    return text


@contextlib.contextmanager
def nginx(node, configuration):
    folder = node.folder
    kinds = ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")
    paths = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    text = configuration.replace("http {", f"http {{ access_log off; {paths}")
    text = re.sub(r"(proxy|grpc)_pass", rf"\1_bind {PROXY}; \1_pass", text)
    # As root, nginx would look for the group "nobody", which Debian lacks.
    text += f"user {folder.owner()} {folder.group()};"
    file = folder / "nginx.conf"
    file.write_text(
        "load_module lib/nginx/modules/ngx_stream_module.so;"
        f"daemon off; master_process off; pid {folder}/nginx.pid; events {{}} {text}"
    )
    with subprocess.Popen(["nginx", "-e", "stderr", "-c", file]) as process:
        try:
            # The file is written once all ports listen.
            wait_for("nginx", (folder / "nginx.pid").exists)
            yield
        finally:
            process.kill()


def connect(port, source=CLIENT):
    return socket.create_connection((LOCAL, port), 30, (source, 0))


def request(stream, method, path, body=None, headers=BEARER):
    """Sends a request on an open socket, and returns the unread response."""
    client = http.client.HTTPConnection(*stream.getpeername())
    client.sock = stream
    client.request(method, path, body and json.dumps(body), headers)
    return client.getresponse()


def mqtt_connect(name, token=ADMIN_TOKEN):
    """Encodes a short CONNECT of MQTT 5."""
    fields = b"".join(
        len(text).to_bytes(2) + text.encode() for text in (name, "token", token)
    )
    body = b"\0\4MQTT\5\xc2\0\0\0" + fields
    return bytes([0x10, len(body)]) + body


def log_in_with_mqtt(stream, name, token=ADMIN_TOKEN):
    """Returns the reason code of CONNACK."""
    stream.sendall(mqtt_connect(name, token))
    return stream.recv(1024)[3]


@contextlib.contextmanager
def grpc_stream(port, *flags):
    """Keeps an authenticated gRPC connection open."""
    command = [
        "grpcurl",
        *flags,
        "-H",
        f"authorization: Bearer {ADMIN_TOKEN}",
        "-d",
        "@",
    ]
    command += [f"{LOCAL}:{port}", "sprawl.v1.ConsumerService/Subscribe"]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
        try:
            yield
        finally:
            process.kill()


def kafka_settings(node, name):
    settings = {
        "bootstrap.servers": f"{LOCAL}:{node.public['kafka']}",
        "client.id": name,
    }
    settings |= {
        "sasl.mechanism": "PLAIN",
        "sasl.username": "token",
        "sasl.password": ADMIN_TOKEN,
    }
    if node.certificate:
        return settings | {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": node.certificate,
        }
    return settings | {"security.protocol": "SASL_PLAINTEXT"}
