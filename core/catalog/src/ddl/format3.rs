//! The schema changes that a cluster in format 3 resolves differently. The ring leader resolves
//! each request again and must get the same result, and it may run release 0.2.

use basalt_base::format::FormatVersion;

/// Returns whether a cluster in `format` rewrites a table to store an index expression, unless the
/// index is built concurrently. Its instances also cannot hide updates from logical decoding.
pub fn rewrites_for_index(format: FormatVersion) -> bool {
    format < FormatVersion(4)
}
