//! The SQL statements and transactions of plugin code.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{Memory, RowSink, SqlRunner};
use basalt_plan::{Plan, Prepared, ResultColumn};
use basalt_plugin_abi::protocol::{Reply, Value};
use basalt_routine::RoutineContext;
use basalt_session::retry::RetryPolicy;
use basalt_types::function_def::FunctionBody;
use basalt_types::row::RowRef;
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, SqlType};

use crate::manager::PluginManager;
use crate::state::{Module, PlannedStatement};
use crate::values::{natural_type, to_datums, to_value};

/// The maximum number of plans that a module keeps.
const STATEMENTS_MAX: usize = 1_000;
/// The size of a result, in bytes, that is too small to be worth accounting for.
const UNCOUNTED_BYTES: usize = 64 << 10;

/// Runs a plugin's statement and returns its rows with their column names.
pub fn query(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    module: &Module,
    sql: &str,
    params: Vec<Value>,
) -> SqlResult<Reply> {
    let plan = |routine_context: &mut RoutineContext<'_>, params: &[Value]| {
        let fits = |(value, ty): (&Value, &SqlType)| {
            matches!(value, Value::Null) || natural_type(value) == *ty
        };
        let is_usable = |known: &&PlannedStatement| {
            params.len() == known.value_types.len()
                && params.iter().zip(&known.value_types).all(fits)
                && routine_context.is_current(&known.prepared)
        };
        let known =
            module.statements.borrow().get(sql).filter(is_usable).map(|own| own.prepared.clone());
        known.map_or_else(|| prepare(routine_context, module, sql, params), Ok)
    };
    let (prepared, count, values) = run(manager, routine_context, params, plan)?;
    let columns = prepared.columns.iter().flatten().map(|column| column.name.clone());
    Ok(Reply::Rows { count, columns: columns.collect(), values })
}

/// Plans a statement and keeps the plan. A parameter has the type that its context implies, or
/// else that of its value.
fn prepare(
    routine_context: &mut RoutineContext<'_>,
    module: &Module,
    sql: &str,
    params: &[Value],
) -> SqlResult<Arc<Prepared>> {
    let text = basalt_parser::translate_plugin_sql(sql, module.is_postgresql, !params.is_empty());
    if basalt_parser::split_statements(&text)?.next().is_none() {
        return Err(SqlError::new(SqlState::SyntaxError, "the plugin's statement is empty"));
    }
    let natural: Vec<SqlType> = params.iter().map(natural_type).collect();
    let prepared = match routine_context.prepare(&text, &[]) {
        Ok(inferred) => {
            // An unconstrained parameter is inferred to be text.
            let choose = |(ty, natural): (&SqlType, &SqlType)| match (*ty, *natural) {
                (SqlType::Text, natural) if natural != SqlType::Unknown => natural,
                (ty, _) => ty,
            };
            let types: Vec<SqlType> = inferred.params.iter().zip(&natural).map(choose).collect();
            match inferred.params.starts_with(&types) {
                true => inferred,
                false => routine_context.prepare(&text, &types).unwrap_or(inferred),
            }
        }
        Err(error)
            if matches!(
                error.state,
                SqlState::IndeterminateDatatype | SqlState::AmbiguousFunction
            ) =>
        {
            let or_text = |ty: &SqlType| if *ty == SqlType::Unknown { SqlType::Text } else { *ty };
            let texts: Vec<SqlType> = natural.iter().map(or_text).collect();
            routine_context
                .prepare(&text, &natural)
                .or_else(|error| routine_context.prepare(&text, &texts).or(Err(error)))?
        }
        Err(error) => return Err(error),
    };
    if !matches!(prepared.plan, Plan::Ddl(..) | Plan::Access(_)) {
        let statements = &mut *module.statements.borrow_mut();
        if statements.len() >= STATEMENTS_MAX {
            statements.clear();
        }
        let planned = PlannedStatement { prepared: prepared.clone(), value_types: natural };
        statements.insert(sql.to_owned(), planned);
    }
    Ok(prepared)
}

