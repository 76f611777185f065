//! The properties of a statement that let it write many rows cheaply, and the plans that `COPY`
//! derives from ordinary ones. A derived plan does not correspond to its text, so it is never
//! forwarded.

use basalt_base::BucketId;
use basalt_expr::Expr;
use basalt_types::SqlType;
use basalt_types::schema::{ColumnIndex, TableDef};

use crate::physical::{Access, Buckets};
use crate::procedural::PART_PARAM;
use crate::spans::Span;
use crate::{Insert, OnConflict, Physical, Plan, Prepared, Update};

impl Update {
    /// Returns whether the statement cannot change any primary or unique key column, so that rows
    /// neither move nor conflict.
    #[inline(always)]
    pub fn preserves_keys(&self) -> bool {
        preserves_keys(&self.table, self.assignments.iter().map(|(column, _)| *column))
    }
}

/// Returns whether assigning `columns` of `table` leaves its primary and unique keys, and the
/// entries of its global indexes, as they are.
pub fn preserves_keys(
    table: &TableDef,
    columns: impl Iterator<Item = ColumnIndex> + Clone,
) -> bool {
    let is_preserved = |key: ColumnIndex| {
        table.columns[usize::from(key)].generated.is_none()
            && columns.clone().all(|column| column != key)
    };
    table.primary_key.iter().all(|key| is_preserved(*key))
        && table.indexes.iter().all(|index| index.entry_columns().all(is_preserved))
}

impl Prepared {
    /// Returns whether a `WITH` query of this statement changes rows.
    pub fn has_modifying_cte(&self) -> bool {
        self.subqueries.iter().any(|subquery| !matches!(subquery.plan, Plan::Query(_)))
    }

    /// Returns whether `source`, a plan of this statement, has no joins, and therefore finds each
    /// row of its table at most once.
    pub fn yields_rows_once(&self, source: &Physical) -> bool {
        match source {
            Physical::Scan(_) => true,
            Physical::Filter { input, .. }
            | Physical::Project { input, .. }
            | Physical::LockRows { input, .. } => self.yields_rows_once(input),
            // In the source of a write, an `Append` with no join above it combines the target's
            // partitions, whose rows are disjoint.
            Physical::Append { left, right } => {
                self.yields_rows_once(left) && self.yields_rows_once(right)
            }
            Physical::CteScan(scan) => {
                let part = self.procedural.as_ref().zip(scan.param.checked_sub(PART_PARAM));
                let source =
                    part.and_then(|(procedural, at)| procedural.parts[at].statement.plan.source());
                source.is_some_and(|source| self.yields_rows_once(source))
            }
            _ => false,
        }
    }

    /// Converts an `INSERT` of one row of parameters to one that inserts many such rows. Its
    /// parameters are then `batches` values of type `bytea`, which contain encoded rows whose
    /// columns have the types in [`Prepared::declared_params`]. Returns `None` if the statement has
    /// another form or is procedural, or if it writes to a cold table.
    pub fn with_packed_rows(&self, batches: usize) -> Option<Prepared> {
        let Plan::Insert(insert) = &self.plan else { return None };
        let has_declared_types = self.params == self.declared_params;
        let is_plain = matches!(insert.on_conflict, OnConflict::Error)
            && insert.returning.is_none()
            && !self.writes_cold_rows_to(&insert.table);
        if !is_plain
            || self.procedural.is_some()
            || !self.subqueries.is_empty()
            || !has_declared_types
        {
            return None;
        }
        insert.only_row()?;
        let mut packed = Prepared { params: vec![SqlType::Bytea; batches], ..self.clone() };
        (packed.access.has_packed_rows, packed.access.is_internal) = (true, true);
        Some(packed)
    }

    /// Returns whether the statement is an `INSERT` of the user that only adds rows and runs no
    /// user code.
    pub fn is_plain_insert(&self) -> bool {
        matches!(&self.plan, Plan::Insert(insert) if matches!(insert.on_conflict, OnConflict::Error))
            && self.procedural.is_none()
            && !self.access.is_internal
            && !self.has_modifying_cte()
    }

    /// Returns whether the statement does nothing but read and write rows and advance sequences, so
    /// that it can run before the statements that precede it in a pipeline have been answered.
    pub fn may_run_ahead(&self) -> bool {
        use Plan::{Delete, Insert, Merge, Point, Query, Update};
        let effects = &self.access.effects;
        matches!(self.plan, Point(_) | Query(_) | Insert(_) | Update(_) | Delete(_) | Merge(_))
            && self.procedural.is_none()
            && self.analyze.is_none()
            && effects.session_use != Some(basalt_expr::SessionUse::Changes)
            && !(effects.may_wait || effects.has_lasting_effects || effects.exports_snapshot)
            && !(effects.reads_statement_time || effects.reads_channels || effects.reads_connection)
    }

