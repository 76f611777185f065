//! The governor's driver: feeds facts to the planner and executes its steps.
//!
//! Every instance reports its status to the ring leader periodically and on changes. The leader
//! builds a [`GovernorView`] from the reports, calls the pure function `governor::plan`, and
//! executes each resulting step as a task. The driver keeps no durable state, because a new leader
//! receives the same reports.

use basalt_base::{BucketId, GroupId, SqlResult, Term};
use basalt_cluster::governor::{
    self, GovernorView, HomeSpread, MembershipChange, ObservedInstance, Removal, Step,
};
use basalt_cluster::ring_entry::RingEntry;
use basalt_cluster::topology::InstanceState::{Expelled, Offline};
use basalt_cluster::topology::{Instance, ReplicasetState};
use basalt_consensus::raft::MemberChange;

use super::state::GovernorState;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind, ShardRequest};
use crate::foundations::phase::Phase;
use crate::services::rpc::client;
use crate::services::wait;
use crate::topology::membership::registration::{
    STEP_TIMEOUT, bootstrap_if_due, register_if_changed,
};

/// The number of report intervals without a report after which an instance is considered
/// unreachable.
const MISSED_REPORTS_MAX: u32 = 4;

impl State {
    /// Creates the governor's state when this instance becomes the ring leader, and drops it when
    /// the term ends. Planning happens in [`advance`].
    pub fn update_governor_role(&mut self) {
        self.governor.set_term(self.replicas.ring_leader_term(), |_| {
            // An offline instance is not presumed reachable until it sends a report.
            let is_expected =
                |i: &&Instance| i.current.state != Expelled && i.target.state != Offline;
            let all = self.replicas.ring.iter().flat_map(|r| r.state.instances.values());
            GovernorState::new(self.env.now.mono, all.filter(is_expected).map(|i| i.id))
        });
    }

    /// Returns whether this instance is the ring leader and planning is needed.
    pub fn needs_planning(&self) -> bool {
        self.current_governor().is_some_and(|governor| governor.dirty)
    }
}

/// Runs the governor's housekeeping: sends this instance's report if it is due and, on the ring
/// leader, plans steps and starts them.
pub fn advance(instance: &InstanceHandle) {
    let (term, steps) = {
        let state = &mut *instance.borrow_mut();
        if !matches!(state.env.phase, Phase::Running | Phase::ShuttingDown) {
            return;
        }
        state.report_if_due();
        bootstrap_if_due(instance, state);
        register_if_changed(instance, state);
        let Some(term) = state.replicas.ring_leader_term() else { return };
        (term, plan(state, term))
    };
    for step in steps {
        let task = execute_step(instance.clone(), term, step);
        instance.borrow().env.spawner.spawn(task);
    }
}

/// Checks that an operator's `removal` can finish, and fails like [`governor::check_removal`].
/// Waits for new reports first, so that the rows written before the request are counted. Returns
/// `None` unless this instance is the ring leader.
pub async fn check_removal(instance: &InstanceHandle, removal: Removal) -> Option<SqlResult<()>> {
    let requested = instance.borrow().env.now.mono;
    let deadline = requested + instance.borrow().env.config.times.report * MISSED_REPORTS_MAX;
    while !instance.borrow().current_governor()?.has_reports_after(requested)
        && instance.borrow().env.now.mono < deadline
    {
        wait::pause(instance).await;
    }
    let state = instance.borrow();
    let (driver, now) = (state.current_governor()?, state.env.now);
    let view = GovernorView {
        now,
        ring: &state.replicas.ring.as_ref()?.state,
        instances: driver.instance_facts(now.mono),
        groups: driver.group_facts(),
    };
    Some(governor::check_removal(&view, removal))
}

