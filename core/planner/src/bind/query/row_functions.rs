//! Built-in functions that return rows: `json_populate_record` and its relatives, and any function
//! of composite values in `FROM`, whose fields become columns.
//!
//! ```text
//!   FROM json_to_record(x) AS r(a int, b text)     the alias defines the type
//!   FROM json_populate_record(NULL::t, x)          the first argument does
//!   FROM unnest(rows)                              the array's elements do
//! ```

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CastContext, Expr, overload};
use basalt_plan::logical::SetExpansion;
use basalt_plan::{Logical, ResultColumn};
use basalt_types::SqlType;

use crate::bind::expr::set_returning::TableFunction;
use crate::bind::{Binder, ExprBinder};

/// Returns whether `name` is a function that expands JSON into records, such as `json_to_record` or
/// `jsonb_populate_recordset`.
pub(in crate::bind) fn is_json_record_function(name: &str) -> bool {
    let name = name.strip_prefix("jsonb_").or_else(|| name.strip_prefix("json_"));
    matches!(name, Some("to_record" | "to_recordset" | "populate_record" | "populate_recordset"))
}

/// Returns the parameter types of the JSON record function `name`, in the form of
/// [`overload::built_in_signatures`]. Returns `None` unless it accepts arguments of `types`.
pub(in crate::bind) fn json_record_signature(
    name: &str,
    types: &[SqlType],
) -> Option<Vec<SqlType>> {
    let json = if name.starts_with("jsonb_") { SqlType::Jsonb } else { SqlType::Json };
    let (last, base) = types.split_last()?;
    let fits = is_json_record_function(name)
        && base.len() == usize::from(name.contains("populate"))
        && (*last == json || *last == SqlType::Unknown);
    fits.then(|| base.iter().map(|_| SqlType::AnyElement).chain([json]).collect())
}

/// A bound call of a function that expands JSON into records.
pub(in crate::bind) enum JsonRows {
    One(Expr),
    Set(SetExpansion),
}

impl Binder<'_> {
    /// Binds a call of the JSON record function `name`. `call` is given for one in `FROM`.
    pub(in crate::bind) fn json_rows(
        &mut self,
        name: &str,
        args: Vec<Expr>,
        call: Option<&TableFunction<'_>>,
    ) -> SqlResult<JsonRows> {
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let mut args = args.into_iter();
        let has_base = name.contains("populate");
        let base = if has_base { args.next() } else { Some(Expr::null(SqlType::Record)) };
        let (Some(base), Some(json), None) = (base, args.next(), args.next()) else {
            return Err(overload::no_function(name, &types));
        };
        if !base.ty().is_row() {
            let message = format!("first argument of {name} must be a row type");
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
        let ty = match (base.ty(), call) {
            (ty, Some(call)) if ty.definition_oid().is_none() => {
                self.with_column_definitions(SqlType::Record, call.alias)?
            }
            (ty, _) => ty,
        };
        let SqlType::Composite(row) = ty else {
            let message = format!("could not determine row type for result of {name}");
            return Err(SqlError::new(SqlState::FeatureNotSupported, message).with_hint(
                "Provide a non-null record argument, or call the function in the FROM clause using \
                 a column definition list.",
            ));
        };
        let value = self.exprs.populate_record(name, row, base, json)?;
        Ok(match name.ends_with("set") {
            true => JsonRows::Set(SetExpansion { array: value, ty }),
            false => JsonRows::One(value),
        })
    }

    /// Binds a call of the JSON record function `name` in the clause `at`.
    pub(in crate::bind) fn json_rows_in_expr(
        &mut self,
        name: &str,
        args: Vec<Expr>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let row = match self.json_rows(name, args, None)? {
            JsonRows::One(value) => value,
            JsonRows::Set(rows) => self.expansion_in_expr(at, |_| Ok(rows))?,
        };
        self.with_field_checks(row)
    }

    /// Replaces each row among `columns`, which `call` has appended to `plan`, with its fields.
    pub(in crate::bind) fn expand_row_columns(
        &mut self,
        plan: Logical,
        columns: Vec<ResultColumn>,
        call: &TableFunction<'_>,
    ) -> SqlResult<(Logical, Vec<ResultColumn>)> {
        let types = plan.types();
        let mut exprs: Vec<Expr> = (0..).zip(types).map(|(at, ty)| Expr::column(at, ty)).collect();
        let values = exprs.split_off(exprs.len() - columns.len());
        let (mut expanded, mut conditions) = (Vec::new(), Vec::new());
        let builds_rows = is_json_record_function(&call.name) || call.name == "populate_record";
        for (value, column) in values.into_iter().zip(columns) {
            if !column.ty.is_row() {
                exprs.push(value);
                expanded.push(column);
                continue;
            }
            let ty = match column.ty {
                SqlType::Composite(row) if row.is_anonymous() => column.ty,
                declared => self.with_column_definitions(declared, call.alias)?,
            };
            let row = self.exprs.coerce(value, ty, -1, CastContext::Implicit)?;
            if builds_rows {
                conditions.extend(self.field_check(&row, call.alias)?);
            }
            self.record_expanded_row(expanded.len(), ty);
            for (name, field) in self.exprs.fields(&row)? {
                let (ty, typmod) = (field.ty(), field.typmod());
                expanded.push(ResultColumn { name, ty, typmod, origin: None, domain: None });
                exprs.push(field);
            }
        }
        // As a filter, the checks also apply to the columns that the query does not use.
        let plan = match conditions.is_empty() {
            true => plan,
            false => Logical::Filter { input: Box::new(plan), conditions },
        };
        Ok((Logical::Project { input: Box::new(plan), exprs }, expanded))
    }
}
