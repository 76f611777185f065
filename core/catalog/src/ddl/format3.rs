//! The schema changes that a cluster in format 3 resolves differently. The ring leader resolves
//! each request again and must get the same result, and it may run release 0.2.

use basalt_base::format::FormatVersion;
use basalt_types::extension::Extension;

/// Returns whether a cluster in `format` rewrites a table to store an index expression, unless the
/// index is built concurrently. Its instances also cannot hide updates from logical decoding.
pub fn rewrites_for_index(format: FormatVersion) -> bool {
    format < FormatVersion(4)
}

/// Returns whether a statement in a cluster in `format` may give a new index the name of one that
/// it has dropped.
pub fn reuses_index_names(format: FormatVersion) -> bool {
    format >= FormatVersion(4)
}

/// Returns the comment that `CREATE EXTENSION` stores for `extension` in a cluster in `format`.
pub fn extension_comment(extension: Extension, format: FormatVersion) -> &'static str {
    match extension {
        Extension::Pgcrypto if format < FormatVersion(4) => "hashes, HMACs and random bytes",
        _ => extension.description(),
    }
}
