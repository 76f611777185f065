"""The servers that benchmarks compare. Each listens on loopback and uses a given directory."""

import contextlib
import ctypes
import importlib
import os
import pathlib
import pwd
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

from tests.harness import process
from tests.harness.cluster import Cluster, free_ports
from tests.harness.optional_dependencies import install_separately
from tests.harness.paths import server_binary

# Benchmarks measure the build that is distributed to users.
BINARY = server_binary("dist")

# Enough for the largest benchmark, which has 11 million rows in total.
MEMORY = "4G"
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


@contextlib.contextmanager
def running(*kinds):
    """Starts each installed kind of server in one temporary directory and yields them in order."""
    directory = pathlib.Path(tempfile.mkdtemp(prefix="basalt-bench-"))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        servers = [kind(kind.__name__.lower(), directory) for kind in kinds if kind.is_installed()]
        for server in servers:
            stack.callback(server.stop)
            server.start()
        yield servers


def children(pid):
    out = subprocess.run(["ps", "-o", "pid=", "--ppid", str(pid)], capture_output=True, text=True)
    found = [int(x) for x in out.stdout.split()]
    return found + [c for f in found for c in children(f)]


def process_seconds(pid):
    """Returns the CPU time in seconds of a process and of the children that it has reaped."""
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    # A short run takes only a few ticks, so the process's own time comes from its CPU clock.
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value) + sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid):
    """Returns the user and system time of a process and all its descendants."""
    total = 0
    for member in [pid, *children(pid)]:
        with contextlib.suppress(OSError):  # The process has exited.
            total += process_seconds(member)
    return total


class Server:
    """The base class of a server under measurement."""

    # The heading of the server's column in a table of results.
    title = None

    def __init__(self, name, directory):
        self.name, self.directory, (self.port,) = name, directory, free_ports(1)
        self.process = None

    @staticmethod
    def is_installed():
        """Returns whether the server is available. Only optional servers override this."""
        return True

    def cpu_seconds(self):
        return cpu_seconds(self.process.pid)

    def wait_until_idle(self):
        """Waits for up to ten seconds until the server uses little CPU time."""
        for _ in range(50):
            before = self.cpu_seconds()
            time.sleep(0.2)
            if self.cpu_seconds() - before < 0.025:
                return

    def milliseconds(self, statement):
        """Returns the duration of a statement in milliseconds."""
        return float(
            re.search(r"Time: ([0-9.]+) ms", self.psql(f"\\timing on\n{statement};").stdout).group(
                1
            )
        )

    def psql(self, sql):
        return subprocess.run(
            ["psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", self.url(), "-f", "-"],
            input=sql,
            text=True,
            check=True,
            capture_output=True,
        )

    def wait(self):
        for _ in range(150):
            try:
                self.psql("SELECT 1;")
                return
            except subprocess.CalledProcessError:
                time.sleep(0.2)
        sys.exit(f"{self.name} does not respond on port {self.port}")

    def stop(self):
        if self.process and self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(20)
            except subprocess.TimeoutExpired:
                self.process.kill()


class Postgres(Server):
    title = "PostgreSQL"
    shared_buffers = "512MB"
    # The command under which the server runs, if any.
    prefix = ()

    def start(self):
        data = self.directory / "pg"
        user = None
        if os.getuid() == 0:
            user = "postgres"
            entry = pwd.getpwnam(user)
            data.mkdir()
            os.chown(data, entry.pw_uid, entry.pw_gid)
            os.chmod(self.directory, 0o755)
        self.user = user or pwd.getpwuid(os.getuid()).pw_name
        subprocess.run(
            ["initdb", "-D", str(data), "-A", "trust"], user=user, check=True, cwd="/", **QUIET
        )
        self.resume()
        self.wait()

    def resume(self):
        """Starts the server on its existing data without waiting for it to accept connections."""
        self.process = subprocess.Popen(
            [*self.prefix, "postgres", "-D", str(self.directory / "pg"), "-p", str(self.port),
             "-c", "listen_addresses=127.0.0.1", "-c", "unix_socket_directories=",
             "-c", "synchronous_commit=on", "-c", "max_connections=200",
             "-c", f"shared_buffers={self.shared_buffers}"],
            user=self.user if os.getuid() == 0 else None, cwd="/", **QUIET)  # fmt: skip

    def url(self):
        return f"postgresql://{self.user}@127.0.0.1:{self.port}/postgres"


