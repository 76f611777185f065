//! Transaction blocks: from `BEGIN` to `COMMIT` or `ROLLBACK`.
//!
//! ```text
//!             BEGIN                 error                  ROLLBACK TO
//!   no block ───────► open block ───────────► failed block ───────────► open block
//!      ▲                 │ COMMIT, ROLLBACK         │ COMMIT (which rolls back), ROLLBACK
//!      └─────────────────┴──────────────────────────┘
//! ```
//!
//! The statements of one simple `Query`, or before one `Sync`, are a block without `BEGIN`. Changes of the schema and of
//! rights take effect at once, and a block without `BEGIN` is committed before them. [`undo`] takes them back if the block
//! does not commit; of those that cannot be a warning says that they stay. Every isolation level is taken, and every
//! transaction is strictly serializable: PostgreSQL's levels promise no more.
//!
//! Before a block changes a table whose rows it has used, it commits if it has written only to tables that it has made itself,
//! and goes on as [another transaction](Conversation::go_on_anew). Otherwise nobody may see its writes yet, and the
//! transaction [adopts](super::adoption) the change.
//!
//! What the transaction has read and written is kept where the rows are; see [`Transaction`].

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
use super::temporary;
use crate::ddl::own_ddl::{Definitions, Refusal, refusal};
use crate::ddl::undo_log::{Step, written_before_undo};
use crate::listen_notify::{self, Said};
use crate::message_loop::{Conversation, execution};
use crate::utility;

/// The block a session is in.
#[derive(Debug)]
pub(super) struct Block {
    transaction: Rc<Transaction>,
    pub(super) state: State,
    modes: TransactionModes,
    savepoints: Vec<Savepoint>,
    /// What `SET` gave before.
    settings: Given,
    /// Tables whose rows it has read or changed.
    pub(super) used: BTreeSet<TableId>,
    /// Tables whose rows it has changed, each with the number of statements completed before its last write to it.
    pub(super) written: BTreeMap<TableId, u64>,
    /// The definitions that its rows are known to satisfy, from the beginning of a change that it is to adopt until its rows
    /// were checked against the new ones. It must not commit meanwhile.
    pub(super) checked_against: Option<Definitions>,
    /// What it has done for everybody to see.
    pub(super) steps: Vec<Step>,
    /// What it has gone back behind, but has used the rows of: that is undone with its end, however it ends.
    pub(super) doomed: Vec<Step>,
    /// What it has said about channels.
    pub(super) said: Vec<Said>,
    /// Bytes of that, and of what was taken back.
    pub(super) said_bytes: usize,
    /// Counts the savepoints.
    pub(super) kept: Memory,
    /// The client was told that something in it is there for good.
    has_warned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// Without `BEGIN`: it ends with the text, or with `Sync`.
    Implicit,
    Open,
    Failed,
}

#[derive(Debug)]
struct Savepoint {
    name: String,
    /// Statements done before it.
    done: u64,
    settings: Given,
    /// How many [steps](Block::steps) came before it.
    steps: usize,
    /// How much was [said](Block::said) before it.
    said: usize,
    /// See [`Engine::locks_mark`].
    locks: u64,
}

impl Block {
    pub(super) fn transaction(&self) -> &Transaction {
        &self.transaction
    }

    /// The position of the step that has made a table, if it has.
    fn made_at(&self, table: TableId) -> Option<usize> {
        self.steps.iter().position(|step| step.makes_table(table))
    }

    /// Whether a table goes with every rollback: it was made behind the last savepoint.
    pub(super) fn is_new(&self, table: TableId) -> bool {
        let behind = self.savepoints.last().map_or(0, |savepoint| savepoint.steps);
        self.made_at(table).is_some_and(|at| at >= behind)
    }

    /// Whether every rollback either drops the tables that it has written to, or keeps all of these writes.
    fn may_commit_early(&self) -> bool {
        self.written.iter().all(|(table, done)| {
            self.made_at(*table).is_some_and(|at| {
                self.savepoints.iter().all(|point| point.steps <= at || *done < point.done)
            })
        })
    }
}

/// Whether a statement ends a failed block, or the part of it that failed.
fn is_way_out(stmt: &SessionStmt) -> bool {
    matches!(
        stmt,
        SessionStmt::Commit { .. } | SessionStmt::Rollback { .. } | SessionStmt::RollbackTo { .. }
    )
}

