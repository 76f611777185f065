//! The interpreter, which walks a program's statements with one value per variable.
//!
//! | module | contents |
//! |---|---|
//! | `plans` | planning embedded SQL, and evaluating expressions |
//! | `assign` | casts, and assignments to variables and their parts |
//! | `control` | blocks, exception handlers, branches and loops |
//! | `sql` | SQL statements, `EXECUTE`, `CALL` and cursors |
//! | `batches` | groups of SQL statements that run as one batch |
//! | `results` | `RETURN` in all its forms |
//! | `errors` | `RAISE`, `ASSERT` and `GET DIAGNOSTICS` |

mod assign;
mod batches;
mod control;
mod errors;
mod plans;
mod results;
mod sql;

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::Memory;
use basalt_exec::procedural::{TransitionTable, TriggerCall};
use basalt_types::collation::Collation;
use basalt_types::composite::CompositeType;
use basalt_types::{Datum, SqlType};

use crate::ast::{CachedPlan, LabelId, Program, Slot, TriggerVariable, TypeSpec};
use crate::sql_runner::{BatchedRows, RoutineRunner};
use crate::trace::{Location, Trace};
use crate::value::{Type, Value};

/// The inputs of a call of a function or procedure.
pub struct FunctionCall<'a> {
    /// The values of the input parameters.
    pub arguments: &'a [Datum],
    /// The types of `arguments`, which are never polymorphic.
    pub types: &'a [SqlType],
    /// The type of the result, or of each row of a set. It is a composite type if there are several
    /// output parameters.
    pub result: SqlType,
}

/// The result of a function.
pub enum Returned {
    /// The NULL of an SQL function whose query has no row, which no domain applies to.
    NoRow,
    Value(Datum),
    /// The rows of a set-returning function, and the reservation for them.
    Set(Vec<Datum>, Memory),
}

/// The way in which a statement has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Next,
    Exit(LabelId),
    Continue(LabelId),
    Return,
}

/// The state of one call.
struct Interpreter<'a> {
    program: &'a Program,
    sql_runner: &'a mut dyn RoutineRunner,
    trace: Rc<Trace>,
    /// The declared type of each variable, as of the last entry into its block.
    types: Vec<Type>,
    /// The value of each variable. Rows are expanded.
    values: Vec<Value>,
    /// An empty vector whose allocation the parameters of the next statement reuse.
    spare_params: Vec<Datum>,
    result_type: SqlType,
    /// The collation of the arguments, which variables have unless they declare another. `None` is
    /// the default.
    collation: Option<Collation>,
    /// The value of `RETURN`.
    returned: Option<Value>,
    /// The rows of `RETURN NEXT` and `RETURN QUERY`.
    set: Option<(Vec<Datum>, Memory)>,
    row_count: u64,
    /// Whether batches can pay, as far as is known.
    may_batch: bool,
    /// The plans and results of the next statements, which have already run.
    early_results: VecDeque<(Rc<CachedPlan>, SqlResult<BatchedRows>)>,
    /// The error whose handler is running.
    handled: Option<SqlError>,
    transition_tables: &'a [TransitionTable],
    row_type: Option<CompositeType>,
}

impl Program {
    /// Runs a function.
    ///
    /// # Errors
    /// Any error that the function does not handle, with the call stack as its context.
    pub fn call_function(
        &self,
        sql_runner: &mut dyn RoutineRunner,
        call: &FunctionCall<'_>,
    ) -> SqlResult<Returned> {
        Interpreter::run(self, sql_runner, call.result, |interpreter| {
            interpreter.set_parameters(call)?;
            interpreter.run_body()?;
            interpreter.function_result()
        })
    }

    /// Runs a procedure or `DO` block, and returns the values of its output parameters.
    ///
    /// # Errors
    /// As [`Program::call_function`].
    pub fn call_procedure(
        &self,
        sql_runner: &mut dyn RoutineRunner,
        call: &FunctionCall<'_>,
    ) -> SqlResult<Vec<Datum>> {
        Interpreter::run(self, sql_runner, SqlType::Void, |interpreter| {
            interpreter.set_parameters(call)?;
            interpreter.run_body()?;
            Ok(self.outputs.iter().map(|slot| interpreter.values[*slot].to_datum()).collect())
        })
    }

    /// Runs a trigger function. Returns the visible columns of the row that it returned, or `None`
    /// for NULL.
    ///
    /// # Errors
    /// As [`Program::call_function`].
    pub fn call_trigger(
        &self,
        sql_runner: &mut dyn RoutineRunner,
        call: &TriggerCall<'_>,
    ) -> SqlResult<Option<Vec<Datum>>> {
        let Some(variables) = &self.trigger else {
            return Err(SqlError::internal("the function of a trigger does not return trigger"));
        };
        Interpreter::run(self, sql_runner, SqlType::Trigger, |interpreter| {
            interpreter.set_trigger_variables(variables, call);
            interpreter.run_body()?;
            interpreter.trigger_result(call.row_type)
        })
    }

    /// Runs the function of an event trigger for the `event` of a command with this `tag`.
    ///
    /// # Errors
    /// As [`Program::call_function`].
    pub fn call_event_trigger(
        &self,
        sql_runner: &mut dyn RoutineRunner,
        event: &str,
        tag: &str,
    ) -> SqlResult<()> {
        let Some(slots) = self.event_trigger else {
            return Err(SqlError::internal("the function does not return event_trigger"));
        };
        Interpreter::run(self, sql_runner, SqlType::Void, |interpreter| {
            for (slot, text) in slots.into_iter().zip([event, tag]) {
                interpreter.values[slot] = Value::Plain(SqlType::Text, Datum::text(text));
            }
            interpreter.run_body()
        })
    }
}

