//! What a value of a domain must satisfy.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, SqlType};

use super::text;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
pub const DOMAIN_CHECK: &str = "domain_check";

pub(super) static ROWS: &[Function] = &[
    // Whether a condition holds, the domain, and its constraint: NULL for NOT NULL.
    row(16_366, DOMAIN_CHECK, &[SqlType::Bool, TEXT, TEXT], SqlType::Bool, |a, _| checked(a))
        .sees_nulls(),
];

fn checked(args: &[Datum]) -> SqlResult<Datum> {
    if args[0] != Datum::Bool(false) {
        return Ok(Datum::Bool(true));
    }
    let constraint = if args[2].is_null() { None } else { Some(text(args, 2)?) };
    Err(violation(text(args, 1)?, constraint))
}

/// `23514` for a value that violates a constraint of a domain; `23502` for one that is NULL.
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
