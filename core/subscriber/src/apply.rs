//! Applies the stream of a publisher's transactions.
//!
//! Consecutive transactions form a *batch*, which commits as one local transaction when no further
//! input has arrived or it is full. Batches thus grow with the load, and no transaction is split. A
//! position is confirmed to the publisher only after it is durable, even if no change precedes it,
//! so that a [slot that is ahead](crate::slot_position) can be detected.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::replication_request::WorkerReport;
use basalt_catalog::replication::SubscriptionDef;
use basalt_exec::SqlRunner;
use basalt_pgwire::client::CopyEvent;
use basalt_pgwire::pgoutput::{Message, Relation};
use basalt_pgwire::protocol_violation;
use basalt_pgwire::replication::{Feedback, StreamMessage};
use basalt_routine::RoutineContext;
use basalt_runtime::Mono;
use basalt_types::lsn;
use basalt_types::replica_identity::ReplicaIdentity;
use basalt_types::schema::{ColumnDef, TableDef};

use crate::engine::SubscriberEngine;
use crate::slot_position;
use crate::state::Worker;
use crate::table_copy::within;
use crate::target_table::Target;
use crate::upstream::Upstream;
use crate::worker_session::{
    self, Progress, ensure_transaction, is_transient, literal, quoted, quoted_name,
};

/// The size of the messages at which the collected changes are written, and the batch is committed
/// at the end of the current transaction.
const BATCH_BYTES: usize = 1 << 20;
/// The longest time between two reports to the publisher.
const FEEDBACK_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between two commits that only advance the position.
const IDLE_COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The silence after which the connection is considered lost (PostgreSQL's `wal_receiver_timeout`).
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

struct Applier<'a> {
    worker: &'a Worker,
    upstream: Upstream,
    progress: Progress,
    /// The subscription and the catalog version from which `targets` was derived.
    def: Arc<SubscriptionDef>,
    catalog_version: CatalogVersion,
    /// The publisher's tables, by its OIDs.
    relations: BTreeMap<u32, Relation>,
    /// The local table for each relation, with the position from which its changes are applied.
    /// `None` if the table is not subscribed.
    targets: BTreeMap<u32, Option<(u64, Target)>>,
    /// The commit position of the last transaction that has begun, and whether it is incomplete.
    commit_lsn: u64,
    is_in_transaction: bool,
    /// The position before which every transaction has been received.
    received_lsn: u64,
    /// The position before which every transaction is durable here.
    confirmed_lsn: u64,
    /// The size of the batch's changes, and of those among them that have not been written.
    batch_bytes: usize,
    unwritten_bytes: usize,
    last_feedback: Mono,
    last_input: Mono,
    /// The earliest time of the next commit without changes.
    next_idle_commit: Mono,
}

/// Applies transactions from the position in `progress` on. Returns `Ok` if a batch has failed and
/// must be repeated one change at a time.
pub fn stream(
    engine: &Rc<dyn SubscriberEngine>,
    routine_context: &mut RoutineContext<'_>,
    worker: &Worker,
    mut progress: Progress,
) -> SqlResult<()> {
    let mut def = worker_session::current_definition(routine_context, worker)?;
    let mut upstream = worker_session::connect(engine, routine_context, worker)?;
    slot_position::compare(routine_context, worker, &mut upstream, &mut def, &mut progress)?;
    routine_context.wait(upstream.start_copy(&start_command(&def, progress.lsn)))??;
    let now = routine_context.engine.now();
    let mut applier = Applier {
        worker,
        upstream,
        def,
        catalog_version: CatalogVersion(0),
        relations: BTreeMap::new(),
        targets: BTreeMap::new(),
        commit_lsn: 0,
        is_in_transaction: false,
        received_lsn: progress.lsn,
        confirmed_lsn: progress.lsn,
        progress,
        batch_bytes: 0,
        unwritten_bytes: 0,
        last_feedback: now,
        last_input: now,
        next_idle_commit: now,
    };
    let error = loop {
        if let Err(error) = applier.step(routine_context) {
            break error;
        }
    };
    if is_transient(&error) || applier.batch_bytes == 0 {
        return Err(error);
    }
    if applier.is_batching() {
        basalt_runtime::sometimes!("subscription: a batch is repeated one change at a time");
        worker.unbatched_until.set(applier.commit_lsn);
        drop(routine_context.abort(error));
        return Ok(());
    }
    let lsn = lsn::format(applier.commit_lsn);
    Err(within(error, format!("processing remote data in the transaction finished at {lsn}")))
}

