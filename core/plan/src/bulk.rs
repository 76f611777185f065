//! The properties of a statement that let it write many rows cheaply, and the plans that `COPY` derives
//! from ordinary ones. A derived plan does not correspond to its text, so it is never forwarded.

use basalt_base::BucketId;
use basalt_expr::Expr;
use basalt_types::SqlType;
use basalt_types::schema::{ColumnIndex, TableDef};

use crate::hosted::PART_PARAM;
use crate::physical::{Access, Buckets};
use crate::spans::Span;
use crate::{Insert, OnConflict, Physical, Plan, Prepared, Update};

impl Update {
    /// Returns whether the statement cannot change any primary or unique key column, so that rows
    /// neither move nor conflict.
    pub fn preserves_keys(&self) -> bool {
        preserves_keys(&self.table, self.assignments.iter().map(|(column, _)| *column))
    }
}

/// Returns whether assigning `columns` of `table` leaves its primary and unique keys as they are.
pub fn preserves_keys(
    table: &TableDef,
    columns: impl Iterator<Item = ColumnIndex> + Clone,
) -> bool {
    let unique = table.indexes.iter().filter(|index| index.unique);
    let keys = unique.flat_map(|index| index.columns.iter().map(|indexed| indexed.column));
    keys.chain(table.primary_key.iter().copied()).all(|key| {
        table.columns[usize::from(key)].generated.is_none()
            && columns.clone().all(|column| column != key)
    })
}

impl Prepared {
    /// Returns whether a `WITH` query of this statement changes rows.
    pub fn has_modifying_cte(&self) -> bool {
        self.subqueries.iter().any(|subquery| !matches!(subquery.plan, Plan::Query(_)))
    }

    /// Returns whether `source`, a plan of this statement, has no joins, and therefore finds each row
    /// of its table at most once.
    pub fn yields_rows_once(&self, source: &Physical) -> bool {
        match source {
            Physical::Scan(_) => true,
            Physical::Filter { input, .. }
            | Physical::Project { input, .. }
            | Physical::LockRows { input, .. } => self.yields_rows_once(input),
            Physical::CteScan(scan) => {
                let part = self.hosted.as_ref().zip(scan.param.checked_sub(PART_PARAM));
                let source = part.and_then(|(hosted, at)| hosted.parts[at].statement.plan.source());
                source.is_some_and(|source| self.yields_rows_once(source))
            }
            _ => false,
        }
    }

    /// Converts an `INSERT` of one row of parameters to one that inserts many such rows. Its
    /// parameters are then `batches` values of type `bytea`, which contain encoded rows whose columns
    /// have the types in [`Prepared::declared_params`]. Returns `None` if the statement has another
    /// form or is hosted, or if it may turn out to be [oversized](Prepared::as_oversized).
    pub fn with_packed_rows(&self, batches: usize) -> Option<Prepared> {
        let Plan::Insert(insert) = &self.plan else { return None };
        let has_declared_types = self.params == self.declared_params;
        let is_plain = matches!(insert.on_conflict, OnConflict::Error)
            && insert.returning.is_none()
            && !insert.table.is_cold();
        if !is_plain || self.hosted.is_some() || !self.subqueries.is_empty() || !has_declared_types
        {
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
        let (spans, buckets) = (vec![Span::default()], Buckets::Listed(buckets.to_vec()));
        scan.access = Access::KeyRange { spans, buckets };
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
