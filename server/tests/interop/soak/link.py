"""A loopback proxy in front of a node's peer port, for TCP and for gossip."""

import contextlib
import select
import socket
import threading

from nodes import reserve_port

REPLY_SECONDS = 2


def spawn(target, *arguments):
    thread = threading.Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


class Link:
    """While `broken`, it closes connections and drops datagrams. `cuts` counts the former."""

    def __init__(self, target_port):
        self.target = ("127.0.0.1", target_port)
        self.port = reserve_port()
        self.broken = False
        self.cuts = 0
        self.datagrams = socket.socket(type=socket.SOCK_DGRAM)
        self.datagrams.bind(("127.0.0.1", self.port))
        spawn(self._accept, socket.create_server(("127.0.0.1", self.port)))
        spawn(self._receive)

    def _accept(self, listener):
        while True:
            spawn(self._connect, listener.accept()[0])

    def _connect(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(self.target) as server:
            back = spawn(self._relay, server, client)
            self._relay(client, server)
            back.join()

    def _relay(self, source, target):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(1 << 16):
                if self.broken:
                    self.cuts += 1
                    break
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def _receive(self):
        while True:
            datagram, sender = self.datagrams.recvfrom(1 << 16)
            if not self.broken:
                spawn(self._forward, datagram, sender)

    def _forward(self, datagram, sender):
        with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as upstream:
            # On the nodes' address, this socket could take the port of one that is restarting.
            upstream.bind(("127.0.0.2", 0))
            upstream.connect(self.target)
            upstream.send(datagram)
            while select.select([upstream], [], [], REPLY_SECONDS)[0]:
                self.datagrams.sendto(upstream.recv(1 << 16), sender)
