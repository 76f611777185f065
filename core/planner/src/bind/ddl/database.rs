//! Binding of the statements about databases.

use basalt_base::SqlResult;
use basalt_catalog::databases::DEFAULT_TEMPLATE;
use basalt_catalog::ddl::{DatabaseAction, DatabaseProperties, DatabaseRequest, DdlRequest};
use basalt_parser::{DatabaseChange, DatabaseOptions, DatabaseStmt, RoleName};
use basalt_plan::Ddl;

use super::DdlBinder;

impl DdlBinder<'_, '_> {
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
}

fn properties(options: &DatabaseOptions) -> DatabaseProperties {
    let DatabaseOptions { is_template, allows_connections, connection_limit, .. } = *options;
    DatabaseProperties { is_template, allows_connections, connection_limit }
}
