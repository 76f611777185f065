//! The work that a plan can leave undone if its consumer stops early.
//!
//! PostgreSQL computes rows on demand. A `LIMIT`, an `EXISTS` or a cursor that reads only some rows
//! therefore also determines which rows are locked. That holds through *streaming* operators, which
//! produce each output row from one input row. Below a join, it depends on the plan.

use basalt_base::TierBuckets;
use basalt_expr::{Expr, SessionUse};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType};

use crate::logical::{CteScan, LockedTable, OwnChanges};
use crate::lower::add_limit;
use crate::physical::{Access, Buckets, LockPhase, TableScan};
use crate::procedural::PART_PARAM;
use crate::session_inputs::reads_roles;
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

    /// Returns the source of the rows that the projections and filters at the top of the plan
    /// process.
    pub fn below_projections(&self) -> &Physical {
        match self {
            Physical::Project { input, .. } | Physical::Filter { input, .. } => {
                input.below_projections()
            }
            source => source,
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

/// Returns whether `expr` calls a built-in function that uses the session or its roles.
fn reads_session(expr: &Expr) -> bool {
    expr.uses_session() || expr.has_call(reads_roles)
}

/// Returns the tier and the distribution key of the only bucket that `scan` reads, if it has one.
pub(crate) fn bucket_key(scan: &TableScan) -> Option<(TierBuckets, Vec<&Expr>)> {
    let key = match &scan.access {
        Access::Get { keys } if scan.access.is_point() => {
            let value = |column| scan.table.primary_key.iter().position(|key| key == column);
            let positions = scan.table.distribution_columns().iter().map(value);
            positions.map(|at| keys[0].get(at?)).collect::<Option<_>>()?
        }
        Access::KeyRange { buckets: Buckets::One(key), .. }
        | Access::Index { buckets: Buckets::One(key), .. }
        | Access::Nearest { buckets: Buckets::One(key), .. }
        | Access::Inverted { buckets: Buckets::One(key), .. } => key.iter().collect(),
        _ => return None,
    };
    Some((scan.table.buckets(), key))
}

impl Prepared {
    /// Returns whether the statement is a query that calls a routine, locks rows or uses its
    /// session, so that it can matter which of its rows are computed, and when.
    pub fn depends_on_demand(&self) -> bool {
        let (Plan::Query(plan), effects) = (&self.plan, &self.access.effects) else { return false };
        // Policies often read a setting, but in a condition that is evaluated only once.
        let outputs_setting = || {
            // A lazy plan computes the select list after a sort that has the order of a key.
            let mut nodes = std::iter::successors(Some(plan), |plan| match plan {
                Physical::Sort { input, .. } => Some(&**input),
                _ => plan.streamed_input(),
            });
            nodes.any(|plan| {
                let Physical::Project { exprs, .. } = plan else { return false };
                exprs.iter().any(reads_session)
            })
        };
        (self.has_effects_on_demand()
            || effects.inlines_volatile_query
            || effects.calls_stable_routine
            || outputs_setting())
            && self.access.relations.direct_writes.is_empty()
            && self.analyze.is_none()
    }

    /// Returns whether computing a row of the query can lock rows or have another side effect.
    pub fn has_effects_on_demand(&self) -> bool {
        let effects = &self.access.effects;
        effects.calls_volatile_routine
            || effects.uses_sequences
            || effects.may_wait
            || effects.session_use > Some(SessionUse::Reads)
            || self.access.locks_any_rows()
    }

    /// Returns whether the query [depends on demand](Prepared::depends_on_demand), and may have
    /// work left after its first `count` rows with the parameters `params`.
    pub fn has_work_after(&self, count: usize, params: &[Datum]) -> bool {
        let Some(plan) = self.plan.source().filter(|_| self.depends_on_demand()) else {
            return false;
        };
        count == 0
            || !self.has_at_most(plan, count, params)
                && (self.access.effects.inlines_volatile_query
                    || self.works_per_row(&mut plan.clone()))
    }

    /// Returns whether `plan`, which belongs to this statement, is certain to have at most `count`
    /// rows. `count` is not 0.
    fn has_at_most(&self, plan: &Physical, count: usize, params: &[Datum]) -> bool {
        let is_within = |limit: &Expr| {
            let value = match limit {
                Expr::Param { index, .. } => params.get(*index),
                limit => limit.as_constant(),
            };
            matches!(value, Some(Datum::Int8(limit)) if limit.unsigned_abs() <= count as u64)
        };
        match plan {
            Physical::Values { rows } => rows.len() <= count,
            Physical::Scan(scan) => scan.access.is_point(),
            Physical::Aggregate(node) => node.keys.is_empty() && node.sets.is_none(),
            Physical::Limit { limit: Some(limit), .. } if is_within(limit) => true,
            Physical::Sort { input, .. } => self.has_at_most(input, count, params),
            Physical::CteScan(scan) => match self.producer_of(scan) {
                Some((owner, Plan::Query(source))) => owner.has_at_most(source, count, &[]),
                other => matches!(other, Some((_, Plan::Point(_)))),
            },
            _ => plan.streamed_input().is_some_and(|input| self.has_at_most(input, count, params)),
        }
    }

    /// Returns whether `plan`, which belongs to this statement, locks rows or makes calls after it
    /// has returned its first row.
    fn works_per_row(&self, plan: &mut Physical) -> bool {
        let is_call =
            |expr: &Expr| expr.calls_user_code() || expr.has_side_effects() || reads_session(expr);
        match &*plan {
            _ if self.has_at_most(plan, 1, &[]) => return false,
            Physical::ProjectSet(expand) if self.has_at_most(&expand.input, 1, &[]) => {
                return false;
            }
            Physical::Aggregate(_) => return false,
            Physical::LockRows { .. } => return true,
            Physical::CteScan(scan) => {
                let Some((owner, Plan::Query(source))) = self.producer_of(scan) else {
                    return false;
                };
                return owner.works_per_row(&mut source.clone());
            }
            _ => {}
        }
        plan.exprs_mut().into_iter().any(|expr| is_call(expr))
            || plan.inputs_mut().into_iter().any(|input| self.works_per_row(input))
    }

    /// Returns the plan of the part or CTE that `scan` reads, and the statement to which it
    /// belongs. Returns `None` for a part that reads CTEs, whose numbers are those of another
    /// statement.
    fn producer_of(&self, scan: &CteScan) -> Option<(&Prepared, &Plan)> {
        if let Some(at) = scan.param.checked_sub(PART_PARAM) {
            let part = self.procedural.as_ref()?.parts.get(at)?;
            return part.inputs.is_empty().then_some((&*part.statement, &part.statement.plan));
        }
        Some((self, &self.subqueries.get(scan.param.checked_sub(self.params.len())?)?.plan))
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
        matches!(self.producer_of(scan), Some((owner, Plan::Query(plan))) if owner.locks_on_demand(plan))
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
