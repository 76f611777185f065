"""Where tests keep the drivers and sources that they fetch, and how they fetch them."""

import pathlib
import subprocess
import venv

from cluster import ROOT

HERE = pathlib.Path(__file__).resolve().parent
CACHE = ROOT / "target/clients"
VENV = ROOT / "target/venv"
PYTHON = VENV / "bin/python"
SECONDS = 300


class SetupFailed(Exception):
    """A driver could not be fetched: a failure, not a skip."""


def setup(*command, folder=None):
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=SECONDS)
    if done.returncode != 0:
        raise SetupFailed(f"{' '.join(map(str, command[:5]))}: {(done.stdout + done.stderr)[-300:]}")
    return done.stdout.strip()


def pip(*arguments):
    if not PYTHON.exists():
        venv.create(VENV, with_pip=True)
    setup(PYTHON, "-m", "pip", "--quiet", "--disable-pip-version-check", *arguments)
