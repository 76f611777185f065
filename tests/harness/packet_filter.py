"""Drops the traffic of the connections that one node opens, without the privileges of a firewall.

Each node advertises the address of a proxy, which looks up the process that has connected to it.
"""

import contextlib
import os
import pathlib
import socket
import threading

from tests.harness.cluster import free_ports


class PacketFilter:
    """A context manager for the proxies of a cluster that has not been started."""

    def __init__(self, cluster):
        self.nodes, self.blocked, self.listeners = cluster.nodes, None, []
        for node, port in zip(self.nodes, free_ports(len(self.nodes))):
            self.listeners.append(socket.create_server(("127.0.0.1", port)))
            node.flags = [*node.flags, f"--advertise=127.0.0.1:{port}"]
            node.peer = f"127.0.0.1:{self.listeners[0].getsockname()[1]}"

    def __enter__(self):
        for node, listener in zip(self.nodes, self.listeners):
            threading.Thread(target=self._accept, args=(listener, node), daemon=True).start()
        return self

    def __exit__(self, *_):
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def drop_connections_from(self, node):
        """Drops both directions of the connections that `node` opens, or of none for `None`."""
        self.blocked = node

    def _accept(self, listener, node):
        with contextlib.suppress(OSError):
            while True:
                client, (_, port) = listener.accept()
                try:
                    server = socket.create_connection(("127.0.0.1", node.port))
                except OSError:
                    client.close()
                    continue
                opener = self._owner_of(port)
                for ends in ((client, server), (server, client)):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._copy, args=(*ends, opener), daemon=True).start()

    def _owner_of(self, port):
        """Returns the node that has a connection from the local `port`, if any."""
        rows = map(str.split, pathlib.Path("/proc/net/tcp").read_text().splitlines())
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
        for node in filter(lambda node: node.alive(), self.nodes):
            for descriptor in pathlib.Path(f"/proc/{node.process.pid}/fd").glob("*"):
                with contextlib.suppress(OSError):
                    if os.readlink(descriptor) in sockets:
                        return node
        return None

    def _copy(self, source, target, opener):
        has_dropped = False
        with contextlib.suppress(OSError), source:
            while data := source.recv(1 << 16):
                if opener is not None and opener is self.blocked:
                    has_dropped = True
                elif has_dropped:
                    break  # A stream with a gap cannot continue.
                else:
                    target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
