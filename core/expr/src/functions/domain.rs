//! Enforcement of domain constraints.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, SqlType};

use super::text;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
/// The internal function that raises a domain violation if its first argument is false.
pub const DOMAIN_CHECK: &str = "domain_check";

pub(super) static ROWS: &[Function] = &[
    // The arguments are the constraint's result, the domain name, and the constraint name, which is
    // NULL for a NOT NULL constraint.
    row(16_366, DOMAIN_CHECK, &[SqlType::Bool, TEXT, TEXT], SqlType::Bool, |a, _| {
        check_constraint(a)
    })
    .non_strict(),
];

fn check_constraint(args: &[Datum]) -> SqlResult<Datum> {
    if args[0] != Datum::Bool(false) {
        return Ok(Datum::Bool(true));
    }
    let constraint = if args[2].is_null() { None } else { Some(text(args, 2)?) };
    Err(violation(text(args, 1)?, constraint))
}

/// Returns the error for a value that violates a constraint of `domain`: 23514 for the named check
/// constraint, or 23502 for NOT NULL if `constraint` is `None`.
pub fn violation(domain: &str, constraint: Option<&str>) -> SqlError {
    match constraint {
        Some(constraint) => {
            let message =
                format!("value for domain {domain} violates check constraint \"{constraint}\"");
            SqlError::new(SqlState::CheckViolation, message).with_constraint(constraint)
        }
        None => {
            let message = format!("domain {domain} does not allow null values");
            SqlError::new(SqlState::NotNullViolation, message)
        }
    }
}
