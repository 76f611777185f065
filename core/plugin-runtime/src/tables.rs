//! Typed access to rows by primary key.
//!
//! Opening a table checks the plugin's types once. Each operation is then an ordinary statement
//! whose plan stays with the handle, so constraints and privileges apply as usual, and a read of a
//! local row takes the point query path. Plans are made again after a change of the catalog.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::SqlRunner;
use basalt_exec::key_encoding;
use basalt_plan::{Plan, Prepared};
use basalt_plugin_abi::protocol::{Operation, Reply, Value, ValueKind};
use basalt_routine::RoutineContext;
use basalt_types::schema::TableRef;
use basalt_types::typmod::format_type;
use basalt_types::{quote_identifier, stored_name};
use itertools::Itertools;

use crate::engine::BucketLocation;
use crate::manager::PluginManager;
use crate::queries;
use crate::state::{Module, OpenTable};
use crate::values::{is_compatible, to_datum, to_datums};

/// The maximum number of distinct handles per module.
const TABLES_MAX: usize = 10_000;

/// Checks the table `name` against the kinds of the plugin's `key` and `columns`, and returns the
/// number of its handle.
///
/// # Errors
/// `42P01` or `42703` for a missing table or column, `42804` for other types, `42P10` if there is
/// no primary key, or `42501` if the plugin's role may not read the columns.
pub fn open(
    routine_context: &mut RoutineContext<'_>,
    module: &Module,
    name: &str,
    key: &[ValueKind],
    columns: &[(String, ValueKind)],
) -> SqlResult<Reply> {
    if key.is_empty() || columns.is_empty() {
        let message = "a table handle needs a key and at least one column";
        return Err(SqlError::new(SqlState::InvalidColumnReference, message));
    }
    let names: Vec<String> = columns.iter().map(|(name, _)| quote_identifier(name)).collect();
    let table = find_table(routine_context, name, &names)?;
    let key_columns = table.declared_key().iter().map(|at| &table.columns[usize::from(*at)]);
    if table.declared_key().len() != key.len() || key_columns.clone().any(|column| column.hidden) {
        let message =
            format!("table \"{}\" has no primary key of {} columns", table.name, key.len());
        return Err(SqlError::new(SqlState::InvalidColumnReference, message));
    }
    let named = columns
        .iter()
        .filter_map(|(name, kind)| Some((&table.columns[usize::from(table.column(name)?)], kind)));
    for (column, kind) in key_columns.clone().zip(key).chain(named) {
        if !is_compatible(*kind, column.ty) {
            let (name, ty) = (&column.name, format_type(column.ty, -1));
            let message = format!("column \"{name}\" of table \"{}\" is of type {ty}", table.name);
            return Err(SqlError::new(SqlState::DatatypeMismatch, message)
                .with_detail(format!("The plugin's type is of the kind {kind:?}.")));
        }
    }
    let opened = OpenTable {
        name: format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name)),
        key_operators: key_columns
            .clone()
            .map(|column| stored_name::operator("=", column.ty))
            .collect(),
        key: key_columns.map(|column| quote_identifier(&column.name)).collect(),
        columns: names,
        plans: RefCell::default(),
    };
    let tables = &mut *module.tables.borrow_mut();
    let is_same = |known: &Rc<OpenTable>| {
        (&known.name, &known.key, &known.columns) == (&opened.name, &opened.key, &opened.columns)
    };
    let number = tables.iter().position(is_same).unwrap_or(tables.len());
    if number >= TABLES_MAX {
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, "too many open tables"));
    }
    if number == tables.len() {
        tables.push(Rc::new(opened));
    }
    Ok(Reply::Table(number as u32))
}

/// Resolves a table name as a query of `columns` would, with the same errors.
fn find_table(
    routine_context: &mut RoutineContext<'_>,
    name: &str,
    columns: &[String],
) -> SqlResult<TableRef> {
    let name = basalt_parser::parse_name(name)?;
    let quoted =
        name.schema.iter().chain([&name.name]).map(|part| quote_identifier(part)).join(".");
    let query =
        routine_context.prepare(&format!("SELECT {} FROM {quoted}", columns.join(", ")), &[])?;
    let ring = routine_context.engine.ring_for(&routine_context.context)?;
    let read = query.access.relations.direct_reads.iter().filter_map(|id| ring.catalog.by_id(*id));
    let mut named = read.filter(|table| table.name == name.name && table.has_rows());
    named.next().cloned().ok_or_else(|| {
        SqlError::new(SqlState::WrongObjectType, format!("\"{}\" is not a table", name.name))
    })
}

