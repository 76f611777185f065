//! `CREATE`, `ALTER` and `DROP` of functions, procedures and aggregates.

use std::sync::Arc;

use basalt_ast::{Ident, QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::ddl::{DdlRequest, ObjectName};
use basalt_expr::CastContext;
use basalt_parser::parse_expression;
use basalt_parser::{
    CreateFunctionStmt, FunctionName, FunctionStmt, FunctionText, ParameterStmt, ReturnsStmt,
    RoutineKind, RoutineOption, SetValue,
};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::function_def::{
    DomainRef, FunctionBody, FunctionDef, FunctionReturn, Parameter, ParameterMode, ROUTE_BY,
    RoutineSetting,
};
use basalt_types::user_type::DomainDef;
use basalt_types::{SqlType, quote_identifier, stored_name};

use super::DdlBinder;
use super::inlined_calls::REBINDING_FORMAT;
use crate::bind::dml::procedure::{output_columns, parse_body};

impl DdlBinder<'_, '_> {
    pub(super) fn function_statement(&mut self, stmt: &FunctionStmt) -> SqlResult<Ddl> {
        match stmt {
            FunctionStmt::Create(create) => self.create_function(create),
            FunctionStmt::CreateAggregate(create) => self.create_aggregate(create),
            FunctionStmt::Alias(stmt) => self.alias_statement(stmt),
            FunctionStmt::SearchConfiguration(name, action) => {
                self.configuration_statement(name, action)
            }
            FunctionStmt::Drop { functions, if_exists, cascade, kind } => {
                let (oids, notices) = self.functions_named(functions, *if_exists, *kind)?;
                let cascade = *cascade;
                let request =
                    (!oids.is_empty()).then_some(DdlRequest::DropFunctions { oids, cascade });
                let tag = match kind {
                    RoutineKind::Function => "DROP FUNCTION",
                    RoutineKind::Procedure => "DROP PROCEDURE",
                    RoutineKind::Aggregate => "DROP AGGREGATE",
                    RoutineKind::Routine => "DROP ROUTINE",
                };
                Ok(Ddl { request, ..Ddl::no_op(tag, notices) })
            }
            FunctionStmt::Alter { function, options, kind } => {
                let mut def = Arc::unwrap_or_clone(self.function_named(function, *kind)?);
                if def.aggregate.is_some() {
                    return Err(is_an_aggregate(&def));
                }
                options.iter().try_for_each(|option| self.apply_option(&mut def, option))?;
                self.route(&def)?;
                let rebuilds = self.index_rebuilds(&def)?;
                let request = DdlRequest::CreateFunction { def, or_replace: true };
                Ok(Ddl { rebuilds, ..Ddl::new(alter_tag(*kind), request) })
            }
            FunctionStmt::Move { function, schema, name, kind } => {
                let def = self.function_named(function, *kind)?;
                let (schema, name) =
                    (schema.as_ref().unwrap_or(&def.schema), name.as_ref().unwrap_or(&def.name));
                let to = ObjectName { schema: schema.clone(), name: name.clone() };
                Ok(Ddl::new(alter_tag(*kind), DdlRequest::MoveFunction { oid: def.oid, to }))
            }
            FunctionStmt::OwnerTo { function, owner, kind } => {
                let oids = vec![self.function_named(function, *kind)?.oid];
                Ok(Ddl::new(
                    alter_tag(*kind),
                    DdlRequest::AlterFunctionsOwner { oids, owner: self.role(owner)? },
                ))
            }
        }
    }

    fn function_named(
        &mut self,
        name: &FunctionName,
        kind: RoutineKind,
    ) -> SqlResult<Arc<FunctionDef>> {
        let (oids, _) = self.functions_named(std::slice::from_ref(name), false, kind)?;
        let found = self.sql_functions(&name.0).into_iter().find(|def| oids.contains(&def.oid));
        found.ok_or_else(|| SqlError::internal("the function has disappeared"))
    }

    fn apply_option(&self, def: &mut FunctionDef, option: &RoutineOption) -> SqlResult<()> {
        let (name, values) = match option {
            RoutineOption::Volatility(_)
            | RoutineOption::Strict(_)
            | RoutineOption::Cost(_)
            | RoutineOption::Rows(_)
            | RoutineOption::Parallel(_)
            | RoutineOption::Leakproof(_)
                if def.is_procedure =>
            {
                return Err(invalid_definition("invalid attribute in procedure definition"));
            }
            RoutineOption::Rows(_) if !def.returns.is_set => {
                let message = "ROWS is not applicable when function does not return a set";
                return Err(SqlError::new(SqlState::InvalidParameterValue, message));
            }
            RoutineOption::Leakproof(true)
                if !self.context.catalog.is_superuser(self.context.user) =>
            {
                let message = "only superuser can define a leakproof function";
                return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
            }
            RoutineOption::SecurityDefiner(true) if def.body == FunctionBody::Plugin => {
                return Err(SqlError::unsupported("SECURITY DEFINER for a plugin's procedure"));
            }
            RoutineOption::Set(name, SetValue::Values(values)) => (name, Some(values.clone())),
            RoutineOption::Set(name, SetValue::Default) => (name, None),
            RoutineOption::SetFromCurrent(name) if name == "search_path" => {
                let written = self.context.definition.map(|session| session.search_path);
                (name, Some(written.unwrap_or(self.context.search_path).to_vec()))
            }
            RoutineOption::SetFromCurrent(name) => {
                return Err(SqlError::unsupported(format_args!("SET {name} FROM CURRENT")));
            }
            other => {
                match other {
                    RoutineOption::Volatility(volatility) => def.volatility = *volatility,
                    RoutineOption::Strict(is_strict) => def.is_strict = *is_strict,
                    RoutineOption::SecurityDefiner(is_definer) => {
                        def.is_security_definer = *is_definer
                    }
                    RoutineOption::Cost(cost) => def.hints.cost = Some(cost.clone()),
                    RoutineOption::Rows(rows) => def.hints.rows = Some(rows.clone()),
                    RoutineOption::Parallel(safety) => def.hints.parallel = *safety,
                    RoutineOption::Leakproof(is_leakproof) => {
                        def.hints.is_leakproof = *is_leakproof
                    }
                    RoutineOption::ResetAll => (def.settings, def.route_by) = (Vec::new(), None),
                    _ => {}
                }
                return Ok(());
            }
        };
        if name == ROUTE_BY && def.is_procedure {
            def.route_by = values.map(|values| values.concat());
        } else if name == ROUTE_BY || def.body == FunctionBody::Plugin {
            return Err(SqlError::unsupported(format_args!(
                "setting \"{name}\" for this {}",
                def.noun()
            )));
        } else {
            def.settings.retain(|setting| setting.name != *name);
            def.settings.extend(values.map(|values| RoutineSetting { name: name.clone(), values }));
        }
        Ok(())
    }

    /// Binds a `parameter` that follows the parameters `before`.
    pub(super) fn parameter(
        &mut self,
        parameter: &ParameterStmt,
        before: &[Parameter],
    ) -> SqlResult<Parameter> {
        let ParameterStmt { name, mode, .. } = parameter;
        let (ty, domain) = self.signature_type(&parameter.ty)?;
        let is_input = *mode != ParameterMode::Out;
        let default = match &parameter.default {
            Some(_) if !is_input => {
                return Err(invalid_definition("only input parameters can have default values"));
            }
            Some(_) if ty.is_polymorphic() => {
                return Err(SqlError::unsupported("a default for a polymorphic parameter"));
            }
            Some(range) => {
                let mut default = parse_expression(self.source.part(range.clone()).trim())?;
                let value = self.in_definition(|binder| binder.parameter_default(&default))?;
                let value = self.coerce(value, ty, -1, CastContext::Assignment)?;
                if matches!(default, basalt_ast::Expr::Value(basalt_ast::Value::Null, _)) {
                    let array = domain.as_ref().filter(|domain| domain.type_oid != domain.oid);
                    let base = || stored_name::type_name(ty, -1);
                    let type_name = array.map_or_else(base, DomainRef::type_name);
                    default = parse_expression(&format!("NULL::{type_name}"))?;
                    Some(
                        self.resolver()
                            .with_resolved_names(|of| of.resolve_default(default, ty))?,
                    )
                } else {
                    Some(self.stored_default(&default, &value, ty)?)
                }
            }
            None if is_input && before.iter().any(|other| other.default.is_some()) => {
                return Err(invalid_definition(
                    "input parameters after one with a default value must also have defaults",
                ));
            }
            None => None,
        };
        if is_input && before.iter().any(|other| other.mode == ParameterMode::Variadic) {
            return Err(invalid_definition("VARIADIC parameter must be the last input parameter"));
        }
        let is_array =
            ty.element().is_some() || matches!(ty, SqlType::AnyArray | SqlType::AnyCompatibleArray);
        if *mode == ParameterMode::Variadic
            && (!is_array || domain.as_ref().is_some_and(|domain| domain.type_oid == domain.oid))
        {
            return Err(invalid_definition("VARIADIC parameter must be an array"));
        }
        // An input and an output parameter may have the same name.
        let clashes = |other: &Parameter| {
            is_input && other.mode != ParameterMode::Out
                || mode.is_output() && other.mode.is_output()
        };
        if !name.is_empty() && before.iter().any(|other| other.name == *name && clashes(other)) {
            return Err(invalid_definition(format!(
                "parameter name \"{name}\" used more than once"
            )));
        }
        Ok(Parameter { name: name.clone(), ty, default, mode: *mode, domain })
    }

    fn create_function(&mut self, stmt: &CreateFunctionStmt) -> SqlResult<Ddl> {
        let mut parameters: Vec<Parameter> = Vec::with_capacity(stmt.parameters.len());
        for parameter in &stmt.parameters {
            parameters.push(self.parameter(parameter, &parameters)?);
        }
        let returns = match stmt.is_procedure {
            true => output_columns(&parameters),
            false => self.return_type(stmt.returns.as_ref(), &parameters)?,
        };
        let (body, query) = match &stmt.text {
            Some(FunctionText::String(text)) => (stmt.language, text.clone()),
            None if stmt.language == FunctionBody::Plugin => {
                (stmt.language, stmt.name.name.clone())
            }
            Some(FunctionText::Query { text: range, body }) => {
                let query = self.source.part(range.clone()).trim();
                let select = if *body == FunctionBody::Return { "SELECT " } else { "" };
                (*body, format!("{select}{query}"))
            }
            None => return Err(invalid_definition("no function body specified")),
        };
        let (schema, temporary) = self.new_routine_schema(&stmt.name)?;
        let mut def = FunctionDef {
            schema,
            name: stmt.name.name.clone(),
            owner: self.context.user,
            parameters,
            returns,
            body,
            is_procedure: stmt.is_procedure,
            ..FunctionDef::inline_block(query)
        };
        stmt.options.iter().try_for_each(|option| self.apply_option(&mut def, option))?;
        check_pseudo_types(&def)?;
        let tag = if def.is_procedure { "CREATE PROCEDURE" } else { "CREATE FUNCTION" };
        let is_same = |old: &Arc<FunctionDef>| old.types() == def.types();
        if stmt.if_not_exists
            && self.context.catalog.functions(&def.schema, &def.name).iter().any(is_same)
        {
            let notice = format!("procedure \"{}\" already exists, skipping", def.name);
            return Ok(Ddl::no_op(tag, vec![notice]));
        }
        self.check_body(&mut def)?;
        let rebuilds = if stmt.or_replace { self.index_rebuilds(&def)? } else { Vec::new() };
        let request = DdlRequest::CreateFunction { def, or_replace: stmt.or_replace };
        Ok(Ddl { temporary, rebuilds, ..Ddl::new(tag, request) })
    }

    /// Returns the [statements](Ddl::rebuilds) that must follow if `new` replaces a function. An
    /// index has a copy of an inlined body, or entries that the old body has computed.
    fn index_rebuilds(&mut self, new: &FunctionDef) -> SqlResult<Vec<(UserId, String)>> {
        let catalog = self.context.catalog;
        let is_changed = |old: &Arc<FunctionDef>| {
            old.types() == new.types()
                && (old.query.trim(), &old.tree, old.is_strict)
                    != (new.query.trim(), &new.tree, new.is_strict)
        };
        let old = catalog.functions(&new.schema, &new.name).into_iter().find(is_changed);
        old.map_or_else(|| Ok(Vec::new()), |old| self.rebuilds_for(old.oid))
    }

    /// Returns the statements that bind again the expressions of tables that use the routine `oid`.
    pub(super) fn rebuilds_for(&self, oid: u32) -> SqlResult<Vec<(UserId, String)>> {
        let mut statements = Vec::new();
        for table in self.context.catalog.tables_bound_to(oid) {
            if basalt_catalog::ddl::copies_in(&table, oid).next().is_some() {
                let feature = "changing a function that a generated column or a constraint uses";
                self.exprs.cluster_format.check_feature(REBINDING_FORMAT, feature)?;
            }
            let (schema, name) = (quote_identifier(&table.schema), quote_identifier(&table.name));
            statements
                .push((table.owner, format!("ALTER TABLE {schema}.{name} REFRESH EXPRESSIONS")));
        }
        Ok(statements)
    }

    /// Validates a body in SQL, and resolves the names in an SQL-standard one.
    fn check_body(&mut self, def: &mut FunctionDef) -> SqlResult<()> {
        let is_standard = def.has_standard_body();
        let is_polymorphic = def.signature_types().any(SqlType::is_polymorphic);
        if is_standard && is_polymorphic {
            return Err(invalid_definition(
                "SQL function with unquoted function body cannot have polymorphic arguments",
            ));
        }
        // As in PostgreSQL, the setting applies only to a body that is given as a string.
        if !self.context.checks_function_bodies && !is_standard {
            return Ok(());
        }
        self.route(def)?;
        if is_standard {
            let statements = parse_body(&std::mem::take(&mut def.query))?;
            def.tree = Some(self.resolve_body(def, statements)?);
        }
        let def = &*self.with_body_text(def.clone().into())?;
        if is_standard
            || def.body == FunctionBody::Text && !is_polymorphic && def.settings.is_empty()
        {
            match self.may_inline(def) {
                true => match self.in_definition(|binder| DdlBinder(binder).check_function(def)) {
                    // As in PostgreSQL, the fields of a row are checked only when it is returned.
                    Err(error) if error.state == SqlState::InvalidFunctionDefinition => {
                        self.check_statements(def).map_err(|_| error)?
                    }
                    checked => checked?,
                },
                false => self.check_statements(def)?,
            }
        }
        Ok(())
    }

    /// Validates a new function by binding its body and checking the result against the declared
    /// return type.
    fn check_function(&mut self, def: &FunctionDef) -> SqlResult<()> {
        // Discard the recorded table accesses, because privileges are checked when the function is
        // called. Setting `view_owner` suppresses error positions, which would refer to the body's
        // text.
        let access = std::mem::take(&mut self.access);
        let owner = self.view_owner.replace(def.owner);
        let subqueries = self.subqueries.len();
        let checked = self.function_query(def).map(drop);
        self.subqueries.truncate(subqueries);
        (self.access, self.view_owner) = (access, owner);
        checked
    }

    fn return_type(
        &mut self,
        stmt: Option<&ReturnsStmt>,
        parameters: &[Parameter],
    ) -> SqlResult<FunctionReturn> {
        let mut outputs = output_columns(parameters);
        let (is_set, declared) = match stmt {
            Some(ReturnsStmt::Columns(_)) if !outputs.columns.is_empty() => {
                let message = "OUT and INOUT arguments aren't allowed in TABLE functions";
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            Some(ReturnsStmt::Columns(columns)) => {
                for (name, ty) in columns {
                    let (ty, domain) = self.signature_type(ty)?;
                    outputs.columns.push((name.clone(), ty));
                    outputs.domains.push(domain);
                }
                return Ok(FunctionReturn { is_set: true, ..outputs });
            }
            Some(ReturnsStmt::Type { is_set, ty }) => (*is_set, Some(self.signature_type(ty)?)),
            None => (false, None),
        };
        let (declared, domain) = declared.unzip();
        let domains =
            if outputs.columns.is_empty() { vec![domain.flatten()] } else { outputs.domains };
        let (ty, columns) = match (outputs.columns.as_slice(), declared) {
            ([], None) => return Err(invalid_definition("function result type must be specified")),
            ([], Some(ty)) => (ty, Vec::new()),
            ([(_, ty)], _) => (*ty, Vec::new()),
            _ => (SqlType::Record, outputs.columns),
        };
        if declared.is_some_and(|declared| declared != ty) {
            let ty = ty.sql_name();
            return Err(invalid_definition(format!(
                "function result type must be {ty} because of OUT parameters"
            )));
        }
        Ok(match ty {
            SqlType::Composite(row)
                if row.is_row_type() && !parameters.iter().any(|of| of.mode.is_output()) =>
            {
                let columns =
                    row.shape().fields.iter().map(|field| (field.name.clone(), field.ty)).collect();
                let relation = Some(stored_name::reference(row.oid(), &row.shape().name));
                FunctionReturn { is_set, columns, relation, ..FunctionReturn::default() }
            }
            ty => FunctionReturn {
                is_set,
                ty: columns.is_empty().then_some(ty),
                columns,
                relation: None,
                domains,
            },
        })
    }

    /// Resolves the type of a parameter or result. For a domain, also returns its base type.
    pub(super) fn signature_type(&mut self, type_name: &TypeName) -> SqlResult<DeclaredType> {
        let name = &type_name.name;
        if let Some(column) = &type_name.column {
            return self.column_type(name, column);
        }
        if !type_name.is_array {
            let is_pseudo = |ty: &SqlType| ty.is_signature_only() && ty.name() == name.name;
            if let Some(ty) = SqlType::ALL.into_iter().find(is_pseudo) {
                return Ok((ty, None));
            }
        }
        let named = self.resolve_type(type_name)?;
        declared_type(named.ty, named.domain.as_deref())
    }

    /// Resolves `table.column%TYPE`.
    fn column_type(&mut self, table: &QualifiedName, column: &Ident) -> SqlResult<DeclaredType> {
        match self.relation(table)? {
            Relation::Table(table) => {
                let column = &table.columns[usize::from(self.target_column(&table, column)?)];
                declared_type(column.ty, column.domain.as_deref())
            }
            Relation::Virtual(_) => {
                Err(SqlError::unsupported("%TYPE of a system catalog's column"))
            }
        }
    }

    /// Resolves function signatures, as in `DROP FUNCTION`. Returns the OIDs of the functions and
    /// the notices for the client. With `if_exists`, a missing function yields a notice instead of
    /// an error.
    pub(super) fn functions_named(
        &mut self,
        functions: &[FunctionName],
        if_exists: bool,
        kind: RoutineKind,
    ) -> SqlResult<(Vec<u32>, Vec<String>)> {
        let noun = match kind {
            RoutineKind::Procedure => "procedure",
            RoutineKind::Aggregate => "aggregate",
            RoutineKind::Function | RoutineKind::Routine => "function",
        };
        let (mut oids, mut notices) = (Vec::new(), Vec::new());
        'functions: for (name, types) in functions {
            let mut overloads = self.sql_functions(name);
            let mut display_name = name.name.clone();
            if let Some(types) = types {
                let mut expected = Vec::with_capacity(types.len());
                for ty in types {
                    match self.signature_type(ty) {
                        Err(error) if if_exists && error.state == SqlState::UndefinedObject => {
                            notices.push(format!("{}, skipping", error.message));
                            continue 'functions;
                        }
                        resolved => expected.push(resolved?),
                    }
                }
                // A procedure may also be named with the types of its output parameters.
                let oids = || {
                    expected
                        .iter()
                        .map(|(ty, of)| of.as_ref().map_or(ty.info().oid, |of| of.type_oid))
                };
                let takes = |def: &FunctionDef| def.inputs().map(Parameter::type_oid).eq(oids());
                let has_inputs = overloads.iter().any(|def| takes(def));
                overloads.retain(|def| match has_inputs {
                    true => takes(def),
                    false => def.parameters.iter().map(Parameter::type_oid).eq(oids()),
                });
                let types = expected.iter().map(|(ty, of)| {
                    of.as_ref().map_or(ty.sql_name().into_owned(), DomainRef::display_name)
                });
                let types: Vec<String> = types.collect();
                display_name = format!("{}({})", name.name, types.join(","));
            }
            let is_other_kind =
                |def: &FunctionDef| kind != RoutineKind::Routine && kind_of(def) != kind;
            if let Some(def) = overloads.first().filter(|def| types.is_some() && is_other_kind(def))
            {
                let message = match (kind, kind_of(def)) {
                    (RoutineKind::Function, RoutineKind::Aggregate) => {
                        return Err(is_an_aggregate(def));
                    }
                    (RoutineKind::Aggregate, _) => {
                        format!("function {display_name} is not an aggregate")
                    }
                    _ => format!("{display_name} is not a {noun}"),
                };
                return Err(SqlError::new(SqlState::WrongObjectType, message));
            }
            overloads.retain(|def| !is_other_kind(def));
            match overloads.as_slice() {
                [] if if_exists => {
                    notices.push(format!("{noun} {display_name} does not exist, skipping"));
                }
                [] if types.is_none() => {
                    let message = format!("could not find a {noun} named \"{display_name}\"");
                    return Err(SqlError::new(SqlState::UndefinedFunction, message));
                }
                [] => {
                    let message = format!("{noun} {display_name} does not exist");
                    return Err(SqlError::new(SqlState::UndefinedFunction, message));
                }
                // A function hides those with the same parameter types in later schemas.
                [first, later @ ..]
                    if types.is_some() || later.iter().all(|def| def.types() == first.types()) =>
                {
                    oids.push(first.oid)
                }
                _ => {
                    let message = format!("{noun} name \"{display_name}\" is not unique");
                    return Err(SqlError::new(SqlState::AmbiguousFunction, message).with_hint(
                        "Specify the argument list to select the function unambiguously.",
                    ));
                }
            }
        }
        Ok((oids, notices))
    }
}

/// A base type, and the domain over it that a signature names, if any.
pub(super) type DeclaredType = (SqlType, Option<DomainRef>);

fn declared_type(ty: SqlType, domain: Option<&DomainDef>) -> SqlResult<DeclaredType> {
    if domain.is_some() && ty.is_row() {
        return Err(SqlError::unsupported(
            "a domain over a composite type in a function signature",
        ));
    }
    let domain = domain.map(DomainRef::new);
    Ok((ty.uncollated(), domain))
}

fn kind_of(def: &FunctionDef) -> RoutineKind {
    match def.aggregate {
        Some(_) => RoutineKind::Aggregate,
        None if def.is_procedure => RoutineKind::Procedure,
        None => RoutineKind::Function,
    }
}

fn is_an_aggregate(def: &FunctionDef) -> SqlError {
    SqlError::new(SqlState::WrongObjectType, format!("\"{}\" is an aggregate function", def.name))
}

pub(super) fn invalid_definition(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InvalidFunctionDefinition, message)
}

