//! `pg_get_functiondef` and the related functions that describe a function. They return NULL for an
//! unknown OID.

use std::borrow::Cow;

use basalt_catalog::catalog::Catalog;
use basalt_catalog::stored_tree;
use basalt_expr::aggregate::{AGGREGATES, Aggregate};
use basalt_expr::function::{self, ANY, ANY_ARRAY, Function, SAME_ARRAY, Volatility};
use basalt_types::function_def::ArgumentStyle;
use basalt_types::{Datum, SqlType, quote_identifier};

use crate::pg_catalog::types_and_functions;

/// Evaluates the SQL function `name` if it is `pg_get_functiondef` or one of the
/// `pg_get_function_*` functions, which describe the function whose OID is in `args`. Returns
/// `None` for any other name or arguments, and `Some(None)` if the result is NULL.
pub(super) fn describe(catalog: &Catalog, name: &str, args: &[Datum]) -> Option<Option<String>> {
    let (user_functions, print) = (&catalog.functions, |tree: &_| stored_tree::text(tree, catalog));
    if let ("pg_get_function_arg_default", [Datum::Oid(oid), Datum::Int4(number)]) = (name, args) {
        let position = usize::try_from(*number).ok().and_then(|number| number.checked_sub(1));
        let found = user_functions.by_oid(*oid).zip(position);
        return Some(found.and_then(|(def, position)| {
            def.parameters.get(position)?.default.as_ref().map(print)
        }));
    }
    let [Datum::Oid(oid)] = args else { return None };
    if let Some(def) = user_functions.by_oid(*oid) {
        let with_body = || stored_tree::with_printed_body(def, catalog).ok();
        return Some(match name {
            "pg_get_function_arguments" => Some(def.arguments(ArgumentStyle::Full(&print))),
            "pg_get_function_identity_arguments" => Some(def.arguments(ArgumentStyle::Identity)),
            "pg_get_function_result" => (!def.is_procedure).then(|| def.result()),
            "pg_get_functiondef" => {
                with_body().filter(|def| def.aggregate.is_none()).map(|def| def.definition(&print))
            }
            "pg_get_function_sqlbody" => with_body().and_then(|def| def.sql_body()),
            _ => return None,
        });
    }
    Some(match name {
        "pg_get_function_arguments" | "pg_get_function_identity_arguments" => arguments(*oid),
        "pg_get_function_result" => result(*oid),
        "pg_get_functiondef" => definition(*oid),
        // Only functions written in SQL have a SQL body.
        "pg_get_function_sqlbody" => None,
        _ => return None,
    })
}

/// Formats the argument list of the built-in function `oid`, such as `text, VARIADIC "any"`.
/// Returns `None` if there is no such function.
fn arguments(oid: u32) -> Option<String> {
    if let Some(of) = aggregate(oid) {
        return Some(of.args.iter().map(|ty| argument_name(*ty)).collect::<Vec<_>>().join(", "));
    }
    let Some(function) = types_and_functions::ordinary_function(oid) else {
        let io = types_and_functions::io_functions_of_types().find(|f| f.oid == oid)?;
        return Some(io.arguments.replace(',', ", "));
    };
    let last = function.args.len().saturating_sub(1);
    let formatted = function.args.iter().enumerate().map(|(position, ty)| {
        let is_variadic = function.variadic && position == last;
        format!("{}{}", if is_variadic { "VARIADIC " } else { "" }, argument_name(*ty))
    });
    Some(formatted.collect::<Vec<_>>().join(", "))
}

pub(super) fn aggregate(oid: u32) -> Option<&'static Aggregate> {
    AGGREGATES.iter().find(|aggregate| aggregate.oid == oid)
}

fn result(oid: u32) -> Option<String> {
    if let Some(of) = aggregate(oid) {
        return Some(argument_name(of.result).into_owned());
    }
    let name = match types_and_functions::ordinary_function(oid) {
        Some(function) if function.result == SAME_ARRAY => argument_name(ANY_ARRAY),
        Some(function) => function.result.sql_name(),
        None => {
            let returns =
                types_and_functions::io_functions_of_types().find(|f| f.oid == oid)?.returns;
            match types_and_functions::SIGNATURE_TYPES.iter().find(|(known, ..)| *known == returns)
            {
                Some((_, name, ..)) => (*name).into(),
                None => SqlType::from_oid(returns).map_or("cstring".into(), SqlType::sql_name),
            }
        }
    };
    Some(name.into_owned())
}

/// Returns the `CREATE FUNCTION` statement of the built-in function `oid`, as PostgreSQL prints it
/// for its internal functions. Returns `None` if there is no such function.
fn definition(oid: u32) -> Option<String> {
    let (name, arguments, result) = (function_name(oid)?, arguments(oid)?, result(oid)?);
    let properties = function::by_oid(oid).map_or(" IMMUTABLE STRICT", properties);
    let quoted = quote_identifier(&name);
    Some(format!(
        "CREATE OR REPLACE FUNCTION pg_catalog.{quoted}({arguments})\n RETURNS {result}\n LANGUAGE internal\n\
         {properties}\nAS $function${name}$function$\n"
    ))
}

fn properties(function: &Function) -> &'static str {
    match (function.volatility, function.strict) {
        (Volatility::Immutable, true) => " IMMUTABLE STRICT",
        (Volatility::Immutable, false) => " IMMUTABLE",
        (Volatility::Stable, true) => " STABLE STRICT",
        (Volatility::Stable, false) => " STABLE",
        (Volatility::Volatile, true) => " STRICT",
        (Volatility::Volatile, false) => "",
    }
}

/// Returns the name of a built-in function, which is either callable from SQL or a type's I/O
/// function.
pub(super) fn function_name(oid: u32) -> Option<String> {
    let callable = function::by_oid(oid)
        .map(|f| &*f.name)
        .or(aggregate(oid).map(|of| of.name))
        .map(str::to_owned);
    callable.or_else(|| {
        types_and_functions::io_functions_of_types().find(|f| f.oid == oid).map(|f| f.name)
    })
}

pub(super) fn argument_name(ty: SqlType) -> Cow<'static, str> {
    match ty {
        ANY => "\"any\"".into(),
        ANY_ARRAY => "anyarray".into(),
        ty => ty.sql_name(),
    }
}
