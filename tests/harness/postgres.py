"""A PostgreSQL server in a temporary folder: the judge beside which Basalt is measured."""

import os
import pathlib
import shutil
import subprocess
import tempfile

from cluster import PASSWORD, USER, free_ports


class Postgres:
    """A server on loopback, with the user and the database that `Cluster` has. A context manager.

    PostgreSQL refuses to run as root: then it runs as the user `postgres`.
    """

    def __init__(self):
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="postgres-test-"))
        (self.port,) = free_ports(1)

    def run(self, *command, **options):
        prefix = []
        if os.getuid() == 0:
            shutil.chown(self.folder, "postgres")
            prefix = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"]
        done = subprocess.run([*prefix, *command], cwd=self.folder, text=True, timeout=120,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options)
        if done.returncode != 0:
            raise SystemExit(f"{command[0]}: {done.stdout[-2000:]}")

    def __enter__(self):
        data = self.folder / "data"
        self.run("initdb", "-D", str(data), "-U", "postgres", "--auth=trust", "--encoding=UTF8", "--locale=C")
        # Beside the log there is no output: a server that kept the pipe open would never let `run` end.
        flags = f"-p {self.port} -c listen_addresses=127.0.0.1 -c unix_socket_directories={self.folder} " \
                "-c fsync=off -c max_prepared_transactions=10 -c timezone=UTC"
        self.run("pg_ctl", "-D", str(data), "-l", str(self.folder / "log"), "-w", "-o", flags, "start")
        self.run("psql", "-X", "-q", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres",
                 "-c", f"CREATE ROLE {USER} LOGIN SUPERUSER PASSWORD '{PASSWORD}'",
                 "-c", f"CREATE DATABASE basalt OWNER {USER}")
        return self

    def __exit__(self, *_):
        try:
            self.run("pg_ctl", "-D", str(self.folder / "data"), "-m", "immediate", "-w", "stop")
        finally:
            shutil.rmtree(self.folder, ignore_errors=True)

    def url(self):
        return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{self.port}/basalt"
