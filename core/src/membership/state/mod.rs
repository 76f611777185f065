//! The state of the membership subsystem.

pub mod catalog_lag;
pub mod discovery;
pub mod discovery_state;
pub mod peer_file;
pub mod status_report_state;

use std::collections::BTreeMap;

use basalt_base::format::FormatVersion;
use basalt_runtime::PeerAddr;

use self::catalog_lag::CatalogLag;
use self::discovery_state::Discovery;
use self::peer_file::PeerFile;
use self::status_report_state::ReportState;
use crate::message::{Join, JoinReply};

/// An instance's identity, its progress in joining the cluster, and its status reports.
#[derive(Default)]
pub struct MembershipState {
    /// Whether this instance has been notified that it was expelled.
    pub is_expelled: bool,
    /// Whether the local catalog lags behind the schema of the replica set that this instance
    /// leads.
    pub(crate) catalog_lag: CatalogLag,
    /// The highest schema version that a coordinator has asked this instance to reach.
    pub requested_schema: basalt_base::CatalogVersion,
    /// Whether this instance is coordinating a recovery from the loss of a quorum.
    pub is_recovering: bool,
    /// The ID of the recovery plan that this instance last showed to an operator, until it is used.
    pub recovery_plan: Option<String>,
    discovery: Discovery,
    pub(super) peer_file: PeerFile,
    pub(super) format_file: FormatFile,
    pub reports: ReportState,
    /// Whether the instance started with no trace of a cluster in its data directory.
    pub(super) is_new: bool,
    /// The unprocessed replies to this instance's join requests, in arrival order.
    pub join_replies: Vec<JoinReply>,
    /// The latest request of each instance that waits to be admitted by this one.
    pub(super) waiting_joins: BTreeMap<PeerAddr, Join>,
    /// When each joining instance was first redirected to the ring leader.
    pub(super) redirected_joins: BTreeMap<uuid::Uuid, basalt_runtime::Mono>,
    /// Whether a task is working through `waiting_joins`.
    pub(super) is_admitting: bool,
}

/// The state of the `format` file.
#[derive(Debug, Default)]
pub struct FormatFile {
    pub(crate) recorded: FormatVersion,
    pub(super) is_writing: bool,
}
