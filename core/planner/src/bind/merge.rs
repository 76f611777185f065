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
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{Join, JoinKind};
use basalt_plan::{Check, Logical, MergeAction, MergeClause};
use basalt_types::schema::TableRef;
use sqlparser::ast::{self, MergeClauseKind, MergeInsertKind, MergeUpdateKind, TableWithJoins};

use super::foreign_key::Change;
use super::scope::Scope;
use super::{At, Binder};

/// A bound `MERGE` statement, whose source is still a logical plan.
#[derive(Clone, Debug)]
pub struct BoundMerge {
    pub table: TableRef,
    pub source: Logical,
    /// The index of the target table's first column in the rows of `source`.
    pub first: usize,
    pub checks: Vec<Check>,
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
        let table = target.table;
        self.touches.read(table.id);
        let from = TableWithJoins { relation: merge.source.clone(), joins: Vec::new() };
        let (source, of_source) = self.table_list(&[from])?;
        let (target, of_target) = self.scan(Relation::Table(table.clone()), alias)?;
        let first = source.width();
        let mut scope = of_source.clone();
        scope.append(of_target)?;
        let mut at = At::new(&scope, "JOIN/ON");
        let on = self.condition(&merge.on, &mut at)?.conjuncts();
        at.no_marks()?;
        let source = Logical::Join(Join::new(JoinKind::Left, source, target, on));
        let mut clauses = Vec::with_capacity(merge.clauses.len());
        for clause in &merge.clauses {
            let clause = self.merge_clause(clause, &table, (&of_source, &scope))?;
            let is_reached = |before: &MergeClause| {
                before.is_matched != clause.is_matched || before.condition.is_some()
            };
            if !clauses.iter().all(is_reached) {
                let message = "unreachable WHEN clause specified after unconditional WHEN clause";
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            clauses.push(clause);
        }
        let checks = Check::of(&table)?;
        Ok(BoundMerge { table, source, first, checks, clauses })
    }

    /// Binds one `WHEN` clause of a `MERGE`. `scopes` holds the scope of the source alone, for
    /// `NOT MATCHED`, and the scope of the source followed by the target, for `MATCHED`.
    fn merge_clause(
        &mut self,
        clause: &ast::MergeClause,
        table: &TableRef,
        scopes: (&Scope, &Scope),
    ) -> SqlResult<MergeClause> {
        let is_matched = match clause.clause_kind {
            MergeClauseKind::Matched => true,
            MergeClauseKind::NotMatched => false,
            MergeClauseKind::NotMatchedByTarget | MergeClauseKind::NotMatchedBySource => {
                return Err(SqlError::unsupported(clause.clause_kind));
            }
        };
        let scope = if is_matched { scopes.1 } else { scopes.0 };
        let mut at = At::new(scope, "MERGE WHEN conditions");
        let condition = match &clause.predicate {
            Some(condition) => Some(self.condition(condition, &mut at)?),
            None => None,
        };
        let action = match &clause.action {
            ast::MergeAction::DoNothing { .. } => MergeAction::Nothing,
            ast::MergeAction::Delete { .. } => {
                self.changes.push((table.clone(), Change::Delete));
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
                let assigned = assignments.iter().map(|(column, _)| *column).collect();
                self.changes.push((table.clone(), Change::Update(assigned)));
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
                self.changes.push((table.clone(), Change::Insert));
                let row = self.inserted_row(table, &insert.columns, &row.content, &mut at)?;
                MergeAction::Insert(row)
            }
        };
        at.no_marks()?;
        Ok(MergeClause { is_matched, condition, action })
    }
}
