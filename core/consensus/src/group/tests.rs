//! Tests of a group's timers, leader lease and leadership transfers on a simulated network.

use std::collections::BTreeMap;

use super::*;
use crate::raft::{EntryKind, HardState};

const TICK_NS: u64 = 10_000_000;

/// A test cluster, by default of three members with instant networks and disks.
struct TestCluster {
    members: BTreeMap<InstanceId, Group>,
    /// A member that is partitioned from the others.
    partitioned: Option<InstanceId>,
    /// A member whose outgoing messages are delayed, and the delay.
    slow: Option<(InstanceId, Duration)>,
    in_flight: Vec<(Mono, Message)>,
    /// Whether the disks of all members are stalled.
    all_disks_stalled: bool,
    /// A single member whose disk is stalled.
    stalled_disk: Option<InstanceId>,
    now: Mono,
    /// The number of messages delivered.
    delivered: usize,
    /// The largest number of entry bytes that a member has sent in one `Ready`.
    max_burst_bytes: usize,
    committed: BTreeMap<InstanceId, Vec<Bytes>>,
}

impl TestCluster {
    fn new(seed: u64) -> TestCluster {
        TestCluster::with_voters(&[InstanceId(1), InstanceId(2), InstanceId(3)], seed)
    }

    /// Creates a cluster with the given voters.
    fn with_voters(ids: &[InstanceId], seed: u64) -> TestCluster {
        TestCluster::in_group(GroupId(1), ids, seed)
    }

    fn in_group(group: GroupId, ids: &[InstanceId], seed: u64) -> TestCluster {
        let membership = Membership { voters: ids.to_vec(), ..Membership::default() };
        let start = SnapshotMeta { index: LogIndex(1), term: Term(1), membership };
        let hard = HardState { term: Term(1), commit: LogIndex(1), ..HardState::default() };
        let member = |id| {
            let recovered = RecoveredLog::new(start.clone(), hard);
            let times = GroupTiming::default();
            (id, Group::new(group, id, times, seed, Mono(0), false, recovered))
        };
        TestCluster {
            members: ids.iter().copied().map(member).collect(),
            partitioned: None,
            slow: None,
            in_flight: Vec::new(),
            all_disks_stalled: false,
            stalled_disk: None,
            now: Mono(0),
            delivered: 0,
            max_burst_bytes: 0,
            committed: BTreeMap::new(),
        }
    }

    /// Returns a three-member cluster and its elected leader.
    fn with_leader(seed: u64) -> (TestCluster, InstanceId) {
        let mut cluster = TestCluster::new(seed);
        cluster.run(60);
        let leader = cluster.leaders()[0];
        (cluster, leader)
    }

