"""The release archive, its installer, and the unit and shell completions in it."""

import functools
import http.server
import os
import re
import shlex
import shutil
import subprocess
import threading

import psycopg
import pytest

from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT, server_binary, simulator_binary

DEPLOY = ROOT / "server/deploy"
HOME = "ann's home"


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    """Builds the archive and returns its path."""
    directory = tmp_path_factory.mktemp("release")
    # Compressing the real binaries would take many seconds.
    for name, program in (("server", server_binary()), ("simulator", simulator_binary())):
        (directory / name).write_text(f'#!/bin/sh\nexec "{program}" "$@"\n')
    programs = ["--binary", "server", "--simulator", "simulator"]
    for output in ("first", "second"):
        printed = run(DEPLOY / "release.sh", *programs, "--output", output, cwd=directory)
    archive = directory / printed.strip()
    assert archive.read_bytes() == (directory / "first" / archive.name).read_bytes()
    run("sha256sum", "--check", f"{archive.name}.sha256", cwd=archive.parent)
    return archive


@pytest.fixture(scope="module")
def prefix(archive, tmp_path_factory):
    """Returns the directory into which the archive has been unpacked."""
    prefix = tmp_path_factory.mktemp("prefix")
    run("tar", "-xf", archive, "-C", prefix, "--strip-components=1")
    version = run(prefix / "bin/basalt", "version").split()[1]
    assert archive.name == f"basalt-{version}-linux-{os.uname().machine}.tar.gz"
    return prefix


def test_archive_has_the_files_that_the_guide_and_the_unit_name(prefix):
    text = (ROOT / "docs/operating/production.md").read_text() + (
        DEPLOY / "basalt.service"
    ).read_text()
    paths = set(re.findall(r"/usr/local/([\w./-]*\w)", text))
    assert len(paths) >= 4 and [path for path in paths if not (prefix / path).exists()] == []


@pytest.fixture
def install(archive, tmp_path):
    """Serves a copy of the archive in `site`, and returns a function that runs the installer."""
    shutil.copytree(archive.parent, tmp_path / "site")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path / "site")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()

        def install(version=archive.name.split("-")[1], **variables):
            url = f"http://127.0.0.1:{server.server_port}"
            command = ["sh", DEPLOY / "install.sh", "--url", url, "--version", version]
            environment = {"HOME": str(tmp_path / HOME), "PATH": "/usr/bin:/bin", **variables}
            return subprocess.run(command, capture_output=True, text=True, env=environment)

        yield install
        server.shutdown()


def files_in(directory):
    return {path.relative_to(directory) for path in directory.rglob("*")}


@pytest.mark.needs("curl")
def test_installer_provides_a_server_that_runs_the_demo(install, prefix, tmp_path):
    installed = tmp_path / HOME / ".local"
    for _ in range(2):
        done = install()
        assert done.returncode == 0, done.stderr
    assert files_in(installed) == files_in(prefix)
    assert "--fault-percent" in run(installed / "bin/basalt-sim", "serve", "--help")
    query = re.search(r"```sql\n(.*?)```", (ROOT / "README.md").read_text(), re.S)[1]
    assert "Toronto" in run("sh", "-c", done.stdout.splitlines()[-1], input=query)


@pytest.mark.needs("curl")
def test_installer_follows_linked_directories(install, prefix, tmp_path):
    installed, elsewhere = tmp_path / HOME / ".local", tmp_path / "elsewhere"
    installed.mkdir(parents=True)
    for directory in prefix.iterdir():
        (elsewhere / directory.name).mkdir(parents=True)
        (installed / directory.name).symlink_to(elsewhere / directory.name)
    done = install()
    assert done.returncode == 0, done.stderr
    assert files_in(elsewhere) == files_in(prefix)


@pytest.mark.needs("curl")
def test_installer_names_the_server_that_it_has_installed(install, prefix, tmp_path):
    def command(path):
        return shlex.split(install(PATH=f"{path}:/usr/bin:/bin").stdout.splitlines()[-1])

    own = tmp_path / HOME / ".local/bin"
    assert command(f"{own}:{prefix}/bin") == ["basalt", "demo"]
    assert command(f"{prefix}/bin:{own}") == [f"{own}/basalt", "demo"]


