//! Comparison of PostgreSQL's and Basalt's responses, and the list of known, acceptable
//! differences.

use std::fmt::{self, Display, Formatter};

use crate::connection::{Column, Failure, QueryResponse};

/// The first OID for user-defined objects. OIDs from this value upward differ between servers.
const FIRST_USER_OID: u32 = 16384;
/// The SQLSTATE for a canceled statement, which indicates a statement timeout.
const CANCELED: &str = "57014";
const UNSUPPORTED: &str = "0A000";
/// The SQLSTATE class of internal errors and corrupted data.
const INTERNAL_ERROR_CLASS: &str = "XX";
const UNTYPED_INPUT: &str = "could not determine polymorphic type because input has type unknown";
const FLOATS: [u32; 2] = [700, 701];
const BPCHAR: u32 = 1042;
const INT4_ARRAY: u32 = 1007;
const RANGE_ERRORS: [&str; 3] =
    ["interval out of range", "timestamp out of range", "date out of range for timestamp"];

/// The aspect in which two responses differ.
#[derive(Clone, PartialEq, Debug)]
pub enum Difference {
    /// The SQLSTATEs differ. `None` means that the statement succeeded on that server.
    Failure {
        postgres: Option<String>,
        basalt: Option<String>,
    },
    Names,
    Types,
    /// The columns' type modifiers differ, such as the 3 in `varchar(3)`.
    Modifiers,
    Rows,
    Order,
    Tag,
}

impl Display for Difference {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Failure { postgres, basalt } => {
                let describe =
                    |state: &Option<String>| state.clone().unwrap_or_else(|| "no error".into());
                write!(f, "PostgreSQL: {}, Basalt: {}", describe(postgres), describe(basalt))
            }
            Difference::Names => f.write_str("column names"),
            Difference::Types => f.write_str("column types"),
            Difference::Modifiers => f.write_str("column type modifiers"),
            Difference::Rows => f.write_str("rows"),
            Difference::Order => f.write_str("row order"),
            Difference::Tag => f.write_str("row count"),
        }
    }
}

/// Returns the first difference between two responses, if any. Row order matters only if
/// `is_ordered` is set.
pub fn difference(
    postgres: &QueryResponse,
    basalt: &QueryResponse,
    is_ordered: bool,
) -> Option<Difference> {
    if postgres.sqlstate() != basalt.sqlstate() {
        let state = |response: &QueryResponse| response.sqlstate().map(String::from);
        return Some(Difference::Failure { postgres: state(postgres), basalt: state(basalt) });
    }
    if postgres.failure.is_some() {
        return None;
    }
    let names = |response: &QueryResponse| {
        response.columns.iter().map(|column| column.name.clone()).collect::<Vec<_>>()
    };
    let types = |response: &QueryResponse| {
        response
            .columns
            .iter()
            .map(|column| column.type_oid.min(FIRST_USER_OID))
            .collect::<Vec<_>>()
    };
    if names(postgres) != names(basalt) {
        return Some(Difference::Names);
    }
    if types(postgres) != types(basalt) {
        return Some(Difference::Types);
    }
    if modifiers(postgres) != modifiers(basalt) {
        return Some(Difference::Modifiers);
    }
    if postgres.tag != basalt.tag {
        return Some(Difference::Tag);
    }
    if postgres.rows == basalt.rows {
        return None;
    }
    let sorted = |response: &QueryResponse| {
        let mut rows = response.rows.clone();
        rows.sort_unstable();
        rows
    };
    if sorted(postgres) != sorted(basalt) {
        return Some(Difference::Rows);
    }
    is_ordered.then_some(Difference::Order)
}

fn modifiers(response: &QueryResponse) -> Vec<i32> {
    response.columns.iter().map(|column| column.type_modifier).collect()
}

/// A rule that recognizes an acceptable difference from the two responses.
struct KnownDifference {
    reason: &'static str,
    applies: fn(&QueryResponse, &QueryResponse, &Difference) -> bool,
}

/// A rule that recognizes an acceptable difference from the lowercase statement text and the two
/// SQLSTATEs.
struct KnownStatementDifference {
    reason: &'static str,
    matches: fn(&str) -> bool,
    postgres: Option<&'static str>,
    basalt: Option<&'static str>,
}

