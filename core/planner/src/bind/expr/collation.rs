//! Collations: name resolution, and the `COLLATE` clauses of definitions.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::ExprBuilder;
use basalt_types::SqlType;
use basalt_types::collation::{Collation, CollationDef, DEFAULT_OID};

use crate::bind::{Binder, CATALOG_SCHEMA};

impl Binder<'_> {
    /// Resolves the name of a collation.
    ///
    /// # Errors
    /// `42704` if there is none.
    pub(in crate::bind) fn collation(&mut self, name: &QualifiedName) -> SqlResult<Collation> {
        let may_be_predefined = name.schema.as_deref().is_none_or(|of| of == CATALOG_SCHEMA);
        if may_be_predefined && let Some(def) = CollationDef::predefined_named(&name.name) {
            let default = self.exprs.locale.collation().filter(|_| def.oid == DEFAULT_OID);
            return Ok(default.unwrap_or_else(|| Collation::intern(def)));
        }
        let catalog = self.context.catalog;
        self.require_schema_usage(name);
        let found = match (name.oid(), &name.schema) {
            (Some(oid), _) => catalog.user_type_by_oid(oid),
            (None, Some(schema)) => catalog.collation(schema, &name.name),
            (None, None) => self.schemas().find_map(|schema| catalog.collation(schema, &name.name)),
        };
        let Some((found, def)) = found.as_ref().and_then(|found| Some((found, found.collation()?)))
        else {
            // These come last, because a user may have defined `en_US` as an ICU collation.
            if may_be_predefined && let Some(def) = CollationDef::libc_named(&name.name) {
                self.check_collation_format(&def)?;
                return Ok(Collation::intern(def));
            }
            let message =
                format!("collation \"{}\" for encoding \"UTF8\" does not exist", name.display());
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        };
        self.access.relations.definitions.push(found.version);
        self.record_reference(name, def.oid);
        Ok(Collation::intern(def.clone()))
    }

    /// Fails with `0A000` if the collation `def` is newer than the format of the cluster.
    pub(in crate::bind) fn check_collation_format(&self, def: &CollationDef) -> SqlResult<()> {
        let feature = format_args!("the libc locale \"{}\"", def.locale);
        self.exprs.cluster_format.check_feature(def.since(), feature)
    }

    /// Returns the type of a column, attribute or domain that is declared as `ty COLLATE name`.
    pub(in crate::bind) fn collated_type(
        &mut self,
        ty: SqlType,
        name: &QualifiedName,
    ) -> SqlResult<SqlType> {
        ExprBuilder::collated_type(ty, self.collation(name)?)
    }
}
