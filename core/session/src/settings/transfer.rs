//! The settings in the [state](crate::session_state) that a driver carries between sessions.

use basalt_base::SqlResult;
use basalt_parser::SetScope;

use super::definitions::SETTINGS;
use super::{IN_HOT_STANDBY, SESSION_AUTHORIZATION, Settings, is_identity};

impl Settings {
    /// Iterates over the names and values that were fixed at login, and that `RESET` restores.
    pub(crate) fn startup_values(&self) -> impl Iterator<Item = (&str, &str)> {
        let builtin = self.startup.iter().map(|(at, value)| (SETTINGS[*at].name, value.as_str()));
        let custom =
            self.custom_startup.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        builtin.chain(custom).chain(self.is_hot_standby.then_some((IN_HOT_STANDBY, "on")))
    }

    /// Iterates over the settings that have been assigned for the session. The value is `None` for
    /// a custom setting that exists only because it once had one.
    pub(crate) fn assigned_values(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let values = self.overrides.lasting();
        let builtin =
            values.builtin.iter().map(|(at, value)| (SETTINGS[*at].name, Some(value.as_str())));
        let names = self.overrides.custom_names.iter();
        let custom = names.map(|name| (name.as_str(), values.custom.get(name).map(String::as_str)));
        builtin.chain(custom)
    }

    /// Returns a copy that has the [assigned values](Settings::assigned_values) `values` instead of
    /// its own. `assign` checks and makes one assignment.
    ///
    /// The values are assigned with the privileges of the user that logged in, which the session
    /// could regain with `DISCARD ALL`. The caller must check that its user is not fixed.
    ///
    /// # Errors
    /// Those of `assign` and of `RESET`.
    pub(crate) fn with_assigned_values(
        &self,
        values: &[(&str, Option<&str>)],
        assign: impl Fn(&mut Settings, &str, &str) -> SqlResult<()>,
    ) -> SqlResult<Settings> {
        assert!(!self.has_fixed_user(), "a restricted statement cannot replace its settings");
        let mut copy = self.clone();
        copy.discard();
        copy.superuser = self.is_login_superuser;
        // The role comes last, because a change of the session user resets it.
        let identity = [SESSION_AUTHORIZATION, "role"].map(|name| {
            (name, values.iter().find(|(known, _)| *known == name).and_then(|(_, value)| *value))
        });
        let others = values.iter().copied().filter(|(name, _)| !is_identity(name));
        for (name, value) in others.chain(identity) {
            match value {
                Some(value) => assign(&mut copy, name, value)?,
                None => copy.reset(SetScope::Session, name)?,
            }
            if name == SESSION_AUTHORIZATION {
                copy.reset(SetScope::Session, "role")?;
            }
        }
        copy.superuser = self.superuser;
        Ok(copy)
    }
}
