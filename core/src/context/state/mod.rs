//! The mutable state of an instance, shared by its tasks.
//!
//! A task holds an [`InstanceHandle`] and borrows the state between await points, never across one.
//!
//! [`State`] is only a container. Each subsystem keeps its data in a struct of its own, whose
//! methods take the other parts that they use as arguments:
//!
//! ```text
//!   state.cold.update_throttle(&state.env, &mut state.replicas);
//! ```
//! The signature thus shows what a function can read and change. A method of `State` is for work
//! across several subsystems, such as a commit, which checks memory and disk space before it logs.
//!
//! Each struct is in the module `state` of its subsystem, whose requests and responses are in its
//! module `message`. These modules belong to the low layers of the same names.
//!
//! The fields of these structs are private to their subsystem, and other subsystems call methods.
//! A field is public only if it is a component that guards its own data, such as `rpc.requests`, or
//! belongs to a plain value that is passed between subsystems, such as a `LoadedSnapshot`.

mod blocked_tasks;

use std::cell::RefCell;
use std::rc::Rc;

use basalt_base::{DatabaseId, GroupId, SqlResult, Timestamp};
use basalt_exec::CommandTag;
use basalt_exec::RowSink;
use basalt_exec::write::table_rewrite::TableRewrite;
use basalt_plugin_runtime::PluginState;
use basalt_routine::Routines;
use basalt_runtime::futures::Task;
use basalt_runtime::{Lane, Mono, PeerAddr};
use basalt_session::Notice;
use basalt_session::{Call, Outcome};
use basalt_shard::ShardReplica;
use basalt_shard::transactions::{Transactions, transaction_lost};
use basalt_shard::txn::receipts::{Receipt, WriteId};
use basalt_types::write_block::WriteBlock;
use bytes::Bytes;

use self::blocked_tasks::BlockedTasks;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::transport::state::RpcState;
use crate::entry::clients::state::Clients;
use crate::entry::cron::state::CronState;
use crate::foundations::housekeeping::Deadlines;
use crate::foundations::message::{
    BlockProgress, Body, BootId, Report, RequestKind, ResponseKind, UserCode,
};
use crate::foundations::term_scoped::TermScoped;
use crate::persistence::cold::state::ColdState;
use crate::persistence::replication::state::ReplicationState;
use crate::services::catalog_lease::state::CatalogLease;
use crate::services::disk_space::state::DiskSpace;
use crate::services::memory::state::MemoryState;
use crate::services::notify::state::NotificationDelivery;
use crate::services::outbound::state::OutboundRequests;
use crate::services::security::state::SecurityState;
use crate::statements::backup_service::state::LiveCopyState;
use crate::statements::ddl::state::{DecisionState, SchemaSyncState};
use crate::statements::follower::state::FollowerState;
use crate::statements::query::state::QueryState;
use crate::statements::query::state::shared_resources::StatementResources;
use crate::statements::verify::state::VerifyState;
use crate::topology::feed::state::FeedState;
use crate::topology::governor::state::GovernorState;
use crate::topology::membership::state::MembershipState;
use crate::topology::publisher::state::LogicalState;
use crate::topology::quorum_loss::state::QuorumLossState;
use crate::transactions::advisory::state::AdvisoryState;
use crate::transactions::analyze::state::AnalyzeState;
use crate::transactions::monitor::state::MonitorState;
use crate::transactions::txn::state::TxnState;
use crate::user_code::background::state::BackgroundState;
use crate::user_code::expiry::state::ExpiryState;

/// A task's shared handle to the instance's [`State`].
pub type InstanceHandle = Rc<RefCell<State>>;

/// The receiver of the requests that the instance sends to itself, in place of the network.
pub type Handler = for<'a> fn(&'a InstanceHandle, RequestKind) -> Task<'a, ResponseKind>;

