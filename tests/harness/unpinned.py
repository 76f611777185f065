"""Runs a program whose threads cannot pin themselves, so that `--cores` may name absent cores.

    python tests/harness/unpinned.py PROGRAM ARGUMENT...

A seccomp filter makes `sched_setaffinity` succeed without any effect.
"""

import ctypes
import os
import platform
import struct
import sys

SCHED_SETAFFINITY = {"x86_64": 203, "aarch64": 122}
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
LOAD_WORD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
RETURN_ERRNO, ALLOW = 0x0005_0000, 0x7FFF_0000


def ignore_pinning():
    instructions = [
        (LOAD_WORD, 0, 0, 0),
        (JUMP_IF_EQUAL, 0, 1, SCHED_SETAFFINITY[platform.machine()]),
        (RETURN, 0, 0, RETURN_ERRNO),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *of) for of in instructions))
    program = ctypes.create_string_buffer(
        struct.pack("HP", len(instructions), ctypes.addressof(code))
    )
    libc, zero = ctypes.CDLL(None, use_errno=True), ctypes.c_ulong(0)
    if libc.prctl(PR_SET_NO_NEW_PRIVS, ctypes.c_ulong(1), zero, zero, zero) or libc.prctl(
        PR_SET_SECCOMP, ctypes.c_ulong(SECCOMP_MODE_FILTER), program, zero, zero
    ):
        raise OSError(ctypes.get_errno(), "cannot install the seccomp filter")


if __name__ == "__main__":
    ignore_pinning()
    os.execvp(sys.argv[1], sys.argv[1:])
