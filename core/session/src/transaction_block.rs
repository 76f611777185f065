//! Transaction blocks, from `BEGIN` to `COMMIT` or `ROLLBACK`.
//!
//! ```text
//!             BEGIN                 error                  ROLLBACK TO
//!   no block ───────► open block ───────────► failed block ───────────► open block
//!      ▲                 │ COMMIT, ROLLBACK         │ COMMIT (which rolls back), ROLLBACK
//!      └─────────────────┴──────────────────────────┘
//! ```
//!
//! The statements of one simple `Query`, or those before one `Sync`, form an implicit block. Schema
//! and privilege changes take effect immediately, and an implicit block is committed before them.
//! If an explicit block does not commit, its undo log reverts them. For changes that cannot be
//! reverted, the client gets a warning.
//!
//! A block is strictly serializable unless it requests READ COMMITTED or READ UNCOMMITTED before
//! its first query.
//!
//! Before a block alters a table whose rows it has used, it [commits
//! early](Session::commit_early) and continues as a new transaction, provided that it has
//! written only to tables that it created. Otherwise its writes must stay invisible, and the
//! transaction adopts the change instead (see `own_ddl`).
//!
//! The transaction's read set and writes are stored with the rows. See [`Transaction`].

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::ObjectName;
use basalt_exec::Memory;
use basalt_parser::{
    DiscardTarget, Isolation, Maintenance, SessionStmt, SetScope, Stmt, TransactionModes,
};
use basalt_plan::{Plan, Prepared, TableAccess};
use basalt_types::Datum;

use super::client_stream::IdleLimit;
use super::engine::{Engine, InterruptReason, LockReleaseScope, Notice, Tag, Transaction};
use super::execution::{self, RowDestination};
use super::settings::SettingOverrides;
use crate::ddl::own_ddl::{DdlRejection, Definitions, ddl_rejection_error};
use crate::ddl::undo_log::{UndoStep, write_before_undo_error};
use crate::exported_snapshot;
use crate::listen_notify::{self, ChannelAction};
use crate::message_loop::{Session, execution};
use crate::output_queue::outcome_unknown;
use crate::result_rows::ResultFormats;
use crate::temporary_tables;
use crate::utility;

/// The state of a session's current transaction block.
#[derive(Debug)]
pub(super) struct TransactionBlock {
    transaction: Rc<Transaction>,
    pub(super) state: BlockState,
    modes: TransactionModes,
    savepoints: Vec<Savepoint>,
    /// The values assigned with `SET` before the block began, which a rollback restores.
    settings: SettingOverrides,
    /// The tables whose rows the block has read or written.
    pub(super) used: BTreeSet<TableId>,
    /// The tables that the block has written to, each with the number of statements that had
    /// completed before its last write to that table.
    pub(super) written: BTreeMap<TableId, u64>,
    /// The definitions that the transaction's rows are known to satisfy. Set from the start of a
    /// schema change that the transaction adopts until the rows have been checked against the new
    /// definitions. The block must not commit while this is set.
    pub(super) checked_against: Option<Definitions>,
    /// The undo log of the block's schema and privilege changes, which are already visible to other
    /// sessions.
    pub(super) undo_log: Vec<UndoStep>,
    /// Changes that `ROLLBACK TO` could not undo yet because the transaction has used the affected
    /// rows. They are undone when the block ends, whether or not it commits.
    pub(super) deferred_undo: Vec<UndoStep>,
    /// The block's pending `LISTEN`, `UNLISTEN` and `NOTIFY` actions.
    pub(super) channel_actions: Vec<ChannelAction>,
    /// The total size in bytes of the channel actions, including ones rolled back to a savepoint.
    pub(super) channel_action_bytes: usize,
    /// The memory accounting for savepoints and channel actions.
    pub(super) memory: Memory,
    /// Whether the client was already warned that the block made a change that cannot be rolled
    /// back.
    has_warned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BlockState {
    /// A block without `BEGIN`, which ends with the query string or at `Sync`.
    Implicit,
    Open,
    Failed,
}

#[derive(Debug)]
struct Savepoint {
    name: String,
    /// The number of statements completed before the savepoint.
    completed_statements: u64,
    settings: SettingOverrides,
    /// The length of the [undo log](TransactionBlock::undo_log) at the savepoint.
    undo_log_len: usize,
    /// The number of [channel actions](TransactionBlock::channel_actions) at the savepoint.
    channel_actions_len: usize,
    /// The position in the order of advisory lock acquisitions at the savepoint, from
    /// [`Engine::locks_mark`]. `ROLLBACK TO` releases the locks acquired after it.
    locks: u64,
}

impl TransactionBlock {
    pub(super) fn transaction(&self) -> &Transaction {
        &self.transaction
    }