    /// Runs for `ticks` ticks, delivering all messages that are due. As in an instance, a
    /// member's time advances at its requested wake-ups and after each message.
    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now = Mono(self.now.0 + TICK_NS);
            for group in self.members.values_mut() {
                if group.next_wake() <= self.now {
                    group.advance(self.now);
                }
            }
            while self.deliver() {}
        }
    }

    fn deliver(&mut self) -> bool {
        let mut messages = Vec::new();
        for (id, group) in &mut self.members {
            let ready = group.take_ready();
            if let Some(ready) = &ready {
                let sent = ready.messages.iter().map(Message::entry_bytes).sum();
                self.max_burst_bytes = self.max_burst_bytes.max(sent);
                messages.extend(ready.messages.iter().cloned());
                group.hold(ready.number, 1, ready.persisted_messages.clone());
            }
            let has_synced = !self.all_disks_stalled && self.stalled_disk != Some(*id);
            messages.extend(group.durable(u64::from(has_synced)));
            let Some(ready) = ready else { continue };
            let normal = ready.committed.iter().filter(|e| e.kind == EntryKind::Normal);
            let data = normal.map(|e| e.data.clone());
            self.committed.entry(*id).or_default().extend(data.filter(|d| !d.is_empty()));
            for change in ready.committed.iter().filter(|e| e.kind == EntryKind::Config) {
                group.apply_change(change).unwrap();
            }
            if let Some(last) = ready.committed.last() {
                group.applied(last.index);
            }
        }
        let slow = |message: &Message| self.slow.filter(|(id, _)| *id == message.from());
        let arrival = |message: &Message| match slow(message) {
            Some((_, delay)) => self.now + delay,
            None => self.now,
        };
        self.in_flight.extend(messages.into_iter().map(|message| (arrival(&message), message)));
        let now = self.now;
        let messages: Vec<_> = self.in_flight.extract_if(.., |(at, _)| *at <= now).collect();
        let any = !messages.is_empty();
        for (_, message) in messages {
            if self.partitioned.is_some_and(|id| id == message.to() || id == message.from()) {
                continue;
            }
            if let Some(group) = self.members.get_mut(&message.to()) {
                self.delivered += 1;
                group.step(self.now, message);
                group.advance(self.now);
            }
        }
        any
    }

    fn leaders(&self) -> Vec<InstanceId> {
        self.members.iter().filter(|(_, g)| g.is_leader()).map(|(id, _)| *id).collect()
    }
}

#[test]
fn leader_is_stalled_until_its_disk_recovers() {
    let leader = InstanceId(1);
    let mut lone = TestCluster::with_voters(&[leader], 7);
    lone.run(60);
    lone.all_disks_stalled = true;
    lone.run(500);
    assert!(!lone.members[&leader].is_stalled(), "there is nothing to commit");
    lone.members.get_mut(&leader).unwrap().propose(Bytes::from_static(b"x")).unwrap();
    lone.run(230);
    assert!(!lone.members[&leader].is_stalled(), "the stall timeout has not elapsed");
    lone.run(20);
    assert!(lone.leaders() == [leader] && lone.members[&leader].is_stalled());
    lone.all_disks_stalled = false;
    lone.run(5);
    assert!(lone.leaders() == [leader] && !lone.members[&leader].is_stalled());
}

#[test]
fn short_pause_of_all_disks_causes_no_election() {
    let (mut cluster, leader) = TestCluster::with_leader(7);
    let term = cluster.members[&leader].term();
    let committed = cluster.members[&leader].committed();
    cluster.all_disks_stalled = true;
    cluster.members.get_mut(&leader).unwrap().propose(Bytes::from_static(b"x")).unwrap();
    cluster.run(150);
    assert_eq!(cluster.leaders(), [leader]);
    assert_eq!(cluster.members[&leader].committed(), committed, "nothing is durable");
    cluster.all_disks_stalled = false;
    cluster.run(5);
    assert_eq!(cluster.committed[&leader], [&b"x"[..]]);
    assert_eq!(cluster.members[&leader].term(), term);

    cluster.all_disks_stalled = true;
    cluster.run(300);
    assert_eq!(cluster.leaders(), [], "followers with a failed disk become silent");
}

#[test]
fn leader_with_stalled_disk_transfers_leadership() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    cluster.stalled_disk = Some(old);
    cluster.run(500);
    assert_eq!(cluster.leaders(), [old], "there is nothing to write");
    cluster.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"x")).unwrap();
    cluster.run(230);
    assert_eq!(cluster.leaders(), [old], "the stall timeout has not elapsed");
    assert!(cluster.members[&old].committed() > cluster.members[&old].node.appliable());
    cluster.run(100);
    let leaders = cluster.leaders();
    assert!(leaders.len() == 1 && leaders[0] != old, "{leaders:?}");
    let now = cluster.now;
    let leader = cluster.members.get_mut(&leaders[0]).unwrap();
    assert!(leader.may_serve(now));
    leader.propose(Bytes::from_static(b"y")).unwrap();
    cluster.stalled_disk = None;
    cluster.run(20);
    assert_eq!(cluster.committed[&old], [&b"x"[..], b"y"]);
}

