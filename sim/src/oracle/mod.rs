//! The oracle for generated SQL programs: a cluster under faults must reply as a single instance
//! without faults, time slices or spilling does.
//!
//! After the run, each client's history is replayed on two [reference instances](reference):
//!
//! | instance | runs | judges |
//! |---|---|---|
//! | `committed` | only the statements whose effects the cluster kept | these statements, and all audits |
//! | `mirror` | every statement, including those that fail or are rolled back | all statements |
//!
//! `committed` never runs a failing statement, `ROLLBACK` or a savepoint. A trace that an aborted
//! transaction leaves is therefore found even if a single instance leaves it too. A bug that a
//! single instance has in a statement that commits is invisible here;
//! [`comparison`](crate::comparison) runs the same programs on PostgreSQL to find those.

pub mod postgres;
mod reference;
pub mod serial;

use std::collections::BTreeMap;

use basalt_core::config::InitialLocale;
use basalt_sqlgen::program::{Comparison, Difference, Group, Purpose, Reply};

use crate::workload::program::{Attempt, AttemptOutcome, Exchange, ProgramEvent, ProgramHistory};
pub use reference::Reference;

/// How long a request of an interrupted probe may stay in flight and still change a sequence.
const STRAGGLER_NS: u64 = 30_000_000_000;

/// The number of times that the oracle met each notable case.
pub type Counts = BTreeMap<&'static str, u64>;

/// Replays `history` of a cluster with `locale`, and checks every reply in it, adding to `counts`.
/// Sequences must have no gaps from `gapless_from_ns` on.
///
/// # Errors
///
/// Describes the first reply that differs from the reference. The history is then cut off after the
/// event that contains it.
pub fn check(
    history: &mut ProgramHistory,
    locale: &InitialLocale,
    gapless_from_ns: u64,
    counts: &mut Counts,
) -> Result<(), String> {
    let mut oracle = Oracle {
        committed: Reference::start(&history.namespace, history.has_homes, locale)?,
        mirror: Reference::start(&history.namespace, history.has_homes, locale)?,
        gapless_from_ns,
        sequences_settle_ns: 0,
        audits: BTreeMap::new(),
        counts,
    };
    for (index, event) in history.events.iter().enumerate() {
        let result = match event {
            ProgramEvent::Connected { .. } => oracle.reconnect(),
            ProgramEvent::Attempt(Attempt { outcome: AttemptOutcome::Unresolved, .. }) => break,
            ProgramEvent::Attempt(attempt) => oracle.replay(attempt),
            ProgramEvent::Read(read) => oracle.check_read(read),
        };
        if result.is_err() {
            history.events.truncate(index + 1);
            return result;
        }
    }
    Ok(())
}

/// One of the two reference instances.
#[derive(Clone, Copy)]
enum Judge {
    Committed,
    Mirror,
}

struct Oracle<'a> {
    committed: Reference,
    mirror: Reference,
    gapless_from_ns: u64,
    /// The time before which sequence values are not checked, because a probe was interrupted.
    sequences_settle_ns: u64,
    /// The verified replies to audit queries since the last attempt, by their text.
    audits: BTreeMap<String, Reply>,
    counts: &'a mut Counts,
}

