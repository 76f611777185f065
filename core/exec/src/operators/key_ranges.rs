//! The evaluation of [spans](basalt_plan::spans) to sorted, disjoint ranges of encoded keys.

use std::sync::Arc;

use basalt_base::{BucketId, IndexId, SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::loose_bounds::{needs_rounding, rounded};
use basalt_plan::physical::Buckets;
use basalt_plan::spans::{BoundExpr, KeyValues, Refinement, Span};
use basalt_types::collation::Collation;
use basalt_types::schema::{ColumnIndex, IndexColumn, TableDef};
use basalt_types::{Datum, KeyOrder, SqlType, memcomparable};

use crate::ExecContext;
use crate::key_encoding::{self, KeyCoercion, ValueBound, coerce_key};
use crate::storage_reader::{KeyRange, ScanSource};

/// The size in bytes that most encoded keys do not exceed.
const KEY_BYTES: usize = 32;

/// The number of ranges up to which a scan refines its spans. All are built and sorted in one turn.
const REFINED_RANGES_MAX: usize = 1 << 15;

/// A key range to scan.
#[derive(Clone)]
pub struct PrefixedRange {
    pub source: ScanSource,
    /// The encoded key columns that precede the sort columns of an ordered scan. Every key in the
    /// range starts with them.
    pub prefix: Vec<u8>,
    pub range: KeyRange,
}

/// The primary key or secondary index that a scan reads.
pub struct ScannedKey<'a> {
    pub table: &'a TableDef,
    /// The index, or `None` for the primary key.
    pub index: Option<IndexId>,
    pub columns: &'a [IndexColumn],
}

/// A restriction of the values in one key column, which also excludes NULL.
#[derive(Clone)]
enum Limits {
    /// A lower and an upper bound, of which `None` is unlimited.
    Bounds(Option<ValueBound>, Option<ValueBound>),
    /// The start of a string. Under an ICU collation, such strings lie between no two values.
    Prefix(Collation, Arc<str>),
}

