//! The parameter values that new sessions start with: `ALTER DATABASE … SET` and `ALTER ROLE … SET`.

use basalt_base::SqlResult;

use super::Editor;
use super::errors::denied;
use super::request::DefaultChange;
use crate::ddl::namespaces::DATABASE;
use crate::roles::{ADMIN, DefaultScope, PUBLIC};

impl Editor {
    pub(super) fn change_session_default(&mut self, change: &DefaultChange) -> SqlResult<()> {
        let DefaultChange { role, in_database, name, value } = change;
        let rights = self.catalog.rights(self.requester);
        let role = match role {
            Some(name) => self.configurable_role(name)?,
            None if rights.is_superuser() || *in_database && rights.includes(ADMIN) => PUBLIC,
            None if *in_database => {
                return Err(denied(format!("must be owner of database {DATABASE}")));
            }
            None => return Err(denied("must be superuser to alter settings globally")),
        };
        let scope = DefaultScope { role, in_database: *in_database };
        self.catalog.users.defaults.set(scope, name.as_deref(), value.as_deref());
        Ok(())
    }
}
