//! `CREATE INDEX … USING gin`, of `jsonb` and arrays. What PostgreSQL takes is kept in the catalog, so that migrations
//! and dumps have it, and nothing more: queries look at the rows.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::SqlType;
use basalt_types::schema::IndexMethod;
use sqlparser::ast::{CreateIndex, OrderByOptions};

/// What the client is told.
pub const UNUSED: &str = "queries do not use GIN indexes yet";

/// `0A000`, as PostgreSQL words it.
pub fn refuse_extras(create: &CreateIndex) -> SqlResult<()> {
    if create.unique {
        return Err(without("unique indexes"));
    }
    if create.include.is_empty() { Ok(()) } else { Err(without("included columns")) }
}

/// The index method for a column with this operator class; `None` for an array, which goes with either.
///
/// # Errors
/// `42704` for a type or a class that GIN has not, `42804` for the class of another type, `0A000` for an order.
pub fn method(
    ty: SqlType,
    class: Option<&str>,
    options: &OrderByOptions,
) -> SqlResult<Option<IndexMethod>> {
    if options.sort.is_some() {
        return Err(without("ASC/DESC options"));
    }
    if options.nulls_first.is_some() {
        return Err(without("NULLS FIRST/LAST options"));
    }
    let is_array = ty.element().is_some() && !ty.is_vector();
    match class {
        None if ty == SqlType::Jsonb => Ok(Some(IndexMethod::Gin)),
        None if is_array => Ok(None),
        None => {
            let name = ty.info().sql_name;
            let message =
                format!("data type {name} has no default operator class for access method \"gin\"");
            Err(SqlError::new(SqlState::UndefinedObject, message).with_hint(
                "You must specify an operator class for the index or define a default operator class for the data type.",
            ))
        }
        Some("jsonb_ops") if ty == SqlType::Jsonb => Ok(Some(IndexMethod::Gin)),
        Some("jsonb_path_ops") if ty == SqlType::Jsonb => Ok(Some(IndexMethod::GinPaths)),
        Some("array_ops") if is_array => Ok(None),
        Some(class @ ("jsonb_ops" | "jsonb_path_ops" | "array_ops")) => {
            let name = ty.info().sql_name;
            let message = format!("operator class \"{class}\" does not accept data type {name}");
            Err(SqlError::new(SqlState::DatatypeMismatch, message))
        }
        Some(class) => {
            let message =
                format!("operator class \"{class}\" does not exist for access method \"gin\"");
            Err(SqlError::new(SqlState::UndefinedObject, message))
        }
    }
}

/// The method of an index, by what its columns ask for; a tree has none.
pub fn common_method(methods: &[Option<IndexMethod>]) -> SqlResult<IndexMethod> {
    let mut of_json = methods.iter().flatten();
    let first = match (of_json.next(), methods) {
        (Some(first), _) => *first,
        (None, []) => IndexMethod::Tree,
        (None, _) => IndexMethod::Gin,
    };
    if of_json.all(|method| *method == first) {
        return Ok(first);
    }
    Err(SqlError::unsupported("a GIN index with several operator classes of jsonb"))
}

fn without(what: &str) -> SqlError {
    let message = format!("access method \"gin\" does not support {what}");
    SqlError::new(SqlState::FeatureNotSupported, message)
}
