//! A database instance as a deterministic state machine: events in, effects out.
//!
//! The host (the network runtime or the simulator) calls [`Instance::step`] for each event of a
//! turn, and then [`Instance::end_turn`] once. `step` only dispatches the event, and `end_turn`
//! does the work:
//!
//! ```text
//!   step:     client bytes → session queue · message → Raft or a task · disk result → WAL or a task
//!   end_turn: timers → housekeeping → (tasks → one Ready per group)* → one WAL write
//!             → client output → next wakeup
//!             if idle: → next wakeup
//! ```
//!
//! # Modules
//!
//! A module may depend only on those listed above it, and a test enforces this layering, also
//! within each folder.
//!
//! | module | responsibility |
//! |---|---|
//! | [`config`], [`errors`], [`message`], [`result_rows`] | startup configuration, client errors, peer messages |
//! | [`state`] | the instance's state, including its two Raft replicas (ring and data); no tasks |
//! | [`wait`], [`rpc`], [`everyone`] | async waits; RPCs to an instance or a leader; broadcasts |
//! | [`rows`], [`memory`] | synchronous access to the local shard; memory admission control |
//! | [`transfer`] | Raft snapshots and log compaction; bucket migration |
//! | [`membership`] | startup, joining, peer discovery, status reports, shutdown |
//! | [`transaction`] | write admission, large transactions, two-phase commit |
//! | [`statement`] | planning, routing, and local, forwarded or distributed execution; `COMMIT` |
//! | [`advisory_locks`] | cluster-wide `pg_advisory_lock` and `LOCK TABLE` |
//! | [`ddl`] | catalog changes, table rewrites and constraint validation |
//! | [`governing`] | execution of the governor's steps on the ring leader |
//! | [`serve`], [`engine`], [`clients`] | entry points for peers, sessions and client connections |
//! | [`turn`], [`inspect`], [`watch`], [`replay`] | the event loop; introspection for the host and the simulator; replay of recordings |

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_runtime::{
    DiskError, DiskOk, Effect, Effects, Event, Executor, Inspect, Lane, Mono, Now, PeerAddr, Rng,
    StopReason, TurnWork,
};
use basalt_storage::wal::{Wal, WalEvent};
use uuid::Uuid;

use crate::config::Config;
use crate::membership::phase::Phase;
use crate::membership::{admit, boot, peer_list, readiness, shutdown};
use crate::rebalance::migration;
use crate::replication::log_compaction;
use crate::replication::snapshot::{install, send};
use crate::rpc::message::{Body, JoinReply, Msg, Response, ResponseKind};
use crate::state::{Shared, State};
use crate::txn::{commit, deadlocks, in_doubt};

/// The interval at which a WAL write is retried on a full disk. The instance stops after
/// [`DISK_FULL_TIMEOUT`].
const ROOM_RETRY: Duration = Duration::from_millis(100);
const ROOM_PATIENCE: Duration = Duration::from_secs(5);

/// A database instance: one replica of a replica set and one replica of the ring.
pub struct Instance {
    pub(crate) executor: Executor,
    pub(crate) state: Shared,
    /// Whether an event since the last turn requires a full turn.
    stirred: bool,
    /// Whether the last turn left unfinished work.
    more: bool,
}

impl Instance {
    /// Creates an instance that has not read its data directory yet. The first event must be
    /// [`Event::Boot`]. All randomness is derived from `seed`.
    pub fn new(config: Config, seed: [u8; 32]) -> Instance {
        let executor = Executor::new();
        let state = State::new(
            config,
            Rng::from_seed(seed),
            executor.spawner(),
            crate::rpc::dispatch::serve_own,
        );
        Instance { executor, state: Rc::new(RefCell::new(state)), stirred: false, more: false }
    }

