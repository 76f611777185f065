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
//! Every isolation level is accepted, and every transaction is strictly serializable, which
//! satisfies all of PostgreSQL's levels.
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
    DiscardWhat, Isolation, Maintenance, SessionStmt, SetScope, Stmt, TransactionModes,
};
use basalt_plan::{Plan, Prepared, Touches};
use basalt_types::Datum;

use super::client_stream::IdleLimit;
use super::engine::{Engine, LocksEnd, Notice, Reason, Tag, Transaction};
use super::execution::{self, Rows};
use super::output::outcome_unknown;
use super::rows::ResultFormats;
use super::settings::Given;
use crate::temporary_tables;
use crate::ddl::own_ddl::{Definitions, Refusal, refusal};
use crate::ddl::undo_log::{Step, written_before_undo};
use crate::listen_notify::{self, Said};
use crate::message_loop::{Conversation, execution};
use crate::utility;

/// The state of a session's current transaction block.
#[derive(Debug)]
pub(super) struct Block {
    transaction: Rc<Transaction>,
    pub(super) state: State,
    modes: TransactionModes,
    savepoints: Vec<Savepoint>,
    /// The values assigned with `SET` before the block began, which a rollback restores.
    settings: Given,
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
    pub(super) steps: Vec<Step>,
    /// Changes that `ROLLBACK TO` could not undo yet because the transaction has used the affected
    /// rows. They are undone when the block ends, whether or not it commits.
    pub(super) doomed: Vec<Step>,
    /// The block's pending `LISTEN`, `UNLISTEN` and `NOTIFY` actions.
    pub(super) said: Vec<Said>,
    /// The total size in bytes of the channel actions, including ones rolled back to a savepoint.
    pub(super) said_bytes: usize,
    /// The memory accounting for savepoints and channel actions.
    pub(super) kept: Memory,
    /// Whether the client was already warned that the block made a change that cannot be rolled
    /// back.
    has_warned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// A block without `BEGIN`, which ends with the query string or at `Sync`.
    Implicit,
    Open,
    Failed,
}

#[derive(Debug)]
struct Savepoint {
    name: String,
    /// The number of statements completed before the savepoint.
    done: u64,
    settings: Given,
    /// The length of the [undo log](Block::undo_log) at the savepoint.
    steps: usize,
    /// The number of [channel actions](Block::channel_actions) at the savepoint.
    said: usize,
    /// The advisory lock position at the savepoint. See [`Engine::locks_mark`].
    locks: u64,
}

impl Block {
    pub(super) fn transaction(&self) -> &Transaction {
        &self.transaction
    }

    /// Returns the position of the undo step for the creation of `table`, or `None` if this block
    /// did not create it.
    fn made_at(&self, table: TableId) -> Option<usize> {
        self.steps.iter().position(|step| step.makes_table(table))
    }

    /// Returns whether `table` was created after the last savepoint, so that any rollback drops it.
    pub(super) fn is_new(&self, table: TableId) -> bool {
        let behind = self.savepoints.last().map_or(0, |savepoint| savepoint.steps);
        self.made_at(table).is_some_and(|at| at >= behind)
    }

    /// Returns whether the writes so far can be committed early. This holds if every possible
    /// rollback either drops a written table or keeps all writes to it.
    fn may_commit_early(&self) -> bool {
        self.written.iter().all(|(table, done)| {
            self.made_at(*table).is_some_and(|at| {
                self.savepoints.iter().all(|point| point.steps <= at || *done < point.done)
            })
        })
    }
}

/// Returns whether `stmt` is allowed in a failed block, because it ends the block or rolls back to
/// a savepoint.
fn is_way_out(stmt: &SessionStmt) -> bool {
    matches!(
        stmt,
        SessionStmt::Commit { .. } | SessionStmt::Rollback { .. } | SessionStmt::RollbackTo { .. }
    )
}

impl<E: Engine> Conversation<E> {
    /// Returns the transaction status byte for `ReadyForQuery`.
    pub(super) fn status(&self) -> u8 {
        match self.block.as_ref().map(|block| block.state) {
            None | Some(State::Implicit) => b'I',
            Some(State::Open) => b'T',
            Some(State::Failed) => b'E',
        }
    }

