//! Binding of `INSERT`, including `ON CONFLICT`.

use std::collections::BTreeSet;

use basalt_ast::{
    self as ast, Access, ColumnTarget, ConflictTarget, Ident, Insert, Overriding, Query, SetExpr,
};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::declared_expr;
use basalt_catalog::index_deparse::plain_column;
use basalt_expr::{CastContext, Expr};
use basalt_plan::normalize::normalize;
use basalt_plan::row_security::CheckedRow;
use basalt_plan::{Arbiter, Arbiters, Logical, RowCheckStep, access_path};
use basalt_types::privilege::Privileges;
use basalt_types::schema::{ColumnDef, ColumnIndex, Deferral, IndexDef, TableDef, TableRef};
use basalt_types::{Datum, SqlType};

use super::returning::{ReturnedRow, absent, shifted};
use super::updatable_view::DmlTarget;
use super::update::generated_columns;
use super::{DmlKind, check_not_identity, target_scope};
use crate::bind::expr::system_columns::XMAX;
use crate::bind::privileges::arbiter_columns;
use crate::bind::query::values::{ValuesRow, values_plan};
use crate::bind::scope::Scope;
use crate::bind::statement::{BoundConflict, BoundConflictUpdate, BoundInsert};
use crate::bind::table_draft::table_draft;
use crate::bind::{Binder, ExprBinder};

