//! `PREPARE` and `EXECUTE`, and the result columns of utility statements.
//!
//! Prepared statements share one namespace with the extended protocol, so `EXECUTE` can run a
//! statement created by `Parse`, and `Bind` can use one created by `PREPARE`.

use std::ops::Range;
use std::sync::Arc;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared, ResultColumn};
use basalt_types::{Datum, SqlType};

use super::checks::{Caller, check_changes_view};
use super::frontend::Frontend;
use crate::context::SessionContext;
use crate::engine::{StatementEngine, Tag};
use crate::parameter_domains;

/// Returns `prepared`, with its result columns and parameters filled in if it is a utility
/// statement. They depend on the session, so the engine's cached plan lacks them.
///
/// # Errors
/// Fails if the statement names a setting, prepared statement or cursor that does not exist.
pub fn describe(
    engine: &(impl StatementEngine + ?Sized),
    context: &SessionContext,
    prepared: Arc<Prepared>,
) -> SqlResult<Arc<Prepared>> {
    let Plan::Session(stmt) = &prepared.plan else { return Ok(prepared) };
    let text = |name: &str| ResultColumn {
        name: name.to_owned(),
        ty: SqlType::Text,
        typmod: -1,
        origin: None,
        domain: None,
    };
    let mut params = Vec::new();
    let columns = match stmt {
        SessionStmt::Show { name } => Some(vec![text(context.settings.borrow().show(name)?.0)]),
        SessionStmt::ShowAll => Some(vec![text("name"), text("setting"), text("description")]),
        SessionStmt::Execute { name, explain, .. } => {
            match (context.routines.statement(name)?, explain) {
                (None, _) => None,
                (Some(named), None) => named.columns.clone(),
                (Some(named), Some(explain)) => {
                    let sql = format!("{} {}", text_range(&prepared, explain), named.text);
                    engine.prepare(context, &sql, &named.params)?.columns.clone()
                }
            }
        }
        SessionStmt::Fetch { name, is_move: false, .. } => {
            context.routines.cursors.borrow().query(name)?.0.columns.clone()
        }
        SessionStmt::Declare { query, .. } => {
            let query = text_range(&prepared, query);
            let declared = &prepared.declared_params;
            params = match engine.prepare_in_turn(context, query, declared) {
                Some(planned) => planned?.params.clone(),
                // No type has to be inferred, and the execution plans the query in time slices.
                None if !has_untyped_parameter(query, declared) => declared.clone(),
                None => engine.prepare(context, query, declared)?.params.clone(),
            };
            None
        }
        _ => None,
    };
    Ok(Arc::new(Prepared { columns, params, ..Prepared::clone(&prepared) }))
}

/// Returns whether `sql` may have a parameter whose type is not among the `declared` ones.
fn has_untyped_parameter(sql: &str, declared: &[SqlType]) -> bool {
    let number =
        |rest: &str| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse::<usize>().ok();
    declared.contains(&SqlType::Unknown)
        || sql.split('$').skip(1).filter_map(number).any(|at| at > declared.len())
}

/// Executes `PREPARE name (types) AS sql`.
pub(super) async fn prepare(
    frontend: &mut impl Frontend,
    name: &str,
    sql: &str,
    types: &[SqlType],
) -> SqlResult<()> {
    let mut planned = frontend.plan(sql, types).await?;
    if frontend.caller() != Caller::Client {
        // A routine may have privileges that its client lacks. Planning checks them, so make the
        // plan stale.
        Arc::make_mut(&mut planned).catalog_version = CatalogVersion(0);
    }
    frontend.settle().await?;
    let memory = frontend.engine().reserve_statement(frontend.context(), &planned)?;
    let (limit, now) = (frontend.statements_max(), frontend.engine().wall());
    let mut statements = frontend.context().routines.statements.borrow_mut();
    statements.insert(name, Some(planned), Some(memory), limit, now)?;
    statements.has_used_prepare = true;
    Ok(())
}

/// Executes `EXECUTE name (arguments)`. `explain` is a leading `EXPLAIN` with its options.
pub(super) async fn execute_named(
    frontend: &mut impl Frontend,
    name: &str,
    arguments: &[&str],
    explain: Option<&str>,
) -> SqlResult<Tag> {
    let Some(prepared) = frontend.named_plan(name).await? else {
        return Err(SqlError::unsupported("EXECUTE of an empty statement"));
    };
    let (expected, got) = (prepared.params.len(), arguments.len());
    if expected != got {
        let message = format!("wrong number of parameters for prepared statement \"{name}\"");
        return Err(SqlError::new(SqlState::SyntaxError, message)
            .with_detail(format!("Expected {expected} parameters but got {got}.")));
    }
    if matches!(prepared.plan, Plan::Session(_) | Plan::Copy(_)) {
        return Err(SqlError::unsupported("EXECUTE of this statement"));
    }
    let mut params = Vec::with_capacity(expected);
    for (at, (text, ty)) in arguments.iter().zip(&prepared.params).enumerate() {
        let value = parameter_value(frontend, text, at + 1, *ty).await;
        params.push(value.map_err(|mut error| {
            // The position refers to a generated query, not to the client's statement.
            error.fields.position = None;
            error
        })?);
    }
    let domains = frontend.context().routines.statements.borrow().domains(name);
    if let Some(domains) = domains {
        parameter_domains::convert(frontend, &domains, &prepared.params, &mut params).await?;
    }
    let prepared = match explain {
        Some(explain) => {
            frontend.plan(&format!("{explain} {}", prepared.text), &prepared.params).await?
        }
        None => prepared,
    };
    check_changes_view(&prepared)?;
    frontend.execute(&prepared, &params).await
}

