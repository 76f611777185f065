"""Slows the clocks of server processes, so that their timers add little to counted work."""

import contextlib
import mmap
import pathlib
import struct
import time

from tests.harness.process import run


class SlowClock:
    """The library of slow_clock.c, and its control file. The clocks start at their real speed."""

    def __init__(self, stack: contextlib.ExitStack, directory: pathlib.Path) -> None:
        library, path = directory / "slow_clock.so", directory / "clock"
        source = pathlib.Path(__file__).with_suffix(".c")
        run("cc", "-O2", "-shared", "-fPIC", "-o", library, source)
        with path.open("w+b") as file:
            file.truncate(struct.calcsize("3q"))
            self.control = stack.enter_context(mmap.mmap(file.fileno(), 0))
        # The words that start a command under this clock.
        self.launcher = ["env", f"LD_PRELOAD={library}", f"SLOW_CLOCK={path}"]

    def slow_down(self, stages: int = 2) -> None:
        """Makes the clocks run `10 ** stages` times slower than the real ones."""
        with memoryview(self.control).cast("q") as since:
            for stage in range(stages):
                since[stage] = since[stage] or time.monotonic_ns()

    def system_calls(self) -> int:
        """Returns the number of system calls that the library has made."""
        return int(struct.unpack_from("q", self.control, 16)[0])
