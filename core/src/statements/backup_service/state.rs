//! The state that an instance keeps between the requests of live copies.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Weak;

use basalt_base::TransactionId;
use basalt_runtime::Completion;
use basalt_subscriber::upstream::Upstream;

/// An instance's part in the live copies into its cluster.
#[derive(Default)]
pub struct LiveCopyState {
    /// The connections on which this instance fetches rows for a live copy.
    pub(super) source_connections: Vec<Weak<SourceConnection>>,
    /// The statements of a live copy that have written to this leader. Some may have failed.
    pub(super) shared_statements: BTreeMap<TransactionId, SharedStatement>,
}

impl LiveCopyState {
    #[cfg(feature = "testing")]
    pub fn shared_statement_count(&self) -> usize {
        self.shared_statements.len()
    }
}

/// A connection to the source of a live copy that stays open between requests.
pub struct SourceConnection {
    /// The OID and the revision of the subscription.
    pub(super) subscription: (u32, u64),
    /// The address of the instance whose requests it carries.
    pub(super) address: String,
    /// The connection, or `None` while a request uses it and after one has failed.
    pub(super) upstream: RefCell<Option<Upstream>>,
}

/// The queue of a statement whose batches of writes come from several instances.
#[derive(Default)]
pub struct SharedStatement {
    /// The number of batches that have arrived.
    pub(super) batches: u64,
    /// The completion that ends when the last of them has been buffered or has failed.
    pub(super) last_batch: Option<Completion<()>>,
}
