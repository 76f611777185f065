"""`basalt bench`, and with it the Rust driver, against a PostgreSQL server."""

import json

import pytest

from tests.harness.paths import server_binary
from tests.harness.postgres import Postgres
from tests.harness.process import run

pytestmark = pytest.mark.needs("initdb", "psql")


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server.url()


@pytest.mark.parametrize(
    "workload",
    [
        "kv --keys=100 --read-percent=50",
        "tpcb --branches=2 --accounts=50",
        "tpcc --warehouses=2 --scale-down=100 --mix=3,3,1,1,1",
        "tpcc --warehouses=2 --scale-down=100 --isolation=serializable",
    ],
)
def test_workload_is_consistent(postgres, workload):
    flags = ["--json", "--warmup=0", "--clients=4", "-n", "100"]
    report = json.loads(run(server_binary(), "bench", *workload.split(), *flags, postgres))
    assert report["run"]["total"]["count"] == 100
    assert {check["violations"] for check in report["checks"]} == {0}