static KNOWN_STATEMENT_DIFFERENCES: &[KnownStatementDifference] = &[
    KnownStatementDifference {
        reason: "PostgreSQL rewrites min(), max() and boolean aggregates into a subquery that inherits WITH TIES and returns several rows",
        matches: |text| {
            let extremes = ["min(", "max(", "bool_and(", "bool_or(", "every("];
            text.contains("with ties") && extremes.iter().any(|call| text.contains(call))
        },
        postgres: Some("21000"),
        basalt: None,
    },
    KnownStatementDifference {
        reason: "PostgreSQL checks uniqueness after each row, Basalt at the end of the statement",
        matches: |text| text.contains("update ") && !text.contains("insert into "),
        postgres: Some("23505"),
        basalt: None,
    },
    KnownStatementDifference {
        reason: MERGE_ORDER,
        matches: frees_and_inserts,
        postgres: Some("23505"),
        basalt: None,
    },
    KnownStatementDifference {
        reason: MERGE_ORDER,
        matches: frees_and_inserts,
        postgres: None,
        basalt: Some("23505"),
    },
    KnownStatementDifference {
        reason: "PostgreSQL's avg() of floats also sums squares, which can overflow even if the average does not",
        matches: |text| text.contains("avg(") && text.contains("'1e308'::float8"),
        postgres: Some("22003"),
        basalt: None,
    },
];

const MERGE_ORDER: &str =
    "whether MERGE frees a unique value before inserting it depends on the unspecified row order";

fn frees_and_inserts(text: &str) -> bool {
    text.contains("then insert") && (text.contains("then delete") || text.contains("then update"))
}

static KNOWN_DIFFERENCES: &[KnownDifference] = &[
    KnownDifference {
        reason: "Basalt reports an unsupported feature (0A000)",
        applies: |_, basalt, _| is_unsupported_feature(basalt),
    },
    KnownDifference {
        reason: "PostgreSQL exceeds the statement timeout",
        applies: |postgres, _, _| postgres.sqlstate() == Some(CANCELED),
    },
    KnownDifference {
        reason: "PostgreSQL reports the type modifier after constant folding: CASE WHEN true THEN c ELSE d END becomes c",
        applies: |postgres, basalt, difference| {
            let pairs = modifiers(postgres).into_iter().zip(modifiers(basalt));
            *difference == Difference::Modifiers && pairs.clone().all(|(a, b)| a == b || b == -1)
        },
    },
    KnownDifference {
        reason: "Basalt treats an array of a domain as an array of its base type, so the two are comparable",
        applies: |postgres, basalt, difference| match difference {
            Difference::Types => postgres.columns.iter().zip(&basalt.columns).all(|(a, b)| {
                a.type_oid.min(FIRST_USER_OID) == b.type_oid.min(FIRST_USER_OID)
                    || a.type_oid >= FIRST_USER_OID && b.type_oid == INT4_ARRAY
            }),
            Difference::Failure { postgres: Some(state), .. } if state == "42883" => {
                let names_array = |failure: &Failure| failure.message.contains("small_number[]");
                postgres.failure.as_ref().is_some_and(names_array)
            }
            _ => false,
        },
    },
    KnownDifference {
        reason: "Basalt accepts a domain as an element of a range over its base type",
        applies: |postgres, _, _| {
            let is_mixed =
                |message: &str| message.contains("range") && message.contains("small_number");
            postgres.sqlstate() == Some("42883") && error_matches(postgres, is_mixed)
        },
    },
    KnownDifference {
        reason: "the statement has a misplaced aggregate and another error, and either may be reported",
        applies: |postgres, basalt, _| {
            let is_misplaced = |answer: &QueryResponse| answer.sqlstate() == Some("42803");
            let is_untyped =
                |answer: &QueryResponse| error_matches(answer, |message| message == UNTYPED_INPUT);
            is_misplaced(postgres)
                && (matches!(basalt.sqlstate(), Some("42P20" | "42725")) || is_untyped(basalt))
                || is_misplaced(basalt) && is_untyped(postgres)
        },
    },
    KnownDifference {
        reason: "several rows violate constraints, and any of them may be reported",
        applies: |postgres, basalt, _| {
            let is_refusal = |answer: &QueryResponse| {
                answer
                    .sqlstate()
                    .is_some_and(|state| ["23502", "23503", "23505", "23514"].contains(&state))
            };
            is_refusal(postgres) && is_refusal(basalt)
        },
    },
    KnownDifference {
        reason: "PostgreSQL allows values past the maximum timestamp in subtraction, rounding and comparison with dates",
        applies: |postgres, basalt, _| {
            let is_end = |failure: &Failure| {
                failure.sqlstate == "22008" && RANGE_ERRORS.contains(&&*failure.message)
            };
            // PostgreSQL may still fail later for another reason.
            !postgres.failure.as_ref().is_some_and(is_end)
                && basalt.failure.as_ref().is_some_and(is_end)
        },
    },
    KnownDifference {
        reason: "PostgreSQL accepts almost any string as a POSIX time zone",
        applies: |postgres, basalt, _| {
            postgres.sqlstate() != basalt.sqlstate() && is_unknown_time_zone(basalt)
        },
    },
    KnownDifference {
        reason: "the values are equal (1.5 and 1.50, 0 and -0, 'a' and 'a ') or are floats that differ only in their last digits",
        applies: |postgres, basalt, difference| {
            matches!(difference, Difference::Rows | Difference::Order)
                && normalized_rows(postgres) == normalized_rows(basalt)
        },
    },
];

