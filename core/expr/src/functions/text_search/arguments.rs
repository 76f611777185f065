//! Conversions between SQL values and those of the search library.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_search::query::Query;
use basalt_search::vector::Vector;
use basalt_types::text_search::{Configuration, MAPPING_OID, Mapping, sql_error};
use basalt_types::{Datum, SqlType};

use crate::context::EvalContext;
use crate::functions::{bytes, elements};
use crate::step_budget::StepBudget;

pub const VECTOR: SqlType = SqlType::TsVector;
pub const QUERY: SqlType = SqlType::TsQuery;
pub const CONFIG: SqlType = SqlType::Regconfig;
pub const TEXT: SqlType = SqlType::Text;
pub const TEXTS: SqlType = SqlType::TextArray;
pub const BOOL: SqlType = SqlType::Bool;
pub const INT4: SqlType = SqlType::Int4;

impl basalt_search::Budget for StepBudget {
    fn charge(&self, steps: usize) -> basalt_search::Result<()> {
        StepBudget::charge(self, steps as u64).map_err(search_error)
    }

    fn charge_retained(&self, steps: usize) -> basalt_search::Result<()> {
        StepBudget::charge_retained(self, steps as u64).map_err(search_error)
    }
}

/// Converts the error of a budget, which has either reached its limit or been interrupted.
fn search_error(error: SqlError) -> basalt_search::Error {
    let code = if error.state == SqlState::ProgramLimitExceeded { "54000" } else { "57014" };
    basalt_search::Error::new(code, error.message.clone())
}

pub fn vector(args: &[Datum], at: usize) -> SqlResult<Vector<'_>> {
    bytes(args, at).map(Vector::new)
}

pub fn query(args: &[Datum], at: usize) -> SqlResult<Query<'_>> {
    Query::decode(bytes(args, at)?).map_err(sql_error)
}

/// Returns the value with the stored form that the library has built.
pub fn stored(built: basalt_search::Result<Vec<u8>>) -> SqlResult<Datum> {
    built.map(|bytes| Datum::Bytea(bytes.into())).map_err(sql_error)
}

/// Returns the elements of the `text[]` argument at index `at`, with `None` for NULL.
pub fn strings(args: &[Datum], at: usize) -> SqlResult<Vec<Option<&str>>> {
    Ok(elements(args, at)?.iter().map(optional_text).collect())
}

/// Returns the elements of the `text[]` argument at index `at` that are not NULL.
pub fn string_set(args: &[Datum], at: usize) -> SqlResult<BTreeSet<&str>> {
    // Collecting the set would sort all strings without a preemption point.
    let mut set = BTreeSet::new();
    set.extend(elements(args, at)?.iter().charging(100).filter_map(optional_text));
    Ok(set)
}

pub fn optional_text(value: &Datum) -> Option<&str> {
    if let Datum::Text(text) = value { Some(text) } else { None }
}

/// Returns the error for an OID that is not that of a text search object of this `kind`.
pub fn no_such_object(kind: &str, oid: u32) -> SqlError {
    let message = format!("text search {kind} with OID {oid} does not exist");
    SqlError::new(SqlState::UndefinedObject, message)
}

/// Returns the configuration that a call selects with its optional first argument, and the other
/// arguments.
///
/// # Errors
/// `42704` for an unknown OID, or as [`check_language`].
pub fn configured<'a>(
    args: &'a [Datum],
    context: &EvalContext,
) -> SqlResult<(Configuration, &'a [Datum])> {
    let (mut configuration, rest) = match args {
        [Datum::Object { oid, name }, rest @ ..] => {
            let found = match *oid {
                MAPPING_OID => Mapping::from_text(name).map(Configuration::user_defined),
                oid => Configuration::by_oid(oid),
            };
            (found.ok_or_else(|| no_such_object("configuration", *oid))?, rest)
        }
        _ => (context.session.current_style().search.configuration, args),
    };
    check_language(configuration.name())?;
    configuration.is_c_locale = context.regex_cache.is_ascii();
    Ok((configuration, rest))
}

/// Fails with `0A000` if the language `name` would give other lexemes than in PostgreSQL.
pub fn check_language(name: &str) -> SqlResult<()> {
    if name != "nepali" {
        return Ok(());
    }
    Err(SqlError::unsupported("text search in Nepali")
        .with_detail("The available stop words differ from those of PostgreSQL.")
        .with_hint("Use the configuration \"simple\"."))
}
