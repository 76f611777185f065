//! Schema resolution for temporary relations, routines and types.
//!
//! `pg_temp` is an alias for the session's temporary schema. Once that schema exists, it is on the
//! search path, which never has that of another session.

use basalt_ast::QualifiedName;
use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::DdlRequest;
use basalt_plan::{Ddl, OnCommit};
use basalt_types::schema::ColumnDef;

use super::Binder;
pub use basalt_catalog::ddl::namespaces::TEMPORARY_PREFIX;

/// The alias by which a session refers to its own temporary schema.
pub const TEMPORARY_SCHEMA: &str = "pg_temp";

/// Returns whether `schema` is `pg_temp` or any session's temporary schema.
pub fn is_temporary(schema: &str) -> bool {
    schema == TEMPORARY_SCHEMA || schema.starts_with(TEMPORARY_PREFIX)
}

impl<'a> Binder<'a> {
    /// Returns the name of the session's temporary schema, or `pg_temp` if it has not been created
    /// yet.
    pub(super) fn temporary_schema(&self) -> &'a str {
        let own =
            self.context.search_path.iter().find(|schema| schema.starts_with(TEMPORARY_PREFIX));
        own.map_or(TEMPORARY_SCHEMA, String::as_str)
    }

    /// Resolves `pg_temp` to the session's temporary schema. Other schema names are returned
    /// unchanged, but a qualifier that stands for an OID becomes a name that no schema has. An
    /// earlier release may have created a schema with that name, whose objects must not take the
    /// place of the referenced ones.
    pub(super) fn resolve_schema_alias<'n>(&self, schema: &'n str) -> &'n str
    where
        'a: 'n,
    {
        match schema {
            TEMPORARY_SCHEMA => self.temporary_schema(),
            _ if basalt_types::stored_name::qualifier_oid(schema).is_some() => "",
            _ => schema,
        }
    }

    /// Returns the schema in which to create the table `name`, and its `ON COMMIT` action (`None`
    /// for a permanent table). `temporary` is set if the statement says `TEMPORARY`. Naming the
    /// schema `pg_temp`, or listing it first in the search path, also makes the table temporary.
    pub(super) fn new_table_schema(
        &self,
        name: &QualifiedName,
        temporary: Option<OnCommit>,
    ) -> SqlResult<(String, Option<OnCommit>)> {
        let is_eligible = |schema: &&String| {
            *schema == TEMPORARY_SCHEMA || self.is_usable_permanent_schema(schema)
        };
        let schema = name.schema.as_ref().or(self.context.search_path.iter().find(is_eligible));
        let is_named = schema
            .is_some_and(|schema| self.resolve_schema_alias(schema) == self.temporary_schema());
        let temporary = temporary.or(is_named.then_some(OnCommit::PreserveRows));
        let Some(on_commit) = temporary else { return Ok((self.creation_schema(name)?, None)) };
        if name.schema.is_some() && !is_named {
            let message = "cannot create temporary relation in non-temporary schema";
            return Err(self.error_at(SqlState::InvalidTableDefinition, message, name.span));
        }
        Ok((self.temporary_schema().to_owned(), Some(on_commit)))
    }

    /// Returns the schema in which to create the routine `name`, and its `ON COMMIT` action if that
    /// is the temporary schema.
    pub(super) fn new_routine_schema(
        &self,
        name: &QualifiedName,
    ) -> SqlResult<(String, Option<OnCommit>)> {
        match name.schema {
            Some(_) => self.new_table_schema(name, None),
            None => Ok((self.creation_schema(name)?, None)),
        }
    }

    /// Returns the schema in which to create the type `name`, which may be the temporary one.
    pub(super) fn new_type_schema(&self, name: &QualifiedName) -> SqlResult<String> {
        let (schema, temporary) = self.new_routine_schema(name)?;
        if temporary.is_some() {
            self.exprs.cluster_format.check_feature(FormatVersion(5), "a temporary type")?;
        }
        Ok(schema)
    }

    /// Marks `change` as temporary if it creates a temporary type.
    ///
    /// # Errors
    /// `0A000` if it makes a permanent object depend on a temporary type, which could keep the type
    /// from being dropped at the end of its session.
    pub fn with_temporary_types(&self, mut change: Ddl) -> SqlResult<Ddl> {
        let has_temporary_type = |column: &ColumnDef| {
            let ty = column.ty.element().unwrap_or(column.ty);
            let oid = column.domain.as_ref().map(|domain| domain.oid).or(ty.definition_oid());
            let def = oid.and_then(|oid| self.context.catalog.user_type_by_oid(oid));
            def.is_some_and(|def| is_temporary(&def.schema))
        };
        let mut uses_type = self.names_temporary_type;
        let mut new_type_schema = None;
        let schema = match &change.request {
            Some(
                DdlRequest::CreateEnum { name, .. }
                | DdlRequest::CreateComposite { name, .. }
                | DdlRequest::CreateRange { name, .. },
            ) => new_type_schema.insert(&name.schema).as_str(),
            Some(DdlRequest::CreateDomain(domain)) => {
                new_type_schema.insert(&domain.name.schema).as_str()
            }
            Some(
                DdlRequest::CreateTable(table) | DdlRequest::CreateMaterializedView { table, .. },
            ) => {
                uses_type |= table.columns.iter().any(has_temporary_type);
                &table.schema
            }
            Some(DdlRequest::AlterTable(request)) => &request.schema,
            None | Some(DdlRequest::DropFunctions { .. } | DdlRequest::Comment(_)) => {
                TEMPORARY_SCHEMA
            }
            Some(_) => "",
        };
        if uses_type && !is_temporary(schema) && change.temporary.is_none() {
            return Err(SqlError::unsupported("a temporary type in this definition"));
        }
        if new_type_schema.is_some_and(|schema| is_temporary(schema)) {
            change.temporary = Some(OnCommit::PreserveRows);
        }
        Ok(change)
    }

    /// Fails with 0A000 if one of the functions `oids` is temporary. A column, constraint or domain
    /// that calls it could keep it from being dropped at the end of its session.
    pub(super) fn reject_temporary_calls(
        &self,
        oids: impl IntoIterator<Item = u32>,
    ) -> SqlResult<()> {
        let mut functions =
            oids.into_iter().filter_map(|oid| self.context.catalog.function_by_oid(oid));
        if functions.any(|def| is_temporary(&def.schema)) {
            return Err(SqlError::unsupported("a temporary function in this definition"));
        }
        Ok(())
    }

    /// Returns whether `schema` exists, is not temporary, and grants `USAGE` to the user.
    pub(super) fn is_usable_permanent_schema(&self, schema: &str) -> bool {
        let catalog = self.context.catalog;
        !is_temporary(schema)
            && catalog.has_schema(schema)
            && catalog.may_use_schema(self.context.user, schema)
    }

    /// Rejects a foreign key (`42P16`) between a temporary and a permanent table. `child` and
    /// `parent` are schema names.
    pub(super) fn check_same_persistence(&self, child: &str, parent: &str) -> SqlResult<()> {
        let kind = match (is_temporary(child), is_temporary(parent)) {
            (true, false) => "temporary",
            (false, true) => "permanent",
            _ => return Ok(()),
        };
        let message = format!("constraints on {kind} tables may reference only {kind} tables");
        Err(SqlError::new(SqlState::InvalidTableDefinition, message))
    }
}
