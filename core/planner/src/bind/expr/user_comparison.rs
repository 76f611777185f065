//! User-defined operators in the constructs that imply a comparison: `BETWEEN`, `IN`, `ANY` and
//! `ALL`.

use basalt_ast::Operator;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CaseArm, CastContext, Expr};
use basalt_types::SqlType;
use basalt_types::function_def::FunctionDef;

use super::arguments::Notation;
use crate::bind::Binder;

impl Binder<'_> {
    /// Builds the comparison of `operands` by `op` that `construct` implies.
    pub(super) fn comparison(
        &mut self,
        op: &Operator,
        operands: [Expr; 2],
        construct: &str,
    ) -> SqlResult<Expr> {
        if let Some(def) = self.applicable_operator(op, operands.each_ref()) {
            return self.operator_call(&def, operands, construct);
        }
        let [left, right] = operands;
        self.binary_in_schema(op, &op.name, left, right)
    }

    /// Builds a call of the function of the operator `def` within `construct`.
    ///
    /// # Errors
    /// `0A000` in a definition, whose stored tree has no place for the operator.
    pub(super) fn operator_call(
        &mut self,
        def: &FunctionDef,
        operands: [Expr; 2],
        construct: &str,
    ) -> SqlResult<Expr> {
        if self.resolution.is_some() || self.is_printed {
            let feature = format!("storing {} in {construct}", def.description());
            return Err(SqlError::unsupported(feature));
        }
        self.access.relations.definitions.push(def.version);
        let name = self.aliased_function(def)?;
        let value = match name.oid() {
            Some(_) => {
                let overloads = self.sql_functions(&name);
                let call =
                    self.sql_call(&name, &overloads, operands.into(), Notation::default())?;
                let ty = self.result_type(&call.def)?;
                self.user_call(call, ty)
            }
            None => self.exprs.call(&name.name, operands.into())?,
        };
        self.exprs.condition(construct, value)
    }

    /// Builds `input [NOT] IN (list)`, or returns `None` if no user-defined operator applies.
    pub(super) fn user_in_list(
        &mut self,
        input: &Expr,
        list: &[Expr],
        negated: bool,
    ) -> SqlResult<Option<Expr>> {
        let op = Operator::new(if negated { "<>" } else { "=" });
        if self.user_operators(None, &op.name).is_empty() {
            return Ok(None);
        }
        // PostgreSQL gives several literals the type of the input, but compares a single one as it
        // is.
        let is_literal = |item: &Expr| item.ty() == SqlType::Unknown;
        let has_literals = list.iter().filter(|item| is_literal(item)).count() > 1;
        let mut compared = list.iter().filter(|item| !(has_literals && is_literal(item)));
        if !compared.any(|item| self.applicable_operator(&op, [input, item]).is_some()) {
            return Ok(None);
        }
        let mut tests = Vec::with_capacity(list.len());
        for mut item in list.iter().cloned() {
            if has_literals && is_literal(&item) {
                item = self.coerce(item, input.ty(), -1, CastContext::Implicit)?;
            }
            tests.push(self.comparison(&op, [input.clone(), item], "IN")?);
        }
        Ok(Some(if negated { Expr::and(tests) } else { Expr::or(tests) }))
    }

    /// Builds `value op ALL (array)` if `all` is set, and otherwise `value op ANY (array)`. Returns
    /// `None` if no user-defined operator applies.
    pub(super) fn user_any_array(
        &mut self,
        value: &Expr,
        op: &Operator,
        array: &Expr,
        all: bool,
    ) -> SqlResult<Option<Expr>> {
        let untyped = (array.ty() == SqlType::Unknown).then_some(SqlType::Unknown);
        let Some(mut ty) = array.ty().element().or(untyped) else { return Ok(None) };
        let Some(def) = self.applicable_operator(op, [value, &Expr::null(ty)]) else {
            return Ok(None);
        };
        let construct = if all { "ALL" } else { "ANY" };
        // Both operands are evaluated several times.
        if [value, array]
            .into_iter()
            .any(|of| of.has_side_effects() || self.calls_volatile_routine(of))
        {
            let feature = format!("{} in {construct} with a volatile operand", def.description());
            return Err(SqlError::unsupported(feature));
        }
        let mut array = array.clone();
        if untyped.is_some() {
            ty = def.types()[1];
            let message = format!("could not find array type for data type {}", ty.sql_name());
            let array_type = ty.array().ok_or(SqlError::new(SqlState::UndefinedObject, message))?;
            array = self.coerce(array, array_type, -1, CastContext::Implicit)?;
        }
        let test =
            self.operator_call(&def, [value.clone(), Expr::CaseOperand { ty }], construct)?;
        let every = |condition| Expr::EveryElement {
            array: Box::new(array.clone()),
            condition: Box::new(condition),
        };
        let not = |condition| Expr::Not(Box::new(condition));
        let is_null = |input, negated| Expr::IsNull { input: Box::new(input), negated };
        let is_undecided = if all { test.clone() } else { not(test.clone()) };
        let arms = vec![
            CaseArm { when: is_null(array.clone(), false), then: Expr::null(SqlType::Bool) },
            CaseArm { when: not(every(is_undecided)), then: Expr::bool(!all) },
            CaseArm { when: every(is_null(test, true)), then: Expr::bool(all) },
        ];
        Ok(Some(Expr::Case { operand: None, arms, otherwise: None, ty: SqlType::Bool }))
    }
}
