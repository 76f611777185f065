//! An in-memory [`Engine`] that uses the real planner and executor, with the tables
//! `kv (k int8 primary key, v text)` and `slow`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{
    CatalogVersion, InstanceId, SqlError, SqlResult, SqlState, TransactionId, UserId,
};
use basalt_exec::{Budget, Memory, RowSink};
use basalt_expr::EvalContext;
use basalt_expr::regex::RegexCache;
use basalt_expr::step_budget::StepBudget;
use basalt_pgwire::CancelKey;
use basalt_pgwire::scram::Verifier;
use basalt_plan::catalog::Catalog;
use basalt_plan::{Plan, Prepared};
use basalt_planner::bind::BindContext;
use basalt_planner::prepare;
use basalt_runtime::futures::{Task, boxed};
use basalt_runtime::{Completion, Mono, Resolver, Rng, Spawner};
use basalt_testkit::database::TestDb;
use basalt_types::SqlType;

use crate::functions::SessionFunctions;
use crate::login::Authenticator;
use crate::{
    Call, CommandCompletion, CommitBarrier, Credentials, Engine, FastPathResult, Interrupt,
    Outcome, SessionContext, StatementEngine, Tag, Transaction,
};

pub struct FakeEngine {
    spawner: Spawner,
    db: RefCell<TestDb>,
    /// A copy of the database from the start of the transaction, for rollback.
    before: RefCell<Option<TestDb>>,
    /// The commit barrier that holds the replies to writes, if set.
    pub barrier: RefCell<Option<CommitBarrier>>,
    /// The resolvers that let a test resume blocked statements. The fake engine blocks statements
    /// that read the table `slow`.
    pub waiting: RefCell<Vec<Resolver<()>>>,
    timers: RefCell<Vec<(Mono, Resolver<()>)>>,
    now: Cell<Mono>,
    rng: RefCell<Rng>,
}

impl FakeEngine {
    pub fn new(spawner: Spawner) -> Rc<FakeEngine> {
        let mut db = TestDb::new();
        db.run("CREATE TABLE kv (k int8 PRIMARY KEY, v text)");
        db.run("CREATE TABLE slow (n int PRIMARY KEY); INSERT INTO slow VALUES (7)");
        Rc::new(FakeEngine {
            spawner,
            db: RefCell::new(db),
            before: RefCell::default(),
            barrier: RefCell::default(),
            waiting: RefCell::default(),
            timers: RefCell::default(),
            now: Cell::new(Mono(0)),
            rng: RefCell::new(Rng::from_u64(2)),
        })
    }

    /// Advances the clock by `nanos` nanoseconds and fires the timers that are due.
    pub fn advance(&self, nanos: u64) {
        self.now.set(Mono(self.now.get().0 + nanos));
        let timers = std::mem::take(&mut *self.timers.borrow_mut());
        for (at, resolver) in timers {
            if at <= self.now.get() {
                resolver.resolve(());
            } else {
                self.timers.borrow_mut().push((at, resolver));
            }
        }
    }

    fn is_slow(&self, prepared: &Prepared) -> bool {
        let db = self.db.borrow();
        prepared
            .access
            .relations
            .reads
            .iter()
            .any(|id| db.table(*id).is_some_and(|t| t.name == "slow"))
    }

    fn run(&self, call: &Call<'_>, rows: &mut dyn RowSink) -> Outcome {
        if let Plan::Ddl(change, _) = &call.prepared.plan {
            self.db.borrow_mut().change_schema(change);
            let tag = Tag { command: change.tag, rows: None };
            return Outcome {
                result: Ok(CommandCompletion { tag, notices: Vec::new() }),
                barrier: None,
            };
        }
        let functions = SessionFunctions { context: call.context, catalog: None };
        let eval = EvalContext {
            params: call.params,
            param_failures: &[],
            transaction_time: 0,
            statement_time: 0,
            session: &call.context.values,
            rng: &self.rng,
            catalog: Some(&functions),
            budget: &StepBudget::default(),
            regex_cache: &RegexCache::default(),
            case_operand: None,
        };
        let memory = Memory::new(1 << 20, &Budget::for_instance(1 << 20));
        let outcome = basalt_exec::execute(call.prepared, &*self.db.borrow(), eval, memory, rows);
        let writes = matches!(call.prepared.plan, Plan::Insert(_) | Plan::Update(_));
        let barrier = self.barrier.borrow().clone().filter(|_| writes);
        let result = outcome.map(|outcome| {
            self.db.borrow_mut().apply(outcome.writes);
            CommandCompletion { tag: outcome.tag.into(), notices: Vec::new() }
        });
        Outcome { result, barrier }
    }
}

impl Authenticator for FakeEngine {
    type PasswordSource = ();