    /// Returns the index in the undo log of the entry that records the creation of `table`, or
    /// `None` if this block did not create the table.
    fn creation_step(&self, table: TableId) -> Option<usize> {
        self.undo_log.iter().position(|step| step.creates_table(table))
    }

    /// Returns whether `table` was created after the last savepoint, so that any rollback drops it.
    pub(super) fn is_new(&self, table: TableId) -> bool {
        let since_savepoint = self.savepoints.last().map_or(0, |savepoint| savepoint.undo_log_len);
        self.creation_step(table).is_some_and(|at| at >= since_savepoint)
    }

    /// Returns whether the block's writes so far can be committed before the block ends without
    /// breaking `ROLLBACK`. This holds if the block created every written table, and every possible
    /// rollback either drops that table or keeps all writes to it.
    fn may_commit_early(&self) -> bool {
        self.written.iter().all(|(table, done)| {
            self.creation_step(*table).is_some_and(|at| {
                self.savepoints
                    .iter()
                    .all(|point| point.undo_log_len <= at || *done < point.completed_statements)
            })
        })
    }
}

/// Returns whether `stmt` is allowed in a failed block, because it ends the block or rolls back to
/// a savepoint.
fn is_transaction_exit(stmt: &SessionStmt) -> bool {
    matches!(
        stmt,
        SessionStmt::Commit { .. } | SessionStmt::Rollback { .. } | SessionStmt::RollbackTo { .. }
    )
}

impl<E: Engine> Session<E> {
    /// Returns the transaction status byte for `ReadyForQuery`.
    pub(super) fn transaction_status(&self) -> u8 {
        match self.block.as_ref().map(|block| block.state) {
            None | Some(BlockState::Implicit) => b'I',
            Some(BlockState::Open) => b'T',
            Some(BlockState::Failed) => b'E',
        }
    }

    /// Returns the idle timeout that applies in the current transaction state, or `None` if it is
    /// disabled.
    pub(super) fn idle_limit(&self) -> Option<IdleLimit> {
        let timeouts = self.settings.borrow().timeouts();
        let (timeout, reason) = match self.transaction_status() {
            b'I' => (timeouts.idle_session, InterruptReason::IdleSession),
            _ => (timeouts.idle_in_transaction, InterruptReason::IdleInTransaction),
        };
        timeout.map(|timeout| IdleLimit { timeout, reason })
    }

    fn start_block(&mut self, state: BlockState) {
        let transaction = Rc::new(self.engine.begin());
        self.context.transaction = Some(transaction.clone());
        self.client.shared.status.set_transaction(Some(transaction.clone()));
        let settings = self.settings.borrow().overrides();
        self.settings.borrow_mut().begin_transaction();
        self.block = Some(TransactionBlock {
            transaction,
            state,
            modes: TransactionModes::default(),
            savepoints: Vec::new(),
            settings,
            used: BTreeSet::new(),
            written: BTreeMap::new(),
            checked_against: None,
            undo_log: Vec::new(),
            deferred_undo: Vec::new(),
            channel_actions: Vec::new(),
            channel_action_bytes: 0,
            memory: Memory::new(usize::MAX, &self.client.sessions.results),
            has_warned: false,
        });
    }

    /// Starts an implicit block, unless a block is already in progress.
    pub(super) fn begin_implicit(&mut self) {
        if self.block.is_none() {
            self.start_block(BlockState::Implicit);
        }
    }

    /// Commits the current block if it is implicit, but leaves the portals open, because the
    /// running statement owns one of them.
    pub(super) async fn commit_implicit_keeping_portals(&mut self) -> SqlResult<()> {
        let portals = std::mem::take(&mut self.portals);
        let ended = self.commit_implicit().await;
        self.portals = portals;
        ended
    }

