//! Selectivity estimation: the fraction of rows that satisfy a condition.
//!
//! Conditions on different columns are assumed to be independent, unless they lead a key.
//! A comparison uses the column's
//! [statistics](basalt_catalog::statistics) if its value is known, and a default otherwise. Sampled
//! values are only compared, so no function that could reveal them sees them.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{SqlError, SqlState, TableId};
use basalt_catalog::ddl::is_guarded;
use basalt_catalog::statistics::{ColumnStatistics, PrefixStatistics, TableStatistics};
use basalt_catalog::term_statistics::term_columns;
use basalt_expr::context::{NoRow, with_detached_context};
use basalt_expr::operator::{self, OperatorAction};
use basalt_expr::{CompareOp, EvalContext, Expr};
use basalt_types::compare::compare;
use basalt_types::inverted::{InvertedColumn, Strategy};
use basalt_types::schema::{ColumnDef, ColumnIndex, TableDef};
use basalt_types::{Datum, SqlType};

use crate::inverted_search::Searchable;
use crate::logical::Series;
use crate::loose_bounds::{PatternSyntax, needs_rounding};
use crate::spans::{KeyValues, Restriction, Span, equal_value, is_key_compatible, list_length};

/// The number of rows below which a table is small. It is also assumed if the size is unknown.
pub const SMALL_TABLE_ROWS: f64 = 1_000.0;
/// The fraction of the rows that a search for terms is assumed to select without statistics.
pub const SEARCH: f64 = 0.01;
/// The function that is the condition of `TABLESAMPLE SYSTEM`. Its argument is the percentage.
pub const SAMPLE_BLOCKS: &str = "basalt_sample_blocks";
const DEFAULT_DISTINCT: f64 = 200.0;
const DEFAULT_NULL_FRACTION: f64 = 0.005;
/// The number of elements that an unknown array is assumed to have.
const DEFAULT_LIST_LENGTH: f64 = 10.0;
/// The selectivities of a range with one unknown bound and with two.
const OPEN_RANGE: f64 = 0.05;
const CLOSED_RANGE: f64 = 0.005;
const PATTERN: f64 = 0.05;
const DEFAULT: f64 = 1.0 / 3.0;
/// The assumed number of rows per value of the first column of a composite primary key.
const ROWS_PER_PREFIX: f64 = 4.0;
/// The number of list elements that are looked up in the statistics. They stand for the others.
const LIST_SAMPLE: usize = 32;
/// The step budget for computing one value.
const STEPS_MAX: u64 = 100_000;

/// The knowledge about a table's rows.
#[derive(Clone, Debug)]
pub struct TableProfile {
    pub rows: f64,
    pub statistics: Option<Arc<TableStatistics>>,
}

/// The knowledge about a column's values in its source table.
#[derive(Clone, Debug)]
pub struct ColumnProfile {
    /// The number of rows of the table.
    pub rows: f64,
    pub distinct: f64,
    pub null_fraction: f64,
    /// The fraction of the rows by which the table has grown since it was sampled.
    pub added_fraction: f64,
    pub statistics: Option<Arc<ColumnStatistics>>,
    /// The table and the column's position in it, or `None` for a computed column.
    pub source: Option<(TableId, ColumnIndex)>,
}

impl ColumnProfile {
    /// The profile of a column about which nothing is known.
    pub const UNKNOWN: ColumnProfile = ColumnProfile {
        rows: f64::MAX,
        distinct: DEFAULT_DISTINCT,
        null_fraction: DEFAULT_NULL_FRACTION,
        added_fraction: 0.0,
        statistics: None,
        source: None,
    };

    /// Returns the profile of this column on the nullable side of an outer join.
    #[must_use]
    pub fn padded(self) -> ColumnProfile {
        ColumnProfile { null_fraction: self.null_fraction.max(0.5), ..self }
    }
}

impl TableProfile {
    /// The profile of a table about which nothing is known.
    pub const UNKNOWN: TableProfile = TableProfile { rows: SMALL_TABLE_ROWS, statistics: None };

