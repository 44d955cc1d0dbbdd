"""The memory of idle connections."""

import re
import resource
import sys
from pathlib import Path

import pytest
from mqtt_nodes import MqttNode
from wire import CONNACK

CONNECTIONS = 10_000
AT_ONCE = 100
MEMORY_BYTES_MAX = 125_000_000


@pytest.fixture
def node(tmp_path):
    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
    with MqttNode(tmp_path) as started:
        yield started


def peak_without_files(node):
    """The page cache decides how much of the binary is resident, which varies by 20 MB."""
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return node.peak_memory() - int(re.search(r"RssFile:\s+(\d+)", status)[1]) * 1024


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.timeout(600)
def test_10_000_idle_subscribers_take_under_125_mb(node, dial):
    before = peak_without_files(node)
    clients = []
    for first in range(0, CONNECTIONS, AT_ONCE):
        for number in range(first, first + AT_ONCE):
            clients.append(client := dial())
            client.send(client.connect_packet(f"device-{number}", keep_alive=1200))
        for number, client in enumerate(clients[first:], first):
            assert client.expect(CONNACK).code == 0
            assert client.subscribe(f"devices/{number}/commands") == 1
    for client in clients:
        client.ping()
    clients[0].assert_nothing_waits("devices/0/commands")

    assert node.metric("sprawl_mqtt_connections") == CONNECTIONS
    peak = peak_without_files(node)
    print(f"peak memory without files: {before / 1e6:.0f} MB before, {peak / 1e6:.0f} MB connected")
    assert peak < MEMORY_BYTES_MAX
