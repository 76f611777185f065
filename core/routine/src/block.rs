//! The execution of a `DO` block in Picodata's dialect, which has variables and returns rows.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{NullSink, RowBuffer, RowSink, SqlRunner};
use basalt_parser::StepKind;
use basalt_plan::{BlockStep, Prepared};
use basalt_types::{Datum, SqlType};

use crate::routine_context::RoutineContext;

impl RoutineContext<'_> {
    /// Runs the `steps` of the statement `block` with `params` in the current transaction, and
    /// sends the rows of each `RETURN QUERY` to `rows`.
    ///
    /// # Errors
    /// The first error of a step.
    pub fn run_block(
        &mut self,
        block: &Prepared,
        steps: &[BlockStep],
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()> {
        self.frames.current.owns_transaction = false;
        // The parameters, followed by the variables that are in scope.
        let mut values = params.to_vec();
        let mut next = 0;
        while let Some(step) = steps.get(next) {
            next += 1;
            self.charge()?;
            values.truncate(step.types.len());
            let prepared = self.prepare(&step.sql, &step.types)?;
            if step.kind == StepKind::Change {
                self.execute(&prepared, &values, &mut NullSink)?;
                continue;
            }
            // A query that restarts discards its rows, which must not include those of other steps.
            let memory = self.engine.statement_memory(&self.context.memory);
            let mut result = RowBuffer { rows: Vec::new(), memory };
            self.execute(&prepared, &values, &mut result)?;
            if step.kind == StepKind::Return {
                self.return_rows(block, step, &prepared, &result.rows, rows)?;
                continue;
            }
            let value = result.rows.pop().and_then(|mut row| row.pop()).unwrap_or(Datum::Null);
            match step.kind {
                StepKind::If { end } if value != Datum::Bool(true) => next = end,
                StepKind::Let(_) => {
                    let declared = steps.get(next).and_then(|of| of.types.get(values.len()));
                    if declared.is_some_and(|ty| column_types(&prepared) != [*ty]) {
                        return Err(changed_type());
                    }
                    values.push(value);
                }
                _ => {}
            }
        }
        self.check_transaction()
    }

    /// Sends the `result` of `query`, which is the plan of `step`, to `rows`, with the column types
    /// of `block`.
    fn return_rows(
        &mut self,
        block: &Prepared,
        step: &BlockStep,
        query: &Prepared,
        result: &[Vec<Datum>],
        rows: &mut dyn RowSink,
    ) -> SqlResult<()> {
        let types = column_types(query);
        let casts = step.casts.as_ref().map(|sql| self.prepare(sql, &types)).transpose()?;
        // The columns of a block have no collation, because nothing compares their values.
        let returned = column_types(casts.as_deref().unwrap_or(query));
        if !returned.into_iter().map(SqlType::uncollated).eq(column_types(block)) {
            return Err(changed_type());
        }
        for row in result {
            self.charge()?;
            let Some(casts) = &casts else {
                rows.row(row)?;
                continue;
            };
            let mut converted: Vec<Vec<Datum>> = Vec::new();
            self.execute(casts, row, &mut converted)?;
            converted.iter().try_for_each(|row| rows.row(row))?;
        }
        Ok(())
    }
}

fn column_types(prepared: &Prepared) -> Vec<SqlType> {
    prepared.columns.iter().flatten().map(|column| column.ty).collect()
}

/// Returns the error for a step whose types a schema change has altered since its block was
/// planned.
fn changed_type() -> SqlError {
    SqlError::new(SqlState::FeatureNotSupported, "cached plan must not change result type")
}