    /// Dispatches one event. Its effects are emitted no later than the next [`Instance::end_turn`].
    pub fn step(&mut self, now: Now, event: Event<Msg>, effects: &mut Effects<Msg>) {
        let state = &mut *self.state.borrow_mut();
        state.now = now;
        if state.phase == Phase::Stopped {
            return;
        }
        self.stirred |= !matches!(event, Event::Tick | Event::Flushed { .. } | Event::Memory(_));
        match event {
            Event::Boot => {
                state.counting.booted(now);
                state.spawner.spawn(boot::boot(self.state.clone()));
            }
            Event::Tick => state.asked_wake = Mono::NEVER,
            Event::Accepted { conn, kind, remote } => {
                crate::clients::accepted(&self.state, state, conn, kind, &remote);
            }
            Event::Bytes { conn, bytes } => {
                crate::clients::received(&self.state, state, conn, bytes)
            }
            Event::Flushed { conn, bytes } => state.clients.flushed(conn, bytes),
            Event::Closed { conn } => {
                let closed = state.clients.closed(conn);
                state.counting.metrics.connections_closed += u64::from(closed);
            }
            Event::Peer { from, msg } => Self::peer(&self.state, state, from, msg),
            Event::LinkUp { peer } => {
                state.broken_links.remove(&peer);
            }
            Event::LinkDown { peer } => state.link_down(&peer),
            Event::DiskDone { op, result } => {
                if let Some(result) = state.disk.complete(op, result) {
                    state.log_done(&self.state, op, &result);
                }
            }
            Event::Inspect { request, what: Inspect::Cluster } => {
                state
                    .spawner
                    .spawn(crate::monitor::inspect::show_cluster(self.state.clone(), request));
            }
            Event::Inspect { request, what } => {
                let body = state.inspect(what);
                effects.push(Effect::Inspected { request, body });
            }
            Event::Memory(held) => state.memory_measured(held),
            Event::Shutdown => {
                state.spawner.spawn(shutdown::leave(self.state.clone()));
            }
        }
    }

    /// Returns the accounted memory of rows, Raft logs and statements, in bytes.
    pub fn counted_bytes(&self) -> u64 {
        self.state.borrow().counted_bytes()
    }

    /// Returns the UUID of this instance's cluster, or `None` until it has joined or bootstrapped
    /// one.
    pub fn cluster(&self) -> Option<Uuid> {
        self.state.borrow().identity.as_ref().map(|identity| identity.cluster)
    }

    /// Ends a turn: runs the work triggered by its events and by expired timers, and appends the
    /// effects, including the next wakeup, to `effects`.
    pub fn end_turn(&mut self, now: Now, effects: &mut Effects<Msg>) {
        let keeps_house = {
            let state = &mut *self.state.borrow_mut();
            state.now = now;
            if state.phase == Phase::Stopped {
                effects.append(&mut state.effects);
                return;
            }
            let stirred = std::mem::take(&mut self.stirred) || self.more;
            if !stirred && !self.executor.has_ready() && state.is_quiet() {
                state.end_quietly();
                effects.append(&mut state.effects);
                return;
            }
            let is_due = state.advance_time();
            state.keeps_house(is_due)
        };
        boot::end_if_lost(&self.state);
        if keeps_house {
            self.state.borrow_mut().tidy();
            commit::advance(&self.state);
            in_doubt::advance(&self.state);
            deadlocks::advance(&self.state);
            migration::advance(&self.state);
            crate::governor::driver::advance(&self.state);
            log_compaction::advance(&self.state);
            peer_list::advance(&self.state);
            readiness::advance(&self.state);
        }
        let mut more = true;
        let rounds =
            if basalt_runtime::buggify!("turn: one round") { 1 } else { crate::turn::MAX_ROUNDS };
        for _ in 0..rounds {
            self.executor.run_until_stalled();
            let moved = self.state.borrow_mut().drive_groups();
            more = moved || self.executor.has_ready();
            if !more {
                break;
            }
        }
        let state = &mut *self.state.borrow_mut();
        let disk = state.disk.clone();
        state.durability.flush(&disk);
        state
            .effects
            .extend(disk.take_ops().into_iter().map(|(op, what)| Effect::Disk { op, what }));
        state.flush_raft();
        state.follow_leaders();
        state.flush_clients();
        state.count_turn();
        // Flushing output can unblock a session, so check for ready tasks again.
        self.more = more || self.executor.has_ready();
        state.schedule(self.more);
        effects.append(&mut state.effects);
    }

