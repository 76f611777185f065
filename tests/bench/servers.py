"""The servers that benchmarks compare. Each runs on loopback, keeps its files in a given folder, and is stopped by pid."""

import contextlib
import importlib.util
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

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/clients"))
# The build that users run: read by `cluster`, so imported first by whoever measures.
os.environ.setdefault("BASALT", str(ROOT / "target/dist/basalt"))

from cluster import BINARY, Cluster, free_ports  # noqa: E402

# Room for the largest tables, of 11 million rows together.
MEMORY = "4G"
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


@contextlib.contextmanager
def running(*kinds):
    """Starts a server of each kind that is installed, all in one temporary folder, and gives them in that order."""
    folder = pathlib.Path(tempfile.mkdtemp(prefix="basalt-bench-"))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        servers = [kind(kind.__name__.lower(), folder) for kind in kinds if kind.is_installed()]
        for server in servers:
            stack.callback(server.stop)
            server.start()
        yield servers


def children(pid):
    out = subprocess.run(["ps", "-o", "pid=", "--ppid", str(pid)], capture_output=True, text=True)
    found = [int(x) for x in out.stdout.split()]
    return found + [c for f in found for c in children(f)]


def cpu_seconds(pid):
    """User + system time of a process, its living children, and the dead ones it waited for."""
    tick = os.sysconf("SC_CLK_TCK")
    total = 0
    for p in [pid, *children(pid)]:
        try:
            fields = pathlib.Path(f"/proc/{p}/stat").read_text().rsplit(")", 1)[1].split()
        except FileNotFoundError:
            continue
        total += sum(int(fields[k]) for k in (11, 12, 13, 14))
    return total / tick


class Server:
    """One running server: where it is and which process to account."""

    def __init__(self, name, folder):
        self.name, self.folder, (self.port,) = name, folder, free_ports(1)
        self.process = None

    @staticmethod
    def is_installed():
        """A server that a benchmark cannot do without says yes, and fails when it is started."""
        return True

    def cpu_seconds(self):
        return cpu_seconds(self.process.pid)

    def milliseconds(self, statement):
        """How long a statement takes, as psql's \\timing shows it."""
        return float(re.search(r"Time: ([0-9.]+) ms", self.psql(f"\\timing on\n{statement};").stdout).group(1))

    def psql(self, sql):
        return subprocess.run(
            ["psql", "-X", "-q", "-v", "ON_ERROR_STOP=1", self.url(), "-f", "-"],
            input=sql, text=True, check=True, capture_output=True,
        )

    def wait(self):
        for _ in range(150):
            try:
                self.psql("SELECT 1;")
                return
            except subprocess.CalledProcessError:
                time.sleep(0.2)
        sys.exit(f"{self.name} does not answer on port {self.port}")

    def stop(self):
        if self.process and self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(20)
            except subprocess.TimeoutExpired:
                self.process.kill()


class Postgres(Server):
    def start(self):
        data = self.folder / "pg"
        user = None
        if os.getuid() == 0:
            user = "postgres"
            entry = pwd.getpwnam(user)
            data.mkdir()
            os.chown(data, entry.pw_uid, entry.pw_gid)
            os.chmod(self.folder, 0o755)
        self.user = user or pwd.getpwuid(os.getuid()).pw_name
        subprocess.run(["initdb", "-D", str(data), "-A", "trust"], user=user, check=True, cwd="/", **QUIET)
        self.resume()
        self.wait()

    def resume(self):
        """Starts it on the data it has, and does not wait until it answers."""
        self.process = subprocess.Popen(
            ["postgres", "-D", str(self.folder / "pg"), "-p", str(self.port), "-c", "listen_addresses=127.0.0.1",
             "-c", "unix_socket_directories=", "-c", "synchronous_commit=on", "-c", "max_connections=200",
             "-c", "shared_buffers=512MB"],
            user=self.user if os.getuid() == 0 else None, cwd="/", **QUIET)

    def url(self):
        return f"postgresql://{self.user}@127.0.0.1:{self.port}/postgres"


