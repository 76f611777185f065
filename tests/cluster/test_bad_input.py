"""Invalid and hostile input: garbage on every port, 2 GiB lengths and connection floods.

After each test the server must answer on the PostgreSQL, HTTP and admin ports and still have every
acknowledged row. The last test checks the same after SIGKILL.
"""

import contextlib
import hmac
import os
import random
import resource
import select
import socket
import struct
import time
import zlib

import pytest

from tests.harness import process
from tests.harness.cluster import Cluster
from tests.harness.wire import Connection, ServerError, message, startup

SECONDS = 30
MIB = 1 << 20
SSL_REQUEST = struct.pack("!II", 8, 80877103)
# The beginning of a TLS 1.2 ClientHello.
TLS_HELLO = bytes.fromhex("16030100c8010000c40303") + bytes(range(200))
HTTP_GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


class Server:
    """The server under test and the number of rows that it has acknowledged."""

    def __init__(self, node):
        self.node = node
        self.rows = 0
        with Connection(node.pg) as pg:
            pg.query("CREATE TABLE acknowledged (id BIGINT PRIMARY KEY, word TEXT)")

    def port(self, listener):
        return {"peer": self.node.port, "pg": self.node.pg, "http": self.node.http}[listener]

    def connect(self, listener):
        """Connects to the `peer`, `pg`, `http` or `admin` listener."""
        if listener == "admin":
            s = socket.socket(socket.AF_UNIX)
            s.settimeout(SECONDS)
            s.connect(str(self.node.directory / "admin.sock"))
            return s
        return socket.create_connection(("127.0.0.1", self.port(listener)), SECONDS)

    def add_row(self, pg):
        pg.query(f"INSERT INTO acknowledged VALUES ({self.rows + 1}, 'row {self.rows + 1}')")
        self.rows += 1

    def assert_healthy(self):
        """Checks that the server answers and has every acknowledged row."""
        assert self.node.alive(), f"the server exited: {self.node.log.read_text()[-1000:]}"
        with Connection(self.node.pg) as pg:
            self.add_row(pg)
            [[count, top]] = pg.query("SELECT count(*), max(id) FROM acknowledged")
        assert count == top == str(self.rows)
        assert self.node.value("SELECT count(*) FROM acknowledged") == str(self.rows)
        assert self.node.health()["ready"] is True

    def resident_bytes(self):
        return process.resident_bytes(self.node.process.pid)

    def cpu_seconds(self):
        return process.cpu_seconds(self.node.process.pid)

    def descriptors(self):
        return len(os.listdir(f"/proc/{self.node.process.pid}/fd"))


def send_ignoring_errors(s, data):
    """Sends data until it is all sent or the server stops accepting it."""
    with contextlib.suppress(OSError):
        s.sendall(data)


def is_closed_within(s, seconds):
    """Returns whether the server closes the connection in time. Discards any response."""
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        s.settimeout(left)
        try:
            if not s.recv(65536):
                return True
        except TimeoutError:
            return False
        except OSError:
            return True
    return False


