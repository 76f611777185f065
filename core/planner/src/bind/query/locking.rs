//! Locking clauses (PostgreSQL manual, "SELECT", "The Locking Clause").
//!
//! A clause marks the scans of the tables that it applies to, including those in views and in
//! subqueries in `FROM`. Their columns are then carried up to a `LockRows` node, which is above the
//! query's filters and sort, and below its limit:
//!
//! ```text
//!   SELECT name FROM job_view ORDER BY due LIMIT 1 FOR UPDATE
//!
//!   Limit 1
//!   └── LockRows job
//!       └── Sort due
//!           └── Project name, due, and the key of job
//!               └── Scan job
//! ```

use basalt_ast::{LockClause, LockStrength, LockWait};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::relation_kind_name;
use basalt_expr::Expr;
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::logical::{Join, JoinKind, LockedTable, OwnChanges, Scan};
use basalt_plan::partition::Routing;
use basalt_plan::{Logical, RowLock, RowLocking, WaitPolicy};

use super::QueryModifiers;
use crate::bind::scope::Scope;
use crate::bind::{Binder, SubqueryBody};

/// A locking clause that applies to the `FROM` items being bound.
pub(in crate::bind) struct LockingClause {
    /// The name after `OF`, or `None` if the clause applies to all items.
    pub of: Option<String>,
    pub locking: RowLocking,
}

impl LockingClause {
    pub fn new(lock: &LockClause) -> LockingClause {
        let mode = match lock.strength {
            LockStrength::KeyShare => RowLock::KeyShare,
            LockStrength::Share => RowLock::Share,
            LockStrength::NoKeyUpdate => RowLock::NoKeyUpdate,
            LockStrength::Update => RowLock::Update,
        };
        let wait = match lock.wait {
            LockWait::Wait => WaitPolicy::Wait,
            LockWait::SkipLocked => WaitPolicy::Skip,
            LockWait::NoWait => WaitPolicy::Fail,
        };
        LockingClause { of: lock.of.clone(), locking: RowLocking { wait, ..mode.into() } }
    }
}

