//! The query executor, which turns a plan into result rows and row writes.
//!
//! An [`Execution`] runs one prepared statement against one [`Reader`] snapshot, in as many time
//! [slices](Slice) as it needs. Result rows go to a [`RowSink`]. Changes are buffered and returned
//! as [`RowWrite`]s, which makes the statement atomic. The same snapshot, parameters and context
//! always produce the same rows and writes, regardless of where the slices end.
//!
//! ```text
//!   Physical ──open──► Operator tree ──batches of rows──► RowSink
//!                          │                          └─► TableWriter ──► Vec<RowWrite>
//!                          └── Reader: get, scan
//! ```
//!
//! Uncorrelated subqueries run before the main statement, and so do the CTEs that write or lock
//! rows, or only change settings. Other CTEs run on demand. A data-modifying CTE that is
//! never referenced runs last. All of them read the same snapshot and share one write set per
//! table. Foreign keys are checked at the end.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`operator`], [`time_slice`] | the operator interface and time slices |
//! | [`mod@open`] | the construction of the operators for a plan |
//! | [`operators`] | scans, joins, grouping, sorting, windows, subqueries and row locking |
//! | `vectorized` | column-at-a-time execution |
//! | [`mod@write`] | the write pipeline, and the rewriting of rows for `ALTER TABLE` |
//! | [`constraints`] | constraint violations, and the locks that protect checks until the commit |
//! | [`procedural`] | statements that call user code or fire triggers |
//! | [`remote`], [`global_index`] | running fragments, moving their rows, and remote reads |
//! | [`spill`] | buffers and sorts for rows of any total size |
//! | [`budget`], [`memory`] | the hierarchy of memory budgets, and the accounts in it |
//! | [`storage_reader`], [`sink`], [`key_encoding`] | stored rows, results and keys |
//!
//! # Invariants
//!
//! - Execution never modifies stored rows. A statement that fails returns no writes.
//! - Operators yield when the slice is exhausted, and resume where they stopped.
//! - A read or a volatile function may suspend the statement's fiber, so neither is called while
//!   rows are borrowed from storage.
//! - Buffered rows count against the statement's memory limit. An operator that reaches the limit
//!   spills to disk or fails.
//!
//! # Boundaries
//!
//! This crate must not know about Raft, commits or the wire protocol, or how a [`Reader`]
//! obtains its rows.

pub mod budget;
pub mod carried_values;
pub mod constraints;
pub mod global_index;
pub mod key_encoding;
pub mod memory;
pub mod open;
pub mod operator;
pub mod operators;
pub mod procedural;
pub mod remote;
pub mod sink;
pub mod spill;
mod sql_runner;
pub mod storage_reader;
pub mod time_slice;
#[expect(clippy::len_without_is_empty, reason = "the module is public only for its tests")]
pub mod vectorized;
pub mod write;

pub use budget::Budget;
pub use constraints::constraint_locks::ConstraintLocks;
pub use memory::Memory;
pub use operators::cte::{CteRows, CteSource};
pub use operators::join::KeptTables;
pub use remote::prefetch::announce_inserted_nextval;
pub use sink::{BoundedRows, ColumnFormats, Flow, NullSink, RowBuffer, RowSink};
pub use spill::spool::{Spool, SpoolSpace};
pub use sql_runner::SqlRunner;
pub use storage_reader::{
    FirstRows, IndexUse, KeyProbe, KeyRange, PageRows, Prefetch, Reader, ScanPosition, ScanRequest,
    ScanSink, ScanSource,
};
pub use time_slice::Slice;
pub use write::change_order::{Rank, RankedWrite, RowOrder};
pub use write::foreign_keys::{
    CheckRun, ConstraintMode, ConstraintModes, ConstraintName, DeferredChecks, DeferredFkCheck,
    PendingChildren,
};
pub use write::point::{PointScratch, PointStatement, RowPlace, send_point_row};

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_expr::regex::RegexCache;
use basalt_expr::{EvalContext, ParamFailure};
use basalt_parser::SessionStmt;
use basalt_plan::catalog::VirtualTable;
use basalt_plan::explain::{self, Carrier, Instrumentation, NodeStats, Traffic};
use basalt_plan::fragment::{self, Fragment, FragmentRef};
use basalt_plan::{Physical, Plan, Prepared, Subquery, SubqueryKind};
use basalt_types::{Datum, RowRef, RowWrite};
use open::open;
use operator::{BatchOutput, ExecNode, Operator, Row};
use operators::subquery::SubqueryExec;
use remote::exchange::GatherExec;
use spill::row_store::{RowStore, StoreSink};
use vectorized::RowCopies;
use write::StatementWrites;
use write::final_stages::FinalStages;
use write::statement::DmlExec;

