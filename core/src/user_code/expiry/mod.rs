//! Row expiry: the background deletion of the rows whose `expires_at` has passed.
//!
//! The leader of each replica set makes *passes* over its own rows, so the work grows with the
//! cluster and needs no coordination:
//!
//! ```text
//!   advance ─► a step: [scan] one page of the local replica ─► [delete] its expired rows by key
//!      ▲                                                              │
//!      └──── at once if the pass has more rows, and otherwise after a pause ◄─┘
//! ```
//!
//! The scan only proposes rows. Each is deleted by an ordinary `DELETE` that tests the expression
//! again, so it is harmless if a row has been renewed, its bucket has moved, or a former leader is
//! still at work. Nothing is stored: a new leader starts a new pass.
//!
//! After a restore or a jump of the clock, no passes are made until an operator ends the [pause].

mod delete;
mod pause;
mod scan;
pub mod state;
mod task;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_base::{SqlResult, TableId};
use basalt_cluster::expiry_activity::{ExpiryPhase, ExpiryProgress};
use basalt_exec::ScanPosition;
use basalt_routine::RoutineContext;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, InterruptReason};
use basalt_types::schema::{Expiry, TableDef, TableRef};

use self::delete::Deleter;
use self::scan::ExpiryScan;
use self::state::{Pass, TableExpiry};
use self::task::{STATEMENT_TIMEOUT, Task};
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::starting;
use crate::services::wait;
use crate::statements::engine::InstanceEngine;
use crate::transactions::monitor::activity::collect_from_all;
use crate::user_code::background;

/// The shortest pause between two passes over a table.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The additional pause per unexpired row that a pass has examined, in memory and on disk, and per
/// expired row that it could not delete. The pauses keep that work to about 1% of the core.
const PAUSE_PER_ROW: Duration = Duration::from_micros(20);
const PAUSE_PER_COLD_ROW: Duration = Duration::from_micros(200);
const PAUSE_PER_SKIPPED_ROW: Duration = Duration::from_millis(2);
/// The shortest interval between two searches of the catalog for tables with an expiry.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of tables that an instance works on at once.
const TASKS_MAX: usize = 4;
/// The time after which a task yields to the tasks of other tables.
const TASK_DURATION: Duration = Duration::from_millis(250);

/// Starts the steps that are due, and interrupts those that must end.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    update_tables(state);
    let (expiry, now) = (&mut state.expiry, state.env.now.mono);
    for (id, (interrupt, deadline)) in &expiry.running {
        if !expiry.tables.contains_key(id) {
            interrupt.raise(InterruptReason::Terminated);
        } else if now >= *deadline {
            interrupt.raise(InterruptReason::TimedOut);
        }
    }
    if now < expiry.next_due || expiry.running.len() >= TASKS_MAX {
        return;
    }
    let idle = expiry.tables.iter().filter(|(id, _)| !expiry.running.contains_key(*id));
    let mut queue: Vec<(Mono, TableId)> =
        idle.map(|(id, table)| (table.borrow().due, *id)).collect();
    queue.sort_unstable();
    expiry.next_due = Mono::NEVER;
    for (due, id) in queue {
        if due > now || expiry.running.len() >= TASKS_MAX {
            expiry.next_due = due;
            break;
        }
        let (instance, interrupt) = (instance.clone(), Rc::new(Interrupt::default()));
        expiry.running.insert(id, (interrupt.clone(), now + STATEMENT_TIMEOUT));
        let table = expiry.tables[&id].clone();
        state.env.spawner.spawn(async move {
            Task { instance: &instance, id, expiry: &table, interrupt: &interrupt }.run().await;
            // The next task must not start in this turn, or a failing one could spin.
            wait::next_turn(&instance).await;
            finish(&mut instance.borrow_mut(), id);
            advance(&instance);
        });
    }
}

fn finish(state: &mut State, id: TableId) {
    state.expiry.running.remove(&id);
    state.expiry.next_due = state.env.now.mono;
}