impl Binder<'_> {
    pub(in crate::bind) fn insert(&mut self, insert: &Insert) -> SqlResult<BoundInsert> {
        let target = self.dml_target(&insert.table, "insert into")?;
        let (table, visible) = (target.table.clone(), target.visible.clone());
        let alias = match &insert.table.alias {
            Some(alias) => alias.name.value.clone(),
            None => visible.name.clone(),
        };
        let targets = self.insert_targets(&target, &insert.columns, &insert.paths)?;
        let targets = InsertTargets { overriding: insert.overriding, ..targets };
        self.require_change(&target, Privileges::INSERT);
        let (source, copied) = self.insert_source(&target, &targets, insert)?;
        let on_conflict = self.on_conflict(&target, &alias, insert)?;
        let mut scope = target.protect(target_scope(&visible, &alias)?);
        target.apply_view_order(&mut scope);
        let returning = match &insert.returning {
            Some(items) => {
                let width = table.columns.len();
                let mut row = ReturnedRow::new(scope, &target);
                // Only an upsert can update a row. It passes `xmax` and the old row after the new
                // one.
                let updates = matches!(on_conflict, BoundConflict::Update { .. });
                let old = |value| if updates { shifted(value, width + 1) } else { absent(value) };
                self.add_row_version(&mut row, items, "old", old)?;
                self.add_row_version(&mut row, items, "new", std::convert::identity)?;
                let inserted = Expr::constant(Datum::Oid(0), SqlType::Xid);
                row.add_hidden(
                    XMAX,
                    if updates { Expr::column(width, SqlType::Xid) } else { inserted },
                );
                Some(self.returning(items, &row)?)
            }
            None => None,
        };
        let rows: &[CheckedRow] = match on_conflict {
            BoundConflict::Update { .. } => {
                &[CheckedRow::Inserted, CheckedRow::ToUpdate, CheckedRow::Updated]
            }
            _ => &[CheckedRow::Inserted],
        };
        let secured = self.secured_target(&target);
        let mut policies = secured.map_or(Ok(Vec::new()), |of| self.policy_checks(&of, rows))?;
        let updates = matches!(on_conflict, BoundConflict::Update { .. });
        if updates {
            policies.extend(self.conflict_visibility_checks(&target)?);
        }
        policies.extend(self.view_checks(&target)?);
        self.require_view_definition(&target)?;
        let checks = RowCheckStep::for_new_values(&table, |at| updates || !copied.contains(&at))?;
        let changes = dml_kinds(&table, &on_conflict);
        self.changes.extend(changes.map(|change| (table.clone(), change)));
        Ok(BoundInsert { table, source, on_conflict, checks, policies, returning })
    }

    /// Resolves the column list of an `INSERT`. Without a list, the targets are all visible
    /// columns. `paths` selects a part of each `listed` column, or is empty.
    fn insert_targets(
        &mut self,
        target: &DmlTarget,
        listed: &[Ident],
        paths: &[Vec<Access>],
    ) -> SqlResult<InsertTargets> {
        if listed.is_empty() {
            return Ok(InsertTargets {
                columns: target.columns(),
                parts: Vec::new(),
                listed: false,
                overriding: None,
            });
        }
        let mut columns = Vec::with_capacity(listed.len());
        if !paths.is_empty() && self.resolution.is_some() {
            let feature = "INSERT into a part of a column in an SQL-standard body";
            return Err(SqlError::unsupported(feature));
        }
        let is_part = |at: usize| paths.get(at).is_some_and(|path| !path.is_empty());
        for (at, ident) in listed.iter().enumerate() {
            let index = self.target_column(&target.visible, ident)?;
            let earlier = columns.iter().position(|column| *column == index);
            if earlier.is_some_and(|earlier| !is_part(earlier) || !is_part(at)) {
                let message = format!("column \"{}\" specified more than once", ident.value);
                return Err(self.error_at(SqlState::DuplicateColumn, message, ident.span));
            }
            columns.push(index);
        }
        let parts = listed.iter().cloned().zip(paths.iter().cloned());
        let parts = parts.map(|(column, path)| ColumnTarget { column, path }).collect();
        Ok(InsertTargets { columns, parts, listed: true, overriding: None })
    }

    /// Binds the source of an `INSERT` as a plan that produces every column of the table, with
    /// defaults for the omitted ones. Also returns the columns whose values already have their
    /// domain. As in PostgreSQL, those are not checked again.
    fn insert_source(
        &mut self,
        target: &DmlTarget,
        targets: &InsertTargets,
        insert: &Insert,
    ) -> SqlResult<(Logical, Vec<ColumnIndex>)> {
        let table = &target.table;
        let Some(query) = &insert.source else {
            let scope = Scope::default();
            let mut at = ExprBinder::new(&scope, "VALUES");
            let row = self.full_row(table, &[], Vec::new(), &mut at)?;
            return Ok((values_plan(row.len(), vec![ValuesRow::new(row, &mut at)]), Vec::new()));
        };
        match plain_values(query) {
            Some(values) => {
                let values = &*self.without_stars(values)?;
                let width = values.rows.first().map_or(0, Vec::len);
                target
                    .check_assignable(targets.columns.iter().copied().take(width), "insert into")?;
                self.require_inserts(target, targets.columns.iter().copied().take(width));
                self.record_insert_width(insert, width);
                Ok((self.insert_values(table, targets, values)?, Vec::new()))
            }
            None => self.insert_query(target, targets, insert, query),
        }
    }

    /// Expands each `record.*` in the rows of `values`.
    fn without_stars<'v>(
        &mut self,
        values: &'v ast::Values,
    ) -> SqlResult<std::borrow::Cow<'v, ast::Values>> {
        let (mut result, scope) = (std::borrow::Cow::Borrowed(values), Scope::default());
        for (at, row) in values.rows.iter().enumerate() {
            if let Some(expanded) =
                self.expand_stars(row, &mut ExprBinder::new(&scope, "VALUES"))?
            {
                result.to_mut().rows[at] = expanded;
            }
        }
        Ok(result)
    }

    fn insert_values(
        &mut self,
        table: &TableRef,
        targets: &InsertTargets,
        values: &ast::Values,
    ) -> SqlResult<Logical> {
        let scope = Scope::default();
        let width = values.rows.first().map_or(0, Vec::len);
        let mut rows = Vec::with_capacity(values.rows.len());
        for row in &values.rows {
            if row.len() != width {
                return Err(SqlError::new(
                    SqlState::SyntaxError,
                    "VALUES lists must all be the same length",
                ));
            }
            let mut at = ExprBinder::new(&scope, "VALUES");
            // As in PostgreSQL, a single row is bound like a select list.
            (at.allows_marks, at.allows_sets) = (true, values.rows.len() == 1);
            let exprs = self.values_row(table, targets, row, &mut at)?;
            rows.push(ValuesRow::new(exprs, &mut at));
        }
        let listed = if targets.parts.is_empty() { &targets.columns[..width] } else { &[] };
        Ok(in_evaluation_order(table, listed, rows))
    }

    /// Binds one row of `INSERT … VALUES`, whose `values` correspond to the `targets` columns.
    /// Returns an expression for every column of `table`, with defaults for the omitted ones.
    fn values_row(
        &mut self,
        table: &TableRef,
        targets: &InsertTargets,
        values: &[ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<Expr>> {
        targets.check_width(values.len())?;
        let mut supplied = Vec::with_capacity(values.len());
        for (value, target) in values.iter().zip(&targets.columns) {
            let column = &table.columns[usize::from(*target)];
            if let Some((part, current)) = targets.next_part(column, &supplied) {
                targets.check_explicit_value(column)?;
                supplied.push(self.assign_part(current, part, value, column, at)?);
                continue;
            }
            supplied.push(
                if matches!(value, ast::Expr::Default(_)) || targets.takes_default(column) {
                    self.default_in(column, at)?
                } else {
                    targets.check_explicit_value(column)?;
                    self.assigned_value(value, column, at)?
                },
            );
        }
        self.full_row(table, &targets.columns, supplied, at)
    }

    /// Binds the `INSERT (columns) VALUES (values)` action of a `MERGE`, resolving names in the
    /// scope of `at`. Returns an expression for every column of `table`, with defaults for the
    /// omitted ones.
    pub(super) fn merge_insert_row(
        &mut self,
        table: &TableRef,
        columns: &[Ident],
        overriding: Option<Overriding>,
        values: &[ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<Expr>> {
        // Earlier releases cannot decode this clause in a stored tree.
        if overriding.is_some() && self.resolution.is_some() {
            return Err(SqlError::unsupported("MERGE with OVERRIDING in an SQL-standard body"));
        }
        let target = DmlTarget::from_table(table.clone());
        self.require_change(&target, Privileges::INSERT);
        self.changes.push((table.clone(), DmlKind::Insert));
        let targets = InsertTargets { overriding, ..self.insert_targets(&target, columns, &[])? };
        self.require_inserts(&target, targets.columns.iter().copied().take(values.len()));
        self.values_row(table, &targets, values, at)
    }

    fn insert_query(
        &mut self,
        target: &DmlTarget,
        targets: &InsertTargets,
        insert: &Insert,
        query: &Query,
    ) -> SqlResult<(Logical, Vec<ColumnIndex>)> {
        let table = &target.table;
        let mut bound = self.untyped_query(query)?;
        targets.check_width(bound.columns.len())?;
        target.check_assignable(
            targets.columns.iter().copied().take(bound.columns.len()),
            "insert into",
        )?;
        self.require_inserts(target, targets.columns.iter().copied().take(bound.columns.len()));
        self.record_insert_width(insert, bound.columns.len());
        let scope = Scope::default();
        let mut at = ExprBinder::new(&scope, "DEFAULT");
        at.allows_marks = true;
        let (mut supplied, mut copied) = (Vec::with_capacity(bound.columns.len()), Vec::new());
        for (index, target) in targets.columns.iter().take(bound.columns.len()).enumerate() {
            let column = &table.columns[usize::from(*target)];
            if targets.takes_default(column) {
                supplied.push(self.default_in(column, &mut at)?);
                continue;
            }
            targets.check_explicit_value(column)?;
            if let Some((part, current)) = targets.next_part(column, &supplied) {
                let ty = part_type(column, &part.path)
                    .filter(|_| bound.columns[index].ty == SqlType::Unknown);
                if let Some(ty) = ty {
                    self.coerce_output(&mut bound, index, ty, -1, CastContext::Assignment)?;
                }
                let value = crate::bind::query::column_expr(&bound.columns, index);
                let changed = self.with_part(current, part, value, column, &mut at)?;
                supplied.push(self.assign(changed, column)?);
                continue;
            }
            if bound.columns[index].ty == SqlType::Unknown {
                let context = CastContext::Assignment;
                // The fields of an interval determine how its literal is read.
                let typmod = if column.ty == SqlType::Interval { column.typmod } else { -1 };
                self.coerce_output(&mut bound, index, column.ty, typmod, context)?;
            }
            let source = &bound.columns[index];
            if column.domain.as_ref().is_some_and(|domain| source.domain == Some(domain.type_oid()))
                && !self.has_unchecked_domain
            {
                copied.push(*target);
            }
            let value = crate::bind::query::column_expr(&bound.columns, index);
            supplied.push(self.assign(value, column)?);
        }
        let mut exprs = self.full_row(table, &targets.columns, supplied, &mut at)?;
        let input = Box::new(at.attach_subplans(bound.plan, &mut exprs));
        Ok((Logical::Project { input, exprs }, copied))
    }

    /// Returns a value for every column in table order: the one in `supplied` for a column in
    /// `targets`, otherwise the column's default.
    fn full_row(
        &mut self,
        table: &TableRef,
        targets: &[ColumnIndex],
        supplied: Vec<Expr>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<Expr>> {
        let mut row: Vec<Option<Expr>> = vec![None; table.columns.len()];
        for (target, value) in targets.iter().zip(supplied) {
            row[usize::from(*target)] = Some(value);
        }
        let mut full = Vec::with_capacity(row.len());
        for (value, column) in row.into_iter().zip(&table.columns) {
            full.push(match value {
                Some(value) => value,
                None => self.default_in(column, at)?,
            });
        }
        Ok(full)
    }

    fn on_conflict(
        &mut self,
        target: &DmlTarget,
        alias: &str,
        insert: &Insert,
    ) -> SqlResult<BoundConflict> {
        let table = &target.visible;
        let Some(conflict) = &insert.on_conflict else { return Ok(BoundConflict::Error) };
        let expanded = self.expand_replace(conflict, table)?;
        let conflict = expanded.as_ref().unwrap_or(conflict);
        let keys = conflict.target.as_ref().map(|target| self.arbiters(table, alias, target));
        let keys = match keys.transpose() {
            // A dump creates functions before unique indexes, which PostgreSQL infers only at run
            // time. A definition is not executed, so any arbiter can stand in for the missing one.
            Err(error)
                if error.state == SqlState::InvalidColumnReference && self.is_restoring() =>
            {
                Some(vec![Arbiter::PrimaryKey])
            }
            found => found?,
        };
        let mut scope = target.protect(target_scope(table, alias)?);
        for key in keys.iter().flatten() {
            self.require_reads(&scope, arbiter_columns(table, *key)?);
        }
        let named = |at: &usize| keys.as_ref().is_none_or(|all| all.contains(&Arbiter::Index(*at)));
        let indexes = || (0..table.indexes.len()).filter(named).map(|at| &table.indexes[at]);
        if indexes().any(|index| index.deferral() != Deferral::NotDeferrable) {
            let message = "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters";
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        let arbiters = keys.as_ref().map(|keys| without_redundant_keys(table, keys));
        let Some(update) = &conflict.update else { return Ok(BoundConflict::Nothing(arbiters)) };
        let Some(arbiters) = arbiters else {
            return Err(SqlError::new(
                SqlState::SyntaxError,
                "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            )
            .with_hint("For example, ON CONFLICT (column_name)."));
        };
        if indexes().any(|index| index.exclusion.is_some()) {
            let message = "ON CONFLICT DO UPDATE not supported with exclusion constraints";
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        if target.has_subquery_columns() {
            let feature = "ON CONFLICT DO UPDATE on a view with a correlated subquery";
            return Err(SqlError::unsupported(feature));
        }
        self.access.read(table.id);
        scope.append(target.protect(target_scope(table, "excluded")?))?;
        let [mut set, mut filter] = [(); 2].map(|()| ExprBinder::new(&scope, "ON CONFLICT"));
        (set.allows_marks, filter.allows_marks) = (true, true);
        let assignments =
            self.assignments(table, target.is_view(), &update.assignments, &mut set)?;
        target.check_assignable(assignments.iter().map(|(column, _)| *column), "update")?;
        self.require_updates(target, &assignments);
        let condition = match &update.selection {
            Some(condition) => Some(self.condition(condition, &mut filter)?),
            None => None,
        };
        let mut change = self.conflict_update(assignments, &mut set, condition, &mut filter);
        expand_computed_columns(&mut change, target);
        Ok(BoundConflict::Update { arbiters, change })
    }

    /// Resolves an `ON CONFLICT` target to unique indexes or a constraint of `table`, which the
    /// statement calls `alias`. The result is not empty.
    fn arbiters(
        &mut self,
        table: &TableRef,
        alias: &str,
        target: &ConflictTarget,
    ) -> SqlResult<Vec<Arbiter>> {
        match target {
            ConflictTarget::Constraint(Ident { value: name, .. }) => {
                if *name == table.primary_key_name && table.has_primary_key() {
                    return Ok(vec![primary_key_arbiter(table)]);
                }
                let found = table.indexes.iter().position(|i| i.is_constraint && i.name == *name);
                found.map(|at| vec![Arbiter::Index(at)]).ok_or_else(|| {
                    let table = &table.name;
                    let message =
                        format!("constraint \"{name}\" for table \"{table}\" does not exist");
                    SqlError::new(SqlState::UndefinedObject, message)
                })
            }
            ConflictTarget::Index { keys, predicate } => {
                self.inferred_arbiters(table, alias, keys, predicate.as_ref())
            }
        }
    }

    /// Finds the unique indexes that have exactly the `keys` of an `ON CONFLICT` target, and whose
    /// predicates, if any, follow from the target's `predicate`. Both call the table `alias`.
    fn inferred_arbiters(
        &mut self,
        table: &TableRef,
        alias: &str,
        keys: &[ast::Expr],
        predicate: Option<&ast::Expr>,
    ) -> SqlResult<Vec<Arbiter>> {
        let mut draft = table_draft(table);
        alias.clone_into(&mut draft.name);
        let mut key_columns = Vec::with_capacity(keys.len());
        for key in keys {
            key_columns.push(match self.without_own_collation(key, table)?.without_parens() {
                ast::Expr::Identifier(ident) => self.conflict_column(table, ident)?,
                expr => unique_expression(table, self.index_expression(expr, &draft)?)
                    .ok_or_else(no_arbiter)?,
            });
        }
        key_columns.sort_unstable();
        key_columns.dedup();
        let mut conditions = Vec::new();
        if let Some(predicate) = predicate {
            let written = self.index_predicate(predicate, &draft)?.fold();
            conditions.extend(normalize(written.clone()).conjuncts());
            conditions.extend(written.conjuncts());
        }
        // An outdated index answers no query, but it is still enforced, so it can be an arbiter.
        let expression_format = basalt_base::format::FormatVersion::CURRENT;
        let table = &match basalt_expr::changed_results::outdated_columns(table).next() {
            Some(_) => TableRef::new(TableDef { expression_format, ..TableDef::clone(table) }),
            None => table.clone(),
        };
        let conditions = access_path::substitute_index_exprs(table, conditions);
        let found = find_arbiters(table, &key_columns, &conditions);
        if found.is_empty() { Err(no_arbiter()) } else { Ok(found) }
    }

    fn conflict_column(&self, table: &TableRef, ident: &ast::Ident) -> SqlResult<ColumnIndex> {
        let name = ident.value.clone();
        table.column(&name).ok_or_else(|| {
            let message = format!("column \"{name}\" does not exist");
            self.error_at(SqlState::UndefinedColumn, message, ident.span)
        })
    }
}

/// Replaces the columns that the view `target` computes in the expressions of `change`. The
/// executor has only the stored columns of the existing row and of `excluded`, and then the results
/// of the action's query.
fn expand_computed_columns(change: &mut BoundConflictUpdate, target: &DmlTarget) {
    let (width, computed) = (target.table.columns.len(), target.computed_columns());
    if computed.is_empty() {
        return;
    }
    let visible_width = width + computed.len();
    let arguments = change.query.iter_mut().flat_map(|query| &mut query.arguments);
    let values = change.assignments.iter_mut().map(|(_, value)| value);
    for expr in values.chain(&mut change.condition).chain(arguments.map(|of| &mut of.value)) {
        expr.rewrite(&mut |part| {
            let Expr::Column { index, .. } = part else { return };
            let row = (*index / visible_width).min(2);
            match (*index - row * visible_width).checked_sub(width).filter(|_| row < 2) {
                Some(at) => *part = shifted(computed[at].clone(), row * width),
                None => *index -= row * computed.len(),
            }
        });
    }
}

/// Returns the hidden column that stores `value` for a unique index. The index may spell it
/// differently, as a dump does when it writes `lower((email)::text)`. Partial indexes can have one
/// column each for the same expression, in which case the first represents them all.
fn unique_expression(table: &TableRef, value: Expr) -> Option<ColumnIndex> {
    let is_key = |index: &&IndexDef| index.unique || index.is_constraint;
    let keys = table.indexes.iter().filter(is_key).flat_map(|index| &index.columns);
    let stored = keys.filter(|key| table.is_expression(key.column)).filter_map(|key| {
        Some((key.column, declared_expr(&table.columns[usize::from(key.column)]).ok()??))
    });
    let normal = normalize(value.clone().fold());
    let same = stored.filter(|(_, stored)| normalize(stored.clone().fold()).is_identical(&normal));
    same.min_by_key(|(_, stored)| *stored != value).map(|(column, _)| column)
}

/// The target columns of an `INSERT`.
struct InsertTargets {
    columns: Vec<ColumnIndex>,
    /// The element or field of each of `columns` that gets a value. Empty if all are whole columns.
    parts: Vec<ColumnTarget>,
    /// Whether the statement has an explicit column list.
    listed: bool,
    overriding: Option<Overriding>,
}

/// Returns the type of the part `path` of `column`, or `None` if it has no such part.
fn part_type(column: &ColumnDef, path: &[Access]) -> Option<SqlType> {
    match (column.ty, path) {
        (SqlType::Composite(row), [Access::Field(name)]) => {
            row.shape().fields.iter().find(|field| field.name == name.value).map(|field| field.ty)
        }
        (SqlType::Hstore, _) => Some(SqlType::Text),
        (ty, _) if path.iter().any(|access| matches!(access, Access::Slice { .. })) => Some(ty),
        (ty, _) => ty.element().or(Some(ty)),
    }
}

impl InsertTargets {
    /// Returns the target that follows the `supplied` values if it is a part of `column`, together
    /// with the value that its earlier parts have given that column.
    fn next_part(&self, column: &ColumnDef, supplied: &[Expr]) -> Option<(&ColumnTarget, Expr)> {
        let at = supplied.len();
        let part = self.parts.get(at).filter(|part| !part.path.is_empty())?;
        let earlier = self.columns[..at].iter().rposition(|other| *other == self.columns[at]);
        Some((part, earlier.map_or_else(|| Expr::null(column.ty), |at| supplied[at].clone())))
    }

    /// Returns whether `OVERRIDING USER VALUE` makes `column` ignore the supplied value and use its
    /// default.
    fn takes_default(&self, column: &ColumnDef) -> bool {
        self.overriding == Some(Overriding::User) && column.identity.is_some()
    }

    /// Rejects an explicit value (`428C9`) for a generated column, or for a `GENERATED ALWAYS`
    /// identity column without `OVERRIDING SYSTEM VALUE`.
    fn check_explicit_value(&self, column: &ColumnDef) -> SqlResult<()> {
        if column.generated.is_some() {
            let name = &column.name;
            let message = format!("cannot insert a non-DEFAULT value into column \"{name}\"");
            return Err(SqlError::new(SqlState::GeneratedAlways, message)
                .with_detail(format!("Column \"{name}\" is a generated column.")));
        }
        if self.overriding == Some(Overriding::System) {
            Ok(())
        } else {
            check_not_identity(column)
        }
    }

    /// Checks that a row of `width` values matches the target columns (`42601`). Without a column
    /// list, the row may be shorter.
    fn check_width(&self, width: usize) -> SqlResult<()> {
        let message = if width > self.columns.len() {
            "INSERT has more expressions than target columns"
        } else if self.listed && width < self.columns.len() {
            "INSERT has more target columns than expressions"
        } else {
            return Ok(());
        };
        Err(SqlError::new(SqlState::SyntaxError, message))
    }
}

/// Returns the plan of the complete `rows` of `table`, whose `listed` columns the statement
/// supplies.
///
/// If there are several rows, PostgreSQL computes the listed values of each from left to right, and
/// then its defaults. A listed `currval` thus sees the default of the previous row.
fn in_evaluation_order(
    table: &TableRef,
    listed: &[ColumnIndex],
    mut rows: Vec<ValuesRow>,
) -> Logical {
    let width = table.columns.len();
    let is_observable = |value: &Expr| value.has_side_effects() || value.calls_user_code();
    let has_calls =
        |row: &ValuesRow| listed.iter().any(|at| is_observable(&row.exprs[usize::from(*at)]));
    let is_in_table_order = listed.iter().zip(0..).all(|(column, at)| *column == at);
    if rows.len() < 2 || is_in_table_order || !rows.iter().any(has_calls) {
        return values_plan(width, rows);
    }
    let omitted = (0..width as ColumnIndex).filter(|at| !listed.contains(at));
    let order: Vec<usize> = listed.iter().copied().chain(omitted).map(usize::from).collect();
    let mut exprs = vec![Expr::bool(true); width];
    for (index, at) in order.iter().enumerate() {
        let ColumnDef { ty, typmod, .. } = table.columns[*at];
        exprs[*at] = Expr::Column { index, ty, typmod };
    }
    for row in &mut rows {
        let take = |at: &usize| std::mem::replace(&mut row.exprs[*at], Expr::bool(true));
        row.exprs = order.iter().map(take).collect();
    }
    Logical::Project { input: Box::new(values_plan(width, rows)), exprs }
}

/// Returns the kinds of modification that an `INSERT` can make: an insert, plus an update if it has
/// `ON CONFLICT DO UPDATE`.
fn dml_kinds(table: &TableRef, on_conflict: &BoundConflict) -> impl Iterator<Item = DmlKind> {
    let update = match on_conflict {
        BoundConflict::Update { change, .. } => {
            let columns = change.assignments.iter().map(|(column, _)| *column);
            Some(DmlKind::Update(columns.chain(generated_columns(table)).collect()))
        }
        _ => None,
    };
    std::iter::once(DmlKind::Insert).chain(update)
}

/// Returns the `42P10` error for an `ON CONFLICT` target that matches no unique index.
fn no_arbiter() -> SqlError {
    SqlError::new(
        SqlState::InvalidColumnReference,
        "there is no unique or exclusion constraint matching the ON CONFLICT specification",
    )
}

/// Returns the key that enforces the primary key constraint of `table`.
fn primary_key_arbiter(table: &TableRef) -> Arbiter {
    if table.key_index().is_some() { Arbiter::Index(0) } else { Arbiter::PrimaryKey }
}

/// Returns the unique keys of `table` that have the `sorted` columns, and that cover all rows for
/// which `conditions` hold.
fn find_arbiters(table: &TableRef, sorted: &[ColumnIndex], conditions: &[Expr]) -> Vec<Arbiter> {
    let same = |mut columns: Vec<ColumnIndex>| {
        columns.sort_unstable();
        columns == sorted
    };
    let representative = |key: ColumnIndex| {
        let value = declared_expr(&table.columns[usize::from(key)]).ok().flatten();
        let value = value.filter(|_| table.is_expression(key));
        value.and_then(|value| unique_expression(table, value)).unwrap_or(key)
    };
    let matches = |index: &IndexDef, column: &dyn Fn(ColumnIndex) -> ColumnIndex| {
        (index.unique || index.is_deferrable_key())
            && !index.is_invalid
            && same(index.declared_columns().iter().map(|key| column(key.column)).collect())
            && index
                .predicate()
                .is_none_or(|at| access_path::implied_by(table, at, conditions).is_some())
    };
    // A column without `COLLATE` also matches a key that gives it another collation.
    let uncollated = |key: ColumnIndex| {
        let key = representative(key);
        if sorted.contains(&key) { key } else { plain_column(table, key).unwrap_or(key) }
    };
    let primary = same(table.declared_key().to_vec()).then(|| primary_key_arbiter(table));
    let indexes = table.indexes.iter().enumerate().filter(|(_, index)| matches(index, &uncollated));
    let others = indexes.map(|(at, _)| Arbiter::Index(at)).filter(|key| Some(*key) != primary);
    primary.into_iter().chain(others).collect()
}

/// Returns the `keys` of `table` without those whose conflicts are all conflicts in another one, as
/// are those of an index that a migration is about to replace. Each key costs a lookup per row.
fn without_redundant_keys(table: &TableRef, keys: &[Arbiter]) -> Arbiters {
    let describe = |key: Arbiter| match key {
        // A primary key has no NULLs.
        Arbiter::PrimaryKey => (BTreeSet::from_iter(table.declared_key().to_vec()), None, true),
        Arbiter::Index(at) => {
            let index = &table.indexes[at];
            let columns = index.declared_columns().iter().map(|key| key.column).collect();
            (columns, index.predicate(), index.nulls_not_distinct)
        }
    };
    let covers = |key: Arbiter, other: Arbiter| {
        let (columns, predicate, compares_nulls) = describe(key);
        let (other_columns, other_predicate, other_compares_nulls) = describe(other);
        columns == other_columns
            && (predicate.is_none() || predicate == other_predicate)
            && (compares_nulls || !other_compares_nulls)
    };
    let mut needed: Vec<Arbiter> = Vec::with_capacity(keys.len());
    for key in keys {
        if !needed.iter().any(|other| covers(*other, *key)) {
            needed.retain(|other| !covers(*key, *other));
            needed.push(*key);
        }
    }
    needed.into_iter().collect()
}

/// Returns the `VALUES` list of a query that has no `WITH`, `ORDER BY` or row limit, and `None` for
/// any other query.
fn plain_values(query: &Query) -> Option<&ast::Values> {
    let plain = query.with.is_none()
        && query.order_by.is_empty()
        && query.limit.is_none()
        && query.offset.is_none();
    match &query.body {
        SetExpr::Values(values) if plain => Some(values),
        _ => None,
    }
}
