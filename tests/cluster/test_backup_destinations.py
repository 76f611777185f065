"""Backups to stores that are slow, or that cannot create an object conditionally."""

import concurrent.futures
import os
import subprocess

import pytest

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.cluster.test_backup_direct import DECLINED, DIGEST, load, messages, rows
from tests.harness.object_store import BUCKET, ObjectStore
from tests.harness.paths import server_binary


def check_restore(source, location, env=None):
    with empty_cluster() as target:
        basalt("restore", "--from", location, *sockets(target), env=env)
        assert target.live().value(DIGEST) == source.live().value(DIGEST)


def test_transfers_outlast_the_timeout_while_they_advance():
    """Uploads and downloads run at once, through the command and through an instance."""
    with (
        ObjectStore() as store,
        empty_cluster() as first,
        empty_cluster() as second,
        empty_cluster() as third,
        concurrent.futures.ThreadPoolExecutor(4) as pool,
    ):
        location, env = f"s3://{BUCKET}", store.environment
        load(first, 100)
        load(second, 100)
        basalt("backup", "--to", f"{location}/old", *sockets(first), env=env)
        store.transfer_seconds, store.transfers = 33, []
        commands = [
            ["backup", "--to", f"{location}/first", *sockets(first)],
            ["backup", "--to", f"{location}/second", *sockets(second), "--through-command"],
            ["backup", "verify", "--from", f"{location}/old"],
            ["restore", "--from", f"{location}/old", *sockets(third)],
        ]
        for output in pool.map(lambda command: messages(*command, env=env), commands):
            assert DECLINED not in output
        # No transfer is repeated, except that a restore checks an object before it loads it.
        expected = [("GET", False), ("GET", True), ("GET", True), ("PUT", False), ("PUT", True)]
        assert sorted(store.transfers) == expected
        assert third.live().value(DIGEST) == first.live().value(DIGEST)


def test_store_refuses_conditional_writes():
    with ObjectStore(has_conditional_writes=False) as store, empty_cluster() as cluster:
        location, env = f"s3://{BUCKET}/cluster", store.environment
        backup = ["backup", "--to", location, "--incremental", *sockets(cluster)]
        load(cluster, 100)
        output = messages(*backup, env=env)
        assert "does not support conditional writes" in output and DECLINED not in output
        assert store.transfers == [("PUT", True)]
        cluster.live().admin(f"INSERT INTO t {rows(101, 110)};\n")
        messages(*backup, env=env)
        check_restore(cluster, location, env)


@pytest.mark.needs("strace")
@pytest.mark.parametrize("error", ["EPERM", "EOPNOTSUPP"])
def test_directory_has_no_hard_links(tmp_path, error):
    location = tmp_path / "backups"
    strace = ["strace", "-f", "--seccomp-bpf", "-o", os.devnull, "-e", "trace=linkat"]
    backup = [*strace, "-e", f"inject=linkat:error={error}", server_binary(), "backup"]
    with empty_cluster() as cluster:
        load(cluster, 10)
        backup += ["--to", location, "--incremental", "--through-command", *sockets(cluster)]
        for first in (11, 21):
            cluster.live().admin(f"INSERT INTO t {rows(first, first + 9)};\n")
            done = subprocess.run(backup, capture_output=True, text=True, timeout=120)
            assert done.returncode == 0 and "does not support hard links" in done.stderr, (
                done.stderr
            )
        check_restore(cluster, location)
