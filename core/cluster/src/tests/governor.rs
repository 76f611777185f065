//! Governor tests against a model cluster that executes every step immediately.
//!
//! Each line of a golden script is an event or a command. `plan` prints the planned steps and
//! executes them. `settle` plans and executes silently until no steps remain, then prints the
//! cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use basalt_catalog::ddl::DdlRequest;
use basalt_runtime::Now;
use basalt_runtime::memory::MemoryUse;
use basalt_types::object_kind::ObjectKind;
use proptest::prelude::*;

use super::*;
use crate::bucket_owners::BucketRange;
use crate::governor::{GovernorView, ObservedGroup, ObservedInstance, Step, balance_leaders, plan};
use crate::parameters;

struct ModelCluster {
    ring: RingState,
    up: BTreeMap<InstanceId, bool>,
    groups: BTreeMap<GroupId, ObservedGroup>,
    joined: u64,
    /// The number of bytes that each instance stores.
    stored: u64,
    /// The instances whose memory is nearly full.
    full: BTreeSet<InstanceId>,
    disks: BTreeMap<InstanceId, crate::governor::DiskUse>,
    /// How long every instance has been in its current up or down state.
    unchanged_for: Duration,
}

impl ModelCluster {
    fn new(factor: u8) -> ModelCluster {
        let mut world = ModelCluster {
            ring: cluster(factor, ""),
            up: BTreeMap::from([(InstanceId(1), true)]),
            groups: BTreeMap::new(),
            joined: 1,
            stored: 0,
            full: BTreeSet::new(),
            disks: BTreeMap::new(),
            unchanged_for: Duration::from_secs(60),
        };
        let ring = ObservedGroup {
            leader: Some(InstanceId(1)),
            voters: [InstanceId(1)].into(),
            ..ObservedGroup::default()
        };
        world.groups.insert(GroupId::RING, ring);
        world.bootstrap_groups();
        world.move_buckets(false);
        world
    }

    fn move_buckets(&mut self, value: bool) {
        let (key, value) = (parameters::MOVE_BUCKETS.to_owned(), Some(value.to_string()));
        apply(&mut self.ring, RingEntry::SetConfig { key, tier: String::new(), value }).unwrap();
    }

    /// Bootstraps the Raft group of each new replica set, with its founder as the only voter.
    fn bootstrap_groups(&mut self) {
        for set in self.ring.replicasets.values() {
            let Some(founder) = set.founder else { continue };
            self.groups.entry(set.id).or_insert_with(|| ObservedGroup {
                leader: Some(founder),
                voters: [founder].into(),
                ..ObservedGroup::default()
            });
        }
    }

    fn plan(&self) -> Vec<Step> {
        plan(&self.view())
    }

