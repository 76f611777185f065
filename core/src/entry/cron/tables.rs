//! The scheduler's statements on the tables of `pg_cron`. They run as the superuser, and without
//! the defaults of the database, which its owner controls.

use basalt_base::{DatabaseId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_catalog::roles::ADMIN;
use basalt_exec::SqlRunner;
use basalt_routine::RoutineContext;
use basalt_session::Interrupt;
use basalt_types::{Datum, SqlType};

use crate::context::state::InstanceHandle;
use crate::statements::engine::InstanceEngine;
use crate::user_code::background;

/// The settings of the statements. A user can lock the rows of its own jobs.
const SETTINGS: [(&str, &str); 2] = [("lock_timeout", "1s"), ("search_path", "pg_catalog")];
const LOST_RUN: &str = "the instance that ran the job has stopped; the command may have committed";

/// The values of `nodename`, besides the directory of a socket, and of `nodeport` with which pg_cron
/// connects to its own server.
const OWN_HOSTS: [&str; 4] = ["", "localhost", "127.0.0.1", "::1"];
const OWN_PORT: i32 = 5432;

const JOBS: &str = "
    SELECT j.jobid, j.schedule, j.active, p.handled_until, p.runid, p.instance_id, p.has_failed
    FROM cron.job AS j LEFT JOIN cron.job_progress AS p USING (jobid) ORDER BY j.jobid";
const ADD_PROGRESS: &str = "
    INSERT INTO cron.job_progress (jobid, handled_until) VALUES ($1, now()) ON CONFLICT DO NOTHING";
const COMMAND: &str = "
    SELECT username, database, command, nodename, nodeport FROM cron.job WHERE jobid = $1 AND active";
/// It also succeeds for the run that has the claim, whose first attempt may have committed unnoticed.
const CLAIM: &str = "
    UPDATE cron.job_progress SET handled_until = greatest(handled_until, $3), runid = $2, instance_id = $4
    WHERE jobid = $1 AND (runid = $2 OR runid IS NULL AND handled_until < $5)";
const ADD_RUN: &str = "
    INSERT INTO cron.job_run_details (jobid, runid, job_pid, username, database, command, status, start_time)
    VALUES ($1, $2, $3, $4, $5, $6, 'running', clock_timestamp()) ON CONFLICT DO NOTHING";
const RELEASE: &str = "
    UPDATE cron.job_progress SET runid = NULL, instance_id = NULL, has_failed = $3
    WHERE jobid = $1 AND runid = $2";
const END_RUN: &str = "
    UPDATE cron.job_run_details SET status = $2, return_message = $3, end_time = clock_timestamp()
    WHERE runid = $1";

/// The tables of `pg_cron` in one database.
#[derive(Clone, Copy)]
pub struct JobTables<'a> {
    pub instance: &'a InstanceHandle,
    pub database: DatabaseId,
}

/// The schedule and the progress of a job.
pub struct Job {
    pub id: i64,
    pub schedule: String,
    pub is_active: bool,
    /// The time up to which no occasion may run, in microseconds since 2000-01-01 UTC, or `None` if
    /// the job has no progress yet.
    pub handled_until: Option<i64>,
    /// The run that has been claimed and has no result.
    pub run: Option<OpenRun>,
    /// Whether the last run has failed.
    pub has_failed: bool,
}

#[derive(Clone, Copy)]
pub struct OpenRun {
    pub id: i64,
    pub instance: InstanceId,
}

/// The statements of a job, and the role and the database with which they run.
#[derive(PartialEq, Eq)]
pub struct Command {
    pub user: String,
    pub database: String,
    pub text: String,
    host: String,
    port: i32,
}

impl Command {
    /// Fails with `0A000` if the job names another server. As in pg_cron, that is the error of its
    /// run. An error of `INSERT` would lose all jobs of a dump.
    pub fn check_server(&self) -> SqlResult<()> {
        let Command { host, port, .. } = self;
        if (OWN_HOSTS.contains(&host.as_str()) || host.starts_with('/')) && *port == OWN_PORT {
            return Ok(());
        }
        let message = format!(
            "cannot run a job on another server (\"{host}\", port {port}); to run it in this \
             cluster, set nodename and nodeport to DEFAULT"
        );
        Err(SqlError::new(SqlState::FeatureNotSupported, message))
    }
}

