//! Point statements: an `INSERT` of one row, a `SELECT`, `UPDATE` or `DELETE` by primary key, or
//! the write of one row that a trigger has seen.
//!
//! Such a statement needs no operators and no write set, unless it removes a secondary unique key
//! or a referenced key. Its row passes through the same [rules](RowRules), [unique keys](UniqueKey)
//! and [foreign keys](ForeignKey) as in the rest of the pipeline. An update that changes no
//! generated or referencing column copies the unchanged columns in their stored encoding.

use basalt_base::{BucketId, SqlError, SqlResult, TierBuckets};
use basalt_expr::context::NoRow;
use basalt_expr::{ColumnSource, EvalContext, Expr};
use basalt_plan::foreign_key::ForeignKeyPlan;
use basalt_plan::logical::OwnChanges;
use basalt_plan::physical::{LockPhase, PointPlan, TableScan, is_literal_key};
use basalt_plan::procedural::{RowChange, Step};
use basalt_plan::{
    Arbiter, OnConflict, Physical, Plan, Prepared, RowCheckStep, RowLock, RowLocking, Update,
    WaitPolicy,
};
use basalt_types::row::assembler::RowAssembler;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, RowRef, RowWrite};
use bytes::Bytes;

use super::foreign_keys::parents::{ForeignKey, are_equal};
use super::row_rules::{NewValue, RowLocation, RowRules};
use super::step::{already_modified, is_unchanged};
use super::unique_key::UniqueKey;
use super::write_set::{Change, WriteSets, indexes_with_entries};
use crate::carried_values::CarriedValues;
use crate::key_encoding::{self, check_length, locate};
use crate::operator::{eval_exprs, limit_value};
use crate::operators::scan;
use crate::{
    CommandTag, CteRows, ExecContext, ExecOutcome, Memory, Reader, RowSink, Slice, VirtualRows,
};

/// The space that is reserved for an encoded row, in bytes, so that most need one allocation.
const ROW_BYTES: usize = 256;
/// The space that is reserved for the growth of an updated row, in bytes.
const GROWTH_BYTES: usize = 48;

/// A statement that reads, locks or changes at most one row.
pub struct PointStatement<'p> {
    prepared: &'p Prepared,
    rules: RowRules<'p>,
    command: Command<'p>,
    /// The `RETURNING` list, or the select list of a query.
    returning: Option<&'p [Expr]>,
    /// The foreign keys that the statement affects. The row is the child in all of them.
    foreign_keys: Option<&'p ForeignKeyPlan>,
}

/// The place of a point statement's row, as far as it is known before the statement runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowPlace {
    Bucket(BucketId),
    /// The row is new, and the replica set that inserts it chooses one of its own buckets.
    AnyBucketOf(TierBuckets),
}

