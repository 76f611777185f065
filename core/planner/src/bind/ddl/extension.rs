//! Binding of `CREATE`, `ALTER` and `DROP EXTENSION`.

use basalt_ast::QualifiedName;
use basalt_base::SqlResult;
use basalt_catalog::ddl::{DdlRequest, ExtensionRequest, PLPGSQL, undefined_extension};
use basalt_catalog::roles::ADMIN;
use basalt_parser::{ExtensionStmt, split_statements};
use basalt_plan::Ddl;
use basalt_types::extension::Extension;

use super::DdlBinder;

/// The statements that create the tables and functions of `pg_cron`.
const CRON_SCRIPT: &str = include_str!("pg_cron.sql");

impl DdlBinder<'_, '_> {
    pub(super) fn extension_statement(&mut self, stmt: &ExtensionStmt) -> SqlResult<Ddl> {
        let mut script = "";
        let (tag, request) = match stmt.clone() {
            ExtensionStmt::Create { name, schema, version, if_not_exists } => {
                if let Some(extension) = Extension::from_name(&name) {
                    let since = extension.manifest().since;
                    self.exprs
                        .cluster_format
                        .check_feature(since, format_args!("extension {name}"))?;
                }
                let is_cron = name == Extension::PgCron.name();
                if is_cron && self.extension_oid(&name).is_err() {
                    script = CRON_SCRIPT;
                }
                let schema = match schema {
                    Some(schema) => schema,
                    None if is_cron => "pg_catalog".to_owned(),
                    None if self.extension_oid(&name).is_ok() => String::new(),
                    None => self.default_creation_schema(&name)?,
                };
                (
                    "CREATE EXTENSION",
                    ExtensionRequest::Create { name, schema, version, if_not_exists },
                )
            }
            ExtensionStmt::Update { name, version } => {
                ("ALTER EXTENSION", ExtensionRequest::Update { name, version })
            }
            ExtensionStmt::SetSchema { name, schema } => {
                ("ALTER EXTENSION", ExtensionRequest::SetSchema { name, schema })
            }
            ExtensionStmt::Drop { names, if_exists, cascade } => {
                ("DROP EXTENSION", ExtensionRequest::Drop { names, if_exists, cascade })
            }
        };
        let rebuilds =
            split_statements(script)?.map(|of| (ADMIN, script[of.range].to_owned())).collect();
        Ok(Ddl { rebuilds, ..Ddl::new(tag, DdlRequest::Extension(request)) })
    }

    fn default_creation_schema(&self, name: &str) -> SqlResult<String> {
        self.creation_schema(&QualifiedName::plain(name))
    }

    /// Returns the OID of the installed extension `name`, or `42704` if there is none.
    pub(super) fn extension_oid(&self, name: &str) -> SqlResult<u32> {
        let def = Extension::from_name(name).and_then(|known| self.installed_extension(known));
        let oid = if name == PLPGSQL.0 { Some(PLPGSQL.2) } else { def.map(|def| def.oid) };
        oid.ok_or_else(|| undefined_extension(name))
    }
}
