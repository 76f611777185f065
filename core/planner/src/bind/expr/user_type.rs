//! User-defined types: name resolution, casts to domains, and the constructors of ranges.

use std::sync::Arc;

use basalt_ast::{self as ast, QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::check_condition;
use basalt_expr::function::Body;
use basalt_expr::{CaseArm, DOMAIN_CHECK, Expr, Function, RANGE_CONSTRUCTOR, Volatility, overload};
use basalt_plan::RowCheckStep;
use basalt_plan::catalog::Relation;
use basalt_types::composite::CompositeField;
use basalt_types::function_def::{FunctionDef, FunctionVolatility};
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};
use basalt_types::{Datum, SqlType};

use super::function::is_built_in;
use super::sql_function::check_depth;
use crate::bind::{Binder, ExprBinder, is_temporary, type_names};

/// The maximum number of expression nodes that one cast to a domain may expand to (54001).
const DOMAIN_CAST_NODES_MAX: usize = 100_000;

/// A resolved type name. For a domain, `ty` and `typmod` describe the base type.
pub(in crate::bind) struct ResolvedType {
    pub ty: SqlType,
    pub typmod: i32,
    pub domain: Option<Arc<DomainDef>>,
}

impl Binder<'_> {
    /// Resolves the name of a built-in or user-defined type.
    ///
    /// # Errors
    /// The same as [`type_names::resolve`], and `0A000` for an array of a domain over an array or
    /// for a type that is newer than the cluster's format.
    pub(in crate::bind) fn resolve_type(
        &mut self,
        type_name: &TypeName,
    ) -> SqlResult<ResolvedType> {
        let is_array = type_name.is_array;
        let name = match (self.preferred_user_type(type_name), type_names::resolve(type_name)) {
            (Some(name), _) => name,
            (None, Ok((ty, typmod))) => {
                ty.check_format(self.exprs.cluster_format)?;
                return Ok(ResolvedType { ty, typmod, domain: None });
            }
            (None, Err(error)) if error.state != SqlState::UndefinedObject => return Err(error),
            (None, Err(_)) if type_name.modifiers.is_empty() => type_name.name.clone(),
            (None, Err(error)) => {
                let Some(ty) = self.extension_type(&type_name.name) else {
                    return Err(self.with_position(error, type_name.name.span));
                };
                let typmod = type_names::provided_modifier(ty, &type_name.modifiers)?;
                let ty = if is_array { ty.array().unwrap_or(ty) } else { ty };
                return Ok(ResolvedType { ty, typmod, domain: None });
            }
        };
        let Some(def) = self.find_type(&name) else {
            let provided = self.extension_type(&name);
            return match provided.map_or_else(|| self.row_type_named(&name), |ty| Ok(Some(ty)))? {
                Some(ty) => {
                    let ty = if is_array { ty.array().unwrap_or(ty) } else { ty };
                    Ok(ResolvedType { ty, typmod: type_names::NO_TYPMOD, domain: None })
                }
                None => Err(self.with_position(type_names::undefined_type(&name), name.span)),
            };
        };
        self.access.relations.definitions.push(def.version);
        self.record_reference(&name, def.oid());
        self.names_temporary_type |= is_temporary(&def.schema);
        let ty = def.ty();
        Ok(match def.domain() {
            Some(domain) => {
                let is_array = is_array || name.oid() == Some(domain.array_oid);
                let domain = def.domain_as(if is_array { domain.array_oid } else { domain.oid });
                let domain = domain
                    .ok_or_else(|| SqlError::unsupported("an array of a domain over an array"))?;
                ResolvedType { ty: domain.ty, typmod: domain.typmod, domain: Some(domain) }
            }
            None => {
                let ty = if is_array { ty.array().unwrap_or(ty) } else { ty };
                ResolvedType { ty, typmod: type_names::NO_TYPMOD, domain: None }
            }
        })
    }

    /// Binds `call` if it is the constructor of a user-defined range type, as in `timerange(a, b)`.
    pub(super) fn constructed_range(
        &mut self,
        call: &ast::Function,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let (name, written) = (&call.name, &call.args.exprs);
        if !(2..=3).contains(&written.len()) || name.schema.is_none() && is_built_in(&name.name) {
            return Ok(None);
        }
        let def = match name.oid() {
            Some(oid) => self.context.catalog.user_type_by_oid(oid),
            None => self.find_type(name),
        };
        let Some(def) = def.filter(|def| matches!(def.kind, TypeKind::Range(_))) else {
            return Ok(None);
        };
        // A function with other clauses or another signature can have the same name.
        let is_plain = *call == ast::Function::new(name.clone(), written.clone());
        let has_as_many = |other: &Arc<FunctionDef>| other.inputs().count() == written.len();
        if !is_plain || self.sql_functions(name).iter().any(has_as_many) {
            return Ok(None);
        }
        self.access.relations.definitions.push(def.version);
        self.record_reference(name, def.oid());
        let mut args = vec![Expr::null(def.ty())];
        for arg in written {
            args.push(self.expr(arg, at)?);
        }
        let types = Vec::from_iter(args[1..].iter().map(Expr::ty));
        match self.exprs.call(RANGE_CONSTRUCTOR, args) {
            Err(error) if error.state == SqlState::UndefinedFunction => {
                Err(overload::no_function(&name.name, &types))
            }
            range => range.map(Some),
        }
    }

    /// Resolves a parameter type of `PREPARE`, ignoring its type modifier. Returns `0A000` for a
    /// domain, because a parameter cannot carry its constraints.
    pub(crate) fn declared_param_type(&mut self, type_name: &TypeName) -> SqlResult<SqlType> {
        let resolved = self.resolve_type(type_name)?;
        if resolved.domain.is_some() {
            return Err(SqlError::unsupported("a domain as a parameter type of PREPARE")
                .with_hint("Declare the base type, and cast the parameter to the domain."));
        }
        Ok(resolved.ty)
    }

    /// Returns the OID of the domain that `type_name` names, or `None` for any other type.
    pub(in crate::bind) fn domain_oid(&mut self, type_name: &TypeName) -> Option<u32> {
        Some(self.resolve_type(type_name).ok()?.domain?.type_oid())
    }

    /// Returns the domain, or the array of one, that has this type OID.
    pub(in crate::bind) fn domain(&self, type_oid: u32) -> Option<Arc<DomainDef>> {
        self.context.catalog.user_type_by_oid(type_oid)?.domain_as(type_oid)
    }

    /// Wraps `value` in an expression that fails at run time unless the value satisfies the
    /// constraints of `domain`. If there are any, returns `0A000` for a volatile value, which would
    /// be evaluated more than once.
    pub(in crate::bind) fn coerce_to_domain(
        &mut self,
        value: Expr,
        domain: &DomainDef,
    ) -> SqlResult<Expr> {
        let conditions = self.domain_conditions(&value, domain)?;
        if conditions.is_empty() {
            return Ok(value);
        }
        let ty = value.ty();
        let arms = vec![CaseArm { when: Expr::and(conditions), then: value.clone() }];
        check_depth(Expr::Case { operand: None, arms, otherwise: Some(Box::new(value)), ty })
    }

    /// Returns conditions that are true if `value` satisfies the constraints of `domain`, and
    /// otherwise fail with the constraint's error.
    pub(in crate::bind) fn domain_conditions(
        &mut self,
        value: &Expr,
        domain: &DomainDef,
    ) -> SqlResult<Vec<Expr>> {
        if !domain.has_constraints() {
            return Ok(Vec::new());
        }
        self.check_repeatable(value)?;
        check_domain_cast_size(value, domain)?;
        self.require_domain_calls(domain);
        let mut conditions = Vec::new();
        for check in RowCheckStep::for_domain(domain, value)? {
            let text = |text: String| Expr::constant(Datum::text(text), SqlType::Text);
            let constraint = match check.name.is_empty() {
                true => Expr::null(SqlType::Text),
                false => text(check.name),
            };
            self.calls_user_code |= check.condition.calls_user_code();
            let args = vec![check.condition, text(check.domain.unwrap_or_default()), constraint];
            conditions.push(self.exprs.call(DOMAIN_CHECK, args)?);
        }
        Ok(conditions)
    }

    /// Returns a condition that is true if `value` satisfies the constraints of `domain`, and
    /// otherwise false.
    pub(super) fn satisfies_domain(&mut self, value: &Expr, domain: &DomainDef) -> SqlResult<Expr> {
        self.check_repeatable(value)?;
        check_domain_cast_size(value, domain)?;
        self.require_domain_calls(domain);
        let holds = |check: RowCheckStep| Expr::IsTruth {
            input: Box::new(check.condition),
            truth: basalt_expr::tree::Truth::False,
            negated: true,
        };
        let all = Expr::and(RowCheckStep::for_domain(domain, value)?.into_iter().map(holds));
        self.calls_user_code |= all.calls_user_code();
        Ok(all)
    }

    /// Fails with 0A000 if `value` could change between its check and its use.
    pub(in crate::bind) fn check_repeatable(&self, value: &Expr) -> SqlResult<()> {
        // Every call that is not inlined is marked as volatile, whatever its routine declares.
        let is_volatile = |function: &Function| match function.body {
            Body::User(_) => {
                let def = self.context.catalog.function_by_oid(function.oid);
                def.is_none_or(|def| def.volatility == FunctionVolatility::Volatile)
            }
            _ => function.volatility == Volatility::Volatile,
        };
        if value.has_call(is_volatile) {
            return Err(SqlError::unsupported("a volatile expression as a value of a domain"));
        }
        Ok(())
    }

    pub(in crate::bind) fn find_type(&self, name: &QualifiedName) -> Option<Arc<TypeDef>> {
        let catalog = self.context.catalog;
        if let Some(def) = name.oid().and_then(|oid| catalog.user_type_by_oid(oid)) {
            // PL/pgSQL refers to the domain of a column in this way, which needs no privilege.
            if def.domain().is_none() {
                self.require_usage_of(&def.schema, name.span);
            }
            return Some(def);
        }
        self.require_schema_usage(name);
        let written = name.schema.as_deref().map(|schema| self.resolve_schema_alias(schema));
        let schema = written.or_else(|| self.type_schema(&name.name))?;
        catalog.user_type(schema, &name.name).filter(|_| name.oid().is_none())
    }

    /// Returns the first schema of the search path with a user-defined type or row type `name`.
    pub(in crate::bind) fn type_schema(&self, name: &str) -> Option<&str> {
        let catalog = self.context.catalog;
        let has_row_type = |of| matches!(of, Relation::Table(table) if table.sequence().is_none());
        self.schemas().find(|schema| {
            catalog.user_type(schema, name).is_some()
                || catalog.relation(schema, name).is_some_and(has_row_type)
        })
    }

    /// Returns the row type of the relation `name`, or `None` if there is no such relation.
    fn row_type_named(&mut self, name: &QualifiedName) -> SqlResult<Option<SqlType>> {
        let referenced = name.oid().and_then(|oid| self.context.catalog.table(TableId(oid)));
        let relation = referenced.map(Relation::Table).or_else(|| self.find_relation(name));
        let Some(relation) = relation else { return Ok(None) };
        let Relation::Table(table) = &relation else {
            let fields = (0..).map_while(|at| relation.column(at));
            let field = |(name, ty, ..): (&str, SqlType, _)| CompositeField {
                name: name.to_owned(),
                ty,
                typmod: -1,
            };
            return Ok(Some(SqlType::Composite(
                basalt_types::composite::CompositeType::anonymous(fields.map(field).collect())?,
            )));
        };
        table.row_type_def().check_size()?;
        self.access.relations.definitions.push(table.version);
        self.record_reference(name, table.id.0);
        Ok(Some(SqlType::Composite(table.row_type())))
    }
}

/// Rejects a cast to a domain whose expansion would be too large, before it is built (54001).
///
/// The cast inlines the domain's constraints and copies `value` for each reference to it, so nested
/// casts, and constraints that cast to other domains, grow exponentially.
fn check_domain_cast_size(value: &Expr, domain: &DomainDef) -> SqlResult<()> {
    if !domain.has_constraints() {
        return Ok(());
    }
    let value_nodes = value.node_count();
    // Both branches of the CASE and the NOT NULL test each hold a copy.
    let mut nodes = 3 * value_nodes;
    for check in &domain.checks {
        check_condition(check)?.walk(&mut |node| {
            nodes += if matches!(node, Expr::Column { .. }) { value_nodes } else { 1 };
        });
    }
    if nodes > DOMAIN_CAST_NODES_MAX {
        return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
            .with_detail(format!("The cast to domain {} is too complex.", domain.name)));
    }
    Ok(())
}
