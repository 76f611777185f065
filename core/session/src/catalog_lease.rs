//! The wait of a statement for its instance's catalog lease.
//!
//! Privileges are checked when a statement is planned, so the wait must come before its plan is
//! made or validated.

use basalt_base::SqlResult;
use basalt_parser::{SessionStmt, Stmt};

use crate::engine::Engine;
use crate::fairness::is_long_text;
use crate::message_loop::Session;
use crate::settings::{LoginInfo, Settings};

impl<E: Engine> Session<E> {
    /// Waits until the instance holds its catalog lease, unless the statement `sql` can do without.
    /// The statement timeout applies.
    pub(super) async fn wait_for_catalog_lease(&mut self, sql: &str) -> SqlResult<()> {
        if self.context.routines.is_admin_socket.get() || is_independent_of_catalog(sql) {
            return Ok(());
        }
        let (engine, shared) = (self.engine.clone(), self.client.shared.clone());
        self.wait_for(engine.wait_for_catalog_lease(&shared.interrupt)).await
    }
}

/// Returns whether the statement `sql` needs no privilege and uses no definition.
fn is_independent_of_catalog(sql: &str) -> bool {
    if is_long_text(sql) {
        return false;
    }
    let Ok(Some(parsed)) = basalt_parser::parse_cached(sql) else { return false };
    let Stmt::Session(statement) = &parsed.stmt else { return false };
    match statement {
        SessionStmt::Set { name, .. } => is_open_to_all_roles(name),
        SessionStmt::Begin { .. }
        | SessionStmt::Commit { .. }
        | SessionStmt::Rollback { .. }
        | SessionStmt::RollbackTo { .. }
        | SessionStmt::Show { .. }
        | SessionStmt::Reset { .. }
        | SessionStmt::Deallocate { .. }
        | SessionStmt::Close { .. } => true,
        _ => false,
    }
}

/// Returns whether every role may give the setting `name` any value.
fn is_open_to_all_roles(name: &str) -> bool {
    let ordinary = Settings::new(&LoginInfo { user: "", superuser: false });
    ordinary.check_privilege(name).is_ok()
        && !["role", "session_authorization"].iter().any(|known| known.eq_ignore_ascii_case(name))
}