    /// Returns the profile of the column at position `at` of `table`, which this profile describes.
    pub fn column(&self, table: &TableDef, at: usize) -> ColumnProfile {
        let (def, rows) = (&table.columns[at], self.rows);
        let statistics =
            self.statistics.as_ref().and_then(|all| all.column(table, at as ColumnIndex)).cloned();
        let distinct = match &statistics {
            _ if is_unique(table, at) => rows,
            Some(statistics) => statistics.distinct_values(rows),
            None if table.primary_key.first() == Some(&(at as ColumnIndex)) => {
                rows / ROWS_PER_PREFIX
            }
            None => distinct_for_type(def),
        };
        // The frequencies of a guarded key include the selectivity of its index's predicate, which
        // the query's own conditions would count a second time.
        let statistics = statistics.filter(|_| !is_guarded(def));
        let default = if def.nullable { DEFAULT_NULL_FRACTION } else { 0.0 };
        let null_fraction = statistics.as_ref().map_or(default, |known| known.null_fraction);
        let sampled = self.statistics.as_ref().map_or(rows, |all| all.rows);
        let added_fraction = (rows - sampled).max(0.0) / rows.max(1.0);
        ColumnProfile {
            rows,
            distinct: distinct.min(rows).max(1.0),
            null_fraction,
            added_fraction,
            source: Some((table.id, at as ColumnIndex)),
            statistics,
        }
    }

    /// Returns the factor by which more rows of `table` satisfy `conditions` than if their columns
    /// were independent. Only equalities on the columns that `is_counted` accepts are considered.
    pub fn dependence(
        &self,
        table: &TableDef,
        conditions: &[Expr],
        selectivity: Selectivity<'_>,
        is_counted: &dyn Fn(ColumnIndex) -> bool,
    ) -> f64 {
        let fraction = |id: &u32| {
            let at = table.column_ids().position(|other| other == *id)?;
            let value = equal_value(table, at as ColumnIndex, conditions)
                .filter(|_| is_counted(at as ColumnIndex))?;
            Some(selectivity.equal(&(selectivity.column)(at), value))
                .filter(|fraction| *fraction > 0.0)
        };
        let factor = |prefix: &PrefixStatistics| {
            let fractions: Vec<f64> = prefix.columns.iter().map(fraction).collect::<Option<_>>()?;
            let together = fractions.iter().copied().fold(1.0 / prefix.distinct, f64::min);
            Some(together / fractions.iter().product::<f64>()).filter(|factor| factor.is_finite())
        };
        self.statistics.iter().flat_map(|all| &all.prefixes).filter_map(factor).fold(1.0, f64::max)
    }
}

/// Returns whether a column alone is the primary key or a unique key of its table.
fn is_unique(table: &TableDef, column: usize) -> bool {
    let is_column = |other: ColumnIndex| usize::from(other) == column;
    let mut unique = table.valid_indexes().filter(|index| index.unique);
    matches!(table.primary_key[..], [only] if is_column(only))
        || unique.any(|index| matches!(index.columns[..], [only] if is_column(only.column)))
}

/// Returns the number of distinct values to assume for a column, based only on its type.
fn distinct_for_type(column: &ColumnDef) -> f64 {
    /// The type modifier of `char(1)` and `varchar(1)`.
    const ONE_CHARACTER: i32 = 5;
    match column.ty.uncollated() {
        SqlType::Bool => 2.0,
        SqlType::Enum(ty) => ty.def().labels.len() as f64,
        SqlType::Bpchar | SqlType::Varchar if column.typmod == ONE_CHARACTER => 5.0,
        _ => DEFAULT_DISTINCT,
    }
}

/// The values that estimates may assume.
#[derive(Clone, Copy, Debug, Default)]
pub struct KnownValues<'a> {
    /// The statement's parameters, or none if the plan is for any values.
    pub params: &'a [Datum],
    /// The current time in microseconds since 2000-01-01 UTC.
    pub now: i64,
}

