//! Validation and rewriting of the expressions of a grouped `SELECT`.
//!
//! Expressions are first bound against the ungrouped input rows, with each aggregate call
//! represented by a placeholder column numbered from [`AGGREGATE_COLUMN`]. They are then rewritten
//! to read the output of the aggregation, which has the grouping keys followed by the aggregate
//! results. A subexpression that equals a grouping key becomes the key's column, and a placeholder
//! becomes the aggregate's column. Any remaining reference to an input column is an error
//! (`42803`).
//!
//! ```text
//!   SELECT a + 1, sum(b) … GROUP BY a        keys [#0 = a], calls [sum(#1)]
//!   bound:      #0 + 1,  #AGG0               over (a, b)
//!   rewritten:  #0 + 1,  #1                  over (key a, sum)
//! ```
//!
//! A `GROUPING(…)` call is a placeholder column numbered from [`GROUPING_COLUMN`]. Its value
//! depends on the grouping set that produced the row. With grouping sets, the aggregation outputs
//! the set's index as its last column.

use basalt_base::{SqlError, SqlState};
use basalt_expr::{CaseArm, Expr};
use basalt_types::{Datum, SqlType};

use super::group_by::GroupBy;
use crate::bind::{AGGREGATE_COLUMN, GROUPING_COLUMN, MARK_COLUMN, Scope};

/// The grouping keys of a `SELECT`, used to rewrite its expressions over the aggregation's output.
pub struct Grouping<'s> {
    pub scope: &'s Scope,
    pub group_by: GroupBy,
    /// The number of aggregate calls.
    pub aggregate_count: usize,
    /// The argument list of each `GROUPING(…)` call.
    pub grouping_calls: Vec<Vec<Expr>>,
}