#[test]
fn leader_with_stalled_disk_stays_if_others_lack_quorum() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    cluster.stalled_disk = Some(old);
    cluster.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"x")).unwrap();
    cluster.run(5);
    let other = cluster.members.keys().copied().find(|id| *id != old).unwrap();
    cluster.partitioned = Some(other);
    cluster.members.get_mut(&old).unwrap().propose(Bytes::from_static(b"y")).unwrap();
    for _ in 0..400 {
        cluster.run(1);
        assert!(cluster.leaders().contains(&old) && cluster.members[&old].may_serve(cluster.now));
    }
    assert!(cluster.members[&old].is_stalled());
}

#[test]
fn lagging_follower_catches_up_in_bounded_bursts() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    let isolated = InstanceId(old.0 % 3 + 1);
    cluster.partitioned = Some(isolated);
    for _ in 0..64 {
        let leader = cluster.members.get_mut(&old).unwrap();
        for _ in 0..100 {
            leader.propose(Bytes::from_static(&[7; 16_384])).unwrap();
        }
        cluster.run(1);
    }
    cluster.partitioned = None;
    cluster.max_burst_bytes = 0;
    let last = cluster.members[&old].last_index();
    cluster.run(100);
    assert_eq!(cluster.members[&isolated].last_index(), last);
    assert!(cluster.max_burst_bytes <= 16 << 20, "{} bytes at once", cluster.max_burst_bytes);
}

#[test]
fn replaying_member_grants_votes() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    for _ in 0..100 {
        let leader = cluster.members.get_mut(&old).unwrap();
        for _ in 0..100 {
            leader.propose(Bytes::from_static(&[7; 16_384])).unwrap();
        }
        cluster.run(1);
    }
    cluster.run(10);
    let restarted_id = InstanceId(old.0 % 3 + 1);
    let known = &cluster.members[&restarted_id];
    let hard = HardState { term: known.term(), commit: known.committed(), ..Default::default() };
    let start = known.node.snapshot().clone();
    let mut log = RecoveredLog::new(start.clone(), hard);
    for index in start.index.0 + 1..=known.last_index().0 {
        log.push(&known.node.entry(LogIndex(index)).unwrap());
    }
    let (times, now) = (GroupTiming::default(), cluster.now);
    let member = Group::new(GroupId(1), restarted_id, times, 7, now, true, log);
    cluster.members.insert(restarted_id, member);
    cluster.run(20);
    assert_eq!(cluster.members[&restarted_id].leader(), Some(old));
    cluster.partitioned = Some(old);
    cluster.run(60);
    assert!(cluster.members[&restarted_id].node.is_replaying(), "replay outlasts the election");
    let leaders = cluster.leaders();
    assert!(leaders.iter().any(|id| *id != old && *id != restarted_id), "{leaders:?}");
}

#[test]
fn one_leader_commits_and_serves() {
    let mut cluster = TestCluster::new(7);
    cluster.run(60);
    let leaders = cluster.leaders();
    assert_eq!(leaders.len(), 1);
    let now = cluster.now;
    let leader = cluster.members.get_mut(&leaders[0]).unwrap();
    assert!(leader.may_serve(now));
    leader.propose(Bytes::from_static(b"x")).unwrap();
    cluster.run(5);
    for id in [1, 2, 3] {
        assert_eq!(cluster.committed[&InstanceId(id)], [Bytes::from_static(b"x")]);
    }
}