    fn login(&self, name: &str) -> Option<Credentials> {
        let mut rng = Rng::from_u64(5);
        let verifier = match name {
            "bob" => Some(Verifier::from_password("secret", 16, &mut rng)),
            "admin" => None,
            _ => return None,
        };
        Some(Credentials { id: UserId(1), superuser: name == "admin", verifier })
    }

    async fn open_database(
        &self,
        _: UserId,
        _: Option<&str>,
        _: &Interrupt,
    ) -> SqlResult<crate::SessionDatabase> {
        let id = basalt_base::DatabaseId::DEFAULT;
        Ok(crate::SessionDatabase {
            id,
            name: "basalt".into(),
            locale: Default::default(),
            settings: Vec::new(),
        })
    }

    fn salt_secret(&self) -> [u8; 32] {
        [9; 32]
    }
}

impl StatementEngine for FakeEngine {
    fn refresh_catalog<'a>(&'a self, _: &'a SqlError, _: &'a Interrupt) -> Task<'a, SqlResult<()>> {
        Box::pin(async { Ok(()) })
    }

    fn catalog_version(&self, _: &SessionContext) -> CatalogVersion {
        self.db.borrow().version()
    }

    fn with_canonical_literals(&self, _: &SessionContext, _: &Prepared) -> Option<String> {
        None
    }

    fn prepare(
        &self,
        context: &SessionContext,
        sql: &str,
        types: &[SqlType],
    ) -> SqlResult<Arc<Prepared>> {
        let db = self.db.borrow();
        let bind = BindContext {
            catalog: &*db,
            search_path: &context.search_path,
            user: context.user,
            style: &context.values.style,
            checks_function_bodies: context.settings.borrow().checks_function_bodies(),
            definition: None,
        };
        let parsed = basalt_parser::parse(sql)?.remove(0);
        let prepared = prepare(&parsed.stmt, &parsed.source(sql), bind, types.to_vec())?;
        Ok(Arc::new(prepared))
    }

    fn try_execute(&self, call: &Call<'_>, rows: &mut dyn RowSink) -> FastPathResult {
        if self.is_slow(call.prepared) {
            return FastPathResult::MustWait;
        }
        FastPathResult::Done(self.run(call, rows))
    }

    fn execute<'a>(&'a self, call: &'a Call<'a>, rows: &'a mut dyn RowSink) -> Task<'a, Outcome> {
        boxed(move || async move {
            let (released, resolver) = self.spawner.completion::<()>();
            self.waiting.borrow_mut().push(resolver);
            let mut released = std::pin::pin!(released);
            let waited = std::future::poll_fn(|context| {
                if let Err(error) = call.interrupt.check() {
                    return std::task::Poll::Ready(Err(error));
                }
                released.as_mut().poll(context).map(|_| Ok(()))
            })
            .await;
            match waited {
                Ok(()) => self.run(call, rows),
                // Simulate a write that was sent to another instance, whose outcome is then
                // unknown.
                Err(_) if !call.prepared.access.relations.writes.is_empty() => {
                    let unknown = SqlError::new(SqlState::TransactionResolutionUnknown, "unknown");
                    Outcome { result: Err(unknown), barrier: None }
                }
                Err(error) => Outcome { result: Err(error), barrier: None },
            }
        })
    }

    fn begin(&self) -> Rc<Transaction> {
        *self.before.borrow_mut() = Some(self.db.borrow().clone());
        let id = TransactionId { instance: InstanceId(1), number: 1 };
        Rc::new(Transaction::begin(id, 0))
    }

    fn try_commit(&self, _: &Transaction) -> FastPathResult {
        *self.before.borrow_mut() = None;
        let tag = Tag { command: "COMMIT", rows: None };
        let result = Ok(CommandCompletion { tag, notices: Vec::new() });
        FastPathResult::Done(Outcome { result, barrier: self.barrier.borrow().clone() })
    }

    fn commit<'a>(&'a self, _: &'a Transaction, _: &'a Interrupt) -> Task<'a, Outcome> {
        boxed(move || async move {
            Outcome { result: Err(SqlError::internal("commits never wait")), barrier: None }
        })
    }

    /// Rolls back the whole transaction. Savepoints are not supported.
    fn roll_back(&self, _: &Transaction) {
        if let Some(before) = self.before.borrow_mut().take() {
            *self.db.borrow_mut() = before;
        }
    }

    fn timer(&self, at: Mono) -> Completion<()> {
        let (completion, resolver) = self.spawner.completion();
        self.timers.borrow_mut().push((at, resolver));
        completion
    }

    fn now(&self) -> Mono {
        self.now.get()
    }

    fn wall(&self) -> i64 {
        self.now.get().0 as i64 / 1_000
    }
}

impl Engine for FakeEngine {
    fn admit_statement(&self, _: usize) -> Option<Completion<()>> {
        None
    }

    async fn forward_cancel(&self, _: CancelKey) {}
}