impl Grouping<'_> {
    /// Adds a grouping key for each column of `expr` that is functionally dependent on the existing
    /// keys, that is, whose table has its whole primary key in every grouping set.
    pub fn add_dependent_keys(&mut self, expr: &Expr) {
        let mut columns = Vec::new();
        expr.walk(&mut |e| {
            if let Expr::Column { index, .. } = e
                && *index < MARK_COLUMN
            {
                columns.push((*index, e.clone()));
            }
        });
        for (index, column) in columns {
            if !self.group_by.keys.contains(&column) && self.is_functionally_dependent(index) {
                for set in self.group_by.sets.iter_mut().flatten() {
                    set.push(self.group_by.keys.len());
                }
                self.group_by.keys.push(column);
                self.group_by.outputs.push(None);
            }
        }
    }

    fn is_functionally_dependent(&self, column: usize) -> bool {
        let GroupBy { keys, sets, .. } = &self.group_by;
        let in_all_sets = |key: usize| sets.iter().flatten().all(|set| set.contains(&key));
        let is_key = |at: &usize| {
            keys.iter().enumerate().any(|(key, expr)| {
                matches!(expr, Expr::Column { index, .. } if index == at) && in_all_sets(key)
            })
        };
        self.scope.tables.iter().any(|table| {
            (table.first..table.first + table.count).contains(&column)
                && !table.key.is_empty()
                && table.key.iter().all(is_key)
        })
    }

    /// Rewrites `expr` to read the aggregation's output instead of the ungrouped rows. All grouping
    /// keys must have been added first. `output` is the position of `expr` in the select list.
    ///
    /// # Errors
    /// `42803`, together with the index of the ungrouped input column if one caused the error.
    pub fn rewrite(
        &self,
        expr: &mut Expr,
        output: Option<usize>,
    ) -> Result<(), (SqlError, Option<usize>)> {
        let GroupBy { keys, outputs, .. } = &self.group_by;
        let own = outputs.iter().position(|of| of.is_some() && *of == output);
        let Some(index) = own.filter(|index| keys[*index].is_identical(expr)) else {
            return self.rewrite_subexpr(expr, true);
        };
        *expr = Expr::Column { index, ty: expr.ty(), typmod: expr.typmod() };
        Ok(())
    }

    /// Implements [`Self::rewrite`] recursively. `is_root` is true for the top-level expression.
    ///
    /// PostgreSQL 15 simplifies expressions before it matches their parts with grouping keys. A
    /// nested key that simplifies to a constant therefore keeps its value in all grouping sets.
    fn rewrite_subexpr(
        &self,
        expr: &mut Expr,
        is_root: bool,
    ) -> Result<(), (SqlError, Option<usize>)> {
        let can_be_key = is_root || !matches!(expr, Expr::Constant { .. });
        let GroupBy { keys, outputs, .. } = &self.group_by;
        let equal_keys = (0..keys.len()).filter(|at| can_be_key && keys[*at].is_identical(expr));
        if let Some(index) = equal_keys.min_by_key(|at| outputs[*at]) {
            let (ty, typmod) = (expr.ty(), expr.typmod());
            let may_be_constant = !is_root && self.group_by.sets.is_some();
            *expr = match may_be_constant.then(|| simplify(expr.clone())) {
                Some(Expr::Constant { value, .. }) => Expr::constant(value, ty),
                _ => Expr::Column { index, ty, typmod },
            };
            return Ok(());
        }
        if let Expr::Column { index, .. } = expr {
            match *index {
                at if at < MARK_COLUMN => return Err((self.ungrouped_column_error(at), Some(at))),
                at if at >= GROUPING_COLUMN => *expr = self.grouping_mask(at - GROUPING_COLUMN)?,
                at if at >= AGGREGATE_COLUMN => {
                    *index = at - AGGREGATE_COLUMN + self.group_by.keys.len();
                }
                _ => {}
            }
            return Ok(());
        }
        for child in expr.children_mut() {
            self.rewrite_subexpr(child, false)?;
        }
        Ok(())
    }

    /// Returns an expression for the result of the `GROUPING(…)` call with the given index: a bit
    /// mask with one bit per argument, set if the row's grouping set does not include that
    /// argument.
    fn grouping_mask(&self, call_index: usize) -> Result<Expr, (SqlError, Option<usize>)> {
        let mut args = Vec::new();
        for arg in &self.grouping_calls[call_index] {
            let Some(key) = self.group_by.keys.iter().position(|key| key == arg) else {
                let message = "arguments to GROUPING must be grouping expressions of the associated query level";
                return Err((SqlError::new(SqlState::GroupingError, message), None));
            };
            args.push(key);
        }
        let Some(sets) = &self.group_by.sets else {
            return Ok(Expr::constant(Datum::Int4(0), SqlType::Int4));
        };
        let mask = |set: &Vec<usize>| {
            let bits = args.iter().map(|key| i32::from(!set.contains(key)));
            Datum::Int4(bits.fold(0, |mask, bit| mask << 1 | bit))
        };
        let masks: Vec<Datum> = sets.iter().map(mask).collect();
        let array = Expr::constant(Datum::Array(masks.into()), SqlType::Int4Array);
        let set = Expr::column(self.group_by.keys.len() + self.aggregate_count, SqlType::Int4);
        Ok(Expr::Subscript { array: Box::new(array), subscript: Box::new(set), ty: SqlType::Int4 })
    }

    /// Returns the `42803` error for a subquery that references the outer query's input column
    /// `index`, which is not in `GROUP BY`.
    pub fn ungrouped_in_subquery(&self, index: usize) -> SqlError {
        let column = self.scope.display(index);
        let message = format!("subquery uses ungrouped column \"{column}\" from outer query");
        SqlError::new(SqlState::GroupingError, message)
    }

    fn ungrouped_column_error(&self, index: usize) -> SqlError {
        let message = format!(
            "column \"{}\" must appear in the GROUP BY clause or be used in an aggregate function",
            self.scope.display(index)
        );
        SqlError::new(SqlState::GroupingError, message)
    }
}

/// Folds `expr`, and also selects the branch of each `CASE` and `COALESCE` that constants decide.
fn simplify(mut expr: Expr) -> Expr {
    for child in expr.children_mut() {
        *child = simplify(std::mem::replace(child, Expr::bool(true)));
    }
    let selected = match &expr {
        Expr::Case { operand, arms, otherwise, ty } => {
            let decide = |arm: &CaseArm| {
                let mut condition = arm.when.clone();
                operand.iter().for_each(|operand| condition.substitute_operand(operand));
                condition.fold().as_constant().map(|value| *value == Datum::Bool(true))
            };
            match arms.iter().find(|arm| decide(arm) != Some(false)) {
                Some(arm) => decide(arm).map(|_| arm.then.clone()),
                None => Some(otherwise.as_deref().cloned().unwrap_or_else(|| Expr::null(*ty))),
            }
        }
        Expr::Coalesce { args, .. } => {
            let first = args.iter().find(|arg| arg.as_constant() != Some(&Datum::Null));
            first.filter(|arg| arg.as_constant().is_some()).cloned()
        }
        _ => None,
    };
    selected.unwrap_or_else(|| expr.fold())
}
