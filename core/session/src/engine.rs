//! The interface between sessions and the database.
//!
//! The instance implements [`Engine`] on top of its replica set, and tests implement it with
//! in-memory rows. A statement is first attempted as a synchronous call ([`Engine::try_execute`]).
//! If this instance leads the shard, that call completes the statement without a future or a copy.
//! Only statements that must wait, for example for a remote leader, a schema change or a lock,
//! become futures.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{
    CatalogVersion, ConstraintId, DatabaseId, GroupId, SqlError, SqlResult, SqlState, TableId,
    Timestamp, TransactionId, TransactionProgress, UserId,
};
use basalt_catalog::access::Required;
use basalt_catalog::databases::DEFAULT_NAME;
use basalt_cluster::draft::Draft;
use basalt_exec::{
    CommandTag, ConstraintMode, ConstraintModes, ConstraintName, DeferredFkCheck, RowSink,
};
use basalt_expr::SessionValues;
use basalt_parser::identifiers::QualifiedName;
use basalt_pgwire::CancelKey;
use basalt_pgwire::replication_command::Command;
use basalt_pgwire::scram::Verifier;
use basalt_plan::Prepared;
use basalt_runtime::{Completion, Mono};
use basalt_sysviews::virtual_table::SessionObjects;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::{Datum, FormatSettings, SqlType};

use super::sequences::SessionSequences;
use super::settings::{SERVER_VERSION, Settings};
use crate::audit::{LoginAttempt, PendingRecord};
use crate::follower_reads::{SessionReads, TransactionFollowers};
use crate::listen_notify::{Channels, Notification};
use crate::output_queue::CommitBarrier;
use crate::replication_client::ReplicationClient;
use crate::routines::{DeferredTriggers, SessionRoutines};

