//! Statement routing: predicting which replica sets a statement needs.
//!
//! The bucket map is only a hint, because buckets migrate. Each replica set knows which buckets it
//! owns, and a misrouted statement fails there without side effects.
//!
//! If one replica set owns all data, routing is trivial. Otherwise the statement is dry-run against
//! an empty database that records the buckets accessed. The result is a lower bound, because real
//! rows can lead to further buckets.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use basalt_base::{BucketId, GroupId, SqlResult};
use basalt_cluster::RingState;
use basalt_exec::{
    Execution, Memory, Nowhere, Reader, ScanPosition, ScanRequest, ScanSource, Slice, StoredRows,
};
use basalt_plan::catalog::VirtualTable;
use basalt_types::Datum;
use basalt_types::schema::TableDef;
use bytes::Bytes;

use super::async_calls::{ClusterAccess, Statement};
use super::planning::{is_about_constraints, reads_ring_only};
use crate::errors::starting;
use crate::state::State;

/// The destination of a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// The statement is predicted to access only this replica set.
    One(GroupId),
    Several,
}

impl State {
    /// Predicts whether a statement needs one replica set or several.
    pub fn route(&self, statement: &Statement<'_>) -> Route {
        if let Some(only) = self.routes.only() {
            return Route::One(only);
        }
        let prepared = statement.prepared;
        if reads_ring_only(prepared) {
            return Route::One(self.own_group());
        }
        if statement.context.settings.borrow().requires_snapshot()
            && super::spread::may_take_snapshot(statement)
        {
            // A later statement may read any replica set, and by then it would be too late to take
            // a snapshot that agrees with this statement's result.
            return Route::Several;
        }
        let in_transaction = statement.context.transaction.is_some();
        if in_transaction && (prepared.may_defer_keys() || is_about_constraints(prepared)) {
            // A row's parent may be on any replica set, so the coordinator must collect the
            // deferred checks.
            return Route::Several;
        }
        if prepared.touches.uses_sequences {
            // A sequence value may determine a row's bucket.
            return Route::Several;
        }
        let Ok((buckets, looks_everywhere)) = self.surveyed(statement) else {
            // The statement would fail anywhere, so let it fail on the nearest replica set.
            return Route::One(self.own_group());
        };
        let owners: BTreeSet<GroupId> = buckets.iter().map(|b| self.routes.owner(*b)).collect();
        match (looks_everywhere, owners.len()) {
            (false, 0) => Route::One(self.own_group()),
            (false, 1) => Route::One(*owners.first().expect("exactly one owner")),
            _ => Route::Several,
        }
    }

    /// Returns the buckets that a dry run of the statement accesses, and whether it needs all
    /// buckets.
    pub fn surveyed(&self, statement: &Statement<'_>) -> SqlResult<(BTreeSet<BucketId>, bool)> {
        let survey = self.survey(statement)?;
        // A sequence value may determine a row's bucket.
        let looks_everywhere =
            survey.looks_everywhere.get() || statement.prepared.touches.uses_sequences;
        Ok((survey.buckets.into_inner(), looks_everywhere))
    }

    fn survey(&self, statement: &Statement<'_>) -> SqlResult<Survey<'_>> {
        let ring = &self.ring.as_ref().ok_or_else(starting)?.state;
        let survey =
            Survey { ring, buckets: RefCell::default(), looks_everywhere: Cell::new(false) };
        let memory = Memory::new(self.config.limits.statement_memory, &self.workbench.memory);
        let mut execution = Execution::new(statement.prepared, statement.params, memory)?;
        let slice = Slice::new(self.config.limits.slice_rows);
        // Use throwaway state, because async calls are resolved only during real execution.
        let statement = Statement { access: &ClusterAccess::default(), ..*statement };
        let time = self.now.wall.since_2000();
        self.evaluating(ring, &statement, (time, &slice), |eval| {
            let _ = execution.advance(&survey, eval, &slice, &mut Nowhere);
        });
        Ok(survey)
    }
}

/// A [`Reader`] over an empty database that records which buckets are accessed.
struct Survey<'a> {
    ring: &'a RingState,
    buckets: RefCell<BTreeSet<BucketId>>,
    looks_everywhere: Cell<bool>,
}

impl Reader for Survey<'_> {
    fn bucket_count(&self, table: &TableDef) -> u16 {
        self.ring.bucket_count(table)
    }

    fn get(&self, _: &TableDef, bucket: BucketId, _: &[u8]) -> SqlResult<Option<Bytes>> {
        self.buckets.borrow_mut().insert(bucket);
        Ok(None)
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        _: usize,
        _: &mut dyn StoredRows<'s>,
    ) -> SqlResult<usize> {
        let is_global = request.table.distribution_columns().is_empty();
        let bucket = match request.source {
            _ if is_global => Some(BucketId::GLOBAL),
            ScanSource::Bucket(bucket) => Some(bucket),
            ScanSource::AllBuckets | ScanSource::Index(_) => None,
        };
        self.buckets.borrow_mut().extend(bucket);
        self.looks_everywhere.set(self.looks_everywhere.get() || bucket.is_none());
        position.done = true;
        Ok(0)
    }

    fn virtual_rows(&self, _: &VirtualTable) -> SqlResult<Vec<Vec<Datum>>> {
        Ok(Vec::new())
    }
}