@pytest.fixture(scope="module")
def server():
    """Starts one server for all tests, so the final crash test covers all their writes."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert hard == resource.RLIM_INFINITY or hard >= 13_000, "the file descriptor limit is too low"
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with Cluster(1) as cluster:
        yield Server(cluster.nodes[0])
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_garbage_on_every_port(server):
    """Sends other protocols and random bytes, at once and byte by byte, and an empty stream."""
    rng = random.Random(7)
    payloads = [
        HTTP_GET,
        SSL_REQUEST,
        startup(),
        TLS_HELLO,
        bytes(1000),
        b"\xff" * 1000,
        b"\n" * 1000,
        b"Q" * 1000,
        b"{" * 1000,
    ]
    payloads += [rng.randbytes(rng.choice([1, 7, 8, 9, 100, 5_000, 200_000])) for _ in range(40)]
    for listener in ("peer", "pg", "http", "admin"):
        for payload in payloads:
            with server.connect(listener) as s:
                send_ignoring_errors(s, payload)
            with server.connect(listener) as s:
                # Read the response this time, so that the server also completes its write.
                send_ignoring_errors(s, payload)
                s.settimeout(0.02)
                with contextlib.suppress(OSError):
                    s.recv(65536)
        with server.connect(listener) as s:
            for byte in payloads[-1][:200]:
                send_ignoring_errors(s, bytes([byte]))
        with server.connect(listener) as s:
            s.shutdown(socket.SHUT_WR)
        server.assert_healthy()


def test_garbage_after_login(server):
    """Sends every message tag with a random body on an authenticated connection."""
    rng = random.Random(8)
    for tag in range(256):
        with Connection(server.node.pg) as pg:
            pg.socket.sendall(message(bytes([tag]), rng.randbytes(rng.randrange(40))))
            pg.socket.sendall(message(b"Q", b"SELECT 1\0"))
            pg.socket.settimeout(0.05)
            with contextlib.suppress(OSError):
                pg.socket.recv(65536)
    server.assert_healthy()


def peer_frame(kind, payload):
    body = bytes([kind]) + payload
    return struct.pack("<II", len(body), zlib.crc32(body)) + body


def read_peer_frame(s):
    """Returns the kind and payload of the next peer protocol frame."""
    with s.makefile("rb") as file:
        length, _ = struct.unpack("<II", file.read(8))
        body = file.read(length)
    return body[0], body[1:]


def peer_hello(address, secret, version=4):
    """Returns the hello payload of a peer that has one secret and has not joined a cluster."""
    name = hmac.digest(secret, b"basalt peer names", "sha256")[:8]
    header = b"BSLT" + struct.pack("<HH", version, version) + bytes([len(address)]) + address
    return header + bytes(16) + os.urandom(32) + b"\1" + name


def peer_handshake(s, address, secret):
    """Authenticates as a peer by answering the server's challenge."""
    hello = peer_hello(address, secret)
    s.sendall(peer_frame(2, hello))
    kind, challenge = read_peer_frame(s)
    assert kind == 3
    signed = b"basalt peer calls" + struct.pack("<Q", len(hello)) + hello + challenge[:-32]
    s.sendall(peer_frame(4, hmac.digest(secret, signed, "sha256")))


def test_peer_without_the_secret(server):
    """A peer that cannot prove that it has the cluster secret is disconnected and counted."""
    secret = server.node.secret.read_text().split()[-1].encode()
    request = peer_frame(0, bytes([1]) + bytes(20))
    for sent, expected_kind in [
        (peer_frame(2, peer_hello(b"127.0.0.1:1", b"x" * 64)) + request, 5),
        (peer_frame(2, peer_hello(b"127.0.0.1:1", secret)) + request, 3),
        (peer_frame(2, peer_hello(b"", secret)) + peer_frame(4, bytes(32)) + request, 3),
    ]:
        with server.connect("peer") as s:
            s.sendall(sent)
            assert read_peer_frame(s)[0] == expected_kind
            assert is_closed_within(s, 2), "an unauthenticated peer was not disconnected"
    refused = [
        line
        for line in server.node.get("/metrics").splitlines()
        if line.startswith("basalt_net_peers_refused_total")
    ]
    assert int(refused[0].split()[1]) >= 3
    server.assert_healthy()


def test_garbage_after_peer_handshake(server):
    """An authenticated peer sends frames with valid checksums and invalid contents."""
    rng = random.Random(9)
    secret = server.node.secret.read_text().split()[-1].encode()
    for attempt in range(500):
        # Instances send their address; tools such as `basalt status` send none.
        address = b"127.0.0.1:1" if attempt % 2 else b""
        with server.connect("peer") as s:
            peer_handshake(s, address, secret)
            for _ in range(10):
                payload = bytes([1, rng.randrange(24)]) + rng.randbytes(rng.randrange(60))
                send_ignoring_errors(s, peer_frame(rng.choice((0, 0, 0, 1, 2, 3)), payload))
            # Unknown tags may come from a newer release, so only a malformed message is an error.
            send_ignoring_errors(s, peer_frame(0, bytes([1])))
            assert is_closed_within(s, 5), "a peer that sent invalid frames was not disconnected"
    server.assert_healthy()


