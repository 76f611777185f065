//! `CREATE`, `ALTER` and `DROP` of operators and casts, which the catalog stores as
//! [aliases](Alias) of functions.

use std::sync::Arc;

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::DdlRequest;
use basalt_expr::{Expr, cast, operator};
use basalt_parser::{AliasAction, AliasStmt};
use basalt_plan::Ddl;
use basalt_types::SqlType;
use basalt_types::function_def::{
    Alias, AliasKind, FunctionBody, FunctionDef, FunctionReturn, Parameter, ParameterMode,
};

use super::DdlBinder;
use super::aggregate::sample;
use crate::bind::DEFAULT_SCHEMA;

impl DdlBinder<'_, '_> {
    pub(super) fn alias_statement(&mut self, stmt: &AliasStmt) -> SqlResult<Ddl> {
        let symbol = stmt.name.symbol.as_ref();
        let mut def = FunctionDef {
            name: symbol.map_or_else(String::new, |symbol| symbol.name.clone()),
            owner: self.context.user,
            body: FunctionBody::Text,
            is_procedure: false,
            ..FunctionDef::inline_block(String::new())
        };
        for name in &stmt.name.types {
            let (ty, domain) = self.signature_type(name)?;
            let mode = ParameterMode::In;
            def.parameters.push(Parameter { name: String::new(), ty, default: None, mode, domain });
        }
        let kind = if symbol.is_some() { AliasKind::Operator } else { AliasKind::ExplicitCast };
        def.alias = Some(Alias { kind, function: None });
        let existing = self.existing_alias(symbol, &def);
        let missing = || {
            let state = if symbol.is_some() {
                SqlState::UndefinedFunction
            } else {
                SqlState::UndefinedObject
            };
            SqlError::new(state, format!("{} does not exist", def.description()))
        };
        match &stmt.action {
            AliasAction::Create { kind, function } => match symbol {
                Some(symbol) => self.create_operator(def, symbol, function.as_ref()),
                None if existing.is_none() => self.create_cast(def, *kind, function.as_ref()),
                None => Err(already_exists(&def)),
            },
            AliasAction::Drop { if_exists, cascade } => {
                let tag = if symbol.is_some() { "DROP OPERATOR" } else { "DROP CAST" };
                match existing {
                    Some(found) => Ok(Ddl::new(
                        tag,
                        DdlRequest::DropFunctions { oids: vec![found.oid], cascade: *cascade },
                    )),
                    None if *if_exists => {
                        Ok(Ddl::skipped(tag, format!("{}, skipping", missing().message)))
                    }
                    None => Err(missing()),
                }
            }
            AliasAction::OwnerTo(owner) => {
                let (oids, owner) = (vec![existing.ok_or_else(missing)?.oid], self.role(owner)?);
                Ok(Ddl::new("ALTER OPERATOR", DdlRequest::AlterFunctionsOwner { oids, owner }))
            }
        }
    }

    /// Returns the operator `symbol`, or for `None` the cast, that has the types of `wanted`.
    fn existing_alias(
        &self,
        symbol: Option<&QualifiedName>,
        wanted: &FunctionDef,
    ) -> Option<Arc<FunctionDef>> {
        let candidates = match symbol {
            Some(symbol) => self.user_operators(symbol.schema.as_deref(), &symbol.name),
            None => self.context.catalog.aliases(),
        };
        candidates.into_iter().find(|def| {
            def.is_cast() == symbol.is_none()
                && def
                    .inputs()
                    .map(Parameter::type_oid)
                    .eq(wanted.inputs().map(Parameter::type_oid))
        })
    }

    fn create_operator(
        &mut self,
        mut def: FunctionDef,
        symbol: &QualifiedName,
        function: Option<&QualifiedName>,
    ) -> SqlResult<Ddl> {
        let function = function.ok_or_else(|| SqlError::internal("an operator has no function"))?;
        let function = self.support_function(function, &def.types())?;
        let ty = Some(function.result.unwrap_or(function.sample_result));
        def.schema = self.creation_schema(symbol)?;
        def.returns = FunctionReturn { ty, ..FunctionReturn::default() };
        def.alias = Some(Alias { kind: AliasKind::Operator, function: Some(function.oid) });
        if self.replaces_built_in(&def) {
            let feature = format!("replacing a built-in operator with {}", def.description());
            return Err(SqlError::unsupported(feature).with_hint("Choose another symbol."));
        }
        Ok(Ddl::new("CREATE OPERATOR", DdlRequest::CreateFunction { def, or_replace: false }))
    }

