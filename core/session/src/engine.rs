//! What a session asks of the database.
//!
//! The instance implements [`Engine`] over its replica set; tests implement it over rows in memory.
//! A statement is tried first as a plain call ([`Engine::try_execute`]): where this instance leads
//! the shard that is all there is, without a future or a copy. Only what has to wait (another
//! instance leads, a schema change, a lock) becomes a future.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{
    CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId, TransactionId,
    TransactionProgress, UserId,
};
use basalt_catalog::ddl::SchemaOp;
use basalt_exec::{CommandTag, Judged, Orphan, When};
use basalt_expr::SessionValues;
use basalt_pgwire::CancelKey;
use basalt_pgwire::scram::Verifier;
use basalt_plan::Prepared;
use basalt_runtime::{Completion, Mono};
use basalt_sysviews::virtual_table::SessionObjects;
use basalt_types::lock_tag::AdvisoryLock;
use basalt_types::schema::TableRef;
use basalt_types::{Datum, SqlType, TextStyle};

use super::output::Gate;
use super::rows::RowWriter;
use super::sequences::SessionSequences;
use super::settings::{SERVER_VERSION, Settings};
use crate::listen_notify::{Channels, Notification};
use crate::message_loop::DATABASE;

/// A database as sessions use it.
pub trait Engine: 'static {
    /// The user called `name`, if there is one that may log in.
    fn login(&self, name: &str) -> Option<Credentials>;

    /// What the user `member` becomes by `SET ROLE name`.
    ///
    /// # Errors
    /// `22023` where there is no such role, `42501` where the user is no member of it.
    fn role(&self, member: UserId, name: &str) -> SqlResult<Role> {
        let _ = (member, name);
        Err(SqlError::unsupported("SET ROLE to another role"))
    }

    /// Makes the salts shown to users that do not exist: the same on all instances of a cluster, and
    /// known to nobody outside.
    fn salt_secret(&self) -> [u8; 32];

    /// What a client has to know as it comes in.
    fn greeting(&self) -> Option<Notice> {
        None
    }

    /// The version of the schema statements are prepared against now.
    fn catalog_version(&self) -> CatalogVersion;

    /// The plan of one statement. `types` are the declared types of its first parameters,
    /// `Unknown` where open. Called again for a statement whose plan has become old, so it caches.
    fn prepare(
        &self,
        context: &SessionContext,
        sql: &str,
        types: &[SqlType],
    ) -> SqlResult<Arc<Prepared>>;

    /// Waits until statements are prepared against a schema as new as any was when this was called. It comes
    /// before a client is told `doubt`, an error by a schema that may be old; the statement is then prepared
    /// once more.
    ///
    /// # Errors
    /// `57P03`, with `doubt` as its detail, where nobody says in time how new the schema is; that of
    /// `interrupt`.
    fn renew_catalog<'a>(
        &'a self,
        doubt: &'a SqlError,
        interrupt: &'a Interrupt,
    ) -> impl Future<Output = SqlResult<()>> + 'a;

    /// Runs a statement if that needs no waiting. Rows are written before the call returns.
    fn try_execute(&self, call: &Call<'_>, rows: &mut RowWriter<'_>) -> Attempt;

    /// Runs a statement that `try_execute` said must wait. Whenever polled it looks at
    /// `call.interrupt` and ends early if it still can; it is never dropped half-way.
    fn execute<'a>(
        &'a self,
        call: &'a Call<'a>,
        rows: &'a mut RowWriter<'_>,
    ) -> impl Future<Output = Outcome> + 'a;

    /// A new transaction over several statements. Nobody else knows of it before its first statement.
    fn begin(&self) -> Transaction;

    /// Commits a transaction, if that needs no waiting: its gate opens when it is durable.
    fn try_commit(&self, transaction: &Transaction) -> Attempt;

    /// Commits a transaction that `try_commit` said must wait. As [`Engine::execute`] it is never dropped
    /// half-way.
    fn commit<'a>(
        &'a self,
        transaction: &'a Transaction,
        interrupt: &'a Interrupt,
    ) -> impl Future<Output = Outcome> + 'a;

    /// Gives up what a transaction has written and what it keeps from others.
    fn roll_back(&self, transaction: &Transaction);

    /// After `ROLLBACK TO`: releases the rows that a transaction locked in statements that no longer count.
    fn go_back(&self, transaction: &Transaction) {
        let _ = transaction;
    }

    /// A table as it is defined now.
    fn definition(&self, table: TableId) -> Option<TableRef> {
        let _ = table;
        None
    }

    /// What a schema change would come to by the catalog as it is here; nothing is changed.
    ///
    /// # Errors
    /// Those that the change would fail with before it looks at rows.
    fn rehearse(&self, call: &Call<'_>) -> SqlResult<Option<SchemaOp>> {
        let _ = call;
        Err(SqlError::unsupported("a change of a table that its transaction has used"))
    }

    /// Comes before a transaction changes some of the tables that it has used, which have these versions.
    ///
    /// # Errors
    /// [`SqlError::table_changed`] where one has another version; `40001`; `0A000`.
    fn expect_change(
        &self,
        transaction: &Transaction,
        tables: &[(TableId, CatalogVersion)],
    ) -> impl Future<Output = SqlResult<()>> {
        let _ = (transaction, tables);
        async { Ok(()) }
    }

    /// Lets a transaction go on with these versions of its tables, whose rows have stayed as they were. The caller must check
    /// the rows against new constraints before the transaction commits.
    ///
    /// # Errors
    /// [`SqlError::table_changed`] where one has another version; `40001`.
    fn adopt(
        &self,
        transaction: &Transaction,
        tables: &[(TableId, CatalogVersion)],
    ) -> impl Future<Output = SqlResult<()>> {
        let _ = (transaction, tables);
        async { Ok(()) }
    }

    /// Whether a session may keep one more prepared statement.
    ///
    /// # Errors
    /// `53200`.
    fn admit_prepared(&self) -> SqlResult<()> {
        Ok(())
    }

    /// Whether statements looked at so many rows in this turn that the next one is for a later turn.
    fn turn_is_full(&self) -> bool;

    /// Resolves at `at` or soon after.
    fn timer(&self, at: Mono) -> Completion<()>;

    /// As [`Engine::timer`], for a task that waits for something else too, and most often gets it first.
    fn deadline(&self, at: Mono) -> Completion<()> {
        self.timer(at)
    }

    /// The monotonic time of this turn.
    fn now(&self) -> Mono;

    /// The time of this turn in microseconds since 2000-01-01 UTC.
    fn wall(&self) -> i64;

    /// Tells the advisory locks that were taken before now from later ones; never 0.
    fn locks_mark(&self) -> u64 {
        1
    }

    /// Takes an advisory lock for a transaction of the session `pid`; `false` if another has it and it is not to wait.
    ///
    /// # Errors
    /// `40P01`, `55P03`, `53200`; that of `interrupt`.
    fn take_lock(
        &self,
        pid: i32,
        lock: AdvisoryLock,
        wait: LockWait,
        interrupt: &Interrupt,
    ) -> impl Future<Output = SqlResult<bool>> {
        let _ = (pid, lock, wait, interrupt);
        async { Ok(true) }
    }

    /// Frees advisory locks of the session `pid`.
    fn end_locks(&self, pid: i32, end: LocksEnd) -> impl Future<Output = ()> {
        let _ = (pid, end);
        async {}
    }

    /// Tells every session of the cluster that listens.
    fn notify(&self, notifications: Vec<Notification>) -> impl Future<Output = ()> {
        let _ = notifications;
        async {}
    }

    /// Passes a request on to the session with this key, which is at another instance.
    fn cancel_elsewhere(&self, key: CancelKey) -> impl Future<Output = ()>;
}

