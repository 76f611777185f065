"""Plants an error in a new file of each language, which the lint step of `.ci/run` must report."""

import subprocess
import sys

import pytest

from tests.ci import lint
from tests.harness.paths import ROOT
from tests.harness.process import run

pytestmark = pytest.mark.needs("git", "npm", "javac", "checkstyle", "shellcheck")

JAVA = "sdk/jdbc/src/main/java/New.java"
JAVA_TEST = "sdk/jdbc/src/test/java/NewTest.java"
PGX = 'package driver\n\nimport "github.com/jackc/pgx/v5"\n\nvar rows pgx.Rows\n'
CORRECT = {
    "tools/new.py": "def double(n: int) -> int:\n    return 2 * n\n",
    "tests/test_new.py": "def double(n):\n    return 2 * n\n",
    "sdk/go/new.go": PGX,
    JAVA: "class New {\n  org.postgresql.Driver driver;\n}\n",
    JAVA_TEST: "class NewTest {\n  @org.junit.Test\n  public void test() {\n    new New();\n  }\n}",
    "net/src/http/page/new.js": "/** @param {number} n */\nconst double = n => 2 * n;\n",
    "net/src/http/page/other.js": "document.title = String(double(1));\n",
    "tests/new.mjs": "export const double = n => 2 * n;\n",
    "tools/new": '#!/bin/sh\necho "$1"\n',
}
# The path and contents of each faulty file, and a part of the message for it.
PLANTED = {
    "python-lint": ("tests/test_new.py", "import os\n", "F401"),
    "python-format": ("tools/new.py", "n  = 1\n", "would be reformatted"),
    "python-type": ("tools/new.py", 'n: int = "1"\n', "[assignment]"),
    "python-annotation": ("tools/new.py", "def f(n):\n    return n\n", "[no-untyped-def]"),
    "go-lint": ("tool/new_test.go", "package tool\n\nfunc f(n int) { n = n }\n", "self-assignment"),
    "go-format": ("sdk/go/new.go", "package  driver\n", "-package  driver"),
    "go-type": ("sdk/go/new.go", f'{PGX}\nvar n int = "1"\n', "cannot use"),
    "java-lint": (JAVA_TEST, "import java.util.List;\nclass NewTest {}\n", "UnusedImports"),
    "java-warning": (JAVA, "class New {\n  java.util.List list;\n}\n", "rawtypes"),
    "java-type": (JAVA, 'class New {\n  int n = "1";\n}\n', "incompatible types"),
    "javascript-lint": ("tests/new.mjs", "const n = 1;\n", "no-unused-vars"),
    "javascript-type": ("net/src/http/page/new.js", 'Math.abs("1");\n', "TS2345"),
    "shell-suffix": ("tests/new.sh", "#!/bin/sh\nrm $1\n", "SC2086"),
    "shell-interpreter": ("tools/new", "#!/usr/bin/env bash\nrm $1\n", "SC2086"),
}


def check(directory, files):
    """Runs the step in a new repository that has `files`, and returns its status and output."""
    run("git", "init", directory)
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    program = f"import sys; sys.path[0] = {str(ROOT)!r}; from tests.ci import lint; "
    command = [sys.executable, "-c", f"{program}sys.exit(lint.main())"]
    done = subprocess.run(command, cwd=directory, text=True, capture_output=True)
    assert done.stderr == ""
    return done.returncode, done.stdout


def test_correct_files_pass(tmp_path):
    assert check(tmp_path, CORRECT) == (0, f"checked {len(CORRECT)} files\n")


@pytest.mark.parametrize("fault", PLANTED)
def test_planted_error_fails(tmp_path, fault):
    name, text, message = PLANTED[fault]
    status, output = check(tmp_path, {name: text})
    assert status == 1 and message in output, output


def test_errors_in_exempt_neighbors_are_ignored(tmp_path):
    files = {
        "net/src/http/page/main.js": 'Math.abs("1");\n',
        "net/src/http/page/new.js": "Math.abs(1);\n",
        "sdk/go/bucket.go": 'package driver\n\nvar n int = "1"\n',
        "sdk/go/new.go": "package driver\n",
    }
    assert check(tmp_path, files) == (0, "checked 2 files\n")


def test_exempt_files_exist():
    """A stale entry would exempt a new file of the same name."""
    names = (lint.HERE / "exempt.txt").read_text().splitlines()
    assert [name for name in names if not (ROOT / name).exists()] == []
