"""A server process whose clocks can be slowed, and whose threads Callgrind counts."""

import contextlib
import copy
import dataclasses
import os
import pathlib
import re
import shlex
import shutil
import sys
import urllib.request

from tests.harness import unpinned
from tests.harness.cluster import Cluster
from tests.harness.process import run
from tests.harness.slow_clock import SlowClock

CALLGRIND = [
    *("valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", "--dump-line=no"),
    # The instances advance equally, as they would on cores of their own.
    *("--fair-sched=yes", "--separate-threads=yes", "--collect-systime=yes"),
    # The task of automatic ANALYZE is polled through a pointer, and therefore never inlined.
    *("--toggle-collect=*::analyze::refresh::advance::*", "--collect-atstart=yes"),
]


@dataclasses.dataclass
class Counts:
    # The instructions of each thread.
    threads: list[int]
    system_calls: int


class Server:
    """One process with `instances` instances, which runs natively at first."""

    def __init__(
        self, stack: contextlib.ExitStack, binary: pathlib.Path, instances: int, placement: str
    ) -> None:
        self.binary, self.cluster = binary, Cluster(1, binary=binary, placement=placement)
        (self.node,) = self.cluster.nodes
        self.directory = self.cluster.directory
        self.clock = SlowClock(stack, self.directory)
        if instances > 1:
            self.node.use_cores(range(instances))
        self.node.startup_seconds = 300
        self.launch_with([])
        stack.enter_context(self.cluster)
        # A process with slow clocks would take long to shut down.
        stack.callback(self.node.kill)
        self.cluster.wait_balanced(seconds=300)

    def launch_with(self, tool: list[str]) -> None:
        """Makes the node start under `tool`, on one core so that it never spins."""
        core = sorted(os.sched_getaffinity(0))[-1]
        words = ["taskset", "-c", core, "chrt", "--batch", 0, sys.executable, unpinned.__file__]
        words += [*self.clock.launcher, *tool]
        prefix, binary = shlex.join(map(str, words)), shlex.quote(str(self.binary))
        self.node.binary = self.directory / "basalt"
        self.node.binary.write_text(
            f'#!/bin/sh\n[ "$1" = run ] && exec {prefix} {binary} "$@"\nexec {binary} "$@"\n'
        )
        self.node.binary.chmod(0o755)

    def restart_under_callgrind(self) -> None:
        """Restarts the process under Callgrind, which counts nothing until `instrument`.

        Its clocks run 10 times slower, so that it keeps its leaders but still builds mirrors soon.
        """
        self.node.stop()
        self.clock.slow_down(stages=1)
        self.launch_with([*CALLGRIND, f"--callgrind-out-file={self.directory}/counts"])
        self.node.start()
        # The sessions are spread evenly only over instances that are ready.
        for number in range(self.node.instances):
            instance = copy.copy(self.node)
            instance.http += number
            instance.wait_ready(self.node.startup_seconds)
        self.cluster.wait_online(self.node.instances, self.node.startup_seconds)

    def instrument(self) -> None:
        self.command("instrumentation", "on")

    def command(self, *words: str) -> None:
        run("vgdb", f"--pid={self.node.process.pid}", "--max-invoke-ms=10", *words)

    def begin_counting(self) -> None:
        self.command("zero")
        self.first_clock_call = self.clock.system_calls()

    def end_counting(self, keep_as: pathlib.Path | None) -> Counts:
        """Returns the counts since `begin_counting`. `keep_as` is the prefix of their files."""
        clock_calls = self.clock.system_calls() - self.first_clock_call
        self.command("dump")
        counts = Counts([], -clock_calls)
        for dump in sorted(self.directory.glob("counts.*-*")):
            totals = re.search(r"^totals: (\d+) ?(\d*)", dump.read_text(), re.M)
            assert totals, f"{dump} is incomplete"
            counts.threads.append(int(totals[1]))
            counts.system_calls += int(totals[2] or 0)
            if keep_as and int(totals[1]):
                shutil.copy(dump, f"{keep_as}.{dump.name.rpartition('-')[2]}")
            dump.unlink()
        return counts

    def metrics(self, *names: str) -> list[int]:
        """Returns the sum of each metric over all instances."""
        ports = range(self.node.http, self.node.http + self.node.instances)
        pages = (urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") for port in ports)
        text = "".join(page.read().decode() for page in pages)
        found = (re.findall(rf"^basalt_{name}(?:{{.*}})? (\d+)$", text, re.M) for name in names)
        return [sum(map(int, values)) for values in found]
