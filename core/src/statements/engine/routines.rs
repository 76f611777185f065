//! The instance's implementation of [`RoutineEngine`], the services for user code.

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
use basalt_expr::function::Function;
use basalt_expr::{CatalogFunctions, EvalContext};
use basalt_fiber::StackPool;
use basalt_fiber::preemption::{Reservation, Usage};
use basalt_plan::Prepared;
use basalt_plan::definition_reads::DefinitionReads;
use basalt_routine::{BuiltInFunctions, Evaluation, RoutineEngine, Routines, TurnUsage, payload};
use basalt_runtime::futures::Task;
use basalt_runtime::{Completion, Mono, Rng, Spawner};
use basalt_session::{BatchResult, BoundStatement, Call, Interrupt, PastSnapshot, SessionContext};
use basalt_types::Datum;

use super::{InstanceEngine, run_batch};
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::{no_leader, starting};
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::fiber::{FIBERS_MAX, yield_turn};
use crate::services::readiness::{sync_with_ring, wait_for_known_catalog};
use crate::services::rpc::broadcast::{broadcast, online_peers};
use crate::statements::query::planning::long_text;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};
use crate::statements::query::statement::side_effects::SideEffects;
use crate::transactions::txn::commit::definitions;
use crate::transactions::txn::snapshots::past_snapshot;

/// The number of fibers that are reserved for statements, which routines may be waiting for.
const STATEMENT_FIBERS: usize = FIBERS_MAX / 8;

impl RoutineEngine for InstanceEngine {
    fn share(&self) -> Rc<dyn RoutineEngine> {
        Rc::new(InstanceEngine::new(self.instance.clone()))
    }

    fn routines(&self) -> Rc<Routines> {
        self.instance.borrow().routines.clone()
    }