    /// Returns the idle timeout that applies in the current transaction state, or `None` if it is
    /// disabled.
    pub(super) fn idle_limit(&self) -> Option<IdleLimit> {
        let timeouts = self.settings.borrow().timeouts();
        let (timeout, reason) = match self.status() {
            b'I' => (timeouts.idle_session, Reason::IdleSession),
            _ => (timeouts.idle_in_transaction, Reason::IdleInTransaction),
        };
        timeout.map(|timeout| IdleLimit { timeout, reason })
    }

    fn enter(&mut self, state: State) {
        let transaction = Rc::new(self.engine.begin());
        self.context.transaction = Some(transaction.clone());
        self.client.shared.status.within(Some(transaction.clone()));
        let settings = self.settings.borrow().given();
        self.settings.borrow_mut().begin_transaction();
        self.block = Some(Block {
            transaction,
            state,
            modes: TransactionModes::default(),
            savepoints: Vec::new(),
            settings,
            used: BTreeSet::new(),
            written: BTreeMap::new(),
            checked_against: None,
            steps: Vec::new(),
            doomed: Vec::new(),
            said: Vec::new(),
            said_bytes: 0,
            kept: Memory::new(usize::MAX, &self.client.sessions.results),
            has_warned: false,
        });
    }

    /// Starts an implicit block, unless a block is already in progress.
    pub(super) fn begin_implicitly(&mut self) {
        if self.block.is_none() {
            self.enter(State::Implicit);
        }
    }

    /// Commits an implicit block like [`Session::commit_implicit`], but keeps the portals,
    /// because the running statement owns one of them.
    pub(super) async fn end_around(&mut self) -> SqlResult<()> {
        let portals = std::mem::take(&mut self.portals);
        let ended = self.end_implicitly().await;
        self.portals = portals;
        ended
    }

    /// Commits the current block if it is implicit.
    pub(super) async fn end_implicitly(&mut self) -> SqlResult<()> {
        if self.block.as_ref().is_some_and(|block| block.state == State::Implicit) {
            self.commit().await?;
        }
        Ok(())
    }

    /// Aborts the current block after a statement has failed. An implicit block is rolled back, and
    /// an explicit one enters the failed state.
    pub(super) fn fail(&mut self) {
        let Some(block) = &mut self.block else { return };
        self.context.transaction = None;
        match block.state {
            State::Failed => {}
            State::Implicit => self.roll_back(),
            // The client can still roll back to a savepoint, so the transaction's state is kept.
            _ if !block.savepoints.is_empty() => block.state = State::Failed,
            _ => {
                block.state = State::Failed;
                self.engine.roll_back(&block.transaction);
            }
        }
    }

    /// Rolls back and ends the current block. Its schema changes are queued to be undone.
    pub(super) fn roll_back(&mut self) {
        let Some(block) = self.leave() else { return };
        self.undone.extend(block.steps.into_iter().chain(block.doomed));
        self.cursors.roll_back(0);
        self.engine.roll_back(&block.transaction);
        self.temporary.end_transaction(false);
        self.client.shared.status.within(None);
        self.client.sessions.counters.borrow_mut().transaction(false);
        self.settings.borrow_mut().roll_back(block.settings);
    }

    fn leave(&mut self) -> Option<Block> {
        self.context.transaction = None;
        self.portals.clear();
        self.block.take()
    }