impl ScannedKey<'_> {
    /// Returns the type and sort order of the key column at position `at`.
    fn column(&self, at: usize) -> SqlResult<(SqlType, KeyOrder)> {
        let key = self.columns.get(at);
        let key =
            key.ok_or_else(|| SqlError::internal("key range has more columns than the key"))?;
        Ok((self.table.columns[usize::from(key.column)].ty, key.order()))
    }

    /// Returns each combination of values that `span` allows in the leading key columns.
    pub fn prefixes(&self, span: &Span, context: &ExecContext<'_>) -> SqlResult<Vec<Vec<Datum>>> {
        let mut prefixes = vec![Vec::with_capacity(span.prefix.len())];
        for (at, allowed) in span.prefix.iter().enumerate() {
            let ((ty, _), mut values) = (self.column(at)?, Vec::new());
            if let (KeyValues::AnyOf(exprs), [prefix]) = (allowed, &mut prefixes[..])
                && let [scalar] = &exprs[..]
                && scalar.ty().element().is_none()
            {
                add_candidate_values(scalar, ty, context, prefix)?;
                prefixes.retain(|prefix| prefix.len() > at);
                continue;
            }
            match allowed {
                KeyValues::AnyOf(exprs) => {
                    for expr in exprs {
                        add_candidate_values(expr, ty, context, &mut values)?;
                    }
                }
                KeyValues::NotDistinct(expr) => match coerce_key(value(expr, context)?, ty) {
                    KeyCoercion::Exact(value) => values.push(value),
                    KeyCoercion::Null => values.push(Datum::Null),
                    KeyCoercion::Below | KeyCoercion::Above => {}
                },
            }
            if let [value] = &values[..] {
                prefixes.iter_mut().for_each(|prefix| prefix.push(value.clone()));
                continue;
            }
            let extend = |prefix: Vec<Datum>| {
                values.iter().map(move |value| prefix.iter().chain([value]).cloned().collect())
            };
            prefixes = prefixes.into_iter().flat_map(extend).collect();
        }
        Ok(prefixes)
    }

    /// Evaluates `spans` to ascending, disjoint ranges in `buckets`. The
    /// [prefix](PrefixedRange::prefix) of each has `skipped` columns, which all spans must fix.
    pub fn ranges(
        &self,
        spans: &[Span],
        buckets: &Buckets,
        skipped: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<PrefixedRange>> {
        let common_bucket = match buckets {
            Buckets::One(values) => match bucket_of(self.table, values, context)? {
                None => return Ok(Vec::new()),
                bucket => bucket,
            },
            _ => None,
        };
        let mut ranges = Vec::with_capacity(spans.len());
        for span in spans {
            let span = match &span.refinement {
                Some(refinement)
                    if self.should_refine(span, refinement, ranges.len(), context)? =>
                {
                    &refinement.span
                }
                _ => span,
            };
            let prefixes = self.prefixes(span, context)?;
            let limits = if prefixes.is_empty() || !span.has_bounds() {
                Vec::new()
            } else {
                limits(span, self.column(span.prefix.len())?.0, context)?
            };
            for values in prefixes {
                let bucket = match buckets {
                    Buckets::PerValue => Some(self.bucket_of_prefix(&values)?),
                    _ => common_bucket,
                };
                let (mut encoded, mut prefix) = (Vec::with_capacity(KEY_BYTES), Vec::new());
                for (at, value) in values.iter().enumerate() {
                    let (ty, order) = self.column(at)?;
                    memcomparable::encode(ty, value, order, &mut encoded)?;
                    if at + 1 == skipped {
                        prefix.clone_from(&encoded);
                    }
                }
                let source = match buckets {
                    Buckets::InKeyOrder => ScanSource::KeyOrder,
                    _ => ScanSource::new(self.index, bucket),
                };
                let range = self.range_after(encoded, values.len(), &limits)?;
                ranges.extend(range.map(|range| PrefixedRange { source, prefix, range }));
            }
        }
        ranges.sort_unstable_by(|a, b| a.range.start.cmp(&b.range.start));
        // Ranges that overlap agree in the columns that all spans fix, and so in bucket and prefix.
        ranges.dedup_by(|next, merged| {
            let overlaps = merged.range.contains(&next.range.start);
            if overlaps {
                let ends = merged.range.end.take().zip(next.range.end.take());
                merged.range.end = ends.map(|(a, b)| a.max(b));
            }
            overlaps
        });
        Ok(ranges)
    }

    /// Returns whether reading the `refinement` is cheaper than reading all of `span`, in a scan
    /// that already has this many `ranges`.
    fn should_refine(
        &self,
        span: &Span,
        refinement: &Refinement,
        ranges: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let (mut total, mut per_range) = (1_usize, 1_usize);
        for (at, allowed) in refinement.span.prefix.iter().enumerate() {
            let (KeyValues::AnyOf(exprs), mut values) = (allowed, Vec::new()) else { continue };
            for expr in exprs {
                add_candidate_values(expr, self.column(at)?.0, context, &mut values)?;
            }
            // The combinations before an empty list are built too.
            total = total.saturating_mul(values.len().max(1));
            if at >= span.prefix.len() {
                per_range = per_range.saturating_mul(values.len());
            }
        }
        let is_cheaper = per_range <= refinement.ranges_max as usize
            || basalt_runtime::buggify!("exec: a span is refined at any cost");
        Ok(is_cheaper && total.saturating_add(ranges) <= REFINED_RANGES_MAX)
    }

    /// Returns the bucket of the rows whose leading key columns have `values`.
    fn bucket_of_prefix(&self, values: &[Datum]) -> SqlResult<BucketId> {
        let of = |column: ColumnIndex| {
            let at = self.columns.iter().position(|key| key.column == column);
            &values[at.expect("the span fixes the distribution columns")]
        };
        key_encoding::bucket(self.table, of)
    }

    /// Returns the keys that start with `prefix` and whose column at position `next` is within all
    /// `limits`, or `None` if there are none.
    fn range_after(
        &self,
        prefix: Vec<u8>,
        next: usize,
        limits: &[Limits],
    ) -> SqlResult<Option<KeyRange>> {
        if limits.is_empty() {
            let whole =
                if next == 0 { KeyRange::default() } else { key_encoding::prefix_range(prefix) };
            return Ok(Some(whole));
        }
        let ((ty, order), mut common) = (self.column(next)?, KeyRange::default());
        for limits in limits.iter().cloned() {
            let range = match limits {
                Limits::Bounds(lower, upper) => {
                    key_encoding::bounded_range(&prefix, ty, order, lower, upper)?
                }
                Limits::Prefix(collation, text) => {
                    let mut start = prefix.clone();
                    memcomparable::encode_text_prefix(collation, &text, order, &mut start);
                    Some(KeyRange { end: memcomparable::prefix_end(&start), start })
                }
            };
            let Some(range) = range else { return Ok(None) };
            common.start = common.start.max(range.start);
            common.end = common.end.into_iter().chain(range.end).min();
        }
        Ok((!common.is_empty()).then_some(common))
    }
}