/// Returns the governor steps to start now, and marks them as in flight. Returns no steps unless
/// this instance is the ring leader of `term` and holds its lease.
fn plan(state: &mut State, term: Term) -> Vec<Step> {
    let now = state.env.now;
    let (Some(ring), Some(driver)) = (&state.replicas.ring, state.governor.get_mut(term)) else {
        return Vec::new();
    };
    if !ring.group.may_serve(now.mono) {
        return Vec::new();
    }
    let timeout = state.env.config.times.report * MISSED_REPORTS_MAX;
    driver.update_reachability(now.mono, timeout, || governor::auto_offline_timeout(&ring.state));
    let is_balancing_due = governor::balancing_period(&ring.state)
        .is_some_and(|period| now.mono.since(driver.balanced_at) >= period);
    let (mut has_full_instance, mut load_steps) = (false, Vec::new());
    if now.mono.since(driver.room_checked_at) >= governor::FULL_LEADER_PERIOD {
        let instances = driver.instance_facts(now.mono);
        has_full_instance = instances.values().any(ObservedInstance::is_full);
        driver.room_checked_at = now.mono;
        driver.dirty |= has_full_instance;
        driver.update_drains(now.mono, &ring.state);
        // A round that is in flight has not changed the ring yet, so it would be planned again.
        let is_pinning = |step: &Step| matches!(step, Step::ProposeRing(RingEntry::PinBuckets(_)));
        if (driver.has_load() || ring.state.pins().next().is_some())
            && !driver.in_flight.iter().any(is_pinning)
        {
            let view =
                GovernorView { now, ring: &ring.state, instances, groups: driver.group_facts() };
            load_steps = governor::balance_load(&view);
            driver.dirty |= !load_steps.is_empty();
        }
    }
    let has_changes = driver.dirty || driver.planned_at != ring.applied || is_balancing_due;
    // A stalled leader plans nothing, but still tracks reachability above.
    if !has_changes || ring.group.is_stalled() {
        return Vec::new();
    }
    if basalt_runtime::buggify!("governor: planning delayed") {
        return Vec::new();
    }
    driver.dirty = false;
    driver.planned_at = ring.applied;
    // An instance that was offline when this governor took over may be restarting while it is being
    // expelled.
    let is_being_expelled = |i: &&Instance| !i.is_member() && i.current.state != Expelled;
    for instance in ring.state.instances.values().filter(is_being_expelled) {
        driver.presume_unreachable(now.mono, instance.id);
    }
    let view = GovernorView {
        now,
        ring: &ring.state,
        instances: driver.instance_facts(now.mono),
        groups: driver.group_facts(),
    };
    announce_home_spreads(driver, &view);
    let mut steps = governor::plan(&view);
    steps.extend(load_steps);
    if has_full_instance {
        steps.extend(governor::replace_full_leaders(&view));
    }
    if is_balancing_due {
        let transfers = governor::balance_leaders(&view, &driver.last_transfers);
        for transfer in &transfers {
            basalt_runtime::sometimes!("governor: leader rebalanced across failure domains");
            steps.push(transfer.clone());
        }
        (driver.balanced_at, driver.last_transfers) = (now.mono, transfers);
    }
    steps.retain(|step| !driver.in_flight.iter().any(|other| same_step(step, other)));
    steps.iter().for_each(|step| warn_of_lost_decisions(&view, step));
    steps.iter().for_each(|step| log_move(&view, driver, step));
    driver.in_flight.extend(steps.iter().cloned());
    steps
}

/// Logs the databases whose homes have spread, are about to, or have returned to one owner.
fn announce_home_spreads(driver: &mut GovernorState, view: &GovernorView<'_>) {
    let spreads = governor::home_spreads(view.ring, &view.groups);
    let before = std::mem::replace(&mut driver.home_spreads, spreads);
    for def in view.ring.catalog.databases.iter() {
        let (database, old) = (&def.name, before.get(&def.id));
        match (old, driver.home_spreads.get(&def.id)) {
            (old, new) if old == new => {}
            (_, Some(HomeSpread::Spread { owners })) => tracing::warn!(
                %database,
                replicasets = *owners,
                "a database is spread over several replica sets: its transactions are slower"
            ),
            (Some(HomeSpread::Spread { .. }), _) => {
                tracing::info!(%database, "a database is no longer spread for lack of memory");
            }
            (_, Some(HomeSpread::Imminent { owner })) => tracing::warn!(
                %database,
                replicaset = %view.ring.group_name(*owner),
                "a database is about to outgrow its replica set: it will spread to others"
            ),
            (_, None) => {}
        }
    }
}

/// Logs `step` with its reason if it moves buckets, unless it repeats the previous such step.
fn log_move(view: &GovernorView<'_>, driver: &mut GovernorState, step: &Step) {
    if matches!(step, Step::ProposeRing(RingEntry::PinBuckets(_))) {
        basalt_runtime::sometimes!("governor: buckets move by load");
    }
    if let Step::MoveBuckets { from, to, first, last } = *step
        && driver.logged_moves.insert(from, step.clone()).as_ref() != Some(step)
    {
        let ring = view.ring;
        tracing::info!(
            buckets = ring.describe_buckets(BucketId(first), BucketId(last)),
            from = ring.group_name(from),
            to = ring.group_name(to),
            reason = governor::reason_for_move(ring, BucketId(last), from, to),
            "moving buckets"
        );
    }
}