impl Binder<'_> {
    /// Returns how the rows of the `FROM` item `alias` are locked, or `None` if they are not.
    pub(in crate::bind) fn locking_of(&self, alias: &str) -> Option<RowLocking> {
        let applies = |clause: &&LockingClause| clause.of.as_ref().is_none_or(|of| of == alias);
        let clauses = self.locking_clauses.iter().filter(applies);
        clauses.map(|clause| clause.locking).reduce(RowLocking::strongest)
    }

    /// Fails with `0A000` if a locking clause applies to the query being bound, whose rows are not
    /// those of tables because of `construct`.
    pub(super) fn reject_locking_with(&self, construct: &str) -> SqlResult<()> {
        let Some(clause) = self.locking_clauses.first() else { return Ok(()) };
        Err(not_lockable(clause.locking, &format!("is not allowed with {construct}")))
    }

    /// Fails with `0A000` if a locking clause names `alias`, which refers to a CTE.
    pub(super) fn reject_locking_of_cte(&self, alias: &str) -> SqlResult<()> {
        match self.locking_clauses.iter().find(|clause| clause.of.as_deref() == Some(alias)) {
            Some(clause) => Err(not_lockable(clause.locking, "cannot be applied to a WITH query")),
            None => Ok(()),
        }
    }

    /// Checks the locking clauses of a `SELECT` against its `FROM` items in `scope`. Returns
    /// whether it locks its own rows, instead of locking none or leaving that to an enclosing
    /// query.
    pub(super) fn check_locking(
        &self,
        scope: &Scope,
        modifiers: QueryModifiers<'_>,
    ) -> SqlResult<bool> {
        for LockingClause { of, locking } in &self.locking_clauses {
            if let Some(name) = of.as_ref().filter(|name| scope.table(None, name).is_none()) {
                let clause = locking.mode.clause();
                let message =
                    format!("relation \"{name}\" in {clause} clause not found in FROM clause");
                return Err(SqlError::new(SqlState::UndefinedTable, message));
            }
        }
        self.locks_own_rows(modifiers)
    }

    /// Returns whether the query with these `modifiers` needs a `LockRows` node. The clause of an
    /// enclosing query must lock below a limit, so that skipped rows do not count toward it.
    pub(super) fn locks_own_rows(&self, modifiers: QueryModifiers<'_>) -> SqlResult<bool> {
        let skips = |clause: &LockingClause| clause.locking.wait == WaitPolicy::Skip;
        if modifiers.with_ties && self.locking_clauses.iter().any(skips) {
            let message = "SKIP LOCKED and WITH TIES options cannot be used together";
            return Err(SqlError::new(SqlState::SyntaxError, message));
        }
        let is_limited = modifiers.limit.is_some() || modifiers.offset.is_some();
        Ok(!modifiers.locks.is_empty() || is_limited && !self.locking_clauses.is_empty())
    }

    /// Marks `plan`, the scan of a table in `FROM`, if a locking clause applies to it.
    ///
    /// # Errors
    /// `42809` for a sequence or a materialized view.
    pub(super) fn mark_locked_scan(&self, plan: &mut Logical) -> SqlResult<()> {
        let Logical::Scan(Scan { relation: Relation::Table(table), alias, locking, .. }) = plan
        else {
            return Ok(());
        };
        *locking = self.locking_of(alias);
        if locking.is_some() && !crate::bind::privileges::is_lockable(table) {
            let kind = relation_kind_name(table);
            let message = format!("cannot lock rows in {kind} \"{}\"", table.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        Ok(())
    }

    /// Returns a plan that yields the rows of `plan`, and locks the rows of the marked scans from
    /// which each is derived.
    pub(super) fn lock_rows(&self, mut plan: Logical) -> SqlResult<Logical> {
        let width = plan.width();
        let mut tables = expose(&mut plan, self.context.catalog)?;
        if !tables.is_empty() {
            let follows_changes = self.subqueries.iter().any(|subquery| {
                matches!(subquery.body, SubqueryBody::Dml { is_referenced: true, .. })
            });
            let own_changes =
                if follows_changes { OwnChanges::All } else { OwnChanges::OfOtherStatements };
            tables.iter_mut().for_each(|locked| locked.own_changes = own_changes);
            plan = Logical::LockRows { input: Box::new(plan), tables };
        }
        if plan.width() > width {
            project(&mut plan, 0..width);
        }
        Ok(plan)
    }
}

fn not_lockable(locking: RowLocking, reason: &str) -> SqlError {
    SqlError::new(SqlState::FeatureNotSupported, format!("{} {reason}", locking.mode.clause()))
}

fn project(plan: &mut Logical, columns: impl Iterator<Item = usize>) {
    let types = plan.types();
    let exprs = columns.map(|at| Expr::column(at, types[at])).collect();
    let input = Box::new(std::mem::replace(plan, Logical::one_row()));
    *plan = Logical::Project { input, exprs };
}

/// Makes `plan` output the columns of its marked scans that no node locks yet, and returns their
/// positions. Columns are only appended.
fn expose(plan: &mut Logical, catalog: &dyn Catalog) -> SqlResult<Vec<LockedTable>> {
    match plan {
        Logical::Scan(Scan {
            relation: Relation::Table(table), locking: Some(locking), ..
        }) => Ok(vec![LockedTable::at(0, table, Routing::of(table, catalog)?, *locking)]),
        Logical::Filter { input, .. }
        | Logical::Barrier { input }
        | Logical::Limit { input, .. } => expose(input, catalog),
        Logical::Sort { input, .. } => {
            let mut tables = expose(input, catalog)?;
            tables.iter_mut().for_each(|table| table.locking.is_ordered = true);
            Ok(tables)
        }
        Logical::Project { input, exprs } => {
            let mut tables = expose(input, catalog)?;
            let types = input.types();
            for position in tables.iter_mut().flat_map(LockedTable::positions_mut) {
                let is_same = |expr: &Expr| match expr {
                    Expr::Column { index, ty, .. } => index == position && *ty == types[*index],
                    _ => false,
                };
                *position = exprs.iter().position(is_same).unwrap_or_else(|| {
                    exprs.push(Expr::column(*position, types[*position]));
                    exprs.len() - 1
                });
            }
            Ok(tables)
        }
        Logical::Join(_) | Logical::Mark(_) | Logical::ProjectSet(_) | Logical::Window { .. } => {
            expose_extended(plan, catalog)
        }
        // These have no marked scans, or lock them already.
        Logical::Scan(_)
        | Logical::Series(_)
        | Logical::CteScan(_)
        | Logical::RecursiveCte(_)
        | Logical::Values { .. }
        | Logical::Aggregate(_)
        | Logical::Distinct { .. }
        | Logical::SetOperation { .. }
        | Logical::Alternatives { .. }
        | Logical::LockRows { .. } => Ok(Vec::new()),
    }
}

/// Implements [`expose`] for a node that outputs the columns of its first input, followed by
/// others.
fn expose_extended(plan: &mut Logical, catalog: &dyn Catalog) -> SqlResult<Vec<LockedTable>> {
    let first = plan.inputs_mut().swap_remove(0);
    let start = first.width();
    let mut tables = expose(first, catalog)?;
    let added = start..first.width();
    if let Logical::Join(Join { kind, right, on, .. }) = plan {
        for condition in on {
            condition.rewrite(&mut |part| match part {
                Expr::Column { index, .. } if *index >= start => *index += added.len(),
                _ => {}
            });
        }
        let mut others = expose(right, catalog)?;
        others.iter_mut().flat_map(LockedTable::positions_mut).for_each(|at| *at += added.end);
        let first_nullable = match kind {
            JoinKind::Full => 0,
            JoinKind::Left => tables.len(),
            _ => usize::MAX,
        };
        tables.append(&mut others);
        // A skipped row would look like a missing match.
        let mut nullable = tables.iter().skip(first_nullable);
        if let Some(table) = nullable.find(|table| table.locking.wait == WaitPolicy::Skip) {
            let reason = "cannot be applied to the nullable side of an outer join";
            return Err(not_lockable(table.locking, reason));
        }
    }
    if !added.is_empty() {
        let width = plan.width();
        project(plan, (0..start).chain(added.end..width).chain(added.clone()));
        for position in tables.iter_mut().flat_map(LockedTable::positions_mut) {
            if added.contains(position) {
                *position += width - added.end;
            } else if *position >= added.end {
                *position -= added.len();
            }
        }
    }
    Ok(tables)
}
