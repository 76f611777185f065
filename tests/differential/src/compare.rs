//! What differs between two answers, and which differences have a reason.

use std::fmt::{self, Display, Formatter};

use crate::connection::{Answer, Column, Failure};

/// Oids from here on are given to what users make; they are not the same on two servers.
const FIRST_USER_OID: u32 = 16384;
/// The server was told to stop: it took longer than it may.
const CANCELED: &str = "57014";
const UNSUPPORTED: &str = "0A000";
const UNTYPED_INPUT: &str = "could not determine polymorphic type because input has type unknown";
const FLOATS: [u32; 2] = [700, 701];
const BPCHAR: u32 = 1042;
const INT4_ARRAY: u32 = 1007;
const ENDS: [&str; 3] =
    ["interval out of range", "timestamp out of range", "date out of range for timestamp"];

#[derive(Clone, PartialEq, Debug)]
pub enum Difference {
    /// SQLSTATEs, of which at least one is there.
    Failure {
        postgres: Option<String>,
        basalt: Option<String>,
    },
    Names,
    Types,
    /// As the 3 of `varchar(3)`.
    Modifiers,
    Rows,
    Order,
    Tag,
}

impl Display for Difference {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Failure { postgres, basalt } => {
                let shown =
                    |state: &Option<String>| state.clone().unwrap_or_else(|| "no error".into());
                write!(f, "PostgreSQL: {}, Basalt: {}", shown(postgres), shown(basalt))
            }
            Difference::Names => f.write_str("names of columns"),
            Difference::Types => f.write_str("types of columns"),
            Difference::Modifiers => f.write_str("type modifiers of columns"),
            Difference::Rows => f.write_str("rows"),
            Difference::Order => f.write_str("order of rows"),
            Difference::Tag => f.write_str("number of rows"),
        }
    }
}

