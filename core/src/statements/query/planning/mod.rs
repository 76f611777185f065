//! Statement planning on an instance: the plan cache, privilege checks, and refreshing a stale
//! catalog.

pub mod catalog_view;
pub mod long_text;
mod routine_check;

use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::replication_request::ReplicationRequest;
use basalt_cluster::draft::is_draft_version;
use basalt_cluster::ring::RingState;
use std::cell::RefCell;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::time_slice::ATTEMPT_STEPS;
use basalt_expr::step_budget::StepBudget;
use basalt_parser::{SessionStmt, Source, Stmt};
use basalt_plan::basis::Basis;
use basalt_plan::definition_reads::DefinitionReads;
use basalt_plan::selectivity::KnownValues;
use basalt_plan::{Plan, Prepared};
use basalt_planner::bind::{BindContext, DefinitionContext};
use basalt_planner::cache::{CacheKey, DeclaredTypes};
use basalt_planner::{prepare, prepare_oversized, with_canonical_literals};
use basalt_session::{Interrupt, SessionContext, is_long_text};
use basalt_types::{Datum, SqlType};

use self::catalog_view::{CatalogView, StateRef, statistics_version};
use self::routine_check::{check_routine, new_routine};
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::stale_catalog;
use crate::services::readiness;
use crate::services::wait::{self, unless_interrupted};
use crate::transactions::analyze::state::AnalyzeState;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;

/// A catalog refresh may take the leader wait timeout divided by this number.
const REFRESH_TIMEOUT_DIVISOR: u32 = 4;
/// The number of steps after which replanning starts over in time slices. One turn can have several
/// such attempts, followed by a slice of planning or of execution.
const REPLAN_STEPS: u64 = ATTEMPT_STEPS / 4;

/// The number of steps after which planning fails if it cannot yield. They take about a tenth of a
/// second, and allocate at most 64 MB.
const UNSLICED_STEPS: u64 = 8 * ATTEMPT_STEPS;

/// An entry point of the planner.
type Planner = fn(&Stmt, &Source<'_>, BindContext<'_>, Vec<SqlType>) -> SqlResult<Prepared>;

/// The outcome of looking for a better plan within one turn.
pub enum Specialization {
    Unchanged,
    Better(Arc<Prepared>),
    /// The plan with this key is not cached, and must be made in time slices.
    TooCostly(Box<CacheKey>),
}

/// Returns whether the statistics that `basis` refers to are still the current ones.
fn has_statistics_of(replicas: &Replicas, analyze: &AnalyzeState, basis: &Basis) -> bool {
    basis
        .tables
        .iter()
        .all(|(table, version)| statistics_version(replicas, analyze, *table) == *version)
}

/// Returns the key in the plan cache of the plan for any parameter values.
#[inline]
fn plan_key(
    replicas: &Replicas,
    context: &SessionContext,
    sql: impl Into<Arc<str>>,
    types: &[SqlType],
) -> SqlResult<CacheKey> {
    let settings = context.settings.borrow();
    Ok(CacheKey {
        text: sql.into(),
        params: DeclaredTypes(types.to_vec()),
        search_path: context.search_path.clone(),
        catalog_version: replicas.ring_for(context)?.catalog.version,
        database: context.database,
        user: context.user,
        style: context.values.style.clone(),
        is_replica_session: settings.is_replica_session(),
        settings: settings.planner(),
        class: Vec::new(),
    })
}

/// Returns the error that a session gets if planning has failed with `error`. With a stale catalog,
/// any error other than a syntax error may be spurious.
pub fn planning_error(replicas: &Replicas, error: SqlError) -> SqlError {
    if error.state == SqlState::SyntaxError || replicas.caught_up {
        return error;
    }
    stale_catalog_error(&error)
}

/// Requests the statistics of the tables in the new `plan`.
fn request_statistics(analyze: &mut AnalyzeState, plan: &Prepared) {
    let tables = plan.basis.0.iter().flat_map(|basis| &basis.tables);
    analyze.request_statistics(tables.map(|(table, _)| *table));
}

/// Fails if a restore is in progress, unless `plan` may run meanwhile.
#[inline]
fn check_restore(replicas: &Replicas, context: &SessionContext, plan: &Prepared) -> SqlResult<()> {
    if replicas.ring.as_ref().is_some_and(|ring| ring.state.slots.restore.is_none()) {
        return Ok(());
    }
    let ring = replicas.ring_for(context)?;
    match is_allowed_during_restore(plan, &ring.catalog) {
        true => Ok(()),
        false => ring.slots.check_not_restoring(),
    }
}