def test_oversized_lengths(server):
    """A 2 GiB length is rejected immediately, and the data after it is not buffered."""
    huge = 0x7FFF_FFFF
    before = server.resident_bytes()
    filler = bytes(MIB)
    opened = []
    for listener, head in [
        ("pg", struct.pack("!I", huge)),
        ("pg", startup() + b"p" + struct.pack("!I", huge)),
        ("pg", struct.pack("!I", 0xFFFF_FFFF)),
        ("peer", struct.pack("<II", huge, 0)),
        ("peer", struct.pack("<II", 0xFFFF_FFFF, 0xFFFF_FFFF)),
        ("http", HTTP_GET[:-2] + b"Content-Length: 2147483647\r\n\r\n"),
        ("http", b"GET /" + b"a" * 100_000),
        ("admin", b"Q" + struct.pack("!I", huge)),
    ]:
        s = server.connect(listener)
        send_ignoring_errors(s, head)
        for _ in range(20):
            s.settimeout(0.5)
            send_ignoring_errors(s, filler)
        opened.append(s)
    pg = Connection(server.node.pg)
    pg.socket.sendall(b"Q" + struct.pack("!I", huge))
    for _ in range(20):
        pg.socket.settimeout(0.5)
        send_ignoring_errors(pg.socket, filler)
    opened.append(pg.socket)
    growth = server.resident_bytes() - before
    server.assert_healthy()
    for s in opened:
        assert is_closed_within(s, 15), "a client that announced 2 GiB was not disconnected"
        s.close()
    assert growth < 100 * MIB, f"the server grew by {growth // MIB} MiB"


def test_idle_connections_are_closed(server):
    """The peer and HTTP ports close connections that send nothing or an incomplete request."""
    opened = {
        listener: [server.connect(listener) for _ in range(50)] for listener in ("peer", "http")
    }
    for s in opened["peer"][:25]:
        s.sendall(b"\x40\0\0\0")
    for s in opened["http"][:25]:
        s.sendall(b"GET / HT")
    server.assert_healthy()
    for listener, sockets in opened.items():
        for s in sockets:
            assert is_closed_within(s, 15), (
                f"an idle connection to the {listener} port was not closed"
            )
            s.close()


def open_many(port, count, first=b""):
    """Opens `count` connections concurrently and sends `first` on each."""
    opened = []
    for _ in range(count):
        s = socket.socket()
        s.setblocking(False)
        s.connect_ex(("127.0.0.1", port))
        opened.append(s)
    poll = select.poll()
    waiting = {s.fileno(): s for s in opened}
    for number in waiting:
        poll.register(number, select.POLLOUT)
    end = time.monotonic() + SECONDS
    while waiting and time.monotonic() < end:
        for number, _ in poll.poll(1000):
            poll.unregister(number)
            s = waiting.pop(number)
            with contextlib.suppress(OSError):
                s.send(first)
    return opened


def first_responses(opened, seconds=SECONDS):
    """Returns the first bytes received on each connection.

    A closed connection yields an empty response, and one that times out is omitted.
    """
    poll = select.poll()
    waiting = {s.fileno(): s for s in opened}
    for number in waiting:
        poll.register(number, select.POLLIN)
    responses = []
    end = time.monotonic() + seconds
    while waiting and time.monotonic() < end:
        for number, _ in poll.poll(500):
            poll.unregister(number)
            try:
                responses.append(waiting.pop(number).recv(4096))
            except OSError:
                responses.append(b"")
    return responses


def close_all(opened):
    for s in opened:
        s.close()


