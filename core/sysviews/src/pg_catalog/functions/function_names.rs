//! The names and signatures of functions, as `regproc` and `regprocedure` read and show them.
//!
//! Scripts build statements such as `DROP FUNCTION` from these names, so a name has a schema unless
//! the search path resolves it to the same function.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_expr::aggregate::AGGREGATES;
use basalt_expr::function;
use basalt_types::extension::Extension;
use basalt_types::{SqlType, quote_identifier};

use super::RingFunctions;
use super::function_deparse::{aggregate, argument_name, function_name};
use super::oid_aliases::split_qualified_name;
use crate::pg_catalog::types_and_functions::{io_functions_of_types, ordinary_function};

/// One of the functions that have the same name.
struct Overload {
    oid: u32,
    /// The display names of the input types, separated by commas.
    arguments: String,
}

impl RingFunctions<'_> {
    /// Resolves a function name to its OID. Fails with 42883 if no function has the name, and with
    /// 42725 if several do.
    pub(super) fn find_function(&self, text: &str) -> SqlResult<u32> {
        match self.overloads(text)?.as_slice() {
            [] => Err(undefined(text)),
            [only] => Ok(only.oid),
            _ => {
                let message = format!("more than one function named \"{text}\"");
                Err(SqlError::new(SqlState::AmbiguousFunction, message))
            }
        }
    }

    /// Resolves a signature such as `shop.total(integer,text)` to its OID. Fails with 22P02 if the
    /// parentheses are missing, and with 42883 if there is no such function.
    pub(super) fn find_signature(&self, text: &str) -> SqlResult<u32> {
        let (name, types) = split_signature(text)?;
        // Pseudo-types that occur only in signatures have no OID, and are compared as written.
        let canonical = |given: &str| {
            let known = self.find("type", given).ok().and_then(|oid| self.type_name(oid));
            known.unwrap_or_else(|| given.to_lowercase())
        };
        let arguments = types.into_iter().map(canonical).collect::<Vec<_>>().join(",");
        let found = self.overloads(name)?.into_iter().find(|of| of.arguments == arguments);
        found.map(|of| of.oid).ok_or_else(|| undefined(text))
    }

    /// Returns the text of a `regproc`, or `None` if there is no such function.
    pub(super) fn function_display_name(&self, oid: u32) -> Option<String> {
        self.shortest_name(oid, |found| matches!(found, [only] if only.oid == oid))
    }

    /// Returns the text of a `regprocedure`, or `None` if there is no such function.
    pub(super) fn function_signature(&self, oid: u32) -> Option<String> {
        let name = self.shortest_name(oid, |found| found.iter().any(|of| of.oid == oid))?;
        Some(format!("{name}({})", self.argument_list(oid)?))
    }

    /// Returns the name of a function, with its schema unless `suffices` accepts the functions that
    /// the name alone refers to.
    fn shortest_name(&self, oid: u32, suffices: impl Fn(&[Overload]) -> bool) -> Option<String> {
        let (schema, name) = match self.ring.catalog.functions.by_oid(oid) {
            Some(def) => (def.schema.as_str(), quote_identifier(&def.name)),
            None => (self.built_in_schema(oid)?, quote_identifier(&function_name(oid)?)),
        };
        // The catalogs refer to hundreds of built-in functions, which are not looked up again.
        let is_first = schema == PG_CATALOG && self.implicit_schema().is_some();
        if is_first || suffices(&self.overloads(&name).ok()?) {
            return Some(name);
        }
        Some(format!("{}.{name}", quote_identifier(schema)))
    }

    /// Returns the functions that a possibly qualified name refers to. A function hides those with
    /// the same input types in later schemas of the search path.
    fn overloads(&self, text: &str) -> SqlResult<Vec<Overload>> {
        let parts = split_qualified_name(text)?;
        let (schemas, name): (Vec<&str>, _) = match parts.as_slice() {
            [name] => {
                let path = self.implicit_schema().into_iter().chain(self.effective_search_path());
                (path.collect(), name)
            }
            [schema, name] | [_, schema, name] => {
                self.check_schema_usage(schema)?;
                (vec![schema], name)
            }
            _ => return Ok(Vec::new()),
        };
        let of_types = io_functions_of_types().filter(|of| of.name == *name).map(|of| of.oid);
        let provided = function::of_extensions().filter(|function| function.name == *name);
        let own = function::named(name).filter(|of| ordinary_function(of.oid).is_some());
        let functions = own.chain(provided).map(|function| function.oid);
        let aggregates = AGGREGATES.iter().filter(|def| def.name == *name).map(|def| def.oid);
        let built_in: Vec<u32> = functions.chain(aggregates).chain(of_types).collect();
        let mut found: Vec<Overload> = Vec::new();
        for schema in schemas {
            let is_in_schema = |oid: &u32| self.built_in_schema(*oid) == Some(schema);
            let user_defined = self.ring.catalog.functions.named(schema, name).map(|def| def.oid);
            for oid in built_in.iter().copied().filter(is_in_schema).chain(user_defined) {
                let arguments = self.argument_list(oid).unwrap_or_default();
                if found.iter().all(|earlier| earlier.arguments != arguments) {
                    found.push(Overload { oid, arguments });
                }
            }
        }
        Ok(found)
    }

    /// Returns the schema of a built-in function, or `None` if its extension is not installed.
    pub(super) fn built_in_schema(&self, oid: u32) -> Option<&str> {
        match Extension::of_oid(oid) {
            Some(extension) => Some(&self.ring.catalog.extension(extension)?.schema),
            None => Some(PG_CATALOG),
        }
    }

    fn argument_list(&self, oid: u32) -> Option<String> {
        let name = |ty: &SqlType| self.type_name(ty.info().oid);
        let names: Vec<String> = if let Some(def) = self.ring.catalog.functions.by_oid(oid) {
            def.inputs().map(|input| self.type_name(input.type_oid())).collect::<Option<_>>()?
        } else if let Some(types) = declared_arguments(oid) {
            let name = |ty: &SqlType| {
                ty.extension().and_then(|_| name(ty)).unwrap_or(argument_name(*ty).into_owned())
            };
            types.iter().map(name).collect()
        } else {
            return Some(io_functions_of_types().find(|of| of.oid == oid)?.arguments);
        };
        Some(names.join(","))
    }
}

