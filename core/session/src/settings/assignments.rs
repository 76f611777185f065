//! The difference between two states of the `SET` values, as the assignments that lead from the
//! first to the second.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{SqlResult, wire_struct};
use basalt_parser::SetScope;

use super::definitions::SETTINGS;
use super::{SettingOverrides, SettingValues, Settings};

/// One `SET`, `SET LOCAL` or `RESET`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub name: String,
    /// The new value as `set_config` takes it, or `None` to reset the setting.
    pub value: Option<String>,
    pub is_local: bool,
}

wire_struct!(Assignment { name, value, is_local });

impl SettingValues {
    fn by_name(&self) -> BTreeMap<&str, &str> {
        let builtin = self.builtin.iter().map(|(at, value)| (SETTINGS[*at].name, value.as_str()));
        builtin.chain(self.custom.iter().map(|(name, value)| (&**name, &**value))).collect()
    }
}

/// Returns the names whose values differ between `old` and `new`, each with its value in `new`.
fn differences<'a>(
    old: &BTreeMap<&'a str, &'a str>,
    new: &BTreeMap<&'a str, &'a str>,
) -> Vec<(&'a str, Option<&'a str>)> {
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
    let changed = names.into_iter().filter(|name| old.get(name) != new.get(name));
    changed.map(|name| (name, new.get(name).copied())).collect()
}

impl Settings {
    /// Treats all current values as if `SET LOCAL` had assigned them. A copy of a session on
    /// another instance does not know which of its values end with the transaction, and a `SET`
    /// that repeats such a value must still count as a change.
    pub fn make_values_local(&mut self) {
        self.overrides.after_transaction = Some(Rc::default());
    }

    /// Returns whether no value has been assigned since `earlier` was taken, without comparing
    /// any. The values are copied on write, so each assignment moves them.
    #[inline]
    pub(crate) fn is_untouched_since(&self, earlier: &SettingOverrides) -> bool {
        let now = &self.overrides;
        now.shares(earlier)
            && Rc::ptr_eq(now.lasting(), earlier.lasting())
            && Rc::ptr_eq(&now.custom_names, &earlier.custom_names)
    }

    /// Returns the names of the custom settings that have been defined since `earlier`.
    pub(crate) fn defined_since(&self, earlier: &SettingOverrides) -> Vec<String> {
        self.overrides.custom_names.difference(&earlier.custom_names).cloned().collect()
    }

    /// Returns the assignments that turn the values in `earlier` into the present ones.
    pub(crate) fn assignments_since(&self, earlier: &SettingOverrides) -> Vec<Assignment> {
        let lasting =
            differences(&earlier.lasting().by_name(), &self.overrides.lasting().by_name());
        // An assignment for the session also replaces the value for the transaction.
        let mut current = earlier.current.by_name();
        for (name, value) in &lasting {
            match value {
                Some(value) => current.insert(name, value),
                None => current.remove(name),
            };
        }
        let local = differences(&current, &self.overrides.current.by_name());
        let assign = |is_local| {
            move |(name, value): (&str, Option<&str>)| Assignment {
                name: name.to_owned(),
                value: value.map(str::to_owned),
                is_local,
            }
        };
        lasting.into_iter().map(assign(false)).chain(local.into_iter().map(assign(true))).collect()
    }

    /// Repeats an `assignment` that a copy of this session has made. The copy has checked the
    /// privileges of the role that made it, which may have been the owner of a routine.
    pub(crate) fn repeat(&mut self, assignment: &Assignment) -> SqlResult<()> {
        let Assignment { name, value, is_local } = assignment;
        let scope = if *is_local { SetScope::Local } else { SetScope::Session };
        let owner_is_superuser = self.owner_is_superuser.replace(true);
        let assigned = match value {
            Some(value) => {
                if name.eq_ignore_ascii_case("role") {
                    self.allow_role(value);
                }
                self.set_text(scope, name, value)
            }
            None => self.reset(scope, name),
        };
        self.owner_is_superuser = owner_is_superuser;
        assigned
    }
}