fn start_command(def: &SubscriptionDef, start: u64) -> String {
    let publications: Vec<String> = def.publications.iter().map(|name| quoted(name)).collect();
    format!(
        "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names {}{})",
        quoted(def.slot.as_deref().unwrap_or_default()),
        lsn::format(start),
        literal(&publications.join(",")),
        if def.is_binary { ", binary 'true'" } else { "" }
    )
}

impl Applier<'_> {
    /// Handles the next message. Before waiting for one, commits the batch if it is complete.
    fn step(&mut self, routine_context: &mut RoutineContext<'_>) -> SqlResult<()> {
        routine_context.charge()?;
        let mut event = self.upstream.buffered_copy_event();
        let is_full = self.batch_bytes >= BATCH_BYTES || !self.is_batching();
        if !self.is_in_transaction && (event.is_none() || is_full) {
            self.commit(routine_context)?;
        }
        let now = routine_context.engine.now();
        if now >= self.last_feedback + FEEDBACK_INTERVAL {
            self.send_feedback(routine_context, now >= self.last_input + FEEDBACK_INTERVAL)?;
        }
        if event.is_none() {
            let mut deadline = self.last_feedback + FEEDBACK_INTERVAL;
            if !self.is_in_transaction && self.received_lsn > self.confirmed_lsn {
                deadline = deadline.min(self.next_idle_commit);
            }
            event = routine_context.wait(self.upstream.copy_event_before(deadline))??;
        }
        let now = routine_context.engine.now();
        let lost = |message: &str| Err(SqlError::new(SqlState::ConnectionFailure, message));
        match event {
            Some(CopyEvent::Data(bytes)) => {
                self.last_input = now;
                self.receive(routine_context, StreamMessage::decode(&bytes)?)
            }
            // PostgreSQL 18 only warns of a missing publication, and leaves out its changes.
            Some(CopyEvent::Notice(notice))
                if notice.state() == Some(SqlState::ObjectNotInPrerequisiteState) =>
            {
                Err(SqlError::from(&notice))
            }
            Some(CopyEvent::Done) => lost("data stream from publisher has ended"),
            None if now >= self.last_input + RECEIVE_TIMEOUT => {
                lost("terminating logical replication worker due to timeout")
            }
            _ => Ok(()),
        }
    }

    fn is_batching(&self) -> bool {
        self.commit_lsn > self.worker.unbatched_until.get()
    }

    fn receive(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        message: StreamMessage,
    ) -> SqlResult<()> {
        let (StreamMessage::Data { lsn, time, .. } | StreamMessage::Keepalive { lsn, time, .. }) =
            message;
        {
            let activity = &mut *self.worker.activity.borrow_mut();
            activity.received_lsn = activity.received_lsn.max(lsn);
            (activity.sent_at, activity.received_at) = (time, routine_context.engine.wall());
        }
        match message {
            StreamMessage::Data { payload, .. } => {
                self.apply(routine_context, Message::decode(&payload)?, payload.len())
            }
            StreamMessage::Keepalive { wants_reply, .. } => {
                if !self.is_in_transaction {
                    self.received_lsn = self.received_lsn.max(lsn);
                }
                if wants_reply { self.send_feedback(routine_context, false) } else { Ok(()) }
            }
        }
    }

    /// Handles a `message` of `pgoutput` that was `bytes` long.
    fn apply(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        message: Message,
        bytes: usize,
    ) -> SqlResult<()> {
        match message {
            Message::Type { .. } | Message::Origin { .. } => {}
            Message::Relation(relation) => {
                // After a rename, or a change of partitions, the relation can lead to local rows
                // for which another relation has unwritten changes.
                self.flush(routine_context)?;
                self.targets.remove(&relation.oid);
                self.relations.insert(relation.oid, relation);
            }
            Message::Begin { commit_lsn, .. } if !self.is_in_transaction => {
                (self.commit_lsn, self.is_in_transaction) = (commit_lsn, true);
                self.follow_catalog(routine_context)?;
            }
            Message::Commit { commit_lsn, end_lsn, .. }
                if self.is_in_transaction && commit_lsn == self.commit_lsn =>
            {
                (self.received_lsn, self.is_in_transaction) =
                    (self.received_lsn.max(end_lsn), false);
            }
            Message::Begin { .. } | Message::Commit { .. } => return Err(out_of_order()),
            _ if !self.is_in_transaction => return Err(out_of_order()),
            // The transaction counts as applied, so that its end is recorded.
            _ if self.commit_lsn == self.def.skip_lsn => self.batch_bytes += bytes,
            change => {
                (self.batch_bytes, self.unwritten_bytes) =
                    (self.batch_bytes + bytes, self.unwritten_bytes + bytes);
                self.apply_change(routine_context, &change)?;
            }
        }
        Ok(())
    }

    fn apply_change(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        change: &Message,
    ) -> SqlResult<()> {
        let relation = match change {
            Message::Truncate { relations, restart_identity, .. } => {
                return self.truncate(routine_context, relations, *restart_identity);
            }
            Message::Insert { relation, .. }
            | Message::Update { relation, .. }
            | Message::Delete { relation, .. } => *relation,
            _ => return Ok(()),
        };
        let Some(is_observed) =
            self.target(routine_context, relation)?.map(|target| target.is_observed())
        else {
            return Ok(());
        };
        if !matches!(change, Message::Insert { .. })
            && let Some(Some((_, target))) = self.targets.get(&relation)
            && let Some(described) = self.relations.get(&relation)
        {
            check_identity(&target.table, described)?;
        }
        if is_observed {
            self.flush(routine_context)?;
        }
        // The publisher has not checked such a key after each row.
        if !self.is_batching()
            && self
                .target(routine_context, relation)?
                .is_some_and(|target| target.has_deferrable_key())
        {
            ensure_transaction(routine_context);
            routine_context.execute_text("SET CONSTRAINTS ALL DEFERRED")?;
        }
        match (change, self.target(routine_context, relation)?) {
            (Message::Insert { new, .. }, Some(target)) => target.insert(routine_context, new)?,
            (Message::Update { old, new, .. }, Some(target)) => {
                target.update(routine_context, old.as_ref(), new)?
            }
            (Message::Delete { old, .. }, Some(target)) => target.delete(routine_context, old)?,
            _ => {}
        }
        if is_observed || !self.is_batching() || self.unwritten_bytes >= BATCH_BYTES {
            self.flush(routine_context)?;
        }
        Ok(())
    }

    /// Truncates the local tables of `relations`. As in PostgreSQL, the truncation does not cascade
    /// to tables that the publisher has not named.
    fn truncate(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        relations: &[u32],
        restart: bool,
    ) -> SqlResult<()> {
        let (mut names, mut may_have_checks) = (Vec::new(), false);
        for relation in relations {
            let Some(target) = self.target(routine_context, *relation)? else { continue };
            names.push(quoted_name(&target.table));
            may_have_checks |= target.has_deferrable_key();
        }
        if names.is_empty() {
            return Ok(());
        }
        self.flush(routine_context)?;
        ensure_transaction(routine_context);
        // A table with pending checks cannot be truncated.
        if may_have_checks {
            routine_context.execute_text("SET CONSTRAINTS ALL IMMEDIATE")?;
        }
        let option = if restart { " RESTART IDENTITY" } else { "" };
        routine_context.execute_text(&format!("TRUNCATE {}{option}", names.join(", ")))
    }

    /// Discards the mappings to local tables if the catalog has changed.
    fn follow_catalog(&mut self, routine_context: &mut RoutineContext<'_>) -> SqlResult<()> {
        let version = routine_context.engine.ring()?.catalog.version;
        if std::mem::replace(&mut self.catalog_version, version) != version {
            self.flush(routine_context)?;
            self.targets.clear();
            self.def = worker_session::current_definition(routine_context, self.worker)?;
        }
        Ok(())
    }

    /// Returns the local table to which the current transaction's changes of `relation` apply, or
    /// `None` if it is not subscribed or its copy has included them.
    fn target(
        &mut self,
        routine_context: &RoutineContext<'_>,
        relation: u32,
    ) -> SqlResult<Option<&mut Target>> {
        if !self.targets.contains_key(&relation) {
            let described = self.relations.get(&relation).ok_or_else(|| {
                protocol_violation(format!(
                    "no relation map entry for remote relation ID {relation}"
                ))
            })?;
            self.targets.insert(relation, map_relation(routine_context, &self.def, described)?);
        }
        let is_due = |start: u64| self.commit_lsn >= start;
        let found = self.targets.get_mut(&relation).and_then(Option::as_mut);
        Ok(found.filter(|(start, _)| is_due(*start)).map(|(_, target)| target))
    }

    fn flush(&mut self, routine_context: &mut RoutineContext<'_>) -> SqlResult<()> {
        self.unwritten_bytes = 0;
        self.targets
            .values_mut()
            .flatten()
            .try_for_each(|(_, target)| target.flush(routine_context))
    }

    /// Commits the batch, and confirms everything that has been received. A batch without changes
    /// for the subscribed tables may have to wait for [`IDLE_COMMIT_INTERVAL`].
    fn commit(&mut self, routine_context: &mut RoutineContext<'_>) -> SqlResult<()> {
        if self.received_lsn == self.confirmed_lsn && self.batch_bytes == 0 {
            return Ok(());
        }
        self.flush(routine_context)?;
        let has_skipped = self.def.skip_lsn != 0 && self.received_lsn > self.def.skip_lsn;
        if has_skipped {
            ensure_transaction(routine_context);
            worker_session::report(routine_context, &self.def, WorkerReport::Skipped)?;
        }
        let has_changes = routine_context.context.transaction.is_some();
        if !has_changes {
            let now = routine_context.engine.now();
            self.batch_bytes = 0;
            if now < self.next_idle_commit {
                return Ok(());
            }
            self.next_idle_commit = now + IDLE_COMMIT_INTERVAL;
        }
        self.progress.lsn = self.received_lsn;
        self.progress.commit(routine_context)?;
        if has_changes {
            self.worker.activity.borrow_mut().last_error = None;
        }
        if has_skipped {
            Arc::make_mut(&mut self.def).skip_lsn = 0;
        }
        (self.confirmed_lsn, self.batch_bytes) = (self.received_lsn, 0);
        self.send_feedback(routine_context, false)
    }

    fn send_feedback(
        &mut self,
        routine_context: &RoutineContext<'_>,
        wants_reply: bool,
    ) -> SqlResult<()> {
        let (time, lsn) = (routine_context.engine.wall(), self.confirmed_lsn);
        self.last_feedback = routine_context.engine.now();
        {
            let activity = &mut *self.worker.activity.borrow_mut();
            (activity.applied_lsn, activity.applied_at) = (activity.applied_lsn.max(lsn), time);
        }
        let feedback =
            Feedback { written: self.received_lsn, flushed: lsn, applied: lsn, time, wants_reply };
        routine_context.wait(self.upstream.send_copy_data(feedback.encode()))?
    }
}