/// The database operations that a session needs.
pub trait Engine: 'static {
    /// Returns the credentials of the user `name`, or `None` if there is no such role.
    fn login(&self, name: &str) -> Option<Credentials>;

    /// Decides whether the client of `attempt` may learn if its password is correct.
    ///
    /// # Errors
    /// Fails with SQLSTATE 28000 if it has failed too often.
    fn check_lockout(&self, attempt: &LoginAttempt<'_>) -> SqlResult<()> {
        let _ = attempt;
        Ok(())
    }

    /// Reports a login that has failed with `error`, or has succeeded for `None`.
    fn login_ended(&self, attempt: &LoginAttempt<'_>, error: Option<&SqlError>) {
        let _ = (attempt, error);
    }

    /// Reports that planning the client's statement `sql` has finally failed with `error`.
    fn planning_failed(&self, context: &SessionContext, sql: &str, error: &SqlError) {
        let _ = (context, sql, error);
    }

    /// Finds the database `name` for a new session of `user`, after waiting for any statement that
    /// copies, renames or drops it. The session must be registered before it waits again. Only the
    /// admin socket passes `None`, for the default database.
    ///
    /// # Errors
    /// Fails with SQLSTATE 3D000 if the database does not exist, or 55000 if it does not accept
    /// connections. Also fails if `interrupt` is raised.
    fn open_database(
        &self,
        user: UserId,
        name: Option<&str>,
        interrupt: &Interrupt,
    ) -> impl Future<Output = SqlResult<SessionDatabase>>;

    /// Decides whether `user`, who has authenticated, may keep the session that it has just opened
    /// in `database`.
    ///
    /// # Errors
    /// Fails with SQLSTATE 28000 if the role may not log in, 42501 if it lacks `CONNECT`, or 53300
    /// if it or the database has too many sessions.
    fn admit(&self, user: UserId, database: DatabaseId) -> impl Future<Output = SqlResult<()>> {
        let _ = (user, database);
        async { Ok(()) }
    }

    /// Decides whether `user` may open a replication connection.
    ///
    /// # Errors
    /// Fails with SQLSTATE 42501 if the role is neither a superuser nor has `REPLICATION`.
    fn admit_replication(&self, user: UserId) -> SqlResult<()> {
        let _ = user;
        Err(SqlError::unsupported("replication"))
    }

    /// Executes a replication command, and writes its reply up to the last `CommandComplete`. As
    /// with [`Engine::execute`], the future is always polled to completion.
    fn replicate(
        &self,
        call: ReplicationCall<'_>,
        client: ReplicationClient<'_>,
    ) -> impl Future<Output = SqlResult<()>> {
        let _ = (call, client);
        async { Err(SqlError::unsupported("replication")) }
    }

    /// Returns the name of a role, or `None` if it does not exist.
    fn role_name(&self, id: UserId) -> Option<String> {
        let _ = id;
        None
    }

    /// Removes the values that `user` may not read from the `error` of a statement that has the
    /// requirements `required` and ran in `database` and `transaction`.
    fn redact(
        &self,
        user: UserId,
        database: DatabaseId,
        transaction: Option<&Transaction>,
        required: &[Required],
        error: SqlError,
    ) -> SqlError {
        let _ = (user, database, transaction, required);
        error
    }

    /// Returns the role that the user `member` assumes with `SET ROLE name`.
    ///
    /// # Errors
    /// Fails with SQLSTATE 22023 if the role does not exist, or 42501 if the user is not a member
    /// of it.
    fn role(&self, context: &SessionContext, member: UserId, name: &str) -> SqlResult<Role> {
        let _ = (context, member, name);
        Err(SqlError::unsupported("SET ROLE to another role"))
    }

    /// Returns the secret from which mock SCRAM salts for nonexistent users are derived. It is the
    /// same on all instances of a cluster and is never revealed.
    fn salt_secret(&self) -> [u8; 32];

    /// Returns a notice to send to each client at login, if any.
    fn login_notice(&self) -> Option<Notice> {
        None
    }

    /// Returns whether this instance is currently not the leader of its replica set.
    fn is_follower(&self) -> bool {
        false
    }

    /// Returns the catalog version that the statements of `context` are currently prepared against.
    fn catalog_version(&self, context: &SessionContext) -> CatalogVersion;

    /// Plans one statement. `types` holds the declared types of its leading parameters, with
    /// `Unknown` for unspecified ones. Implementations should cache plans, because this is called
    /// again whenever a plan becomes stale.
    fn prepare(
        &self,
        context: &SessionContext,
        sql: &str,
        types: &[SqlType],
    ) -> SqlResult<Arc<Prepared>>;

    /// Waits until the local catalog includes every schema change that was committed before this
    /// call. Sessions call it before reporting `cause`, an error that a stale catalog could
    /// explain, and then prepare the statement again.
    ///
    /// # Errors
    /// Fails with SQLSTATE 57P03, with `cause` as its detail, if the latest catalog version cannot
    /// be determined in time. Also fails if `interrupt` is raised.
    fn refresh_catalog<'a>(
        &'a self,
        cause: &'a SqlError,
        interrupt: &'a Interrupt,
    ) -> impl Future<Output = SqlResult<()>> + 'a;

    /// Runs a statement if it can complete without waiting. Its rows are written before the call
    /// returns.
    fn try_execute(&self, call: &Call<'_>, rows: &mut dyn RowSink) -> FastPathResult;

    /// Runs a statement for which `try_execute` returned `MustWait`. The future checks
    /// `call.interrupt` on every poll and stops early if that is still safe. It is always polled to
    /// completion, never dropped.
    fn execute<'a>(
        &'a self,
        call: &'a Call<'a>,
        rows: &'a mut dyn RowSink,
    ) -> impl Future<Output = Outcome> + 'a;

    /// Adds a client's statement to the statistics, and logs it if it turns out to be slow.
    fn record_statement(&self, statement: crate::FinishedStatement<'_>) {
        let _ = statement;
    }

    /// Returns the cluster's value of `log_min_duration_statement`, if it has one.
    fn log_threshold(&self) -> Option<crate::settings::ClusterLogThreshold> {
        None
    }

    /// Starts a multi-statement transaction. No replica set learns of it until its first statement.
    fn begin(&self) -> Transaction;

    /// Commits a transaction if that needs no waiting. The outcome's commit barrier opens once the
    /// commit is durable.
    fn try_commit(&self, transaction: &Transaction) -> FastPathResult;

    /// Commits a transaction for which `try_commit` returned `MustWait`. As with
    /// [`Engine::execute`], the future is always polled to completion.
    fn commit<'a>(
        &'a self,
        transaction: &'a Transaction,
        interrupt: &'a Interrupt,
    ) -> impl Future<Output = Outcome> + 'a;

    /// Runs the foreign key checks that wait for the end of the running `COPY` in `transaction`.
    ///
    /// # Errors
    /// Fails with SQLSTATE 23503 if a row still has no parent.
    fn check_copied_keys(
        &self,
        transaction: &Transaction,
        interrupt: &Interrupt,
    ) -> impl Future<Output = SqlResult<()>> {
        let _ = (transaction, interrupt);
        async { Ok(()) }
    }

    /// Rolls back a transaction, discarding its writes and releasing its locks.
    fn roll_back(&self, transaction: &Transaction);

    /// Makes `transaction`, which has not accessed any rows, read the snapshot that the transaction
    /// `exporter` has exported. Returns `false` if there is no such snapshot.
    ///
    /// # Errors
    /// Fails with SQLSTATE 40001 if a replica set's leader cannot be reached.
    fn import_snapshot(
        &self,
        transaction: &Transaction,
        exporter: TransactionId,
    ) -> impl Future<Output = SqlResult<bool>> {
        let _ = (transaction, exporter);
        async { Ok(false) }
    }

    /// Releases the row locks acquired by the statements that `ROLLBACK TO` has rolled back.
    fn rollback_to_savepoint(&self, transaction: &Transaction) {
        let _ = transaction;
    }

    /// Waits until this instance has completed [`Engine::rollback_to_savepoint`], which continues in
    /// the background if it is large.
    fn wait_for_rollback(&self, transaction: &Transaction) -> impl Future<Output = ()> {
        let _ = transaction;
        async {}
    }

    /// Checks that there is memory for another prepared statement.
    ///
    /// # Errors
    /// Fails with SQLSTATE 53200 if there is not.
    fn admit_prepared(&self) -> SqlResult<()> {
        Ok(())
    }

    /// Returns whether this turn's row budget is used up, so that the next statement must wait for
    /// a later turn.
    fn turn_is_full(&self) -> bool;

    /// Returns a completion that resolves at time `at` or soon after.
    fn timer(&self, at: Mono) -> Completion<()>;

    /// Returns a completion that resolves at time `at`, for use as the timeout of another wait.
    /// Unlike with [`Engine::timer`], the awaiting task does not count as asleep.
    fn deadline(&self, at: Mono) -> Completion<()> {
        self.timer(at)
    }

    /// Returns the monotonic time of the current turn.
    fn now(&self) -> Mono;

    /// Returns the wall-clock time of the current turn, in microseconds since 2000-01-01 UTC.
    fn wall(&self) -> i64;

    /// Returns a nonzero position in the order of advisory lock acquisitions. A savepoint stores
    /// it, so that `ROLLBACK TO` can release the locks acquired later.
    fn locks_mark(&self) -> u64 {
        1
    }

    /// Locks `table` in `mode` until the transaction of `context` ends. Returns `false` if the lock
    /// is unavailable and `wait` is `NoWait`.
    ///
    /// # Errors
    /// Fails with SQLSTATE 40P01 (deadlock) or 55P03 (lock timeout), or if `interrupt` is raised.
    fn lock_table(
        &self,
        context: &SessionContext,
        table: TableId,
        mode: TableLockMode,
        wait: LockWait,
        interrupt: &Interrupt,
    ) -> impl Future<Output = SqlResult<bool>> {
        let _ = (context, table, mode, wait, interrupt);
        async { Ok(true) }
    }

    /// Releases the advisory locks of session `pid` that `end` selects. The end of the session also
    /// drops its temporary replication slots.
    fn release_locks(&self, pid: i32, end: LockReleaseScope) -> impl Future<Output = ()> {
        let _ = (pid, end);
        async {}
    }

    /// Prepares the instance for notifications from the session that owns `channels`. It must
    /// succeed before that session first notifies.
    fn admit_sender(
        &self,
        channels: &Channels,
        interrupt: &Interrupt,
    ) -> impl Future<Output = SqlResult<()>> {
        let _ = (channels, interrupt);
        async { Ok(()) }
    }

    /// Delivers notifications to all listening sessions in the cluster.
    fn notify(&self, notifications: Vec<Notification>) -> impl Future<Output = ()> {
        let _ = notifications;
        async {}
    }

    /// Terminates all listening sessions in the cluster, because a transaction that may have
    /// committed could not send its notifications.
    fn lose_notifications(&self) {}

    /// Forwards a cancel request to the instance that hosts the session identified by `key`.
    fn forward_cancel(&self, key: CancelKey) -> impl Future<Output = ()>;
}

