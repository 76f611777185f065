"""A closed-loop load generator for etcd: each connection puts one random key at a time.

It implements just enough of gRPC over HTTP/2 (RFC 9113) for a unary call, because etcd's JSON
gateway would inflate the server's CPU time.
"""

import random
import selectors
import socket
import struct
import sys
import time

DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FRAME_HEAD_BYTES = 9
PUT = {
    ":method": "POST",
    ":scheme": "http",
    ":path": "/etcdserverpb.KV/Put",
    ":authority": "etcd",
    "content-type": "application/grpc",
    "te": "trailers",
}
# Literal fields without indexing (RFC 7541, 6.2.2).
PUT_FIELDS = b"".join(
    bytes([0, len(name), *name.encode(), len(value), *value.encode()])
    for name, value in PUT.items()
)


def frame(kind, flags, stream, payload=b""):
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


class Connection:
    def __init__(self, port, keys):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.keys, self.stream, self.buffer, self.has_response = keys, -1, b"", False
        window = frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + window)

    def put(self):
        self.stream, self.has_response = self.stream + 2, False
        # A PutRequest: field 1 is the key, field 2 the value.
        request = b"\x0a\x08%08d\x12\x3c" % random.randrange(self.keys) + b"x" * 0x3C
        self.socket.sendall(
            frame(HEADERS, END_HEADERS, self.stream, PUT_FIELDS)
            + frame(DATA, END_STREAM, self.stream, struct.pack(">BI", 0, len(request)) + request)
        )

    def receive(self):
        """Processes the available frames and returns whether the put has completed."""
        self.buffer += self.socket.recv(1 << 16) or sys.exit("etcd closed a connection")
        is_done = False
        while len(self.buffer) >= (
            end := FRAME_HEAD_BYTES + int.from_bytes(self.buffer[:3], "big")
        ):
            (kind, flags), payload = self.buffer[3:5], self.buffer[FRAME_HEAD_BYTES:end]
            self.buffer = self.buffer[end:]
            self.has_response |= kind == DATA
            is_done |= kind == HEADERS and bool(flags & END_STREAM)
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
            if kind in (RESET, GOAWAY) or is_done and not self.has_response:
                sys.exit(f"etcd rejected a put: {payload}")
        return is_done


def run(port, clients, keys, seconds):
    """Runs the load and returns the puts per second and their total number."""
    connections = [Connection(port, keys) for _ in range(clients)]
    count, started = 0, time.monotonic()
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection.socket, selectors.EVENT_READ, connection)
            connection.put()
        while selector.get_map():
            for key, _ in selector.select(30) or sys.exit("etcd does not respond"):
                if not key.data.receive():
                    continue
                count += 1
                if time.monotonic() < started + seconds:
                    key.data.put()
                else:
                    selector.unregister(key.fileobj).fileobj.close()
    return count / (time.monotonic() - started), count
