"""Lints the Python, Go, Java, JavaScript and shell files of the repository in the current
directory, and type-checks those that are not tests.

The files in exempt.txt predate these checks. They are listed, instead of being found in the
history, so that the result is the same in a shallow clone.
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

from tests.harness import optional_dependencies
from tests.harness.paths import ROOT
from tests.harness.process import run

HERE = pathlib.Path(__file__).parent
GO_PACKAGE = "go-nocgo=1.26"
NPM_PACKAGES = [
    "@eslint/js@10.0.1",
    "@types/node@26.6.13",
    "eslint@10.18.0",
    "globals@17.16.0",
    "typescript@7.1.2",
]
# The dependencies of the JDBC driver and its tests, from Debian.
JARS = [f"/usr/share/java/{name}.jar" for name in ("postgresql", "HikariCP", "junit4")]
# The scripts of the cluster page are concatenated, so each can use the names of the others.
PAGE = pathlib.Path("net/src/http/page")


def failure(*command, env=None):
    """Runs a program, and returns its output if it fails, or else an empty string."""
    environment = {**os.environ, **(env or {})}
    done = subprocess.run(command, text=True, capture_output=True, env=environment)
    return f"{done.stdout}{done.stderr}{command[0]} failed\n" if done.returncode else ""


def without_exempt(output, files):
    """Returns a compiler's `output` without the diagnostics for files other than `files`."""
    kept, is_kept, found_any = [], True, False
    for line in output.splitlines(keepends=True)[:-1]:
        if location := re.match(r"(?:vet: )?([^\s:(]+\.\w+)[:(]\d+", line):
            found_any, is_kept = True, pathlib.Path(os.path.relpath(location[1])) in files
        # Go precedes the diagnostics with the name of their package.
        if is_kept and not line.startswith("# "):
            kept.append(line)
    # Output without any location means that the compiler could not do its work.
    return "".join(kept) if found_any else output


def sources(files):
    return [path for path in files if not {"test", "tests"} & set(path.parts)]


def check_python(files):
    ruff = [sys.executable, "-m", "ruff"]
    options = ["--config", ROOT / "tests/pyproject.toml", "--config", f"src = ['{ROOT}']"]
    options += ["--no-cache", *files]
    yield failure(*ruff, "check", *options)
    yield failure(*ruff, "format", "--check", *options)
    if typed := sources(files):
        optional_dependencies.install("mypy")
        options = ["--strict", "--follow-imports=silent", "--explicit-package-bases"]
        cache = f"--cache-dir={ROOT}/target/mypy-cache"
        yield failure(sys.executable, "-m", "mypy", *options, cache, *typed)


def go_program():
    """Returns the `go` on PATH, or else one that it installs from conda-forge."""
    prefix = optional_dependencies.CACHE / GO_PACKAGE.replace("=", "-")
    if not shutil.which("go") and not prefix.exists():
        run("micromamba", "create", "--yes", "--prefix", prefix, "-c", "conda-forge", GO_PACKAGE)
    return shutil.which("go") or prefix / "bin/go"


def go_type_errors(output, files):
    """Returns the errors of gotype in `files`, except those that a missing module can cause."""
    patterns = [r"^\t", "^exit status"]
    if "could not import" in output:
        # A struct can embed a type of the missing module, whose fields are then unknown.
        patterns += ["could not import", "has no field or method"]
        # gotype takes the version in a path such as pgx/v5 for the name of the package.
        names = re.findall(r"could not import \S*/(\w+)/v\d+ ", output)
        patterns += [f"undefined: {name}$" for name in names]
    lines = without_exempt(output, files).splitlines(keepends=True)
    return "".join(line for line in lines if not re.search("|".join(patterns), line))


def check_go(files):
    """Checks the files without downloading modules, so any use of one is taken to be correct.

    `go vet` needs all imports. For the packages that import pgx, the nightly tests run it.
    """
    go, env = go_program(), {"GO111MODULE": "off", "CGO_ENABLED": "0"}
    goroot = pathlib.Path(run(go, "env", "GOROOT", env=env).strip())
    # The exit status of gofmt does not show a difference in all versions.
    gofmt = [pathlib.Path(go).with_name("gofmt"), "-d", *files]
    yield subprocess.run(gofmt, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout
    for directory in sorted({f"./{path.parent}" for path in files}):
        gotype = [go, "run", goroot / "src/go/types/gotype.go", "-e", "-t", directory]
        yield go_type_errors(failure(*gotype, env=env), files)
        if not failure(go, "list", "-deps", "-test", directory, env=env):
            yield without_exempt(failure(go, "vet", directory, env=env), files)


def check_java(files):
    yield failure("checkstyle", "-c", HERE / "checkstyle.xml", *files)
    # Other classes are read only for their declarations, so they cause no warnings.
    roots = os.pathsep.join(map(str, pathlib.Path().glob("sdk/*/src/*/java")))
    with tempfile.TemporaryDirectory() as classes:
        options = ["-Xlint:all,-path,-serial,-classfile", "-Werror", "-implicit:none", "-proc:none"]
        paths = ["-d", classes, "-sourcepath", roots, "-classpath", os.pathsep.join(JARS)]
        yield failure("javac", *options, *paths, *files)


def check_javascript(files):
    modules = optional_dependencies.install_npm("lint", NPM_PACKAGES)
    # The configuration imports packages, so it must be next to them.
    configuration = shutil.copy(HERE / "eslint.config.mjs", modules.parent)
    yield failure(modules / ".bin/eslint", "--config", configuration, "--max-warnings=0", *files)
    if typed := sources(files):
        options = ["--allowJs", "--checkJs", "--strict", "--noEmit", "--skipLibCheck"]
        options += ["--target", "esnext", "--module", "preserve", "--pretty", "false"]
        options += ["--types", "node", "--typeRoots", modules / "@types"]
        program = sorted({*typed, *PAGE.glob("*.js")})
        yield without_exempt(failure(modules / ".bin/tsc", *options, *program), typed)


def check_shell(files):
    yield failure("shellcheck", "--external-sources", *files)


CHECKS = {
    ".py": check_python,
    ".go": check_go,
    ".java": check_java,
    ".js": check_javascript,
    ".cjs": check_javascript,
    ".mjs": check_javascript,
    ".sh": check_shell,
    ".bash": check_shell,
}
INTERPRETERS = {"python": check_python, "node": check_javascript, "sh": check_shell}


def check_of(path):
    """Returns the check for a file by its suffix or its interpreter, or `None` if it has none."""
    if path.suffix:
        return CHECKS.get(path.suffix)
    with path.open("rb") as file:
        interpreter = re.match(rb"#!.*(python|node|sh)[\d.]*\b", file.readline(200))
    return INTERPRETERS[interpreter[1].decode()] if interpreter else None


def files_by_check(exempt):
    listed = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    groups = {}
    for path in map(pathlib.Path, sorted(set(listed.split("\0")) - exempt)):
        if path.is_file() and (check := check_of(path)):
            groups.setdefault(check, []).append(path)
    return groups


def main():
    groups = files_by_check(set((HERE / "exempt.txt").read_text().splitlines()))
    problems = "".join(text for check, files in groups.items() for text in check(files))
    print(problems or f"checked {sum(map(len, groups.values()))} files")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
