"""The simulator replays the recorded inputs of real nodes and must produce the same outputs."""

import stat
import subprocess

import pytest

from tests.harness.cluster import Cluster
from tests.harness.paths import simulator_binary

ROWS = 200
EXIT_INVALID_INPUT = 64


def replay(path):
    """Replays a file or directory and returns the exit status and the output."""
    done = subprocess.run(
        [simulator_binary(), "replay", path], text=True, capture_output=True, timeout=120
    )
    return done.returncode, done.stdout + done.stderr


@pytest.fixture(scope="module")
def recordings():
    """Records three nodes, one of which is killed and restarted, and yields the directory."""
    cluster = Cluster(3)
    directory = cluster.directory / "recordings"
    for node in cluster.nodes:
        node.flags = ["--record", directory / node.directory.name]
    with cluster:
        first, second, third = cluster.nodes
        first.admin("CREATE TABLE t (id INT PRIMARY KEY, word TEXT);")
        for k in range(ROWS):
            node = second if k % 2 else first
            node.admin(f"INSERT INTO t VALUES ({k}, 'word {k}');")
            if k == ROWS // 2:
                third.kill()
                third.start()
        third.wait_ready()
        for node in cluster.nodes:
            assert node.value("SELECT count(*) FROM t") == str(ROWS), f"node {node.number}"
        for node in cluster.nodes:
            node.stop()
        yield directory


@pytest.fixture
def contents(recordings):
    """Returns the bytes of the first node's recording."""
    return min(recordings.glob("*/*.flight")).read_bytes()


@pytest.fixture
def replay_bytes(tmp_path):
    def replay_bytes(data):
        file = tmp_path / "modified.flight"
        file.write_bytes(data)
        return replay(file)

    return replay_bytes


def test_each_recording_replays_identically(recordings):
    files = sorted(recordings.glob("*/*.flight"))
    assert len(files) == 4, "expected one recording per process start"
    for file in files:
        assert stat.S_IMODE(file.stat().st_mode) == 0o600, file
        status, output = replay(file)
        assert status == 0 and ": same" in output, f"{file}: {output}"


def test_directory(recordings):
    status, output = replay(recordings / "i3")
    assert status == 0 and output.count(": same") == 2, output


def test_truncated_recording(contents, replay_bytes):
    # Truncation at a record boundary is undetectable, so try two adjacent lengths.
    length = len(contents) * 2 // 3
    results = [replay_bytes(contents[:end]) for end in (length, length - 1)]
    assert all(status == 0 for status, _ in results), results
    assert any("has no end" in output for _, output in results), results


def test_corrupt_recording(contents, replay_bytes):
    corrupt = bytearray(contents)
    corrupt[len(corrupt) // 2] ^= 1
    status, output = replay_bytes(corrupt)
    assert status == EXIT_INVALID_INPUT and "at byte" in output, output


def test_file_of_another_format(replay_bytes):
    status, output = replay_bytes(b"something else")
    assert status == EXIT_INVALID_INPUT and "invalid magic number" in output, output