/// Returns whether the statement uses stored rows, which may be newer than the local catalog.
#[inline]
pub fn must_wait_for_catalog(replicas: &Replicas, prepared: &Prepared) -> bool {
    replicas.is_catalog_behind() && !reads_ring_only(prepared)
}

impl State {
    /// Plans a statement and checks the user's privileges, or fetches the plan from the cache.
    /// Plans are cached per user, and privilege changes bump the catalog version, so a cached plan
    /// needs no check.
    ///
    /// # Errors
    /// Also `54001` after [`UNSLICED_STEPS`], because the caller cannot yield.
    pub fn prepare(
        &mut self,
        context: &SessionContext,
        sql: &str,
        types: &[SqlType],
    ) -> SqlResult<Arc<Prepared>> {
        let key = plan_key(&self.replicas, context, sql, types)?;
        self.prepare_for(context, &key, &[], UNSLICED_STEPS).unwrap_or_else(|| {
            Err(SqlError::new(
                SqlState::StatementTooComplex,
                "statement is too complex to describe",
            )
            .with_hint(
                "Simplify the statement, or run it without parameters and without a cursor.",
            ))
        })
    }

    /// Like [`State::prepare`], but returns `None` if planning is too costly for one turn. The
    /// caller must then use [`prepare_long`].
    pub fn prepare_in_turn(
        &mut self,
        context: &SessionContext,
        sql: &str,
        types: &[SqlType],
    ) -> Option<SqlResult<Arc<Prepared>>> {
        if is_long_text(sql) {
            return None;
        }
        match plan_key(&self.replicas, context, sql, types) {
            Ok(key) => self.prepare_for(context, &key, &[], ATTEMPT_STEPS),
            Err(error) => Some(Err(error)),
        }
    }

