"""Locations of the repository and of the binaries under test."""

import os
import pathlib

ROOT = pathlib.Path(__file__).resolve().parents[2]


def server_binary(profile="release"):
    """Returns $BASALT if it is set, and otherwise the server built with a Cargo profile."""
    return pathlib.Path(os.environ.get("BASALT", ROOT / "target" / profile / "basalt")).absolute()


def simulator_binary():
    """Returns $BASALT_SIM if it is set, and otherwise the release build of the simulator."""
    return pathlib.Path(os.environ.get("BASALT_SIM", ROOT / "target/release/basalt-sim")).absolute()


def checker_binary():
    """Returns $BASALT_JEPSEN if it is set, and otherwise the release build of `basalt-jepsen`."""
    default = ROOT / "target/release/basalt-jepsen"
    return pathlib.Path(os.environ.get("BASALT_JEPSEN", default)).absolute()


def plugin_library(name, profile="debug"):
    """Returns the library of a plugin of the workspace, as Cargo has last built it."""
    built = list((ROOT / "target" / profile / "build" / name).glob(f"*/out/lib{name}.so"))
    if not built:
        raise FileNotFoundError(f"the plugin {name} has not been built in target/{profile}")
    return max(built, key=lambda path: path.stat().st_mtime)
