//! The domain of an expression's result, for `pg_typeof` and the columns of a query.
//!
//! A bound expression has only base types. As in PostgreSQL (manual, "UNION, CASE, and Related
//! Constructs"), a construct that returns one of its inputs unchanged has a domain if all of those
//! inputs have that domain. Such a value has already passed the domain's constraints, unless it is
//! a NULL that stands for a missing row. A polymorphic function also returns the domain of its
//! arguments. Its routine context checks the result, unless that is NULL or the call is in a
//! table's definition.

use std::sync::Arc;

use basalt_ast::{self as ast, Arguments, QualifiedName};
use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_expr::expansion::{Expansion, ExpansionKind};
use basalt_expr::window::WindowFunction;
use basalt_plan::window::WindowKind;
use basalt_types::function_def::{FunctionDef, FunctionVolatility, ParameterMode};

use super::arguments::Notation;
use super::sql_function::SqlCall;
use crate::bind::{Binder, ExprBinder, WINDOW_COLUMN};

impl Binder<'_> {
    /// Returns the OID of the domain of `value`, the bound form of `written` in the clause `at`, or
    /// `None` if it has a base type.
    pub(in crate::bind) fn domain_of(
        &mut self,
        written: &ast::Expr,
        value: &Expr,
        at: &ExprBinder<'_>,
    ) -> Option<u32> {
        use ast::Expr as E;
        match (written.without_parens(), value) {
            (E::Cast { data_type, .. }, _) => self.domain_oid(data_type),
            (_, Expr::Collate { input, explicit: false, .. }) => self.domain_of(written, input, at),
            (E::Collate { expr, .. }, Expr::Collate { input, .. }) => {
                self.domain_of(expr, input, at)
            }
            (E::Subquery(_), _) => {
                at.subquery_domains.iter().rfind(|(result, _)| result == value).map(|of| of.1)
            }
            (E::Case { conditions, else_result, .. }, Expr::Case { arms, otherwise, .. }) => {
                let results =
                    conditions.iter().zip(arms).map(|(own, arm)| (&own.result, &arm.then));
                let last = else_result.as_deref().zip(otherwise.as_deref())?;
                self.common_domain(results.chain([last]), at)
            }
            (E::Function(call), _) => self.call_domain(call, value, at),
            (_, Expr::Field { input, id, .. }) => self.selected_domain(input.ty(), *id),
            (E::Indirection { root, .. }, Expr::Subscript { array, .. }) => {
                let array = self.domain_of(root, array, at)?;
                // The NULL for a subscript that is out of range has not been checked.
                self.has_unchecked_domain = true;
                self.domain(array).filter(|array| array.is_array).map(|array| array.oid)
            }
            (E::Array(written), Expr::Array { elements, .. }) => {
                let element = self.common_domain(written.iter().zip(elements), at)?;
                Some(self.domain(self.domain(element)?.array_oid)?.array_oid)
            }
            (_, Expr::Column { index, .. }) => at.scope.columns.get(*index)?.domain,
            (_, Expr::Param { .. }) => self.outer.iter().find_map(|outer| {
                match outer.arguments.iter().find(|argument| argument.param == *value)?.value {
                    Expr::Column { index, .. } => outer.scope.columns.get(index)?.domain,
                    _ => None,
                }
            }),
            _ => None,
        }
    }

    /// Binds `ARRAY[written]`. Fails with `0A000` if the elements have a domain over an array,
    /// because PostgreSQL then builds an array of arrays, and not one with a further dimension.
    pub(super) fn array_of(
        &mut self,
        written: &[ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let elements = self.exprs(written, at)?;
        if elements.first().is_some_and(|first| first.ty().element().is_some())
            && let Some(oid) = self.common_domain(written.iter().zip(&elements), at)
            && self.domain(oid).is_some_and(|domain| !domain.is_array)
        {
            return Err(SqlError::unsupported("an array of a domain over an array"));
        }
        self.exprs.array(elements)
    }

    /// Binds a call of one of the user-defined `overloads` of `name`, and records the domain of its
    /// result. `args` are the bound forms of `arguments`.
    pub(super) fn user_function_value(
        &mut self,
        name: &QualifiedName,
        overloads: &[Arc<FunctionDef>],
        arguments: &Arguments,
        args: Vec<Expr>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let (mut call, domain) = self.call_with_domain(name, overloads, arguments, args, at)?;
        at.call_domains.extend(domain.map(|domain| (name.span, domain)));
        // A clause that allows no subquery may be stored, or evaluated without a routine context.
        call.checked_domain.take_if(|_| !at.allows_marks);
        // A generated column trusts a marked call to be immutable. The arguments of a variadic
        // function are no longer as they were written.
        let is_marked = self.marks_expansions()
            && (!self.needs_inlining || call.def.volatility == FunctionVolatility::Immutable)
            && call.def.inputs().all(|input| input.mode != ParameterMode::Variadic);
        if !is_marked {
            return self.sql_call_value(call, at);
        }
        let (def, args) = (call.def.clone(), call.args.clone());
        let value = self.sql_call_value(call, at)?;
        if matches!(&value, Expr::Call { function, .. } if function.oid == def.oid) {
            return Ok(value);
        }
        self.marked(
            &Expansion { kind: ExpansionKind::Call, oid: def.oid, name: &def.name, args: &args },
            value,
        )
    }

    /// Resolves a call as [`Binder::sql_call`] does. Also returns the OID of the domain that its
    /// result takes from its `arguments`, if there is one.
    pub(in crate::bind) fn call_with_domain(
        &mut self,
        name: &QualifiedName,
        overloads: &[Arc<FunctionDef>],
        arguments: &Arguments,
        args: Vec<Expr>,
        at: &ExprBinder<'_>,
    ) -> SqlResult<(SqlCall, Option<u32>)> {
        let is_polymorphic =
            |def: &Arc<FunctionDef>| def.parameters.iter().any(|of| of.ty.is_polymorphic());
        let mut domains = Vec::new();
        if overloads.iter().any(is_polymorphic) && args.len() == arguments.exprs.len() {
            let inputs = arguments.exprs.iter().zip(&args);
            domains.extend(inputs.map(|(written, value)| self.domain_of(written, value, at)));
        }
        let mut call = self.sql_call(name, overloads, args, Notation::of(arguments))?;
        // The body sees only base types.
        if call.polymorphic_arguments.iter().any(|at| domains.get(*at).is_some_and(Option::is_some))
            && call.def.query.to_ascii_lowercase().contains("pg_typeof")
        {
            let feature = "passing a domain to a polymorphic function that calls pg_typeof";
            return Err(
                SqlError::unsupported(feature).with_hint("Cast the value to its base type.")
            );
        }
        let mut sources = call.result_sources.iter().map(|at| domains.get(*at).copied().flatten());
        let domain = sources.next().flatten().filter(|first| sources.all(|of| of == Some(*first)));
        if let Some(def) = domain.and_then(|oid| self.context.catalog.user_type_by_oid(oid)) {
            self.access.relations.definitions.push(def.version);
            self.has_unchecked_domain = true;
            call.checked_domain =
                domain.filter(|_| def.domain().is_some_and(|def| def.has_constraints()));
        }
        let declared = call.def.returns.value_domain().map(|domain| domain.type_oid);
        // The NULL of a strict function has not been checked.
        self.has_unchecked_domain |= declared.is_some();
        Ok((call, domain.or(declared)))
    }

    fn call_domain(
        &mut self,
        call: &ast::Function,
        value: &Expr,
        at: &ExprBinder<'_>,
    ) -> Option<u32> {
        use WindowFunction::{FirstValue, Lag, LastValue, Lead, NthValue};
        // A user-defined function may have been inlined as one of these constructs.
        let name = &call.name;
        if let Some((_, domain)) =
            at.call_domains.iter().find(|(span, _)| span.start == name.span.start)
        {
            return Some(*domain);
        }
        let is_special_form =
            name.schema.is_none() && matches!(&*name.name, "coalesce" | "greatest" | "least");
        let (args, step) = match value {
            Expr::Coalesce { args, .. }
            | Expr::Greatest { args, .. }
            | Expr::Least { args, .. }
                if is_special_form =>
            {
                (args, 1)
            }
            Expr::Column { index, .. } if call.over.is_some() => {
                let call = &at.windows.get(index.checked_sub(WINDOW_COLUMN)?)?.call;
                match call.kind {
                    // The arguments are a value, an offset and a default value.
                    WindowKind::Function(Lag | Lead | FirstValue | LastValue | NthValue) => {
                        (&call.args, 2)
                    }
                    _ => return None,
                }
            }
            _ => return None,
        };
        self.common_domain(call.args.exprs.iter().zip(args).step_by(step), at)
    }

    /// Returns the domain that all `inputs` have, each given in its written and its bound form.
    fn common_domain<'e>(
        &mut self,
        inputs: impl Iterator<Item = (&'e ast::Expr, &'e Expr)>,
        at: &ExprBinder<'_>,
    ) -> Option<u32> {
        let mut domains = inputs.map(|(written, value)| self.domain_of(written, value, at));
        let first = domains.next()??;
        domains.all(|domain| domain == Some(first)).then_some(first)
    }
}
