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
//!
//! A direct argument of an ordered-set aggregate reads grouping keys, which are NULL in the sets
//! that omit them. The aggregate is computed once for each such variant, and the set picks one.

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlState};
use basalt_expr::{CaseArm, CompareOp, Expr};
use basalt_fiber::preemption::{Charging, charge, retain};
use basalt_plan::GroupingSet;
use basalt_plan::logical::AggregateCall;
use basalt_types::{Datum, SqlType};

use super::group_by::{COMPARISON_STEPS, GroupBy};
use crate::bind::{AGGREGATE_COLUMN, DIRECT_COLUMN, GROUPING_COLUMN, MARK_COLUMN, Scope};

/// The grouping keys of a `SELECT`, used to rewrite its expressions over the aggregation's output.
pub struct Grouping<'s> {
    pub scope: &'s Scope,
    pub group_by: GroupBy,
    /// The number of aggregate calls.
    pub aggregate_count: usize,
    /// The argument list of each `GROUPING(…)` call.
    pub grouping_calls: Vec<Vec<Expr>>,
    /// For each aggregate call that has variants, the call that computes it in each grouping set.
    pub variants: BTreeMap<usize, Vec<usize>>,
}

impl Grouping<'_> {
    /// Replaces the placeholders of the `direct` arguments in `calls`, and appends the variants of
    /// those calls.
    ///
    /// # Errors
    /// `42803` if an argument reads a column that is not grouped.
    pub fn resolve_direct_arguments(
        &mut self,
        calls: &mut Vec<AggregateCall>,
        direct: Vec<Expr>,
    ) -> Result<(), (SqlError, Option<usize>)> {
        if direct.is_empty() {
            return Ok(());
        }
        let mut over_keys = Vec::with_capacity(direct.len());
        for mut value in direct {
            self.add_dependent_keys(&value);
            self.rewrite(&mut value, None).map_err(|(error, column)| {
                let detail =
                    "Direct arguments of an ordered-set aggregate must use only grouped columns.";
                (error.with_detail(detail), column)
            })?;
            if self.group_by.sets.is_some() && value.columns().any(|at| at >= MARK_COLUMN) {
                let feature = "a correlated subquery as a direct argument under grouping sets";
                return Err((SqlError::unsupported(feature), None));
            }
            over_keys.push(value);
        }
        let all_keys = [(0..self.group_by.keys.len()).collect::<GroupingSet>()];
        let sets = self.group_by.sets.as_deref().unwrap_or(&all_keys);
        for index in 0..calls.len() {
            let mut written = calls[index].clone();
            if !written.exprs_mut().iter().any(|of| of.columns().any(|at| at >= DIRECT_COLUMN)) {
                continue;
            }
            let mut chosen: Vec<usize> = Vec::with_capacity(sets.len());
            for set in sets {
                charge(COMPARISON_STEPS * chosen.len());
                let variant = self.variant_in(set, written.clone(), &over_keys);
                if chosen.is_empty() {
                    calls[index] = variant;
                    chosen.push(index);
                    continue;
                }
                let known = chosen.iter().copied().find(|known| calls[*known] == variant);
                chosen.push(known.unwrap_or(calls.len()));
                calls.extend(known.is_none().then_some(variant));
            }
            if chosen.iter().any(|other| *other != index) {
                self.variants.insert(index, chosen);
            }
        }
        self.aggregate_count = calls.len();
        Ok(())
    }

    /// Returns `call` with the values that its direct arguments have in the grouping `set`.
    /// `direct` are those arguments as expressions over the keys.
    fn variant_in(
        &self,
        set: &GroupingSet,
        mut call: AggregateCall,
        direct: &[Expr],
    ) -> AggregateCall {
        fn replace_columns(expr: &mut Expr, with: &dyn Fn(usize, SqlType) -> Option<Expr>) {
            match *expr {
                Expr::Column { index, ty, .. } => {
                    if let Some(value) = with(index, ty) {
                        *expr = value;
                    }
                }
                _ => expr.children_mut().into_iter().for_each(|part| replace_columns(part, with)),
            }
        }
        let key = |index: usize, ty| {
            let key = self.group_by.keys.get(index)?;
            Some(if set.contains(index) { key.clone() } else { Expr::null(ty) })
        };
        let argument = |index: usize, _| {
            let mut value = direct[index.checked_sub(DIRECT_COLUMN)?].clone();
            replace_columns(&mut value, &key);
            Some(value)
        };
        call.exprs_mut().into_iter().for_each(|expr| replace_columns(expr, &argument));
        call
    }

    /// Returns an expression for the result of the aggregate call `index`, whose type is `ty`.
    fn aggregate_result(&self, index: usize, ty: SqlType) -> Expr {
        let column = |call: usize| Expr::column(self.group_by.keys.len() + call, ty);
        let Some(chosen) = self.variants.get(&index) else { return column(index) };
        let number = |call: usize| Datum::Int4(call as i32);
        let current = self.by_set(chosen.iter().copied().map(number).collect());
        let mut calls = chosen.clone();
        calls.sort_unstable();
        calls.dedup();
        let arm = |call: usize| {
            let right = Box::new(Expr::constant(number(call), SqlType::Int4));
            let when = Expr::Compare { op: CompareOp::Eq, left: Box::new(current.clone()), right };
            CaseArm { when, then: column(call) }
        };
        let arms = calls.into_iter().map(arm).collect();
        Expr::Case { operand: None, arms, otherwise: None, ty }
    }

    /// Returns an expression for the one of the integer `values` that belongs to the row's set.
    fn by_set(&self, values: Vec<Datum>) -> Expr {
        retain(size_of_val(&values[..]));
        let array = Expr::constant(Datum::Array(values.into()), SqlType::Int4Array);
        let set = Expr::column(self.group_by.keys.len() + self.aggregate_count, SqlType::Int4);
        Expr::Subscript { array: Box::new(array), subscript: Box::new(set), ty: SqlType::Int4 }
    }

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
            charge(COMPARISON_STEPS * self.group_by.keys.len());
            if !self.group_by.keys.contains(&column) && self.is_functionally_dependent(index) {
                for set in self.group_by.sets.iter_mut().flatten() {
                    set.insert(self.group_by.keys.len());
                }
                self.group_by.keys.push(column);
                self.group_by.outputs.push(None);
            }
        }
    }

    fn is_functionally_dependent(&self, column: usize) -> bool {
        let GroupBy { keys, sets, .. } = &self.group_by;
        let in_all_sets =
            |key: usize| sets.iter().flatten().charging(1).all(|set| set.contains(key));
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
        charge(COMPARISON_STEPS * keys.len());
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
        if let Expr::Column { index, ty, .. } = *expr {
            match index {
                at if at < MARK_COLUMN => return Err((self.ungrouped_column_error(at), Some(at))),
                at if at >= GROUPING_COLUMN => *expr = self.grouping_mask(at - GROUPING_COLUMN)?,
                at if at >= AGGREGATE_COLUMN => {
                    *expr = self.aggregate_result(at - AGGREGATE_COLUMN, ty);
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
        let mask = |set: &GroupingSet| {
            charge(args.len());
            let bits = args.iter().map(|key| i32::from(!set.contains(*key)));
            Datum::Int4(bits.fold(0, |mask, bit| mask << 1 | bit))
        };
        Ok(self.by_set(sets.iter().map(mask).collect()))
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