impl Oracle<'_> {
    fn count(&mut self, case: &'static str) {
        *self.counts.entry(case).or_default() += 1;
    }

    fn reconnect(&mut self) -> Result<(), String> {
        [&mut self.committed, &mut self.mirror].into_iter().try_for_each(|reference| {
            reference.close_session();
            reference.open_session()
        })
    }

    /// Checks one query of an audit.
    fn check_read(&mut self, read: &Exchange) -> Result<(), String> {
        self.count("oracle: audit query compared");
        // The final audit is repeated through every instance, normally with identical replies.
        let Ok(reply) = &read.reply else { return self.compare(Judge::Committed, read) };
        let previous = self.audits.insert(read.request.text.clone(), reply.clone());
        if previous.as_ref() == Some(reply) { Ok(()) } else { self.compare(Judge::Committed, read) }
    }

    fn replay(&mut self, attempt: &Attempt) -> Result<(), String> {
        self.audits.clear();
        if attempt.was_interrupted() {
            self.count("oracle: attempt interrupted");
        }
        match &attempt.outcome {
            AttemptOutcome::Committed => {
                if attempt.was_interrupted() {
                    self.count("oracle: unknown outcome committed, by its marker");
                }
                self.replay_committed(attempt)
            }
            AttemptOutcome::Aborted => self.replay_aborted(attempt),
            AttemptOutcome::Audited(audit) => self.replay_audited(attempt, audit),
            AttemptOutcome::Probed => {
                if let Some(last) = attempt.exchanges.last().filter(|_| attempt.was_interrupted()) {
                    self.sequences_settle_ns = last.time_ns + STRAGGLER_NS;
                }
                answered(attempt).try_for_each(|exchange| self.compare(Judge::Committed, exchange))
            }
            AttemptOutcome::Unresolved => unreachable!("the replay ends at an unresolved attempt"),
        }
    }

    fn replay_committed(&mut self, attempt: &Attempt) -> Result<(), String> {
        self.count("oracle: transaction committed");
        for exchange in surviving(&attempt.exchanges) {
            self.compare(Judge::Committed, exchange)?;
        }
        let is_query = |exchange: &Exchange| matches!(exchange.request.purpose, Purpose::Statement(kind) if kind.group() == Group::Query);
        if attempt.exchanges.iter().all(is_query) {
            return Ok(());
        }
        attempt.exchanges.iter().try_for_each(|exchange| self.compare(Judge::Mirror, exchange))
    }

    fn replay_aborted(&mut self, attempt: &Attempt) -> Result<(), String> {
        self.count("oracle: transaction aborted");
        answered(attempt).try_for_each(|exchange| self.compare(Judge::Mirror, exchange))?;
        self.mirror.roll_back()
    }

    /// Replays an attempt with an unknown outcome as `audit` shows it: as aborted if nothing has
    /// changed, and otherwise as committed, which must then explain the audit.
    fn replay_audited(&mut self, attempt: &Attempt, audit: &[Exchange]) -> Result<(), String> {
        let Err(if_aborted) = self.check_audit(audit) else {
            self.count("oracle: unknown outcome without effect, by an audit");
            return self.replay_aborted(attempt);
        };
        self.count("oracle: unknown outcome committed, by an audit");
        let result = self.replay_committed(attempt).and_then(|()| self.check_audit(audit));
        result.map_err(|if_committed| {
            format!(
                "a transaction with an unknown outcome is neither absent nor complete\n\
                 if it aborted, {if_aborted}\nif it committed, {if_committed}"
            )
        })
    }

    /// Compares `audit` in a new session, and leaves the current session as it is.
    fn check_audit(&mut self, audit: &[Exchange]) -> Result<(), String> {
        self.committed.open_session()?;
        let result = audit.iter().try_for_each(|read| self.compare(Judge::Committed, read));
        self.committed.close_session();
        result
    }

    /// Runs the request of `exchange` on `judge` and compares the replies. If the cluster's reply
    /// was lost, the request is one that committed, and so must succeed.
    fn compare(&mut self, judge: Judge, exchange: &Exchange) -> Result<(), String> {
        let (reference, name) = match judge {
            Judge::Committed => (&mut self.committed, "an instance that ran only what committed"),
            Judge::Mirror => (&mut self.mirror, "an instance that ran the same statements"),
        };
        let expected = reference.run(&exchange.request)?;
        let difference = match &exchange.reply {
            Ok(actual) => self.difference(exchange, &expected, actual),
            Err(_) => expected.error.is_some().then(|| Difference {
                aspect: "outcome",
                expected: expected.to_string(),
                actual: "committed".to_owned(),
            }),
        };
        let Some(Difference { aspect, expected, actual }) = difference else { return Ok(()) };
        Err(format!(
            "the cluster differs in {aspect} from {name}\n  \
             statement: {}\n  reference: {expected}\n  cluster:   {actual}",
            exchange.request
        ))
    }

    fn difference(
        &mut self,
        exchange: &Exchange,
        expected: &Reply,
        actual: &Reply,
    ) -> Option<Difference> {
        if actual.sqlstate().is_some_and(|state| state.starts_with("XX")) {
            let expected = "no internal error".to_owned();
            return Some(Difference { aspect: "outcome", expected, actual: actual.to_string() });
        }
        match (expected.sqlstate(), actual.sqlstate()) {
            (Some(one), Some(other)) if one != other => self.count("oracle: different errors"),
            (Some(_), Some(_)) => self.count("oracle: same error"),
            _ => {}
        }
        let comparison = match exchange.request.comparison {
            Comparison::SequenceValue if exchange.time_ns < self.sequences_settle_ns => {
                self.count("oracle: waived a sequence value after an interrupted probe");
                return None;
            }
            Comparison::SequenceValue if exchange.time_ns >= self.gapless_from_ns => {
                Comparison::Unordered
            }
            Comparison::SequenceValue if expected != actual => {
                self.count("oracle: waived a gap in a sequence");
                Comparison::SequenceValue
            }
            other => other,
        };
        expected.difference(actual, comparison)
    }
}

/// Returns the exchanges of `attempt` that have a reply.
fn answered(attempt: &Attempt) -> impl Iterator<Item = &Exchange> {
    attempt.exchanges.iter().filter(|exchange| exchange.reply.is_ok())
}

/// Returns the exchanges of a committed transaction that no savepoint rolled back, without the
/// savepoint commands themselves.
fn surviving(exchanges: &[Exchange]) -> Vec<&Exchange> {
    let (mut kept, mut savepoints) = (Vec::new(), Vec::new());
    for exchange in exchanges {
        match exchange.request.purpose {
            Purpose::Savepoint => savepoints.push(kept.len()),
            Purpose::Release => savepoints.truncate(savepoints.len().saturating_sub(1)),
            Purpose::RollbackToSavepoint => {
                kept.truncate(savepoints.pop().expect("a savepoint precedes its rollback"));
            }
            _ => kept.push(exchange),
        }
    }
    kept
}
