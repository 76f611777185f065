//! The modes of a transaction: its isolation level, access mode and deferrable mode.

use basalt_base::SqlResult;
use basalt_parser::{Isolation, SetScope, TransactionModes};

use super::definitions::position;
use super::{SettingOverrides, Settings};

const READ_ONLY: &str = "transaction_read_only";
pub(super) const MODES: [&str; 3] = ["transaction_isolation", READ_ONLY, "transaction_deferrable"];

impl Settings {
    /// Sets the modes of the current transaction if `scope` is local, and otherwise the session's
    /// default modes. Fails with SQLSTATE 25001 if it is too late to change one.
    pub fn set_modes(&mut self, scope: SetScope, modes: TransactionModes) -> SqlResult<()> {
        let prefix = if scope == SetScope::Local { "" } else { "default_" };
        for (name, value) in transaction_mode_settings(modes) {
            self.set_for(scope, &format!("{prefix}transaction_{name}"), &[value.to_owned()])?;
        }
        Ok(())
    }

    /// Returns the modes of the current transaction, for [`Settings::chain_modes`].
    pub fn modes(&self) -> [String; 3] {
        MODES.map(|name| self.raw(position(name)).into_owned())
    }

    /// Gives a new transaction the `modes` of its predecessor, as `AND CHAIN` does.
    pub fn chain_modes(&mut self, modes: [String; 3]) -> SqlResult<()> {
        for (name, value) in MODES.into_iter().zip(modes) {
            if self.raw(position(name)) != value {
                self.set_for(SetScope::Local, name, &[value])?;
            }
        }
        Ok(())
    }

    /// Releases the savepoint at which the `SET` values were `saved`. Unlike other settings, the
    /// access mode ends with the subtransaction that has set it.
    pub fn release_savepoint(&mut self, saved: &SettingOverrides) {
        if !self.read_only || self.overrides.shares(saved) {
            return;
        }
        let at = position(READ_ONLY);
        self.change(SetScope::Local, |values| {
            values.builtin.remove(&at);
            values.builtin.extend(saved.current.builtin.get(&at).map(|value| (at, value.clone())));
        });
    }
}

/// Returns the settings that correspond to `modes`, as name-value pairs. Each name must be prefixed
/// with `transaction_` or `default_transaction_`.
fn transaction_mode_settings(
    modes: TransactionModes,
) -> impl Iterator<Item = (&'static str, &'static str)> {
    let on_off = |on: bool| if on { "on" } else { "off" };
    let level = modes.isolation.map(|isolation| match isolation {
        Isolation::ReadUncommitted => "read uncommitted",
        Isolation::ReadCommitted => "read committed",
        Isolation::RepeatableRead => "repeatable read",
        Isolation::Serializable => "serializable",
    });
    let values = [
        ("isolation", level),
        ("read_only", modes.read_only.map(on_off)),
        ("deferrable", modes.deferrable.map(on_off)),
    ];
    values.into_iter().filter_map(|(name, value)| Some((name, value?)))
}