    /// Returns and resets the work counters. If called after every turn, they cover one turn.
    pub fn take_work(&mut self) -> TurnWork {
        self.state.borrow().work.take()
    }

    fn peer(shared: &Shared, state: &mut State, from: PeerAddr, msg: Msg) {
        state.counting.metrics.messages_received += 1;
        let own = state.cluster_tag();
        let stranger = matches!(
            msg.body,
            Body::Join(_)
                | Body::JoinReply(_)
                | Body::Status { .. }
                | Body::Expel { .. }
                | Body::ExpelReplicaset { .. }
                | Body::Stranger { .. }
        );
        if msg.cluster != own && !stranger {
            // This is expected during a join: members may contact the new instance before it learns
            // that it was accepted.
            tracing::debug!(from = %from.0, "dropped a message from another cluster or before joining");
            state.answer_stranger(from, msg.cluster, &msg.body);
            return;
        }
        match msg.body {
            Body::Raft(messages) => {
                for (group, message) in messages {
                    state.raft_message(shared, &from, group, message);
                }
            }
            Body::Join(join) if matches!(state.phase, Phase::Booting | Phase::Joining) => {
                let reply = JoinReply::Later(state.why_nobody_joins_here(&join).into());
                state.send(from, Lane::Fast, Body::JoinReply(reply));
            }
            Body::Join(join) => {
                state.spawner.spawn(admit::answer_join(shared.clone(), from, *join));
            }
            Body::JoinReply(reply) => state.join_replied(reply),
            Body::Request(request) if request.boot != Some(state.arrived.boot) => {
                let what = ResponseKind::OtherBoot(state.arrived.boot);
                state.send(from, Lane::Fast, Body::Response(Response { id: request.id, what }));
            }
            Body::Request(request) => {
                if !state.arrived.is_new(&from, request.id) {
                    return;
                }
                let me = shared.clone();
                state.spawner.spawn(crate::rpc::dispatch::answer(
                    me,
                    from,
                    request.id,
                    request.what,
                ));
            }
            Body::Response(response) => state.response_arrived(from, response),
            Body::SnapshotPull(pull) => {
                state.spawner.spawn(send::send_chunks(shared.clone(), from, pull));
            }
            Body::SnapshotChunk(chunk) => state.snapshots.arrived(&from, chunk),
            Body::Report(report) => {
                if state.is_member(report.from, &from) {
                    state.learned(report.from, &from);
                    state.governing.reported(state.now.mono, report);
                }
            }
            Body::Status { request } => {
                state.spawner.spawn(crate::monitor::inspect::tell_status(
                    shared.clone(),
                    from,
                    request,
                ));
            }
            Body::Expel { request, uuid, force } => {
                let task = shutdown::expel(shared.clone(), from, request, uuid, force);
                state.spawner.spawn(task);
            }
            Body::ExpelReplicaset { request, name } => {
                state.spawner.spawn(shutdown::expel_replicaset(
                    shared.clone(),
                    from,
                    request,
                    name,
                ));
            }
            Body::Expelled(id) => {
                let runs = matches!(state.phase, Phase::Running | Phase::Leaving);
                if id == state.me() && runs && !std::mem::replace(&mut state.is_expelled, true) {
                    state.phase = Phase::Leaving;
                    state.spawner.spawn(shutdown::leave_for_good(shared.clone()));
                }
            }
            Body::Stranger { cluster } => state.met_stranger(from, cluster),
            Body::Withdraw { request } => state.serving.withdrawn(&from, request),
            Body::StatusReply { .. } | Body::ExpelReply { .. } => {}
            Body::Hello(hello) => state.hello_arrived(from, hello),
            Body::Envelope(envelope) => {
                if let Some((from, msg)) = state.envelope_arrived(envelope) {
                    Self::peer(shared, state, from, msg);
                }
            }
        }
    }
}

