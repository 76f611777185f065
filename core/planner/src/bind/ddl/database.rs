//! Binding of the statements about databases, and of the database in a three-part name.

use basalt_ast::QualifiedName;
use basalt_base::{SqlResult, SqlState};
use basalt_catalog::databases::DEFAULT_TEMPLATE;
use basalt_catalog::ddl::{DatabaseAction, DatabaseProperties, DatabaseRequest, DdlRequest};
use basalt_parser::{DatabaseChange, DatabaseOptions, DatabaseStmt, RoleName};
use basalt_plan::Ddl;

use crate::bind::Binder;

impl Binder<'_> {
    pub(super) fn database_statement(&self, stmt: &DatabaseStmt) -> SqlResult<Ddl> {
        let (mut tag, mut notices) = ("ALTER DATABASE", Vec::new());
        let action = match &stmt.change {
            DatabaseChange::Create(options) => {
                tag = "CREATE DATABASE";
                let owner = options.owner.clone().map_or(RoleName::Current, RoleName::Named);
                let template = options.template.as_deref().unwrap_or(DEFAULT_TEMPLATE).to_owned();
                let (owner, properties) = (self.role(&owner)?, properties(options));
                DatabaseAction::Create { owner, template, ctype: options.ctype, properties }
            }
            DatabaseChange::Set(options) => DatabaseAction::Set(properties(options)),
            DatabaseChange::RenameTo(to) => DatabaseAction::RenameTo(to.clone()),
            DatabaseChange::OwnerTo(owner) => DatabaseAction::OwnerTo(self.role(owner)?),
            DatabaseChange::RefreshCollationVersion => {
                notices.push("version has not changed".to_owned());
                DatabaseAction::Set(DatabaseProperties::default())
            }
            &DatabaseChange::Drop { if_exists, force } => {
                tag = "DROP DATABASE";
                DatabaseAction::Drop { if_exists, force }
            }
        };
        let request = DatabaseRequest { name: stmt.name.clone(), action };
        Ok(Ddl { notices, ..Ddl::new(tag, DdlRequest::Database(request)) })
    }

    /// Fails with 0A000 if `name` is qualified with a database other than the current one.
    pub(in crate::bind) fn check_database(&self, name: &QualifiedName) -> SqlResult<()> {
        let Some(database) = &name.database else { return Ok(()) };
        if database == self.context.catalog.database_name() {
            return Ok(());
        }
        let message = format!(
            "cross-database references are not implemented: \"{database}.{}\"",
            name.display()
        );
        Err(self.error_at(SqlState::FeatureNotSupported, message, name.span))
    }
}

fn properties(options: &DatabaseOptions) -> DatabaseProperties {
    let DatabaseOptions { is_template, allows_connections, connection_limit, .. } = *options;
    DatabaseProperties { is_template, allows_connections, connection_limit }
}
