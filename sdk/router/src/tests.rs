//! Tests of the router's decisions on handwritten topologies.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use super::*;

const NOW: Duration = Duration::from_secs(100);
const MS: Duration = Duration::from_millis(1);

/// Returns two replica sets of three instances, `a1` to `b3`. Set `a` owns the buckets up to
/// `split`.
fn topology(version: u64, leaders: [&str; 2], split: u16) -> Option<Topology> {
    let instance = |name: &str| {
        let (set, leader) = (&name[..1], leaders.contains(&name));
        json!({"address": name, "replica_set": set, "leader": leader, "state": ["Online", 1]})
    };
    let range = |start: u16, end: u16, set: &str| json!({"bucket_id_start": start, "bucket_id_end": end, "current_replicaset_uuid": set});
    let mut instances = ["a1", "a2", "a3", "b1", "b2", "b3"].map(instance).to_vec();
    instances.push(json!({"address": "b4", "replica_set": "b", "state": ["Offline", 1]}));
    let ranges = [range(split + 1, 3000, "b"), range(1, split, "a")];
    let tier = json!({"name": "t", "is_default": true, "bucket_count": 3000, "ranges": ranges});
    let all = json!({"cluster": "c", "version": version, "instances": instances, "tiers": [tier]});
    Some(Topology::parse(&all.to_string()).unwrap())
}

fn router(options: Options) -> Router {
    let mut router = Router::new(vec!["seed".into()], options);
    router.begin_refresh(NOW);
    router.finish_refresh(topology(10, ["a1", "b1"], 1500), NOW);
    router
}

/// Returns a target in bucket 1934.
fn keyed(is_read_only: bool) -> Target {
    Target { key: Some(Key::new(&[KeyValue::Integer(1)])), is_read_only }
}

/// Returns all instances that the router chooses for `target` in many calls.
fn choices(router: &mut Router, target: &Target, now: Duration) -> String {
    let all: BTreeSet<Address> = (0..200).map(|_| router.route(target, now).address).collect();
    Vec::from_iter(all).join(" ")
}

#[test]
fn statements_go_to_the_preferred_members_of_the_owner() {
    let unkeyed_read = Target { key: None, is_read_only: true };
    for (read_preference, read, unkeyed) in [
        (ReadPreference::Leader, "b1", "a1 b1"),
        (ReadPreference::Replica, "b2 b3", "a2 a3 b2 b3"),
        (ReadPreference::Any, "b1 b2 b3", "a1 a2 a3 b1 b2 b3"),
    ] {
        let router = &mut router(Options { read_preference, ..Options::default() });
        assert_eq!(choices(router, &keyed(false), NOW), "b1");
        assert_eq!(choices(router, &keyed(true), NOW), read);
        assert_eq!(choices(router, &unkeyed_read, NOW), unkeyed);
    }
    let unrouted = &mut router(Options { routing: false, ..Options::default() });
    assert_eq!(choices(unrouted, &keyed(false), NOW), "a1 a2 a3 b1 b2 b3");
}

#[test]
fn range_bounds_are_inclusive() {
    for (split, expected) in [(1933, "b1"), (1934, "a1")] {
        let mut router = router(Options::default());
        router.finish_refresh(topology(11, ["a1", "b1"], split), NOW);
        assert_eq!(choices(&mut router, &keyed(false), NOW), expected);
    }
}

#[test]
fn failed_instances_are_replaced_by_ever_more_distant_ones() {
    let mut router = router(Options::default());
    for (failed, expected) in [("b1", "b2 b3"), ("b2 b3", "a1"), ("a1", "a2 a3"), ("a2 a3", "seed")]
    {
        failed.split(' ').for_each(|address| router.report_failure(&address.into(), NOW));
        assert_eq!(choices(&mut router, &keyed(false), NOW), expected);
    }
    router.report_failure(&"seed".into(), NOW);
    let probed: BTreeSet<_> =
        (1..=7).map(|k| router.route(&keyed(false), NOW + MS * k)).map(|c| c.address).collect();
    assert_eq!(probed.len(), 7, "without any available instance, all are tried in turn");
}

