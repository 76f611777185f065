"""Private Linux namespaces, in which container engines cannot change the machine's network."""

import pathlib
import subprocess
import time

from tests.harness.process import run


def wait_for(condition, seconds=300):
    """Returns the first true result of `condition`. A failed command counts as false."""
    end = time.monotonic() + seconds
    while True:
        try:
            if last := condition():
                return last
        except RuntimeError as error:
            last = error
        assert time.monotonic() < end, f"timed out; the last result was: {last}"
        time.sleep(1)


class Sandbox:
    """A context manager for new network, mount and PID namespaces.

    Leaving the context kills every process in them. `logs` is the directory for the output of
    background processes.
    """

    def __init__(self, logs):
        self.logs, self.processes = logs, []

    def __enter__(self):
        unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        self.unshare = subprocess.Popen([*unshare, "catatonit", "-P"])
        init = wait_for(lambda: run("pgrep", f"--parent={self.unshare.pid}")).strip()
        wait_for(lambda: pathlib.Path(f"/proc/{init}/comm").read_text() == "catatonit\n")
        self.prefix = ["nsenter", "--target", init, "--net", "--pid", "--mount"]
        self.shell("ip link set lo up; mount -t tmpfs tmpfs /run")
        return self

    def __exit__(self, *_):
        self.unshare.kill()
        for process in [self.unshare, *self.processes]:
            process.wait(60)

    def run(self, *command, **options):
        """Runs a program and returns its output. Raises `RuntimeError` if it fails."""
        return run(*self.prefix, *command, **options)

    def shell(self, script):
        return self.run("sh", "-ec", script)

    def start(self, name, *command, **options):
        """Starts a program in the background, with its output in the log `name`."""
        with open(self.logs / f"{name}.log", "a") as log:
            options = {"stdout": log, "stderr": log, **options}
            self.processes.append(subprocess.Popen([*self.prefix, *command], **options))
        return self.processes[-1]
