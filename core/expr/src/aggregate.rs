//! Built-in aggregate functions and their accumulators.
//!
//! An accumulator consumes the rows of one group and produces one value. It can also export its
//! partial state as plain values and merge such a state. Distributed aggregation relies on this:
//! each shard accumulates its own rows, the partial states are sent as rows, and one instance
//! merges them.
//!
//! ```text
//!   shard 1: avg(7), avg(8)  ─ state (15, 2) ─┐
//!   shard 2: avg(3)          ─ state (3, 1)  ─┴─ merge ─ finish ─ 6.0000000000000000
//! ```
//!
//! NULL arguments are skipped, except by `count(*)` and `array_agg`. Integer sums are exact. As in
//! PostgreSQL, the last digits of a floating-point sum depend on the order of the rows.
//!
//! See the PostgreSQL manual, "Aggregate Functions".

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::LazyLock;

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_types::{Array, Datum, Numeric, SqlType, compare, json, numeric, range};

use super::Entry;
use super::cast::{CastContext, can_coerce, float_overflow};
use super::function::ANY;
use crate::functions::json::standard;
use crate::functions::{bit_string, extensions, money};
use crate::overload::{self, OverloadChoice};
use crate::statistical_aggregates::{self, Moments, Statistic};
use crate::typecheck::untyped_argument_error;

/// The computation that an aggregate performs, shared by all of its overloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AggKind {
    CountRows,
    CountValues,
    SumInteger,
    SumNumeric,
    SumFloat,
    AverageInteger,
    AverageNumeric,
    AverageFloat,
    SumInterval,
    AverageInterval,
    SumMoney,
    RangeUnion,
    RangeIntersection,
    Min,
    Max,
    AnyValue,
    BoolAnd,
    BoolOr,
    BitAnd,
    BitOr,
    BitXor,
    /// A statistical aggregate: variance, standard deviation, covariance or regression.
    Statistical(Statistic),
    /// An ordered-set aggregate. The first argument is the fraction, and the last is the sorted
    /// value.
    PercentileCont,
    PercentileDisc,
    Mode,
    StringAgg,
    ArrayAgg,
    /// A JSON aggregate. The last argument is the text to append: an element rendered as JSON or,
    /// for `JsonObject`, a key with its value.
    JsonArray,
    JsonObject,
    /// An aggregate of an extension, which is defined by its [steps](AggregateSteps).
    Provided,
}

/// The definition of an aggregate that has one argument and skips NULLs. Each function is also given
/// the type of the result.
#[derive(Debug)]
pub struct AggregateSteps {
    /// The type of a partial state.
    pub state: SqlType,
    /// Returns the state for a single value.
    pub start: fn(SqlType, &Datum) -> SqlResult<Datum>,
    /// Returns the state for the values of two states.
    pub combine: fn(SqlType, &Datum, &Datum) -> SqlResult<Datum>,
    pub finish: fn(SqlType, &Datum) -> SqlResult<Datum>,
}

/// One overload of a built-in aggregate function: an entry of [`AGGREGATES`].
#[derive(Clone, Debug)]
pub struct Aggregate {
    /// The OID in `pg_proc`, which also identifies the aggregate in serialized plans.
    pub oid: u32,
    pub name: &'static str,
    /// The argument types. Empty for `count(*)`; [`ANY`] accepts every type.
    pub args: Cow<'static, [SqlType]>,
    pub result: SqlType,
    /// The argument type for which the entry was [specialized](Aggregate::specialize), if it was.
    pub input: Option<SqlType>,
    kind: AggKind,
    steps: Option<&'static AggregateSteps>,
}

impl PartialEq for Aggregate {
    fn eq(&self, other: &Aggregate) -> bool {
        self.oid == other.oid && self.input == other.input
    }
}

const fn row(
    oid: u32,
    name: &'static str,
    args: &'static [SqlType],
    result: SqlType,
    kind: AggKind,
) -> Aggregate {
    Aggregate { oid, name, args: Cow::Borrowed(args), result, input: None, kind, steps: None }
}

const BOOL: SqlType = SqlType::Bool;
const INT2: SqlType = SqlType::Int2;
const INT4: SqlType = SqlType::Int4;
const INT8: SqlType = SqlType::Int8;
const FLOAT4: SqlType = SqlType::Float4;
const FLOAT8: SqlType = SqlType::Float8;
const FLOAT8S: SqlType = SqlType::Float8Array;
const NUMERIC: SqlType = SqlType::Numeric;
const TEXT: SqlType = SqlType::Text;
const BYTEA: SqlType = SqlType::Bytea;
const BPCHAR: SqlType = SqlType::Bpchar;
const DATE: SqlType = SqlType::Date;
const TIMESTAMP: SqlType = SqlType::Timestamp;
const TIMESTAMPTZ: SqlType = SqlType::TimestampTz;
const OID: SqlType = SqlType::Oid;
const TIME: SqlType = SqlType::Time;
const TIMETZ: SqlType = SqlType::TimeTz;
const INTERVAL: SqlType = SqlType::Interval;
const JSON: SqlType = SqlType::Json;
const JSONB: SqlType = SqlType::Jsonb;
const ANY_ELEMENT: SqlType = SqlType::AnyElement;
const ANY_ARRAY: SqlType = SqlType::AnyArray;
const ANY_RANGE: SqlType = SqlType::AnyRange;
const ANY_MULTIRANGE: SqlType = SqlType::AnyMultirange;

/// The number of inputs that `range_agg` collects at least before it merges them into its result.
const PENDING_RANGES_MIN: usize = 64;

/// All aggregates, including those of extensions.
pub static AGGREGATES: LazyLock<Vec<Aggregate>> = LazyLock::new(|| {
    let provided = extensions::modules().flat_map(|module| module.aggregates);
    BUILT_IN.iter().chain(provided).cloned().collect()
});

