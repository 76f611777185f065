"""Tests of the messages and log entries per transaction, for 64 clients of four busy instances."""

import contextlib

import psycopg
import pytest

from tests.bench.counts import workloads
from tests.bench.counts.clients import Client, repeat
from tests.bench.counts.server import Server
from tests.harness.paths import server_binary

INSTANCES, CLIENTS, TURNS = 4, 64, 20
MESSAGES, ENTRIES = "request_messages_sent_total", "raft_committed_index"


def read_by_global_index(client):
    yield "SELECT id, name FROM product WHERE code = $1", client.draw(2000)


BUDGETS = [
    (read_by_global_index, MESSAGES, 2),
    (workloads.tenant_function, MESSAGES, 1.6),
    (workloads.tpcb, ENTRIES, 2.6),
    (workloads.tpcb_function, MESSAGES, 6),
    (workloads.sign_up, MESSAGES, 6),
]


@pytest.mark.needs("cc", "taskset", "chrt")
def test_sharded_transactions_stay_within_their_budgets():
    exceeded = []
    with contextlib.ExitStack() as stack:
        server = Server(stack, server_binary(), INSTANCES, "sharded")
        workloads.load(server.node.url(), is_sharded=True)
        with psycopg.connect(server.node.url(), autocommit=True) as db:
            db.execute("ALTER TABLE product ADD code int")
            db.execute("UPDATE product SET code = id % 3000")
            db.execute("CREATE INDEX ON product (code) INCLUDE (name) WITH (global)")
        clients = [Client(server.node.url(), number, INSTANCES) for number in range(CLIENTS)]
        for transaction, metric, budget in BUDGETS:
            repeat(clients, transaction, TURNS // 2)
            (before,) = server.metrics(metric)
            repeat(clients, transaction, TURNS)
            count = (server.metrics(metric)[0] - before) / TURNS / CLIENTS
            print(f"{transaction.__name__}: {count:.2f} {metric}")
            if count > budget:
                exceeded.append(transaction.__name__)
    assert not exceeded
