//! Temporary tables: the schema that they are in.
//!
//! `pg_temp` stands for the session's own, which its search path begins with once it has one.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::names::QualifiedName;
use basalt_plan::OnCommit;
use sqlparser::ast;

use super::Binder;
pub use basalt_catalog::ddl::namespaces::TEMPORARY_PREFIX;

/// What a session calls its own schema of temporary tables.
pub const TEMPORARY_SCHEMA: &str = "pg_temp";

/// Whether the tables of a schema are temporary.
pub fn is_temporary(schema: &str) -> bool {
    schema == TEMPORARY_SCHEMA || schema.starts_with(TEMPORARY_PREFIX)
}

impl<'a> Binder<'a> {
    /// The session's schema of temporary tables; `pg_temp` where it has none yet.
    fn temporary_schema(&self) -> &'a str {
        let own = self.context.search_path.first().filter(|schema| is_temporary(schema));
        own.map_or(TEMPORARY_SCHEMA, String::as_str)
    }

    /// The schema that a name has, where that is written as `pg_temp`, too.
    pub(super) fn schema_of<'n>(&self, schema: &'n str) -> &'n str
    where
        'a: 'n,
    {
        if schema == TEMPORARY_SCHEMA { self.temporary_schema() } else { schema }
    }

    /// Where a new table goes, and what becomes of it at a commit if it is temporary.
    pub(super) fn place_of_table(
        &self,
        name: &QualifiedName,
        temporary: Option<ast::OnCommit>,
    ) -> SqlResult<(String, Option<OnCommit>)> {
        let is_named = name.schema.as_deref() == Some(TEMPORARY_SCHEMA);
        let temporary = temporary.or(is_named.then_some(ast::OnCommit::PreserveRows));
        let Some(on_commit) = temporary else { return Ok((self.creation_schema(name)?, None)) };
        if name.schema.is_some() && !is_named {
            let message = "cannot create temporary relation in non-temporary schema";
            return Err(self.error_at(SqlState::InvalidTableDefinition, message, name.span));
        }
        let on_commit = match on_commit {
            ast::OnCommit::PreserveRows => OnCommit::PreserveRows,
            ast::OnCommit::DeleteRows => OnCommit::DeleteRows,
            ast::OnCommit::Drop => OnCommit::Drop,
        };
        Ok((self.temporary_schema().to_owned(), Some(on_commit)))
    }

    /// `42P16` for a foreign key between a temporary table and another one.
    pub(super) fn check_both_temporary(&self, child: &str, parent: &str) -> SqlResult<()> {
        let kind = match (is_temporary(child), is_temporary(parent)) {
            (true, false) => "temporary",
            (false, true) => "permanent",
            _ => return Ok(()),
        };
        let message = format!("constraints on {kind} tables may reference only {kind} tables");
        Err(SqlError::new(SqlState::InvalidTableDefinition, message))
    }
}
