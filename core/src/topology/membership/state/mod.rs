//! The state of the membership subsystem.

pub mod catalog_lag;
pub mod discovery;
pub mod discovery_state;
pub mod history;
pub mod peer_file;
pub mod status_report_state;

use std::collections::BTreeMap;

use basalt_base::CatalogVersion;
use basalt_base::format::FormatVersion;
use basalt_runtime::{Mono, PeerAddr};
use basalt_shard::schema_change::ShardDraft;

use self::catalog_lag::CatalogLag;
use self::discovery_state::Discovery;
use self::history::HistoryState;
use self::peer_file::PeerFile;
use self::status_report_state::ReportState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::foundations::message::{Join, JoinReply};

/// The number of election timeouts for which the replica set's schema may be ahead of the local
/// catalog before the catalog is suspected to be stale. The ring normally finishes a schema change
/// soon after the replica sets apply it.
const CATALOG_LAG_TIMEOUTS: u32 = 16;

/// An instance's identity, its progress in joining the cluster, and its status reports.
#[derive(Default)]
pub struct MembershipState {
    /// Whether this instance has been notified that it was expelled.
    pub(super) is_expelled: bool,
    /// Whether the local catalog lags behind the schema of the replica set that this instance
    /// leads.
    pub(super) catalog_lag: CatalogLag,
    /// The highest schema version that a coordinator has asked this instance to reach.
    pub(super) requested_schema: CatalogVersion,
    discovery: Discovery,
    pub(super) peer_file: PeerFile,
    pub(super) history: HistoryState,
    pub(super) format_file: FormatFile,
    pub migrations: MigrationState,
    /// The bytes that this process has last written to the `memory` file, or 0.
    pub(super) recorded_memory: u64,
    /// Whether a task is writing the `memory` file.
    pub(super) is_recording_memory: bool,
    pub(super) reports: ReportState,
    /// Whether the instance started with no trace of a cluster in its data directory.
    pub(super) is_new: bool,
    /// This instance's request to join a cluster, if this process has made one.
    pub(super) join_request: Option<Join>,
    /// The unprocessed replies to this instance's join requests, in arrival order.
    pub(super) join_replies: Vec<JoinReply>,
    /// The latest request of each instance that waits to be admitted by this one.
    pub(super) waiting_joins: BTreeMap<PeerAddr, Join>,
    /// When each joining instance was first redirected to the ring leader.
    pub(super) redirected_joins: BTreeMap<uuid::Uuid, Mono>,
    /// Whether a task is working through `waiting_joins`.
    pub(super) is_admitting: bool,
}

impl MembershipState {
    /// Returns the time at which the next status report is due.
    #[inline]
    pub fn next_report(&self) -> Mono {
        self.reports.next_report
    }

    /// Makes the next status report due at once.
    pub fn report_now(&mut self, env: &Env) {
        self.reports.next_report = env.now.mono;
    }

    /// Records that a coordinator waits for this instance to reach the schema `version`.
    pub fn request_schema(&mut self, version: CatalogVersion) {
        self.requested_schema = self.requested_schema.max(version);
    }

    /// Updates the catalog lag state. Returns `true` when the replica set's schema has been ahead
    /// of the local catalog, or this instance `is_cut_off` from the ring's leader, for so long that
    /// the ring leader should be consulted.
    pub fn check_catalog_lag(&mut self, env: &Env, replicas: &Replicas, is_cut_off: bool) -> bool {
        let is_ahead = match (&replicas.ring, &replicas.shard) {
            (Some(ring), Some(shard)) if replicas.caught_up && shard.group.is_leader() => {
                // A fence is lifted only once the local ring replica has the draft's outcome.
                shard.schema.max(self.requested_schema) > ring.state.catalog.schema_version
                    || shard.drafts().values().any(ShardDraft::is_committing)
                    || replicas.is_catalog_behind()
                    || is_cut_off && shard.group.transfer_candidates().next().is_some()
            }
            _ => false,
        };
        let now = env.now.mono;
        let max_lag = env.config.times.group.election_timeout() * CATALOG_LAG_TIMEOUTS;
        self.catalog_lag = match self.catalog_lag {
            CatalogLag::Checking => return false,
            _ if !is_ahead => CatalogLag::None,
            CatalogLag::None => CatalogLag::Since(now),
            CatalogLag::Since(since) if now.since(since) > max_lag => CatalogLag::Checking,
            unchanged => unchanged,
        };
        matches!(self.catalog_lag, CatalogLag::Checking)
    }

    /// Ends the consultation that [`MembershipState::check_catalog_lag`] has asked for.
    pub fn end_catalog_check(&mut self) {
        self.catalog_lag = CatalogLag::None;
    }

    #[cfg(feature = "testing")]
    pub fn join_reply_count(&self) -> usize {
        self.join_replies.len()
    }
}

/// The progress of the migrations that follow an upgrade or the restore of an old backup.
#[derive(Default)]
pub struct MigrationState {
    pub is_running: bool,
    /// The earliest time of the next search for a migration that is due.
    pub next_search: Mono,
    /// The catalog that was last searched for outdated indexes.
    pub searched: Option<std::sync::Arc<basalt_catalog::catalog::Catalog>>,
    /// The tables that have outdated indexes, each with the earliest time of its next rebuild.
    pub outdated: BTreeMap<basalt_base::TableId, Mono>,
}

/// The state of the `format` file.
#[derive(Debug, Default)]
pub struct FormatFile {
    pub(super) recorded: FormatVersion,
    pub(super) is_writing: bool,
}
