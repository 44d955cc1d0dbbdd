"""A TCP proxy on loopback that delays both directions, like a link between regions."""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Iterator

ROUND_TRIP_SECONDS = 0.15


def _relay(source: socket.socket, target: socket.socket) -> None:
    chunks: queue.Queue[tuple[float, bytes]] = queue.Queue()

    def send() -> None:
        with contextlib.suppress(OSError):
            while True:
                due, chunk = chunks.get()
                time.sleep(max(0, due - time.monotonic()))
                if not chunk:
                    break
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
        target.close()

    threading.Thread(target=send, daemon=True).start()
    with contextlib.suppress(OSError):
        while chunk := source.recv(1 << 20):
            chunks.put((time.monotonic() + ROUND_TRIP_SECONDS / 2, chunk))
    chunks.put((time.monotonic() + ROUND_TRIP_SECONDS / 2, b""))


def _accept(listener: socket.socket, port: int) -> None:
    with contextlib.suppress(OSError):
        while True:
            client, _ = listener.accept()
            try:
                server = socket.create_connection(("127.0.0.1", port))
            except OSError:
                client.close()
                continue
            for ends in ((client, server), (server, client)):
                ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=_relay, args=ends, daemon=True).start()


@contextlib.contextmanager
def slow_link(port: int) -> Iterator[str]:
    """Yields a URL that leads to a local HTTP port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_accept, args=(listener, port), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)
