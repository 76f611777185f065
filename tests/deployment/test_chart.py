"""The checks of the Helm chart's values, and of the workflows. They need no Kubernetes."""

import json
import os
import re

import pytest

from tests.deployment.image import DEPLOY
from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT, server_binary
from tests.harness.process import run

pytestmark = pytest.mark.optional


def render(values, release="db"):
    settings = f"--set=image.repository=basalt,{values}"
    return run("helm", "template", release, DEPLOY / "helm", settings)


@pytest.mark.needs("helm")
@pytest.mark.parametrize(
    ("values", "error"),
    [
        ("image.repository=", "image.repository is required"),
        ("tiers.default.replicas=3", "replicas"),
        ("tiers.default.memory=8G", "memory"),
        ("tiers.Cold_1.replicaSets=1", "Cold_1"),
        ("defaultTier=hot", "tiers has no such key"),
        ("tiers.default.replicaSets=2", "must list exactly 3 zones"),
        ("tiers.default.zones={a,b,c,d}", "must list exactly 3 zones"),
        ("tiers.default.zones={a,b,c},zoneLabel=", "zoneLabel is empty"),
        (f"tiers.{'a' * 43}.replicaSets=1", "longer than 52 characters"),
        ("backup.enabled=true", "exactly one of backup.url and backup.existingClaim"),
    ],
)
def test_wrong_values_are_rejected(values, error):
    with pytest.raises(RuntimeError, match=error):
        render(values)


@pytest.mark.needs("helm")
def test_existing_secrets_make_the_output_repeatable():
    values = "existingSecret=own,tls.existingSecret=own-tls,backup.enabled=true,backup.url=s3://b/p"
    assert "kind: Secret" not in render(values)
    assert render(values) == render(values)


@pytest.mark.needs("helm")
def test_default_tier_can_be_replaced():
    text = render("tiers.default=null,tiers.hot.replicationFactor=2,defaultTier=hot")
    assert "db-basalt-hot-1." in text and "db-basalt-default" not in text


@pytest.mark.needs("helm")
def test_empty_values_of_a_tier_override_the_defaults():
    defaults = "tierDefaults.definition.can_vote=true,tierDefaults.priorityClassName=high"
    definition = "tiers.default.definition.can_vote=false,tiers.default.definition.bucket_count=0"
    text = render(f"{defaults},{definition},tiers.default.priorityClassName=").replace("\\", "")
    assert '{"bucket_count":0,"can_vote":false,"replication_factor":3}' in text
    assert "priorityClassName" not in text


@pytest.mark.needs("helm")
@pytest.mark.parametrize("choice", ["true", "false"])
def test_arbiters_get_the_choice_of_degraded_writes(choice):
    text = render(f"tiers.third.definition.arbiter=true,tiers.third.degradedWrites={choice}")
    assert re.findall(r'BASALT_INIT_DEGRADED_WRITES\n +value: "(.*)"', text) == [choice]


@pytest.mark.needs("helm", "curl")
@pytest.mark.parametrize("proxy", ["", "http://127.0.0.1:1"])
def test_backup_logs_in_with_the_password_that_the_first_pod_sets(tmp_path, proxy):
    # A Secret that is made from a file usually ends with a newline.
    password = "It's a $(word); \\1\n"
    (tmp_path / "admin-password").write_text(password)
    (tmp_path / "basalt").symlink_to(server_binary().resolve())
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PGPASSWORD": password}
    with Cluster(1) as cluster:
        node = cluster.live()
        (tmp_path / "data").symlink_to(node.directory)
        script = (DEPLOY / "helm/scripts/run.sh").read_text().partition("\n}\n")[0]
        script = script.replace(":5327", f":{node.http}").replace("/etc/basalt/secret/", "")
        run("timeout", "20", "sh", "-c", f"{script}\n}}\nset_initial_password", cwd=tmp_path,
            env=env | {"http_proxy": proxy, "no_proxy": "", "NO_PROXY": ""})  # fmt: skip

        text = render("backup.enabled=true,backup.url=s3://b/p")
        command = re.search(r"- name: backup\n +command: (.*)", text)
        entry_point = json.loads(command[1]) if command else []
        url = f"postgres://admin@127.0.0.1:{node.pg}/postgres"
        run(*entry_point, "basalt", "backup", "--to", tmp_path / "to", "--connect", url, env=env)


@pytest.mark.needs("actionlint")
def test_workflows_are_valid():
    run("actionlint", cwd=ROOT)
