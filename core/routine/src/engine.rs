//! The interface between user code and its instance.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{
    BucketId, DatabaseId, GroupId, InstanceId, SqlError, SqlResult, TransactionId, UserId,
};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::RingState;
use basalt_exec::{Budget, Memory, Slice};
use basalt_expr::EvalContext;
use basalt_expr::function::Function;
use basalt_fiber::StackPool;
use basalt_fiber::preemption::{Reservation, Usage};
use basalt_plan::Prepared;
use basalt_plan::definition_reads::DefinitionReads;
use basalt_runtime::futures::Task;
use basalt_runtime::{Completion, Mono, Rng, Spawner};
use basalt_session::{
    BatchResult, BoundStatement, Call, Interrupt, SessionContext, StatementEngine,
};
use basalt_types::Datum;

use crate::state::Routines;

/// The services that user code needs from its instance besides the execution of statements.
///
/// Each method borrows the instance's state, so the instance must not hold a borrow while it calls
/// user code.
pub trait RoutineEngine: StatementEngine {
    /// Returns a handle to this engine that a new task can own.
    fn share(&self) -> Rc<dyn RoutineEngine>;

    /// Returns the state that this crate keeps in the instance.
    fn routines(&self) -> Rc<Routines>;

    // The catalog and the cluster.

    /// Returns the committed ring state. The result borrows the instance's state, so it must be
    /// dropped before a wait, and before any call that changes that state.
    ///
    /// # Errors
    /// `57P03` if the instance has no catalog yet.
    fn ring(&self) -> SqlResult<Ref<'_, RingState>>;

    /// Waits until this instance has every change of the ring that was committed before this call.
    ///
    /// # Errors
    /// Fails if the ring has no leader by `deadline`.
    fn sync_with_ring(&self, deadline: Mono) -> Task<'_, SqlResult<()>>;

    /// Returns the ring state as `context` sees it, with its transaction's catalog changes.
    ///
    /// # Errors
    /// `57P03` if the instance has no catalog yet, or `3D000` if the database was dropped.
    fn ring_for(&self, context: &SessionContext) -> SqlResult<Rc<RingState>>;

    /// Returns the catalog of `database` without uncommitted changes, or the same errors.
    fn committed_catalog(&self, database: DatabaseId) -> SqlResult<Arc<Catalog>>;

    /// Returns a wait for the newest catalog version that this instance has heard of, or `None` if
    /// it has that version.
    fn catalog_wait<'a>(&'a self, interrupt: &'a Interrupt) -> Option<Task<'a, SqlResult<()>>>;

    /// Adds `reads` to the definitions that the transaction of `context` depends on. Fails if one
    /// of the definitions that it has read has changed.
    fn read_definitions(&self, context: &SessionContext, reads: &DefinitionReads) -> SqlResult<()>;

    /// Checks that the relations of `prepared` may be read as of `past`.
    fn check_past(
        &self,
        database: DatabaseId,
        prepared: &Prepared,
        past: &basalt_session::PastSnapshot,
    ) -> SqlResult<()>;

    fn instance_id(&self) -> InstanceId;

    /// Returns the replica set of this instance.
    fn own_group(&self) -> GroupId;

    /// Returns whether this instance leads a replica set that has all tables of `database`.
    fn leads_database(&self, database: DatabaseId) -> bool;

