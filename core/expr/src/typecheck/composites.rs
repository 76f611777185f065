//! Type checking of rows: constructors, casts, field selection and NULL tests.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::{Datum, Record, SqlType};

use super::{CastContext, ExprBuilder, cast};
use crate::function;
use crate::functions::json::{POPULATE_RECORD, POPULATE_RECORDSET};
use crate::functions::record::{IS_NOT_NULL, IS_NULL};
use crate::tree::Expr;

/// The maximum number of expression nodes that row expansion may copy per statement. Without a
/// limit, nested rows would grow exponentially with their depth.
const COPIED_NODES_MAX: usize = 100_000;

fn call(oid: u32, args: Vec<Expr>) -> SqlResult<Expr> {
    let function = function::by_oid(oid);
    let function =
        function.ok_or_else(|| SqlError::internal(format!("function {oid} is missing")))?;
    Ok(Expr::Call { function: function.into(), args })
}

impl ExprBuilder {
    /// Builds `ROW(fields)`, whose fields are called `f1`, `f2` and so on.
    pub fn record(&mut self, fields: Vec<Expr>) -> SqlResult<Expr> {
        self.named_record((1..).map(|number| format!("f{number}")).zip(fields).collect())
    }

    /// Builds an anonymous row from the name and value of each field.
    ///
    /// # Errors
    /// As [`CompositeType::anonymous`].
    pub fn named_record(&mut self, fields: Vec<(String, Expr)>) -> SqlResult<Expr> {
        let describe = |(name, value): (String, Expr)| {
            // A row is compared by the types of its fields, wherever that happens.
            let value = self.with_default_collation(value);
            let ty = match value.ty() {
                SqlType::Unknown => self.column_type(SqlType::Text),
                ty => ty,
            };
            (CompositeField { name, ty, typmod: -1 }, value)
        };
        let (described, fields) = fields.into_iter().map(describe).unzip();
        Ok(Expr::Row { fields, ty: CompositeType::anonymous(described)? })
    }

    /// Coerces a row constructor of the anonymous type `from` to the row type `to`.
    pub(super) fn coerce_row(
        &mut self,
        fields: Vec<Expr>,
        from: CompositeType,
        to: SqlType,
        context: CastContext,
    ) -> SqlResult<Expr> {
        let SqlType::Composite(ty) = to else {
            let input = Box::new(Expr::Row { fields, ty: from });
            return Ok(Expr::Cast { input, ty: to, typmod: -1, explicit: false });
        };
        if ty == from {
            return Ok(Expr::Row { fields, ty });
        }
        if fields.len() != ty.shape().fields.len() {
            return Err(cast::wrong_field_count(fields.len(), ty));
        }
        let context = context.max(CastContext::Assignment);
        let mut coerced = Vec::with_capacity(fields.len());
        for (at, (value, field)) in fields.into_iter().zip(ty.shape().fields.iter()).enumerate() {
            if !cast::can_coerce(value.ty(), field.ty, context) {
                return Err(cast::cannot_cast_field(value.ty(), ty, at));
            }
            coerced.push(self.coerce(value, field.ty, field.typmod, context)?);
        }
        Ok(Expr::Row { fields: coerced, ty })
    }

    /// Builds `ARRAY[elements]` as the type `ty`, which is an array of rows.
    pub(super) fn coerce_rows(
        &mut self,
        elements: Vec<Expr>,
        ty: SqlType,
        context: CastContext,
    ) -> SqlResult<Expr> {
        let coerce = |element: Expr| {
            let element = match element {
                Expr::Cast { input, ty: SqlType::Record, .. } => *input,
                element => element,
            };
            let target = ty.element().filter(|_| element.ty().is_row()).unwrap_or(ty);
            self.coerce(element, target, -1, context)
        };
        Ok(Expr::Array {
            elements: elements.into_iter().map(coerce).collect::<SqlResult<_>>()?,
            ty,
        })
    }

