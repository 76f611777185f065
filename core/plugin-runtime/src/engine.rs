//! The interface between plugins and their instance.

use std::collections::BTreeSet;

use basalt_base::{BucketId, GroupId, InstanceId, LogIndex, SqlResult};
use basalt_cluster::ring_entry::RingEntry;
use basalt_exec::RowSink;
use basalt_plan::Prepared;
use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_plugin_abi::protocol::Info;
use basalt_routine::RoutineEngine;
use basalt_runtime::futures::Task;
use basalt_runtime::{Completion, Mono};
use basalt_session::Interrupt;
use basalt_session::audit::LoginAttempt;
use basalt_types::Datum;

use crate::message::{PluginRequest, PluginResponse};

/// The operations that plugins need from their instance besides those of all user code.
pub trait PluginEngine: RoutineEngine {
    // The cluster.

    /// Describes the instance. The fields about the service and the loader have their defaults.
    fn info(&self) -> Info;

    /// Returns whether the instance has replayed its logs since it started.
    fn is_caught_up(&self) -> bool;

    /// Returns the index up to which the instance has applied the ring.
    fn ring_applied(&self) -> LogIndex;

    /// Waits until the ring is applied up to `index`. Returns `false` if `deadline` passes first.
    fn wait_ring_applied(&self, index: LogIndex, deadline: Mono) -> Task<'_, bool>;

    /// Proposes `entry` to the ring's leader until `deadline`, without reporting the outcome.
    fn propose(&self, entry: RingEntry, deadline: Mono);

    /// Returns the leader of `group`, if one is known.
    fn leader_of(&self, group: GroupId) -> Option<InstanceId>;

    /// Returns the other members of the cluster that are online.
    fn online_peers(&self) -> BTreeSet<InstanceId>;

    /// Returns the place of `bucket`.
    fn locate(&self, bucket: BucketId) -> BucketLocation;

    // Requests.

    /// Sends `request` to the instance `to`, which may be this one.
    fn send(&self, to: InstanceId, request: PluginRequest) -> Task<'_, Delivery>;

    /// Sends `request` to another instance until `deadline`, and passes `interrupt` on to it.
    fn send_interruptible<'a>(
        &'a self,
        to: InstanceId,
        request: PluginRequest,
        deadline: Mono,
        interrupt: &'a Interrupt,
    ) -> Task<'a, Delivery>;

    /// Passes `request` to the process. Returns its number and the completion for its result.
    fn start_request(&self, request: &NetworkRequest) -> (u64, Completion<NetworkResult>);

    /// Discards the result of the request `number` if it has not arrived yet.
    fn forget_request(&self, number: u64);

    /// Checks that the user of `attempt` may log in with `password`.
    ///
    /// # Errors
    /// An error of class `28` if the user may not.
    fn log_in<'a>(
        &'a self,
        attempt: &'a LoginAttempt<'a>,
        password: &'a str,
    ) -> Task<'a, SqlResult<()>>;

    // Rows.

    /// Returns the memory limit of one statement, in bytes.
    fn statement_memory_limit(&self) -> usize;

    /// Executes `prepared` outside any transaction, if it is a primary key lookup whose row is
    /// local and committed. Otherwise returns `false`, and the caller must discard any row
    /// that `sink` has received.
    fn try_committed_point(
        &self,
        prepared: &Prepared,
        key: &[Datum],
        sink: &mut dyn RowSink,
    ) -> bool;
}

/// The place of a bucket in the cluster.
pub struct BucketLocation {
    /// The number of the bucket within its tier.
    pub number: u16,
    pub owner: GroupId,
    /// Whether this instance leads `owner`.
    pub is_local: bool,
}

/// The outcome of sending a request to an instance.
pub enum Delivery {
    Response(PluginResponse),
    /// The request was definitely not executed.
    NotExecuted,
    /// The request may or may not have been executed.
    Unknown,
}
