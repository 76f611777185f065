//! Whether the catalog here has fallen behind the rows.

use basalt_runtime::Mono;

/// Whether the rows led here have a newer schema than the catalog here.
#[derive(Clone, Copy, Default, Debug)]
pub enum CatalogLag {
    /// They have not, as far as is known.
    #[default]
    None,
    Since(Mono),
    /// A task is finding out what to do about it.
    Asking,
}
