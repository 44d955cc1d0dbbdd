"""Carries out generated steps on one broker, and collects the messages that they cause."""

import contextlib
import socket
from collections.abc import Sequence
from typing import Any

from wire import PUBACK, PUBLISH, V5, WITH_WILL, Client, Packet

# The client that subscribes to all of a run's topics, and publishes the markers.
WITNESS = "witness"
MARKER = b"marker"


class Fleet:
    """The connections of one run. The method of each step returns the broker's answer."""

    def __init__(self, nodes: Sequence[Any], prefix: str) -> None:
        self.nodes = nodes
        self.prefix = prefix
        self.clients: dict[str, Client] = {}
        self.connect(WITNESS, 0, V5)
        self.clients[WITNESS].subscribe(f"{prefix}/#", 2)

    def close(self) -> None:
        for client in self.clients.values():
            client.close()

    def collect(self, expected: dict[str, list[Packet]]) -> dict[str, list[Packet]]:
        """Returns the new messages of each client.

        It waits for as many as are `expected`, and then for a marker, which follows any others.
        """
        received: dict[str, list[Packet]] = {name: [] for name in self.clients}
        # The comparison reports a missing message better than a timeout does.
        with contextlib.suppress(TimeoutError):
            for name, messages in expected.items():
                for _ in messages:
                    received[name].append(self.clients[name].receive())
        markers = [{"topic": self.inbox(name), "payload": MARKER, "qos": 1} for name in received]
        self.publish(WITNESS, markers)
        for name, client in self.clients.items():
            while (message := client.receive()).payload != MARKER:
                received[name].append(message)
        return received

    def inbox(self, name: str) -> str:
        return f"inbox/{self.prefix}/{name}"

    def connect(self, name: str, node: int, version: int, **options: Any) -> object:
        old = self.clients.get(name)
        if old:
            # A takeover may repeat messages whose acknowledgements the broker has yet to store.
            old.unsubscribe("none")
            old.unsubscribe("none")
        client = Client(self.nodes[node % len(self.nodes)], version)
        self.clients[name] = client
        connack = client.connect(name, keep_alive=600, **options)
        if old:
            old.wait_until_closed()
            old.close()
        if not connack.session_present:
            client.subscribe(self.inbox(name), 2)
        return connack.code, connack.session_present

    def disconnect(self, name: str, code: int = 0, **properties: int) -> None:
        with contextlib.closing(self.clients.pop(name)) as client:
            client.disconnect(code, **properties)

    def disconnect_with_will(self, name: str) -> None:
        self.disconnect(name, WITH_WILL)

    def end_session(self, name: str) -> None:
        self.disconnect(name, SessionExpiryInterval=0)

    def hang_up(self, name: str) -> None:
        with contextlib.closing(self.clients.pop(name)) as client:
            client.socket.shutdown(socket.SHUT_WR)
            client.wait_until_closed()

    def hang_up_before_acknowledging(self, name: str) -> None:
        for qos in (1, 2):
            self.clients[WITNESS].publish(self.inbox(name), b"unacknowledged", qos)
            self.clients[name].expect(PUBLISH)
        self.hang_up(name)

    def publish(self, name: str, messages: list[dict[str, Any]]) -> object:
        client = self.clients[name]
        codes = []
        for message in messages:
            if message["qos"] == 2:
                # MQTT lets a broker pass such a message on at PUBLISH or at PUBREL.
                codes.append(client.try_publish(**message))
            else:
                client.send_publish(**message)
        codes += [client.expect(PUBACK).code for message in messages if message["qos"] == 1]
        # Messages of QoS 0 have no answer, so this shows that the broker has read them.
        client.ping()
        return codes

    def subscribe(self, name: str, **options: Any) -> object:
        return self.clients[name].subscribe(**options)

    def unsubscribe(self, name: str, topic_filter: str) -> object:
        return self.clients[name].unsubscribe(topic_filter)
