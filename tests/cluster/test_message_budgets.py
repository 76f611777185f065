"""Tests of the messages per transaction that `tests.bench.cores` counts for 64 clients."""

import contextlib

import pytest

from tests.bench import cores
from tests.harness.paths import server_binary


@pytest.mark.needs("pgbench", "taskset", "chrt")
def test_sharded_function_stays_within_its_budget(monkeypatch):
    # The count depends on how full the turns are, so they must be those of a saturated machine.
    monkeypatch.setattr(cores, "shares_core", lambda: True)
    workload = cores.WORKLOADS["tpcb-function"]
    with contextlib.ExitStack() as stack:
        server = cores.Basalt(stack, server_binary(), cores.CORES, workload.placement)
        _, messages, _ = server.measure(workload, 20 * cores.CLIENTS)
    assert messages <= workload.messages
