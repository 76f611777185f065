//! The phases of a run.
//!
//! ```text
//!   Setup ──► Chaos ──► Heal ──► FinalWrites ──► Audit ──► Quiesce ──► Inspection ──► Over
//! ```
//!
//! `Setup` forms the cluster and creates the tables, `Chaos` injects faults for a fixed time, and
//! `Heal` lets the clients finish. Every phase except `Chaos` has a deadline, and missing it is a
//! liveness failure. A beyond-budget run that misses one ends without a failure.
//!
//! The *core* (see [`healing`](super::healing)) is every instance that is not permanently lost, or
//! the subset chosen for partial healing. After healing, every core instance must be running,
//! healthy and a voter ([`Recovery`]). In `FinalWrites`, a client on each core instance writes to
//! every kind of table, and one changes the schema. `Audit` reads all data. By the end of
//! `Quiesce`, all members of a group must have applied the same index. Some runs end with an
//! `Inspection`, in which the operator damages a file and waits for the report.

use std::collections::BTreeMap;

use basalt_core::base::GroupId;
use basalt_core::storage::lsm::COLD_DIR;
use basalt_core::views::sim_view::has_bucket_without_sole_owner;

use super::host::Host;
use super::sessions;
use super::{SAMPLE_NS, SimEvent, World};
use crate::basalt::Basalt;
use crate::check::{Check, Waiver, check_history};
use crate::faults::FaultKind;
use crate::feature::Feature;
use crate::node::{
    CORRUPT_BLOCKS, FILES, GOVERNOR_STEPS, GroupView, MIGRATIONS, ORPHANS, PREPARED, RING_WAITERS,
    SCHEMA_LAG, SNAPSHOTS, SNAPSHOTS_READ, SUPERSEDED, SURPLUS_BYTES, UNOWNED_ROWS,
};
use crate::plan::{ClientPlan, Fault, Plan};
use crate::workload::operations::Role;
use crate::workload::{
    Input, Op, Outcome, REGISTERS, RESPONSE_NS_MAX, Wait, final_reads, final_writes,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Setup,
    Chaos,
    Heal,
    FinalWrites,
    Audit,
    Quiesce { since_ns: u64 },
    Inspection { since_ns: u64 },
    Over,
}

/// The progress of the cluster's recovery after healing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recovery {
    healed_ns: u64,
    /// The time at which all instances that must be live after healing were first seen fully
    /// recovered.
    pub(super) recovered_ns: Option<u64>,
    /// The number of operations that each worker may still start, once the workload has been cut
    /// short so that clients on slow links finish in time.
    pub(super) operations_left: Option<usize>,
}

impl Phase {
    pub(super) fn is_after_chaos(self) -> bool {
        !matches!(self, Phase::Setup | Phase::Chaos)
    }
}

const SETUP_NS: u64 = 120_000_000_000;
const RECOVERY_MS: u64 = 12_000;
const RECOVERY_ELECTIONS: u64 = 20;
/// How long an expelled replica set must stay available for queries about its commit decisions:
/// twice the statement timeout after the last query.
const DECISION_RETENTION_MS: u64 = 25_000;
/// The time allowed for an expelled replica set to migrate its buckets away, interleaved with the
/// clients' schema changes.
const DRAIN_MS: u64 = 20_000;
/// The grace period after healing during which an instance may still stop because of an earlier
/// fault.
const STOP_GRACE_NS: u64 = 2_000_000_000;
/// The number of requests that each client still sends once its workload is cut short, which
/// happens if only some instances heal or half of the healing time has passed. `READS_PER_AUDITOR`
/// is the equivalent for the final reads.
///
/// The counts are low because each response may take several timeouts if the leader has not healed
/// and most of its messages are lost.
const REQUESTS_AFTER_CUT: usize = 6;
const READS_PER_AUDITOR: usize = 3;
const CORE_AUDIT_NS: u64 = 600_000_000_000;
/// Replaces [`RESPONSE_NS_MAX`] for generated SQL, which can need thousands of small time slices.
const SLICED_RESPONSE_NS_MAX: u64 = 10 * RESPONSE_NS_MAX;
/// The sequential messages that a generated statement may need in addition. A trigger can make four
/// round trips for each row of a large table.
const PROGRAM_HOPS_MAX: u64 = 10_000;
/// The same for a read of a slot, which fetches each transaction of several log entries separately.
const FEED_HOPS_MAX: u64 = 1_000;
const AUDIT_NS: u64 = 30_000_000_000;
/// The minimum duration of the quiesce phase, which then continues until all resources are
/// released.
const QUIESCE_NS: u64 = 1_000_000_000;
/// The maximum duration of the quiesce phase, which exceeds every timeout for an unresponsive
/// instance.
const QUIESCE_MAX_NS: u64 = 20_000_000_000;
/// The maximum number of Raft groups that two instances share: the ring and one replica set.
const GROUPS_SHARED: u64 = 2;