/// The environment of an executing operator: its snapshot, parameters, memory account and time
/// slice.
#[derive(Clone, Copy)]
pub struct ExecContext<'a> {
    pub reader: &'a dyn Reader,
    /// The expression context. Its parameters are the statement's own, followed by the subquery
    /// results.
    pub eval: EvalContext<'a>,
    pub memory: &'a Memory,
    pub slice: &'a Slice,
    /// The rows of the materialized CTEs.
    pub cte_rows: &'a dyn CteSource,
    pub virtual_cache: &'a VirtualRows,
    /// The row counters for `EXPLAIN ANALYZE`, or `None` for a normal execution.
    pub instrumentation: Option<&'a Instrumentation>,
    /// The hash tables of the repeated subplan that is running, or `None` outside of one.
    pub kept_tables: Option<&'a KeptTables>,
    /// The state of a subplan's execution that shares round trips with others, or `None` if reads
    /// wait for their rows.
    pub interleaving: Option<&'a operators::interleaving::Interleaving>,
    /// The values that scans may abbreviate, or `None` outside the source of a command.
    pub carried: Option<&'a carried_values::CarriedValues<'a>>,
    /// The rest of a statement that runs user code, or `None` for any other statement.
    pub procedural: Option<&'a dyn procedural::ProceduralContext>,
}

/// A cache of virtual table rows by table id, so that a statement generates each table only once.
pub type VirtualRows = RefCell<BTreeMap<TableId, Rc<Vec<Row>>>>;

impl ExecContext<'_> {
    /// Tells the session of changed `rows` that the command tag omits. A fragment has no session, so
    /// its response has [their number](Execution::indirect_rows) instead.
    fn report_indirect_rows(&self, rows: u64) {
        if let Some(functions) = self.eval.catalog.filter(|_| rows > 0) {
            functions.count_indirect_rows(rows);
        }
    }

    /// Returns all rows of a virtual table, generating them on first use.
    fn virtual_rows(&self, table: &VirtualTable) -> SqlResult<Rc<Vec<Row>>> {
        if let Some(known) = self.virtual_cache.borrow().get(&table.id) {
            return Ok(known.clone());
        }
        let rows = Rc::new(self.eval.budget.track(|| self.reader.virtual_rows(table, None))?);
        self.virtual_cache.borrow_mut().insert(table.id, rows.clone());
        Ok(rows)
    }
}

/// The outcome of a statement: its command tag and the writes to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecOutcome {
    pub tag: CommandTag,
    /// At most one write per row. The writes to each table are ordered by bucket and key.
    pub writes: Vec<RowWrite>,
    /// The orders of the first `writes`. The others are independent.
    pub orders: Vec<RowOrder>,
    /// The locks that the writes need in addition to those on their own rows.
    pub locks: ConstraintLocks,
}

impl ExecOutcome {
    /// Creates the outcome of a statement that wrote nothing.
    pub fn without_writes(tag: CommandTag) -> ExecOutcome {
        ExecOutcome { tag, writes: Vec::new(), orders: Vec::new(), locks: ConstraintLocks::new() }
    }
}

/// The command tag of a statement that the executor runs, with its row count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandTag {
    Select(u64),
    Insert(u64),
    Update(u64),
    Delete(u64),
    Merge(u64),
    Explain,
    SetConstraints,
}

