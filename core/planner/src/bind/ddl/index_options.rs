//! Binding of the [options](basalt_types::index_options) of `CREATE INDEX`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::{CreateIndex, StorageParameter};
use basalt_types::SqlType;
use basalt_types::index_options::{RelationOption, TreeClass, TreeMethod, check_parameters};

use super::gin_index::{lacks, missing_default_class};

/// Returns the method to record for the index that `create` defines, if it is built as a B-tree.
///
/// Picodata has unique and multicolumn hash indexes, which PostgreSQL could not restore. They are
/// recorded as B-trees.
///
/// # Errors
/// `0A000` if the method does not support a clause of the statement.
pub(super) fn tree_method(create: &CreateIndex) -> SqlResult<TreeMethod> {
    let method = match create.method.as_deref() {
        Some("hash") if !create.unique && create.columns.len() == 1 => TreeMethod::Hash,
        Some("brin") => TreeMethod::Brin,
        _ => return Ok(TreeMethod::Btree),
    };
    let orders = || create.columns.iter().map(|column| &column.key);
    let feature = if create.unique {
        "unique indexes"
    } else if !create.include.is_empty() {
        "included columns"
    } else if orders().any(|order| order.sort.is_some()) {
        "ASC/DESC options"
    } else if orders().any(|order| order.nulls_first.is_some()) {
        "NULLS FIRST/LAST options"
    } else {
        return Ok(method);
    };
    lacks(method.name(), feature)
}

/// Returns the OID of the operator class `name` for a key of type `ty`, or 0 if it is the default.
///
/// # Errors
/// `42704` if there is no such class, `42804` if it is for another type, and `0A000` for a name
/// that may be one of PostgreSQL's further classes.
pub(super) fn tree_class(method: TreeMethod, ty: SqlType, name: Option<&str>) -> SqlResult<u32> {
    let default = TreeClass::default_for(method, ty);
    let Some(name) = name else {
        return match default {
            None if method != TreeMethod::Btree => Err(missing_default_class(method.name(), ty)),
            _ => Ok(0),
        };
    };
    match TreeClass::by_name(method, name) {
        class @ Some(_) if class == default => Ok(0),
        Some(class) if class.accepts(ty) => Ok(class.oid),
        Some(_) => {
            let ty = ty.sql_name();
            let message = format!("operator class \"{name}\" does not accept data type {ty}");
            Err(SqlError::new(SqlState::DatatypeMismatch, message))
        }
        None if name.ends_with("_ops") => {
            Err(SqlError::unsupported(format_args!("operator class \"{name}\" here")))
        }
        None => {
            let method = method.name();
            let message =
                format!("operator class \"{name}\" does not exist for access method \"{method}\"");
            Err(SqlError::new(SqlState::UndefinedObject, message))
        }
    }
}

/// Returns the notice for an index on columns of these `types` if the B-tree that stands in for its
/// `method` cannot serve their operators.
pub(super) fn unserved_notice(method: TreeMethod, types: &[SqlType]) -> Option<String> {
    (method == TreeMethod::Brin && types.iter().any(|ty| ty.subtype().is_some()))
        .then(|| "a brin index on ranges does not speed up overlap or containment".to_owned())
}

/// Returns the storage parameters in `WITH (…)`. Fails with 22023 unless they are valid for the
/// access method called `method`.
pub(super) fn parameters(
    with: &[StorageParameter],
    method: &str,
) -> SqlResult<Vec<RelationOption>> {
    let parameter = |(name, value)| RelationOption { name, value };
    let parameters: Vec<RelationOption> = with.iter().cloned().map(parameter).collect();
    check_parameters(&parameters, method).map(|()| parameters)
}