    /// Like [`specialize`], within the current turn.
    #[inline]
    pub fn specialize_in_turn(
        &mut self,
        context: &SessionContext,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> Specialization {
        let basis = prepared.basis.0.as_ref();
        let found = basis.and_then(|basis| self.replan(context, prepared, basis, params));
        found.unwrap_or(Specialization::Unchanged)
    }

    fn replan(
        &mut self,
        context: &SessionContext,
        prepared: &Arc<Prepared>,
        basis: &Basis,
        params: &[Datum],
    ) -> Option<Specialization> {
        let is_current = has_statistics_of(&self.replicas, &self.analyze, basis)
            && basis.settings == context.settings.borrow().planner();
        // A long text is not cached, so it would be planned for each execution.
        if is_current && basis.guards.is_empty() || is_long_text(&prepared.text) {
            return None;
        }
        // Planning the text again must not change its meaning.
        let version = self.replicas.ring_for(context).ok()?.catalog.version;
        if basis.user != context.user
            || is_draft_version(version)
            || !basalt_session::runner::is_current(prepared, version, context)
            || params.len() != prepared.params.len()
        {
            return None;
        }
        let (sql, types) = (prepared.text.clone(), &prepared.declared_params);
        let mut key = plan_key(&self.replicas, context, sql, types).ok()?;
        let generic = match is_current {
            true => prepared.clone(),
            false => match self.prepare_for(context, &key, &[], REPLAN_STEPS) {
                Some(planned) => planned.ok()?,
                None => return Some(Specialization::TooCostly(Box::new(key))),
            },
        };
        let values = KnownValues { params, now: self.env.now.wall.since_2000() };
        key.class = generic.basis.0.as_ref().map_or(Vec::new(), |basis| basis.class_of(values));
        if key.class.is_empty() {
            return Some(Specialization::Better(generic));
        }
        match self.prepare_for(context, &key, params, REPLAN_STEPS) {
            Some(planned) => planned.ok().map(Specialization::Better),
            None => Some(Specialization::TooCostly(Box::new(key))),
        }
    }

    /// Returns the plan with `key` for the parameter values `params`, which are empty for the plan
    /// for any values. Returns `None` if it is not cached and takes more than `steps_max` to make.
    #[inline]
    fn prepare_for(
        &mut self,
        context: &SessionContext,
        key: &CacheKey,
        params: &[Datum],
        steps_max: u64,
    ) -> Option<SqlResult<Arc<Prepared>>> {
        let known = self.query.resources.plans.get(key);
        let is_current = |plan: &Arc<Prepared>| {
            plan.basis
                .0
                .as_ref()
                .is_none_or(|basis| has_statistics_of(&self.replicas, &self.analyze, basis))
        };
        if let Some(plan) = known.filter(is_current) {
            self.env.collector.metrics.plan_cache_hits += 1;
            return Some(check_restore(&self.replicas, context, &plan).map(|()| plan));
        }
        let budget = StepBudget::for_one_turn(steps_max);
        let planned = budget.track(|| {
            // The text may have been built by a routine, or forwarded by another instance.
            self.memory.admit_text(&self.env, &self.replicas, &key.text)?;
            plan(StateRef::Borrowed(self), context, &key.text, &key.params.0, params)
        });
        self.env.scheduler.count_steps(budget.spent());
        (!budget.is_exceeded()).then(|| self.add_plan(context, key.clone(), planned))
    }

    /// Caches the result `planned` of planning the statement with `key`, and returns it.
    fn add_plan(
        &mut self,
        context: &SessionContext,
        key: CacheKey,
        planned: SqlResult<Prepared>,
    ) -> SqlResult<Arc<Prepared>> {
        self.env.collector.metrics.plan_cache_misses += 1;
        let plan = Arc::new(planned?);
        request_statistics(&mut self.analyze, &plan);
        // Do not cache DDL plans, because they can embed the session user and are rarely repeated.
        if !matches!(plan.plan, Plan::Ddl(..)) && !is_draft_version(key.catalog_version) {
            self.query.resources.plans.insert(key, plan.clone());
        }
        check_restore(&self.replicas, context, &plan).map(|()| plan)
    }

    /// Returns the result `planned` for a session, after checking the body of a routine that it
    /// creates.
    #[inline]
    pub fn finish_planning(
        &mut self,
        context: &SessionContext,
        planned: SqlResult<Arc<Prepared>>,
    ) -> SqlResult<Arc<Prepared>> {
        let checked = planned.and_then(|prepared| {
            check_routine(context, &prepared, |context, sql| {
                self.prepare(context, sql, &[]).map(drop)
            })?;
            Ok(prepared)
        });
        checked.map_err(|error| planning_error(&self.replicas, error))
    }

    /// Implements [`basalt_session::StatementEngine::with_canonical_literals`].
    pub fn with_canonical_literals(
        &self,
        context: &SessionContext,
        prepared: &Prepared,
    ) -> Option<String> {
        let ring = self.replicas.ring_for(context).ok()?;
        let parsed = basalt_parser::parse_cached(&prepared.text).ok()??;
        let bind = BindContext {
            definition: None,
            catalog: &catalog_view(StateRef::Borrowed(self), &ring, context, &[]),
            search_path: &context.search_path,
            user: context.user,
            style: &prepared.style,
            checks_function_bodies: true,
        };
        let source = parsed.source(&prepared.text);
        with_canonical_literals(&parsed.stmt, &source, bind, prepared.params.clone())
    }

    /// Returns whether this instance can execute the statement against its local state: it reads
    /// only system tables, or this instance is its replica set's leader.
    #[inline(always)]
    pub fn can_run_locally(&self, prepared: &Prepared) -> bool {
        match &prepared.plan {
            Plan::Ddl(..) | Plan::Access(_) | Plan::AlterSystem(_) => false,
            _ if needs_routine_context(prepared) => false,
            _ if self.replicas.ring.is_none() => false,
            _ if reads_ring_only(prepared) => true,
            _ => self.is_shard_leader(),
        }
    }
}

/// Returns a better plan than `prepared` for the parameter values `params`, the current statistics
/// and the settings of `context`, if there may be one. Costly planning runs in [time
/// slices](long_text). If it fails or is interrupted, the statement keeps its plan.
pub async fn specialize(
    instance: &InstanceHandle,
    context: &SessionContext,
    prepared: &Arc<Prepared>,
    params: &[Datum],
    interrupt: &Interrupt,
) -> Option<Arc<Prepared>> {
    let mut better = None;
    // A new plan for any values has the guards that determine the class of these values.
    for _ in 0..2 {
        let current = better.as_ref().unwrap_or(prepared);
        let found = instance.borrow_mut().specialize_in_turn(context, current, params);
        let key = match found {
            Specialization::Unchanged => break,
            Specialization::Better(plan) => return Some(plan),
            Specialization::TooCostly(key) => key,
        };
        let replan = || replan_long(instance, context, key, params, interrupt);
        let Some(plan) = wait::boxed(replan).await else { break };
        better = Some(plan);
    }
    better
}

/// Makes and caches the plan with `key` in time slices. `params` are values of its class. Returns
/// `None` if planning fails, or if the catalog has changed before it could start.
async fn replan_long(
    instance: &InstanceHandle,
    context: &SessionContext,
    key: Box<CacheKey>,
    params: &[Datum],
    interrupt: &Interrupt,
) -> Option<Arc<Prepared>> {
    let params = if key.class.is_empty() { &[] } else { params };
    let work = || {
        let version = instance.borrow().replicas.ring_for(context)?.catalog.version;
        let replan = || plan(StateRef::Shared(instance), context, &key.text, &key.params.0, params);
        Ok((version == key.catalog_version).then(replan))
    };
    let planned = long_text::run(instance, context, &key.text, interrupt, work).await.ok()??;
    instance.borrow_mut().add_plan(context, *key, planned).ok()
}

/// Plans a statement as [`State::prepare`] and [`State::finish_planning`] do, but in [time
/// slices](long_text). The plan is for the catalog at the start, as if it had been prepared then.
pub async fn prepare_long(
    instance: &InstanceHandle,
    context: &SessionContext,
    sql: &str,
    types: &[SqlType],
    interrupt: &Interrupt,
) -> SqlResult<Arc<Prepared>> {
    let state = StateRef::Shared(instance);
    let work = || {
        let tokens = basalt_session::count_tokens(sql);
        // Nothing may yield between this key and the catalog that the planner takes.
        let key = plan_key(&instance.borrow().replicas, context, sql, types)?;
        Ok((plan(state, context, &key.text, types, &[]), key, tokens))
    };
    let (planned, key, tokens) = long_text::run(instance, context, sql, interrupt, work).await?;
    let prepared = instance.borrow_mut().add_plan(context, key, planned)?;
    if is_long_text(sql) {
        instance.borrow().memory.budgets.plans.reserve_uncached(
            &context.memory,
            &prepared,
            tokens,
        )?;
    }
    if let Some(def) = new_routine(&prepared) {
        let check_type = |context: &SessionContext, sql: &str| {
            plan(state, context, &sql.into(), &[], &[]).map(drop)
        };
        let check = || check_routine(context, &prepared, check_type);
        long_text::run(
            instance,
            context,
            basalt_session::longest_statement(&def.query),
            interrupt,
            check,
        )
        .await?;
    }
    Ok(prepared)
}

/// Plans the [oversized](Prepared::is_oversized) form of `prepared` in time slices. Returns `None`
/// if that fails, or if the text of the statement no longer has the same meaning.
pub async fn plan_oversized(
    instance: &InstanceHandle,
    context: &SessionContext,
    prepared: &Prepared,
    interrupt: &Interrupt,
) -> Option<Prepared> {
    if !basalt_session::runner::is_current(prepared, prepared.catalog_version, context) {
        return None;
    }
    let (state, sql, types) =
        (StateRef::Shared(instance), &prepared.text, &prepared.declared_params);
    let work = || plan_with(prepare_oversized, state, context, sql, types, &[]);
    let plan = long_text::run(instance, context, sql, interrupt, work).await.ok()?;
    let types_of = |plan: &Prepared| -> Vec<SqlType> {
        plan.columns.iter().flatten().map(|column| column.ty).collect()
    };
    (plan.params == prepared.params && types_of(&plan) == types_of(prepared)).then_some(plan)
}

/// Plans `sql` for the declared parameter `types` and the values `params`, and checks the user's
/// privileges.
fn plan(
    state: StateRef<'_>,
    context: &SessionContext,
    sql: &Arc<str>,
    types: &[SqlType],
    params: &[Datum],
) -> SqlResult<Prepared> {
    plan_with(prepare, state, context, sql, types, params)
}

/// Like [`plan`], with the given `planner`.
fn plan_with(
    planner: Planner,
    state: StateRef<'_>,
    context: &SessionContext,
    sql: &Arc<str>,
    types: &[SqlType],
    params: &[Datum],
) -> SqlResult<Prepared> {
    let ring = state.with(|state| state.replicas.shared_ring_for(context))?;
    let committed = state.with(|state| state.replicas.committed_catalog(context.database));
    let catalog = catalog_view(state, &ring, context, params);
    let Some(parsed) = basalt_parser::parse_cached(sql)? else {
        return Err(SqlError::internal("cannot plan an empty statement"));
    };
    ring.check_runs_sql()?;
    let is_definition = matches!(parsed.stmt, Stmt::Ddl(_) | Stmt::Definition(..));
    let written_path = is_definition.then(|| context.settings.borrow().search_path());
    let began = context.transaction.as_ref().map(|transaction| transaction.began());
    let transaction_time = began.unwrap_or(catalog.values.now);
    let bind = BindContext {
        definition: written_path
            .as_deref()
            .map(|search_path| DefinitionContext { transaction_time, search_path }),
        catalog: &catalog,
        search_path: &context.search_path,
        user: context.user,
        style: &context.values.style,
        checks_function_bodies: context.settings.borrow().checks_function_bodies(),
    };
    let mut plan = planner(&parsed.stmt, &parsed.source(sql), bind, types.to_vec())?;
    ring.catalog.check_statement(context.user, &plan.access.relations.required)?;
    plan.text = sql.clone();
    plan.search_path = context.search_path.clone();
    plan.query_id = basalt_parser::query_id(sql);
    plan.access.forward = parsed.forward;
    plan.access.read_preference = parsed.read_preference;
    plan.access.is_replica_session = catalog.is_replica_session;
    if matches!(plan.plan, Plan::Ddl(..) | Plan::Access(_)) {
        plan.plan_event_triggers(&ring.catalog);
    } else if !matches!(plan.plan, Plan::Session(_)) {
        let committed = committed?;
        plan.access.relations.definition_reads =
            DefinitionReads::new(catalog.lookups.take(), &committed);
    }
    Ok(plan)
}

/// Returns the planner's view of `ring` for the session `context` and the values `params`.
fn catalog_view<'a>(
    state: StateRef<'a>,
    ring: &'a RingState,
    context: &'a SessionContext,
    params: &'a [Datum],
) -> CatalogView<'a> {
    let settings = context.settings.borrow();
    CatalogView {
        ring,
        state,
        settings: settings.planner(),
        values: KnownValues { params, now: state.with(|state| state.env.now.wall.since_2000()) },
        is_distributed: state.with(|state| state.replicas.sole_owner(context.database).is_none()),
        is_replica_session: settings.is_replica_session(),
        session_user: &context.values.session_user,
        lookups: RefCell::default(),
    }
}

