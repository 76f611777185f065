//! The table of window functions other than aggregates.
//!
//! Each sees the rows of a partition in window order. The ranking functions depend on the current
//! row's peers, `lag` and `lead` read the row at an offset, and `first_value`, `last_value` and
//! `nth_value` read the window frame.

use basalt_base::SqlResult;
use basalt_types::SqlType;

use crate::overload;
use crate::typecheck::untyped_argument_error;

/// A built-in window function other than an aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowFunction {
    RowNumber,
    Rank,
    DenseRank,
    PercentRank,
    CumeDist,
    Ntile,
    Lag,
    Lead,
    FirstValue,
    LastValue,
    NthValue,
}

/// The signature of a window function.
struct Signature {
    name: &'static str,
    function: WindowFunction,
    /// The minimum and maximum number of arguments.
    arguments: (usize, usize),
    /// The result type, or `None` if it is the type of the first argument.
    result: Option<SqlType>,
}

const fn row(
    name: &'static str,
    function: WindowFunction,
    arguments: (usize, usize),
    result: Option<SqlType>,
) -> Signature {
    Signature { name, function, arguments, result }
}

#[rustfmt::skip]
static SIGNATURES: &[Signature] = &[
    row("row_number", WindowFunction::RowNumber, (0, 0), Some(SqlType::Int8)),
    row("rank", WindowFunction::Rank, (0, 0), Some(SqlType::Int8)),
    row("dense_rank", WindowFunction::DenseRank, (0, 0), Some(SqlType::Int8)),
    row("percent_rank", WindowFunction::PercentRank, (0, 0), Some(SqlType::Float8)),
    row("cume_dist", WindowFunction::CumeDist, (0, 0), Some(SqlType::Float8)),
    row("ntile", WindowFunction::Ntile, (1, 1), Some(SqlType::Int4)),
    row("lag", WindowFunction::Lag, (1, 3), None),
    row("lead", WindowFunction::Lead, (1, 3), None),
    row("first_value", WindowFunction::FirstValue, (1, 1), None),
    row("last_value", WindowFunction::LastValue, (1, 1), None),
    row("nth_value", WindowFunction::NthValue, (2, 2), None),
];

impl WindowFunction {
    pub fn name(self) -> &'static str {
        let signature = SIGNATURES.iter().find(|signature| signature.function == self);
        signature.map_or("?", |signature| signature.name)
    }
}

/// Returns whether `name` is a window function other than an aggregate, regardless of argument
/// types.
pub fn is_window_function(name: &str) -> bool {
    SIGNATURES.iter().any(|signature| signature.name == name)
}

/// Resolves a window function call. Returns the function and its result type.
///
/// Errors: 42883 for an unknown name or a wrong number of arguments, 42804 if the result type would
/// come from an untyped literal.
pub fn resolve_window(name: &str, args: &[SqlType]) -> SqlResult<(WindowFunction, SqlType)> {
    let found = SIGNATURES.iter().find(|signature| {
        let (min, max) = signature.arguments;
        signature.name == name && (min..=max).contains(&args.len())
    });
    let signature = found.ok_or_else(|| overload::no_function(name, args))?;
    // With three arguments, the default value can determine the type.
    if signature.result.is_none() && args.len() < 3 && args.first() == Some(&SqlType::Unknown) {
        return Err(untyped_argument_error());
    }
    let result = signature.result.or(args.first().copied()).unwrap_or(SqlType::Unknown);
    Ok((signature.function, result))
}
