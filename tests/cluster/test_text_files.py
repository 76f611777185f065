"""Files as Windows editors save them: with a byte order mark, CRLF and no final newline."""

import subprocess

import pytest

from tests.harness.cluster import Cluster
from tests.harness.paths import server_binary
from tests.harness.plugins import install_testbed

pytestmark = pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])


def save(path, text, encoding):
    path.write_text(text.rstrip("\n"), encoding=encoding, newline="\r\n")
    return str(path)


def test_server_reads_its_configuration_rules_secret_and_manifests(encoding, tmp_path):
    install_testbed(tmp_path / "share")
    manifest = min(tmp_path.glob("share/testbed/*/manifest.yaml"))
    for path in [manifest, *manifest.parent.rglob("*.sql")]:
        save(path, path.read_text(), encoding)
    cluster = Cluster(1)
    node = cluster.nodes[0]
    save(node.secret, "a" * 64, encoding)
    rules = "local all all trust\nhost all all all scram-sha-256"
    node.flags = [
        *["--config", save(tmp_path / "c.yaml", "instance:\n  name: café", encoding)],
        *["--hba-file", save(tmp_path / "hba.conf", rules, encoding)],
        *["--share-dir", str(tmp_path / "share")],
    ]
    with cluster:
        assert node.value("SELECT name FROM _pico_instance") == "café"
        version = manifest.parent.name
        node.admin(f"CREATE PLUGIN testbed {version}; ALTER PLUGIN testbed MIGRATE TO {version};")
        assert node.value("SELECT version FROM _pico_plugin") == version
        assert "café" in cluster.command("status")


def test_shell_reads_a_script(encoding):
    with Cluster(1) as cluster:
        command = [server_binary(), "admin", cluster.live().directory / "admin.sock"]
        script = "SELECT 'caf' || 'é';\r\n".encode(encoding)
        done = subprocess.run(command, input=script, capture_output=True, check=True)
    assert "café" in done.stdout.decode()
