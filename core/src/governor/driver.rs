//! The governor's hands: facts in, steps out.
//!
//! Every instance reports to the leader of the ring, now and then and when something changed. The
//! leader of the ring turns reports into a [`GovernorView`], asks the pure
//! [`governor::plan`](crate::topology::governor::plan), and carries each step out as a task. Nothing
//! here is remembered that a new leader would miss: it hears the same reports.

use basalt_base::{BucketId, GroupId};
use basalt_cluster::entry::RingEntry;
use basalt_cluster::governor::{self, GovernorView, MembershipChange, Step};
use basalt_cluster::topology::Presence::{Expelled, Offline};
use basalt_cluster::topology::{Instance, ReplicasetState};
use basalt_consensus::raft::Change;

use crate::ddl::validate;
use crate::membership::phase::Phase;
use crate::membership::register::{STEP_PATIENCE, found_when_due, update_when_due};
use crate::rpc::client;
use crate::rpc::message::{PartRequest, RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait;

/// A silent instance counts as unreachable after this many report periods.
const SILENT_PERIODS: u32 = 4;

impl State {
    /// Keeps the report timer honest; the rest happens in [`advance`].
    pub fn governing_advance(&mut self) {
        let leads = self.ring.as_ref().is_some_and(|r| r.group.is_leader());
        if leads && !self.governing.leads_ring {
            // Who is away has to speak first.
            let is_expected =
                |i: &&Instance| i.current.presence != Expelled && i.target.presence != Offline;
            let all = self.ring.iter().flat_map(|r| r.state.instances.values());
            self.governing.begin(self.now.mono, all.filter(is_expected).map(|i| i.id));
        }
        self.governing.leads_ring = leads;
    }
}

/// Runs in every housekeeping turn: reports, and on the ring's leader plans steps and begins them.
pub fn advance(me: &Shared) {
    let steps = {
        let state = &mut *me.borrow_mut();
        if !matches!(state.phase, Phase::Running | Phase::Leaving) {
            return;
        }
        state.report_when_due();
        found_when_due(me, state);
        update_when_due(me, state);
        plan(state)
    };
    for step in steps {
        let task = carry_out(me.clone(), step);
        me.borrow().spawner.spawn(task);
    }
}

/// Steps to begin now; they are in flight from here on.
fn plan(state: &mut State) -> Vec<Step> {
    let now = state.now;
    let Some(ring) = &state.ring else { return Vec::new() };
    if !ring.group.may_serve(now.mono) {
        return Vec::new();
    }
    let patience = state.config.times.report * SILENT_PERIODS;
    state.governing.watch(now.mono, patience, || governor::silence_tolerated(&ring.state));
    let is_balancing_due = governor::balancing_period(&ring.state)
        .is_some_and(|period| now.mono.since(state.governing.balanced_at) >= period);
    let has_news =
        state.governing.dirty || state.governing.planned_at != ring.applied || is_balancing_due;
    // Who is heard is followed all the same.
    if !has_news || ring.group.is_stalled() {
        return Vec::new();
    }
    if basalt_runtime::buggify!("governor: plans later") {
        return Vec::new();
    }
    state.governing.dirty = false;
    state.governing.planned_at = ring.applied;
    // One that was Offline when this governor began may be restarting as it is expelled.
    let is_being_expelled = |i: &&Instance| !i.is_member() && i.current.presence != Expelled;
    for instance in ring.state.instances.values().filter(is_being_expelled) {
        state.governing.presume_unreachable(now.mono, instance.id);
    }
    let view = GovernorView {
        now,
        ring: &ring.state,
        instances: state.governing.instance_facts(now.mono),
        groups: state.governing.group_facts(),
    };
    let mut steps = governor::plan(&view);
    if is_balancing_due {
        let transfer = governor::balance_leaders(&view, state.governing.last_transfer.as_ref());
        if let Some(transfer) = &transfer {
            basalt_runtime::sometimes!("governor: a leader moves to a failure domain with fewer");
            steps.push(transfer.clone());
        }
        (state.governing.balanced_at, state.governing.last_transfer) = (now.mono, transfer);
    }
    steps.retain(|step| !state.governing.in_flight.iter().any(|other| same_step(step, other)));
    steps.iter().for_each(|step| warn_of_lost_decisions(&view, step));
    state.governing.in_flight.extend(steps.iter().cloned());
    steps
}

/// Says so where a step ends a replica set that is not known to have delivered its commit decisions.
fn warn_of_lost_decisions(view: &GovernorView<'_>, step: &Step) {
    if let Step::ProposeRing(RingEntry::SetReplicasetState { id, state, .. }) = step
        && *state == ReplicasetState::Expelled
        && let Some(set) = view.ring.replicasets.get(id)
        && set.state == ReplicasetState::Ready
        && view.groups.get(id).is_none_or(|facts| facts.is_needed)
    {
        tracing::warn!(
            replicaset = %set.name,
            "an expelled replica set has not come back: transactions that still wait for its decision are aborted"
        );
    }
}

/// Whether two steps are the same, whenever they were planned: the time in a new state of an instance does not count.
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

async fn carry_out(me: Shared, step: Step) {
    tracing::debug!(%step, "governor");
    me.borrow_mut().counting.metrics.governor_steps += 1;
    let next = match &step {
        Step::CheckRows { version, check } => {
            validate::decide(&me, *version, check).await.map(Step::ProposeRing)
        }
        step => Some(step.clone()),
    };
    if let Some(next) = next {
        ask(&me, next).await;
    }
    let state = &mut *me.borrow_mut();
    state.governing.in_flight.retain(|other| !same_step(other, &step));
    state.governing.dirty = true;
}

/// Asks whoever a step is for.
async fn ask(me: &Shared, step: Step) {
    let (deadline, late) = {
        let state = &mut *me.borrow_mut();
        let deadline = state.now.mono + STEP_PATIENCE;
        (deadline, state.deadline(deadline))
    };
    let shown = step.to_string();
    let request = match step {
        Step::ProposeRing(entry) => (GroupId::RING, RequestKind::Ring { entry: entry.encode() }),
        Step::ChangeMembership { group, change } => {
            (group, RequestKind::Membership { group, changes: changes_of(&change) })
        }
        Step::TransferLeader { group, to } => (group, RequestKind::Transfer { group, to }),
        Step::MoveBuckets { from, to, first, last } => {
            let buckets = (first..=last).map(BucketId).collect();
            (from, RequestKind::Part { group: from, what: PartRequest::Move { buckets, to } })
        }
        Step::PushSchema { group, change } => {
            let (version, change) = (change.version, change.encode().into());
            (group, RequestKind::Schema { group, version, change })
        }
        Step::CheckRows { .. } => return,
    };
    let answer = async { Some(client::ask_leader(me, request.0, request.1, deadline).await) };
    // Nor is one waited for that is still at it: its reports tell whether the step is due again.
    let answer = wait::in_time(answer, late).await;
    if let Some(Answer::Response(ResponseKind::Failed(error))) = answer {
        tracing::warn!(step = %shown, %error, "step refused");
    }
}

fn changes_of(change: &MembershipChange) -> Vec<Change> {
    let learners = change.add_learners.iter().map(|id| Change::AddLearner(*id));
    let voters = change.promote.iter().map(|id| Change::AddVoter(*id));
    // A voter that is added as a learner loses its vote.
    let demoted = change.demote.iter().map(|id| Change::AddLearner(*id));
    let gone = change.remove.iter().map(|id| Change::Remove(*id));
    learners.chain(voters).chain(demoted).chain(gone).collect()
}