#[test]
fn commit_index_is_piggybacked_except_in_the_ring() {
    let ids = [1, 2, 3].map(InstanceId);
    for (group, messages, at_once) in [(GroupId(1), 4, 1), (GroupId::RING, 8, 3)] {
        let mut cluster = TestCluster::in_group(group, &ids, 7);
        cluster.run(60);
        let leader = cluster.leaders()[0];
        let before = cluster.delivered;
        cluster.members.get_mut(&leader).unwrap().propose(Bytes::from_static(b"x")).unwrap();
        while cluster.deliver() {}
        let knows =
            |cluster: &TestCluster| cluster.committed.values().filter(|all| all.len() == 1).count();
        assert_eq!((cluster.delivered - before, knows(&cluster)), (messages, at_once), "{group}");
        cluster.run(3);
        assert_eq!(knows(&cluster), 3);
    }
}

#[test]
fn idle_leader_sends_only_read_index_rounds() {
    let (mut cluster, leader) = TestCluster::with_leader(7);
    let before = cluster.delivered;
    cluster.run(300);
    let (rounds, followers, messages_per_round_trip) = (100, 2, 2);
    assert_eq!(cluster.delivered - before, rounds * followers * messages_per_round_trip);
    assert!(cluster.members[&leader].may_serve(cluster.now));
}

#[test]
fn leases_of_an_old_and_a_new_leader_never_overlap() {
    for seed in 0..50 {
        let (mut cluster, old) = TestCluster::with_leader(seed);
        cluster.partitioned = Some(old);
        for _ in 0..100 {
            cluster.run(1);
            let serving: Vec<_> =
                cluster.members.values().filter(|g| g.may_serve(cluster.now)).collect();
            assert!(serving.len() <= 1, "seed {seed}: {serving:?}");
        }
        let serving = cluster.members.values().filter(|g| g.may_serve(cluster.now)).count();
        assert_eq!(serving, 1, "seed {seed}: the majority elected no leader within a second");
        assert!(!cluster.members[&old].may_serve(cluster.now));
    }
}

#[test]
fn leader_message_restarts_the_full_election_timeout() {
    for seed in 0..20 {
        let (mut cluster, leader) = TestCluster::with_leader(seed);
        let contacted = cluster.now + Duration::from_millis(70);
        let leader = cluster.members.get_mut(&leader).unwrap();
        leader.advance(contacted);
        let heartbeat = leader.take_ready().unwrap().messages.remove(0);
        let follower = cluster.members.get_mut(&heartbeat.to()).unwrap();
        follower.step(contacted, heartbeat);
        follower.advance(contacted);
        let promised = contacted + GroupTiming::default().election_timeout();
        assert!(follower.next_wake() >= promised, "seed {seed}: campaigns too early");
    }
}

#[test]
fn elections_are_a_function_of_the_seed() {
    let leader_history = |seed| {
        let mut cluster = TestCluster::new(seed);
        let mut leaders = Vec::new();
        for _ in 0..80 {
            cluster.run(1);
            leaders.push(cluster.leaders());
        }
        leaders
    };
    assert_eq!(leader_history(3), leader_history(3));
    assert!(
        (4..40).any(|seed| leader_history(seed) != leader_history(3)),
        "the seed has no effect"
    );
}

#[test]
fn only_live_followers_are_reported_active() {
    let (mut cluster, leader) = TestCluster::with_leader(7);
    let isolated = *cluster.members.keys().find(|id| **id != leader).unwrap();
    cluster.partitioned = Some(isolated);
    let contacted = |cluster: &TestCluster| -> Vec<InstanceId> {
        let all = cluster.members[&leader].progress().into_iter();
        all.filter(|p| p.id != leader && p.recent_active).map(|p| p.id).collect()
    };
    assert_eq!(contacted(&cluster).len(), 2, "not yet silent for an election timeout");
    cluster.run(30);
    // Run for several periods of Raft's own quorum check.
    for _ in 0..100 {
        cluster.run(1);
        let live: Vec<_> = cluster
            .members
            .keys()
            .filter(|id| **id != leader && **id != isolated)
            .copied()
            .collect();
        assert_eq!(contacted(&cluster), live);
    }
}

