"""Tests of an operator's tasks and mistakes that depend on real processes, ports and signals."""

import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import tarfile
import tempfile
import time

import psycopg
import pytest

from tests.harness.cluster import PASSWORD, USER, Cluster, free_ports
from tests.harness.packet_filter import PacketFilter
from tests.harness.paths import server_binary
from tests.harness.process import run


def value(db, query):
    return db.execute(query).fetchone()[0]


def wait_until(condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def two_cores():
    cores = sorted(os.sched_getaffinity(0))[:2]
    if len(cores) < 2:
        pytest.skip("needs two cores")
    return cores


TABLES = ["home_memtx", "home_vinyl", "sharded_memtx", "sharded_vinyl"]


def create_table(node, name):
    """Creates one of `TABLES` with 100 rows. With `USING`, it would not be in the home."""
    placement, engine = name.split("_")
    node.admin(
        f"ALTER SYSTEM SET default_placement = {placement};\n"
        f"CREATE TABLE {name} (id int PRIMARY KEY);\n"
        f"ALTER TABLE {name} SET ACCESS METHOD {engine};\n"
        f"INSERT INTO {name} SELECT generate_series(1, 100);\n"
        f"ALTER TABLE {name} OWNER TO {USER};\n"
    )
    distribution = node.value(f"SELECT distribution::text FROM _pico_table WHERE name = '{name}'")
    assert ("Home" in distribution) == (placement == "home")


def create_tables(node):
    """Creates all `TABLES`, and writes the rows of the cold ones to their files."""
    for name in TABLES:
        create_table(node, name)
    node.admin("CHECKPOINT;\n")


def extend_tables(db, rows):
    """Adds 100 rows to each of `TABLES`, which must have `rows` of them."""
    for name in TABLES:
        db.execute(f"INSERT INTO {name} SELECT id + {rows} FROM {name} WHERE id <= 100")
        assert value(db, f"SELECT count(*) FROM {name}") == rows + 100, name


@pytest.mark.parametrize("count, factor, at", [(1, 1, 0), (3, 3, 0), (3, 3, 2), (2, 1, 1)])
def test_superuser_connects_when_other_roles_have_used_up_their_connections(count, factor, at):
    cluster = Cluster(count, factor=factor)
    node = cluster.nodes[at]
    node.open_files = 128
    with cluster, contextlib.ExitStack() as sessions:
        cluster.wait_balanced()
        create_tables(node)
        node.admin(f"ALTER ROLE admin PASSWORD '{PASSWORD}';\n")
        with pytest.raises(psycopg.OperationalError) as refusal:
            for _ in range(node.open_files):
                sessions.enter_context(psycopg.connect(node.url()))
        with psycopg.connect(node.url(), user="admin", autocommit=True) as db:
            assert int(value(db, "SHOW max_connections")) < node.open_files
            extend_tables(db, 100)
            db.execute("CHECKPOINT")
        assert "reserved for superuser" in str(refusal.value)


def processes_with_two_instances(count):
    """Returns a cluster of two replica sets in `count` processes without failure domains."""
    cluster = Cluster(count, factor=count)
    for node in cluster.nodes:
        node.use_cores(two_cores())
        node.domain, node.peer = None, cluster.nodes[0].peer
    return cluster


@pytest.mark.parametrize("count", [1, 3])
def test_first_ports_of_a_process_outlive_its_first_instance(count):
    cluster = processes_with_two_instances(count)
    node = cluster.nodes[0]

    def serves():
        try:
            with psycopg.connect(node.url()) as db:
                # A session's process ID contains the Raft ID of its instance, and the first has 1.
                return value(db, "SELECT pg_backend_pid() >> 18") > 1 and node.health()["ready"]
        except (psycopg.OperationalError, OSError):
            return False

    with cluster:
        cluster.wait_balanced()
        create_tables(node)
        cluster.command("expel", "--replicaset", "default_1")
        wait_until(lambda: "an instance was expelled" in node.log.read_text())
        wait_until(serves, 10)
        with psycopg.connect(node.url(), autocommit=True) as db:
            extend_tables(db, 100)
        node.stop()
        node.start()
        wait_until(serves, 20)
        with psycopg.connect(node.url(), autocommit=True) as db:
            extend_tables(db, 200)
        assert "default_2_1" in cluster.command("status")


def metric(node, name):
    return int(re.search(rf"^basalt_{name} (\d+)", node.get("/metrics"), re.M)[1])


def load_megabytes(db, count):
    db.execute("CREATE TABLE t (id int PRIMARY KEY, v text)")
    rows = "SELECT %s * 1000 + g, repeat('x', 1000) FROM generate_series(1, 1000) g"
    for batch in range(count):
        db.execute(f"INSERT INTO t {rows}", [batch])


def test_table_rewrite_does_not_spread_a_home():
    cluster = Cluster(2, factor=1)
    for node in cluster.nodes:
        node.flags = [*node.flags, "--memory=64M"]
    with cluster, psycopg.connect(cluster.live().url(), autocommit=True) as db:
        cluster.wait_balanced()
        cluster.live().admin("ALTER SYSTEM SET default_placement = home;\n")
        load_megabytes(db, 24)
        with db.transaction():
            db.execute("ALTER TABLE t ALTER id TYPE bigint")
            db.execute("SELECT pg_sleep(2)")
            assert [metric(node, "migration_rows_total") for node in cluster.nodes] == [0, 0]


def test_follower_with_a_lower_limit_stops_and_resumes():
    cluster = Cluster(3, factor=3)
    for node, limit in zip(cluster.nodes, ["256M", "256M", "64M"]):
        node.flags = [*node.flags, f"--memory={limit}"]
    small = cluster.nodes[2]
    with cluster, psycopg.connect(cluster.live().url(), autocommit=True) as db:
        load_megabytes(db, 70)
        wait_until(lambda: "has stopped replicating" in cluster.command("status"))
        assert metric(small, "memory_tracked_bytes") < 64 << 20
        for bound in (40_000, 10_000):
            db.execute("DELETE FROM t WHERE id > %s", [bound])
        wait_until(lambda: "Nothing needs attention" in cluster.command("status"))


def test_restart_with_a_limit_below_the_rows_is_refused_and_loses_nothing():
    with Cluster(1) as cluster:
        node = cluster.nodes[0]
        with psycopg.connect(node.url(), autocommit=True) as db:
            load_megabytes(db, 70)
        node.admin("CHECKPOINT;\n")
        node.stop()
        node.flags = ["--memory=64M"]
        node.start()
        assert node.process.wait(20) == 1
        assert "do not fit in --memory" in node.log.read_text()
        node.flags = []
        node.start()
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "70000"


def resident_peak(node):
    """Returns the most memory that the process has allocated at once, without its mapped files."""
    status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
    kilobytes = {name: int(size) for name, size in re.findall(r"(\w+):\s+(\d+) kB", status)}
    return (kilobytes["VmHWM"] - kilobytes["RssFile"]) << 10


@pytest.mark.parametrize("count", [1, 3])
def test_restart_with_a_log_above_the_limit_stays_within_it_and_loses_nothing(count):
    limit = 96 << 20
    with Cluster(count) as cluster:
        node = cluster.nodes[-1]
        with psycopg.connect(cluster.live().url(), autocommit=True) as db:
            load_megabytes(db, 110)
        wait_until(lambda: metric(node, "memory_tracked_bytes") > 110_000_000)
        node.stop()
        node.flags = ["--memory=96M"]
        node.start()
        wait_until(lambda: "replication is paused" in node.log.read_text())
        wait_until(lambda: metric(node, "memory_tracked_bytes") > 0.8 * limit)
        print(f"allocated: {metric(node, 'memory_allocated_bytes') / limit:.2f} of the limit")
        print(f"peak: {resident_peak(node) / limit:.2f} of the limit")
        assert metric(node, "memory_tracked_bytes") <= limit
        assert resident_peak(node) <= 1.1 * limit
        assert "a higher --memory" in node.health()["waits_for"]
        node.kill()
        node.flags = []
        node.start()
        node.wait_ready(60)
        assert node.value("SELECT count(*) FROM t") == "110000"


@pytest.mark.optional
@pytest.mark.needs("strace")
def test_follower_with_a_slow_disk_stays_within_its_limit():
    cluster = Cluster(3)
    for node in cluster.nodes:
        node.flags = ["--memory=64M"]
    with cluster, psycopg.connect(cluster.leader().url(), autocommit=True) as db:
        load_megabytes(db, 2)
        slow = next(node for node in cluster.nodes if node is not cluster.leader())
        tasks = pathlib.Path(f"/proc/{slow.process.pid}/task").iterdir()
        threads = [f"-p{task.name}" for task in tasks if "disk" in (task / "comm").read_text()]
        delay = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=1500000"]
        with subprocess.Popen(["strace", "-qo", os.devnull, *delay, *threads]) as strace:
            try:
                for number in range(200):
                    db.execute("UPDATE t SET v = repeat(%s::text, 250)", [f"{number:04}"])
                assert strace.poll() is None
            finally:
                strace.terminate()
        print(f"peak: {resident_peak(slow) / (64 << 20):.2f} of the limit")
        assert resident_peak(slow) <= 1.1 * (64 << 20)
        wait_until(lambda: "Nothing needs attention" in cluster.command("status"))


def test_instances_of_one_process_join_different_replica_sets():
    cluster = Cluster(1, factor=2)
    node = cluster.nodes[0]
    node.use_cores(two_cores())
    node.domain = None
    with cluster:
        assert node.value("SELECT count(DISTINCT replicaset_name) FROM _pico_instance") == "2"


@pytest.mark.parametrize("lost", [0, 2])
def test_writes_survive_the_loss_of_one_of_three_processes_with_two_instances(lost):
    with processes_with_two_instances(3) as cluster:
        cluster.wait_balanced()
        create_tables(cluster.live())
        cluster.nodes[lost].kill()
        with psycopg.connect(cluster.live().url(), autocommit=True) as db:
            extend_tables(db, 100)


@pytest.mark.parametrize("placement", ["home", "sharded"])
def test_replica_set_is_not_expelled_if_the_others_lack_room(placement):
    cluster = Cluster(2, factor=1, placement=placement)
    cluster.nodes[1].flags = ["--memory=64M"]
    with cluster, psycopg.connect(cluster.live().url(), autocommit=True) as db:
        cluster.wait_balanced()
        load_megabytes(db, 60)
        with pytest.raises(RuntimeError, match="room"):
            cluster.command("expel", "--replicaset", "default_1")
        cluster.command("expel", "--replicaset", "default_1", "--force")
        cluster.command("set-weight", "default_1", "1")
        wait_until(lambda: " ready " in re.search(r"\ndefault_1 .*", cluster.command("status"))[0])


@pytest.mark.parametrize("expelled", [1, 2])
def test_voter_that_a_quorum_needs_is_not_expelled(expelled):
    with Cluster(3) as cluster:
        node = cluster.nodes[0]
        uuid = node.value(f"SELECT uuid FROM _pico_instance WHERE raft_id = {expelled}")
        cluster.nodes[2].kill()
        cluster.wait_online(2)
        with pytest.raises(RuntimeError, match="quorum"):
            cluster.command("expel", "--force", uuid)


@pytest.mark.parametrize("factor, at", [(3, 2), (3, 0), (1, 2)])
def test_instance_that_cannot_send_is_not_ready(factor, at):
    cluster = Cluster(3, factor=factor)
    node = cluster.nodes[at]
    with PacketFilter(cluster) as packets, cluster:
        packets.drop_connections_from(node)
        wait_until(lambda: not node.health()["ready"], 20)
        packets.drop_connections_from(None)
        node.wait_ready()


@pytest.mark.parametrize("table, at", [("home_memtx", 0), ("home_vinyl", 1)])
def test_home_needs_no_replica_set_without_its_rows(table, at):
    with Cluster(3, factor=1) as cluster:
        cluster.wait_balanced()
        node = cluster.nodes[at]
        create_table(node, table)
        cluster.nodes[2].kill()
        with psycopg.connect(node.url(), autocommit=True) as db:
            db.execute("SET statement_timeout = '8s'")
            db.execute(f"CREATE TEMPORARY TABLE copied AS SELECT * FROM {table}")
            db.execute("DROP TABLE copied")
            db.execute(f"ALTER TABLE {table} ADD n int DEFAULT 7")
            db.execute(f"CREATE INDEX ON {table} (n)")
            assert "\n100\t7\n" in run("pg_dump", node.url(), timeout=30)
            db.execute(f"TRUNCATE {table}")


def test_open_transaction_can_use_every_instance_of_a_stopping_process():
    cluster = Cluster(1)
    node = cluster.nodes[0]
    node.use_cores(two_cores())
    with cluster:
        cluster.wait_balanced()
        with psycopg.connect(node.url()) as db:
            db.execute("CREATE TABLE t (id int PRIMARY KEY) DISTRIBUTED BY (id)")
            db.commit()
            db.execute("SELECT 1")
            node.signal(signal.SIGTERM)
            wait_until(lambda: node.log.read_text().count("shutting down: ") >= 2)
            db.execute("SELECT pg_sleep(0.5)")
            db.execute("INSERT INTO t SELECT generate_series(1, 100)")
            db.commit()
        assert node.process.wait(5) == 0
        node.start()
        node.wait_ready()
        assert node.value("SELECT count(*) FROM t") == "100"


# The commands with which Picodata's presentation assembles a cluster.
ASSEMBLY = """
run --data-dir tmp/i1 --listen :3301 --peer :3301 --init-replication-factor 2 \
    --failure-domain '{"dc": "dc1"}'
run --data-dir tmp/i2 --listen :3302 --peer :3301
run --data-dir tmp/i3 --listen :3303 --peer :3301
run --data-dir tmp/i4 --listen :3304 --peer :3301
"""


def environment(home):
    """Returns the environment of a user who has only a home directory."""
    return {"HOME": str(home), "PATH": os.environ["PATH"]}


@contextlib.contextmanager
def servers(home, commands):
    """Starts `basalt` with each line of `commands` at once, and yields the processes."""
    processes = []
    try:
        for number, line in enumerate(commands.strip().splitlines(), 1):
            with open(home / f"{number}.log", "w") as log:
                command = [server_binary(), *shlex.split(line)]
                processes.append(
                    subprocess.Popen(command, cwd=home, env=environment(home), stderr=log)
                )
        yield processes
    finally:
        for process in processes:
            process.kill()
            process.wait()


def basalt(home, *arguments, binary=None, **options):
    command = [binary or server_binary(), *arguments]
    return subprocess.run(
        command, cwd=home, env=environment(home), capture_output=True, text=True, **options
    )


def test_cluster_is_assembled_and_shrunk_without_secrets_or_further_ports(tmp_path):
    with servers(tmp_path, ASSEMBLY) as processes:

        def is_assembled():
            assert all(process.poll() is None for process in processes)
            return basalt(tmp_path, "status").stdout.count(" 2/2 ") == 2

        wait_until(is_assembled)
        uuid = re.search(r"127.0.0.1:3304 +(\S+)", basalt(tmp_path, "status").stdout)[1]
        expelled = basalt(tmp_path, "expel", "--instance-uuid", uuid)
        assert expelled.returncode == 0, expelled.stderr
        assert processes[3].wait(30) == 0

        log = (tmp_path / "1.log").read_text()
        assert "http://127.0.0.1:5327/" in log
        command = re.search(r"to set a password, run: basalt (.*)", log)[1]
        assert basalt(tmp_path, *shlex.split(command.replace("...", PASSWORD))).returncode == 0
        url = re.search(r"to connect, run: psql (.*)", log)[1]
        for port in (4327, 4328):
            with psycopg.connect(url, password=PASSWORD, port=port) as db:
                assert value(db, "SELECT current_user") == "admin"


ANY_PORTS = "--pg-listen :0 --http-listen :0"


def local_status(home, peer):
    return basalt(home, "status", f"--peer={peer}").stdout


def test_instance_joins_after_a_first_start_that_found_its_port_in_use(tmp_path):
    port, other = free_ports(2)
    with servers(tmp_path, f"run --listen :{port} {ANY_PORTS}"):
        wait_until(lambda: "1 of 1 online" in local_status(tmp_path, f":{port}"))
        failed = basalt(tmp_path, "run", "--data-dir=second", f"--listen=:{port}", timeout=60)
        assert "cannot listen" in failed.stderr
        corrected = f"run --data-dir second --listen :{other} --peer :{port} {ANY_PORTS}"
        with servers(tmp_path, corrected):
            wait_until(lambda: "2 of 2 online" in local_status(tmp_path, f":{port}"))


def test_instance_that_was_first_started_without_its_peer_reports_that(tmp_path):
    port, other = free_ports(2)
    second = f"run --data-dir second --listen :{other} {ANY_PORTS}"
    with servers(tmp_path, second):
        wait_until(lambda: "1 of 1 online" in local_status(tmp_path, f":{other}"))
    with servers(tmp_path, f"run --listen :{port} {ANY_PORTS}"):
        wait_until(lambda: "1 of 1 online" in local_status(tmp_path, f":{port}"))
        with servers(tmp_path, f"{second} --peer :{port}"):
            wait_until(lambda: "--peer is in another cluster" in (tmp_path / "1.log").read_text())


def test_instance_reports_that_it_waits_for_its_local_peer(tmp_path):
    (port,) = free_ports(1)
    with servers(tmp_path, f"run --listen :0 --peer :{port} {ANY_PORTS}"):
        wait_until(lambda: "waiting for it to start" in (tmp_path / "1.log").read_text())


def test_command_names_the_path_whose_permissions_keep_it_from_using_a_secret(tmp_path):
    (port,) = free_ports(1)
    with servers(tmp_path, f"run --data-dir first --listen :{port} {ANY_PORTS}"):
        wait_until(lambda: "1 of 1 online" in local_status(tmp_path, f":{port}"))
        for name in ("first/cluster.secret", ".local/state/basalt/instances"):
            (tmp_path / name).chmod(0o755)
            error = basalt(tmp_path, "status", f"--peer=:{port}").stderr
            assert re.search(f"other users have access to .*/{name};", error), error


def test_clusters_on_one_port_of_two_loopback_addresses_have_their_own_secrets(tmp_path):
    (port,) = free_ports(1)
    first, second, unused = (f"127.0.0.{host}:{port}" for host in (1, 2, 3))
    commands = f"""run --data-dir first --listen {first} {ANY_PORTS}
                   run --data-dir second --listen {second} {ANY_PORTS}"""
    with servers(tmp_path, commands):
        wait_until(lambda: all(peer in local_status(tmp_path, peer) for peer in (first, second)))
        assert first in local_status(tmp_path, f"localhost:{port}")
        missing = basalt(tmp_path, "status", f"--peer={unused}").stderr
        assert f"no instance of this user was found at {unused}, but one at {first}" in missing


def test_first_steps_work_with_any_data_directory_and_wildcard_addresses(tmp_path):
    ports = "--listen :0 --pg-listen 0.0.0.0:0 --http-listen 0.0.0.0:0"
    with servers(tmp_path, f"""run --data-dir "ann's data" {ports}"""):
        log = tmp_path / "1.log"
        wait_until(lambda: "accepting clients" in log.read_text())
        text = log.read_text().replace("...", PASSWORD)
        command = re.search(r"to set a password, run: basalt (.*)", text)[1]
        assert basalt(tmp_path, *shlex.split(command)).returncode == 0
        assert "postgres://admin@127.0.0.1:" in text and "http://127.0.0.1:" in text


@pytest.mark.skipif(os.geteuid() != 0, reason="needs to act as another user")
def test_another_user_cannot_join_or_control_a_local_cluster():
    with tempfile.TemporaryDirectory() as name:
        home, (port, other) = pathlib.Path(name), free_ports(2)
        home.chmod(0o777)
        binary = shutil.copy(server_binary(), home)
        with servers(home, f"run --listen :{port} {ANY_PORTS}"):
            wait_until(lambda: f":{port} " in basalt(home, "status", f"--peer=:{port}").stdout)
            uuid = basalt(home, "status", f"--peer=:{port}").stdout.split(f":{port} ")[1].split()[0]
            join = f"run --data-dir other --listen :{other} {ANY_PORTS}"
            for command in ("status", f"expel --instance-uuid {uuid}", join):
                arguments = [*command.split(), f"--peer=:{port}"]
                refused = basalt(home, *arguments, binary=binary, user=65534, timeout=60)
                assert refused.returncode == 1 and "--cluster-secret-file" in refused.stderr
            (socket,) = home.rglob("admin.sock")
            query = ["admin", socket, "-c", "SELECT 1"]
            assert basalt(home, *query).returncode == 0
            refused = basalt(home, *query, binary=binary, user=65534, timeout=60)
            assert refused.returncode == 1 and "ermission denied" in refused.stderr


def test_debug_bundle_covers_reachable_instances_and_has_no_secrets_or_values(
    tmp_path, monkeypatch
):
    cluster, rules = Cluster(3), tmp_path / "hba.conf"
    rules.write_text("local all all trust\nhost all all 127.0.0.1/32 scram-sha-256 # Private-1\n")
    cluster.nodes[0].flags = ["--hba-file", rules, "--log-level", "info,basalt_core=debug"]
    with cluster, psycopg.connect(cluster.live().url()) as db:
        cluster.live().admin("ALTER SYSTEM SET log_min_duration_statement = 0;\n")
        cluster.live().admin(f"CREATE DATABASE other OWNER {USER};\n")
        with psycopg.connect(cluster.live().url(), dbname="other", autocommit=True) as other:
            expires_at = "to_timestamp(ends::float8)"
            other.execute(f"CREATE TABLE s (ends text) WITH (expires_at = '{expires_at}')")
            other.execute("INSERT INTO s VALUES ('Private-4')")
            wait_until(
                lambda: value(other, "SELECT max(last_error) ~ 'Private' FROM basalt_stat_expiry")
            )
        db.execute("CREATE TABLE t (id text PRIMARY KEY)")
        db.commit()
        db.execute("INSERT INTO t VALUES (%s), ('Private-2')", ["Private-3"])
        cluster.nodes[2].kill()
        monkeypatch.setenv("TMPDIR", str(tmp_path / "absent"))
        monkeypatch.setenv("PATH", "")
        output = cluster.command("debug", "bundle", f"--output={tmp_path / 'bundle.tar.gz'}")
        secret = cluster.live().secret.read_text().splitlines()[-1]
        db.rollback()
    assert "with 2 of 3 instances" in output
    with tarfile.open(tmp_path / "bundle.tar.gz") as archive:
        members = [member for member in archive if member.isfile()]
        files = {m.name.partition("/")[2]: archive.extractfile(m).read().decode() for m in members}
    assert len([name for name in files if name.startswith("views/")]) == 18
    expiry = json.loads(files["views/basalt_stat_expiry.jsonl"])
    assert (expiry["datname"], expiry["relname"]) == ("other", "s")
    sessions = map(json.loads, files["views/pg_stat_activity.jsonl"].splitlines())
    assert ("app", "idle in transaction") in [(row["usename"], row["state"]) for row in sessions]
    assert "default_1_3" in files["status.txt"]
    assert "cannot connect" in files["instances/default_1_3/error.txt"]
    assert "slow statement" in files["instances/default_1_1/log.txt"]
    assert "basalt_net_turn_seconds" in files["instances/default_1_2/metrics.txt"]
    assert json.loads(files["instances/default_1_2/configuration.json"])["limits"]["memory"]
    for name, text in files.items():
        assert not re.search(f"Private|{PASSWORD}|SCRAM-SHA-256|{secret}", text), name
