//! The storage parameters in `CREATE TABLE … WITH (…)` and `ALTER TABLE … SET (…)`.
//!
//! Three parameters are an alternative spelling of the `DISTRIBUTED` clause. They exist because
//! pg_dump knows nothing of that clause but reproduces `pg_class.reloptions`:
//!
//! ```text
//!   WITH (distributed_by = 'a, b', tier = 'hot')      DISTRIBUTED BY (a, b) IN TIER hot
//!   WITH (distributed_globally = true)                DISTRIBUTED GLOBALLY
//! ```
//!
//! PostgreSQL's own parameters tune its heap and autovacuum, so they have no effect. Any other name
//! is rejected, so that a misspelled parameter cannot silently select the default distribution.

use basalt_ast::Ident;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::{DistributedClause, StorageParameter, parse_names};
use basalt_types::{Datum, SqlType, text_format};

const HEAP_PARAMETERS: [&str; 6] = [
    "fillfactor",
    "log_autovacuum_min_duration",
    "oids",
    "parallel_workers",
    "toast_tuple_target",
    "user_catalog_table",
];

/// Returns the distribution that the storage `parameters` select, or `None` if they do not mention
/// one. Fails with 22023 for an unknown, repeated or conflicting parameter.
pub(super) fn distribution(
    parameters: &[StorageParameter],
) -> SqlResult<Option<DistributedClause>> {
    let (mut columns, mut globally, mut tier) = (None, None, None);
    for (name, value) in parameters {
        check_name(name)?;
        let slot = match name.as_str() {
            "distributed_by" => &mut columns,
            "distributed_globally" => &mut globally,
            "tier" => &mut tier,
            _ => continue,
        };
        if slot.replace(value.clone()).is_some() {
            return Err(invalid(format!("parameter \"{name}\" specified more than once")));
        }
    }
    let is_global = globally.as_deref().map_or(Ok(false), parse_globally)?;
    match (is_global, columns.is_some() || tier.is_some()) {
        (false, false) => Ok(None),
        (true, false) => Ok(Some(DistributedClause::Globally)),
        (true, true) => Err(conflicting_distributions()),
        (false, true) => {
            let columns = columns.as_deref().map_or(Ok(Vec::new()), parse_columns)?;
            Ok(Some(DistributedClause::By { columns, tier }))
        }
    }
}

/// Returns the 22023 error for a table whose distribution is given in more than one way.
pub(super) fn conflicting_distributions() -> SqlError {
    invalid("table distribution specified more than once".to_owned())
}

/// Fails with 22023 unless `name` is a storage parameter of a table.
pub(super) fn check_name(name: &str) -> SqlResult<()> {
    match matches!(name, "distributed_by" | "distributed_globally" | "tier") {
        false if !is_heap_parameter(name) => {
            Err(invalid(format!("unrecognized parameter \"{name}\"")))
        }
        _ => Ok(()),
    }
}

/// Fails unless `name` is one of PostgreSQL's storage parameters, which have no effect.
pub(super) fn check_heap_parameter(name: &str) -> SqlResult<()> {
    check_name(name)?;
    if is_heap_parameter(name) {
        return Ok(());
    }
    Err(SqlError::unsupported(format_args!(
        "changing \"{name}\" together with other actions or after other parameters"
    )))
}

fn is_heap_parameter(name: &str) -> bool {
    HEAP_PARAMETERS.contains(&name)
        || name.starts_with("autovacuum_")
        || name.starts_with("vacuum_")
}

fn parse_globally(text: &str) -> SqlResult<bool> {
    let value = text_format::parse(SqlType::Bool, -1, text).map_err(|_| {
        invalid(format!("invalid value for boolean option \"distributed_globally\": {text}"))
    })?;
    Ok(value == Datum::Bool(true))
}

fn parse_columns(text: &str) -> SqlResult<Vec<Ident>> {
    let names = parse_names(text).map_err(|_| {
        invalid(format!("invalid value for option \"distributed_by\": {text}"))
            .with_hint("Specify a comma-separated list of column names.")
    })?;
    Ok(names.into_iter().map(Ident::new).collect())
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message)
}
