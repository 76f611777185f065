//! A database instance as a deterministic state machine: events in, effects out.
//!
//! The host (the network runtime or the simulator) calls [`Instance::step`] for each event of a
//! turn, and then [`Instance::end_turn`] once. `step` only dispatches the event, and `end_turn`
//! does the work:
//!
//! ```text
//!   step:     client bytes → session queue · message → Raft or a queue · disk result → WAL or a task
//!   end_turn: timers → housekeeping → (tasks → one Ready per group)* → one WAL write
//!             → client output → next wakeup
//!             if idle: → next wakeup
//! ```

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_base::SqlError;
use basalt_fiber::garbage;
use basalt_plugin_abi::protocol::{decode, encode};
use basalt_plugin_runtime as plugin;
use basalt_runtime::{
    DiskError, Effect, Effects, Event, Executor, Inspect, Lane, Mono, Now, PeerAddr,
    PluginExchange, Rng, StopReason, TurnWork,
};
use basalt_session::audit::AuditLog;
use basalt_storage::wal::{Wal, WalEvent};
use uuid::Uuid;

use crate::context::env::Env;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::relay_state::Interest;
use crate::entry::clients::assignment::ProcessClients;
use crate::entry::dispatch::incoming;
use crate::foundations::config::Config;
use crate::foundations::message::{Body, Msg, Response, ResponseKind};
use crate::foundations::phase::Phase;
use crate::persistence::replication::snapshot::{install, send};
use crate::persistence::replication::{log_compaction, memory_limits};
use crate::services::readiness;
use crate::statements::engine::{plugins, subscriptions};
use crate::topology::membership::message::Control;
use crate::topology::membership::{
    admit, controls, duplicates, history, instance_startup, peer_file_update, shutdown, upgrade,
};
use crate::topology::rebalance::{destination, founding, handover};
use crate::transactions::monitor::health;
use crate::transactions::txn::commit::in_doubt;
use crate::transactions::txn::liveness;
use crate::transactions::txn::locks::deadlocks;

/// The interval at which a WAL write is retried on a full disk.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A database instance: one replica of a replica set and one replica of the ring.
pub struct Instance {
    pub(crate) executor: Executor,
    pub(crate) state: InstanceHandle,
    /// Whether an event since the last turn requires a full turn.
    has_events: bool,
    /// Whether the last turn left unfinished work.
    has_more_work: bool,
}

impl Instance {
    /// Creates an instance that has not read its data directory yet. The first event must be
    /// [`Event::Boot`]. All randomness is derived from `seed`.
    pub fn new(config: Config, seed: [u8; 32]) -> Instance {
        let executor = Executor::new();
        let state = State::new(
            Env::new(config, Rng::from_seed(seed), executor.spawner()),
            crate::entry::dispatch::dispatch_local,
            &crate::user_code::call::Routines,
            Rc::new(crate::statements::backup_service::Backups::default()),
        );
        Instance {
            executor,
            state: Rc::new(RefCell::new(state)),
            has_events: false,
            has_more_work: false,
        }
    }

    /// Gives the instance access to the files and libraries of plugins. Without a loader, every
    /// plugin is missing.
    pub fn with_plugins(self, loader: Rc<dyn plugin::Loader>) -> Instance {
        self.state.borrow().plugins.set_loader(loader);
        self
    }

    /// Makes the instance record logins, schema changes and privilege changes in `log`, if given.
    pub fn with_audit_log(self, log: Option<Rc<dyn AuditLog>>) -> Instance {
        self.state.borrow_mut().security.set_audit_log(log);
        self
    }

    /// Returns whether a plugin is enabled, so that a host must deliver requests for its routes.
    pub fn serves_http(&self) -> bool {
        let ring = &self.state.borrow().replicas.ring;
        ring.as_ref()
            .is_some_and(|ring| plugin::http::has_enabled_plugin(&ring.state.catalog.plugins))
    }

    /// Returns the one of the other instances in `clients` that should serve the client of the
    /// shared port that has sent `startup`, or `None` for this instance.
    pub fn assign_session(
        &self,
        startup: &basalt_pgwire::Startup,
        clients: &ProcessClients,
    ) -> Option<PeerAddr> {
        self.state.borrow().assign_session(startup, clients)
    }