/// The request for the right to run `command` for one occasion of a job.
pub struct Claim<'a> {
    pub job: i64,
    pub run: i64,
    /// The time in microseconds since 2000-01-01 UTC.
    pub occasion: i64,
    /// The process ID of the session, or `None` if its login has failed.
    pub pid: Option<i32>,
    pub command: &'a Command,
}

type Parameter = (SqlType, Datum);

fn bigint(value: i64) -> Parameter {
    (SqlType::Int8, Datum::Int8(value))
}

fn text(value: &str) -> Parameter {
    (SqlType::Text, Datum::text(value))
}

fn time(micros: i64) -> Parameter {
    (SqlType::TimestampTz, Datum::Timestamp(micros))
}

impl JobTables<'_> {
    /// Returns all jobs in the order of their IDs.
    pub async fn jobs(self) -> SqlResult<Vec<Job>> {
        let job = |row: Vec<Datum>| {
            let [Datum::Int8(id), Datum::Text(schedule), active, until, run, instance, failed] =
                &row[..]
            else {
                return Err(altered());
            };
            Ok(Job {
                id: *id,
                schedule: schedule.to_string(),
                is_active: matches!(active, Datum::Bool(true)),
                handled_until: if let Datum::Timestamp(time) = until { Some(*time) } else { None },
                run: match (run, instance) {
                    (Datum::Int8(id), Datum::Int8(instance)) => {
                        Some(OpenRun { id: *id, instance: InstanceId(instance.cast_unsigned()) })
                    }
                    _ => None,
                },
                has_failed: matches!(failed, Datum::Bool(true)),
            })
        };
        self.in_session(|context| query(context, JOBS, &[])).await?.into_iter().map(job).collect()
    }

    /// Makes the schedule of `job` apply from now on, unless it has a position.
    pub async fn add_progress(self, job: i64) -> SqlResult<()> {
        self.in_session(|context| execute(context, ADD_PROGRESS, &[bigint(job)])).await.map(drop)
    }

    /// Returns the command of `job`, or `None` unless it is active.
    pub async fn command(self, job: i64) -> SqlResult<Option<Command>> {
        self.in_session(|context| read_command(context, job)).await
    }

    pub async fn next_run_id(self) -> SqlResult<i64> {
        let rows = self
            .in_session(|context| query(context, "SELECT nextval('cron.runid_seq')", &[]))
            .await?;
        let Some(Datum::Int8(id)) = rows.iter().flatten().next() else { return Err(altered()) };
        Ok(*id)
    }

    /// Durably records the run of `claim`, and returns true. Returns false if its occasion has been
    /// handled, another run is open, or the job has changed.
    pub async fn claim(self, claim: &Claim<'_>) -> SqlResult<bool> {
        let Claim { job, run, occasion, pid, command } = *claim;
        let instance = self.instance.borrow().env.instance_id().0.cast_signed();
        let position =
            if basalt_runtime::canary!(ForgetJobOccasion) { occasion - 1 } else { occasion };
        self.in_transaction(|context| {
            let progress =
                [bigint(job), bigint(run), time(position), bigint(instance), time(occasion)];
            if read_command(context, job)?.as_ref() != Some(command)
                || execute(context, CLAIM, &progress)? == 0
            {
                return Ok(false);
            }
            let pid = (SqlType::Int4, pid.map_or(Datum::Null, Datum::Int4));
            let details = [
                bigint(job),
                bigint(run),
                pid,
                text(&command.user),
                text(&command.database),
                text(&command.text),
            ];
            execute(context, ADD_RUN, &details).map(|_| true)
        })
        .await
    }

    /// Stores the `result` of `run`, which is its last command tag or its error.
    pub async fn end_run(self, job: i64, run: i64, result: &SqlResult<String>) -> SqlResult<()> {
        let (status, message) = match result {
            Ok(tag) => ("succeeded", tag.clone()),
            Err(error) => ("failed", format!("ERROR:  {}", error.message)),
        };
        self.in_transaction(|context| {
            release(context, job, run, result.is_err())?;
            execute(context, END_RUN, &[bigint(run), text(status), text(&message)]).map(drop)
        })
        .await
    }

    /// Records that `run` has failed with its instance, unless it has ended in the meantime.
    pub async fn end_lost_run(self, job: i64, run: i64) -> SqlResult<()> {
        self.in_transaction(|context| {
            if release(context, job, run, true)? {
                execute(context, END_RUN, &[bigint(run), text("failed"), text(LOST_RUN)])?;
            }
            Ok(())
        })
        .await
    }

    async fn in_session<T>(
        self,
        body: impl FnOnce(&mut RoutineContext<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let (engine, interrupt) =
            (InstanceEngine::new(self.instance.clone()), Interrupt::default());
        let session = background::open_session(&engine, ADMIN, self.database, |_| false)?;
        for (name, value) in SETTINGS {
            session.settings.borrow_mut().set(name, &[value.to_owned()])?;
        }
        RoutineContext::run(&engine, &interrupt, session, |context| {
            context.apply_settings();
            body(context)
        })
        .await
    }

    /// Runs `body` in a serializable transaction, and waits until that is durable.
    async fn in_transaction<T>(
        self,
        body: impl FnOnce(&mut RoutineContext<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        self.in_session(|context| {
            context.begin(false);
            let result = body(context).and_then(|value| context.commit_durably().map(|()| value));
            result.map_err(|error| context.abort(error))
        })
        .await
    }
}

fn read_command(context: &mut RoutineContext<'_>, job: i64) -> SqlResult<Option<Command>> {
    let Some(row) = query(context, COMMAND, &[bigint(job)])?.pop() else { return Ok(None) };
    let [user, database, text, host, Datum::Int4(port)] = &row[..] else { return Err(altered()) };
    let [Datum::Text(user), Datum::Text(database), Datum::Text(text), Datum::Text(host)] =
        [user, database, text, host]
    else {
        return Err(altered());
    };
    Ok(Some(Command {
        user: user.to_string(),
        database: database.to_string(),
        text: text.to_string(),
        host: host.to_string(),
        port: *port,
    }))
}

/// Ends the claim of `run`, and returns whether `job` still had it.
fn release(
    context: &mut RoutineContext<'_>,
    job: i64,
    run: i64,
    has_failed: bool,
) -> SqlResult<bool> {
    let params = [bigint(job), bigint(run), (SqlType::Bool, Datum::Bool(has_failed))];
    Ok(execute(context, RELEASE, &params)? > 0)
}

fn query(
    context: &mut RoutineContext<'_>,
    sql: &str,
    params: &[Parameter],
) -> SqlResult<Vec<Vec<Datum>>> {
    let mut rows: Vec<Vec<Datum>> = Vec::new();
    run_statement(context, sql, params, &mut rows).map(|_| rows)
}

/// Returns the number of rows that `sql` has changed.
fn execute(context: &mut RoutineContext<'_>, sql: &str, params: &[Parameter]) -> SqlResult<u64> {
    run_statement(context, sql, params, &mut basalt_exec::NullSink)
}

fn run_statement(
    context: &mut RoutineContext<'_>,
    sql: &str,
    params: &[Parameter],
    rows: &mut dyn basalt_exec::RowSink,
) -> SqlResult<u64> {
    let (types, values): (Vec<SqlType>, Vec<Datum>) = params.iter().cloned().unzip();
    let prepared = context.prepare(sql.trim_start(), &types)?;
    context.execute(&prepared, &values, rows)
}

fn altered() -> SqlError {
    SqlError::internal("the columns of a table of pg_cron have been altered")
}
