//! The rows of a cursor or portal with a locking clause, which are locked only when they are fetched.
//!
//! Opening the cursor reads the candidate rows without locking them. Each fetch locks the next ones,
//! and compares them with their latest versions:
//!
//! | the row | action |
//! |---|---|
//! | is unchanged | It is returned. |
//! | was changed by the cursor's own transaction | It is skipped, as in PostgreSQL. |
//! | was changed by another transaction | The query restarts, without the rows that it has passed. |
//!
//! The last case arises only at `READ COMMITTED`. A restart sees the commits of other transactions, but
//! not the later writes of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::codec::Writer;
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_expr::Expr;
use basalt_plan::logical::LockedTable;
use basalt_plan::physical::LockPhase;
use basalt_plan::{Physical, Plan, Prepared, TableAccess, plain_columns};
use basalt_types::{Datum, SqlType};

use crate::cursors::ValueRows;
use crate::runner::Frontend;

type Row = Vec<Datum>;

/// The number of candidates beyond a `LIMIT` that are read at first, to replace skipped rows.
const SPARE_ROWS: u64 = 15;
/// The factor by which the number of candidates grows if too many were skipped.
const GROWTH_FACTOR: u64 = 8;
/// The number of restarts for one row after which a fetch fails.
const RESTARTS_MAX: usize = 100;
/// The number of rows that are compared between two opportunities to yield.
const ROWS_PER_YIELD: usize = 1_024;

/// A query whose outermost operators are projections and a limit above a locking clause.
pub(crate) struct LockingQuery<'p> {
    /// The select list over the columns of `input`, or `None` if it has just those columns.
    pub exprs: Option<Vec<Expr>>,
    limit: Option<Expr>,
    offset: Option<Expr>,
    pub input: &'p Physical,
    pub tables: &'p [LockedTable],
}

/// The values of `LIMIT` and `OFFSET`. No limit is `u64::MAX`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub limit: u64,
    offset: u64,
}

