"""A local cluster of Basalt processes that can be killed, paused and restarted.

All nodes listen on loopback and keep their files in one temporary directory. Set KEEP=1 to preserve
that directory, which includes the logs.
"""

import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request

from tests.harness.paths import server_binary
from tests.harness.process import run

USER, PASSWORD = "app", "App-pass1"
# The environment in which the server that `cargo test` builds acts as the next release.
TRIAL_FORMAT = {"BASALT_TRIAL_FORMAT": "1"}

_allocated_ports = set()


def free_ports(count, run_length=1):
    """Returns unused ports, never the same one twice. Each starts `run_length` consecutive ones.

    The ports are below the ephemeral range, so an outgoing connection cannot take the port of a
    node that is temporarily down.
    """
    found = []
    while len(found) < count:
        port = random.randrange(10_000, 32_000)
        ports = range(port, port + run_length)
        if _allocated_ports.isdisjoint(ports) and all(map(_is_free, ports)):
            _allocated_ports.update(ports)
            found.append(port)
    return found


def _is_free(port):
    with socket.socket() as s:
        try:
            s.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


class Node:
    """One `basalt run` process and its data directory."""

    def __init__(self, directory, number, peer, factor, domain, binary):
        self.number, self.binary = number, binary
        self.directory = directory / f"i{number}"
        self.secret = directory / "cluster.secret"  # Created by the first node.
        self.port, self.pg, self.http = free_ports(3)
        self.peer = peer or f"127.0.0.1:{self.port}"
        self.factor, self.domain = factor, domain
        self.log = directory / f"i{number}.log"
        self.process = None
        self.open_files = None  # File descriptor limit; None inherits ours.
        self.flags = []  # Additional command-line arguments.
        self.environment = {}  # Additional environment variables.
        self.instances = 1
        self.startup_seconds = 20  # The time that the node gets to become ready in a new cluster.

    def use_cores(self, cores):
        """Makes the only node of a cluster run one instance on each of `cores`."""
        self.instances = len(cores)
        self.port, self.pg, self.http = free_ports(3, len(cores))
        self.peer = f"127.0.0.1:{self.port}"
        self.flags += ["--cores", ",".join(map(str, cores))]

    def start(self):
        args = [
            str(self.binary), "run", "--data-dir", str(self.directory),
            "--listen", f"127.0.0.1:{self.port}", "--peer", self.peer,
            "--pg-listen", f"127.0.0.1:{self.pg}", "--http-listen", f"127.0.0.1:{self.http}",
            "--init-replication-factor", str(self.factor),
            "--failure-domain", json.dumps({"dc": self.domain} if self.domain else {}),
            "--cluster-secret-file", str(self.secret), *self.flags,
        ]  # fmt: skip
        if self.open_files is not None:
            args = ["sh", "-c", 'ulimit -n "$0" && exec "$@"', str(self.open_files), *args]
        with open(self.log, "a") as log:
            # The default would depend on the machine, which all nodes share.
            env = {"BASALT_MEMORY": "1G"} | os.environ | self.environment
            if "arbiter" in self.flags:
                env.setdefault("BASALT_INIT_DEGRADED_WRITES", "on")
            env["XDG_STATE_HOME"] = str(self.directory.parent)
            self.process = subprocess.Popen(args, stdout=log, stderr=subprocess.STDOUT, env=env)

    def alive(self):
        return self.process is not None and self.process.poll() is None

    def signal(self, number):
        self.process.send_signal(number)

    def pause(self):
        """Sends SIGSTOP and waits until every thread has stopped."""
        self.signal(signal.SIGSTOP)
        tasks = pathlib.Path(f"/proc/{self.process.pid}/task")
        while any(
            " T " not in stat.read_text().rpartition(")")[2][:3] for stat in tasks.glob("*/stat")
        ):
            time.sleep(0.001)

    def resume(self):
        self.signal(signal.SIGCONT)

    def kill(self):
        self.signal(signal.SIGKILL)
        self.process.wait(10)

    def stop(self):
        """Shuts the node down, and kills it if it has not exited after 15 seconds."""
        if self.alive():
            self.resume()
            self.signal(signal.SIGTERM)
            try:
                self.process.wait(15)
            except subprocess.TimeoutExpired:
                self.kill()

    def get(self, path):
        """Returns the body of an HTTP GET request."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http}{path}", timeout=2) as response:
            return response.read().decode()

    def health(self):
        """Returns the readiness report, whether or not the node is ready."""
        try:
            return json.loads(self.get("/health/ready"))
        except urllib.error.HTTPError as response:
            return json.loads(response.read())

    def recorded_format(self):
        """Returns the format in the data directory's `format` file, or None if it has none."""
        path = self.directory / "format"
        # The format is the last byte before the checksum.
        return str(path.read_bytes()[-5]) if path.exists() else None

    def wait_ready(self, seconds=20):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            if not self.alive():
                raise RuntimeError(f"node {self.number} exited:\n{self.log.read_text()[-2000:]}")
            try:
                if json.loads(self.get("/health/ready"))["ready"]:
                    return
            except (OSError, ValueError, KeyError):
                pass
            time.sleep(0.05)
        raise RuntimeError(f"node {self.number} is not ready:\n{self.log.read_text()[-2000:]}")

    def admin(self, script):
        """Runs SQL as the superuser and returns the results as JSON text."""
        is_numbered = self.instances > 1 and not (self.directory / "identity").exists()
        first = self.directory / "0" if is_numbered else self.directory
        return run(self.binary, "admin", first / "admin.sock", "-j", input=script, timeout=30)

    def value(self, query):
        """Runs a query as the superuser and returns its first value as text, or None."""
        rows = json.loads(self.admin(query + ";\n").strip().splitlines()[-1])
        return next(iter(rows[0].values())) if rows else None

    def url(self):
        return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{self.pg}/basalt"


