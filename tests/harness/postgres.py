"""A temporary PostgreSQL server, used as the reference implementation."""

import os
import pathlib
import shutil
import subprocess
import tempfile

from tests.harness.cluster import PASSWORD, USER, free_ports
from tests.harness.process import run


class Postgres:
    """A context manager for a server on loopback with the same user and database as `Cluster`."""

    def __init__(self, locale="C", settings=()):
        self.locale, self.settings = locale, settings
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="postgres-test-"))
        (self.port,) = free_ports(1)

    def _run(self, *command):
        # PostgreSQL refuses to run as root.
        if os.getuid() == 0:
            shutil.chown(self.directory, "postgres")
            command = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", *command]
        run(*command, cwd=self.directory, timeout=120, stdin=subprocess.DEVNULL)

    def __enter__(self):
        data = self.directory / "data"
        options = ["--auth=trust", "--encoding=UTF8", f"--locale={self.locale}"]
        self._run("initdb", "-D", data, "-U", "postgres", *options)
        flags = (
            f"-p {self.port} -c listen_addresses=127.0.0.1 "
            f"-c unix_socket_directories={self.directory} "
            "-c fsync=off -c max_prepared_transactions=10 -c timezone=UTC"
        ) + "".join(f" -c {setting}" for setting in self.settings)
        # Without -l the server would inherit the output pipe, and `run` would never return.
        self._run("pg_ctl", "-D", data, "-l", self.directory / "log", "-w", "-o", flags, "start")
        self._run("psql", "-X", "-q", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres",
                  "-c", f"CREATE ROLE {USER} LOGIN SUPERUSER PASSWORD '{PASSWORD}'",
                  "-c", f"CREATE DATABASE basalt OWNER {USER}")  # fmt: skip
        return self

    def __exit__(self, *_):
        try:
            self._run("pg_ctl", "-D", self.directory / "data", "-m", "immediate", "-w", "stop")
        finally:
            shutil.rmtree(self.directory, ignore_errors=True)

    def restart(self):
        log = self.directory / "log"
        self._run("pg_ctl", "-D", self.directory / "data", "-l", log, "-m", "fast", "-w", "restart")

    def url(self):
        return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{self.port}/basalt"