#[test]
fn one_statement_probes_a_failed_instance_at_growing_intervals() {
    let (mut router, b1) = (router(Options::default()), Address::from("b1"));
    let mut now = NOW;
    for outage in [250, 500, 1_000] {
        router.report_failure(&b1, now);
        now += MS * outage;
        assert_eq!(choices(&mut router, &keyed(false), now - MS), "b2 b3");
        assert_eq!(
            router.route(&keyed(false), now),
            Choice { address: b1.clone(), is_probe: true }
        );
        assert_eq!(choices(&mut router, &keyed(false), now), "b2 b3");
    }
    router.report_success(&b1);
    assert_eq!(router.route(&keyed(false), now), Choice { address: b1, is_probe: false });
}

#[test]
fn concurrent_failures_count_as_one() {
    let mut router = router(Options::default());
    (0..16).for_each(|_| router.report_failure(&"b1".into(), NOW));
    assert_eq!(&*router.route(&keyed(false), NOW + MS * 250).address, "b1");
}

#[test]
fn election_ends_an_outage() {
    let mut router = router(Options::default());
    router.report_failure(&"b2".into(), NOW);
    router.report_failure(&"a1".into(), NOW);
    router.finish_refresh(topology(11, ["a1", "b2"], 1500), NOW);
    assert_eq!(choices(&mut router, &Target::default(), NOW), "b2");
}

#[test]
fn only_a_newer_version_makes_a_refresh_due() {
    let (mut router, a2) = (router(Options::default()), Address::from("a2"));
    assert!(!router.report_notice(&a2, 10));
    assert_eq!(router.next_refresh(), NOW + Duration::from_secs(30));
    assert!(router.report_notice(&a2, 11) && !router.report_notice(&a2, 11));
    assert_eq!(router.next_refresh(), NOW + MS * 50);
    router.begin_refresh(NOW);
    router.finish_refresh(topology(11, ["a1", "b1"], 1500), NOW);
    assert_eq!(router.next_refresh(), NOW + Duration::from_secs(30));
}

#[test]
fn lagging_source_is_replaced_and_cannot_revert_the_map() {
    let mut router = router(Options::default());
    router.report_notice(&"a2".into(), 12);
    assert_eq!(&*router.begin_refresh(NOW).address, "seed");
    router.finish_refresh(topology(10, ["a1", "b1"], 1500), NOW);
    assert_eq!(&*router.begin_refresh(NOW).address, "a2");
    router.finish_refresh(topology(12, ["a1", "b3"], 1500), NOW);
    router.begin_refresh(NOW);
    router.finish_refresh(topology(11, ["a1", "b2"], 1500), NOW);
    assert_eq!(choices(&mut router, &keyed(false), NOW), "b3");
    assert_ne!(&*router.begin_refresh(NOW).address, "a2");
}

#[test]
fn failed_refresh_is_repeated_elsewhere_with_more_time() {
    let mut router = router(Options::default());
    let first = router.begin_refresh(NOW);
    router.finish_refresh(None, NOW);
    assert_eq!(router.next_refresh(), NOW + MS * 100);
    let second = router.begin_refresh(NOW);
    assert!(second.address != first.address && second.timeout == first.timeout * 2);
    assert_eq!(choices(&mut router, &keyed(false), NOW), "b1");
}

#[test]
fn notices_are_parsed() {
    let described = r#"{"query":"q","tier":"t","dk_meta":[[3,25],[1,20]],"read_only":true}"#;
    let Some(ServerNotice::Metadata { query, metadata }) = ServerNotice::parse(described) else {
        panic!("not metadata");
    };
    assert!(query == "q" && metadata.is_read_only());
    let key = metadata.key(|index, hasher| {
        hasher.write(if index == 2 { KeyValue::Text("lol") } else { KeyValue::Integer(42) });
        Some(())
    });
    assert_eq!(key.unwrap().bucket_id(3000), 739);
    assert!(metadata.key(|_, _| None).is_none());
    let at_home = r#"{"query":"q","tier":null,"dk_meta":[],"read_only":true,"bucket":129}"#;
    let Some(ServerNotice::Metadata { metadata, .. }) = ServerNotice::parse(at_home) else {
        panic!("not metadata");
    };
    assert_eq!(metadata.key(|_, _| None).unwrap().bucket_id(3000), 129);
    assert_eq!(
        ServerNotice::parse(r#"{"route":"forwarded","replicaset":"r","topology_version":5}"#),
        Some(ServerNotice::Rerouted { is_distributed: false, topology_version: 5 })
    );
    for ordinary in ["table does not exist, skipping", "{}", r#"{"query":"q","dk_meta":[[0,20]]}"#]
    {
        assert_eq!(ServerNotice::parse(ordinary), None, "{ordinary}");
    }
}
