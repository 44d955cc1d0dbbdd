"""The log names clients that the listener turns away."""

import socket

from mqtt_nodes import TIMEOUT, MqttNode
from nodes import wait_for


def test_http_request_without_an_upgrade_is_logged(tmp_path):
    line = "refused a client protocol=mqtt address=127.0.0.1 reason=protocol"
    with MqttNode(tmp_path) as node:
        assert line not in node.log.read_text()
        with socket.create_connection(("127.0.0.1", node.mqtt_port), TIMEOUT) as client:
            client.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            wait_for(line, lambda: line in node.log.read_text())