/// Returns the time allowed for the healed instances to recover after the fault phase, in
/// nanoseconds.
///
/// It covers several elections plus fixed delays: a dead connection is detected after
/// [`network::CUT_TIMEOUT_NS`], the governor retries a lost step after five seconds, and an
/// instance that lost its disk needs two such steps. Expelling a whole replica set adds more time.
///
/// [`network::CUT_TIMEOUT_NS`]: crate::network::CUT_TIMEOUT_NS
fn recovery_ns(plan: &Plan) -> u64 {
    let expels = plan.faults.iter().filter(|fault| fault.kind == FaultKind::Expel);
    let ends_set =
        expels.map(|fault| fault.nodes.len()).sum::<usize>() >= plan.topology.replica_set_size();
    let ending_ms = if ends_set { DRAIN_MS + DECISION_RETENTION_MS } else { 0 };
    (RECOVERY_MS + RECOVERY_ELECTIONS * plan.election_ms() + ending_ms) * 1_000_000
}

/// The number of round trips for which a distributed statement holds its row locks.
const ROUND_TRIPS_LOCKED: u64 = 6;
/// The longest lock wait that multi-statement transactions justify. It is below the clients'
/// timeout of twice `RESPONSE_NS_MAX`, so that a request that hangs still fails the run.
const TRANSACTION_QUEUE_NS_MAX: u64 = RESPONSE_NS_MAX * 9 / 5;

/// Returns how long the last client waits, in nanoseconds, if all clients queue for the same rows
/// in distant replica sets. A transaction holds its locks during all its remaining steps.
fn lock_queue_ns(plan: &Plan) -> u64 {
    let topology = &plan.topology;
    let farthest_us =
        topology.latency_us.iter().flatten().max().filter(|_| topology.has_several_sets());
    let statement_ns = ROUND_TRIPS_LOCKED * 2_000 * farthest_us.copied().unwrap_or(0);
    let steps = |op: &Op| match op {
        Op::Transaction(transaction) => transaction.steps.iter().flatten().count() as u64,
        _ => 1,
    };
    let mean_ns = |client: &ClientPlan| {
        statement_ns * client.ops.iter().map(steps).sum::<u64>() / client.ops.len().max(1) as u64
    };
    let queue_ns: u64 = plan.clients.iter().map(mean_ns).sum();
    queue_ns.min(TRANSACTION_QUEUE_NS_MAX).max(plan.clients.len() as u64 * statement_ns)
}

