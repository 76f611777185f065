//! The end of a turn, after its events: timers, tasks, one `Ready` per group, one WAL write, and
//! client output.
//!
//! Tasks and Raft drive each other (a task proposes an entry, and its commit wakes a task), so they
//! run in alternating rounds until neither makes progress, or until the tasks have used up the
//! [budget](crate::foundations::scheduler) of the turn. All WAL records of a turn are written in
//! one batch (group commit).
//!
//! Most turns carry a single message, so there are two shortcuts. A turn with only an early tick or
//! a flush notification ends immediately. A turn in which no timer is due skips time-based work,
//! and also skips housekeeping (reports, the governor, log compaction) unless its inputs have
//! changed.

use basalt_base::{GroupId, LogIndex};
use basalt_consensus::group::Group;
use basalt_consensus::raft::Ready;
use basalt_runtime::{Effect, Mono, StopReason};
use basalt_shard::ShardReplica;

use crate::context::replicas::bucket_map::BucketMap;
use crate::context::replicas::leader::LeaderState;
use crate::context::replicas::ring_replica::RingReplica;
use crate::context::state::State;
use crate::foundations::housekeeping::{GroupView, HousekeepingView};
use crate::foundations::phase::Phase;
use crate::transactions::advisory::state::lock_table::AdvisoryTable;
use crate::transactions::txn::commit::large_commit::abort_orphaned_intents;

/// The maximum number of rounds of tasks and Raft per turn. Remaining work runs in the next turn,
/// which follows immediately.
pub const MAX_ROUNDS: usize = 64;
/// A deposed ring leader gets the leader wait timeout divided by this number to report the outcome
/// of a proposal. Proposals get this extra time because one with an unknown outcome cannot be
/// retried.
const PROPOSAL_GRACE_DIVISOR: u32 = 5;

impl State {
    /// Fires timers, expires requests, ticks the Raft groups, and handles role changes caused by
    /// this turn's messages. Returns whether any timed work was due.
    pub fn advance_time(&mut self) -> bool {
        let now = self.env.now.mono;
        let is_due = now >= self.deadlines.next_timer;
        if is_due {
            self.env.timers.fire(now);
            self.rpc.advance(&mut self.env, &self.replicas);
        }
        self.env.scheduler.begin_turn();
        if !self.env.garbage.is_empty() {
            self.env.charge_steps(self.env.garbage.free_slice());
        }
        self.clients.begin_turn();
        self.memory.budgets.plans.release_dropped();
        let until = now + self.env.config.times.leader_wait_timeout;
        let advances = |group: &Group| is_due || group.has_new_role();
        if let Some(ring) = &mut self.replicas.ring
            && advances(&ring.group)
        {
            ring.group.advance(now);
            ring.sync_role(now, until);
            ring.expire(now);
            self.update_governor_role();
            self.advisory.table.set_term(self.replicas.ring_leader_term(), AdvisoryTable::new);
            self.decisions.set_term(self.replicas.ring_leader_term(), |_| Default::default());
        }
        self.replicas.shard.iter_mut().for_each(ShardReplica::begin_turn);
        if let Some(mirror) = &mut self.replicas.mirror {
            mirror.replica.begin_turn();
        }
        if let Some(shard) = &mut self.replicas.shard
            && advances(&shard.group)
        {
            shard.group.advance(now);
            // While statements wait for a schema change that this disk cannot sync, the replica set
            // logs nothing, so only the ring's replica can show the stall.
            if let Some(ring) = &self.replicas.ring {
                shard.group.transfer_if_disk_stalled(ring.group.disk_stall());
            }
            // Handle role changes now, before any statement runs in this turn.
            shard.handle_role_change(until);
            self.replicas.leader.set_term(shard.leader_term(), |_| LeaderState::default());
            shard.expire(now);
        }
        if is_due && matches!(self.env.phase, Phase::Running | Phase::ShuttingDown) {
            self.advance_reachability();
        }
        is_due
    }

    /// Returns whether periodic maintenance should run in this turn, and if so schedules its next
    /// run. It runs when `is_due` reports that timed work is due, at least once per Raft tick, and
    /// whenever the state that it depends on has changed.
    pub fn housekeeping_due(&mut self, is_due: bool) -> bool {
        let now = self.env.now.mono;
        let view = self.housekeeping_view();
        let should_run = is_due
            || now >= self.deadlines.housekeeping
            || view != self.deadlines.last_view
            || self.needs_planning();
        if should_run {
            self.deadlines.housekeeping = now + self.env.config.times.group.tick;
            self.deadlines.last_view = view;
        }
        should_run
    }

