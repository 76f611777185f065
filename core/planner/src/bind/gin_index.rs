//! Validation of `CREATE INDEX … USING gin` on `jsonb` and array columns.
//!
//! A definition that PostgreSQL accepts is recorded in the catalog, so that migrations and dumps
//! work. Queries never use the index and scan the table instead.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::SqlType;
use basalt_types::schema::IndexMethod;
use sqlparser::ast::{CreateIndex, OrderByOptions};

/// The notice sent to a client that creates a GIN index.
pub const UNUSED_NOTICE: &str = "queries do not use GIN indexes yet";

/// Rejects `UNIQUE` and `INCLUDE` on a GIN index with PostgreSQL's `0A000` errors.
pub fn reject_unsupported_clauses(create: &CreateIndex) -> SqlResult<()> {
    if create.unique {
        return Err(gin_unsupported("unique indexes"));
    }
    if create.include.is_empty() { Ok(()) } else { Err(gin_unsupported("included columns")) }
}

/// Returns the index method for a GIN key of type `ty` with operator class `class`. Each `jsonb`
/// operator class has its own method. Returns `None` for an array key, which works with either one.
///
/// # Errors
/// `42704` if GIN has no such operator class or no default one for the type, `42804` if the class
/// is for another type, `0A000` if a sort order is specified.
pub fn method(
    ty: SqlType,
    class: Option<&str>,
    options: &OrderByOptions,
) -> SqlResult<Option<IndexMethod>> {
    if options.sort.is_some() {
        return Err(gin_unsupported("ASC/DESC options"));
    }
    if options.nulls_first.is_some() {
        return Err(gin_unsupported("NULLS FIRST/LAST options"));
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

/// Returns the method of an index from the results of [`method`] for its keys. An empty list means
/// a B-tree. Returns `0A000` if the keys use different `jsonb` operator classes.
pub fn common_method(methods: &[Option<IndexMethod>]) -> SqlResult<IndexMethod> {
    let mut jsonb_methods = methods.iter().flatten();
    let first = match (jsonb_methods.next(), methods) {
        (Some(first), _) => *first,
        (None, []) => IndexMethod::Tree,
        (None, _) => IndexMethod::Gin,
    };
    if jsonb_methods.all(|method| *method == first) {
        return Ok(first);
    }
    Err(SqlError::unsupported("a GIN index with several operator classes of jsonb"))
}

fn gin_unsupported(feature: &str) -> SqlError {
    let message = format!("access method \"gin\" does not support {feature}");
    SqlError::new(SqlState::FeatureNotSupported, message)
}