    async fn commit(&mut self) -> SqlResult<Tag> {
        let Some(block) = self.leave() else { return Ok(tag("COMMIT")) };
        let timeout = self.settings.borrow().timeouts().statement;
        let mut committed =
            execution::commit(&mut self.client, &*self.engine, &block.transaction, timeout).await;
        if !block.steps.is_empty() && block.transaction.has_written() && committed.is_ok() {
            // Wait until the commit is durable, because its outcome decides whether to undo the
            // schema changes.
            let lasts = execution::certainty(&mut self.client, &*self.engine, None).await;
            committed = match lasts {
                Ok(()) => committed,
                Err(error) if error.state == SqlState::SerializationFailure => Err(error),
                Err(_) => Err(outcome_unknown()),
            };
        }
        if !block.said.is_empty() && committed.is_ok() {
            let settled = self.settle_channels(block.said).await;
            committed = committed.and_then(|tag| settled.map(|()| tag));
        }
        let has_set = !self.settings.borrow().given().shares(&block.settings);
        if (has_set || self.cursors.will_last())
            && let Ok(tag) = committed
        {
            committed = self.certainty().await.map(|()| tag);
        }
        self.client.shared.status.within(None);
        self.temporary.end_transaction(committed.is_ok());
        self.settle_temporary().await;
        match &committed {
            Ok(_) => self.undone.extend(block.steps.into_iter().filter_map(Step::committed)),
            // The outcome is unknown. Committed rows would need the new schema, and rolled-back
            // rows would need the objects that are pending drop, so keep both.
            Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                if !block.steps.is_empty() {
                    self.client.notice(&Notice::warning(changes_in_doubt()));
                }
            }
            Err(_) => self.undone.extend(block.steps),
        }
        self.undone.extend(block.doomed);
        self.undo_changes().await;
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
    pub(super) async fn end_locks(&mut self) {
        let behind = match &self.block {
            None => 0,
            Some(Block { state: State::Failed, savepoints, .. }) => {
                savepoints.last().map_or(0, |last| last.locks)
            }
            Some(_) => return,
        };
        self.engine
            .end_locks(self.context.values.backend_pid, LocksEnd::Transaction { behind })
            .await;
    }