    /// Commits the current block if it is implicit.
    pub(super) async fn commit_implicit(&mut self) -> SqlResult<()> {
        if self.block.as_ref().is_some_and(|block| block.state == BlockState::Implicit) {
            self.commit().await?;
        }
        Ok(())
    }

    /// Aborts the current block after a statement has failed. An implicit block is rolled back, and
    /// an explicit one enters the failed state.
    pub(super) fn abort_block(&mut self) {
        let Some(block) = &mut self.block else { return };
        self.context.transaction = None;
        match block.state {
            BlockState::Failed => {}
            BlockState::Implicit => self.roll_back(),
            // The client can still roll back to a savepoint, so the transaction's state is kept.
            _ if !block.savepoints.is_empty() => block.state = BlockState::Failed,
            _ => {
                block.state = BlockState::Failed;
                self.engine.roll_back(&block.transaction);
            }
        }
    }

    /// Rolls back and ends the current block. Its schema changes are queued to be undone.
    pub(super) fn roll_back(&mut self) {
        let Some(block) = self.take_block() else { return };
        self.pending_undo.extend(block.undo_log.into_iter().chain(block.deferred_undo));
        self.cursors.roll_back(0);
        self.engine.roll_back(&block.transaction);
        self.temporary.end_transaction(false);
        self.client.shared.status.set_transaction(None);
        self.client.sessions.counters.borrow_mut().transaction(false);
        self.settings.borrow_mut().roll_back(block.settings);
    }

    fn take_block(&mut self) -> Option<TransactionBlock> {
        self.context.transaction = None;
        self.portals.clear();
        self.block.take()
    }

    async fn commit(&mut self) -> SqlResult<Tag> {
        let Some(block) = self.take_block() else { return Ok(tag("COMMIT")) };
        let timeout = self.settings.borrow().timeouts().statement;
        let mut committed =
            execution::commit(&mut self.client, &*self.engine, &block.transaction, timeout).await;
        if !block.undo_log.is_empty() && block.transaction.has_written() && committed.is_ok() {
            // Wait until the commit is durable, because its outcome decides whether to undo the
            // schema changes.
            let outcome = execution::wait_for_barriers(&mut self.client, &*self.engine, None).await;
            committed = match outcome {
                Ok(()) => committed,
                Err(error) if error.state == SqlState::SerializationFailure => Err(error),
                Err(_) => Err(outcome_unknown()),
            };
        }
        if let Err(error) = &committed
            && error.state == SqlState::TransactionResolutionUnknown
        {
            self.abandon_channel_actions(&block.channel_actions, error);
        }
        if !block.channel_actions.is_empty() && committed.is_ok() {
            let applied = self.apply_channel_actions(block.channel_actions).await;
            committed = committed.and_then(|tag| applied.map(|()| tag));
        }
        let has_set = !self.settings.borrow().overrides().shares(&block.settings);
        if (has_set || self.cursors.has_new_holdable())
            && let Ok(tag) = committed
        {
            committed = self.wait_for_barriers().await.map(|()| tag);
        }
        self.client.shared.status.set_transaction(None);
        self.temporary.end_transaction(committed.is_ok());
        self.run_temp_table_actions().await;
        match &committed {
            Ok(_) => self
                .pending_undo
                .extend(block.undo_log.into_iter().filter_map(UndoStep::after_commit)),
            // The outcome is unknown. Committed rows would need the new schema, and rolled-back
            // rows would need the objects that are pending drop, so keep both.
            Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                if !block.undo_log.is_empty() {
                    self.client.notice(&Notice::warning(in_doubt_ddl_warning()));
                }
            }
            Err(_) => self.pending_undo.extend(block.undo_log),
        }
        self.pending_undo.extend(block.deferred_undo);
        self.run_pending_undo().await;
        match committed {
            Ok(_) => {
                if !basalt_runtime::canary!(KeepLocalSetting) {
                    self.settings.borrow_mut().end_transaction();
                }
                self.cursors.commit();
            }
            Err(_) => {
                self.settings.borrow_mut().roll_back(block.settings);
                self.cursors.roll_back(0);
            }
        }
        committed
    }

