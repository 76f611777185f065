//! What the expressions of a grouped SELECT may refer to.
//!
//! They are bound over the rows before grouping, with aggregates as columns from
//! [`AGGREGATE_COLUMN`] on. Then each part that is a group key becomes the key's column, each
//! aggregate its column behind the keys, and a column of the ungrouped rows that is left over is
//! 42803:
//!
//! ```text
//!   SELECT a + 1, sum(b) … GROUP BY a        keys [#0 = a], calls [sum(#1)]
//!   bound:  #0 + 1,  #AGG0                   over (a, b)
//!   now:    #0 + 1,  #1                      over (key a, sum)
//! ```
//!
//! `GROUPING(…)` is a column from [`GROUPING_COLUMN`] on. It depends on the set that a group belongs to, whose number
//! is the last column where there are several.

use basalt_base::{SqlError, SqlState};
use basalt_expr::Expr;
use basalt_types::{Datum, SqlType};

use super::group_by::GroupBy;
use super::{AGGREGATE_COLUMN, GROUPING_COLUMN, MARK_COLUMN, Scope};

/// The keys of a grouped SELECT.
pub struct Grouping<'s> {
    pub scope: &'s Scope,
    pub by: GroupBy,
    /// How many aggregates there are.
    pub calls: usize,
    /// The arguments of each GROUPING.
    pub questions: Vec<Vec<Expr>>,
}

impl Grouping<'_> {
    /// Adds the columns that the keys determine: all columns of a table whose primary key is
    /// among the keys, where `expr` uses them.
    pub fn add_dependent(&mut self, expr: &Expr) {
        let mut columns = Vec::new();
        expr.walk(&mut |e| {
            if let Expr::Column { index, .. } = e
                && *index < MARK_COLUMN
            {
                columns.push((*index, e.clone()));
            }
        });
        for (index, column) in columns {
            if !self.by.keys.contains(&column) && self.is_determined(index) {
                for set in self.by.sets.iter_mut().flatten() {
                    set.push(self.by.keys.len());
                }
                self.by.keys.push(column);
            }
        }
    }

    fn is_determined(&self, column: usize) -> bool {
        let GroupBy { keys, sets } = &self.by;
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

    /// Makes `expr` an expression over the groups. All keys must be known. An error comes with the
    /// column it is about.
    pub fn rewrite(&self, expr: &mut Expr) -> Result<(), (SqlError, Option<usize>)> {
        self.rewrite_part(expr, true)
    }

    /// `is_whole`: `expr` is no part of a larger expression. A constant within one is never taken for a key of equal value.
    fn rewrite_part(
        &self,
        expr: &mut Expr,
        is_whole: bool,
    ) -> Result<(), (SqlError, Option<usize>)> {
        let can_be_key = is_whole || !matches!(expr, Expr::Constant { .. });
        let key = self.by.keys.iter().position(|key| key.is_same(expr)).filter(|_| can_be_key);
        if let Some(index) = key {
            let (ty, typmod) = (expr.ty(), expr.typmod());
            *expr = Expr::Column { index, ty, typmod };
            return Ok(());
        }
        if let Expr::Column { index, .. } = expr {
            match *index {
                at if at < MARK_COLUMN => return Err((self.ungrouped(at), Some(at))),
                at if at >= GROUPING_COLUMN => *expr = self.answer(at - GROUPING_COLUMN)?,
                at if at >= AGGREGATE_COLUMN => {
                    *index = at - AGGREGATE_COLUMN + self.by.keys.len();
                }
                _ => {}
            }
            return Ok(());
        }
        for child in expr.children_mut() {
            self.rewrite_part(child, false)?;
        }
        Ok(())
    }

    /// The value of a GROUPING: a bit for each argument, set where the group's set is without it.
    fn answer(&self, question: usize) -> Result<Expr, (SqlError, Option<usize>)> {
        let mut args = Vec::new();
        for arg in &self.questions[question] {
            let Some(key) = self.by.keys.iter().position(|key| key == arg) else {
                let message = "arguments to GROUPING must be grouping expressions of the associated query level";
                return Err((SqlError::new(SqlState::GroupingError, message), None));
            };
            args.push(key);
        }
        let Some(sets) = &self.by.sets else {
            return Ok(Expr::constant(Datum::Int4(0), SqlType::Int4));
        };
        let mask = |set: &Vec<usize>| {
            let bits = args.iter().map(|key| i32::from(!set.contains(key)));
            Datum::Int4(bits.fold(0, |mask, bit| mask << 1 | bit))
        };
        let masks: Vec<Datum> = sets.iter().map(mask).collect();
        let array = Expr::constant(Datum::Array(masks.into()), SqlType::Int4Array);
        let set = Expr::column(self.by.keys.len() + self.calls, SqlType::Int4);
        Ok(Expr::Subscript { array: Box::new(array), subscript: Box::new(set), ty: SqlType::Int4 })
    }

    /// The error for a column that a subquery takes from the ungrouped rows.
    pub fn ungrouped_in_subquery(&self, index: usize) -> SqlError {
        let column = self.scope.display(index);
        let message = format!("subquery uses ungrouped column \"{column}\" from outer query");
        SqlError::new(SqlState::GroupingError, message)
    }

    fn ungrouped(&self, index: usize) -> SqlError {
        let message = format!(
            "column \"{}\" must appear in the GROUP BY clause or be used in an aggregate function",
            self.scope.display(index)
        );
        SqlError::new(SqlState::GroupingError, message)
    }
}
