"""Encrypted backups, checked with the `age` program."""

import shutil
import subprocess

import pytest

from tests.cluster.test_backup import basalt, empty_cluster, sockets
from tests.harness.paths import server_binary
from tests.harness.process import run
from tests.harness.replication import wait_for

pytestmark = pytest.mark.needs("age", "age-keygen")

# The text has no repetitions, so compression alone would leave it readable.
SECRET = "Qx7-confidential-Zk3"
TABLE = f"""
    CREATE TABLE note (id int PRIMARY KEY, text text) DISTRIBUTED BY (id);
    INSERT INTO note SELECT g, md5(g::text) FROM generate_series(1, 9999) g;
    INSERT INTO note VALUES (0, '{SECRET}');
"""


def new_key(path):
    """Writes an identity to `path`, and returns its recipient."""
    run("age-keygen", "-o", path)
    return run("age-keygen", "-y", path).strip()


def contents(location):
    return {path: path.read_bytes() for path in location.glob("*/*")}


def test_backup_needs_only_recipients_and_restore_needs_an_identity(tmp_path):
    first, second, other = (new_key(tmp_path / name) for name in ("first", "second", "other"))
    location = tmp_path / "backups"
    with empty_cluster() as source, empty_cluster() as target:
        backup = ["backup", "--to", location, "--incremental", *sockets(source)]
        source.live().admin(TABLE)
        basalt(*backup, "--recipient", first, "--recipient", second)
        source.live().admin(f"INSERT INTO note VALUES (-1, '{SECRET}');\n")
        basalt(*backup, "--recipient", second, "--recipient", first)
        assert len(list(location.iterdir())) == 1
        assert "yes" in basalt("backup", "list", "--from", location)

        # A wrong key changes neither the backup nor the target.
        stored = contents(location)
        secret_key = (tmp_path / "first").read_text().splitlines()[-1]
        for keys, message in [
            ([], "is encrypted for"),
            ([other], "is encrypted for"),
            ([first[:-1]], "X25519 public key"),
            ([secret_key], "X25519 public key"),
        ]:
            with pytest.raises(RuntimeError, match=message) as error:
                basalt(*backup, *(f"--recipient={key}" for key in keys))
            assert secret_key.lower() not in str(error.value).lower()
        assert contents(location) == stored
        restore = ["restore", "--from", location, *sockets(target)]
        for keys in ([], ["--identity", tmp_path / "other"]):
            with pytest.raises(RuntimeError, match="no identity matches"):
                basalt(*restore, *keys)
        assert target.live().value("SELECT pg_is_in_recovery()::text") == "false"

        # Each program reads the files of the other.
        assert not any(SECRET.encode() in file for file in stored.values())
        plain, again = (shutil.copytree(location, tmp_path / name) for name in ("plain", "again"))
        for path in [*location.glob("*/data-*"), *location.glob("*/rows-*")]:
            name = path.relative_to(location)
            run("age", "-d", "-i", tmp_path / "second", "-o", plain / name, path)
            run("age", "-r", other, "-o", again / name, plain / name)
        assert any(SECRET.encode() in file for file in contents(plain).values())
        assert "intact" in basalt("backup", "verify", "--from", plain)
        verify = ["backup", "verify", "--from", again, "--identity", tmp_path / "other"]
        assert "intact" in basalt(*verify)
        rows = next(again.glob("*/rows-*"))
        rows.write_bytes(rows.read_bytes()[:-1])
        with pytest.raises(RuntimeError, match="cannot be decrypted"):
            basalt(*verify)

        basalt(*restore, "--identity", tmp_path / "first")
        query = "SELECT md5(string_agg(id || text, '' ORDER BY id)) FROM note"
        assert target.live().value(query) == source.live().value(query)

        # A new key starts a new backup, and the old one can be deleted without any key.
        basalt(*backup, "--full", "--recipient", other)
        assert "Deleted" in basalt("backup", "prune", "--from", location, "--keep", "1")
        assert len(list(location.iterdir())) == 1
        assert "intact" in basalt("backup", "verify", "--from", location, *verify[-2:])


def test_continuous_backup_is_encrypted_and_an_interrupted_copy_starts_over(tmp_path):
    recipient, location = new_key(tmp_path / "key"), tmp_path / "backups"
    with empty_cluster() as source, empty_cluster() as target:
        backup = ["backup", "--to", location, "--recipient", recipient, *sockets(source)]
        source.live().admin(TABLE)
        basalt(*backup, "--incremental")
        # This is the state after a command that was killed during its copy.
        (interrupted,) = location.iterdir()
        for path in interrupted.iterdir():
            if path.name == "complete" or path.match("data-*") and not path.match("*0001"):
                path.unlink()
        assert "incomplete" in basalt("backup", "list", "--from", location)

        with subprocess.Popen([server_binary(), *backup, "--continuous"]) as process:
            try:
                wait_for((interrupted / "closed").exists)
                source.live().admin(f"INSERT INTO note VALUES (-1, '{SECRET}');\n")
                end = source.live().value("SELECT now()")
                source.live().admin("DELETE FROM note WHERE id = 1;\n")
                query = f"SELECT (last_backup_time >= '{end}')::text FROM basalt_stat_backup"
                wait_for(lambda: source.live().value(query), "true")
            finally:
                process.kill()
        assert not any(SECRET.encode() in file for file in contents(location).values())
        basalt("restore", "--from", location, "--identity", tmp_path / "key", *sockets(target))
        assert target.live().value("SELECT text FROM note WHERE id = -1") == SECRET


def test_damaged_backup_is_replaced_and_never_by_an_unencrypted_one(tmp_path):
    recipient, location = new_key(tmp_path / "key"), tmp_path / "backups"
    with empty_cluster() as source:
        backup = ["backup", "--to", location, "--incremental", *sockets(source)]
        source.live().admin(TABLE)
        basalt(*backup, "--recipient", recipient)
        last = max(location.glob("*/data-*"))
        intact = last.read_bytes()
        for damaged in (b"", intact[:-1], intact[:-1] + bytes([intact[-1] ^ 1])):
            last.write_bytes(damaged)
            with pytest.raises(RuntimeError, match="is encrypted for"):
                basalt(*backup)
            assert "damaged" in basalt("backup", "list", "--from", location)
        basalt(*backup, "--recipient", recipient)

    # A command that is killed while it writes an object leaves such a file.
    (last.parent / "rows-0#1").write_bytes(b"unfinished")
    basalt("backup", "prune", "--from", location, "--keep", "1")
    assert not last.parent.exists()
    assert "intact" in basalt("backup", "verify", "--from", location, f"--identity={tmp_path}/key")


def test_key_in_place_of_its_path_is_not_printed(tmp_path):
    new_key(tmp_path / "key")
    key = (tmp_path / "key").read_text().splitlines()[-1]
    with pytest.raises(RuntimeError, match="--identity") as error:
        basalt("backup", "verify", "--from", tmp_path, "--identity", key)
    assert key not in str(error.value)
