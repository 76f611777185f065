//! The advisory lock functions (`pg_advisory_lock` and related): their arguments and results.

use basalt_base::DatabaseId;
use basalt_types::Datum;
use basalt_types::lock_tag::{AdvisoryKey, AdvisoryLock};

use super::state::held_locks::LockScope;

/// A call of an advisory lock function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockCall {
    Acquire {
        lock: AdvisoryLock,
        scope: LockScope,
        /// Whether to wait for the lock. `false` for the `pg_try_advisory_*` functions.
        waits: bool,
    },
    Release(AdvisoryLock),
    ReleaseAll,
}

/// Parses a function name and arguments into an advisory lock call in `database`. Returns `None`
/// for any other function.
pub fn parse_lock_call(database: DatabaseId, name: &str, args: &[Datum]) -> Option<LockCall> {
    let name = name.strip_prefix("pg_")?;
    let (waits, name) = match name.strip_prefix("try_") {
        Some(name) => (false, name),
        None => (true, name),
    };
    let name = name.strip_prefix("advisory_")?;
    let key = match args {
        [Datum::Int8(number)] => AdvisoryKey::from_bigint(database, *number),
        [Datum::Int4(first), Datum::Int4(second)] => {
            AdvisoryKey::from_pair(database, *first, *second)
        }
        _ => return (name == "unlock_all").then_some(LockCall::ReleaseAll),
    };
    let (name, is_shared) = match name.strip_suffix("_shared") {
        Some(name) => (name, true),
        None => (name, false),
    };
    let lock = AdvisoryLock { key, is_shared };
    match name {
        "unlock" => Some(LockCall::Release(lock)),
        "lock" => Some(LockCall::Acquire { lock, scope: LockScope::Session, waits }),
        "xact_lock" => Some(LockCall::Acquire { lock, scope: LockScope::Transaction, waits }),
        _ => None,
    }
}

/// Returns the SQL value of an advisory lock function: `void` (an empty string) for a blocking
/// acquisition or `pg_advisory_unlock_all`, and otherwise `result`, which is whether the call
/// succeeded.
pub fn lock_call_result(call: LockCall, result: bool) -> Datum {
    match call {
        LockCall::Acquire { waits: true, .. } | LockCall::ReleaseAll => Datum::text(""),
        _ => Datum::Bool(result),
    }
}
