//! The keys by which rows are divided among the replica sets.

use basalt_expr::Expr;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{SqlType, memcomparable};

use crate::physical::TableScan;

/// Returns whether equal values of the types `a` and `b` hash to the same bucket.
pub fn hashes_alike(a: SqlType, b: SqlType) -> bool {
    let class = |ty: SqlType| match ty.uncollated() {
        SqlType::Int2 | SqlType::Int4 => SqlType::Int8,
        SqlType::Varchar => SqlType::Text,
        other => other,
    };
    memcomparable::is_orderable(a)
        && a != SqlType::Unknown
        && class(a) == class(b)
        && a.nondeterministic_collation() == b.nondeterministic_collation()
}

/// Returns whether rows can be repartitioned by `key`. The receiver evaluates it a second time.
pub fn is_hash_key(key: &Expr) -> bool {
    hashes_alike(key.ty(), key.ty()) && !key.is_volatile()
}

/// Returns whether two expressions over the same row always hash to the same bucket.
pub fn is_same_key(a: &Expr, b: &Expr) -> bool {
    match (without_casts(a), without_casts(b)) {
        (Expr::Column { index: a, .. }, Expr::Column { index: b, .. }) => a == b,
        (a, b) => a == b && !a.is_volatile(),
    }
}

/// Removes the casts that change neither a value nor its bucket.
pub fn without_casts(expr: &Expr) -> &Expr {
    match expr {
        Expr::Cast { input, ty, typmod: -1, .. } | Expr::Collate { input, ty, .. }
            if input.ty() != *ty && hashes_alike(input.ty(), *ty) =>
        {
            without_casts(input)
        }
        expr => expr,
    }
}

/// Returns the distribution key of `table`, as expressions over all its columns.
pub fn distribution_key(table: &TableDef) -> Vec<Expr> {
    table.distribution_columns().iter().map(|at| column(table, *at)).collect()
}

fn column(table: &TableDef, at: ColumnIndex) -> Expr {
    Expr::column(usize::from(at), table.columns[usize::from(at)].ty)
}

/// The knowledge that each row is on the owner of the bucket that its key hashes to.
///
/// There is one list per component of the key, with the expressions over the row that are equal to
/// that component. If a list is empty, or there is none, the rows may be anywhere.
#[derive(Clone, Debug, Default)]
pub struct Partitioning(Vec<Vec<Expr>>);

impl Partitioning {
    pub fn by(key: &[Expr]) -> Partitioning {
        Partitioning(key.iter().map(|component| vec![component.clone()]).collect())
    }

    /// Returns the partitioning of the rows that `scan` outputs.
    pub fn of_scan(scan: &TableScan) -> Partitioning {
        let outputs: Vec<Expr> = scan.columns.iter().map(|at| column(&scan.table, *at)).collect();
        Partitioning::by(&distribution_key(&scan.table)).project(&outputs)
    }

    /// Returns, for each component of the key, the first of the `count` candidates that `accepts`
    /// chooses for it. Returns `None` if a component has none or the key is unknown.
    pub fn select(
        &self,
        count: usize,
        accepts: impl Fn(usize, usize) -> bool,
    ) -> Option<Vec<usize>> {
        let select = |component| (0..count).find(|candidate| accepts(component, *candidate));
        (0..self.0.len()).map(select).collect::<Option<Vec<_>>>().filter(|found| !found.is_empty())
    }

    /// Returns whether `expr` equals the component of the key at position `component`.
    pub fn has(&self, component: usize, expr: &Expr) -> bool {
        self.0.get(component).is_some_and(|equal| equal.iter().any(|e| is_same_key(e, expr)))
    }

    /// Returns the number of components of the key.
    pub fn width(&self) -> usize {
        self.0.len()
    }

    /// Returns whether rows that agree in all of `keys` are on the same replica set.
    pub fn is_within(&self, keys: &[Expr]) -> bool {
        self.select(keys.len(), |component, at| self.has(component, &keys[at])).is_some()
    }

    /// Returns whether each row is on the owner of the bucket of exactly this `key`.
    pub fn is_by(&self, key: &[Expr]) -> bool {
        self.width() == key.len() && key.iter().enumerate().all(|(at, expr)| self.has(at, expr))
    }

    /// Returns the partitioning of the rows that `exprs` compute from these rows.
    pub fn project(&self, exprs: &[Expr]) -> Partitioning {
        let outputs = |component| {
            let equal = exprs.iter().enumerate().filter(|(_, expr)| self.has(component, expr));
            equal.map(|(at, expr)| Expr::column(at, expr.ty())).collect()
        };
        Partitioning((0..self.width()).map(outputs).collect())
    }

    /// Returns the partitioning of these rows after `width` columns are put before them.
    pub fn shifted(&self, width: usize) -> Partitioning {
        let shift_all = |equal: &Vec<Expr>| equal.iter().map(|e| shifted(e, width)).collect();
        Partitioning(self.0.iter().map(shift_all).collect())
    }

    /// Records that `a` and `b` are equal in every row.
    pub fn equate(&mut self, a: &Expr, b: &Expr) {
        for component in 0..self.width() {
            match (self.has(component, a), self.has(component, b)) {
                (true, false) => self.0[component].push(b.clone()),
                (false, true) => self.0[component].push(a.clone()),
                _ => {}
            }
        }
    }

    /// Adds the knowledge in `other`, which describes the same rows by the same key.
    pub fn merge(&mut self, other: Partitioning) {
        self.0.iter_mut().zip(other.0).for_each(|(equal, more)| equal.extend(more));
    }

    /// Returns the partitioning of the union of these rows with rows that `other` describes.
    pub fn common(&self, other: &Partitioning) -> Partitioning {
        if self.width() != other.width() {
            return Partitioning::default();
        }
        let in_both = |(component, equal): (usize, &Vec<Expr>)| {
            equal.iter().filter(|expr| other.has(component, expr)).cloned().collect()
        };
        Partitioning(self.0.iter().enumerate().map(in_both).collect())
    }
}

/// Returns `expr` for a row that has `width` more columns at its start.
pub fn shifted(expr: &Expr, width: usize) -> Expr {
    let mut expr = expr.clone();
    expr.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part {
            *index += width;
        }
    });
    expr
}
