//! Plans for enforcing [exclusion constraints and deferrable keys](basalt_types::exclusion).
//!
//! A [procedural](crate::procedural) statement first writes its rows. It then locks their values in
//! the constraint's columns, and searches for conflicts on a new snapshot:
//!
//! ```text
//!   A: writes (room 1, 9-11)   locks 9-11 in room 1   finds nothing    COMMIT
//!   B: writes (room 1, 10-12)        waits for that lock ────────────────────► finds A's row
//! ```
//!
//! Two conflicting rows have equal values in the columns that are compared with `=`. Those
//! determine the replica set of the locks, wherever the rows are stored. A lock is held until the
//! transaction ends, and the second writer thus sees the outcome of the first. No read has to be
//! validated, so this also holds at READ COMMITTED.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_catalog::ddl::generation_expr;
use basalt_expr::{Expr, ExprBuilder, ParamTypes};
use basalt_types::schema::{ColumnIndex, IndexDef, TableRef};
use basalt_types::{Datum, FormatSettings, RowLayout, SqlType};

use crate::logical::Scan;
use crate::procedural::Step;
use crate::{Logical, Physical, Plan, Prepared, RowLock, TableAccess, layout_of, lower};

/// The plan of one constraint.
#[derive(Debug)]
pub struct ExclusionPlan {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// The position of the constraint's index in the table's list of indexes.
    pub index: usize,
    /// Returns the complete rows that conflict with the [values](ExclusionPlan::values) in its
    /// parameters, including any row that has those values itself.
    pub conflicts: Physical,
}

/// The work of a [`Step::Exclude`] for each of its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusionAction {
    /// Locks the row's values.
    Lock,
    /// Returns the row, which is not written yet, if it would conflict.
    Probe,
    /// Returns the written row if it has a conflict.
    Report,
    /// Fails if the written row has a conflict.
    Fail,
}

impl ExclusionPlan {
    /// Plans all exclusion constraints and deferrable keys of `table`, which must store rows.
    ///
    /// # Errors
    /// `42883` if an operator does not exist for its column's type.
    pub fn all(table: &TableRef) -> SqlResult<Vec<Arc<ExclusionPlan>>> {
        let constrained = table.indexes.iter().enumerate().filter(|(_, of)| of.exclusion.is_some());
        constrained.map(|(at, _)| ExclusionPlan::new(table, at).map(Arc::new)).collect()
    }

    fn new(table: &TableRef, at: usize) -> SqlResult<ExclusionPlan> {
        let (index, column) =
            (&table.indexes[at], |at: ColumnIndex| &table.columns[usize::from(at)]);
        let types: Vec<SqlType> =
            index.declared_columns().iter().map(|of| column(of.column).ty).collect();
        let mut builder =
            ExprBuilder::new(ParamTypes::declared(types.clone()), FormatSettings::default());
        let mut conditions = Vec::new();
        if let Some(predicate) = index.predicate() {
            let predicate = generation_expr(column(predicate))?;
            let predicate =
                predicate.ok_or_else(|| SqlError::internal("an index lacks its predicate"))?;
            conditions.extend(predicate.fold().conjuncts());
        }
        for element in index.exclusion.iter().flat_map(|exclusion| &exclusion.elements) {
            let at = usize::from(element.position);
            let left = Expr::column(index.declared_columns()[at].column.into(), types[at]);
            let right = Expr::Param { index: at, ty: types[at] };
            conditions.push(match index.nulls_not_distinct {
                true => {
                    Expr::IsDistinct { left: Box::new(left), right: Box::new(right), negated: true }
                }
                false => builder.binary(&element.operator, left, right)?,
            });
        }
        let conflicts = lower(Logical::Scan(Scan { conditions, ..Scan::of_table(table) }));
        Ok(ExclusionPlan { table: table.clone(), layout: layout_of(table), index: at, conflicts })
    }

    pub fn definition(&self) -> &IndexDef {
        &self.table.indexes[self.index]
    }

    /// Returns the values of `row` in the index's declared columns, or `None` if the row cannot
    /// conflict, because it fails the predicate or has a NULL.
    pub fn values(&self, row: &[Datum]) -> Option<Vec<Datum>> {
        let index = self.definition();
        let values =
            index.declared_columns().iter().map(|key| row[usize::from(key.column)].clone());
        let values: Vec<Datum> = values.collect();
        let is_indexed =
            index.predicate().is_none_or(|at| row[usize::from(at)] == Datum::Bool(true));
        (is_indexed && (index.nulls_not_distinct || !values.iter().any(Datum::is_null)))
            .then_some(values)
    }

    /// Returns the internal statement of `procedural` that takes `action` for `rows`.
    pub fn statement(
        self: &Arc<Self>,
        procedural: &Prepared,
        action: ExclusionAction,
        rows: Vec<Arc<[Datum]>>,
    ) -> Arc<Prepared> {
        let mut access = TableAccess::default();
        access.locking.strongest_lock =
            (action == ExclusionAction::Lock).then_some(RowLock::Update);
        access.add_with_indexes(&self.table, false);
        let step = Step::Exclude { constraint: self.clone(), action, rows };
        Arc::new(procedural.internal(Plan::Step(Box::new(step)), access))
    }
}