class Cluster:
    """A context manager for `count` nodes in replica sets of `factor` nodes each.

    Nodes are assigned to `data_centers` failure domains in turn. By default they form one replica
    set, with one data center per node. Nodes can be configured before the context is entered.

    Most tests with several replica sets are about distribution, so their plain tables are sharded
    unless `placement` is "home". One replica set keeps the server's default.
    """

    def __init__(self, count=3, factor=None, data_centers=None, binary=None, placement=None):
        binary = binary or server_binary()
        if not binary.exists():
            raise RuntimeError(f"{binary} does not exist; build basalt-server or set BASALT")
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="basalt-test-"))
        self.nodes = []
        factor = factor or count
        self.placement = placement or ("sharded" if factor < count else None)
        for k in range(1, count + 1):
            peer = f"127.0.0.1:{self.nodes[0].port}" if self.nodes else None
            domain = f"dc{(k - 1) % (data_centers or count) + 1}"
            self.nodes.append(Node(self.directory, k, peer, factor, domain, binary))

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def start(self):
        for node in self.nodes:
            node.start()
            node.wait_ready(node.startup_seconds)
        self.nodes[0].admin(
            f"CREATE USER {USER} WITH PASSWORD '{PASSWORD}';\nGRANT CREATE TABLE TO {USER};\n"
            f"GRANT CREATE ON DATABASE basalt TO {USER};\n"
        )
        if self.placement:
            self.nodes[0].admin(f"ALTER SYSTEM SET default_placement = {self.placement};\n")
        self.wait_online(sum(node.instances for node in self.nodes))

    def __exit__(self, *_):
        for node in self.nodes:
            if node.process is not None:
                node.stop()
        if os.environ.get("KEEP"):
            print(f"kept {self.directory}")
        else:
            shutil.rmtree(self.directory, ignore_errors=True)

    def wait_online(self, count, seconds=30):
        end = time.monotonic() + seconds
        online = ""
        while time.monotonic() < end:
            online = self.live().value(
                "SELECT count(*) FROM _pico_instance WHERE current_state->>0 = 'Online'"
            )
            if online == str(count):
                return
            time.sleep(0.1)
        raise RuntimeError(f"{online} of {count} instances are online")

    def wait_balanced(self, seconds=60, replica_sets="(SELECT count(*) FROM _pico_replicaset)"):
        """Waits until `replica_sets`, by default all, own equally many buckets, within one."""
        is_balanced = f"""
            SELECT count(*) = {replica_sets} AND max(owned) - min(owned) <= 1
            FROM (SELECT sum(bucket_id_end - bucket_id_start + 1) AS owned FROM _pico_bucket
                  GROUP BY current_replicaset_name) s"""
        end = time.monotonic() + seconds
        while self.live().value(f"SELECT ({is_balanced})::text") != "true":
            if time.monotonic() > end:
                raise RuntimeError("buckets were not rebalanced")
            time.sleep(0.2)

    def leader(self):
        """Returns the leader of a cluster that has one replica set."""
        name = self.live().value("SELECT current_master_name FROM _pico_replicaset")
        port = (
            self.live()
            .value(
                "SELECT a.address FROM _pico_peer_address a "
                "JOIN _pico_instance i ON a.raft_id = i.raft_id "
                f"WHERE i.name = '{name}' AND a.connection_type = 'iproto'"
            )
            .rsplit(":", 1)[1]
        )
        return next(n for n in self.nodes if str(n.port) == port)

    def keys_by_replica_set(self, table, keys):
        """Groups values of the key column `id` by the name of the replica set that stores them."""
        plans = self.live().admin(
            "".join(f"EXPLAIN SELECT * FROM {table} WHERE id = {key};\n" for key in keys)
        )
        found = {}
        for key, name in zip(keys, re.findall(r"Replica Sets: (\w+)", plans), strict=True):
            found.setdefault(name, []).append(key)
        return found

    def command(self, *arguments):
        """Runs a `basalt` command that takes `--peer`, such as `status`, and returns its output."""
        node = self.live()
        peer = [f"--peer=127.0.0.1:{node.port}", f"--cluster-secret-file={node.secret}"]
        return run(node.binary, *arguments, *peer)

    def live(self):
        """Returns the first running node."""
        return next(n for n in self.nodes if n.alive())
