//! One turn, after its events: timers, tasks, one `Ready` a group, one write of the log, client output.
//!
//! Tasks and Raft feed one another (a task proposes, a commit wakes a task), so both run in rounds
//! until nothing moves. Everything the rounds produced goes to disk in one batch.
//!
//! A turn that brings nothing but a tick too early, or word that bytes have left, ends before all that. One
//! in which nothing is due by time passes over what time brings, and over the housekeeping (reports, the
//! governor's plan, cutting of logs) unless something changed that it goes by: most turns bring one message.

use basalt_base::{GroupId, LogIndex};
use basalt_consensus::group::Group;
use basalt_consensus::raft::Ready;
use basalt_runtime::{Effect, Lane, Mono, StopReason};
use basalt_shard::ShardMember;

use super::state::State;
use crate::deadlines::{GroupView, HousekeepingView};
use crate::membership::phase::Phase;
use crate::rebalance::bucket_map::Routes;
use crate::replication::ring_replica::RingMember;
use crate::rpc::message::{Body, Response, ResponseKind};

/// Rounds of tasks and Raft in one turn; more work waits for the next turn, which comes at once.
pub const MAX_ROUNDS: usize = 64;
/// The part of a statement's patience that a leader which was replaced has to tell how a change of the catalog
/// ended that was asked of it: nobody repeats one whose end is unknown.
const CHANGE_PATIENCE_PART: u32 = 5;

impl State {
    /// What time brings: sleepers, late requests, ticks; and what messages did to the roles of groups. Gives
    /// whether anything was due by itself.
    pub fn advance_time(&mut self) -> bool {
        let now = self.now.mono;
        let is_due = now >= self.dues.by_itself;
        if is_due {
            self.timers.fire(now);
            self.requests.expire(now);
            for (asker, id) in self.serving.notices(now) {
                let going_on = Response { id, what: ResponseKind::StillRunning };
                self.send(asker, Lane::Fast, Body::Response(going_on));
            }
        }
        self.slices.give();
        self.clients.begin_turn();
        let until = now + self.config.times.statement_patience;
        let advances = |group: &Group| is_due || group.has_new_role();
        if let Some(ring) = &mut self.ring
            && advances(&ring.group)
        {
            ring.group.advance(now);
            ring.follow_role(now, until);
            ring.expire(now);
            self.governing_advance();
        }
        self.shard.iter_mut().for_each(ShardMember::begin_turn);
        if let Some(shard) = &mut self.shard
            && advances(&shard.group)
        {
            shard.group.advance(now);
            // What happens to a role happens when its messages come: before any statement of this turn.
            shard.follow_role(until);
            shard.expire(now);
        }
        if is_due && matches!(self.phase, Phase::Running | Phase::Leaving) {
            self.reach_advance();
        }
        is_due
    }

    /// Whether the housekeeping may have something to do: once a tick, and at once where something changed
    /// that others may wait for.
    pub fn keeps_house(&mut self, is_due: bool) -> bool {
        let now = self.now.mono;
        let view = self.housekeeping_view();
        let keeps = is_due
            || now >= self.dues.housekeeping
            || view != self.dues.seen
            || self.governing.wants_to_plan();
        if keeps {
            self.dues.housekeeping = now + self.config.times.group.tick;
            self.dues.seen = view;
        }
        keeps
    }

    /// Part of the housekeeping: frees what nobody reads any more, and goes on with an index.
    pub fn tidy(&mut self) {
        self.shard.iter_mut().for_each(ShardMember::tidy);
        self.forget_transactions();
        self.end_orphaned_intents();
    }

    fn housekeeping_view(&self) -> HousekeepingView {
        let (ring, shard) = (self.ring.as_ref(), self.shard.as_ref());
        let refused = shard.and_then(|s| s.refused.as_ref()).map(|(version, _)| *version);
        HousekeepingView {
            phase: Some(self.phase),
            ring: ring.map(|r| GroupView::of(&r.group, r.applied)),
            ring_applied: ring.map_or(LogIndex(0), |r| r.applied),
            leads_ring: ring.is_some_and(|r| r.group.may_serve(self.now.mono)),
            shard: shard.map(|s| GroupView::of(&s.group, s.applied)),
            schema: (shard.map_or_else(Default::default, |s| s.schema), refused),
        }
    }

    /// One round of Raft; `false` if nothing moved.
    pub fn drive_groups(&mut self) -> bool {
        if matches!(self.phase, Phase::Damaged | Phase::Stopped) {
            return false;
        }
        self.release_durable();
        let ring = self.drive_ring();
        let shard = self.drive_shard();
        self.drop_staged();
        ring || shard
    }

    /// Sends the answers whose `Ready` has become durable, and tells raft.
    fn release_durable(&mut self) {
        let durable = self.durability.durable();
        if let Some(ring) = &mut self.ring {
            let answers = ring.group.durable(durable);
            ring.group.applied(ring.applied);
            self.send_raft(GroupId::RING, answers);
        }
        if let Some(shard) = &mut self.shard {
            let answers = shard.group.durable(durable);
            let group = shard.group.id();
            shard.group.applied(shard.applied);
            self.send_raft(group, answers);
        }
    }

