"""A round-robin TCP load balancer on loopback."""

import itertools
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

HOST = "127.0.0.1"


def forward(source, sink):
    with suppress(OSError):
        while data := source.recv(1 << 18):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


@contextmanager
def serving(server):
    """Runs a server in a thread, and yields its address."""
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"{HOST}:{server.server_address[1]}"
        finally:
            server.shutdown()


class Balancer(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, ports):
        super().__init__((HOST, 0), None)
        self.ports = itertools.cycle(ports)

    def finish_request(self, client, _address):
        with socket.create_connection((HOST, next(self.ports))) as node:
            for end in client, node:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            requests = threading.Thread(target=forward, args=(client, node), daemon=True)
            requests.start()
            forward(node, client)
            requests.join()