/// Returns the argument types of the built-in function or aggregate `oid`. Returns `None` for
/// a function that statements cannot call.
fn declared_arguments(oid: u32) -> Option<&'static [SqlType]> {
    ordinary_function(oid).map(|function| &*function.args).or_else(|| Some(&aggregate(oid)?.args))
}

fn undefined(text: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedFunction, format!("function \"{text}\" does not exist"))
}

/// Splits a signature into the function name and the type names.
fn split_signature(text: &str) -> SqlResult<(&str, Vec<&str>)> {
    let expected = |side| {
        SqlError::new(SqlState::InvalidTextRepresentation, format!("expected a {side} parenthesis"))
    };
    let (name, rest) = text.split_once(top_level('(')).ok_or_else(|| expected("left"))?;
    let list = rest.trim_end().strip_suffix(')').ok_or_else(|| expected("right"))?;
    Ok((name, list.split(top_level(',')).map(str::trim).filter(|ty| !ty.is_empty()).collect()))
}

/// Returns a pattern that matches `delimiter` outside quoted identifiers and parentheses.
fn top_level(delimiter: char) -> impl FnMut(char) -> bool {
    let (mut is_quoted, mut depth) = (false, 0_i64);
    move |next| {
        let matches = next == delimiter && !is_quoted && depth == 0;
        match next {
            '"' => is_quoted = !is_quoted,
            '(' if !is_quoted => depth += 1,
            ')' if !is_quoted => depth -= 1,
            _ => {}
        }
        matches
    }
}
