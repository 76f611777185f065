//! The distribution of a table's values, as estimated from a sample of its rows.
//!
//! A column is summarized as in PostgreSQL's `pg_stats`: the fraction of NULLs, the number of
//! distinct values, the most common values, and an equi-depth histogram of the other values.
//! Statistics are not part of a catalog version. They affect the choice of a plan, never its
//! result.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::{CatalogVersion, TableId, Wire};
use basalt_types::compare::compare;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, KeyOrder, SqlType, memcomparable};

use crate::term_statistics::TermStatistics;

/// The first format that has [`TermStatistics`].
pub const TERMS_SINCE: FormatVersion = FormatVersion(4);

const COMMON_VALUES_MAX: usize = 32;
const HISTOGRAM_BOUNDS_MAX: usize = 64;
/// The size in bytes above which a sampled value is counted as unique instead of being kept.
const VALUE_BYTES_MAX: usize = 128;
/// The size in bytes of a `numeric` value that has no digits on the heap.
const NUMERIC_BYTES: usize = 8;
/// The largest number of rows that is accepted from another instance.
const ROWS_MAX: f64 = 1e20;

/// The statistics of all sampled tables.
pub type StatisticsByTable = BTreeMap<TableId, Arc<TableStatistics>>;

/// The statistics of one table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableStatistics {
    /// The estimated number of rows in the whole cluster when the sample was taken.
    pub rows: f64,
    /// The columns as they were defined at that time. Empty if the sample had no rows.
    pub columns: Vec<Arc<ColumnStatistics>>,
    pub prefixes: Vec<PrefixStatistics>,
    /// The time of the sample in microseconds since 2000-01-01 UTC. `None` in format 3.
    pub sampled_at: Option<i64>,
}

// No estimate is NaN.
impl Eq for TableStatistics {}

/// The statistics of two or more leading columns of a key, which often depend on each other.
#[derive(Clone, Debug, PartialEq)]
pub struct PrefixStatistics {
    /// The [identifiers](TableDef::column_id) of the columns.
    pub columns: Vec<u32>,
    /// The number of distinct combinations of their values.
    pub distinct: f64,
}

impl PrefixStatistics {
    /// Computes the statistics of `columns` from the `hashes` of their values in a sample.
    pub fn new(
        columns: Vec<u32>,
        mut hashes: Vec<u64>,
        population: Population,
    ) -> PrefixStatistics {
        hashes.sort_unstable();
        let groups = hashes.chunk_by(u64::eq);
        let seen_once = groups.clone().filter(|group| group.len() == 1).count();
        let distinct = distinct_values(
            hashes.len(),
            groups.count(),
            seen_once,
            population.rows * population.coverage,
        );
        PrefixStatistics { columns, distinct: (distinct / population.coverage).max(1.0) }
    }
}

impl TableStatistics {
    /// Returns the statistics of the column at `position` of `table`, or `None` if it was added or
    /// converted to another type after the sample was taken.
    pub fn column(
        &self,
        table: &TableDef,
        position: ColumnIndex,
    ) -> Option<&Arc<ColumnStatistics>> {
        let (id, ty) = (table.column_id(position), table.columns[usize::from(position)].ty);
        self.columns.iter().find(|known| known.id == id && known.ty == ty)
    }
}

/// The statistics of one column. All fractions are relative to the table's rows.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnStatistics {
    /// The column's [identifier](TableDef::column_id). Its name could pass to another column, whose
    /// readers must not see these values.
    pub id: u32,
    pub ty: SqlType,
    pub null_fraction: f64,
    /// The mean size in bytes of the values that are not NULL.
    pub width: usize,
    /// The number of distinct values other than NULL. If negative, it is minus their ratio to the
    /// number of rows, because it is expected to grow with the table.
    pub distinct: f64,
    /// The most common values with their fractions, most common first.
    pub common: Vec<(Datum, f64)>,
    /// Ascending bounds that divide the other values into groups of equal size. There are either
    /// none or at least two.
    pub histogram: Vec<Datum>,
    pub terms: TermStatistics,
}

impl ColumnStatistics {
    /// Returns the number of distinct values if the table has `rows` rows.
    pub fn distinct_values(&self, rows: f64) -> f64 {
        if self.distinct < 0.0 { -self.distinct * rows } else { self.distinct }.max(1.0)
    }

    /// Returns whether the range of the sampled values overlaps that of `other`, or either is
    /// unknown.
    pub fn overlaps(&self, other: &ColumnStatistics) -> bool {
        let order = |a: &&Datum, b: &&Datum| compare(self.ty, a, b);
        let precedes = |first: &ColumnStatistics, second: &ColumnStatistics| {
            let ends = first.extremes().max_by(order).zip(second.extremes().min_by(order));
            ends.is_some_and(|(last, next)| order(&last, &next).is_lt())
        };
        !precedes(self, other) && !precedes(other, self)
    }

    /// Returns sampled values that include the least and the greatest.
    fn extremes(&self) -> impl Iterator<Item = &Datum> {
        let common = self.common.iter().map(|(value, _)| value);
        common.chain(self.histogram.first()).chain(self.histogram.last())
    }