    /// Runs storage and transaction maintenance as part of housekeeping: garbage collection, index
    /// builds, and aborting stale transactions and intents.
    pub fn run_maintenance(&mut self) {
        self.memory.limit_index_builds(&self.env, &mut self.replicas);
        self.maintain_history();
        self.replicas.shard.iter_mut().for_each(ShardReplica::run_maintenance);
        self.memory.build_directories(&self.env, &mut self.replicas);
        self.memory.limit_deferred_writes(&self.env, &mut self.replicas);
        self.enforce_budgets();
        self.expire_transactions();
        self.expire_streams();
        self.query.expire_held_writes(&self.transactions);
        self.transactions.locks.continue_releasing();
        abort_orphaned_intents(&self.env, &mut self.replicas);
        self.sync_schema();
        self.replicas.sync_degraded_writes();
        self.close_dropped_databases();
        self.monitor.advance_statistics(&self.env, &mut self.replicas);
        self.report_long_waits();
    }

    fn housekeeping_view(&self) -> HousekeepingView {
        let (ring, shard) = (self.replicas.ring.as_ref(), self.replicas.shard.as_ref());
        HousekeepingView {
            phase: Some(self.env.phase),
            ring: ring.map(|r| GroupView::new(&r.group, r.applied)),
            ring_applied: ring.map_or(LogIndex(0), |r| r.applied),
            leads_ring: ring.is_some_and(|r| r.group.may_serve(self.env.now.mono)),
            shard: shard.map(|s| GroupView::new(&s.group, s.applied)),
            schema: (
                shard.map_or_else(Default::default, |s| s.schema),
                shard.is_some_and(|s| !s.has_pending_schema_change()),
            ),
        }
    }

    /// Runs one round of Raft for all groups. Returns whether another round may make progress.
    pub fn drive_groups(&mut self) -> bool {
        if matches!(self.env.phase, Phase::Closing | Phase::Stopped) {
            return false;
        }
        self.release_durable();
        let ring = self.drive_ring();
        self.followers.commit_read_indexes(&mut self.replicas);
        let shard = self.drive_shard();
        if let Some(shard) = &mut self.replicas.shard {
            let (group, released) = (shard.group.id(), shard.group.take_witness_messages());
            self.rpc.send_raft(group, released);
        }
        let witnesses = self.replication.drive_witnesses(&mut self.rpc);
        self.followers.confirm_read_indexes(&self.replicas);
        self.replication.drop_staged();
        ring || shard || witnesses
    }

    /// Notifies Raft of newly durable `Ready`s, and sends the messages that were waiting for them.
    fn release_durable(&mut self) {
        let durable = self.replication.persistence.durable_lsn();
        if let Some(ring) = &mut self.replicas.ring {
            let responses = ring.group.durable(durable);
            ring.group.applied(ring.applied);
            self.rpc.send_raft(GroupId::RING, responses);
        }
        // A snapshot does not count as installed until its rows are loaded.
        if let Some(shard) = self.replicas.shard.as_mut().filter(|shard| !shard.is_loading()) {
            let responses = shard.group.durable(durable);
            let group = shard.group.id();
            shard.group.applied(shard.applied);
            self.rpc.send_raft(group, responses);
        }
    }

    /// Refreshes the bucket map, shortens the deadlines of requests to deposed leaders, and wakes
    /// the tasks that are waiting for a leader.
    pub fn track_leader_changes(&mut self) {
        let now = self.env.now.mono;
        let soon = now + self.env.config.times.group.election_timeout();
        let later = now + self.env.config.times.leader_wait_timeout / PROPOSAL_GRACE_DIVISOR;
        // The leaders of other replica sets are known only from the ring.
        let mut others = Vec::new();
        if let Some(ring) = &mut self.replicas.ring {
            BucketMap::refresh(&mut self.replicas.bucket_map, &ring.state);
            others = std::mem::take(&mut ring.changed_leaders);
        }
        for group in [GroupId::RING, self.replicas.own_group()].into_iter().chain(others) {
            if let Some(leader) = self.replicas.leader_of(group) {
                self.rpc.observe_leader(group, leader, soon, later);
            }
        }
        self.rpc.wake_leader_waiters(&self.replicas);
    }

    fn drive_ring(&mut self) -> bool {
        let Some(ring) = &mut self.replicas.ring else { return false };
        let Some(mut ready) = ring.group.take_ready() else { return false };
        let ticket = self.replication.persistence.persist(GroupId::RING, &ready);
        let persisted = std::mem::take(&mut ready.persisted_messages);
        ring.group.hold(ready.number, ticket, persisted);
        ring.sync_role(
            self.env.now.mono,
            self.env.now.mono + self.env.config.times.leader_wait_timeout,
        );
        self.install_snapshot(GroupId::RING, &ready);
        self.send_ready(GroupId::RING, &mut ready);
        let Some(ring) = &mut self.replicas.ring else { return true };
        let applied = ready.committed.iter().try_for_each(|entry| ring.apply(entry));
        ring.group.applied(ring.applied);
        match applied {
            Err(reason) => self.env.stop(StopReason::Unusable(reason)),
            // The outcome of a draft and its new definitions then share one WAL write.
            Ok(()) if !ready.committed.is_empty() => self.sync_schema(),
            Ok(()) => {}
        }
        true
    }

