//! The settings that select the replicas for a session's reads, and hot standby sessions.
//!
//! Every instance accepts writes, so by default every session reports a primary server. With
//! `follower_is_standby`, a session that starts on a follower instead looks and acts like one on a
//! PostgreSQL hot standby, so that clients can find followers by `target_session_attrs`.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};

use super::Settings;
use super::definitions::{SETTINGS, position};
use crate::follower_reads::{ReadPreference, Staleness};

impl Settings {
    pub fn read_preference(&self) -> ReadPreference {
        self.read_preference
    }

    pub fn max_staleness(&self) -> Staleness {
        self.max_staleness
    }

    /// Returns whether the session acts as a hot standby, on which all transactions are read-only.
    pub fn is_hot_standby(&self) -> bool {
        self.is_hot_standby
    }

    /// Fails with SQLSTATE 25006 if the session acts as one on a hot standby, which rejects
    /// `command`.
    pub fn check_not_standby(&self, command: &str) -> SqlResult<()> {
        if !self.is_hot_standby {
            return Ok(());
        }
        let message = format!("cannot execute {command} during recovery");
        Err(SqlError::new(SqlState::ReadOnlySqlTransaction, message))
    }

    /// Returns whether the transaction may not write. `is_temporary` tells whether it would write
    /// only temporary relations, which just a hot standby forbids.
    pub fn forbids_write(&self, is_temporary: bool) -> bool {
        self.read_only() && (!is_temporary || self.is_hot_standby)
    }

    /// Ends the startup of a session. `is_follower` tells whether its instance is a follower.
    pub fn finish_startup(&mut self, is_follower: bool) {
        self.has_started = true;
        if is_follower && self.raw(position("follower_is_standby")) == "on" {
            self.enter_hot_standby();
        }
    }

    /// Makes the session a hot standby, which by default reads from its own instance.
    pub fn enter_hot_standby(&mut self) {
        self.is_hot_standby = true;
        self.known_changes.take();
        self.startup.entry(position("read_preference")).or_insert_with(|| "any".to_owned());
        self.refresh();
    }

    /// Checks that `value` may be assigned to the setting at index `at`, as far as hot standby
    /// sessions are concerned.
    ///
    /// # Errors
    /// SQLSTATE 55P02 if it would change the kind of a running session, or 0A000 if it would let a
    /// hot standby write.
    pub(super) fn check_standby_change(&self, at: usize, value: &str) -> SqlResult<()> {
        match SETTINGS[at].name {
            name @ "follower_is_standby" if self.has_started && self.raw(at) != value => {
                let message = format!("parameter \"{name}\" cannot be set after connection start");
                Err(SqlError::new(SqlState::CantChangeRuntimeParam, message))
            }
            "transaction_read_only" if self.is_hot_standby && value == "off" => {
                let message = "cannot set transaction read-write mode during recovery";
                Err(SqlError::new(SqlState::FeatureNotSupported, message))
            }
            _ => Ok(()),
        }
    }

    /// Recomputes the cached values of `read_preference` and `max_staleness`.
    pub(super) fn refresh_replica_settings(&mut self) {
        self.read_preference =
            ReadPreference::from_name(&self.raw(position("read_preference"))).unwrap_or_default();
        self.max_staleness = match self.raw(position("max_staleness")).parse::<i64>() {
            Ok(-1) => Staleness::Unbounded,
            Ok(millis @ 1..) => Staleness::AtMost(Duration::from_millis(millis.cast_unsigned())),
            _ => Staleness::Strict,
        };
    }
}
