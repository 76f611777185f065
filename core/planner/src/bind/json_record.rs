//! Conversions between rows and JSON: whole-row arguments of JSON functions, and functions that
//! expand JSON into rows.
//!
//! ```text
//!   SELECT to_json(t) FROM t                      the columns of t, with their names
//!   FROM json_to_record(x) AS r(a int, b text)    (x ->> 'a')::int, (x ->> 'b')::text
//!   FROM json_populate_record(NULL::t, x)         likewise, with the columns of t
//! ```

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::cast::CastContext;
use basalt_expr::tree::CaseArm;
use basalt_expr::{Expr, RECORD_OF, overload};
use basalt_parser::{fold, object_name};
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{ProjectSet, SetExpansion};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::SqlType;
use sqlparser::ast::{self, Spanned, TableAlias};
use sqlparser::tokenizer::Span;

use super::expr::column_ref;
use super::query::strip_parens;
use super::scope::{ColumnLookup, ScopeTable};
use super::set_returning::TableFunction;
use super::{Binder, ExprBinder, type_names};

/// The functions whose row arguments are converted to JSON objects during binding.
const ROW_ARGUMENT_FUNCTIONS: &[&str] = &[
    "count",
    "json_agg",
    "json_build_array",
    "json_build_object",
    "json_object_agg",
    "jsonb_agg",
    "jsonb_build_array",
    "jsonb_build_object",
    "jsonb_object_agg",
    "row_to_json",
    "to_json",
    "to_jsonb",
];

/// Returns whether `name` is a function that expands JSON into records, such as `json_to_record` or
/// `jsonb_populate_recordset`.
pub(super) fn is_json_record_function(name: &str) -> bool {
    let name = name.strip_prefix("jsonb_").or_else(|| name.strip_prefix("json_"));
    matches!(name, Some("to_record" | "to_recordset" | "populate_record" | "populate_recordset"))
}

/// An output column of a function that expands JSON into records.
struct RecordField {
    name: String,
    ty: SqlType,
    typmod: i32,
}

