//! The search for expired rows in the local replica.
//!
//! If the time of expiry grows with the first column of an index, a pass follows that index and
//! ends at the first row that has not expired. Otherwise it reads the whole table.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, Timestamp};
use basalt_catalog::ddl::{expiry_expr, generation_expr};
use basalt_exec::{KeyRange, Reader, ScanPosition, ScanRequest, ScanSource, SqlRunner};
use basalt_expr::{EvalContext, Expr};
use basalt_plan::{Prepared, layout_of};
use basalt_routine::{Evaluation, RoutineContext};
use basalt_shard::reader::{BucketCoverage, StoreReader};
use basalt_storage::cold::ColdWait;
use basalt_storage::lsm::Pins;
use basalt_types::schema::{IndexColumn, IndexDef, TableDef, TableRef};
use basalt_types::{Datum, RowLayout, RowRef, SqlType};
use bytes::Bytes;

use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::starting;
use crate::persistence::cold::read::load;
use crate::services::wait;

/// The number of keys that the first page of an index scan examines, and that any other page does.
/// Most passes over an index end at one of its first rows.
const FIRST_PAGE_KEYS: usize = 16;
const PAGE_KEYS: usize = 512;

/// The OIDs of the functions whose result is a time that grows with one argument while the others
/// are constant, each with the position of that argument.
const MONOTONIC_FUNCTIONS: [(u32, usize); 19] = [
    (1141, 0), // date + integer
    (1142, 0), // date - integer
    (2550, 1), // integer + date
    (2071, 0), // date + interval
    (2072, 0), // date - interval
    (2546, 1), // interval + date
    (1272, 0), // date + time
    (1297, 0), // date + timetz
    (2032, 0), // timestamp + interval
    (2033, 0), // timestamp - interval
    (2548, 1), // interval + timestamp
    (1189, 0), // timestamptz + interval
    (1190, 0), // timestamptz - interval
    (2549, 1), // interval + timestamptz
    (1158, 0), // to_timestamp(double precision)
    (1159, 1), // timezone(text, timestamptz)
    (2069, 1), // timezone(text, timestamp)
    (1026, 1), // timezone(interval, timestamptz)
    (2070, 1), // timezone(interval, timestamp)
];

/// The way to find the expired rows of one version of a table.
pub struct ExpiryScan {
    table: TableRef,
    layout: Arc<RowLayout>,
    expires_at: Expr,
    source: ScanSource,
    is_backwards: bool,
}

/// The result of one step of a scan.
#[derive(Default)]
pub struct Page {
    /// The stored keys of the expired rows.
    pub keys: Vec<Vec<Datum>>,
    pub examined: usize,
    /// The error of a row whose time cannot be computed, if any.
    pub error: Option<SqlError>,
}

impl ExpiryScan {
    pub fn new(table: &TableRef) -> SqlResult<ExpiryScan> {
        let expires_at = expiry_expr(table)?.ok_or_else(SqlError::table_changed)?;
        let index = table.valid_indexes().find(|index| is_ordered_by(table, index, &expires_at));
        Ok(ExpiryScan {
            table: table.clone(),
            layout: layout_of(table),
            source: ScanSource::new(index.map(|index| index.id), None),
            is_backwards: index.is_some_and(|index| index.columns[0].descending),
            expires_at,
        })
    }

    pub fn uses_index(&self) -> bool {
        self.source != ScanSource::AllBuckets
    }

    /// Returns the position at which a pass starts.
    pub fn start(&self) -> ScanPosition {
        ScanPosition { backwards: self.is_backwards, ..ScanPosition::default() }
    }

    /// Examines the rows after `position` and advances it. Returns those that have expired at
    /// `time`, in microseconds since 2000-01-01 UTC. They are evaluated on behalf of `statement`.
    pub fn read(
        &self,
        instance: &InstanceHandle,
        context: &mut RoutineContext<'_>,
        statement: &Prepared,
        position: &mut ScanPosition,
        time: i64,
    ) -> SqlResult<Page> {
        context.charge()?;
        let (rows, examined) = context.wait(self.fetch(instance, position))??;
        let mut page = Ok(Page::default());
        let call = Evaluation { prepared: statement, params: &[], context: &context.context };
        context.engine.evaluate(call, time, &mut |eval| {
            page = self.select(&rows, &eval, time, position);
        });
        page.map(|page| Page { examined, ..page })
    }