/// Runs the statement that `plan` returns with `params`. Returns the plan, the number of rows and
/// their values. Outside a transaction, the statement is repeated after a conflict.
pub fn run(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    mut params: Vec<Value>,
    plan: impl Fn(&mut RoutineContext<'_>, &[Value]) -> SqlResult<Arc<Prepared>>,
) -> SqlResult<(Arc<Prepared>, u64, Vec<Value>)> {
    let mut retries = routine_context.retry_policy();
    loop {
        let prepared = plan(routine_context, &params)?;
        let datums = to_datums(&prepared.params, params)?;
        let mut rows =
            ValueSink::new(manager, routine_context, prepared.columns.as_deref().unwrap_or(&[]));
        let result = routine_context.execute(&prepared, &datums, &mut rows);
        let values = rows.values;
        let is_autocommit = routine_context.context.transaction.is_none();
        match result {
            Ok(count) => {
                if is_autocommit {
                    routine_context.send_notifications();
                }
                return Ok((prepared, count, values));
            }
            Err(error) if is_autocommit => {
                routine_context.context.channels.statement_actions.borrow_mut().clear();
                // The engine repeats such a procedure itself, unless it has executed `COMMIT`.
                if let Plan::Call(call) = &prepared.plan
                    && call.procedure.body == FunctionBody::Plpgsql
                    && !error.is_table_changed()
                {
                    return Err(error);
                }
                routine_context.retry(error, &mut retries)?;
            }
            Err(error) => return Err(error),
        }
        params =
            prepared.params.iter().zip(&datums).map(|(ty, datum)| to_value(*ty, datum)).collect();
    }
}

/// Returns the values of the row that the lookup `prepared` finds for `key`, if this instance can
/// [read it at once](crate::PluginEngine::try_committed_point). No transaction may be in progress.
pub fn try_read(manager: &PluginManager, prepared: &Prepared, key: &[Datum]) -> Option<Vec<Value>> {
    let columns = prepared.columns.as_deref()?;
    let mut row = ValueSink { columns, values: Vec::with_capacity(columns.len()), memory: None };
    manager.engine.try_committed_point(prepared, key, &mut row).then_some(row.values)
}

/// Commits or rolls back a plugin's own transaction. Returns `true` if it has had a conflict, after
/// beginning the next attempt.
pub fn end_transaction(
    routine_context: &mut RoutineContext<'_>,
    commit: bool,
    retries: &mut RetryPolicy,
) -> SqlResult<bool> {
    let rolled_back = || SqlError::new(SqlState::RaiseException, "the transaction was rolled back");
    let result = if commit { routine_context.commit_durably() } else { Err(rolled_back()) };
    let Err(error) = result else {
        routine_context.send_notifications();
        return Ok(false);
    };
    match routine_context.abort(error) {
        error if error == rolled_back() => Ok(false),
        error => {
            routine_context.retry(error, retries)?;
            routine_context.begin(false);
            Ok(true)
        }
    }
}

/// A sink that converts rows for a plugin.
struct ValueSink<'a> {
    columns: &'a [ResultColumn],
    values: Vec<Value>,
    /// The reservation against a statement's memory limit, and the bytes that it does not cover
    /// yet. A single row needs none.
    memory: Option<(Memory, usize)>,
}

impl<'a> ValueSink<'a> {
    fn new(
        manager: &PluginManager,
        routine_context: &RoutineContext<'_>,
        columns: &'a [ResultColumn],
    ) -> ValueSink<'a> {
        let memory =
            Memory::new(manager.engine.statement_memory_limit(), &routine_context.context.memory);
        ValueSink { columns, values: Vec::with_capacity(columns.len()), memory: Some((memory, 0)) }
    }

    fn push(&mut self, value: Value, bytes: usize) -> SqlResult<()> {
        self.values.push(value);
        if let Some((memory, unreserved_bytes)) = &mut self.memory {
            *unreserved_bytes += bytes;
            if *unreserved_bytes > UNCOUNTED_BYTES {
                memory.reserve(std::mem::take(unreserved_bytes))?;
            }
        }
        Ok(())
    }
}

impl RowSink for ValueSink<'_> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        for (column, datum) in self.columns.iter().zip(values) {
            self.push(to_value(column.ty, datum), datum.memory_bytes())?;
        }
        Ok(())
    }

    fn restart(&mut self) {
        self.values.clear();
        if let Some((memory, unreserved_bytes)) = &mut self.memory {
            *unreserved_bytes = 0;
            memory.shrink_to(0);
        }
    }

    fn stored(&mut self, row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<()> {
        for (column, at) in self.columns.iter().zip(columns.iter().map(|at| usize::from(*at))) {
            let raw = if row.has_bytes(at) { row.raw(at)? } else { None };
            let is_text = matches!(
                column.ty.uncollated(),
                SqlType::Text | SqlType::Varchar | SqlType::Bpchar
            );
            // Strings are stored as they are, which saves a copy.
            let value = match raw.filter(|_| is_text).map(str::from_utf8) {
                Some(Ok(text)) => Value::Text(text.to_owned()),
                _ => to_value(column.ty, &row.datum(at)?),
            };
            self.push(value, size_of::<Value>() + raw.map_or(0, <[u8]>::len))?;
        }
        Ok(())
    }
}
