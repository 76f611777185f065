"""Tests of the messages and log entries that `tests.bench.cores` counts for 64 clients."""

import contextlib

import pytest

from tests.bench import cores
from tests.harness.paths import server_binary


@pytest.mark.needs("pgbench", "taskset", "chrt")
def test_sharded_transactions_stay_within_their_budgets(monkeypatch):
    # The counts depend on how full the turns are, so they must be those of a saturated machine.
    monkeypatch.setattr(cores, "shares_core", lambda: True)
    exceeded = []
    with contextlib.ExitStack() as stack:
        server = cores.Basalt(stack, server_binary(), cores.CORES, "sharded")
        for workload in cores.WORKLOADS.values():
            if not (workload.messages or workload.entries):
                continue
            _, messages, entries = server.measure(workload, 20 * cores.CLIENTS)
            print(f"{workload.title}: {messages:.2f} messages, {entries:.2f} log entries")
            counts = [(messages, workload.messages), (entries, workload.entries)]
            if any(budget and count > budget for count, budget in counts):
                exceeded.append(workload.title)
    assert not exceeded