    fn view(&self) -> GovernorView<'_> {
        let status = |id: &InstanceId, up: bool| ObservedInstance {
            reachable: up,
            unchanged_for: self.unchanged_for,
            memory: MemoryUse {
                counted: self.stored,
                limit: 1_000 << 20,
                held: if self.full.contains(id) { 840 << 20 } else { 0 },
                resident: 0,
            },
            disk: self.disks.get(id).copied(),
            health: Default::default(),
            has_duplicate: false,
            clock_offset_us: 0,
        };
        GovernorView {
            now: Now::default(),
            ring: &self.ring,
            instances: self.up.iter().map(|(id, up)| (*id, status(id, *up))).collect(),
            groups: self.groups.clone(),
        }
    }

    fn execute(&mut self, step: Step) {
        match step {
            Step::ProposeRing(entry) => {
                apply(&mut self.ring, entry).unwrap_or_else(|e| panic!("rejected: {e}"));
                self.bootstrap_groups();
            }
            Step::ChangeMembership { group, change } => {
                let up = |id: &InstanceId| self.up[id];
                let status = self.groups.get_mut(&group).unwrap();
                let alive = |status: &ObservedGroup| {
                    status.voters.iter().filter(|id| up(id)).count() * 2 > status.voters.len()
                };
                assert!(alive(status), "group {group} cannot commit{change}");
                status.learners.extend(&change.add_learners);
                for id in &change.promote {
                    assert!(status.learners.remove(id), "{id} was not a learner");
                    status.voters.insert(*id);
                }
                for id in &change.demote {
                    assert!(status.voters.remove(id), "{id} was not a voter");
                    status.learners.insert(*id);
                }
                for id in &change.remove {
                    status.voters.remove(id);
                    status.learners.remove(id);
                }
                assert!(alive(status), "group {group} has no quorum after{change}");
                assert!(
                    status.voters.contains(&status.leader.unwrap()),
                    "the leader is no longer a voter"
                );
                let members = status.voters.union(&status.learners);
                status.lag = members.map(|id| (*id, 0)).collect();
            }
            Step::MoveBuckets { from, to, first, last } => {
                assert_eq!(self.ring.bucket_owner("default", first), Some(from));
                assert!(self.ring.global_copies.contains(&to), "{to} has no global tables");
                let entry = RingEntry::SetBucketOwner { first, last, owner: to, source: None };
                apply(&mut self.ring, entry).unwrap_or_else(|e| panic!("rejected: {e}"));
            }
            Step::CopyGlobalTables { from, to } => {
                assert_eq!(self.ring.global_copies[0], from);
                apply(&mut self.ring, RingEntry::AddGlobalCopy { set: to }).unwrap();
            }
            Step::DropGlobalTables { set } => {
                apply(&mut self.ring, RingEntry::RemoveGlobalCopy { set }).unwrap();
            }
            Step::TransferLeader { group, to } => {
                let status = self.groups.get_mut(&group).unwrap();
                assert!(status.voters.contains(&to) && self.up[&to]);
                status.leader = Some(to);
            }
        }
    }

    /// Models Raft elections: a group with a live quorum and no live leader elects its first live
    /// voter.
    fn elect(&mut self) {
        for status in self.groups.values_mut() {
            let live = status.voters.iter().filter(|id| self.up[id]);
            if live.clone().count() * 2 <= status.voters.len() {
                status.leader = None;
            } else if status.leader.is_none_or(|id| !self.up[&id]) {
                status.leader = live.clone().next().copied();
            }
        }
    }

    /// Plans and executes steps until none remain. Panics if the governor does not converge.
    fn settle(&mut self) {
        for _ in 0..50 {
            self.elect();
            let steps = self.plan();
            if steps.is_empty() {
                return;
            }
            for step in steps {
                self.execute(step);
            }
        }
        panic!("the governor did not converge: {:?}", self.plan());
    }

    fn show(&self) -> String {
        let mut out = String::new();
        for i in self.ring.instances.values() {
            writeln!(out, "  {} {} {}", i.id, i.name, i.current.state.name()).unwrap();
        }
        for (id, status) in &self.groups {
            let ids = |set: &std::collections::BTreeSet<InstanceId>| {
                set.iter().map(InstanceId::to_string).collect::<Vec<_>>().join(",")
            };
            let leader = status.leader.map_or("none".into(), |id| id.to_string());
            write!(out, "  group {id} leader {leader} voters {}", ids(&status.voters)).unwrap();
            if !status.learners.is_empty() {
                write!(out, " learners {}", ids(&status.learners)).unwrap();
            }
            if let Some(set) = self.ring.replicasets.get(id) {
                write!(out, " {} schema {}", set.state.name(), status.schema_version).unwrap();
            }
            out.push('\n');
        }
        out
    }

    fn join(&mut self, domain: FailureDomain) {
        self.joined += 1;
        let request = join_request(self.joined, "default", domain);
        let id = join(&mut self.ring, &request).unwrap();
        self.up.insert(id, true);
        self.bootstrap_groups();
    }

    fn line(&mut self, line: &str, out: &mut String) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let id = || InstanceId(words[1].parse().unwrap());
        match words[0] {
            "join" => {
                let domain = words.get(1).map_or(String::new(), |d| (*d).to_owned());
                self.join(parse_failure_domain(&domain).unwrap());
            }
            "down" => {
                self.up.insert(id(), false);
            }
            "up" => {
                self.up.insert(id(), true);
            }
            "expel" => {
                apply(&mut self.ring, RingEntry::Expel { id: id(), force: true, at: Wall(5) })
                    .unwrap();
            }
            "lag" => {
                let lag = words[2].parse().unwrap();
                for status in self.groups.values_mut() {
                    status.lag.insert(id(), lag);
                }
            }
            // Assigns the upper half of the first bucket range to a replica set, as if it had been
            // migrated.
            "own" => {
                let set = GroupId(words[1].parse().unwrap());
                let all = self.ring.buckets.ranges()[0];
                let first = basalt_base::BucketId((all.first.0 + all.last.0) / 2 + 1);
                self.ring.buckets.assign(BucketRange { first, owner: set, ..all });
            }
            "plan" => {
                self.elect();
                for step in self.plan() {
                    writeln!(out, "  {step}").unwrap();
                    self.execute(step);
                }
            }
            "prefer" => {
                let (key, value) = (parameters::LEADER_DOMAIN.into(), Some(words[1].into()));
                let tier = "default".to_owned();
                apply(&mut self.ring, RingEntry::SetConfig { key, tier, value }).unwrap();
            }
            "rest" => self.settle(),
            "balance" => {
                self.settle();
                for step in balance_leaders(&self.view(), &[]) {
                    writeln!(out, "  {step}").unwrap();
                    self.execute(step);
                }
            }
            "settle" => {
                self.settle();
                out.push_str(&self.show());
            }
            other => panic!("{other}"),
        }
    }
}

