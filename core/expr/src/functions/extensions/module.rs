//! The interface through which an extension declares its functions, operators, casts and
//! aggregates.

use basalt_base::SqlResult;
use basalt_types::inverted::Strategy;
use basalt_types::{Datum, FormatSettings, SqlType};

use crate::aggregate::Aggregate;
use crate::cast::CastContext;
use crate::function::Function;
use crate::operator::TypeOperators;

/// The strategy with which an inverted index searches for a call if the indexed column is the first
/// of its two arguments, and the strategy if it is the second.
pub type Strategies = [Option<Strategy>; 2];

/// The executable objects of an extension. Their OIDs must be among those of the extension.
pub struct Module {
    pub functions: &'static [Function],
    pub operators: TypeOperators,
    pub casts: &'static [Cast],
    pub aggregates: &'static [Aggregate],
    /// Returns the strategies for one of `functions`.
    pub strategies: fn(&Function, &FormatSettings) -> Strategies,
    /// The names of the extension's functions that are not implemented, and fail with `0A000`.
    pub unsupported: &'static [&'static str],
}

impl Module {
    /// The module of an extension that has no such objects.
    pub const EMPTY: Module = Module {
        functions: &[],
        operators: &[],
        casts: &[],
        aggregates: &[],
        strategies: |_, _| [None; 2],
        unsupported: &[],
    };
}

/// A cast from or to a type of the extension.
pub struct Cast {
    pub from: SqlType,
    pub to: SqlType,
    pub context: CastContext,
    /// Converts a value that is not NULL.
    pub convert: fn(&Datum) -> SqlResult<Datum>,
}

/// Declares a cast from `from` to `to` that is allowed in `context`.
pub const fn cast(
    from: SqlType,
    to: SqlType,
    context: CastContext,
    convert: fn(&Datum) -> SqlResult<Datum>,
) -> Cast {
    Cast { from, to, context, convert }
}