/// The aggregates that this module implements.
///
/// A polymorphic entry is a template. Calls use a copy that is [specialized](Aggregate::specialize)
/// for their argument type.
#[rustfmt::skip]
static BUILT_IN: &[Aggregate] = &[
    row(2803, "count", &[], INT8, AggKind::CountRows),
    row(2147, "count", &[ANY], INT8, AggKind::CountValues),
    row(2109, "sum", &[INT2], INT8, AggKind::SumInteger),
    row(2108, "sum", &[INT4], INT8, AggKind::SumInteger),
    row(2107, "sum", &[INT8], NUMERIC, AggKind::SumInteger),
    row(2114, "sum", &[NUMERIC], NUMERIC, AggKind::SumNumeric),
    row(2110, "sum", &[FLOAT4], FLOAT4, AggKind::SumFloat),
    row(2111, "sum", &[FLOAT8], FLOAT8, AggKind::SumFloat),
    row(2102, "avg", &[INT2], NUMERIC, AggKind::AverageInteger),
    row(2101, "avg", &[INT4], NUMERIC, AggKind::AverageInteger),
    row(2100, "avg", &[INT8], NUMERIC, AggKind::AverageInteger),
    row(2103, "avg", &[NUMERIC], NUMERIC, AggKind::AverageNumeric),
    row(2104, "avg", &[FLOAT4], FLOAT8, AggKind::AverageFloat),
    row(2105, "avg", &[FLOAT8], FLOAT8, AggKind::AverageFloat),
    row(2113, "sum", &[INTERVAL], INTERVAL, AggKind::SumInterval),
    row(2106, "avg", &[INTERVAL], INTERVAL, AggKind::AverageInterval),
    row(2139, "min", &[TIME], TIME, AggKind::Min),
    row(2140, "min", &[TIMETZ], TIMETZ, AggKind::Min),
    row(2144, "min", &[INTERVAL], INTERVAL, AggKind::Min),
    row(2123, "max", &[TIME], TIME, AggKind::Max),
    row(2124, "max", &[TIMETZ], TIMETZ, AggKind::Max),
    row(2128, "max", &[INTERVAL], INTERVAL, AggKind::Max),
    row(2133, "min", &[INT2], INT2, AggKind::Min),
    row(2132, "min", &[INT4], INT4, AggKind::Min),
    row(2131, "min", &[INT8], INT8, AggKind::Min),
    row(2134, "min", &[OID], OID, AggKind::Min),
    row(2135, "min", &[FLOAT4], FLOAT4, AggKind::Min),
    row(2136, "min", &[FLOAT8], FLOAT8, AggKind::Min),
    row(2146, "min", &[NUMERIC], NUMERIC, AggKind::Min),
    row(2138, "min", &[DATE], DATE, AggKind::Min),
    row(2142, "min", &[TIMESTAMP], TIMESTAMP, AggKind::Min),
    row(2143, "min", &[TIMESTAMPTZ], TIMESTAMPTZ, AggKind::Min),
    row(2145, "min", &[TEXT], TEXT, AggKind::Min),
    row(2245, "min", &[BPCHAR], BPCHAR, AggKind::Min),
    row(3565, "min", &[SqlType::Inet], SqlType::Inet, AggKind::Min),
    row(3564, "max", &[SqlType::Inet], SqlType::Inet, AggKind::Max),
    row(11_030, "min", &[SqlType::Citext], SqlType::Citext, AggKind::Min),
    row(11_031, "max", &[SqlType::Citext], SqlType::Citext, AggKind::Max),
    row(4190, "min", &[SqlType::PgLsn], SqlType::PgLsn, AggKind::Min),
    row(4189, "max", &[SqlType::PgLsn], SqlType::PgLsn, AggKind::Max),
    row(2798, "min", &[SqlType::Tid], SqlType::Tid, AggKind::Min),
    row(2797, "max", &[SqlType::Tid], SqlType::Tid, AggKind::Max),
    row(5100, "min", &[SqlType::Xid8], SqlType::Xid8, AggKind::Min),
    row(5099, "max", &[SqlType::Xid8], SqlType::Xid8, AggKind::Max),
    row(2117, "max", &[INT2], INT2, AggKind::Max),
    row(2116, "max", &[INT4], INT4, AggKind::Max),
    row(2115, "max", &[INT8], INT8, AggKind::Max),
    row(2118, "max", &[OID], OID, AggKind::Max),
    row(2119, "max", &[FLOAT4], FLOAT4, AggKind::Max),
    row(2120, "max", &[FLOAT8], FLOAT8, AggKind::Max),
    row(2130, "max", &[NUMERIC], NUMERIC, AggKind::Max),
    row(2122, "max", &[DATE], DATE, AggKind::Max),
    row(2126, "max", &[TIMESTAMP], TIMESTAMP, AggKind::Max),
    row(2127, "max", &[TIMESTAMPTZ], TIMESTAMPTZ, AggKind::Max),
    row(2129, "max", &[TEXT], TEXT, AggKind::Max),
    row(2244, "max", &[BPCHAR], BPCHAR, AggKind::Max),
    row(2517, "bool_and", &[BOOL], BOOL, AggKind::BoolAnd),
    row(2519, "every", &[BOOL], BOOL, AggKind::BoolAnd),
    row(2518, "bool_or", &[BOOL], BOOL, AggKind::BoolOr),
    row(2236, "bit_and", &[INT2], INT2, AggKind::BitAnd),
    row(2238, "bit_and", &[INT4], INT4, AggKind::BitAnd),
    row(2240, "bit_and", &[INT8], INT8, AggKind::BitAnd),
    row(2237, "bit_or", &[INT2], INT2, AggKind::BitOr),
    row(2239, "bit_or", &[INT4], INT4, AggKind::BitOr),
    row(2241, "bit_or", &[INT8], INT8, AggKind::BitOr),
    row(3538, "string_agg", &[TEXT, TEXT], TEXT, AggKind::StringAgg),
    row(3545, "string_agg", &[BYTEA, BYTEA], BYTEA, AggKind::StringAgg),
    row(2718, "var_pop", &[INT8], NUMERIC, AggKind::Statistical(Statistic::VarPop)),
    row(2719, "var_pop", &[INT4], NUMERIC, AggKind::Statistical(Statistic::VarPop)),
    row(2720, "var_pop", &[INT2], NUMERIC, AggKind::Statistical(Statistic::VarPop)),
    row(2721, "var_pop", &[FLOAT4], FLOAT8, AggKind::Statistical(Statistic::VarPop)),
    row(2722, "var_pop", &[FLOAT8], FLOAT8, AggKind::Statistical(Statistic::VarPop)),
    row(2723, "var_pop", &[NUMERIC], NUMERIC, AggKind::Statistical(Statistic::VarPop)),
    row(2641, "var_samp", &[INT8], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2642, "var_samp", &[INT4], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2643, "var_samp", &[INT2], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2644, "var_samp", &[FLOAT4], FLOAT8, AggKind::Statistical(Statistic::VarSamp)),
    row(2645, "var_samp", &[FLOAT8], FLOAT8, AggKind::Statistical(Statistic::VarSamp)),
    row(2646, "var_samp", &[NUMERIC], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2148, "variance", &[INT8], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2149, "variance", &[INT4], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2150, "variance", &[INT2], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2151, "variance", &[FLOAT4], FLOAT8, AggKind::Statistical(Statistic::VarSamp)),
    row(2152, "variance", &[FLOAT8], FLOAT8, AggKind::Statistical(Statistic::VarSamp)),
    row(2153, "variance", &[NUMERIC], NUMERIC, AggKind::Statistical(Statistic::VarSamp)),
    row(2724, "stddev_pop", &[INT8], NUMERIC, AggKind::Statistical(Statistic::StddevPop)),
    row(2725, "stddev_pop", &[INT4], NUMERIC, AggKind::Statistical(Statistic::StddevPop)),
    row(2726, "stddev_pop", &[INT2], NUMERIC, AggKind::Statistical(Statistic::StddevPop)),
    row(2727, "stddev_pop", &[FLOAT4], FLOAT8, AggKind::Statistical(Statistic::StddevPop)),
    row(2728, "stddev_pop", &[FLOAT8], FLOAT8, AggKind::Statistical(Statistic::StddevPop)),
    row(2729, "stddev_pop", &[NUMERIC], NUMERIC, AggKind::Statistical(Statistic::StddevPop)),
    row(2712, "stddev_samp", &[INT8], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2713, "stddev_samp", &[INT4], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2714, "stddev_samp", &[INT2], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2715, "stddev_samp", &[FLOAT4], FLOAT8, AggKind::Statistical(Statistic::StddevSamp)),
    row(2716, "stddev_samp", &[FLOAT8], FLOAT8, AggKind::Statistical(Statistic::StddevSamp)),
    row(2717, "stddev_samp", &[NUMERIC], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2154, "stddev", &[INT8], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2155, "stddev", &[INT4], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2156, "stddev", &[INT2], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2157, "stddev", &[FLOAT4], FLOAT8, AggKind::Statistical(Statistic::StddevSamp)),
    row(2158, "stddev", &[FLOAT8], FLOAT8, AggKind::Statistical(Statistic::StddevSamp)),
    row(2159, "stddev", &[NUMERIC], NUMERIC, AggKind::Statistical(Statistic::StddevSamp)),
    row(2818, "regr_count", &[FLOAT8, FLOAT8], INT8, AggKind::Statistical(Statistic::RegrCount)),
    row(2819, "regr_sxx", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrSxx)),
    row(2820, "regr_syy", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrSyy)),
    row(2821, "regr_sxy", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrSxy)),
    row(2822, "regr_avgx", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrAvgx)),
    row(2823, "regr_avgy", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrAvgy)),
    row(2824, "regr_r2", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrR2)),
    row(2825, "regr_slope", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrSlope)),
    row(2826, "regr_intercept", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::RegrIntercept)),
    row(2827, "covar_pop", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::CovarPop)),
    row(2828, "covar_samp", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::CovarSamp)),
    row(2829, "corr", &[FLOAT8, FLOAT8], FLOAT8, AggKind::Statistical(Statistic::Corr)),
    row(6164, "bit_xor", &[INT2], INT2, AggKind::BitXor),
    row(6165, "bit_xor", &[INT4], INT4, AggKind::BitXor),
    row(6166, "bit_xor", &[INT8], INT8, AggKind::BitXor),
    row(3974, "percentile_cont", &[FLOAT8, FLOAT8], FLOAT8, AggKind::PercentileCont),
    row(3976, "percentile_cont", &[FLOAT8, INTERVAL], INTERVAL, AggKind::PercentileCont),
    // An array of fractions yields one result per fraction.
    row(3980, "percentile_cont", &[FLOAT8S, FLOAT8], FLOAT8S, AggKind::PercentileCont),
    row(3982, "percentile_cont", &[FLOAT8S, INTERVAL], SqlType::IntervalArray, AggKind::PercentileCont),
    row(2051, "min", &[ANY_ARRAY], ANY_ARRAY, AggKind::Min),
    row(2050, "max", &[ANY_ARRAY], ANY_ARRAY, AggKind::Max),
    row(3527, "min", &[SqlType::AnyEnum], SqlType::AnyEnum, AggKind::Min),
    row(3526, "max", &[SqlType::AnyEnum], SqlType::AnyEnum, AggKind::Max),
    row(2335, "array_agg", &[SqlType::AnyNonArray], ANY_ARRAY, AggKind::ArrayAgg),
    // Aggregating arrays adds one dimension.
    row(4053, "array_agg", &[ANY_ARRAY], ANY_ARRAY, AggKind::ArrayAgg),
    row(3972, "percentile_disc", &[FLOAT8, ANY_ELEMENT], ANY_ELEMENT, AggKind::PercentileDisc),
    row(3978, "percentile_disc", &[FLOAT8S, SqlType::AnyNonArray], ANY_ARRAY, AggKind::PercentileDisc),
    row(3984, "mode", &[ANY_ELEMENT], ANY_ELEMENT, AggKind::Mode),
    row(4301, "range_agg", &[ANY_RANGE], ANY_MULTIRANGE, AggKind::RangeUnion),
    row(6227, "range_agg", &[ANY_MULTIRANGE], ANY_MULTIRANGE, AggKind::RangeUnion),
    row(4450, "range_intersect_agg", &[ANY_RANGE], ANY_RANGE, AggKind::RangeIntersection),
    row(4389, "range_intersect_agg", &[ANY_MULTIRANGE], ANY_MULTIRANGE, AggKind::RangeIntersection),
    row(2112, "sum", &[SqlType::Money], SqlType::Money, AggKind::SumMoney),
    row(2141, "min", &[SqlType::Money], SqlType::Money, AggKind::Min),
    row(2125, "max", &[SqlType::Money], SqlType::Money, AggKind::Max),
    row(2242, "bit_and", &[SqlType::Bit], SqlType::Bit, AggKind::BitAnd),
    row(2243, "bit_or", &[SqlType::Bit], SqlType::Bit, AggKind::BitOr),
    row(6167, "bit_xor", &[SqlType::Bit], SqlType::Bit, AggKind::BitXor),
    row(3175, "json_agg", &[ANY], JSON, AggKind::JsonArray),
    row(3267, "jsonb_agg", &[ANY], JSONB, AggKind::JsonArray),
    row(3197, "json_object_agg", &[ANY, ANY], JSON, AggKind::JsonObject),
    row(3270, "jsonb_object_agg", &[ANY, ANY], JSONB, AggKind::JsonObject),
    row(6276, "json_agg_strict", &[ANY], JSON, AggKind::JsonArray),
    row(6284, "jsonb_agg_strict", &[ANY], JSONB, AggKind::JsonArray),
    row(6280, "json_object_agg_strict", &[ANY, ANY], JSON, AggKind::JsonObject),
    row(6281, "json_object_agg_unique", &[ANY, ANY], JSON, AggKind::JsonObject),
    row(6282, "json_object_agg_unique_strict", &[ANY, ANY], JSON, AggKind::JsonObject),
    row(6288, "jsonb_object_agg_strict", &[ANY, ANY], JSONB, AggKind::JsonObject),
    row(6289, "jsonb_object_agg_unique", &[ANY, ANY], JSONB, AggKind::JsonObject),
    row(6290, "jsonb_object_agg_unique_strict", &[ANY, ANY], JSONB, AggKind::JsonObject),
    row(6291, "any_value", &[SqlType::AnyElement], SqlType::AnyElement, AggKind::AnyValue),
];

