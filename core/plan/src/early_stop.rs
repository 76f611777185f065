//! The work that a plan can leave undone if its consumer stops early.
//!
//! PostgreSQL computes rows on demand. A `LIMIT`, an `EXISTS` or a cursor that reads only some rows
//! therefore also determines which rows are locked. That holds through *streaming* operators, which
//! produce each output row from one input row. Below a join, it depends on the plan.

use basalt_base::TierBuckets;
use basalt_expr::{Expr, SessionUse};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType};

use crate::logical::{LockedTable, OwnChanges};
use crate::lower::add_limit;
use crate::physical::{Access, Buckets, LockPhase, TableScan};
use crate::procedural::PART_PARAM;
use crate::{Logical, Physical, Plan, Prepared, SubqueryKind};

impl Logical {
    /// Returns the input of a streaming operator, or `None` for any other.
    pub fn streamed_input(&self) -> Option<&Logical> {
        match self {
            Logical::Project { input, .. }
            | Logical::Filter { input, .. }
            | Logical::Barrier { input }
            | Logical::Limit { input, .. }
            | Logical::LockRows { input, .. } => Some(input),
            Logical::Mark(mark) => Some(&mark.input),
            _ => None,
        }
    }

    /// Returns whether the plan locks rows as they are read from it.
    pub fn locks_on_demand(&self) -> bool {
        matches!(self, Logical::LockRows { .. })
            || self.streamed_input().is_some_and(Logical::locks_on_demand)
    }

    /// Returns whether the plan has a locking clause that omits the rows changed by a `WITH` query.
    pub fn locks_after_changes(&mut self) -> bool {
        let follows_changes = |locked: &LockedTable| locked.own_changes == OwnChanges::All;
        matches!(self, Logical::LockRows { tables, .. } if tables.iter().any(follows_changes))
            || self.inputs_mut().into_iter().any(Logical::locks_after_changes)
    }
}

impl Physical {
    /// Returns the input of a streaming operator, or `None` for any other.
    pub fn streamed_input(&self) -> Option<&Physical> {
        match self {
            Physical::Project { input, .. }
            | Physical::Filter { input, .. }
            | Physical::Limit { input, .. }
            | Physical::LockRows { input, .. } => Some(input),
            Physical::Mark(mark) => Some(&mark.input),
            _ => None,
        }
    }

    /// Returns a plan for the first `count` rows of this one.
    #[must_use]
    pub fn first_rows(self, count: u64) -> Physical {
        let count = Datum::Int8(i64::try_from(count).unwrap_or(i64::MAX));
        add_limit(self, Some(Expr::constant(count, SqlType::Int8)), None)
    }

    /// Returns a plan that locks the `tables` of `rows`, which an earlier statement has read, and
    /// outputs the statuses that `phase` describes.
    pub fn recheck(rows: &[Vec<Datum>], tables: &[LockedTable], phase: LockPhase) -> Physical {
        let constant = |value: &Datum| Expr::constant(value.clone(), SqlType::Unknown);
        let rows = rows.iter().map(|row| row.iter().map(constant).collect()).collect();
        let input = Box::new(Physical::Values { rows });
        Physical::LockRows { input, tables: tables.to_vec(), top: None, phase }
    }

    /// Returns whether the plan reads the CTE `param` to its end. `may_stop` tells whether the
    /// plan's own consumer may stop early.
    fn exhausts(&self, param: usize, may_stop: bool) -> bool {
        if let Physical::CteScan(scan) = self {
            return scan.param == param && !may_stop;
        }
        let may_stop = may_stop || matches!(self, Physical::Limit { limit: Some(_), .. });
        let is_streamed = |input| self.streamed_input().is_some_and(|own| std::ptr::eq(own, input));
        self.inputs().into_iter().any(|input| input.exhausts(param, may_stop && is_streamed(input)))
    }
}

/// Returns the tier and the distribution key of the only bucket that `scan` reads, if it has one.
fn bucket_key(scan: &TableScan) -> Option<(TierBuckets, Vec<&Expr>)> {
    let key = match &scan.access {
        Access::Get { keys } if scan.access.is_point() => {
            let value = |column| scan.table.primary_key.iter().position(|key| key == column);
            let positions = scan.table.distribution_columns().iter().map(value);
            positions.map(|at| keys[0].get(at?)).collect::<Option<_>>()?
        }
        Access::KeyRange { buckets: Buckets::One(key), .. }
        | Access::Index { buckets: Buckets::One(key), .. }
        | Access::Inverted { buckets: Buckets::One(key), .. } => key.iter().collect(),
        _ => return None,
    };
    Some((scan.table.buckets(), key))
}

