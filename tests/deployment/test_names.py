"""Instances that are known by DNS names, and whose IP addresses change as those of pods do."""

import pytest

from tests.deployment.sandbox import Sandbox, wait_for
from tests.harness.paths import server_binary

PROGRAMS = ["catatonit", "curl", "ip", "nsenter", "pgrep", "unshare"]
pytestmark = [pytest.mark.optional, pytest.mark.needs(*PROGRAMS)]


@pytest.mark.usefixtures("root")
def test_cluster_recovers_after_stale_names_have_led_to_the_wrong_instances(tmp_path):
    hosts, secret = tmp_path / "hosts", tmp_path / "secret"
    secret.write_text("0123456789abcdef" * 4)
    before = {"a": "127.0.0.11", "b": "127.0.0.12", "c": "127.0.0.13"}
    after = {"a": before["b"], "b": before["c"], "c": before["a"]}

    def publish(addresses):
        hosts.write_text("".join(f"{address} {name}\n" for name, address in addresses.items()))

    def start(addresses):
        for name, address in addresses.items():
            sandbox.start(
                name, "sh", "-c", f'echo $$ > /run/{name}.pid; exec "$@"', "sh",
                server_binary(), "run", f"--data-dir={tmp_path / name}",
                f"--listen={address}:3301", f"--advertise={name}:3301",
                f"--pg-listen={address}:4327", f"--http-listen={address}:5327",
                "--peer=a:3301,b:3301,c:3301", f"--cluster-secret-file={secret}",
                "--init-replication-factor=3",
            )  # fmt: skip

    def wait_ready():
        for name in before:
            wait_for(lambda: sandbox.run("curl", "-fsS", f"{name}:5327/health/ready"), 60)

    with Sandbox(tmp_path) as sandbox:
        publish(before)
        sandbox.run("mount", "--bind", hosts, "/etc/hosts")
        start(before)
        wait_ready()
        sandbox.shell("kill -9 $(cat /run/?.pid)")
        for process in sandbox.processes:
            process.wait(60)
        start(after)
        # The warning takes seconds to appear, by which time the instances have used the old names.
        wait_for(lambda: all("has no leader" in (tmp_path / f"{n}.log").read_text() for n in after))
        publish(after)
        wait_ready()