impl KnownValues<'_> {
    /// Returns the probable value of the row-independent `expr`, or `None` if it is unknown. The
    /// session's settings are ignored, so the value must not become part of a plan.
    pub fn value_of(self, expr: &Expr) -> Option<Datum> {
        match expr {
            Expr::Constant { value, .. } => return Some(value.clone()),
            Expr::Param { index, .. } => return self.params.get(*index).cloned(),
            _ => {}
        }
        let mut is_known = !expr.is_volatile() && !expr.calls_user_code();
        expr.walk(&mut |part| {
            is_known &= !matches!(part, Expr::Param { index, .. } if *index >= self.params.len());
        });
        let KnownValues { params, now } = self;
        let eval = |context: &EvalContext<'_>| {
            let (transaction_time, statement_time) = (now, now);
            expr.eval(&NoRow, &EvalContext { params, transaction_time, statement_time, ..*context })
        };
        is_known.then(|| with_detached_context(STEPS_MAX, eval).ok())?
    }

    /// Returns the number of rows of `series`, or `None` if it is unknown.
    pub fn series_rows(self, series: &Series) -> Option<f64> {
        let number = |expr: &Expr| match self.value_of(expr)? {
            Datum::Int4(value) => Some(f64::from(value)),
            Datum::Int8(value) | Datum::Timestamp(value) => Some(value as f64),
            Datum::Interval(value) => Some(value.span() as f64),
            _ => None,
        };
        let steps = (number(&series.stop)? - number(&series.start)?) / number(&series.step)?;
        steps.is_finite().then_some((steps + 1.0).max(0.0))
    }

    /// Returns the number of values in a list whose arrays stand for their elements.
    pub fn list_length(self, values: &[Expr]) -> f64 {
        let length = |value: &Expr| match list_length(std::slice::from_ref(value)) {
            Some(length) => length as f64,
            None => match self.value_of(value) {
                Some(Datum::Array(elements)) => elements.len() as f64,
                _ => DEFAULT_LIST_LENGTH,
            },
        };
        values.iter().map(length).sum()
    }
}

/// An estimator for the conditions over one row.
#[derive(Clone, Copy)]
pub struct Selectivity<'a> {
    /// Returns the profile of the column at a position of the row.
    pub column: &'a dyn Fn(usize) -> ColumnProfile,
    pub values: KnownValues<'a>,
}

/// The bounds that a conjunction puts on one column.
#[derive(Default)]
struct Bounds<'c> {
    lower: Vec<Bound<'c>>,
    upper: Vec<Bound<'c>>,
}

#[derive(Clone, Copy)]
struct Bound<'c> {
    value: &'c Expr,
    is_inclusive: bool,
}