/// The wait policy for a lock request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockWait {
    NoWait,
    /// Waits up to the given timeout, or indefinitely if `None`.
    AtMost(Option<Duration>),
}

/// The scope of the advisory locks to release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockReleaseScope {
    /// Transaction-level locks acquired after the given [mark](Engine::locks_mark). A mark of 0
    /// selects all of them.
    Transaction {
        after_mark: u64,
    },
    /// Session-level locks, released by `DISCARD ALL`.
    Discarded,
    Session,
}

/// Returns whether a planning error could be caused by a stale catalog, such as an undefined table
/// or schema, or a literal of the wrong type.
pub fn depends_on_schema(error: &SqlError) -> bool {
    let class = &error.state.code()[..2];
    error.state != SqlState::SyntaxError && matches!(class, "22" | "2B" | "3D" | "3F" | "42" | "55")
}

/// The catalog information about a user that is needed at login.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub id: UserId,
    pub superuser: bool,
    /// The password verifier. If `None`, the user has no password or it has expired, and
    /// password authentication always fails.
    pub verifier: Option<Verifier>,
}

/// The database of a new session.
#[derive(Clone, Debug)]
pub struct SessionDatabase {
    pub id: DatabaseId,
    pub name: Arc<str>,
    /// The defaults for the database and the user, as name-value pairs like those in the startup
    /// packet.
    pub settings: Vec<(String, String)>,
}

/// The role whose privileges apply to a session's statements.
#[derive(Clone, Copy, Debug)]
pub struct Role {
    pub id: UserId,
    pub superuser: bool,
}

impl Role {
    /// A role without any privileges, used when the current role has been dropped.
    pub const UNPRIVILEGED: Role = Role { id: UserId(0), superuser: false };
}

/// A deferred foreign key that was violated when a schema change discarded its pending checks.
#[derive(Clone, Debug)]
pub struct ViolatedKey {
    /// The referencing table.
    pub table: TableId,
    pub key: ConstraintId,
    /// The context for the validating query. Its transaction is kept in `transaction` instead,
    /// because that transaction owns this value.
    pub context: SessionContext,
    pub transaction: Weak<Transaction>,
}

/// The session-side state of a multi-statement transaction.
#[derive(Debug)]
pub struct Transaction {
    id: TransactionId,
    /// The start time, in microseconds since 2000-01-01.
    began: i64,
    /// The number of statements that have completed and were not rolled back.
    completed_statements: Cell<u64>,
    /// The sequence number of the latest attempt to run a statement. It increases with every
    /// execution or retry, so that leaders can recognize stale requests.
    attempt: Cell<u64>,
    /// The number of the first attempt of the current statement.
    statement_first_attempt: Cell<u64>,
    /// The half-open range of attempt numbers whose reads must be ignored, because their statement
    /// was restarted before the client saw any result.
    void_attempts: Cell<(u64, u64)>,
    reads: Cell<ReadConsistency>,
    is_read_committed: Cell<bool>,
    /// Whether consecutive statements at READ COMMITTED share one global snapshot, because they
    /// implement a single statement of the client.
    shares_snapshot: Cell<bool>,
    /// Upper estimates of the rows and bytes written through other instances.
    written: Cell<(usize, usize)>,
    /// Whether the transaction also involves other replica sets. Set only when it is reconstructed
    /// from a request by [`Transaction::from_progress`], which knows just one participant.
    has_other_participants: Cell<bool>,
    /// The transaction's state on each participant.
    participants: RefCell<BTreeMap<GroupId, ParticipantState>>,
    /// The replica sets that were sent a request and may hold state for the transaction, whether or
    /// not they responded.
    contacted: RefCell<BTreeSet<GroupId>>,
    /// Foreign key checks deferred to commit, each with the number of the statement that deferred
    /// it. Used only if the data spans several replica sets.
    deferred_checks: RefCell<Vec<(u64, DeferredFkCheck)>>,
    /// The foreign keys to validate at commit, each with the number of the statement that added it.
    violated_keys: RefCell<Vec<(u64, ViolatedKey)>>,
    /// The history of `SET CONSTRAINTS` modes, each with the number of the statement after which it
    /// applies.
    constraint_modes: RefCell<Vec<(u64, ConstraintModes)>>,
    /// Whether a `COPY FROM` is running.
    is_copying: Cell<bool>,
    /// The number of the first statement that locked rows, if any.
    first_locking_statement: Cell<Option<u64>>,
    /// The replica set that executed the last completed statement, if there was only one.
    last_executor: Cell<Option<GroupId>>,
    /// The highest clock that a participant has reported. The transaction's stamp must exceed it.
    clock: Cell<Timestamp>,
    /// The uncommitted catalog changes, from the first statement that makes one.
    pub draft: RefCell<Option<Box<Draft>>>,
    /// The definitions that the transaction has used, if it is serializable.
    pub definitions: RefCell<Option<basalt_plan::definition_reads::TransactionDefinitions>>,
    /// The IDs of the storage that table rewrites have filled, even if they were rolled back.
    pub rewritten_storage: RefCell<BTreeSet<TableId>>,
    pub followers: RefCell<TransactionFollowers>,
    pub routines: Cell<RoutineState>,
    /// The number of function calls whose effects outlast a rollback, such as `setval` and the
    /// acquisition of a session-level advisory lock.
    pub lasting_calls: Cell<u64>,
    pub deferred_triggers: RefCell<DeferredTriggers>,
    /// The audit records that await the commit, each with the number of its statement.
    pub audit_records: RefCell<Vec<(u64, PendingRecord)>>,
}