/// How long a lock is waited for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockWait {
    NoWait,
    /// `None`: as long as it takes.
    AtMost(Option<Duration>),
}

/// What ends, and with it advisory locks of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LocksEnd {
    /// The transaction, or what it did behind a [mark](Engine::locks_mark).
    Transaction {
        behind: u64,
    },
    /// What lasts as long as the session, at its wish.
    Discarded,
    Session,
}

/// Whether a text may be right by another schema than the one by which planning it gave this error: there is no such
/// table, or `'a'` is no number.
pub fn depends_on_schema(error: &SqlError) -> bool {
    let code = error.state.code();
    error.state != SqlState::SyntaxError && (code.starts_with("42") || code.starts_with("22"))
}

/// What is known of a user at login.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub id: UserId,
    pub superuser: bool,
    /// `None`: no password was set, so no password is right.
    pub verifier: Option<Verifier>,
    /// What the user's sessions begin with, as the startup packet has it.
    pub settings: Vec<(String, String)>,
}

/// Whose rights statements have.
#[derive(Clone, Copy, Debug)]
pub struct Role {
    pub id: UserId,
    pub superuser: bool,
}

impl Role {
    /// Without any rights: the role was dropped.
    pub const NOBODY: Role = Role { id: UserId(0), superuser: false };
}

