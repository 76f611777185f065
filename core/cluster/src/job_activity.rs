//! The scheduled jobs that are running or need attention.

use basalt_base::{DatabaseId, wire_struct};

/// The report of one instance, or the merged reports of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobActivity {
    /// The jobs that the reporting instances are starting or running.
    pub running: Vec<JobKey>,
    /// The active jobs whose last run has failed, or that cannot run.
    pub failing: Vec<JobKey>,
    /// The databases whose jobs the scheduler could not read.
    pub unreadable: Vec<DatabaseId>,
}

/// The identity of a job: its `jobid`, and the database whose `cron.job` has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKey {
    pub database: DatabaseId,
    pub id: i64,
}

impl JobActivity {
    pub const EMPTY: JobActivity =
        JobActivity { running: Vec::new(), failing: Vec::new(), unreadable: Vec::new() };

    pub fn merge(&mut self, other: JobActivity) {
        self.running.extend(other.running);
        self.failing.extend(other.failing);
        self.unreadable.extend(other.unreadable);
    }
}

wire_struct!(JobActivity { running, failing, unreadable });
wire_struct!(JobKey { database, id });