/// The state that the procedures running in a transaction share.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoutineState {
    /// The number of calls in progress of procedures in SQL or in plugins.
    pub depth: u32,
    /// The number of other routines around the latest of those calls, and how many are triggers.
    pub outer_calls: u32,
    pub outer_triggers: u32,
    /// Whether all deferred triggers are due.
    pub is_committing: bool,
    /// Whether the transaction is read-only, even for code that runs with other settings.
    pub is_read_only: bool,
    /// Whether a statement may have had an effect that a rollback does not undo.
    pub has_side_effects: bool,
}

/// The consistency of a transaction's reads across replica sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ReadConsistency {
    /// The reads may reflect different points in time.
    #[default]
    Unverified,
    /// The reads so far reflect one point in time, but the next statement may not.
    Consistent,
    /// All past and future reads come from one global snapshot.
    GlobalSnapshot,
}

/// A transaction's state on one participating replica set.
#[derive(Clone, Debug, Default)]
struct ParticipantState {
    /// The number of the first statement attempt that the participant responded to. Its leader uses
    /// this to detect transaction state that was lost and recreated by a later request.
    first_answered: Option<u64>,
    /// The numbers of the statements that the participant executed, each with whether it or an
    /// earlier one may have written.
    statements: Vec<(u64, bool)>,
    /// Whether the replica set joined before the current statement. Maintained only at READ
    /// COMMITTED.
    is_established: bool,
}

impl ParticipantState {
    fn has_written(&self) -> bool {
        self.statements.last().is_some_and(|(_, wrote)| *wrote)
    }
}

/// An attempt number that is never used, because attempts are numbered from 1.
const NO_ATTEMPT: u64 = 0;

impl Transaction {
    /// Creates a new transaction. `began` is its start time in microseconds since 2000-01-01.
    pub fn begin(id: TransactionId, began: i64) -> Transaction {
        Transaction {
            id,
            began,
            completed_statements: Cell::new(0),
            attempt: Cell::new(0),
            statement_first_attempt: Cell::new(0),
            void_attempts: Cell::default(),
            reads: Cell::default(),
            is_read_committed: Cell::new(false),
            shares_snapshot: Cell::new(false),
            written: Cell::default(),
            has_other_participants: Cell::new(false),
            participants: RefCell::default(),
            contacted: RefCell::default(),
            deferred_checks: RefCell::default(),
            violated_keys: RefCell::default(),
            constraint_modes: RefCell::default(),
            is_copying: Cell::new(false),
            first_locking_statement: Cell::default(),
            last_executor: Cell::default(),
            clock: Cell::default(),
            draft: RefCell::default(),
            definitions: RefCell::default(),
            followers: RefCell::default(),
            rewritten_storage: RefCell::default(),
            routines: Cell::default(),
            lasting_calls: Cell::new(0),
            deferred_triggers: RefCell::default(),
            audit_records: RefCell::default(),
        }
    }

    /// Reconstructs a transaction on replica set `group` from `progress`, the summary of its
    /// statements and attempts that the client's instance sends with each request. The result has
    /// `group` as its only known participant.
    pub fn from_progress(group: GroupId, progress: TransactionProgress) -> Transaction {
        let transaction = Transaction::begin(progress.id, progress.began);
        transaction.completed_statements.set(progress.completed_statements);
        transaction.attempt.set(progress.attempt);
        transaction.void_attempts.set(progress.void_attempts);
        transaction.has_other_participants.set(progress.has_other_participants);
        transaction.is_read_committed.set(progress.is_read_committed);
        if progress.has_global_snapshot {
            transaction.take_global_snapshot();
        }
        let last = (progress.last_statement > 0)
            .then_some((progress.last_statement, progress.has_written));
        let (first_answered, statements) = (progress.first_answered, last.into_iter().collect());
        transaction
            .participants
            .borrow_mut()
            .insert(group, ParticipantState { first_answered, statements, is_established: true });
        transaction
    }

    pub fn id(&self) -> TransactionId {
        self.id
    }

    /// Returns the start time, in microseconds since 2000-01-01.
    pub fn began(&self) -> i64 {
        self.began
    }

    /// Returns the number of statements that have completed and were not rolled back.
    pub fn completed_statements(&self) -> u64 {
        self.completed_statements.get()
    }

    /// Returns the summary of the transaction's statements and attempts that accompanies each
    /// request to replica set `group`, whose leader uses it to detect stale requests, rollbacks and
    /// lost state.
    pub fn progress(&self, group: GroupId) -> TransactionProgress {
        let parts = self.participants.borrow();
        let part = parts.get(&group);
        TransactionProgress {
            id: self.id,
            began: self.began,
            completed_statements: self.completed_statements.get(),
            last_statement: part
                .and_then(|part| part.statements.last())
                .map_or(0, |(last, _)| *last),
            attempt: self.attempt.get(),
            first_answered: match part {
                None if self.reads.get() == ReadConsistency::GlobalSnapshot => Some(NO_ATTEMPT),
                _ => part.and_then(|part| part.first_answered),
            },
            void_attempts: self.void_attempts.get(),
            has_written: part.is_some_and(ParticipantState::has_written),
            has_other_participants: self.has_other_participants.get()
                || parts.keys().any(|other| *other != group),
            is_read_committed: self.is_read_committed.get(),
            has_global_snapshot: self.has_global_snapshot(),
        }
    }

