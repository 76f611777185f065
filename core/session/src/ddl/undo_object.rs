//! Inverse requests that undo DDL on objects other than tables: renames of types, schemas and enum
//! labels, comments, and replaced view queries.

use basalt_base::{SqlResult, TableId};
use basalt_catalog::ddl::{
    CommentRequest, CommentTarget, CreateViewRequest, DdlRequest, NamespaceAlteration, ObjectName,
    TypeAlteration,
};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::TableRef;

use super::undo_log::{UndoInfo, UndoObjectKind};
use crate::engine::Engine;
use crate::message_loop::Session;

/// A DDL request that undoes a schema change.
#[derive(Debug)]
pub(crate) struct InverseDdl {
    pub kind: UndoObjectKind,
    /// The object's name after the change, which the request uses to find it.
    pub name: ObjectName,
    pub request: DdlRequest,
}

/// Returns whether `request` is a kind of DDL that this module may be able to undo.
pub(crate) fn may_have_inverse(request: &DdlRequest) -> bool {
    match request {
        DdlRequest::CreateView(view) => view.or_replace,
        DdlRequest::CreateFunction { or_replace, .. } => *or_replace,
        DdlRequest::Comment(CommentRequest { on, .. }) => commented_relation(on).is_some(),
        other => inverse_rename(other).is_some(),
    }
}

impl<E: Engine> Session<E> {
    /// Captures how to undo `request`, which is about to be executed. Returns `None` if it cannot
    /// be undone.
    pub(crate) async fn inverse_of(&self, request: &DdlRequest) -> SqlResult<Option<UndoInfo>> {
        Ok(match request {
            DdlRequest::CreateView(new) => {
                let name = ObjectName { schema: new.schema.clone(), name: new.name.clone() };
                match self.oid_of(UndoObjectKind::Relation, &name).await? {
                    None => Some(UndoInfo::New(UndoObjectKind::Relation, name)),
                    Some(oid) => self.engine.definition(TableId(oid)).and_then(|old| {
                        let request = restore_view_request(&old, new)?;
                        Some(UndoInfo::Inverse(
                            InverseDdl { kind: UndoObjectKind::Relation, name, request }.into(),
                        ))
                    }),
                }
            }
            DdlRequest::CreateFunction { def, .. } => {
                let name = ObjectName { schema: def.schema.clone(), name: def.name.clone() };
                let is_new = self.oid_of(UndoObjectKind::Function, &name).await?.is_none();
                is_new.then_some(UndoInfo::New(UndoObjectKind::Function, name))
            }
            DdlRequest::Comment(comment) => {
                self.old_comment(&comment.on).await?.map(|old| UndoInfo::Inverse(old.into()))
            }
            other => inverse_rename(other).map(|inverse| UndoInfo::Inverse(inverse.into())),
        })
    }

    async fn old_comment(&self, on: &CommentTarget) -> SqlResult<Option<InverseDdl>> {
        let Some(name) = commented_relation(on) else { return Ok(None) };
        let Some(oid) = self.oid_of(UndoObjectKind::Relation, name).await? else { return Ok(None) };
        let text = match on {
            CommentTarget::Column { column, .. } => {
                let Some(table) = self.engine.definition(TableId(oid)) else { return Ok(None) };
                table.column(column).and_then(|at| table.columns[usize::from(at)].comment.clone())
            }
            _ => {
                let query = format!("SELECT pg_catalog.obj_description({oid}::oid, 'pg_class')");
                self.query_internal(&query).await?
            }
        };
        let request = DdlRequest::Comment(CommentRequest { on: on.clone(), text });
        Ok(Some(InverseDdl { kind: UndoObjectKind::Relation, name: name.clone(), request }))
    }
}

/// Returns the relation that a relation or column comment belongs to, or `None` for other comments.
fn commented_relation(on: &CommentTarget) -> Option<&ObjectName> {
    match on {
        CommentTarget::Object { kind: ObjectKind::Schema | ObjectKind::Type, .. } => None,
        CommentTarget::Object { name, .. } | CommentTarget::Column { table: name, .. } => {
            Some(name)
        }
        CommentTarget::Constraint { .. } | CommentTarget::Oid { .. } => None,
    }
}

/// Returns the request that undoes `new`, a `CREATE OR REPLACE VIEW`, by restoring the definition
/// `old`. Returns `None` if the new query adds columns, because view columns cannot be dropped.
fn restore_view_request(old: &TableRef, new: &CreateViewRequest) -> Option<DdlRequest> {
    let columns: Vec<_> = old.columns.iter().filter(|column| !column.hidden).cloned().collect();
    let view = old.view().filter(|_| columns.len() == new.columns.len())?.clone();
    Some(DdlRequest::CreateView(CreateViewRequest { columns, view, ..new.clone() }))
}

/// Returns the inverse of a rename or `SET SCHEMA`, or `None` for other requests.
fn inverse_rename(request: &DdlRequest) -> Option<InverseDdl> {
    match request {
        DdlRequest::AlterType { name: old, alteration } => {
            let mut name = old.clone();
            let alteration = match alteration.clone() {
                TypeAlteration::RenameTo(to) => {
                    TypeAlteration::RenameTo(std::mem::replace(&mut name.name, to))
                }
                TypeAlteration::SetSchema(to) => {
                    TypeAlteration::SetSchema(std::mem::replace(&mut name.schema, to))
                }
                TypeAlteration::RenameValue { from, to } => {
                    TypeAlteration::RenameValue { from: to, to: from }
                }
                TypeAlteration::AddValue { .. }
                | TypeAlteration::OwnerTo(_)
                | TypeAlteration::Domain(_) => return None,
            };
            let request = DdlRequest::AlterType { name: name.clone(), alteration };
            Some(InverseDdl { kind: UndoObjectKind::Type, name, request })
        }
        DdlRequest::AlterNamespace { name: old, alteration: NamespaceAlteration::RenameTo(to) } => {
            let alteration = NamespaceAlteration::RenameTo(old.clone());
            let request = DdlRequest::AlterNamespace { name: to.clone(), alteration };
            let name = ObjectName { schema: String::new(), name: to.clone() };
            Some(InverseDdl { kind: UndoObjectKind::Schema, name, request })
        }
        _ => None,
    }
}
