//! Assignment to an element or field of a column: `SET a[2] = 7`, `SET j['x'] = '1'`,
//! `SET address.city = 'Riga'`.
//!
//! Each is bound as an assignment to the whole column, of an expression that computes the old value
//! with the element or field replaced.

use basalt_ast::{self as ast, Access, ColumnTarget, Span};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::typecheck::{BOUND_OMITTED, SET_ELEMENT, SET_SLICE};
use basalt_expr::{CastContext, Expr};
use basalt_types::schema::{ColumnDef, ColumnIndex, TableRef};
use basalt_types::{Datum, SqlType};

use crate::bind::expr::row_values::column_ref;
use crate::bind::{Binder, ExprBinder};

/// Returns an expression that reads the value that `column` of the target `table` has before the
/// update. The column is looked up in the scope of `at`, and `span` locates the assignment for
/// errors.
pub(super) fn old_column_value(
    table: &TableRef,
    column: ColumnIndex,
    at: &mut ExprBinder<'_>,
    span: Span,
) -> SqlResult<Expr> {
    let number = table.attnum(column);
    let columns = &at.scope.columns;
    let is_target = |index: &usize| columns[*index].origin == Some((table.id, number));
    let mut indexes = (0..columns.len()).filter(is_target);
    // The table may also appear as a source. In `MERGE` the target's columns come last, and in
    // other statements they come first.
    let index = if at.clause.starts_with("MERGE") { indexes.next_back() } else { indexes.next() };
    match index {
        Some(index) => Ok(column_ref(at, index, span)),
        None => Err(SqlError::internal("target table is not in scope")),
    }
}

fn mismatch(message: String) -> SqlError {
    SqlError::new(SqlState::DatatypeMismatch, message)
}

/// The subscript or slice bounds for one dimension. For a plain subscript, `lower` is `None`.
struct DimensionBounds {
    lower: Option<Expr>,
    upper: Expr,
    /// The character position of the subscript in the statement text, for errors.
    position: Option<u32>,
}

impl DimensionBounds {
    fn with_position(&self, error: SqlError) -> SqlError {
        match self.position {
            Some(position) if error.fields.position.is_none() => error.at(position),
            _ => error,
        }
    }
}