impl CommandTag {
    /// Encodes the tag as a code and a row count for messages between instances.
    pub fn to_wire(self) -> (u8, u64) {
        match self {
            CommandTag::Select(count) => (1, count),
            CommandTag::Insert(count) => (2, count),
            CommandTag::Update(count) => (3, count),
            CommandTag::Delete(count) => (4, count),
            CommandTag::Explain => (5, 0),
            CommandTag::SetConstraints => (6, 0),
            CommandTag::Merge(count) => (7, count),
        }
    }

    /// Decodes the result of [`CommandTag::to_wire`]. Returns `None` for an unknown code, such as
    /// one from a newer version.
    pub fn from_wire(tag: u8, count: u64) -> Option<CommandTag> {
        match tag {
            1 => Some(CommandTag::Select(count)),
            2 => Some(CommandTag::Insert(count)),
            3 => Some(CommandTag::Update(count)),
            4 => Some(CommandTag::Delete(count)),
            5 => Some(CommandTag::Explain),
            6 => Some(CommandTag::SetConstraints),
            7 => Some(CommandTag::Merge(count)),
            _ => None,
        }
    }
}

impl fmt::Display for CommandTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CommandTag::Select(count) => write!(f, "SELECT {count}"),
            CommandTag::Insert(count) => write!(f, "INSERT 0 {count}"),
            CommandTag::Update(count) => write!(f, "UPDATE {count}"),
            CommandTag::Delete(count) => write!(f, "DELETE {count}"),
            CommandTag::Merge(count) => write!(f, "MERGE {count}"),
            CommandTag::Explain => write!(f, "EXPLAIN"),
            CommandTag::SetConstraints => write!(f, "SET CONSTRAINTS"),
        }
    }
}

/// A resumable execution of a query or DML statement.
pub struct Execution<'p> {
    prepared: &'p Prepared,
    /// The statement's parameters, then the results of its uncorrelated subqueries, then slots for
    /// correlated parameters.
    params: Vec<Datum>,
    memory: Memory,
    /// The index in [`Prepared::subqueries`] at which the execution of subqueries and CTEs resumes.
    next_subquery: usize,
    /// The errors of failed subqueries, which are raised only if the result is used.
    failures: Vec<ParamFailure>,
    running_subquery: Option<RunningSubquery<'p>>,
    constraint_modes: ConstraintModes,
    cte_rows: CteRows<'p>,
    virtual_cache: VirtualRows,
    patterns: RegexCache,
    work: Option<MainExec<'p>>,
    /// The command tag, once the main statement has finished.
    done: Option<CommandTag>,
    /// The statement's changes, from the start of its first command that makes any.
    writes: Option<Box<StatementWrites<'p>>>,
    final_stages: FinalStages<'p>,
    /// The row counters, if the statement is an `EXPLAIN ANALYZE`.
    instrumentation: Option<Instrumentation>,
}

/// The executing main statement, as opposed to its subqueries and CTEs.
enum MainExec<'p> {
    Query {
        operator: ExecNode<'p>,
        rows: u64,
        /// Whether the slice ends after each of the first, small batches, so that the query can
        /// pause until its cursor needs more rows.
        is_paged: bool,
    },
    Dml(Box<DmlExec<'p>>),
    /// DML that the owners of the target rows execute.
    RemoteDml(Box<GatherExec<'p>>),
    Step(Box<write::step::StepExec<'p>>),
}

/// An executing subquery or CTE.
enum RunningSubquery<'p> {
    Query(SubqueryExec<'p>),
    /// A read-only CTE, whose state is in [`CteRows`].
    Cte,
    /// A data-modifying CTE, with its RETURNING rows so far.
    Dml(Box<DmlExec<'p>>, RowStore),
}

/// A sink that collects the rows of an internal statement, and reserves their memory.
struct ReturningSink<'a> {
    rows: &'a mut Vec<Row>,
    memory: &'a Memory,
}

impl RowSink for ReturningSink<'_> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        let row = values.to_vec();
        self.memory.reserve_row(&row)?;
        self.rows.push(row);
        Ok(())
    }

    fn restart(&mut self) {
        self.rows.clear();
    }
}

impl Execution<'_> {
    /// Frees up to `count` buffered row changes of a statement that has ended, because dropping
    /// them all at once could stall the event loop. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        self.writes.as_mut().is_some_and(|writes| writes.free(count))
    }
}