/// A transaction over several statements, as its session knows it.
#[derive(Debug)]
pub struct Transaction {
    id: TransactionId,
    /// Microseconds since 2000.
    began: i64,
    done: Cell<u64>,
    attempt: Cell<u64>,
    /// The first attempt at the present statement.
    statement_from: Cell<u64>,
    /// See [`TransactionProgress::void`].
    void: Cell<(u64, u64)>,
    reads: Cell<Moments>,
    /// Rows and bytes written through other instances, as upper estimates.
    written: Cell<(usize, usize)>,
    /// Whoever sent it knows of other parts.
    is_elsewhere: Cell<bool>,
    /// What each replica set has of it.
    parts: RefCell<BTreeMap<GroupId, Part>>,
    /// Replica sets that may keep something of it, whether they have answered or not.
    asked: RefCell<BTreeSet<GroupId>>,
    /// Where rows lie in several replica sets: those that need a parent when it commits, with the number of the statement
    /// that left them so.
    orphans: RefCell<Vec<(u64, Orphan)>>,
    /// There as well: when foreign keys are judged, from the statement behind this number on.
    judged: RefCell<Vec<(u64, Judged)>>,
    /// The number of its first statement that has locked rows for it.
    locked_by: Cell<Option<u64>>,
    /// The version of the bucket map by which the rows that it has written were last known to be where it left them.
    map_version: Cell<u64>,
}

/// Whether what a transaction has found, in whatever replica sets, was so at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Moments {
    /// Perhaps at several, as far as anybody knows.
    #[default]
    Several,
    /// So far. The next statement may find rows as of another one.
    One,
    /// All of it is, and will be, of a snapshot of all replica sets.
    Snapshot,
}

/// A replica set's part of a transaction.
#[derive(Clone, Debug, Default)]
struct Part {
    /// The attempt that it answered first.
    first_answered: Option<u64>,
    /// Numbers of the statements that it has carried out, and whether they may have written.
    statements: Vec<(u64, bool)>,
}

impl Part {
    fn has_written(&self) -> bool {
        self.statements.iter().any(|(_, wrote)| *wrote)
    }
}

/// Attempts are counted from 1.
const NO_ATTEMPT: u64 = 0;

impl Transaction {
    /// One that begins.
    pub fn begin(id: TransactionId, began: i64) -> Transaction {
        Transaction {
            id,
            began,
            done: Cell::new(0),
            attempt: Cell::new(0),
            statement_from: Cell::new(0),
            void: Cell::default(),
            reads: Cell::default(),
            written: Cell::default(),
            is_elsewhere: Cell::new(false),
            parts: RefCell::default(),
            asked: RefCell::default(),
            orphans: RefCell::default(),
            judged: RefCell::default(),
            locked_by: Cell::default(),
            map_version: Cell::new(0),
        }
    }

