//! Function call arguments: positional, named (`make_interval(days => 10)`) and `VARIADIC`.

use basalt_ast::Arguments;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_expr::overload::is_unsupported;
use basalt_types::{Datum, SqlType};

/// The parameter names of the built-in functions that accept named arguments, as in PostgreSQL's
/// `pg_proc.proargnames`.
const PARAMETERS: &[(&str, &[&str])] = &[
    ("make_date", &["year", "month", "day"]),
    ("make_interval", &["years", "months", "weeks", "days", "hours", "mins", "secs"]),
    ("make_time", &["hour", "min", "sec"]),
    ("make_timestamp", &["year", "month", "mday", "hour", "min", "sec"]),
    ("make_timestamptz", &["year", "month", "mday", "hour", "min", "sec", "timezone"]),
    ("pg_create_logical_replication_slot", &["slot_name", "plugin", "temporary", "twophase"]),
    ("pg_stat_statements_reset", &["userid", "dbid", "queryid"]),
    ("jsonb_path_exists", JSONPATH_PARAMETERS),
    ("jsonb_path_match", JSONPATH_PARAMETERS),
    ("jsonb_path_query", JSONPATH_PARAMETERS),
    ("jsonb_path_query_array", JSONPATH_PARAMETERS),
    ("jsonb_path_query_first", JSONPATH_PARAMETERS),
];

const JSONPATH_PARAMETERS: &[&str] = &["target", "path", "vars", "silent"];

/// Removes the arguments that are statement parameters of type `void`. The JDBC driver sends
/// `{? = call f(?)}` as `f($1, $2)` and declares `$1` as `void` to mark it as the result.
pub(in crate::bind) fn strip_void_params(mut args: Vec<Expr>) -> Vec<Expr> {
    args.retain(|arg| !matches!(arg, Expr::Param { ty: SqlType::Void, .. }));
    args
}

/// Replaces the last argument, a `VARIADIC` array, with its elements. Returns `None` if the
/// array is NULL.
///
/// # Errors
/// `0A000` if the array is neither a constant nor a one-dimensional `ARRAY[…]` constructor,
/// `42804` if the argument is not an array.
pub(super) fn expand_variadic(mut args: Vec<Expr>) -> SqlResult<Option<Vec<Expr>>> {
    let last = args.pop().map(Expr::fold);
    let ty = last.as_ref().map_or(SqlType::Unknown, Expr::ty);
    match last {
        Some(Expr::Array { elements, .. })
            if elements.iter().all(|element| element.ty().element().is_none()) =>
        {
            args.extend(elements);
        }
        Some(Expr::Constant { value: Datum::Null, .. }) => return Ok(None),
        Some(Expr::Constant { value: Datum::Array(elements), .. }) => {
            let ty = ty.element().unwrap_or(SqlType::Unknown);
            args.extend(elements.iter().map(|value| Expr::constant(value.clone(), ty)));
        }
        Some(_) if ty.element().is_some() => {
            return Err(SqlError::unsupported("VARIADIC with a non-constant array"));
        }
        _ => {
            let message = "VARIADIC argument must be an array";
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        }
    }
    Ok(Some(args))
}

/// Reorders the bound arguments of a built-in function into parameter order and fills in the
/// defaults of omitted parameters.
///
/// # Errors
/// `42883` if a name is unknown or repeated, or a required argument is missing.
pub(super) fn to_positional(
    arguments: &Arguments,
    function: &str,
    args: Vec<Expr>,
) -> SqlResult<Vec<Expr>> {
    let has_defaults = function == "make_interval";
    if arguments.names.is_empty() && !has_defaults {
        return Ok(args);
    }
    let parameters = PARAMETERS.iter().find(|(name, _)| *name == function);
    let parameters = parameters.map_or(&[][..], |(_, parameters)| parameters);
    let mut slots: Vec<Option<Expr>> = vec![None; parameters.len()];
    let positional = args.len() - arguments.names.len();
    for (at, arg) in args.iter().enumerate() {
        let position = match at.checked_sub(positional).map(|named| &arguments.names[named]) {
            Some(name) => parameters.iter().position(|parameter| parameter == name),
            None => Some(at),
        };
        match position.and_then(|position| slots.get_mut(position)) {
            Some(slot @ None) => *slot = Some(arg.clone()),
            _ => return Err(no_function(arguments, function, &args)),
        }
    }
    while !has_defaults && slots.last() == Some(&None) {
        slots.pop();
    }
    let zero = |at: usize| match at {
        6 => Expr::constant(Datum::Float8(0.0), SqlType::Float8),
        _ => Expr::constant(Datum::Int4(0), SqlType::Int4),
    };
    let filled = slots.into_iter().enumerate().map(|(at, arg)| match arg {
        None if has_defaults => Some(zero(at)),
        None if function == "pg_stat_statements_reset" => Some(Expr::literal("0")),
        None if JSONPATH_PARAMETERS.get(at) == Some(&"vars")
            && parameters == JSONPATH_PARAMETERS =>
        {
            Some(Expr::literal("{}"))
        }
        arg => arg,
    });
    filled.collect::<Option<Vec<Expr>>>().ok_or_else(|| no_function(arguments, function, &args))
}

fn no_function(arguments: &Arguments, function: &str, args: &[Expr]) -> SqlError {
    if is_unsupported(function) {
        return SqlError::unsupported(format_args!("function {function}()"));
    }
    let positional = args.len() - arguments.names.len();
    let names = std::iter::repeat_n(None, positional).chain(arguments.names.iter().map(Some));
    let types = args.iter().map(|arg| arg.ty().sql_name());
    let signature: Vec<String> = names
        .zip(types)
        .map(|(name, ty)| name.map_or_else(|| ty.to_string(), |name| format!("{name} => {ty}")))
        .collect();
    let message = format!("function {function}({}) does not exist", signature.join(", "));
    SqlError::new(SqlState::UndefinedFunction, message).with_undefined_function(function).with_hint(
        "No function matches the given name and argument types. You might need to add \
         explicit type casts.",
    )
}

/// The way in which the arguments of a call are written.
#[derive(Clone, Copy, Default)]
pub(in crate::bind) struct Notation<'a> {
    /// The names of the trailing named arguments.
    pub names: &'a [String],
    /// Whether the last argument is marked `VARIADIC`.
    pub is_variadic: bool,
}

impl Notation<'_> {
    /// Returns the notation in which `arguments` are written.
    pub(in crate::bind) fn of(arguments: &Arguments) -> Notation<'_> {
        Notation { names: &arguments.names, is_variadic: arguments.variadic }
    }
}