impl Selectivity<'_> {
    /// Returns the fraction of rows that satisfy all `conditions`.
    pub fn of_all(self, conditions: &[Expr]) -> f64 {
        let (mut fraction, mut ranges) = (1.0, BTreeMap::<usize, Bounds<'_>>::new());
        for condition in conditions {
            let Some((column, restriction)) = Restriction::of(condition) else {
                fraction *= self.of_other(condition).clamp(0.0, 1.0);
                continue;
            };
            let profile = || (self.column)(column);
            match restriction {
                Restriction::Compare(op @ (CompareOp::Gt | CompareOp::Ge), value) => {
                    let bound = Bound { value, is_inclusive: op == CompareOp::Ge };
                    ranges.entry(column).or_default().lower.push(bound);
                }
                Restriction::Compare(op @ (CompareOp::Lt | CompareOp::Le), value) => {
                    let bound = Bound { value, is_inclusive: op == CompareOp::Le };
                    ranges.entry(column).or_default().upper.push(bound);
                }
                Restriction::Compare(_, value) => fraction *= self.equal(&profile(), value),
                Restriction::List(values) => fraction *= self.list(&profile(), values),
                Restriction::NotDistinct(value) => fraction *= self.not_distinct(&profile(), value),
                Restriction::NotNull => fraction *= 1.0 - profile().null_fraction,
                Restriction::Pattern(syntax, pattern) => {
                    fraction *= self.prefix(&profile(), syntax, pattern).unwrap_or(PATTERN)
                }
            }
        }
        let of_range = |(column, bounds)| self.range(&(self.column)(column), &bounds);
        fraction * ranges.into_iter().map(of_range).product::<f64>()
    }

    /// Returns the fraction of rows that satisfy `condition`.
    pub fn of(self, condition: &Expr) -> f64 {
        self.of_all(std::slice::from_ref(condition))
    }

    /// Returns the fraction of rows in `span` of a key on `columns`.
    pub fn of_span(self, span: &Span, columns: &[ColumnIndex]) -> f64 {
        let profile = |at: usize| (self.column)(usize::from(columns[at]));
        let fixed = span.prefix.iter().enumerate().map(|(at, values)| match values {
            KeyValues::AnyOf(values) => self.list(&profile(at), values),
            KeyValues::NotDistinct(value) => self.not_distinct(&profile(at), value),
        });
        let fixed: f64 = fixed.product();
        if !span.has_bounds() {
            return fixed;
        }
        let next = profile(span.prefix.len());
        let [lower, upper] = [&span.lower, &span.upper].map(|all| {
            all.iter()
                .map(|bound| Bound { value: &bound.value, is_inclusive: bound.inclusive })
                .collect()
        });
        let of_pattern = span
            .pattern
            .as_ref()
            .map_or(1.0, |pattern| self.prefix(&next, span.syntax, pattern).unwrap_or(1.0));
        fixed * self.range(&next, &Bounds { lower, upper }).min(of_pattern)
    }

    /// Returns the fraction of rows that satisfy `condition` if it searches for the terms of a
    /// column, as `tags @> '{7}'` does. Returns `None` for any other condition.
    pub fn of_search(self, condition: &Expr) -> Option<f64> {
        let (at, ty) = searched_column(condition)?;
        let evaluate = |value: &Expr, _: InvertedColumn| {
            let unknown = || SqlError::new(SqlState::InvalidParameterValue, "value is not known");
            self.values.value_of(value).ok_or_else(unknown)
        };
        let query = match condition {
            Expr::AnyArray {
                left,
                op: OperatorAction::Compare(CompareOp::Eq),
                array,
                all: false,
            } if array.column_position() == Some(at) && ty.element() == Some(left.ty()) => {
                let column = term_columns(ty).next()?;
                let list = evaluate(left, column).map(|value| Datum::Array([value].into()));
                list.map(|list| column.query(Strategy::Contains, &list))
            }
            _ => Searchable::for_statistics(at, ty).search(condition)?.query(&evaluate),
        };
        let Ok(query) = query else { return Some(SEARCH) };
        let (query, column) = (query?, (self.column)(at));
        let known = column.statistics.as_ref().and_then(|known| known.terms.fraction(&query));
        let of_rows = |fraction: f64| fraction * (1.0 - column.null_fraction);
        Some(known.map_or(SEARCH, |fraction| of_rows(fraction).max(1.0 / column.rows.max(1.0))))
    }

    /// Returns the fraction of rows that satisfy `condition` if it compares the positions of two
    /// ranges, as `<<` does. Returns `None` for any other condition.
    ///
    /// Ranges sort by their lower bounds, so the estimate is good if they are short.
    pub fn of_range_position(self, condition: &Expr) -> Option<f64> {
        let Expr::Call { function, args } = condition else { return None };
        let [left, right] = &args[..] else { return None };
        left.ty().subtype()?;
        let op = match operator::name_of(function)? {
            "<<" | "&<" => CompareOp::Lt,
            ">>" | "&>" => CompareOp::Gt,
            _ => return None,
        };
        let (left, right) = (Box::new(left.clone()), Box::new(right.clone()));
        Some(self.of(&Expr::Compare { op, left, right }))
    }

    /// Estimates a condition that is not a [`Restriction`].
    fn of_other(self, condition: &Expr) -> f64 {
        if let Some(fraction) =
            self.of_search(condition).or_else(|| self.of_range_position(condition))
        {
            return fraction;
        }
        let equality = |left: &Expr, right: &Expr| {
            let (left, right) = (Box::new(left.clone()), Box::new(right.clone()));
            self.of(&Expr::Compare { op: CompareOp::Eq, left, right })
        };
        match condition {
            Expr::Call { function, args } if &*function.name == SAMPLE_BLOCKS => {
                match args.first().and_then(|percent| self.values.value_of(percent)) {
                    Some(Datum::Float8(percent)) if percent.is_finite() => percent / 100.0,
                    _ => OPEN_RANGE,
                }
            }
            _ if condition.is_row_independent() => match self.values.value_of(condition) {
                Some(value) => f64::from(value == Datum::Bool(true)),
                None => 0.5,
            },
            Expr::And(all) => self.of_all(all),
            Expr::Or(any) => 1.0 - any.iter().map(|part| 1.0 - self.of(part)).product::<f64>(),
            Expr::Not(input) => 1.0 - self.of(input),
            Expr::Compare { op: CompareOp::Eq, left, right }
            | Expr::IsDistinct { left, right, negated: true } => {
                let profiles = [left, right].map(|side| self.source(side));
                let most = profiles.iter().flatten().map(|profile| profile.distinct);
                1.0 / most.reduce(f64::max).unwrap_or(DEFAULT_DISTINCT)
            }
            Expr::Compare { op: CompareOp::Ne, left, right } => {
                (self.not_null(left) * self.not_null(right) - equality(left, right)).max(0.0)
            }
            Expr::IsDistinct { left, right, negated: false } => 1.0 - equality(left, right),
            Expr::InList { input, list, negated } => self.membership(input, list, *negated),
            Expr::AnyArray { left, op: OperatorAction::Compare(op), array, all }
                if *op == if *all { CompareOp::Ne } else { CompareOp::Eq } =>
            {
                self.membership(left, std::slice::from_ref(array), *all)
            }
            Expr::Like { negated: false, .. } => PATTERN,
            Expr::Like { input, negated: true, .. } => self.not_null(input) * (1.0 - PATTERN),
            Expr::IsNull { negated: false, .. } => DEFAULT_NULL_FRACTION,
            Expr::IsNull { negated: true, .. } => 1.0 - DEFAULT_NULL_FRACTION,
            Expr::IsTruth { input, truth: basalt_expr::tree::Truth::True, negated } => {
                if *negated {
                    1.0 - self.of(input)
                } else {
                    self.of(input)
                }
            }
            Expr::Call { function, .. } if function.name.starts_with("ts_match") => SEARCH,
            _ => DEFAULT,
        }
    }

    /// Returns the profile of `expr` if it is a column, possibly with a cast.
    fn source(self, expr: &Expr) -> Option<ColumnProfile> {
        match expr {
            Expr::Column { index, .. } => Some((self.column)(*index)),
            Expr::Cast { input, .. } | Expr::Collate { input, .. } => self.source(input),
            _ => None,
        }
    }

    /// Returns the fraction of rows in which `expr` is not NULL, or 1 without statistics. A NULL
    /// satisfies neither a comparison nor its negation.
    fn not_null(self, expr: &Expr) -> f64 {
        let sampled = self.source(expr).filter(|profile| profile.statistics.is_some());
        sampled.map_or(1.0, |profile| 1.0 - profile.null_fraction)
    }

    fn membership(self, input: &Expr, list: &[Expr], negated: bool) -> f64 {
        let profile = self.source(input).unwrap_or(ColumnProfile::UNKNOWN);
        let is_fixed = list.iter().all(Expr::is_row_independent);
        let fraction = if is_fixed { self.list(&profile, list) } else { DEFAULT };
        let not_null = self.not_null(input);
        if negated { (not_null - fraction).max(not_null / profile.distinct) } else { fraction }
    }

    /// Returns the statistics of `column` and the value of `expr`, if the two can be compared.
    fn comparable<'p>(
        self,
        column: &'p ColumnProfile,
        expr: &Expr,
    ) -> Option<(&'p ColumnStatistics, Datum)> {
        let statistics = column.statistics.as_deref()?;
        let ty = expr.ty().element().filter(|_| statistics.ty.element().is_none());
        let ty = ty.unwrap_or(expr.ty());
        let fits = is_key_compatible(statistics.ty, ty) || needs_rounding(statistics.ty, ty);
        Some((statistics, fits.then(|| self.values.value_of(expr))??))
    }

    fn equal(self, column: &ColumnProfile, value: &Expr) -> f64 {
        match self.comparable(column, value) {
            Some((statistics, value)) => equal_fraction(column, statistics, &value),
            None => (1.0 - column.null_fraction) / column.distinct,
        }
    }

    fn not_distinct(self, column: &ColumnProfile, value: &Expr) -> f64 {
        match self.values.value_of(value) {
            Some(Datum::Null) => column.null_fraction,
            _ => self.equal(column, value),
        }
    }

    fn list(self, column: &ColumnProfile, values: &[Expr]) -> f64 {
        let of_value = |value: &Expr| match self.comparable(column, value) {
            Some((statistics, Datum::Array(elements))) if statistics.ty.element().is_none() => {
                let sample = elements.iter().take(LIST_SAMPLE);
                let sum: f64 = sample.map(|one| equal_fraction(column, statistics, one)).sum();
                sum * (elements.len() as f64 / LIST_SAMPLE as f64).max(1.0)
            }
            Some((statistics, value)) => equal_fraction(column, statistics, &value),
            None => self.values.list_length(std::slice::from_ref(value)) / column.distinct,
        };
        values.iter().map(of_value).sum::<f64>().min(1.0)
    }

    fn range(self, column: &ColumnProfile, bounds: &Bounds<'_>) -> f64 {
        let not_null = 1.0 - column.null_fraction;
        // A common value can account for most rows, so it matters on which side of a bound it is.
        let below = |value: &Expr, counts_equal: bool| {
            let (statistics, value) = self.comparable(column, value)?;
            fraction_below(statistics, &value, counts_equal)
        };
        let mut starts = bounds.lower.iter().map(|bound| below(bound.value, !bound.is_inclusive));
        let mut ends = bounds.upper.iter().map(|bound| below(bound.value, bound.is_inclusive));
        let start = starts.try_fold(0.0, |a: f64, b| Some(a.max(b?)));
        let end = ends.try_fold(not_null, |a: f64, b| Some(a.min(b?)));
        match (start, end) {
            // The rows that were added after the sample are often just beyond the histogram.
            (Some(start), Some(end)) => {
                let is_beyond = bounds.upper.is_empty() && end - start < rare_fraction(column);
                let added = if is_beyond { column.added_fraction * OPEN_RANGE } else { 0.0 };
                ((end - start).max(0.0) + rare_fraction(column) + added).min(1.0)
            }
            _ if bounds.lower.is_empty() || bounds.upper.is_empty() => OPEN_RANGE,
            _ => CLOSED_RANGE,
        }
    }

    /// Returns the fraction of values that start with the literal prefix of `pattern`, or `None` if
    /// it has none.
    fn prefix(self, column: &ColumnProfile, syntax: PatternSyntax, pattern: &Expr) -> Option<f64> {
        let Some(pattern) = self.values.value_of(pattern).filter(|value| !value.is_null()) else {
            // Such patterns rarely have a fixed prefix.
            let is_search = matches!(syntax, PatternSyntax::ILike | PatternSyntax::Regex);
            return (!is_search).then_some(CLOSED_RANGE);
        };
        let ty = if syntax == PatternSyntax::Subnet { SqlType::Inet } else { SqlType::Text };
        let ty = column.statistics.as_ref().map_or(ty, |of| ty.collated_like(of.ty));
        let (start, end) = syntax.bounds(&pattern);
        let end = match (&start, end?) {
            // ICU sorts U+FFFF after all other characters.
            (Datum::Text(prefix), _) if ty.sort_collation().is_some() => {
                Datum::text(format!("{prefix}\u{FFFF}"))
            }
            (_, end) => end,
        };
        let [start, end] = [start, end].map(|bound| Expr::constant(bound, ty));
        let lower = vec![Bound { value: &start, is_inclusive: true }];
        let upper = vec![Bound { value: &end, is_inclusive: false }];
        Some(self.range(column, &Bounds { lower, upper }))
    }
}

