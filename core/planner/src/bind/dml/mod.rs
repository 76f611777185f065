//! Binding shared by `INSERT`, `UPDATE` and `DELETE`: target tables, assignments and defaults.

pub(super) mod copy;
mod current_of;
pub(super) mod delete;
pub(super) mod field_assign;
pub(super) mod foreign_key;
pub(super) mod insert;
pub(super) mod merge;
pub(super) mod modifying_cte;
pub(super) mod procedure;
mod replica_identity;
pub(super) mod returning;
pub(super) mod row_query;
pub(super) mod trigger;
pub(super) mod updatable_view;
pub(super) mod update;

use std::collections::BTreeSet;

use basalt_ast::{self as ast, Assignment, AssignmentTarget, ColumnTarget, Ident, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_parser::parse_expression;
use basalt_plan::catalog::Relation;
use basalt_types::schema::{ColumnDef, ColumnIndex, Identity, RelationKind, TableRef};

use self::field_assign::old_column_value;
use super::expr::variables::is_star;
use super::query::from::scope_columns;
use super::scope::{Scope, ScopeTable};
use super::{Binder, ExprBinder};

/// The default expression of the hidden key column of a table that has no primary key.
const HIDDEN_KEY_DEFAULT: &str = "pg_catalog.basalt_hidden_key()";

impl Binder<'_> {
    /// Resolves the name of a table that the statement modifies, and records the write.
    pub(super) fn target(&mut self, name: &QualifiedName) -> SqlResult<TableRef> {
        let relation = self.relation(name)?;
        self.writable_table(relation)
    }

    pub(super) fn writable_table(&mut self, relation: Relation) -> SqlResult<TableRef> {
        match relation {
            Relation::Table(table) => {
                check_writable(&table)?;
                if table.query().is_some() {
                    self.access.relations.changes_view = Some(table.name.clone());
                    self.begin_refresh_text();
                }
                self.access.write(table.id);
                Ok(table)
            }
            Relation::Virtual(table) => Err(SqlError::new(
                SqlState::InsufficientPrivilege,
                format!("permission denied: \"{}\" is a system catalog", table.name),
            )),
        }
    }

    /// Returns the index of the column that a statement assigns to, or `42703` if the table has no
    /// such visible column.
    pub(super) fn target_column(&self, table: &TableRef, ident: &Ident) -> SqlResult<ColumnIndex> {
        let name = ident.value.clone();
        match table.column(&name) {
            Some(index) if !table.columns[usize::from(index)].hidden => Ok(index),
            _ => Err(self.error_at(
                SqlState::UndefinedColumn,
                format!("column \"{name}\" of relation \"{}\" does not exist", table.name),
                ident.span,
            )),
        }
    }

    /// Binds the `SET` list of an update of `table`, resolving names in the scope of `at`. Returns
    /// the index of each assigned column with the expression for its new value.
    ///
    /// A column may appear only once, unless each assignment is to an element or field of it. Such
    /// assignments are combined into one expression.
    pub(super) fn assignments(
        &mut self,
        table: &TableRef,
        is_through_view: bool,
        list: &[Assignment],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<(ColumnIndex, Expr)>> {
        let mut bound: Vec<(ColumnIndex, Expr)> = Vec::with_capacity(list.len());
        let mut partially_assigned = Vec::new();
        for assignment in list {
            for (target, value) in self.assignment_pairs(assignment, at)? {
                let (ident, is_partial) = (&target.column, !target.path.is_empty());
                let index = self.target_column(table, ident)?;
                let earlier = bound.iter().position(|(other, _)| *other == index);
                if earlier.is_some() && !(is_partial && partially_assigned.contains(&index)) {
                    let message =
                        format!("multiple assignments to same column \"{}\"", ident.value);
                    return Err(SqlError::new(SqlState::SyntaxError, message));
                }
                let column = &table.columns[usize::from(index)];
                let is_default = matches!(value, AssignedValue::Unbound(ast::Expr::Default(_)));
                if !is_default || is_through_view {
                    // A replica takes over the identity values of its source.
                    if column.identity.is_none() || !self.context.catalog.is_replica_session() {
                        check_updatable(column)?;
                    }
                }
                if !is_partial {
                    let value = match value {
                        // Unlike an insert, an update does not reach the default of the base table.
                        _ if is_default && is_through_view => {
                            self.default_in(&ColumnDef { default: None, ..column.clone() }, at)?
                        }
                        AssignedValue::Unbound(value) => self.assigned_value(value, column, at)?,
                        AssignedValue::Bound(value) => self.assign(value, column)?,
                    };
                    bound.push((index, value));
                    continue;
                }
                let AssignedValue::Unbound(value) = value else {
                    return Err(SqlError::unsupported(
                        "multiple-column assignment to an element or field",
                    ));
                };
                // Assignments to several elements or fields of one column are applied in order,
                // each to the result of the previous one.
                let current = match earlier {
                    Some(earlier) => bound.remove(earlier).1,
                    None => old_column_value(table, index, at, ident.span)?,
                };
                partially_assigned.push(index);
                bound.push((index, self.assign_part(current, target, value, column, at)?));
            }
        }
        Ok(bound)
    }

    /// Splits an assignment into (column, value) pairs. Accepts `a = 1`, `(a, b) = (1, 2)` and
    /// `(a, b) = (SELECT …)`.
    fn assignment_pairs<'q>(
        &mut self,
        assignment: &'q Assignment,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<(&'q ColumnTarget, AssignedValue<'q>)>> {
        let names = match &assignment.target {
            AssignmentTarget::Column(name) => {
                return Ok(vec![(name, AssignedValue::Unbound(&assignment.value))]);
            }
            AssignmentTarget::Row(names) => names,
        };
        let values: Vec<AssignedValue<'q>> = match &assignment.value {
            ast::Expr::Row(values, _) if !values.iter().any(is_star) => {
                values.iter().map(AssignedValue::Unbound).collect()
            }
            ast::Expr::Nested(value) if names.len() == 1 => vec![AssignedValue::Unbound(value)],
            ast::Expr::Subquery(query) => {
                self.row_subquery(query, at)?.into_iter().map(AssignedValue::Bound).collect()
            }
            value => {
                if let Some(fields) = self.row_constructor(value, at)? {
                    let fields = fields.into_iter().map(AssignedValue::Bound).collect();
                    return zip_columns(names, fields);
                }
                let message = "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression";
                let span = assignment.value.span();
                return Err(self.error_at(SqlState::FeatureNotSupported, message, span));
            }
        };
        zip_columns(names, values)
    }

    /// Binds an expression or the keyword `DEFAULT` as a value for `column`, with an assignment
    /// cast.
    pub(super) fn assigned_value(
        &mut self,
        value: &ast::Expr,
        column: &ColumnDef,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if matches!(value, ast::Expr::Default(_)) {
            return self.default_in(column, at);
        }
        let assigned = self.expr(value, at).and_then(|bound| {
            self.record_conversion(value, column.ty);
            self.assign(bound, column).map_err(|error| self.with_position(error, value.span()))
        });
        assigned.or_else(|error| self.untyped_array(value, column, error, at))
    }

    /// Binds the default of a column as an expression that needs no plan around it.
    ///
    /// # Errors
    /// `0A000` if it calls a function that runs a query. `usage` names the operation in the
    /// message.
    pub(super) fn standalone_default(
        &mut self,
        column: &ColumnDef,
        usage: &str,
    ) -> SqlResult<Expr> {
        let (scope, subqueries) = (Scope::default(), self.subqueries.len());
        let mut at = ExprBinder::new(&scope, "DEFAULT");
        let value = self.default_in(column, &mut at)?;
        if !at.marks.is_empty() || self.subqueries.len() > subqueries {
            return Err(SqlError::unsupported(format!("{usage} with a default that runs a query")));
        }
        Ok(value)
    }

    /// Binds the default of a new column as the expression that fills the column in existing rows.
    /// A function that runs a query is called instead of inlined, because no subquery can be
    /// planned.
    pub(super) fn backfill_default(&mut self, column: &ColumnDef) -> SqlResult<Expr> {
        let subqueries = self.subqueries.len();
        self.standalone_default(column, "ADD COLUMN").or_else(|_| {
            self.subqueries.truncate(subqueries);
            self.without_inlining(|binder| binder.standalone_default(column, "ADD COLUMN"))
        })
    }

    /// Binds the default of a column in order to examine it. The result cannot be evaluated.
    pub(super) fn column_default(&mut self, column: &ColumnDef) -> SqlResult<Expr> {
        let (scope, subqueries) = (Scope::default(), self.subqueries.len());
        let value = self.default_in(column, &mut ExprBinder::new(&scope, "DEFAULT"));
        self.subqueries.truncate(subqueries);
        value
    }

    /// Binds the default of a column within the clause `at`, falling back to its domain's default
    /// and then to NULL.
    pub(super) fn default_in(
        &mut self,
        column: &ColumnDef,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let domain_default = column.domain.as_ref().and_then(|domain| domain.default.as_ref());
        let parsed = match column.default.as_ref().or(domain_default) {
            Some(default) => self.current_expr(default)?,
            None if column.hidden && !column.nullable => parse_expression(HIDDEN_KEY_DEFAULT)?,
            None => return Ok(Expr::null(column.ty)),
        };
        // Positions in the default do not refer to the statement's text.
        let resolution = self.resolution.take();
        let bound = self.in_default_of(column, |binder| binder.expr(&parsed, at));
        self.resolution = resolution;
        let bound = bound?;
        self.assign(bound, column)
    }
}