fn alter_tag(kind: RoutineKind) -> &'static str {
    match kind {
        RoutineKind::Function => "ALTER FUNCTION",
        RoutineKind::Procedure => "ALTER PROCEDURE",
        RoutineKind::Aggregate => "ALTER AGGREGATE",
        RoutineKind::Routine => "ALTER ROUTINE",
    }
}

/// Checks the rules for pseudo-types in the signature of `def`.
fn check_pseudo_types(def: &FunctionDef) -> SqlResult<()> {
    let is_sql = def.body != FunctionBody::Plpgsql;
    let language = if is_sql { "SQL" } else { "PL/pgSQL" };
    if let (Some(ty @ (SqlType::Trigger | SqlType::EventTrigger)), true) = (def.returns.ty, is_sql)
    {
        let message = format!("SQL functions cannot return type {}", ty.sql_name());
        return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
    }
    if let Some(ty) = def
        .parameters
        .iter()
        .map(|of| of.ty)
        .find(|ty| matches!(ty, SqlType::Trigger | SqlType::EventTrigger | SqlType::Void))
    {
        let message = format!("{language} functions cannot accept type {}", ty.sql_name());
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    if def.is_procedure && def.signature_types().any(SqlType::is_polymorphic) {
        return Err(SqlError::unsupported("a polymorphic procedure"));
    }
    if def.is_procedure && def.returns.domains.iter().any(Option::is_some) {
        return Err(SqlError::unsupported("a domain as an output parameter of a procedure"));
    }
    crate::bind::expr::polymorphism::check_result(def)
}
