//! Cardinality estimation. The estimates are rough, and only meant to tell a thousand rows from a
//! million.
//!
//! The only statistics are table sizes, unique keys and the number of distribution keys. Everything
//! else uses default estimates modeled on those that PostgreSQL uses without statistics.

use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr};
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::logical::{Join, JoinKind, Scan};
use basalt_plan::physical::Access;
use basalt_plan::{Logical, access_path};
use basalt_types::schema::{ColumnDef, ColumnIndex, TableDef};
use basalt_types::{Datum, SqlType};

/// The default row count of a relation of unknown size.
const DEFAULT_ROWS: f64 = 1_000.0;
/// The default number of distinct values of a non-unique column.
const DEFAULT_DISTINCT: f64 = 200.0;
/// The assumed number of distinct values of a single-character column.
const DISTINCT_CHARACTERS: f64 = 5.0;
/// The lowest estimate of a known number of distinct values.
const FEWEST_DISTINCT: f64 = 1.5;
/// The assumed number of rows per value of the first column of a composite primary key.
const ROWS_PER_PREFIX: f64 = 4.0;

/// The assumed fraction of the rows that a text search or an inverted index selects.
const SEARCH_SELECTIVITY: f64 = 0.01;

/// The assumed size of a row in bytes, including its key and index entries.
const ROW_BYTES: u64 = 100;

/// The cost of one local index lookup, in units of sequentially scanned rows.
pub const ROWS_PER_LOOKUP: f64 = 8.0;
/// The cost of one index lookup in a distributed cluster, where it sends a message to every replica
/// set.
const ROWS_PER_REMOTE_LOOKUP: f64 = 1_000.0;

/// The additional cost of a lookup in a cold table, which reads and decompresses a block of rows.
const ROWS_PER_BLOCK_READ: f64 = 72.0;

/// Returns the cost that the storage of `table` adds to a lookup, in units of sequentially scanned
/// rows.
pub fn block_read_cost(table: &TableDef) -> f64 {
    if table.is_cold() { ROWS_PER_BLOCK_READ } else { 0.0 }
}

/// The assumed value of a LIMIT or OFFSET that is not a constant.
const DEFAULT_LIMIT: f64 = 100.0;

/// Returns the estimated number of rows that a LIMIT consumes, including its OFFSET.
pub fn limit_rows(limit: &Expr, offset: Option<&Expr>) -> f64 {
    let count = |expr: &Expr| match expr.as_constant() {
        Some(Datum::Int8(count)) => *count as f64,
        _ => DEFAULT_LIMIT,
    };
    count(limit) + offset.map_or(0.0, count)
}

/// A join input, and a mapping from a column of the joined row to its position in that input.
pub type JoinInput<'a> = (&'a Logical, &'a dyn Fn(usize) -> Option<usize>);

/// A cardinality estimator based on the current table sizes in the catalog.
#[derive(Clone, Copy)]
pub struct CardinalityEstimator<'a>(pub &'a dyn Catalog);

