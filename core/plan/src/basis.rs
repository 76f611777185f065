//! The facts that the choice of a plan rests on, and the classes of parameter values.
//!
//! A statement is first planned for any values. If its best plan depends on them, as for
//! `status = $1` on a skewed column, the planner leaves [guards](Guard). Each execution evaluates
//! the guards to a *class*, and runs the plan that was made for the first values of that class.

use basalt_base::{TableId, UserId};
use basalt_expr::Expr;
use basalt_types::Datum;

use crate::cost::PlannerSettings;
use crate::selectivity::{ColumnProfile, KnownValues, Selectivity};

/// The base 2 logarithm of the factor within which estimates belong to one class.
const CLASS_WIDTH: u32 = 3;

/// The basis of a plan that the optimizer chose among several.
#[derive(Debug)]
pub struct Basis {
    /// The user for whom the statement was planned.
    pub user: UserId,
    pub settings: PlannerSettings,
    /// The [version](crate::catalog::Catalog::statistics_version) of each table's statistics.
    pub tables: Vec<(TableId, u64)>,
    /// The guards, with the truth values first. Empty if the plan is already for one class.
    pub guards: Vec<Guard>,
}

/// The place for a statement's [`Basis`]. A clone is empty: a statement is copied in order to
/// modify its plan, which must then not be replaced with a new plan of the original text.
#[derive(Debug, Default)]
pub struct BasisSlot(pub Option<Box<Basis>>);

impl Clone for BasisSlot {
    fn clone(&self) -> BasisSlot {
        BasisSlot(None)
    }
}

/// A property of the parameter values that matters to a plan.
#[derive(Clone, Debug)]
pub enum Guard {
    /// The value of a condition on the parameters. A plan for a class relies on it, whereas the
    /// other guards only affect estimates.
    Truth(Expr),
    /// The order of magnitude of the rows that `conditions` on a single column select.
    Rows { conditions: Vec<Expr>, column: ColumnProfile },
    /// The order of magnitude of a `LIMIT` or `OFFSET`.
    Count(Expr),
}

impl Basis {
    /// Returns the class of `values`, which has one entry per guard.
    pub fn class_of(&self, values: KnownValues<'_>) -> Vec<u8> {
        let magnitude = |count: f64| ((count as u64).max(1).ilog2() / CLASS_WIDTH) as u8;
        let classify = |guard: &Guard| match guard {
            Guard::Truth(condition) => match values.value_of(condition) {
                Some(Datum::Bool(holds)) => holds.into(),
                Some(_) => 2,
                None => u8::MAX,
            },
            Guard::Rows { conditions, column } => {
                let selectivity = Selectivity { column: &|_| column.clone(), values };
                magnitude(selectivity.of_all(conditions) * column.rows)
            }
            Guard::Count(count) => match values.value_of(count) {
                Some(Datum::Int8(count)) => magnitude(count as f64),
                _ => u8::MAX,
            },
        };
        self.guards.iter().map(classify).collect()
    }
}