enum Command<'p> {
    /// Holds the row of `VALUES`, and the projection that completes it, if any.
    Insert(&'p [Expr], Option<&'p [Expr]>),
    Update(Lookup<'p>, &'p Update),
    Delete(Lookup<'p>),
    Select(Selection<'p>),
    /// A [`Step::Write`], with its `read_after`.
    Step(&'p RowChange, Option<u64>),
}

/// A scan of one primary key.
struct Lookup<'p> {
    scan: &'p TableScan,
    key: &'p [Expr],
}

impl<'p> Lookup<'p> {
    #[inline(always)]
    fn of(source: &'p Physical) -> Option<Lookup<'p>> {
        source.as_lookup().map(|(scan, key)| Lookup { scan, key })
    }

    /// Returns the stored row if it exists and passes the filter. Only the columns that the scan
    /// uses can be read from it, and its carried values are abbreviated.
    #[inline(always)]
    fn find(&self, context: &ExecContext<'_>) -> SqlResult<Option<(RowLocation, Bytes)>> {
        let TableScan { table, layout, filter, .. } = self.scan;
        let Some((bucket, key)) = scan::scalar_key(table, self.key, context)? else {
            return Ok(None);
        };
        let Some(stored) = scan::get_used_columns(self.scan, bucket, &key, context)? else {
            return Ok(None);
        };
        if let Some(filter) = filter
            && !filter.eval_condition(&RowRef::new(layout, &stored)?, &context.eval)?
        {
            return Ok(None);
        }
        Ok(Some(((bucket, key), stored)))
    }
}

/// A query of one row.
struct Selection<'p> {
    lookup: Lookup<'p>,
    locking: Option<RowLocking>,
    /// The `LIMIT`, which ORMs add to their lookups.
    limit: Option<&'p Expr>,
}

impl<'p> Selection<'p> {
    /// Returns `plan` as a query of one row, with its select list if that is not the scan's.
    fn of(mut plan: &'p Physical) -> Option<(Selection<'p>, Option<&'p [Expr]>)> {
        let (mut projection, mut locking, mut limit) = (None, None, None);
        loop {
            plan = match plan {
                Physical::Project { input, exprs } if projection.is_none() && locking.is_none() => {
                    projection = Some(&exprs[..]);
                    input
                }
                Physical::Limit { input, limit: count, offset: None } if limit.is_none() => {
                    limit = count.as_ref();
                    input
                }
                Physical::LockRows { input, tables, top: None, phase: LockPhase::Direct } => {
                    let ([locked], None) = (&tables[..], locking) else { return None };
                    if locked.routing.is_some()
                        || locked.locking.wait == WaitPolicy::Skip
                        || !matches!(
                            locked.own_changes,
                            OwnChanges::Ignored | OwnChanges::OfOtherStatements
                        )
                    {
                        return None;
                    }
                    locking = Some(locked.locking);
                    input
                }
                _ => {
                    let lookup = Lookup::of(plan)?;
                    return Some((Selection { lookup, locking, limit }, projection));
                }
            };
        }
    }
}

/// Sends the output columns of the stored `row` that `plan` has found, if any, to `sink`. Returns
/// the number of rows.
pub fn send_point_row(
    plan: &PointPlan,
    row: Option<&[u8]>,
    sink: &mut dyn RowSink,
) -> SqlResult<u64> {
    let Some(row) = row else { return Ok(0) };
    sink.stored(RowRef::new(&plan.layout, row)?, &plan.columns).map(|_| 1)
}

/// The parts of an [`ExecContext`] that a point statement leaves empty, so that all can share them.
#[derive(Default)]
pub struct PointScratch {
    cte_rows: CteRows<'static>,
    virtual_cache: VirtualRows,
}

impl std::fmt::Debug for PointScratch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PointScratch")
    }
}

