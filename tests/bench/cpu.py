"""The CPU time of single statements, which is too short for the clock ticks of /proc/PID/stat."""

import pathlib
import time

# A server is idle if it uses less than this share of a core for this long.
IDLE_SHARE, IDLE_SECONDS = 0.05, 0.03


def nanoseconds(pids):
    """Returns the time for which all threads of the processes have run."""
    threads = (path for pid in pids for path in pathlib.Path(f"/proc/{pid}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)


def is_runnable(pids):
    """Returns whether any thread of the processes is running, or waiting for a core."""
    threads = (path for pid in pids for path in pathlib.Path(f"/proc/{pid}/task").iterdir())
    return any("State:\tR" in (thread / "status").read_text() for thread in threads)


def wait_until_idle(pids):
    """Waits for the end of the background work that earlier statements have started."""
    while True:
        before = nanoseconds(pids)
        time.sleep(IDLE_SECONDS)
        used = nanoseconds(pids) - before
        if used < IDLE_SECONDS * 1e9 * IDLE_SHARE * len(pids) and not is_runnable(pids):
            return


def microseconds(execute, pids, seconds=0, runs=1):
    """Returns the processes' CPU time per call of `execute`, over at least `seconds` and `runs`."""
    before, end, count = nanoseconds(pids), time.monotonic() + seconds, 0
    while count < runs or time.monotonic() < end:
        execute()
        count += 1
    # The kernel updates the time of a running thread only at a clock tick.
    time.sleep(0.001)
    return (nanoseconds(pids) - before) / count / 1000