    /// Returns whether the transaction runs at READ COMMITTED instead of SERIALIZABLE.
    pub fn is_read_committed(&self) -> bool {
        self.is_read_committed.get()
    }

    /// Sets the isolation level for a statement that is about to run. The level must not change
    /// after the first query.
    pub fn enter_statement(&self, is_read_committed: bool) {
        self.is_read_committed.set(is_read_committed);
        if is_read_committed {
            self.participants.borrow_mut().values_mut().for_each(|part| part.is_established = true);
        }
    }

    /// Removes the participants that joined during the last statement, which was a query at READ
    /// COMMITTED that locked nothing. The transaction no longer depends on them, so it survives
    /// their leader changes and commits without them.
    pub fn forget_new_participants(&self) {
        // Even a query installs the definitions of a draft, which later statements rely on.
        if self.has_global_snapshot() || self.has_draft() {
            return;
        }
        self.participants.borrow_mut().retain(|group, part| {
            if !part.is_established {
                self.record_request(*group);
            }
            part.is_established || part.has_written()
        });
    }

    /// Removes the participants that joined only for a statement that was then restarted. After a
    /// bucket has moved, they may not be needed again and may even leave the cluster.
    pub fn forget_unused_participants(&self) {
        if self.has_global_snapshot() || self.has_draft() {
            return;
        }
        self.participants.borrow_mut().retain(|group, part| {
            self.record_request(*group);
            part.first_answered.is_some() || !part.statements.is_empty()
        });
    }

    /// Returns the replica sets that may hold state for the transaction but are not participants.
    pub fn bystanders(&self) -> Vec<GroupId> {
        let (contacted, parts) = (self.contacted.borrow(), self.participants.borrow());
        contacted.iter().copied().filter(|group| !parts.contains_key(group)).collect()
    }

    /// Makes the following statements at READ COMMITTED share one global snapshot or, with `false`,
    /// ends the sharing.
    pub fn set_shares_snapshot(&self, shares: bool) {
        self.shares_snapshot.set(shares);
        self.drop_global_snapshot();
    }

    /// Returns whether the next statement must take a global snapshot and leave it in place for the
    /// statements that [share](Transaction::set_shares_snapshot) it.
    pub fn needs_shared_snapshot(&self) -> bool {
        self.shares_snapshot.get() && !self.has_global_snapshot()
    }

    /// Returns the participating replica sets, each with whether it may have writes.
    pub fn participants(&self) -> Vec<(GroupId, bool)> {
        self.participants
            .borrow()
            .iter()
            .map(|(group, part)| (*group, part.has_written()))
            .collect()
    }

    pub fn has_participant(&self, group: GroupId) -> bool {
        self.participants.borrow().contains_key(&group)
    }

    /// Records that a request is being sent to `group`, which may then hold state for the
    /// transaction even if it never responds.
    pub fn record_request(&self, group: GroupId) {
        self.contacted.borrow_mut().insert(group);
    }

    /// Returns the replica sets whose leaders must be notified of the transaction's outcome.
    pub fn involved(&self) -> BTreeSet<GroupId> {
        let answered = self.participants.borrow().keys().copied().collect();
        let mut involved = &*self.contacted.borrow() | &answered;
        involved.retain(|group| !self.followers.borrow().bypasses_leader(*group));
        involved
    }

    /// Returns whether no replica set other than `group` may hold state for the transaction.
    pub fn involves_only(&self, group: GroupId) -> bool {
        let (contacted, parts) = (self.contacted.borrow(), self.participants.borrow());
        contacted.iter().chain(parts.keys()).all(|other| *other == group)
    }

    /// Lets the transaction use followers whenever the running statement of `context` may.
    pub fn allow_followers(&self, context: &SessionContext) {
        self.followers.borrow_mut().session = Some(context.reads.clone());
    }

    /// Returns whether the transaction has started to change the catalog.
    pub fn has_draft(&self) -> bool {
        self.draft.borrow().is_some()
    }

    /// Returns whether the transaction may have written on any participant.
    pub fn has_written(&self) -> bool {
        self.participants.borrow().values().any(ParticipantState::has_written)
    }

    /// Returns whether the transaction may have modified rows or the catalog.
    pub fn has_changed_database(&self) -> bool {
        self.has_written() || self.draft.borrow().is_some()
    }

    /// Records a successful statement that ran only on `group`. `wrote` is whether it may have
    /// modified rows.
    pub fn advance(&self, group: GroupId, wrote: bool) {
        self.record_execution(group, wrote);
        self.next_statement();
        self.last_executor.set(Some(group));
    }

    /// Returns the replica set that executed the last completed statement, or `None` if the
    /// statement was distributed.
    pub fn last_executor(&self) -> Option<GroupId> {
        self.last_executor.get()
    }

    /// Records that the current statement executed on replica set `group`, and possibly modified
    /// rows there if `wrote` is set. The statement may also execute on other replica sets.
    pub fn record_execution(&self, group: GroupId, wrote: bool) {
        self.record_response(group);
        let number = self.completed_statements.get() + 1;
        let mut parts = self.participants.borrow_mut();
        let part = parts.entry(group).or_default();
        part.statements.push((number, wrote || part.has_written()));
    }

    /// Records that the current statement succeeded on all its participants.
    pub fn next_statement(&self) {
        self.last_executor.set(None);
        self.completed_statements.set(self.completed_statements.get() + 1);
    }

    /// Records that `group` responded to a statement, even if with an error. The rows that it read
    /// may reflect a different point in time than earlier reads.
    pub fn record_response(&self, group: GroupId) {
        if self.reads.get() == ReadConsistency::Consistent {
            self.reads.set(ReadConsistency::Unverified);
        }
        let attempt = self.attempt.get();
        let parts = &mut *self.participants.borrow_mut();
        parts.entry(group).or_default().first_answered.get_or_insert(attempt);
    }