    /// Returns whether the turn that has just ended has sent replies whose statements are timed, so
    /// that a host should report its end with [`Event::TurnEnded`].
    pub fn measures_turn(&self) -> bool {
        self.state.borrow().monitor.statements.has_released()
    }

    /// Dispatches one event. Its effects are emitted no later than the next [`Instance::end_turn`].
    pub fn step(&mut self, now: Now, event: Event<Msg>, effects: &mut Effects<Msg>) {
        let state = &mut *self.state.borrow_mut();
        state.env.now = state.env.clock.advance(now);
        if state.env.phase == Phase::Stopped {
            return;
        }
        state.transactions.follow_clock(state.env.now.wall.since_2000());
        self.has_events |= !matches!(
            event,
            Event::Tick | Event::Flushed { .. } | Event::Memory(_) | Event::TurnEnded(_)
        );
        match event {
            Event::Boot => {
                state.env.collector.booted(now);
                crate::services::security::access::start(&self.state, state);
                if state.env.config.host.has_tls {
                    state.env.spawner.spawn(health::follow_certificate(self.state.clone()));
                }
                state.env.spawner.spawn(instance_startup::boot(self.state.clone()));
            }
            Event::Tick => state.env.requested_wake = Mono::NEVER,
            Event::Accepted { conn, kind, remote } => {
                crate::entry::clients::on_accept(&self.state, state, conn, kind, &remote);
            }
            Event::Encrypted { conn, certificate_hash } => {
                state.clients.encrypted(conn, certificate_hash);
            }
            Event::Bytes { conn, bytes } => {
                crate::entry::clients::on_receive(&self.state, state, conn, bytes)
            }
            Event::Flushed { conn, bytes } => state.clients.flushed(conn, bytes),
            Event::Closed { conn } => {
                let closed = state.clients.closed(conn);
                state.env.collector.metrics.connections_closed += u64::from(closed);
            }
            Event::Peer { from, msg } => Self::on_peer_message(&self.state, state, from, msg),
            Event::LinkUp { peer } => state.rpc.on_link_up(&peer),
            Event::LinkDown { peer } => {
                incoming::spawn_all(&self.state, state);
                state.rpc.on_link_down(&state.env, &mut state.replicas, &peer)
            }
            Event::DiskDone { op, result } => {
                if let Some(result) = state.env.disk.complete(op, result) {
                    state.on_wal_io_done(&self.state, op, &result);
                }
            }
            Event::Inspect { request, subject: Inspect::Cluster } => {
                state
                    .env
                    .spawner
                    .spawn(crate::entry::inspect::handle_cluster_page(self.state.clone(), request));
            }
            Event::Inspect { request, subject: Inspect::Metrics } if !state.plugins.is_empty() => {
                let (mut body, instance) = (state.inspect(Inspect::Metrics), self.state.clone());
                state.env.spawner.spawn(async move {
                    plugin::metrics::render(&plugins::manager(&instance), &mut body).await;
                    instance.borrow_mut().env.effects.push(Effect::Inspected { request, body });
                });
            }
            Event::Plugin { exchange: PluginExchange::Outbound(number), message } => {
                crate::services::outbound::on_result(state, number, &message)
            }
            Event::Plugin { exchange, message } => {
                let (instance, request) = (self.state.clone(), decode(&message));
                state.env.spawner.spawn(async move {
                    let message = encode(&plugins::serve_http(&instance, request).await).into();
                    instance.borrow_mut().env.effects.push(Effect::Plugin { exchange, message });
                });
            }
            Event::Inspect { request, subject } => {
                let body = state.inspect(subject);
                effects.push(Effect::Inspected { request, body });
            }
            Event::TurnEnded(at) => state.monitor.statements.record_turn_end(at),
            Event::Memory(held) => state.record_memory_sample(held),
            Event::Shutdown => {
                state.env.spawner.spawn(shutdown::shut_down(self.state.clone()));
            }
        }
    }