    /// As a replica set knows it by a request.
    pub fn at(group: GroupId, progress: TransactionProgress) -> Transaction {
        let transaction = Transaction::begin(progress.id, progress.began);
        transaction.done.set(progress.done);
        transaction.attempt.set(progress.attempt);
        transaction.void.set(progress.void);
        transaction.is_elsewhere.set(progress.is_elsewhere);
        let last = (progress.last_here > 0).then_some((progress.last_here, progress.has_written));
        let (first_answered, statements) = (progress.first_answered, last.into_iter().collect());
        transaction.parts.borrow_mut().insert(group, Part { first_answered, statements });
        transaction
    }

    pub fn id(&self) -> TransactionId {
        self.id
    }

    /// Microseconds since 2000, when it began.
    pub fn began(&self) -> i64 {
        self.began
    }

    /// Statements that count.
    pub fn done(&self) -> u64 {
        self.done.get()
    }

    /// How far it has come at a replica set.
    pub fn progress(&self, group: GroupId) -> TransactionProgress {
        let parts = self.parts.borrow();
        let part = parts.get(&group);
        TransactionProgress {
            id: self.id,
            began: self.began,
            done: self.done.get(),
            last_here: part.and_then(|part| part.statements.last()).map_or(0, |(last, _)| *last),
            attempt: self.attempt.get(),
            first_answered: match part {
                None if self.reads.get() == Moments::Snapshot => Some(NO_ATTEMPT),
                _ => part.and_then(|part| part.first_answered),
            },
            void: self.void.get(),
            has_written: part.is_some_and(Part::has_written),
            is_elsewhere: self.is_elsewhere.get() || parts.keys().any(|other| *other != group),
        }
    }

    /// The replica sets that have a part of it, and whether they may have written.
    pub fn parts(&self) -> Vec<(GroupId, bool)> {
        self.parts.borrow().iter().map(|(group, part)| (*group, part.has_written())).collect()
    }

    /// Whether buckets may have moved away from under its writes, by the present version of the bucket map.
    pub fn may_have_lost_writes(&self, map_version: u64) -> bool {
        if !self.parts.borrow().values().any(Part::has_written) {
            self.map_version.set(map_version);
        }
        self.map_version.get() != map_version
    }

    /// Notes that its writes are still in place by this version of the bucket map.
    pub fn confirm_writes(&self, map_version: u64) {
        self.map_version.set(map_version);
    }

    /// Notes that `group` is asked: it may keep something of the transaction, even if it never answers.
    pub fn ask(&self, group: GroupId) {
        self.asked.borrow_mut().insert(group);
    }

    /// The replica sets to be told how it ends.
    pub fn involved(&self) -> BTreeSet<GroupId> {
        let answered = self.parts.borrow().keys().copied().collect();
        &*self.asked.borrow() | &answered
    }

    /// Whether anything may have been written.
    pub fn has_written(&self) -> bool {
        self.parts.borrow().values().any(Part::has_written)
    }

    /// A statement has succeeded that looked at rows of `group`; `wrote`: and may have changed some.
    pub fn advance(&self, group: GroupId, wrote: bool) {
        self.take_part(group, wrote);
        self.next_statement();
    }

    /// The present statement has been carried out at `group`, and perhaps elsewhere.
    pub fn take_part(&self, group: GroupId, wrote: bool) {
        self.look(group);
        let number = self.done.get() + 1;
        self.parts.borrow_mut().entry(group).or_default().statements.push((number, wrote));
    }

    /// The present statement has succeeded wherever it took part.
    pub fn next_statement(&self) {
        self.done.set(self.done.get() + 1);
    }

