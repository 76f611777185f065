//! Binding of `CREATE INDEX` with the access methods, such as `gin` and `gist`, that create an
//! [inverted index](basalt_types::inverted).

use basalt_ast::{OrderByExpr, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::{CreateIndex, StorageParameter};
use basalt_types::SqlType;
use basalt_types::index_options::RelationOption;
use basalt_types::inverted::{InvertedMethod, OperatorClass};
use basalt_types::schema::TableDef;

use super::DdlBinder;

/// Fails with 0A000 because the access method called `method` does not support `feature`.
pub(super) fn lacks<T>(method: &str, feature: &str) -> SqlResult<T> {
    let message = format!("access method \"{method}\" does not support {feature}");
    Err(SqlError::new(SqlState::FeatureNotSupported, message))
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

/// Returns the notices for an index of `table` that cannot serve the operators of its `classes`.
pub(super) fn unserved_notices(
    table: &TableDef,
    classes: &[OperatorClass],
    method: InvertedMethod,
) -> Vec<String> {
    // Beside other columns, a scalar is declared for its equality, as in `(room, during)`.
    // A bloom index has no other operator.
    let is_scalar = |class: &OperatorClass| *class == OperatorClass::Scalar;
    if method != InvertedMethod::Bloom && classes.iter().all(is_scalar) {
        let method = method.name();
        return vec![format!(
            "a {method} index on scalars does not speed up operators other than ="
        )];
    }
    classes.iter().filter_map(|class| unserved_notice(table, *class, method)).collect()
}

fn unserved_notice(
    table: &TableDef,
    class: OperatorClass,
    method: InvertedMethod,
) -> Option<String> {
    let (def, name) = (class.definition()?, class.declaration(method)?.name);
    let on_disk =
        (class.metric().is_some() && table.is_cold()).then_some("searches in a cold table");
    let operators = def.unserved.or(on_disk)?;
    Some(format!("an index with operator class \"{name}\" does not speed up {operators}"))
}

impl DdlBinder<'_, '_> {
    /// Checks that the cluster's format has `class`, and returns the `parameter` that is given for
    /// it.
    ///
    /// # Errors
    /// `22023` unless the class has such a parameter, and `0A000` if the format is too old.
    pub(super) fn class_parameter(
        &self,
        class: Option<(OperatorClass, InvertedMethod)>,
        parameter: Option<&StorageParameter>,
    ) -> SqlResult<Option<RelationOption>> {
        let Some((name, value)) = parameter.cloned() else { return Ok(None) };
        let known = class.and_then(|(class, method)| class.parameter(method)).ok_or_else(|| {
            SqlError::new(SqlState::InvalidParameterValue, "operator class has no options")
        })?;
        let parameter = RelationOption { name, value };
        parameter.check_for_class(known).map(|()| Some(parameter))
    }

    /// Returns the access method of an inverted index, or `None` for a B-tree.
    ///
    /// # Errors
    /// `0A000` if the method is not supported or does not allow `UNIQUE` or `INCLUDE`, `42704` if
    /// its extension is not installed.
    pub(super) fn index_method(&self, create: &CreateIndex) -> SqlResult<Option<InvertedMethod>> {
        // Hash and BRIN indexes are built as B-trees, which support the same lookups.
        let name = create.method.as_deref().unwrap_or("btree");
        if matches!(name, "btree" | "hash" | "brin" | "tree") {
            return Ok(None);
        }
        let Some(method) = InvertedMethod::ALL.into_iter().find(|method| method.name() == name)
        else {
            return Err(SqlError::unsupported(format_args!(
                "index method {}",
                name.to_uppercase()
            )));
        };
        if !self.exprs.installed.provides(method.oid()) {
            let message = format!("access method \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        }
        if create.columns.len() > 1 && !method.is_multicolumn() {
            return lacks(name, "multicolumn indexes");
        }
        if create.unique {
            return lacks(method.name(), "unique indexes");
        }
        if !matches!(method, InvertedMethod::Gist | InvertedMethod::SpGist)
            && !create.include.is_empty()
        {
            return lacks(method.name(), "included columns");
        }
        Ok(Some(method))
    }

    /// Returns the operator class for a key of type `ty`, which is the one called `name` or else
    /// the default one.
    ///
    /// # Errors
    /// `42704` if there is no such class, `42804` if it is for another type, `0A000` if a sort
    /// order is specified.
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
        let mut classes = OperatorClass::all().filter(|class| {
            let is_visible = |extension| match name {
                Some(name) => self.is_in_extension(name, extension),
                None => self.exprs.installed.contains(extension),
            };
            class.exists_for(method) && class.extension(method).is_none_or(is_visible)
        });
        let Some(name) = name else {
            let default = classes.find(|class| class.is_default(method) && class.accepts(ty));
            return default.ok_or_else(|| missing_default_class(method.name(), ty));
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