/// The executor of user code. That code runs statements through the engine, which in turn knows
/// nothing of procedural languages, plugins or subscriptions.
pub trait RoutineRunner {
    /// Executes a statement that runs further statements, such as `CALL`.
    fn execute<'a>(
        &self,
        instance: &'a InstanceHandle,
        call: &'a Call<'a>,
        rows: &'a mut dyn RowSink,
    ) -> Task<'a, Outcome>;

    /// Executes a statement that another instance has delegated, and leaves its notices with its
    /// session. Also returns the progress of its transaction block, if it has started in one.
    fn execute_delegated<'a>(
        &self,
        instance: &'a InstanceHandle,
        call: &'a Call<'a>,
        delegated: Delegated<'a>,
        rows: &'a mut dyn RowSink,
    ) -> Task<'a, (SqlResult<CommandTag>, Option<Box<BlockProgress>>)>;

    /// Converts the encoded `rows` for the schema change `call`, whose `rewrite` calls user code.
    fn convert_rows<'a>(
        &self,
        instance: &'a InstanceHandle,
        call: &'a Call<'_>,
        rewrite: &'a mut TableRewrite,
        rows: &'a [Bytes],
    ) -> Task<'a, SqlResult<WriteBlock>>;
}

/// A function that returns the receipt of a statement with the given command tag and notices.
pub type ReceiptBuilder<'a> = &'a dyn Fn(CommandTag, &[Notice]) -> Receipt;

/// The parts of a delegated statement besides its plan, its parameters and its session.
#[derive(Clone, Copy)]
pub struct Delegated<'a> {
    pub user_code: &'a UserCode,
    /// The ID and the receipt of an autocommit statement, or `None` in a transaction block.
    pub commit: Option<(WriteId, ReceiptBuilder<'a>)>,
}

/// The server of backups, restores and live copies. Its requests arrive as calls of an SQL
/// function, and it executes them with transactions and schema changes of its own.
pub trait BackupService {
    /// Executes an encoded request of a superuser, and returns the encoded response. The request
    /// runs to its end even if the returned future is dropped.
    fn execute(
        self: Rc<Self>,
        instance: &InstanceHandle,
        caller: Caller,
        request: Bytes,
    ) -> Task<'_, SqlResult<Bytes>>;

    /// Closes the streams whose clients have sent no request for too long.
    fn close_idle_streams(&self, now: Mono);
}

/// The session that has sent a request to the [`BackupService`].
#[derive(Clone, Copy)]
pub struct Caller {
    pub pid: i32,
    pub database: DatabaseId,
}

/// All mutable state of one instance.
pub struct State {
    pub env: Env,
    pub replicas: Replicas,
    pub catalog_lease: CatalogLease,
    pub memory: MemoryState,
    pub handler: Handler,
    pub user_code: &'static dyn RoutineRunner,
    pub backups: Rc<dyn BackupService>,
    pub deadlines: Deadlines,
    pub blocked_tasks: BlockedTasks<State>,
    pub rpc: RpcState,
    pub notifications: NotificationDelivery,
    pub membership: MembershipState,
    pub quorum_loss: QuorumLossState,
    pub replication: ReplicationState,
    pub cold: ColdState,
    pub disk_space: DiskSpace,
    pub feed: FeedState,
    pub query: QueryState,
    pub txn: TxnState,
    pub schema_sync: SchemaSyncState,
    pub analyze: AnalyzeState,
    pub background: BackgroundState,
    pub expiry: ExpiryState,
    pub cron: CronState,
    pub followers: FollowerState,
    pub advisory: AdvisoryState,
    pub monitor: MonitorState,
    pub verify: VerifyState,
    pub outbound: OutboundRequests,
    pub plugins: Rc<PluginState>,
    pub logical: LogicalState,
    pub live_copy: LiveCopyState,
    pub transactions: Transactions,
    pub routines: Rc<Routines>,
    pub clients: Clients,
    pub security: SecurityState,
    /// The governor of the term in which this instance leads the ring.
    pub governor: TermScoped<GovernorState>,
    /// The commits and cleanups of drafts in the term in which this instance leads the ring.
    pub decisions: TermScoped<DecisionState>,
}