    /// Like [`Engine::execute_batch`](basalt_session::Engine::execute_batch), but returns `None` if
    /// the statements have run and were undone.
    fn run_batch<'a>(
        &'a self,
        context: &'a SessionContext,
        statements: &'a [BoundStatement],
        is_last: bool,
        interrupt: &'a Interrupt,
    ) -> Task<'a, SqlResult<Option<Vec<SqlResult<BatchResult>>>>>;

    /// Returns whether the replica set of this instance owns `bucket`.
    fn owns(&self, bucket: BucketId) -> bool;

    /// Returns whether `transaction` has begun on this instance and has not ended.
    fn is_open(&self, transaction: TransactionId) -> bool;

    /// Asks the other online instances which of the transaction `ids` of `database` they hold.
    /// Returns `None` if one of them has not answered by `deadline`.
    fn ids_held_by_peers(
        &self,
        database: DatabaseId,
        ids: Vec<i64>,
        deadline: Mono,
    ) -> Task<'_, Option<Vec<i64>>>;

    /// Returns the time for which a statement waits for a leader.
    fn leader_wait_timeout(&self) -> Duration;

    /// Returns the deadline for a wait for a leader that starts now.
    fn leader_wait_deadline(&self) -> Mono {
        self.now() + self.leader_wait_timeout()
    }

    /// Records in the audit log that `call` has failed with `error` before it could run.
    fn audit_failure(&self, call: &Call<'_>, error: &SqlError);

    // Built-in functions.

    /// Calls `body` once with a context for expressions of `call` that have no side effects.
    /// `time` is the start of the statement, in microseconds since 2000-01-01 UTC.
    fn evaluate(&self, call: Evaluation<'_>, time: i64, body: &mut dyn FnMut(EvalContext<'_>));

    /// Returns an evaluator of built-in functions for one statement.
    fn built_in_functions(&self) -> Box<dyn BuiltInFunctions>;

    // Resources.

    /// Returns a new account in `budget` for a statement.
    fn statement_memory(&self, budget: &Rc<Budget>) -> Memory;

    /// Returns the memory budget of work that runs as `user`, whose name is `name`, without a
    /// session.
    fn detached_budget(&self, catalog: &Catalog, user: UserId, name: &str) -> Rc<Budget>;

    /// Returns the stacks for a routine's fiber, or `None` if too many are in use.
    fn fiber_stacks(&self) -> Option<Rc<StackPool>>;

    /// Returns the random number generator of SQL functions.
    fn statement_rng(&self) -> Rc<RefCell<Rng>>;

    /// Calls `draw` once with the instance's random number generator. `draw` must not use the
    /// engine.
    fn with_rng(&self, draw: &mut dyn FnMut(&mut Rng));

    // Scheduling.

    fn spawner(&self) -> Spawner;

    /// Returns a new time slice.
    fn new_slice(&self) -> Slice;

    /// Charges the work done in `slice` to the current turn.
    fn charge_slice(&self, slice: &Slice);

    /// Counts `rows` toward the current turn, and returns how much of the turn is used.
    fn count_rows(&self, rows: usize) -> TurnUsage;

    /// Queues the caller, and returns a completion that resolves with its next time slice.
    fn enqueue(&self) -> Completion<()>;

    /// Implements a fiber's [scheduler](basalt_fiber::preemption::Scheduler). Reserves the bytes of
    /// `usage` in `budget`, and calls `wait` to suspend the fiber if that is possible now.
    fn yield_turn(
        &self,
        budget: &Rc<Budget>,
        usage: Usage,
        wait: &dyn Fn() -> SqlResult<()>,
    ) -> SqlResult<Option<Reservation>>;

    /// Calls `parse` once to parse the long text `sql` in time slices. Also fails if memory is
    /// short or `interrupt` is raised.
    fn parse_in_slices<'a>(
        &'a self,
        context: &'a SessionContext,
        sql: &'a str,
        interrupt: &'a Interrupt,
        parse: &'a mut dyn FnMut() -> SqlResult<()>,
    ) -> Task<'a, SqlResult<()>>;
}

/// The use of the current turn's budget.
#[derive(Clone, Copy)]
pub struct TurnUsage {
    /// Whether a whole time slice of rows has been processed.
    pub is_slice_spent: bool,
    /// Whether no further task may run in this turn.
    pub is_full: bool,
}

/// The statement to which an expression or a function call belongs.
#[derive(Clone, Copy)]
pub struct Evaluation<'a> {
    pub prepared: &'a Prepared,
    pub params: &'a [Datum],
    pub context: &'a SessionContext,
}

/// The evaluator of one statement's calls of built-in functions that read the session or the
/// instance, and neither wait nor have side effects.
pub trait BuiltInFunctions {
    fn call(&self, caller: Evaluation<'_>, function: &Function, args: &[Datum])
    -> SqlResult<Datum>;

    /// Evaluates `clock_timestamp()`, in microseconds since 2000-01-01 UTC.
    fn read_clock(&self, caller: Evaluation<'_>) -> Option<i64>;

    /// Returns the random bits that a function uses in place of the `fresh` ones.
    fn draw_random(&self, caller: Evaluation<'_>, fresh: u64) -> u64;

    /// Returns the hidden key of a new row, with bits from `random`.
    fn next_hidden_key(&self, caller: Evaluation<'_>, random: u128) -> Option<u128>;
}

/// Returns the result of `draw` for the random number generator of `engine`.
pub fn draw<T>(engine: &dyn RoutineEngine, mut draw: impl FnMut(&mut Rng) -> T) -> T {
    let mut drawn = None;
    engine.with_rng(&mut |rng| drawn = Some(draw(rng)));
    drawn.expect("the engine has passed its generator")
}

/// Returns `N` bytes from the random number generator of `engine`.
pub fn random_bytes<const N: usize>(engine: &dyn RoutineEngine) -> [u8; N] {
    let mut bytes = [0; N];
    engine.with_rng(&mut |rng| rng.fill(&mut bytes));
    bytes
}