impl<'p> Execution<'p> {
    /// Creates an execution. `params` must have the types listed in [`Prepared::params`].
    ///
    /// # Errors
    /// 08P01 if the number of parameters is wrong.
    pub fn new(
        prepared: &'p Prepared,
        params: &[Datum],
        memory: Memory,
    ) -> SqlResult<Execution<'p>> {
        if params.len() != prepared.params.len() {
            return Err(SqlError::new(
                SqlState::ProtocolViolation,
                format!(
                    "bind message supplies {} parameters, but prepared statement requires {}",
                    params.len(),
                    prepared.params.len()
                ),
            ));
        }
        let mut params = params.to_vec();
        let more = prepared.subqueries.len() + prepared.outer_params;
        params.resize(params.len() + more, Datum::Null);
        let (next_subquery, failures) = (0, Vec::new());
        Ok(Execution {
            prepared,
            params,
            memory,
            next_subquery,
            failures,
            running_subquery: None,
            constraint_modes: ConstraintModes::default(),
            cte_rows: CteRows::of(prepared),
            virtual_cache: VirtualRows::default(),
            patterns: RegexCache::default(),
            work: None,
            done: None,
            writes: None,
            final_stages: FinalStages::default(),
            instrumentation: Instrumentation::of(prepared),
        })
    }

    /// Creates the execution of a `fragment`. With `is_instrumented`, it collects
    /// [statistics](Execution::node_stats).
    pub fn of_fragment(
        fragment: &'p Fragment,
        memory: Memory,
        is_instrumented: bool,
    ) -> SqlResult<Execution<'p>> {
        let execution = Execution::new(&fragment.statement, &fragment.bindings.params, memory)?;
        let failures = fragment.bindings.failures.clone();
        let instrumentation = is_instrumented.then(|| Instrumentation::new(true));
        Ok(Execution { failures, instrumentation, ..execution })
    }

    /// Returns the statistics of an instrumented fragment's nodes, in the order of
    /// [`fragment::nodes_of`].
    pub fn node_stats(&self) -> Vec<NodeStats> {
        let (Some(counts), Some(source)) = (&self.instrumentation, self.prepared.plan.source())
        else {
            return Vec::new();
        };
        fragment::nodes_of(source).into_iter().map(|node| counts.stats(node)).collect()
    }

    /// Sets whether foreign keys are checked at the end of the statement or deferred until commit.
    pub fn set_constraint_modes(&mut self, modes: ConstraintModes) {
        self.constraint_modes = modes;
    }

    /// Takes the foreign key checks that were deferred until commit.
    pub fn take_deferred_checks(&mut self) -> Vec<CheckRun> {
        self.writes
            .as_mut()
            .map_or(Vec::new(), |writes| std::mem::take(&mut writes.deferred_checks))
    }

    /// Returns the partitions that have had their first rows since the last call, and their index
    /// tables.
    pub fn take_routed_tables(&mut self) -> Vec<TableId> {
        self.writes.as_mut().map_or(Vec::new(), |writes| std::mem::take(&mut writes.routed_tables))
    }

    /// Returns whether the statement is blocked on temporary file I/O or on the rows of a motion,
    /// and clears that flag. The completion wakes the task that last called [`Execution::advance`].
    pub fn waits_for_disk(&self) -> bool {
        self.memory.take_disk_wait()
    }

    /// Runs the statement until it finishes or the slice runs out. After `Pending`, it must be
    /// called again with the same snapshot. On error, some rows may already have gone to the sink.
    ///
    /// The parameters, step counter, subquery errors and pattern cache in `eval` are ignored. They
    /// are replaced by those of this execution and of `slice`.
    pub fn advance(
        &mut self,
        reader: &dyn Reader,
        eval: EvalContext<'_>,
        slice: &Slice,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        // Clear the disk wait flag, because the I/O may have completed since the last call.
        self.memory.take_disk_wait();
        ready!(poll_sink(sink, &self.memory))?;
        if self.prepared.analyze.is_none() {
            if let Some(point) = self.point_statement(reader) {
                return Poll::Ready(point.run(&self.context(reader, eval, slice), sink));
            }
            let advanced = self.advance_plan(reader, eval, slice, sink);
            if let (Poll::Ready(Err(error)), Some(writes)) = (&advanced, &self.writes)
                && error.state.is_data_error()
            {
                writes.sets.lock_before_error(reader);
            }
            return advanced;
        }
        self.instrumentation.iter().for_each(|counts| counts.start_timer(None));
        let outcome = ready!(self.advance_plan(reader, eval, slice, &mut NullSink))?;
        if let Some(instrumentation) = &self.instrumentation {
            let rows = if let CommandTag::Select(rows) = outcome.tag { rows } else { 0 };
            instrumentation.stop_timer(None, instrumentation.now(), 0);
            instrumentation.add_traffic(Carrier::Statement, traffic_of(&outcome.writes));
            let is_distributed = reader.coordinator().is_some();
            for line in explain::analyze_lines(self.prepared, instrumentation, rows, is_distributed)
            {
                sink.row(&[Datum::text(line)])?;
            }
        }
        Poll::Ready(Ok(ExecOutcome { tag: CommandTag::Explain, ..outcome }))
    }

    /// Returns the statement as a point statement, if it is one and has not begun.
    fn point_statement(&self, reader: &dyn Reader) -> Option<PointStatement<'p>> {
        // The simulator chooses the path at random on each call. Operators that began in an earlier
        // time slice may have sent the row already, so they must also finish the statement.
        let is_new = self.work.is_none() && self.writes.is_none() && self.instrumentation.is_none();
        (is_new && !reader.is_remote()).then(|| PointStatement::of(self.prepared)).flatten()
    }

    fn context<'a>(
        &'a self,
        reader: &'a dyn Reader,
        eval: EvalContext<'a>,
        slice: &'a Slice,
    ) -> ExecContext<'a> {
        let (params, param_failures, regex_cache) = (&self.params, &self.failures, &self.patterns);
        ExecContext {
            reader,
            eval: EvalContext { params, param_failures, regex_cache, budget: slice.work(), ..eval },
            memory: &self.memory,
            slice,
            cte_rows: &self.cte_rows,
            virtual_cache: &self.virtual_cache,
            instrumentation: self.instrumentation.as_ref(),
            kept_tables: None,
            interleaving: None,
            carried: None,
            procedural: None,
        }
    }

    fn advance_plan(
        &mut self,
        reader: &dyn Reader,
        eval: EvalContext<'_>,
        slice: &Slice,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<ExecOutcome>> {
        let tag = match self.done {
            Some(tag) => tag,
            None => {
                ready!(self.run_subqueries(false, reader, eval, slice))?;
                let tag = ready!(self.work(reader, eval, slice, sink))?;
                self.next_subquery = 0;
                *self.done.insert(tag)
            }
        };
        ready!(self.run_subqueries(true, reader, eval, slice))?;
        let Some(writes) = &mut self.writes else {
            return Poll::Ready(Ok(ExecOutcome::without_writes(tag)));
        };
        let Execution {
            params,
            memory,
            failures: param_failures,
            cte_rows,
            virtual_cache,
            patterns: regex_cache,
            instrumentation,
            ..
        } = self;
        let eval =
            EvalContext { params, param_failures, regex_cache, budget: slice.work(), ..eval };
        let instrumentation = instrumentation.as_ref();
        let context = ExecContext {
            reader,
            eval,
            memory,
            slice,
            cte_rows,
            virtual_cache,
            instrumentation,
            kept_tables: None,
            interleaving: None,
            carried: None,
            procedural: None,
        };
        ready!(self.final_stages.advance(writes, &context))?;
        writes.take_outcome(tag, &context)
    }

    /// Runs the main query or DML statement, sending its result rows to `sink`, and returns its
    /// command tag, or `Pending` if it must yield. Foreign keys are checked afterward.
    fn work(
        &mut self,
        reader: &dyn Reader,
        eval: EvalContext<'_>,
        slice: &Slice,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<CommandTag>> {
        let Execution {
            prepared,
            params,
            memory,
            work,
            failures: param_failures,
            cte_rows,
            virtual_cache,
            patterns: regex_cache,
            writes,
            constraint_modes,
            instrumentation,
            ..
        } = self;
        let eval =
            EvalContext { params, param_failures, regex_cache, budget: slice.work(), ..eval };
        let instrumentation = instrumentation.as_ref();
        let work = match work {
            Some(work) => work,
            None => match &prepared.plan {
                Plan::Query(plan) => {
                    let mut operator = open(plan);
                    operator.expect_rows(usize::MAX);
                    let is_paged = sink.reads_pages() && !reader.is_remote() && can_page(plan);
                    if is_paged {
                        operator.start_small(FIRST_PAGE_ROWS);
                    }
                    work.insert(MainExec::Query { operator, rows: 0, is_paged })
                }
                Plan::Point(plan) => {
                    let mut key = Vec::new();
                    let row = match key_encoding::locate(
                        &plan.table,
                        &plan.key,
                        eval.params,
                        &mut key,
                    )? {
                        Some(bucket) => reader.get(&plan.table, bucket, &key)?,
                        None => None,
                    };
                    let sent = send_point_row(plan, row.as_deref(), sink)?;
                    return Poll::Ready(Ok(CommandTag::Select(sent)));
                }
                Plan::Explain(plan) => {
                    for line in explain::lines(plan, None) {
                        sink.row(&[Datum::text(line)])?;
                    }
                    return Poll::Ready(Ok(CommandTag::Explain));
                }
                Plan::Session(SessionStmt::SetConstraints { .. }) => {
                    return Poll::Ready(Ok(CommandTag::SetConstraints));
                }
                Plan::Step(plan) => work
                    .insert(MainExec::Step(Box::new(write::step::StepExec::new(plan, prepared)?))),
                _ if prepared.access.writes_at_owners => {
                    let gather = GatherExec::new(FragmentRef::Dml(prepared));
                    work.insert(MainExec::RemoteDml(Box::new(gather)))
                }
                plan => {
                    let writes = begin_writes(writes, prepared, constraint_modes);
                    work.insert(MainExec::Dml(DmlExec::new(plan, writes)?))
                }
            },
        };
        let context = ExecContext {
            reader,
            eval,
            memory,
            slice,
            cte_rows,
            virtual_cache,
            instrumentation,
            kept_tables: None,
            interleaving: None,
            carried: None,
            procedural: None,
        };
        let tag = match work {
            MainExec::Query { operator, rows, is_paged } => {
                let carried = carried_values::CarriedValues::new(prepared);
                let carried = prepared.access.carried.is_some().then_some(&carried);
                let context = ExecContext { carried, ..context };
                ready!(send_rows(operator, rows, *is_paged, &context, sink))?;
                CommandTag::Select(*rows)
            }
            MainExec::Dml(command) => {
                let writes = begin_writes(writes, prepared, constraint_modes);
                ready!(command.advance(writes, &context, sink))?
            }
            MainExec::Step(step) => {
                let writes = begin_writes(writes, prepared, constraint_modes);
                ready!(step.advance(writes, &context, sink))?;
                CommandTag::Select(0)
            }
            MainExec::RemoteDml(gather) => {
                while let Some(batch) = ready!(gather.next(&context))? {
                    batch.iter().try_for_each(|row| sink.row(row))?;
                }
                match prepared.plan {
                    Plan::Insert(_) => CommandTag::Insert(gather.count()),
                    Plan::Update(_) => CommandTag::Update(gather.count()),
                    _ => CommandTag::Delete(gather.count()),
                }
            }
        };
        self.work = None;
        Poll::Ready(Ok(tag))
    }

    /// Runs the statement's subqueries and CTEs and stores their results: the ones that must run
    /// after the main statement if `after_main` is set, and otherwise the ones that run before it.
    /// Returns `Pending` if it must yield.
    fn run_subqueries(
        &mut self,
        after_main: bool,
        reader: &dyn Reader,
        eval: EvalContext<'_>,
        slice: &Slice,
    ) -> Poll<SqlResult<()>> {
        while let Some(subquery) = self.prepared.subqueries.get(self.next_subquery) {
            let param = self.prepared.params.len() + self.next_subquery;
            let is_on_demand = operators::cte::is_on_demand(self.prepared, subquery);
            if subquery.runs_after_main == after_main && !is_on_demand {
                match ready!(self.run_subquery(param, subquery, reader, eval, slice)) {
                    Ok(value) => self.params[param] = value,
                    // Defer the error until the result is used. DML always fails immediately,
                    // because it runs even if its rows are unused.
                    Err(error) if is_deferrable_error(&error) && is_query(subquery) => {
                        self.failures.push(ParamFailure { param, error });
                    }
                    Err(error) => return Poll::Ready(Err(error)),
                }
                self.running_subquery = None;
            }
            self.next_subquery += 1;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the number of rows that the statement has changed here, and that its tag omits.
    pub fn indirect_rows(&self) -> u64 {
        self.writes.as_ref().map_or(0, |writes| writes.indirect_rows)
    }

    /// Runs `subquery` and returns the value of its parameter `param`, which is NULL for a CTE.
    fn run_subquery(
        &mut self,
        param: usize,
        subquery: &'p Subquery,
        reader: &dyn Reader,
        eval: EvalContext<'_>,
        slice: &Slice,
    ) -> Poll<SqlResult<Datum>> {
        let (writes, prepared, modes) = (&mut self.writes, self.prepared, &self.constraint_modes);
        let running = match &mut self.running_subquery {
            Some(running) => running,
            running => running.insert(match (&subquery.plan, subquery.kind) {
                (Plan::Query(plan), SubqueryKind::Scalar) => {
                    RunningSubquery::Query(SubqueryExec::scalar(open(plan)))
                }
                (Plan::Query(plan), SubqueryKind::Exists) => {
                    RunningSubquery::Query(SubqueryExec::exists(open(plan)))
                }
                (Plan::Query(_), SubqueryKind::Rows) => RunningSubquery::Cte,
                (plan, _) => {
                    let command = DmlExec::new(plan, begin_writes(writes, prepared, modes))?;
                    RunningSubquery::Dml(command, RowStore::default())
                }
            }),
        };
        let (params, param_failures, regex_cache) = (&self.params, &self.failures, &self.patterns);
        let eval =
            EvalContext { params, param_failures, regex_cache, budget: slice.work(), ..eval };
        let (memory, cte_rows, virtual_cache) = (&self.memory, &self.cte_rows, &self.virtual_cache);
        let instrumentation = self.instrumentation.as_ref();
        let context = ExecContext {
            reader,
            eval,
            memory,
            slice,
            cte_rows,
            virtual_cache,
            instrumentation,
            kept_tables: None,
            interleaving: None,
            carried: None,
            procedural: None,
        };
        match running {
            RunningSubquery::Query(query) => query.value(&context),
            RunningSubquery::Cte => cte_rows.complete(param, &context).map_ok(|()| Datum::Null),
            RunningSubquery::Dml(change, rows) => {
                let (writes, sink) =
                    (begin_writes(writes, prepared, modes), &mut StoreSink { rows, memory });
                ready!(sink.poll_ready())?;
                ready!(change.advance(writes, &context, sink))?;
                Poll::Ready(cte_rows.set(param, std::mem::take(sink.rows)).map(|()| Datum::Null))
            }
        }
    }
}

/// Returns the `writes` of the statement `prepared`, which its first command creates.
fn begin_writes<'w, 'p>(
    writes: &'w mut Option<Box<StatementWrites<'p>>>,
    prepared: &'p Prepared,
    modes: &ConstraintModes,
) -> &'w mut StatementWrites<'p> {
    writes.get_or_insert_with(|| Box::new(StatementWrites::new(prepared, modes.clone())))
}

/// Returns `Pending`, as a wait for the disk, until `sink` can take the rows of another time slice.
fn poll_sink(sink: &mut dyn RowSink, memory: &Memory) -> Poll<SqlResult<()>> {
    let ready = sink.poll_ready();
    if ready.is_pending() {
        memory.wait_for_disk();
    }
    ready
}

fn traffic_of(writes: &[RowWrite]) -> Traffic {
    let bytes = |write: &RowWrite| write.key.len() + write.row.as_ref().map_or(0, |row| row.len());
    Traffic { rows: writes.len() as u64, bytes: writes.iter().map(bytes).sum::<usize>() as u64 }
}

fn is_query(subquery: &Subquery) -> bool {
    matches!(subquery.plan, Plan::Query(_))
}

/// Returns whether a subquery's error can be deferred until its result is used, which holds for
/// SQLSTATE classes 21, 22 and 42. Other errors, such as out of memory, a timeout or a stale plan,
/// fail the statement immediately.
pub fn is_deferrable_error(error: &SqlError) -> bool {
    matches!(&error.state.code()[..2], "21" | "22" | "42")
}

/// The number of rows that a cursor computes before its first fetch.
const FIRST_PAGE_ROWS: usize = 64;

/// Returns whether small first batches make `plan` no slower for a reader of all its rows. Joins
/// and aggregations would lose their vectorized form.
fn can_page(plan: &Physical) -> bool {
    match plan {
        Physical::Project { input, .. }
        | Physical::Filter { input, .. }
        | Physical::Sort { input, .. } => can_page(input),
        Physical::Append { .. } => plan.inputs().into_iter().all(can_page),
        plan => matches!(plan, Physical::Scan(_)),
    }
}

fn send_rows(
    operator: &mut ExecNode<'_>,
    count: &mut u64,
    is_paged: bool,
    context: &ExecContext<'_>,
    sink: &mut dyn RowSink,
) -> Poll<SqlResult<()>> {
    while let Some(batch) = ready!(next_encoded_batch(operator, context))? {
        *count += batch.row_count() as u64;
        match (batch, operator.as_scan()) {
            (BatchOutput::Rows(rows), _) => rows.iter().try_for_each(|row| sink.row(row))?,
            (BatchOutput::Batch(rows), Some(scan)) => {
                for at in 0..rows.len() {
                    sink.stored(RowRef::new(&scan.layout, rows.row(at))?, &scan.columns)?;
                }
            }
            (BatchOutput::Batch(_), None) => unreachable!("only a scan returns encoded rows"),
        }
        if is_paged && (FIRST_PAGE_ROWS..operator::BATCH_ROWS).contains(&(*count as usize)) {
            sink.end_page();
            return Poll::Pending;
        }
    }
    Poll::Ready(Ok(()))
}

/// Returns the next batch as [`next_batch`] does, but leaves the rows of a table scan encoded.
fn next_encoded_batch(
    operator: &mut ExecNode<'_>,
    context: &ExecContext<'_>,
) -> Poll<SqlResult<Option<BatchOutput<RowCopies>>>> {
    if context.slice.is_exhausted() {
        return Poll::Pending;
    }
    let batch = ready!(operator.next_encoded(context))?;
    context.slice.charge_rows(batch.as_ref().map_or(0, BatchOutput::row_count));
    Poll::Ready(Ok(batch))
}

/// Returns the next batch of rows from the root operator of a plan, or `None` at the end. The rows
/// are charged to the time slice, because an operator returns buffered rows without doing any scan
/// work that would be charged.
fn next_batch(
    operator: &mut ExecNode<'_>,
    context: &ExecContext<'_>,
) -> Poll<SqlResult<Option<Vec<Row>>>> {
    if context.slice.is_exhausted() {
        return Poll::Pending;
    }
    let batch = ready!(operator.next(context))?;
    context.slice.charge_rows(batch.as_ref().map_or(0, Vec::len));
    Poll::Ready(Ok(batch))
}

/// Runs a statement to completion without yielding. Sends its result rows to `sink`, and returns
/// its command tag and the writes to commit.
///
/// # Errors
/// Any error from [`Execution::new`] or [`Execution::advance`].
pub fn execute(
    prepared: &Prepared,
    reader: &dyn Reader,
    eval: EvalContext<'_>,
    memory: Memory,
    sink: &mut dyn RowSink,
) -> SqlResult<ExecOutcome> {
    let mut execution = Execution::new(prepared, eval.params, memory)?;
    match execution.advance(reader, eval, &Slice::unlimited(), sink) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(SqlError::internal("execution yielded in an unlimited slice")),
    }
}