impl<'p> PointStatement<'p> {
    /// Returns `prepared` as a point statement, or `None` if it needs any other stage of the
    /// pipeline.
    #[inline(always)]
    pub fn of(prepared: &'p Prepared) -> Option<PointStatement<'p>> {
        let (rules, command, returning) = match &prepared.plan {
            Plan::Insert(plan) => {
                let (projection, source) = split_projection(&plan.source);
                let Physical::Values { rows } = source else { return None };
                let ([row], OnConflict::Error) = (&rows[..], &plan.on_conflict) else {
                    return None;
                };
                if !plan.policies.is_empty() {
                    return None;
                }
                let rules = RowRules::new(&plan.table, &plan.layout, &plan.checks);
                (rules, Command::Insert(row, projection), plan.returning.as_deref())
            }
            Plan::Update(plan) if plan.policies.is_empty() => {
                // The assignments are evaluated on the stored row, so they must number its columns.
                let is_whole = |lookup: &Lookup<'_>| {
                    lookup.scan.columns.iter().map(|at| usize::from(*at)).eq(0..plan.layout.len())
                };
                let lookup = Lookup::of(&plan.source).filter(is_whole);
                let lookup = lookup.filter(|_| plan.preserves_keys())?;
                let rules = RowRules::new(&plan.table, &plan.layout, &plan.checks);
                (rules, Command::Update(lookup, plan), plan.returning.as_deref())
            }
            Plan::Delete(plan) if !plan.table.has_global_indexes() => {
                let rules = RowRules::new(&plan.table, &plan.layout, &[]);
                (rules, Command::Delete(Lookup::of(&plan.source)?), plan.returning.as_deref())
            }
            Plan::Query(plan) => {
                let (selection, projection) = Selection::of(plan)?;
                let scan = selection.lookup.scan;
                let rules = RowRules::new(&scan.table, &scan.layout, &[]);
                (rules, Command::Select(selection), projection)
            }
            Plan::Step(step) => {
                let Step::Write { table, changes, read_after, is_split: false } = &**step else {
                    return None;
                };
                let [change] = &changes[..] else { return None };
                if removes_other_keys(&table.table, change) {
                    return None;
                }
                let rules = RowRules::new(&table.table, &table.layout, &[]);
                (rules, Command::Step(change, *read_after), None)
            }
            _ => return None,
        };
        let foreign_keys = prepared.foreign_keys.as_deref();
        let needs_only_parents = |plan: &ForeignKeyPlan| {
            // The row is in no write set, so it could not be found as its own parent.
            matches!(command, Command::Insert(..) | Command::Update(..))
                && plan.keys.iter().all(|key| {
                    plan.tables[key.child].table.id == rules.table.id
                        && key.referenced_in(key.child).is_none()
                })
        };
        let is_simple = prepared.procedural.is_none()
            && prepared.analyze.is_none()
            && prepared.outer_params == 0
            && prepared.routings.is_empty()
            && foreign_keys.is_none_or(needs_only_parents)
            && prepared.subqueries.is_empty()
            && prepared.plan.returning_query().is_none()
            && !prepared.access.has_packed_rows
            && !prepared.access.writes_at_owners;
        let is_chosen = is_simple
            && !basalt_runtime::probe::is_reference()
            && !basalt_runtime::buggify!("statement: a point write takes the general path");
        is_chosen.then_some(PointStatement { prepared, rules, command, returning, foreign_keys })
    }

    /// Returns the place of the statement's row, if constants and `params` determine it and the
    /// statement needs no other bucket.
    pub fn place(&self, params: &[Datum]) -> Option<RowPlace> {
        if self.foreign_keys.is_some() {
            // The parents can be in other buckets.
            return None;
        }
        let lookup = match &self.command {
            Command::Insert(values, projection) => {
                return self.place_of_new_row(values, *projection, params);
            }
            Command::Update(lookup, _)
            | Command::Delete(lookup)
            | Command::Select(Selection { lookup, .. }) => lookup,
            Command::Step(..) => return None,
        };
        let key = Some(lookup.key).filter(|key| is_literal_key(key, params.len()))?;
        locate(self.rules.table, key, params, &mut Vec::new()).ok()?.map(RowPlace::Bucket)
    }

    /// Implements [`PointStatement::place`] for the row that `projection` makes of `values`.
    fn place_of_new_row(
        &self,
        values: &[Expr],
        projection: Option<&[Expr]>,
        params: &[Datum],
    ) -> Option<RowPlace> {
        let table = self.rules.table;
        if table.has_global_indexes() || self.rules.checks.iter().any(|it| it.generates.is_some()) {
            return None;
        }
        let columns = table.distribution_columns();
        if let &[only] = columns
            && self.rules.hidden_key() == Some(usize::from(only))
        {
            return Some(RowPlace::AnyBucketOf(table.buckets()));
        }
        let literal = |column: ColumnIndex| {
            let mut value = &projection.unwrap_or(values)[usize::from(column)];
            if let Expr::Column { index, .. } = value {
                value = &values[*index];
            }
            match value {
                Expr::Constant { value, .. } => Some(value),
                Expr::Param { index, .. } => params.get(*index),
                _ => None,
            }
        };
        if columns.iter().any(|column| literal(*column).is_none_or(Datum::is_null)) {
            return None;
        }
        let value_of = |column| literal(column).expect("each value has been checked");
        key_encoding::bucket(table, value_of).ok().map(RowPlace::Bucket)
    }