/// Returns the position and type of an operand of `condition` that is a column with terms.
pub fn searched_column(condition: &Expr) -> Option<(usize, SqlType)> {
    let with_terms = |operand: &Expr| {
        let at = operand.column_position()?;
        term_columns(operand.ty()).next().map(|_| (at, operand.ty()))
    };
    match condition {
        Expr::Call { args, .. } if condition.ty() == SqlType::Bool => {
            args.iter().find_map(with_terms)
        }
        Expr::AnyArray { left, array, .. } => with_terms(left).or_else(|| with_terms(array)),
        _ => None,
    }
}

fn equal_fraction(column: &ColumnProfile, statistics: &ColumnStatistics, value: &Datum) -> f64 {
    if value.is_null() {
        return 0.0;
    }
    let is_equal = |(common, _): &&(Datum, f64)| compare(statistics.ty, common, value).is_eq();
    if let Some((_, fraction)) = statistics.common.iter().find(is_equal) {
        return *fraction;
    }
    rare_fraction(column)
}

/// Returns the fraction of rows that have one value that is not among the common ones.
fn rare_fraction(column: &ColumnProfile) -> f64 {
    let Some(statistics) = &column.statistics else { return 1.0 / column.distinct };
    let others = (column.distinct - statistics.common.len() as f64).max(1.0);
    (statistics.other_fraction() / others).max(1.0 / column.rows)
}