/// Logs a warning if `step` removes a replica set that is not known to have delivered all of its
/// commit decisions.
fn warn_of_lost_decisions(view: &GovernorView<'_>, step: &Step) {
    if let Step::ProposeRing(RingEntry::SetReplicasetState { id, state, .. }) = step
        && *state == ReplicasetState::Expelled
        && let Some(set) = view.ring.replicasets.get(id)
        && set.state == ReplicasetState::Ready
        && view.groups.get(id).is_none_or(|facts| facts.is_needed)
    {
        tracing::warn!(
            replicaset = %set.name,
            "expelled replica set is unreachable: in-doubt transactions that depend on it will be aborted"
        );
    }
}

/// Returns whether two steps are equal, ignoring the timestamp of an instance state change.
fn same_step(a: &Step, b: &Step) -> bool {
    let new_state = |step: &Step| match step {
        Step::ProposeRing(RingEntry::SetInstanceState { id, current, target, reason, at: _ }) => {
            Some((*id, *current, *target, reason.clone()))
        }
        _ => None,
    };
    match (new_state(a), new_state(b)) {
        (None, None) => a == b,
        (a, b) => a == b,
    }
}

async fn execute_step(instance: InstanceHandle, term: Term, step: Step) {
    tracing::debug!(%step, "governor");
    instance.borrow_mut().env.collector.metrics.governor_steps += 1;
    send_step(&instance, step.clone()).await;
    let state = &mut *instance.borrow_mut();
    let Some(driver) = state.governor.get_mut(term) else { return };
    driver.in_flight.retain(|other| !same_step(other, &step));
    driver.dirty = true;
}

/// Sends a governor step to the leader of the Raft group that must execute it.
async fn send_step(instance: &InstanceHandle, step: Step) {
    let (deadline, timer) = {
        let state = &mut *instance.borrow_mut();
        let deadline = state.env.now.mono + STEP_TIMEOUT;
        (deadline, state.env.deadline(deadline))
    };
    let description = step.to_string();
    let request = match step {
        Step::ProposeRing(entry) => (GroupId::RING, RequestKind::Ring { entry: entry.encode() }),
        Step::ChangeMembership { group, change } => {
            (group, RequestKind::Membership { group, changes: raft_changes(&change) })
        }
        Step::TransferLeader { group, to } => {
            (group, RequestKind::TransferLeadership { group, to })
        }
        Step::MoveBuckets { from, to, first, last } => {
            let buckets = (first..=last).map(BucketId).collect();
            (
                from,
                RequestKind::Shard {
                    group: from,
                    request: ShardRequest::MigrateBuckets { buckets, to },
                },
            )
        }
        Step::CopyGlobalTables { from, to } => {
            let request = ShardRequest::MigrateBuckets { buckets: vec![BucketId::GLOBAL], to };
            (from, RequestKind::Shard { group: from, request })
        }
        Step::DropGlobalTables { set } => {
            (set, RequestKind::Shard { group: set, request: ShardRequest::DropGlobalTables })
        }
    };
    let outcome =
        async { Some(client::call_leader(instance, request.0, request.1, deadline).await) };
    // Time out even if the leader is still working on the step. Its reports show whether the step
    // must be retried.
    let outcome = wait::with_timeout(outcome, timer).await;
    if let Some(RpcOutcome::Response(ResponseKind::Failed(error))) = outcome {
        tracing::warn!(step = %description, %error, "governor step rejected");
    }
}

fn raft_changes(change: &MembershipChange) -> Vec<MemberChange> {
    let learners = change.add_learners.iter().map(|id| MemberChange::AddLearner(*id));
    let voters = change.promote.iter().map(|id| MemberChange::AddVoter(*id));
    // Adding a voter as a learner demotes it.
    let demoted = change.demote.iter().map(|id| MemberChange::AddLearner(*id));
    let removed = change.remove.iter().map(|id| MemberChange::Remove(*id));
    learners.chain(voters).chain(demoted).chain(removed).collect()
}
