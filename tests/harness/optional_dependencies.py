"""Installs on first use the packages that only some tests need."""

import importlib
import shutil
import sys

from tests.harness.paths import ROOT
from tests.harness.process import run

NODE_VERSION_MIN = 26
REQUIREMENTS = ROOT / "tests/requirements"
CACHE = ROOT / "target/clients"


def pip(*arguments):
    """Runs pip in the current virtual environment."""
    if sys.prefix == sys.base_prefix:
        raise RuntimeError("not in a virtual environment; run the tests with tests/pytest")
    quiet = ["--quiet", "--disable-pip-version-check"]
    # Superset alone has more than a hundred dependencies.
    run(sys.executable, "-m", "pip", *quiet, *arguments, timeout=1800)


def install(group):
    """Installs requirements/GROUP.txt into the current virtual environment."""
    pip("install", "-r", REQUIREMENTS / f"{group}.txt")
    importlib.invalidate_caches()


def install_separately(group):
    """Installs exactly the packages in requirements/GROUP.txt into a directory and returns it."""
    pinned, directory = REQUIREMENTS / f"{group}.txt", CACHE / group
    installed = directory / "installed.txt"
    if not installed.exists() or installed.read_text() != pinned.read_text():
        shutil.rmtree(directory, ignore_errors=True)
        pip("install", "--no-deps", "--only-binary=:all:", "--target", directory, "-r", pinned)
        shutil.copy(pinned, installed)
    return directory


def install_application(name):
    """Installs requirements/apps/NAME.txt into a virtual environment and returns its `bin`."""
    pinned, directory = REQUIREMENTS / "apps" / f"{name}.txt", CACHE / "apps" / name
    installed = directory / "installed.txt"
    if not installed.exists() or installed.read_text() != pinned.read_text():
        run(sys.executable, "-m", "venv", "--clear", "--without-pip", directory)
        python = directory / "bin/python"
        pip("--python", python, "install", "--no-deps", "--no-compile", "-r", pinned)
        shutil.copy(pinned, installed)
    return directory / "bin"


def install_npm(name, packages):
    """Installs `package@version` specifications and returns their node_modules directory."""
    version = run("node", "--version").strip()
    if int(version.removeprefix("v").split(".")[0]) < NODE_VERSION_MIN:
        raise RuntimeError(f"the tests need Node.js {NODE_VERSION_MIN} or later, not {version}")
    directory = CACHE / name
    installed, pinned = directory / "installed.txt", "\n".join(packages)
    if not installed.exists() or installed.read_text() != pinned:
        directory.mkdir(parents=True, exist_ok=True)
        run("npm", "install", "--prefix", directory, "--no-fund", "--no-audit", *packages)
        installed.write_text(pinned)
    return directory / "node_modules"
