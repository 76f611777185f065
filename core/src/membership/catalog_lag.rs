//! Tracking of a local catalog that lags behind the replica set's schema.

use basalt_runtime::Mono;

/// Whether, and since when, the replica set led by this instance has a newer schema than the local
/// catalog.
#[derive(Clone, Copy, Default, Debug)]
pub enum CatalogLag {
    /// The catalog is not known to lag.
    #[default]
    None,
    Since(Mono),
    /// A task is checking with the ring leader whether to transfer leadership.
    Checking,
}
