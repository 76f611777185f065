"""Running programs, and reading process statistics from /proc."""

import os
import pathlib
import re
import subprocess


def run(*command, timeout=300, env=None, **options):
    """Runs a program and returns its standard output.

    `env` is added to the inherited environment, and `options` go to `subprocess.run`. Raises
    `RuntimeError` with the end of the output if the exit status is not zero.
    """
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    done = subprocess.run(
        command, text=True, timeout=timeout, env={**os.environ, **(env or {})}, **options
    )
    if done.returncode != 0:
        output = done.stdout + (done.stderr or "")
        raise RuntimeError(
            f"{command[0]} exited with status {done.returncode}:\n{output[-10_000:]}"
        )
    return done.stdout


def resident_bytes(pid):
    """Returns the current resident set size of a process."""
    return _status_bytes(pid, "VmRSS")


def peak_resident_bytes(pid):
    """Returns the largest resident set size that a process has had."""
    return _status_bytes(pid, "VmHWM")


def _status_bytes(pid, field):
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    return int(re.search(rf"{field}:\s+(\d+) kB", status)[1]) * 1024


def cpu_seconds(pid):
    """Returns the user and system time of a process and of the children that it has reaped."""
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def anonymous_bytes(pid):
    """Returns the resident memory of a process without its program file."""
    return _status_bytes(pid, "RssAnon")


def scheduled_seconds(pid):
    """Returns the CPU time of the live threads of a process, at a resolution below a clock tick."""
    threads = pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9
