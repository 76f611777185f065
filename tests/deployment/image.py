"""Builds the container image without a registry.

The Dockerfile is used unchanged, but its two sources are replaced: debootstrap makes the base
image, and the server under test stands in for the result of the build stage.
"""

import shutil

from tests.harness.paths import ROOT, server_binary
from tests.harness.process import run

DEPLOY = ROOT / "server/deploy"
IMAGE = "localhost/basalt:test"
# The image of the process that holds the namespaces of a Kubernetes pod.
PAUSE_IMAGE = "localhost/pause:test"
BASE_IMAGE = "docker.io/library/debian:bookworm-slim"
CACHE = ROOT / "target/containers"
PROGRAMS = ["podman", "runc", "debootstrap", "catatonit", "ip", "nsenter", "pgrep", "unshare"]


def podman_command(storage):
    """Returns the command line of a podman that keeps all its state in the directory `storage`."""
    return [
        "podman", f"--root={storage}/root", f"--runroot={storage}/run", f"--tmpdir={storage}/tmp",
        "--runtime=runc", "--cgroup-manager=cgroupfs", "--events-backend=none",
    ]  # fmt: skip


def build_images(directory):
    """Builds both images in the empty `directory`, and returns the path of their archive."""
    podman = podman_command(CACHE)
    if not (CACHE / "bookworm.tar").exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        run("debootstrap", "--variant=minbase", "bookworm", directory / "base", timeout=1800)
        run("tar", "-cf", directory / "base.tar", "--exclude=*.deb", "-C", directory / "base", ".")
        shutil.move(directory / "base.tar", CACHE / "bookworm.tar")
    if not run(*podman, "images", "--quiet", BASE_IMAGE):
        run(*podman, "import", CACHE / "bookworm.tar", BASE_IMAGE)

    context = directory / "context"
    (context / "source/target/dist").mkdir(parents=True)
    shutil.copy(server_binary(), context / "source/target/dist/basalt")
    # The OCI format has no health checks.
    build = [*podman, "build", "--format=docker", "--isolation=chroot", "--pull=never"]
    stage = f"--build-context=build={context}"
    run(*build, stage, f"--file={DEPLOY}/Dockerfile", f"--tag={IMAGE}", context, timeout=1800)

    shutil.copy(shutil.which("catatonit"), context)
    pause = 'FROM scratch\nCOPY catatonit /\nUSER 65535\nENTRYPOINT ["/catatonit", "-P"]\n'
    (context / "Dockerfile").write_text(pause)
    run(*build, f"--tag={PAUSE_IMAGE}", context)

    archive = directory / "images.tar"
    run(*podman, "save", "--multi-image-archive", f"--output={archive}", IMAGE, PAUSE_IMAGE)
    run(*podman, "image", "prune", "--force")
    return archive
