//! The lookup of a child row's parent, at the end of a statement or at commit.

use std::cell::OnceCell;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_plan::catalog::Catalog;
use basalt_plan::foreign_key::{FkConstraint, ForeignKeyPlan, ReferencedPartitions};
use basalt_plan::{Arbiter, ColumnsRead};
use basalt_types::Datum;
use basalt_types::schema::ColumnIndex;

use super::modes::ConstraintName;
use super::values::{KeyTypes, Side};
use crate::constraints::constraint_errors;
use crate::remote::prefetch;
use crate::write::row_rules::{RowLocation, RowRules};
use crate::write::write_set::WriteSets;
use crate::{ConstraintLocks, ExecContext};

/// One foreign key of a plan, with the types of its columns.
pub struct ForeignKey<'p> {
    plan: &'p ForeignKeyPlan,
    pub constraint: &'p FkConstraint,
    types: OnceCell<KeyTypes>,
}

impl<'p> ForeignKey<'p> {
    /// Returns the foreign key at `position` in `plan`.
    pub fn new(plan: &'p ForeignKeyPlan, position: usize) -> ForeignKey<'p> {
        ForeignKey { plan, constraint: &plan.keys[position], types: OnceCell::new() }
    }

    pub fn types(&self) -> &KeyTypes {
        let FkConstraint { columns, referenced, .. } = self.constraint;
        let (child, parent) = (self.child().table, self.parent().table);
        self.types.get_or_init(|| KeyTypes::new(child, columns, parent, referenced))
    }

    /// Returns whether the referencing values, without any conversion, form the primary key of a
    /// parent that is not partitioned.
    fn holds_primary_key(&self) -> bool {
        let (key, child, parent) = (self.constraint, self.child().table, self.parent().table);
        let mut pairs = key.columns.iter().zip(&key.referenced);
        key.arbiter == Arbiter::PrimaryKey
            && key.partitions.is_none()
            && pairs.all(|(own, other)| {
                child.columns[usize::from(*own)].ty == parent.columns[usize::from(*other)].ty
            })
    }

    pub fn child(&self) -> RowRules<'p> {
        self.rules(self.constraint.child)
    }