    /// Releases the transaction-level advisory locks of an ended transaction, or those acquired
    /// since the last savepoint of a failed one.
    pub(super) async fn release_transaction_locks(&mut self) {
        let since_savepoint = match &self.block {
            None => 0,
            Some(TransactionBlock { state: BlockState::Failed, savepoints, .. }) => {
                savepoints.last().map_or(0, |last| last.locks)
            }
            Some(_) => return,
        };
        self.engine
            .release_locks(
                self.context.values.backend_pid,
                LockReleaseScope::Transaction { after_mark: since_savepoint },
            )
            .await;
    }

    /// Fails with SQLSTATE 25P02 if the block has failed and `sql` is not allowed in a failed
    /// block.
    pub(super) fn check_not_aborted(&self, sql: &str) -> SqlResult<()> {
        if self.transaction_status() != b'E' {
            return Ok(());
        }
        match basalt_parser::parse_cached(sql)?.as_deref() {
            Some(parsed) => match &parsed.stmt {
                Stmt::Session(stmt) if is_transaction_exit(stmt) => Ok(()),
                _ => Err(in_failed_block()),
            },
            None => Ok(()),
        }
    }

    /// Checks that a planned statement may run in the current block, and records the tables that it
    /// uses. Warns the client if the statement cannot be rolled back.
    ///
    /// # Errors
    /// - 25P02 in a failed block.
    /// - 25001 for a statement that cannot run inside a transaction block.
    /// - 0A000 for an irreversible change to a table whose rows the block has used, or for a write
    ///   to a table that has a deferred undo step.
    pub(super) fn check_block(&mut self, prepared: &Prepared) -> SqlResult<()> {
        // Discard any channel actions left over from a failed statement.
        self.context.channels.statement_actions.borrow_mut().clear();
        let can_undo = self.block.is_some() && self.can_undo(prepared);
        let Some(block) = &mut self.block else { return Ok(()) };
        match (block.state, &prepared.plan) {
            (BlockState::Failed, Plan::Session(stmt)) if is_transaction_exit(stmt) => return Ok(()),
            (BlockState::Failed, _) => return Err(in_failed_block()),
            (BlockState::Implicit | BlockState::Open, _) => {}
        }
        let TableAccess { reads, writes, alters, .. } = &prepared.access;
        match transactionality(&prepared.plan) {
            Transactionality::Transactional => {
                if writes
                    .iter()
                    .any(|table| block.deferred_undo.iter().any(|step| step.alters(*table)))
                {
                    return Err(write_before_undo_error());
                }
                block.used.extend(reads.iter().chain(writes));
                let done = block.transaction.completed_statements();
                block.written.extend(writes.iter().map(|table| (*table, done)));
            }
            // The implicit block was already committed before this statement.
            _ if block.state == BlockState::Implicit => {}
            Transactionality::NotInBlock(words) => {
                let message = format!("{words} cannot run inside a transaction block");
                return Err(SqlError::new(SqlState::ActiveSqlTransaction, message));
            }
            Transactionality::Immediate(words) => {
                if !can_undo && alters.iter().any(|table| block.used.contains(table)) {
                    return Err(ddl_rejection_error(prepared, DdlRejection::Irreversible));
                }
                // ROLLBACK drops newly created tables, which also undoes any later changes to them.
                let is_new = |table: &TableId| block.is_new(*table);
                let is_undone = temporary_tables::on_commit_action(prepared).is_some()
                    || can_undo
                    || (!alters.is_empty() && alters.iter().all(is_new));
                if !is_undone {
                    self.warn_irreversible(words);
                }
            }
        }
        Ok(())
    }

    /// Warns the client, once per block, that `ROLLBACK` will not undo the command whose name is
    /// `words`.
    pub(super) fn warn_irreversible(&mut self, words: &str) {
        let Some(block) = &mut self.block else { return };
        if !std::mem::replace(&mut block.has_warned, true) {
            self.client.notice(&Notice::warning(irreversible_warning(words)));
        }
    }

