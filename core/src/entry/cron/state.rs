//! The databases whose jobs an instance schedules, and the jobs that it runs.

use std::collections::BTreeMap;

use basalt_base::DatabaseId;
use basalt_cluster::job_activity::{JobActivity, JobKey};
use basalt_runtime::Mono;
use basalt_session::SessionHandle;

/// The scheduled jobs on one instance.
#[derive(Default)]
pub struct CronState {
    pub(super) databases: BTreeMap<DatabaseId, ScheduledDatabase>,
    /// The runs in progress, each with its session once its command has started. A run is listed
    /// from before its claim until after its result is stored.
    pub(super) running: BTreeMap<JobKey, Option<SessionHandle>>,
    pub(super) next_poll: Mono,
}

/// The result of the last poll of one database's jobs.
#[derive(Default)]
pub struct ScheduledDatabase {
    pub(super) is_polling: bool,
    /// The number of the last polls that have failed.
    pub(super) failed_polls: u32,
    pub(super) failing_jobs: Vec<i64>,
}

/// The number of consecutive failed polls that raises an alert. A failover causes fewer.
pub(super) const FAILED_POLLS_MAX: u32 = 5;

impl CronState {
    pub fn activity(&self) -> JobActivity {
        let mut activity =
            JobActivity { running: self.running.keys().copied().collect(), ..JobActivity::EMPTY };
        for (&database, polled) in &self.databases {
            activity.failing.extend(polled.failing_jobs.iter().map(|&id| JobKey { database, id }));
            activity
                .unreadable
                .extend((polled.failed_polls >= FAILED_POLLS_MAX).then_some(database));
        }
        activity
    }
}
