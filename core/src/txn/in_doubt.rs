//! Two-phase commit recovery: resolving in-doubt transactions, redelivering commit decisions, and
//! garbage collecting them.

use std::time::Duration;

use basalt_base::{GroupId, TransactionId};
use basalt_runtime::Mono;
use basalt_shard::txn::Ledger;
use basalt_shard::txn::ledger::Record;

use super::coordinator::{ORPHAN_AFTER, is_done};
use super::leader_state::{Decisions, TwoPhase};
use crate::rpc::client::ask_part;
use crate::rpc::message::{PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::Shared;
use crate::wait;

/// The interval between scans of the prepared transactions and commit decisions.
const LOOK: Duration = Duration::from_millis(500);
/// The number of decisions that each of the scanning, redelivery and cleanup steps processes per
/// turn.
pub const DECISIONS_A_TURN: usize = 5_000;
/// The maximum number of concurrent decision redeliveries.
const REMINDERS_MAX: usize = 1_000;

/// Runs two-phase commit recovery as part of housekeeping: queries the primaries of in-doubt
/// transactions, redelivers unacknowledged commit decisions, and deletes the decisions that no
/// longer need to be kept.
pub fn advance(me: &Shared) {
    let (spawner, asked, reminded) = {
        let state = &mut *me.borrow_mut();
        let now = state.now;
        let Some(shard) = state.shard.as_mut().filter(|_| now.mono >= state.two_phase.next_look)
        else {
            return;
        };
        state.two_phase.next_look = now.mono + LOOK;
        state.two_phase.waiting.retain(|(_, waiting)| !waiting.is_abandoned());
        if !shard.may_serve(now) {
            state.two_phase.seen.clear();
            return;
        }
        let TwoPhase { seen, decisions, asking, .. } = &mut state.two_phase;
        seen.retain(|id, _| matches!(shard.ledger.transaction(*id), Some(Record::Prepared(_))));
        let mut asked = Vec::new();
        for (id, prepared) in shard.ledger.prepared() {
            let age = now.mono.since(*seen.entry(id).or_insert(now.mono));
            if age >= ORPHAN_AFTER && !basalt_runtime::canary!(NeverAskAnchor) && asking.insert(id)
            {
                asked.push((id, prepared.anchor));
            }
        }
        decisions.follow(shard.leading());
        decisions.inherit(now.mono, &shard.ledger);
        let most = REMINDERS_MAX.saturating_sub(asking.len());
        let reminded = decisions.unknown_to_others(now.mono, &shard.ledger, most);
        asking.extend(reminded.iter().map(|(id, _)| *id));
        // Retain delivered decisions for a while, because the coordinator may still retry its
        // request.
        let mut forgotten = decisions.forget(now.mono, 2 * state.config.times.statement_patience);
        if basalt_runtime::canary!(ForgetDecisionEarly) {
            forgotten.extend(decisions.waiting.drain(..).map(|(_, id)| id));
        }
        if !forgotten.is_empty() {
            basalt_runtime::sometimes!("transaction: a decision is forgotten");
            let _ = shard.forget(now, forgotten);
        }
        (state.spawner.clone(), asked, reminded)
    };
    for (id, anchor) in asked {
        spawner.spawn(ask_anchor(me.clone(), id, anchor));
    }
    for (id, others) in reminded {
        spawner.spawn(remind(me.clone(), id, others));
    }
}

impl Decisions {
    /// Scans the next batch of the ledger for commit decisions made by earlier leaders, and queues
    /// them.
    fn inherit(&mut self, now: Mono, ledger: &Ledger) {
        let Some(last) = self.inherits_after else { return };
        let mut next = None;
        for (id, record) in ledger.transactions_behind(last).take(DECISIONS_A_TURN) {
            next = Some(Some(id));
            if let Record::Committed { .. } = record {
                self.decided(now, id);
            }
        }
        self.inherits_after = next;
    }

    /// Dequeues up to `limit` overdue decisions that are not known to be delivered, each with its
    /// other participants.
    fn unknown_to_others(
        &mut self,
        now: Mono,
        ledger: &Ledger,
        most: usize,
    ) -> Vec<(TransactionId, Vec<GroupId>)> {
        let mut unknown = Vec::new();
        for _ in 0..DECISIONS_A_TURN {
            let is_due = |(since, _): &&(Mono, TransactionId)| now.since(*since) >= ORPHAN_AFTER;
            let next = self.waiting.front().filter(is_due).filter(|_| unknown.len() < most);
            let Some((_, id)) = next.copied() else { break };
            self.waiting.pop_front();
            if let Some(Record::Committed { others }) = ledger.transaction(id)
                && !self.carried_out.contains(&id)
            {
                unknown.push((id, others.clone()));
            }
        }
        unknown
    }

    /// Dequeues the decisions that were delivered to all participants at least `after` ago.
    fn forget(&mut self, now: Mono, after: Duration) -> Vec<TransactionId> {
        let mut forgotten = Vec::new();
        let is_due = |(since, _): &&(Mono, TransactionId)| now.since(*since) >= after;
        while forgotten.len() < DECISIONS_A_TURN
            && let Some((_, id)) = self.kept.front().filter(is_due).copied()
        {
            self.kept.pop_front();
            self.carried_out.remove(&id);
            forgotten.push(id);
        }
        forgotten
    }
}

/// Queries the primary participant for the outcome of an in-doubt transaction, and applies it.
async fn ask_anchor(me: Shared, transaction: TransactionId, anchor: GroupId) {
    basalt_runtime::sometimes!("transaction: in-doubt outcome queried");
    let (has_ended, deadline) = {
        let state = me.borrow();
        let patience =
            if basalt_runtime::canary!(AbortWithoutAnchor) { LOOK / 10 } else { ORPHAN_AFTER };
        (state.has_ended(anchor), state.now.mono + patience)
    };
    let answer = if has_ended {
        // A primary is removed only after it has delivered its commit decisions, unless it was
        // expelled while permanently down.
        basalt_runtime::sometimes!("transaction: primary removed without a decision");
        Some(false)
    } else {
        match ask_part(&me, anchor, PartRequest::Outcome { transaction }, deadline).await {
            Answer::Response(ResponseKind::Done) => Some(true),
            Answer::Response(ResponseKind::Failed(_)) => Some(false),
            _ => basalt_runtime::canary!(AbortUnilaterally).then_some(false),
        }
    };
    let state = &mut *me.borrow_mut();
    state.two_phase.asking.remove(&transaction);
    if let Some(commit) = answer.filter(|_| state.leads_rows()) {
        // If leadership is lost, the next leader queries the primary again.
        let _ = state.carry_out(transaction, commit);
    }
}

/// Redelivers a commit decision to the participants `others`, and requeues it unless all
/// acknowledge it.
async fn remind(me: Shared, transaction: TransactionId, others: Vec<GroupId>) {
    let (others, deadline) = {
        let state = me.borrow();
        // Skip removed replica sets, because one with prepared transactions is not removed.
        let others = others.into_iter().filter(|group| !state.has_ended(*group));
        (others.collect::<Vec<_>>(), state.now.mono + ORPHAN_AFTER)
    };
    let end = |group: &GroupId| {
        ask_part(&me, *group, PartRequest::End { transaction, commit: true }, deadline)
    };
    let ended = wait::join(others.iter().map(end)).await;
    let state = &mut *me.borrow_mut();
    state.two_phase.asking.remove(&transaction);
    let now = state.now.mono;
    if ended.iter().all(is_done) {
        state.two_phase.decisions.carried_out(now, transaction);
    } else {
        state.two_phase.decisions.decided(now, transaction);
    }
}