    /// Returns the accounted memory of rows, Raft logs and statements, in bytes.
    pub fn counted_bytes(&self) -> u64 {
        let state = &*self.state.borrow();
        state.memory.counted_bytes(&state.replicas)
    }

    /// Returns the UUID of this instance's cluster, or `None` until it has joined or bootstrapped
    /// one.
    pub fn cluster(&self) -> Option<Uuid> {
        self.state.borrow().env.identity.as_ref().map(|identity| identity.cluster)
    }

    /// Ends a turn: runs the work triggered by its events and by expired timers, and appends the
    /// effects, including the next wakeup, to `effects`.
    pub fn end_turn(&mut self, now: Now, effects: &mut Effects<Msg>) {
        let runs_housekeeping = {
            let state = &mut *self.state.borrow_mut();
            state.env.now = state.env.clock.advance(now);
            if state.env.phase == Phase::Stopped {
                effects.append(&mut state.env.effects);
                return;
            }
            state.monitor.measure_statements(&state.replicas);
            let has_events = std::mem::take(&mut self.has_events) || self.has_more_work;
            if !has_events && !self.executor.has_ready() && state.is_idle() {
                state.end_idle_turn();
                effects.append(&mut state.env.effects);
                return;
            }
            let is_due = state.advance_time();
            state.housekeeping_due(is_due)
        };
        let defers_all = basalt_runtime::buggify!("turn: every list is freed later");
        let allowance = if defers_all { 0 } else { garbage::SLICE_ITEMS };
        let _garbage = self.state.borrow().env.garbage.enter(allowance);
        instance_startup::stop_if_entries_lost(&self.state);
        crate::persistence::replication::cold_maintenance::advance(&self.state);
        if runs_housekeeping {
            self.run_housekeeping();
        }
        let mut has_more_work = true;
        let rounds = if basalt_runtime::buggify!("turn: one round") {
            1
        } else {
            crate::entry::turn::MAX_ROUNDS
        };
        for _ in 0..rounds {
            let is_full = self.run_tasks();
            let progressed = self.state.borrow_mut().drive_groups();
            crate::topology::feed::maintenance::after_apply(&self.state);
            let state = &*self.state.borrow();
            state.blocked_tasks.wake_released(state);
            has_more_work = progressed || self.executor.has_ready();
            if !has_more_work || is_full && !progressed {
                break;
            }
        }
        let state = &mut *self.state.borrow_mut();
        incoming::send_released(state);
        state.rpc.flush_frames(&mut state.env, &state.replicas);
        let disk = state.env.disk.clone();
        // A clean shutdown has recorded where the WAL ends.
        if state.env.phase != Phase::Closing {
            let awaited = state.replicas.shard.as_ref().map(|shard| shard.last_awaited);
            let now = state.env.now.mono;
            state.replication.persistence.flush(&disk, now, awaited.unwrap_or_default());
        }
        state.env.effects.extend(
            disk.take_ops().into_iter().map(|(op, kind)| Effect::Disk { op, operation: kind }),
        );
        state.rpc.flush_raft(&mut state.env, &state.replicas);
        state.track_leader_changes();
        state.clients.flush(&mut state.env);
        state.record_turn_metrics();
        // Flushing output can unblock a session, so check for ready tasks again.
        self.has_more_work = has_more_work || self.executor.has_ready();
        state.schedule(self.has_more_work);
        match effects.is_empty() {
            true => std::mem::swap(effects, &mut state.env.effects),
            false => effects.append(&mut state.env.effects),
        }
    }