    /// Returns the next encoded rows, and the number of keys that were examined for them.
    async fn fetch(
        &self,
        instance: &InstanceHandle,
        position: &mut ScanPosition,
    ) -> SqlResult<(Vec<Bytes>, usize)> {
        let mut pins = Pins::default();
        loop {
            wait::yield_if_slice_spent(instance).await;
            let (mut rows, mut next) = (Vec::new(), position.clone());
            let scanned = self.scan(&instance.borrow(), &mut next, &mut rows)?;
            match scanned {
                Ok(examined) => {
                    instance.borrow().env.charge_rows(examined);
                    *position = next;
                    return Ok((rows, examined));
                }
                Err(blocks) => pins.absorb(load(instance, blocks).await?),
            }
        }
    }

    fn scan(
        &self,
        state: &State,
        position: &mut ScanPosition,
        rows: &mut Vec<Bytes>,
    ) -> SqlResult<Result<usize, ColdWait>> {
        let ring = &state.replicas.ring.as_ref().ok_or_else(starting)?.state;
        let (shard, table) = (state.replicas.shard.as_ref(), &*self.table);
        let reader = StoreReader::new(shard, ring, table.owner, &[], Timestamp::MAX)
            .with_coverage(BucketCoverage::Owned);
        let (source, range) = (self.source, KeyRange::default());
        let request = ScanRequest { table, source, range, skips_validation: true, filter: None };
        let is_first = self.uses_index() && position.after.is_none();
        let limit = if is_first { FIRST_PAGE_KEYS } else { PAGE_KEYS };
        let limit = limit.min(state.env.config.limits.slice_rows);
        reader.or_wait(reader.scan(&request, position, limit, rows))
    }

    /// Returns the keys of the `rows` that have expired at `time`. Ends the scan at `position` if
    /// no later row can have expired.
    fn select(
        &self,
        rows: &[Bytes],
        eval: &EvalContext<'_>,
        time: i64,
        position: &mut ScanPosition,
    ) -> SqlResult<Page> {
        let mut page = Page::default();
        for row in rows {
            let row = RowRef::new(&self.layout, row)?;
            match self.expires_at.eval(&row, eval) {
                Ok(Datum::Timestamp(expires_at)) if expires_at <= time => {
                    page.keys.push(row.project(&self.table.primary_key)?);
                }
                Ok(_) if self.uses_index() => {
                    position.done = true;
                    break;
                }
                Ok(_) => {}
                Err(error) => page.error = Some(error),
            }
        }
        Ok(page)
    }
}

/// Returns whether `index` has all rows of `table` in the order of `expires_at` or in its reverse,
/// with the rows that never expire after the others.
fn is_ordered_by(table: &TableDef, index: &IndexDef, expires_at: &Expr) -> bool {
    let Some(&IndexColumn { column, descending, nulls_first }) = index.columns.first() else {
        return false;
    };
    let def = &table.columns[usize::from(column)];
    let stored = generation_expr(def).ok().flatten().filter(|_| def.hidden);
    let is_key = |expr: &Expr| {
        expr.column_position() == Some(column.into())
            || stored.as_ref().is_some_and(|stored| stored.is_identical(expr))
    };
    let mut bases = std::iter::successors(Some(expires_at), |expr| monotonic_input(expr));
    index.is_tree()
        && !index.is_partial
        && (descending == nulls_first || !def.nullable)
        && bases.any(is_key)
}

/// Returns the operand with which `expr` grows, if it is a conversion or adds a constant. A change
/// of daylight saving time or the end of a month can reverse two results, which only delays a row.
fn monotonic_input(expr: &Expr) -> Option<&Expr> {
    let is_time = |expr: &Expr| {
        matches!(expr.ty(), SqlType::TimestampTz | SqlType::Timestamp | SqlType::Date)
    };
    let is_number =
        |expr: &Expr| matches!(expr.ty(), SqlType::Int4 | SqlType::Int8 | SqlType::Float8);
    match expr {
        Expr::Cast { input, .. } if is_time(input) || is_number(input) && is_number(expr) => {
            Some(input)
        }
        Expr::Call { function, args } => {
            let (_, growing) = MONOTONIC_FUNCTIONS.iter().find(|(oid, _)| *oid == function.oid)?;
            let mut others = args.iter().enumerate().filter(|(position, _)| position != growing);
            args.get(*growing).filter(|_| others.all(|(_, other)| other.is_row_independent()))
        }
        _ => None,
    }
}
