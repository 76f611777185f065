//! The parameter values that new sessions start with: `ALTER DATABASE … SET` and `ALTER ROLE …
//! SET`.

use basalt_base::SqlResult;

use super::errors::denied;
use super::request::DefaultChange;
use super::{Access, AccessOp, Editor};
use crate::roles::{DefaultScope, PUBLIC, SUPERUSER_SETTINGS};

impl Editor {
    pub(super) fn change_session_default(&mut self, change: &DefaultChange) -> SqlResult<()> {
        let DefaultChange { role, database, name, value } = change;
        let rights = self.catalog.rights(self.requester);
        let def = database.map(|id| self.catalog.databases.require_id(id)).transpose()?;
        let role = match (role, def) {
            (Some(name), _) => self.configurable_role(name)?,
            (None, Some(def)) => rights.check(Access::OwnDatabase(def)).map(|()| PUBLIC)?,
            (None, None) if rights.is_superuser() => PUBLIC,
            (None, None) => return Err(denied("must be superuser to alter settings globally")),
        };
        let scope = DefaultScope { role, database: *database };
        if name.is_some() || rights.is_superuser() {
            self.apply(AccessOp::SetDefault { scope, name: name.clone(), value: value.clone() });
            return Ok(());
        }
        // As in PostgreSQL, `RESET ALL` keeps the values that the requester may not change.
        let values = self.catalog.users.defaults.by_scope.get(&scope).cloned().unwrap_or_default();
        for name in values.into_keys().filter(|name| !SUPERUSER_SETTINGS.contains(&name.as_str())) {
            self.apply(AccessOp::SetDefault { scope, name: Some(name), value: None });
        }
        Ok(())
    }
}
