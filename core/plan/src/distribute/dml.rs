//! The placement of `INSERT … SELECT`, `UPDATE` and `DELETE`.
//!
//! The owners of the target rows execute the statement if each of them can check all constraints
//! by itself. That requires that rows stay in their buckets, that unique keys include the
//! distribution key, and that foreign keys link co-located rows or reference a global table.
//! Otherwise the source rows are gathered, and the coordinator computes and routes the writes.

use basalt_base::TierBuckets;
use basalt_expr::Expr;
use basalt_types::schema::{ColumnIndex, Deferral, IndexDef, TableDef};

use super::partitioning::{distribution_key, hashes_alike};
use super::planner::{Demand, Planner, gather, repartition};
use super::shipping::Mobility;
use crate::foreign_key::{FkAction, FkConstraint, ForeignKeyPlan};
use crate::physical::Physical;
use crate::{OnConflict, Plan, Prepared, RowCheckStep};

/// The parts of a DML plan that decide where it can run.
struct Modification<'p> {
    table: &'p TableDef,
    assignments: &'p [(ColumnIndex, Expr)],
    checks: &'p [RowCheckStep],
    /// The remaining expressions, such as those of `RETURNING`.
    exprs: Vec<&'p Expr>,
    /// Whether the plan only updates existing rows.
    is_update: bool,
}

impl<'p> Modification<'p> {
    fn of(plan: &'p Plan) -> Option<Modification<'p>> {
        let (table, checks, policies, returning) = match plan {
            Plan::Insert(plan) => {
                (&plan.table, &plan.checks[..], &plan.policies[..], &plan.returning)
            }
            Plan::Update(plan) => {
                (&plan.table, &plan.checks[..], &plan.policies[..], &plan.returning)
            }
            Plan::Delete(plan) => (&plan.table, &[][..], &[][..], &plan.returning),
            _ => return None,
        };
        let mut exprs: Vec<&Expr> = returning.iter().flatten().collect();
        for policy in policies {
            exprs.push(policy.condition()?);
        }
        let assignments = match plan {
            Plan::Update(plan) => &plan.assignments[..],
            Plan::Insert(plan) => match &plan.on_conflict {
                OnConflict::Update(update) => {
                    exprs.extend(&update.condition);
                    &update.assignments[..]
                }
                OnConflict::Error | OnConflict::Nothing(_) => &[],
            },
            _ => &[],
        };
        let is_update = matches!(plan, Plan::Update(_));
        Some(Modification { table, assignments, checks, exprs, is_update })
    }

    /// Returns whether the statement may give `column` a value other than the source row's.
    fn may_change(&self, column: ColumnIndex) -> bool {
        self.table.columns[usize::from(column)].generated.is_some()
            || self.assignments.iter().any(|(assigned, _)| *assigned == column)
    }

    /// Returns whether each row's owner can compute and check its new version.
    fn is_local(&self) -> bool {
        let distribution = self.table.distribution_columns();
        let indexed = self.table.indexes.iter().flat_map(IndexDef::entry_columns);
        let mut keys = indexed.chain(self.table.primary_key.iter().copied());
        let keeps_keys = self.is_update && !keys.any(|column| self.may_change(column));
        let assigned = self.assignments.iter().map(|(_, value)| value);
        !distribution.is_empty()
            && !distribution.iter().any(|column| self.may_change(*column))
            && (keeps_keys || has_local_entries(self.table))
            && are_mobile(self.checks)
            && Mobility::of_exprs(assigned.chain(self.exprs.iter().copied()))
                <= Mobility::OncePerRow
    }
}

impl Prepared {
    /// Returns whether the target table, and all tables that its foreign keys involve, are global
    /// or are stored in `tier`.
    pub(super) fn writes_within(&self, tier: TierBuckets) -> bool {
        let target = Modification::of(&self.plan).map(|modification| modification.table);
        let related = self.foreign_keys.iter().flat_map(|plan| &plan.tables);
        let mut tables = target.into_iter().chain(related.map(|related| &*related.table));
        tables.all(|table| table.is_global() || table.buckets() == tier)
    }
}

impl Planner<'_> {
    /// Plans the main query or DML plan of `prepared`.
    pub fn place_statement(&self, prepared: &mut Prepared) {
        let key = self.remote_write_key(prepared);
        let Some(source) = prepared.plan.source_mut() else { return };
        let mut rows = self.place(source, &Demand::All);
        let at_owners = key.zip(rows.locus.partitioning()).map(|(key, by)| (by.is_by(&key), key));
        match at_owners {
            Some((true, _)) => {}
            Some((false, key)) if self.may_repartition() => repartition(source, &mut rows, key),
            _ => return gather(source, &mut rows, &Demand::All),
        }
        prepared.access.writes_at_owners = true;
    }