impl State {
    /// Creates the state of an instance that runs in `env`.
    pub fn new(
        env: Env,
        handler: Handler,
        user_code: &'static dyn RoutineRunner,
        backups: Rc<dyn BackupService>,
    ) -> State {
        let Env { config, rng, disk, work, .. } = &env;
        let resources = StatementResources::new(rng.fork("statements"), config.limits.memory);
        let cold = ColdState::new(disk, config.limits.cold, rng.fork("cold files"), work);
        let boot = BootId(rng.fork("requests").next_u64());
        let transactions = Transactions::new(rng.fork("transactions").next_u64(), work)
            .with_entry_rows(config.limits.entry_rows)
            .with_lock_memory(config.limits.statement_memory / 4);
        State {
            memory: MemoryState::new(config.limits.working_memory),
            plugins: Rc::new(PluginState::new(config.tier.clone())),
            env,
            replicas: Replicas::default(),
            catalog_lease: CatalogLease::default(),
            notifications: NotificationDelivery::default(),
            handler,
            user_code,
            backups,
            deadlines: Deadlines::default(),
            blocked_tasks: BlockedTasks::default(),
            rpc: RpcState::new(boot),
            membership: MembershipState::default(),
            quorum_loss: QuorumLossState::default(),
            replication: ReplicationState::default(),
            cold,
            disk_space: DiskSpace::default(),
            feed: FeedState::default(),
            query: QueryState::new(resources),
            txn: TxnState::default(),
            schema_sync: SchemaSyncState::default(),
            analyze: AnalyzeState::default(),
            background: BackgroundState::default(),
            expiry: ExpiryState::default(),
            cron: CronState::default(),
            followers: FollowerState::default(),
            advisory: AdvisoryState::default(),
            monitor: MonitorState::default(),
            verify: VerifyState::default(),
            outbound: OutboundRequests::default(),
            logical: LogicalState::default(),
            live_copy: LiveCopyState::default(),
            transactions,
            routines: Rc::default(),
            clients: Clients::default(),
            security: SecurityState::default(),
            governor: TermScoped::default(),
            decisions: TermScoped::default(),
        }
    }

    /// Sends `body` to the peer at `to`, as [`RpcState::send`] does.
    #[inline]
    pub fn send(&mut self, to: PeerAddr, lane: Lane, body: Body) {
        self.rpc.send(&mut self.env, &self.replicas, to, lane, body);
    }

    /// Returns [`Replicas::is_shard_leader`] at the time of this turn.
    #[inline]
    pub fn is_shard_leader(&self) -> bool {
        self.replicas.is_shard_leader(&self.env)
    }

    /// Returns [`Replicas::serves_group`] at the time of this turn.
    #[inline]
    pub fn serves_group(&self, group: GroupId) -> bool {
        self.replicas.serves_group(&self.env, group)
    }

    /// Returns [`Replicas::follows_group`] in the current phase.
    #[inline]
    pub fn follows_group(&self, group: GroupId) -> bool {
        self.replicas.follows_group(&self.env, group)
    }

    /// Returns [`Replicas::current_stamp`] at the time of this turn.
    #[inline]
    pub fn current_stamp(&self) -> Timestamp {
        self.replicas.current_stamp(&self.env)
    }

    /// Returns the open transactions together with the local shard.
    ///
    /// # Errors
    /// `40001` if there is no local shard.
    pub fn transactions_and_shard(&mut self) -> SqlResult<(&mut Transactions, &mut ShardReplica)> {
        let shard = self.replicas.shard.as_mut().ok_or_else(transaction_lost)?;
        Ok((&mut self.transactions, shard))
    }

    /// Returns the governor of the current term, if this instance is the ring leader.
    pub fn current_governor(&self) -> Option<&GovernorState> {
        self.governor.get(self.replicas.ring_leader_term()?)
    }

    /// Passes a status report to the governor, and corrects the sender's clock if necessary.
    /// Ignores the report unless this instance is the ring leader.
    pub fn record_report(&mut self, report: Report) {
        let State { governor, env, replicas, rpc, .. } = self;
        let governor = replicas.ring_leader_term().and_then(|term| governor.get_mut(term));
        let (Some(governor), Some(ring)) = (governor, &replicas.ring) else { return };
        let (from, reading) = (report.from, report.clock);
        governor.record_report(env.now.mono, report);
        let Some(reading) = reading else { return };
        governor.clocks.record(from, reading, env.now.mono);
        // The median is computed once per report interval, because it takes all instances.
        let is_own = from == env.instance_id();
        if is_own || !env.clock.is_agreed() {
            let quorum = ring.group.membership().voters.len() / 2 + 1;
            governor.clocks.agree(&mut env.clock, quorum, |id| governor.is_reporting(id));
        }
        if let Some(correction) = governor.clocks.correction(from, &env.clock).filter(|_| !is_own) {
            rpc.send_to(env, replicas, from, Lane::Fast, Body::ClockCorrection(correction));
        }
    }
}