const FIRST: InstanceId = InstanceId(1);
const SECOND: InstanceId = InstanceId(2);
const THIRD: InstanceId = InstanceId(3);

/// Returns a three-member cluster and its leader. The third member starts with a membership in
/// which it is a learner, whereas the other two count it as a voter.
fn with_a_learner() -> (TestCluster, InstanceId) {
    let mut cluster = TestCluster::new(7);
    let voters = vec![FIRST, SECOND];
    let membership = Membership { voters, learners: vec![THIRD], ..Membership::default() };
    let start = SnapshotMeta { index: LogIndex(1), term: Term(1), membership };
    let hard = HardState { term: Term(1), commit: LogIndex(1), ..HardState::default() };
    let recovered = RecoveredLog::new(start, hard);
    let times = GroupTiming::default();
    let learner = Group::new(GroupId(1), THIRD, times, 7, Mono(0), false, recovered);
    cluster.members.insert(THIRD, learner);
    cluster.run(60);
    let leader = cluster.leaders()[0];
    (cluster, leader)
}

#[test]
fn learner_forgets_leader_after_silence_timeout() {
    let (mut cluster, leader) = with_a_learner();
    let known = |cluster: &TestCluster| cluster.members[&THIRD].leader();
    assert_eq!(known(&cluster), Some(leader));
    // Partition the learner, so that it does not even observe elections.
    cluster.partitioned = Some(THIRD);
    let mut silent = |ticks| {
        for _ in 0..ticks {
            cluster.now = Mono(cluster.now.0 + TICK_NS);
            cluster.members.get_mut(&THIRD).unwrap().advance(cluster.now);
        }
        known(&cluster)
    };
    let almost = SILENT_TIMEOUTS * GroupTiming::default().election_ticks - 4;
    assert_eq!(silent(almost), Some(leader));
    assert_eq!(silent(4), None);
}

#[test]
fn a_learner_votes_once_the_leader_was_silent_for_an_election_timeout() {
    // The third member does not know that it is a voter.
    let (mut cluster, leader) = with_a_learner();
    let other = if leader == FIRST { SECOND } else { FIRST };
    cluster.partitioned = Some(leader);
    cluster.run(100);
    assert!(cluster.leaders().contains(&other), "the learner's vote was needed");
}

#[test]
fn group_recovers_from_failed_transfer() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    let isolated = *cluster.members.keys().find(|id| **id != old).unwrap();
    cluster.partitioned = Some(isolated);
    cluster.members.get_mut(&old).unwrap().transfer_leader(isolated);
    cluster.run(100);
    let serving = cluster.members.values().filter(|group| group.may_serve(cluster.now)).count();
    assert_eq!(serving, 1);
}

#[test]
fn leader_too_slow_for_a_lease_steps_down() {
    for seed in 0..10 {
        let (mut cluster, old) = TestCluster::with_leader(seed);
        // Raise the delay gradually, so that no election timer fires, until a round trip takes
        // longer than the lease duration.
        for tenths in [6, 9] {
            cluster.slow = Some((old, GroupTiming::default().election_timeout() * tenths / 10));
            cluster.run(20);
        }
        assert_eq!(cluster.leaders(), [old], "seed {seed}: followers still receive heartbeats");
        assert!(!cluster.members[&old].may_serve(cluster.now), "seed {seed}");
        let mut ticks = 0;
        while !cluster.members.values().any(|group| group.may_serve(cluster.now)) {
            cluster.run(10);
            ticks += 10;
            assert!(ticks < 2_000, "seed {seed}: no leader is serving after 20 s");
        }
        assert!(!cluster.members[&old].may_serve(cluster.now), "seed {seed}");
    }
}

