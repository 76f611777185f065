"""Installation of the workspace's plugins in a share directory."""

import shutil

from tests.harness.paths import ROOT, plugin_library


def install_testbed(share, profile="debug"):
    """Installs version 0.1.0 of the plugin in tests/plugin."""
    source = ROOT / "tests/plugin"
    install(share / "testbed/0.1.0", source, (source / "manifest.yaml").read_text(), profile)


def install_billing(share):
    """Installs versions 0.1.0 and 0.2.0 of the example plugin."""
    source = ROOT / "sdk/examples/billing"
    old = (source / "versions/0.1.0/manifest.yaml").read_text()
    install(share / "billing/0.1.0", source, old)
    new = old.replace("0.1.0", "0.2.0") + "- migrations/0002_last_charge.sql\n"
    install(share / "billing/0.2.0", source, new)


def install(target, source, manifest, profile="debug"):
    shutil.copytree(source / "migrations", target / "migrations")
    shutil.copy(plugin_library(target.parent.name, profile), target)
    (target / "manifest.yaml").write_text(manifest)