impl<E: Engine> Conversation<E> {
    /// What `ReadyForQuery` says.
    pub(super) fn status(&self) -> u8 {
        match self.block.as_ref().map(|block| block.state) {
            None | Some(State::Implicit) => b'I',
            Some(State::Open) => b'T',
            Some(State::Failed) => b'E',
        }
    }

    /// How long the client may now leave the session alone, and what ends it then.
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

    /// Begins a block without `BEGIN`, unless there is one.
    pub(super) fn begin_implicitly(&mut self) {
        if self.block.is_none() {
            self.enter(State::Implicit);
        }
    }

    /// As [`Conversation::end_implicitly`], for a statement that goes on: one of the portals is its own.
    pub(super) async fn end_around(&mut self) -> SqlResult<()> {
        let portals = std::mem::take(&mut self.portals);
        let ended = self.end_implicitly().await;
        self.portals = portals;
        ended
    }

    /// Commits a block without `BEGIN`.
    pub(super) async fn end_implicitly(&mut self) -> SqlResult<()> {
        if self.block.as_ref().is_some_and(|block| block.state == State::Implicit) {
            self.commit().await?;
        }
        Ok(())
    }

    /// A statement has failed, and with it the block.
    pub(super) fn fail(&mut self) {
        let Some(block) = &mut self.block else { return };
        self.context.transaction = None;
        match block.state {
            State::Failed => {}
            State::Implicit => self.roll_back(),
            // Savepoints may still be gone back to; what is kept for them waits.
            _ if !block.savepoints.is_empty() => block.state = State::Failed,
            _ => {
                block.state = State::Failed;
                self.engine.roll_back(&block.transaction);
            }
        }
    }

    /// Ends the block without a trace.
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
            // What becomes of its schema changes depends on whether the commit lasts.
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
            // Its rows may be committed, and need the new schema; or not, and need what was set aside.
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

    /// Frees the advisory locks of a transaction that has ended, or of the part of it that has failed.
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

    /// `25P02` for a text that a failed block does not let through.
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

