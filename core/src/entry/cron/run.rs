//! One run of a job, in a session of its owner.

use std::time::Duration;

use basalt_base::SqlResult;
use basalt_cluster::job_activity::JobKey;

use super::tables::{Claim, Command, JobTables};
use crate::context::state::InstanceHandle;
use crate::entry::clients::internal::InternalConnection;
use crate::services::wait;
use crate::user_code::background::is_transient;

/// The time for which a claim or a result is retried, and the delay between the attempts.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs `job` for `occasion` unless another instance does, and then removes it from the running jobs.
pub async fn run(instance: InstanceHandle, job: JobKey, occasion: i64) {
    let tables = JobTables { instance: &instance, database: job.database };
    // After an error, the next poll starts the job again if it has no claim, and otherwise records
    // the run as lost.
    if let Ok(Some(command)) = tables.command(job.id).await {
        let mut connection = InternalConnection::open(&instance, &command.user, &command.database);
        let result = claim_and_run(tables, job, occasion, &command, &mut connection).await;
        if let Err(error) = result
            && !is_transient(&error)
        {
            tracing::warn!(job = job.id, %error, "cannot record the run of a scheduled job");
        }
        // A shutdown waits for the session, and thus for the result.
        connection.close();
    }
    let removed = instance.borrow_mut().cron.running.remove(&job);
    assert!(removed.is_some(), "{job:?} is listed during its run");
}

async fn claim_and_run(
    tables: JobTables<'_>,
    job: JobKey,
    occasion: i64,
    command: &Command,
    connection: &mut InternalConnection,
) -> SqlResult<()> {
    let instance = tables.instance;
    // The login comes first, so that an occasion is not used up while the cluster is unavailable.
    let login = match connection.log_in().await {
        Err(error) if is_transient(&error) => return Err(error),
        login => login,
    };
    let (run, pid) = (tables.next_run_id().await?, login.as_ref().ok().copied());
    let claim = Claim { job: job.id, run, occasion, pid, command };
    if !retry(instance, async || tables.claim(&claim).await).await? {
        return Ok(());
    }
    instance.borrow_mut().cron.running.insert(job, Some(connection.session().clone()));
    let result = match command.check_server().and(login) {
        Ok(_) => connection.query(&command.text).await,
        Err(error) => Err(error),
    };
    if let Err(error) = &result {
        // The message is not logged, because it may quote a row.
        tracing::warn!(
            job = job.id,
            run,
            sqlstate = error.state.code(),
            "a scheduled job has failed; see cron.job_run_details"
        );
    }
    retry(instance, async || tables.end_run(job.id, run, &result).await).await
}

/// Calls the idempotent `attempt` until it has no transient error, or [`RETRY_TIME`] is over.
async fn retry<T>(
    instance: &InstanceHandle,
    attempt: impl AsyncFn() -> SqlResult<T>,
) -> SqlResult<T> {
    let deadline = instance.borrow().env.now.mono + RETRY_TIME;
    loop {
        let result = attempt().await;
        let is_late = instance.borrow().env.now.mono >= deadline;
        if is_late || !result.as_ref().is_err_and(is_transient) {
            return result;
        }
        wait::pause_for(instance, RETRY_DELAY).await;
    }
}
