//! Binding of `MERGE`.
//!
//! The source is left-joined to the target table. For each joined row, the first `WHEN` clause that
//! applies determines the action.
//!
//! ```text
//!   MERGE INTO stock t USING delivery s ON t.id = s.id WHEN MATCHED … WHEN NOT MATCHED …
//!
//!   Left join  t.id = s.id       columns of s, then columns of t (NULL if not matched)
//!   ├── Scan s
//!   └── Scan t
//! ```

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::logical::{Join, JoinKind};
use basalt_plan::{Logical, MergeAction, MergeClause, RowCheckStep};
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableRef;
use sqlparser::ast::{self, MergeClauseKind, MergeInsertKind, MergeUpdateKind, TableWithJoins};

use super::foreign_key::DmlKind;
use super::scope::Scope;
use super::updatable_view::DmlTarget;
use super::{Binder, ExprBinder};

/// A bound `MERGE` statement, whose source is still a logical plan.
#[derive(Clone, Debug)]
pub struct BoundMerge {
    pub table: TableRef,
    pub source: Logical,
    /// The index of the target table's first column in the rows of `source`.
    pub target_offset: usize,
    pub checks: Vec<RowCheckStep>,
    pub clauses: Vec<MergeClause>,
}

impl Binder<'_> {
    pub(super) fn merge(&mut self, merge: &ast::Merge) -> SqlResult<BoundMerge> {
        if merge.output.is_some() {
            return Err(SqlError::unsupported("OUTPUT"));
        }
        let (target, alias) = self.target_factor(&merge.table, "merge into")?;
        if target.is_view() {
            return Err(SqlError::unsupported("MERGE into a view"));
        }
        let table = target.table.clone();
        self.access.read(table.id);
        let from = TableWithJoins { relation: merge.source.clone(), joins: Vec::new() };
        let (source, source_scope) = self.table_list(&[from])?;
        let (target, target_scope) = self.target_rows(&target, alias)?;
        let target_offset = source.width();
        let mut scope = source_scope.clone();
        scope.append(target_scope)?;
        let mut at = ExprBinder::new(&scope, "JOIN/ON");
        let on = self.condition(&merge.on, &mut at)?.conjuncts();
        at.reject_marks()?;
        let source = Logical::Join(Join::new(JoinKind::Left, source, target, on));
        let mut clauses = Vec::with_capacity(merge.clauses.len());
        for clause in &merge.clauses {
            let clause = self.merge_clause(clause, &table, &source_scope, &scope)?;
            let leaves_reachable = |earlier: &MergeClause| {
                earlier.is_matched != clause.is_matched || earlier.condition.is_some()
            };
            if !clauses.iter().all(leaves_reachable) {
                let message = "unreachable WHEN clause specified after unconditional WHEN clause";
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            clauses.push(clause);
        }
        let checks = RowCheckStep::for_table(&table)?;
        Ok(BoundMerge { table, source, target_offset, checks, clauses })
    }

    /// Binds one `WHEN` clause of a `MERGE`. `source_scope` has the source alone, for
    /// `NOT MATCHED`, and `joined_scope` has the source followed by the target, for `MATCHED`.
    fn merge_clause(
        &mut self,
        clause: &ast::MergeClause,
        table: &TableRef,
        source_scope: &Scope,
        joined_scope: &Scope,
    ) -> SqlResult<MergeClause> {
        let is_matched = match clause.clause_kind {
            MergeClauseKind::Matched => true,
            MergeClauseKind::NotMatched => false,
            MergeClauseKind::NotMatchedByTarget | MergeClauseKind::NotMatchedBySource => {
                return Err(SqlError::unsupported(clause.clause_kind));
            }
        };
        let scope = if is_matched { joined_scope } else { source_scope };
        let mut at = ExprBinder::new(scope, "MERGE WHEN conditions");
        let condition = match &clause.predicate {
            Some(condition) => Some(self.condition(condition, &mut at)?),
            None => None,
        };
        let target = DmlTarget::from_table(table.clone());
        let action = match &clause.action {
            ast::MergeAction::DoNothing { .. } => {
                self.require_change(&target, Privileges::SELECT);
                MergeAction::Nothing
            }
            ast::MergeAction::Delete { .. } => {
                self.require_change(&target, Privileges::DELETE);
                self.changes.push((table.clone(), DmlKind::Delete));
                MergeAction::Delete
            }
            ast::MergeAction::Update(update) => {
                let MergeUpdateKind::Set(assignments) = &update.kind else {
                    return Err(SqlError::unsupported("UPDATE SET *"));
                };
                if update.update_predicate.is_some() || update.delete_predicate.is_some() {
                    return Err(SqlError::unsupported("WHERE in an action of MERGE"));
                }
                let assignments = self.assignments(table, assignments, &mut at)?;
                self.require_updates(&target, &assignments);
                let assigned = assignments.iter().map(|(column, _)| *column).collect();
                self.changes.push((table.clone(), DmlKind::Update(assigned)));
                MergeAction::Update(assignments)
            }
            ast::MergeAction::Insert(insert) => {
                let MergeInsertKind::Values(values) = &insert.kind else {
                    return Err(SqlError::unsupported("INSERT ROW"));
                };
                if insert.insert_predicate.is_some() {
                    return Err(SqlError::unsupported("WHERE in an action of MERGE"));
                }
                let [row] = values.rows.as_slice() else {
                    return Err(SqlError::new(
                        SqlState::SyntaxError,
                        "INSERT in MERGE must specify exactly one row",
                    ));
                };
                self.require_change(&target, Privileges::INSERT);
                self.changes.push((table.clone(), DmlKind::Insert));
                let row = self.merge_insert_row(table, &insert.columns, &row.content, &mut at)?;
                MergeAction::Insert(row)
            }
        };
        at.reject_marks()?;
        Ok(MergeClause { is_matched, condition, action })
    }
}
