"""Running applications, and the small programs in programs/ that use them."""

import contextlib
import pathlib
import shutil
import subprocess
import tempfile
import time
import urllib.request

from tests.harness.optional_dependencies import install_application, install_npm
from tests.harness.process import run

PROGRAMS = pathlib.Path(__file__).with_name("programs")
PG = "pg@8.23.1"


def run_python(application, program, database, directory):
    """Runs programs/PROGRAM.py in an application's environment and returns its output."""
    python = install_application(application) / "python"
    env = {"URL": database.url()}
    return run(python, PROGRAMS / f"{program}.py", cwd=directory, env=env, timeout=900)


def node_project(name, packages, directory):
    """Makes `packages` importable in `directory`, and returns the directory of their commands."""
    modules = install_npm(f"apps/{name}", [PG, *packages])
    (directory / "node_modules").symlink_to(modules)
    return modules / ".bin"


def run_node(program, packages, database, directory, **env):
    """Runs programs/PROGRAM.mjs with `packages` installed and returns its output."""
    node_project(program, packages, directory)
    script = shutil.copy(PROGRAMS / f"{program}.mjs", directory)
    return run("node", script, cwd=directory, env={"URL": database.url(), **env})


def write_files(directory, files):
    """Writes each text of a dictionary to its relative path."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


@contextlib.contextmanager
def http_server(command, ready_url, seconds=300, **options):
    """Runs a server until the context ends, and waits until it answers at `ready_url`."""
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, **options)
        try:
            end = time.monotonic() + seconds
            while not answers(ready_url):
                assert process.poll() is None, f"{command[0]} has exited"
                assert time.monotonic() < end, f"{command[0]} does not answer"
                time.sleep(0.2)
            yield
        finally:
            process.kill()
            process.wait()
            log.seek(0)
            print(log.read()[-10_000:])


def answers(url):
    try:
        with urllib.request.urlopen(url, timeout=30):
            return True
    except OSError:
        return False
