"""The Helm chart on a Kubernetes cluster that runs its pods.

The tests share one release, in a namespace that enforces the restricted Pod Security Standard. Each
leaves it healthy, with the rows of the table `item`.
"""

import base64
import contextlib
import itertools
import json
import threading

import pytest

from tests.deployment import image, kubernetes
from tests.deployment.kubernetes import ZONES, Kubernetes
from tests.deployment.sandbox import Sandbox, wait_for
from tests.harness.paths import server_binary

pytestmark = [pytest.mark.optional, pytest.mark.needs(*image.PROGRAMS, *kubernetes.PROGRAMS)]

CHART = image.DEPLOY / "helm"
SEEDS = [f"basalt-default-{number}" for number in range(3)]
ROWS = "1000"


class Release:
    """A release of the chart in the default namespace. Change `values` before an upgrade."""

    def __init__(self, cluster, name):
        self.cluster, self.name, self.chart = cluster, name, CHART
        repository, tag = image.IMAGE.split(":")
        self.values = {
            "image": {"repository": repository, "tag": tag},
            "tierDefaults": {"memory": "256Mi", "resources": {"requests": {"cpu": "10m"}}},
            "tiers": {"default": {"zones": ZONES}},
        }
        # The number of ready pods after each change of a pod.
        self.ready_counts = []
        self.objects = {}
        cluster.watch("/api/v1/namespaces/default/pods", self._on_change)

    def _on_change(self, pods):
        self.objects = pods.copy()
        self.ready_counts.append(len(self.ready()))

    def upgrade(self, *arguments):
        command = ["upgrade", "--install", self.name, self.chart, "--values=-", *arguments]
        self.cluster.helm(*command, input=json.dumps(self.values))

    def pods(self):
        labels = {
            "app.kubernetes.io/instance": self.name,
            "app.kubernetes.io/component": "instance",
        }
        pods = self.objects.items()
        return {
            name: pod for name, pod in pods if labels.items() <= pod["metadata"]["labels"].items()
        }

    def containers(self):
        """Returns the status of the instance's container in each pod that has one."""
        pods = self.pods().items()
        return {
            name: each for name, pod in pods for each in pod["status"].get("containerStatuses", [])
        }

    def ready(self):
        """Returns the IP address of each pod that is ready and is not being deleted."""
        return {
            name: pod["status"].get("podIP")
            for name, pod in self.pods().items()
            if "deletionTimestamp" not in pod["metadata"]
            and any(each["ready"] for each in pod["status"].get("containerStatuses", []))
        }

    def wait_ready(self, count, replaced=()):
        """Waits for `count` ready pods, of which none has one of the IP addresses `replaced`."""
        wait_for(lambda: len(set(self.ready().values()) - set(replaced)) == count)
        assert [name for name, each in self.containers().items() if each["restartCount"]] == []

    def wait_started(self, count):
        """Waits until `count` pods have passed their startup probe."""
        wait_for(lambda: sum(each["started"] for each in self.containers().values()) == count)

    def exec(self, pod, *command):
        return self.cluster.kubectl("exec", pod, "--", *command)

    def admin(self, statement, pod=None):
        """Returns the rows of a statement as lines of CSV."""
        command = ["basalt", "admin", "data/admin.sock", "--csv", "-c", statement]
        return self.exec(pod or f"{self.name}-default-0", *command).splitlines()[1:]

    def secret(self, name):
        data = json.loads(self.cluster.kubectl("get", "secret", name, "--output=json"))["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def client(self, parameters="sslmode=require"):
        """Returns a function that runs a statement as `admin` through the client Service."""
        host = self.cluster.kubectl("get", "service", self.name, "-o=jsonpath={.spec.clusterIP}")
        url = f"postgres://admin@{host}:4327/basalt?{parameters}"
        env = {"PGPASSWORD": self.secret(self.name)["admin-password"]}
        command = [server_binary(), "sql", url, "--csv", "-c"]
        return lambda statement: self.cluster.sandbox.run(*command, statement, env=env).split()[-1]

    def assert_intact(self):
        assert self.admin("SELECT count(*) FROM item") == [ROWS]
        wait_for(lambda: self.exec(SEEDS[1], "basalt", "verify"))


@pytest.fixture(scope="module")
def cluster(images, tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("kubernetes")) as sandbox:
        cluster = Kubernetes(sandbox, images)
        policy = "pod-security.kubernetes.io/enforce=restricted"
        cluster.kubectl("label", "namespace", "default", policy)
        yield cluster
        # Only an orderly deletion removes the cgroups of the containers.
        cluster.kubectl("delete", "statefulsets,cronjobs,jobs,pods", "--all")


@pytest.fixture(scope="module")
def release(cluster):
    """Installs the chart. All pods start at once, before any of their names resolves."""
    release = Release(cluster, "basalt")
    cluster.freeze_dns(True)
    release.upgrade()
    release.wait_started(3)
    assert release.ready() == {}
    cluster.freeze_dns(False)
    release.wait_ready(3)
    release.admin(
        f"CREATE TABLE item (id integer PRIMARY KEY) DISTRIBUTED BY (id);"
        f"INSERT INTO item SELECT generate_series(1, {ROWS})"
    )
    return release


def test_each_instance_has_the_zone_of_its_node(release):
    rows = release.admin("SELECT name, failure_domain->>'ZONE' FROM _pico_instance")
    nodes = {name: pod["spec"]["nodeName"] for name, pod in release.pods().items()}
    assert sorted(rows) == sorted(f"{name},{node[5:]}" for name, node in nodes.items())
    assert " 3/3 " in release.exec(SEEDS[2], "basalt", "status")


def test_clients_need_tls_and_the_generated_password(release):
    client = release.client()
    assert wait_for(lambda: client("SELECT count(*) FROM item")) == ROWS
    with pytest.raises(RuntimeError, match="TLS|SSL|encrypt"):
        release.client("sslmode=disable")("SELECT 1")
    assert release.secret("basalt")["admin-password"] not in release.cluster.kubectl(
        "logs", SEEDS[0]
    )


def test_upgrade_restarts_one_pod_at_a_time_and_keeps_the_secrets(release, tmp_path):
    client, acknowledged, is_done = release.client(), [], threading.Event()
    release.admin("CREATE TABLE event (id integer PRIMARY KEY)")

    def write():
        for key in itertools.takewhile(lambda _: not is_done.wait(0.5), itertools.count()):
            with contextlib.suppress(RuntimeError):
                client(f"INSERT INTO event VALUES ({key}) RETURNING id")
                acknowledged.append(str(key))

    secrets, addresses = [release.secret("basalt"), release.secret("basalt-tls")], release.ready()
    # A new version of the chart must not change an immutable field.
    release.cluster.helm("package", CHART, "--version=9.0.0", f"--destination={tmp_path}")
    release.chart = tmp_path / "basalt-9.0.0.tgz"
    release.values["tierDefaults"]["memory"] = "320Mi"
    release.ready_counts.clear()
    writer = threading.Thread(target=write)
    writer.start()
    try:
        release.upgrade()
        release.wait_ready(3, replaced=addresses.values())
    finally:
        is_done.set()
        writer.join()
    assert min(release.ready_counts) == 2
    assert [release.secret("basalt"), release.secret("basalt-tls")] == secrets
    assert acknowledged and set(acknowledged) <= set(release.admin("SELECT id FROM event"))
    release.assert_intact()


def test_all_pods_return_with_new_addresses_while_dns_is_stale(release):
    addresses = release.ready()
    release.cluster.freeze_dns(True)
    release.cluster.kubectl("delete", "pods", *SEEDS)
    old = set(addresses.values())
    wait_for(lambda: old.isdisjoint(pod["status"].get("podIP") for pod in release.pods().values()))
    release.wait_started(3)
    assert release.ready() == {}
    release.cluster.freeze_dns(False)
    release.wait_ready(3, replaced=addresses.values())
    release.assert_intact()


def test_budget_refuses_a_second_eviction(release):
    def evict(pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"--raw=/api/v1/namespaces/default/pods/{pod}/eviction"
        return release.cluster.kubectl("create", path, "--filename=-", input=json.dumps(eviction))

    node, address = release.pods()[SEEDS[1]]["spec"]["nodeName"], release.ready()[SEEDS[1]]
    release.cluster.kubectl("cordon", node)
    wait_for(lambda: evict(SEEDS[1]))
    with pytest.raises(RuntimeError, match="disruption budget"):
        evict(SEEDS[2])
    release.cluster.kubectl("uncordon", node)
    release.wait_ready(3, replaced=[address])


def test_first_pod_rejoins_after_losing_its_volume(release):
    identity = f"SELECT uuid FROM _pico_instance WHERE name = '{SEEDS[0]}'"
    before, address = release.admin(identity), release.ready()[SEEDS[0]]
    release.cluster.kubectl("delete", f"pvc/data-{SEEDS[0]}", f"pod/{SEEDS[0]}")
    release.wait_ready(3, replaced=[address])
    assert release.admin(identity) != before
    release.assert_intact()


def test_changed_secret_reaches_the_instances_and_survives_an_upgrade(release):
    rotated = release.secret("basalt")["cluster.secret"] + "\n" + "0123456789abcdef" * 4 + "\n"
    patch = json.dumps({"stringData": {"cluster.secret": rotated}})
    release.cluster.kubectl("patch", "secret", "basalt", f"--patch={patch}")
    release.upgrade()
    assert release.secret("basalt")["cluster.secret"] == rotated
    for pod in SEEDS:
        wait_for(lambda: release.exec(pod, "cat", "data/cluster.secret") == rotated)


def test_scheduled_backup_restores_into_a_new_release(release):
    cluster = release.cluster
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    kind = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
    cluster.create(kind | {"metadata": {"name": "backups"}, "spec": claim})
    release.values["backup"] = {"enabled": True, "existingClaim": "backups", "keep": 1}
    release.upgrade()
    for job in ("first", "second"):
        cluster.kubectl("create", "job", job, "--from=cronjob/basalt-backup")
        cluster.kubectl("wait", "--for=condition=Complete", "--timeout=200s", f"job/{job}")

    # This release also covers the settings for development: one pod, no zones and no TLS.
    copy = Release(cluster, "basalt-copy")
    copy.values |= {"zoneLabel": "", "tls": {"enabled": False}}
    copy.values["tiers"]["default"] = {
        "replicationFactor": 1,
        "extraVolumes": [{"name": "backup", "persistentVolumeClaim": {"claimName": "backups"}}],
        "extraVolumeMounts": [{"name": "backup", "mountPath": "/backup"}],
    }
    copy.upgrade()
    copy.wait_ready(1)
    client = copy.client("sslmode=disable")
    wait_for(lambda: client("SELECT 1"))
    pod, source = "basalt-copy-default-0", "--from=/backup/basalt"
    assert copy.exec(pod, "basalt", "backup", "list", source).count("closed") == 1
    copy.exec(pod, "basalt", "restore", source)
    assert wait_for(lambda: client("SELECT count(*) FROM item")) == ROWS
    cluster.helm("uninstall", copy.name)


def test_reinstalled_release_finds_its_data_and_password(release):
    client, addresses = release.client, release.ready()
    release.cluster.helm("uninstall", release.name)
    wait_for(lambda: not release.pods())
    release.upgrade()
    release.wait_ready(3, replaced=addresses.values())
    assert wait_for(lambda: client()("SELECT count(*) FROM item")) == ROWS


def test_cluster_grows_without_restarts_and_refuses_to_shrink(release):
    addresses = release.ready()
    release.values["tiers"]["default"]["replicaSets"] = 2
    arbiter = {"replicationFactor": 1, "definition": {"arbiter": True}, "degradedWrites": True}
    release.values["tiers"]["arbiter"] = arbiter
    release.upgrade()
    release.wait_ready(7)
    assert addresses.items() <= release.ready().items()
    buckets = "SELECT sum(bucket_id_end - bucket_id_start + 1) FROM _pico_bucket"
    wait_for(lambda: release.admin(f"{buckets} GROUP BY current_replicaset_name") == ["1500"] * 2)
    release.assert_intact()
    served = release.cluster.kubectl("get", "endpoints", "basalt", "--output=json")
    assert "basalt-default-5" in served and "basalt-arbiter-0" not in served

    with pytest.raises(RuntimeError, match="tier default would shrink from 6 to 3 pods"):
        release.upgrade("--set=tiers.default.replicaSets=1")
    del release.values["tiers"]["arbiter"]
    with pytest.raises(RuntimeError, match="tier arbiter would shrink from 1 to 0 pods"):
        release.upgrade()
    release.upgrade("--set=allowScaleDown=true", "--dry-run=server")