impl<'a> Interpreter<'a> {
    /// Calls `body` with the state for a new call of `program`, which is on the call stack
    /// meanwhile.
    fn run<T>(
        program: &'a Program,
        sql_runner: &'a mut dyn RoutineRunner,
        result_type: SqlType,
        body: impl FnOnce(&mut Interpreter<'a>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let trace = Rc::new(Trace {
            routine: program.name.clone(),
            location: Cell::new(Location::During(
                0,
                "while storing call arguments into local variables",
            )),
            sql: Default::default(),
            caller: sql_runner.trace().take(),
            large_values: Default::default(),
        });
        *sql_runner.trace() = Some(trace.clone());
        let known = program.variables.iter().map(|variable| match variable.ty {
            TypeSpec::Known(ty) => ty,
            _ => SqlType::Unknown,
        });
        let mut interpreter = Interpreter {
            program,
            sql_runner,
            trace,
            types: known.clone().map(Type::from).collect(),
            values: known.map(Value::null).collect(),
            spare_params: Vec::new(),
            result_type,
            collation: None,
            returned: None,
            set: None,
            row_count: 0,
            may_batch: !program.options.is_read_only,
            early_results: VecDeque::new(),
            handled: None,
            transition_tables: &[],
            row_type: None,
        };
        interpreter.set_found(false);
        let result = body(&mut interpreter).map_err(|error| interpreter.trace.locate(error));
        interpreter.sql_runner.trace().clone_from(&interpreter.trace.caller);
        result
    }

    fn set_parameters(&mut self, call: &FunctionCall<'_>) -> SqlResult<()> {
        let program = self.program;
        self.collation = call.types.iter().find_map(|ty| ty.declared_collation());
        let output_type = |at: usize| match (program.outputs.len(), call.result) {
            (2.., SqlType::Composite(row)) => row.shape().fields.get(at).map(|field| field.ty),
            (_, SqlType::Void) => None,
            (_, ty) => (at == 0).then_some(ty),
        };
        let outputs = program.outputs.iter().zip((0..).map_while(output_type));
        for (slot, ty) in outputs.chain(program.result.iter().zip([call.result])) {
            (self.types[*slot], self.values[*slot]) = (ty.into(), Value::null(ty));
        }
        for ((slot, ty), argument) in program.inputs.iter().zip(call.types).zip(call.arguments) {
            if self.types[*slot].ty != SqlType::Record {
                self.types[*slot] = (*ty).into();
            }
            self.set_value(*slot, Value::Plain(*ty, argument.clone()).expanded()?)?;
        }
        // The caller has checked the arguments, and an output is NULL until it is assigned.
        for (slot, domain) in &program.domains {
            let ty = self.types[*slot].ty;
            let check =
                self.sql_runner.prepare(&format!("SELECT $1::{}", domain.type_name()), &[ty])?;
            let check = check.checks_domain().then_some(check);
            self.types[*slot] = Type { ty, typmod: domain.typmod, domain: check };
        }
        Ok(())
    }

    fn set_trigger_variables(
        &mut self,
        variables: &[(Slot, TriggerVariable)],
        call: &'a TriggerCall<'a>,
    ) {
        let TriggerCall { table, trigger, event, row_type, .. } = *call;
        (self.transition_tables, self.row_type) = (call.transition_tables, Some(row_type));
        for &(slot, variable) in variables {
            let row = |fields: Option<Vec<Datum>>| {
                let null = || Value::null(SqlType::Composite(row_type));
                fields.map_or_else(null, |fields| Value::row(row_type, fields))
            };
            let scalar = |datum| Value::Plain(self.types[slot].ty, datum);
            let text = |text: &str| scalar(Datum::text(text));
            self.values[slot] = match variable {
                TriggerVariable::New => row(call.new_fields()),
                TriggerVariable::Old => row(call.old_fields()),
                TriggerVariable::Name => text(&trigger.name),
                TriggerVariable::When => text(trigger.timing.keywords()),
                TriggerVariable::Level if trigger.is_per_row => text("ROW"),
                TriggerVariable::Level => text("STATEMENT"),
                TriggerVariable::Operation => text(event.keyword()),
                TriggerVariable::TableOid => scalar(Datum::Oid(table.id.0)),
                TriggerVariable::TableName => text(&table.name),
                TriggerVariable::TableSchema => text(&table.schema),
                TriggerVariable::ArgumentCount => {
                    scalar(Datum::Int4(trigger.arguments.len() as i32))
                }
                TriggerVariable::Arguments if trigger.arguments.is_empty() => scalar(Datum::Null),
                TriggerVariable::Arguments => {
                    let arguments = trigger.arguments.iter().map(String::as_str);
                    scalar(Datum::Array(arguments.map(Datum::text).collect()))
                }
            };
        }
    }

    fn run_body(&mut self) -> SqlResult<()> {
        let program = self.program;
        let has_returned = self.block(&program.body)? == Flow::Return;
        let is_optional = program.options.returns_set
            || program.options.is_sql
            || !program.outputs.is_empty()
            || self.result_type == SqlType::Void;
        if has_returned || is_optional {
            return Ok(());
        }
        self.trace.location.set(Location::During(0, ""));
        let kind = if program.trigger.is_some() { "trigger procedure" } else { "function" };
        let message = format!("control reached end of {kind} without RETURN");
        Err(SqlError::new(SqlState::FunctionExecutedNoReturnStatement, message))
    }

    fn set_found(&mut self, found: bool) {
        match &mut self.values[self.program.found] {
            Value::Plain(SqlType::Bool, Datum::Bool(value)) => *value = found,
            value => *value = Value::Plain(SqlType::Bool, Datum::Bool(found)),
        }
    }
}
