"""Generates docs/reference/metrics.md from the metrics that a running server exports."""

import re

import pytest

from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT

REFERENCE = ROOT / "docs/reference/metrics.md"
INTRODUCTION = """\
# Metrics reference

<!-- Generated. To update it, run: tests/pytest tests/docs/test_metrics.py --update -->

Each instance serves Prometheus metrics at `/metrics` on its HTTP address, which is
`127.0.0.1:5327` by default. They describe that instance only, so scrape every instance. Counters
restart from zero with the process. Raft group 0 is the [ring](glossary.md), and the other groups
are replica sets.

| Metric | Type | Labels | Description |
|---|---|---|---|
"""


def render(exposition):
    rows = []
    for name, description in sorted(re.findall(r"^# HELP (\S+) (.*)", exposition, re.M)):
        kind = re.search(rf"^# TYPE {name} (\w+)", exposition, re.M)[1]
        samples = "".join(re.findall(rf"^{name}\{{(.*)\}}", exposition, re.M))
        labels = ", ".join(f"`{label}`" for label in sorted(set(re.findall(r'(\w+)="', samples))))
        rows.append(f"| `{name}` | {kind} | {labels} | {description} |\n")
    return INTRODUCTION + "".join(rows)


def test_metrics_reference_is_current(pytestconfig):
    with Cluster(1) as cluster:
        node = cluster.nodes[0]
        # A labeled metric has samples only after there is a table or an error to report.
        node.admin("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);")
        with pytest.raises(Exception, match="22012"):
            node.admin("SELECT 1 / 0;")
        expected = render(node.get("/metrics"))
    if pytestconfig.getoption("update"):
        REFERENCE.write_text(expected)
    assert REFERENCE.read_text() == expected
