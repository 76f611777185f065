//! The pause of row expiry in a whole cluster, which lasts until the operator ends it.
//!
//! A restored or cloned cluster has rows of an earlier time, and a clock that has jumped ahead may be
//! wrong. Expiry would then delete rows that nobody meant to lose. The parameter [`EXPIRY_PAUSED`]
//! records the pause and its cause.

use basalt_catalog::replication::SubscriptionScope;
use basalt_types::schema::Expiry;

use crate::parameters::EXPIRY_PAUSED;
use crate::ring::RingState;

/// The reason that expiry is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseCause {
    Operator,
    Restore,
    Clone,
    ClockJump,
}

impl PauseCause {
    /// Returns the value of [`EXPIRY_PAUSED`].
    pub fn value(self) -> &'static str {
        match self {
            PauseCause::Operator => "on",
            PauseCause::Restore => "restore",
            PauseCause::Clone => "clone",
            PauseCause::ClockJump => "clock",
        }
    }

    /// Returns the text of the alert.
    pub fn describe(self) -> String {
        let cause = match self {
            PauseCause::Operator => "an operator has paused it",
            PauseCause::Restore => "the cluster has been restored from a backup",
            PauseCause::Clone => "the cluster is a clone",
            PauseCause::ClockJump => "the cluster's time has jumped ahead",
        };
        format!(
            "row expiry is paused because {cause}; to resume it, run ALTER SYSTEM RESET \
             {EXPIRY_PAUSED}"
        )
    }
}

impl RingState {
    /// Returns the reason that expiry is paused in the whole cluster, or `None` if it is not.
    pub fn expiry_pause(&self) -> Option<PauseCause> {
        use PauseCause::{ClockJump, Clone, Operator, Restore};
        let (_, value) = self.config.iter().find(|((key, _), _)| key == EXPIRY_PAUSED)?;
        [Operator, Restore, Clone, ClockJump].into_iter().find(|cause| cause.value() == value)
    }

    /// Returns whether the cluster follows another one, from which it also gets the deletions.
    pub fn follows_source(&self) -> bool {
        let mut subscriptions = self.catalog.databases.subscriptions();
        subscriptions
            .any(|def| def.is_enabled && matches!(def.scope, SubscriptionScope::Cluster { .. }))
    }

    /// Returns whether any table has an expiry that is not yet paused for the whole cluster.
    pub fn has_expiry_to_pause(&self) -> bool {
        self.expiry_pause().is_none()
            && self.catalog.databases.relations().any(|table| table.constraints.expiry.is_some())
    }

    /// Pauses expiry for `cause`, unless there is none or the cluster's format has no pauses.
    pub(crate) fn pause_expiry(&mut self, cause: PauseCause) {
        if self.format() >= Expiry::PAUSED_FORMAT && self.has_expiry_to_pause() {
            self.config.insert((EXPIRY_PAUSED.to_owned(), String::new()), cause.value().to_owned());
        }
    }

    /// Pauses expiry after a restore, unless that was the initial copy of a live copy, which must be
    /// ready to take over from its source.
    pub(crate) fn pause_expiry_after_restore(&mut self) {
        let is_copy = (self.catalog.databases.subscriptions())
            .any(|def| matches!(def.scope, SubscriptionScope::Cluster { .. }));
        if !is_copy {
            self.pause_expiry(PauseCause::Restore);
        }
    }
}