    /// Whether a planned statement may run where the session is now. The client is told if that is for good.
    ///
    /// # Errors
    /// `25P02` in a failed block; `25001` for what runs in none, `0A000` for a lasting change of a table whose rows the
    /// block has used, and for a write to one whose change it has yet to undo.
    pub(super) fn check_block(&mut self, prepared: &Prepared) -> SqlResult<()> {
        // What a statement that has failed said about channels.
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
            // It was committed before.
            _ if block.state == State::Implicit => {}
            Finality::NotInBlock(words) => {
                let message = format!("{words} cannot run inside a transaction block");
                return Err(SqlError::new(SqlState::ActiveSqlTransaction, message));
            }
            Finality::AtOnce(words) => {
                if !can_undo && alters.iter().any(|table| block.used.contains(table)) {
                    return Err(refusal(prepared, Refusal::Lasting));
                }
                // ROLLBACK drops what is new, and with it whatever becomes of that.
                let is_new = |table: &TableId| block.is_new(*table);
                let is_undone = temporary::made_by(prepared).is_some()
                    || can_undo
                    || (!alters.is_empty() && alters.iter().all(is_new));
                if !is_undone {
                    self.warn_of_lasting(words);
                }
            }
        }
        Ok(())
    }

    /// Tells the client, once in a block, that `ROLLBACK` does not undo something.
    pub(super) fn warn_of_lasting(&mut self, words: &str) {
        let Some(block) = &mut self.block else { return };
        if !std::mem::replace(&mut block.has_warned, true) {
            self.client.notice(&Notice::warning(stays(words)));
        }
    }

    /// Comes before a statement. One that others follow begins a block with them, unless there is one; one that
    /// cannot be part of it ends a block without `BEGIN`.
    pub(super) async fn join(&mut self, prepared: &Prepared, is_last: bool) -> SqlResult<()> {
        if self.block.is_none() {
            // The transaction before it, in the same text, may never have been.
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

    /// Whether a schema change concerns rows that the block has used, and what it has written so far can be committed.
    fn may_go_on_anew(&self, prepared: &Prepared) -> bool {
        let Some(block) = self.block.as_ref().filter(|block| block.state == State::Open) else {
            return false;
        };
        let alters_used = prepared.touches.alters.iter().any(|table| block.used.contains(table));
        (alters_used || !self.written_parents(prepared).is_empty()) && block.may_commit_early()
    }

    /// Commits what the block has written so far: the rest of it is a transaction of its own, which sees the tables as they
    /// are defined by then.
    async fn go_on_anew(&mut self) -> SqlResult<()> {
        let Some(transaction) = self.block.as_ref().map(|block| block.transaction.clone()) else {
            return Ok(());
        };
        let timeout = self.settings.borrow().timeouts().statement;
        execution::commit(&mut self.client, &*self.engine, &transaction, timeout).await?;
        self.replace_transaction();
        Ok(())
    }

    /// The block goes on as a new transaction, of which nothing is done.
    fn replace_transaction(&mut self) {
        let Some(block) = &mut self.block else { return };
        // `now()` stays as it was.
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

    /// The tables that a `TRUNCATE` empties as part of the transaction it is in, and whether their sequences begin
    /// anew.
    pub(super) fn truncated_in_block<'p>(
        &self,
        prepared: &'p Prepared,
    ) -> Option<(&'p [ObjectName], bool)> {
        match &prepared.plan {
            Plan::Ddl(change, _) if self.block.is_some() => change.truncated(),
            _ => None,
        }
    }

    /// Carries out a statement about the session.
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
                    // Nothing of the transaction counts, so it need not have seen what is taken back.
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
                    // The transaction cannot go on, from whichever savepoint.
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

    /// Sets the modes of this transaction.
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

    /// `COMMIT` and `ROLLBACK`.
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
        // What follows in the same text may begin a transaction.
        self.end_locks().await;
        if chain {
            self.certainty().await?;
            self.begin(modes)?;
        }
        Ok(ended)
    }

    /// The last statement of a block has failed, and the block goes on without it.
    pub(super) fn take_back_statement(&self) {
        if let Some(transaction) = &self.context.transaction {
            transaction.go_back(transaction.done());
        }
    }

    /// How many savepoints may be gone back to.
    pub(super) fn savepoints(&self) -> usize {
        self.block.as_ref().map_or(0, |block| block.savepoints.len())
    }

    /// The newest savepoint of this name.
    ///
    /// # Errors
    /// `25P01` outside of a block, `3B001` where there is none.
    fn savepoint(&mut self, name: &str, what: &str) -> SqlResult<(&mut Block, usize)> {
        let block = self.block.as_mut().filter(|block| block.state != State::Implicit);
        let Some(block) = block else { return Err(only_in_block(what)) };
        let has_name = |savepoint: &Savepoint| savepoint.name == name;
        let found = if basalt_runtime::canary!(BackToFirstSavepoint) {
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

/// The settings that modes stand for: each is `transaction_` and `default_transaction_` with this name.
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

/// Whether a statement can be taken back.
enum Finality {
    /// It can.
    None,
    /// It takes effect at once and for good; it has this name.
    AtOnce(&'static str),
    /// It runs in no block.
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

/// `01000`.
fn stays(words: &str) -> SqlError {
    let message = format!("{words} takes effect at once: ROLLBACK does not undo it");
    SqlError::new(SqlState::Warning, message).with_detail(
        "So it is with changes of what was there before the transaction, and of rights.",
    )
}

/// `01000`.
fn changes_in_doubt() -> SqlError {
    let message = "the schema changes of the transaction stay, as it may have committed";
    SqlError::new(SqlState::Warning, message)
        .with_detail("What it has dropped stays hidden, and its new constraints may be NOT VALID.")
}

fn in_failed_block() -> SqlError {
    let message = "current transaction is aborted, commands ignored until end of transaction block";
    SqlError::new(SqlState::InFailedSqlTransaction, message)
}

/// `25P01`.
pub(super) fn only_in_block(what: &str) -> SqlError {
    let message = format!("{what} can only be used in transaction blocks");
    SqlError::new(SqlState::NoActiveSqlTransaction, message)
}

fn tag(words: &'static str) -> Tag {
    Tag { words, rows: None }
}