    /// Rolls back to the state after the first `done` statements, and invalidates any request still
    /// in flight.
    pub fn roll_back_to(&self, done: u64) {
        assert!(done <= self.completed_statements.get(), "cannot roll back to a future statement");
        self.completed_statements.set(done);
        self.draft.borrow_mut().iter_mut().for_each(|draft| draft.roll_back_to(done));
        for part in self.participants.borrow_mut().values_mut() {
            part.statements
                .truncate(part.statements.partition_point(|(number, _)| *number <= done));
        }
        self.deferred_triggers.borrow_mut().roll_back_to(done);
        self.audit_records.borrow_mut().retain(|(number, _)| *number <= done);
        self.deferred_checks.borrow_mut().retain(|(number, _)| *number <= done);
        self.violated_keys.borrow_mut().retain(|(number, _)| *number <= done);
        self.constraint_modes.borrow_mut().retain(|(number, _)| *number <= done);
        self.first_locking_statement
            .set(self.first_locking_statement.get().filter(|number| *number <= done));
        self.next_attempt();
    }

    /// Marks the next attempt as the first attempt of a statement that may be
    /// [restarted](Transaction::restart_statement).
    pub fn begin_statement(&self) {
        self.statement_first_attempt.set(self.attempt.get() + 1);
    }

    /// Restarts the current statement, discarding its reads and writes. The client has not seen any
    /// of them.
    pub fn restart_statement(&self) {
        self.roll_back_to(self.completed_statements.get());
        let from = self.statement_first_attempt.get();
        self.void_attempts.set((from, self.attempt.get()));
        // The client has seen nothing from participants that joined during this statement, so a new
        // leader may start them again.
        for part in self.participants.borrow_mut().values_mut() {
            part.first_answered.take_if(|first| *first >= from);
        }
    }

    /// Records that the last statement locked rows, which the client relies on until the
    /// transaction ends.
    pub fn record_row_locks(&self) {
        self.first_locking_statement
            .set(self.first_locking_statement.get().or(Some(self.completed_statements.get())));
    }

    /// Returns whether any statement that was not rolled back has locked rows.
    pub fn has_locked(&self) -> bool {
        self.first_locking_statement.get().is_some()
    }

    /// Returns whether all reads reflect one point in time, in which case a read-only transaction
    /// needs no validation.
    pub fn has_consistent_reads(&self) -> bool {
        self.reads.get() != ReadConsistency::Unverified
    }

    /// Records that all reads so far reflect one point in time.
    pub fn mark_reads_consistent(&self) {
        if self.reads.get() == ReadConsistency::Unverified {
            self.reads.set(ReadConsistency::Consistent);
        }
    }

    /// Records that the transaction reads from a global snapshot from now on.
    pub fn take_global_snapshot(&self) {
        self.reads.set(ReadConsistency::GlobalSnapshot);
    }

    /// Returns whether the transaction reads a global snapshot.
    pub fn has_global_snapshot(&self) -> bool {
        self.reads.get() == ReadConsistency::GlobalSnapshot
    }

    /// Returns whether a statement on `group` must be validated against the transaction's reads on
    /// other replica sets before its result is sent.
    pub fn needs_validation_after(&self, group: GroupId) -> bool {
        !self.has_global_snapshot()
            && self.participants.borrow().keys().any(|other| *other != group)
    }

    /// Abandons the global snapshot, if any, so that a new one can be taken, possibly over
    /// different replica sets.
    pub fn drop_global_snapshot(&self) {
        self.reads.set(ReadConsistency::Unverified);
    }

    /// Defers foreign key checks of the current statement until commit.
    pub fn defer(&self, checks: Vec<DeferredFkCheck>) {
        let number = self.completed_statements.get() + 1;
        self.deferred_checks.borrow_mut().extend(checks.into_iter().map(|check| (number, check)));
    }

    /// Returns the foreign key checks deferred until commit.
    pub fn deferred_checks(&self) -> Vec<DeferredFkCheck> {
        self.deferred_checks.borrow().iter().map(|(_, check)| check.clone()).collect()
    }

    /// Requires all rows to satisfy `key` at commit, unless the current statement is rolled back.
    pub fn defer_validation(&self, key: ViolatedKey) {
        self.violated_keys.borrow_mut().push((self.completed_statements.get() + 1, key));
    }

    /// Returns the foreign keys whose validation is deferred until commit.
    pub fn violated_keys(&self) -> Vec<ViolatedKey> {
        self.violated_keys.borrow().iter().map(|(_, key)| key.clone()).collect()
    }

    pub fn has_deferred_checks(&self) -> bool {
        !self.deferred_checks.borrow().is_empty()
    }

    /// Returns the constraint modes (immediate or deferred) that apply to the next statement.
    pub fn constraint_modes(&self) -> ConstraintModes {
        let modes = self.constraint_modes.borrow();
        let modes = modes.last().map_or_else(
            || ConstraintModes::all(ConstraintMode::AsDeclared),
            |(_, modes)| modes.clone(),
        );
        ConstraintModes { is_copy_batch: self.is_copying.get(), ..modes }
    }

    /// Marks the following statements as the batches of one `COPY FROM`.
    pub fn begin_copy(&self) {
        self.is_copying.set(true);
    }

    /// Returns whether any foreign key check waits for the end of the running `COPY`.
    pub fn has_copy_checks(&self) -> bool {
        self.deferred_checks.borrow().iter().any(|(_, check)| check.ends_with_copy)
    }

    /// Ends a `COPY FROM`, and discards the checks that have waited for its end.
    pub fn end_copy(&self) {
        self.is_copying.set(false);
        self.deferred_checks.borrow_mut().retain(|(_, check)| !check.ends_with_copy);
    }

    /// Returns whether `prepared` may leave foreign key checks to the end of a running `COPY`.
    pub fn defers_keys_to_copy(&self, prepared: &Prepared) -> bool {
        prepared.foreign_keys.as_ref().filter(|_| self.is_copying.get()).is_some_and(|plan| {
            let modes = self.constraint_modes();
            plan.keys.iter().any(|key| modes.waits_for_copy(plan, key))
        })
    }

