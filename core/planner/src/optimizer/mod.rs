//! Rewriting of logical plans into cheaper ones with the same rows.
//!
//! In this order: [`fold`] evaluates what is constant, [`postpone`] puts subqueries behind sorts, [`unnest`] makes joins of
//! others, [`pushdown`] moves conditions towards the tables, [`prune`] drops columns nobody reads and [orders](order) joins,
//! [`first_rows`] reads few rows where few are wanted, and [`lookup`] lets few rows look their partners up. Each rule is a
//! function from plan to plan.

mod cardinality;
mod decorrelate;
mod fold;
mod index_join;
mod join_order;
mod late_projection;
mod limit_pushdown;
mod or_expansion;
mod or_factoring;
mod prune;
mod pushdown;

pub use late_projection::LateColumns;

use std::cell::Cell;

use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::catalog::Catalog;

/// Applies every rule. The columns of the result are those of `plan`. `params` is the first parameter that is free; it
/// goes on to the next one for each that the plan takes.
pub fn rewrite(plan: Logical, catalog: &dyn Catalog, params: &Cell<usize>) -> Logical {
    let (width, sizes) = (plan.width(), cardinality::Sizes(catalog));
    let plan = late_projection::postpone_subqueries(fold::fold(plan), sizes);
    let plan = pushdown::pushdown(decorrelate::unnest(plan, sizes));
    let plan = limit_pushdown::read_first_rows(prune::prune(plan, sizes), sizes, params);
    let plan = or_expansion::split_scans(index_join::look_up(plan, sizes, params));
    assert_eq!(plan.width(), width, "rules changed the number of columns");
    plan
}

/// Whether evaluating the expression more or fewer times could be noticed.
pub fn is_volatile(expr: &Expr) -> bool {
    expr.is_volatile()
}

/// Marks the columns an expression reads.
fn mark_columns(expr: &Expr, needed: &mut [bool]) {
    expr.walk(&mut |e| {
        if let Expr::Column { index, .. } = e {
            needed[*index] = true;
        }
    });
}
