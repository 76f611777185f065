//! The alerts about scheduled jobs. No error is quoted, because it can contain rows.

use std::collections::BTreeSet;

use basalt_catalog::catalog::Catalog;
use basalt_types::quote_identifier;

use super::alerts::{Alert, AlertSeverity};
use crate::RingState;
use crate::background_pause::BackgroundWork;
use crate::job_activity::JobActivity;
use crate::parameters::LAUNCH_JOBS;

/// Returns an alert if jobs are paused in the cluster, and one for each database that pauses its own.
pub fn pause_alerts(ring: &RingState) -> Vec<Alert> {
    let (catalog, mut texts) = (&ring.catalog, Vec::new());
    let with_cron =
        || catalog.databases.iter().filter(|def| catalog.databases.objects(def.id).has_cron());
    let cause = ring.pause_of(BackgroundWork::Jobs).filter(|_| with_cron().next().is_some());
    texts.extend(cause.map(|cause| cause.describe(BackgroundWork::Jobs)));
    for def in with_cron().filter(|def| catalog.has_paused_jobs(def.id)) {
        let name = quote_identifier(&def.name);
        texts.push(format!(
            "the jobs of database {name} are paused, as they are in a copy; check cron.job.database, \
             and run ALTER DATABASE {name} RESET {LAUNCH_JOBS}"
        ));
    }
    texts.into_iter().map(|text| Alert { severity: AlertSeverity::Risk, text }).collect()
}

/// Returns an alert for each failing job, and for each database whose jobs cannot be read.
pub fn failure_alerts(jobs: &JobActivity, catalog: &Catalog) -> Vec<Alert> {
    let name = |id| catalog.databases.get(id).map(|def| &def.name);
    let failing = jobs.failing.iter().filter_map(|job| {
        let database = name(job.database)?;
        Some(format!("job {} of database {database} is failing; see cron.job_run_details", job.id))
    });
    let unreadable = jobs.unreadable.iter().filter_map(|id| {
        Some(format!(
            "the jobs of database {} cannot be read, and do not run; see the log",
            name(*id)?
        ))
    });
    // Two instances can report the same job while its scheduler changes.
    let texts: BTreeSet<String> = failing.chain(unreadable).collect();
    texts.into_iter().map(|text| Alert { severity: AlertSeverity::Risk, text }).collect()
}