    /// A statement that looked at rows of `group` was answered, if only with an error. They may be as of another moment
    /// than those before.
    pub fn look(&self, group: GroupId) {
        if self.reads.get() == Moments::One {
            self.reads.set(Moments::Several);
        }
        let attempt = self.attempt.get();
        let parts = &mut *self.parts.borrow_mut();
        parts.entry(group).or_default().first_answered.get_or_insert(attempt);
    }

    /// What was written behind the first `done` statements does not count any more, nor does a request that is still
    /// on its way.
    pub fn go_back(&self, done: u64) {
        assert!(done <= self.done.get(), "back to a statement that is still to come");
        self.done.set(done);
        for part in self.parts.borrow_mut().values_mut() {
            part.statements.retain(|(number, _)| *number <= done);
        }
        self.orphans.borrow_mut().retain(|(number, _)| *number <= done);
        self.judged.borrow_mut().retain(|(number, _)| *number <= done);
        self.locked_by.set(self.locked_by.get().filter(|number| *number <= done));
        self.next_attempt();
    }

    /// The next attempt is the first one at a statement that may [begin anew](Transaction::restart_statement).
    pub fn begin_statement(&self) {
        self.statement_from.set(self.attempt.get() + 1);
    }

    /// The present statement begins anew: nobody has seen what it has read and written so far.
    pub fn restart_statement(&self) {
        self.go_back(self.done.get());
        let from = self.statement_from.get();
        self.void.set((from, self.attempt.get()));
        // Nobody has seen anything of these parts yet: a leader that has lost one may begin it anew.
        for part in self.parts.borrow_mut().values_mut() {
            part.first_answered.take_if(|first| *first >= from);
        }
    }

    /// The last statement has locked rows, which the client counts on until the transaction ends.
    pub fn note_locks(&self) {
        self.locked_by.set(self.locked_by.get().or(Some(self.done.get())));
    }

    /// Whether a statement that counts has locked rows.
    pub fn has_locked(&self) -> bool {
        self.locked_by.get().is_some()
    }

    /// Whether everything it has found was so at one moment: if it has written nothing, nothing has to be compared.
    pub fn is_of_one_moment(&self) -> bool {
        self.reads.get() != Moments::Several
    }

    /// What it has found so far was so at one moment.
    pub fn found_at_one_moment(&self) {
        if self.reads.get() == Moments::Several {
            self.reads.set(Moments::One);
        }
    }

    /// It reads a snapshot of all replica sets from now on.
    pub fn take_global_snapshot(&self) {
        self.reads.set(Moments::Snapshot);
    }

    /// The snapshot that it read, if any, is given up for a new one, of other replica sets perhaps.
    pub fn drop_global_snapshot(&self) {
        self.reads.set(Moments::Several);
    }

    /// The present statement leaves rows without a parent, to be judged when the transaction commits.
    pub fn defer(&self, orphans: Vec<Orphan>) {
        let number = self.done.get() + 1;
        self.orphans.borrow_mut().extend(orphans.into_iter().map(|orphan| (number, orphan)));
    }

    /// The rows that it has left without a parent.
    pub fn orphans(&self) -> Vec<Orphan> {
        self.orphans.borrow().iter().map(|(_, orphan)| orphan.clone()).collect()
    }

    pub fn has_orphans(&self) -> bool {
        !self.orphans.borrow().is_empty()
    }

    /// When the foreign keys are judged that its next statement concerns.
    pub fn judged(&self) -> Judged {
        let judged = self.judged.borrow();
        judged.last().map_or_else(|| Judged::all(When::AsDeclared), |(_, judged)| judged.clone())
    }

    /// `SET CONSTRAINTS`, as the present statement.
    pub fn set_judged(&self, judged: Judged) {
        self.judged.borrow_mut().push((self.done.get() + 1, judged));
    }

    /// Rows and bytes written through other instances, as upper estimates: they tell whether its commit may be large.
    pub fn written(&self) -> (usize, usize) {
        self.written.get()
    }

