//! The DDL of user-defined types: enums, composite types, ranges and domains.

use basalt_ast::{self as ast, QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{
    Attribute, AttributeChange, CheckRequest, CreateDomainRequest, CreateTableRequest, DdlRequest,
    DomainAlteration, DropOptions, DropRequest, ObjectName, TypeAlteration,
};
use basalt_parser::{
    AttributeAction, AttributeDef, ColumnOption, ConstraintKind, DomainChange, TypeChange, TypeStmt,
};
use basalt_plan::Ddl;
use basalt_types::composite::CompositeField;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::ColumnDef;
use basalt_types::stored_tree::StoredTree;

use super::DdlBinder;
use crate::bind::expr::user_type::ResolvedType;
use crate::bind::{Binder, is_temporary, type_names};

impl DdlBinder<'_, '_> {
    /// Returns the schema-qualified name of a user-defined type, or `42704` if it does not exist.
    pub(super) fn existing_type(&self, name: &QualifiedName) -> SqlResult<ObjectName> {
        match self.find_type(name) {
            Some(def) => Ok(ObjectName { schema: def.schema.clone(), name: def.name().to_owned() }),
            None => Err(type_names::undefined_type(name)),
        }
    }

    pub(super) fn type_statement(&mut self, stmt: &TypeStmt) -> SqlResult<Ddl> {
        match stmt {
            TypeStmt::CreateEnum { name, labels, if_not_exists } => {
                let name =
                    ObjectName { schema: self.new_type_schema(name)?, name: name.name.clone() };
                let tag = if *if_not_exists { "DO" } else { "CREATE TYPE" };
                let known = self.context.catalog.user_type(&name.schema, &name.name);
                if *if_not_exists && known.is_some() {
                    return Ok(Ddl::no_op(tag, Vec::new()));
                }
                let (owner, labels) = (self.context.user, labels.clone());
                Ok(Ddl::new(tag, DdlRequest::CreateEnum { name, owner, labels }))
            }
            TypeStmt::CreateComposite { name, fields } => self.create_composite(name, fields),
            TypeStmt::CreateRange { name, subtype } => self.create_range(name, subtype),
            TypeStmt::Collation(stmt) => self.collation_statement(stmt),
            TypeStmt::CreateDomain { name, data_type, options } => {
                self.create_domain(name, data_type, options)
            }
            TypeStmt::Alter { name, change, is_domain } => {
                let name = self.existing_type(name)?;
                let alteration = match change.clone() {
                    TypeChange::AddValue { label, if_not_exists, next_to } => {
                        TypeAlteration::AddValue { label, if_not_exists, next_to }
                    }
                    TypeChange::RenameValue { from, to } => {
                        TypeAlteration::RenameValue { from, to }
                    }
                    TypeChange::Rename(_) | TypeChange::OwnerTo(_) | TypeChange::SetSchema(_) => {
                        self.name_or_owner_alteration(change)?
                    }
                    TypeChange::Attributes(actions) => {
                        let changes = actions.into_iter().map(|of| self.attribute_change(of));
                        TypeAlteration::Attributes(changes.collect::<SqlResult<_>>()?)
                    }
                    TypeChange::Domain(change) => {
                        TypeAlteration::Domain(self.domain_alteration(&name, *change)?)
                    }
                };
                let tag = if *is_domain { "ALTER DOMAIN" } else { "ALTER TYPE" };
                Ok(Ddl::new(tag, DdlRequest::AlterType { name, alteration }))
            }
            TypeStmt::Drop { names, if_exists, cascade, is_domain } => {
                let tag = if *is_domain { "DROP DOMAIN" } else { "DROP TYPE" };
                self.drop_types(
                    names,
                    tag,
                    DropOptions { if_exists: *if_exists, cascade: *cascade },
                )
            }
        }
    }

    /// Binds `RENAME TO`, `OWNER TO` or `SET SCHEMA`.
    pub(super) fn name_or_owner_alteration(
        &self,
        change: &TypeChange,
    ) -> SqlResult<TypeAlteration> {
        match change {
            TypeChange::Rename(to) => Ok(TypeAlteration::RenameTo(to.clone())),
            TypeChange::OwnerTo(owner) => self.role(owner).map(TypeAlteration::OwnerTo),
            TypeChange::SetSchema(to) => Ok(TypeAlteration::SetSchema(to.clone())),
            _ => Err(SqlError::internal("not a change of the name or owner")),
        }
    }

    fn create_composite(
        &mut self,
        name: &QualifiedName,
        fields: &[AttributeDef],
    ) -> SqlResult<Ddl> {
        let name = ObjectName { schema: self.new_type_schema(name)?, name: name.name.clone() };
        let mut known: Vec<Attribute> = Vec::with_capacity(fields.len());
        for field in fields {
            if known.iter().any(|known| known.field.name == field.name) {
                let message = format!("column \"{}\" specified more than once", field.name);
                return Err(SqlError::new(SqlState::DuplicateColumn, message));
            }
            known.push(self.attribute(field)?);
        }
        Ok(Ddl::new("CREATE TYPE", DdlRequest::CreateComposite { name, fields: known }))
    }

    fn create_range(&mut self, name: &QualifiedName, subtype: &TypeName) -> SqlResult<Ddl> {
        let name = ObjectName { schema: self.new_type_schema(name)?, name: name.name.clone() };
        let ResolvedType { ty, domain, .. } = self.resolve_type(subtype)?;
        if domain.is_some() {
            return Err(SqlError::unsupported("a range type over a domain"));
        }
        Ok(Ddl::new("CREATE TYPE", DdlRequest::CreateRange { name, subtype: ty }))
    }

    fn attribute(&mut self, def: &AttributeDef) -> SqlResult<Attribute> {
        let ResolvedType { ty, typmod, domain } = self.resolve_type(&def.data_type)?;
        let ty = def.collation.as_ref().map_or(Ok(ty), |name| self.collated_type(ty, name))?;
        let ty = self.exprs.column_type(ty);
        Ok(Attribute { field: CompositeField { name: def.name.clone(), ty, typmod }, domain })
    }

    fn attribute_change(&mut self, action: AttributeAction) -> SqlResult<AttributeChange> {
        Ok(match action {
            AttributeAction::Add(def) => AttributeChange::Add(self.attribute(&def)?),
            AttributeAction::Drop { name, if_exists } => AttributeChange::Drop { name, if_exists },
            AttributeAction::SetType(def) => AttributeChange::SetType(self.attribute(&def)?),
            AttributeAction::Rename { from, to } => AttributeChange::Rename { from, to },
        })
    }

    fn create_domain(
        &mut self,
        name: &QualifiedName,
        data_type: &TypeName,
        options: &[ColumnOption],
    ) -> SqlResult<Ddl> {
        let schema = self.new_type_schema(name)?;
        let ResolvedType { mut ty, typmod, domain } = self.resolve_type(data_type)?;
        if domain.as_ref().is_some_and(|base| base.is_array) {
            return Err(SqlError::unsupported("a domain over an array of a domain"));
        }
        if ty.has_rows() && ty.definition_oid().is_none() {
            let message = format!("\"{}\" is not a valid base type for a domain", ty.sql_name());
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
        for option in options {
            if let ColumnOption::Collation(name) = option {
                ty = self.collated_type(ty, name)?;
            }
        }
        // Bind the default and constraints against a draft table whose only column is `value`.
        let value = ColumnDef::plain("value", ty, typmod);
        let mut draft = CreateTableRequest::new(schema, name.name.clone(), self.context.user);
        draft.columns.push(value);
        for option in options {
            match option {
                ColumnOption::NotNull => draft.columns[0].nullable = false,
                ColumnOption::Default(expr) => {
                    let default = self.domain_default(expr, &draft.columns[0])?;
                    draft.columns[0].default = Some(default);
                }
                _ => {}
            }
        }
        for option in options {
            let ColumnOption::Constraint(constraint) = option else { continue };
            let ConstraintKind::Check { condition, no_inherit } = &constraint.kind else {
                continue;
            };
            if *no_inherit {
                let message = "check constraints for domains cannot be marked NO INHERIT";
                return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
            }
            let bind =
                |binder: &mut Binder<'_>| DdlBinder(binder).check_condition(condition, &draft);
            let (condition, calls) = self.collect_function_calls(bind)?;
            let (name, condition) = (constraint.name.clone(), condition.to_bytes());
            draft.checks.push(CheckRequest { name, condition, calls });
        }
        let CreateTableRequest { schema, name, owner, mut columns, checks, .. } = draft;
        let value = columns.remove(0);
        Ok(Ddl::new(
            "CREATE DOMAIN",
            DdlRequest::CreateDomain(CreateDomainRequest {
                name: ObjectName { schema, name },
                owner,
                ty,
                typmod,
                nullable: value.nullable,
                default: value.default.or_else(|| domain.as_ref()?.default.clone()),
                base: domain.as_ref().map(|base| base.oid),
                checks,
            }),
        ))
    }

    /// Binds the default of a domain. Fails with 0A000 if it needs a temporary relation. The end of
    /// the session could not drop the domain with the relation if a column has that domain.
    fn domain_default(&mut self, expr: &ast::Expr, value: &ColumnDef) -> SqlResult<StoredTree> {
        let tree = self.default_tree(expr, value)?;
        let catalog = self.context.catalog;
        if tree.objects().filter_map(|id| catalog.table(id)).any(|of| is_temporary(&of.schema)) {
            return Err(SqlError::unsupported("a temporary relation in the default of a domain"));
        }
        Ok(tree)
    }

    fn domain_alteration(
        &mut self,
        name: &ObjectName,
        change: DomainChange,
    ) -> SqlResult<DomainAlteration> {
        let def = self.context.catalog.user_type(&name.schema, &name.name);
        let Some((def, domain)) = def.as_ref().and_then(|def| Some((def, def.domain()?))) else {
            let message = format!("{} is not a domain", name.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        self.access.relations.definitions.push(def.version);
        let value = ColumnDef::plain("value", domain.ty, domain.typmod);
        Ok(match change {
            DomainChange::SetDefault(default) => {
                let tree = default.map(|default| self.domain_default(&default, &value));
                DomainAlteration::SetDefault(tree.transpose()?)
            }
            DomainChange::SetNullable(nullable) => DomainAlteration::SetNullable(nullable),
            DomainChange::AddCheck { name: check, condition } => {
                let mut draft =
                    CreateTableRequest::new(name.schema.clone(), name.name.clone(), def.owner);
                draft.columns.push(value);
                let (condition, calls) = self.collect_function_calls(|binder| {
                    DdlBinder(binder).check_condition(&condition, &draft)
                })?;
                DomainAlteration::AddCheck(CheckRequest {
                    name: check,
                    condition: condition.to_bytes(),
                    calls,
                })
            }
            DomainChange::DropConstraint { name, if_exists } => {
                DomainAlteration::DropConstraint { name, if_exists }
            }
            DomainChange::RenameConstraint { from, to } => {
                DomainAlteration::RenameConstraint { from, to }
            }
        })
    }

    fn drop_types(
        &self,
        names: &[QualifiedName],
        tag: &'static str,
        options: DropOptions,
    ) -> SqlResult<Ddl> {
        let DropOptions { if_exists, cascade } = options;
        let kind = ObjectKind::Type;
        let mut request = DropRequest { kind, names: Vec::new(), if_exists, cascade };
        let mut notices = Vec::new();
        for name in names {
            match self.existing_type(name) {
                Ok(found) if request.names.contains(&found) => {}
                Ok(found) => request.names.push(found),
                Err(_) if self.find_relation(name).is_some() => {
                    let name = &name.name;
                    let message =
                        format!("cannot drop type {name} because table {name} requires it");
                    return Err(SqlError::new(SqlState::DependentObjectsStillExist, message)
                        .with_hint(format!("You can drop table {name} instead.")));
                }
                Err(error) if if_exists => notices.push(format!("{}, skipping", error.message)),
                Err(error) => return Err(error),
            }
        }
        let request = (!request.names.is_empty()).then_some(DdlRequest::Drop(request));
        Ok(Ddl { request, ..Ddl::no_op(tag, notices) })
    }
}
