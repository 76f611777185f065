//! Checks of the literals of OID alias types, such as `'t'::regclass`, in a new stored definition.
//!
//! PostgreSQL resolves such a literal once. Basalt [stores the OID](crate::bind::resolved_tree) if
//! it can, and otherwise looks the name up at each use. A name may stay only if it cannot come to
//! mean another object: that of a built-in object, or one that the catalog rewrites at a rename.

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::namespaces::PUBLIC_NAMESPACE;
use basalt_parser::parse_name;
use basalt_types::{SqlType, array_text, stored_name};

use crate::bind::{Binder, is_temporary};

/// The form in which the catalog stores a definition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::bind) enum StoredAs {
    Tree,
    /// An encoded expression, as for a `CHECK` constraint.
    Expression,
}

impl Binder<'_> {
    /// Checks the literals that this binder has tracked.
    ///
    /// # Errors
    /// The input error of a name that does not exist, or `0A000` for a role and for a name that
    /// would not follow a rename.
    pub(in crate::bind) fn check_object_literals(&self, form: StoredAs) -> SqlResult<()> {
        for literal in self.exprs.tracked_literals() {
            let (text, Some(ty)) = (&literal.text, literal.object_type) else { continue };
            let Some(element) = ty.element() else {
                self.check_single_name(text, ty, form)?;
                continue;
            };
            let (dimensions, names) = array_text::split(text)?;
            let has_oids = form == StoredAs::Tree && dimensions.len() == 1;
            for name in names.iter().flatten() {
                let is_replaced = has_oids && self.literal_object(name, element).is_some();
                if self.can_be_renamed(name, element)? && !is_replaced {
                    let feature = format!("storing the name \"{name}\" in an array constant");
                    return Err(SqlError::unsupported(feature)
                        .with_hint("Use an ARRAY constructor with a cast for each name."));
                }
            }
        }
        Ok(())
    }

    fn check_single_name(&self, name: &str, ty: SqlType, form: StoredAs) -> SqlResult<()> {
        if ty == SqlType::Regrole {
            let message = "constant of the type regrole cannot be used here";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let is_array_type = ty == SqlType::Regtype && name.trim_end().ends_with(']');
        if self.can_be_renamed(name, ty)? && is_array_type && form == StoredAs::Expression {
            let feature = format!("naming the array type {name} in a constraint");
            return Err(SqlError::unsupported(feature));
        }
        Ok(())
    }

    /// Returns whether `name`, as input of the OID alias type `ty`, is that of a role or of an
    /// existing user-defined object. Fails if the name is invalid.
    fn can_be_renamed(&self, name: &str, ty: SqlType) -> SqlResult<bool> {
        if name == "-" || stored_name::literal_oid(name).is_some() {
            return Ok(false);
        }
        let is_new_table = || {
            matches!(ty, SqlType::Regclass | SqlType::Regtype)
                && parse_name(name).is_ok_and(|name| Some(name.name) == self.new_table)
        };
        match self.named_object(name, ty) {
            Some(Ok(oid)) => Ok(ty == SqlType::Regrole || oid >= TableId::FIRST_USER.0),
            // A dump creates its indexes after the definitions that name them.
            Some(Err(error)) if self.context.checks_function_bodies && !is_new_table() => {
                Err(error)
            }
            _ => Ok(false),
        }
    }

    /// Returns the OID of the user-defined relation, type, function or schema that `name` means as
    /// input of the OID alias type `ty`. Returns `None` for any other object, including an index.
    pub(in crate::bind) fn literal_object(&self, name: &str, ty: SqlType) -> Option<u32> {
        let catalog = self.context.catalog;
        let oid = match name.parse() {
            Ok(oid) => oid,
            // The input function also accepts names that a statement would have to quote.
            Err(_) => match parse_name(name).ok().filter(|_| ty == SqlType::Regclass) {
                Some(parsed) => self.find_relation(&parsed)?.id().0,
                None => self.named_object(name, ty)?.ok()?,
            },
        };
        let is_table = || catalog.table(TableId(oid)).is_some();
        let exists = match ty {
            SqlType::Regclass => is_table(),
            SqlType::Regtype => {
                catalog.user_type_by_oid(oid).is_some_and(|def| def.oid() == oid) || is_table()
            }
            SqlType::Regproc | SqlType::Regprocedure => catalog.function_by_oid(oid).is_some(),
            // No dependency may prevent dropping a temporary schema when its session ends.
            SqlType::Regnamespace => !is_temporary(name.trim().trim_matches('"')),
            _ => false,
        };
        let is_public = ty == SqlType::Regnamespace && oid == PUBLIC_NAMESPACE.0;
        (exists && (oid >= TableId::FIRST_USER.0 || is_public)).then_some(oid)
    }

    /// Resolves `name` as input of the OID alias type `ty`. Returns `None` if the catalog cannot.
    pub(super) fn named_object(&self, name: &str, ty: SqlType) -> Option<SqlResult<u32>> {
        let path: Vec<String> = self.schemas().map(str::to_owned).collect();
        self.context.catalog.object_oid(ty, name, &path)
    }
}