    /// Returns the fraction of rows whose value is neither NULL nor a common value.
    pub fn other_fraction(&self) -> f64 {
        let common: f64 = self.common.iter().map(|(_, fraction)| fraction).sum();
        (1.0 - self.null_fraction - common).max(0.0)
    }
}

/// The rows from which a sample was drawn.
#[derive(Clone, Copy, Debug)]
pub struct Population {
    /// The number of rows of the table.
    pub rows: f64,
    /// The fraction of the column's distinct values that could be drawn. It is below 1 for the
    /// distribution key if only some buckets were read.
    pub coverage: f64,
}

/// A sample of the rows in some of a table's buckets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TableSample {
    /// The version of the table's definition.
    pub version: CatalogVersion,
    /// The number of those buckets, and the estimated number of their rows.
    pub buckets: u64,
    pub rows: u64,
    /// The number of rows from which the sample was drawn.
    pub scanned_rows: u64,
    pub columns: Vec<ColumnSample>,
    /// The hashes of the sampled values of each key prefix.
    pub prefixes: Vec<Vec<u64>>,
}

impl Eq for TableSample {}

basalt_base::wire_struct!(TableSample { version, buckets, rows, scanned_rows, columns, prefixes });
basalt_base::wire_struct!(ColumnSample {
    values,
    nulls,
    omitted,
    bytes,
    #[since(4)]
    terms
});

impl TableSample {
    /// Returns the number of sampled rows.
    pub fn size(&self) -> usize {
        self.columns.first().map_or(0, ColumnSample::size)
    }

    /// Returns whether the sample has the same number of values for each column of `table`.
    pub fn describes(&self, table: &TableDef) -> bool {
        self.version == table.version
            && self.columns.len() == table.columns.len()
            && self.columns.iter().all(|column| column.size() == self.size())
    }

    /// Returns the union with a sample of the same fraction of the rows in `other` buckets.
    #[must_use]
    pub fn merge(mut self, other: TableSample) -> TableSample {
        self.buckets = self.buckets.saturating_add(other.buckets);
        self.rows = self.rows.saturating_add(other.rows);
        self.scanned_rows = self.scanned_rows.saturating_add(other.scanned_rows);
        for (column, other) in self.columns.iter_mut().zip(other.columns) {
            column.values.extend(other.values);
            column.nulls = column.nulls.saturating_add(other.nulls);
            column.omitted = column.omitted.saturating_add(other.omitted);
            column.bytes = column.bytes.saturating_add(other.bytes);
            column.terms = column.terms.merge(&other.terms);
        }
        for (hashes, other) in self.prefixes.iter_mut().zip(other.prefixes) {
            hashes.extend(other);
        }
        self
    }
}

/// The sampled values of one column.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ColumnSample {
    values: Vec<Datum>,
    nulls: u32,
    /// The number of values that are too large to keep, or have no sort order.
    omitted: u32,
    bytes: u64,
    pub terms: TermStatistics,
}

impl ColumnSample {
    fn size(&self) -> usize {
        self.values.len() + self.nulls as usize + self.omitted as usize
    }

    /// Adds one row's `value` of a column of type `ty`.
    pub fn add(&mut self, ty: SqlType, value: Datum) {
        if value.is_null() {
            self.nulls += 1;
            return;
        }
        let bytes = match (usize::try_from(ty.info().len), &value) {
            (Ok(bytes), _) => bytes,
            (_, Datum::Numeric(_)) => NUMERIC_BYTES + value.memory_bytes() - size_of::<Datum>(),
            _ => value.data_bytes() + 1,
        };
        self.bytes += bytes as u64;
        if bytes > VALUE_BYTES_MAX || !memcomparable::is_orderable(ty) {
            self.omitted += 1;
        } else {
            self.values.push(value);
        }
    }

    /// Adds one row's value, of which only the size in `bytes` is known.
    pub fn add_size(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.omitted += 1;
    }