    /// Fails with SQLSTATE 25P02 if the block has failed and `sql` is not allowed in a failed
    /// block.
    pub(super) fn check_text(&self, sql: &str) -> SqlResult<()> {
        if self.status() != b'E' {
            return Ok(());
        }
        match basalt_parser::parse_once(sql)?.as_deref() {
            Some(parsed) => match &parsed.stmt {
                Stmt::Session(stmt) if is_way_out(stmt) => Ok(()),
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
        self.context.channels.said.borrow_mut().clear();
        let can_undo = self.block.is_some() && self.can_undo(prepared);
        let Some(block) = &mut self.block else { return Ok(()) };
        match (block.state, &prepared.plan) {
            (State::Failed, Plan::Session(stmt)) if is_way_out(stmt) => return Ok(()),
            (State::Failed, _) => return Err(in_failed_block()),
            (State::Implicit | State::Open, _) => {}
        }
        let Touches { reads, writes, alters, .. } = &prepared.touches;
        match finality(&prepared.plan) {
            Finality::None => {
                if writes.iter().any(|table| block.doomed.iter().any(|step| step.alters(*table))) {
                    return Err(written_before_undo());
                }
                block.used.extend(reads.iter().chain(writes));
                let done = block.transaction.done();
                block.written.extend(writes.iter().map(|table| (*table, done)));
            }
            // The implicit block was already committed before this statement.
            _ if block.state == State::Implicit => {}
            Finality::NotInBlock(words) => {
                let message = format!("{words} cannot run inside a transaction block");
                return Err(SqlError::new(SqlState::ActiveSqlTransaction, message));
            }
            Finality::AtOnce(words) => {
                if !can_undo && alters.iter().any(|table| block.used.contains(table)) {
                    return Err(refusal(prepared, Refusal::Lasting));
                }
                // ROLLBACK drops newly created tables, which also undoes any later changes to them.
                let is_new = |table: &TableId| block.is_new(*table);
                let is_undone = temporary_tables::made_by(prepared).is_some()
                    || can_undo
                    || (!alters.is_empty() && alters.iter().all(is_new));
                if !is_undone {
                    self.warn_of_lasting(words);
                }
            }
        }
        Ok(())
    }

    /// Warns the client, once per block, that `ROLLBACK` will not undo the given command.
    pub(super) fn warn_of_lasting(&mut self, words: &str) {
        let Some(block) = &mut self.block else { return };
        if !std::mem::replace(&mut block.has_warned, true) {
            self.client.notice(&Notice::warning(stays(words)));
        }
    }

    /// Sets up the transaction for the next statement. Starts an implicit block if there is no
    /// block and more statements follow. Commits an implicit block before a non-transactional
    /// statement.
    pub(super) async fn join(&mut self, prepared: &Prepared, is_last: bool) -> SqlResult<()> {
        if self.block.is_none() {
            // The previous transaction in the same query string may still fail to commit.
            self.certainty().await?;
        }
        match finality(&prepared.plan) {
            Finality::None => {
                if self.block.is_none() && !is_last && !basalt_runtime::canary!(CommitEachStatement)
                {
                    self.enter(State::Implicit);
                }
                Ok(())
            }
            Finality::AtOnce(_) if self.may_go_on_anew(prepared) => self.go_on_anew().await,
            _ => self.end_around().await,
        }
    }

    /// Returns whether a schema change affects rows that the block has used, and the block's writes
    /// so far can be committed early.
    fn may_go_on_anew(&self, prepared: &Prepared) -> bool {
        let Some(block) = self.block.as_ref().filter(|block| block.state == State::Open) else {
            return false;
        };
        let alters_used = prepared.touches.alters.iter().any(|table| block.used.contains(table));
        (alters_used || !self.written_parents(prepared).is_empty()) && block.may_commit_early()
    }

    /// Commits the block's writes so far. The rest of the block runs as a new transaction, which
    /// sees the table definitions that are current by then.
    async fn go_on_anew(&mut self) -> SqlResult<()> {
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
        self.client.shared.status.within(Some(next.clone()));
        block.transaction = next;
        block.used.clear();
        block.written.clear();
        block.checked_against = None;
        block.savepoints.iter_mut().for_each(|savepoint| savepoint.done = 0);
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
        (prepared, params): (&Prepared, &[Datum]),
        formats: &ResultFormats,
    ) -> SqlResult<Tag> {
        match stmt {
            SessionStmt::Prepare { .. }
            | SessionStmt::Execute { .. }
            | SessionStmt::Declare { .. }
            | SessionStmt::Fetch { .. }
            | SessionStmt::Lock { .. } => self.about_named(stmt, (prepared, params), formats).await,
            SessionStmt::Begin { modes, start } => {
                self.begin(*modes)?;
                Ok(tag(if *start { "START TRANSACTION" } else { "BEGIN" }))
            }
            SessionStmt::Commit { chain } => self.end("COMMIT", *chain).await,
            SessionStmt::Rollback { chain } => self.end("ROLLBACK", *chain).await,
            SessionStmt::Savepoint { name } => {
                let block = self.block.as_mut().filter(|block| block.state == State::Open);
                let Some(block) = block else { return Err(only_in_block("SAVEPOINT")) };
                let done = block.transaction.done();
                let settings = self.settings.borrow().given();
                let last = block.savepoints.last().map_or(&block.settings, |last| &last.settings);
                let own = if settings.shares(last) { 0 } else { settings.bytes() };
                block.kept.take(size_of::<Savepoint>() + name.len() + own)?;
                let (steps, said) = (block.steps.len(), block.said.len());
                let (name, locks) = (name.clone(), self.engine.locks_mark());
                block.savepoints.push(Savepoint { name, done, settings, steps, said, locks });
                Ok(tag("SAVEPOINT"))
            }
            SessionStmt::Release { savepoint } => {
                let (block, at) = self.savepoint(savepoint, "RELEASE SAVEPOINT")?;
                block.savepoints.truncate(at);
                self.cursors.release(at);
                Ok(tag("RELEASE"))
            }
            SessionStmt::RollbackTo { savepoint } => {
                let (block, at) = self.savepoint(savepoint, "ROLLBACK TO SAVEPOINT")?;
                block.savepoints.truncate(at + 1);
                block.state = State::Open;
                let Savepoint { done, settings, steps, said, locks, .. } = &block.savepoints[at];
                let (done, settings, behind_locks) = (*done, settings.clone(), *locks);
                let (steps, said) = (*steps, *said);
                block.said.truncate(said);
                let behind = block.steps.split_off(steps);
                let transaction = block.transaction.clone();
                let mut undone = Ok(());
                if done == 0 && !behind.is_empty() {
                    // No statement of the transaction survives, so start a new transaction that has
                    // never seen the reverted schema changes.
                    self.engine.roll_back(&transaction);
                    self.replace_transaction();
                    self.undone.extend(behind);
                } else {
                    transaction.go_back(done);
                    self.engine.go_back(&transaction);
                    self.context.transaction = Some(transaction);
                    undone = Box::pin(self.undo_behind_savepoint(behind)).await;
                }
                self.settings.borrow_mut().go_back(settings);
                self.cursors.roll_back(at + 1);
                self.undo_changes().await;
                let pid = self.context.values.backend_pid;
                self.engine.end_locks(pid, LocksEnd::Transaction { behind: behind_locks }).await;
                if let (Err(_), Some(block)) = (&undone, &mut self.block) {
                    // The undo failed, so the transaction cannot continue from any savepoint.
                    block.savepoints.clear();
                }
                undone.map(|()| tag("ROLLBACK"))
            }
            SessionStmt::Discard(DiscardWhat::All | DiscardWhat::Temp) => {
                let tag = utility::run(self, stmt, prepared, formats)?;
                if *stmt == SessionStmt::Discard(DiscardWhat::All) {
                    self.say(Some(Said::Unlisten(None))).await?;
                    let pid = self.context.values.backend_pid;
                    self.engine.end_locks(pid, LocksEnd::Discarded).await;
                }
                self.close_temporary().await;
                self.put_settings_in_force();
                Ok(tag)
            }
            SessionStmt::SetConstraints { .. } if self.block.is_some() => {
                let prepared = Arc::new(prepared.clone());
                let (context, settings) = (&self.context, &self.settings);
                let execution = execution(context, settings, &prepared, &[], formats);
                execution::run(&mut self.client, &*self.engine, execution, Rows::Reply).await
            }
            SessionStmt::SetTransaction { modes, session: false } if self.block.is_some() => {
                self.set_modes(*modes)?;
                Ok(tag("SET"))
            }
            SessionStmt::Listen { channel } => {
                self.say(Some(Said::Listen(channel.clone()))).await?;
                Ok(tag("LISTEN"))
            }
            SessionStmt::Unlisten { channel } => {
                self.say(Some(Said::Unlisten(channel.clone()))).await?;
                Ok(tag("UNLISTEN"))
            }
            SessionStmt::Notify { channel, payload } => {
                self.say(Some(listen_notify::notify(channel, payload)?)).await?;
                Ok(tag("NOTIFY"))
            }
            _ => utility::run(self, stmt, prepared, formats),
        }
    }

    fn begin(&mut self, modes: TransactionModes) -> SqlResult<()> {
        match &mut self.block {
            Some(block) if block.state == State::Implicit => block.state = State::Open,
            Some(_) => {
                let message = "there is already a transaction in progress";
                let warning = SqlError::new(SqlState::ActiveSqlTransaction, message);
                self.client.notice(&Notice::warning(warning));
            }
            None => self.enter(State::Open),
        }
        self.set_modes(modes)
    }

    /// Sets the isolation level, access mode and deferrable mode of the current transaction.
    fn set_modes(&mut self, modes: TransactionModes) -> SqlResult<()> {
        if let Some(block) = &mut self.block {
            block.modes = modes.or(block.modes);
        }
        let mut settings = self.settings.borrow_mut();
        for (name, value) in values_of(modes) {
            let name = format!("transaction_{name}");
            settings.set_for(SetScope::Local, &name, &[value.to_owned()])?;
        }
        Ok(())
    }

    /// Executes `COMMIT` or `ROLLBACK`, with `AND CHAIN` if `chain` is set.
    async fn end(&mut self, words: &'static str, chain: bool) -> SqlResult<Tag> {
        let state = self.block.as_ref().map(|block| block.state);
        if chain && !matches!(state, Some(State::Open | State::Failed)) {
            return Err(only_in_block(if words == "COMMIT" {
                "COMMIT AND CHAIN"
            } else {
                "ROLLBACK AND CHAIN"
            }));
        }
        if !matches!(state, Some(State::Open | State::Failed)) {
            let message = "there is no transaction in progress";
            let warning = SqlError::new(SqlState::NoActiveSqlTransaction, message);
            self.client.notice(&Notice::warning(warning));
        }
        let modes = self.block.as_ref().map_or_else(Default::default, |block| block.modes);
        let ended = if words == "COMMIT" && state != Some(State::Failed) {
            self.commit().await?
        } else {
            self.roll_back();
            self.undo_changes().await;
            tag("ROLLBACK")
        };
        // Release the locks now, because the next statement in the query string may start a
        // transaction.
        self.end_locks().await;
        if chain {
            self.certainty().await?;
            self.begin(modes)?;
        }
        Ok(ended)
    }

    /// Rolls back the statement that just failed, so that the block can continue without it.
    pub(super) fn take_back_statement(&self) {
        if let Some(transaction) = &self.context.transaction {
            transaction.go_back(transaction.done());
        }
    }

    /// Returns the number of active savepoints.
    pub(super) fn savepoints(&self) -> usize {
        self.block.as_ref().map_or(0, |block| block.savepoints.len())
    }

    /// Returns the block and the index of the newest savepoint called `name`.
    ///
    /// # Errors
    /// Fails with SQLSTATE 25P01 outside a transaction block, or 3B001 if the savepoint does not
    /// exist.
    fn savepoint(&mut self, name: &str, what: &str) -> SqlResult<(&mut Block, usize)> {
        let block = self.block.as_mut().filter(|block| block.state != State::Implicit);
        let Some(block) = block else { return Err(only_in_block(what)) };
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
pub(super) fn values_of(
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
enum Finality {
    /// The statement is part of the transaction and is rolled back with it.
    None,
    /// The statement takes effect immediately, outside the transaction. Holds its command name.
    AtOnce(&'static str),
    /// The statement cannot run inside a transaction block. Holds its command name.
    NotInBlock(&'static str),
}

fn finality(plan: &Plan) -> Finality {
    match plan {
        Plan::AlterSystem(_) => Finality::NotInBlock("ALTER SYSTEM"),
        Plan::Session(SessionStmt::Maintenance(Maintenance::Vacuum)) => {
            Finality::NotInBlock("VACUUM")
        }
        Plan::Session(SessionStmt::Discard(DiscardWhat::All)) => {
            Finality::NotInBlock("DISCARD ALL")
        }
        Plan::Ddl(change, _) if change.truncated().is_some() => Finality::None,
        Plan::Ddl(..) | Plan::Access(_) => {
            utility::writing(plan).map_or(Finality::None, Finality::AtOnce)
        }
        _ => Finality::None,
    }
}

/// Returns the warning (SQLSTATE 01000) that `ROLLBACK` will not undo a command.
fn stays(words: &str) -> SqlError {
    let message = format!("{words} takes effect immediately and cannot be rolled back");
    SqlError::new(SqlState::Warning, message).with_detail(
        "This applies to some changes to privileges and to objects that existed before the transaction.",
    )
}

/// Returns the warning (SQLSTATE 01000) that schema changes were kept because the commit outcome is
/// unknown.
fn changes_in_doubt() -> SqlError {
    let message = "the transaction's schema changes were kept because it may have committed";
    SqlError::new(SqlState::Warning, message)
        .with_detail("Dropped objects remain hidden, and new constraints may be NOT VALID.")
}

fn in_failed_block() -> SqlError {
    let message = "current transaction is aborted, commands ignored until end of transaction block";
    SqlError::new(SqlState::InFailedSqlTransaction, message)
}

/// Returns the error (SQLSTATE 25P01) for a command that requires a transaction block.
pub(super) fn only_in_block(what: &str) -> SqlError {
    let message = format!("{what} can only be used in transaction blocks");
    SqlError::new(SqlState::NoActiveSqlTransaction, message)
}

fn tag(words: &'static str) -> Tag {
    Tag { words, rows: None }
}