/// The OIDs of the JSON aggregates that reject duplicate keys.
const UNIQUE_KEY_AGGREGATES: [u32; 4] = [6281, 6282, 6289, 6290];

/// Returns whether any aggregate is called `name`, regardless of argument types.
pub fn is_aggregate(name: &str) -> bool {
    AGGREGATES.iter().any(|a| a.name == name)
}

/// Returns the aggregate with the given OID, if any.
pub fn by_oid(oid: u32) -> Option<&'static Aggregate> {
    AGGREGATES.iter().find(|a| a.oid == oid)
}

/// Returns the signatures of the aggregate `name`, like [`overload::built_in_signatures`].
pub fn signatures(name: &str, given: &[SqlType]) -> Vec<(u32, Vec<SqlType>)> {
    let signature = |declared: &'static Aggregate| {
        let resolved = declared.for_arguments(given)?;
        let expected = resolved
            .args
            .iter()
            .zip(given)
            .map(|(ty, given)| if *ty == ANY { *given } else { *ty });
        let expected: Vec<SqlType> = expected.collect();
        Some((
            declared.oid,
            overload::generic_signature(declared.args.iter().copied(), &expected, given)?,
        ))
    };
    let named = AGGREGATES.iter().filter(|a| a.name == name && a.args.len() == given.len());
    named.filter_map(signature).collect()
}

/// Selects the overload of aggregate `name` for the argument types `args`, which is empty for
/// `count(*)`.
///
/// Errors: the same as [`overload::resolve_function`].
pub fn resolve_aggregate(name: &str, args: &[SqlType]) -> SqlResult<Entry<Aggregate>> {
    if args.last() == Some(&SqlType::Unknown) {
        match name {
            "json_agg" | "jsonb_agg" | "mode" | "percentile_disc" => {
                return Err(untyped_argument_error());
            }
            "array_agg" => return Err(overload::ambiguous_function(name, args)),
            _ => {}
        }
    }
    let candidates = AGGREGATES.iter().filter(|a| a.name == name && a.args.len() == args.len());
    let with_types = candidates.filter_map(|a| a.for_arguments(args)).map(|a| {
        let expected_type = a.args.iter().zip(args).map(|(w, given)| match (*w, *given) {
            (ANY, SqlType::Unknown) => TEXT,
            (ANY, given) => given,
            (expected_type, _) => expected_type,
        });
        (a.clone(), expected_type.collect())
    });
    match overload::choose_overload(with_types.collect(), args, args) {
        OverloadChoice::One(aggregate) => Ok(aggregate),
        OverloadChoice::None => Err(overload::no_function(name, args)),
        OverloadChoice::Ambiguous => Err(overload::ambiguous_function(name, args)),
    }
}