#[test]
fn leader_does_not_step_down_before_first_commit() {
    let mut alone = TestCluster::with_voters(&[FIRST], 7);
    alone.all_disks_stalled = true;
    alone.run(60);
    assert_eq!(alone.leaders(), [FIRST]);
    let term = alone.members[&FIRST].term();
    alone.run(500);
    assert_eq!((alone.leaders(), alone.members[&FIRST].term()), (vec![FIRST], term));
    assert!(!alone.members[&FIRST].may_serve(alone.now));
    alone.all_disks_stalled = false;
    alone.run(60);
    assert!(alone.members[&FIRST].may_serve(alone.now));
}

/// Checks that a sole voter may still serve requests after a long pause without lease renewal,
/// as happens on an overloaded machine.
#[test]
fn sole_voter_lease_never_expires() {
    let mut alone = TestCluster::with_voters(&[FIRST], 7);
    alone.run(60);
    assert!(alone.members[&FIRST].may_serve(alone.now + Duration::from_secs(9)));
}

#[test]
fn sole_voter_campaigns_only_with_durable_log() {
    let mut alone = TestCluster::with_voters(&[FIRST], 7);
    alone.all_disks_stalled = true;
    alone.run(60);
    alone.members.get_mut(&FIRST).unwrap().node.step_down();
    alone.run(200);
    assert_eq!(alone.leaders(), []);
    alone.all_disks_stalled = false;
    alone.run(60);
    assert!(alone.members[&FIRST].may_serve(alone.now));
}

#[test]
fn removed_leader_steps_down() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    let leader = cluster.members.get_mut(&old).unwrap();
    leader.propose_change(&[MemberChange::Remove(old)]).unwrap();
    leader.propose(Bytes::from_static(b"after")).unwrap();
    cluster.run(100);
    let leaders = cluster.leaders();
    assert!(leaders.len() == 1 && leaders[0] != old, "{leaders:?}");
    assert_eq!(cluster.members[&leaders[0]].membership().voters.len(), 2);
    let leader = cluster.members.get_mut(&leaders[0]).unwrap();
    leader.propose(Bytes::from_static(b"on")).unwrap();
    cluster.run(5);
    assert_eq!(cluster.committed[&leaders[0]].last().unwrap().as_ref(), b"on");
}

#[test]
fn leader_commits_its_log_before_transfer() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    let to = InstanceId(old.0 % 3 + 1);
    let now = cluster.now;
    let group = cluster.members.get_mut(&old).unwrap();
    let index = group.propose(Bytes::from_static(b"last")).unwrap();
    group.transfer_leader(to);
    assert!(!group.node().is_transferring());
    assert!(!group.may_serve(now), "new requests are rejected");
    assert_eq!(group.propose(Bytes::from_static(b"late")), Err(ProposeError::NotLeader));
    cluster.run(10);
    assert_eq!(cluster.leaders(), [to]);
    assert_eq!(cluster.committed[&old].last().unwrap().as_ref(), b"last");
    assert!(cluster.members[&old].committed() >= index);
}

#[test]
fn transfer_is_abandoned_if_log_cannot_commit() {
    let (mut cluster, old) = TestCluster::with_leader(7);
    cluster.partitioned = Some(old);
    let group = cluster.members.get_mut(&old).unwrap();
    group.propose(Bytes::from_static(b"last")).unwrap();
    group.transfer_leader(InstanceId(old.0 % 3 + 1));
    let timeout = GroupTiming::default().election_timeout();
    group.advance(cluster.now + timeout / 2);
    group.transfer_leader(InstanceId(old.0 % 3 + 1));
    group.advance(cluster.now + timeout);
    assert!(group.lead_transferee.is_some(), "the second request extends the deadline");
    group.advance(cluster.now + timeout * 3 / 2);
    assert!(group.is_leader() && group.lead_transferee.is_none());
}

#[test]
fn transfer_stops_serving_immediately() {
    let (mut cluster, leader) = TestCluster::with_leader(7);
    let other = InstanceId(leader.0 % 3 + 1);
    let now = cluster.now;
    let group = cluster.members.get_mut(&leader).unwrap();
    group.transfer_leader(other);
    assert!(!group.may_serve(now));
    cluster.run(10);
    assert_eq!(cluster.leaders(), [other]);
}

