//! Golden tests for the status report, the cluster JSON and the metrics page.

use std::time::Duration;

use basalt_base::{SqlState, TableId, TransactionId, UserId};
use basalt_runtime::memory::MemoryUse;

use super::metrics::{GroupMetrics, TableMetrics, render};
use super::*;
use crate::RingEntry;
use crate::activity::{
    Activity, Backend, BackendState, LoadSample, RequestedRowLock, StatementWait, WaitEvent,
};
use crate::governor::ObservedGroup;
use crate::placement::parse_failure_domain;
use crate::testing::{apply, cluster, join, join_request, set_online};

struct Sample {
    ring: RingState,
    instances: BTreeMap<InstanceId, ObservedInstance>,
    groups: BTreeMap<GroupId, ObservedGroup>,
}

fn normalize(statement: &str) -> String {
    statement.replace("'secret'", "$1")
}

fn sample() -> Sample {
    let mut ring = cluster(3, "dc=a");
    for (k, dc) in [(2, "dc=b"), (3, "dc=c")] {
        let domain = parse_failure_domain(dc).unwrap();
        join(&mut ring, &join_request(k, "default", domain)).unwrap();
    }
    set_online(&mut ring, InstanceId(1));
    set_online(&mut ring, InstanceId(2));
    let facts = |learners: &[u64]| ObservedGroup {
        leader: Some(InstanceId(2)),
        voters: [InstanceId(1), InstanceId(2)].into(),
        learners: learners.iter().map(|id| InstanceId(*id)).collect(),
        lag: [(InstanceId(1), 4), (InstanceId(3), 1_200)].into(),
        ..ObservedGroup::default()
    };
    let memory = MemoryUse { limit: 1 << 30, counted: 700, held: 800, resident: 900 };
    let reachable = ObservedInstance {
        reachable: true,
        unchanged_for: Duration::from_secs(1),
        memory,
        disk: None,
        health: Default::default(),
        has_duplicate: false,
        clock_offset_us: 0,
    };
    Sample {
        ring,
        instances: [(InstanceId(1), reachable)].into(),
        groups: [(GroupId::RING, facts(&[])), (GroupId(1), facts(&[3]))].into(),
    }
}

impl Sample {
    fn view(&self) -> ClusterView<'_> {
        ClusterView {
            ring: &self.ring,
            instances: &self.instances,
            groups: &self.groups,
            now: Default::default(),
        }
    }
}

#[test]
fn status_fits_on_a_screen() {
    let text = status_text(&sample().view(), &Default::default(), normalize);
    assert_eq!(text, include_str!("golden/status.txt"), "\n--- got ---\n{text}");
}

#[test]
fn status_shows_unknown_values_as_dashes() {
    let sample = sample();
    let (instances, groups) = (BTreeMap::new(), BTreeMap::new());
    let view = ClusterView {
        ring: &sample.ring,
        instances: &instances,
        groups: &groups,
        now: Default::default(),
    };
    let text = status_text(&view, &Default::default(), normalize);
    assert!(text.contains("default_1_1  Online   default_1    -     -     -"), "{text}");
    let empty = RingState::new();
    let view = ClusterView {
        ring: &empty,
        instances: &instances,
        groups: &groups,
        now: Default::default(),
    };
    assert_eq!(status_text(&view, &Default::default(), normalize), "no cluster yet\n");
    assert!(cluster_json(&view).contains("\"name\":null"));
}

#[test]
fn status_says_when_rows_have_one_copy_or_no_backup() {
    let mut sample = sample();
    let table = crate::testing::table("t");
    crate::testing::run(&mut sample.ring, basalt_catalog::ddl::DdlRequest::CreateTable(table))
        .unwrap();
    let mut assert_status = |change: fn(&mut RingState), lines: &str, has_alert: bool| {
        change(&mut sample.ring);
        let text = status_text(&sample.view(), &Default::default(), normalize);
        assert!(text.contains(lines), "{text}");
        assert_eq!(text.contains("rows have one copy and no backup"), has_alert, "{text}");
    };
    assert_status(|_| {}, "copies       2 of each row\nbackup       none\n", false);
    assert_status(|ring| drop(ring.instances.remove(&InstanceId(2))), "only 1 of each row", true);
    assert_status(|ring| ring.slots.last_backup = Some(Default::default()), "0 min old", false);
}

#[test]
fn status_escapes_control_characters_in_names() {
    let (mut sample, name) = (sample(), "a\n\u{1b}[2J\u{9b}\rb");
    let lines = status_text(&sample.view(), &Default::default(), normalize).lines().count();
    sample.ring.cluster.as_mut().unwrap().name = name.into();
    sample.ring.replicasets.values_mut().for_each(|set| set.name = name.into());
    for instance in sample.ring.instances.values_mut() {
        (instance.name, instance.version) = (name.into(), name.into());
    }
    let text = status_text(&sample.view(), &Default::default(), normalize);
    assert!(text.contains(r"instance a\n\u{1b}[2J\u{9b}\rb is Offline"), "{text}");
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
    assert_eq!(text.lines().count(), lines);
}