/// Returns whether this replica set deletes rows of `table`. One copy of a global table is enough.
fn is_responsible(state: &State, table: &TableDef) -> bool {
    let (map, own) = (&state.replicas.bucket_map, state.replicas.own_group());
    if table.is_global() {
        map.global_copies().first() == Some(&own)
    } else {
        map.groups_in(table.buckets()).contains(&own)
    }
}

/// Derives the list of tables from the catalog and the owners of the buckets, if they have changed.
fn update_tables(state: &mut State) {
    let source = background::may_run(state)
        .then(|| (state.replicas.catalog_version(), state.replicas.bucket_map.ring_index()));
    let now = state.env.now.mono;
    if state.expiry.derived_from == source || source.is_some() && now < state.expiry.next_update {
        return;
    }
    (state.expiry.derived_from, state.expiry.next_update) = (source, now + UPDATE_INTERVAL);
    let mut known = std::mem::take(&mut state.expiry.tables);
    let searched = state.expiry.declared.take();
    let Some(ring) = state.replicas.ring.as_ref().filter(|_| source.is_some()) else { return };
    let databases = &ring.state.catalog.databases;
    // The cost of a schema change must not grow with the number of other tables.
    let mut declared: BTreeSet<TableId> = match searched {
        Some((old, ids)) => &ids | &databases.tables_changed_since(&old),
        None => databases.relations().map(|table| table.id).collect(),
    };
    declared.retain(|id| databases.table(*id).is_some_and(|of| of.constraints.expiry.is_some()));
    let (replicaset, due) = (state.replicas.own_group(), now);
    let new = |table| {
        let progress = ExpiryProgress {
            table,
            replicaset,
            phase: ExpiryPhase::Idle,
            uses_index: false,
            last_pass_started: 0,
            rows_examined: 0,
            rows_deleted: 0,
            rows_skipped: 0,
            last_error: None,
        };
        Rc::new(RefCell::new(TableExpiry {
            progress,
            due,
            pass: None,
            is_restored: false,
            is_paused: false,
        }))
    };
    let complete = declared.iter().filter(|id| !databases.is_restoring(**id));
    let expiring = complete.filter_map(|id| databases.table(*id));
    let expiring = expiring.filter(|table| !table.is_partitioned() && is_responsible(state, table));
    let tables =
        expiring.map(|table| (table.id, known.remove(&table.id).unwrap_or_else(|| new(table.id))));
    state.expiry.tables = tables.collect();
    state.expiry.declared = Some((databases.clone(), declared));
    state.expiry.next_due = due;
}