    fn ring(&self) -> SqlResult<Ref<'_, RingState>> {
        Ref::filter_map(self.instance.borrow(), |state| Some(&state.replicas.ring.as_ref()?.state))
            .map_err(|_| starting())
    }

    fn sync_with_ring(&self, deadline: Mono) -> Task<'_, SqlResult<()>> {
        Box::pin(async move {
            let synced = sync_with_ring(&self.instance, deadline).await;
            synced.map(drop).ok_or_else(|| no_leader(GroupId::RING))
        })
    }

    fn ring_for(&self, context: &SessionContext) -> SqlResult<Rc<RingState>> {
        self.instance.borrow().replicas.shared_ring_for(context)
    }

    fn committed_catalog(&self, database: DatabaseId) -> SqlResult<Arc<Catalog>> {
        self.instance.borrow().replicas.committed_catalog(database)
    }

    fn catalog_wait<'a>(&'a self, interrupt: &'a Interrupt) -> Option<Task<'a, SqlResult<()>>> {
        let is_behind = self.instance.borrow().replicas.is_catalog_behind();
        is_behind.then(|| Box::pin(wait_for_known_catalog(&self.instance, interrupt)) as _)
    }

    fn read_definitions(&self, context: &SessionContext, reads: &DefinitionReads) -> SqlResult<()> {
        definitions::read_definitions(&self.instance.borrow().replicas, context, reads)
    }

    fn check_past(
        &self,
        database: DatabaseId,
        prepared: &Prepared,
        past: &PastSnapshot,
    ) -> SqlResult<()> {
        past_snapshot::check(&self.instance.borrow().replicas, database, prepared, past)
    }

    fn instance_id(&self) -> InstanceId {
        self.instance.borrow().env.instance_id()
    }

    fn own_group(&self) -> GroupId {
        self.instance.borrow().replicas.own_group()
    }

    fn leads_database(&self, database: DatabaseId) -> bool {
        let state = self.instance.borrow();
        state.replicas.sole_owner(database).is_some_and(|owner| state.serves_group(owner))
    }

    fn run_batch<'a>(
        &'a self,
        context: &'a SessionContext,
        statements: &'a [BoundStatement],
        is_last: bool,
        interrupt: &'a Interrupt,
    ) -> Task<'a, SqlResult<Option<Vec<SqlResult<BatchResult>>>>> {
        if context.repeats_draws() {
            return Box::pin(async { Ok(None) });
        }
        Box::pin(run_batch::execute(&self.instance, context, statements, is_last, interrupt))
    }

    fn owns(&self, bucket: BucketId) -> bool {
        self.instance.borrow().replicas.owns(bucket)
    }

    fn is_open(&self, transaction: TransactionId) -> bool {
        self.instance.borrow().transactions.is_open(transaction)
    }

    fn ids_held_by_peers(
        &self,
        database: DatabaseId,
        ids: Vec<i64>,
        deadline: Mono,
    ) -> Task<'_, Option<Vec<i64>>> {
        Box::pin(async move {
            let (instance, request) =
                (&self.instance, RequestKind::HeldTransactionIds { database, ids });
            let outcomes = broadcast(instance, &online_peers(instance), &request, deadline).await;
            let mut held = Vec::new();
            for outcome in outcomes.into_values() {
                let RpcOutcome::Response(ResponseKind::Payload(report)) = outcome else {
                    return None;
                };
                held.extend(payload::decode::<Vec<i64>>(report).ok()?);
            }
            Some(held)
        })
    }

    fn leader_wait_timeout(&self) -> Duration {
        self.instance.borrow().env.config.times.leader_wait_timeout
    }

    fn audit_failure(&self, call: &Call<'_>, error: &SqlError) {
        let state = &*self.instance.borrow();
        state.security.audit_execution(&state.clients, call, None, Some(error));
    }

    fn evaluate(&self, call: Evaluation<'_>, time: i64, body: &mut dyn FnMut(EvalContext<'_>)) {
        let side_effects = SideEffects::default();
        let calls =
            CallContext::new(CallMode::Pure(&self.instance), statement(call, &side_effects));
        calls.evaluate(time, &self.new_slice(), body);
    }

    fn built_in_functions(&self) -> Box<dyn BuiltInFunctions> {
        Box::new(BuiltIns { instance: self.instance.clone(), side_effects: SideEffects::default() })
    }

    fn statement_memory(&self, budget: &Rc<Budget>) -> Memory {
        self.instance.borrow().env.statement_memory(budget)
    }

    fn detached_budget(&self, catalog: &Catalog, user: UserId, name: &str) -> Rc<Budget> {
        self.instance.borrow().memory.budgets.guest(catalog, 0, user, name)
    }

    fn fiber_stacks(&self) -> Option<Rc<StackPool>> {
        let stacks = &self.instance.borrow().query.stacks;
        (stacks.in_use() < FIBERS_MAX - STATEMENT_FIBERS).then(|| stacks.clone())
    }

    fn statement_rng(&self) -> Rc<RefCell<Rng>> {
        self.instance.borrow().query.rng()
    }

    fn with_rng(&self, draw: &mut dyn FnMut(&mut Rng)) {
        draw(&mut self.instance.borrow_mut().env.rng);
    }

    fn spawner(&self) -> Spawner {
        self.instance.borrow().env.spawner.clone()
    }

    fn new_slice(&self) -> Slice {
        Slice::new(self.instance.borrow().env.config.limits.slice_rows)
    }

    fn charge_slice(&self, slice: &Slice) {
        self.instance.borrow().env.charge_slice(slice);
    }

    fn count_rows(&self, rows: usize) -> TurnUsage {
        let scheduler = &self.instance.borrow().env.scheduler;
        scheduler.rows_this_turn.update(|used| used + rows);
        TurnUsage { is_slice_spent: scheduler.is_slice_spent(), is_full: scheduler.is_turn_full() }
    }

    fn enqueue(&self) -> Completion<()> {
        let env = &mut self.instance.borrow_mut().env;
        env.scheduler.enqueue(&env.spawner)
    }

    fn yield_turn(
        &self,
        budget: &Rc<Budget>,
        usage: Usage,
        wait: &dyn Fn() -> SqlResult<()>,
    ) -> SqlResult<Option<Reservation>> {
        yield_turn(&self.instance, budget, usage, wait)
    }

    fn parse_in_slices<'a>(
        &'a self,
        context: &'a SessionContext,
        sql: &'a str,
        interrupt: &'a Interrupt,
        parse: &'a mut dyn FnMut() -> SqlResult<()>,
    ) -> Task<'a, SqlResult<()>> {
        Box::pin(long_text::run(&self.instance, context, sql, interrupt, parse))
    }
}

/// The built-in functions of one procedural statement.
struct BuiltIns {
    instance: InstanceHandle,
    side_effects: SideEffects,
}

impl BuiltIns {
    fn with_calls<T>(&self, caller: Evaluation<'_>, body: impl FnOnce(&CallContext<'_>) -> T) -> T {
        let state = self.instance.borrow();
        body(&CallContext::new(CallMode::FastPath(&state), statement(caller, &self.side_effects)))
    }
}

impl BuiltInFunctions for BuiltIns {
    fn call(
        &self,
        caller: Evaluation<'_>,
        function: &Function,
        args: &[Datum],
    ) -> SqlResult<Datum> {
        self.with_calls(caller, |calls| calls.call(function, args))
    }

    fn read_clock(&self, caller: Evaluation<'_>) -> Option<i64> {
        self.with_calls(caller, |calls| calls.read_clock())
    }

    fn draw_random(&self, caller: Evaluation<'_>, fresh: u64) -> u64 {
        self.with_calls(caller, |calls| calls.draw_random(fresh))
    }

    fn next_hidden_key(&self, caller: Evaluation<'_>, random: u128) -> Option<u128> {
        self.with_calls(caller, |calls| calls.next_hidden_key(random))
    }
}

fn statement<'a>(call: Evaluation<'a>, side_effects: &'a SideEffects) -> Statement<'a> {
    let Evaluation { prepared, params, context } = call;
    Statement { prepared, params, context, side_effects, receipt: None }
}
