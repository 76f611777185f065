"""Faults of loopback sockets that need no privileges."""

import ctypes
import socket
import struct

SO_ATTACH_FILTER = 26
BPF_RETURN = 6


def silence(sock):
    """Makes `sock` drop every packet before TCP sees it, as a machine does that has failed."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    sock.setsockopt(
        socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program))
    )