def test_connection_limit(server):
    """Accepts 10,000 clients and rejects further ones without affecting existing sessions."""
    before = server.resident_bytes()
    with Connection(server.node.pg) as early:
        opened = open_many(server.node.pg, 10_000, startup())
        responses = first_responses(opened)
        asked = sum(response[:1] == b"R" for response in responses)
        assert asked >= 9_900, f"{asked} of 10000 connections were asked for a password"
        more = open_many(server.node.pg, 1_000, startup())
        refused = first_responses(more)
        rejected = sum(b"C57P03\0" in response for response in refused)
        assert rejected >= 900, f"{rejected} of 1000 excess connections were refused with 57P03"
        server.add_row(early)
        assert early.query("SELECT 1") == [["1"]]
        assert server.node.value("SELECT 1") == "1", "the admin socket is exempt from the limit"
        growth = server.resident_bytes() - before
        assert growth < 500 * MIB, f"the server grew by {growth // MIB} MiB for 10,000 connections"
        close_all(opened + more)
    wait_until_healthy(server)


def wait_until_healthy(server):
    end = time.monotonic() + SECONDS
    while True:
        try:
            return server.assert_healthy()
        except (ServerError, OSError):
            assert time.monotonic() < end, "connections are still refused after all clients left"
            time.sleep(0.1)


def flood(server, seconds):
    """Floods every port while writing, and returns the CPU time of `seconds` of idling."""
    connections = []
    with Connection(server.node.pg) as early:
        for listener in ("peer", "pg", "http"):
            connections += open_many(
                server.port(listener), 1_000, startup() if listener == "pg" else b""
            )
        # Write more than one 64 MiB WAL segment, so that the server has to open a file.
        word = "x" * MIB
        for _ in range(80):
            server.add_row(early)
            early.query(f"UPDATE acknowledged SET word = '{word}' WHERE id = {server.rows % 8 + 1}")
        cpu_seconds = server.cpu_seconds()
        time.sleep(seconds)
        cpu_seconds = server.cpu_seconds() - cpu_seconds
        server.add_row(early)
        close_all(connections)
    return cpu_seconds


def test_low_descriptor_limit(server):
    """With a limit of 256 descriptors, the server rejects clients and keeps writing its WAL."""
    server.node.stop()
    server.node.open_files = 256
    server.node.start()
    server.node.wait_ready()
    cpu_seconds = flood(server, 2)
    assert cpu_seconds < 1, f"{cpu_seconds:.1f} s of CPU time in 2 s while idle"
    wait_until_healthy(server)


def test_descriptor_exhaustion(server):
    """With no free descriptors, the server waits without spinning and then accepts clients."""
    used = server.descriptors()
    with Connection(server.node.pg) as early:
        resource.prlimit(server.node.process.pid, resource.RLIMIT_NOFILE, (used + 1, 256))
        connections = open_many(server.node.pg, 50, startup())
        cpu_seconds = server.cpu_seconds()
        time.sleep(2)
        cpu_seconds = server.cpu_seconds() - cpu_seconds
        server.add_row(early)
        resource.prlimit(server.node.process.pid, resource.RLIMIT_NOFILE, (256, 256))
        responses = first_responses(connections)
        close_all(connections)
    assert cpu_seconds < 1, f"{cpu_seconds:.1f} s of CPU time in 2 s without free descriptors"
    asked = sum(response[:1] == b"R" for response in responses)
    assert asked == 50, f"{asked} of 50 clients were served after the limit was raised"
    wait_until_healthy(server)


def test_commands_explain_a_wrong_address(server):
    node = server.node
    peer = [f"--peer=127.0.0.1:{node.pg}", f"--cluster-secret-file={node.secret}"]
    with pytest.raises(RuntimeError, match="a peer port"):
        process.run(node.binary, "status", *peer)
    with pytest.raises(RuntimeError, match="is a directory"):
        process.run(node.binary, "admin", node.directory, "-c", "SELECT 1")


def test_rows_survive_a_crash(server):
    """Every row acknowledged during the preceding tests is recovered after SIGKILL."""
    server.node.kill()
    server.node.start()
    server.node.wait_ready()
    server.assert_healthy()