impl<'p> LockingQuery<'p> {
    /// Returns the parts of `plan`, or `None` if it has another form.
    pub fn of(plan: &'p Physical) -> Option<LockingQuery<'p>> {
        match plan {
            Physical::LockRows { input, tables, .. } => {
                Some(LockingQuery { exprs: None, limit: None, offset: None, input, tables })
            }
            Physical::Limit { input, limit: None, offset: None } => LockingQuery::of(input),
            Physical::Limit { input, limit, offset } => {
                let below = LockingQuery::of(input)?;
                let is_first = below.limit.is_none() && below.offset.is_none();
                is_first.then(|| LockingQuery {
                    limit: limit.clone(),
                    offset: offset.clone(),
                    ..below
                })
            }
            Physical::Project { input, exprs } => {
                let (below, mut exprs) = (LockingQuery::of(input)?, exprs.clone());
                if let Some(inner) = &below.exprs {
                    let is_selection = plain_columns(&exprs)
                        .is_some_and(|columns| columns.is_sorted_by(|left, right| left < right));
                    // Substitution could otherwise evaluate a volatile expression twice.
                    if !is_selection && inner.iter().any(Expr::is_volatile) {
                        return None;
                    }
                    for expr in &mut exprs {
                        expr.rewrite(&mut |part| {
                            if let Expr::Column { index, .. } = part {
                                *part = inner[*index].clone();
                            }
                        });
                    }
                }
                Some(LockingQuery { exprs: Some(exprs), ..below })
            }
            _ => None,
        }
    }

    /// Returns whether the query is certain to have at most `count` rows, whatever its parameters.
    pub fn has_at_most(&self, count: usize) -> bool {
        let is_within = |limit: i64| usize::try_from(limit).is_ok_and(|limit| limit <= count);
        is_key_lookup(self.input) && count > 0
            || matches!(self.limit, Some(Expr::Constant { value: Datum::Int8(limit), .. }) if is_within(limit))
    }

    /// Evaluates the bounds of `query`, to which this plan belongs. Returns `None` if one is negative,
    /// which the query itself then reports.
    pub async fn bounds(
        &self,
        frontend: &mut impl Frontend,
        query: &Prepared,
        params: &[Datum],
    ) -> SqlResult<Option<Bounds>> {
        let exprs = [&self.limit, &self.offset]
            .map(|bound| bound.clone().unwrap_or(Expr::null(SqlType::Int8)));
        let known = |expr: &Expr| match expr {
            Expr::Constant { value, .. } => Some(value.clone()),
            Expr::Param { index, .. } => params.get(*index).cloned(),
            _ => None,
        };
        let values: Row = match exprs.iter().map(known).collect() {
            Some(values) => values,
            None => {
                let plan = Plan::Query(Physical::Values { rows: vec![exprs.to_vec()] });
                let statement = Arc::new(Prepared { plan, ..query.clone() }.into_hosted(None));
                let mut rows: Vec<Row> = Vec::new();
                frontend.collect(&statement, params, &mut rows).await?;
                rows.concat()
            }
        };
        let count = |value: &Datum, default: u64| match value {
            Datum::Int8(count) => u64::try_from(*count).ok(),
            _ => Some(default),
        };
        let limit = count(&values[0], u64::MAX);
        let limit = limit.map(|limit| if is_key_lookup(self.input) { limit.min(1) } else { limit });
        Ok(limit.zip(count(&values[1], 0)).map(|(limit, offset)| Bounds { limit, offset }))
    }
}

/// Returns whether `plan` looks up one row by its primary key.
fn is_key_lookup(plan: &Physical) -> bool {
    match plan {
        Physical::Scan(scan) => scan.access.is_point(),
        plan => plan.streamed_input().is_some_and(is_key_lookup),
    }
}

/// The candidate rows of a cursor, and the means to read them again.
#[derive(Debug)]
pub(crate) struct DeferredLocks {
    /// The query for all candidates, or `None` if it had side effects and so cannot run again.
    source: Option<Prepared>,
    params: Vec<Datum>,
    /// A statement with the accesses of a lock request.
    request: Prepared,
    /// The locked tables, by their positions in a candidate.
    tables: Vec<LockedTable>,
    /// The numbers of rows that have yet to be returned and skipped.
    remaining: Bounds,
    candidates: ValueRows,
    /// The number of leading `candidates` that have been returned or skipped.
    passed: usize,
    /// The limit of the last run of `source`, and whether it was reached.
    read_limit: u64,
    is_truncated: bool,
}

impl DeferredLocks {
    /// Reads the candidates with `source`, whose rows have the columns that `tables` refer to.
    pub async fn open(
        frontend: &mut impl Frontend,
        source: Prepared,
        params: &[Datum],
        tables: Vec<LockedTable>,
        bounds: Bounds,
    ) -> SqlResult<DeferredLocks> {
        let TableAccess {
            reads, direct_reads, strongest_lock, changes_only_temporary_tables, ..
        } = source.access.clone();
        let access = TableAccess {
            reads,
            direct_reads,
            strongest_lock,
            changes_only_temporary_tables,
            ..TableAccess::default()
        };
        let mut locks = DeferredLocks {
            request: source.internal(Plan::Query(Physical::Values { rows: Vec::new() }), access),
            source: Some(source),
            params: params.to_vec(),
            tables,
            remaining: bounds,
            candidates: ValueRows::new(frontend.memory()),
            passed: 0,
            read_limit: bounds.limit.saturating_add(bounds.offset).saturating_add(SPARE_ROWS),
            is_truncated: false,
        };
        let effects_before = frontend.context().routines.side_effects.get();
        locks.read_candidates(frontend, None).await?;
        locks.source.take_if(|_| frontend.context().routines.side_effects.get() != effects_before);
        Ok(locks)
    }

    /// Returns the number of candidates.
    pub fn count(&self) -> usize {
        self.candidates.rows.len()
    }

    /// Locks and returns between 1 and `wanted` further rows, or none at the end. `command_id` is the
    /// last statement whose writes the cursor sees.
    ///
    /// # Errors
    /// 55P03 for `NOWAIT`, 40P01, or 40001 if the query cannot restart.
    pub async fn next_rows(
        &mut self,
        frontend: &mut impl Frontend,
        wanted: usize,
        command_id: u64,
    ) -> SqlResult<Vec<Row>> {
        let (mut rows, mut restarts) = (Vec::new(), 0);
        while rows.is_empty() && self.remaining.limit > 0 {
            let needed =
                self.remaining.limit.min(wanted as u64).saturating_add(self.remaining.offset);
            let count =
                (self.count() - self.passed).min(needed.min(ROWS_PER_YIELD as u64) as usize);
            if count == 0 {
                if !self.is_truncated {
                    break;
                }
                self.read_limit = self.read_limit.saturating_mul(GROWTH_FACTOR);
                self.read_candidates(frontend, Some(command_id)).await?;
                continue;
            }
            let statuses = self.lock(frontend, count, None).await?;
            let is_changed = |status: &Datum| *status == Datum::Bool(false);
            let valid = statuses.iter().position(is_changed).unwrap_or(count);
            for status in &statuses[..valid] {
                if !status.is_null() && self.remaining.offset > 0 {
                    self.remaining.offset -= 1;
                } else if !status.is_null() {
                    self.remaining.limit -= 1;
                    rows.push(self.candidates.rows[self.passed].clone());
                }
                self.passed += 1;
            }
            if valid > 0 {
                continue;
            }
            if !self.lock(frontend, 1, Some(command_id)).await?.iter().any(is_changed) {
                self.passed += 1;
                continue;
            }
            basalt_runtime::sometimes!("cursor: restarts for a changed row");
            restarts += 1;
            self.source.take_if(|_| restarts > RESTARTS_MAX);
            self.read_candidates(frontend, Some(command_id)).await?;
        }
        Ok(rows)
    }

