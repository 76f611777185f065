//! Scans through a [global index](basalt_types::global_index).
//!
//! The scan reads entries of the index table in place of the local index. It builds its rows from
//! them if they have all columns that it needs. Otherwise it fetches the rows of each page of
//! entries together, in one round trip.

use std::collections::{BTreeSet, VecDeque};

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::access_path::ProvidedOrder;
use basalt_plan::physical::{Access, Buckets, TableScan};
use basalt_plan::spans::Span;
use basalt_types::schema::{IndexColumn, IndexDef};
use bytes::Bytes;

use crate::ExecContext;
use crate::global_index::IndexTable;
use crate::operators::key_ranges::{PrefixedRange, ScannedKey};
use crate::storage_reader::{BATCH_BYTES, Prefetch, ScanSink};
use crate::write::row_rules::RowLocation;

/// The reads of one scan through a global index.
#[derive(Clone, Copy)]
pub(super) struct GlobalScan<'p> {
    plan: &'p TableScan,
    index: &'p IndexDef,
    spans: &'p [Span],
    pub hidden: IndexTable<'p>,
    /// Whether the entries have all columns that the scan needs.
    pub is_covering: bool,
}

/// The entries that a scan reads.
pub(super) enum EntryReads {
    Keys(Vec<RowLocation>),
    /// Ascending ranges, and the direction in which they are read.
    Ranges {
        ranges: Vec<PrefixedRange>,
        backwards: bool,
    },
}

impl<'p> GlobalScan<'p> {
    /// Returns `None` unless `plan` finds its rows through a global index. The local index is
    /// cheaper if it has all rows. It is also needed to skip validation or locked rows, and to see
    /// the running statement's new keys.
    #[inline]
    pub fn of(plan: &'p TableScan, context: &ExecContext<'_>) -> Option<GlobalScan<'p>> {
        let Access::Index { index, spans, buckets: Buckets::FromGlobalIndex } = &plan.access else {
            return None;
        };
        let index = &plan.table.indexes[*index];
        if plan.claim_mode.is_some() || !context.reader.spans_replica_sets() {
            return None;
        }
        let hidden = IndexTable::of(&plan.table, index)?;
        let output = plan.columns.iter().map(|column| usize::from(*column));
        let needed = output.chain(plan.filter.iter().flat_map(Expr::columns));
        let is_covering = plan.is_index_only && hidden.covers(needed);
        Some(GlobalScan { plan, index, spans, hidden, is_covering })
    }

    /// Returns the keys or ranges that the scan reads in the index table. `order`
    /// is the order of the local index in which the consumer needs the rows.
    pub fn start(
        &self,
        order: Option<&ProvidedOrder>,
        context: &ExecContext<'_>,
    ) -> SqlResult<EntryReads> {
        if self.index.unique {
            return self.entry_keys(context).map(EntryReads::Keys);
        }
        let (table, predicates) = (self.hidden.definition(), usize::from(self.index.is_partial));
        // The entries of a partial index lack its predicate column.
        let mut spans = self.spans.to_vec();
        for span in &mut spans {
            span.prefix.drain(..predicates);
            if let Some(refinement) = &mut span.refinement {
                refinement.span.prefix.drain(..predicates);
            }
        }
        let ascending = |&column| IndexColumn { column, descending: false, nulls_first: false };
        let columns: Vec<IndexColumn> = table.primary_key.iter().map(ascending).collect();
        let skipped = order.map_or(0, |order| order.skipped.saturating_sub(predicates));
        let key = ScannedKey { table, index: None, columns: &columns };
        let ranges = key.ranges(&spans, &Buckets::PerValue, skipped, context)?;
        let backwards = order.is_some_and(|order| {
            let first = self.index.columns.get(order.skipped);
            order.is_reversed != first.is_some_and(|key| key.descending)
        });
        Ok(EntryReads::Ranges { ranges, backwards })
    }

    /// Announces and returns the locations of the entries that a scan of a unique index reads.
    fn entry_keys(&self, context: &ExecContext<'_>) -> SqlResult<Vec<RowLocation>> {
        let (table, def) = (&*self.plan.table, self.index);
        let key = ScannedKey { table, index: Some(def.id), columns: &def.columns };
        let mut entries = BTreeSet::new();
        for span in self.spans {
            for values in key.prefixes(span, context)? {
                entries.insert(self.hidden.locate(values[usize::from(def.is_partial)..].iter())?);
            }
        }
        for (bucket, key) in &entries {
            context.reader.prefetch(self.hidden.definition(), Prefetch::Row(*bucket, key));
        }
        Ok(entries.into_iter().collect())
    }

    /// Passes the rows of the covering `entries` to `found`.
    pub fn build_rows(&self, entries: &[Bytes], found: &mut dyn ScanSink<'_>) -> SqlResult<()> {
        let mut row = Vec::new();
        for entry in entries {
            row.clear();
            self.plan.layout.encode(&self.hidden.row_of(entry)?, &mut row)?;
            found.add_copy(&row);
        }
        Ok(())
    }

    /// Announces the rows that `entries` point to, and appends their locations to `targets`.
    pub fn announce_rows(
        &self,
        entries: &[Bytes],
        targets: &mut VecDeque<RowLocation>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for entry in entries {
            let (bucket, key) = self.hidden.target_of(entry)?;
            context.reader.prefetch(&self.plan.table, Prefetch::Row(bucket, &key));
            targets.push_back((bucket, key));
        }
        Ok(())
    }

    /// Removes a batch of locations from `targets`, and passes their rows to `found`.
    pub fn fetch_rows(
        &self,
        targets: &mut VecDeque<RowLocation>,
        found: &mut dyn ScanSink<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some((bucket, key)) = targets.pop_front()
        {
            // The row is missing only if it has changed since its entry was read, in which case
            // the statement fails validation.
            if let Some(row) = context.reader.get(&self.plan.table, bucket, &key)? {
                found.add_shared(&row);
                bytes += row.len();
            }
            context.slice.charge_rows(1);
        }
        Ok(())
    }
}
