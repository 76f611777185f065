//! The names that a routine declares for the parameters of a statement: its variables and its
//! transition tables.

use std::borrow::Cow;

use basalt_ast::{self as ast, Access, Ident, Span, Star};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::function::UserBody;
use basalt_expr::{Expr, user_function};
use basalt_parser::{VariableConflict, Variables};
use basalt_plan::Logical;
use basalt_plan::logical::{ProjectSet, SetExpansion};
use basalt_types::{Datum, SqlType};

use super::user_call::elements_of;
use crate::bind::query::BoundQuery;
use crate::bind::{Binder, ExprBinder, TRANSITION_PAGE};

impl Binder<'_> {
    /// Returns whether the text that is being bound is part of a routine. The text of a view or of
    /// an inlined function was written without its variables.
    pub(super) fn sees_variables(&self) -> bool {
        !self.variables.scope.is_empty()
            && self.view_owner.is_none()
            && self.function_stack.is_empty()
    }

    /// Binds a name as a column or as a variable of the enclosing routine.
    pub(in crate::bind) fn column_or_variable(
        &mut self,
        parts: &[Ident],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Some(position) = self.variable_position(parts) else { return self.column(parts, at) };
        if self.variables.conflict != VariableConflict::UseVariable {
            // Without its variables, the binder cannot take `r.a` for a field of the variable `r`.
            let names = std::mem::take(&mut self.variables.names);
            let column = self.column(parts, at);
            self.variables.names = names;
            match column {
                Err(error)
                    if matches!(
                        error.state,
                        SqlState::UndefinedColumn | SqlState::UndefinedTable
                    ) => {}
                Ok(_) if self.variables.conflict == VariableConflict::Error => {
                    let message = format!(
                        "column reference \"{}\" is ambiguous",
                        self.variables.names[position]
                    );
                    return Err(self
                        .error_at(SqlState::AmbiguousColumn, message, parts[0].span)
                        .with_detail(
                            "It could refer to either a PL/pgSQL variable or a table column.",
                        ));
                }
                column => return column,
            }
        }
        self.record_parameter(parts, position);
        self.variable(position)
    }

    /// Binds the name of a cursor, which may be that of a `refcursor` variable.
    pub(in crate::bind) fn cursor_name(&mut self, name: &Ident) -> SqlResult<Expr> {
        let position = self.variable_position(std::slice::from_ref(name));
        let variable = position.map(|position| self.variable(position)).transpose()?;
        let literal = || Expr::constant(Datum::text(name.value.as_str()), SqlType::Text);
        Ok(variable.filter(|variable| variable.ty() == SqlType::Refcursor).unwrap_or_else(literal))
    }

    fn variable_position(&self, parts: &[Ident]) -> Option<usize> {
        if !self.sees_variables() {
            return None;
        }
        let name = parts.iter().map(|part| part.value.as_str()).collect::<Vec<&str>>().join(".");
        let own = name.strip_prefix(&self.variables.scope).and_then(|rest| rest.strip_prefix('.'));
        self.variables.names.iter().position(|known| *known == name || Some(known.as_str()) == own)
    }

    fn variable(&mut self, position: usize) -> SqlResult<Expr> {
        self.param(&format!("${}", position + 1), Span::EMPTY)
    }

    /// Returns the rows of the transition table `name`, or `None` if there is no such table.
    pub(in crate::bind) fn transition_table(
        &mut self,
        name: &str,
    ) -> SqlResult<Option<BoundQuery>> {
        let position = |name: String| self.variables.names.iter().position(|known| *known == name);
        let (true, [Some(ty), Some(rows)]) =
            (self.sees_variables(), Variables::table_parameters(name).map(position))
        else {
            return Ok(None);
        };
        let (ty, rows) = (self.variable(ty)?.ty(), self.variable(rows)?);
        let plan = match rows.ty() {
            SqlType::Int8Array => self.paged_rows(rows, ty),
            _ => elements_of(rows, ty),
        };
        self.expand_rows(plan, name).map(Some)
    }

    /// Returns the plan for the rows, of the type `ty`, of a transition table whose pages have the
    /// `handles`. Only the routine context can read a page, so that counts as user code.
    fn paged_rows(&mut self, handles: Expr, ty: SqlType) -> Logical {
        self.calls_user_code = true;
        let body = UserBody { row: ty, is_set: true, domain: None };
        let handle = vec![Expr::column(0, SqlType::Int8)];
        let array = user_function::call(TRANSITION_PAGE, "transition_page".into(), handle, body);
        let rows = Logical::ProjectSet(ProjectSet {
            input: Box::new(elements_of(handles, SqlType::Int8)),
            sets: vec![SetExpansion { array, ty }],
            with_ordinality: false,
            keeps_empty: false,
        });
        Logical::Project { input: Box::new(rows), exprs: vec![Expr::column(1, ty)] }
    }

    /// Returns a reference to each field of `name.*`, where `name` is a table or a composite value.
    pub(in crate::bind) fn star_fields(
        &mut self,
        star: &Star,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<ast::Expr>> {
        let parts = &star.qualifier;
        let schema = parts.iter().nth_back(1).map(|schema| schema.value.as_str());
        let table = parts.last().and_then(|last| at.scope.table(schema, &last.value));
        let is_column = self.is_starred_column(star, at.scope);
        let names: Vec<String> = match table.filter(|_| !is_column) {
            Some(table) => at
                .scope
                .expand_star(table)
                .into_iter()
                .map(|index| at.scope.columns[index].name.clone())
                .collect(),
            None => {
                let row = self.column_or_variable(parts, at)?;
                if !matches!(row.ty(), SqlType::Composite(_)) {
                    let message = format!("type {} is not composite", row.ty().sql_name());
                    return Err(SqlError::new(SqlState::WrongObjectType, message));
                }
                self.exprs.fields(&row)?.into_iter().map(|(name, _)| name).collect()
            }
        };
        let field = |name: String| {
            let field = Ident::new(name);
            if !is_column {
                return ast::Expr::CompoundIdentifier([&parts[..], &[field]].concat());
            }
            let root = ast::Expr::Nested(Box::new(ast::Expr::Identifier(parts[0].clone())));
            ast::Expr::Indirection { root: Box::new(root), path: vec![Access::Field(field)] }
        };
        Ok(names.into_iter().map(field).collect())
    }

    /// Returns `values` with each `name.*` replaced by its fields, or `None` if it has no such
    /// item.
    pub(in crate::bind) fn expand_stars(
        &mut self,
        values: &[ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Vec<ast::Expr>>> {
        if !values.iter().any(is_star) {
            return Ok(None);
        }
        let mut expanded = Vec::new();
        for value in values {
            match value {
                ast::Expr::Star(star) => expanded.extend(self.star_fields(star, at)?),
                value => expanded.push(value.clone()),
            }
        }
        Ok(Some(expanded))
    }

    /// Returns the fields of the row constructor `(items)`, with each `name.*` expanded.
    pub(super) fn row_items<'e>(
        &mut self,
        items: &'e [ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Cow<'e, [ast::Expr]>> {
        match self.expand_stars(items, at)? {
            Some(expanded) => self.check_star_in_row().map(|()| Cow::Owned(expanded)),
            None => Ok(Cow::Borrowed(items)),
        }
    }

    /// Fails with 0A000 in a stored definition, where `ROW(t.*)` would gain the columns that `t`
    /// does.
    fn check_star_in_row(&self) -> SqlResult<()> {
        if self.resolution.is_some() && (self.stores_body || !self.forbids_inlining) {
            return Err(SqlError::unsupported("ROW(table.*) in a stored definition")
                .with_hint("Use the table name without .* instead."));
        }
        Ok(())
    }

    /// Returns the fields of two operands if both are row constructors.
    pub(super) fn row_operands<'e>(
        &mut self,
        left: &'e ast::Expr,
        right: &'e ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<[Cow<'e, [ast::Expr]>; 2]>> {
        let mut fields = |side: &'e ast::Expr| match side {
            ast::Expr::Row(items, _) => {
                self.row_items(items, at).map(|all| (!all.is_empty()).then_some(all))
            }
            _ => Ok(None),
        };
        let Some(left) = fields(left)? else { return Ok(None) };
        Ok(fields(right)?.map(|right| [left, right]))
    }
}

/// Returns whether `expr` is `name.*`.
pub(in crate::bind) fn is_star(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::Star(_))
}