    /// Sets up the transaction for the statement `prepared`. Starts an implicit block if there is
    /// no block and more statements follow (`is_last` is `false`). Commits an implicit block before
    /// a non-transactional statement.
    pub(super) async fn enter_transaction(
        &mut self,
        prepared: &Prepared,
        is_last: bool,
    ) -> SqlResult<()> {
        if self.block.is_none() {
            // The previous transaction in the same query string may still fail to commit.
            self.wait_for_barriers().await?;
        }
        match transactionality(&prepared.plan) {
            Transactionality::Transactional => {
                if self.block.is_none() && !is_last && !basalt_runtime::canary!(CommitEachStatement)
                {
                    self.start_block(BlockState::Implicit);
                }
                Ok(())
            }
            Transactionality::Immediate(_) if self.should_commit_early(prepared) => {
                self.commit_early().await
            }
            _ => self.commit_implicit_keeping_portals().await,
        }
    }

    /// Returns whether a schema change affects rows that the block has used, and the block's writes
    /// so far can be committed early.
    fn should_commit_early(&self, prepared: &Prepared) -> bool {
        let Some(block) = self.block.as_ref().filter(|block| block.state == BlockState::Open)
        else {
            return false;
        };
        let alters_used = prepared.access.alters.iter().any(|table| block.used.contains(table));
        (alters_used || !self.written_referenced_tables(prepared).is_empty())
            && block.may_commit_early()
    }

    /// Commits the block's writes so far. The rest of the block runs as a new transaction, which
    /// sees the table definitions that are current by then.
    async fn commit_early(&mut self) -> SqlResult<()> {
        let Some(transaction) = self.block.as_ref().map(|block| block.transaction.clone()) else {
            return Ok(());
        };
        let timeout = self.settings.borrow().timeouts().statement;
        execution::commit(&mut self.client, &*self.engine, &transaction, timeout).await?;
        self.replace_transaction();
        Ok(())
    }

    /// Continues the block with a new, empty transaction.
    fn replace_transaction(&mut self) {
        let Some(block) = &mut self.block else { return };
        // Keep the start time so that `now()` does not change.
        let began = block.transaction.began();
        let next = Rc::new(Transaction::begin(self.engine.begin().id(), began));
        self.context.transaction = Some(next.clone());
        self.client.shared.status.set_transaction(Some(next.clone()));
        block.transaction = next;
        block.used.clear();
        block.written.clear();
        block.checked_against = None;
        block.savepoints.iter_mut().for_each(|savepoint| savepoint.completed_statements = 0);
    }

