"""The shard-aware JDBC driver in sdk/jdbc, on three replica sets of three.

Maven uses Debian's offline repository if that has PgJDBC, and Maven Central otherwise.
"""

import pathlib
import re
import shutil
import xml.etree.ElementTree as xml

import pytest

from tests.harness import drivers
from tests.harness.cluster import PASSWORD, USER, Cluster
from tests.harness.optional_dependencies import install_application
from tests.harness.paths import ROOT
from tests.harness.process import run

pytestmark = [pytest.mark.optional, pytest.mark.needs("mvn", "java")]

PROJECT = ROOT / "sdk/jdbc"
DEBIAN = pathlib.Path("/usr/share/maven-repo")
IS_OFFLINE = (DEBIAN / "org/postgresql/postgresql/debian").is_dir()
MAVEN = ["mvn", "--batch-mode", "--file", PROJECT / "pom.xml"]
if IS_OFFLINE:
    MAVEN += ["--offline", f"-Dmaven.repo.local={DEBIAN}", "-P", "debian"]
# Short runs are cheaper without the optimizing compiler.
JVM_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"


def jdbc_url(cluster, prefix="jdbc:basalt"):
    return f"{prefix}://127.0.0.1:{cluster.live().pg}/basalt?user={USER}&password={PASSWORD}"


@pytest.fixture(scope="module")
def cluster():
    with drivers.DriverCluster() as cluster:
        cluster.live().admin("ALTER SYSTEM SET default_placement = home;\n")
        yield cluster


@pytest.fixture(scope="module")
def jars():
    """Builds the driver, and returns its jar followed by those of its dependencies."""
    copied = PROJECT / "target/dependency"
    shutil.rmtree(PROJECT / "target", ignore_errors=True)
    goals = ["package"] if IS_OFFLINE else ["package", "dependency:copy-dependencies"]
    run(*MAVEN, "-DskipTests", *goals, env={"MAVEN_OPTS": JVM_OPTIONS})
    names = ["postgresql", "HikariCP", "slf4j-api", "junit4"]
    debian = [pathlib.Path(f"/usr/share/java/{name}.jar") for name in names]
    return [*PROJECT.glob("target/*.jar"), *(debian if IS_OFFLINE else copied.glob("*.jar"))]


@pytest.fixture(scope="module")
def java(jars):
    path = ":".join(map(str, [*jars, PROJECT / "target/test-classes"]))
    return ["java", *JVM_OPTIONS.split(), "-cp", path]


@pytest.fixture(scope="module")
def workloads(java):
    return [*java, "basalt.jdbc.Workloads"]


def test_junit(cluster, jars):
    env = {"BASALT_JDBC_URL": jdbc_url(cluster), "MAVEN_OPTS": JVM_OPTIONS}
    with Cluster(1) as other:
        env["BASALT_JDBC_OTHER_PORT"] = str(other.live().pg)
        run(*MAVEN, "surefire:test", env=env, timeout=1200)
    reports = [xml.parse(path).getroot() for path in PROJECT.glob("target/surefire-reports/*.xml")]
    assert reports and all(report.get("skipped") == "0" for report in reports)


def test_readme_example(cluster, java, tmp_path):
    [source] = re.findall(r"```java\n(.*?)```", (PROJECT / "README.md").read_text(), re.DOTALL)
    (tmp_path / "Transfer.java").write_text(source)
    cluster.reset_tables()
    assert run(*java, tmp_path / "Transfer.java", jdbc_url(cluster)) == "the balance is 1100\n"


def test_routing_follows_changes(cluster, workloads):
    print(drivers.check_routing(cluster, workloads))


def test_bank_survives_killed_leaders(cluster, workloads):
    print(drivers.check_bank(cluster, workloads))


def test_stopping_leader_fails_and_repeats_no_write(cluster, workloads):
    cluster.reset_tables()
    with drivers.Program(workloads, "writes", cluster.live().url()) as program:
        program.send(100)
        program.expect("done")
        for replica_set in ("default_1", "default_2"):
            leader = cluster.leader_of(replica_set)
            program.send(500)
            leader.stop()
            program.expect("done")
            leader.start()
            leader.wait_ready(drivers.TIMEOUT_SECONDS)
    cluster.wait_online(len(cluster.nodes), drivers.TIMEOUT_SECONDS)
    total = drivers.ACCOUNTS * drivers.OPENING_BALANCE + 1100
    assert cluster.query("SELECT sum(balance) FROM account") == [(total,)]


def test_hung_leader_is_abandoned(cluster, workloads):
    """A paused process keeps its connections open, so only the topology shows its failure."""
    leader = cluster.leader_of("default_3")
    with drivers.Program(workloads, "reads", leader.url()) as program:
        program.send(100)
        program.expect("done")
        leader.pause()
        try:
            program.send(100)
            program.expect("done")
        finally:
            leader.resume()
    cluster.wait_online(len(cluster.nodes), drivers.TIMEOUT_SECONDS)


def test_spark(cluster, jars, tmp_path):
    path = ":".join(str(jar) for jar in jars if re.match("basalt|postgresql", jar.name))
    arguments = f"--driver-class-path {path} --driver-java-options '{JVM_OPTIONS}' pyspark-shell"
    output = run(
        install_application("spark") / "python",
        pathlib.Path(__file__).with_name("spark_round_trip.py"),
        jdbc_url(cluster, "jdbc:postgresql+basalt"),
        env={"PYSPARK_SUBMIT_ARGS": arguments, "SPARK_LOCAL_IP": "127.0.0.1"},
        cwd=tmp_path,
        timeout=900,
    )
    assert output.split()[-1] == "5"
    assert cluster.query("SELECT count(*), sum(id) FROM event") == [(600, 179_700)]
