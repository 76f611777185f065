"""The Go driver in sdk/go, with pgx from GOPATH if that has it, and otherwise as a module."""

import os
import pathlib
import re
import shutil

import psycopg
import pytest

from tests.cluster.test_tls import Authority, tls_files
from tests.harness import drivers
from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.harness.process import run

pytestmark = [pytest.mark.optional, pytest.mark.needs("go")]


class Module:
    """A copy of the driver, because resolving its dependencies writes go.sum."""

    def __init__(self, directory):
        self.path = shutil.copytree(ROOT / "sdk/go", directory / "src/example.org/basalt")
        shutil.copytree(ROOT / "sdk/bucket", self.path.with_name("bucket"))
        gopath = os.environ.get("GOPATH", "")
        roots = map(pathlib.Path, gopath.split(os.pathsep))
        if any((root / "src/github.com/jackc/pgx/v5").is_dir() for root in roots):
            self.env = {"GO111MODULE": "off", "GOPATH": f"{directory}{os.pathsep}{gopath}"}
        else:
            self.env = {"GOFLAGS": "-mod=mod"}
        # The race detector needs cgo.
        self.race = ["-race"] if self.go("env", "CGO_ENABLED").strip() == "1" else []

    def go(self, *arguments, **env):
        return run("go", *arguments, cwd=self.path, env=self.env | env, timeout=900)


@pytest.fixture(scope="module")
def module(tmp_path_factory):
    return Module(tmp_path_factory.mktemp("go"))


@pytest.fixture(scope="module")
def command(module):
    module.go("build", *module.race, "-o", "workload", "./internal/workload")
    return [module.path / "workload"]


@pytest.fixture(scope="module")
def cluster():
    with drivers.DriverCluster() as cluster:
        cluster.live().admin("ALTER SYSTEM SET default_placement = home;\n")
        yield cluster


def test_format_and_vet(module):
    assert run("gofmt", "-l", ROOT / "sdk/go") == ""
    module.go("vet", "./...")


def test_go_suite(module, cluster):
    with Cluster(1) as other:
        urls = {"BASALT_URL": cluster.live().url(), "BASALT_OTHER_URL": other.live().url()}
        assert "SKIP" not in module.go("test", *module.race, "-count=1", "-v", ".", **urls)


def test_readme_example(module, cluster):
    readme = (module.path / "README.md").read_text()
    (module.path / "readme").mkdir()
    (module.path / "readme/main.go").write_text(re.search(r"```go\n(.*?)```", readme, re.S)[1])
    cluster.reset_tables()
    output = module.go("run", *module.race, "./readme", DATABASE_URL=cluster.live().url())
    assert output == f"the balance is {drivers.OPENING_BALANCE + 10}\n"


def test_routing(cluster, command):
    print(drivers.check_routing(cluster, command))


def test_bank(cluster, command):
    outcomes = drivers.check_bank(cluster, command)
    print(outcomes)
    assert outcomes["failed"] == 0


def test_hung_leader_is_abandoned(cluster, command, monkeypatch):
    node = cluster.leader_of("default_1")
    with drivers.Program(command, "keyed", node.url()) as program:
        program.expect("ready")
        cluster.wait_until_routed(program)
        node.pause()
        try:
            monkeypatch.setattr(node, "alive", lambda: False)
            cluster.leader_of("default_1")
            cluster.wait_until_routed(program)
        finally:
            monkeypatch.undo()
            node.resume()
    cluster.wait_online(len(cluster.nodes))


def test_rolling_restart_causes_no_error(cluster, command):
    with drivers.Program(command, "bank", cluster.live().url()) as program:
        for node in cluster.nodes:
            seen = len(program.lines)
            drivers.wait_until(lambda: len(program.lines) > seen + 20)
            node.stop()
            node.start()
            node.wait_ready(drivers.TIMEOUT_SECONDS)
            cluster.wait_online(len(cluster.nodes))
    assert [line for line in program.lines if not line.startswith("committed")] == []


@pytest.mark.needs("openssl")
def test_discovered_instances_are_reached_with_tls(command, tmp_path):
    trusted, unrelated = Authority(tmp_path, "trusted"), Authority(tmp_path, "unrelated")
    cluster = Cluster(2, factor=1)
    for node in cluster.nodes:
        certificate, key = tls_files(node)
        trusted.sign(certificate, key)
        node.flags = ["--tls-cert", certificate, "--tls-key", key, "--tls-ca", trusted.certificate]
    with cluster, psycopg.connect(cluster.live().url(), autocommit=True) as connection:
        cluster.wait_balanced()
        connection.execute(drivers.SCHEMA)
        url = cluster.live().url().replace("127.0.0.1", "localhost") + "?sslmode=verify-full"
        with drivers.Program(command, "reads", f"{url}&sslrootcert={trusted.certificate}") as reads:
            reads.send(100)
            reads.expect("done")
            plain = "SELECT count(*) FILTER (WHERE NOT ssl), count(*) > 2 FROM pg_stat_ssl"
            assert connection.execute(plain).fetchone() == (0, True)
        forwarded = (
            "SELECT sum(forwarded_statements), sum(local_statements) FROM basalt_stat_routing"
        )
        assert connection.execute(forwarded).fetchone() == (0, 100)
        with pytest.raises(RuntimeError, match="unknown authority"):
            run(*command, "reads", f"{url}&sslrootcert={unrelated.certificate}", input="")