    /// For a `TRUNCATE` inside a block, returns the tables to empty transactionally and whether to
    /// restart their sequences. Returns `None` otherwise.
    pub(super) fn truncated_in_block<'p>(
        &self,
        prepared: &'p Prepared,
    ) -> Option<(&'p [ObjectName], bool)> {
        match &prepared.plan {
            Plan::Ddl(change, _) if self.block.is_some() => change.truncated(),
            _ => None,
        }
    }

    /// Executes a transaction control statement or another session-level utility statement.
    pub(super) async fn session_statement(
        &mut self,
        stmt: &SessionStmt,
        prepared: &Prepared,
        params: &[Datum],
        formats: &ResultFormats,
    ) -> SqlResult<Tag> {
        match stmt {
            SessionStmt::Prepare { .. }
            | SessionStmt::Execute { .. }
            | SessionStmt::Declare { .. }
            | SessionStmt::Fetch { .. }
            | SessionStmt::Lock { .. } => {
                self.run_named_statement(stmt, prepared, params, formats).await
            }
            SessionStmt::Begin { modes, start } => {
                self.begin(*modes)?;
                Ok(tag(if *start { "START TRANSACTION" } else { "BEGIN" }))
            }
            SessionStmt::Commit { chain } => self.end_block("COMMIT", *chain).await,
            SessionStmt::Rollback { chain } => self.end_block("ROLLBACK", *chain).await,
            SessionStmt::Savepoint { name } => {
                let block = self.block.as_mut().filter(|block| block.state == BlockState::Open);
                let Some(block) = block else { return Err(only_in_block("SAVEPOINT")) };
                let completed_statements = block.transaction.completed_statements();
                let settings = self.settings.borrow().overrides();
                let last = block.savepoints.last().map_or(&block.settings, |last| &last.settings);
                let own = if settings.shares(last) { 0 } else { settings.bytes() };
                block.memory.reserve(size_of::<Savepoint>() + name.len() + own)?;
                let (undo_log_len, actions) = (block.undo_log.len(), block.channel_actions.len());
                let (name, locks) = (name.clone(), self.engine.locks_mark());
                block.savepoints.push(Savepoint {
                    name,
                    completed_statements,
                    settings,
                    undo_log_len,
                    channel_actions_len: actions,
                    locks,
                });
                self.settings.borrow_mut().set_has_savepoint(true);
                Ok(tag("SAVEPOINT"))
            }
            SessionStmt::Release { savepoint } => {
                let (block, at) = self.find_savepoint(savepoint, "RELEASE SAVEPOINT")?;
                block.savepoints.truncate(at);
                self.settings.borrow_mut().set_has_savepoint(at > 0);
                self.cursors.release(at);
                Ok(tag("RELEASE"))
            }
            SessionStmt::RollbackTo { savepoint } => {
                let (block, at) = self.find_savepoint(savepoint, "ROLLBACK TO SAVEPOINT")?;
                block.savepoints.truncate(at + 1);
                block.state = BlockState::Open;
                let Savepoint {
                    completed_statements,
                    settings,
                    undo_log_len,
                    channel_actions_len: actions,
                    locks,
                    ..
                } = &block.savepoints[at];
                let (completed_statements, settings, locks_mark) =
                    (*completed_statements, settings.clone(), *locks);
                let (undo_log_len, actions) = (*undo_log_len, *actions);
                block.channel_actions.truncate(actions);
                let since_savepoint = block.undo_log.split_off(undo_log_len);
                let transaction = block.transaction.clone();
                let mut undone = Ok(());
                if completed_statements == 0 && !since_savepoint.is_empty() {
                    // No statement of the transaction survives, so start a new transaction that has
                    // never seen the reverted schema changes.
                    self.engine.roll_back(&transaction);
                    self.replace_transaction();
                    self.pending_undo.extend(since_savepoint);
                } else {
                    transaction.roll_back_to(completed_statements);
                    self.engine.rollback_to_savepoint(&transaction);
                    self.context.transaction = Some(transaction);
                    undone = Box::pin(self.undo_to_savepoint(since_savepoint)).await;
                }
                self.settings.borrow_mut().rollback_to_savepoint(settings);
                self.cursors.roll_back(at + 1);
                self.run_pending_undo().await;
                let pid = self.context.values.backend_pid;
                self.engine
                    .release_locks(pid, LockReleaseScope::Transaction { after_mark: locks_mark })
                    .await;
                if let (Err(_), Some(block)) = (&undone, &mut self.block) {
                    // The undo failed, so the transaction cannot continue from any savepoint.
                    block.savepoints.clear();
                }
                undone.map(|()| tag("ROLLBACK"))
            }
            SessionStmt::Discard(DiscardTarget::All | DiscardTarget::Temp) => {
                let tag = utility::run(self, stmt, prepared, formats)?;
                if *stmt == SessionStmt::Discard(DiscardTarget::All) {
                    self.queue_channel_actions(Some(ChannelAction::Unlisten(None))).await?;
                    let pid = self.context.values.backend_pid;
                    self.engine.release_locks(pid, LockReleaseScope::Discarded).await;
                }
                self.drop_temp_schema().await;
                self.apply_settings();
                Ok(tag)
            }
            SessionStmt::SetConstraints { .. } if self.block.is_some() => {
                let prepared = Arc::new(prepared.clone());
                let (context, settings) = (&self.context, &self.settings);
                let execution = execution(context, settings, &prepared, &[], formats);
                execution::run(&mut self.client, &*self.engine, execution, RowDestination::Reply)
                    .await
            }
            SessionStmt::SetTransaction { modes, session: false } if self.block.is_some() => {
                self.set_modes(*modes)?;
                Ok(tag("SET"))
            }
            SessionStmt::SetSnapshot { id } => self.import_snapshot(id).await.map(|()| tag("SET")),
            SessionStmt::Listen { channel } => {
                self.queue_channel_actions(Some(ChannelAction::Listen(channel.clone()))).await?;
                Ok(tag("LISTEN"))
            }
            SessionStmt::Unlisten { channel } => {
                self.queue_channel_actions(Some(ChannelAction::Unlisten(channel.clone()))).await?;
                Ok(tag("UNLISTEN"))
            }
            SessionStmt::Notify { channel, payload } => {
                self.queue_channel_actions(Some(listen_notify::notify(channel, payload)?)).await?;
                Ok(tag("NOTIFY"))
            }
            _ => utility::run(self, stmt, prepared, formats),
        }
    }

    fn begin(&mut self, modes: TransactionModes) -> SqlResult<()> {
        match &mut self.block {
            Some(block) if block.state == BlockState::Implicit => block.state = BlockState::Open,
            Some(_) => {
                let message = "there is already a transaction in progress";
                let warning = SqlError::new(SqlState::ActiveSqlTransaction, message);
                self.client.notice(&Notice::warning(warning));
            }
            None => self.start_block(BlockState::Open),
        }
        self.set_modes(modes)
    }

    /// Executes `SET TRANSACTION SNAPSHOT`.
    async fn import_snapshot(&self, identifier: &str) -> SqlResult<()> {
        let block = self.block.as_ref().ok_or_else(|| only_in_block("SET TRANSACTION SNAPSHOT"))?;
        let has_savepoint = !block.savepoints.is_empty();
        exported_snapshot::check_importer(
            &block.transaction,
            has_savepoint,
            &self.settings.borrow(),
        )?;
        let exporter = exported_snapshot::exporter(identifier)?;
        match self.engine.import_snapshot(&block.transaction, exporter).await? {
            true => Ok(()),
            false => Err(exported_snapshot::invalid_identifier(identifier)),
        }
    }

    /// Sets the isolation level, access mode and deferrable mode of the current transaction.
    fn set_modes(&mut self, modes: TransactionModes) -> SqlResult<()> {
        if let Some(block) = &mut self.block {
            block.modes = modes.or(block.modes);
        }
        let mut settings = self.settings.borrow_mut();
        for (name, value) in transaction_mode_settings(modes) {
            let name = format!("transaction_{name}");
            settings.set_for(SetScope::Local, &name, &[value.to_owned()])?;
        }
        Ok(())
    }

    /// Ends the transaction block with the command `words`, which is `COMMIT` or `ROLLBACK`, and
    /// starts a new block if `chain` is set (`AND CHAIN`). Returns the command tag, which is
    /// `ROLLBACK` if the block had failed.
    async fn end_block(&mut self, words: &'static str, chain: bool) -> SqlResult<Tag> {
        let state = self.block.as_ref().map(|block| block.state);
        if chain && !matches!(state, Some(BlockState::Open | BlockState::Failed)) {
            return Err(only_in_block(if words == "COMMIT" {
                "COMMIT AND CHAIN"
            } else {
                "ROLLBACK AND CHAIN"
            }));
        }
        if !matches!(state, Some(BlockState::Open | BlockState::Failed)) {
            let message = "there is no transaction in progress";
            let warning = SqlError::new(SqlState::NoActiveSqlTransaction, message);
            self.client.notice(&Notice::warning(warning));
        }
        let modes = self.block.as_ref().map_or_else(Default::default, |block| block.modes);
        let ended = if words == "COMMIT" && state != Some(BlockState::Failed) {
            self.commit().await?
        } else {
            self.roll_back();
            self.run_pending_undo().await;
            tag("ROLLBACK")
        };
        // Release the locks now, because the next statement in the query string may start a
        // transaction.
        self.release_transaction_locks().await;
        if chain {
            self.wait_for_barriers().await?;
            self.begin(modes)?;
        }
        Ok(ended)
    }

    /// Rolls back the statement that just failed, so that the block can continue without it.
    pub(super) fn roll_back_statement(&self) {
        if let Some(transaction) = &self.context.transaction {
            transaction.roll_back_to(transaction.completed_statements());
        }
    }

    /// Returns the number of active savepoints.
    pub(super) fn savepoint_count(&self) -> usize {
        self.block.as_ref().map_or(0, |block| block.savepoints.len())
    }

    /// Returns the current block and the index of its newest savepoint called `name`. `command`
    /// names the calling SQL command in the error message.
    ///
    /// # Errors
    /// Fails with SQLSTATE 25P01 outside a transaction block, or 3B001 if the savepoint does not
    /// exist.
    fn find_savepoint(
        &mut self,
        name: &str,
        command: &str,
    ) -> SqlResult<(&mut TransactionBlock, usize)> {
        let block = self.block.as_mut().filter(|block| block.state != BlockState::Implicit);
        let Some(block) = block else { return Err(only_in_block(command)) };
        let has_name = |savepoint: &Savepoint| savepoint.name == name;
        let found = if basalt_runtime::canary!(UseOldestSavepoint) {
            block.savepoints.iter().position(has_name)
        } else {
            block.savepoints.iter().rposition(has_name)
        };
        let Some(at) = found else {
            let message = format!("savepoint \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::InvalidSavepointSpecification, message));
        };
        Ok((block, at))
    }
}