    /// Returns whether a built-in operator would be used in some place where PostgreSQL uses the
    /// operator `def`. Constructs such as `IN`, `BETWEEN` and `USING` know only built-in
    /// conditions, and the choice of an operator considers neither domains nor the position of
    /// `pg_catalog`.
    fn replaces_built_in(&mut self, def: &FunctionDef) -> bool {
        let [left, right] = [0, 1].map(|at| def.parameters[at].ty);
        let has_same_types = operator::named(&def.name, true, self.exprs.installed)
            .any(|own| (own.left, own.right) == (Some(left), right));
        let may_be_passed_over =
            def.returns.ty == Some(SqlType::Bool) || def.domains().next().is_some();
        let [left, right] = [left, right].map(|ty| Expr::null(sample(ty)));
        has_same_types || may_be_passed_over && self.exprs.binary(&def.name, left, right).is_ok()
    }

    fn create_cast(
        &mut self,
        mut def: FunctionDef,
        kind: AliasKind,
        function: Option<&QualifiedName>,
    ) -> SqlResult<Ddl> {
        let catalog = self.context.catalog;
        let [source, target] = [0, 1].map(|at| def.parameters[at].clone());
        check_cast_types(&def, &source, &target)?;
        // A cast runs its function for every user, so it takes ownership of one of the types.
        let owned_type = |parameter: &Parameter| {
            let element = parameter.ty.element().unwrap_or(parameter.ty);
            let oid =
                parameter.domain.as_ref().map(|domain| domain.oid).or(element.definition_oid());
            let found = catalog.user_type_by_oid(oid?).filter(|found| found.collation().is_none());
            found.filter(|found| catalog.has_privileges_of(def.owner, found.owner))
        };
        let owned = owned_type(&source).or_else(|| owned_type(&target));
        if owned.is_none() && !catalog.is_superuser(def.owner) {
            let (source, target) = (source.ty.sql_name(), target.ty.sql_name());
            let message = format!("must be owner of type {source} or type {target}");
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        let function =
            function.map(|name| self.support_function(name, &[source.ty])).transpose()?;
        if function.as_ref().is_some_and(|function| function.sample_result != target.ty) {
            let message = "return data type of cast function must match the target data type";
            return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
        }
        let function = function.map(|function| function.oid);
        // A cast has no name or schema in SQL, but every routine in the catalog needs them.
        let of_function = || Some(catalog.function_by_oid(function?)?.schema.clone());
        let schema = owned.map(|owned| owned.schema.clone()).or_else(of_function);
        def.schema = schema.unwrap_or_else(|| DEFAULT_SCHEMA.to_owned());
        def.name = format!("cast from {} to {}", source.type_oid(), target.type_oid());
        def.returns = FunctionReturn { ty: Some(target.ty), ..FunctionReturn::default() };
        def.alias = Some(Alias { kind, function });
        Ok(Ddl::new("CREATE CAST", DdlRequest::CreateFunction { def, or_replace: false }))
    }
}

/// Checks that the cast `def` from `source` to `target` is new, and would apply wherever it does in
/// PostgreSQL.
fn check_cast_types(def: &FunctionDef, source: &Parameter, target: &Parameter) -> SqlResult<()> {
    if source.type_oid() == target.type_oid() {
        let message = "source data type and target data type are the same";
        return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
    }
    if source.ty.is_polymorphic() || target.ty.is_polymorphic() {
        return Err(SqlError::new(SqlState::WrongObjectType, "a cast cannot have a pseudo-type"));
    }
    // A cast with a domain is never applied, but tools such as PostgREST look it up.
    if source.domain.is_some() || target.domain.is_some() {
        return Ok(());
    }
    if cast::declared().any(|(from, to, _)| (from, to) == (source.ty, target.ty)) {
        return Err(already_exists(def));
    }
    // PostgreSQL's `to_json` would use such a cast.
    if source.ty.is_enum() && target.ty == SqlType::Json {
        return Err(SqlError::unsupported("a cast from an enum to json"));
    }
    Ok(())
}

fn already_exists(cast: &FunctionDef) -> SqlError {
    SqlError::new(SqlState::DuplicateObject, format!("{} already exists", cast.description()))
}