    /// Records that the last completed statement was a `SET CONSTRAINTS` of `names`, or of all
    /// constraints if there are none.
    pub fn set_constraints(&self, names: &[QualifiedName], is_deferred: bool) {
        let name = |name: &QualifiedName| ConstraintName {
            schema: name.schema.clone(),
            name: name.name.clone(),
        };
        let mode = if is_deferred { ConstraintMode::Deferred } else { ConstraintMode::Immediate };
        let modes = self.constraint_modes().set(names.iter().map(name).collect(), mode);
        self.constraint_modes.borrow_mut().push((self.completed_statements.get(), modes));
    }

    /// Returns upper estimates of the rows and bytes written through other instances, which
    /// indicate whether the commit may be large.
    pub fn written(&self) -> (usize, usize) {
        self.written.get()
    }

    pub fn count_written(&self, rows: usize, bytes: usize) {
        let (rows_before, bytes_before) = self.written.get();
        self.written.set((rows_before.saturating_add(rows), bytes_before.saturating_add(bytes)));
    }

    /// Returns the highest clock that a participant has reported.
    pub fn clock(&self) -> Timestamp {
        self.clock.get()
    }

    /// Records the clock that a participant has reported.
    pub fn observe_clock(&self, clock: Timestamp) {
        self.clock.set(self.clock.get().max(clock));
    }

    /// Advances the attempt number before a statement is run or retried on any instance.
    pub fn next_attempt(&self) {
        self.attempt.set(self.attempt.get() + 1);
    }
}

/// The session state that planning and execution need.
#[derive(Clone, Debug)]
pub struct SessionContext {
    pub user: UserId,
    pub superuser: bool,
    /// The database, whose name is in `values`.
    pub database: DatabaseId,
    pub values: SessionValues,
    /// `search_path`, with `$user` replaced.
    pub search_path: Arc<[String]>,
    /// The session's settings, for SQL functions that read or change them.
    pub settings: Rc<RefCell<Settings>>,
    /// The session's prepared statements and cursors, filled in for statements that query them.
    pub objects: Rc<SessionObjects>,
    /// The `LISTEN`/`NOTIFY` state, for `pg_notify`.
    pub channels: Rc<Channels>,
    /// The sequence values for `currval` and `lastval`.
    pub sequences: Rc<RefCell<SessionSequences>>,
    pub reads: Rc<SessionReads>,
    pub routines: Rc<SessionRoutines>,
    /// Whether the session is on another instance, which must be told of any changes to this copy.
    pub is_remote: bool,
    /// The start time of the client's statement, in microseconds since 2000-01-01 UTC, or `None`
    /// outside a routine.
    pub statement_time: Option<i64>,
    /// The current multi-statement transaction, or `None` if each statement commits by itself.
    pub transaction: Option<Rc<Transaction>>,
}

impl SessionContext {
    /// Adds `change` to the [`Transaction::lasting_calls`] of the current transaction, if any.
    pub fn count_lasting_calls(&self, change: i64) {
        if let Some(transaction) = &self.transaction {
            transaction.lasting_calls.update(|count| count.saturating_add_signed(change));
        }
    }

    /// Creates the context of statements that run as `user` without a client. It is in the default
    /// database, and has no search path and no transaction.
    pub fn detached(user: UserId, values: SessionValues, settings: Settings) -> SessionContext {
        SessionContext {
            user,
            superuser: false,
            database: DatabaseId::DEFAULT,
            values,
            search_path: Arc::new([]),
            settings: Rc::new(RefCell::new(settings)),
            objects: Rc::default(),
            channels: Rc::default(),
            sequences: Rc::default(),
            reads: Rc::default(),
            routines: Rc::default(),
            is_remote: false,
            statement_time: None,
            transaction: None,
        }
    }
}

/// Returns the values of session information functions, such as `current_user`, for a new session
/// of `user` in the default database.
pub fn session_values(user: &Arc<str>, backend_pid: i32, style: &FormatSettings) -> SessionValues {
    SessionValues {
        current_user: user.clone(),
        session_user: user.clone(),
        database: DEFAULT_NAME.into(),
        version: format!("PostgreSQL {SERVER_VERSION}").into(),
        backend_pid,
        style: style.clone(),
        style_changes: Default::default(),
    }
}

/// The inputs for one execution of a statement.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub prepared: &'a Arc<Prepared>,
    /// The values of `$1`, `$2`, …, with the types that the plan expects.
    pub params: &'a [Datum],
    pub context: &'a SessionContext,
    pub interrupt: &'a Interrupt,
}

/// The inputs for one replication command.
pub struct ReplicationCall<'a> {
    pub command: &'a Command,
    pub context: &'a SessionContext,
    /// The transaction that must read the state at the start of a new slot.
    pub snapshot: Option<&'a Transaction>,
    /// The identifier with which other sessions import that snapshot, if it is exported.
    pub snapshot_name: Option<String>,
    pub interrupt: &'a Interrupt,
}

/// The result of trying to run a statement without waiting.
#[derive(Debug)]
pub enum FastPathResult {
    Done(Outcome),
    /// The statement must wait and has had no effect. Run it with [`Engine::execute`].
    MustWait,
}

/// The outcome of a statement.
#[derive(Debug)]
pub struct Outcome {
    /// The statement's result. On error, any rows already written are discarded.
    pub result: SqlResult<CommandCompletion>,
    /// The commit barrier that holds back the reply, if any. It also applies to errors, because an
    /// error can reveal uncommitted data.
    pub barrier: Option<CommitBarrier>,
}

/// The command tag and notices of a successful statement.
#[derive(Debug, Default)]
pub struct CommandCompletion {
    pub tag: Tag,
    pub notices: Vec<Notice>,
}

/// The contents of a `CommandComplete` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Tag {
    /// The command name, such as `SELECT`, `INSERT 0` or `CREATE TABLE`.
    pub command: &'static str,
    /// The number of rows returned or affected, for commands that report one.
    pub rows: Option<u64>,
}

