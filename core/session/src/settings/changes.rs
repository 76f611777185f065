//! The settings that differ from their defaults, as a list for another instance.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use super::definitions::SETTINGS;
use super::{SettingOverrides, SettingValues, Settings};

/// The result of [`Settings::changed`] for one state of the `SET` values.
///
/// Those values are copied on write, and a weak pointer makes every write move them. Their
/// addresses therefore identify their contents.
#[derive(Clone, Debug)]
pub(super) struct KnownChanges {
    list: Arc<[(String, String)]>,
    values: Weak<SettingValues>,
    custom_names: Weak<BTreeSet<String>>,
}

impl Settings {
    /// Returns all explicitly set values as name-value pairs, in the form that
    /// [`Settings::set_text`] accepts.
    pub fn changed(&self) -> Vec<(String, String)> {
        self.changes().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Returns whether [`Settings::changed`] would return `changed`, without allocating.
    #[inline]
    pub fn has_changes(&self, changed: &Arc<[(String, String)]>) -> bool {
        let SettingOverrides { current, custom_names, .. } = &self.overrides;
        if let Some(known) = &*self.known_changes.borrow()
            && known.values.as_ptr() == Rc::as_ptr(current)
            && known.custom_names.as_ptr() == Rc::as_ptr(custom_names)
        {
            return Arc::ptr_eq(&known.list, changed) || known.list == *changed;
        }
        self.compare_changes(changed)
    }

    /// Compares `changed` with each setting, and remembers it if they agree.
    fn compare_changes(&self, changed: &Arc<[(String, String)]>) -> bool {
        let pairs = changed.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let is_equal = self.changes().eq(pairs);
        if is_equal {
            self.known_changes.replace(Some(KnownChanges {
                list: changed.clone(),
                values: Rc::downgrade(&self.overrides.current),
                custom_names: Rc::downgrade(&self.overrides.custom_names),
            }));
        }
        is_equal
    }

    fn changes(&self) -> impl Iterator<Item = (&str, &str)> {
        let SettingValues { builtin, custom } = &*self.overrides.current;
        let builtin = overlay(entries(&self.startup), entries(builtin));
        let unset = self.overrides.custom_names.iter().map(|name| (name, ""));
        let custom = overlay(overlay(unset, entries(&self.custom_startup)), entries(custom));
        let builtin = builtin.map(|(at, value)| match SETTINGS[*at].name {
            "role" => ("role", self.present_name(1, value)),
            name => (name, value),
        });
        builtin.chain(custom.map(|(name, value)| (name.as_str(), value)))
    }
}

fn entries<K>(values: &BTreeMap<K, String>) -> impl Iterator<Item = (&K, &str)> {
    values.iter().map(|(key, value)| (key, value.as_str()))
}

/// Merges two sequences that are ordered by key. A key that both have gets its value from `upper`.
fn overlay<K: Ord, V>(
    lower: impl Iterator<Item = (K, V)>,
    upper: impl Iterator<Item = (K, V)>,
) -> impl Iterator<Item = (K, V)> {
    let (mut lower, mut upper) = (lower.peekable(), upper.peekable());
    std::iter::from_fn(move || {
        let Some((next, _)) = upper.peek() else { return lower.next() };
        if let Some(entry) = lower.next_if(|(key, _)| key < next) {
            return Some(entry);
        }
        lower.next_if(|(key, _)| key == next);
        upper.next()
    })
}

#[cfg(test)]
mod tests {
    use basalt_parser::SetScope;

    use super::*;
    use crate::settings::LoginInfo;

    #[test]
    fn every_kind_of_change_outdates_an_accepted_list() {
        let steps: [fn(&mut Settings); 7] = [
            |own| assert!(own.set_startup("app.tenant", "1").is_ok()),
            |own| assert!(own.set_startup("TimeZone", "Asia/Tokyo").is_ok()),
            |own| own.enter_hot_standby(),
            |own| own.set_text(SetScope::Session, "DateStyle", "German").unwrap(),
            |own| own.set_text(SetScope::Session, "DateStyle", "SQL").unwrap(),
            |own| own.reset(SetScope::Session, "app.other").unwrap(),
            |own| own.restore(SettingOverrides::default()),
        ];
        let mut settings = Settings::new(&LoginInfo { user: "bob", superuser: false });
        for (number, step) in steps.iter().enumerate() {
            let before: Arc<[_]> = settings.changed().into();
            assert!(settings.has_changes(&before) && settings.has_changes(&before.to_vec().into()));
            step(&mut settings);
            assert!(!settings.has_changes(&before), "step {number}");
        }
    }
}