    /// Gives each subsystem its turn at periodic work.
    // The instruction counts of the tests exclude this function by its name.
    #[inline(never)]
    fn run_housekeeping(&self) {
        self.state.borrow_mut().run_maintenance();
        liveness::advance(&self.state);
        in_doubt::advance(&self.state);
        crate::statements::ddl::decision::advance(&self.state);
        deadlocks::advance(&self.state);
        crate::topology::feed::maintenance::advance(&self.state);
        founding::advance(&self.state);
        crate::topology::rebalance::adoption::advance(&self.state);
        handover::advance(&self.state);
        destination::advance(&self.state);
        crate::topology::governor::driver::advance(&self.state);
        crate::services::disk_space::advance(&self.state);
        crate::statements::verify::scrub::advance(&self.state);
        memory_limits::advance(&mut self.state.borrow_mut());
        log_compaction::advance(&self.state);
        crate::topology::membership::memory_file::advance(&self.state);
        peer_file_update::advance(&self.state);
        duplicates::advance(&self.state);
        history::advance(&self.state);
        upgrade::advance(&self.state);
        crate::user_code::migrations::advance(&self.state);
        crate::transactions::analyze::refresh::advance(&self.state);
        crate::user_code::background::check_clock(&self.state, &mut self.state.borrow_mut());
        crate::user_code::expiry::advance(&self.state);
        crate::statements::follower::mirror::advance(&self.state);
        crate::entry::cron::advance(&self.state);
        crate::services::catalog_lease::advance(&mut self.state.borrow_mut());
        readiness::advance(&self.state);
        crate::services::notify::advance(&self.state);
        plugin::supervisor::advance(&plugins::manager(&self.state));
        basalt_subscriber::supervisor::advance(&subscriptions::engine(&self.state));
    }

    /// Polls tasks and starts the requests that have arrived, until neither is left or the turn is
    /// full. Returns whether it is full.
    fn run_tasks(&mut self) -> bool {
        while !self.state.borrow().env.scheduler.is_turn_full() {
            if self.executor.poll_one() || incoming::start_next(&self.state) {
                self.state.borrow().env.scheduler.count_poll();
            } else if !self.state.borrow_mut().env.scheduler.wake_next() {
                return false;
            }
        }
        incoming::spawn_all(&self.state, &mut self.state.borrow_mut());
        true
    }

    /// Returns and resets the work counters. If called after every turn, they cover one turn.
    pub fn take_work(&mut self) -> TurnWork {
        self.state.borrow().env.work.take()
    }

    fn on_peer_message(shared: &InstanceHandle, state: &mut State, from: PeerAddr, msg: Msg) {
        state.env.collector.metrics.messages_received += 1;
        let own = state.env.cluster_tag();
        let is_cluster_agnostic = matches!(
            msg.body(),
            Body::Join(_)
                | Body::JoinReply(_)
                | Body::Status { .. }
                | Body::Expel { .. }
                | Body::ExpelReplicaset { .. }
                | Body::Control { .. }
                | Body::Recover { .. }
                | Body::FinalizeUpgrade { .. }
                | Body::Verify { .. }
                | Body::UnknownPeer { .. }
        );
        if msg.cluster != own && !is_cluster_agnostic {
            // This is expected during a join: members may contact the new instance before it learns
            // that it was accepted.
            tracing::debug!(from = %from.0, "dropped a message from another cluster or before joining");
            state.membership.handle_foreign_message(
                &mut state.env,
                &state.replicas,
                &mut state.rpc,
                from,
                msg.cluster,
                msg.body(),
            );
            return;
        }
        state.replicas.catalog_clock.observe(msg.catalog);
        state.replicas.observe_sequence_stamp(msg.sequence_stamp);
        for body in msg.items {
            Self::on_body(shared, state, from.clone(), body);
        }
    }