#[test]
fn follower_learns_a_commit_only_for_a_matching_entry() {
    let (mut cluster, leader) = TestCluster::with_leader(7);
    let group = cluster.members.get_mut(&leader).unwrap();
    let (index, term) = (group.propose(Bytes::from_static(b"x")).unwrap(), group.term());
    while cluster.deliver() {}
    assert_eq!(cluster.members[&leader].committed(), index);
    let follower = cluster.members.values_mut().find(|member| !member.is_leader()).unwrap();
    follower.learn_commit(index, Term(term.0 + 1));
    follower.learn_commit(LogIndex(index.0 + 1), term);
    assert!(follower.committed() < index);
    follower.learn_commit(index, term);
    assert_eq!(follower.take_ready().unwrap().committed.last().unwrap().index, index);
}

impl TestCluster {
    fn member(&mut self, id: InstanceId) -> &mut Group {
        self.members.get_mut(&id).unwrap()
    }

    /// Returns the messages that `from` has for `to`, and discards those for other members.
    fn take_messages(&mut self, from: InstanceId, to: InstanceId) -> Vec<Message> {
        let (group, mut messages) = (self.member(from), Vec::new());
        while let Some(ready) = group.take_ready() {
            messages.extend(ready.messages);
            group.hold(ready.number, 1, ready.persisted_messages);
            messages.extend(group.durable(1));
        }
        messages.retain(|message| message.to() == to);
        messages
    }

    fn receive(&mut self, messages: Vec<Message>) {
        let now = self.now;
        for message in messages {
            self.member(message.to()).step(now, message);
        }
    }

    /// Delivers the messages of `from` for `to`, and then the responses.
    fn round_trip(&mut self, from: InstanceId, to: InstanceId) {
        for (from, to) in [(from, to), (to, from)] {
            let messages = self.take_messages(from, to);
            self.receive(messages);
        }
    }
}

#[test]
fn member_that_forgets_its_leader_does_not_vote_during_the_lease() {
    let (mut cluster, leader) = TestCluster::with_leader(7);
    let others: Vec<_> = cluster.members.keys().copied().filter(|id| *id != leader).collect();
    let (candidate, voter) = (others[0], others[1]);
    let (term, timeout) =
        (cluster.member(leader).term(), GroupTiming::default().election_timeout());

    // The leader is cut off, and both other members ask for pre-votes. The candidate gets one and
    // raises its term. Its later messages wait for a slow sync, including its refusal of the other.
    cluster.now = cluster.now + timeout;
    cluster.member(voter).campaign();
    let pre_vote = cluster.take_messages(voter, candidate);
    cluster.member(candidate).campaign();
    cluster.round_trip(candidate, voter);
    cluster.receive(pre_vote);
    let delayed = cluster.take_messages(candidate, voter);
    assert!(cluster.member(candidate).term() > term);

    // The leader reaches the voter again, and renews its lease.
    let now = cluster.now;
    cluster.member(leader).advance(now);
    cluster.round_trip(leader, voter);
    cluster.take_messages(leader, voter);
    assert!(cluster.member(leader).may_serve(now));

    // The refusal has the higher term, so raft-rs forgets the leader.
    cluster.receive(delayed);
    assert_eq!(cluster.member(voter).leader(), None);
    let is_elected = |cluster: &mut TestCluster| {
        cluster.member(candidate).campaign();
        cluster.round_trip(candidate, voter);
        cluster.round_trip(candidate, voter);
        cluster.member(candidate).is_leader()
    };
    cluster.now = Mono(cluster.member(leader).lease_until().0 - 1);
    assert!(!is_elected(&mut cluster), "a second leader was elected during the lease");
    cluster.now = now + timeout;
    assert!(is_elected(&mut cluster));
}