fn error_matches(response: &QueryResponse, predicate: impl Fn(&str) -> bool) -> bool {
    response.failure.as_ref().is_some_and(|failure| predicate(&failure.message))
}

/// Returns whether Basalt reported a missing feature. Other 0A000 errors, such as
/// `cannot convert NaN to bigint`, concern values and also occur in PostgreSQL.
fn is_unsupported_feature(basalt: &QueryResponse) -> bool {
    basalt.sqlstate() == Some(UNSUPPORTED)
        && error_matches(basalt, |message| message.ends_with(" is not supported"))
}

fn is_unknown_time_zone(basalt: &QueryResponse) -> bool {
    error_matches(basalt, |message| message.starts_with("time zone \""))
}

/// Returns whether PostgreSQL failed with `state`, and Basalt either failed with the same state or
/// rejected a feature or time zone.
pub fn both_fail_with([postgres, basalt]: &[QueryResponse; 2], state: &str) -> bool {
    postgres.sqlstate() == Some(state)
        && (basalt.sqlstate() == Some(state)
            || is_unsupported_feature(basalt)
            || is_unknown_time_zone(basalt))
}

/// Returns the SQLSTATEs of a difference that evaluation order could explain, or an empty list.
/// This requires all errors to be value-dependent: data exceptions (class 22), size limits, invalid
/// format templates, domain violations or unsupported argument values. PostgreSQL folds constants
/// during planning, even in unreachable branches, and skips subexpressions that a NULL makes
/// irrelevant.
pub fn order_dependent_errors(difference: &Difference) -> Vec<&str> {
    let Difference::Failure { postgres, basalt } = difference else { return Vec::new() };
    let states: Vec<&str> = postgres.iter().chain(basalt).map(String::as_str).collect();
    let both_fail = states.len() == 2;
    let is_value_error = |state: &&str| {
        state.starts_with("22")
            || ["54000", UNSUPPORTED].contains(state)
            || both_fail && ["42601", "23514"].contains(state)
    };
    if states.iter().all(is_value_error) { states } else { Vec::new() }
}

/// Returns whether a statement calls math library functions, whose last digits differ between
/// implementations.
pub fn calls_math_library(statement: &str) -> bool {
    const CALLS: [&str; 11] =
        ["cot", "cbrt", "||/", "exp(", "ln(", "log", "pow", "^", "sin", "cos", "tan"];
    CALLS.iter().any(|call| statement.contains(call))
}

/// Returns PostgreSQL's result as an SQL literal if both servers returned a single float and the
/// two differ only in their last digits.
pub fn nearby_float([postgres, basalt]: &[QueryResponse; 2]) -> Option<String> {
    let ([column], [row]) = (postgres.columns.as_slice(), postgres.rows.as_slice()) else {
        return None;
    };
    let ty = ["float4", "float8"][FLOATS.iter().position(|oid| *oid == column.type_oid)?];
    let is_near =
        postgres.rows != basalt.rows && normalized_rows(postgres) == normalized_rows(basalt);
    let value = QueryResponse::values(row).pop().flatten().filter(|_| is_near)?;
    // A difference in the sign of zero is not a rounding difference.
    (value.trim_start_matches('-') != "0").then(|| format!("'{value}'::{ty}"))
}