    pub fn parent(&self) -> RowRules<'p> {
        self.rules(self.constraint.parent)
    }

    fn rules(&self, table: usize) -> RowRules<'p> {
        let related = &self.plan.tables[table];
        RowRules::new(&related.table, &related.layout, &related.checks)
    }

    /// Returns the values of the referencing columns in `child`.
    pub fn values_of(&self, child: &[Datum]) -> Vec<Datum> {
        key_values(child, &self.constraint.columns)
    }

    /// Returns the encoded key that `child` references, or `None` if it references none.
    pub fn referenced_by(
        &self,
        child: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Vec<u8>>> {
        self.types().encode(Side::Child, &self.values_of(child), &context.eval)
    }

    /// Returns whether a child whose referencing columns hold `values` satisfies the key after the
    /// changes in `sets`, and adds the lock on its parent to `sets`. A NULL needs no parent, but
    /// `MATCH FULL` requires all values to be NULL or none.
    pub fn is_satisfied(
        &self,
        values: &[Datum],
        sets: &mut WriteSets<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let key = self.constraint;
        let nulls = values.iter().filter(|value| value.is_null()).count();
        if nulls > 0 {
            return Ok(!key.match_full || nulls == values.len());
        }
        if self.holds_primary_key() {
            let position = |column| key.referenced.iter().position(|other| *other == column);
            let value = |column| position(column).map_or(&Datum::Null, |at| &values[at]);
            let entry = self.parent().locate_by(value)?;
            return sets.lock_parent_at(self.parent(), key.arbiter, entry, context);
        }
        let Some(values) = self.types().counterpart(Side::Child, values, &context.eval)? else {
            return Ok(false);
        };
        let row = row_with(self.parent(), &key.referenced, values);
        if let Some(ReferencedPartitions { routing, leaves }) = key.partitions.as_deref()
            && let Ok(leaf) = routing.route(&row, &context.eval)?
            && let Some(arbiter) = routing.leaves[leaf].own_key(key.arbiter)
        {
            let row = routing.leaves[leaf].own_row(&row);
            return sets.lock_parent(self.rules(leaves[leaf].0), arbiter, &row, context);
        }
        // A partitioned table has no rows of its own, but reading it detects a stale plan.
        sets.lock_parent(self.parent(), key.arbiter, &row, context)
    }

    /// Announces the reads of [`ForeignKey::is_satisfied`].
    pub fn announce(&self, values: &[Datum], sets: &mut WriteSets<'p>, context: &ExecContext<'_>) {
        prefetch::announce(context, |context| self.is_satisfied(values, sets, context));
    }

    /// Returns the error (23503) for writing a child that references the missing key `values`.
    pub fn no_parent(&self, values: Vec<Datum>) -> SqlError {
        let FkConstraint { name, columns, .. } = self.constraint;
        let row = row_with(self.child(), columns, values);
        constraint_errors::no_parent(self.child().table, self.parent().table, name, columns, &row)
    }

    /// Returns the error (23503) for removing the parent of `child`. Reports the child to the
    /// reader, because the error is not final if another transaction is about to change that row.
    pub fn still_referenced(
        &self,
        location: &RowLocation,
        child: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlError {
        let FkConstraint { name, columns, referenced, .. } = self.constraint;
        let (table, parent) = (self.child().table, self.parent().table);
        context.reader.lock_before_error(
            table,
            location.0,
            &location.1,
            basalt_plan::RowLock::KeyShare,
        );
        constraint_errors::still_referenced(table, parent, name, columns, referenced, child)
    }
}

/// Returns the values of `row` in `columns`.
pub fn key_values(row: &[Datum], columns: &[ColumnIndex]) -> Vec<Datum> {
    columns.iter().map(|column| row[usize::from(*column)].clone()).collect()
}

/// Returns whether two versions of a row have equal values in `columns`.
pub fn are_equal(old: &[Datum], new: &[Datum], columns: &[ColumnIndex]) -> bool {
    columns.iter().all(|column| old[usize::from(*column)] == new[usize::from(*column)])
}

/// Returns a row that has `values` in `columns`, and NULL in all other columns.
fn row_with(rules: RowRules<'_>, columns: &[ColumnIndex], values: Vec<Datum>) -> Vec<Datum> {
    let mut row = Vec::from_iter(rules.table.columns.iter().map(|_| Datum::Null));
    for (column, value) in columns.iter().zip(values) {
        row[usize::from(*column)] = value;
    }
    row
}

/// A child row that violates a deferred foreign key. By commit, it must have a parent or be
/// deleted.
#[derive(Clone, Debug)]
pub struct DeferredFkCheck {
    pub(crate) references: Arc<ForeignKeyPlan>,
    pub(crate) key: usize,
    pub(crate) location: RowLocation,
    /// Whether the parent was removed, as opposed to the child being written without one. This
    /// selects the error message.
    pub(crate) lost_parent: bool,
    /// Whether the check is due at the end of the running `COPY` instead.
    pub ends_with_copy: bool,
}

impl DeferredFkCheck {
    /// Plans those of `checks` again whose tables have other definitions in `catalog`.
    ///
    /// # Errors
    /// As [`ForeignKeyPlan::for_current_parents`].
    pub fn replan_all(checks: &mut [DeferredFkCheck], catalog: &dyn Catalog) -> SqlResult<()> {
        let is_same_key = |a: &DeferredFkCheck, b: &DeferredFkCheck| {
            Arc::ptr_eq(&a.references, &b.references) && a.key == b.key
        };
        for checks in checks.chunk_by_mut(is_same_key) {
            let DeferredFkCheck { references, key, .. } = &checks[0];
            if references.is_current(catalog) {
                continue;
            }
            let plan = Arc::new(references.for_current_parents(*key, catalog)?);
            for check in checks {
                (check.references, check.key) = (plan.clone(), 0);
            }
        }
        Ok(())
    }

    /// Runs `checks` in order, with their remote reads batched. Returns the locks on the parents.
    ///
    /// # Errors
    /// 23503 for the first child row that still exists and has no parent.
    pub fn check_all(
        checks: &[DeferredFkCheck],
        context: &ExecContext<'_>,
    ) -> SqlResult<ConstraintLocks> {
        for check in checks {
            prefetch::announce(context, |context| check.check(context));
        }
        for check in checks {
            let key = ForeignKey::new(&check.references, check.key);
            if let Some(row) = key.child().stored_row(&check.location, context)? {
                key.announce(&key.values_of(&row), &mut WriteSets::default(), context);
            }
        }
        let mut locks = ConstraintLocks::new();
        for check in checks {
            locks.extend(check.check(context)?);
        }
        Ok(locks)
    }

    /// Fails with 23503 if the child row still exists and has no parent. Otherwise returns the lock
    /// on its parent, if any.
    pub fn check(&self, context: &ExecContext<'_>) -> SqlResult<ConstraintLocks> {
        let (key, mut sets) = (ForeignKey::new(&self.references, self.key), WriteSets::default());
        match key.child().stored_row(&self.location, context)? {
            Some(row) if !key.is_satisfied(&key.values_of(&row), &mut sets, context)? => {
                Err(self.violation(&row, context))
            }
            _ => Ok(sets.locks),
        }
    }

    /// Returns the error for the child `row`, which has no parent.
    pub(crate) fn violation(&self, row: &[Datum], context: &ExecContext<'_>) -> SqlError {
        let key = ForeignKey::new(&self.references, self.key);
        if self.lost_parent {
            key.still_referenced(&self.location, row, context)
        } else {
            key.no_parent(key.values_of(row))
        }
    }

    /// Returns the table and the encoded primary key of the child.
    pub fn child(&self) -> (TableId, Vec<u8>) {
        (self.constraint().0, self.location.1.clone())
    }

    /// Returns the approximate memory use in bytes, including the entry among the
    /// [pending children](super::PendingChildren), but without the plan, which checks share.
    pub fn bytes(&self) -> usize {
        size_of::<(DeferredFkCheck, TableId, Vec<u8>, usize)>() + 2 * self.location.1.capacity()
    }

    /// Adds the columns that this check depends on to `read`.
    pub fn add_columns_to(&self, read: &mut ColumnsRead) {
        let ForeignKeyPlan { tables, keys, .. } = &*self.references;
        let key = &keys[self.key];
        read.add(&tables[key.child].table, key.columns.iter().copied());
        key.add_parents_to(&self.references, read);
    }

    /// Returns the definitions of the tables for which this check was planned.
    pub fn tables(&self) -> impl Iterator<Item = &basalt_types::schema::TableDef> {
        self.references.tables.iter().map(|planned| &*planned.table)
    }

    /// Returns the referencing table and the name of this check's foreign key.
    pub fn constraint(&self) -> (TableId, &str) {
        let key = &self.references.keys[self.key];
        (self.references.tables[key.child].table.id, &key.name)
    }

    /// Returns whether any of `names` matches this check's foreign key.
    pub fn matches_any(&self, names: &[ConstraintName]) -> bool {
        let key = &self.references.keys[self.key];
        let table = &self.references.tables[key.child].table;
        names.iter().any(|name| name.matches(table, &key.name))
    }
}