    /// Returns the target table's distribution key over a source row, or `None` unless the owners
    /// of the target rows can execute the statement.
    fn remote_write_key(&self, prepared: &Prepared) -> Option<Vec<Expr>> {
        let modification = Modification::of(&prepared.plan)?;
        let (target, references) = (modification.table, prepared.foreign_keys.as_deref());
        let related = || references.iter().flat_map(|plan| &plan.tables);
        let is_locally_written = |id| {
            let mut same = related().filter(|related| related.table.id == id).peekable();
            let is_local = |table: &TableDef| {
                let is_computed =
                    |at: &ColumnIndex| table.columns[usize::from(*at)].generated.is_some();
                has_local_entries(table) && !table.distribution_columns().iter().any(is_computed)
            };
            // A referential action may change any row of a related table, including the target.
            let has_actions =
                references.is_some_and(|plan| plan.keys.iter().any(FkConstraint::has_actions));
            id == target.id && !has_actions
                || same.peek().is_some() && same.all(|related| is_local(&related.table))
        };
        // A fragment names only one arbiter.
        let has_several_arbiters = matches!(&prepared.plan, Plan::Insert(insert)
            if insert.conflict_target(false).and_then(|target| target.arbiters).is_some_and(|keys| keys.has_several()));
        // The leaves of a partitioned table have distribution keys of their own.
        let is_local = self.layout.allows_remote_writes
            && !has_several_arbiters
            && prepared.routings.is_empty()
            && prepared.plan.row_queries().next().is_none()
            && prepared.subqueries.iter().all(|subquery| matches!(subquery.plan, Plan::Query(_)))
            && modification.is_local()
            && prepared.access.relations.writes.iter().copied().all(is_locally_written)
            && related().all(|related| are_mobile(&related.checks))
            && references
                .is_none_or(|plan| plan.keys.iter().all(|key| self.is_local_key(plan, key)));
        is_local.then(|| distribution_key(target))
    }

    /// Returns whether a replica set can enforce the foreign `key` of `plan` on its own rows.
    fn is_local_key(&self, plan: &ForeignKeyPlan, key: &FkConstraint) -> bool {
        let (child, parent) = (&plan.tables[key.child].table, &plan.tables[key.parent].table);
        let (own, referenced) = (child.distribution_columns(), parent.distribution_columns());
        let ty = |table: &TableDef, column: &ColumnIndex| table.columns[usize::from(*column)].ty;
        let is_linked = |(own, referenced): (&ColumnIndex, &ColumnIndex)| {
            key.columns.iter().zip(&key.referenced).any(|pair| pair == (own, referenced))
                && hashes_alike(ty(child, own), ty(parent, referenced))
        };
        let has_local_parent = match referenced {
            [] => self.layout.copies_global_tables && !key.may_lose_parents,
            _ => own.len() == referenced.len() && own.iter().zip(referenced).all(is_linked),
        };
        // SET NULL and SET DEFAULT would move the child to another bucket.
        let sets_columns =
            [&key.on_delete, &key.on_update].iter().any(|a| matches!(a, FkAction::Set(_)));
        has_local_parent
            && key.partitions.is_none()
            && key.deferral == Deferral::NotDeferrable
            && !(key.may_lose_parents && sets_columns)
            && is_portable(&mut key.children.clone())
    }
}

/// Returns whether the index entries of a row of `table` are always in the row's bucket.
fn has_local_entries(table: &TableDef) -> bool {
    !table.indexes.iter().any(|index| index.spans_buckets_of(table))
}

fn are_mobile(checks: &[RowCheckStep]) -> bool {
    Mobility::of_exprs(checks.iter().map(|check| &check.condition)) <= Mobility::OncePerRow
}

/// Returns whether `plan` depends on nothing of the session. It runs with parameters of its own, so
/// it cannot use values that are sent with the fragment.
fn is_portable(plan: &mut Physical) -> bool {
    // The entries of a global index are on other replica sets.
    if matches!(plan, Physical::Scan(scan) if scan.access.uses_global_index()) {
        return false;
    }
    let mut uses_session = Mobility::of_node(plan) != Mobility::Anywhere;
    for expr in plan.exprs_mut() {
        expr.walk(&mut |part| {
            uses_session |= part.depends_on_session() && !matches!(part, Expr::Param { .. });
        });
    }
    !uses_session && plan.inputs_mut().into_iter().all(is_portable)
}