impl Prepared {
    /// Returns whether the statement is a query that calls user code, locks rows or uses its
    /// session, so that it can matter which of its rows are computed, and when.
    pub fn depends_on_demand(&self) -> bool {
        let Plan::Query(plan) = &self.plan else { return false };
        let uses_session = match self.access.effects.session_use {
            None => false,
            // Policies often read a setting, but a condition is not evaluated on demand.
            Some(SessionUse::Reads) => {
                std::iter::successors(Some(plan), |plan| plan.streamed_input()).any(|plan| {
                    let Physical::Project { exprs, .. } = plan else { return false };
                    exprs.iter().any(Expr::uses_session)
                })
            }
            Some(_) => true,
        };
        (uses_session
            || self.procedural.is_some() && self.access.effects.is_volatile
            || self.access.locks_any_rows())
            && self.access.relations.direct_writes.is_empty()
    }

    /// Returns whether all scans, apart from those of the tables for which `is_local` holds, are
    /// confined to one bucket that the query reads before it outputs a row.
    pub fn stays_in_first_bucket(&self, is_local: impl Fn(&TableDef) -> bool) -> bool {
        let nodes = std::iter::successors(self.plan.source(), |node| match node {
            // Such a filter can skip its input.
            Physical::Filter { condition, .. } if !condition.reads_columns() => None,
            node => node.inputs().first().copied(),
        });
        let first = match nodes.last() {
            Some(Physical::Scan(scan)) if !is_local(&scan.table) => bucket_key(scan),
            _ => None,
        };
        let mut others = self.scans().filter(|scan| !is_local(&scan.table));
        others.all(|scan| first.is_some() && bucket_key(scan) == first)
    }

    /// Returns whether `plan`, which belongs to this statement, locks rows as they are read from
    /// it.
    pub fn locks_on_demand(&self, plan: &Physical) -> bool {
        let Physical::CteScan(scan) = plan else {
            return matches!(plan, Physical::LockRows { .. })
                || plan.streamed_input().is_some_and(|input| self.locks_on_demand(input));
        };
        let parts = self.procedural.as_ref().map_or(&[][..], |procedural| &procedural.parts);
        if let Some(part) = scan.param.checked_sub(PART_PARAM).and_then(|at| parts.get(at)) {
            // The CTEs of a part have the numbers of the procedural statement, and are read
            // completely.
            let source = part.statement.plan.source().filter(|_| part.inputs.is_empty());
            return source.is_some_and(|source| part.statement.locks_on_demand(source));
        }
        let cte = scan.param.checked_sub(self.params.len()).and_then(|at| self.subqueries.get(at));
        cte.is_some_and(|cte| matches!(&cte.plan, Plan::Query(plan) if self.locks_on_demand(plan)))
    }

    /// Returns the parameter numbers of the materialized CTEs that lock rows, and that no scan is
    /// certain to read to the end.
    pub fn partly_read_locking_ctes(&self) -> Vec<usize> {
        if !self.access.locks_any_rows() {
            return Vec::new();
        }
        let is_exhausted = |param: usize| {
            let others = self.subqueries.iter().map(|subquery| (&subquery.plan, subquery.kind));
            let mut parts = self.procedural.iter().flat_map(|procedural| &procedural.parts);
            others.chain([(&self.plan, SubqueryKind::Rows)]).any(|(plan, kind)| {
                plan.source().is_some_and(|plan| plan.exhausts(param, kind == SubqueryKind::Exists))
            }) || parts.any(|part| part.inputs.contains(&param))
        };
        let mut found = Vec::new();
        for (param, subquery) in (self.params.len()..).zip(&self.subqueries) {
            if let (Plan::Query(plan), SubqueryKind::Rows) = (&subquery.plan, subquery.kind)
                && self.locks_on_demand(plan)
                && !is_exhausted(param)
            {
                found.push(param);
            }
        }
        found
    }
}
