//! The users of a session (PostgreSQL manual, "SET SESSION AUTHORIZATION" and "SET ROLE").
//!
//! ```text
//!   login user ── SET SESSION AUTHORIZATION ──► session user ── SET ROLE ──► current user
//! ```
//!
//! Privileges are checked for the current user. Both commands change settings, so a rollback
//! reverts them, and the session derives its users from the settings before each statement.

use std::sync::Arc;

use basalt_expr::SessionValues;

use super::engine::Engine;
use crate::login::Role;
use crate::message_loop::Session;

impl<E: Engine> Session<E> {
    /// Derives the session user and the current user from the settings.
    pub(super) fn apply_role(&mut self) {
        let mut settings = self.settings.borrow_mut();
        let session_user: Arc<str> = settings.session_user().into();
        let current_user = settings.role().map_or_else(|| session_user.clone(), Arc::from);
        let selected = (session_user.clone(), current_user.clone());
        if selected == self.selected_users {
            // A routine may have changed the role in a statement that was rolled back.
            settings.set_superuser(self.context.superuser);
            return;
        }
        let (previous_session_user, _) = std::mem::replace(&mut self.selected_users, selected);
        (self.has_changed_role, self.user_names_version) = (true, None);
        let assume = |from: Role, name| {
            self.engine.role(&self.context, from.id, name).unwrap_or(Role::UNPRIVILEGED)
        };
        if session_user != previous_session_user {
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

    /// Updates the names of the session user and the current user if the catalog has changed,
    /// because another session may have renamed them.
    pub(super) fn refresh_user_names(&mut self) {
        let version = Some(self.engine.catalog_version(&self.context));
        // A statement can run as the owner of an object for a while.
        if version == self.user_names_version || self.context.user != self.client.current_user {
            return;
        }
        self.user_names_version = version;
        let name = |id| self.engine.role_name(&self.context, id);
        let (session_user, current_user) = (name(self.session_role.id), name(self.context.user));
        if let Some(name) = session_user {
            self.context.values.session_user = name.into();
        }
        if let Some(name) = current_user.filter(|name| **name != *self.context.values.current_user)
        {
            self.context.search_path = self.search_path_for(&name);
            self.context.values.current_user = name.into();
        }
        let SessionValues { session_user, current_user, .. } = &self.context.values;
        self.settings.borrow_mut().follow_renames(session_user, current_user);
        self.selected_users = (session_user.clone(), current_user.clone());
    }

    /// Returns the schemas to search when `user` is the current user.
    pub(super) fn search_path_for(&self, user: &str) -> Arc<[String]> {
        let path = self.settings.borrow().expanded_search_path(user, self.temporary().schema());
        self.client.sessions.share_search_path(path)
    }
}
