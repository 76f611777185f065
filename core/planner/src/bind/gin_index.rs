//! Binding of `CREATE INDEX … USING gin` and `USING gist`, both of which create an
//! [inverted index](basalt_types::inverted).

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::identifiers::QualifiedName;
use basalt_types::SqlType;
use basalt_types::inverted::OperatorClass;
use sqlparser::ast::{CreateIndex, OrderByOptions};

use super::Binder;

/// The access method that a statement names for an inverted index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum InvertedMethod {
    Gin,
    Gist,
}

impl InvertedMethod {
    pub fn is_gist(self) -> bool {
        self == InvertedMethod::Gist
    }

    fn name(self) -> &'static str {
        if self.is_gist() { "gist" } else { "gin" }
    }

    fn lacks<T>(self, feature: &str) -> SqlResult<T> {
        let message = format!("access method \"{}\" does not support {feature}", self.name());
        Err(SqlError::new(SqlState::FeatureNotSupported, message))
    }

    /// Rejects `UNIQUE`, and `INCLUDE` for GIN, with PostgreSQL's `0A000` errors.
    pub fn check_clauses(self, create: &CreateIndex) -> SqlResult<InvertedMethod> {
        match self {
            _ if create.unique => self.lacks("unique indexes"),
            InvertedMethod::Gin if !create.include.is_empty() => self.lacks("included columns"),
            _ => Ok(self),
        }
    }

    /// Returns the error for a key of type `ty` that names no operator class and has no default one.
    fn no_default_class(self, ty: SqlType) -> SqlError {
        let name = ty.info().sql_name;
        if self.is_gist() && (ty.subtype().is_some() || ty == SqlType::Point) {
            return SqlError::unsupported(format_args!("a GiST index on type {name}"));
        }
        let method = self.name();
        let message = format!(
            "data type {name} has no default operator class for access method \"{method}\""
        );
        SqlError::new(SqlState::UndefinedObject, message).with_hint(
            "You must specify an operator class for the index or define a default operator class for the data type.",
        )
    }
}

impl Binder<'_> {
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
        options: &OrderByOptions,
    ) -> SqlResult<OperatorClass> {
        if options.sort.is_some() {
            return method.lacks("ASC/DESC options");
        }
        if options.nulls_first.is_some() {
            return method.lacks("NULLS FIRST/LAST options");
        }
        let is_gist = method.is_gist();
        let mut classes = OperatorClass::ALL.into_iter().filter(|class| {
            let is_visible = |extension| match name {
                Some(name) => self.is_in_extension(name, extension),
                None => self.exprs.installed.contains(extension),
            };
            (!is_gist || class.has_gist_form()) && class.extension(is_gist).is_none_or(is_visible)
        });
        let Some(name) = name else {
            let default = classes.find(|class| class.is_default() && class.accepts(ty));
            return default.ok_or_else(|| method.no_default_class(ty));
        };
        match classes.find(|class| class.name(ty, is_gist) == name.name) {
            Some(class) if class.accepts(ty) => Ok(class),
            Some(class) => Err(class.mismatch(ty, is_gist)),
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