impl Aggregate {
    /// Declares an aggregate of an extension.
    pub(crate) const fn from_steps(
        oid: u32,
        name: &'static str,
        args: &'static [SqlType],
        result: SqlType,
        steps: &'static AggregateSteps,
    ) -> Aggregate {
        let mut aggregate = row(oid, name, args, result, AggKind::Provided);
        aggregate.steps = Some(steps);
        aggregate
    }

    fn steps(&self) -> &'static AggregateSteps {
        self.steps.expect("an aggregate of an extension has steps")
    }

    /// Returns a copy of this entry with other types.
    pub(crate) fn with_types(
        &self,
        input: SqlType,
        args: Vec<SqlType>,
        result: SqlType,
    ) -> Aggregate {
        Aggregate { args: args.into(), result, input: Some(input), ..*self }
    }

    /// Returns the type to which the argument at index `position` is coerced when its actual type
    /// is `given`.
    pub fn argument_type(&self, position: usize, given: SqlType) -> SqlType {
        match self.args.get(position) {
            Some(&ANY) | None if given == SqlType::Unknown => TEXT,
            Some(&ANY) | None => given,
            Some(expected_type) => {
                assert!(
                    can_coerce(given, *expected_type, CastContext::Implicit),
                    "{self:?} of {given:?}"
                );
                *expected_type
            }
        }
    }

    /// Returns whether the result can depend on the order of the input rows.
    pub fn depends_on_order(&self) -> bool {
        use AggKind::{ArrayAgg, AverageFloat, JsonArray, JsonObject, StringAgg, SumFloat};
        matches!(self.kind, SumFloat | AverageFloat | StringAgg | ArrayAgg | JsonArray | JsonObject)
    }

    /// Returns whether some inputs make the aggregate raise a data error, such as an overflow. The
    /// limits on the size of a value or of an exact sum do not count.
    pub fn can_fail(&self) -> bool {
        match self.kind {
            AggKind::CountRows
            | AggKind::CountValues
            | AggKind::SumInteger
            | AggKind::SumNumeric
            | AggKind::AverageInteger
            | AggKind::AverageNumeric
            | AggKind::RangeUnion
            | AggKind::RangeIntersection
            | AggKind::Min
            | AggKind::Max
            | AggKind::AnyValue
            | AggKind::BoolAnd
            | AggKind::BoolOr
            | AggKind::Mode
            | AggKind::StringAgg
            | AggKind::JsonArray
            | AggKind::Statistical(Statistic::RegrCount) => false,
            AggKind::SumFloat
            | AggKind::AverageFloat
            | AggKind::SumInterval
            | AggKind::AverageInterval
            | AggKind::SumMoney
            | AggKind::PercentileCont
            | AggKind::PercentileDisc
            | AggKind::Provided
            | AggKind::JsonObject => true,
            // Bit strings can differ in length, and arrays in their dimensions.
            AggKind::BitAnd | AggKind::BitOr | AggKind::BitXor => self.result == SqlType::Bit,
            AggKind::ArrayAgg => self.stacks_arrays(),
            AggKind::Statistical(_) => !self.is_exact(),
        }
    }

    /// Returns whether the aggregate accepts precomputed sums through [`Accumulator::add_sum`].
    pub fn accepts_sums(&self) -> bool {
        use AggKind::{
            AverageInteger, AverageNumeric, CountRows, CountValues, SumInteger, SumNumeric,
        };
        matches!(
            self.kind,
            CountRows | CountValues | SumInteger | AverageInteger | SumNumeric | AverageNumeric
        )
    }

    /// Returns whether the aggregate only counts its input, so that [`Accumulator::add_sum`]
    /// ignores the sum.
    pub fn only_counts(&self) -> bool {
        matches!(self.kind, AggKind::CountRows | AggKind::CountValues)
    }

    /// Returns whether this is `array_agg` over arrays, which builds an array with one more
    /// dimension.
    fn stacks_arrays(&self) -> bool {
        let takes_arrays = |ty: &SqlType| *ty != ANY && ty.element().is_some();
        self.kind == AggKind::ArrayAgg && self.args.first().is_some_and(takes_arrays)
    }

    /// Returns `Less` for `min`, `Greater` for `max`, and `None` for every other aggregate.
    pub fn min_max_ordering(&self) -> Option<Ordering> {
        match self.kind {
            AggKind::Min => Some(Ordering::Less),
            AggKind::Max => Some(Ordering::Greater),
            _ => None,
        }
    }

    /// Returns whether the aggregate keeps a `float8` running sum. See [`Accumulator::float_sum`].
    pub fn has_float_sum(&self) -> bool {
        matches!(self.kind, AggKind::SumFloat | AggKind::AverageFloat) && self.result == FLOAT8
    }

    /// Returns whether this is an ordered-set aggregate, which is called with `WITHIN GROUP`.
    pub fn is_ordered_set(&self) -> bool {
        matches!(self.kind, AggKind::PercentileCont | AggKind::PercentileDisc | AggKind::Mode)
    }

    /// Returns whether the aggregate computes with `numeric` rather than floating-point sums.
    fn is_exact(&self) -> bool {
        self.result == NUMERIC
    }

    /// Returns the types of the partial state that [`Accumulator::state`] exports.
    pub fn state_types(&self) -> Vec<SqlType> {
        match self.kind {
            AggKind::CountRows | AggKind::CountValues => vec![INT8],
            AggKind::SumInteger | AggKind::SumNumeric => vec![NUMERIC],
            AggKind::SumFloat => vec![self.result],
            AggKind::AverageInteger | AggKind::AverageNumeric => vec![NUMERIC, INT8],
            AggKind::AverageFloat => vec![FLOAT8, INT8],
            AggKind::AverageInterval => vec![INTERVAL, INT8],
            AggKind::SumInterval
            | AggKind::SumMoney
            | AggKind::RangeUnion
            | AggKind::RangeIntersection
            | AggKind::Min
            | AggKind::Max
            | AggKind::AnyValue
            | AggKind::BoolAnd
            | AggKind::BoolOr
            | AggKind::BitAnd
            | AggKind::BitOr
            | AggKind::BitXor
            | AggKind::ArrayAgg => vec![self.result],
            AggKind::Statistical(_) if self.is_exact() => vec![NUMERIC, NUMERIC, INT8],
            AggKind::Statistical(_) => vec![FLOAT8; 6],
            // Ordered-set aggregates have no partial state, because they need all rows in order.
            AggKind::PercentileCont | AggKind::PercentileDisc | AggKind::Mode => Vec::new(),
            AggKind::StringAgg => vec![self.result, self.result],
            AggKind::Provided => vec![self.steps().state],
            AggKind::JsonArray | AggKind::JsonObject => vec![TEXT],
        }
    }
}

/// The transition state of one aggregate over one group of rows.
///
/// The executor implements DISTINCT, ORDER BY and FILTER, and adds only the rows that pass them.
#[derive(Clone, Debug)]
pub struct Accumulator {
    aggregate: Entry<Aggregate>,
    /// The number of rows for `count(*)`, and otherwise the number of accumulated values.
    count: i64,
    /// The sum of integer inputs. It cannot overflow: 2^63 values of magnitude 2^63 fit.
    integers: i128,
    /// The running value of aggregates without a dedicated field. NULL before the first input.
    value: Datum,
    /// The text concatenated so far by `string_agg` and the JSON aggregates.
    joined: Vec<u8>,
    /// For `string_agg`, the delimiter passed with the first value, which is needed when this state
    /// is merged after another. For percentiles, the fraction argument.
    delimiter: Datum,
    elements: Vec<Datum>,
    /// The floating-point sums of a statistical aggregate.
    moments: Option<Box<Moments>>,
    /// The sum of squares of a statistical aggregate over `numeric` or integer input.
    squares: Datum,
    /// The memory used by `elements`, in bytes.
    elements_bytes: usize,
}