    fn on_body(shared: &InstanceHandle, state: &mut State, from: PeerAddr, body: Body) {
        match body {
            // These do not name their sender, which may be a copy of an instance.
            Body::Request(_) | Body::Expelled(_) | Body::ClockCorrection(_)
                if state.rpc.claims.is_claimant(&from) => {}
            Body::Raft(messages) => {
                for (group, message) in messages {
                    state.on_raft_message(shared, &from, group, message);
                }
            }
            Body::Join(join) if matches!(state.env.phase, Phase::Booting | Phase::Joining) => {
                let reply = state.membership.defer_join(&state.env, &join);
                state.send(from, Lane::Fast, Body::JoinReply(reply));
            }
            Body::Join(join) => {
                state.env.spawner.spawn(admit::handle_join(shared.clone(), from, *join));
            }
            Body::JoinReply(reply) => {
                crate::topology::membership::join::format4::answer(state, &from, &reply);
                state.forward_join_reply(&from, &reply);
                state.membership.on_join_reply(&state.env, reply);
            }
            Body::Request(mut request) => {
                if state.rpc.admit_request(&mut state.env, &state.replicas, &from, &mut request) {
                    state.rpc.queue_arrival(from, request);
                }
            }
            Body::Response(response) => {
                state.rpc.on_response(&mut state.env, &state.replicas, from, response)
            }
            Body::SnapshotPull(pull) => {
                state.env.spawner.spawn(send::send_chunks(shared.clone(), from, pull));
            }
            Body::SnapshotChunk(chunk) => state.replication.snapshots.on_chunk(&from, chunk),
            Body::Report(report) => {
                if state.rpc.is_member(&mut state.env, &state.replicas, report.from, &from)
                    && state.rpc.accept_sender(&state.env, &state.replicas, report.from, &from)
                    && !state
                        .rpc
                        .reachability
                        .works_with_other_process(report.from, report.leaderless_boot)
                {
                    state.rpc.reachability.watch(report.from, Interest::Active, state.env.now.mono);
                    state.record_report(*report);
                }
            }
            Body::ClockCorrection(correction) => state.env.clock.correct(correction),
            Body::CatalogLease(message) => {
                crate::services::catalog_lease::on_message(state, from, message)
            }
            Body::Status { request } => {
                state.env.spawner.spawn(crate::entry::inspect::handle_status_request(
                    shared.clone(),
                    from,
                    request,
                ));
            }
            Body::Expel { request, uuid, force } => {
                let task = shutdown::expel(shared.clone(), from, request, uuid, force);
                state.env.spawner.spawn(task);
            }
            Body::ExpelReplicaset { request, name, force } => {
                state.env.spawner.spawn(shutdown::expel_replicaset(
                    shared.clone(),
                    from,
                    request,
                    name,
                    force,
                ));
            }
            Body::Control { request, command } => {
                state.env.spawner.spawn(handle_control(shared.clone(), from, request, command));
            }
            Body::Recover { request, plan } => {
                let task = crate::topology::quorum_loss::command::recover(
                    shared.clone(),
                    from,
                    request,
                    plan,
                );
                state.env.spawner.spawn(task);
            }
            Body::FinalizeUpgrade { request } => {
                state.env.spawner.spawn(upgrade::handle_finalize(shared.clone(), from, request));
            }
            Body::Verify { request } => {
                let task = crate::statements::verify::coordinator::handle_command(
                    shared.clone(),
                    from,
                    request,
                );
                state.env.spawner.spawn(task);
            }
            Body::Unsupported { request } => {
                tracing::debug!(from = %from.0, "received a message of a newer release");
                if let Some(id) = request {
                    let kind =
                        ResponseKind::Failed(SqlError::unsupported("a request of a newer release"));
                    state.send(from, Lane::Fast, Body::Response(Response { id, kind }));
                }
            }
            Body::Expelled(id) => shutdown::on_expelled(shared, state, id),
            Body::UnknownPeer { cluster } => state.membership.record_unknown_peer(from, cluster),
            Body::CancelRequest { request } => {
                incoming::spawn_all(shared, state);
                state.rpc.inflight.cancel(&from, request);
            }
            Body::StatusReply { .. } | Body::CommandReply { .. } => {}
            Body::Hello(hello) => state.rpc.on_hello(&mut state.env, &state.replicas, from, hello),
            Body::LockWait(news) => state.on_lock_wait(*news),
            Body::History(probe) => history::on_probe(shared, state, from, probe),
            Body::Envelope(envelope) => {
                if let Some((from, msg)) =
                    state.rpc.on_envelope(&mut state.env, &state.replicas, envelope)
                {
                    Self::on_peer_message(shared, state, from, msg);
                }
            }
        }
    }
}

