//! The request with which a coordinator runs a plan fragment on a replica set, and its response.

use basalt_base::{BucketId, SqlError, TableId, wire_struct};
use basalt_exec::remote::motion::Receivers;
use basalt_plan::explain::{NodeStats, Traffic};
use basalt_plan::fragment::EncodedFragment;
use basalt_session::horizon::ReadReport;
use bytes::Bytes;

use crate::foundations::message::charged_session::ChargedSession;
use crate::foundations::message::stream::Shipment;

/// A fragment, with everything that one replica set needs to run it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FragmentRequest {
    pub fragment: EncodedFragment,
    pub receivers: Receivers,
    /// The recipient's position in `receivers`, if it gets repartitioned rows. It must then own
    /// exactly the buckets of that position.
    pub position: Option<u16>,
    pub inputs: Vec<FragmentInput>,
    /// The session's non-default settings, if the fragment may depend on them.
    pub settings: Vec<(String, String)>,
    /// Whether to report the statistics of the plan nodes.
    pub is_instrumented: bool,
    pub session: ChargedSession,
}

/// The rows that one motion has for the recipient.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FragmentInput {
    pub shipments: Vec<Shipment>,
    /// The error of a sender, which is raised if the fragment reads this input.
    pub error: Option<SqlError>,
}

/// The outcome of a fragment whose reads have been added to the transaction's read set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FragmentResponse {
    /// The number of the receivers' buckets that the replica set owns.
    pub buckets: u16,
    /// The error that the rows have caused, if any.
    pub error: Option<SqlError>,
    /// The locks to wait for before the statement's error is final, the most recent last.
    pub error_locks: Vec<(RowLocator, basalt_plan::RowLock)>,
    /// The rows for each receiver.
    pub shipments: Vec<Shipment>,
    pub sent: Traffic,
    /// The row count of the fragment's command tag.
    pub count: u64,
    /// The writes that the leader holds until the coordinator has them applied.
    pub writes: Traffic,
    pub nodes: Vec<NodeStats>,
    pub report: Option<ReadReport>,
    /// The number of changed rows that `count` omits. It is 0 before format 5.
    pub indirect_rows: u64,
}

wire_struct!(FragmentRequest {
    fragment,
    receivers,
    position,
    inputs,
    settings,
    is_instrumented,
    session
});
wire_struct!(FragmentInput { shipments, error });
wire_struct!(FragmentResponse {
    buckets,
    error,
    error_locks,
    shipments,
    sent,
    count,
    writes,
    nodes,
    report,
    #[since(5)]
    indirect_rows
});

/// The table, bucket and key of a row.
type RowLocator = (TableId, (BucketId, Bytes));