impl Accumulator {
    pub fn new(aggregate: &Entry<Aggregate>) -> Accumulator {
        Accumulator {
            aggregate: aggregate.clone(),
            count: 0,
            integers: 0,
            value: Datum::Null,
            joined: Vec::new(),
            delimiter: Datum::Null,
            elements: Vec::new(),
            moments: None,
            squares: Datum::Null,
            elements_bytes: 0,
        }
    }

    /// Returns the heap memory held by the accumulator, in bytes, excluding the struct itself.
    pub fn memory_bytes(&self) -> usize {
        let heap_bytes = |value: &Datum| value.memory_bytes() - size_of::<Datum>();
        heap_bytes(&self.value)
            + heap_bytes(&self.delimiter)
            + self.joined.len()
            + self.elements_bytes
    }

    /// Accumulates one row. `args` must already have the aggregate's argument types.
    ///
    /// Errors: 22003 on floating-point overflow, 54000 if a string or array grows too large.
    pub fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let kind = self.aggregate.kind;
        let Some(value) = args.first() else {
            self.count += 1;
            return Ok(());
        };
        match kind {
            AggKind::ArrayAgg if self.aggregate.stacks_arrays() => return self.add_array(value),
            AggKind::ArrayAgg => return self.add_elements(std::slice::from_ref(value)),
            AggKind::JsonArray | AggKind::JsonObject => return self.add_json(args.last()),
            AggKind::PercentileCont | AggKind::PercentileDisc | AggKind::Mode => {
                return match args.last() {
                    Some(sorted) if !sorted.is_null() => {
                        self.delimiter = value.clone();
                        self.add_elements(std::slice::from_ref(sorted))
                    }
                    _ => Ok(()),
                };
            }
            AggKind::Statistical(_) if args.iter().any(Datum::is_null) => return Ok(()),
            _ => {}
        }
        if value.is_null() {
            return Ok(());
        }
        match kind {
            AggKind::CountRows | AggKind::CountValues => {}
            AggKind::SumInteger | AggKind::AverageInteger => {
                self.integers += i128::from(self.integer(value)?);
            }
            AggKind::StringAgg => self.add_string(value, args.get(1).unwrap_or(&Datum::Null))?,
            AggKind::Statistical(_) => self.add_to_statistic(value, args.get(1))?,
            AggKind::Provided => {
                let state = (self.aggregate.steps().start)(self.aggregate.result, value)?;
                self.combine(&state)?;
            }
            _ => self.combine(value)?,
        }
        self.count += 1;
        Ok(())
    }

    /// Accumulates `count` non-NULL integer or `numeric` values at once, given their sum as
    /// `digits × 10^-scale`.
    ///
    /// # Errors
    /// The same as [`Accumulator::add`].
    pub fn add_sum(&mut self, digits: i128, scale: u16, count: i64) -> SqlResult<()> {
        match self.aggregate.kind {
            AggKind::CountRows | AggKind::CountValues => {}
            AggKind::SumInteger | AggKind::AverageInteger => self.integers += digits,
            _ if count == 0 => {}
            _ => self.combine(&Datum::Numeric(Numeric::from_digits(digits, scale)))?,
        }
        self.count += count;
        Ok(())
    }

    /// Returns the running floating-point sum. Before the first value it is -0, the additive
    /// identity: `-0 + 0` is 0 and `-0 + -0` is -0.
    pub fn float_sum(&self) -> f64 {
        match self.value {
            Datum::Float8(sum) => sum,
            _ => -0.0,
        }
    }

    /// Replaces the running floating-point sum with `sum`, which includes `added` more values.
    pub fn set_float_sum(&mut self, sum: f64, added: i64) {
        assert!(self.aggregate.has_float_sum(), "{:?} has no floating-point sum", self.aggregate);
        self.value = Datum::Float8(sum);
        self.count += added;
    }

    /// Removes a previously added row (the inverse transition of a moving aggregate). Returns false
    /// and changes nothing if the row cannot be removed.
    ///
    /// A `numeric` sum matches a recomputed one only if all inputs have the same scale.
    pub fn remove(&mut self, args: &[Datum]) -> SqlResult<bool> {
        let is_null = args.first().is_some_and(Datum::is_null);
        match (self.aggregate.kind, args.first()) {
            (
                AggKind::ArrayAgg
                | AggKind::JsonArray
                | AggKind::JsonObject
                | AggKind::Statistical(_),
                _,
            ) => {
                return Ok(false);
            }
            (AggKind::CountRows | AggKind::CountValues, _) => {}
            (AggKind::SumInteger | AggKind::AverageInteger, Some(value)) if !is_null => {
                self.integers -= i128::from(self.integer(value)?);
            }
            (AggKind::SumNumeric | AggKind::AverageNumeric, Some(Datum::Numeric(value))) => {
                match &self.value {
                    Datum::Numeric(sum) if sum.is_finite() => {
                        self.value = Datum::Numeric(sum.subtract(value)?);
                    }
                    _ => return Ok(false),
                }
            }
            _ if is_null => {}
            _ => return Ok(false),
        }
        self.count -= i64::from(!is_null);
        Ok(true)
    }

    /// Exports the partial state as values of [`Aggregate::state_types`].
    pub fn state(mut self) -> SqlResult<Vec<Datum>> {
        self.merge_pending_ranges()?;
        let integers = || match self.count {
            0 => Datum::Null,
            _ => Datum::Numeric(Numeric::from_i128(self.integers)),
        };
        Ok(match self.aggregate.kind {
            AggKind::CountRows | AggKind::CountValues => vec![Datum::Int8(self.count)],
            AggKind::SumInteger => vec![integers()],
            AggKind::AverageInteger => vec![integers(), Datum::Int8(self.count)],
            AggKind::AverageNumeric | AggKind::AverageFloat | AggKind::AverageInterval => {
                vec![self.value, Datum::Int8(self.count)]
            }
            AggKind::StringAgg => {
                let delimiter = self.delimiter.clone();
                vec![self.joined()?, delimiter]
            }
            AggKind::JsonArray | AggKind::JsonObject => vec![self.joined()?],
            AggKind::Statistical(_) if self.aggregate.is_exact() => {
                vec![self.value, self.squares, Datum::Int8(self.count)]
            }
            AggKind::Statistical(_) => self.moments.unwrap_or_default().state(),
            AggKind::ArrayAgg if self.elements.is_empty() => vec![Datum::Null],
            AggKind::ArrayAgg => vec![self.finish_array()?],
            _ => vec![self.value],
        })
    }

    /// Merges a partial state of the same aggregate, whose rows are treated as following the rows
    /// already accumulated.
    pub fn merge(&mut self, state: &[Datum]) -> SqlResult<()> {
        let (Some(first), second) = (state.first(), state.get(1)) else {
            return Err(SqlError::internal("partial aggregate state is empty"));
        };
        let kind = self.aggregate.kind;
        if let (AggKind::CountRows | AggKind::CountValues, Datum::Int8(count)) = (kind, first) {
            self.count += count;
            return Ok(());
        }
        if first.is_null() {
            return Ok(());
        }
        match (kind, first) {
            (AggKind::Statistical(_), Datum::Numeric(sum)) => {
                let [_, Datum::Numeric(squares), Datum::Int8(count)] = state else {
                    return Err(self.unexpected_value(first));
                };
                self.add_squares(sum.clone(), squares.clone())?;
                self.count += count;
                return Ok(());
            }
            (AggKind::Statistical(_), Datum::Float8(count)) => {
                let moments = self.moments.get_or_insert_default();
                moments
                    .merge(state)
                    .ok_or_else(|| SqlError::internal("invalid statistical aggregate state"))?;
                self.count += *count as i64;
                return Ok(());
            }
            (AggKind::SumInteger | AggKind::AverageInteger, Datum::Numeric(sum)) => {
                self.integers += sum.to_i128().ok_or_else(|| self.unexpected_value(first))?;
            }
            (AggKind::StringAgg, value) => {
                let delimiter = second.cloned().unwrap_or(Datum::Null);
                self.add_string(value, &delimiter)?;
            }
            (AggKind::ArrayAgg, Datum::Array(array)) if self.aggregate.stacks_arrays() => {
                array.subarrays().try_for_each(|part| self.add_array(&Datum::Array(part)))?;
            }
            (AggKind::ArrayAgg, Datum::Array(elements)) => self.add_elements(elements)?,
            (AggKind::JsonArray | AggKind::JsonObject, value) => return self.add_json(Some(value)),
            (_, value) => self.combine(value)?,
        }
        self.count += match second {
            Some(Datum::Int8(count)) => *count,
            _ => 1,
        };
        Ok(())
    }

    /// Returns the final value of the aggregate for the group.
    ///
    /// Errors: 22003 if a sum overflows the result type.
    pub fn finish(mut self) -> SqlResult<Datum> {
        self.merge_pending_ranges()?;
        let kind = self.aggregate.kind;
        if matches!(kind, AggKind::CountRows | AggKind::CountValues) {
            return Ok(Datum::Int8(self.count));
        }
        if kind == AggKind::Statistical(Statistic::RegrCount) {
            return Ok(Datum::Int8(self.count));
        }
        if self.count == 0 {
            return Ok(Datum::Null);
        }
        match kind {
            AggKind::SumInteger if self.aggregate.result == INT8 => {
                match i64::try_from(self.integers) {
                    Ok(sum) => Ok(Datum::Int8(sum)),
                    Err(_) => Err(numeric::out_of_range("bigint")),
                }
            }
            AggKind::SumInteger => Ok(Datum::Numeric(Numeric::from_i128(self.integers))),
            AggKind::AverageInteger => {
                let sum = Numeric::from_i128(self.integers);
                sum.divide(&Numeric::from(self.count)).map(Datum::Numeric)
            }
            AggKind::AverageNumeric => match &self.value {
                Datum::Numeric(sum) => sum.divide(&Numeric::from(self.count)).map(Datum::Numeric),
                other => Err(self.unexpected_value(other)),
            },
            // Adding 0 turns -0 into 0, because PostgreSQL starts this sum at 0.
            AggKind::AverageFloat => match &self.value {
                Datum::Float8(sum) => Ok(Datum::Float8((sum + 0.0) / self.count as f64)),
                other => Err(self.unexpected_value(other)),
            },
            AggKind::AverageInterval => match &self.value {
                Datum::Interval(sum) => sum.divide(self.count as f64).map(Datum::Interval),
                other => Err(self.unexpected_value(other)),
            },
            AggKind::ArrayAgg => self.finish_array(),
            AggKind::Statistical(statistic) => match (&self.value, &self.squares, &self.moments) {
                (Datum::Numeric(sum), Datum::Numeric(squares), _) => {
                    statistical_aggregates::numeric_variance(statistic, self.count, sum, squares)
                }
                (_, _, Some(moments)) => moments.finish(statistic),
                (other, ..) => Err(self.unexpected_value(other)),
            },
            AggKind::PercentileCont | AggKind::PercentileDisc => {
                let percentile = match kind {
                    AggKind::PercentileCont => statistical_aggregates::continuous_percentile,
                    _ => statistical_aggregates::discrete_percentile,
                };
                match &self.delimiter {
                    Datum::Array(fractions) => {
                        let percentile_at = |fraction: &Datum| percentile(fraction, &self.elements);
                        fractions.map(percentile_at).map(Datum::Array)
                    }
                    fraction => percentile(fraction, &self.elements),
                }
            }
            AggKind::Mode => {
                Ok(statistical_aggregates::mode(self.aggregate.result, &self.elements))
            }
            AggKind::StringAgg => self.joined(),
            AggKind::Provided => {
                (self.aggregate.steps().finish)(self.aggregate.result, &self.value)
            }
            AggKind::JsonArray | AggKind::JsonObject => self.finish_json(),
            _ => Ok(self.value),
        }
    }

    fn unexpected_value(&self, value: &Datum) -> SqlError {
        SqlError::internal(format!("{:?} got {value:?}", self.aggregate))
    }

    fn integer(&self, value: &Datum) -> SqlResult<i64> {
        match value {
            Datum::Int2(v) => Ok(i64::from(*v)),
            Datum::Int4(v) => Ok(i64::from(*v)),
            Datum::Int8(v) => Ok(*v),
            other => Err(self.unexpected_value(other)),
        }
    }

    /// Accumulates one row of a statistical aggregate. With two arguments, `value` is Y and
    /// `second` is X.
    fn add_to_statistic(&mut self, value: &Datum, second: Option<&Datum>) -> SqlResult<()> {
        let float = |value: &Datum| match value {
            Datum::Float4(value) => Some(f64::from(*value)),
            Datum::Float8(value) => Some(*value),
            _ => None,
        };
        match (float(value), second.map(float)) {
            // `regr_count` needs only the row count, and the real values could overflow the sums.
            _ if self.aggregate.kind == AggKind::Statistical(Statistic::RegrCount) => {
                self.moments.get_or_insert_default().add(0.0, None)
            }
            (Some(value), None) => self.moments.get_or_insert_default().add(value, None),
            (Some(y), Some(Some(x))) => self.moments.get_or_insert_default().add(x, Some(y)),
            _ => {
                let value = match value {
                    Datum::Numeric(value) => value.clone(),
                    integer => Numeric::from(self.integer(integer)?),
                };
                let square = value.multiply(&value)?;
                self.add_squares(value, square)
            }
        }
    }

    fn add_squares(&mut self, sum: Numeric, squares: Numeric) -> SqlResult<()> {
        let (sum, squares) = match (&self.value, &self.squares) {
            (Datum::Numeric(a), Datum::Numeric(b)) => (a.add(&sum)?, b.add(&squares)?),
            _ => (sum, squares),
        };
        (self.value, self.squares) = (Datum::Numeric(sum), Datum::Numeric(squares));
        Ok(())
    }

    /// Updates the aggregate's running result, such as a sum or minimum, with one more `value`.
    fn combine(&mut self, value: &Datum) -> SqlResult<()> {
        // A floating-point average is summed in double precision, even for `float4` input.
        let value = match (self.aggregate.kind, value) {
            (AggKind::AverageFloat, Datum::Float4(v)) => Datum::Float8(f64::from(*v)),
            (_, value) => value.clone(),
        };
        if self.value.is_null() {
            self.value = value;
            return Ok(());
        }
        let ty = self.aggregate.result;
        let joined = match (self.aggregate.kind, &self.value, &value) {
            (
                AggKind::SumNumeric | AggKind::AverageNumeric,
                Datum::Numeric(a),
                Datum::Numeric(b),
            ) => Datum::Numeric(a.add(b)?),
            (AggKind::SumFloat, Datum::Float4(a), Datum::Float4(b)) => {
                let sum = a + b;
                check_sum(sum, a.is_infinite() || b.is_infinite())?;
                Datum::Float4(sum)
            }
            (AggKind::SumFloat | AggKind::AverageFloat, Datum::Float8(a), Datum::Float8(b)) => {
                let sum = a + b;
                check_sum(sum, a.is_infinite() || b.is_infinite())?;
                Datum::Float8(sum)
            }
            (
                AggKind::SumInterval | AggKind::AverageInterval,
                Datum::Interval(a),
                Datum::Interval(b),
            ) => Datum::Interval(a.plus(*b)?),
            (AggKind::Provided, a, b) => (self.aggregate.steps().combine)(ty, a, b)?,
            (AggKind::Min, a, b) if compare::compare(ty, b, a).is_lt() => value,
            (AggKind::Max, a, b) if compare::compare(ty, b, a).is_gt() => value,
            // Among equal values the last one wins, which is visible for `1.5` and `1.50`.
            (AggKind::Min | AggKind::Max, a, b)
                if ty.uncollated() != SqlType::Bpchar && compare::compare(ty, b, a).is_eq() =>
            {
                value
            }
            (AggKind::Min | AggKind::Max | AggKind::AnyValue, ..) => return Ok(()),
            (AggKind::BoolAnd, Datum::Bool(a), Datum::Bool(b)) => Datum::Bool(*a && *b),
            (AggKind::BoolOr, Datum::Bool(a), Datum::Bool(b)) => Datum::Bool(*a || *b),
            (AggKind::BitAnd, Datum::Int2(a), Datum::Int2(b)) => Datum::Int2(a & b),
            (AggKind::BitAnd, Datum::Int4(a), Datum::Int4(b)) => Datum::Int4(a & b),
            (AggKind::BitAnd, Datum::Int8(a), Datum::Int8(b)) => Datum::Int8(a & b),
            (AggKind::BitOr, Datum::Int2(a), Datum::Int2(b)) => Datum::Int2(a | b),
            (AggKind::BitOr, Datum::Int4(a), Datum::Int4(b)) => Datum::Int4(a | b),
            (AggKind::BitOr, Datum::Int8(a), Datum::Int8(b)) => Datum::Int8(a | b),
            (AggKind::BitXor, Datum::Int2(a), Datum::Int2(b)) => Datum::Int2(a ^ b),
            (AggKind::BitXor, Datum::Int4(a), Datum::Int4(b)) => Datum::Int4(a ^ b),
            (AggKind::BitXor, Datum::Int8(a), Datum::Int8(b)) => Datum::Int8(a ^ b),
            (AggKind::BitAnd, Datum::Bytea(a), Datum::Bytea(b)) => bit_string::and(a, b)?,
            (AggKind::BitOr, Datum::Bytea(a), Datum::Bytea(b)) => bit_string::or(a, b)?,
            (AggKind::BitXor, Datum::Bytea(a), Datum::Bytea(b)) => bit_string::xor(a, b)?,
            (AggKind::SumMoney, Datum::Bytea(a), Datum::Bytea(b)) => money::add(a, b)?,
            (AggKind::RangeIntersection, Datum::Ranges(a), Datum::Ranges(b)) => {
                range::to_datum(range::intersection(a, b))
            }
            // Merging each input on its own would take quadratic time.
            (AggKind::RangeUnion, Datum::Ranges(merged), _) => {
                let is_due = self.elements.len() >= merged.len().max(PENDING_RANGES_MIN);
                self.elements_bytes += value.memory_bytes();
                self.elements.push(value);
                return if is_due { self.merge_pending_ranges() } else { Ok(()) };
            }
            (_, _, other) => return Err(self.unexpected_value(other)),
        };
        self.value = joined;
        Ok(())
    }

    /// Merges the inputs that `range_agg` has collected into its running result.
    fn merge_pending_ranges(&mut self) -> SqlResult<()> {
        if self.aggregate.kind != AggKind::RangeUnion || self.elements.is_empty() {
            return Ok(());
        }
        let mut all = Vec::new();
        for value in std::iter::once(&self.value).chain(&self.elements) {
            let Datum::Ranges(ranges) = value else { return Err(self.unexpected_value(value)) };
            all.extend_from_slice(ranges);
        }
        (self.elements, self.elements_bytes) = (Vec::new(), 0);
        self.value = range::to_datum(range::normalize(all));
        check_size(self.value.data_bytes())
    }

    /// Appends `value` to the running result of `string_agg`, preceded by `delimiter` unless it is
    /// the first value.
    fn add_string(&mut self, value: &Datum, delimiter: &Datum) -> SqlResult<()> {
        let bytes = |datum: &Datum| match datum {
            Datum::Text(text) => Ok(text.as_bytes().to_vec()),
            Datum::Bytea(bytes) => Ok(bytes.to_vec()),
            Datum::Null => Ok(Vec::new()),
            other => Err(self.unexpected_value(other)),
        };
        let (value, separator) = (bytes(value)?, bytes(delimiter)?);
        if self.count == 0 {
            self.delimiter = delimiter.clone();
        } else {
            self.joined.extend(separator);
        }
        self.joined.extend(value);
        check_size(self.joined.len())
    }

    /// Returns the concatenated bytes as `text` or `bytea`, or NULL if there was no input.
    fn joined(self) -> SqlResult<Datum> {
        if self.count == 0 {
            return Ok(Datum::Null);
        }
        if self.aggregate.result == BYTEA {
            return Ok(Datum::Bytea(self.joined.into()));
        }
        String::from_utf8(self.joined)
            .map(Datum::text)
            .map_err(|_| SqlError::internal("aggregated text is not valid UTF-8"))
    }

    /// Appends `parts`, the already rendered text of array elements or object fields, to the
    /// running result of a JSON aggregate. Fails if `parts` is missing or is not text.
    fn add_json(&mut self, parts: Option<&Datum>) -> SqlResult<()> {
        let Some(Datum::Text(parts)) = parts else {
            return Err(self.unexpected_value(parts.unwrap_or(&Datum::Null)));
        };
        // A strict aggregate renders a NULL as an empty string.
        if !self.joined.is_empty() && !parts.is_empty() {
            self.joined.extend(b", ");
        }
        self.joined.extend(parts.as_bytes());
        self.count += 1;
        check_size(self.joined.len())
    }

    fn finish_json(self) -> SqlResult<Datum> {
        let aggregate = self.aggregate.clone();
        let Datum::Text(parts) = self.joined()? else { return Ok(Datum::Null) };
        let mut whole = match aggregate.kind {
            // The first element must not start on a new line.
            AggKind::JsonArray => format!("[{}]", parts.trim_start()),
            _ => format!("{{ {parts} }}"),
        };
        if UNIQUE_KEY_AGGREGATES.contains(&aggregate.oid) {
            standard::check_unique_members(&whole)?;
        }
        if standard::UNIQUE_STRICT_AGGREGATES.contains(&aggregate.oid) {
            whole = standard::present_members(&whole)?;
        }
        let whole = if aggregate.result == JSONB { json::canonical(&whole)? } else { whole };
        Ok(Datum::text(whole))
    }

    /// Adds one input array to `array_agg` over arrays. Fails if it is NULL, empty, or has other
    /// dimensions than the first.
    fn add_array(&mut self, value: &Datum) -> SqlResult<()> {
        let error = |state, message: &str| Err(SqlError::new(state, message));
        let Datum::Array(array) = value else {
            return error(SqlState::NullValueNotAllowed, "cannot accumulate null arrays");
        };
        let subscript_error = SqlState::ArraySubscriptError;
        match self.elements.first() {
            _ if array.is_empty() => error(subscript_error, "cannot accumulate empty arrays"),
            Some(Datum::Array(first)) if first.lengths() != array.lengths() => {
                error(subscript_error, "cannot accumulate arrays of different dimensionality")
            }
            _ => self.add_elements(std::slice::from_ref(value)),
        }
    }

    /// Returns the result of `array_agg`.
    fn finish_array(self) -> SqlResult<Datum> {
        // The memory of the elements is in the budget, but their text can be far larger.
        let text_bytes: usize = self.elements.iter().map(Datum::nested_bytes).sum();
        check_size(text_bytes.saturating_sub(self.elements_bytes))?;
        if !self.aggregate.stacks_arrays() {
            return Ok(Datum::Array(self.elements.into()));
        }
        let arrays = self.elements.iter().filter_map(|value| match value {
            Datum::Array(array) => Some(array),
            _ => None,
        });
        let stacked = Array::stack(arrays)?;
        stacked.map(Datum::Array).ok_or_else(|| SqlError::internal("array dimensions do not match"))
    }

    fn add_elements(&mut self, elements: &[Datum]) -> SqlResult<()> {
        self.count += 1;
        if self.elements.len() + elements.len() > limits::ARRAY_ELEMENTS_MAX {
            return Err(too_large());
        }
        self.elements_bytes += elements.iter().map(Datum::memory_bytes).sum::<usize>();
        self.elements.extend_from_slice(elements);
        Ok(())
    }
}