    /// Returns whether an execution that is undone and repeated cannot be told from a single one.
    /// The only volatile calls that this allows are those that draw the hidden keys of new rows.
    pub fn is_repeatable(&self) -> bool {
        let effects = &self.access.effects;
        !effects.uses_sequences && (!effects.is_volatile || self.draws_only_hidden_keys())
    }

    fn draws_only_hidden_keys(&self) -> bool {
        let Plan::Insert(insert) = &self.plan else { return false };
        let (exprs, input) = match &insert.source {
            Physical::Project { input, exprs } => (exprs.as_slice(), &**input),
            source => (&[][..], source),
        };
        let Physical::Values { rows } = input else { return false };
        let is_key = |expr: &Expr| matches!(expr, Expr::Call { function, .. } if function.oid == basalt_expr::HIDDEN_KEY.oid);
        let all = || rows.iter().flatten().chain(exprs).chain(insert.returning.iter().flatten());
        matches!(insert.on_conflict, OnConflict::Error)
            && insert.policies.is_empty()
            && self.subqueries.is_empty()
            && self.plan.returning_query().is_none()
            && all().any(is_key)
            && all().all(|expr| is_key(expr) || !expr.is_volatile())
    }

    /// Returns whether consecutive executions of this statement have the same effect as one of
    /// [`Prepared::with_parameter_sets`], provided that none of them fails.
    pub fn may_be_merged(&self) -> bool {
        let Plan::Insert(insert) = &self.plan else { return false };
        let (exprs, input) = match &insert.source {
            Physical::Project { input, exprs } => (exprs.as_slice(), &**input),
            source => (&[][..], source),
        };
        let Physical::Values { rows } = input else { return false };
        let has_parameter = |expr: &Expr| {
            let mut is_found = false;
            expr.walk(&mut |node| is_found |= matches!(node, Expr::Param { .. }));
            is_found
        };
        // A batch computes all rows of `Values` before it projects any.
        let is_volatile = |exprs: &[Expr]| exprs.iter().any(Expr::is_volatile);
        let reorders_calls = || is_volatile(&rows[0]) && is_volatile(exprs);
        // Its foreign keys are checked at the end, when a later row could be the parent.
        let mut keys = self.foreign_keys.iter().flat_map(|plan| &plan.keys);
        let returning = insert.returning.as_deref().unwrap_or_default();
        matches!((&rows[..], &insert.on_conflict), ([_], OnConflict::Error))
            && !reorders_calls()
            && !exprs.iter().any(has_parameter)
            && !keys.any(|key| key.child == key.parent)
            && !self.params.is_empty()
            && !is_volatile(returning)
            && !returning.iter().any(has_parameter)
            && self.plan.returning_query().is_none()
            && self.subqueries.is_empty()
            && self.outer_params == 0
            && self.may_run_ahead()
    }

    /// Converts an `INSERT` that [may be merged](Prepared::may_be_merged) to one that inserts a
    /// row for each of `count` consecutive sets of its parameters.
    pub fn with_parameter_sets(&self, count: usize) -> Prepared {
        assert!(self.may_be_merged(), "the statement is not an INSERT of one row");
        let mut batch = Prepared {
            params: self.params.repeat(count),
            basis: Default::default(),
            ..self.clone()
        };
        (batch.access.is_merged, batch.access.is_internal) = (true, true);
        let Plan::Insert(insert) = &mut batch.plan else { unreachable!("it is an INSERT") };
        let values = match &mut insert.source {
            Physical::Project { input, .. } => &mut **input,
            source => source,
        };
        let Physical::Values { rows } = values else { unreachable!("it inserts VALUES") };
        for set in 1..count {
            let mut row = rows[0].clone();
            for expr in &mut row {
                expr.rewrite(&mut |node| {
                    if let Expr::Param { index, .. } = node {
                        *index += set * self.params.len();
                    }
                });
            }
            rows.push(row);
        }
        batch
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
        if scan.access != Access::Full || self.procedural.is_some() || !self.subqueries.is_empty() {
            return None;
        }
        let (spans, buckets) = (vec![Span::default()], Buckets::Listed(buckets.to_vec()));
        scan.access = Access::KeyRange { spans, buckets };
        (page.access.is_page, page.access.is_internal) = (true, true);
        Some(page)
    }
}

impl Insert {
    /// Returns the expression for each column of the table if the source is a single row of
    /// `VALUES`.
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
