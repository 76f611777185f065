//! The metadata that shard-aware drivers request for their prepared statements, in the format of
//! Picodata's protocol extension. `docs/cluster/drivers.md` specifies it.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::{KeyParam, Prepared, RoutingKey};
use serde_json::json;

use crate::engine::Notice;

/// Returns the notice that describes `prepared`. `sql` must be the exact text of the `Parse`
/// message, because drivers match the notice to their statement by it.
pub(super) fn notice(sql: &str, prepared: &Prepared) -> Notice {
    let key = prepared.routing_key();
    let pair = |param: &KeyParam| json!([param.index + 1, param.ty.info().oid]);
    let (tier, pairs) = match &key {
        Some(RoutingKey::Hashed { tier, params }) => {
            (Some(tier), params.iter().map(pair).collect())
        }
        _ => (None, Vec::new()),
    };
    let mut message = json!({
        "query": sql,
        "tier": tier,
        "dk_meta": pairs,
        "read_only": prepared.is_repeatable_query(),
    });
    if let Some(RoutingKey::Home(bucket)) = key {
        message["bucket"] = bucket.0.into();
    }
    Notice::info(message.to_string())
}

/// Fails with SQLSTATE 42999 if the plan `new` has another routing key than the plan `old` of the
/// same statement, or is no longer safe to repeat. Other schema changes leave the driver's metadata
/// valid, and picopyn would pass the error on to the application.
pub(super) fn check_unchanged(old: &Prepared, new: &Prepared) -> SqlResult<()> {
    let message = if old.routing_key() != new.routing_key() {
        "the distribution key of the prepared statement has changed"
    } else if old.is_repeatable_query() && !new.is_repeatable_query() {
        "the prepared statement is no longer read-only"
    } else {
        return Ok(());
    };
    Err(SqlError::new(SqlState::StatementInvalidated, message)
        .with_hint("Prepare the statement again."))
}
