//! Binding of `DROP`. Only names are resolved in the binder. Dependencies between objects are
//! enforced when the ring applies the request.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{DdlRequest, DropRequest, ObjectName};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::object_kind::ObjectKind;

use super::DdlBinder;

impl DdlBinder<'_, '_> {
    pub(super) fn drop_objects(
        &mut self,
        kind: ObjectKind,
        if_exists: bool,
        names: &[QualifiedName],
        cascade: bool,
    ) -> SqlResult<Ddl> {
        let tag = match kind {
            ObjectKind::Table => "DROP TABLE",
            ObjectKind::Index => "DROP INDEX",
            ObjectKind::Schema => "DROP SCHEMA",
            ObjectKind::Sequence => "DROP SEQUENCE",
            ObjectKind::View => "DROP VIEW",
            ObjectKind::MaterializedView => "DROP MATERIALIZED VIEW",
            ObjectKind::Type => "DROP TYPE",
        };
        let mut request = DropRequest { kind, names: Vec::new(), if_exists, cascade };
        let mut notices = Vec::new();
        for name in names {
            let found = match kind {
                ObjectKind::Table
                | ObjectKind::Sequence
                | ObjectKind::View
                | ObjectKind::MaterializedView => self.relation_to_drop(name)?,
                ObjectKind::Index => self.existing_index(name, true)?,
                ObjectKind::Schema => self.schema_to_drop(name)?,
                ObjectKind::Type => None,
            };
            match found {
                Some(found) if !request.names.contains(&found) => request.names.push(found),
                Some(_) => {}
                None => {
                    let error = self.undefined_object(kind, name);
                    if !if_exists {
                        return Err(error);
                    }
                    notices.push(format!("{}, skipping", error.message));
                }
            }
        }
        let request = (!request.names.is_empty()).then_some(DdlRequest::Drop(request));
        Ok(Ddl { request, ..Ddl::no_op(tag, notices) })
    }

    fn undefined_object(&self, kind: ObjectKind, name: &QualifiedName) -> SqlError {
        if let Some(schema) = &name.schema
            && !self.context.catalog.has_schema(schema)
        {
            let message = format!("schema \"{schema}\" does not exist");
            return SqlError::new(SqlState::InvalidSchemaName, message);
        }
        SqlError::new(
            kind.undefined_sqlstate(),
            format!("{} \"{}\" does not exist", kind.noun(), name.display()),
        )
    }

    fn relation_to_drop(&self, name: &QualifiedName) -> SqlResult<Option<ObjectName>> {
        match self.find_relation(name) {
            Some(Relation::Table(table)) => {
                Ok(Some(ObjectName { schema: table.schema.clone(), name: table.name.clone() }))
            }
            Some(Relation::Virtual(table)) => Err(SqlError::new(
                SqlState::InsufficientPrivilege,
                format!("permission denied: \"{}\" is a system catalog", table.name),
            )),
            None => Ok(None),
        }
    }

    fn schema_to_drop(&self, name: &QualifiedName) -> SqlResult<Option<ObjectName>> {
        let exists = self.context.catalog.has_schema(&name.name);
        Ok(exists.then(|| ObjectName { schema: String::new(), name: name.name.clone() }))
    }
}