impl World<'_> {
    /// Handles the instance on `host` stopping itself for `reason`. Reports a liveness failure if
    /// it must be live and the faults healed more than `STOP_GRACE_NS` ago, because it would keep
    /// stopping.
    pub(super) fn stopped_after_healing(&mut self, host: u16, reason: &str) {
        let healed = self.phase.is_after_chaos();
        let late = self.now_ns > self.recovery.healed_ns + STOP_GRACE_NS;
        let is_core = !self.lost_nodes().contains(&host);
        if healed && late && is_core && !self.plan.has(Feature::BeyondBudget) {
            let name = &self.hosts[usize::from(host)].config.name;
            self.fail_liveness(&format!("{name} stopped after healing: {reason}"));
        }
    }

    pub(super) fn begin(&mut self) {
        for host in 0..self.hosts.len() as u16 {
            // Start the bootstrap instance first and the others shortly after, as a deployment
            // script would.
            let at_ns = u64::from(host) * 20_000_000;
            self.queue.push(at_ns, SimEvent::Restart { host, incarnation: 0 });
        }
        self.queue.push(SAMPLE_NS, SimEvent::Sample);
        self.queue.push(SETUP_NS, SimEvent::PhaseCheck);
        self.start_installer();
    }

    /// Advances to the next phase if the current one is complete, or reports a liveness failure if
    /// it has missed its deadline.
    pub(super) fn check_phase(&mut self) {
        let all_done = self.clients().all(|(_, client)| client.is_done());
        let chaos_ns = self.plan.chaos_ms * 1_000_000;
        let heal_ns = chaos_ns + self.plan.heal_ms * 1_000_000;
        let chaos_for_ns = self.now_ns.saturating_sub(self.chaos_start_ns);
        self.check_recovery();
        match self.phase {
            Phase::Setup if all_done && self.is_formed() && self.is_balanced() => {
                let is_installing = self.start_installer();
                self.is_set_up = !is_installing && self.plan.scenario.is_some();
                if !is_installing && !self.is_set_up {
                    self.begin_chaos();
                }
            }
            Phase::Setup if self.now_ns >= SETUP_NS => {
                self.fail_liveness("the cluster did not form")
            }
            // The director of a scenario decides when its fault phase ends.
            Phase::Chaos if self.director.is_some() && chaos_for_ns >= heal_ns => {
                self.fail_liveness("the sessions did not finish");
            }
            Phase::Chaos if self.director.is_none() && chaos_for_ns >= chaos_ns => {
                self.begin_heal()
            }
            Phase::Heal if all_done && self.is_recovered() => {
                let is_crowded = self.start_crowd();
                if !is_crowded {
                    self.begin_final_writes();
                }
            }
            Phase::Heal if chaos_for_ns >= heal_ns => {
                self.fail_liveness("clients or instances did not finish after healing");
            }
            Phase::Heal if chaos_for_ns >= (chaos_ns + heal_ns) / 2 => {
                self.recovery.operations_left.get_or_insert(REQUESTS_AFTER_CUT);
            }
            Phase::FinalWrites if all_done => self.begin_audit(),
            Phase::FinalWrites if chaos_for_ns >= heal_ns + self.audit_ns() => {
                self.fail_liveness("the final writes did not finish");
            }
            Phase::Audit if all_done => self.begin_quiesce(),
            Phase::Audit if chaos_for_ns >= heal_ns + 2 * self.audit_ns() => {
                self.fail_liveness("the final reads did not finish");
            }
            Phase::Quiesce { since_ns } if self.now_ns >= since_ns + self.quiesce_ns() => {
                self.check_quiesced(since_ns)
            }
            _ => {}
        }
    }

    /// Returns whether every initial instance is a full member. Faults wait for this, because the
    /// fault budget assumes complete replica sets.
    fn is_formed(&self) -> bool {
        let initial = || self.hosts.iter().filter(|host| !self.plan.joins_late(host.config.node));
        let size = initial().count();
        let formed =
            |host: &Host| host.process.as_ref().is_some_and(|process| process.node.is_formed(size));
        initial().all(formed) && self.has_complete_replica_sets(initial(), size)
    }

    /// Returns whether `hosts` show the replica sets that a cluster of `size` instances should
    /// have.
    fn has_complete_replica_sets<'a>(
        &self,
        hosts: impl Iterator<Item = &'a Host>,
        size: usize,
    ) -> bool {
        // With an arbiter, each instance checks its own replica set for its witness.
        let copies = self.plan.topology.replica_set_size().min(size);
        self.plan.topology.has_arbiter()
            || are_replica_sets_complete(hosts.flat_map(|host| &host.views), copies, size)
    }

    /// Returns whether the initial rebalancing is over, which only a dense run waits for.
    fn is_balanced(&self) -> bool {
        let sets = self.plan.topology.storage_sets();
        !self.is_dense
            || sets == 1
            || (self.monitor.ownership.owner_count() == sets && self.is_placement_settled())
    }

    /// Returns the hosts that must be live after healing.
    pub(super) fn core(&self) -> impl Iterator<Item = &Host> {
        let lost = self.lost_nodes();
        self.hosts.iter().filter(move |host| !lost.contains(&host.config.node))
    }

    /// Returns whether the cluster has recovered: every group has a leader, and every core instance
    /// is running and healthy. If no instance is lost, all groups must also be complete.
    ///
    /// A beyond-budget run requires of its instances only that the running ones have finished
    /// recovery.
    pub(super) fn is_recovered(&self) -> bool {
        let size = self.hosts.len();
        let is_led = |view: &GroupView| {
            let active = self.hosts.iter().filter(|host| host.is_running() && host.paused == 0);
            let mut leaders = active.flat_map(|host| &host.views).filter(|other| other.is_leader);
            leaders.any(|leader| leader.group == view.group && leader.term >= view.term)
        };
        let any_lost = !self.lost_nodes().is_empty();
        let is_recovered = |host: &Host| match &host.process {
            None => self.plan.has(Feature::BeyondBudget),
            Some(process) if self.plan.has(Feature::BeyondBudget) => {
                process.node.instance.is_running()
            }
            Some(process) => {
                process.node.is_healthy() && (any_lost || process.node.is_formed(size))
            }
        };
        let expels = || self.plan.faults.iter().any(|fault| fault.kind == FaultKind::Expel);
        let are_complete = || self.has_complete_replica_sets(self.core(), size);
        self.are_expulsions_over()
            && !self.is_giving_up()
            && self.core().all(is_recovered)
            && (any_lost || self.plan.has(Feature::BeyondBudget) || expels() || are_complete())
            && self.core().flat_map(|host| &host.views).all(is_led)
    }

    /// Records the time at which the instances that must be live after healing have recovered, or
    /// reports a liveness failure if that takes too long. This is independent of the clients'
    /// progress.
    fn check_recovery(&mut self) {
        if self.recovery.recovered_ns.is_some() || self.phase != Phase::Heal {
            return;
        }
        let after_ns = self.now_ns - self.recovery.healed_ns;
        if self.is_recovered() {
            self.recovery.recovered_ns = Some(self.now_ns);
            self.log(format!("the core recovered {} ms after healing", after_ns / 1_000_000));
        } else if after_ns >= recovery_ns(self.plan) {
            self.fail_liveness("not every instance recovered after healing");
        }
    }

    /// Returns the time since which the whole cluster has been healthy, from which the response
    /// time bound applies. Returns `None` before recovery, if an instance is lost, or in a
    /// beyond-budget run.
    pub(super) fn healthy_since(&self) -> Option<u64> {
        let is_all = self.lost_nodes().is_empty() && !self.plan.has(Feature::BeyondBudget);
        self.recovery.recovered_ns.filter(|_| is_all)
    }

    /// Fails the run if a client of a fully recovered cluster has waited too long for a response.
    pub(super) fn check_response_times(&mut self) {
        let Some(mut healthy_ns) = self.healthy_since() else { return };
        if self.active_faults.iter().any(|(_, fault, _)| super::healing::affects_links(fault.kind))
        {
            // Wait for late replays to end, because a replayed connectivity report can route
            // messages into links that remain broken.
            healthy_ns = healthy_ns.max(self.network.last_replay_ns);
        }
        let is_late = |id: u16, wait: Wait| {
            // Simulated time passes after each time slice.
            let is_sliced = wait.op.is_none() && self.plan.has(Feature::SmallSlices);
            let mut bound_ns = if is_sliced { SLICED_RESPONSE_NS_MAX } else { RESPONSE_NS_MAX };
            if wait.op.is_none() && self.plan.has(Feature::Programs) {
                bound_ns = bound_ns.max(PROGRAM_HOPS_MAX * self.plan.topology.latency_ns_max());
            }
            if wait.op.is_none() && self.plan.has(Feature::Feed) {
                bound_ns = bound_ns.max(FEED_HOPS_MAX * self.plan.topology.latency_ns_max());
            }
            let waited_ns = self.now_ns.saturating_sub(wait.since_ns.max(healthy_ns));
            (wait.op.is_some() || self.live_connection_of(id).is_some())
                && waited_ns > bound_ns
                && (waited_ns > lock_queue_ns(self.plan) || !self.is_lock_queue_moving())
        };
        let late = self
            .clients()
            .find(|(id, client)| client.wait().is_some_and(|wait| is_late(*id, wait)));
        if let Some((id, client)) = late {
            let message =
                format!("no response for c{id} in a healthy cluster: {}", client.describe());
            self.fail(Check::ResponseTime, message);
        }
    }

    /// Returns whether an operation that can hold row locks has ended recently. A long wait is
    /// otherwise not a wait for one's turn.
    fn is_lock_queue_moving(&self) -> bool {
        let history = self.history.borrow();
        let mut recent = history
            .entries
            .iter()
            .rev()
            .take_while(|entry| entry.time_ns + RESPONSE_NS_MAX / 2 >= self.now_ns);
        recent.any(|entry| {
            entry.outcome != Outcome::Invoked
                && (entry.op.is_multi_statement() || !entry.op.is_read())
        })
    }

    /// Describes a healed replica whose commit or applied index differs from its Raft group's, or
    /// returns `None` if all have converged.
    fn straggler(&self) -> Option<String> {
        if self.plan.has(Feature::BeyondBudget) {
            return None;
        }
        let views = || self.core().flat_map(|host| host.views.iter().map(move |view| (host, view)));
        let first = |group: GroupId| views().map(|(_, view)| view).find(|view| view.group == group);
        let (host, view) = views().find(|(_, view)| {
            let commit = first(view.group).map(|view| view.commit);
            Some(view.commit) != commit || Some(view.applied) != commit
        })?;
        let other = first(view.group)?;
        Some(format!("{}: {view:?}; another member: {other:?}", host.config.name))
    }

    pub(super) fn begin_chaos(&mut self) {
        self.phase = Phase::Chaos;
        self.chaos_start_ns = self.now_ns;
        self.log("the cluster is set up".to_owned());
        // The commands of a scenario can also replace a leader.
        let is_timed = self.plan.scenario.is_none();
        self.monitor.expect_faults(!self.plan.faults.is_empty() || !is_timed);
        if !self.plan.has(Feature::LoneFounder) {
            // From now on, the bootstrap instance also restarts with the full peer list.
            for host in &mut self.hosts {
                host.config.may_bootstrap = host.config.peers.len() == 1;
                host.config.common_peers.clear();
            }
        }
        for (k, fault) in self.plan.faults.iter().enumerate().filter(|_| is_timed) {
            let at_ns = self.now_ns + fault.at_ms * 1_000_000;
            self.queue.push(at_ns, SimEvent::FaultStart { fault: k as u32 });
        }
        self.start_workloads();
        let ends_ns = self.now_ns + self.plan.chaos_ms * 1_000_000;
        let healed_ns = ends_ns + self.plan.heal_ms * 1_000_000;
        let half_ns = (ends_ns + healed_ns) / 2;
        let audits = [AUDIT_NS, CORE_AUDIT_NS].map(|audit_ns| [audit_ns, 2 * audit_ns]);
        let ends = audits.as_flattened().iter().map(|audit_ns| healed_ns + audit_ns);
        for at_ns in [ends_ns, half_ns, healed_ns].into_iter().chain(ends) {
            self.queue.push(at_ns, SimEvent::PhaseCheck);
        }
    }

    pub(super) fn begin_heal(&mut self) {
        self.phase = Phase::Heal;

        self.recovery.healed_ns = self.now_ns;
        self.chosen_core = self.choose_core();
        self.log(match &self.chosen_core {
            None => "everything heals".to_owned(),
            Some(core) => {
                let names: Vec<String> = core.iter().map(|node| format!("n{}", node + 1)).collect();
                format!("only a core heals: {}", names.join(","))
            }
        });
        self.heal_all();
        if self.chosen_core.is_some() {
            self.move_clients_to_core();
        }
        if self.is_dense {
            self.recovery.operations_left = Some(1);
        } else if self.plan.has(Feature::Distant) && !self.plan.has(Feature::Calm) {
            // Their remaining operations would take many seconds, and meet no fault.
            self.recovery.operations_left = Some(REQUESTS_AFTER_CUT);
        }
        // The clients stop thinking.
        for id in self.clients().map(|(id, _)| id).collect::<Vec<_>>() {
            self.drive_client(id, Input::Timer);
        }
        self.check_phase();
    }

    /// Moves the clients off the unhealed instances and shortens their workload. An unhealed
    /// instance may stay leader behind slow and lossy links, which makes every request slow.
    fn move_clients_to_core(&mut self) {
        self.recovery.operations_left = Some(REQUESTS_AFTER_CUT);
        for node in self.lost_nodes() {
            self.observe_disturbed(Some(node));
            self.break_connections(node);
        }
    }

    /// Starts the final writes, which verify that the cluster is writable after healing. A client
    /// on each healed instance writes to every kind of table, and one also changes the schema. All
    /// of these operations must succeed.
    fn begin_final_writes(&mut self) {
        self.phase = Phase::FinalWrites;
        self.log("clients are done; starting the final writes".to_owned());
        let found = (!self.sought.is_empty())
            .then(|| check_history(&self.history.borrow(), &self.waivers, None));
        if let Some(failure) = found.flatten()
            && self.sought.contains(&failure.check)
        {
            // The rest of the run could only confirm the failure.
            return self.fail(failure.check, failure.message);
        }
        if self.plan.scenario.is_some() {
            let auditor = sessions::auditor(self.plan, &self.stage, self.root.fork("auditor"));
            self.phase = Phase::Audit;
            self.add_endpoint(0, Some(auditor));
            return;
        }
        let is_required = !self.plan.has(Feature::BeyondBudget);
        let core: Vec<u16> = self.core().map(|host| host.config.node).collect();
        for (k, node) in core.into_iter().filter(|_| is_required).enumerate() {
            self.add_final_writer(node, k == 0);
        }
        self.check_phase();
    }

    /// Starts the final reads, through arbitrary instances. Tables with a workload are read twice.
    fn begin_audit(&mut self) {
        self.phase = Phase::Audit;
        self.log("starting the final reads".to_owned());
        let reads = final_reads(&self.plan.setup_options());
        let each = if self.chosen_core.is_some() { READS_PER_AUDITOR } else { reads.len().max(1) };
        for dc in 0..if self.plan.clients.is_empty() { 1 } else { 2 } {
            let dc = dc % self.plan.topology.dcs().max(1);
            for reads in reads.chunks(each) {
                self.add_operations(Role::Auditor, ClientPlan::new(dc, 0, reads.to_vec()));
            }
        }
    }

    fn audit_ns(&self) -> u64 {
        if self.chosen_core.is_some() { CORE_AUDIT_NS } else { AUDIT_NS }
    }

    /// Adds a client that connects only to `node` and verifies that it accepts writes after
    /// healing. If `changes_schema` is set, the client also runs DDL.
    fn add_final_writer(&mut self, node: u16, changes_schema: bool) {
        let key = u64::from(node) % REGISTERS;
        let number = self.endpoints.len() as u32;
        // The value is unique, because no planned client has 900,000 operations.
        let value = (i64::from(number) + 1) * 1_000_000 + 900_000;
        let ops = final_writes(number, key, value, changes_schema);

        let dc = self.hosts[usize::from(node)].config.dc;
        self.add_operations(
            Role::Auditor,
            ClientPlan { dc, ops, stays_on: Some(node), ..ClientPlan::default() },
        );
    }

    fn begin_quiesce(&mut self) {
        let copies = self.feed.borrow().check();
        if let Err(message) = copies {
            self.fail(Check::Feed, message);
        }
        self.phase = Phase::Quiesce { since_ns: self.now_ns };
        self.queue.push(self.now_ns + self.quiesce_ns(), SimEvent::PhaseCheck);
    }

    /// Returns the minimum duration of the quiesce phase. A scenario has already been calm.
    fn quiesce_ns(&self) -> u64 {
        if self.plan.scenario.is_some() { QUIESCE_NS / 20 } else { QUIESCE_NS }
    }

    /// Ends the run once all instances have released their resources and all replicas have
    /// converged. Fails it if that has not happened within `QUIESCE_MAX_NS` of `since_ns`, when the
    /// wait began.
    fn check_quiesced(&mut self, since_ns: u64) {
        let mut resources = Vec::new();
        let mut excess = None;
        // Lost or unhealed instances that are still running may hold resources on their peers
        // indefinitely.
        let lost = self.lost_nodes();
        let lost_peers = self.hosts.iter().filter(|host| lost.contains(&host.config.node));
        let lost_peers = lost_peers.filter(|host| host.is_running()).count() as u64;
        let is_rebalancing_blocked =
            self.plan.has(Feature::BeyondBudget) && self.has_stranded_handover();
        let running = self.hosts.iter().filter_map(|host| host.process.as_ref());
        let is_handover_lost = self.waivers.covers(Check::Ownership)
            && has_bucket_without_sole_owner(running.map(|process| &process.node.instance));
        // Skip unhealed instances, which may wait for their peers indefinitely.
        for host in self.hosts.iter().filter(|host| self.heals(host.config.node)) {
            let Some(process) = &host.process else { continue };
            resources.clear();
            process.node.resources(&mut resources);
            let used = process.node.instance.cold_files();
            let orphans = host.disk.files_in(COLD_DIR).filter(|path| !used.contains(*path));
            resources.push((ORPHANS, orphans.count() as u64, 0));
            if self.has_failing_disk(host.config.node) {
                // A file whose removal has failed stays until the next startup.
                resources.retain(|(name, ..)| ![ORPHANS, CORRUPT_BLOCKS].contains(name));
            }
            if is_handover_lost {
                // One side has forgotten a committed handover, so no migration of the bucket ends.
                let stuck = [GOVERNOR_STEPS, MIGRATIONS, UNOWNED_ROWS];
                resources.retain(|(name, ..)| !stuck.contains(name));
            } else if is_rebalancing_blocked {
                // The source delays its other migrations, so the governor keeps requesting them.
                // The source also keeps the global tables, which it does not own during a handover.
                let is_source = !process.node.instance.handover_destinations().is_empty();
                resources.retain(|(name, ..)| *name != GOVERNOR_STEPS);
                resources.retain(|(name, ..)| *name != UNOWNED_ROWS || !is_source);
            }
            if lost.contains(&host.config.node) {
                // An instance that keeps restarting is always catching up, and so is one that has
                // no disk space for the ring's snapshot.
                let is_full = self.active_faults.iter().any(|(_, fault, _)| {
                    fault.kind == FaultKind::DiskFull && fault.nodes.contains(&host.config.node)
                });
                let is_catching_up = is_full || host.started_ns > since_ns;
                let waiters = resources.iter_mut().filter(|(name, ..)| *name == RING_WAITERS);
                waiters.for_each(|(.., bound)| *bound += u64::from(is_catching_up));
                // The snapshot of each group waits until the WAL has space for its mark.
                let snapshots = resources.iter_mut().filter(|(name, ..)| *name == SNAPSHOTS);
                snapshots.for_each(|(.., bound)| *bound += u64::from(is_full) * GROUPS_SHARED);
                // A former leader can undo its writes until they are in its own WAL.
                resources.retain(|(name, ..)| *name != SUPERSEDED || !is_full);
                // A lost instance may have seen an operation start in one log without seeing it
                // finish.
                resources.retain(|(name, ..)| {
                    ![SCHEMA_LAG, PREPARED, MIGRATIONS, UNOWNED_ROWS, SURPLUS_BYTES].contains(name)
                });
            }
            let held = resources.iter_mut().filter(|row| Basalt::PEER_RESOURCES.contains(&row.0));
            held.for_each(|(.., bound)| *bound += lost_peers * GROUPS_SHARED);
            let read = resources.iter().find(|(name, ..)| *name == SNAPSHOTS_READ);
            let files = Basalt::OPEN_FILES + read.map_or(0, |(_, snapshots, _)| *snapshots);
            resources.push((FILES, host.disk.open_files() as u64, files));
            let found = resources.iter().find(|(_, value, bound)| value > bound);
            excess = excess.or(found.map(|found| (host.config.node, *found)));
        }
        let is_late = self.now_ns >= since_ns + QUIESCE_MAX_NS;
        match (excess, self.straggler(), self.lasting_trouble()) {
            (Some((node, (name, value, bound))), ..) if is_late => {
                let process = self.hosts[usize::from(node)].process.as_ref();
                let activity = process
                    .map_or_else(String::new, |process| process.node.instance.describe_activity());
                let node = node + 1;
                let message =
                    format!("n{node}: {name}: {value} when idle, bound {bound}; {activity}");
                self.fail(Check::Resources, message);
            }
            (None, Some(straggler), _) if is_late => {
                self.fail_liveness(&format!("replicas did not converge when idle: {straggler}"));
            }
            (None, None, Some(trouble)) if is_late => {
                self.fail(Check::Reports, format!("in a healthy cluster: {trouble}"));
            }
            (None, None, None) => {
                self.phase = Phase::Over;
                let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
                self.monitor.check_global_indexes(processes.map(|process| &process.node.instance));
                self.take_failure();
                (0..self.hosts.len() as u16).for_each(|host| self.check_store_and_recovery(host));
                self.check_global_copies();
                if self.begin_inspection() {
                    self.phase = Phase::Inspection { since_ns: self.now_ns };
                }
            }
            _ => self.queue.push(self.now_ns + SAMPLE_NS, SimEvent::PhaseCheck),
        }
    }

    /// Returns whether a handover waits for a replica set that has no running replica. A handover
    /// cannot be undone, so its source retries indefinitely.
    fn has_stranded_handover(&self) -> bool {
        let views = || self.hosts.iter().flat_map(|host| &host.views);
        let is_lost = |group: GroupId| views().all(|view| view.group != group);
        let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        processes.flat_map(|process| process.node.instance.handover_destinations()).any(is_lost)
    }

    /// Returns whether the plan makes reads or writes fail on the disk of `node`, or corrupts it.
    pub(super) fn has_failing_disk(&self, node: u16) -> bool {
        let errors =
            [FaultKind::DiskReadError, FaultKind::DiskWriteError, FaultKind::DiskSyncError];
        let mut faults = self.plan.faults.iter().filter(|fault| fault.nodes.contains(&node));
        faults.any(|fault| errors.contains(&fault.kind) || fault.kind.corrupts_data())
    }

    /// Checks that all copies of the global tables are equal, which holds once the cluster is idle.
    fn check_global_copies(&mut self) {
        let digest = |host: &Host| {
            Some((host.config.node, host.process.as_ref()?.node.instance.global_digest()?))
        };
        let digests: Vec<(u16, u64)> = self.core().filter_map(digest).collect();
        self.monitor.check_global_copies(&digests);
        self.take_failure();
    }

    /// Reports a liveness failure with a description of the cluster's state. A beyond-budget run
    /// ends without a failure instead, as does a run that has lost the only copy of an entry.
    fn fail_liveness(&mut self, problem: &str) {
        if self.plan.has(Feature::BeyondBudget) || self.has_lost_only_copy() {
            self.log(format!("unavailable, which a beyond-budget run allows: {problem}"));
            Waiver::Unavailable.record();
            self.phase = Phase::Over;
            return;
        }
        let mut lines = vec![problem.to_owned()];
        let missing = self.missing_precondition();
        lines.push(format!("missing: {}", missing.as_deref().unwrap_or("no precondition")));
        let unfinished = self.clients().filter(|(_, client)| !client.is_done()).take(4);
        lines.extend(unfinished.map(|(id, client)| format!("c{id}: {}", client.describe())));
        for host in &self.hosts {
            let name = &host.config.name;
            let state = match (&host.process, &host.stopped) {
                (Some(process), _) if process.node.is_healthy() => "healthy".to_owned(),
                (Some(process), _) if process.node.instance.is_running() => {
                    "running, not healthy".to_owned()
                }
                (Some(_), _) => "recovering".to_owned(),
                (None, Some(reason)) => format!("stopped: {reason:?}"),
                (None, None) => "off".to_owned(),
            };
            lines.push(format!("{name} is {state}"));
            lines.extend(host.views.iter().map(|view| format!("{view:?}")));
        }
        self.fail(Check::Liveness, lines.join("; "));
    }

    /// Returns the instances that clients may connect to: the initial ones during setup, all of
    /// them in the fault phase, and then only the running ones that have healed.
    pub fn reachable(&self) -> Vec<u16> {
        let gone = |node: u16| {
            let is_permanent =
                |fault: &Fault| fault.for_ms.is_none() && fault.unavailable_nodes().contains(&node);
            !self.heals(node) || self.active_faults.iter().any(|(_, fault, _)| is_permanent(fault))
        };
        let is_reachable = |node: &u16| match self.phase {
            Phase::Setup => !self.plan.joins_late(*node),
            Phase::Chaos => true,
            _ => !gone(*node) && self.hosts[usize::from(*node)].is_running(),
        };
        (0..self.hosts.len() as u16).filter(is_reachable).collect()
    }
}

/// Returns whether `views` show the expected number of replica sets for `instances` instances, all
/// of them full except at most one.
pub fn are_replica_sets_complete<'a>(
    views: impl Iterator<Item = &'a GroupView>,
    copies: usize,
    instances: usize,
) -> bool {
    let voting = views.filter(|view| view.group != GroupId::RING && view.is_voter);
    let voters: BTreeMap<GroupId, usize> = voting.map(|view| (view.group, view.voters)).collect();
    let smaller = voters.values().filter(|voters| **voters != copies).count();
    voters.len() == instances.div_ceil(copies) && smaller <= 1
}
