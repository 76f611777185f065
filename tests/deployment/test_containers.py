"""The image and the Compose file under podman."""

import functools
import resource

import pytest

from tests.deployment.image import DEPLOY, IMAGE, PROGRAMS, podman_command
from tests.deployment.sandbox import Sandbox, wait_for
from tests.harness.paths import server_binary

pytestmark = [pytest.mark.optional, pytest.mark.needs(*PROGRAMS, "curl")]

SOCKET = "unix:///run/podman.sock"
SETUP = """
    ALTER USER admin PASSWORD 'Secret-word1';
    CREATE TABLE item AS SELECT generate_series(1, 100) AS id;
"""


@pytest.fixture(scope="module")
def sandbox(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("podman")) as sandbox:
        yield sandbox


@pytest.fixture(scope="module")
def podman(images, sandbox):
    """Serves the Docker API at SOCKET, and returns a function that runs podman."""
    directory = sandbox.logs
    # The default limits can exceed those that this process may grant.
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    (directory / "containers.conf").write_text(
        f'[containers]\ndefault_ulimits = ["nofile={files}:{files}", "nproc=4096:4096"]\n'
        f'[network]\nnetwork_backend = "netavark"\nnetwork_config_dir = "{directory}/networks"\n'
    )
    command = ["env", f"CONTAINERS_CONF={directory}/containers.conf", *podman_command(directory)]
    podman = functools.partial(sandbox.run, *command)
    podman("load", f"--input={images}")
    sandbox.start("podman", *command, "system", "service", "--time=0", SOCKET)
    yield podman
    podman("rm", "--all", "--force", "--time=0")


def query(sandbox, port, statement):
    """Returns the last value that a statement prints through a published port."""
    url = f"postgres://admin:Secret-word1@127.0.0.1:{port}/basalt"
    return sandbox.run(server_binary(), "sql", url, "--csv", "-c", statement).split()[-1]


def wait_healthy(podman, *containers):
    # Without systemd, podman runs a health check only on request.
    for container in containers:
        wait_for(lambda: podman("healthcheck", "run", container) is not None)


def test_image_keeps_its_data_in_the_volume_and_stops_cleanly(podman, sandbox):
    def start():
        options = ["--publish=127.0.0.1:4400:4327", "--volume=single:/var/lib/basalt"]
        podman("run", "--detach", "--name=single", "--stop-timeout=45", *options, IMAGE)
        wait_healthy(podman, "single")

    start()
    assert podman("exec", "single", "id", "-u") == "10001\n"
    podman("exec", "--interactive", "single", "basalt", "admin", "admin.sock", input=SETUP)
    podman("stop", "single")
    assert podman("inspect", "--format={{.State.ExitCode}}", "single") == "0\n"
    podman("rm", "single")
    start()
    assert query(sandbox, 4400, "SELECT count(*) FROM item") == "100"


@pytest.mark.needs("docker-compose")
def test_compose_cluster_survives_a_crash_and_new_containers(podman, sandbox):
    def compose(*arguments, **options):
        command = ["docker-compose", f"--file={DEPLOY}/compose.yaml", *arguments]
        return sandbox.run(*command, env={"DOCKER_HOST": SOCKET, "BASALT_IMAGE": IMAGE}, **options)

    def start():
        compose("up", "--detach")
        wait_healthy(podman, "basalt-db1-1", "basalt-db2-1", "basalt-db3-1")
        wait_for(lambda: " 3/3 " in compose("exec", "-T", "db2", "basalt", "status"))

    wait_for(lambda: compose("ps"))
    start()
    compose("exec", "-T", "db1", "basalt", "admin", "admin.sock", input=SETUP)
    page = sandbox.run("curl", "-fsS", "--user", "admin:Secret-word1", "127.0.0.1:5329/metrics")
    assert "basalt_" in page

    compose("kill", "db1")
    wait_for(lambda: query(sandbox, 4328, "DELETE FROM item WHERE id > 60; SELECT 1"))
    compose("down")
    start()
    for port in (4327, 4328, 4329):
        assert query(sandbox, port, "SELECT count(*) FROM item") == "60"
