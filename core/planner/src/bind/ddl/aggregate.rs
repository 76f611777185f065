//! Binding of `CREATE AGGREGATE`.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::DdlRequest;
use basalt_expr::{CastContext, Expr, overload};
use basalt_parser::CreateAggregateStmt;
use basalt_plan::Ddl;
use basalt_types::SqlType;
use basalt_types::function_def::{
    AggregateDef, FunctionBody, FunctionDef, FunctionReturn, FunctionVolatility, ParameterMode,
    PlannerHints,
};

use super::DdlBinder;
use super::routine_definition::invalid_definition;
use crate::bind::expr::arguments::Notation;

/// A function that an aggregate, an operator or a cast calls.
pub(super) struct SupportFunction {
    pub oid: u32,
    is_strict: bool,
    /// The result type, or `None` if it is known only for one instance of the polymorphic types.
    pub result: Option<SqlType>,
    /// The result type if each polymorphic type is its [`sample`].
    pub sample_result: SqlType,
}

impl DdlBinder<'_, '_> {
    pub(super) fn create_aggregate(&mut self, stmt: &CreateAggregateStmt) -> SqlResult<Ddl> {
        let missing = |name| invalid_definition(format!("aggregate {name} must be specified"));
        let (state, domain) =
            self.signature_type(stmt.state.as_ref().ok_or_else(|| missing("stype"))?)?;
        let mut parameters = Vec::with_capacity(stmt.parameters.len());
        for parameter in &stmt.parameters {
            parameters.push(self.parameter(parameter, &parameters)?);
        }
        if domain.is_some()
            || parameters.iter().any(|of| {
                of.mode != ParameterMode::In || of.default.is_some() || of.domain.is_some()
            })
        {
            return Err(SqlError::unsupported(
                "an aggregate with a domain, a default or an argument mode",
            ));
        }
        let types: Vec<SqlType> =
            [state].into_iter().chain(parameters.iter().map(|of| of.ty)).collect();
        let transition = stmt.transition.as_ref().ok_or_else(|| missing("sfunc"))?;
        let transition = self.state_function("transition", transition, &types)?;
        if transition.is_strict && stmt.initial.is_none() && types.get(1) != Some(&state) {
            return Err(invalid_definition(
                "must not omit initial value when transition function is strict and transition type is not compatible with input type",
            ));
        }
        if let Some(initial) = stmt.initial.as_ref().filter(|_| !state.is_polymorphic()) {
            self.exprs.coerce(Expr::literal(initial), state, -1, CastContext::Explicit)?;
        }
        let final_types = if stmt.has_extra_arguments { &types[..] } else { &types[..1] };
        let finalizer =
            stmt.finalizer.as_ref().map(|name| self.support_function(name, final_types));
        let finalizer = finalizer.transpose()?;
        let result = finalizer.as_ref().map_or(Some(state), |of| of.result).ok_or_else(|| {
            SqlError::unsupported("a final function without the polymorphic types of its aggregate")
        })?;
        let combiner =
            stmt.combiner.as_ref().map(|name| self.state_function("combine", name, &[state; 2]));
        let aggregate = AggregateDef {
            transition: transition.oid,
            state,
            initial: stmt.initial.clone(),
            finalizer: finalizer.map(|of| of.oid),
            has_extra_arguments: stmt.has_extra_arguments,
            combiner: combiner.transpose()?.map(|of| of.oid),
        };
        let (schema, temporary) = self.new_routine_schema(&stmt.name)?;
        let def = FunctionDef {
            schema,
            name: stmt.name.name.clone(),
            owner: self.context.user,
            parameters,
            returns: FunctionReturn { ty: Some(result), ..FunctionReturn::default() },
            volatility: FunctionVolatility::Immutable,
            body: FunctionBody::Text,
            is_procedure: false,
            hints: PlannerHints { parallel: stmt.parallel, ..PlannerHints::default() },
            aggregate: Some(aggregate),
            ..FunctionDef::inline_block(String::new())
        };
        crate::bind::expr::polymorphism::check_result(&def)?;
        let request = DdlRequest::CreateFunction { def, or_replace: stmt.or_replace };
        Ok(Ddl { temporary, ..Ddl::new("CREATE AGGREGATE", request) })
    }

    /// Resolves a support function that must return the state, which is the first of its argument
    /// `types`. `kind` names its purpose in the error.
    fn state_function(
        &mut self,
        kind: &str,
        name: &QualifiedName,
        types: &[SqlType],
    ) -> SqlResult<SupportFunction> {
        let function = self.support_function(name, types)?;
        if function.sample_result != sample(types[0]) {
            let (name, ty) = (name.display(), types[0].sql_name());
            let message = format!("return type of {kind} function {name} is not {ty}");
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
        Ok(function)
    }

    /// Resolves the function `name` for arguments of the `types`, which may be polymorphic.
    pub(super) fn support_function(
        &mut self,
        name: &QualifiedName,
        types: &[SqlType],
    ) -> SqlResult<SupportFunction> {
        let overloads = self.sql_functions(name);
        let args: Vec<Expr> = types.iter().map(|ty| Expr::null(sample(*ty))).collect();
        let is_polymorphic = types.iter().any(|ty| ty.is_polymorphic());
        if overloads.is_empty() {
            if !self.may_be_built_in(name) {
                return Err(overload::no_function(&name.display(), types));
            }
            let value = self.exprs.call(&name.name, args)?;
            let sample_result = value.ty();
            let (Expr::Call { function, .. }, false) =
                (value, crate::bind::expr::set_returning::returns_set(&name.name))
            else {
                return Err(SqlError::unsupported(format_args!(
                    "{} as a support function",
                    name.name
                )));
            };
            let result = (!is_polymorphic).then_some(sample_result);
            return Ok(SupportFunction {
                oid: function.oid,
                is_strict: function.strict,
                result,
                sample_result,
            });
        }
        let exact = overloads.iter().find(|def| def.types() == types);
        let def = match exact.filter(|def| def.aggregate.is_none() && !def.is_procedure) {
            Some(def) => {
                self.require(basalt_catalog::access::Requirement::Execute(def.oid));
                def.clone()
            }
            None => self.sql_call(name, &overloads, args, Notation::default())?.def,
        };
        if def.returns.is_set {
            let message = format!("function {} returns a set", def.signature());
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
        let ty = self.result_type(&def)?;
        let result = (exact.is_some() || !is_polymorphic).then_some(ty);
        Ok(SupportFunction {
            oid: def.oid,
            is_strict: def.is_strict,
            result,
            sample_result: sample(ty),
        })
    }
}

/// Returns a type that `ty` accepts if it is polymorphic, and otherwise `ty`.
pub(super) fn sample(ty: SqlType) -> SqlType {
    match ty {
        SqlType::AnyElement | SqlType::AnyNonArray | SqlType::AnyCompatible => SqlType::Int4,
        SqlType::AnyArray | SqlType::AnyCompatibleArray => SqlType::Int4Array,
        SqlType::AnyRange => SqlType::Int4Range,
        SqlType::AnyMultirange => SqlType::Int4Multirange,
        other => other,
    }
}