    /// Executes the statement without an [`Execution`](crate::Execution), and sends its `RETURNING`
    /// row to `sink`. `eval` must have the parameters that the statement requires, and `reader`
    /// must be local.
    ///
    /// # Errors
    /// As [`Execution::advance`](crate::Execution::advance).
    pub fn execute(
        &self,
        reader: &dyn Reader,
        eval: EvalContext<'_>,
        (memory, slice): (&Memory, &Slice),
        PointScratch { cte_rows, virtual_cache }: &PointScratch,
        sink: &mut dyn RowSink,
    ) -> SqlResult<ExecOutcome> {
        let (instrumentation, procedural) = (None, None);
        let context = ExecContext {
            reader,
            eval,
            memory,
            slice,
            cte_rows,
            virtual_cache,
            instrumentation,
            kept_tables: None,
            interleaving: None,
            carried: None,
            procedural,
        };
        self.run(&context, sink)
    }

    /// Executes the statement, and sends its `RETURNING` row to `sink`.
    ///
    /// # Errors
    /// As [`DmlExec::advance`](super::statement::DmlExec::advance).
    pub(crate) fn run(
        &self,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<ExecOutcome> {
        context.slice.charge_rows(1);
        let carried = CarriedValues::new(self.prepared);
        let context = &ExecContext { carried: Some(&carried), ..*context };
        match &self.command {
            Command::Insert(values, projection) => self.insert(values, *projection, context, sink),
            Command::Update(lookup, plan) => {
                let found = lookup.find(context)?;
                let mut outcome = self.update(found, lookup, plan, context, sink)?;
                carried.restore(&mut outcome.writes, context)?;
                Ok(outcome)
            }
            Command::Delete(lookup) => self.delete(lookup, context, sink),
            Command::Select(selection) => {
                let count = self.select(selection, context, sink)?;
                Ok(ExecOutcome::without_writes(CommandTag::Select(count)))
            }
            Command::Step(change, read_after) => {
                let mut writes = self.step(change, *read_after, context)?;
                carried.restore(&mut writes, context)?;
                Ok(outcome(CommandTag::Select(0), writes))
            }
        }
    }

    fn insert(
        &self,
        values: &[Expr],
        projection: Option<&[Expr]>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<ExecOutcome> {
        let rules = self.rules;
        let mut row = eval_exprs(values.iter(), &NoRow, context)?;
        if let Some(exprs) = projection {
            row = eval_exprs(exprs.iter(), &row, context)?;
        }
        rules.place_nearby(&mut row, context)?;
        rules.complete_row(&mut row, context)?;
        let mut outcome = outcome(CommandTag::Insert(1), self.add_row(&row, context)?);
        self.send_returning(&row, &outcome.writes[0], RowLock::Instant, context, sink)?;
        self.lock_parents(None, &row, &mut outcome, context)?;
        Ok(outcome)
    }

    /// Returns the write of a complete new `row`, followed by those of its global indexes. Fails
    /// with 23505 if one of its unique keys exists.
    fn add_row(&self, row: &[Datum], context: &ExecContext<'_>) -> SqlResult<Vec<RowWrite>> {
        let location = self.rules.locate(row)?;
        let write = self.encode(&location, context, |out| self.rules.layout.encode(row, out))?;
        if self.rules.hidden_key().is_some() {
            context.reader.expect_new_key(self.rules.table, location.0, &location.1)?;
        } else {
            let key = UniqueKey::new(self.rules, Arbiter::PrimaryKey);
            key.require_absent(location, row, context)?;
        }
        let mut writes = vec![write];
        for index in indexes_with_entries(self.rules.table) {
            let entry = self.add_index_entry(index, row, context).inspect_err(|error| {
                self.lock_before_error(error, &writes[0], RowLock::Instant, context);
            })?;
            writes.extend(entry);
        }
        Ok(writes)
    }

    /// Checks the new `row` against `index`. Returns the write of its entry if the index is global,
    /// because storage maintains only the local ones.
    fn add_index_entry(
        &self,
        index: Arbiter,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RowWrite>> {
        let unique = UniqueKey::new(self.rules, index);
        let Some((bucket, key)) = unique.locate(row)? else { return Ok(None) };
        check_length(&key)?;
        unique.require_absent((bucket, key.clone()), row, context)?;
        let Some(table) = unique.entry_table() else { return Ok(None) };
        let value = unique.index_value(row)?;
        context.memory.reserve(key.len() + value.len())?;
        Ok(Some(RowWrite { table: table.id, bucket, key: key.into(), row: Some(value.into()) }))
    }

    /// Adds locks to `outcome` for the parents that the `new` row references and the `old` one does
    /// not. Fails with 23503 if such a parent is missing.
    fn lock_parents(
        &self,
        old: Option<&[Datum]>,
        new: &[Datum],
        outcome: &mut ExecOutcome,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(plan) = self.foreign_keys else { return Ok(()) };
        let mut sets = WriteSets::default();
        for (position, key) in plan.keys.iter().enumerate() {
            if key.is_disabled_on(self.rules.table)
                || old.is_some_and(|old| are_equal(old, new, &key.columns))
            {
                continue;
            }
            let key = ForeignKey::new(plan, position);
            let values = key.values_of(new);
            if !key.is_satisfied(&values, &mut sets, context)? {
                let mode = if old.is_some() { RowLock::NoKeyUpdate } else { RowLock::Instant };
                let error = key.no_parent(values);
                self.lock_before_error(&error, &outcome.writes[0], mode, context);
                return Err(error);
            }
        }
        outcome.locks = sets.locks;
        Ok(())
    }

    fn remove_row(&self, (bucket, key): RowLocation) -> RowWrite {
        RowWrite { table: self.rules.table.id, bucket, key: key.into(), row: None }
    }

    fn step(
        &self,
        RowChange { old, new }: &RowChange,
        read_after: Option<u64>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<RowWrite>> {
        let change = Change::new(old.as_deref(), new.as_deref());
        let Some(old) = change.old else {
            return self.add_row(change.new.expect("a change has a row"), context);
        };
        let location = self.rules.locate(old)?;
        // The row is locked, so it is as it was read unless this transaction has written it.
        let (table, (bucket, key)) = (self.rules.table, &location);
        let may_have_changed = table.is_cold()
            || context.reader.is_remote()
            || context.reader.is_written_after(table, *bucket, key, 0)?;
        let carried = self.prepared.access.carried.as_deref();
        if may_have_changed
            && !is_unchanged(self.rules, (&location, old), read_after, carried, context)?
        {
            return Err(already_modified(change));
        }
        let Some(new) = change.new else { return Ok(vec![self.remove_row(location)]) };
        Ok(vec![self.encode(&location, context, |out| self.rules.layout.encode(new, out))?])
    }

    /// Sends the selected row to `sink`, and returns the number of rows.
    fn select(
        &self,
        Selection { lookup, locking, limit }: &Selection<'_>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        if limit_value(*limit, context)? == 0 {
            return Ok(0);
        }
        let Some(((bucket, key), stored)) = lookup.find(context)? else { return Ok(0) };
        let mut row = RowRef::new(self.rules.layout, &stored)?.project(&lookup.scan.columns)?;
        if let Some(locking) = *locking {
            context.reader.lock_row(self.rules.table, bucket, &key, locking)?;
        }
        if let Some(exprs) = self.returning {
            row = eval_exprs(exprs.iter(), &row, context)?;
        }
        sink.row(&row).map(|_| 1)
    }

    fn delete(
        &self,
        lookup: &Lookup<'_>,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<ExecOutcome> {
        let Some((location, stored)) = lookup.find(context)? else {
            return Ok(ExecOutcome::without_writes(CommandTag::Delete(0)));
        };
        let write = self.remove_row(location);
        if self.returning.is_some() {
            let row = RowRef::new(self.rules.layout, &stored)?.project(&lookup.scan.columns)?;
            self.send_returning(&row, &write, RowLock::Update, context, sink)?;
        }
        Ok(outcome(CommandTag::Delete(1), vec![write]))
    }

    /// Updates the row that `lookup` has `found`, if any.
    fn update(
        &self,
        found: Option<(RowLocation, Bytes)>,
        lookup: &Lookup<'_>,
        plan: &Update,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<ExecOutcome> {
        let Some((location, stored)) = &found else {
            return Ok(ExecOutcome::without_writes(CommandTag::Update(0)));
        };
        let (rules, old) = (self.rules, RowRef::new(self.rules.layout, stored)?);
        // A single assignment needs no heap allocation.
        let values: &mut [(usize, Datum)] = match &plan.assignments[..] {
            [(column, value)] => &mut [(usize::from(*column), value.eval(&old, &context.eval)?)],
            assignments => &mut eval_assignments(assignments, &old, &context.eval)?,
        };
        if let Some(write) = self.encode_update(location, old, values, context)?
            && self.passes_checks(&write, context)?
        {
            if let (Some(_), Some(new)) = (self.returning, &write.row) {
                let new = RowRef::new(rules.layout, new)?;
                self.send_returning(&new, &write, RowLock::NoKeyUpdate, context, sink)?;
            }
            return Ok(outcome(CommandTag::Update(1), vec![write]));
        }
        let mut new = old.project(&lookup.scan.columns)?;
        let old = self.foreign_keys.map(|_| new.clone());
        for (column, value) in values {
            std::mem::swap(&mut new[*column], value);
        }
        rules.complete_row(&mut new, context)?;
        let write = self.encode(location, context, |out| rules.layout.encode(&new, out))?;
        self.send_returning(&new, &write, RowLock::NoKeyUpdate, context, sink)?;
        let mut outcome = outcome(CommandTag::Update(1), vec![write]);
        self.lock_parents(old.as_deref(), &new, &mut outcome, context)?;
        Ok(outcome)
    }

    /// Returns the write that gives the `old` row new `values` in some columns, or `None` if the
    /// whole row must be decoded for its constraints.
    fn encode_update(
        &self,
        location: &RowLocation,
        old: RowRef<'_>,
        values: &[(usize, Datum)],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RowWrite>> {
        let assigned = |column: usize| values.iter().rfind(|(at, _)| *at == column);
        let keys = self.foreign_keys.map_or(&[][..], |plan| &plan.keys);
        let mut referencing = keys.iter().flat_map(|key| &key.columns);
        let needs_values =
            |check: &RowCheckStep| check.generates.is_some() || check.condition.is_volatile();
        if self.rules.checks.iter().any(needs_values)
            || referencing.any(|column| assigned(usize::from(*column)).is_some())
        {
            return Ok(None);
        }
        let mut bytes = Vec::with_capacity(location.1.len() + old.size() + GROWTH_BYTES);
        bytes.extend_from_slice(&location.1);
        if old.encode_with(values, &mut bytes)? {
            return self.write_of(location, bytes, context).map(Some);
        }
        let value = |column| match assigned(column) {
            Some((_, value)) => NewValue::Computed(value),
            None => NewValue::Stored(column),
        };
        let row = &mut RowAssembler::for_copy_of(old);
        if !self.rules.assemble(old, value, row)? {
            return Ok(None);
        }
        self.encode(location, context, |out| row.encode(self.rules.layout, out)).map(Some)
    }

    /// Returns whether the encoded row of `write` satisfies all constraints, none of which may
    /// generate a column. A violation is left to the decoded row, whose values its error shows.
    #[inline]
    fn passes_checks(&self, write: &RowWrite, context: &ExecContext<'_>) -> SqlResult<bool> {
        for check in self.rules.checks {
            let row = write.row.as_deref().expect("an update writes a row");
            let row = RowRef::new(self.rules.layout, row)?;
            if check.condition.eval(&row, &context.eval)? == Datum::Bool(false) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reports that `error`, if it depends on the data, is final only once the row of `write` could
    /// be locked in `mode`.
    fn lock_before_error(
        &self,
        error: &SqlError,
        write: &RowWrite,
        mode: RowLock,
        context: &ExecContext<'_>,
    ) {
        if error.state.is_data_error() {
            context.reader.lock_before_error(self.rules.table, write.bucket, &write.key, mode);
        }
    }

    /// Sends the `RETURNING` values of `row`, if there are any. An error in them is final only once
    /// the row of `write` could be locked in `mode`.
    fn send_returning(
        &self,
        row: &dyn ColumnSource,
        write: &RowWrite,
        mode: RowLock,
        context: &ExecContext<'_>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<()> {
        let Some(exprs) = self.returning else { return Ok(()) };
        let values = eval_exprs(exprs.iter(), row, context)
            .inspect_err(|error| self.lock_before_error(error, write, mode, context))?;
        sink.row(&values).map(drop)
    }

    /// Returns the write of the row that `encode` appends. Its key and value share one allocation.
    fn encode(
        &self,
        location: &RowLocation,
        context: &ExecContext<'_>,
        encode: impl FnOnce(&mut Vec<u8>) -> SqlResult<()>,
    ) -> SqlResult<RowWrite> {
        let mut bytes = Vec::with_capacity(location.1.len() + ROW_BYTES);
        bytes.extend_from_slice(&location.1);
        encode(&mut bytes)?;
        self.write_of(location, bytes, context)
    }

    /// Returns the write whose key and row follow each other in `bytes`.
    #[inline(always)]
    fn write_of(
        &self,
        (bucket, key): &RowLocation,
        bytes: Vec<u8>,
        context: &ExecContext<'_>,
    ) -> SqlResult<RowWrite> {
        context.memory.reserve(bytes.len())?;
        let mut row = Bytes::from(bytes);
        let (table, key) = (self.rules.table.id, row.split_to(key.len()));
        Ok(RowWrite { table, bucket: *bucket, key, row: Some(row.into()) })
    }
}

fn outcome(tag: CommandTag, writes: Vec<RowWrite>) -> ExecOutcome {
    ExecOutcome { tag, writes, orders: Vec::new(), locks: Default::default() }
}

/// Returns the position and the new value of each assigned column of the `old` row.
fn eval_assignments(
    assignments: &[(ColumnIndex, Expr)],
    old: &RowRef<'_>,
    context: &EvalContext<'_>,
) -> SqlResult<Vec<(usize, Datum)>> {
    let mut values = Vec::with_capacity(assignments.len());
    for (column, value) in assignments {
        values.push((usize::from(*column), value.eval(old, context)?));
    }
    Ok(values)
}

/// Returns the expressions of the projection at the top of `plan`, if any, and the plan beneath it.
fn split_projection(plan: &Physical) -> (Option<&[Expr]>, &Physical) {
    match plan {
        Physical::Project { input, exprs } => (Some(exprs), input),
        plan => (None, plan),
    }
}

/// Returns whether `change` to a row of `table` changes a unique key, or removes the entry of a
/// global index.
fn removes_other_keys(table: &TableDef, change: &RowChange) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => {
            let keys = table.indexes.iter().flat_map(|index| index.entry_columns());
            let mut keys = keys.chain(table.primary_key.iter().copied()).map(usize::from);
            // The entries of a declared global index also change between equal values, as from 1.0
            // to 1.00.
            keys.any(|key| old[key] != new[key])
                || table.indexes.iter().any(|index| index.options.is_global())
        }
        (None, _) => false,
        (Some(_), None) => table.has_global_indexes(),
    }
}