    /// Requests to a leader that was replaced are given little more time.
    pub fn follow_leaders(&mut self) {
        let now = self.now.mono;
        let soon = now + self.config.times.group.election_timeout();
        let later = now + self.config.times.statement_patience / CHANGE_PATIENCE_PART;
        if let Some(ring) = &self.ring {
            Routes::follow(&mut self.routes, &ring.state);
        }
        let routes = self.routes.clone();
        for group in [GroupId::RING].iter().chain(routes.groups()).copied() {
            let leader = self.leader_of(group);
            if let Some(leader) = leader
                && self.leaders.insert(group, leader) != Some(leader)
            {
                self.requests.leader_changed(group, leader, soon, later);
            }
        }
        if !self.waiting_for_leader.is_empty() {
            let mut waiting = std::mem::take(&mut self.waiting_for_leader);
            waiting.retain(|(group, waiter)| {
                self.leader_of(*group).is_none() && !waiter.is_abandoned()
            });
            self.waiting_for_leader = waiting;
        }
    }

    fn drive_ring(&mut self) -> bool {
        let Some(ring) = &mut self.ring else { return false };
        let Some(mut ready) = ring.group.take_ready() else { return false };
        let ticket = self.durability.persist(GroupId::RING, &ready);
        let persisted = std::mem::take(&mut ready.persisted_messages);
        ring.group.hold(ready.number, ticket, persisted);
        ring.follow_role(self.now.mono, self.now.mono + self.config.times.statement_patience);
        self.take_over_snapshot(GroupId::RING, &ready);
        self.send_ready(GroupId::RING, &mut ready);
        let Some(ring) = &mut self.ring else { return true };
        let applied = ready.committed.iter().try_for_each(|entry| ring.apply(entry));
        ring.group.applied(ring.applied);
        if let Err(why) = applied {
            self.stop(StopReason::Unusable(why));
        }
        true
    }

    fn drive_shard(&mut self) -> bool {
        let Some(shard) = &mut self.shard else { return false };
        let Some(mut ready) = shard.group.take_ready() else {
            shard.advance();
            return false;
        };
        let group = shard.group.id();
        let ticket = self.durability.persist(group, &ready);
        let persisted = std::mem::take(&mut ready.persisted_messages);
        shard.group.hold(ready.number, ticket, persisted);
        shard.follow_role(self.now.mono + self.config.times.statement_patience);
        self.take_over_snapshot(group, &ready);
        self.send_ready(group, &mut ready);
        let Some(shard) = &mut self.shard else { return true };
        shard.committed(ready.committed);
        shard.advance();
        shard.group.applied(shard.applied);
        !shard.has_backlog()
    }

    fn send_ready(&mut self, group: GroupId, ready: &mut Ready) {
        let messages = std::mem::take(&mut ready.messages);
        self.send_raft(group, messages);
    }

    /// Asks for the next wake-up. A turn with `more_work` is followed by another one at once.
    pub fn schedule(&mut self, more_work: bool) {
        let at = if more_work { self.now.mono } else { self.next_work() };
        self.dues.by_itself = at;
        self.wake_at(at);
    }

    /// Whether there is nothing to do in this turn, if no event of it asks for something by itself.
    pub fn is_quiet(&self) -> bool {
        self.next_work() > self.now.mono && !self.governing.wants_to_plan()
    }

    /// Ends a turn in which there is nothing to do.
    pub fn end_quietly(&mut self) {
        self.counting.metrics.turns += 1;
        self.schedule(false);
    }

    /// Unless one as early is on its way: a `Tick` too early asks again.
    fn wake_at(&mut self, at: Mono) {
        if at < self.asked_wake && self.phase != Phase::Stopped {
            self.asked_wake = at;
            self.effects.push(Effect::Wake { at });
        }
    }

    /// When there is something to do if nothing happens until then.
    fn next_work(&self) -> Mono {
        let has_more = |shard: &ShardMember| shard.is_untidy() || shard.has_backlog();
        let untidy = self.shard.as_ref().is_some_and(has_more);
        if untidy || self.slices.are_wanted() || self.clients.want_a_turn() {
            return self.now.mono;
        }
        let mut at = self.timers.next_wake().min(self.requests.next_wake());
        at = at.min(self.serving.next_wake());
        let ring = self.ring.as_ref().map(RingMember::next_wake);
        let shard = self.shard.as_ref().map(ShardMember::next_wake);
        at = ring.into_iter().chain(shard).fold(at, Mono::min);
        if matches!(self.phase, Phase::Running | Phase::Leaving) {
            at = at.min(self.governing.next_wake()).min(self.reach.next_wake());
        }
        at
    }

    /// At the end of a turn.
    pub fn count_turn(&mut self) {
        let now = self.now.mono;
        self.counting.metrics.turns += 1;
        if self.counting.is_period_over(now) {
            let statements = self.clients.counters().statements;
            self.counting.end_period(now, statements);
        }
        let sent =
            self.effects.iter().filter(|effect| matches!(effect, Effect::Send { .. })).count();
        self.counting.metrics.messages_sent += sent as u64;
        if let Some(ring) = &self.ring {
            self.counting.look_at(&ring.group);
        }
        if let Some(shard) = &self.shard {
            self.counting.look_at(&shard.group);
            let committed = shard.group.is_leader().then(|| shard.group.committed());
            self.counting.committed(now, committed);
        }
        if let Some(wal) = self.durability.wal() {
            let written = wal.written();
            self.counting.metrics.wal_batches = written.batches;
            self.counting.metrics.wal_bytes = written.bytes;
            self.counting.log_written(now, written.batches);
        }
    }
}