    fn drive_shard(&mut self) -> bool {
        let Some(shard) = &mut self.replicas.shard else { return false };
        let Some(mut ready) = shard.group.take_ready() else {
            shard.advance();
            self.transactions.restore_logged_locks(shard);
            return false;
        };
        let group = shard.group.id();
        let ticket = self.replication.persistence.persist(group, &ready);
        let persisted = std::mem::take(&mut ready.persisted_messages);
        shard.group.hold(ready.number, ticket, persisted);
        shard.handle_role_change(self.env.now.mono + self.env.config.times.leader_wait_timeout);
        self.replicas.leader.set_term(shard.leader_term(), |_| LeaderState::default());
        self.install_snapshot(group, &ready);
        self.send_ready(group, &mut ready);
        let Some(shard) = &mut self.replicas.shard else { return true };
        shard.enqueue_committed(ready.committed);
        shard.advance();
        self.transactions.restore_logged_locks(shard);
        shard.group.applied(shard.applied);
        !shard.has_backlog()
    }

    fn send_ready(&mut self, group: GroupId, ready: &mut Ready) {
        let messages = std::mem::take(&mut ready.messages);
        self.rpc.send_raft(group, messages);
    }

    /// Requests the next wakeup from the host. With `more_work`, the next turn follows immediately.
    pub fn schedule(&mut self, more_work: bool) {
        let at = if more_work { self.env.now.mono } else { self.next_work() };
        self.deadlines.next_timer = at;
        self.env.wake_at(at);
    }

    /// Returns whether no timed or background work is due, so that a turn without significant
    /// events can be skipped.
    pub fn is_idle(&self) -> bool {
        self.next_work() > self.env.now.mono && !self.needs_planning()
    }

    /// Ends a turn that has no work, only scheduling the next wakeup.
    pub fn end_idle_turn(&mut self) {
        self.env.collector.metrics.turns += 1;
        self.schedule(false);
    }

    /// Returns the earliest time at which there is work if no events arrive.
    fn next_work(&self) -> Mono {
        let has_more = |shard: &ShardReplica| shard.needs_maintenance() || shard.has_backlog();
        let has_background_work = self.replicas.shard.as_ref().is_some_and(has_more);
        if has_background_work
            || self.replicas.mirror.as_ref().is_some_and(|mirror| mirror.needs_maintenance())
            || self.transactions.locks.is_releasing()
            || self.env.scheduler.has_waiters()
            || !self.env.garbage.is_empty()
            || self.clients.has_pending_work()
        {
            return self.env.now.mono;
        }
        let mut at = self.env.timers.next_wake().min(self.rpc.next_wake());
        let ring = self.replicas.ring.as_ref().map(RingReplica::next_wake);
        let shard = self.replicas.shard.as_ref().map(ShardReplica::next_wake);
        at = ring.into_iter().chain(shard).fold(at, Mono::min);
        if matches!(self.env.phase, Phase::Running | Phase::ShuttingDown) {
            at = at.min(self.membership.next_report()).min(self.rpc.reachability.next_wake());
            at = at.min(self.replication.persistence.next_wake());
        }
        at
    }

    /// Updates the metrics at the end of a turn.
    pub fn record_turn_metrics(&mut self) {
        let now = self.env.now.mono;
        self.env.collector.metrics.turns += 1;
        self.monitor.statements.end_turn(now);
        if self.env.collector.is_period_over(now) {
            let statements = self.clients.counters().statements;
            self.env.collector.end_period(now, statements);
        }
        let sent =
            self.env.effects.iter().filter(|effect| matches!(effect, Effect::Send { .. })).count();
        self.env.collector.metrics.messages_sent += sent as u64;
        if let Some(ring) = &self.replicas.ring {
            self.env.collector.record_leadership(&ring.group);
        }
        if let Some(shard) = &self.replicas.shard {
            self.env.collector.record_leadership(&shard.group);
            let committed = shard.group.is_leader().then(|| shard.group.committed());
            self.env.collector.record_commit(now, committed);
        }
        if let Some(wal) = self.replication.persistence.wal() {
            let written = wal.written();
            self.env.collector.metrics.wal_batches = written.batches;
            self.env.collector.metrics.wal_bytes = written.bytes;
            self.env.collector.record_wal_batch(now, written.batches);
        }
    }
}