#[test]
fn cluster_json_matches_golden_file() {
    let value: serde_json::Value = serde_json::from_str(&cluster_json(&sample().view())).unwrap();
    let text = serde_json::to_string_pretty(&value).unwrap() + "\n";
    assert_eq!(text, include_str!("golden/cluster.json"), "\n--- got ---\n{text}");
}

#[test]
fn live_leader_status_overrides_recorded_leader() {
    let mut sample = sample();
    let leader = |sample: &Sample| {
        let value: serde_json::Value = serde_json::from_str(&cluster_json(&sample.view())).unwrap();
        value["tiers"][0]["replicasets"][0]["leader"].clone()
    };
    let master = Some(InstanceId(1));
    let recorded =
        RingEntry::SetReplicasetMaster { id: GroupId(1), current: master, target: master };
    apply(&mut sample.ring, recorded).unwrap();
    assert_eq!(leader(&sample), 2);
    sample.groups.get_mut(&GroupId(1)).unwrap().leader = None;
    assert_eq!(leader(&sample), serde_json::Value::Null);
    sample.groups.remove(&GroupId(1));
    assert_eq!(leader(&sample), 1);
}

#[test]
fn alerts_are_sorted_by_severity_and_empty_when_healthy() {
    let mut sample = sample();
    set_online(&mut sample.ring, InstanceId(3));
    assert_eq!(alerts::cluster_alerts(&sample.view()), []);
    sample.groups.get_mut(&GroupId(1)).unwrap().leader = None;
    let unreachable = sample.instances.get_mut(&InstanceId(1)).unwrap();
    unreachable.reachable = false;
    unreachable.memory.held = unreachable.memory.limit / 10 * 9;
    let alerts = alerts::cluster_alerts(&sample.view());
    let reported: Vec<_> = alerts.iter().map(|c| (c.severity.name(), c.text.as_str())).collect();
    assert_eq!(
        reported,
        [
            ("outage", "instance default_1_1 uses 89 % of its memory limit and rejects new rows"),
            (
                "outage",
                "replica set default_1 has no leader: its 3000 buckets are unavailable without \
                 default_1_1; see `basalt recover` if its data is lost"
            ),
            ("risk", "instance default_1_1 has been unreachable for 1 s"),
            ("risk", "replica set default_1 has 2 of 3 replicas online"),
        ]
    );
}

#[test]
fn alerts_warn_before_an_instance_rejects_rows() {
    let mut sample = sample();
    set_online(&mut sample.ring, InstanceId(3));
    let mut alerts_with = |held, available| {
        let instance = sample.instances.get_mut(&InstanceId(1)).unwrap();
        instance.memory.held = held;
        instance.disk = Some(crate::governor::DiskUse { sharded: 0, available, reserve: 8 << 20 });
        let alerts = alerts::cluster_alerts(&sample.view());
        Vec::from_iter(alerts.iter().map(|of| format!("{}: {}", of.severity.name(), of.text)))
    };
    assert_eq!(alerts_with(0, 8 << 20), [""; 0]);
    assert_eq!(
        alerts_with(768 << 20, 3 << 20),
        [
            "risk: instance default_1_1 has 3 MiB of disk space left for new rows",
            "risk: instance default_1_1 uses 75 % of its memory limit, and rejects new rows at 85 %"
        ]
    );
    let full = "outage: instance default_1_1 is out of disk space and rejects new rows";
    assert_eq!(alerts_with(0, 0), [full]);
}

#[test]
fn incomplete_replica_set_alert_lists_used_failure_domains() {
    let mut ring = cluster(3, "dc=a");
    let domain = parse_failure_domain("dc=a").unwrap();
    join(&mut ring, &join_request(2, "default", domain)).unwrap();
    let ids = [1, 2].map(InstanceId);
    ids.iter().for_each(|id| set_online(&mut ring, *id));
    let notices = |ring: &RingState| {
        let view = ClusterView {
            ring,
            instances: &BTreeMap::new(),
            groups: &BTreeMap::new(),
            now: Default::default(),
        };
        let all = alerts::cluster_alerts(&view).into_iter();
        all.filter(|c| c.severity.name() == "notice").map(|c| c.text).collect::<Vec<_>>()
    };
    assert_eq!(
        notices(&ring),
        [
            "replica set default_2 needs 2 more instances before it receives buckets; new instances must be in failure domains other than DC=a"
        ]
    );
}