impl Binder<'_> {
    /// Binds an assignment to the part `target` of `column`, such as `a[1] = value` or `a.f =
    /// value`. Returns an expression for the whole column: its `current` value with that element,
    /// slice or field replaced.
    pub(super) fn assign_part(
        &mut self,
        current: Expr,
        target: &ColumnTarget,
        value: &ast::Expr,
        column: &ColumnDef,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if matches!(value, ast::Expr::Default(_)) {
            let subject = if matches!(target.path[..], [Access::Field(_)]) {
                "a subfield"
            } else {
                "an array element"
            };
            let message = format!("cannot set {subject} to DEFAULT");
            return Err(self.error_at(SqlState::FeatureNotSupported, message, target.column.span));
        }
        let new_value = self.expr(value, at)?;
        let changed = self.with_part(current, target, new_value, column, at);
        let changed = changed.map_err(|error| self.with_position(error, value.span()))?;
        self.assign(changed, column)
    }

    /// Returns the value `current` of `column`, with its part `target` replaced by `new_value`.
    pub(super) fn with_part(
        &mut self,
        current: Expr,
        target: &ColumnTarget,
        new_value: Expr,
        column: &ColumnDef,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let ColumnTarget { column: name, path } = target;
        let changed = match &path[..] {
            [Access::Field(field)] => self.assign_field(current, &field.value, new_value, column),
            chain => {
                let chain = self.assigned_subscripts(chain, at)?;
                match current.ty() {
                    SqlType::Jsonb => self.assign_jsonb_path(current, chain, new_value, column),
                    _ => self.assign_elements(current, chain, new_value, column),
                }
            }
        };
        changed.map_err(|error| match error.state {
            SqlState::DatatypeMismatch | SqlState::UndefinedColumn => {
                self.with_position(error, name.span)
            }
            _ => error,
        })
    }

    fn assigned_subscripts(
        &mut self,
        chain: &[Access],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<DimensionBounds>> {
        let omitted = |bound: i32| Expr::constant(Datum::Int4(bound), SqlType::Int4);
        let position = |subscript: &ast::Expr| subscript.span().position();
        let mut bound = |subscript: &ast::Expr| {
            self.expr(subscript, at).map_err(|error| self.with_position(error, subscript.span()))
        };
        let mut subscripts = Vec::with_capacity(chain.len());
        for access in chain {
            subscripts.push(match access {
                Access::Index(index) => {
                    DimensionBounds { lower: None, upper: bound(index)?, position: position(index) }
                }
                Access::Slice { lower: lower_bound, upper: upper_bound } => {
                    let lower = lower_bound.as_ref().map(&mut bound).transpose()?;
                    let upper = upper_bound.as_ref().map(&mut bound).transpose()?;
                    DimensionBounds {
                        lower: Some(lower.unwrap_or_else(|| omitted(BOUND_OMITTED.0))),
                        upper: upper.unwrap_or_else(|| omitted(BOUND_OMITTED.1)),
                        position: upper_bound.as_ref().or(lower_bound.as_ref()).and_then(position),
                    }
                }
                Access::Field(_) => {
                    return Err(SqlError::unsupported("an assignment to a field of an element"));
                }
            });
        }
        Ok(subscripts)
    }

    fn assign_elements(
        &mut self,
        current: Expr,
        chain: Vec<DimensionBounds>,
        new_value: Expr,
        column: &ColumnDef,
    ) -> SqlResult<Expr> {
        if let (SqlType::Hstore, [DimensionBounds { lower: None, upper, .. }]) =
            (current.ty(), &chain[..])
        {
            let key = self.exprs.hstore_key(upper.clone())?;
            let value = self.coerce_part(new_value, SqlType::Text, -1, |ty| {
                format!("subscripted assignment to \"{}\" requires type {ty}", column.name)
            })?;
            return self.exprs.call("hstore_set", vec![current, key, value]);
        }
        let Some(element) = current.ty().element().filter(|_| !current.ty().is_vector()) else {
            let ty = current.ty().sql_name();
            let message =
                format!("cannot subscript type {ty} because it does not support subscripting");
            return Err(mismatch(message));
        };
        let is_slice = chain.iter().any(|subscripts| subscripts.lower.is_some());
        let (expected, typmod) =
            if is_slice { (current.ty(), -1) } else { (element, column.typmod) };
        let value = self.coerce_part(new_value, expected, typmod, |ty| {
            format!("subscripted assignment to \"{}\" requires type {ty}", column.name)
        })?;
        let (mut first, mut last) = (Vec::new(), Vec::new());
        for subscripts in chain {
            let one = || Expr::constant(Datum::Int4(1), SqlType::Int4);
            let lower = subscripts.lower.clone().unwrap_or_else(one);
            for (bounds, bound) in [(&mut first, lower), (&mut last, subscripts.upper.clone())] {
                let bound = self.coerce(bound, SqlType::Int4, -1, CastContext::Assignment);
                bounds.push(bound.map_err(|error| subscripts.with_position(error))?);
            }
        }
        let numbers = |elements| Expr::Array { elements, ty: SqlType::Int4Array };
        if is_slice {
            return self.exprs.call(SET_SLICE, vec![current, numbers(first), numbers(last), value]);
        }
        self.exprs.call(SET_ELEMENT, vec![current, numbers(last), value])
    }

    fn assign_jsonb_path(
        &mut self,
        current: Expr,
        chain: Vec<DimensionBounds>,
        new_value: Expr,
        column: &ColumnDef,
    ) -> SqlResult<Expr> {
        let value = self.coerce_part(new_value, SqlType::Jsonb, -1, |ty| {
            format!("subscripted assignment to \"{}\" requires type {ty}", column.name)
        })?;
        let mut path = Vec::with_capacity(chain.len());
        // The type of the first subscript decides whether a NULL value becomes an array or an
        // object.
        let mut creates_array = false;
        for subscripts in chain {
            if subscripts.lower.is_some() {
                let message = "jsonb subscript does not support slices";
                return Err(subscripts.with_position(mismatch(message.to_owned())));
            }
            let step = subscripts.upper.clone();
            creates_array |= path.is_empty() && step.ty().info().category == 'N';
            path.push(
                self.exprs.jsonb_step(step).map_err(|error| subscripts.with_position(error))?,
            );
        }
        let path = self.exprs.array(path)?;
        self.exprs.call("jsonb_set_element", vec![current, path, value, Expr::bool(creates_array)])
    }

    fn assign_field(
        &mut self,
        current: Expr,
        name: &str,
        new_value: Expr,
        column: &ColumnDef,
    ) -> SqlResult<Expr> {
        let ty = current.ty();
        let prefix = format!("cannot assign to field \"{name}\" of column \"{}\"", column.name);
        let type_name = ty.sql_name();
        let SqlType::Composite(row) = ty else {
            let reason = format!("because its type {type_name} is not a composite type");
            return Err(mismatch(format!("{prefix} {reason}")));
        };
        let mut fields = self.exprs.fields(&current)?;
        let Some(at) = fields.iter().position(|(known, _)| known == name) else {
            let message =
                format!("{prefix} because there is no such column in data type {type_name}");
            return Err(SqlError::new(SqlState::UndefinedColumn, message));
        };
        let (expected, typmod) = (fields[at].1.ty(), fields[at].1.typmod());
        let value = self.coerce_part(new_value, expected, typmod, |ty| {
            format!("subfield \"{name}\" is of type {ty}")
        })?;
        let id = row.shape().field_ids[at];
        fields[at].1 = match self.selected_domain(ty, id).and_then(|oid| self.domain(oid)) {
            Some(domain) => self.coerce_to_domain(value, &domain)?,
            None => value,
        };
        let row = self.exprs.record(fields.into_iter().map(|(_, value)| value).collect())?;
        self.exprs.coerce(row, ty, -1, CastContext::Explicit)
    }

    /// Coerces an assigned value to the type of the element or field. On a mismatch (`42804`),
    /// `describe` receives the required type's name and returns the start of the message.
    fn coerce_part(
        &mut self,
        new_value: Expr,
        ty: SqlType,
        typmod: i32,
        describe: impl Fn(&str) -> String,
    ) -> SqlResult<Expr> {
        let from = new_value.ty().sql_name();
        let value = self.coerce_checking_fields(new_value, ty, typmod, CastContext::Assignment);
        value.map_err(|error| match error.state {
            SqlState::CannotCoerce => {
                let expected = describe(&ty.sql_name());
                mismatch(format!("{expected} but expression is of type {from}"))
                    .with_hint("You will need to rewrite or cast the expression.")
            }
            _ => error,
        })
    }
}
