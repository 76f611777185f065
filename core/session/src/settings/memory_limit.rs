//! The setting that limits the memory of a role's sessions. Only its default for a role is used, so
//! no session can change its own limit.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::roles::MEMORY_LIMIT_SETTING;

use super::definitions::{Setting, SettingKind, Unit};
use super::value;

const MEMORY_LIMIT: Setting = Setting {
    name: MEMORY_LIMIT_SETTING,
    default: "",
    kind: SettingKind::Int { min: 1 << 10, max: i32::MAX as i64, unit: Unit::Kilobytes },
    reported: false,
    description: "Memory that the sessions of a role may hold on one instance.",
};

/// Returns the bytes of a limit such as `64MB`.
///
/// # Errors
/// `22023` unless it is a size of at least 1 MB.
pub fn parse_memory_limit(text: &str) -> SqlResult<usize> {
    let kilobytes = value::check(&MEMORY_LIMIT, &[text.to_owned()], "")?;
    Ok(kilobytes.parse::<usize>().expect("a checked size is a number") << 10)
}

/// Returns the error (SQLSTATE 55P02) for an attempt to set the limit of a session or a database.
pub fn memory_limit_scope_error() -> SqlError {
    let message = format!("parameter \"{MEMORY_LIMIT_SETTING}\" can only be set for a role");
    SqlError::new(SqlState::CantChangeRuntimeParam, message)
}
