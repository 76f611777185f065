"""The release archive, and the unit and shell completions in it."""

import os
import re
import subprocess

import pytest

from tests.harness.paths import ROOT, server_binary

DEPLOY = ROOT / "server/deploy"


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def prefix(tmp_path_factory):
    """Builds the archive and returns the directory into which it has been unpacked."""
    directory = tmp_path_factory.mktemp("release")
    # Compressing the real binary would take many seconds.
    stand_in = directory / "server"
    stand_in.write_text(f'#!/bin/sh\nexec "{server_binary()}" "$@"\n')
    for output in ("first", "second"):
        printed = run(
            DEPLOY / "release.sh", "--binary", "server", "--output", output, cwd=directory
        )
    archive = directory / printed.strip()
    assert archive.read_bytes() == (directory / "first" / archive.name).read_bytes()
    run("sha256sum", "--check", f"{archive.name}.sha256", cwd=archive.parent)
    prefix = directory / "prefix"
    prefix.mkdir()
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
