//! The queries whose transactions tend to write what they have read, and which therefore reserve it.
//!
//! An instance learns them by query ID from the journals of all its sessions. A commit teaches it
//! before there has been any conflict, and a failed replay also teaches it the reads that only other
//! transactions overwrite. A lesson is forgotten after a number of commits that do not confirm it.
//! A reservation prevents the very failures that would confirm it, so a query that fails again after
//! its lesson was forgotten keeps the next one for much longer.
//!
//! No lesson can protect the first transactions, such as those after a restart. A lookup by key
//! therefore reserves [tentatively](Reservation::TENTATIVE) until a block with it has ended.

use std::collections::BTreeMap;

use basalt_base::{Reservation, TableFilter, TableId};
use basalt_plan::physical::{Access, TableScan};
use basalt_plan::{Plan, Prepared};

use super::journal::{Journal, Step};
use crate::draws::DrawSource;
use crate::execution::is_plain_query;

/// The maximum number of queries. The one with the least credit makes room for a new one.
const QUERIES_MAX: usize = 1_000;
/// A reservation holds for this multiple of the usual time to the commit.
const HOLD_FACTOR: u64 = 10;
/// A query keeps the lesson of a failure this many times longer after each one that it has forgotten.
const RELAPSE_FACTOR: u32 = 16;
/// The number of executions after which a query is no longer new, even if no journal has kept it.
const TENTATIVE_EXECUTIONS: u8 = 64;
/// The number of queries that are remembered as seen. All become new again if there are more.
const SEEN_MAX: usize = 20_000;

/// The evidence that a query needs a reservation, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Lesson {
    /// It has locked the rows of a range, which does not keep new rows out of it.
    #[default]
    LockedRange,
    /// Its transaction has gone on to write a table that it had read.
    Write,
    /// Its answer has changed, and its client has had an error.
    Failure,
}

impl Lesson {
    /// Returns the number of commits without a confirmation after which the lesson is forgotten.
    fn credit(self) -> u32 {
        if self == Lesson::Failure { 1_000 } else { 32 }
    }

    fn hold_ms_min(self) -> u64 {
        if self == Lesson::Failure { 1_000 } else { 100 }
    }
}

#[derive(Debug, Default)]
struct Contested {
    /// The tables whose reads are reserved.
    tables: TableFilter,
    /// All tables that the query has read in the blocks from which it has learned.
    reads: TableFilter,
    lesson: Lesson,
    credit: u32,
    /// The moving average of the time from the query to its commit, in microseconds.
    usual_us: u64,
}

/// The queries of an instance that reserve their reads.
#[derive(Debug, Default)]
pub(crate) struct ContestedReads {
    queries: BTreeMap<i64, Contested>,
    /// The number of further executions of each seen query that reserve tentatively.
    seen: BTreeMap<i64, u8>,
    /// The number of times that the lesson of each query's failure has been forgotten.
    forgotten_failures: BTreeMap<i64, u32>,
}

/// Returns whether `prepared` reads tables only by their primary or unique keys.
fn reads_by_key(prepared: &Prepared) -> bool {
    let is_by_key = |scan: &TableScan| match &scan.access {
        Access::Get { .. } => true,
        Access::Index { index, spans, .. } => scan.table.indexes.get(*index).is_some_and(|index| {
            index.unique && spans.iter().all(|span| span.lists_keys(index.columns.len()))
        }),
        _ => false,
    };
    matches!(prepared.plan, Plan::Point(_))
        || prepared.scans().next().is_some() && prepared.scans().all(is_by_key)
}

/// Returns whether `step` of `journal` has locked a range. A `SKIP LOCKED` claim does not count,
/// because it does not depend on the rows that it has not taken.
fn has_locked_range(journal: &Journal, step: &Step) -> bool {
    let mut draws = journal.draws[step.draws.clone()].iter();
    draws.all(|draw| draw.source != DrawSource::Claim)
        && step.prepared.scans().any(|scan| !matches!(scan.access, Access::Get { .. }))
}