    pub fn count_written(&self, rows: usize, bytes: usize) {
        let (rows_before, bytes_before) = self.written.get();
        self.written.set((rows_before.saturating_add(rows), bytes_before.saturating_add(bytes)));
    }

    /// A statement is about to be run once more, here or elsewhere.
    pub fn next_attempt(&self) {
        self.attempt.set(self.attempt.get() + 1);
    }
}

/// What a session brings to planning and execution.
#[derive(Clone, Debug)]
pub struct SessionContext {
    pub user: UserId,
    pub superuser: bool,
    pub values: SessionValues,
    /// `search_path`, with `$user` replaced.
    pub search_path: Arc<[String]>,
    /// For functions that read or change settings, see [`super::functions`].
    pub settings: Rc<RefCell<Settings>>,
    /// For a statement that looks at them.
    pub objects: Rc<SessionObjects>,
    /// For `pg_notify`.
    pub channels: Rc<Channels>,
    /// What `nextval` gave it.
    pub sequences: Rc<RefCell<SessionSequences>>,
    /// The session is on another instance: its settings are read here, not changed.
    pub is_elsewhere: bool,
    /// The transaction that its statements belong to; `None`: each is one of its own.
    pub transaction: Option<Rc<Transaction>>,
}

/// What SQL functions say of a session of `user`.
pub fn session_values(user: &Arc<str>, backend_pid: i32, style: &TextStyle) -> SessionValues {
    SessionValues {
        current_user: user.clone(),
        session_user: user.clone(),
        database: DATABASE.into(),
        version: format!("PostgreSQL {SERVER_VERSION}").into(),
        backend_pid,
        style: style.clone(),
    }
}

/// One execution of a statement.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub prepared: &'a Arc<Prepared>,
    /// Values of `$1`…, of the types the plan gives them.
    pub params: &'a [Datum],
    pub context: &'a SessionContext,
    pub interrupt: &'a Interrupt,
}

/// What came of a statement tried without waiting.
#[derive(Debug)]
pub enum Attempt {
    Done(Outcome),
    /// Nothing was done or written; run it with [`Engine::execute`].
    MustWait,
}

/// What came of a statement.
#[derive(Debug)]
pub struct Outcome {
    /// On an error the rows written so far are thrown away.
    pub result: SqlResult<Done>,
    /// Rows, completion and error alike wait for it: an error too may tell of what is not committed.
    pub gate: Option<Gate>,
}

/// A statement that succeeded.
#[derive(Debug, Default)]
pub struct Done {
    pub tag: Tag,
    pub notices: Vec<Notice>,
}

/// What `CommandComplete` says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Tag {
    /// As `SELECT`, `INSERT 0` or `CREATE TABLE`.
    pub words: &'static str,
    /// Rows returned or changed, for the statements that count them.
    pub rows: Option<u64>,
}

impl From<CommandTag> for Tag {
    fn from(tag: CommandTag) -> Tag {
        let (words, rows) = match tag {
            CommandTag::Select(rows) => ("SELECT", Some(rows)),
            CommandTag::Insert(rows) => ("INSERT 0", Some(rows)),
            CommandTag::Update(rows) => ("UPDATE", Some(rows)),
            CommandTag::Delete(rows) => ("DELETE", Some(rows)),
            CommandTag::Merge(rows) => ("MERGE", Some(rows)),
            CommandTag::Explain => ("EXPLAIN", None),
            CommandTag::SetConstraints => ("SET CONSTRAINTS", None),
        };
        Tag { words, rows }
    }
}

/// A message beside the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `WARNING`, `NOTICE` or `INFO`.
    pub severity: &'static str,
    pub message: SqlError,
}

impl Notice {
    pub fn warning(message: SqlError) -> Notice {
        Notice { severity: "WARNING", message }
    }
}