class Basalt(Server):
    title = "Basalt"
    memory = MEMORY

    def __init__(self, name, directory):
        super().__init__(name, directory)
        self.binary, (self.http_port, self.peer_port) = BINARY, free_ports(2)

    def resume(self):
        """Starts the server on its existing data without waiting for it to accept connections."""
        data, binary = self.directory / self.name, self.binary
        if not binary.exists():
            sys.exit(f"{binary} does not exist; run: cargo build --profile dist -p basalt-server")
        self.process = subprocess.Popen(
            [
                str(binary), "run", "--data-dir", str(data),
                "--listen", f"127.0.0.1:{self.peer_port}",
                "--pg-listen", f"127.0.0.1:{self.port}",
                "--http-listen", f"127.0.0.1:{self.http_port}", "--memory", self.memory,
            ],
            stdout=open(self.directory / f"{self.name}.log", "w"),
            stderr=subprocess.STDOUT,
        )  # fmt: skip

    def start(self):
        self.resume()
        binary, socket_path = self.binary, self.directory / self.name / "admin.sock"
        script = "CREATE USER bench WITH PASSWORD 'Bench-pass1';\nGRANT CREATE TABLE TO bench;\n"
        for _ in range(100):
            done = subprocess.run(
                [str(binary), "admin", str(socket_path)],
                input=script,
                text=True,
                capture_output=True,
            )
            if done.returncode == 0:
                break
            time.sleep(0.2)
        else:
            sys.exit(f"basalt admin: {done.stdout}{done.stderr}")
        self.wait()

    def url(self):
        return f"postgresql://bench:Bench-pass1@127.0.0.1:{self.port}/basalt"


class Redis(Server):
    title = "Redis"

    @staticmethod
    def is_installed():
        return shutil.which("redis-server") and shutil.which("redis-benchmark")

    def start(self):
        self.process = subprocess.Popen(
            [
                "redis-server", "--bind", "127.0.0.1", "--port", str(self.port),
                "--dir", str(self.directory), "--save", "", "--appendonly", "yes",
                "--appendfsync", "always",
            ],
            **QUIET,
        )  # fmt: skip
        for _ in range(100):
            if subprocess.run(["redis-cli", "-p", str(self.port), "ping"], **QUIET).returncode == 0:
                return
            time.sleep(0.1)
        sys.exit(f"redis does not respond on port {self.port}")

    def url(self):
        return f"redis://127.0.0.1:{self.port}"


class Tarantool(Server):
    title = "Tarantool"
    script = pathlib.Path(__file__).with_name("tarantool.lua")

    @staticmethod
    def is_installed():
        return shutil.which("tarantool")

    def start(self):
        """Starts the server without waiting for it, because `client` does that."""
        data = self.directory / self.name
        data.mkdir()
        command = ["tarantool", self.script, "serve", str(self.port), data]
        self.process = subprocess.Popen(command, **QUIET)

    def client(self, command, *arguments):
        """Runs a command of tarantool.lua, and returns its output."""
        return process.run("tarantool", self.script, command, *map(str, [self.port, *arguments]))


class Replicated(Server):
    """Three Basalt instances in one replica set. Clients connect to the leader."""

    title = "Basalt"

    def start(self):
        self.cluster = Cluster(3, binary=BINARY)
        self.cluster.start()

    def url(self):
        return self.cluster.leader().url()

    def cpu_seconds(self):
        return sum(cpu_seconds(node.process.pid) for node in self.cluster.nodes)

    def stop(self):
        self.cluster.__exit__()


class Etcd(Server):
    """A three-member etcd cluster. Clients connect to the leader."""

    title = "etcd"

    @staticmethod
    def is_installed():
        return shutil.which("etcd")

    def start(self):
        self.ports, self.members = free_ports(3), []
        peers = {f"m{k}": f"http://127.0.0.1:{port}" for k, port in enumerate(free_ports(3))}
        initial_cluster = ",".join(f"{name}={peer}" for name, peer in peers.items())
        for (name, peer), port in zip(peers.items(), self.ports):
            url = f"http://127.0.0.1:{port}"
            self.members.append(
                subprocess.Popen(
                    [
                        "etcd", "--name", name, "--data-dir", str(self.directory / name),
                        "--initial-cluster", initial_cluster, "--listen-peer-urls", peer,
                        "--initial-advertise-peer-urls", peer, "--listen-client-urls", url,
                        "--advertise-client-urls", url,
                    ],
                    **QUIET,
                )
            )  # fmt: skip

    def leader_port(self):
        for _ in range(100):
            for port in self.ports:
                with contextlib.suppress(OSError):
                    if metric(port, "etcd_server_is_leader"):
                        return port
            time.sleep(0.2)
        sys.exit("etcd has no leader")

    def cpu_seconds(self):
        return sum(cpu_seconds(member.pid) for member in self.members)

    def stop(self):
        for member in self.members:
            member.kill()
            member.wait()


def connect_duckdb():
    """Returns a new in-memory database. Installs DuckDB on first use."""
    sys.path.insert(0, str(install_separately("duckdb")))
    connection = importlib.import_module("duckdb").connect()
    return connection.execute("SET enable_progress_bar = false")


class DuckDb(Server):
    """An in-process, in-memory DuckDB database. Its writes are not durable."""

    title = "DuckDB"

    def start(self):
        self.connection = connect_duckdb()
        self.connection.execute("SET integer_division = true")

    def psql(self, sql):
        return self.connection.execute(sql).fetchall()

    def milliseconds(self, statement):
        """Returns the duration of a statement in milliseconds."""
        started = time.perf_counter()
        self.psql(statement)
        return (time.perf_counter() - started) * 1000

    def stop(self):
        self.connection.close()


def metric(port, name):
    """Returns the value of an unlabeled metric from a Prometheus endpoint."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=5) as response:
        return float(re.search(rf"^{name} (\S+)", response.read().decode(), re.M).group(1))
