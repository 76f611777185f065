//! Type checking of composite values: field selection and row comparison.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::composite::CompositeType;
use basalt_types::{Datum, SqlType};

use super::{CastContext, ExprBuilder};
use crate::function;
use crate::functions::record::{FIELD_OF, RECORD_OF};
use crate::tree::{CaseArm, Expr, Truth};

/// The maximum number of expression nodes that row expansion may copy per statement. Without a
/// limit, nested rows would grow exponentially with their depth.
const COPIED_NODES_MAX: usize = 100_000;

impl ExprBuilder {
    /// Builds an expression that extracts the field at the 0-based index `at` from `row`, a value
    /// of the composite type `ty`.
    fn field_at(&mut self, row: &Expr, ty: CompositeType, at: usize) -> SqlResult<Expr> {
        let field = &ty.def().fields[at];
        self.field_of_record(row, at, field.ty, field.typmod)
    }

    /// Builds an expression that extracts the field at the 0-based index `at` from `row`, a record
    /// or composite value, and casts the field to `ty` with `typmod` (-1 for none).
    pub fn field_of_record(
        &mut self,
        row: &Expr,
        at: usize,
        ty: SqlType,
        typmod: i32,
    ) -> SqlResult<Expr> {
        let Some(function) = function::named(FIELD_OF).next() else {
            return Err(SqlError::internal("field selection function is missing"));
        };
        let at = Expr::constant(Datum::Int4(at as i32), SqlType::Int4);
        let text = Expr::Call { function, args: vec![row.clone(), at] };
        self.coerce(text, ty, typmod, CastContext::Explicit)
    }

    /// Builds `(row).name`.
    ///
    /// # Errors
    /// 42703 if there is no such field, 42809 if `row` is not of a composite type.
    pub fn field(&mut self, row: &Expr, name: &str) -> SqlResult<Expr> {
        let SqlType::Composite(ty) = row.ty() else {
            let ty = row.ty().info().sql_name;
            let message = format!(
                "column notation .{name} applied to type {ty}, which is not a composite type"
            );
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        match ty.def().fields.iter().position(|field| field.name == name) {
            Some(at) => self.field_at(row, ty, at),
            None => {
                let ty = ty.info().sql_name;
                let message = format!("column \"{name}\" not found in data type {ty}");
                Err(SqlError::new(SqlState::UndefinedColumn, message))
            }
        }
    }

    /// Expands a composite value into its field names and expressions. Returns an empty list for
    /// any other type, and fails with 54001 if the expansion grows too large.
    pub fn fields(&mut self, row: &Expr) -> SqlResult<Vec<(String, Expr)>> {
        let SqlType::Composite(ty) = row.ty() else { return Ok(Vec::new()) };
        self.copied_nodes += row.node_count().saturating_mul(ty.def().fields.len());
        if self.copied_nodes > COPIED_NODES_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_detail("Nested rows are compared field by field."));
        }
        let names = ty.def().fields.iter().map(|field| field.name.clone()).enumerate();
        names.map(|(at, name)| Ok((name, self.field_at(row, ty, at)?))).collect()
    }

    /// Builds an expression that renders the composite value `row` as a JSON object, or yields NULL
    /// if the row is NULL.
    pub fn row_as_json(&mut self, row: Expr) -> SqlResult<Expr> {
        let fields = self.fields(&row)?;
        let then = self.json_record(fields)?;
        let when = Expr::IsNull { input: Box::new(row), negated: true };
        let arms = vec![CaseArm { when, then }];
        Ok(Expr::Case { operand: None, arms, otherwise: None, ty: SqlType::Json })
    }

    /// Builds `a = b` or `a <> b` field by field when either operand is of a composite type. NULL
    /// fields compare as equal. Returns the operands in the inner `Err` for other types and
    /// operators.
    pub(super) fn compare_rows(
        &mut self,
        name: &str,
        left: Expr,
        right: Expr,
    ) -> SqlResult<Result<Expr, (Expr, Expr)>> {
        let is_composite = |ty| matches!(ty, SqlType::Composite(_));
        let Some(ty) = [left.ty(), right.ty()].into_iter().find(|ty| is_composite(*ty)) else {
            return Ok(Err((left, right)));
        };
        if !matches!(name, "=" | "<>" | "!=") {
            return Ok(Err((left, right)));
        }
        let left = self.coerce(left, ty, -1, CastContext::Implicit)?;
        let right = self.coerce(right, ty, -1, CastContext::Implicit)?;
        let pairs = self.fields(&left)?.into_iter().zip(self.fields(&right)?);
        let all_equal = pairs.map(|((_, left), (_, right))| self.is_distinct(left, right, true));
        let all_equal = Expr::and(all_equal.collect::<SqlResult<Vec<Expr>>>()?);
        let then = if name == "=" { all_equal } else { self.not(all_equal)? };
        let is_not_null = |side| Expr::IsNull { input: Box::new(side), negated: true };
        let when = Expr::and([is_not_null(left), is_not_null(right)]);
        let arms = vec![CaseArm { when, then }];
        Ok(Ok(Expr::Case { operand: None, arms, otherwise: None, ty: SqlType::Bool }))
    }

    /// Builds `left IS [NOT] DISTINCT FROM right` where either operand is of a composite type.
    pub(super) fn rows_are_distinct(
        &mut self,
        left: Expr,
        right: Expr,
        negated: bool,
    ) -> SqlResult<Expr> {
        let is_null = |side: &Expr| Expr::IsNull { input: Box::new(side.clone()), negated: false };
        let both_null = Expr::and([is_null(&left), is_null(&right)]);
        let input = Box::new(self.binary("=", left, right)?);
        let equal = Expr::IsTruth { input, truth: Truth::True, negated: false };
        let is_same = Expr::or([equal, both_null]);
        if negated { Ok(is_same) } else { self.not(is_same) }
    }

    /// Fails with 42846 if `row` is a row constructor whose field count differs from that of
    /// composite type `ty`.
    pub(super) fn check_field_count(row: &Expr, ty: SqlType) -> SqlResult<()> {
        let (SqlType::Composite(to), Expr::Call { function, args }) = (ty, row) else {
            return Ok(());
        };
        let (RECORD_OF, [Expr::Array { elements, .. }]) = (function.name, args.as_slice()) else {
            return Ok(());
        };
        let expected = to.def().fields.len();
        if elements.len() == expected {
            return Ok(());
        }
        let few = if elements.len() < expected { "few" } else { "many" };
        let message = format!("cannot cast type record to {}", to.info().sql_name);
        Err(SqlError::new(SqlState::CannotCoerce, message)
            .with_detail(format!("Input has too {few} columns.")))
    }
}