class Basalt(Server):
    def __init__(self, name, folder, binary=BINARY):
        super().__init__(name, folder)
        self.binary, (self.http_port,) = binary, free_ports(1)

    def start(self):
        data, binary = self.folder / self.name, self.binary
        if not binary.exists():
            sys.exit("build it first: cargo build --profile dist -p basalt-server")
        self.process = subprocess.Popen(
            [str(binary), "run", "--data-dir", str(data), "--listen", f"127.0.0.1:{free_ports(1)[0]}",
             "--pg-listen", f"127.0.0.1:{self.port}", "--http-listen", f"127.0.0.1:{self.http_port}",
             "--memory", MEMORY],
            stdout=open(self.folder / f"{self.name}.log", "w"), stderr=subprocess.STDOUT)
        socket_path = data / "admin.sock"
        script = "CREATE USER bench WITH PASSWORD 'Bench-pass1';\nGRANT CREATE TABLE TO bench;\n"
        for _ in range(100):
            done = subprocess.run([str(binary), "admin", str(socket_path)], input=script,
                                  text=True, capture_output=True)
            if done.returncode == 0:
                break
            time.sleep(0.2)
        else:
            sys.exit(f"basalt admin: {done.stdout}{done.stderr}")
        self.wait()

    def url(self):
        return f"postgresql://bench:Bench-pass1@127.0.0.1:{self.port}/basalt"


class Redis(Server):
    @staticmethod
    def is_installed():
        return shutil.which("redis-server") and shutil.which("redis-benchmark")

    def start(self):
        self.process = subprocess.Popen(
            ["redis-server", "--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(self.folder),
             "--save", "", "--appendonly", "yes", "--appendfsync", "always"], **QUIET)
        for _ in range(100):
            if subprocess.run(["redis-cli", "-p", str(self.port), "ping"], **QUIET).returncode == 0:
                return
            time.sleep(0.1)
        sys.exit(f"redis does not answer on port {self.port}")

    def url(self):
        return f"redis://127.0.0.1:{self.port}"


class Replicated(Server):
    """Three Basalt instances in one replica set. Clients talk to the leader."""

    def start(self):
        self.name, self.cluster = "basalt", Cluster(3)
        self.cluster.start()

    def url(self):
        return self.cluster.leader().url()

    def cpu_seconds(self):
        return sum(cpu_seconds(node.process.pid) for node in self.cluster.nodes)

    def stop(self):
        self.cluster.__exit__()


class Etcd(Server):
    """Three members of an etcd cluster. Clients talk to the leader."""

    @staticmethod
    def is_installed():
        return shutil.which("etcd")

    def start(self):
        self.ports, self.members = free_ports(3), []
        peers = {f"m{k}": f"http://127.0.0.1:{port}" for k, port in enumerate(free_ports(3))}
        everyone = ",".join(f"{name}={peer}" for name, peer in peers.items())
        for (name, peer), port in zip(peers.items(), self.ports):
            url = f"http://127.0.0.1:{port}"
            self.members.append(subprocess.Popen(
                ["etcd", "--name", name, "--data-dir", str(self.folder / name), "--initial-cluster", everyone,
                 "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                 "--listen-client-urls", url, "--advertise-client-urls", url], **QUIET))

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


class DuckDb(Server):
    """DuckDB's Python module, in this process and in memory: nothing that it writes is durable."""

    @staticmethod
    def is_installed():
        return importlib.util.find_spec("duckdb")

    def start(self):
        self.connection = importlib.import_module("duckdb").connect()
        self.connection.execute("SET integer_division = true; SET enable_progress_bar = false")

    def psql(self, sql):
        return self.connection.execute(sql).fetchall()

    def milliseconds(self, statement):
        begun = time.perf_counter()
        self.psql(statement)
        return (time.perf_counter() - begun) * 1000

    def stop(self):
        self.connection.close()


def metric(port, name):
    """The value of a metric without labels, from an HTTP port that speaks Prometheus."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=5) as answer:
        return float(re.search(rf"^{name} (\S+)", answer.read().decode(), re.M).group(1))