/// The first thing that differs.
pub fn difference(postgres: &Answer, basalt: &Answer, is_ordered: bool) -> Option<Difference> {
    if postgres.sqlstate() != basalt.sqlstate() {
        let state = |answer: &Answer| answer.sqlstate().map(String::from);
        return Some(Difference::Failure { postgres: state(postgres), basalt: state(basalt) });
    }
    if postgres.failure.is_some() {
        return None;
    }
    let names = |answer: &Answer| {
        answer.columns.iter().map(|column| column.name.clone()).collect::<Vec<_>>()
    };
    let types = |answer: &Answer| {
        answer.columns.iter().map(|column| column.type_oid.min(FIRST_USER_OID)).collect::<Vec<_>>()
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
    let sorted = |answer: &Answer| {
        let mut rows = answer.rows.clone();
        rows.sort_unstable();
        rows
    };
    if sorted(postgres) != sorted(basalt) {
        return Some(Difference::Rows);
    }
    is_ordered.then_some(Difference::Order)
}

fn modifiers(answer: &Answer) -> Vec<i32> {
    answer.columns.iter().map(|column| column.type_modifier).collect()
}

/// A difference that is as it should be.
struct Explained {
    reason: &'static str,
    applies: fn(&Answer, &Answer, &Difference) -> bool,
}

/// One that depends on what the statement says, in lower case.
struct ExplainedByText {
    reason: &'static str,
    is_such: fn(&str) -> bool,
    postgres: Option<&'static str>,
    basalt: Option<&'static str>,
}

static EXPLAINED_BY_TEXT: &[ExplainedByText] = &[
    ExplainedByText {
        reason: "PostgreSQL looks min(), max() and their Boolean forms up by a query that takes over WITH TIES, and finds several",
        is_such: |text| {
            let extremes = ["min(", "max(", "bool_and(", "bool_or(", "every("];
            text.contains("with ties") && extremes.iter().any(|call| text.contains(call))
        },
        postgres: Some("21000"),
        basalt: None,
    },
    ExplainedByText {
        reason: "PostgreSQL looks for equal keys row by row, Basalt when all rows are changed",
        is_such: |text| text.contains("update ") && !text.contains("insert into "),
        postgres: Some("23505"),
        basalt: None,
    },
    ExplainedByText {
        reason: MERGE_ORDER,
        is_such: frees_and_inserts,
        postgres: Some("23505"),
        basalt: None,
    },
    ExplainedByText {
        reason: MERGE_ORDER,
        is_such: frees_and_inserts,
        postgres: None,
        basalt: Some("23505"),
    },
    ExplainedByText {
        reason: "PostgreSQL's avg() of floats also adds up squares, which overflow where the average does not",
        is_such: |text| text.contains("avg(") && text.contains("'1e308'::float8"),
        postgres: Some("22003"),
        basalt: None,
    },
];

const MERGE_ORDER: &str = "whether MERGE frees a unique value before it inserts it depends on the order of its rows, which is open";

fn frees_and_inserts(text: &str) -> bool {
    text.contains("then insert") && (text.contains("then delete") || text.contains("then update"))
}

static EXPLAINED: &[Explained] = &[
    Explained {
        reason: "Basalt refuses a feature by its name (0A000)",
        applies: |_, basalt, _| refuses_feature(basalt),
    },
    Explained {
        reason: "PostgreSQL takes longer than a statement may",
        applies: |postgres, _, _| postgres.sqlstate() == Some(CANCELED),
    },
    Explained {
        reason: "PostgreSQL tells the type modifier of what its planner leaves: CASE WHEN true THEN c ELSE d END is c",
        applies: |postgres, basalt, difference| {
            let pairs = modifiers(postgres).into_iter().zip(modifiers(basalt));
            *difference == Difference::Modifiers && pairs.clone().all(|(a, b)| a == b || b == -1)
        },
    },
    Explained {
        reason: "an array of a domain is one of its base type in Basalt, and can be compared with others",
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
    Explained {
        reason: "which of several mistakes is reported is open, where one is a misplaced aggregate",
        applies: |postgres, basalt, _| {
            let is_misplaced = |answer: &Answer| answer.sqlstate() == Some("42803");
            let is_untyped = |answer: &Answer| says(answer, |message| message == UNTYPED_INPUT);
            is_misplaced(postgres)
                && (matches!(basalt.sqlstate(), Some("42P20" | "42725")) || is_untyped(basalt))
                || is_misplaced(basalt) && is_untyped(postgres)
        },
    },
    Explained {
        reason: "which of several rows is refused first is open",
        applies: |postgres, basalt, _| {
            let is_refusal = |answer: &Answer| {
                answer
                    .sqlstate()
                    .is_some_and(|state| ["23502", "23503", "23505", "23514"].contains(&state))
            };
            is_refusal(postgres) && is_refusal(basalt)
        },
    },
    Explained {
        reason: "PostgreSQL goes on behind the last timestamp: differences run over, it is rounded up, and later dates compare",
        applies: |postgres, basalt, _| {
            let is_end = |failure: &Failure| {
                failure.sqlstate == "22008" && ENDS.contains(&&*failure.message)
            };
            // It may fail for another reason, further on.
            !postgres.failure.as_ref().is_some_and(is_end)
                && basalt.failure.as_ref().is_some_and(is_end)
        },
    },
    Explained {
        reason: "PostgreSQL takes nearly any text for a time zone as POSIX has them",
        applies: |postgres, basalt, _| {
            postgres.sqlstate() != basalt.sqlstate() && refuses_time_zone(basalt)
        },
    },
    Explained {
        reason: "which of several equal values stands for them is open: 1.5 or 1.50, 0 or -0, 'a' or 'a '; and the last digit of a float is the mathematical library's",
        applies: |postgres, basalt, difference| {
            matches!(difference, Difference::Rows | Difference::Order)
                && normal_rows(postgres) == normal_rows(basalt)
        },
    },
];

fn says(answer: &Answer, is_such: impl Fn(&str) -> bool) -> bool {
    answer.failure.as_ref().is_some_and(|failure| is_such(&failure.message))
}

/// Whether Basalt lacks a feature. Other errors with this SQLSTATE are PostgreSQL's own, about values: `cannot convert NaN
/// to bigint`.
fn refuses_feature(basalt: &Answer) -> bool {
    basalt.sqlstate() == Some(UNSUPPORTED)
        && says(basalt, |message| message.ends_with(" is not supported"))
}

fn refuses_time_zone(basalt: &Answer) -> bool {
    says(basalt, |message| message.starts_with("time zone \""))
}

/// Whether PostgreSQL refuses a statement with this SQLSTATE, and Basalt does so too, or refuses a feature or a time zone.
pub fn both_refuse([postgres, basalt]: &[Answer; 2], state: &str) -> bool {
    postgres.sqlstate() == Some(state)
        && (basalt.sqlstate() == Some(state)
            || refuses_feature(basalt)
            || refuses_time_zone(basalt))
}

/// The errors about values (SQLSTATE 22xxx, too large, a bad template, outside a domain, or of a kind that a function does
/// not take), if both refuse some or one does: PostgreSQL computes constants while it plans, also those that are not
/// reached, and leaves out what NULL makes of no account.
pub fn may_be_order_of_errors(difference: &Difference) -> Vec<&str> {
    let Difference::Failure { postgres, basalt } = difference else { return Vec::new() };
    let states: Vec<&str> = postgres.iter().chain(basalt).map(String::as_str).collect();
    let both_fail = states.len() == 2;
    let is_about_value = |state: &&str| {
        state.starts_with("22")
            || ["54000", UNSUPPORTED].contains(state)
            || both_fail && ["42601", "23514"].contains(state)
    };
    if states.iter().all(is_about_value) { states } else { Vec::new() }
}

/// Whether a statement calls the mathematical library, whose last digits differ between implementations.
pub fn calls_math_library(statement: &str) -> bool {
    const CALLS: [&str; 11] =
        ["cot", "cbrt", "||/", "exp(", "ln(", "log", "pow", "^", "sin", "cos", "tan"];
    CALLS.iter().any(|call| statement.contains(call))
}

/// PostgreSQL's answer as a literal, where both answer with one float and these differ in their last digits only.
pub fn nearby_float([postgres, basalt]: &[Answer; 2]) -> Option<String> {
    let ([column], [row]) = (postgres.columns.as_slice(), postgres.rows.as_slice()) else {
        return None;
    };
    let ty = ["float4", "float8"][FLOATS.iter().position(|oid| *oid == column.type_oid)?];
    let is_near = postgres.rows != basalt.rows && normal_rows(postgres) == normal_rows(basalt);
    let value = Answer::values(row).pop().flatten().filter(|_| is_near)?;
    // The sign of a zero is no last digit.
    (value.trim_start_matches('-') != "0").then(|| format!("'{value}'::{ty}"))
}

/// Why a difference is none, if there is a reason.
pub fn explanation(
    statement: &str,
    [postgres, basalt]: [&Answer; 2],
    difference: &Difference,
) -> Option<&'static str> {
    let states = (postgres.sqlstate(), basalt.sqlstate());
    let by_text = EXPLAINED_BY_TEXT
        .iter()
        .find(|row| (row.postgres, row.basalt) == states && (row.is_such)(statement));
    let in_last_digits = *difference == Difference::Rows
        && (statement.contains("cbrt") || statement.contains("||/"))
        && without_last_digits(postgres) == without_last_digits(basalt);
    if in_last_digits {
        return Some(
            "the last digit of a cube root is the mathematical library's, also within a text",
        );
    }
    if overflows_last_bucket(statement, postgres)
        && basalt.sqlstate().is_none_or(|state| state.starts_with("22"))
    {
        return Some(
            "PostgreSQL 15's width_bucket() rounds a numeric in the last bucket up to the one behind it, which is no integer",
        );
    }
    by_text.map(|row| row.reason).or_else(|| {
        let mut rows = EXPLAINED.iter();
        rows.find(|row| (row.applies)(postgres, basalt, difference)).map(|row| row.reason)
    })
}

/// Whether PostgreSQL finds no integer for a bucket among as many as there are integers, with a bound that has more digits
/// than its division.
fn overflows_last_bucket(statement: &str, postgres: &Answer) -> bool {
    let parts = ["width_bucket(", "'99999999999999999999999999'::numeric", "2147483647"];
    says(postgres, |message| message == "integer out of range")
        && parts.iter().all(|part| statement.contains(part))
}

/// All values as one text, in which no number has more than twelve digits in a row.
fn without_last_digits(answer: &Answer) -> String {
    let rows: Vec<Vec<Option<String>>> =
        answer.rows.iter().map(|row| Answer::values(row)).collect();
    let text = format!("{rows:?}");
    let mut digits = 0;
    let is_kept = |c: &char| {
        digits = if c.is_ascii_digit() { digits + 1 } else { 0 };
        digits <= 12
    };
    text.chars().filter(is_kept).collect()
}

/// The rows, sorted, with one form for equal numbers.
fn normal_rows(answer: &Answer) -> Vec<Vec<Option<String>>> {
    let normal = |(value, column): (Option<String>, &Column)| {
        let value = value?;
        // Values of several lengths come together only where the column has none.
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
        Answer::values(row).into_iter().zip(&answer.columns).map(normal).collect::<Vec<_>>()
    };
    let mut rows: Vec<Vec<Option<String>>> = answer.rows.iter().map(row).collect();
    rows.sort_unstable();
    rows
}
