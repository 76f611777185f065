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
//! The subqueries of a `WHEN` clause add columns to the joined row. Each is guarded, so that it
//! runs only for the rows that reach it.
//!
//! With a `NOT MATCHED BY SOURCE` clause, the join is a full join, and the source gets a column
//! that is NULL only if there is no source row.

use basalt_ast::{self as ast, MergeMatch};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::remap_columns;
use basalt_expr::tree::Truth;
use basalt_expr::{CaseArm, CompareOp, Expr};
use basalt_plan::logical::{Join, JoinKind};
use basalt_plan::row_security::{CheckedRow, PolicyCheck};
use basalt_plan::{Logical, MergeAction, MergeClause, RowCheckStep};
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableRef;
use basalt_types::{Datum, SqlType};

use super::DmlKind;
use super::returning::{MERGE_ACTION, ReturnedRow, shifted};
use super::updatable_view::DmlTarget;
use crate::bind::query::attach_subplans::without_columns;
use crate::bind::query::from::scope_expr;
use crate::bind::scope::{Scope, ScopeColumn};
use crate::bind::statement::{BoundReturning, Returning};
use crate::bind::{Binder, ExprBinder};

/// A bound `MERGE` statement, whose source is still a logical plan.
#[derive(Clone, Debug)]
pub struct BoundMerge {
    pub table: TableRef,
    pub source: Logical,
    /// The index of the target table's first column in the rows of `source`.
    pub target_offset: usize,
    pub checks: Vec<RowCheckStep>,
    pub policies: Vec<PolicyCheck<Logical>>,
    pub clauses: Vec<MergeClause>,
    pub returning: Returning,
}

impl BoundMerge {
    /// Makes the source choose the clause for each matched row, and omit the rows that get no
    /// action. A procedural statement locks every row of its source, and must not lock those.
    pub fn choose_actions_in_source(&mut self) {
        let has_action = |clause: &MergeClause| !matches!(clause.action, MergeAction::Nothing);
        let first = self.clauses.iter().find(|clause| clause.is_matched);
        if first.is_some_and(|clause| clause.condition.is_none() && has_action(clause)) {
            return;
        }
        let (types, ty) = (self.source.types(), SqlType::Int4);
        let number = |number: i32| Expr::constant(Datum::Int4(number), ty);
        let chosen = || Box::new(Expr::column(types.len(), ty));
        // Primary key columns are never NULL, so a NULL means that no target row matched.
        let key = self.target_offset + usize::from(self.table.primary_key[0]);
        let input = Box::new(Expr::column(key, types[key]));
        let mut arms =
            vec![CaseArm { when: Expr::IsNull { input, negated: false }, then: number(0) }];
        for (at, clause) in (1..).zip(&mut self.clauses).filter(|(_, clause)| clause.is_matched) {
            let (op, right) = (CompareOp::Eq, Box::new(number(at)));
            let condition = clause.condition.replace(Expr::Compare { op, left: chosen(), right });
            let then = if has_action(clause) { number(at) } else { Expr::null(ty) };
            arms.push(CaseArm { when: condition.unwrap_or(Expr::bool(true)), then });
        }
        let mut exprs: Vec<Expr> =
            (0..).zip(&types).map(|(at, ty)| Expr::column(at, *ty)).collect();
        exprs.push(Expr::Case { operand: None, arms, otherwise: None, ty });
        let input = Box::new(std::mem::replace(&mut self.source, Logical::one_row()));
        let input = Box::new(Logical::Project { input, exprs });
        let conditions = vec![Expr::IsNull { input: chosen(), negated: true }];
        self.source = Logical::Filter { input, conditions };
    }
}