impl Binder<'_> {
    /// Binds `arg`, an argument of the function named `function`. For functions that take rows as
    /// JSON ([`ROW_ARGUMENT_FUNCTIONS`]), a row argument is converted to a JSON object that keeps
    /// its column names.
    pub(super) fn argument(
        &mut self,
        function: &str,
        arg: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if !ROW_ARGUMENT_FUNCTIONS.contains(&function) {
            let value = self.expr(arg, at)?;
            if function == "array_agg"
                && matches!(value.ty(), SqlType::Record | SqlType::Composite(_))
            {
                return Err(SqlError::unsupported("an array of rows").with_hint("Use json_agg()."));
            }
            return Ok(value);
        }
        match arg {
            ast::Expr::Tuple(parts) => {
                self.row_to_json_object(&parts.iter().collect::<Vec<_>>(), at)
            }
            ast::Expr::Function(call) if object_name(&call.name).is_ok_and(|n| n.name == "row") => {
                let parts = self.row_call_fields(call, at)?;
                self.row_to_json_object(&parts.iter().collect::<Vec<_>>(), at)
            }
            ast::Expr::Identifier(name)
                if at.scope.column(&fold(name)) == ColumnLookup::NotFound
                    && at.scope.table(None, &fold(name)).is_some_and(|table| !table.is_scalar) =>
            {
                let table = at.scope.table(None, &fold(name)).cloned().unwrap_or_default();
                self.whole_row_json(&table, arg, at)
            }
            _ => {
                let value = self.expr(arg, at)?;
                match value.ty() {
                    SqlType::Composite(_) if function != "count" => self.exprs.row_as_json(value),
                    _ => Ok(value),
                }
            }
        }
    }

    /// Binds the fields of `ROW(a, b)` as a JSON object with the keys `f1`, `f2` and so on.
    fn row_to_json_object(
        &mut self,
        parts: &[&ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let mut columns = Vec::with_capacity(parts.len());
        for (position, part) in parts.iter().enumerate() {
            columns.push((format!("f{}", position + 1), self.expr(part, at)?));
        }
        self.exprs.json_record(columns)
    }

    /// Binds the fields of a row constructor, `(a, b)` or `ROW(a, b)`. Returns `None` for any other
    /// expression.
    pub(super) fn row_constructor(
        &mut self,
        expr: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Vec<Expr>>> {
        let parts: Vec<Cow<'_, ast::Expr>> = match strip_parens(expr) {
            ast::Expr::Tuple(parts) => parts.iter().map(Cow::Borrowed).collect(),
            ast::Expr::Function(call) if object_name(&call.name).is_ok_and(|n| n.name == "row") => {
                self.row_call_fields(call, at)?.into_iter().map(Cow::Owned).collect()
            }
            _ => return Ok(None),
        };
        let mut fields = Vec::with_capacity(parts.len());
        for part in &parts {
            fields.push(self.expr(part, at)?);
        }
        Ok(Some(fields))
    }

    /// Binds an expression from which fields are selected. Those of a row constructor are called `f1`,
    /// `f2` and so on.
    pub(super) fn row_or_value(
        &mut self,
        expr: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Some(fields) = self.row_constructor(expr, at)? else { return self.expr(expr, at) };
        let named = (1..).zip(&fields).map(|(at, field)| (format!("f{at}"), field.ty())).collect();
        let record = self.exprs.record(fields)?;
        self.record_with_fields(record, named)
    }

    /// Binds `source_expr`, a whole-row reference to `table`, as a JSON object keyed by column
    /// name. The value is NULL in rows that an outer join has null-extended.
    fn whole_row_json(
        &mut self,
        table: &ScopeTable,
        source_expr: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let span = source_expr.span();
        let columns = at.scope.expand_star(table).into_iter();
        self.require_reads(at.scope, columns.clone());
        let columns = columns
            .map(|index| (at.scope.columns[index].name.clone(), column_ref(at, index, span)))
            .collect();
        let record = self.exprs.json_record(columns)?;
        if !table.is_nullable_side {
            return Ok(record);
        }
        // A real row has a non-null primary key. Without a key, a row of all NULLs is treated as
        // null-extended.
        let witnesses =
            if table.key.is_empty() { at.scope.expand_star(table) } else { table.key.clone() };
        let is_present = witnesses.into_iter().map(|index| Expr::IsNull {
            input: Box::new(column_ref(at, index, span)),
            negated: true,
        });
        let arm = CaseArm { when: Expr::or(is_present), then: record };
        Ok(Expr::Case { operand: None, arms: vec![arm], otherwise: None, ty: SqlType::Json })
    }

    /// Binds a whole-row reference to `table`, located at `span`, as a `record` of the table's
    /// columns. The value is NULL in rows that an outer join has null-extended.
    pub(super) fn whole_row_record(
        &mut self,
        table: &ScopeTable,
        span: Span,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let columns = at.scope.expand_star(table);
        self.require_reads(at.scope, columns.iter().copied());
        let fields = columns.iter().map(|index| column_ref(at, *index, span)).collect();
        let record = self.exprs.record(fields)?;
        let named = columns
            .iter()
            .map(|index| &at.scope.columns[*index])
            .map(|of| (of.name.clone(), of.ty));
        let record = self.typed_record(record, named.collect())?;
        let ty = record.ty();
        if !table.is_nullable_side {
            return Ok(record);
        }
        let witnesses = if table.key.is_empty() { columns } else { table.key.clone() };
        let is_present = witnesses.into_iter().map(|index| Expr::IsNull {
            input: Box::new(column_ref(at, index, span)),
            negated: true,
        });
        let arm = CaseArm { when: Expr::or(is_present), then: record };
        Ok(Expr::Case { operand: None, arms: vec![arm], otherwise: None, ty })
    }

    /// Binds a call in `FROM` to a function that expands JSON into records. Its argument may
    /// reference the columns of `left`. Returns a plan that appends the record's fields to the rows
    /// of `left`, and the appended columns.
    pub(super) fn record_in_from(
        &mut self,
        call: &TableFunction<'_>,
        left: Logical,
        is_left_join: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<(Logical, Vec<ResultColumn>)> {
        let (fields, json) = match call.args[..] {
            [json] if !call.name.contains("populate") => (defined_fields(call.alias)?, json),
            [base, json] if call.name.contains("populate") => {
                (self.fields_of_table_type(base)?, json)
            }
            _ => return Err(overload::no_function(&call.name, &[])),
        };
        if call.with_ordinality {
            return Err(SqlError::unsupported("WITH ORDINALITY of a record"));
        }
        let ty = if call.name.starts_with("jsonb") { SqlType::Jsonb } else { SqlType::Json };
        let json = self.expr(json, at)?;
        let json = self.exprs.coerce(json, ty, -1, CastContext::Implicit)?;
        let json = self.exprs.coerce(json, SqlType::Json, -1, CastContext::Explicit)?;
        at.reject_marks()?;
        let width = left.types().len();
        let is_set = call.name.ends_with('t');
        let checked = if is_set { "json_record_rows" } else { "json_record_row" };
        let name = Expr::literal(&call.name);
        let value = self.exprs.call(checked, vec![json, name])?;
        // Append the JSON value as a temporary column, then replace it with its fields.
        let input = if is_set {
            let sets = vec![SetExpansion { array: value, ty: SqlType::Json }];
            let input = Box::new(left);
            Logical::ProjectSet(ProjectSet {
                input,
                sets,
                with_ordinality: false,
                keeps_empty: is_left_join,
            })
        } else {
            let mut exprs = identity_projection(&left);
            exprs.push(value);
            Logical::Project { input: Box::new(left), exprs }
        };
        let mut exprs = identity_projection(&input);
        exprs.truncate(width);
        let mut columns = Vec::with_capacity(fields.len());
        for field in fields {
            exprs.push(self.field_of_record(Expr::column(width, SqlType::Json), &field)?);
            let RecordField { name, ty, typmod } = field;
            columns.push(ResultColumn { name, ty, typmod, origin: None });
        }
        Ok((Logical::Project { input: Box::new(input), exprs }, columns))
    }

    fn field_of_record(&mut self, json: Expr, field: &RecordField) -> SqlResult<Expr> {
        let args = vec![json, Expr::literal(&field.name)];
        let value = match field.ty {
            ty if ty.element().is_some() => self.exprs.call("json_array_literal", args)?,
            // A JSON null becomes SQL NULL even in a `json` or `jsonb` column.
            SqlType::Json | SqlType::Jsonb => {
                let value = self.exprs.call("json_object_field", args.clone())?;
                let text = self.exprs.call("json_object_field_text", args)?;
                let input = Box::new(text);
                let arm = CaseArm { when: Expr::IsNull { input, negated: true }, then: value };
                Expr::Case { operand: None, arms: vec![arm], otherwise: None, ty: SqlType::Json }
            }
            _ => self.exprs.call("json_object_field_text", args)?,
        };
        self.exprs.coerce(value, field.ty, field.typmod, CastContext::Explicit)
    }

    /// Returns the output columns of `json_populate_record` from its first argument, which must
    /// have the form `NULL::t` for a table `t`.
    fn fields_of_table_type(&mut self, base: &ast::Expr) -> SqlResult<Vec<RecordField>> {
        let unsupported = || SqlError::unsupported("a base row other than NULL of a table's type");
        let ast::Expr::Cast { expr, data_type: ast::DataType::Custom(name, _), .. } = base else {
            return Err(unsupported());
        };
        if !matches!(&**expr, ast::Expr::Value(value) if value.value == ast::Value::Null) {
            return Err(unsupported());
        }
        let name = object_name(name)?;
        let Relation::Table(table) = self.relation(&name)? else { return Err(unsupported()) };
        let columns = table.columns.iter().filter(|column| !column.hidden);
        let field = |column: &basalt_types::schema::ColumnDef| RecordField {
            name: column.name.clone(),
            ty: column.ty,
            typmod: column.typmod,
        };
        Ok(columns.map(field).collect())
    }
}

/// Returns the field expressions (in text form) of a bound row constructor, or `None` for any other
/// expression.
pub(super) fn fields_of_record(record: &Expr) -> Option<&[Expr]> {
    match record {
        Expr::Call { function, args } if function.name == RECORD_OF => match args.as_slice() {
            [Expr::Array { elements, .. }] => Some(elements),
            _ => None,
        },
        _ => None,
    }
}

fn identity_projection(plan: &Logical) -> Vec<Expr> {
    plan.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty)).collect()
}

/// Returns the columns of a column definition list such as `AS r(a int, b text)`, or `42601` if the
/// list is missing or invalid.
fn defined_fields(alias: Option<&TableAlias>) -> SqlResult<Vec<RecordField>> {
    let columns = alias.map_or(&[][..], |alias| &alias.columns);
    let fields = columns.iter().map(|column| {
        let (ty, typmod) = type_names::resolve(column.data_type.as_ref()?).ok()?;
        Some(RecordField { name: fold(&column.name), ty, typmod })
    });
    match fields.collect::<Option<Vec<RecordField>>>() {
        Some(fields) if !fields.is_empty() => Ok(fields),
        _ => Err(SqlError::new(
            SqlState::SyntaxError,
            "a column definition list is required for functions returning \"record\"",
        )),
    }
}
