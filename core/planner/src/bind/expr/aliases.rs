//! Binding of user-defined operators, each of which becomes a call of its function.

use std::sync::Arc;

use basalt_ast::{self as ast, Arguments, Operator, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::overload::{self, OverloadChoice};
use basalt_expr::{CastContext, Expr, function, operator};
use basalt_types::function_def::FunctionDef;
use basalt_types::{Datum, SqlType};

use super::arguments::Notation;
use super::sql_function::call_signature;
use crate::bind::{Binder, ExprBinder, is_temporary};

impl Binder<'_> {
    /// Returns the user-defined operators `symbol` in `schema`, or in the order of the search path.
    pub(in crate::bind) fn user_operators(
        &self,
        schema: Option<&str>,
        symbol: &str,
    ) -> Vec<Arc<FunctionDef>> {
        let mut found = self.context.catalog.aliases();
        found.retain(|def| def.is_operator() && def.name == symbol);
        if found.is_empty() {
            return found;
        }
        let path: Vec<&str> = match schema {
            Some(schema) => vec![self.resolve_schema_alias(schema)],
            None => self.schemas().filter(|schema| !is_temporary(schema)).collect(),
        };
        let position = |def: &FunctionDef| path.iter().position(|schema| *schema == def.schema);
        found.retain(|def| position(def).is_some());
        found.sort_by_key(|def| position(def));
        found
    }

    /// Builds `left op right`, where `written` is the unbound right operand.
    pub(super) fn any_binary(
        &mut self,
        op: &Operator,
        operands: [Expr; 2],
        written: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let chosen = self.applicable_operator(op, operands.each_ref());
        let [mut left, mut right] = operands;
        let Some(def) = chosen else {
            if op.name == "||" {
                left = self.concatenated(left, right.ty())?;
                right = self.concatenated(right, left.ty())?;
            }
            return self.binary_in_schema(op, &op.name, left, right);
        };
        self.access.relations.definitions.push(def.version);
        let (name, args) = (self.aliased_function(&def)?, vec![left, right]);
        self.record_operator(written, &name)?;
        match name.oid() {
            Some(_) => {
                let overloads = self.sql_functions(&name);
                self.user_function_value(&name, &overloads, &Arguments::default(), args, at)
            }
            None => self.exprs.call(&name.name, args),
        }
    }

    /// Returns the user-defined operator `op` if it has exactly the types of the `operands`, or if
    /// it accepts them and no built-in one does.
    pub(super) fn applicable_operator(
        &mut self,
        op: &Operator,
        operands: [&Expr; 2],
    ) -> Option<Arc<FunctionDef>> {
        let (def, is_exact) = self.choose_user_operator(op, operands)?;
        let [left, right] = operands;
        let applies = is_exact
            || self
                .binary_in_schema(op, &op.name, left.clone(), right.clone())
                .is_err_and(|error| error.state == SqlState::UndefinedFunction);
        applies.then_some(def)
    }

    /// Fails with `0A000` if PostgreSQL would compare `operands` with a user-defined `=`, because
    /// `construct`, such as `NULLIF`, can use only a built-in one.
    pub(super) fn refuse_user_equality(
        &mut self,
        operands: [&Expr; 2],
        construct: &str,
    ) -> SqlResult<()> {
        // No comparison with NULL depends on the operator.
        let is_null =
            |operand: &&Expr| matches!(operand, Expr::Constant { value: Datum::Null, .. });
        match self.applicable_operator(&Operator::new("="), operands) {
            Some(def) if !operands.iter().any(is_null) => {
                Err(SqlError::unsupported(format!("{} in {construct}", def.description())))
            }
            _ => Ok(()),
        }
    }

    /// Applies the user-defined cast to `text`, if there is one, to a `value` that `||` will
    /// convert to text in order to join it with an operand of the type `other`.
    fn concatenated(&mut self, value: Expr, other: SqlType) -> SqlResult<Expr> {
        let ty = value.ty();
        let is_text = |ty: SqlType| ty == SqlType::Unknown || ty.info().category == 'S';
        let is_converted = is_text(other)
            && !is_text(ty)
            && ty.element().is_none()
            && self.user_cast([ty, SqlType::Text], CastContext::Explicit).is_some()
            && !operator::named("||", true, self.exprs.installed).any(|own| own.right == ty);
        if !is_converted {
            return Ok(value);
        }
        self.with_user_cast(value, SqlType::Text, CastContext::Explicit)
    }

    /// Returns the user-defined operator `op` that fits `operands` best, and whether it fits them
    /// better than any built-in one.
    fn choose_user_operator(
        &self,
        op: &Operator,
        operands: [&Expr; 2],
    ) -> Option<(Arc<FunctionDef>, bool)> {
        if op.schema.is_none() && self.has_resolved_names() {
            return None;
        }
        let mut overloads =
            self.user_operators(op.schema.as_deref(), &op.name).into_iter().peekable();
        overloads.peek()?;
        let given = operands.map(|operand| operand.ty().uncollated());
        let assumed = match given {
            [SqlType::Unknown, ty] | [ty, SqlType::Unknown] => [ty, ty],
            types => types,
        };
        let mut candidates: Vec<(Arc<FunctionDef>, Vec<SqlType>)> = Vec::new();
        for def in overloads {
            // An earlier schema hides a later one that has the same signature.
            if let Some(signature) = call_signature(&def, &given, Notation::default())
                && candidates.iter().all(|(_, known)| *known != signature)
            {
                candidates.push((def, signature));
            }
        }
        let OverloadChoice::One(def) = overload::choose_overload(candidates, &given, &assumed)
        else {
            return None;
        };
        let built_in = || operator::named(&op.name, true, self.exprs.installed);
        let is_hidden = op.schema.is_none()
            && built_in().any(|own| (own.left, own.right) == (Some(assumed[0]), assumed[1]));
        // Beside an untyped operand, only the type of the other one counts.
        let fits_typed_operand = match (given, &def.types()[..]) {
            ([ty, SqlType::Unknown], [left, _]) => {
                ty == *left && built_in().all(|own| own.left != Some(ty))
            }
            ([SqlType::Unknown, ty], [_, right]) => {
                ty == *right && built_in().all(|own| own.right != ty)
            }
            _ => false,
        };
        let fits_best = def.types() == assumed || fits_typed_operand || op.schema.is_some();
        Some((def, fits_best && !is_hidden))
    }

    /// Returns the name of the function that the operator or cast `def` calls.
    pub(super) fn aliased_function(&self, def: &FunctionDef) -> SqlResult<QualifiedName> {
        let oid = def.alias.and_then(|alias| alias.function).unwrap_or(0);
        if let Some(called) = self.context.catalog.function_by_oid(oid) {
            return Ok(QualifiedName::resolved(oid, &called.name));
        }
        let called = function::by_oid(oid).map(|called| QualifiedName::plain(&called.name));
        called.ok_or_else(|| SqlError::internal(format!("{} has no function", def.description())))
    }
}