impl ContestedReads {
    /// Returns the reservation that `prepared` should make, if any.
    #[inline]
    pub(super) fn reservation(&self, prepared: &Prepared) -> Option<Reservation> {
        let Contested { tables, reads, lesson, usual_us, .. } =
            self.queries.get(&prepared.query_id)?;
        // The same text names other tables in a copy of the database, in another schema, or after
        // a restore. Which of them are contested is not known yet.
        let read = TableFilter::of(&prepared.access.relations.reads);
        let tables = if read & *reads == read { *tables } else { *tables | read };
        let hold_ms = (usual_us / 1_000 * HOLD_FACTOR).max(lesson.hold_ms_min());
        let reservation = Reservation::new(tables, hold_ms);
        // Such a query waits for its row locks, and those may well be shared.
        let wait_ms = if *lesson == Lesson::LockedRange { 0 } else { reservation.wait_ms };
        Some(Reservation { wait_ms, ..reservation })
    }

    /// Counts an execution of `prepared`, and returns whether it should reserve tentatively.
    #[inline]
    pub(super) fn count_if_new(&mut self, prepared: &Prepared) -> bool {
        if !is_plain_query(prepared) || prepared.query_id == 0 {
            return false;
        }
        if self.seen.len() > SEEN_MAX {
            self.seen.clear();
        }
        let first = || if reads_by_key(prepared) { TENTATIVE_EXECUTIONS } else { 0 };
        let remaining = self.seen.entry(prepared.query_id).or_insert_with(first);
        let is_new = *remaining > 0;
        *remaining -= u8::from(is_new);
        is_new
    }

    /// Learns from the `journal` of a block that has ended at the time `now`, in microseconds since
    /// 2000-01-01 UTC. `writes` are the tables of a failed statement after its last step.
    #[inline]
    pub(super) fn learn_from_block(&mut self, journal: &Journal, writes: &[TableId], now: i64) {
        let mut written_later = TableFilter::of(writes);
        for step in journal.steps.iter().rev() {
            let (prepared, relations) = (&*step.prepared, &step.prepared.access.relations);
            let read = || TableFilter::of(&relations.reads);
            let is_query = prepared.columns.is_some() && is_plain_query(prepared);
            if is_query && let Some(remaining) = self.seen.get_mut(&prepared.query_id) {
                *remaining = 0;
            }
            if is_query && !(read() & written_later).is_empty() {
                self.learn(step, read() & written_later, Lesson::Write, now);
            } else if prepared.access.locking.strongest_lock.is_some()
                && has_locked_range(journal, step)
            {
                self.learn(step, read(), Lesson::LockedRange, now);
            } else if let Some(known) = self.queries.get_mut(&prepared.query_id) {
                known.credit -= 1;
                if known.credit == 0 {
                    self.forget(prepared.query_id);
                }
            }
            // Some applications make sure in every transaction that a row exists.
            if !step.is_empty_insert {
                written_later = written_later | TableFilter::of(&relations.writes);
            }
        }
    }

    /// Learns that the answer of `step` has changed because of a write to one of `tables`.
    pub(super) fn learn_from_failure(&mut self, step: &Step, tables: TableFilter, now: i64) {
        self.learn(step, tables, Lesson::Failure, now);
    }

    /// Forgets the lesson of the query `id`, whose credit has run out.
    fn forget(&mut self, id: i64) {
        if self.queries.remove(&id).is_some_and(|known| known.lesson == Lesson::Failure) {
            if self.forgotten_failures.len() > SEEN_MAX {
                self.forgotten_failures.clear();
            }
            *self.forgotten_failures.entry(id).or_default() += 1;
        }
    }

    fn learn(&mut self, step: &Step, tables: TableFilter, lesson: Lesson, now: i64) {
        let id = step.prepared.query_id;
        // A plan without a query ID has been derived from another.
        if id == 0 {
            return;
        }
        if self.queries.len() >= QUERIES_MAX && !self.queries.contains_key(&id) {
            let least =
                self.queries.iter().min_by_key(|(_, known)| known.credit).map(|(id, _)| *id);
            self.queries.remove(&least.expect("the map is full"));
        }
        let took_us = now.saturating_sub(step.time).max(0).cast_unsigned();
        let first = || Contested { usual_us: took_us, ..Contested::default() };
        let known = self.queries.entry(id).or_insert_with(first);
        known.tables = known.tables | tables;
        known.reads = known.reads | TableFilter::of(&step.prepared.access.relations.reads);
        known.lesson = known.lesson.max(lesson);
        known.credit = known.lesson.credit();
        if known.lesson == Lesson::Failure
            && let Some(relapses) = self.forgotten_failures.get(&id)
        {
            known.credit = known.credit.saturating_mul(RELAPSE_FACTOR.saturating_pow(*relapses));
        }
        known.usual_us = known.usual_us - known.usual_us / 8 + took_us / 8;
    }
}
