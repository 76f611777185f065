//! The users of a session (PostgreSQL manual, "SET SESSION AUTHORIZATION" and "SET ROLE").
//!
//! ```text
//!   login user ── SET SESSION AUTHORIZATION ──► session user ── SET ROLE ──► current user
//! ```
//!
//! Privileges are checked for the current user. Both commands change settings, so a rollback
//! reverts them, and the session derives its users from the settings before each statement.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, UserId};
use basalt_catalog::roles::ADMIN;

use super::engine::{Engine, Tag};
use super::settings::{NO_ROLE, SESSION_AUTHORIZATION};
use crate::context::SessionContext;
use crate::login::Role;
use crate::message_loop::Session;

impl<E: Engine> Session<E> {
    /// Checks the new `value` of the setting `name` against the catalog if it names the session
    /// user or the role, and marks a role as allowed in the settings.
    ///
    /// # Errors
    /// Fails with SQLSTATE 22023 if the role does not exist, or 42501 if the session user may not
    /// `SET ROLE` to it.
    pub(super) fn check_identity_setting(&self, name: &str, value: &str) -> SqlResult<()> {
        if name.eq_ignore_ascii_case("role") && value != NO_ROLE {
            if value != &*self.context.values.session_user {
                self.engine.role(&self.context, self.session_role.id, value)?;
            }
            self.settings.borrow_mut().allow_role(value);
        }
        if name.eq_ignore_ascii_case(SESSION_AUTHORIZATION)
            && value != self.settings.borrow().login_user()
        {
            self.engine.role(&self.context, ADMIN, value)?;
        }
        Ok(())
    }

    /// Derives the session user and the current user from the settings.
    pub(super) fn apply_role(&mut self) {
        let mut settings = self.settings.borrow_mut();
        let session_user: Arc<str> = settings.session_user().into();
        let current_user = settings.role().map_or_else(|| session_user.clone(), |r| Arc::from(&*r));
        let values = &self.context.values;
        if (&session_user, &current_user) == (&values.session_user, &values.current_user) {
            // A routine may have changed the role in a statement that was rolled back.
            settings.set_superuser(self.context.superuser);
            return;
        }
        self.has_changed_role = true;
        let assume = |from: Role, name| {
            self.engine.role(&self.context, from.id, name).unwrap_or(Role::UNPRIVILEGED)
        };
        if session_user != values.session_user {
            let is_login = &*session_user == settings.login_user();
            self.session_role =
                if is_login { self.login } else { assume(self.login, &session_user) };
        }
        let role = match current_user == session_user {
            true => self.session_role,
            false => assume(self.session_role, &current_user),
        };
        let values = &mut self.context.values;
        (values.session_user, values.current_user) = (session_user, current_user);
        (self.context.user, self.context.superuser) = (role.id, role.superuser);
        self.client.current_user = role.id;
        settings.set_superuser(role.superuser);
    }

    /// Returns the schemas to search when `user` is the current user.
    pub(super) fn search_path_for(&self, user: &str) -> Arc<[String]> {
        self.settings.borrow().expanded_search_path(user, self.temporary().schema()).into()
    }

    /// Executes generated SQL in the client's transaction as `owner`, or as the current user for
    /// `None`. Code that `owner` controls can then neither use the client's privileges nor change
    /// the client's settings.
    pub(super) async fn run_generated_sql_as(
        &mut self,
        owner: Option<UserId>,
        sql: &str,
    ) -> SqlResult<Tag> {
        let saved = owner.map(|owner| self.become_owner(owner)).transpose()?;
        let result = Box::pin(self.run_generated_sql(sql)).await;
        if let Some(saved) = saved {
            let transaction = self.context.transaction.take();
            self.context = SessionContext { transaction, ..saved };
        }
        result
    }

    /// Makes `owner` the current user, with restricted settings. Returns the previous context.
    fn become_owner(&mut self, owner: UserId) -> SqlResult<SessionContext> {
        let name = self.engine.role_name(owner);
        let name =
            name.ok_or_else(|| SqlError::internal(format!("role {owner} does not exist")))?;
        let superuser =
            self.engine.role(&self.context, ADMIN, &name).is_ok_and(|role| role.superuser);
        // Pending changes of the settings would otherwise restore the user during planning.
        self.apply_settings();
        let saved = self.context.clone();
        self.context.search_path = self.search_path_for(&name);
        self.context.settings = Rc::new(RefCell::new(self.settings.borrow().restricted(superuser)));
        self.context.values.current_user = name.into();
        (self.context.user, self.context.superuser) = (owner, false);
        Ok(saved)
    }
}