impl Binder<'_> {
    pub(in crate::bind) fn merge(&mut self, merge: &ast::Merge) -> SqlResult<BoundMerge> {
        let target = self.dml_target(&merge.table, "merge into")?;
        if target.is_view() {
            return Err(SqlError::unsupported("MERGE into a view"));
        }
        let table = target.table.clone();
        self.access.read(table.id);
        let (mut source, mut source_scope) =
            self.table_list(std::slice::from_ref(&merge.source))?;
        let (rows, target_scope) = self.target_rows(&target, merge.table.alias.as_ref())?;
        let mut presence = None;
        if merge.clauses.iter().any(|clause| clause.kind == MergeMatch::OnlyTarget) {
            presence = Some(Expr::column(source.width(), SqlType::Bool));
            let columns = (0..source.width()).map(|at| scope_expr(&source_scope, at));
            let exprs = columns.chain([Expr::bool(true)]).collect();
            source = Logical::Project { input: Box::new(source), exprs };
            source_scope.columns.push(ScopeColumn::hidden("", SqlType::Bool));
            for table in &mut source_scope.tables {
                table.is_nullable_side = true;
                table.presence = table.presence.or(Some(source.width() - 1));
            }
        }
        let target_offset = source.width();
        let hidden = source_scope.columns.iter().map(|column| ScopeColumn::hidden("", column.ty));
        let mut only_target = Scope { columns: hidden.collect(), ..Scope::default() };
        only_target.append(target_scope.clone())?;
        let mut scope = source_scope.clone();
        scope.append(target_scope)?;
        let mut at = ExprBinder::new(&scope, "JOIN/ON");
        let on = self.condition(&merge.on, &mut at)?;
        let kind = if presence.is_some() { JoinKind::Full } else { JoinKind::Left };
        let mut source = self.merge_join(kind, source, rows, on, &mut at)?;
        let key = target_offset + usize::from(table.primary_key[0]);
        let key = Box::new(Expr::column(key, scope.columns[key].ty));
        let mut clauses: Vec<MergeClause> = Vec::with_capacity(merge.clauses.len());
        for (position, written) in merge.clauses.iter().enumerate() {
            let scope = match written.kind {
                MergeMatch::Matched => &scope,
                MergeMatch::OnlySource => &source_scope,
                MergeMatch::OnlyTarget => &only_target,
            };
            let mut at = ExprBinder::new(scope, "MERGE WHEN conditions");
            at.allows_marks = true;
            let mut clause = self.merge_clause(written, &table, &mut at)?;
            let (is_matched, negated) = (clause.is_matched, written.kind == MergeMatch::Matched);
            let side = presence.clone().filter(|_| is_matched);
            let side = side.map(|presence| Expr::IsNull { input: Box::new(presence), negated });
            at.guard_marks(0, || {
                let earlier = clauses.iter().filter(|earlier| earlier.is_matched == is_matched);
                let skipped = earlier.filter_map(|c| Some(is_true(c.condition.as_ref()?, true)));
                let applies = Expr::IsNull { input: key.clone(), negated: is_matched };
                Expr::and(std::iter::once(applies).chain(side.clone()).chain(skipped))
            });
            if let Some(side) = side {
                clause.condition =
                    Some(Expr::and([side].into_iter().chain(clause.condition.take())));
            }
            source = at.attach_subplans(source, clause_exprs(&mut clause));
            let mut earlier = merge.clauses[..position].iter();
            if earlier.any(|earlier| earlier.kind == written.kind && earlier.condition.is_none()) {
                let message = "unreachable WHEN clause specified after unconditional WHEN clause";
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            clauses.push(clause);
        }
        let returning = match &merge.returning {
            Some(items) => Some(self.merge_returning(items, scope.clone(), target_offset)?),
            None => None,
        };
        let policies = self.secure_merge(&target, &mut source, &clauses, returning.is_some())?;
        let checks = RowCheckStep::for_table(&table)?;
        Ok(BoundMerge { table, source, target_offset, checks, policies, clauses, returning })
    }

    /// Binds the `RETURNING` list of a `MERGE` over the input that [`basalt_plan::Merge`]
    /// describes. `scope` has the columns of the source, and from `target_offset` on those of the
    /// target.
    fn merge_returning(
        &mut self,
        items: &[ast::SelectItem],
        scope: Scope,
        target_offset: usize,
    ) -> SqlResult<BoundReturning> {
        if self.resolution.is_some() {
            return Err(SqlError::unsupported("RETURNING in MERGE in an SQL-standard body"));
        }
        let (width, target) = (scope.columns.len() - target_offset, scope.tables.len() - 1);
        let position = |at: usize| 1 + at.checked_sub(target_offset).unwrap_or(3 * width + at);
        let columns = (0..scope.columns.len()).map(|at| scope_expr(&scope, at));
        let values = columns.map(|column| remap_columns(column, position)).collect();
        let mut row = ReturnedRow { scope, values, target, subquery_view: None };
        self.add_row_version(&mut row, items, "old", |value| shifted(value, width))?;
        self.add_row_version(&mut row, items, "new", |value| shifted(value, 2 * width))?;
        row.add_hidden(MERGE_ACTION, Expr::column(0, SqlType::Text));
        self.returning(items, &row)
    }

    /// Returns the join of `source` with the `target` rows by the condition `on` of the clause
    /// `at`.
    fn merge_join(
        &mut self,
        kind: JoinKind,
        source: Logical,
        target: Logical,
        mut on: Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Logical> {
        let (split, width) = (source.width(), target.width());
        let join = |source, target, on| Join::new(kind, source, target, on);
        if at.reject_marks().is_ok() {
            return Ok(Logical::Join(join(source, target, on.conjuncts())));
        }
        if kind == JoinKind::Left && at.has_mark_on_both_sides(split) {
            let (columns, mut arguments) = (split..split + width, Vec::new());
            let target = self.rows_matching_outer_row(target, columns, on, at, &mut arguments);
            return Ok(Logical::Join(Join { arguments, ..join(source, target, Vec::new()) }));
        }
        let ((source, target), added) = at.attach_to_join_sides(source, target, &mut on)?;
        let target_results = split + added + width..split + added + target.width();
        let joined = Logical::Join(join(source, target, on.conjuncts()));
        Ok(without_columns(without_columns(joined, target_results), split..split + added))
    }

    /// Applies the policies of `target` to the `source` of a `MERGE`, and returns the checks for
    /// the actions of its `clauses`.
    fn secure_merge(
        &mut self,
        target: &DmlTarget,
        source: &mut Logical,
        clauses: &[MergeClause],
        returns_rows: bool,
    ) -> SqlResult<Vec<PolicyCheck<Logical>>> {
        let Some(secured) = self.secured_target(target) else { return Ok(Vec::new()) };
        self.restrict_target(source, &secured, None)?;
        let mut rows = Vec::new();
        for clause in clauses {
            let checked: &[CheckedRow] = match clause.action {
                MergeAction::Nothing => &[],
                MergeAction::Delete => &[CheckedRow::ToDelete],
                MergeAction::Update(_) => &[CheckedRow::ToUpdate, CheckedRow::Updated],
                MergeAction::Insert(_) => &[CheckedRow::Inserted],
            };
            if !checked.iter().all(|row| rows.contains(row)) {
                rows.extend(checked);
            }
        }
        self.merge_policy_checks(&secured, &rows, returns_rows)
    }

    /// Binds one `WHEN` clause of a `MERGE`. The scope of `at` has the source alone for
    /// `NOT MATCHED`, and the source followed by the target for `MATCHED`.
    fn merge_clause(
        &mut self,
        clause: &ast::MergeClause,
        table: &TableRef,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<MergeClause> {
        let condition = match &clause.condition {
            Some(condition) => Some(self.condition(condition, at)?),
            None => None,
        };
        let first_of_action = at.marks.len();
        let target = DmlTarget::from_table(table.clone());
        let action = match &clause.action {
            ast::MergeAction::Nothing => {
                self.require_change(&target, Privileges::SELECT);
                MergeAction::Nothing
            }
            ast::MergeAction::Delete => {
                self.require_change(&target, Privileges::DELETE);
                self.changes.push((table.clone(), DmlKind::Delete));
                MergeAction::Delete
            }
            ast::MergeAction::Update(assignments) => {
                let assignments = self.assignments(table, false, assignments, at)?;
                self.require_updates(&target, &assignments);
                let assigned = assignments.iter().map(|(column, _)| *column).collect();
                self.changes.push((table.clone(), DmlKind::Update(assigned)));
                MergeAction::Update(assignments)
            }
            ast::MergeAction::Insert { columns, values } => {
                MergeAction::Insert(self.merge_insert_row(table, columns, None, values, at)?)
            }
            ast::MergeAction::InsertOverriding { columns, overriding, values } => {
                let row = self.merge_insert_row(table, columns, Some(*overriding), values, at)?;
                MergeAction::Insert(row)
            }
        };
        if let Some(condition) = &condition {
            at.guard_marks(first_of_action, || is_true(condition, false));
        }
        Ok(MergeClause { is_matched: clause.kind != MergeMatch::OnlySource, condition, action })
    }
}

/// Returns `condition IS TRUE`, or `condition IS NOT TRUE` if `negated` is set.
fn is_true(condition: &Expr, negated: bool) -> Expr {
    Expr::IsTruth { input: Box::new(condition.clone()), truth: Truth::True, negated }
}

/// Returns the condition of `clause` and the values that its action writes.
fn clause_exprs(clause: &mut MergeClause) -> Vec<&mut Expr> {
    let values: Vec<&mut Expr> = match &mut clause.action {
        MergeAction::Nothing | MergeAction::Delete => Vec::new(),
        MergeAction::Update(assignments) => assignments.iter_mut().map(|(_, to)| to).collect(),
        MergeAction::Insert(values) => values.iter_mut().collect(),
    };
    clause.condition.iter_mut().chain(values).collect()
}
