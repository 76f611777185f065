//! The settings of a running routine: its `SET` clauses, and the restrictions of
//! `SECURITY DEFINER`.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_parser::SetScope;
use basalt_types::function_def::FunctionDef;

use super::custom::is_custom;
use super::{SettingOverrides, SettingValues, Settings, find};

/// The settings to restore when a routine returns.
pub struct CallerSettings {
    overrides: SettingOverrides,
    was_in_definer: bool,
    owner_was_superuser: Option<bool>,
}

impl SettingOverrides {
    /// Returns the values that apply after the transaction.
    pub(super) fn lasting(&self) -> &Rc<SettingValues> {
        self.after_transaction.as_ref().unwrap_or(&self.current)
    }

    /// Returns whether `self` and `other` differ only in values that end with the transaction.
    pub fn lasts_like(&self, other: &SettingOverrides) -> bool {
        self.lasting() == other.lasting() && self.custom_names == other.custom_names
    }
}

impl Settings {
    /// Returns whether the current user does not follow from the settings, and cannot be changed.
    pub fn has_fixed_user(&self) -> bool {
        self.is_restricted || self.is_in_definer
    }

    /// Returns whether the settings belong to a statement that runs as the owner of an object.
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// Increments the version, so that the session derives its search path again.
    pub fn mark_changed(&mut self) {
        self.version += 1;
    }

    /// Applies the clauses of `routine`, which is about to run in a transaction. In a
    /// `SECURITY DEFINER` routine, `owner_is_superuser` permits changing superuser-only settings.
    ///
    /// # Errors
    /// The errors of `SET`. On failure, the settings are unchanged.
    pub fn enter_routine(
        &mut self,
        routine: &FunctionDef,
        owner_is_superuser: bool,
    ) -> SqlResult<CallerSettings> {
        let caller = CallerSettings {
            overrides: self.overrides(),
            was_in_definer: self.is_in_definer,
            owner_was_superuser: self.owner_is_superuser,
        };
        if routine.is_security_definer {
            (self.is_in_definer, self.owner_is_superuser) = (true, Some(owner_is_superuser));
        }
        for setting in &routine.settings {
            if let Err(error) = self.set_for(SetScope::Local, &setting.name, &setting.values) {
                self.leave_routine(routine, &caller);
                return Err(error);
            }
        }
        Ok(caller)
    }

    /// Restores the settings that `routine` has clauses for. As in PostgreSQL, a value that it has
    /// assigned for the whole session stays.
    pub fn leave_routine(&mut self, routine: &FunctionDef, caller: &CallerSettings) {
        self.is_in_definer = caller.was_in_definer;
        self.owner_is_superuser = caller.owner_was_superuser;
        if routine.settings.is_empty() {
            return;
        }
        let (before, now) = (caller.overrides.lasting(), self.overrides.lasting().clone());
        let stages: [&SettingValues; 3] = [&caller.overrides.current, before, &now];
        let current = Rc::make_mut(&mut self.overrides.current);
        for setting in &routine.settings {
            if is_custom(&setting.name) {
                restore(
                    &mut current.custom,
                    setting.name.to_lowercase(),
                    stages.map(|values| &values.custom),
                );
            } else if let Ok(at) = find(&setting.name) {
                restore(&mut current.builtin, at, stages.map(|values| &values.builtin));
            }
        }
        self.refresh();
    }
}

/// Sets `key` in `current` to the value that the `caller` had, unless its value for the session has
/// changed between `before` and `now`.
fn restore<K: Ord>(
    current: &mut BTreeMap<K, String>,
    key: K,
    [caller, before, now]: [&BTreeMap<K, String>; 3],
) {
    let source = if before.get(&key) == now.get(&key) { caller } else { now };
    match source.get(&key) {
        Some(value) => current.insert(key, value.clone()),
        None => current.remove(&key),
    };
}
