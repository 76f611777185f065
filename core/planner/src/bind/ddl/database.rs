//! Binding of the statements about databases.

use basalt_base::SqlResult;
use basalt_catalog::databases::DEFAULT_TEMPLATE;
use basalt_catalog::ddl::{DatabaseAction, DatabaseProperties, DatabaseRequest, DdlRequest};
use basalt_parser::{DatabaseChange, DatabaseOptions, DatabaseStmt, RoleName};
use basalt_plan::Ddl;
use basalt_types::collation::{DatabaseLocale, LOCALES_SINCE, LocaleOptions};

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
                let locale = self.locale_options(&options.locale)?;
                DatabaseAction::Create { owner, template, locale, properties }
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

    /// Returns `options` in the form that the cluster's format can represent.
    fn locale_options(&self, options: &LocaleOptions) -> SqlResult<LocaleOptions> {
        let format = self.exprs.cluster_format;
        if format >= LOCALES_SINCE {
            return Ok(options.clone());
        }
        // No database of format 4 has a language, so the template matters only for `LC_CTYPE`.
        let locale = options.apply(&DatabaseLocale::default())?;
        if locale.has_language() {
            format.check_feature(LOCALES_SINCE, "a database with the locale of a language")?;
        }
        let has_ctype = options.lc_ctype.is_some() || options.locale.is_some();
        Ok(LocaleOptions { ctype: has_ctype.then_some(locale.ctype), ..LocaleOptions::default() })
    }
}

fn properties(options: &DatabaseOptions) -> DatabaseProperties {
    let DatabaseOptions { is_template, allows_connections, connection_limit, .. } = *options;
    DatabaseProperties { is_template, allows_connections, connection_limit }
}