impl CardinalityEstimator<'_> {
    pub fn table_rows(&self, table: &TableDef) -> f64 {
        if !table.partitioning.partitions.is_empty() {
            let partitions =
                table.partitioning.partitions.iter().filter_map(|of| self.0.table(of.table));
            return partitions.map(|partition| self.table_rows(&partition)).sum();
        }
        let bytes = self.0.table_bytes(table.id);
        bytes.map_or(DEFAULT_ROWS, |bytes| (bytes / ROW_BYTES).max(1) as f64)
    }

    /// Returns the cost of one index lookup, in units of sequentially scanned rows.
    pub fn rows_per_lookup(&self) -> f64 {
        if self.0.is_distributed() { ROWS_PER_REMOTE_LOOKUP } else { ROWS_PER_LOOKUP }
    }

    /// Returns the estimated number of rows of a plan, at least 1.
    pub fn rows(&self, plan: &Logical) -> f64 {
        let rows = match plan {
            Logical::Scan(scan) => self.scan(scan),
            Logical::Series(_) | Logical::CteScan(_) | Logical::RecursiveCte(_) => DEFAULT_ROWS,
            Logical::Values { rows, .. } => rows.len() as f64,
            Logical::Filter { input, conditions } => {
                let selectivity =
                    |condition| self.selectivity(condition, &|column| self.distinct(input, column));
                self.rows(input) * conditions.iter().map(selectivity).product::<f64>()
            }
            Logical::Project { input, .. }
            | Logical::Window { input, .. }
            | Logical::Sort { input, .. }
            | Logical::Barrier { input }
            | Logical::LockRows { input, .. } => self.rows(input),
            Logical::Mark(mark) => self.rows(&mark.input),
            Logical::ProjectSet(expand) => self.rows(&expand.input) * 10.0,
            Logical::Join(join) => self.join(join),
            Logical::Aggregate(group) if group.keys.is_empty() => 1.0,
            Logical::Aggregate(group) => {
                let rows = self.rows(&group.input);
                let columns = group.keys.iter().map(|key| self.distinct_of(&group.input, key));
                rows.min(columns.product())
            }
            Logical::Distinct { input, .. } => self.rows(input) / 2.0,
            Logical::Limit { input, limit, .. } => {
                let limit = limit.as_ref().and_then(|limit| match limit.as_constant() {
                    Some(Datum::Int8(count)) => Some(*count as f64),
                    _ => None,
                });
                self.rows(input).min(limit.unwrap_or(f64::MAX))
            }
            Logical::SetOperation { left, right, .. } => self.rows(left) + self.rows(right),
        };
        rows.max(1.0)
    }

    fn scan(&self, scan: &Scan) -> f64 {
        let rows = match &scan.relation {
            Relation::Table(table) => self.table_rows(table),
            Relation::Virtual(_) => DEFAULT_ROWS,
        };
        let distinct = |column| self.distinct_in(&scan.relation, column);
        rows * scan
            .conditions
            .iter()
            .map(|condition| self.selectivity(condition, &distinct))
            .product::<f64>()
    }

    /// Returns the estimated cost of `scan` in sequentially scanned rows. It counts the rows that the
    /// access path finds, whether or not they pass the other conditions.
    pub fn rows_examined(&self, scan: &Scan) -> f64 {
        let Relation::Table(table) = &scan.relation else { return DEFAULT_ROWS };
        let conditions = access_path::substitute_index_exprs(table, scan.conditions.clone());
        let path = access_path::choose(table, &conditions);
        let distinct = |column| self.distinct_in(&scan.relation, column);
        let enforced = path.enforced.iter().map(|at| self.selectivity(&conditions[*at], &distinct));
        let search_cost =
            path.lookup_cost().unwrap_or(0.0) * (ROWS_PER_LOOKUP + block_read_cost(table));
        let is_search = matches!(path.access, Access::Inverted { .. });
        let fraction = if is_search { SEARCH_SELECTIVITY } else { enforced.product::<f64>() };
        search_cost + self.table_rows(table) * fraction
    }

    fn join(&self, join: &Join) -> f64 {
        let (left, right) = (self.rows(&join.left), self.rows(&join.right));
        match join.kind {
            JoinKind::Semi => self.pairs(join, left, right).min(left / 2.0),
            JoinKind::Anti => left / 2.0,
            JoinKind::Left => self.pairs(join, left, right).max(left),
            JoinKind::Full => self.pairs(join, left, right).max(left + right),
            JoinKind::Inner => self.pairs(join, left, right),
        }
    }

    fn pairs(&self, join: &Join, left: f64, right: f64) -> f64 {
        let width = join.left.width();
        let distinct = |column: usize| match column.checked_sub(width) {
            None => self.distinct(&join.left, column),
            Some(column) => self.distinct(&join.right, column),
        };
        let on: Vec<&Expr> = join.on.iter().collect();
        let of_left = |column: usize| (column < width).then_some(column);
        let of_right = |column: usize| column.checked_sub(width);
        let sides: [JoinInput<'_>; 2] = [(&join.left, &of_left), (&join.right, &of_right)];
        left * right * self.join_selectivity(&on, &distinct, sides)
    }

    /// Returns the estimated fraction of row pairs from the two inputs `sides` that satisfy all
    /// join conditions `on`. `distinct` returns the number of distinct values of a column of the
    /// joined row.
    ///
    /// Conditions are assumed to be independent, except for equalities that cover a primary key.
    /// Together those match one row, regardless of the number of distinct values in each column.
    pub fn join_selectivity(
        &self,
        on: &[&Expr],
        distinct: &dyn Fn(usize) -> f64,
        sides: [JoinInput<'_>; 2],
    ) -> f64 {
        let (equalities, others): (Vec<&Expr>, Vec<&Expr>) =
            on.iter().partition(|on| matches!(on, Expr::Compare { op: CompareOp::Eq, .. }));
        let selectivity =
            |on: &[&Expr]| on.iter().map(|on| self.selectivity(on, distinct)).product::<f64>();
        let columns: Vec<usize> = equalities.iter().flat_map(|on| on.columns()).collect();
        let keys = sides.iter().filter_map(|(plan, position)| {
            let columns: Vec<usize> =
                columns.iter().filter_map(|column| position(*column)).collect();
            Some(1.0 / self.rows_of_key(plan, &columns)?)
        });
        selectivity(&equalities).max(keys.fold(0.0, f64::max)) * selectivity(&others)
    }

    /// Returns the row count of the table that `plan` scans if `columns` cover its primary key, and
    /// `None` otherwise.
    fn rows_of_key(&self, plan: &Logical, columns: &[usize]) -> Option<f64> {
        match plan {
            Logical::Scan(Scan {
                relation: Relation::Table(table), columns: positions, ..
            }) => {
                let is_covered = |key: &ColumnIndex| {
                    columns.iter().any(|at| positions[*at] == usize::from(*key))
                };
                let has_key =
                    !table.primary_key.is_empty() && table.primary_key.iter().all(is_covered);
                has_key.then(|| self.table_rows(table))
            }
            Logical::Filter { input, .. } => self.rows_of_key(input, columns),
            _ => None,
        }
    }

    /// Returns the estimated fraction of rows that satisfy a condition. `distinct` returns the
    /// number of distinct values of a column.
    pub fn selectivity(&self, condition: &Expr, distinct: &dyn Fn(usize) -> f64) -> f64 {
        let values = |expr: &Expr| match expr {
            Expr::Column { index, .. } => distinct(*index),
            _ => 1.0,
        };
        let selectivity = match condition {
            Expr::Compare { op: CompareOp::Eq, left, right } => {
                let most = values(left).max(values(right));
                1.0 / if most > 1.0 { most } else { DEFAULT_DISTINCT }
            }
            Expr::Compare { op: CompareOp::Ne, .. } | Expr::Not(_) => 0.9,
            Expr::InList { input, list, negated: false } => {
                list.len() as f64 / values(input).max(DEFAULT_DISTINCT)
            }
            Expr::AnyArray {
                left,
                op: OperatorAction::Compare(CompareOp::Eq),
                array,
                all: false,
            } => match array.as_constant() {
                Some(basalt_types::Datum::Array(list)) => {
                    list.len() as f64 / values(left).max(DEFAULT_DISTINCT)
                }
                _ => 1.0 / 3.0,
            },
            Expr::Like { negated: false, .. } => 0.05,
            Expr::Call { function, .. } if function.name.starts_with("ts_match") => {
                SEARCH_SELECTIVITY
            }
            Expr::IsNull { negated, .. } => {
                if *negated {
                    0.95
                } else {
                    0.05
                }
            }
            Expr::And(all) => all.iter().map(|part| self.selectivity(part, distinct)).product(),
            Expr::Or(any) => any.iter().map(|part| self.selectivity(part, distinct)).sum(),
            _ => 1.0 / 3.0,
        };
        selectivity.clamp(0.0, 1.0)
    }

    fn distinct_of(&self, plan: &Logical, expr: &Expr) -> f64 {
        match expr {
            Expr::Column { index, .. } => self.distinct(plan, *index),
            _ => DEFAULT_DISTINCT,
        }
    }

    /// Returns the estimated number of distinct values of an output column, based on its source
    /// table and ignoring filters.
    pub fn distinct(&self, plan: &Logical, column: usize) -> f64 {
        match plan {
            Logical::Scan(scan) => self.distinct_in(&scan.relation, scan.columns[column]),
            Logical::Filter { input, .. }
            | Logical::Window { input, .. }
            | Logical::Sort { input, .. }
            | Logical::Barrier { input }
            | Logical::LockRows { input, .. }
            | Logical::Limit { input, .. }
            | Logical::Distinct { input, .. }
                if column < input.width() =>
            {
                self.distinct(input, column)
            }
            Logical::Project { input, exprs } => self.distinct_of(input, &exprs[column]),
            Logical::Mark(mark) if column < mark.input.width() => {
                self.distinct(&mark.input, column)
            }
            Logical::Join(join) => match column.checked_sub(join.left.width()) {
                None => self.distinct(&join.left, column),
                Some(column) => self.distinct(&join.right, column),
            },
            // A single group key has the same distinct values as in the input.
            Logical::Aggregate(group) if group.keys.len() == 1 && column == 0 => {
                self.distinct_of(&group.input, &group.keys[0])
            }
            _ => DEFAULT_DISTINCT,
        }
    }

    /// Returns the number of distinct values of a column that is a single-column unique key, or
    /// `None` for any other column.
    pub fn key_cardinality(&self, plan: &Logical, column: usize) -> Option<f64> {
        match plan {
            Logical::Scan(Scan { relation: Relation::Table(table), columns, .. }) => {
                is_key(table, columns[column]).then(|| self.table_rows(table))
            }
            Logical::Filter { input, .. } => self.key_cardinality(input, column),
            _ => None,
        }
    }

    fn distinct_in(&self, relation: &Relation, column: usize) -> f64 {
        let Relation::Table(table) = relation else { return DEFAULT_DISTINCT };
        let rows = self.table_rows(table);
        if is_key(table, column) {
            return rows;
        }
        if matches!(table.distribution_columns(), [only] if usize::from(*only) == column)
            && let Some(count) = self.0.distribution_key_count(table.id)
        {
            // A single value would be mistaken for an unknown number of them.
            return (count as f64).max(FEWEST_DISTINCT);
        }
        if table.primary_key.first().is_some_and(|first| usize::from(*first) == column) {
            return (rows / ROWS_PER_PREFIX).max(1.0);
        }
        rows.min(distinct_for_type(&table.columns[column]))
    }
}

/// Returns whether a column alone is the primary key or a unique key of its table.
fn is_key(table: &TableDef, column: usize) -> bool {
    let is_column = |other: ColumnIndex| usize::from(other) == column;
    let mut unique = table.indexes.iter().filter(|index| index.unique);
    matches!(table.primary_key[..], [only] if is_column(only))
        || unique.any(|index| matches!(index.columns[..], [only] if is_column(only.column)))
}

/// Returns the number of distinct values to assume for a column, based only on its type.
fn distinct_for_type(column: &ColumnDef) -> f64 {
    /// The type modifier of `char(1)` and `varchar(1)`.
    const ONE_CHARACTER: i32 = 5;
    match column.ty {
        SqlType::Bool => 2.0,
        SqlType::Enum(ty) => ty.def().labels.len().max(1) as f64,
        SqlType::Bpchar | SqlType::Varchar if column.typmod == ONE_CHARACTER => DISTINCT_CHARACTERS,
        _ => DEFAULT_DISTINCT,
    }
}