impl Task<'_> {
    /// Continues the table's pass or starts one, and sets the time of the next step.
    async fn run(self) {
        let pause = self.run_as_owner().await.unwrap_or_else(|error| {
            self.record_error(&error);
            PAUSE_MIN
        });
        self.expiry.borrow_mut().due = self.now() + pause;
    }

    async fn run_as_owner(self) -> SqlResult<Duration> {
        let engine = InstanceEngine::new(self.instance.clone());
        let (table, session) = delete::open_session(&engine, self.id)?;
        if self.follow_pause(&table)? {
            return Ok(PAUSE_MIN);
        }
        // This time precedes any jump that the check for a pause has missed.
        let checked = self.instance.borrow().background.checked_time.ok_or_else(starting)?;
        let time = checked.wall.since_2000();
        RoutineContext::run(&engine, self.interrupt, session, |context| {
            context.apply_settings();
            self.take_steps(context, &table, time)
        })
        .await
    }

    /// Returns whether the expiry of `table` is paused, and shows the reason in its progress.
    fn follow_pause(self, table: &TableDef) -> SqlResult<bool> {
        let state = &*self.instance.borrow();
        let reason = pause::describe_pause(state, table)?;
        let expiry = &mut *self.expiry.borrow_mut();
        let was_paused = std::mem::replace(&mut expiry.is_paused, reason.is_some());
        if was_paused || expiry.is_paused {
            // Release 0.3 lacks the phase, and reports only that rows cannot be deleted.
            let is_shown =
                expiry.is_paused && state.replicas.cluster_format() >= Expiry::PAUSED_FORMAT;
            expiry.progress.phase = if is_shown { ExpiryPhase::Paused } else { ExpiryPhase::Idle };
            (expiry.pass, expiry.progress.last_error) = (None, reason);
        }
        Ok(expiry.is_paused)
    }

    /// Scans and deletes pages of `table` until the pass ends or [`TASK_DURATION`] has elapsed.
    /// A new pass starts at `time`. Returns the pause before the next step.
    fn take_steps(
        self,
        context: &mut RoutineContext<'_>,
        table: &TableRef,
        time: i64,
    ) -> SqlResult<Duration> {
        let (scan, end) = (ExpiryScan::new(table)?, self.now() + TASK_DURATION);
        let (mut position, started) = self.resume_pass(table, &scan, time);
        let deleter = Deleter::new(self, context, table, started)?;
        while !position.done {
            if self.now() >= end {
                return Ok(Duration::ZERO);
            }
            let page =
                scan.read(self.instance, context, &deleter.statement, &mut position, started)?;
            if !page.keys.is_empty() && !self.is_restored(context)? {
                basalt_runtime::sometimes!("expiry: waits for a restore or an instance");
                let expiry = &mut *self.expiry.borrow_mut();
                (expiry.pass, expiry.progress.phase) = (None, ExpiryPhase::WaitingForRestore);
                return Ok(PAUSE_MIN);
            }
            if let Some(error) = &page.error {
                self.record_error(error);
            }
            let deleted = deleter.delete(context, &page.keys)?;
            let TableExpiry { progress, pass, .. } = &mut *self.expiry.borrow_mut();
            let pass = pass.as_mut().expect("only this task ends the pass");
            pass.position.clone_from(&position);
            pass.unexpired += page.examined.saturating_sub(page.keys.len()) as u64;
            pass.skipped += (page.keys.len() - deleted) as u64;
            progress.rows_examined += page.examined as u64;
        }
        Ok(self.end_pass(table))
    }

    /// Returns the position and the start time of the pass, which is new unless an unfinished one
    /// belongs to this version of `table`.
    fn resume_pass(self, table: &TableDef, scan: &ExpiryScan, time: i64) -> (ScanPosition, i64) {
        let expiry = &mut *self.expiry.borrow_mut();
        expiry.pass.take_if(|pass| pass.version != table.version);
        (expiry.progress.phase, expiry.progress.uses_index) =
            (ExpiryPhase::Scanning, scan.uses_index());
        let pass = expiry.pass.get_or_insert_with(|| Pass {
            version: table.version,
            position: scan.start(),
            started: time,
            unexpired: 0,
            skipped: 0,
            has_failed: false,
        });
        (pass.position.clone(), pass.started)
    }

    /// Records that the pass is complete, and returns the pause before the next.
    fn end_pass(self, table: &TableDef) -> Duration {
        let TableExpiry { progress, pass, .. } = &mut *self.expiry.borrow_mut();
        let Pass { started, unexpired, skipped, has_failed, .. } =
            pass.take().expect("a pass has run");
        (progress.phase, progress.last_pass_started) = (ExpiryPhase::Idle, started);
        progress.rows_skipped = skipped;
        progress.last_error.take_if(|_| !has_failed);
        let per_row = if table.is_cold() { PAUSE_PER_COLD_ROW } else { PAUSE_PER_ROW };
        let times = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        PAUSE_MIN + per_row * times(unexpired) + PAUSE_PER_SKIPPED_ROW * times(skipped)
    }

    /// Returns whether the table is known not to belong to a dump that is being restored. A dump
    /// creates triggers and foreign keys after it has loaded the rows, and would fail if a
    /// referenced row had been deleted. Once the table has rows and no restore is running, the
    /// answer is final.
    fn is_restored(self, context: &RoutineContext<'_>) -> SqlResult<bool> {
        if !self.expiry.borrow().is_restored {
            let (activity, unresponsive) = context.wait(collect_from_all(self.instance))?;
            self.expiry.borrow_mut().is_restored = unresponsive.is_empty()
                && !activity.expiry.restoring.contains(&context.context.database);
        }
        Ok(self.expiry.borrow().is_restored)
    }
}
