//! The reporting and transfer of session state, for drivers that spread one logical connection over
//! several sessions. `docs/cluster/drivers.md` specifies the protocol.
//!
//! A driver cannot tell from a statement's text what it does to its session, because any routine,
//! trigger or operator can change settings or take locks. A session that starts with the option
//! `session_state=report` therefore describes itself between transactions, in a `ParameterStatus`
//! message whenever the description has changed:
//!
//! ```text
//!   {"pinned":"temporary objects"}                        the state cannot leave the session
//!   {"startup":{…},"settings":{…},"sequences":[[16390,7]],"lastval":16390}
//! ```
//!
//! `set_config('session_state', description, false)` gives another session the same state.
//!
//! The option is not a setting, so it does not accompany forwarded statements. Any new kind of
//! state that outlives a transaction must be added to [`describe`] or to `Session::pin_reason`.

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_pgwire::backend;
use serde_json::{Map, Value, json};

use crate::context::SessionContext;
use crate::engine::Engine;
use crate::message_loop::Session;
use crate::sequences::SessionSequences;
use crate::settings::{SettingOverrides, Settings};

/// The name of the startup option, of the reported parameter, and of the target of `set_config`.
pub(crate) const SESSION_STATE: &str = "session_state";
/// The value of the startup option.
pub(crate) const REPORT: &str = "report";

/// The limits of a description, which is built and applied within one turn.
const BYTES_MAX: usize = 16 << 10;
const SETTINGS_MAX: usize = 100;
const SEQUENCES_MAX: usize = 256;

/// The state of a session as it was last reported.
#[derive(Default)]
pub(crate) struct StateReport {
    /// The settings' change counter when the ordinary parameters were last reported.
    settings_version: Option<u64>,
    pin_reason: Option<&'static str>,
    overrides: SettingOverrides,
    sequences: SessionSequences,
    /// The description that the client has, which is empty before the first report.
    text: String,
}

impl<E: Engine> Session<E> {
    /// Reports the changed settings and, outside a transaction block, a changed state. Does nothing
    /// unless the client has asked for reports.
    #[inline(never)]
    pub(super) fn report_state(&mut self) {
        let version = Some(self.settings.borrow().version());
        let Some(report) = &mut self.state_report else { return };
        if std::mem::replace(&mut report.settings_version, version) != version {
            self.apply_role();
            self.report_settings();
        }
        if self.transaction_status() != b'I' {
            return;
        }
        let pin_reason = self.pin_reason();
        let Some(report) = &mut self.state_report else { return };
        let (settings, sequences) = (self.settings.borrow(), self.context.sequences.borrow());
        let overrides = settings.overrides();
        let is_unchanged = !report.text.is_empty()
            && report.pin_reason == pin_reason
            && (pin_reason.is_some()
                || report.overrides.lasts_like(&overrides) && report.sequences == *sequences);
        if is_unchanged {
            return;
        }
        let text = pin_reason.is_none().then(|| describe(&settings, &sequences)).flatten();
        let text = text
            .unwrap_or_else(|| json!({"pinned": pin_reason.unwrap_or("large state")}).to_string());
        if text != report.text {
            self.client.message(|out| backend::parameter_status(out, SESSION_STATE, &text));
        }
        (report.pin_reason, report.overrides, report.text) = (pin_reason, overrides, text);
        report.sequences.clone_from(&sequences);
    }

    /// Names a part of the session's state that no other session can take over, if there is one.
    fn pin_reason(&self) -> Option<&'static str> {
        let reasons = [
            (self.temporary().schema().is_some(), "temporary objects"),
            (self.context.channels.is_listening(), "LISTEN"),
            (self.statements().has_used_prepare, "PREPARE"),
            (!self.cursors().by_name.is_empty(), "cursors"),
        ];
        let own = reasons.into_iter().find_map(|(holds, reason)| holds.then_some(reason));
        own.or_else(|| self.engine.session_resource(self.context.values.backend_pid))
    }
}

/// Returns the description of a session's transferable state, or `None` if it is too large. Equal
/// states have equal descriptions.
fn describe(settings: &Settings, sequences: &SessionSequences) -> Option<String> {
    let assigned: Vec<_> = settings.assigned_values().take(SETTINGS_MAX + 1).collect();
    let values: Vec<_> = sequences
        .values()
        .take(SEQUENCES_MAX + 1)
        .map(|(id, value)| json!([id.0, value]))
        .collect();
    let bytes: usize =
        assigned.iter().map(|(name, value)| name.len() + value.map_or(0, str::len)).sum();
    if assigned.len() > SETTINGS_MAX || values.len() > SEQUENCES_MAX || bytes > BYTES_MAX {
        return None;
    }
    let assigned: Map<String, Value> =
        assigned.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect();
    let description = json!({
        "startup": startup_object(settings),
        "settings": assigned,
        "sequences": values,
        "lastval": sequences.last_sequence().map(|id| id.0),
    });
    Some(description.to_string()).filter(|text| text.len() <= BYTES_MAX)
}

fn startup_object(settings: &Settings) -> Value {
    Value::Object(
        settings.startup_values().map(|(name, value)| (name.to_owned(), json!(value))).collect(),
    )
}

/// Returns the settings and sequence values that the description `text` gives the session of
/// `context`, without changing it. `assign` checks and makes the assignment of one setting.
///
/// # Errors
/// 22023 if `text` does not describe a transferable state, 55000 if its session had other startup
/// values, 42501 if the statement runs as another user or is forwarded, and those of `assign`.
pub(crate) fn decode(
    context: &SessionContext,
    text: &str,
    assign: impl Fn(&mut Settings, &str, &str) -> SqlResult<()>,
) -> SqlResult<(Settings, SessionSequences)> {
    let settings = context.settings.borrow().clone();
    if settings.has_fixed_user() || context.is_remote {
        let message = format!("cannot set parameter \"{SESSION_STATE}\" in this context");
        return Err(SqlError::new(SqlState::InsufficientPrivilege, message)
            .with_hint("Call set_config in a statement of its own."));
    }
    let invalid = || {
        let message = format!("invalid value for parameter \"{SESSION_STATE}\"");
        SqlError::new(SqlState::InvalidParameterValue, message)
    };
    if text.len() > BYTES_MAX {
        return Err(invalid());
    }
    let description: Value = serde_json::from_str(text).map_err(|_| invalid())?;
    let values = decode_settings(&description).ok_or_else(invalid)?;
    let sequences = decode_sequences(&description).ok_or_else(invalid)?;
    if description["startup"] != startup_object(&settings) {
        let message = "the state belongs to a session with other default settings";
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
    }
    // Usually only a sequence has advanced.
    if settings.assigned_values().eq(values.iter().copied()) {
        return Ok((settings, sequences));
    }
    Ok((settings.with_assigned_values(&values, assign)?, sequences))
}

fn decode_settings(description: &Value) -> Option<Vec<(&str, Option<&str>)>> {
    let all = description["settings"].as_object().filter(|all| all.len() <= SETTINGS_MAX)?;
    let is_valid = all.values().all(|value| value.is_string() || value.is_null());
    is_valid.then(|| all.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect())
}

fn decode_sequences(description: &Value) -> Option<SessionSequences> {
    let mut sequences = SessionSequences::default();
    for pair in description["sequences"].as_array()? {
        let (id, value) = (TableId(u32::try_from(pair[0].as_u64()?).ok()?), pair[1].as_i64()?);
        if pair[0] == description["lastval"] {
            sequences.record_nextval(id, value);
        } else {
            sequences.set(id, value);
        }
    }
    Some(sequences)
}
