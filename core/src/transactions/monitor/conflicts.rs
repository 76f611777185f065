//! The explanation of serialization failures, deadlocks and long lock waits, in their errors, the
//! log and the statistics.
//!
//! Each is recorded by the instance of the session that has suffered it, which knows the statement.
//! The leader supplies the row and the other statement. Statements are shown only in normalized
//! form, because their literals may be secret.

use std::sync::Arc;
use std::time::Duration;

use basalt_base::error::RivalStatement;
use basalt_base::{SqlError, SqlState, TableId, Timestamp};
use basalt_catalog::roles::READ_ALL_STATS;
use basalt_cluster::conflicts::{self, ConflictKey, ConflictRecord, ConflictTotals};
use basalt_cluster::lock_wait_news::LockWaitNews;
use basalt_cluster::statistics::StatementKey;
use basalt_parser::{Variables, normalize};
use basalt_runtime::Lane;
use basalt_session::{Conflict, SessionContext};
use basalt_shard::row_locks::LockKey;

use super::state::wait_events::SessionWait;
use crate::context::state::State;
use crate::foundations::message::Body;

/// The duration from which a lock wait is logged, which is PostgreSQL's `deadlock_timeout`.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// The interval between the searches for long waits.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

impl State {
    /// Implements [`Engine::record_conflict`](basalt_session::Engine::record_conflict).
    pub fn record_conflict(
        &mut self,
        context: &SessionContext,
        conflict: Conflict<'_>,
        error: &mut SqlError,
    ) {
        let Conflict { failed, changed, is_replayed } = conflict;
        let is_deadlock = error.state == SqlState::DeadlockDetected;
        let statement = changed.or(failed);
        let (query_id, text) = statement.map_or((0, "COMMIT"), |of| (of.query_id, &*of.text));
        let key = StatementKey { query_id, user: context.user, database: context.database };
        let (failures, replays) = (u64::from(!is_replayed), u64::from(is_replayed));
        if statement.is_some() && context.settings.borrow().tracking().tracks_queries {
            let more = ConflictTotals { failures, replays, lock_wait_us: 0 };
            self.monitor.statements.add_conflicts(key, text, &more);
        }
        let counts = ConflictRecord {
            failures: if is_deadlock { 0 } else { failures },
            deadlocks: if is_deadlock { failures } else { 0 },
            replays,
            detail: error.fields.detail.clone(),
            ..ConflictRecord::default()
        };
        let (rival, table) = (error.fields.rival.take(), error.fields.quoted.as_ref());
        let (text, rival_text) =
            self.count_conflict(key, text, rival.as_ref(), table.map(|row| row.table), counts);
        if (is_deadlock || !is_replayed)
            && let Some(omitted) = self.monitor.conflicts.admit(self.env.now.mono)
        {
            let (user, database) = self.names_of(key);
            tracing::warn!(
                pid = context.values.backend_pid,
                user,
                database,
                statement = &*text,
                other_pid = rival.as_ref().map(|rival| rival.pid),
                other_statement = rival_text.as_deref(),
                detail = error.fields.detail.as_deref(),
                replayed = is_replayed,
                omitted = (omitted > 0).then_some(omitted),
                "{}",
                if is_deadlock { "deadlock detected" } else { "serialization failure" }
            );
        }
        if changed.is_some() {
            error.add_detail(&format!("This statement would now have a different result: {text}"));
        }
        if let Some((rival, text)) = rival.zip(rival_text) {
            let rights = self.replicas.ring.as_ref().map(|of| of.state.catalog.rights(key.user));
            let may_see = |role| rights.as_ref().is_some_and(|rights| rights.includes(role));
            let pid = rival.pid;
            error.add_detail(&match may_see(rival.user) || may_see(READ_ALL_STATS) {
                true => format!("Process {pid} wrote the row with: {text}"),
                false => format!("Process {pid} wrote the row."),
            });
        }
    }

    /// Adds `counts` to a pair of statements, and returns their normalized texts.
    fn count_conflict(
        &mut self,
        statement: StatementKey,
        text: &str,
        rival: Option<&RivalStatement>,
        table: Option<TableId>,
        counts: ConflictRecord,
    ) -> (Arc<str>, Option<Arc<str>>) {
        let key = ConflictKey { statement, rival: rival.map(|of| (of.user, of.query_id)), table };
        let recent = &mut self.monitor.conflicts.recent;
        // The statement of a routine has a prefix that declares its variables.
        let shown = |text: &str| -> Arc<str> { normalize(Variables::statement_of(text)).into() };
        let texts = match recent.pairs.get(&key) {
            Some(known) => (known.text.clone(), known.rival_text.clone()),
            None => (shown(text), rival.map(|of| shown(&of.text))),
        };
        let ((text, rival_text), last_at) = (texts.clone(), self.env.now.wall.since_2000());
        recent.add(key, ConflictRecord { text, rival_text, last_at, ..counts });
        texts
    }

    /// Returns the names of the user and the database of `key`.
    fn names_of(&self, key: StatementKey) -> (Option<&str>, Option<&str>) {
        let Some(ring) = &self.replicas.ring else { return (None, None) };
        let user = ring.state.catalog.users.get(key.user);
        let database = ring.state.catalog.databases.get(key.database);
        (user.map(|of| of.name.as_str()), database.map(|of| of.name.as_str()))
    }

