//! Calls of the functions that need a type at run time: `array_sort` and `pg_input_is_valid`.
//!
//! A datum does not tell its type, but a row knows the types of its fields. The binder therefore
//! passes such a function a row with one field.

use basalt_ast as ast;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::function::Function;
use basalt_expr::tree::Truth;
use basalt_expr::typecheck::{check_sort_collation, check_stored_order};
use basalt_expr::{CaseArm, CastContext, Expr, IS_VALID_INPUT, SORT_ARRAY, overload};
use basalt_parser::parse_expression;
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::{Datum, SqlType};

use super::user_type::ResolvedType;
use crate::bind::Binder;

impl Binder<'_> {
    /// Builds `array_sort(array [, descending [, nulls_first]])`.
    pub(super) fn array_sort(&mut self, mut args: Vec<Expr>) -> SqlResult<Expr> {
        let types = Vec::from_iter(args.iter().map(Expr::ty));
        let is_flag = |ty: &SqlType| matches!(ty, SqlType::Bool | SqlType::Unknown);
        let Some(element) = types[0].element().filter(|_| types[1..].iter().all(is_flag)) else {
            return Err(overload::no_function("array_sort", &types));
        };
        check_sort_collation(element)?;
        check_stored_order(element)?;
        args[0] = self.exprs.record(vec![args[0].clone()])?;
        for flag in &mut args[1..] {
            *flag = self.exprs.condition("array_sort", flag.clone())?;
        }
        // By default, the order is ascending, and NULL is the greatest value.
        args.resize(3, args.get(1).cloned().unwrap_or(Expr::bool(false)));
        let mut sorted = self.exprs.field(&Expr::CaseOperand { ty: args[0].ty() }, "f1")?;
        *sorted.children_mut()[0] = self.typed_call("array_sort", SORT_ARRAY, args)?;
        Ok(sorted)
    }

    /// Builds `pg_input_is_valid(text, type)`. Fails with `0A000` unless the type is a literal.
    pub(super) fn input_is_valid(&mut self, mut args: Vec<Expr>) -> SqlResult<Expr> {
        const NAME: &str = "pg_input_is_valid";
        let Some(Datum::Text(name)) = args[1].as_constant() else {
            return Err(SqlError::unsupported(format_args!("{NAME}() with a computed type name")));
        };
        let ResolvedType { ty, typmod, domain } = self.type_in_string(name)?;
        if ty.element().unwrap_or(ty).is_oid_alias() || self.has_field_domains(ty)? {
            return Err(SqlError::unsupported(format_args!("{NAME}() for type {name}")));
        }
        let text = self.coerce(args.remove(0), SqlType::Text, -1, CastContext::Implicit)?;
        let field = CompositeField { name: "value".to_owned(), ty, typmod };
        let row =
            Expr::Row { fields: vec![Expr::null(ty)], ty: CompositeType::anonymous(vec![field])? };
        let is_valid = self.typed_call(NAME, IS_VALID_INPUT, vec![text.clone(), row])?;
        let Some(domain) = domain.filter(|domain| domain.has_constraints()) else {
            return Ok(is_valid);
        };
        let value = self.exprs.coerce(text, ty, typmod, CastContext::Explicit)?;
        let input = Box::new(is_valid.clone());
        let when = Expr::IsTruth { input, truth: Truth::True, negated: false };
        let arms = vec![CaseArm { when, then: self.satisfies_domain(&value, &domain)? }];
        let otherwise = Some(Box::new(is_valid));
        Ok(Expr::Case { operand: None, arms, otherwise, ty: SqlType::Bool })
    }

    /// Resolves the type that the string `name` spells.
    fn type_in_string(&mut self, name: &str) -> SqlResult<ResolvedType> {
        let data_type = match parse_expression(&format!("NULL::{name}")) {
            Ok(ast::Expr::Cast { expr, data_type }) if matches!(*expr, ast::Expr::Value(..)) => {
                data_type
            }
            _ => {
                let message = format!("invalid type name \"{name}\"");
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
        };
        // Positions in the string do not refer to the statement's text.
        let resolution = self.resolution.take();
        let resolved = self.resolve_type(&data_type);
        self.resolution = resolution;
        resolved.map_err(|mut error| {
            error.fields.position = None;
            error
        })
    }

    /// Returns a call of `function`, which implements the function `name`.
    fn typed_call(
        &self,
        name: &str,
        function: &'static Function,
        args: Vec<Expr>,
    ) -> SqlResult<Expr> {
        self.exprs
            .cluster_format
            .check_feature(function.format, format_args!("function {name}"))?;
        if self.is_printed {
            let feature = format!("{name}() in a constraint, an index or a generated column");
            return Err(SqlError::unsupported(feature));
        }
        Ok(Expr::Call { function: function.into(), args })
    }
}
