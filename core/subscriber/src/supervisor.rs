//! Starts, stops and restarts the workers of subscriptions.
//!
//! The instance decides [which workers](SubscriberEngine::assigned_subscriptions) it runs. During a
//! failover or a bucket move, two instances may briefly both run one. That is safe, because each
//! worker fences its predecessors.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::replication_request::WorkerReport;
use basalt_catalog::replication::SubscriptionScope;
use basalt_cluster::replication_activity::WorkerActivity;
use basalt_routine::{RoutineContext, wait};
use basalt_runtime::futures::with_background;
use basalt_session::{Interrupt, InterruptReason, unless_interrupted};

use crate::engine::SubscriberEngine;
use crate::state::{Subscriptions, Worker};
use crate::worker_session::{self, Progress, is_transient};
use crate::{apply, table_copy};

/// The delay after the first failure. It doubles until the worker advances.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The longest delay after an error that may go away by itself, such as a lost connection.
const TRANSIENT_RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// The delay after any other error, which is PostgreSQL's `wal_retrieve_retry_interval`.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The text that is logged instead of a message that may quote a row.
const OMITTED_MESSAGE: &str = "(omitted: see pg_stat_subscription_stats.last_error)";

/// Starts and stops this instance's workers to match the catalog and the leadership.
pub fn advance(engine: &Rc<dyn SubscriberEngine>) {
    let (assigned, subscriptions) = (engine.assigned_subscriptions(), engine.subscriptions());
    let Subscriptions { workers, statistics } = &mut *subscriptions.borrow_mut();
    statistics.retain(|oid, _| assigned.contains_key(oid));
    for (oid, (worker, waker)) in &mut *workers {
        if assigned.get(oid).is_none_or(|def| def.revision != worker.subscription.revision) {
            worker.interrupt.raise(InterruptReason::Terminated);
            waker.take();
        }
    }
    for (oid, subscription) in assigned {
        if !subscription.is_enabled || workers.contains_key(&oid) {
            continue;
        }
        let new =
            || Rc::new(RefCell::new(WorkerActivity { subscription: oid, ..Default::default() }));
        let activity = statistics.entry(oid).or_insert_with(new).clone();
        let (interrupt, unbatched_until) = (Interrupt::default(), Cell::new(0));
        let worker = Rc::new(Worker { subscription, interrupt, activity, unbatched_until });
        let (spawner, engine) = (engine.spawner(), engine.clone());
        let (woken, waker) = spawner.completion();
        workers.insert(oid, (worker.clone(), Some(waker)));
        spawner.spawn(async move {
            let wake = async {
                woken.await;
                std::future::pending().await
            };
            with_background(supervise(&engine, &worker), wake).await;
            engine.subscriptions().borrow_mut().workers.remove(&oid);
            advance(&engine);
        });
    }
}

/// Runs `worker` again after each error, until it is interrupted.
async fn supervise(engine: &Rc<dyn SubscriberEngine>, worker: &Worker) {
    let (def, mut delay) = (&worker.subscription, FIRST_RETRY_DELAY);
    tracing::info!(subscription = def.name, "logical replication worker started");
    while worker.interrupt.reason().is_none() {
        let progress = || (worker.activity.borrow().applied_lsn, worker.unbatched_until.get());
        let before = progress();
        let result = match def.scope {
            SubscriptionScope::Cluster { copies_data } => {
                engine.clone().copy_cluster(worker, copies_data).await
            }
            SubscriptionScope::Tables => {
                worker_session::run(&**engine, def, &worker.interrupt, |routine_context| {
                    replicate(engine, routine_context, worker)
                })
                .await
            }
        };
        let error = result.err().filter(|_| worker.interrupt.reason().is_none());
        record_end(worker, error.as_ref());
        delay = if progress() == before {
            TRANSIENT_RETRY_DELAY_MAX.min(delay * 2)
        } else {
            FIRST_RETRY_DELAY
        };
        let is_lasting = error.is_some_and(|error| !is_transient(&error));
        if is_lasting && def.disables_on_error {
            disable(engine, worker).await;
        }
        let pause = wait::pause_for(&**engine, if is_lasting { RETRY_DELAY } else { delay });
        unless_interrupted(&worker.interrupt, pause).await;
    }
    tracing::info!(subscription = def.name, "logical replication worker stopped");
}

/// Copies the tables that need it, and then applies transactions. Returns `Ok` to be restarted.
fn replicate(
    engine: &Rc<dyn SubscriberEngine>,
    routine_context: &mut RoutineContext<'_>,
    worker: &Worker,
) -> SqlResult<()> {
    let mut progress = Progress::claim(routine_context, &worker.subscription)?;
    table_copy::copy_tables(engine, routine_context, worker, &mut progress)?;
    routine_context.omit_statement_triggers();
    apply::stream(engine, routine_context, worker, progress)
}

/// Updates the statistics after a run of `worker`, and logs its `error`.
fn record_end(worker: &Worker, error: Option<&SqlError>) {
    let activity = &mut *worker.activity.borrow_mut();
    let was_copying = activity.copied_table.take().is_some();
    activity.pid = None;
    let Some(error) = error else { return };
    *(if was_copying { &mut activity.copy_errors } else { &mut activity.apply_errors }) += 1;
    let fields = &error.fields;
    let parts = [("DETAIL", &fields.detail), ("HINT", &fields.hint), ("CONTEXT", &fields.context)];
    let mut text = error.message.clone();
    text.extend(
        parts.iter().filter_map(|(label, part)| Some(format!("\n{label}: {}", part.as_ref()?))),
    );
    if activity.last_error.as_ref() != Some(&text) {
        // The detail is not logged, because it may quote rows.
        tracing::warn!(
            subscription = worker.subscription.name,
            sqlstate = error.state.code(),
            error = if may_quote_value(error) { OMITTED_MESSAGE } else { &error.message },
            context = fields.context.as_deref(),
            "logical replication failed; it will be retried"
        );
    }
    activity.last_error = Some(text);
}

/// Returns whether the message of `error` may quote a value of a row, as those of input functions
/// and of `RAISE` in a trigger do.
fn may_quote_value(error: &SqlError) -> bool {
    matches!(&error.state.code()[..2], "22" | "P0") || error.state == SqlState::SyntaxError
}

async fn disable(engine: &Rc<dyn SubscriberEngine>, worker: &Worker) {
    let def = &worker.subscription;
    let report = |routine_context: &mut RoutineContext<'_>| {
        worker_session::report(routine_context, def, WorkerReport::Failed)
    };
    if worker_session::run(&**engine, def, &worker.interrupt, report).await.is_ok() {
        tracing::warn!(subscription = def.name, "subscription disabled because of an error");
    }
}
