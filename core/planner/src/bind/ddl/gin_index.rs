//! Binding of `CREATE INDEX` with `USING gin`, `gist` or `bloom`, all of which create an
//! [inverted index](basalt_types::inverted).

use basalt_ast::{OrderByExpr, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::CreateIndex;
use basalt_types::SqlType;
use basalt_types::extension::Extension;
use basalt_types::inverted::{InvertedMethod, OperatorClass};

use super::DdlBinder;

/// Fails with 0A000 because the access method called `method` does not support `feature`.
pub(super) fn lacks<T>(method: &str, feature: &str) -> SqlResult<T> {
    let message = format!("access method \"{method}\" does not support {feature}");
    Err(SqlError::new(SqlState::FeatureNotSupported, message))
}

/// Returns the error for a key of type `ty` that names no operator class and has no default one.
fn no_default_class(method: InvertedMethod, ty: SqlType) -> SqlError {
    let name = ty.sql_name();
    if method == InvertedMethod::Gist && (ty.subtype().is_some() || ty == SqlType::Point) {
        return SqlError::unsupported(format_args!("a GiST index on type {name}"));
    }
    missing_default_class(method.name(), ty)
}

/// Returns the 42704 error for a type without a default operator class for the method called
/// `method`.
pub(super) fn missing_default_class(method: &str, ty: SqlType) -> SqlError {
    let name = ty.sql_name();
    let message =
        format!("data type {name} has no default operator class for access method \"{method}\"");
    SqlError::new(SqlState::UndefinedObject, message).with_hint(
        "You must specify an operator class for the index or define a default operator class for the data type.",
    )
}

impl DdlBinder<'_, '_> {
    /// Returns the access method of an inverted index, or `None` for a B-tree.
    ///
    /// # Errors
    /// `0A000` if the method is not supported or does not allow `UNIQUE` or `INCLUDE`, `42704` if
    /// its extension is not installed.
    pub(super) fn index_method(&self, create: &CreateIndex) -> SqlResult<Option<InvertedMethod>> {
        let method = match create.method.as_deref() {
            // Hash and BRIN indexes are built as B-trees, which support the same lookups.
            None | Some("btree" | "hash" | "brin" | "tree") => return Ok(None),
            Some("gin") => InvertedMethod::Gin,
            Some("gist") => InvertedMethod::Gist,
            Some("bloom") if self.exprs.installed.contains(Extension::Bloom) => {
                InvertedMethod::Bloom
            }
            Some("bloom") => {
                let message = "access method \"bloom\" does not exist";
                return Err(SqlError::new(SqlState::UndefinedObject, message));
            }
            Some(other) => {
                return Err(SqlError::unsupported(format_args!(
                    "index method {}",
                    other.to_uppercase()
                )));
            }
        };
        if create.unique {
            return lacks(method.name(), "unique indexes");
        }
        if method != InvertedMethod::Gist && !create.include.is_empty() {
            return lacks(method.name(), "included columns");
        }
        Ok(Some(method))
    }

    /// Returns the operator class for a key of type `ty`, which is the one called `name` or else the
    /// default one.
    ///
    /// # Errors
    /// `42704` if there is no such class, `42804` if it is for another type, `0A000` if a sort order is
    /// specified.
    pub(super) fn inverted_class(
        &self,
        method: InvertedMethod,
        ty: SqlType,
        name: Option<&QualifiedName>,
        key: &OrderByExpr,
    ) -> SqlResult<OperatorClass> {
        if key.sort.is_some() {
            return lacks(method.name(), "ASC/DESC options");
        }
        if key.nulls_first.is_some() {
            return lacks(method.name(), "NULLS FIRST/LAST options");
        }
        let mut classes = OperatorClass::ALL.into_iter().filter(|class| {
            let is_visible = |extension| match name {
                Some(name) => self.is_in_extension(name, extension),
                None => self.exprs.installed.contains(extension),
            };
            class.exists_for(method) && class.extension(method).is_none_or(is_visible)
        });
        let Some(name) = name else {
            let default = classes.find(|class| class.is_default() && class.accepts(ty));
            return default.ok_or_else(|| no_default_class(method, ty));
        };
        match classes.find(|class| class.name(ty, method) == name.name) {
            Some(class) if class.accepts(ty) => Ok(class),
            Some(class) => Err(class.mismatch(ty, method)),
            None => {
                let (name, method) = (name.display(), method.name());
                let message = format!(
                    "operator class \"{name}\" does not exist for access method \"{method}\""
                );
                Err(SqlError::new(SqlState::UndefinedObject, message))
            }
        }
    }
}