/// Executes an operator's `command`, and sends the outcome to `from` under the request ID
/// `request`.
async fn handle_control(instance: InstanceHandle, from: PeerAddr, request: u64, command: Control) {
    let outcome = match command {
        Control::SetWeight { replicaset, weight } => {
            controls::set_weight(&instance, &replicaset, weight).await
        }
        Control::Promote { instance: name } => controls::promote(&instance, &name).await,
        Control::Move { subject, to } => {
            controls::move_buckets(&instance, &subject, to.as_deref()).await
        }
        Control::GiveUp { replicasets, plan } => {
            crate::topology::quorum_loss::command::run(&instance, plan, &replicasets).await
        }
        Control::Diagnose(scope) => Ok(crate::entry::diagnostics::collect(&instance, scope).await),
    };
    instance.borrow_mut().send(from, Lane::Fast, Body::CommandReply { request, outcome });
}

impl State {
    fn on_raft_message(
        &mut self,
        shared: &InstanceHandle,
        from: &PeerAddr,
        group: basalt_base::GroupId,
        message: basalt_consensus::raft::Message,
    ) {
        let idle = matches!(self.env.phase, Phase::Booting | Phase::Joining | Phase::Closing);
        if message.to().host() != self.env.instance_id() || idle {
            return;
        }
        if !self.rpc.accept_sender(&self.env, &self.replicas, message.from().host(), from)
            || !history::admits(shared, self, group, &message)
        {
            return;
        }
        if message.to().is_witness() {
            return self.replication.on_witness_message(&self.env, &self.replicas, group, message);
        }
        // Never acknowledge an entry that could not be applied.
        let formats = self.env.config.formats;
        let readable = message.commands().try_for_each(|entry| formats.check_frame(entry));
        if let Err(mismatch) = readable {
            return self.env.stop_incompatible(mismatch);
        }
        if let Some(offer) = message.snapshot() {
            if !memory_limits::refuses_snapshot(self, group, message.from()) {
                install::on_snapshot_offer(shared, self, group, offer, message);
            }
            return;
        }
        let is_catching_up = message.replicates_through().is_some_and(|at| at <= message.commit());
        let bytes = message.entry_bytes();
        if bytes > 0
            && (self.refuses_entries(group, is_catching_up)
                || self.awaits_disk(group)
                || memory_limits::refuses_entries(self, group, is_catching_up))
        {
            return;
        }
        self.replication.persistence.record_received(bytes);
        let now = self.env.now.mono;
        if let Some(member) = self.replicas.group_mut(group) {
            member.step(now, message);
        }
    }

    /// Passes the `result` of the disk operation `op`, which no task awaits, to the WAL. The WAL
    /// ignores operations that it did not start. A failed WAL write stops the instance, unless the
    /// disk is full, in which case the write is retried.
    fn on_wal_io_done(
        &mut self,
        shared: &InstanceHandle,
        op: basalt_base::OpId,
        result: &basalt_runtime::DiskResult,
    ) {
        let disk = self.env.disk.clone();
        let Some(wal) = self.replication.persistence.wal_mut() else { return };
        match wal.disk_done(op, result, &disk) {
            WalEvent::Failed(error) => self.env.stop(StopReason::DiskFailed(error)),
            WalEvent::DiskFull(error) => self.retry_on_full_disk(shared, &error),
            WalEvent::Durable(_) => {
                self.replication.persistence.end_wait_for_space();
                self.env.collector.record_wal_sync(self.env.now.mono);
            }
            WalEvent::Unrelated | WalEvent::Progress => {}
        }
    }

    /// Schedules a retry of a WAL write that failed on a full disk. Writes wait in the meantime.
    fn retry_on_full_disk(&mut self, shared: &InstanceHandle, error: &DiskError) {
        let now = self.env.now.mono;
        if self.replication.persistence.begin_wait_for_space() {
            tracing::error!(
                error = error.message,
                "could not extend the WAL: waiting for disk space"
            );
        }
        let (instance, pause) =
            (shared.clone(), self.env.sleep_until(now + DISK_FULL_RETRY_INTERVAL));
        self.env.spawner.spawn(async move {
            pause.await;
            instance
                .borrow_mut()
                .replication
                .persistence
                .wal_mut()
                .into_iter()
                .for_each(Wal::retry_allocation);
        });
    }
}
