"""A minimal PostgreSQL protocol client that exposes its socket, for sending invalid input."""

import base64
import contextlib
import hashlib
import hmac
import os
import socket
import struct

from tests.harness.cluster import PASSWORD, USER


def message(tag, body):
    """Returns a protocol message with its tag and length."""
    return tag + struct.pack("!I", len(body) + 4) + body


def startup(user=USER, database="basalt"):
    """Returns a StartupMessage for protocol 3.0. An empty `database` is the same as none."""
    body = struct.pack("!I", 196608) + f"user\0{user}\0database\0{database}\0\0".encode()
    return struct.pack("!I", len(body) + 4) + body


class ServerError(Exception):
    """An ErrorResponse. `code` is its SQLSTATE."""

    def __init__(self, body):
        fields = {f[:1]: f[1:].decode() for f in body.split(b"\0") if f}
        self.code = fields.get(b"C", "")
        super().__init__(f"{self.code} {fields.get(b'M', '')}")


class Connection:
    """A loopback connection authenticated with SCRAM-SHA-256."""

    def __init__(self, port, seconds=30, database="basalt", user=USER):
        self.socket = socket.create_connection(("127.0.0.1", port), seconds)
        self.buffer = b""
        try:
            self.socket.sendall(startup(user, database))
            self.login()
        except BaseException:
            self.socket.close()
            raise

    def receive(self):
        """Returns the tag and body of the next message, or raises `ServerError`."""
        while (
            len(self.buffer) < 5 or len(self.buffer) < 1 + struct.unpack("!I", self.buffer[1:5])[0]
        ):
            read = self.socket.recv(65536)
            if not read:
                raise ConnectionError("the server closed the connection")
            self.buffer += read
        end = 1 + struct.unpack("!I", self.buffer[1:5])[0]
        tag, body, self.buffer = self.buffer[:1], self.buffer[5:end], self.buffer[end:]
        if tag == b"E":
            raise ServerError(body)
        return tag, body

    def expect(self, expected_tag):
        """Skips to the next message with the given tag and returns its body."""
        while True:
            tag, body = self.receive()
            if tag == expected_tag:
                return body

    def login(self):
        assert b"SCRAM-SHA-256" in self.expect(b"R")
        nonce = base64.b64encode(os.urandom(18)).decode()
        first = f"n=,r={nonce}"
        body = b"SCRAM-SHA-256\0" + struct.pack("!I", len(first) + 3) + b"n,," + first.encode()
        self.socket.sendall(message(b"p", body))
        challenge = self.expect(b"R")[4:].decode()
        values = dict(part.split("=", 1) for part in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(
            "sha256", PASSWORD.encode(), base64.b64decode(values["s"]), int(values["i"])
        )
        key = hmac.digest(salted, b"Client Key", "sha256")
        last = f"c=biws,r={values['r']}"
        signed = f"{first},{challenge},{last}".encode()
        signature = hmac.digest(hashlib.sha256(key).digest(), signed, "sha256")
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(key, signature))).decode()
        self.socket.sendall(message(b"p", f"{last},p={proof}".encode()))
        self.expect(b"Z")

    def query(self, sql):
        """Runs a simple query and returns its rows as lists of strings."""
        self.socket.sendall(message(b"Q", sql.encode() + b"\0"))
        rows = []
        while True:
            tag, body = self.receive()
            if tag == b"Z":
                return rows
            if tag == b"D":
                rows.append(list(fields(body)))

    def close(self):
        with contextlib.suppress(OSError):
            self.socket.sendall(message(b"X", b""))
        self.socket.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def fields(body):
    """Yields the values of a DataRow message."""
    offset = 2
    for _ in range(struct.unpack("!H", body[:2])[0]):
        length = struct.unpack("!i", body[offset : offset + 4])[0]
        yield None if length < 0 else body[offset + 4 : offset + 4 + length].decode()
        offset += 4 + max(length, 0)