/// Returns the settings that correspond to `modes`, as name-value pairs. Each name must be prefixed
/// with `transaction_` or `default_transaction_`.
pub(super) fn transaction_mode_settings(
    modes: TransactionModes,
) -> impl Iterator<Item = (&'static str, &'static str)> {
    let on_off = |on: bool| if on { "on" } else { "off" };
    let level = modes.isolation.map(|isolation| match isolation {
        Isolation::ReadUncommitted => "read uncommitted",
        Isolation::ReadCommitted => "read committed",
        Isolation::RepeatableRead => "repeatable read",
        Isolation::Serializable => "serializable",
    });
    let values = [
        ("isolation", level),
        ("read_only", modes.read_only.map(on_off)),
        ("deferrable", modes.deferrable.map(on_off)),
    ];
    values.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

/// The relationship between a statement and the enclosing transaction.
enum Transactionality {
    /// The statement is part of the transaction and is rolled back with it.
    Transactional,
    /// The statement takes effect immediately, outside the transaction. Holds its command name.
    Immediate(&'static str),
    /// The statement cannot run inside a transaction block. Holds its command name.
    NotInBlock(&'static str),
}

fn transactionality(plan: &Plan) -> Transactionality {
    match plan {
        Plan::AlterSystem(_) => Transactionality::NotInBlock("ALTER SYSTEM"),
        Plan::Session(SessionStmt::Maintenance(Maintenance::Vacuum)) => {
            Transactionality::NotInBlock("VACUUM")
        }
        Plan::Session(SessionStmt::Discard(DiscardTarget::All)) => {
            Transactionality::NotInBlock("DISCARD ALL")
        }
        Plan::Ddl(change, _) if change.truncated().is_some() => Transactionality::Transactional,
        Plan::Ddl(..) | Plan::Access(_) => utility::write_command(plan)
            .map_or(Transactionality::Transactional, Transactionality::Immediate),
        _ => Transactionality::Transactional,
    }
}

/// Returns the warning (SQLSTATE 01000) that `ROLLBACK` will not undo the command whose name is
/// `words`.
fn irreversible_warning(words: &str) -> SqlError {
    let message = format!("{words} takes effect immediately and cannot be rolled back");
    SqlError::new(SqlState::Warning, message).with_detail(
        "This applies to some changes to privileges and to objects that existed before the transaction.",
    )
}

/// Returns the warning (SQLSTATE 01000) that schema changes were kept because the commit outcome is
/// unknown.
fn in_doubt_ddl_warning() -> SqlError {
    let message = "the transaction's schema changes were kept because it may have committed";
    SqlError::new(SqlState::Warning, message)
        .with_detail("Dropped objects remain hidden, and new constraints may be NOT VALID.")
}

fn in_failed_block() -> SqlError {
    let message = "current transaction is aborted, commands ignored until end of transaction block";
    SqlError::new(SqlState::InFailedSqlTransaction, message)
}

/// Returns the error (SQLSTATE 25P01) for a command that requires a transaction block.
pub(super) fn only_in_block(command: &str) -> SqlError {
    let message = format!("{command} can only be used in transaction blocks");
    SqlError::new(SqlState::NoActiveSqlTransaction, message)
}

fn tag(command: &'static str) -> Tag {
    Tag { command, rows: None }
}
