"""A Kubernetes cluster with three zones, from the ordinary programs, inside one sandbox.

Each node is a kubelet and a containerd in their own mount namespace. The nodes share the sandbox's
network, which routes between the pods. dnsmasq stands in for CoreDNS, and serves the addresses of
the EndpointSlices. The volumes are local directories.
"""

import json
import subprocess
import threading

from tests.deployment.image import PAUSE_IMAGE
from tests.deployment.sandbox import wait_for

PROGRAMS = [
    "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet",
    "kubectl", "helm", "containerd", "ctr", "dnsmasq", "iptables", "openssl",
]  # fmt: skip
ZONES = ["east", "north", "west"]
# The address of the control plane, the nodes and the DNS server.
HOST = "10.200.0.1"
VOLUMES_PER_NODE = 6
# The kubelet insists on these settings. It is shown copies, so that it leaves the machine's alone.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


class Kubernetes:
    """A running cluster whose nodes have the container images of the archive `images`."""

    def __init__(self, sandbox, images):
        self.sandbox, self.directory = sandbox, sandbox.logs
        self.config = f"--kubeconfig={self.directory}/kubeconfig"
        self.is_dns_frozen = False
        self.dns_lock = threading.Lock()
        sandbox.shell(f"""
            ip link add nodes type bridge
            ip address add {HOST}/24 dev nodes
            ip link set nodes up
            ip route add default dev nodes
            echo 1 > /proc/sys/net/ipv4/ip_forward""")
        self._start_control_plane()
        for number, zone in enumerate(ZONES):
            self._start_node(number, zone, images)
        self._start_dns()
        self._create_volumes()
        nodes = [f"node/node-{zone}" for zone in ZONES]
        wait_for(lambda: self.kubectl("wait", "--for=condition=Ready", *nodes))

    def kubectl(self, *arguments, **options):
        cache = f"--cache-dir={self.directory}/cache"
        return self.sandbox.run("kubectl", self.config, cache, *arguments, **options)

    def helm(self, *arguments, **options):
        return self.sandbox.run("helm", self.config, *arguments, **options)

    def create(self, *objects):
        items = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("create", "--filename=-", input=json.dumps(items))

    def watch(self, path, on_change=lambda objects: None):
        """Returns a dictionary of the objects at an API path by name, which stays up to date.

        A background thread calls `on_change` with the dictionary after each change.
        """
        command = ["kubectl", self.config, "get", f"--raw={path}?watch=true"]
        events = self.sandbox.start("watch", *command, stdout=subprocess.PIPE).stdout
        objects = {}

        def follow():
            for event in map(json.loads, events):
                name = event["object"]["metadata"]["name"]
                objects[name] = event["object"]
                if event["type"] == "DELETED":
                    del objects[name]
                on_change(objects)

        threading.Thread(target=follow, daemon=True).start()
        return objects

    def freeze_dns(self, is_frozen):
        """While DNS is frozen, new names do not resolve and old ones keep their addresses."""
        self.is_dns_frozen = is_frozen
        self._publish_names(self.endpoints)

    def _write(self, name, content):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def _start_control_plane(self):
        directory, start = self.directory, self.sandbox.start
        authority, key = directory / "pki/apiserver.crt", directory / "accounts.key"
        self.sandbox.run("openssl", "genrsa", "-out", key, "2048")
        tokens = self._write("tokens", "test,admin,admin,system:masters\n")
        server = {"server": f"https://{HOST}:6443", "certificate-authority": str(authority)}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": "test"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self._write("kubeconfig", config).chmod(0o600)
        start("etcd", "etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync")
        start(
            "apiserver", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={HOST}", f"--cert-dir={authority.parent}",
            f"--token-auth-file={tokens}", "--authorization-mode=RBAC",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--kubelet-preferred-address-types=InternalIP",
        )  # fmt: skip
        wait_for(lambda: self.kubectl("get", "--raw=/readyz"))
        single = [self.config, "--leader-elect=false", "--secure-port=0"]
        start(
            "controllers", "kube-controller-manager", *single, f"--root-ca-file={authority}",
            f"--flex-volume-plugin-dir={directory}/plugins",
        )  # fmt: skip
        start("scheduler", "kube-scheduler", *single)
        start(
            "proxy", "kube-proxy", self.config, f"--hostname-override=node-{ZONES[0]}",
            "--oom-score-adj=0", "--conntrack-max-per-core=0",
            "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0",
        )  # fmt: skip

    def _start_node(self, number, zone, images):
        name, node = f"node-{zone}", self.directory / zone
        addresses = {"type": "host-local", "subnet": f"10.201.{number}.0/24"}
        plugin = {"type": "ptp", "ipam": addresses | {"routes": [{"dst": "0.0.0.0/0"}]}}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [plugin]}
        self._write(f"{zone}/cni/pods.conflist", network)
        containerd = f"""
            version = 2
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            grpc.address = "{node}/containerd.sock"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE_IMAGE}"
            disable_apparmor = true
            disable_cgroup = true
            restrict_oom_score_adj = true
            cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{node}/cni" }}
        """
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{node}/containerd.sock",
            "port": 10260 + number,
            "healthzPort": 0,
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [HOST],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "syncFrequency": "10s",
            "volumePluginDir": f"{node}/plugins",
            # The nodes share the machine with other work, and must not manage its resources.
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
            "localStorageCapacityIsolation": False,
            "failSwapOn": False,
            "oomScoreAdj": 0,
            "protectKernelDefaults": True,
        }
        settings = "\n".join(
            f"mount --bind {self._write(f'kernel/{path}', str(value))} /proc/sys/{path}"
            for path, value in KERNEL_SETTINGS.items()
        )
        script = f"""
            {settings}
            mkdir {node}/lib {node}/log
            mount --bind {node}/lib /var/lib
            mount --bind {node}/log /var/log
            mount -t tmpfs tmpfs /run
            mount --make-rshared /
            containerd --config {self._write(f"{zone}/containerd.toml", containerd)} &
            until ctr --address {node}/containerd.sock version; do sleep 1; done
            ctr --address {node}/containerd.sock --namespace k8s.io images import {images}
            exec kubelet {self.config} --config {self._write(f"{zone}/kubelet.json", kubelet)} \
                --hostname-override {name} --node-ip {HOST} \
                --node-labels topology.kubernetes.io/zone={zone}
        """
        self.sandbox.start(name, "unshare", "--mount", "sh", "-ec", script)

    def _start_dns(self):
        self.hosts = ""
        self.sandbox.run(
            "dnsmasq", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/",
            "--user=root", "--pid-file=/run/dnsmasq.pid", f"--listen-address={HOST}",
            "--bind-interfaces", f"--addn-hosts={self._write('hosts', '')}",
        )  # fmt: skip
        self.endpoints = self.watch("/apis/discovery.k8s.io/v1/endpointslices", self._publish_names)

    def _publish_names(self, slices):
        """Serves the name of each pod that its headless Service lists as ready, as CoreDNS does."""
        with self.dns_lock:
            hosts = ""
            for group in list(slices.values()):
                service = group["metadata"]["labels"]["kubernetes.io/service-name"]
                domain = f"{service}.{group['metadata']['namespace']}.svc.cluster.local"
                for pod in group.get("endpoints") or []:
                    if "hostname" in pod and pod["conditions"]["ready"]:
                        hosts += f"{pod['addresses'][0]} {pod['hostname']}.{domain}\n"
            if hosts != self.hosts and not self.is_dns_frozen:
                self.hosts = hosts
                self._write("hosts", hosts)
                self.sandbox.shell("kill -HUP $(cat /run/dnsmasq.pid)")

    def _create_volumes(self):
        storage_class = {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {
                "name": "local",
                "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
            },
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        volumes = [self._volume(zone, k) for zone in ZONES for k in range(VOLUMES_PER_NODE)]
        self.create(storage_class, *volumes)

    def _volume(self, zone, number):
        """Creates a directory that looks like a new file system, and returns its volume."""
        path = self.directory / zone / f"volume{number}"
        (path / "lost+found").mkdir(parents=True, mode=0o700)
        node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [f"node-{zone}"]}
        return {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": f"{zone}-{number}"},
            "spec": {
                "storageClassName": "local",
                "capacity": {"storage": "20Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
            },
        }
