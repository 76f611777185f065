//! Binding of `COMMENT ON`: resolves the name of the commented object.

use basalt_ast::QualifiedName;
use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{
    CommentRequest, CommentTarget, DatabaseAction, DatabaseRequest, DdlRequest, ObjectName,
    PG_AUTHID, PG_COLLATION, PG_EXTENSION, PG_PROC,
};
use basalt_parser::{CommentOn, CommentStmt, RoleName};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::object_kind::ObjectKind;

use super::DdlBinder;

impl DdlBinder<'_, '_> {
    pub(super) fn comment(&mut self, stmt: &CommentStmt) -> SqlResult<Ddl> {
        let on = match &stmt.on {
            CommentOn::Trigger { trigger, table } => {
                let table = self.comment_target(ObjectKind::Table, table)?;
                let change = basalt_catalog::ddl::TriggerChange::Comment {
                    name: trigger.clone(),
                    text: stmt.text.clone(),
                };
                return Ok(Ddl::new("COMMENT", DdlRequest::Trigger { table, change }));
            }
            CommentOn::Policy { policy, table } => {
                let table = self.comment_target(ObjectKind::Table, table)?;
                let change = basalt_catalog::ddl::PolicyChange::Comment(stmt.text.clone());
                let request = DdlRequest::Policy { table, name: policy.clone(), change };
                return Ok(Ddl::new("COMMENT", request));
            }
            CommentOn::Object(kind, name) => {
                CommentTarget::Object { kind: *kind, name: self.comment_target(*kind, name)? }
            }
            CommentOn::Column(column) => {
                let mut name = QualifiedName::plain(&column.table);
                name.schema.clone_from(&column.schema);
                if self.find_relation(&name).is_none()
                    && self.find_type(&name).is_some_and(|def| def.relation_oid().is_some())
                {
                    let feature = "a comment on an attribute of a composite type";
                    return Err(SqlError::unsupported(feature));
                }
                CommentTarget::Column {
                    table: self.comment_target(ObjectKind::Table, &name)?,
                    column: column.column.clone(),
                }
            }
            CommentOn::Constraint { constraint, table } => CommentTarget::Constraint {
                table: self.comment_target(ObjectKind::Table, table)?,
                constraint: constraint.clone(),
            },
            CommentOn::Function(function) => {
                let (oids, _) = self.functions_named(
                    std::slice::from_ref(function),
                    false,
                    basalt_parser::RoutineKind::Routine,
                )?;
                CommentTarget::Oid { class: PG_PROC, oid: oids.first().copied().unwrap_or(0) }
            }
            CommentOn::Collation(name) => {
                CommentTarget::Oid { class: PG_COLLATION, oid: self.collation(name)?.def().oid }
            }
            CommentOn::Role(name) => {
                let role = self.role(&RoleName::Named(name.clone()))?;
                CommentTarget::Oid { class: PG_AUTHID, oid: role.0 }
            }
            CommentOn::Extension(name) => {
                CommentTarget::Oid { class: PG_EXTENSION, oid: self.extension_oid(name)? }
            }
            CommentOn::Database(name) => {
                let action = DatabaseAction::Comment(stmt.text.clone());
                let request = DatabaseRequest { name: name.clone(), action };
                return Ok(Ddl::new("COMMENT", DdlRequest::Database(request)));
            }
        };
        let request = CommentRequest { on, text: stmt.text.clone() };
        Ok(Ddl::new("COMMENT", DdlRequest::Comment(request)))
    }

    fn comment_target(&mut self, kind: ObjectKind, name: &QualifiedName) -> SqlResult<ObjectName> {
        match kind {
            ObjectKind::Schema => Ok(ObjectName { schema: String::new(), name: name.name.clone() }),
            ObjectKind::Type => match (self.existing_type(name), self.find_relation(name)) {
                (Err(_), Some(Relation::Table(table))) if table.sequence().is_none() => {
                    let feature = "a comment on the row type of a relation";
                    self.exprs.cluster_format.check_feature(FormatVersion(5), feature)?;
                    Ok(ObjectName { schema: table.schema.clone(), name: table.name.clone() })
                }
                (found, _) => found,
            },
            ObjectKind::Index => self.existing_index(name, false)?.ok_or_else(|| {
                let message = format!("relation \"{}\" does not exist", name.display());
                SqlError::new(SqlState::UndefinedTable, message)
            }),
            _ => match self.relation(name)? {
                Relation::Table(table) => {
                    Ok(ObjectName { schema: table.schema.clone(), name: table.name.clone() })
                }
                Relation::Virtual(table) => {
                    let message =
                        format!("permission denied: \"{}\" is a system catalog", table.name);
                    Err(SqlError::new(SqlState::InsufficientPrivilege, message))
                }
            },
        }
    }
}
