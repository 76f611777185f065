//! Rows of composite types: their fields, and what compares them.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::composite::CompositeType;
use basalt_types::{Datum, SqlType};

use super::{CastContext, ExprBuilder};
use crate::function;
use crate::functions::record::{FIELD_OF, RECORD_OF};
use crate::tree::{CaseArm, Expr};

/// See [`ExprBuilder`]: rows in rows would grow with each level.
const COPIED_MAX: usize = 100_000;

impl ExprBuilder {
    /// A field of a row, by its position.
    fn field_at(&mut self, row: &Expr, ty: CompositeType, at: usize) -> SqlResult<Expr> {
        let field = &ty.def().fields[at];
        self.field_of_record(row, at, field.ty, field.typmod)
    }

    /// A field of any row, by its position, as a value of its type.
    pub fn field_of_record(
        &mut self,
        row: &Expr,
        at: usize,
        ty: SqlType,
        typmod: i32,
    ) -> SqlResult<Expr> {
        let Some(function) = function::named(FIELD_OF).next() else {
            return Err(SqlError::internal("the function for fields of rows is missing"));
        };
        let at = Expr::constant(Datum::Int4(at as i32), SqlType::Int4);
        let text = Expr::Call { function, args: vec![row.clone(), at] };
        self.coerce(text, ty, typmod, CastContext::Explicit)
    }

    /// `(row).name`.
    ///
    /// # Errors
    /// `42703`, and `42809` for what is no row.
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

    /// The fields of a row of a composite type, with their names.
    pub fn fields(&mut self, row: &Expr) -> SqlResult<Vec<(String, Expr)>> {
        let SqlType::Composite(ty) = row.ty() else { return Ok(Vec::new()) };
        self.copied += row.node_count().saturating_mul(ty.def().fields.len());
        if self.copied > COPIED_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_detail("Rows in rows are compared field by field."));
        }
        let names = ty.def().fields.iter().map(|field| field.name.clone()).enumerate();
        names.map(|(at, name)| Ok((name, self.field_at(row, ty, at)?))).collect()
    }

    /// A row as JSON has it: an object, or NULL.
    pub fn row_as_json(&mut self, row: Expr) -> SqlResult<Expr> {
        let fields = self.fields(&row)?;
        let then = self.json_record(fields)?;
        let when = Expr::IsNull { input: Box::new(row), negated: true };
        let arms = vec![CaseArm { when, then }];
        Ok(Expr::Case { operand: None, arms, otherwise: None, ty: SqlType::Json })
    }

    /// `a = b` and `a <> b` where a side is of a composite type; the sides again for others. Fields that are NULL are
    /// equal.
    pub(super) fn compared_rows(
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
        let same = pairs.map(|((_, left), (_, right))| self.is_distinct(left, right, true));
        let same = Expr::and(same.collect::<SqlResult<Vec<Expr>>>()?);
        let then = if name == "=" { same } else { self.not(same)? };
        let is_there = |side| Expr::IsNull { input: Box::new(side), negated: true };
        let when = Expr::and([is_there(left), is_there(right)]);
        let arms = vec![CaseArm { when, then }];
        Ok(Ok(Expr::Case { operand: None, arms, otherwise: None, ty: SqlType::Bool }))
    }

    /// `42846` for a row that has not as many fields as a type wants.
    pub(super) fn check_width(row: &Expr, ty: SqlType) -> SqlResult<()> {
        let (SqlType::Composite(to), Expr::Call { function, args }) = (ty, row) else {
            return Ok(());
        };
        let (RECORD_OF, [Expr::Array { elements, .. }]) = (function.name, args.as_slice()) else {
            return Ok(());
        };
        let wanted = to.def().fields.len();
        if elements.len() == wanted {
            return Ok(());
        }
        let few = if elements.len() < wanted { "few" } else { "many" };
        let message = format!("cannot cast type record to {}", to.info().sql_name);
        Err(SqlError::new(SqlState::CannotCoerce, message)
            .with_detail(format!("Input has too {few} columns.")))
    }
}
