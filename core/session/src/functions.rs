//! SQL functions that access session state, such as `current_setting`, `set_config` and
//! `pg_notify`.
//!
//! [`SessionFunctions`] implements these and delegates all other functions to the catalog.

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::roles::{ADMIN_NAME, role_denied};
use basalt_expr::CatalogFunctions;
use basalt_expr::function::{Function, named};
use basalt_parser::CURRENT_OF;
use basalt_parser::SetScope;
use basalt_types::{Datum, SqlType, TextContext, text_format};

use super::settings::{NO_ROLE, SESSION_AUTHORIZATION, Settings};
use crate::context::SessionContext;
use crate::cursors::KeyColumn;
use crate::session_state::{self, SESSION_STATE};
use crate::{exported_snapshot, listen_notify};

/// A function provider that layers the session's functions over the catalog's.
#[derive(Clone, Copy)]
pub struct SessionFunctions<'a> {
    pub context: &'a SessionContext,
    /// The provider for all other functions. If `None`, they fail as unsupported.
    pub catalog: Option<&'a dyn CatalogFunctions>,
}

impl CatalogFunctions for SessionFunctions<'_> {
    fn call(&self, function: &Function, args: &[Datum]) -> SqlResult<Datum> {
        match (call(self, &function.name, args), self.catalog) {
            (Some(result), _) => result,
            (None, Some(catalog)) => catalog.call(function, args),
            (None, None) => Err(SqlError::unsupported(format_args!("{}()", function.name))),
        }
    }
}

impl SessionFunctions<'_> {
    /// Returns `true` if the user `member` may assume `role`. Returns `false` for `none`, or if no
    /// catalog is available.
    ///
    /// # Errors
    /// Fails like `SET ROLE` if the role does not exist or the user is not a member of it.
    fn has_role(&self, member: &str, role: &str) -> SqlResult<bool> {
        let (Some(catalog), Some(has_role)) = (self.catalog, named("pg_has_role").next()) else {
            return Ok(false);
        };
        if role == NO_ROLE {
            return Ok(false);
        }
        match catalog.call(has_role, &[member, role, "MEMBER"].map(Datum::text)) {
            Ok(Datum::Bool(true)) => Ok(true),
            Err(error) if error.state == SqlState::UndefinedObject => {
                Err(SqlError::new(SqlState::InvalidParameterValue, error.message))
            }
            Err(error) => Err(error),
            Ok(_) => Err(role_denied(role)),
        }
    }

    /// Checks the new `value` of the setting `name` against the catalog if it names the session
    /// user or the role, and marks a role of `session_user` as allowed in `settings`.
    fn allow_identity(
        &self,
        settings: &mut Settings,
        session_user: &str,
        name: &str,
        value: &str,
    ) -> SqlResult<()> {
        if name.eq_ignore_ascii_case("role") && self.has_role(session_user, value)? {
            settings.allow_role(value);
        } else if name.eq_ignore_ascii_case(SESSION_AUTHORIZATION) {
            // A superuser is a member of every role, so this only checks that the role exists.
            self.has_role(ADMIN_NAME, value)?;
        }
        Ok(())
    }
}

/// Evaluates `name(args)`, or returns `None` if it is not a session function. The arguments have
/// the types declared in the function table, and are not NULL for strict functions.
fn call(functions: &SessionFunctions<'_>, name: &str, args: &[Datum]) -> Option<SqlResult<Datum>> {
    let context = functions.context;
    let is_standby = || context.settings.borrow().is_hot_standby();
    match (name, args) {
        ("current_setting", [Datum::Text(setting)]) => {
            Some(current_setting(context, setting, false))
        }
        ("current_setting", [Datum::Text(setting), Datum::Bool(missing_ok)]) => {
            Some(current_setting(context, setting, *missing_ok))
        }
        (
            CURRENT_OF,
            [cursor, Datum::Oid(table), Datum::Text(name), Datum::Int4(at), Datum::Int2(attnum)],
        ) => {
            let column = KeyColumn {
                table: TableId(*table),
                table_name: name,
                position: *at as usize,
                attnum: *attnum,
            };
            Some(context.routines.cursors.borrow().current_key(cursor, &column))
        }
        ("pg_client_encoding", []) => Some(current_setting(context, "client_encoding", false)),
        ("set_config", [setting, value, local]) => {
            Some(set_config(functions, setting, value, local))
        }
        ("pg_notify", [channel, payload]) => Some(notify(context, channel, payload)),
        ("pg_export_snapshot", []) => Some(Ok(Datum::text(exported_snapshot::identifier(context)))),
        ("pg_is_in_recovery", []) if is_standby() => Some(Ok(Datum::Bool(true))),
        ("pg_is_wal_replay_paused", []) if is_standby() => Some(Ok(Datum::Bool(false))),
        ("pg_listening_channels", []) => {
            let names = context.channels.names().into_iter();
            Some(Ok(Datum::Array(names.map(Datum::text).collect())))
        }
        (_, []) if basalt_expr::reads_connection(name) => Some(connection_value(context, name)),
        _ => None,
    }
}