/// Runs a script against a model cluster with replication factor `factor`, and returns each command
/// followed by its indented output.
fn run(factor: u8, script: &str) -> String {
    let mut world = ModelCluster::new(factor);
    let mut out = String::new();
    for line in script.lines().map(str::trim).filter(|l| !l.is_empty()) {
        writeln!(out, "{line}").unwrap();
        world.line(line, &mut out);
    }
    out
}

/// Runs the commands of a golden script and compares the output with the script.
fn check(script: &str) {
    let expected: Vec<&str> =
        script.lines().filter(|l| !l.is_empty() && !l.starts_with('#')).collect();
    let factor = script.lines().find_map(|l| l.strip_prefix("# Replication factor "));
    let factor = factor.and_then(|l| l.trim_end_matches('.').parse().ok()).expect("a factor");
    let commands: Vec<&str> = expected.iter().filter(|l| !l.starts_with(' ')).copied().collect();
    let got = run(factor, &commands.join("\n"));
    assert_eq!(got, expected.join("\n") + "\n", "\n--- got ---\n{got}");
}

macro_rules! scripts {
    ($($name:ident,)*) => {$(
        #[test]
        fn $name() {
            check(include_str!(concat!("governor/", stringify!($name), ".script")));
        }
    )*};
}

scripts! {
    single_instance_comes_online,
    joining_instance_is_promoted_after_catching_up,
    unreachable_instance_goes_offline_and_stays_voter_until_replaced,
    expelled_leader_transfers_leadership_before_removal,
    expelling_last_instance_retires_replica_set_without_buckets,
    leaders_are_balanced_across_live_failure_domains,
    leaders_are_gathered_in_the_leader_domain,
    fourth_instance_is_ring_learner,
    expelling_one_of_five_demotes_another_ring_voter,
    offline_ring_voter_is_demoted_to_learner,
}