/// Pairs the columns of a multi-column assignment with their values, or returns `42601` if the
/// counts differ.
fn zip_columns<'q>(
    names: &'q [ColumnTarget],
    values: Vec<AssignedValue<'q>>,
) -> SqlResult<Vec<(&'q ColumnTarget, AssignedValue<'q>)>> {
    if values.len() != names.len() {
        let message = "number of columns does not match number of values";
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    Ok(names.iter().zip(values).collect())
}

/// The right-hand side of an assignment to one column.
enum AssignedValue<'q> {
    Unbound(&'q ast::Expr),
    /// An already bound field of a subquery's row or of a `ROW(…)` constructor.
    Bound(Expr),
}

/// Rejects an update (`428C9`) of a generated column or a `GENERATED ALWAYS` identity column.
fn check_updatable(column: &ColumnDef) -> SqlResult<()> {
    let name = &column.name;
    let reason = if column.generated.is_some() {
        "a generated column"
    } else if column.identity == Some(Identity::Always) {
        "an identity column defined as GENERATED ALWAYS"
    } else {
        return Ok(());
    };
    let message = format!("column \"{name}\" can only be updated to DEFAULT");
    Err(SqlError::new(SqlState::GeneratedAlways, message)
        .with_detail(format!("Column \"{name}\" is {reason}.")))
}

/// Rejects an explicit value (`428C9`) for a `GENERATED ALWAYS` identity column.
pub(super) fn check_not_identity(column: &ColumnDef) -> SqlResult<()> {
    if column.identity != Some(Identity::Always) {
        return Ok(());
    }
    let name = &column.name;
    let message = format!("cannot insert a non-DEFAULT value into column \"{name}\"");
    Err(SqlError::new(SqlState::GeneratedAlways, message)
        .with_detail(format!(
            "Column \"{name}\" is an identity column defined as GENERATED ALWAYS."
        ))
        .with_hint("Use OVERRIDING SYSTEM VALUE to override."))
}

/// Rejects DML on a sequence (`42809`) or directly on a view (`0A000`).
pub(super) fn check_writable(table: &TableRef) -> SqlResult<()> {
    match table.kind {
        // `REFRESH` modifies a materialized view with ordinary DML. User DML is rejected later,
        // based on `Relations::changes_view`.
        RelationKind::Table | RelationKind::MaterializedView { .. } => Ok(()),
        RelationKind::IndexTable { .. } => {
            Err(SqlError::internal("statement names an index table"))
        }
        RelationKind::Sequence(_) => {
            let message = format!("cannot change sequence \"{}\"", table.name);
            Err(SqlError::new(SqlState::WrongObjectType, message))
        }
        RelationKind::View(_) => {
            let message = format!("changing the rows of view \"{}\"", table.name);
            Err(SqlError::unsupported(message).with_hint("Modify the view's base tables instead."))
        }
    }
}

/// The kind of modification that a statement makes to the rows of a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DmlKind {
    Insert,
    /// An update that assigns to these columns.
    Update(BTreeSet<ColumnIndex>),
    Delete,
    Truncate,
}