    /// Builds the field at the zero-based position `at` of `row`, which has the type `ty`.
    fn field_at(&mut self, row: &Expr, ty: CompositeType, at: usize) -> SqlResult<Expr> {
        if let Expr::Row { fields, .. } = row {
            return self.output(fields[at].clone());
        }
        let (field, id) = (&ty.shape().fields[at], ty.shape().field_ids[at]);
        Ok(Expr::Field { input: Box::new(row.clone()), id, ty: field.ty, typmod: field.typmod })
    }

    /// Builds `(row).name`.
    ///
    /// # Errors
    /// 42703 if there is no such field, 42809 if `row` is not a row.
    pub fn field(&mut self, row: &Expr, name: &str) -> SqlResult<Expr> {
        let type_name = row.ty().sql_name();
        if let SqlType::Composite(ty) = row.ty()
            && let Some(at) = ty.shape().fields.iter().position(|field| field.name == name)
        {
            return self.field_at(row, ty, at);
        }
        if !row.ty().is_row() {
            let message = format!(
                "column notation .{name} applied to type {type_name}, which is not a composite type"
            );
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let message = match row.ty().definition_oid() {
            Some(_) => format!("column \"{name}\" not found in data type {type_name}"),
            None => format!("could not identify column \"{name}\" in record data type"),
        };
        Err(SqlError::new(SqlState::UndefinedColumn, message))
    }

    /// Expands a composite value into its field names and expressions. Returns an empty list for
    /// any other type, and fails with 54001 if the expansion grows too large.
    pub fn fields(&mut self, row: &Expr) -> SqlResult<Vec<(String, Expr)>> {
        let SqlType::Composite(ty) = row.ty() else { return Ok(Vec::new()) };
        let copies = if matches!(row, Expr::Row { .. }) { 1 } else { ty.shape().fields.len() };
        self.copied_nodes += row.node_count().saturating_mul(copies);
        if self.copied_nodes > COPIED_NODES_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_detail("A row is evaluated once for each of its fields."));
        }
        let shape = ty.shape();
        let names = shape.fields.iter().map(|field| field.name.clone()).enumerate();
        names.map(|(at, name)| Ok((name, self.field_at(row, ty, at)?))).collect()
    }

    /// Builds `input IS [NOT] NULL`. A row is null if all its fields are, and not null if none is.
    pub fn is_null(&mut self, input: Expr, negated: bool) -> SqlResult<Expr> {
        let test = |input| Expr::IsNull { input: Box::new(input), negated };
        match input {
            // A nested row is tested only for being NULL itself, which this cannot express in SQL.
            Expr::Row { fields, .. } if !fields.iter().any(|field| field.ty().is_row()) => {
                Ok(Expr::and(fields.into_iter().map(test)))
            }
            row if row.ty().is_row() => {
                call(if negated { IS_NOT_NULL } else { IS_NULL }, vec![row])
            }
            value => Ok(test(value)),
        }
    }

    /// Builds a call of `name`, which is `json_populate_record` or a related function. Its rows
    /// have the type `ty`, and take the fields that `json` lacks from `base`. The result of a
    /// function that returns a set is an array.
    pub fn populate_record(
        &mut self,
        name: &str,
        ty: CompositeType,
        base: Expr,
        json: Expr,
    ) -> SqlResult<Expr> {
        let json_type = if name.starts_with("jsonb") { SqlType::Jsonb } else { SqlType::Json };
        let json = self.coerce(json, json_type, -1, CastContext::Implicit)?;
        let row = SqlType::Composite(ty);
        let base = self.coerce(base, row, -1, CastContext::Implicit)?;
        // A NULL base does not tell the function its type, so a row of NULLs does.
        let nulls = Expr::constant(Datum::Record(Record::new(ty, Vec::new())), row);
        let args = vec![base, json, nulls, Expr::constant(Datum::text(name), SqlType::Text)];
        if name.ends_with("set") {
            return call(POPULATE_RECORDSET, args);
        }
        self.coerce(call(POPULATE_RECORD, args)?, row, -1, CastContext::Implicit)
    }
}
