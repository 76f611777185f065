//! The transactions that wait to [share](crate::txn::snapshots::shared_snapshot) a global snapshot.

use basalt_base::SqlResult;
use basalt_runtime::{Mono, Resolver};
use basalt_session::SharedSnapshot;

pub(crate) type Readers = Vec<Resolver<SqlResult<SharedSnapshot>>>;

/// The transactions that wait for the next snapshot of each kind. A task serves each nonempty list.
#[derive(Default)]
pub struct WaitingReaders {
    pub(crate) strict: Readers,
    pub(crate) by_stamp: Readers,
    /// The earliest time for the next snapshot by stamp.
    pub(crate) next_by_stamp: Mono,
}
