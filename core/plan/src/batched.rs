//! The division of a statement whose writes do not fit in memory into a query and batches of writes.
//!
//! ```text
//!   UPDATE t SET n = n + 1 WHERE k > 5
//!
//!   the query     SELECT t.*, n + 1 FROM t WHERE k > 5
//!   each batch    update these rows to these values
//! ```
//! The query ends before the first batch, so it does not see the statement's own writes. A statement
//! is divided only if the boundaries between its batches cannot change its result.

use basalt_expr::Expr;
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::{Datum, SqlType};

use crate::{ColumnsRead, OnConflict, Physical, Plan, Prepared, TableAccess};

/// A divided `INSERT`, `UPDATE` or `DELETE`. Its parts take the statement's parameters.
#[derive(Debug)]
pub struct BatchedPlan {
    /// The query that computes one row of `types` for each row to write.
    pub query: Prepared,
    pub types: Vec<SqlType>,
    /// The statement that writes a batch, without its rows.
    write: Prepared,
}

impl BatchedPlan {
    /// Divides `statement`, or returns `None` if it does not write to a cold table or cannot be divided.
    pub fn of(statement: &Prepared) -> Option<BatchedPlan> {
        let (table, has_returning) = divisible_target(&statement.plan)?;
        let has_subqueries = !statement.subqueries.is_empty() || statement.outer_params > 0;
        if !table.is_cold() || has_returning && has_subqueries || !is_divisible(statement, table) {
            return None;
        }
        let columns = table.columns.iter().enumerate();
        let mut exprs: Vec<Expr> =
            columns.map(|(at, column)| Expr::column(at, column.ty)).collect();
        let (mut query, mut write) = (statement.clone(), statement.clone());
        if let Plan::Update(update) = &mut write.plan {
            for (_, value) in &mut update.assignments {
                let computed = Expr::column(exprs.len(), value.ty());
                exprs.push(std::mem::replace(value, computed));
            }
        }
        let types = exprs.iter().map(Expr::ty).collect();
        let source = std::mem::replace(write.plan.source_mut()?, Physical::Values { rows: vec![] });
        query.plan = Plan::Query(Physical::Project { input: Box::new(source), exprs });
        (query.foreign_keys, query.columns) = (None, None);
        query.access.direct_writes.clear();
        for table in std::mem::take(&mut query.access.writes) {
            query.access.read_indirectly(table);
        }
        query.access.columns_read = ColumnsRead::for_statement(&query);
        write.subqueries.clear();
        (query.access.is_internal, write.access.is_internal) = (true, true);
        Some(BatchedPlan { query, types, write })
    }

    /// Returns the statement that writes `rows` of the query.
    pub fn batch(&self, rows: impl Iterator<Item = Vec<Datum>>) -> Prepared {
        let constants = |row: Vec<Datum>| {
            row.into_iter().zip(&self.types).map(|(value, ty)| Expr::constant(value, *ty)).collect()
        };
        let mut write = self.write.clone();
        if let Some(source) = write.plan.source_mut() {
            *source = Physical::Values { rows: rows.map(constants).collect() };
        }
        write
    }
}

/// Returns the table that `plan` changes and whether it has a `RETURNING` clause, provided that it
/// changes each row once, independently of the others.
fn divisible_target(plan: &Plan) -> Option<(&TableRef, bool)> {
    let (table, returning, is_independent) = match plan {
        Plan::Insert(insert) => {
            // `DO UPDATE` must fail if it meets a row that the statement has written.
            let updates = matches!(insert.on_conflict, OnConflict::Update(_));
            let is_list = matches!(insert.source, Physical::Values { .. });
            (&insert.table, &insert.returning, !updates && !is_list)
        }
        Plan::Update(update) => {
            let is_independent = scans_once(&update.source) && update.preserves_keys();
            (&update.table, &update.returning, is_independent)
        }
        Plan::Delete(delete) => (&delete.table, &delete.returning, scans_once(&delete.source)),
        _ => return None,
    };
    let is_plain = |expr: &Expr| expr.columns().all(|at| at < table.columns.len());
    let has_plain_result =
        plan.returning_query().is_none() && returning.iter().flatten().all(is_plain);
    (is_independent && has_plain_result).then_some((table, returning.is_some()))
}

/// Returns whether `source` yields each row of its first table at most once.
fn scans_once(source: &Physical) -> bool {
    match source {
        Physical::Scan(_) => true,
        Physical::Filter { input, .. } | Physical::Project { input, .. } => scans_once(input),
        Physical::HashJoin(join) => join.kind.is_left_only() && scans_once(&join.left),
        Physical::NestedLoop(join) => join.kind.is_left_only() && scans_once(&join.left),
        _ => false,
    }
}

/// Returns whether `statement`, which changes `table`, is free of the features that depend on its
/// running as a whole, and can be repeated after it has failed.
fn is_divisible(statement: &Prepared, table: &TableRef) -> bool {
    let TableAccess { may_wait, has_lasting_effects, notifies, is_internal, .. } = statement.access;
    // A row could reference, or be changed through, a row of a later batch.
    let is_in_cycle = statement.foreign_keys.as_ref().is_some_and(|plan| {
        let is_target = |at: usize| plan.tables[at].table.id == table.id;
        plan.keys.iter().any(|key| is_target(key.parent))
            && plan.keys.iter().any(|key| is_target(key.child))
    });
    let has_effects =
        may_wait || has_lasting_effects || notifies || statement.access.locks_any_rows();
    !(has_effects || statement.plan.row_queries().next().is_some() || is_internal || is_in_cycle)
        && statement.hosted.is_none()
        && statement.analyze.is_none()
        && statement.subqueries.iter().all(|subquery| matches!(subquery.plan, Plan::Query(_)))
}

impl crate::Update {
    /// Returns whether the statement cannot change any primary or unique key column, so that rows
    /// neither move nor conflict.
    pub fn preserves_keys(&self) -> bool {
        let table = &self.table;
        let unique = table.indexes.iter().filter(|index| index.unique);
        let mut keys = unique.flat_map(|index| index.columns.iter().map(|indexed| indexed.column));
        let is_assigned = |key: ColumnIndex| {
            table.columns[usize::from(key)].generated.is_some()
                || self.assignments.iter().any(|(column, _)| *column == key)
        };
        !table.primary_key.iter().any(|key| is_assigned(*key)) && !keys.any(is_assigned)
    }
}