/// Returns the fraction of rows whose value is less than `value`, or equal if `counts_equal`.
/// Returns `None` if the sample kept no values.
fn fraction_below(statistics: &ColumnStatistics, value: &Datum, counts_equal: bool) -> Option<f64> {
    let ColumnStatistics { ty, common, histogram, .. } = statistics;
    if value.is_null() || common.is_empty() && histogram.is_empty() {
        return None;
    }
    let op = if counts_equal { CompareOp::Le } else { CompareOp::Lt };
    let is_below = |other: &Datum| op.holds(compare(*ty, other, value));
    let of_common: f64 = common.iter().filter(|(of, _)| is_below(of)).map(|(_, part)| part).sum();
    let of_others = match histogram.partition_point(is_below) {
        _ if histogram.is_empty() => 0.5,
        0 => 0.0,
        end if end == histogram.len() => 1.0,
        end => {
            let within = position_between(&histogram[end - 1], &histogram[end], value);
            ((end - 1) as f64 + within) / (histogram.len() - 1) as f64
        }
    };
    Some(of_common + of_others * statistics.other_fraction())
}

/// Returns the position of `value` on a linear scale on which `low` is 0 and `high` is 1.
fn position_between(low: &Datum, high: &Datum, value: &Datum) -> f64 {
    let shared = match (low, high) {
        (Datum::Text(low), Datum::Text(high)) => {
            low.bytes().zip(high.bytes()).take_while(|(a, b)| a == b).count()
        }
        _ => 0,
    };
    let number = |value: &Datum| {
        Some(match value {
            Datum::Int2(v) => f64::from(*v),
            Datum::Int4(v) => f64::from(*v),
            Datum::Int8(v) | Datum::Timestamp(v) | Datum::Time(v) => *v as f64,
            Datum::Date(v) => f64::from(*v) * basalt_types::datetime::DAY_MICROS as f64,
            Datum::Float4(v) => f64::from(*v),
            Datum::Float8(v) => *v,
            Datum::Numeric(v) => v.to_f64().ok()?,
            Datum::Text(text) => {
                let bytes = text.bytes().skip(shared).chain([0; 6]).take(6);
                bytes.fold(0.0, |number, byte| number * 256.0 + f64::from(byte))
            }
            _ => return None,
        })
    };
    let position = || Some((number(value)? - number(low)?) / (number(high)? - number(low)?));
    position().filter(|position| (0.0..=1.0).contains(position)).unwrap_or(0.5)
}
