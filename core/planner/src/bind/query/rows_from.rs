//! Binding of `ROWS FROM (f(), g())`, which returns the rows of several functions side by side.
//! Like the calls in a select list, they are expanded in lockstep, and shorter results are padded
//! with NULL.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CaseArm, Expr};
use basalt_plan::logical::{ProjectSet, SetExpansion};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::SqlType;

use super::select::column_name;
use crate::bind::expr::set_returning::{TableFunction, output_names};
use crate::bind::{AGGREGATE_COLUMN, Binder, ExprBinder, SET_COLUMN, Scope};

impl Binder<'_> {
    /// Binds the functions in `call` for each row of `left`, whose columns are `scope`. Returns a
    /// plan that appends their columns to those rows, and the appended columns.
    pub(in crate::bind) fn rows_from(
        &mut self,
        call: &TableFunction<'_>,
        left: Logical,
        scope: &Scope,
        is_left_join: bool,
    ) -> SqlResult<(Logical, Vec<ResultColumn>)> {
        let mut at = ExprBinder::new(scope, "SELECT");
        (at.aggregates, at.allows_marks) = (Some(Vec::new()), true);
        let mut named = Vec::new();
        for function in call.args {
            let (name, sets) = (column_name(function), at.set_calls.len());
            let marks = at.marks.len();
            let mut value = self.expr(function, &mut at)?;
            // A function is called again only if its arguments read the preceding tables.
            if !left.is_one_row() {
                at.evaluate_once(&mut value, marks, sets);
            }
            if at.set_calls.len() == sets {
                value = in_first_row(value, &mut at);
            }
            self.record_expanded_row(named.len(), value.ty());
            match value.ty() {
                SqlType::Composite(_) => named.extend(self.exprs.fields(&value)?),
                _ => named.push((
                    output_names(&name).first().map_or(name, |own| (*own).to_owned()),
                    value,
                )),
            }
        }
        let has_subquery_of_set = at.expanded_column_count() > at.set_calls.len();
        let mut sets = std::mem::take(&mut at.set_calls);
        let is_nested = sets
            .iter()
            .flat_map(|set| set.array.columns())
            .any(|at| (SET_COLUMN..AGGREGATE_COLUMN).contains(&at));
        if is_nested
            || has_subquery_of_set
            || !at.windows.is_empty()
            || at.aggregates.as_ref().is_some_and(|calls| !calls.is_empty())
        {
            let message = "set-returning, aggregate and window functions are not allowed in the arguments of ROWS FROM";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let mut exprs: Vec<Expr> =
            left.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty)).collect();
        if call.with_ordinality {
            named.push((
                "ordinality".to_owned(),
                Expr::column(SET_COLUMN + sets.len(), SqlType::Int8),
            ));
        }
        let values = named.iter_mut().map(|(_, value)| value);
        let input = Box::new(
            at.attach_subplans(left, values.chain(sets.iter_mut().map(|set| &mut set.array))),
        );
        let (with_ordinality, keeps_empty) = (call.with_ordinality, is_left_join);
        let input =
            Box::new(Logical::ProjectSet(ProjectSet { input, sets, with_ordinality, keeps_empty }));
        let mut columns = Vec::with_capacity(named.len());
        for (name, value) in named {
            columns.push(ResultColumn {
                name,
                ty: value.ty(),
                typmod: value.typmod(),
                origin: None,
                domain: None,
            });
            exprs.push(value);
        }
        Ok((Logical::Project { input, exprs }, columns))
    }
}

/// Returns an expression that is `value` in the first of the expanded rows, and NULL in the others.
fn in_first_row(value: Expr, at: &mut ExprBinder<'_>) -> Expr {
    let array = Expr::Array { elements: vec![Expr::bool(true)], ty: SqlType::BoolArray };
    let when = Expr::column(SET_COLUMN + at.set_calls.len(), SqlType::Bool);
    at.set_calls.push(SetExpansion { array, ty: SqlType::Bool });
    let ty = value.ty();
    Expr::Case { operand: None, arms: vec![CaseArm { when, then: value }], otherwise: None, ty }
}
