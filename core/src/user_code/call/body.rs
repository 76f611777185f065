//! One execution of a procedure, within a transaction that is already in progress.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{NullSink, RowSink, SqlRunner};
use basalt_plan::{CallPlan, Prepared};
use basalt_plugin_runtime as plugin;
use basalt_routine::RoutineContext;
use basalt_session::RoutineState;
use basalt_types::Datum;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use basalt_types::typmod::format_type;

use crate::context::state::InstanceHandle;
use crate::statements::engine::plugins;

/// The maximum number of nested procedure calls. Each has a fiber of its own.
const CALL_DEPTH_MAX: u32 = 64;

/// Runs the procedure of `plan` with the values of its input parameters, and returns those of its
/// output parameters.
///
/// # Errors
/// The first error of the body, or `54001` if calls are nested too deeply.
pub fn run(
    instance: &InstanceHandle,
    routine_context: &mut RoutineContext<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
) -> SqlResult<Vec<Datum>> {
    if plan.procedure.body == FunctionBody::Plpgsql {
        let outputs = routine_context.call_procedure(&plan.procedure, arguments);
        return outputs.and_then(|outputs| routine_context.check_transaction().map(|()| outputs));
    }
    routine_context.frames.current.owns_transaction = false;
    let transaction = routine_context.transaction()?;
    let outer = transaction.routines.get();
    if outer.depth >= CALL_DEPTH_MAX {
        return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
            .with_detail(format!("Procedure calls can be nested {CALL_DEPTH_MAX} deep.")));
    }
    let is_read_only = outer.is_read_only || routine_context.context.settings.borrow().read_only();
    transaction.routines.set(RoutineState { depth: outer.depth + 1, is_read_only, ..outer });
    let outputs = match plan.procedure.body {
        FunctionBody::Plugin => plugin::procedure::call(
            &plugins::manager(instance),
            routine_context,
            &plan.procedure,
            arguments,
        ),
        _ => routine_context.with_clauses(&plan.procedure, |routine_context| {
            run_statements(routine_context, plan, arguments)
        }),
    };
    transaction.routines.set(outer);
    routine_context.check_transaction().and(outputs)
}

fn run_statements(
    routine_context: &mut RoutineContext<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
) -> SqlResult<Vec<Datum>> {
    let (def, mut outputs) = (&plan.procedure, Vec::new());
    let types = def.types();
    for (number, sql) in (1..).zip(&plan.statements) {
        let has_result = number == plan.statements.len() && !def.returns.columns.is_empty();
        let mut run = || {
            routine_context.charge()?;
            let prepared = routine_context.prepare(sql, &types)?;
            let Some(params) = arguments.get(..prepared.params.len()) else {
                let message = format!("there is no parameter ${}", prepared.params.len());
                return Err(SqlError::new(SqlState::UndefinedParameter, message));
            };
            if !has_result {
                return routine_context.execute(&prepared, params, &mut NullSink).map(drop);
            }
            let mut first = FirstRow(None);
            routine_context.execute(&prepared, params, &mut first)?;
            outputs = convert_result(routine_context, def, &prepared, first.0)?;
            Ok(())
        };
        run().map_err(|mut error: SqlError| {
            error.fields.position = None;
            let context = || format!("SQL function \"{}\" statement {number}", def.name);
            error.fields.context.get_or_insert_with(context);
            error
        })?;
    }
    Ok(outputs)
}

/// Casts the first `row` of a procedure's last statement to the types of its output parameters.
fn convert_result(
    routine_context: &mut RoutineContext<'_>,
    def: &FunctionDef,
    statement: &Prepared,
    row: Option<Vec<Datum>>,
) -> SqlResult<Vec<Datum>> {
    let columns = statement.columns.as_deref().unwrap_or(&[]);
    if columns.len() != def.returns.columns.len() {
        let message = "return type mismatch in function declared to return record";
        return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
    }
    let mut row = row.ok_or_else(|| SqlError::internal("procedure returned null record"))?;
    for ((value, column), (_, ty)) in row.iter_mut().zip(columns).zip(&def.returns.columns) {
        if column.ty != *ty {
            let cast = routine_context
                .prepare(&format!("SELECT $1::{}", format_type(*ty, -1)), &[column.ty])?;
            let mut result = FirstRow(None);
            routine_context.execute(&cast, std::slice::from_ref(value), &mut result)?;
            *value = result.0.and_then(|mut row| row.pop()).unwrap_or(Datum::Null);
        }
    }
    Ok(row)
}

/// A sink that keeps only the first row.
struct FirstRow(Option<Vec<Datum>>);

impl RowSink for FirstRow {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.0.get_or_insert_with(|| values.to_vec());
        Ok(())
    }

    fn restart(&mut self) {
        self.0 = None;
    }
}