/// A randomly generated cluster event.
#[derive(Clone, Debug)]
enum ClusterEvent {
    Join(&'static str),
    Flip(u64),
    Expel(u64),
    Create(u8),
    Drop(u8),
    /// Executes only the given number of steps from the start of a plan and drops the rest.
    Plan(usize),
}

fn events() -> impl Strategy<Value = Vec<ClusterEvent>> {
    let domain = prop_oneof![Just("dc=a"), Just("dc=b"), Just("dc=c"), Just("")];
    let one = prop_oneof![
        3 => domain.prop_map(ClusterEvent::Join),
        3 => (1..8u64).prop_map(ClusterEvent::Flip),
        1 => (1..8u64).prop_map(ClusterEvent::Expel),
        1 => (0..3u8).prop_map(ClusterEvent::Create),
        1 => (0..3u8).prop_map(ClusterEvent::Drop),
        6 => (0..6usize).prop_map(ClusterEvent::Plan),
    ];
    proptest::collection::vec(one, 0..40)
}

fn apply_event(world: &mut ModelCluster, event: &ClusterEvent) {
    let prepare = |world: &mut ModelCluster, request| {
        let _ = crate::testing::run(&mut world.ring, request);
        for group in world.groups.values_mut() {
            group.schema_version = world.ring.catalog.schema_version;
        }
    };
    match event {
        ClusterEvent::Join(domain) if world.ring.instances.len() < 8 => {
            world.join(parse_failure_domain(domain).unwrap());
        }
        ClusterEvent::Join(_) => {}
        ClusterEvent::Flip(id) => {
            if let Some(up) = world.up.get_mut(&InstanceId(*id)) {
                *up = !*up;
            }
        }
        ClusterEvent::Expel(id) => {
            let entry = RingEntry::Expel { id: InstanceId(*id), force: true, at: Wall(5) };
            let _ = apply(&mut world.ring, entry);
        }
        ClusterEvent::Create(k) => {
            prepare(world, DdlRequest::CreateTable(table(&format!("t{k}"))));
        }
        ClusterEvent::Drop(k) => {
            prepare(world, super::ddl::drop(ObjectKind::Table, &[&format!("t{k}")], true));
        }
        ClusterEvent::Plan(count) => {
            world.elect();
            // The governor runs only on a leader, and its proposals commit only with a live quorum.
            if world.groups[&GroupId::RING].leader.is_some() {
                for step in world.plan().into_iter().take(*count) {
                    world.execute(step);
                }
            }
        }
    }
}

proptest! {
    /// Checks that, after any sequence of events, the cluster converges to the expected state once
    /// all instances are up.
    #[test]
    fn healed_cluster_converges(all in events()) {
        let mut world = ModelCluster::new(3);
        for event in &all {
            apply_event(&mut world, event);
        }
        for up in world.up.values_mut() {
            *up = true;
        }
        world.settle();
        let ring = &world.ring;
        for instance in ring.instances.values() {
            let expected = if instance.is_member() { InstanceState::Online } else { InstanceState::Expelled };
            prop_assert_eq!(instance.current.state, expected);
        }
        for set in ring.replicasets.values() {
            let members: std::collections::BTreeSet<_> = ring.members(set.id).map(|i| i.id).collect();
            if !members.is_empty() {
                prop_assert_eq!(&world.groups[&set.id].voters, &members);
                prop_assert!(world.groups[&set.id].learners.is_empty());
            }
        }
        let ObservedGroup { voters, learners, .. } = &world.groups[&GroupId::RING];
        let members: std::collections::BTreeSet<_> =
            ring.instances.values().filter(|i| i.is_member()).map(|i| i.id).collect();
        let candidate = |id: &InstanceId| crate::placement::VoterCandidate {
            id: *id,
            failure_domain: ring.instances[id].failure_domain.clone(),
            online: true,
            is_voter: voters.contains(id),
        };
        let candidates = Vec::from_iter(members.iter().map(candidate));
        prop_assert_eq!(voters, &crate::placement::choose_ring_voters(&candidates));
        prop_assert!(voters.union(learners).eq(&members), "{:?} {:?}", voters, learners);
    }
}

#[test]
fn larger_buckets_move_in_smaller_batches() {
    let mut world = ModelCluster::new(1);
    world.settle();
    world.join(parse_failure_domain("DC=b").unwrap());
    world.settle();
    world.move_buckets(true);
    world.plan().into_iter().for_each(|step| world.execute(step));
    for (stored, expected) in [(0, 250), (3000 << 20, 62), (3000 << 30, 1)] {
        world.stored = stored;
        let [Step::MoveBuckets { first, last, .. }] = world.plan()[..] else { panic!("one step") };
        assert_eq!(last - first + 1, expected, "{stored} bytes");
    }
}

/// Returns a cluster of three replica sets in which the first owns all buckets.
fn three_sets() -> ModelCluster {
    let mut world = ModelCluster::new(1);
    world.settle();
    for dc in ["b", "c"] {
        world.join(parse_failure_domain(&format!("DC={dc}")).unwrap());
        world.settle();
    }
    assert_eq!(bucket_counts(&world), [(1, 3000)]);
    world
}

fn bucket_counts(world: &ModelCluster) -> Vec<(u64, usize)> {
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for bucket in 1..=3000 {
        *counts.entry(world.ring.bucket_owner("default", bucket).unwrap().0).or_default() += 1;
    }
    counts.into_iter().collect()
}

/// Runs the governor until rebalancing is complete, and returns (replica set ID, bucket count)
/// pairs.
fn rebalance(world: &mut ModelCluster) -> Vec<(u64, usize)> {
    world.move_buckets(true);
    for _ in 0..100 {
        world.plan().into_iter().for_each(|step| world.execute(step));
    }
    assert_eq!(world.plan(), []);
    bucket_counts(world)
}

#[test]
fn rebalancing_converges_to_weights() {
    assert_eq!(rebalance(&mut three_sets()), [(1, 1000), (2, 1000), (3, 1000)]);
}

#[test]
fn global_tables_are_copied_before_the_first_bucket_and_dropped_after_the_last() {
    let mut world = three_sets();
    rebalance(&mut world);
    assert_eq!(world.ring.global_copies, [1, 2, 3].map(GroupId));
    for id in [1, 3].map(GroupId) {
        apply(&mut world.ring, RingEntry::ExpelReplicaset { id }).unwrap();
    }
    assert_eq!(rebalance(&mut world), [(2, 3000)]);
    assert_eq!(world.ring.global_copies, [GroupId(2)]);
    assert!(apply(&mut world.ring, RingEntry::RemoveGlobalCopy { set: GroupId(2) }).is_err());
}

#[test]
fn full_replica_set_does_not_block_rebalancing() {
    let mut world = three_sets();
    world.full.insert(InstanceId(3));
    assert_eq!(rebalance(&mut world), [(1, 1500), (2, 1500)]);
    let entry = RingEntry::Expel { id: InstanceId(2), force: true, at: Wall(5) };
    apply(&mut world.ring, entry).unwrap();
    assert_eq!(rebalance(&mut world), [(1, 3000)], "a leaving replica set is still drained");
    world.full.clear();
    assert_eq!(rebalance(&mut world), [(1, 1500), (3, 1500)]);
}

#[test]
fn buckets_move_only_as_far_as_the_disks_allow() {
    let mut world = three_sets();
    let disk = |sharded, available| crate::governor::DiskUse { sharded, available, reserve: 0 };
    world.disks.insert(InstanceId(1), disk(3_000 << 20, 1 << 40));
    world.disks.insert(InstanceId(2), disk(0, 40 << 20));
    world.disks.insert(InstanceId(3), disk(0, 3 << 20));
    world.ring.global_copies.extend([GroupId(2), GroupId(3)]);
    world.move_buckets(true);
    let moves = world.plan().into_iter().filter_map(|step| match step {
        Step::MoveBuckets { to, first, last, .. } => Some((to, last - first + 1)),
        _ => None,
    });
    assert_eq!(moves.collect::<Vec<_>>(), [(GroupId(2), 10)]);
    world.disks.insert(InstanceId(2), disk(0, 1 << 40));
    assert_eq!(rebalance(&mut world), [(1, 1500), (2, 1500)]);
    world.disks.insert(InstanceId(3), disk(0, 1 << 40));
    assert_eq!(rebalance(&mut world), [(1, 1000), (2, 1000), (3, 1000)]);
}

#[test]
fn a_disk_with_room_for_one_bucket_receives_from_one_source_at_a_time() {
    let mut world = three_sets();
    let disk = |sharded, available| crate::governor::DiskUse { sharded, available, reserve: 0 };
    world.ring.global_copies.extend([GroupId(2), GroupId(3)]);
    world.full.insert(InstanceId(3));
    world.move_buckets(true);
    assert_eq!(rebalance(&mut world), [(1, 1500), (2, 1500)]);
    world.full.clear();
    world.disks.insert(InstanceId(1), disk(1_500 << 20, 1 << 40));
    world.disks.insert(InstanceId(2), disk(1_500 << 20, 1 << 40));
    for (available, sources) in [(3 << 20, 0), (5 << 20, 1), (8 << 20, 2)] {
        world.disks.insert(InstanceId(3), disk(0, available));
        let is_move = |step: &Step| matches!(step, Step::MoveBuckets { .. });
        assert_eq!(world.plan().into_iter().filter(is_move).count(), sources);
    }
}

/// Checks that rebalancing sends no buckets to a replica set that is low on memory, even when
/// excluding another full replica set raises its target share.
#[test]
fn full_replica_set_receives_no_buckets_when_its_share_grows() {
    let mut world = three_sets();
    for (first, last, owner) in [(1, 1000, GroupId(2)), (1001, 1300, GroupId(3))] {
        apply(&mut world.ring, RingEntry::SetBucketOwner { first, last, owner, source: None })
            .unwrap();
    }
    world.ring.global_copies.extend([GroupId(2), GroupId(3)]);
    world.full.extend([InstanceId(2), InstanceId(3)]);
    assert_eq!(rebalance(&mut world), [(1, 1700), (2, 1000), (3, 300)]);
}

/// Checks that a replica set's first instance, while it is being expelled, stays in the ring until
/// another member takes over leadership. It can learn that member's address only from the ring.
#[test]
fn an_expelled_founder_follows_the_ring_until_its_successor_leads() {
    let mut world = ModelCluster::new(2);
    for line in ["join", "join", "rest", "join", "down 4", "down 3", "expel 3", "rest"] {
        world.line(line, &mut String::new());
    }
    let founder = InstanceId(3);
    let is_in_ring = |world: &ModelCluster| {
        let ring = &world.groups[&GroupId::RING];
        ring.voters.contains(&founder) || ring.learners.contains(&founder)
    };
    assert!(!is_in_ring(&world), "while it is down: {}", world.show());
    world.up.insert(founder, true);
    world.settle();
    assert!(is_in_ring(&world), "{}", world.show());
    world.up.insert(InstanceId(4), true);
    world.settle();
    assert_eq!(world.groups[&GroupId(2)].leader, Some(InstanceId(4)));
    assert_eq!(world.ring.instances[&founder].current.state, InstanceState::Expelled);
}

/// Checks that a replica set that holds two-phase commit decisions is not expelled while its last
/// instance is briefly down, but only after a grace period. Otherwise, in-doubt participants would
/// abort a transaction that it has committed.
#[test]
fn replica_set_with_commit_decisions_survives_restart_of_last_instance() {
    let (last, set) = (InstanceId(2), GroupId(2));
    for has_reported in [true, false] {
        let mut world = ModelCluster::new(1);
        ["join", "rest"].iter().for_each(|line| world.line(line, &mut String::new()));
        world.groups.get_mut(&set).unwrap().is_needed = true;
        ["expel 2", "rest"].iter().for_each(|line| world.line(line, &mut String::new()));
        world.up.insert(last, false);
        world.elect();
        world.groups.retain(|group, _| has_reported || *group != set);
        let state_after = |world: &mut ModelCluster, seconds| {
            world.unchanged_for = Duration::from_secs(seconds);
            world.line("rest", &mut String::new());
            let follows_ring = world.groups[&GroupId::RING].learners.contains(&last);
            (follows_ring, world.ring.instances[&last].current.state == InstanceState::Expelled)
        };
        assert_eq!(state_after(&mut world, 10), (true, false));
        assert_eq!(state_after(&mut world, 60), (false, true));
    }
}