#[test]
fn blocking_session_is_reported_without_constants() {
    let transaction = |number| TransactionId { instance: InstanceId(1), number };
    let backend = Backend {
        database: basalt_base::DatabaseId::DEFAULT,
        pid: 10,
        user: UserId(99_999),
        application_name: "psql".into(),
        client: None,
        started: 0,
        state: BackendState::IdleInTransaction,
        state_changed: 0,
        wait_event: None,
        query: "select 'secret'".into(),
        query_started: Some(0),
        transaction: Some(transaction(1)),
        transaction_started: Some(0),
        copy: None,
        query_id: None,
    };
    let (own, table, blockers) = (transaction(2), TableId(16_384), vec![transaction(1)]);
    let lock = Some(RequestedRowLock { transaction: own, table, blockers });
    let wait = StatementWait { pid: 20, event: WaitEvent::TransactionEnd, since: 0, lock };
    let load = LoadSample { statements: 50, mean_us: 80, p99_us: 200 };
    let activity = Activity {
        backends: vec![backend],
        waits: vec![wait],
        loads: [(InstanceId(1), vec![load])].into(),
        ..Activity::default()
    };
    assert_eq!(
        activity_json(&activity, &RingState::new(), 61_000_000, normalize),
        r#"{"sessions":1,"active":0,"attention":[{"urgency":"risk","text":"session 10 of role (dropped) and application \"psql\" has blocked 1 other session(s) for 61 s, and is idle in transaction; `SELECT pg_terminate_backend(10)` terminates it; its last statement is `select $1`"}],"long_running":[{"pid":10,"state":"idle in transaction","seconds":61,"blocks":1}],"load_seconds":5,"load":{"1":{"statements":[50],"mean_us":[80],"p99_us":[200]}},"cold":{},"top_statements":[],"lock_waits":[{"pid":20,"lock":"transactionid","table":null,"waited_us":61000000,"blocking_pids":[10]}],"hot_buckets":[],"tables":[]}"#
    );
}

#[test]
fn metrics_are_prometheus_text() {
    let mut metrics = Metrics {
        uptime_seconds: 60,
        connections_opened: 3,
        connections_closed: 1,
        statements: 7,
        ..Metrics::default()
    };
    metrics.errors.insert(SqlState::SerializationFailure, 2);
    for us in [5, 10, 11, 1_500_000, 20_000_000] {
        metrics.statement_time.observe(Duration::from_micros(us));
    }
    let group =
        GroupMetrics { term: 3, committed_index: 9, applied_index: 9, ..Default::default() };
    metrics.groups.insert(GroupId(1), group);
    metrics.tables.insert("od\"d".into(), TableMetrics { rows: 1, bytes: 100, disk_bytes: 0 });
    let text = render(&metrics);
    assert_eq!(text, include_str!("golden/metrics.txt"), "\n--- got ---\n{text}");
}

/// Checks that every line is a comment or `name{labels} number`, and that each metric has exactly
/// one `# TYPE` line, before its samples.
#[test]
fn every_metric_is_declared_before_its_samples() {
    let text = render(&Metrics::default());
    let mut declared = std::collections::BTreeSet::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let name = rest.split(' ').next().unwrap();
            assert!(declared.insert(name.to_owned()), "{name} declared twice");
        } else if !line.starts_with('#') {
            let name = line.split(['{', ' ']).next().unwrap();
            let base = ["_bucket", "_sum", "_count"].iter().find_map(|s| name.strip_suffix(s));
            assert!(
                declared.contains(name) || base.is_some_and(|b| declared.contains(b)),
                "{line}"
            );
            assert!(line.rsplit(' ').next().unwrap().parse::<f64>().is_ok(), "{line}");
        }
    }
}

#[test]
fn slow_or_lost_slots_and_an_old_backup_raise_alerts() {
    use basalt_base::{Timestamp, TransactionId};

    use crate::slots::{Slot, SlotLease};

    let mut sample = sample();
    let creator = SlotLease { id: TransactionId { instance: InstanceId(1), number: 1 }, pid: 1 };
    let (plugin, confirmed) = ("basalt".to_owned(), Timestamp(1));
    let idle = Slot {
        plugin,
        database: 0,
        creator,
        is_temporary: false,
        reader: None,
        confirmed,
        is_lost: false,
        sent_limit: confirmed,
    };
    let (active, lost) =
        (Slot { reader: Some(creator), ..idle.clone() }, Slot { is_lost: true, ..idle.clone() });
    sample.ring.slots.by_name =
        [("a".into(), active), ("b".into(), idle), ("c".into(), lost)].into();
    sample.ring.slots.last_backup = Some(confirmed);
    let at = |minutes: u64| {
        let view = ClusterView { now: basalt_runtime::Wall(minutes * 60_000_000), ..sample.view() };
        let texts = alerts::cluster_alerts(&view).into_iter().map(|alert| alert.text);
        texts.filter(|text| text.contains("slot") || text.contains("backup")).count()
    };
    assert_eq!([at(1), at(11), at(27 * 60)], [1, 2, 4]);
}
