//! The statements that may write their rows in bulk, and the plans that `COPY` derives from ordinary
//! ones. A derived plan does not correspond to its text, so it is never forwarded.

use basalt_base::BucketId;
use basalt_expr::Expr;
use basalt_types::SqlType;

use crate::physical::{Access, Buckets, RangeExprs};
use crate::{Insert, OnConflict, Physical, Plan, Prepared};

impl Prepared {
    /// Returns whether nothing in this statement looks at its writes before it ends, so that they can
    /// be collected unsorted. An `UPDATE` must also leave all unique keys unchanged.
    pub fn allows_bulk_writes(&self) -> bool {
        let (table, is_plain) = match &self.plan {
            Plan::Insert(plan) => (&plan.table, plan.returning.is_none() && is_plain_insert(plan)),
            Plan::Update(plan) => (&plan.table, plan.returning.is_none() && is_scan(&plan.source)),
            Plan::Delete(plan) => (&plan.table, plan.returning.is_none() && is_scan(&plan.source)),
            _ => return false,
        };
        is_plain
            && !table.has_global_indexes()
            && self.foreign_keys.is_none()
            && self.hosted.is_none()
            && !self.access.sees_own_writes
            && self.subqueries.iter().all(|subquery| matches!(subquery.plan, Plan::Query(_)))
    }

    /// Converts an `INSERT` of one row of parameters to one that inserts many such rows. Its
    /// parameters are then `batches` values of type `bytea`, which contain encoded rows whose columns
    /// have the types in [`Prepared::declared_params`]. Returns `None` if the statement has another
    /// form or does not [allow](Prepared::allows_bulk_writes) it.
    pub fn with_packed_rows(&self, batches: usize) -> Option<Prepared> {
        let Plan::Insert(insert) = &self.plan else { return None };
        let has_declared_types = self.params == self.declared_params;
        if !self.allows_bulk_writes() || !self.subqueries.is_empty() || !has_declared_types {
            return None;
        }
        insert.only_row()?;
        let mut packed = Prepared { params: vec![SqlType::Bytea; batches], ..self.clone() };
        (packed.access.has_packed_rows, packed.access.is_internal) = (true, true);
        Some(packed)
    }

    /// Restricts a query that only scans a whole table to the rows in `buckets`. Returns `None` for
    /// any other statement.
    pub fn with_buckets(&self, buckets: &[BucketId]) -> Option<Prepared> {
        let mut page = self.clone();
        let scan = match &mut page.plan {
            Plan::Query(Physical::Project { input, .. }) => &mut **input,
            Plan::Query(plan) => plan,
            _ => return None,
        };
        let Physical::Scan(scan) = scan else { return None };
        if scan.access != Access::Full || self.hosted.is_some() || !self.subqueries.is_empty() {
            return None;
        }
        let (range, buckets) = (RangeExprs::default(), Buckets::Listed(buckets.to_vec()));
        scan.access = Access::KeyRange { range, buckets };
        (page.access.is_page, page.access.is_internal) = (true, true);
        Some(page)
    }
}

impl Insert {
    /// Returns the expression for each column of the table if the source is a single row of `VALUES`.
    pub fn only_row(&self) -> Option<Vec<Expr>> {
        let (projected, input) = match &self.source {
            Physical::Project { input, exprs } => (Some(exprs), &**input),
            source => (None, source),
        };
        let Physical::Values { rows } = input else { return None };
        let [row] = &rows[..] else { return None };
        let Some(mut exprs) = projected.cloned() else { return Some(row.clone()) };
        for expr in &mut exprs {
            expr.rewrite(&mut |expr| {
                if let Expr::Column { index, .. } = expr {
                    *expr = row[*index].clone();
                }
            });
        }
        Some(exprs)
    }
}

/// Returns whether only the primary key can make `plan` conflict, which is then an error. A cold table
/// is excluded, because its keys are looked up together with concurrent disk reads.
fn is_plain_insert(plan: &Insert) -> bool {
    matches!(plan.on_conflict, OnConflict::Error)
        && !plan.table.is_cold()
        && plan.table.indexes.iter().all(|index| !index.unique)
}

/// Returns whether `source` has no joins, and therefore finds each target row at most once.
fn is_scan(source: &Physical) -> bool {
    match source {
        Physical::Scan(_) => true,
        Physical::Filter { input, .. } | Physical::Project { input, .. } => is_scan(input),
        _ => false,
    }
}
