//! The rules for custom settings, whose names contain a dot.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::roles::MEMORY_LIMIT_SETTING;
use basalt_cluster::homes::REPLICASETS_SETTING;

/// The maximum total size of the names and values of custom settings.
const CUSTOM_BYTES_MAX: usize = 1 << 20;

pub(super) fn check_custom_size(bytes: usize) -> SqlResult<()> {
    if bytes > CUSTOM_BYTES_MAX {
        let message = format!("custom settings exceed {CUSTOM_BYTES_MAX} bytes");
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
    }
    Ok(())
}

pub(super) fn check_custom_name(name: &str) -> SqlResult<()> {
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let is_part = |c: char| is_letter(c) || c.is_ascii_digit() || c == '$';
    let invalid = || {
        let message = format!("invalid configuration parameter name \"{name}\"");
        SqlError::new(SqlState::InvalidName, message)
    };
    if !name.split('.').all(|part| part.starts_with(is_letter) && part.chars().all(is_part)) {
        let hint = "Use unquoted identifiers separated by periods, such as app.tenant.";
        return Err(invalid().with_hint(hint));
    }
    // A misspelled limit would otherwise be stored as a custom setting, and have no effect.
    let own = [MEMORY_LIMIT_SETTING, REPLICASETS_SETTING, basalt_types::function_def::ROUTE_BY];
    if name.split('.').next().is_some_and(|prefix| prefix.eq_ignore_ascii_case("basalt"))
        && !own.iter().any(|known| known.eq_ignore_ascii_case(name))
    {
        return Err(invalid().with_detail("\"basalt\" is a reserved prefix."));
    }
    Ok(())
}

pub(super) fn is_custom(name: &str) -> bool {
    name.split_once('.').is_some_and(|(prefix, _)| {
        !["plpgsql", "pg_stat_statements", "pg_trgm", "pgaudit"]
            .iter()
            .any(|known| known.eq_ignore_ascii_case(prefix))
    })
}
