//! Tracking of a local catalog that lags behind the catalogs of other instances.

use basalt_runtime::Mono;

/// Whether, and since when, this instance has led its replica set with a catalog that it knows to
/// be outdated.
#[derive(Clone, Copy, Default, Debug)]
pub enum CatalogLag {
    /// The catalog is not known to lag.
    #[default]
    None,
    Since(Mono),
    /// A task is checking with the ring leader whether to transfer leadership.
    Checking,
}