impl State {
    fn raft_message(
        &mut self,
        shared: &Shared,
        from: &PeerAddr,
        group: basalt_base::GroupId,
        message: basalt_consensus::raft::Message,
    ) {
        let idle = matches!(self.phase, Phase::Booting | Phase::Joining | Phase::Damaged);
        if message.to() != self.me() || idle {
            return;
        }
        self.learned(message.from(), from);
        if let Some(offer) = message.snapshot() {
            install::offered(shared, self, group, offer, message);
            return;
        }
        let now = self.now.mono;
        if let Some(member) = self.group_mut(group) {
            member.message(now, message);
        }
    }

    fn response_arrived(&mut self, from: PeerAddr, Response { id, what }: Response) {
        let Some(sender) = self.instance_at(&from) else { return };
        match what {
            ResponseKind::StillRunning => {
                let deadline = self.now.mono + self.config.times.statement_patience;
                self.requests.goes_on(id, sender, deadline);
            }
            ResponseKind::OtherBoot(boot) => {
                if let Some(request) = self.requests.readdress(id, sender, boot) {
                    self.send(from, Lane::Fast, Body::Request(request));
                }
            }
            what => self.requests.answered(id, sender, what),
        }
    }

    fn link_down(&mut self, peer: &PeerAddr) {
        if !peer.is_only_for_answers() {
            self.broken_links.insert(peer.clone());
        }
        if self.reach.detour(peer).is_none() {
            self.serving.link_down(peer);
        }
        let Some(id) = self.instance_at(peer) else { return };
        self.requests.forget_boot(id);
        if self.reach.detour(peer).is_none() {
            let deadline = self.now.mono + self.config.times.group.heartbeat();
            self.requests.link_down(id, deadline);
            // The peer may have crashed, and its sessions would then never end their transactions.
            self.transactions.close_if(|transaction| transaction.instance == id);
        }
        for group in
            [self.ring.as_mut().map(|r| &mut r.group), self.shard.as_mut().map(|s| &mut s.group)]
                .into_iter()
                .flatten()
        {
            group.report_unreachable(id);
        }
    }

    /// Passes the completion of a disk operation that no task awaits to the WAL, which ignores
    /// operations that it did not start.
    fn log_done(
        &mut self,
        shared: &Shared,
        op: basalt_base::OpId,
        result: &basalt_runtime::DiskResult,
    ) {
        let disk = self.disk.clone();
        let Some(wal) = self.durability.wal_mut() else { return };
        let done = Ok(DiskOk::Done);
        let result = if basalt_runtime::canary!(IgnoreSyncError) { &done } else { result };
        match wal.disk_done(op, result, &disk) {
            WalEvent::Failed(error) => self.stop(StopReason::DiskFailed(error)),
            WalEvent::NoRoom(error) => self.wait_for_room(shared, error),
            WalEvent::Durable(_) => {
                self.durability.no_room_since = None;
                self.counting.log_durable(self.now.mono);
            }
            WalEvent::NotMine | WalEvent::Progress => {}
        }
    }

    /// Schedules a retry of a WAL write that failed on a full disk, because space may be freed
    /// soon, for example by an abandoned snapshot. Writes wait in the meantime. Stops the instance
    /// after [`DISK_FULL_TIMEOUT`].
    fn wait_for_room(&mut self, shared: &Shared, error: DiskError) {
        let now = self.now.mono;
        let since = *self.durability.no_room_since.get_or_insert(now);
        if now.since(since) > ROOM_PATIENCE {
            return self.stop(StopReason::DiskFailed(error));
        }
        let (me, pause) = (shared.clone(), self.sleep_until(now + ROOM_RETRY));
        self.spawner.spawn(async move {
            pause.await;
            me.borrow_mut().durability.wal_mut().into_iter().for_each(Wal::try_again);
        });
    }
}