fn check_sum(sum: impl Into<f64>, has_infinite_operand: bool) -> SqlResult<()> {
    if sum.into().is_infinite() && !has_infinite_operand { Err(float_overflow()) } else { Ok(()) }
}

fn check_size(bytes: usize) -> SqlResult<()> {
    if bytes > limits::VALUE_BYTES_MAX { Err(too_large()) } else { Ok(()) }
}

fn too_large() -> SqlError {
    SqlError::new(basalt_base::SqlState::ProgramLimitExceeded, "aggregate result is too large")
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_types::text_format;
    use std::collections::BTreeSet;

    fn ty(name: &str) -> SqlType {
        SqlType::ALL.into_iter().find(|t| t.name() == name).unwrap()
    }

    /// Aggregates `rows`, given as text, and returns the result or the error message. With `split`,
    /// the rows are divided between two shards at that index and the partial states are merged.
    fn aggregate_rows(name: &str, type_name: &str, rows: &[&str], split: Option<usize>) -> String {
        let given = ty(type_name);
        let mut types = vec![given];
        if name == "string_agg" {
            types.push(given);
        }
        let aggregate = match resolve_aggregate(name, &types) {
            Ok(aggregate) => aggregate,
            Err(error) => return error.message,
        };
        let expected_type = aggregate.argument_type(0, given);
        let add = |accumulator: &mut Accumulator, rows: &[&str]| -> SqlResult<()> {
            for row in rows {
                let value = match *row {
                    "NULL" => Datum::Null,
                    text => text_format::parse(expected_type, -1, text)?,
                };
                accumulator.add(&[
                    value,
                    text_format::parse(expected_type, -1, ",").unwrap_or(Datum::Null),
                ])?;
            }
            Ok(())
        };
        let mut whole = Accumulator::new(&aggregate);
        let result = match split {
            None => add(&mut whole, rows),
            Some(position) => {
                [&rows[..position], &rows[position..]].into_iter().try_for_each(|part| {
                    let mut shard = Accumulator::new(&aggregate);
                    add(&mut shard, part)?;
                    let state = shard.state()?;
                    assert_eq!(state.len(), aggregate.state_types().len());
                    whole.merge(&state)
                })
            }
        };
        match result.and_then(|()| whole.finish()) {
            Ok(Datum::Null) => "NULL".to_owned(),
            Ok(value) => {
                let result = aggregate.result;
                format!("{} {}", result.name(), text_format::to_string(result, &value))
            }
            Err(error) => error.message,
        }
    }

    /// Checks that aggregates return the same results as PostgreSQL 15, for every way of splitting
    /// the input rows between two shards and merging the partial states.
    #[test]
    fn results_match_postgres_for_every_split() {
        for (name, ty, rows, expected) in [
            ("count", "int4", &["1", "NULL", "3"][..], "int8 2"),
            ("count", "json", &["{}"], "int8 1"),
            ("count", "int4", &[], "int8 0"),
            ("sum", "int4", &["2147483647", "1", "NULL"], "int8 2147483648"),
            ("sum", "int2", &["1", "2"], "int8 3"),
            ("sum", "int8", &["9223372036854775807", "1"], "numeric 9223372036854775808"),
            ("sum", "numeric", &["1.5", "2.25"], "numeric 3.75"),
            ("sum", "float8", &["1.5", "2.5"], "float8 4"),
            ("sum", "float4", &["0.1", "0.2"], "float4 0.3"),
            ("sum", "float8", &["1e308", "1e308"], "value out of range: overflow"),
            ("sum", "int4", &["NULL"], "NULL"),
            ("sum", "text", &[], "function sum(text) does not exist"),
            ("avg", "int4", &["1", "2"], "numeric 1.5000000000000000"),
            ("avg", "int8", &["1", "2", "4"], "numeric 2.3333333333333333"),
            ("avg", "numeric", &["1.5", "2"], "numeric 1.7500000000000000"),
            ("avg", "float4", &["1", "2"], "float8 1.5"),
            ("min", "int4", &["3", "NULL", "1", "2"], "int4 1"),
            ("max", "float8", &["1", "NaN", "2"], "float8 NaN"),
            ("max", "varchar", &["a", "b"], "text b"),
            ("min", "bpchar", &["b ", "a "], "bpchar a "),
            ("max", "date", &["2020-01-01", "infinity"], "date infinity"),
            ("min", "uuid", &[], "function min(uuid) does not exist"),
            ("min", "bool", &[], "function min(boolean) does not exist"),
            ("bool_and", "bool", &["t", "NULL", "f"], "bool f"),
            ("bool_or", "bool", &["f", "f"], "bool f"),
            ("every", "bool", &["t"], "bool t"),
            ("bit_or", "int4", &["1", "6"], "int4 7"),
            ("bit_and", "int8", &["3", "6"], "int8 2"),
            ("string_agg", "text", &["a", "NULL", "b", "c"], "text a,b,c"),
            ("string_agg", "varchar", &["a", "b"], "text a,b"),
            ("array_agg", "int4", &["1", "NULL", "2"], "_int4 {1,NULL,2}"),
            ("array_agg", "text", &[], "NULL"),
            (
                "array_agg",
                "uuid",
                &["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
                "_uuid {a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}",
            ),
        ] {
            assert_eq!(aggregate_rows(name, ty, rows, None), expected, "{name} {ty} {rows:?}");
            for position in 0..=rows.len() {
                assert_eq!(
                    aggregate_rows(name, ty, rows, Some(position)),
                    expected,
                    "{name} {ty} split at {position}"
                );
            }
        }
    }

    #[test]
    fn rows_are_counted_without_arguments() {
        let mut count = Accumulator::new(&resolve_aggregate("count", &[]).unwrap());
        count.add(&[]).unwrap();
        count.add(&[]).unwrap();
        assert_eq!(count.finish().unwrap(), Datum::Int8(2));
    }

    #[test]
    fn aggregate_oids_are_unique() {
        let oids: BTreeSet<u32> = AGGREGATES.iter().map(|a| a.oid).collect();
        assert_eq!(oids.len(), AGGREGATES.len());
        assert!(oids.iter().all(|oid| *oid < basalt_base::TableId::FIRST_USER.0));
        assert!(AGGREGATES.iter().all(|a| super::super::function::by_oid(a.oid).is_none()));
    }
}
