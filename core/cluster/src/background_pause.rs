//! The pause of row expiry or of scheduled jobs in a whole cluster, which lasts until the operator
//! ends it.
//!
//! A restored or cloned cluster has rows of an earlier time, and a clock that has jumped ahead may be
//! wrong. Expiry or a job would then delete rows that nobody meant to lose. A parameter for each kind
//! of work records the pause and its cause.

use basalt_catalog::replication::SubscriptionScope;
use basalt_types::schema::Expiry;

use crate::parameters::{EXPIRY_PAUSED, LAUNCH_JOBS};
use crate::ring::RingState;

/// A kind of work that changes rows without a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackgroundWork {
    Expiry,
    Jobs,
}

impl BackgroundWork {
    pub const ALL: [BackgroundWork; 2] = [BackgroundWork::Expiry, BackgroundWork::Jobs];

    /// Returns the name of the parameter that records the pause.
    pub fn parameter(self) -> &'static str {
        match self {
            BackgroundWork::Expiry => EXPIRY_PAUSED,
            BackgroundWork::Jobs => LAUNCH_JOBS,
        }
    }
}

/// The reason that background work is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseCause {
    Operator,
    Restore,
    Clone,
    ClockJump,
}

impl PauseCause {
    /// Returns the value of the parameter of `work`.
    pub fn value(self, work: BackgroundWork) -> &'static str {
        match self {
            PauseCause::Operator if work == BackgroundWork::Jobs => "off",
            PauseCause::Operator => "on",
            PauseCause::Restore => "restore",
            PauseCause::Clone => "clone",
            PauseCause::ClockJump => "clock",
        }
    }

    /// Returns the text of the alert.
    pub fn describe(self, work: BackgroundWork) -> String {
        let cause = match self {
            PauseCause::Operator => "an operator has paused it",
            PauseCause::Restore => "the cluster has been restored from a backup",
            PauseCause::Clone => "the cluster is a clone",
            PauseCause::ClockJump => "the cluster's time has jumped ahead",
        };
        let subject = match work {
            BackgroundWork::Expiry => "row expiry",
            BackgroundWork::Jobs => "job scheduling",
        };
        let parameter = work.parameter();
        format!(
            "{subject} is paused because {cause}; to resume it, run ALTER SYSTEM RESET {parameter}"
        )
    }
}

impl RingState {
    /// Returns the reason that `work` is paused in the whole cluster, or `None` if it is not.
    pub fn pause_of(&self, work: BackgroundWork) -> Option<PauseCause> {
        use PauseCause::{ClockJump, Clone, Operator, Restore};
        let (_, value) = self.config.iter().find(|((key, _), _)| key == work.parameter())?;
        [Operator, Restore, Clone, ClockJump].into_iter().find(|cause| cause.value(work) == value)
    }

    /// Returns whether the cluster follows another one, from which it also gets the deletions.
    pub fn follows_source(&self) -> bool {
        let mut subscriptions = self.catalog.databases.subscriptions();
        subscriptions
            .any(|def| def.is_enabled && matches!(def.scope, SubscriptionScope::Cluster { .. }))
    }

    /// Returns the kinds of work that the cluster has, and that are not yet paused in all of it.
    pub fn work_to_pause(&self) -> Vec<BackgroundWork> {
        let databases = &self.catalog.databases;
        let exists = |work: &BackgroundWork| match work {
            BackgroundWork::Expiry => {
                databases.relations().any(|table| table.constraints.expiry.is_some())
            }
            BackgroundWork::Jobs => {
                databases.iter().any(|def| databases.objects(def.id).has_cron())
            }
        };
        BackgroundWork::ALL
            .into_iter()
            .filter(|work| self.pause_of(*work).is_none())
            .filter(exists)
            .collect()
    }

    /// Pauses all background work for `cause`, unless the cluster's format has no pauses.
    pub(crate) fn pause_background_work(&mut self, cause: PauseCause) {
        if self.format() >= Expiry::PAUSED_FORMAT {
            for work in self.work_to_pause() {
                self.config.insert(
                    (work.parameter().to_owned(), String::new()),
                    cause.value(work).to_owned(),
                );
            }
        }
    }

    /// Pauses background work after a restore, unless that was the initial copy of a live copy, which
    /// must be ready to take over from its source.
    pub(crate) fn pause_after_restore(&mut self) {
        let is_copy = (self.catalog.databases.subscriptions())
            .any(|def| matches!(def.scope, SubscriptionScope::Cluster { .. }));
        if !is_copy {
            self.pause_background_work(PauseCause::Restore);
        }
    }
}
