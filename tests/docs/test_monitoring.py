"""Checks the alert rules and the dashboard against the server's metrics, and with promtool."""

import json
import re

import pytest

from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.harness.process import run

MONITORING = ROOT / "server/deploy/monitoring"
RULES = MONITORING / "alerts.yml"

# For each alert, the series of a healthy cluster and those that must raise it. A series has one
# sample per minute, in the notation of promtool.
ALERTS = {
    "InstanceDown": {"up": ("1x30", "0x30")},
    "NoLeader": {"basalt_raft_is_leader": ("1x30", "0x30")},
    "ReplicaSetDown": {"basalt_raft_is_leader": ("1x30", "1x10 stale")},
    "FrequentElections": {"basalt_raft_elections_won_total": ("1x20 2x10", "0+1x30")},
    "ReplicaSetDegraded": {"basalt_raft_is_degraded": ("0x30", "1x30")},
    "ReplicaLag": {
        "basalt_raft_committed_index": ("0+90000x30", "0+90000x30"),
        "basalt_raft_applied_index": ("0+89999x30", "0x30"),
    },
    "TransactionInDoubt": {"basalt_in_doubt_age_seconds": ("2x30", "0+60x30")},
    "DuplicateInstance": {"basalt_duplicate_instances": ("0x30", "0x20 1 0x9")},
    "ClockWrong": {"basalt_clock_offset_seconds": ("0.2x30", "-90x30")},
    "CertificateExpiring": {"basalt_tls_certificate_expiry_seconds": ("9000000x30", "90000x30")},
    "MemoryHigh": {
        "basalt_memory_allocated_bytes": ("70x30", "90x30"),
        "basalt_memory_limit_bytes": ("100x30", "100x30"),
    },
    "OutOfResources": {'basalt_errors_total{sqlstate="53200"}': ("1x30", "0+1x30")},
    "ConnectionsRefused": {
        "basalt_connections_refused_total": ("1x30", "1x30"),
        "basalt_net_connections_refused_total": ("1x30", "0+1x30"),
    },
    "DiskLow": {
        "basalt_disk_available_bytes": ("900x30", "50x30"),
        "basalt_disk_reserve_bytes": ("100x30", "100x30"),
    },
    "DamagedFiles": {"basalt_snapshots_unreadable_total": ("0x30", "0x10 1x20")},
    "DamagedWal": {"basalt_wal_damaged": ("0x30", "1x30")},
    "ScrubFoundDamage": {"basalt_scrub_problems_total": ("0x30", "0x10 1x20")},
    "DrainStalled": {"basalt_drains_stalled": ("0x30", "1x30")},
    "ReplicaFull": {"basalt_replica_full": ("0x30", "1x30")},
    "HomeNearSpread": {"basalt_homes_near_spread": ("0x30", "1x30")},
    "HomeSpread": {"basalt_homes_spread": ("0x30", "1x30")},
    "MoveBlocked": {"basalt_migration_blocked_seconds": ("0x30", "0+60x30")},
    "SlowWalSync": {
        'basalt_wal_sync_duration_seconds_bucket{le="0.1"}': ("0+10x30", "0+5x30"),
        'basalt_wal_sync_duration_seconds_bucket{le="1"}': ("0+10x30", "0+10x30"),
        'basalt_wal_sync_duration_seconds_bucket{le="+Inf"}': ("0+10x30", "0+10x30"),
    },
    "InstanceSaturated": {"basalt_net_turn_seconds_sum": ("0+30x30", "0+59x30")},
    "LockContention": {"basalt_lock_waiters": ("2x30", "20x30")},
    "FrequentConflicts": {
        'basalt_errors_total{sqlstate="40001"}': ("0+10x30", "0+100x30"),
        "basalt_statements_total": ("0+1000x30", "0+1000x30"),
    },
    "BackupOld": {"basalt_last_backup_timestamp_seconds": ("0x1600", "1x1600")},
    "BackupDamaged": {"basalt_backup_damaged": ("0x30", "1x30")},
    "CommitTimesAhead": {"basalt_commit_time_lead_seconds": ("0x30", "86400-60x30")},
    "ReplicationSlotLag": {"basalt_replication_slot_lag_seconds": ("60x30", "100000x30")},
    "ReplicationSlotLost": {"basalt_replication_slots_lost": ("0x30", "1x30")},
    "ExpiryFailing": {"basalt_expiry_failing_tables": ("0x30", "1x30")},
    "SubscriptionFailing": {"basalt_subscriptions_failing": ("0x29 1", "1x29 0")},
}


def dashboard_queries():
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel.get("targets", [])]


def rule_queries():
    return re.findall(r"^ +expr: (.*?)^ +(?:for|labels):", RULES.read_text(), re.S | re.M)


def test_queries_use_only_exported_series_and_labels():
    with Cluster(1) as cluster:
        node = cluster.nodes[0]
        # A labeled metric has samples only after there is a table or an error to report.
        node.admin("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);")
        with pytest.raises(Exception, match="22012"):
            node.admin("SELECT 1 / 0;")
        samples = re.findall(r"^(\w+)(\{.*\})? \S+$", node.get("/metrics"), re.M)
    exported = {name: set(re.findall(r'(\w+)="', labels)) for name, labels in samples}
    exported["up"] = set()
    assert len(rule_queries()) == len(ALERTS)
    for query in dashboard_queries() + rule_queries():
        names = re.findall(r"\b(basalt_\w+|up)\b", query)
        assert names and set(names) <= set(exported), query
        grouped = ",".join(re.findall(r"\b(?:by|on) \((.*?)\)", query))
        used = re.findall(r"\w+", grouped) + re.findall(r'(\w+)=~?"', query)
        assert set(used) <= {"job", "instance"}.union(*(exported[name] for name in names)), query


@pytest.mark.optional
@pytest.mark.needs("promtool")
def test_promtool_accepts_the_configuration_and_the_dashboard_queries(tmp_path):
    run("promtool", "check", "config", MONITORING / "prometheus.yml")
    queries = [query.replace("$__rate_interval", "1m") for query in dashboard_queries()]
    rules = [{"record": f"panel{k}", "expr": query} for k, query in enumerate(queries)]
    (tmp_path / "rules.json").write_text(json.dumps({"groups": [{"name": "all", "rules": rules}]}))
    run("promtool", "check", "rules", tmp_path / "rules.json")


def scenario(alert, is_firing):
    def series(name, values):
        name = name.replace("}", ",") if "{" in name else name + "{"
        return {"series": name + 'job="basalt",instance="i1",group="1"}', "values": values}

    firing = f'count(ALERTS{{alertname="Basalt{alert}",alertstate="firing"}}) or vector(0)'
    minutes = 1600 if alert == "BackupOld" else 30
    expected = [{"labels": "{}", "value": int(is_firing)}]
    return {
        "interval": "1m",
        "input_series": [series(name, both[is_firing]) for name, both in ALERTS[alert].items()],
        "promql_expr_test": [{"expr": firing, "eval_time": f"{minutes}m", "exp_samples": expected}],
    }


@pytest.mark.optional
@pytest.mark.needs("promtool")
def test_each_alert_fires_only_on_its_condition(tmp_path):
    assert re.findall(r"- alert: Basalt(\w+)", RULES.read_text()) == list(ALERTS)
    tests = [scenario(alert, is_firing) for alert in ALERTS for is_firing in (False, True)]
    suite = {"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": tests}
    (tmp_path / "suite.json").write_text(json.dumps(suite))
    run("promtool", "test", "rules", tmp_path / "suite.json")
