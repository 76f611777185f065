//! The table of window functions that are no aggregates.
//!
//! All see the rows of a partition in its order. Those of rank look at the peers of a row, `lag` and `lead` at a row
//! so far away, and the last three at the row's frame.

use basalt_base::SqlResult;
use basalt_types::SqlType;

use crate::overload;
use crate::typecheck::untyped;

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

/// A row of the table.
struct Signature {
    name: &'static str,
    function: WindowFunction,
    /// How many arguments it has at least and at most.
    arguments: (usize, usize),
    /// `None`: that of the first argument.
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

/// Whether `name` is a window function that is no aggregate, whatever its arguments.
pub fn is_window_function(name: &str) -> bool {
    SIGNATURES.iter().any(|signature| signature.name == name)
}

/// The function for arguments of these types, and the type of its result.
///
/// Errors: 42883 for another number of arguments, 42804 for a literal that could be of any type.
pub fn resolve_window(name: &str, args: &[SqlType]) -> SqlResult<(WindowFunction, SqlType)> {
    let found = SIGNATURES.iter().find(|signature| {
        let (least, most) = signature.arguments;
        signature.name == name && (least..=most).contains(&args.len())
    });
    let signature = found.ok_or_else(|| overload::no_function(name, args))?;
    // With a default there are two to tell the type.
    if signature.result.is_none() && args.len() < 3 && args.first() == Some(&SqlType::Unknown) {
        return Err(untyped());
    }
    let result = signature.result.or(args.first().copied()).unwrap_or(SqlType::Unknown);
    Ok((signature.function, result))
}