/// Performs `operation` on the open table `number`.
pub fn access(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    module: &Module,
    number: u32,
    operation: Operation,
    values: Vec<Value>,
) -> SqlResult<Reply> {
    let table = handle(module, number)?;
    if operation == Operation::Get
        && routine_context.context.transaction.is_none()
        && let Some(values) = try_get(manager, routine_context, &table, &values)
    {
        return Ok(Reply::Rows {
            count: u64::from(!values.is_empty()),
            columns: Vec::new(),
            values,
        });
    }
    let (_, count, values) =
        queries::run(manager, routine_context, values, |routine_context, values| {
            plan(routine_context, &table, operation, values.len())
        })?;
    Ok(Reply::Rows { count, columns: Vec::new(), values })
}

/// Reads the row with the primary key `key` without the steps of a statement, which would take
/// longer than the lookup. Returns `None` if the read needs them, or fails.
fn try_get(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    table: &OpenTable,
    key: &[Value],
) -> Option<Vec<Value>> {
    let plans = table.plans.borrow();
    let prepared =
        plans.get(&(Operation::Get, key.len())).filter(|plan| routine_context.is_current(plan))?;
    match (&prepared.params[..], key) {
        ([ty], [value]) => {
            queries::try_read(manager, prepared, &[to_datum(*ty, value.clone()).ok()?])
        }
        (types, _) => queries::try_read(manager, prepared, &to_datums(types, key.to_vec()).ok()?),
    }
}

/// Returns the bucket of the row with the primary key `key`, and whether this instance leads the
/// replica set that owns it.
pub fn locate(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    module: &Module,
    number: u32,
    key: Vec<Value>,
) -> SqlResult<Reply> {
    let prepared = plan(routine_context, &*handle(module, number)?, Operation::Get, key.len())?;
    let params = to_datums(&prepared.params, key)?;
    let Plan::Point(point) = &prepared.plan else {
        return Err(SqlError::unsupported("locating a row by a key of this type"));
    };
    let bucket = key_encoding::locate(&point.table, &point.key, &params, &mut Vec::new())?;
    let bucket =
        bucket.ok_or_else(|| SqlError::new(SqlState::NullValueNotAllowed, "the key is null"))?;
    let BucketLocation { number, is_local, .. } = manager.engine.locate(bucket);
    Ok(Reply::Location { bucket: number, is_local })
}

fn handle(module: &Module, number: u32) -> SqlResult<Rc<OpenTable>> {
    let table = module.tables.borrow().get(number as usize).cloned();
    table.ok_or_else(|| SqlError::internal("invalid table handle"))
}

/// Returns the current plan for `operation` with `count` parameters.
fn plan(
    routine_context: &mut RoutineContext<'_>,
    table: &OpenTable,
    operation: Operation,
    count: usize,
) -> SqlResult<Arc<Prepared>> {
    if let Some(known) = table.plans.borrow().get(&(operation, count))
        && routine_context.is_current(known)
    {
        return Ok(known.clone());
    }
    let prepared = routine_context.prepare(&statement(table, operation, count)?, &[])?;
    table.plans.borrow_mut().insert((operation, count), prepared.clone());
    Ok(prepared)
}

/// Returns the text of the statement for `operation` with `count` parameters.
fn statement(table: &OpenTable, operation: Operation, count: usize) -> SqlResult<String> {
    let OpenTable { name, key, key_operators, columns, .. } = table;
    let has_key = |first: usize| {
        let terms = key.iter().zip(key_operators).zip(first + 1..);
        terms.map(|((name, equals), n)| format!("{name} {equals} ${n}")).join(" AND ")
    };
    Ok(match operation {
        Operation::Get => {
            let keys = (0..count).step_by(key.len()).map(has_key).join(" OR ");
            format!("SELECT {} FROM {name} WHERE {keys}", columns.join(", "))
        }
        Operation::Delete => format!("DELETE FROM {name} WHERE {}", has_key(0)),
        Operation::Insert => {
            let values = (1..=columns.len()).map(|n| format!("${n}")).join(", ");
            format!("INSERT INTO {name} ({}) VALUES ({values})", columns.join(", "))
        }
        Operation::Update => {
            let terms = |in_key: bool| -> Vec<String> {
                let numbered =
                    columns.iter().zip(1..).filter(|(name, _)| key.contains(name) == in_key);
                let equals = |name| {
                    key.iter().position(|known| known == name).map_or("=", |at| &key_operators[at])
                };
                numbered.map(|(name, n)| format!("{name} {} ${n}", equals(name))).collect()
            };
            let (conditions, assignments) = (terms(true), terms(false));
            if conditions.len() != key.len() || assignments.is_empty() {
                let message = format!(
                    "a row type that updates {name} needs the primary key and another column"
                );
                return Err(SqlError::new(SqlState::InvalidColumnReference, message));
            }
            format!(
                "UPDATE {name} SET {} WHERE {}",
                assignments.join(", "),
                conditions.join(" AND ")
            )
        }
    })
}
