//! The objects of `pg_cron`. They are ordinary tables and functions, which a script creates after
//! the extension, and which are recognized by their names.

use std::sync::Arc;

use basalt_base::DatabaseId;
use basalt_types::extension::Extension;
use basalt_types::extension::cron::{
    DUMPED_RELATIONS, FUNCTIONS, LAUNCH_SETTING, PROGRESS_TABLE, SCHEMA,
};
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::TableRef;

use crate::access::AccessOp;
use crate::catalog::Catalog;
use crate::databases::DatabaseObjects;
use crate::roles::{DefaultScope, PUBLIC};

impl DatabaseObjects {
    /// Returns the tables and sequences of `pg_cron`, or none if it is not installed.
    pub fn cron_relations(&self) -> impl Iterator<Item = &TableRef> {
        let names = DUMPED_RELATIONS.into_iter().chain([PROGRESS_TABLE]);
        names.filter(|_| self.has_cron()).filter_map(|name| self.tables.by_name(SCHEMA, name))
    }

    /// Returns the SQL functions of `pg_cron`, or none if it is not installed.
    pub fn cron_functions(&self) -> impl Iterator<Item = &Arc<FunctionDef>> {
        let names = FUNCTIONS.into_iter().filter(|_| self.has_cron());
        names.flat_map(|name| self.functions.named(SCHEMA, name))
    }

    pub fn has_cron(&self) -> bool {
        self.extension(Extension::PgCron).is_some()
    }
}

impl Catalog {
    /// Returns whether `database` has a setting that stops its jobs.
    pub fn has_paused_jobs(&self, database: DatabaseId) -> bool {
        let scope = DefaultScope { role: PUBLIC, database: Some(database) };
        let value = self.users.defaults.by_scope.get(&scope).and_then(|of| of.get(LAUNCH_SETTING));
        value.is_some_and(|value| !["on", "true"].contains(&value.as_str()))
    }
}

/// Returns the change that stops the jobs of the new `database`, if its copied `objects` can have
/// any. Each job names the database in which it runs, so it would act on the original.
pub(super) fn pause_copied_jobs(
    objects: &DatabaseObjects,
    database: DatabaseId,
) -> Option<AccessOp> {
    objects.has_cron().then(|| AccessOp::SetDefault {
        scope: DefaultScope { role: PUBLIC, database: Some(database) },
        name: Some(LAUNCH_SETTING.to_owned()),
        value: Some("off".to_owned()),
    })
}
