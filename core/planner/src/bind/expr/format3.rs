//! The calls that a cluster in format 3 binds differently, because its older instances lack them.

use basalt_base::SqlResult;
use basalt_base::format::FormatVersion;

use crate::bind::Binder;

impl Binder<'_> {
    /// Fails with `0A000` in a cluster in format 3, whose older instances lack `feature`.
    pub(in crate::bind) fn check_new_syntax(&self, feature: &str) -> SqlResult<()> {
        self.exprs.cluster_format.check_feature(FormatVersion(4), feature)
    }
}

/// Returns the text that stands for a call of `function` without arguments in a cluster of
/// `format`, or `None` if the function itself can be called.
pub(super) fn substitute(function: &str, format: FormatVersion) -> Option<String> {
    let column = match function {
        _ if format > FormatVersion(3) => return None,
        "current_query" => "query",
        "inet_client_addr" => "client_addr",
        "inet_client_port" => "nullif(client_port, -1)",
        _ => return None,
    };
    Some(format!("(SELECT {column} FROM pg_catalog.pg_stat_activity WHERE pid = pg_backend_pid())"))
}