/// Returns whether the statement runs further statements. A session sends `COMMIT` to its engine
/// only to have deferred triggers fired.
pub fn needs_routine_context(prepared: &Prepared) -> bool {
    prepared.procedural.is_some()
        || matches!(&prepared.plan, Plan::Ddl(ddl, _) if ddl.publisher_request().is_some())
        || matches!(
            prepared.plan,
            Plan::Call(_) | Plan::Plugin(_) | Plan::Session(SessionStmt::Commit { .. })
        )
}

/// Waits until the local catalog is as new as the ring leader's, after `cause` suggested that it is
/// stale.
///
/// # Errors
/// `57P03`, with `cause` in its detail, if the ring leader is unreachable, or the error of
/// `interrupt`.
pub async fn refresh_catalog(
    instance: &InstanceHandle,
    cause: &SqlError,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let (version, deadline) = {
        let state = instance.borrow();
        (
            state.replicas.catalog_version(),
            state.env.now.mono
                + state.env.config.times.leader_wait_timeout / REFRESH_TIMEOUT_DIVISOR,
        )
    };
    let reached = async { readiness::sync_with_ring(instance, deadline).await.is_some() };
    match unless_interrupted(interrupt, reached).await {
        Some(true) if instance.borrow().replicas.catalog_version() == version => {
            if cause.is_table_changed() {
                // The local catalog is current, so the replica set has yet to apply the change.
                // Wait briefly before the retry.
                unless_interrupted(interrupt, wait::pause(instance)).await;
            }
            interrupt.check()
        }
        Some(true) => {
            basalt_runtime::sometimes!("statement: error from a stale catalog suppressed");
            Ok(())
        }
        Some(false) => Err(stale_catalog_error(cause)),
        None => interrupt.check(),
    }
}

/// Wraps a planning error that may be due to a stale catalog in a `57P03` error.
pub fn stale_catalog_error(error: &SqlError) -> SqlError {
    stale_catalog().with_detail(format!("Error with the local catalog: {}.", error.message))
}

/// Returns whether `prepared` may run while the tables are incomplete.
fn is_allowed_during_restore(prepared: &Prepared, catalog: &Catalog) -> bool {
    match &prepared.plan {
        Plan::AlterSystem(_) => true,
        Plan::Ddl(ddl, _) => matches!(ddl.replication(), Some(ReplicationRequest::Subscription(_))),
        plan => {
            basalt_session::write_command(plan).is_none()
                && prepared.access.tables().all(|table| catalog.by_id(table).is_none())
                && !prepared.access.effects.uses_sequences
        }
    }
}
