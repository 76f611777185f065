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

pub mod advisory;
pub mod analyze;
pub mod clients;
pub mod cold;
pub mod ddl;
pub mod disk_space;
pub mod feed;
pub mod follower;
pub mod governor;
pub mod logical;
pub mod membership;
pub mod memory;
pub mod monitor;
pub mod notify;
pub mod plugin;
pub mod query;
pub mod replication;
pub mod security;
pub mod verify;

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;

use basalt_base::{GroupId, Timestamp};
use basalt_exec::RowSink;
use basalt_runtime::{Lane, PeerAddr};
use basalt_session::{Call, Outcome};
use basalt_shard::transactions::Transactions;

use self::advisory::AdvisoryState;
use self::analyze::AnalyzeState;
use self::clients::Clients;
use self::cold::ColdState;
use self::ddl::DecisionState;
use self::disk_space::DiskSpace;
use self::feed::FeedState;
use self::follower::FollowerState;
use self::governor::GovernorState;
use self::logical::LogicalState;
use self::membership::MembershipState;
use self::memory::MemoryState;
use self::monitor::MonitorState;
use self::notify::NotificationDelivery;
use self::plugin::PluginState;
use self::query::QueryState;
use self::query::shared_resources::StatementResources;
use self::replication::ReplicationState;
use self::security::SecurityState;
use self::verify::VerifyState;
use crate::env::Env;
use crate::housekeeping::Deadlines;
use crate::message::{Body, BootId, RequestKind, ResponseKind};
use crate::replicas::Replicas;
use crate::term_scoped::TermScoped;
use crate::transport::state::RpcState;

/// A task's shared handle to the instance's [`State`].
pub type InstanceHandle = Rc<RefCell<State>>;

/// The function that executes a request that the instance sends to itself. It is a function pointer
/// because the RPC client is layered below the RPC server.
pub type Handler =
    for<'a> fn(&'a InstanceHandle, RequestKind) -> Pin<Box<dyn Future<Output = ResponseKind> + 'a>>;

/// The function that executes a statement which runs further statements, such as `CALL`. It is a
/// function pointer because those statements go through the engine again.
pub type RoutineHandler = for<'a> fn(
    &'a InstanceHandle,
    &'a Call<'a>,
    &'a mut dyn RowSink,
) -> Pin<Box<dyn Future<Output = Outcome> + 'a>>;

/// All mutable state of one instance.
pub struct State {
    pub env: Env,
    pub replicas: Replicas,
    pub memory: MemoryState,
    pub handler: Handler,
    pub routine_handler: RoutineHandler,
    pub deadlines: Deadlines,
    pub rpc: RpcState,
    pub notifications: NotificationDelivery,
    pub membership: MembershipState,
    pub replication: ReplicationState,
    pub cold: ColdState,
    pub disk_space: DiskSpace,
    pub feed: FeedState,
    pub query: QueryState,
    pub analyze: AnalyzeState,
    pub followers: FollowerState,
    pub advisory: AdvisoryState,
    pub monitor: MonitorState,
    pub verify: VerifyState,
    pub plugins: PluginState,
    pub logical: LogicalState,
    pub transactions: Transactions,
    pub clients: Clients,
    pub security: SecurityState,
    /// The governor of the term in which this instance leads the ring.
    pub governor: TermScoped<GovernorState>,
    /// The commits and cleanups of drafts in the term in which this instance leads the ring.
    pub decisions: TermScoped<DecisionState>,
}

impl State {
    /// Creates the state of an instance that runs in `env`.
    pub fn new(env: Env, handler: Handler, routine_handler: RoutineHandler) -> State {
        let Env { config, rng, disk, work, .. } = &env;
        let resources = StatementResources::new(rng.fork("statements"), config.limits.memory);
        let cold = ColdState::new(disk, config.limits.cold, rng.fork("cold files"), work);
        let boot = BootId(rng.fork("requests").next_u64());
        let transactions = Transactions::new(rng.fork("transactions").next_u64(), work)
            .with_entry_rows(config.limits.entry_rows);
        State {
            memory: MemoryState::new(config.limits.working_memory),
            env,
            replicas: Replicas::default(),
            notifications: NotificationDelivery::default(),
            handler,
            routine_handler,
            deadlines: Deadlines::default(),
            rpc: RpcState::new(boot),
            membership: MembershipState::default(),
            replication: ReplicationState::default(),
            cold,
            disk_space: DiskSpace::default(),
            feed: FeedState::default(),
            query: QueryState::new(resources),
            analyze: AnalyzeState::default(),
            followers: FollowerState::default(),
            advisory: AdvisoryState::default(),
            monitor: MonitorState::default(),
            verify: VerifyState::default(),
            plugins: PluginState::default(),
            logical: LogicalState::default(),
            transactions,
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
}