/// Why a running statement should end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// A `CancelRequest`.
    Cancelled,
    /// `statement_timeout`.
    TimedOut,
    /// The server stops.
    Shutdown,
    /// `pg_terminate_backend`.
    Terminated,
    /// Others may have the advisory locks that the session had.
    LocksLost,
    /// The client did not say who it is for too long.
    LoginTimedOut,
    /// `idle_in_transaction_session_timeout`.
    IdleInTransaction,
    /// `idle_session_timeout`.
    IdleSession,
    /// The client is gone.
    Disconnected,
}

impl Reason {
    /// `57014`, `57P01`, `25P03` or `57P05`.
    pub fn error(self) -> SqlError {
        let (state, message) = match self {
            Reason::Cancelled => {
                (SqlState::QueryCanceled, "canceling statement due to user request")
            }
            Reason::TimedOut => {
                (SqlState::QueryCanceled, "canceling statement due to statement timeout")
            }
            Reason::Shutdown | Reason::Terminated => {
                (SqlState::AdminShutdown, "terminating connection due to administrator command")
            }
            Reason::LocksLost => (
                SqlState::AdminShutdown,
                "terminating connection because its advisory locks could not be kept",
            ),
            Reason::LoginTimedOut => {
                (SqlState::QueryCanceled, "canceling authentication due to timeout")
            }
            Reason::IdleInTransaction => (
                SqlState::IdleInTransactionSessionTimeout,
                "terminating connection due to idle-in-transaction timeout",
            ),
            Reason::IdleSession => {
                (SqlState::IdleSessionTimeout, "terminating connection due to idle-session timeout")
            }
            Reason::Disconnected => (SqlState::ConnectionFailure, "connection to client lost"),
        };
        SqlError::new(state, message)
    }
}

/// Whether the statement being run should end; looked at by whoever runs it.
#[derive(Debug, Default)]
pub struct Interrupt {
    reason: Cell<Option<Reason>>,
}

impl Interrupt {
    pub fn reason(&self) -> Option<Reason> {
        self.reason.get()
    }

    /// `Err` with the reason's error, if there is one.
    pub fn check(&self) -> SqlResult<()> {
        self.reason.get().map_or(Ok(()), |reason| Err(reason.error()))
    }

    /// The first reason stays, except that the end of the connection outweighs the others.
    pub fn raise(&self, reason: Reason) {
        if self.reason.get().is_none() || reason == Reason::Disconnected {
            self.reason.set(Some(reason));
        }
    }

    pub(super) fn clear(&self) {
        self.reason.set(None);
    }
}

impl Call<'_> {
    /// Bytes of its text and parameters, about.
    pub fn bytes(&self) -> usize {
        self.prepared.text.len() + self.params.iter().map(Datum::memory_bytes).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_statement_that_is_run_again_may_begin_anywhere() {
        let (group, instance) = (GroupId(2), basalt_base::InstanceId(1));
        let transaction = Transaction::begin(TransactionId { instance, number: 1 }, 0);
        let first_answered = || transaction.progress(group).first_answered;
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.look(group);
        assert_eq!(first_answered(), Some(1));
        transaction.restart_statement();
        assert_eq!(first_answered(), None);
        transaction.next_attempt();
        transaction.advance(group, false);
        let whole = first_answered();
        assert!(whole.is_some());
        // The client has seen the first statement: only who has that one may go on.
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.restart_statement();
        assert_eq!(first_answered(), whole);
    }

    #[test]
    fn what_a_client_has_seen_before_it_went_back_is_not_begun_anew() {
        let (group, instance) = (GroupId(2), basalt_base::InstanceId(1));
        let transaction = Transaction::begin(TransactionId { instance, number: 1 }, 0);
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.advance(group, false);
        transaction.go_back(0);
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.look(GroupId(3));
        transaction.restart_statement();
        assert_eq!(transaction.progress(group).first_answered, Some(1));
        assert_eq!(transaction.progress(GroupId(3)).first_answered, None);
    }
}
