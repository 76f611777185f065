//! The condition of a cursor's query, if it calls `nextval` and must therefore be tested only when
//! a fetch reaches its row.
//!
//! ```text
//!   SELECT a + 1 FROM t WHERE b > 0 AND nextval('s') % 2 = 0 AND c < 9
//!
//!   when the cursor is opened     SELECT a, c FROM t WHERE b > 0
//!   in each fetch                 SELECT a + 1 FROM … WHERE nextval('s') % 2 = 0 AND c < 9
//! ```

use basalt_expr::{Expr, SessionUse};
use basalt_plan::{Physical, Prepared};
use basalt_types::schema::ColumnIndex;

use crate::locking_query::compose;

/// A query in the form `SELECT exprs FROM input WHERE condition`.
pub(crate) struct FilteredRows {
    pub input: Physical,
    /// The conjuncts from the first that calls `nextval` on, over the columns of `input`.
    pub condition: Expr,
    pub exprs: Vec<Expr>,
}

/// Returns whether `expr` calls `nextval`.
pub(crate) fn advances_sequence(expr: &Expr) -> bool {
    expr.has_call(|function| SessionUse::of(&function.name) == Some(SessionUse::AdvancesSequence))
}

impl FilteredRows {
    /// Takes the condition out of `plan`, the plan of `query`. Returns `None` if no condition calls
    /// `nextval`, or if an operator other than a projection or a sort depends on it.
    pub fn of_query(query: &Prepared, plan: &Physical) -> Option<FilteredRows> {
        (query.access.effects.uses_sequences && query.procedural.is_none()).then_some(())?;
        let columns = query.columns.iter().flatten().enumerate();
        FilteredRows::of(plan, columns.map(|(at, column)| Expr::column(at, column.ty)).collect())
    }

    /// Divides the query that computes `exprs` from the rows of `plan`.
    fn of(plan: &Physical, exprs: Vec<Expr>) -> Option<FilteredRows> {
        match plan {
            Physical::Project { input, exprs: inner } => {
                // A call must not be lost, or become conditional.
                let is_kept = |(at, expr): (usize, &Expr)| {
                    !expr.is_volatile() || exprs.iter().any(|of| of.column_position() == Some(at))
                };
                inner.iter().enumerate().all(is_kept).then_some(())?;
                FilteredRows::of(input, compose(&exprs, inner)?)
            }
            // The rejected rows are sorted too, so no key may have to be computed.
            Physical::Sort { input, keys, top: None } => {
                let (width, mut keys) = (exprs.len(), keys.clone());
                let all = exprs.into_iter().chain(keys.iter().map(|key| key.expr.clone()));
                let mut rows = FilteredRows::of(input, all.collect())?;
                for (key, column) in keys.iter_mut().zip(rows.exprs.split_off(width)) {
                    key.expr = Some(column).filter(|of| of.column_position().is_some())?;
                }
                let input = Physical::Sort { input: Box::new(rows.input), keys, top: None };
                Some(FilteredRows { input, ..rows })
            }
            Physical::Filter { input, condition } => {
                let (early, condition) = divide(condition)?;
                let input = match early {
                    Some(condition) => Physical::Filter { input: input.clone(), condition },
                    None => (**input).clone(),
                };
                Some(FilteredRows { input, condition, exprs })
            }
            Physical::Scan(scan) => {
                let (early, mut condition) = divide(scan.filter.as_ref()?)?;
                let mut scan = scan.clone();
                scan.filter = early;
                // A filter reads the columns of the table, which the scan must now output.
                condition.rewrite(&mut |part| {
                    if let Expr::Column { index, .. } = part {
                        scan.columns.push(*index as ColumnIndex);
                        *index = scan.columns.len() - 1;
                    }
                });
                Some(FilteredRows { input: Physical::Scan(scan), condition, exprs })
            }
            _ => None,
        }
    }
}

/// Returns the conjuncts of `condition` before the first that calls `nextval`, if there are any,
/// and the others. Returns `None` if none calls it.
fn divide(condition: &Expr) -> Option<(Option<Expr>, Expr)> {
    let mut early = condition.clone().conjuncts();
    let late = early.split_off(early.iter().position(advances_sequence)?);
    Some(((!early.is_empty()).then(|| Expr::and(early)), Expr::and(late)))
}