/// Returns the local table with the name of `relation` and the position from which its changes are
/// applied, or `None` if the subscription does not include that table.
///
/// # Errors
/// `55000` if there is no such table.
fn map_relation(
    routine_context: &RoutineContext<'_>,
    def: &SubscriptionDef,
    relation: &Relation,
) -> SqlResult<Option<(u64, Target)>> {
    let (catalog, Relation { schema, name, columns, .. }) =
        (worker_session::catalog(routine_context)?, relation);
    let Some(table) = catalog.lookup(Some(schema), name) else {
        let message =
            format!("logical replication target relation \"{schema}.{name}\" does not exist");
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
    };
    let Some(Some(start)) = def.tables.get(&table.id) else { return Ok(None) };
    let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
    let is_key = |at: &usize| columns[*at].is_key && relation.replica_identity != b'f';
    let key: Vec<usize> = (0..columns.len()).filter(is_key).collect();
    Ok(Some((*start, Target::new(&catalog, table, &names, &key, def.is_upsert)?)))
}

/// Fails with `55000` if the key of `relation` is only a part of the replica identity of `table`,
/// which has a generated column. A publisher omits that column, so its key may match other rows.
fn check_identity(table: &TableDef, relation: &Relation) -> SqlResult<()> {
    let is_generated = |column: &ColumnDef| column.generated.is_some() && !column.hidden;
    if relation.replica_identity == b'f'
        || table.replica_identity == ReplicaIdentity::Full
        || !table.columns.iter().any(is_generated)
    {
        return Ok(());
    }
    let identity = table.identity_columns().unwrap_or_default();
    let local: Vec<&ColumnDef> =
        identity.iter().map(|at| &table.columns[usize::from(*at)]).collect();
    let mut remote = relation.columns.iter().filter(|column| column.is_key);
    let is_part = remote.all(|column| local.iter().any(|def| def.name == column.name));
    if !is_part || !local.into_iter().any(is_generated) {
        return Ok(());
    }
    let message = format!(
        "the publisher does not send the generated key column of table \"{}.{}\"",
        table.schema, table.name
    );
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("Use REPLICA IDENTITY FULL on the publisher."))
}

fn out_of_order() -> SqlError {
    protocol_violation("logical replication message is out of order")
}