/// Evaluates `text`, an argument of `EXECUTE`, as parameter `number` (1-based) of type `ty`.
///
/// # Errors
/// `42804` if the argument cannot be cast to `ty`, and any error of the expression itself.
async fn parameter_value(
    frontend: &mut impl Frontend,
    text: &str,
    number: usize,
    ty: SqlType,
) -> SqlResult<Datum> {
    let error = match evaluate(frontend, text, ty).await {
        Err(error) if error.state == SqlState::CannotCoerce => error,
        result => return result,
    };
    // Planning the bare argument finds its type, or fails if the invalid cast is inside it.
    let argument = frontend.plan(&format!("SELECT ({text})"), &[]).await?;
    let Some([column]) = argument.columns.as_deref() else { return Err(error) };
    let (from, expected) = (column.ty.sql_name(), ty.sql_name());
    let message = format!(
        "parameter ${number} of type {from} cannot be coerced to the expected type {expected}"
    );
    Err(SqlError::new(SqlState::DatatypeMismatch, message)
        .with_hint("You will need to rewrite or cast the expression."))
}

/// Evaluates the SQL expression `text` and casts the result to `ty`.
async fn evaluate(frontend: &mut impl Frontend, text: &str, ty: SqlType) -> SqlResult<Datum> {
    let type_name = basalt_types::stored_name::type_name(ty, -1);
    let query = frontend.plan(&format!("SELECT CAST(({text}) AS {type_name})"), &[]).await?;
    if query.procedural.is_some() {
        // User code can write, so it must run in the transaction of the enclosing statement.
        frontend.require_transaction()?;
    }
    let mut rows = frontend.materialize(&query, &[]).await?;
    if rows.count() == 0 {
        return Ok(Datum::Null);
    }
    let row = rows.row(1, query.columns.as_deref().unwrap_or_default()).await?;
    Ok(row.into_iter().next().unwrap_or(Datum::Null))
}

/// Returns the given byte range of a statement's text.
pub(super) fn text_range<'p>(prepared: &'p Prepared, range: &Range<usize>) -> &'p str {
    // The range may include trailing comments that the statement's text lacks.
    prepared.text.get(range.start..range.end.min(prepared.text.len())).unwrap_or_default()
}

/// Returns the text from which to plan `prepared` again. As in PostgreSQL, its date and time
/// literals keep their values when `DateStyle`, `IntervalStyle` or `TimeZone` changes. The values
/// are written into the text, because another instance may plan it too.
pub fn text_to_replan(
    engine: &(impl StatementEngine + ?Sized),
    context: &SessionContext,
    prepared: &Prepared,
) -> Arc<str> {
    let may_differ = prepared.access.has_styled_literal && prepared.style != context.values.style;
    let text = may_differ.then(|| engine.with_canonical_literals(context, prepared)).flatten();
    text.map_or_else(|| prepared.text.clone(), Arc::from)
}

/// Returns the parameter types of `prepared` as the catalog now defines them, or `None` if that is
/// how they are. New values must be read with these types. A dropped type stays as it is.
#[inline]
pub fn altered_parameter_types(
    engine: &(impl StatementEngine + ?Sized),
    context: &SessionContext,
    prepared: &Prepared,
) -> Option<Vec<SqlType>> {
    let current = |ty: &SqlType| match ty.is_enum() || ty.has_rows() {
        true => engine.user_type(context, ty.info().oid).unwrap_or(*ty),
        false => *ty,
    };
    let is_altered = prepared.params.iter().any(|ty| !ty.is_identical(current(ty)));
    is_altered.then(|| prepared.params.iter().map(current).collect())
}

/// Checks that a new plan has the same parameters and columns that the client was given for the old
/// one. As in PostgreSQL, the columns may come from a different table with the same name.
pub fn check_same_shape(old: &Prepared, new: &Prepared) -> SqlResult<()> {
    let description = |prepared: &Prepared| -> Option<Vec<(String, SqlType, i32)>> {
        let columns = prepared.columns.as_ref()?;
        Some(columns.iter().map(|c| (c.name.clone(), c.ty, c.typmod)).collect())
    };
    if old.params == new.params && description(old) == description(new) {
        return Ok(());
    }
    Err(SqlError::plan_changed())
}