def test_installer_needs_a_home_or_a_prefix(install):
    done = install("0.0.1", HOME="")
    assert done.returncode == 1 and "use --prefix" in done.stderr


@pytest.mark.needs("curl")
@pytest.mark.parametrize("fault", ["damaged archive", "empty checksum", "unknown version"])
def test_installer_installs_nothing_after_a_bad_download(install, archive, tmp_path, fault):
    if fault == "damaged archive":
        # Unpacking ignores this, so only the checksum can detect it.
        (tmp_path / "site" / archive.name).write_bytes(archive.read_bytes() + bytes(1))
    elif fault == "empty checksum":
        (tmp_path / "site" / f"{archive.name}.sha256").write_text("")
    done = install("0.0.1") if fault == "unknown version" else install()
    cause = "could not download" if fault == "unknown version" else "does not match its checksum"
    assert done.returncode == 1 and cause in done.stderr
    assert files_in(tmp_path / HOME / ".local") == set()


def test_bash_completes_commands_and_flags(prefix):
    def complete(*words):
        script = f"""
            source {prefix}/share/bash-completion/completions/basalt
            COMP_WORDS=({" ".join(words)}) COMP_CWORD={len(words) - 1}
            _basalt basalt {words[-1]} {words[-2]}
            echo "${{COMPREPLY[@]}}" """
        return run("bash", "-c", script).split()

    assert complete("basalt", "sta") == ["status"]
    assert complete("basalt", "run", "--tls-r") == ["--tls-required"]


@pytest.mark.needs("systemd-analyze")
def test_systemd_accepts_the_unit(prefix, tmp_path):
    unit = (prefix / "lib/systemd/system/basalt.service").read_text()
    # The programs that the unit names must exist.
    unit = unit.replace("/usr/local", str(prefix)).replace("/bin/kill", "/bin/true")
    (tmp_path / "basalt.service").write_text(unit)
    # An unknown key is only a warning.
    assert "basalt.service" not in run("systemd-analyze", "verify", tmp_path / "basalt.service")


@pytest.mark.needs("systemd-analyze")
def test_systemd_accepts_the_backup_units(prefix, tmp_path):
    for unit in (prefix / "lib/systemd/system").glob("basalt-backup*"):
        (tmp_path / unit.name).write_text(unit.read_text().replace("/usr/local", str(prefix)))
    units = sorted(tmp_path.iterdir())
    assert len(units) == 4 and "basalt-backup" not in run("systemd-analyze", "verify", *units)


def test_backup_units_back_up_verify_and_prune(tmp_path):
    def start(unit, **settings):
        """Runs the commands of a unit, whose variables expand as in a shell."""
        commands = re.findall(r"^ExecStart=(.*)", (DEPLOY / unit).read_text(), re.M)
        lines = [f". {DEPLOY}/backup.env", *(f"{k}={v}" for k, v in settings.items()), *commands]
        script = "\n".join(lines).replace("/usr/local/bin/basalt", str(server_binary()))
        run("sh", "-ec", script.replace("/var/lib/basalt-backup", str(tmp_path)))

    with Cluster(1) as source, Cluster(1) as target:
        node, location = source.nodes[0], tmp_path / "backups"
        settings = {"CONNECT": node.directory / "admin.sock", "LOCATION": location, "KEEP": 2}
        node.admin("CREATE TABLE t (n int); GRANT SELECT ON t TO PUBLIC;")
        for number, kind in enumerate(["", "-full", "-full", ""]):
            node.admin(f"INSERT INTO t VALUES ({number});")
            start(f"basalt-backup{kind}.service", **settings)
        assert len(list(location.iterdir())) == 2, run(
            node.binary, "backup", "list", "--from", location
        )
        socket = target.nodes[0].directory / "admin.sock"
        restore = ["restore", "--connect", socket, "--from", location]
        run(node.binary, *restore, "--database", "basalt", "--as", "copy")
        with psycopg.connect(target.nodes[0].url(), dbname="copy") as db:
            assert db.execute("SELECT count(*) FROM t").fetchone() == (4,)
