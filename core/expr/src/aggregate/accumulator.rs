//! The running state of an aggregate: adding and removing rows, merging partial states, and
//! computing the result.

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_types::{Array, Datum, Numeric, SqlType, compare, json, numeric, range};

use super::{AggKind, Aggregate, BYTEA, INT8, JSONB, UNIQUE_KEY_AGGREGATES};
use crate::Entry;
use crate::cast::float_overflow;
use crate::functions::json::standard;
use crate::functions::{bit_string, money};
use crate::statistical_aggregates::{self, Moments, Statistic};

/// The number of inputs that `range_agg` collects at least before it merges them into its result.
const PENDING_RANGES_MIN: usize = 64;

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