    /// Returns the table of the locked row `key`, and the statement that has written it last.
    fn locked_row(&self, key: &LockKey) -> (TableId, Option<RivalStatement>) {
        let (table, _, key) = key;
        let Some(shard) = &self.replicas.shard else { return (*table, None) };
        let indexed = shard.store.table(*table).and_then(|table| table.indexed_table());
        (
            indexed.unwrap_or(*table),
            shard.recent_writers.find(*table, key.as_slice(), Timestamp::MAX),
        )
    }

    /// Returns the deadlock `error` of the session `pid` with the table of the row `key`, for which
    /// it has waited, and with the other process.
    pub fn explain_deadlock(&self, mut error: SqlError, pid: i32, key: &LockKey) -> SqlError {
        let (table, rival) = self.locked_row(key);
        let table = self.replicas.shard.as_ref().and_then(|shard| shard.store.table(table));
        let holders: Vec<_> = self.transactions.locks.holders_of(key).collect();
        let mut waits = self.monitor.wait_events.0.iter().filter(|(other, _)| **other != pid);
        let holder =
            waits.find(|(_, wait)| wait.transaction.is_some_and(|id| holders.contains(&id)));
        let holder = holder.map(|(pid, _)| *pid);
        if let Some(table) = table {
            let blocked = holder.map_or(String::new(), |of| format!("; blocked by process {of}"));
            let name = &table.name;
            error.add_detail(&format!(
                "Process {pid} waits for a row of relation \"{name}\"{blocked}."
            ));
        }
        // The holder may have locked the row without writing it.
        let is_holder =
            |rival: &RivalStatement| holder.map_or(rival.pid != pid, |of| of == rival.pid);
        if self.replicas.cluster_format() >= conflicts::FORMAT {
            error.fields.rival = rival.filter(is_holder);
        }
        error
    }

    /// Reports the lock waits on this instance that have become long.
    #[inline]
    pub fn report_long_waits(&mut self) {
        let now = self.env.now.mono;
        if self.monitor.wait_events.0.is_empty() || now < self.monitor.conflicts.next_search {
            return;
        }
        self.monitor.conflicts.next_search = now + SEARCH_INTERVAL;
        let mut waits = std::mem::take(&mut self.monitor.wait_events.0);
        for (pid, wait) in &mut waits {
            if !wait.is_long && wait.is_for_lock() && now.since(wait.began) >= LONG_WAIT {
                wait.is_long = true;
                self.report_wait(*pid, wait, false);
            }
        }
        self.monitor.wait_events.0 = waits;
    }

    /// Tells the instance of the session `pid` that its `wait` has become long, or has ended.
    pub(super) fn report_wait(&mut self, pid: i32, wait: &SessionWait, has_ended: bool) {
        let waited = self.env.now.mono.since(wait.began).as_micros();
        let waited_us = u64::try_from(waited).unwrap_or(u64::MAX);
        let Some(home) = self.home_instance(pid.cast_unsigned()).filter(|_| waited_us > 0) else {
            return;
        };
        let row = wait.transaction.and_then(|id| self.transactions.locks.wanted_row(id));
        let (table, rival) = row.filter(|_| !has_ended).map(|key| self.locked_row(key)).unzip();
        let (event, rival) = (wait.event, rival.flatten().filter(|rival| rival.pid != pid));
        let news = LockWaitNews { pid, event, waited_us, has_ended, table, rival };
        if home == self.env.instance_id() {
            self.on_lock_wait(news);
        } else if self.replicas.cluster_format() >= conflicts::FORMAT {
            let State { rpc, env, replicas, .. } = self;
            rpc.send_to(env, replicas, home, Lane::Fast, Body::LockWait(Box::new(news)));
        }
    }

    /// Records the `news` of a lock wait of one of this instance's sessions.
    pub fn on_lock_wait(&mut self, news: LockWaitNews) {
        let LockWaitNews { pid, event, waited_us, has_ended, table, rival } = news;
        let Some(session) = self.clients.session(pid.cast_unsigned()) else { return };
        if has_ended {
            self.monitor.statements.add_lock_wait(pid, waited_us, self.env.now.mono);
        }
        let is_long = Duration::from_micros(waited_us) >= LONG_WAIT;
        let Some(backend) = is_long.then(|| session.backend()).flatten() else { return };
        let query_id = backend.query_id.unwrap_or(0);
        let key = StatementKey { query_id, user: backend.user, database: backend.database };
        let (text, rival_text) = if has_ended {
            (normalize(&backend.query).into(), None)
        } else {
            let counts = ConflictRecord { long_waits: 1, ..ConflictRecord::default() };
            self.count_conflict(key, &backend.query, rival.as_ref(), table, counts)
        };
        let Some(omitted) = self.monitor.conflicts.admit(self.env.now.mono) else { return };
        let (user, database) = self.names_of(key);
        let table = self.replicas.ring.as_ref().and_then(|of| of.state.catalog.by_id(table?));
        tracing::info!(
            pid,
            user,
            database,
            lock = event.names().1,
            relation = table.map(|table| table.name.as_str()),
            duration_ms = waited_us as f64 / 1e3,
            statement = &*text,
            other_pid = rival.as_ref().map(|rival| rival.pid),
            other_statement = rival_text.as_deref(),
            omitted = (omitted > 0).then_some(omitted),
            "{}",
            if has_ended { "long lock wait ended" } else { "still waiting for a lock" }
        );
    }
}