impl From<CommandTag> for Tag {
    fn from(tag: CommandTag) -> Tag {
        let (command, rows) = match tag {
            CommandTag::Select(rows) => ("SELECT", Some(rows)),
            CommandTag::Insert(rows) => ("INSERT 0", Some(rows)),
            CommandTag::Update(rows) => ("UPDATE", Some(rows)),
            CommandTag::Delete(rows) => ("DELETE", Some(rows)),
            CommandTag::Merge(rows) => ("MERGE", Some(rows)),
            CommandTag::Explain => ("EXPLAIN", None),
            CommandTag::SetConstraints => ("SET CONSTRAINTS", None),
        };
        Tag { command, rows }
    }
}

/// A notice or warning sent to the client in addition to a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `WARNING`, `NOTICE`, `INFO`, `LOG` or `DEBUG`.
    pub severity: &'static str,
    pub message: SqlError,
}

impl Notice {
    pub fn warning(message: SqlError) -> Notice {
        Notice { severity: "WARNING", message }
    }

    /// Creates a message that the client has asked for, which `client_min_messages` never hides.
    pub fn info(message: String) -> Notice {
        Notice { severity: "INFO", message: SqlError::new(SqlState::SuccessfulCompletion, message) }
    }
}

/// The reason for interrupting a statement or session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InterruptReason {
    /// A `CancelRequest` was received.
    Cancelled,
    /// `statement_timeout` expired.
    TimedOut,
    /// The server is shutting down.
    Shutdown,
    /// The session was terminated, for example by `pg_terminate_backend`.
    Terminated,
    /// The session's database was dropped, or a restore replaced it.
    DatabaseDropped,
    /// The session's advisory locks were lost and may now be held by other sessions.
    LocksLost,
    /// The session listens on a channel and may have missed a notification.
    NotificationsLost,
    /// The client did not authenticate in time.
    LoginTimedOut,
    /// `idle_in_transaction_session_timeout` expired.
    IdleInTransaction,
    /// `idle_session_timeout` expired.
    IdleSession,
    /// The client disconnected.
    Disconnected,
}

impl InterruptReason {
    /// Returns the error to report: SQLSTATE 57014, 57P01, 25P03, 57P05 or 08006.
    pub fn error(self) -> SqlError {
        let (state, message) = match self {
            InterruptReason::Cancelled => {
                (SqlState::QueryCanceled, "canceling statement due to user request")
            }
            InterruptReason::TimedOut => {
                (SqlState::QueryCanceled, "canceling statement due to statement timeout")
            }
            InterruptReason::Shutdown | InterruptReason::Terminated => {
                (SqlState::AdminShutdown, "terminating connection due to administrator command")
            }
            InterruptReason::DatabaseDropped => (
                SqlState::AdminShutdown,
                "terminating connection because its database was dropped or replaced by a restore",
            ),
            InterruptReason::LocksLost => (
                SqlState::AdminShutdown,
                "terminating connection because its advisory locks could not be kept",
            ),
            InterruptReason::NotificationsLost => (
                SqlState::AdminShutdown,
                "terminating connection because it may have missed notifications",
            ),
            InterruptReason::LoginTimedOut => {
                (SqlState::QueryCanceled, "canceling authentication due to timeout")
            }
            InterruptReason::IdleInTransaction => (
                SqlState::IdleInTransactionSessionTimeout,
                "terminating connection due to idle-in-transaction timeout",
            ),
            InterruptReason::IdleSession => {
                (SqlState::IdleSessionTimeout, "terminating connection due to idle-session timeout")
            }
            InterruptReason::Disconnected => {
                (SqlState::ConnectionFailure, "connection to client lost")
            }
        };
        SqlError::new(state, message)
    }
}

/// A session's interrupt flag, which the code that executes a statement polls.
#[derive(Debug, Default)]
pub struct Interrupt {
    reason: Cell<Option<InterruptReason>>,
}

impl Interrupt {
    pub fn reason(&self) -> Option<InterruptReason> {
        self.reason.get()
    }

    /// Returns the interrupt's error if one has been raised.
    pub fn check(&self) -> SqlResult<()> {
        self.reason.get().map_or(Ok(()), |reason| Err(reason.error()))
    }

    /// Raises an interrupt. The first reason is kept, except that `Disconnected` overrides any
    /// other.
    pub fn raise(&self, reason: InterruptReason) {
        if self.reason.get().is_none() || reason == InterruptReason::Disconnected {
            self.reason.set(Some(reason));
        }
    }

    pub(super) fn clear(&self) {
        self.reason.set(None);
    }
}

impl Call<'_> {
    /// Returns the approximate size of the statement text and parameters, in bytes.
    pub fn bytes(&self) -> usize {
        self.prepared.text.len() + self.params.iter().map(Datum::memory_bytes).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_first_statement_may_run_on_any_leader() {
        let (group, instance) = (GroupId(2), basalt_base::InstanceId(1));
        let transaction = Transaction::begin(TransactionId { instance, number: 1 }, 0);
        let first_answered = || transaction.progress(group).first_answered;
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.record_response(group);
        assert_eq!(first_answered(), Some(1));
        transaction.restart_statement();
        assert_eq!(first_answered(), None);
        transaction.next_attempt();
        transaction.advance(group, false);
        let whole = first_answered();
        assert!(whole.is_some());
        // The client has seen the first statement's result, so only the leader that executed it may
        // continue.
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.restart_statement();
        assert_eq!(first_answered(), whole);
    }

    #[test]
    fn participant_seen_before_a_rollback_is_not_restarted() {
        let (group, instance) = (GroupId(2), basalt_base::InstanceId(1));
        let transaction = Transaction::begin(TransactionId { instance, number: 1 }, 0);
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.advance(group, false);
        transaction.roll_back_to(0);
        transaction.begin_statement();
        transaction.next_attempt();
        transaction.record_response(GroupId(3));
        transaction.restart_statement();
        assert_eq!(transaction.progress(group).first_answered, Some(1));
        assert_eq!(transaction.progress(GroupId(3)).first_answered, None);
    }
}