/// Returns the reason why `difference` between PostgreSQL's and Basalt's responses to `statement`
/// is acceptable, or `None` if no known reason applies.
/// An internal error in Basalt is never acceptable.
pub fn explanation(
    statement: &str,
    [postgres, basalt]: [&QueryResponse; 2],
    difference: &Difference,
) -> Option<&'static str> {
    if basalt.sqlstate().is_some_and(|state| state.starts_with(INTERNAL_ERROR_CLASS)) {
        return None;
    }
    let states = (postgres.sqlstate(), basalt.sqlstate());
    let by_text = KNOWN_STATEMENT_DIFFERENCES
        .iter()
        .find(|row| (row.postgres, row.basalt) == states && (row.matches)(statement));
    let in_last_digits = *difference == Difference::Rows
        && (statement.contains("cbrt") || statement.contains("||/"))
        && without_last_digits(postgres) == without_last_digits(basalt);
    if in_last_digits {
        return Some(
            "the last digit of a cube root depends on the math library, even when cast to text",
        );
    }
    if overflows_last_bucket(statement, postgres)
        && basalt.sqlstate().is_none_or(|state| state.starts_with("22"))
    {
        return Some(
            "PostgreSQL 15's width_bucket() rounds a numeric in the last bucket up to the next bucket, which overflows integer",
        );
    }
    by_text.map(|row| row.reason).or_else(|| {
        let mut rows = KNOWN_DIFFERENCES.iter();
        rows.find(|row| (row.applies)(postgres, basalt, difference)).map(|row| row.reason)
    })
}

/// Returns whether PostgreSQL's `width_bucket` overflowed because the bucket count is the maximum
/// integer and a bound has more digits than its division preserves.
fn overflows_last_bucket(statement: &str, postgres: &QueryResponse) -> bool {
    let parts = ["width_bucket(", "'99999999999999999999999999'::numeric", "2147483647"];
    error_matches(postgres, |message| message == "integer out of range")
        && parts.iter().all(|part| statement.contains(part))
}

/// Formats the rows of `response` as one string with each run of digits cut to twelve, so that
/// results can be compared while ignoring rounding differences.
fn without_last_digits(response: &QueryResponse) -> String {
    let rows: Vec<Vec<Option<String>>> =
        response.rows.iter().map(|row| QueryResponse::values(row)).collect();
    let text = format!("{rows:?}");
    let mut digits = 0;
    let is_retained = |c: &char| {
        digits = if c.is_ascii_digit() { digits + 1 } else { 0 };
        digits <= 12
    };
    text.chars().filter(is_retained).collect()
}

/// Returns the rows sorted, with equal numbers normalized to the same text.
fn normalized_rows(response: &QueryResponse) -> Vec<Vec<Option<String>>> {
    let normalize = |(value, column): (Option<String>, &Column)| {
        let value = value?;
        // Values can differ in padding only if the `char` column has no declared length.
        if (column.type_oid, column.type_modifier) == (BPCHAR, -1) {
            return Some(value.trim_end_matches(' ').into());
        }
        if FLOATS.contains(&column.type_oid)
            && let Ok(float) = value.parse::<f64>()
        {
            return Some(format!("{:.12e}", float + 0.0));
        }
        Some(match value.split_once('.') {
            Some((_, digits)) if digits.bytes().all(|b| b.is_ascii_digit()) => {
                value.trim_end_matches('0').trim_end_matches('.').into()
            }
            _ => value,
        })
    };
    let row = |row: &bytes::Bytes| {
        QueryResponse::values(row)
            .into_iter()
            .zip(&response.columns)
            .map(normalize)
            .collect::<Vec<_>>()
    };
    let mut rows: Vec<Vec<Option<String>>> = response.rows.iter().map(row).collect();
    rows.sort_unstable();
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(sqlstate: &str, message: &str) -> QueryResponse {
        let failure = Failure { sqlstate: sqlstate.into(), message: message.into() };
        QueryResponse { failure: Some(failure), ..QueryResponse::default() }
    }

    fn is_explained(postgres: &QueryResponse, basalt: &QueryResponse) -> bool {
        let found = difference(postgres, basalt, false).expect("the responses differ");
        explanation("alter table t add c int", [postgres, basalt], &found).is_some()
    }

    #[test]
    fn internal_errors_are_never_explained() {
        let postgres = failed(CANCELED, "statement timeout");
        assert!(is_explained(&postgres, &failed("22012", "division by zero")));
        assert!(!is_explained(&postgres, &failed("XX001", "invalid row header")));
    }
}