/// Evaluates the bounds of `span` for a column of type `ty`.
fn limits(span: &Span, ty: SqlType, context: &ExecContext<'_>) -> SqlResult<Vec<Limits>> {
    let eval = |bound: Option<&BoundExpr>, is_upper: bool| -> SqlResult<Option<ValueBound>> {
        let Some(BoundExpr { value: expr, inclusive }) = bound else { return Ok(None) };
        let value = value(expr, context)?;
        if needs_rounding(ty, expr.ty()) {
            let [lower, upper] = rounded(&value, expr.ty(), ty, context.eval.zone());
            return Ok(Some(ValueBound {
                value: if is_upper { upper } else { lower },
                inclusive: true,
            }));
        }
        Ok(Some(ValueBound { value, inclusive: *inclusive }))
    };
    let mut limits = Vec::new();
    for at in 0..span.lower.len().max(span.upper.len()).max(span.is_not_null.into()) {
        limits.push(Limits::Bounds(
            eval(span.lower.get(at), false)?,
            eval(span.upper.get(at), true)?,
        ));
    }
    if let Some(pattern) = &span.pattern {
        let bound = |value, inclusive| ValueBound { value, inclusive };
        let (start, end) = span.syntax.bounds(&value(pattern, context)?);
        limits.push(match (ty.sort_collation(), start) {
            (Some(collation), Datum::Text(prefix)) => Limits::Prefix(collation, prefix),
            (_, start) => {
                Limits::Bounds(Some(bound(start, true)), end.map(|end| bound(end, false)))
            }
        });
    }
    Ok(limits)
}

fn value(expr: &Expr, context: &ExecContext<'_>) -> SqlResult<Datum> {
    expr.eval(&NoRow, &context.eval)
}

/// Returns the bucket of the distribution key `exprs`, or `None` if no row can have that key.
pub fn bucket_of(
    table: &TableDef,
    exprs: &[Expr],
    context: &ExecContext<'_>,
) -> SqlResult<Option<BucketId>> {
    let columns = table.distribution_columns();
    let mut values = Vec::with_capacity(exprs.len());
    for (expr, column) in exprs.iter().zip(columns) {
        match coerce_key(value(expr, context)?, table.columns[usize::from(*column)].ty) {
            KeyCoercion::Exact(value) => values.push(value),
            _ => return Ok(None),
        }
    }
    let of = |column: ColumnIndex| {
        let at = columns.iter().position(|known| *known == column);
        &values[at.expect("every distribution column has a value")]
    };
    key_encoding::bucket(table, of).map(Some)
}

/// Adds the candidates for a key column of type `ty` in `expr` to `values`. An array yields its
/// elements unless the column is itself an array. NULL and out-of-range values are omitted.
pub fn add_candidate_values(
    expr: &Expr,
    ty: SqlType,
    context: &ExecContext<'_>,
    values: &mut Vec<Datum>,
) -> SqlResult<()> {
    let coerce = |value: Datum| match coerce_key(value, ty) {
        KeyCoercion::Exact(value) => Some(value),
        _ => None,
    };
    match value(expr, context)? {
        Datum::Array(elements) if ty.element().is_none() => {
            values.extend(elements.iter().cloned().filter_map(coerce));
        }
        value => values.extend(coerce(value)),
    }
    Ok(())
}