impl DmlKind {
    /// Returns whether the modification may write new values to any of `columns`.
    fn writes_any(&self, columns: &[ColumnIndex]) -> bool {
        match self {
            DmlKind::Insert => true,
            DmlKind::Update(changed) => columns.iter().any(|column| changed.contains(column)),
            DmlKind::Delete | DmlKind::Truncate => false,
        }
    }

    /// Returns whether the modification may remove existing values from any of `columns`.
    fn removes_any(&self, columns: &[ColumnIndex]) -> bool {
        match self {
            DmlKind::Insert | DmlKind::Truncate => false,
            DmlKind::Update(_) => self.writes_any(columns),
            DmlKind::Delete => true,
        }
    }
}

/// Returns a scope with the columns of a DML target table, qualified by `name`.
pub(super) fn target_scope(table: &TableRef, name: &str) -> SqlResult<Scope> {
    let mut scope = Scope::default();
    let key = table.declared_key().iter().map(|c| usize::from(*c)).collect();
    let entry = ScopeTable {
        name: name.to_owned(),
        schema: (name == table.name).then(|| table.schema.clone()),
        relation: Some(table.id),
        row_type: Some(table.id),
        key,
        ..ScopeTable::default()
    };
    scope.add(entry, scope_columns(&Relation::Table(table.clone())))?;
    Ok(scope)
}

pub(super) fn without_position(mut error: SqlError) -> SqlError {
    error.fields.position = None;
    error
}
