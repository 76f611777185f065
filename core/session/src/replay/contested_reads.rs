//! The queries whose transactions tend to write what they have read, and which therefore reserve it.
//!
//! An instance learns them by query ID from the journals of all its sessions. A commit teaches it
//! before there has been any conflict, and a failed replay also teaches it the reads that only other
//! transactions overwrite. A lesson is forgotten after a number of commits that do not confirm it.

use std::collections::BTreeMap;

use basalt_base::{Reservation, TableFilter};
use basalt_plan::Prepared;

use super::journal::Step;
use crate::execution::is_plain_query;

/// The maximum number of queries. The one with the least credit makes room for a new one.
const QUERIES_MAX: usize = 1_000;
/// The number of commits for which a query reserves after its transaction has written what it read,
/// and after it has caused a failure.
const WRITE_CREDIT: u32 = 8;
const FAILURE_CREDIT: u32 = 1_000;
/// A reservation holds for this multiple of the usual time to the commit, and at least the minimum.
const HOLD_FACTOR: u64 = 10;
const HOLD_MS_MIN: u64 = 100;

#[derive(Debug, Default)]
struct Contested {
    tables: TableFilter,
    credit: u32,
    /// The moving average of the time from the query to its commit, in microseconds.
    usual_us: u64,
}

/// The queries of an instance that reserve their reads.
#[derive(Debug, Default)]
pub(crate) struct ContestedReads {
    queries: BTreeMap<i64, Contested>,
}

impl ContestedReads {
    /// Returns the reservation that `prepared` should make, if any.
    #[inline]
    pub(super) fn reservation(&self, prepared: &Prepared) -> Option<Reservation> {
        let Contested { tables, usual_us, .. } = self.queries.get(&prepared.query_id)?;
        Some(Reservation::new(*tables, (usual_us / 1_000 * HOLD_FACTOR).max(HOLD_MS_MIN)))
    }

    /// Learns from the `steps` of a transaction that has committed at the time `now`, in
    /// microseconds since 2000-01-01 UTC.
    #[inline]
    pub(super) fn learn_from_commit(&mut self, steps: &[Step], now: i64) {
        let mut written_later = TableFilter::default();
        for step in steps.iter().rev() {
            let (prepared, relations) = (&*step.prepared, &step.prepared.access.relations);
            let is_query = prepared.columns.is_some() && is_plain_query(prepared);
            let read =
                if is_query { TableFilter::of(&relations.reads) } else { TableFilter::default() };
            if !(read & written_later).is_empty() {
                self.learn(step, read & written_later, WRITE_CREDIT, now);
            } else if let Some(known) = self.queries.get_mut(&prepared.query_id) {
                known.credit -= 1;
                if known.credit == 0 {
                    self.queries.remove(&prepared.query_id);
                }
            }
            written_later = written_later | TableFilter::of(&relations.writes);
        }
    }

    /// Learns that the answer of `step` has changed because of a write to one of `tables`.
    pub(super) fn learn_from_failure(&mut self, step: &Step, tables: TableFilter, now: i64) {
        self.learn(step, tables, FAILURE_CREDIT, now);
    }

    fn learn(&mut self, step: &Step, tables: TableFilter, credit: u32, now: i64) {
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
        known.credit = known.credit.max(credit);
        known.usual_us = known.usual_us - known.usual_us / 8 + took_us / 8;
    }
}
