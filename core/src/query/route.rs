//! Which replica sets a statement needs.
//!
//! The ring's map tells who owns each bucket. It is a hint, as buckets move: whoever is asked knows which ones it has,
//! and a statement that comes to the wrong place does nothing there.
//!
//! While one replica set has everything there is nothing to find out. Else a statement is tried on an empty database
//! that notes which buckets are looked at. That is what it needs at least: a row that it finds may lead it to others.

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

/// Where a statement has to go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// All that it looks at is in this replica set, as far as anybody can tell before.
    One(GroupId),
    Several,
}

impl State {
    /// Where a statement has to go.
    pub fn route(&self, statement: &Statement<'_>) -> Route {
        if let Some(only) = self.routes.only() {
            return Route::One(only);
        }
        let prepared = statement.prepared;
        if reads_ring_only(prepared) {
            return Route::One(self.own_group());
        }
        let in_transaction = statement.context.transaction.is_some();
        if in_transaction && (prepared.may_defer_keys() || is_about_constraints(prepared)) {
            // The parent of a row may be anywhere: whoever has the client judges in the end.
            return Route::Several;
        }
        if prepared.touches.uses_sequences {
            // What a sequence gives may decide where a row belongs.
            return Route::Several;
        }
        let Ok((buckets, looks_everywhere)) = self.surveyed(statement) else {
            // It fails wherever it runs.
            return Route::One(self.own_group());
        };
        let owners: BTreeSet<GroupId> = buckets.iter().map(|b| self.routes.owner(*b)).collect();
        match (looks_everywhere, owners.len()) {
            (false, 0) => Route::One(self.own_group()),
            (false, 1) => Route::One(*owners.first().expect("one of them")),
            _ => Route::Several,
        }
    }

    /// The buckets that a statement looks at, and whether it looks at all of them.
    pub fn surveyed(&self, statement: &Statement<'_>) -> SqlResult<(BTreeSet<BucketId>, bool)> {
        let survey = self.survey(statement)?;
        // What a sequence gives may decide where a row belongs.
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
        // Questions that its functions ask are asked where it runs.
        let statement = Statement { access: &ClusterAccess::default(), ..*statement };
        let time = self.now.wall.since_2000();
        self.evaluating(ring, &statement, (time, &slice), |eval| {
            let _ = execution.advance(&survey, eval, &slice, &mut Nowhere);
        });
        Ok(survey)
    }
}

/// A database without rows that notes what is looked for.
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