    /// Locks the next `count` candidates, and returns their [statuses](LockPhase::Recheck). With a
    /// `command_id`, the later writes of the transaction do not count as changes.
    async fn lock(
        &self,
        frontend: &mut impl Frontend,
        count: usize,
        command_id: Option<u64>,
    ) -> SqlResult<Vec<Datum>> {
        let rows = &self.candidates.rows[self.passed..][..count];
        let plan = Plan::Query(Physical::recheck(rows, &self.tables, LockPhase::RecheckKeys));
        let mut request = Prepared { plan, ..self.request.clone() };
        if command_id.is_some() {
            request = request.into_hosted(command_id);
        }
        let mut statuses: Vec<Row> = Vec::new();
        frontend.collect(&Arc::new(request), &[], &mut statuses).await?;
        assert_eq!(statuses.len(), count, "each row has a lock status");
        Ok(statuses.concat())
    }

    /// Replaces the candidates that have not been passed with the current result of the source.
    async fn read_candidates(
        &mut self,
        frontend: &mut impl Frontend,
        command_id: Option<u64>,
    ) -> SqlResult<()> {
        let mut source = self.source.clone().ok_or_else(|| {
            let message = "could not serialize access due to concurrent update";
            SqlError::new(SqlState::SerializationFailure, message)
        })?;
        if let (Plan::Query(plan), true) = (&mut source.plan, self.read_limit < u64::MAX) {
            *plan = plan.clone().first_rows(self.read_limit);
        }
        let mut found = ValueRows::new(frontend.memory());
        frontend
            .collect(&Arc::new(source.into_hosted(command_id)), &self.params, &mut found)
            .await?;
        self.is_truncated = found.rows.len() as u64 == self.read_limit;
        let mut passed = std::mem::take(&mut self.candidates.rows);
        passed.truncate(self.passed);
        // In a join, several rows can have the same keys, so whole rows are matched first. The rest have
        // changed in columns that were not locked.
        let mut unmatched: Vec<&Row> = passed.iter().collect();
        remove_common(frontend, &mut unmatched, &mut found.rows, |row| encode(row)).await?;
        remove_common(frontend, &mut unmatched, &mut found.rows, |row| self.keys_of(row)).await?;
        found.rows.splice(0..0, passed);
        self.candidates = found;
        Ok(())
    }

    /// Returns the encoded primary keys of the locked tables in a candidate `row`.
    fn keys_of(&self, row: &[Datum]) -> bytes::Bytes {
        encode(self.tables.iter().flat_map(|locked| {
            let key = locked.table.primary_key.iter();
            key.filter_map(|column| Some(&row[locked.positions[usize::from(*column)]?]))
        }))
    }
}

fn encode<'v>(values: impl IntoIterator<Item = &'v Datum>) -> bytes::Bytes {
    let mut encoded = Writer::new();
    values.into_iter().for_each(|value| value.write(&mut encoded));
    encoded.into_bytes()
}

/// Removes pairs of rows with the same `identity` from `old` and `new`. Keeps the order of `new`.
async fn remove_common(
    frontend: &mut impl Frontend,
    old: &mut Vec<&Row>,
    new: &mut Vec<Row>,
    identity: impl Fn(&[Datum]) -> bytes::Bytes,
) -> SqlResult<()> {
    if old.is_empty() {
        return Ok(());
    }
    let mut by_identity = BTreeMap::<_, Vec<&Row>>::new();
    for rows in std::mem::take(old).chunks(ROWS_PER_YIELD) {
        rows.iter().for_each(|row| by_identity.entry(identity(row)).or_default().push(row));
        frontend.yield_if_needed().await?;
    }
    for (count, row) in (1_usize..).zip(std::mem::take(new)) {
        if by_identity.get_mut(&identity(&row)).and_then(Vec::pop).is_none() {
            new.push(row);
        }
        if count.is_multiple_of(ROWS_PER_YIELD) {
            frontend.yield_if_needed().await?;
        }
    }
    old.extend(by_identity.into_values().flatten());
    Ok(())
}