/// Implements the function `name`, which [reads the connection](basalt_expr::reads_connection). The
/// result is NULL without a client, and does not depend on the current role.
fn connection_value(context: &SessionContext, name: &str) -> SqlResult<Datum> {
    if context.is_remote {
        return Err(SqlError::unsupported(format_args!("{name}() in a forwarded statement")));
    }
    let Some(connection) = context.routines.connection.upgrade() else { return Ok(Datum::Null) };
    match (name, connection.status.client()) {
        ("current_query", _) => Ok(Datum::text(connection.status.current_query())),
        (_, None) => Ok(Datum::Null),
        ("inet_client_port", Some((_, port))) => Ok(Datum::Int4(i32::from(*port))),
        (_, Some((host, _))) => {
            let style = TextContext::new(&context.values.style, 0);
            text_format::parse_in(SqlType::Inet, -1, host, &style)
        }
    }
}

/// Implements `pg_notify(channel, payload)`. NULL is treated as an empty string.
fn notify(context: &SessionContext, channel: &Datum, payload: &Datum) -> SqlResult<Datum> {
    let text = |datum: &Datum| match datum {
        Datum::Text(text) => text.to_string(),
        _ => String::new(),
    };
    context.settings.borrow().check_not_standby("NOTIFY")?;
    let action = listen_notify::notify(&text(channel), &text(payload))?;
    context.channels.statement_actions.borrow_mut().add(action)?;
    Ok(Datum::text(""))
}

fn current_setting(context: &SessionContext, name: &str, missing_ok: bool) -> SqlResult<Datum> {
    let settings = context.settings.borrow();
    match settings.show(name) {
        Ok((_, value)) => Ok(Datum::text(&*value)),
        Err(error) if missing_ok && error.state == SqlState::UndefinedObject => Ok(Datum::Null),
        Err(error) => Err(error),
    }
}

/// Implements `set_config(name, value, is_local)`. Outside a transaction block, a local change
/// would end with the statement, so it is validated and then discarded.
fn set_config(
    functions: &SessionFunctions<'_>,
    name: &Datum,
    value: &Datum,
    local: &Datum,
) -> SqlResult<Datum> {
    let context = functions.context;
    let Datum::Text(name) = name else {
        let message = "SET requires parameter name";
        return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
    };
    let (scope, takes_effect) = match local {
        Datum::Bool(true) => (SetScope::Local, context.transaction.is_some()),
        _ => (SetScope::Session, true),
    };
    if let (SESSION_STATE, Datum::Text(state), SetScope::Session) = (&**name, value, scope) {
        let (settings, sequences) = session_state::decode(context, state, |trial, name, value| {
            let session_user = trial.session_user().to_owned();
            functions.allow_identity(trial, &session_user, name, value)?;
            trial.set_text(scope, name, value)
        })?;
        replace_settings(context, settings)?;
        context.sequences.replace(sequences);
        return Ok(Datum::text(""));
    }
    let mut trial = context.settings.borrow().clone();
    match value {
        Datum::Text(value) => {
            functions.allow_identity(&mut trial, &context.values.session_user, name, value)?;
            trial.set_text(scope, name, value)?;
        }
        _ => trial.reset(scope, name)?,
    }
    let shown = Datum::text(&*trial.show(name)?.1);
    if takes_effect {
        replace_settings(context, trial)?;
    }
    Ok(shown)
}

/// Makes `settings` those of the session, also for the rest of the running statement.
pub(crate) fn replace_settings(context: &SessionContext, settings: Settings) -> SqlResult<()> {
    if settings.text_style() != context.values.current_style() {
        context.values.style_changes.select(settings.text_style())?;
    }
    context.settings.replace(settings);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::settings::LoginInfo;
    use basalt_base::UserId;
    use basalt_expr::SessionValues;

    fn context() -> SessionContext {
        let settings = Settings::new(&LoginInfo { user: "bob", superuser: false });
        let values = SessionValues {
            current_user: "bob".into(),
            session_user: "bob".into(),
            database: "basalt".into(),
            version: "".into(),
            backend_pid: 1,
            style: Default::default(),
            style_changes: Default::default(),
        };
        let search_path = Arc::new(["bob".into(), "public".into()]);
        let memory = basalt_exec::Budget::unlimited();
        let context = SessionContext::detached(UserId(1), values, settings, memory);
        SessionContext { search_path, ..context }
    }

    #[test]
    fn settings_are_read_and_changed() {
        let context = context();
        let functions = SessionFunctions { context: &context, catalog: None };
        let text = |s: &str| Datum::text(s);
        let one = |name: &str, args: &[Datum]| call(&functions, name, args).unwrap();
        assert_eq!(one("current_setting", &[text("work_mem")]), Ok(text("4MB")));
        assert!(one("current_setting", &[text("nothing")]).is_err());
        let missing_ok = [text("nothing"), Datum::Bool(true)];
        assert_eq!(one("current_setting", &missing_ok), Ok(Datum::Null));
        let local = [text("work_mem"), text("1MB"), Datum::Bool(true)];
        assert_eq!(one("set_config", &local), Ok(text("1MB")));
        assert_eq!(one("current_setting", &[text("work_mem")]), Ok(text("4MB")));
        let session_level = [text("search_path"), text("a, \"B\""), Datum::Bool(false)];
        assert_eq!(one("set_config", &session_level), Ok(text("a, \"B\"")));
        assert_eq!(context.settings.borrow().search_path(), ["a", "B"]);
        assert!(call(&functions, "pg_get_indexdef", &[]).is_none());
    }
}
