//! The parameters that determine a statement's bucket, which shard-aware drivers hash to choose an
//! instance.
//!
//! ```text
//!   orders is distributed by (w, d)
//!
//!   SELECT … FROM orders WHERE d = $1 AND w = $2      $2, $1
//!   INSERT INTO orders (w, d, n) VALUES ($1, $2, 0)   $1, $2
//!   SELECT … FROM orders WHERE w = $1 AND d = 7       none: a driver hashes only parameters
//! ```
//!
//! The tables in a home have no such key. Their statements name one bucket of the home instead.
//!
//! The key is a hint and never affects results. It ignores global tables, and the rows that
//! constraints read.

use basalt_base::BucketId;
use basalt_expr::{CompareOp, Expr, SessionUse};
use basalt_types::SqlType;
use basalt_types::schema::{Distribution, TableDef};

use crate::physical::{Physical, PointPlan, TableScan};
use crate::{Plan, Prepared};

/// The location of all rows of a statement, other than global ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoutingKey {
    /// The bucket of `tier` to which `params` hash. There is one per distribution column, in the
    /// order of those columns.
    Hashed { tier: String, params: Vec<KeyParam> },
    /// The home that starts with this bucket of the default tier.
    Home(BucketId),
}

/// A parameter that supplies one column of a distribution key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyParam {
    /// The parameter's index, where `$1` is 0.
    pub index: usize,
    /// The type that represents the column in the bucket hash. See [`SqlType::hashed_as`].
    pub ty: SqlType,
}

impl Prepared {
    /// Returns the statement's routing key, or `None` if it is confined neither to a home nor, by
    /// its parameters alone, to one bucket.
    pub fn routing_key(&self) -> Option<RoutingKey> {
        let mut finder = KeyFinder { params: &self.params, key: None };
        self.subqueries.iter().try_for_each(|subquery| finder.visit_plan(&subquery.plan))?;
        finder.visit_plan(&self.plan)?;
        finder.key
    }

    /// Returns whether the statement is a query that changes, locks and signals nothing, so that
    /// it is safe to repeat.
    pub fn is_repeatable_query(&self) -> bool {
        let access = &self.access;
        let effects = &access.effects;
        let has_effects = effects.uses_sequences
            || effects.may_wait
            || effects.notifies
            || effects.has_lasting_effects
            || effects.session_use > Some(SessionUse::Reads);
        matches!(self.plan, Plan::Query(_) | Plan::Point(_))
            && access.relations.writes.is_empty()
            // The body of a function is planned only when it is called, and may write.
            && access.relations.calls.is_empty()
            && self.procedural.is_none()
            && !access.locks_any_rows()
            && !has_effects
    }
}

/// A search for the key that all table accesses of a statement share. Its methods return `None` as
/// soon as there cannot be one.
struct KeyFinder<'a> {
    /// The types of the statement's own parameters. Higher indexes refer to values computed at run
    /// time.
    params: &'a [SqlType],
    key: Option<RoutingKey>,
}

impl KeyFinder<'_> {
    fn visit_plan(&mut self, plan: &Plan) -> Option<()> {
        match plan {
            Plan::Point(point) => self.add(&point.table, |column| point_param(point, column)),
            Plan::Insert(insert) => {
                self.add(&insert.table, |column| output_param(&insert.source, column))?;
                self.visit(&insert.source)
            }
            _ => self.visit(plan.source()?),
        }
    }

    fn visit(&mut self, plan: &Physical) -> Option<()> {
        if let Physical::Scan(scan) = plan {
            let count = self.params.len();
            self.add(&scan.table, |column| scan_params(scan, column).find(|at| *at < count))?;
        }
        plan.inputs().into_iter().try_for_each(|input| self.visit(input))
    }

    /// Records an access to `table`. `param_of` returns the parameter that equals a column.
    fn add(&mut self, table: &TableDef, param_of: impl Fn(usize) -> Option<usize>) -> Option<()> {
        let Distribution::Sharded { columns, tier } = &table.distribution else { return Some(()) };
        if tier.is_home {
            return self.require(RoutingKey::Home(tier.buckets.first()));
        }
        let key_param = |column: usize| {
            let (index, ty) = (param_of(column)?, table.columns[column].ty.hashed_as()?);
            (self.params.get(index)?.hashed_as()? == ty).then_some(KeyParam { index, ty })
        };
        let params = columns.iter().map(|column| key_param(usize::from(*column)));
        self.require(RoutingKey::Hashed {
            tier: tier.name.clone(),
            params: params.collect::<Option<_>>()?,
        })
    }

    /// Returns `None` if an earlier access has had another key than `key`.
    fn require(&mut self, key: RoutingKey) -> Option<()> {
        (*self.key.get_or_insert_with(|| key.clone()) == key).then_some(())
    }
}

fn point_param(point: &PointPlan, column: usize) -> Option<usize> {
    let position = point.table.primary_key.iter().position(|key| usize::from(*key) == column)?;
    match point.key[position] {
        Expr::Param { index, .. } => Some(index),
        _ => None,
    }
}

/// Returns the parameters to which the conditions of `scan` equate the table's `column`.
fn scan_params(scan: &TableScan, column: usize) -> impl Iterator<Item = usize> {
    let filters = scan.filter.iter().flat_map(|filter| match filter {
        Expr::And(operands) => operands.as_slice(),
        single => std::slice::from_ref(single),
    });
    scan.enforced.iter().chain(filters).filter_map(move |condition| {
        let Expr::Compare { op: CompareOp::Eq, left, right } = condition else { return None };
        match (without_casts(left), without_casts(right)) {
            (Expr::Column { index: at, .. }, Expr::Param { index, .. })
            | (Expr::Param { index, .. }, Expr::Column { index: at, .. }) => {
                (*at == column).then_some(*index)
            }
            _ => None,
        }
    })
}

/// Returns the parameter that the output column `column` of `plan` equals in every row.
fn output_param(plan: &Physical, column: usize) -> Option<usize> {
    let param = |expr: &Expr| match without_casts(expr) {
        Expr::Param { index, .. } => Some(*index),
        _ => None,
    };
    match plan {
        Physical::Values { rows } => {
            let first = param(rows.first()?.get(column)?)?;
            rows.iter().all(|row| row.get(column).and_then(param) == Some(first)).then_some(first)
        }
        Physical::Project { input, exprs } => match without_casts(exprs.get(column)?) {
            Expr::Column { index, .. } => output_param(input, *index),
            other => param(other),
        },
        Physical::Scan(scan) => scan_params(scan, usize::from(*scan.columns.get(column)?)).next(),
        _ => None,
    }
}

/// Removes the casts between types that are hashed alike, such as `integer` and `bigint`.
fn without_casts(mut expr: &Expr) -> &Expr {
    while let Expr::Cast { input, ty, .. } | Expr::Collate { input, ty, .. } = expr
        && ty.hashed_as().is_some()
        && ty.hashed_as() == input.ty().hashed_as()
    {
        expr = input;
    }
    expr
}
