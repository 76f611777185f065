//! The changes that a forwarded statement makes to its session.
//!
//! A forwarded statement runs on another instance, with a copy of its session's state. Its calls of
//! `pg_notify` and `set_config` are recorded there, returned with its result, and repeated in the
//! session.

use basalt_base::{SqlError, SqlResult, wire_struct};
use basalt_expr::CatalogFunctions;
use basalt_expr::function::named;
use basalt_types::Datum;

/// The successful calls of `pg_notify` and `set_config` in one statement, each in call order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionChanges {
    notifications: Vec<NotifyCall>,
    /// The last call for each setting and scope.
    settings: Vec<SetConfigCall>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct NotifyCall {
    channel: String,
    payload: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct SetConfigCall {
    name: String,
    /// The new value, or `None` to reset the setting.
    value: Option<String>,
    is_local: bool,
}

wire_struct!(SessionChanges { notifications, settings });
wire_struct!(NotifyCall { channel, payload });
wire_struct!(SetConfigCall { name, value, is_local });

impl SessionChanges {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.notifications.is_empty() && self.settings.is_empty()
    }

    /// Records a call of `pg_notify` with the arguments `args`.
    pub fn record_notify(&mut self, args: &[Datum]) {
        let [channel, payload] = [0, 1].map(|at| text_at(args, at).unwrap_or_default());
        self.notifications.push(NotifyCall { channel, payload });
    }

    /// Records a call of `set_config` with the arguments `args`.
    pub fn record_set_config(&mut self, args: &[Datum]) {
        let name = text_at(args, 0).unwrap_or_default();
        let is_local = matches!(args.get(2), Some(Datum::Bool(true)));
        self.settings.retain(|call| call.name != name || call.is_local != is_local);
        self.settings.push(SetConfigCall { name, value: text_at(args, 1), is_local });
    }

    /// Repeats the recorded calls through the session's `functions`.
    ///
    /// # Errors
    /// The first error of a call.
    pub fn apply(&self, functions: &dyn CatalogFunctions) -> SqlResult<()> {
        let find = |name: &'static str| {
            named(name).next().ok_or_else(|| SqlError::internal(format!("there is no {name}()")))
        };
        for SetConfigCall { name, value, is_local } in &self.settings {
            let value = value.as_deref().map_or(Datum::Null, Datum::text);
            let args = [Datum::text(name.as_str()), value, Datum::Bool(*is_local)];
            functions.call(find("set_config")?, &args)?;
        }
        if self.notifications.is_empty() {
            return Ok(());
        }
        let notify = find("pg_notify")?;
        for NotifyCall { channel, payload } in &self.notifications {
            functions.call(notify, &[channel, payload].map(|text| Datum::text(text.as_str())))?;
        }
        Ok(())
    }
}

fn text_at(args: &[Datum], at: usize) -> Option<String> {
    match args.get(at) {
        Some(Datum::Text(text)) => Some(text.to_string()),
        _ => None,
    }
}
