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

pub(crate) mod accumulator;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::LazyLock;

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType};

use super::Entry;
use super::cast::{CastContext, can_coerce};
use super::function::ANY;
use crate::functions::extensions;
use crate::overload::{self, OverloadChoice};
use crate::statistical_aggregates::Statistic;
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

/// The definition of an aggregate that has one argument and skips NULLs. Each function is also
/// given the type of the result.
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

    /// Returns whether the aggregate accepts precomputed sums through `Accumulator::add_sum`.
    pub fn accepts_sums(&self) -> bool {
        use AggKind::{
            AverageInteger, AverageNumeric, CountRows, CountValues, SumInteger, SumNumeric,
        };
        matches!(
            self.kind,
            CountRows | CountValues | SumInteger | AverageInteger | SumNumeric | AverageNumeric
        )
    }

    /// Returns whether the aggregate only counts its input, so that `Accumulator::add_sum`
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

    /// Returns whether the aggregate keeps a `float8` running sum. See `Accumulator::float_sum`.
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

#[cfg(test)]
mod tests {
    use super::accumulator::Accumulator;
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