    /// Computes the statistics of the column `id` of type `ty`. The sample must not be empty.
    pub fn summarize(mut self, id: u32, ty: SqlType, population: Population) -> ColumnStatistics {
        let omitted = self.omitted as usize;
        let (size, not_null) = (self.size() as f64, self.values.len() + omitted);
        assert!(size > 0.0, "an empty sample has no statistics");
        if ty == SqlType::Jsonb {
            // Each comparison would parse both documents.
            self.values.sort_by_cached_key(|value| {
                let mut key = Vec::new();
                memcomparable::encode(ty, value, KeyOrder::ASCENDING, &mut key).ok().map(|()| key)
            });
        } else {
            self.values.sort_by(|a, b| compare(ty, a, b));
        }
        let groups: Vec<&[Datum]> =
            self.values.chunk_by(|a, b| compare(ty, a, b).is_eq()).collect();
        let null_fraction = f64::from(self.nulls) / size;
        let seen = groups.len() + omitted;
        let seen_once = groups.iter().filter(|group| group.len() == 1).count() + omitted;
        let reachable = population.rows * population.coverage * (1.0 - null_fraction);
        let distinct = distinct_values(not_null, seen, seen_once, reachable) / population.coverage;

        // A value that is only as frequent as chance would make it is described better by the mean.
        let mean = not_null as f64 / seen.max(1) as f64;
        let has_all_values = seen <= COMMON_VALUES_MAX && seen_once == 0;
        let is_common = |count: usize| {
            has_all_values || count > 1 && count as f64 > mean + 4.0 * mean.sqrt() + 2.0
        };
        let mut common: Vec<usize> =
            (0..groups.len()).filter(|at| is_common(groups[*at].len())).collect();
        common.sort_by_key(|at| std::cmp::Reverse(groups[*at].len()));
        common.truncate(COMMON_VALUES_MAX);
        let others = groups.iter().enumerate().filter(|(at, _)| !common.contains(at));
        let others: Vec<&Datum> = others.flat_map(|(_, group)| *group).collect();
        let with_fraction = |at: &usize| {
            (groups[*at][0].clone(), groups[*at].len() as f64 / size * population.coverage)
        };
        let grows = distinct > 0.1 * population.rows;
        ColumnStatistics {
            id,
            ty,
            null_fraction,
            width: self.bytes as usize / not_null.max(1),
            distinct: if grows { -(distinct / population.rows).min(1.0) } else { distinct.round() },
            common: common.iter().map(with_fraction).collect(),
            histogram: histogram(&others, groups.len() - common.len()),
            terms: self.terms,
        }
    }
}

/// Estimates the distinct values among `total` values from a sample of `size`, in which `seen` are
/// distinct and `seen_once` of those occur once.
///
/// Source: the estimator Duj1 of P. Haas and L. Stokes, "Estimating the Number of Classes in a
/// Finite Population", 1998.
fn distinct_values(size: usize, seen: usize, seen_once: usize, total: f64) -> f64 {
    if size == 0 {
        return 0.0;
    }
    let (size, seen, seen_once) = (size as f64, seen as f64, seen_once as f64);
    size * seen / (size - seen_once + seen_once * size / total.max(size))
}

/// Returns evenly spaced bounds of the `sorted` values, of which `distinct` differ.
fn histogram(sorted: &[&Datum], distinct: usize) -> Vec<Datum> {
    let count = distinct.min(HISTOGRAM_BOUNDS_MAX);
    if count < 2 {
        return Vec::new();
    }
    (0..count).map(|at| sorted[at * (sorted.len() - 1) / (count - 1)].clone()).collect()
}

/// Reads an estimate, which must be in `range`.
fn read_estimate(r: &mut Reader, range: std::ops::RangeInclusive<f64>) -> CodecResult<f64> {
    let estimate = f64::from_bits(r.u64()?);
    if range.contains(&estimate) { Ok(estimate) } else { r.invalid("estimate is out of range") }
}

impl Wire for TableStatistics {
    fn write(&self, w: &mut Writer) {
        w.u64(self.rows.to_bits());
        self.columns.write(w);
        w.list(&self.prefixes, |w, prefix| {
            prefix.columns.write(w);
            w.u64(prefix.distinct.to_bits());
        });
        w.field_since(FormatVersion(4), &self.sampled_at);
    }

    fn read(r: &mut Reader) -> CodecResult<TableStatistics> {
        let prefix = |r: &mut Reader| {
            Ok(PrefixStatistics {
                columns: Wire::read(r)?,
                distinct: read_estimate(r, 1.0..=ROWS_MAX)?,
            })
        };
        let rows = read_estimate(r, 0.0..=ROWS_MAX)?;
        let (columns, prefixes) = (Wire::read(r)?, r.list(prefix)?);
        Ok(TableStatistics {
            rows,
            columns,
            prefixes,
            sampled_at: r.field_since(FormatVersion(4))?,
        })
    }
}

impl Wire for ColumnStatistics {
    fn write(&self, w: &mut Writer) {
        self.id.write(w);
        Wire::write(&self.ty, w);
        w.u64(self.null_fraction.to_bits());
        w.u32(self.width as u32);
        w.u64(self.distinct.to_bits());
        w.list(&self.common, |w, (value, fraction)| {
            value.write(w);
            w.u64(fraction.to_bits());
        });
        self.histogram.write(w);
        w.field_since(TERMS_SINCE, &self.terms);
    }

    fn read(r: &mut Reader) -> CodecResult<ColumnStatistics> {
        Ok(ColumnStatistics {
            id: Wire::read(r)?,
            ty: Wire::read(r)?,
            null_fraction: read_estimate(r, 0.0..=1.0)?,
            width: r.u32()? as usize,
            distinct: read_estimate(r, -1.0..=ROWS_MAX)?,
            common: r.list(|r| Ok((Wire::read(r)?, read_estimate(r, 0.0..=1.0)?)))?,
            histogram: Wire::read(r)?,
            terms: r.field_since(TERMS_SINCE)?,
        })
    }
}
