//! Point writes: an `INSERT` of one row, or an `UPDATE` or `DELETE` by primary key.
//!
//! Such a statement needs no operators and no write set if its change affects no other key. Its row
//! passes through the same [rules](RowRules) as in the rest of the pipeline, and becomes the only
//! write.

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::physical::{Access, TableScan};
use basalt_plan::{Arbiter, OnConflict, Physical, Plan, Prepared, RowLock, Update};
use basalt_types::{RowRef, RowWrite};
use bytes::Bytes;

use super::row_rules::{RowLocation, RowRules, assign};
use super::unique_key::UniqueKey;
use crate::operator::{Row, eval_exprs, project};
use crate::{CommandTag, ExecContext, ExecOutcome, RowSink, scan};

/// The space that is reserved for an encoded row, in bytes, so that most need one allocation.
const ROW_BYTES: usize = 256;

/// A statement that changes at most one row, and nothing else.
pub struct PointWrite<'p> {
    rules: RowRules<'p>,
    command: Command<'p>,
    returning: Option<&'p [Expr]>,
}

enum Command<'p> {
    /// Holds the row of `VALUES`, and the projection that completes it, if any.
    Insert(&'p [Expr], Option<&'p [Expr]>),
    Update(Lookup<'p>, &'p Update),
    Delete(Lookup<'p>),
}

/// A scan of one primary key.
struct Lookup<'p> {
    scan: &'p TableScan,
    key: &'p [Expr],
}

impl<'p> Lookup<'p> {
    fn of(source: &'p Physical) -> Option<Lookup<'p>> {
        let Physical::Scan(scan @ TableScan { access: Access::Get { keys }, .. }) = source else {
            return None;
        };
        let [key] = &keys[..] else { return None };
        // An array can stand for several keys.
        key.iter().all(|value| value.ty().element().is_none()).then_some(Lookup { scan, key })
    }

    /// Returns the row if it exists and passes the filter.
    fn find(&self, context: &ExecContext<'_>) -> SqlResult<Option<(RowLocation, Row)>> {
        let TableScan { table, layout, filter, columns, .. } = self.scan;
        let Some((bucket, key)) = scan::scalar_key(table, self.key, context)? else {
            return Ok(None);
        };
        let Some(stored) = context.reader.get(table, bucket, &key)? else { return Ok(None) };
        let row = RowRef::new(layout, &stored)?;
        if let Some(filter) = filter
            && !filter.eval_condition(&row, &context.eval)?
        {
            return Ok(None);
        }
        Ok(Some(((bucket, key), project(row, columns)?)))
    }
}

impl<'p> PointWrite<'p> {
    /// Returns `prepared` as a point write, or `None` if it needs any other stage of the pipeline.
    #[inline]
    pub fn of(prepared: &'p Prepared) -> Option<PointWrite<'p>> {
        let (rules, command, returning) = match &prepared.plan {
            Plan::Insert(plan) => {
                let (projection, source) = match &plan.source {
                    Physical::Project { input, exprs } => (Some(&exprs[..]), &**input),
                    source => (None, source),
                };
                let Physical::Values { rows } = source else { return None };
                let ([row], OnConflict::Error) = (&rows[..], &plan.on_conflict) else {
                    return None;
                };
                if !plan.policies.is_empty() || plan.table.indexes.iter().any(|index| index.unique)
                {
                    return None;
                }
                let rules = RowRules::new(&plan.table, &plan.layout, &plan.checks);
                (rules, Command::Insert(row, projection), &plan.returning)
            }
            Plan::Update(plan) if plan.policies.is_empty() => {
                let lookup = Lookup::of(&plan.source).filter(|_| plan.preserves_keys())?;
                let rules = RowRules::new(&plan.table, &plan.layout, &plan.checks);
                (rules, Command::Update(lookup, plan), &plan.returning)
            }
            Plan::Delete(plan) if !plan.table.has_global_indexes() => {
                let rules = RowRules::new(&plan.table, &plan.layout, &[]);
                (rules, Command::Delete(Lookup::of(&plan.source)?), &plan.returning)
            }
            _ => return None,
        };
        let is_simple = prepared.hosted.is_none()
            && prepared.routings.is_empty()
            && prepared.foreign_keys.is_none()
            && prepared.subqueries.is_empty()
            && prepared.plan.returning_query().is_none()
            && !prepared.access.has_packed_rows
            && !prepared.access.writes_at_owners;
        is_simple.then_some(PointWrite { rules, command, returning: returning.as_deref() })
    }

    /// Executes the statement, and sends its `RETURNING` row to `sink`.
    ///
    /// # Errors
    /// As [`DmlExec::advance`](super::statement::DmlExec::advance).
    pub fn run(&self, context: &ExecContext<'_>, sink: &mut dyn RowSink) -> SqlResult<ExecOutcome> {
        let (rules, tag) = (self.rules, self.command.tag());
        context.slice.charge_rows(1);
        let (location, row, lock) = match &self.command {
            Command::Insert(values, projection) => {
                let mut row = eval_exprs(values.iter(), &NoRow, context)?;
                if let Some(exprs) = projection {
                    row = eval_exprs(exprs.iter(), &row, context)?;
                }
                rules.place_nearby(&mut row, context)?;
                rules.complete_row(&mut row, context)?;
                (rules.locate(&row)?, row, RowLock::Instant)
            }
            Command::Update(lookup, _) | Command::Delete(lookup) => {
                let Some((location, old)) = lookup.find(context)? else {
                    return Ok(ExecOutcome::without_writes(tag(0)));
                };
                if let Command::Update(_, plan) = self.command {
                    let mut new = assign(&old, &plan.assignments, &old, context)?;
                    rules.complete_row(&mut new, context)?;
                    (location, new, RowLock::NoKeyUpdate)
                } else {
                    (location, old, RowLock::Update)
                }
            }
        };
        let write = self.encode(&location, &row)?;
        context.memory.reserve(write.key.len() + write.row.as_ref().map_or(0, Bytes::len))?;
        if let Command::Insert(..) = self.command {
            UniqueKey::new(rules, Arbiter::PrimaryKey).require_absent(location, &row, context)?;
        }
        if let Some(exprs) = self.returning {
            let values = eval_exprs(exprs.iter(), &row, context).inspect_err(|error| {
                if error.state.is_data_error() {
                    context.reader.lock_before_error(rules.table, write.bucket, &write.key, lock);
                }
            })?;
            sink.row(&values)?;
        }
        Ok(ExecOutcome { writes: vec![write], ..ExecOutcome::without_writes(tag(1)) })
    }

    /// Returns the write of `row`, whose key and value share one allocation.
    fn encode(&self, (bucket, key): &RowLocation, row: &Row) -> SqlResult<RowWrite> {
        let has_row = !matches!(self.command, Command::Delete(_));
        let mut bytes = Vec::with_capacity(key.len() + if has_row { ROW_BYTES } else { 0 });
        bytes.extend_from_slice(key);
        if has_row {
            self.rules.layout.encode(row, &mut bytes)?;
        }
        let mut bytes = Bytes::from(bytes);
        let (table, key) = (self.rules.table.id, bytes.split_to(key.len()));
        Ok(RowWrite { table, bucket: *bucket, key, row: has_row.then_some(bytes) })
    }
}

impl Command<'_> {
    fn tag(&self) -> fn(u64) -> CommandTag {
        match self {
            Command::Insert(..) => CommandTag::Insert,
            Command::Update(..) => CommandTag::Update,
            Command::Delete(_) => CommandTag::Delete,
        }
    }
}
