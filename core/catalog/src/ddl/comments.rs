//! `COMMENT ON`: descriptions attached to catalog objects.
//!
//! A column's comment is stored in the column's definition, because columns are renumbered when one
//! is dropped. All other comments are keyed by system catalog and object OID, as in
//! `pg_description`. The catalog is part of the key because a constraint and its index share an
//! OID.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{SqlError, SqlResult, SqlState, UserId, Wire, wire_struct};
use basalt_types::object_kind::ObjectKind;
use basalt_types::privilege::RoleAttribute;
use basalt_types::schema::TableDef;

use super::resolve::undefined_table_column;
use super::{ObjectName, Relation, Resolver, SchemaOp};
use crate::access::denied;
use crate::catalog::{Access, relation_kind_name};

/// The OID of `pg_class`. This and the following constants identify PostgreSQL's system catalogs.
pub const PG_CLASS: u32 = 1_259;
pub const PG_CONSTRAINT: u32 = 2_606;
pub const PG_NAMESPACE: u32 = 2_615;
pub const PG_TYPE: u32 = 1_247;
pub const PG_TRIGGER: u32 = 2_620;
pub const PG_POLICY: u32 = 3_256;
pub const PG_PROC: u32 = 1_255;
pub const PG_PUBLICATION: u32 = 6_104;
pub const PG_SUBSCRIPTION: u32 = 6_100;
pub const PG_EXTENSION: u32 = 3_079;
pub const PG_COLLATION: u32 = 3_456;
pub const PG_EVENT_TRIGGER: u32 = 3_466;
/// The OID of `pg_authid`. It and `pg_database` are shared catalogs, so comments on their objects
/// appear in `pg_shdescription`.
pub const PG_AUTHID: u32 = 1_260;
pub const PG_DATABASE: u32 = 1_262;

/// A `COMMENT ON` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommentRequest {
    pub on: CommentTarget,
    /// The new comment, or `None` to remove the comment.
    pub text: Option<String>,
}

/// The object that a `COMMENT ON` statement refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommentTarget {
    Object {
        kind: ObjectKind,
        name: ObjectName,
    },
    Column {
        table: ObjectName,
        column: String,
    },
    Constraint {
        table: ObjectName,
        constraint: String,
    },
    /// A function, role or extension, identified by system catalog and OID.
    Oid {
        class: u32,
        oid: u32,
    },
}

/// A resolved comment change for any object other than a column. A `text` of `None` removes the
/// comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comment {
    /// The OID of the system catalog that contains the object.
    pub class: u32,
    pub oid: u32,
    pub text: Option<String>,
}

/// All comments except column comments, keyed by system catalog OID and object OID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comments(imbl::OrdMap<(u32, u32), String>);

impl Comments {
    /// Returns whether all databases share the objects of the system catalog `class`.
    pub fn is_shared(class: u32) -> bool {
        matches!(class, PG_AUTHID | PG_DATABASE)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, class: u32, oid: u32) -> Option<&str> {
        self.0.get(&(class, oid)).map(String::as_str)
    }

    /// Iterates over all comments as (system catalog OID, object OID, text).
    pub fn iter(&self) -> impl Iterator<Item = (u32, u32, &str)> {
        self.0.iter().map(|((class, oid), text)| (*class, *oid, text.as_str()))
    }

    pub(crate) fn put(&mut self, comment: &Comment) {
        let key = (comment.class, comment.oid);
        match &comment.text {
            Some(text) => self.0.insert(key, text.clone()),
            None => self.0.remove(&key),
        };
    }

    /// Removes the comment on a dropped object.
    pub(crate) fn remove(&mut self, class: u32, oid: u32) {
        self.0.remove(&(class, oid));
    }

    /// Removes the comments on a table, its indexes and its constraints that exist in the `old`
    /// definition but not in `new`. `new` is `None` if the table was dropped.
    pub(crate) fn remove_obsolete(&mut self, old: &TableDef, new: Option<&TableDef>) {
        if self.0.is_empty() {
            return;
        }
        let retained: BTreeSet<(u32, u32)> = new.into_iter().flat_map(comment_keys).collect();
        for obsolete in comment_keys(old).filter(|part| !retained.contains(part)) {
            self.0.remove(&obsolete);
        }
    }
}

/// Returns the comment keys of a table, its row type, its indexes and its constraints.
fn comment_keys(table: &TableDef) -> impl Iterator<Item = (u32, u32)> {
    let keys =
        std::iter::once(table.primary_key_id).chain(table.declared_indexes().iter().map(|i| i.id));
    let keys = keys.flat_map(|index| [(PG_CLASS, index.0), (PG_CONSTRAINT, index.0)]);
    let checks = table.constraints.checks.iter().map(|check| check.id);
    let constraints = checks.chain(table.constraints.foreign_keys.iter().map(|key| key.id));
    [(PG_CLASS, table.id.0), (PG_TYPE, table.id.0)]
        .into_iter()
        .chain(keys)
        .chain(table.constraints.triggers.iter().map(|trigger| (PG_TRIGGER, trigger.oid)))
        .chain(table.security.policies.iter().map(|policy| (PG_POLICY, policy.oid)))
        .chain(constraints.map(|id| (PG_CONSTRAINT, id.0)))
}

impl Resolver<'_> {
    pub(super) fn comment(&mut self, request: &CommentRequest) -> SqlResult<Option<SchemaOp>> {
        // An empty comment removes the comment, as in PostgreSQL.
        let text = request.text.clone().filter(|text| !text.is_empty());
        let (class, oid) = match &request.on {
            CommentTarget::Object { kind, name } => self.resolve_object_address(*kind, name)?,
            CommentTarget::Column { table, column } => {
                let mut table = self.table_to_alter(&table.schema, &table.name)?;
                let position =
                    table.column(column).ok_or_else(|| undefined_table_column(column, &table))?;
                table.columns[usize::from(position)].comment = text;
                return Ok(Some(SchemaOp::AlterTable(Arc::new(table))));
            }
            CommentTarget::Constraint { table, constraint } => {
                let table = self.table_to_alter(&table.schema, &table.name)?;
                (PG_CONSTRAINT, constraint_oid(&table, constraint)?)
            }
            CommentTarget::Oid { class, oid } => {
                self.check_may_comment(*class, *oid)?;
                (*class, *oid)
            }
        };
        Ok(Some(SchemaOp::PutComment(Comment { class, oid, text })))
    }

    /// Checks that the user may comment on the object `oid` of the system catalog `class`.
    fn check_may_comment(&self, class: u32, oid: u32) -> SqlResult<()> {
        let (catalog, user) = (self.catalog, self.requester);
        let message = match class {
            _ if catalog.is_superuser(user) => return Ok(()),
            PG_COLLATION => match catalog.types.by_oid(oid) {
                Some(def) => return catalog.check(user, Access::OwnType(def)),
                None => "must be owner of a predefined collation".to_owned(),
            },
            PG_PROC => {
                let def = catalog.functions.by_oid(oid);
                return catalog
                    .check(user, def.map_or(Access::Administer, |f| Access::OwnFunction(f)));
            }
            PG_EXTENSION => match catalog.extensions.iter().find(|def| def.oid == oid) {
                Some(def) if catalog.rights(user).includes(def.owner) => return Ok(()),
                Some(def) => format!("must be owner of extension {}", def.extension.name()),
                None => return catalog.check(user, Access::CreateNamespace),
            },
            PG_AUTHID if catalog.is_superuser(UserId(oid)) => "must be superuser".to_owned(),
            PG_AUTHID if catalog.users.has(user, RoleAttribute::CreateRole) => return Ok(()),
            PG_AUTHID => "must have CREATEROLE privilege".to_owned(),
            _ => "must be superuser".to_owned(),
        };
        Err(denied(message))
    }

    /// Resolves an object name to its system catalog OID and object OID, and checks that the user
    /// may alter the object.
    fn resolve_object_address(&self, kind: ObjectKind, name: &ObjectName) -> SqlResult<(u32, u32)> {
        let catalog = self.catalog;
        let undefined = || {
            let message = format!("{} \"{}\" does not exist", kind.noun(), name.name);
            SqlError::new(kind.undefined_sqlstate(), message)
        };
        match kind {
            ObjectKind::Schema => {
                let namespace = catalog.namespaces.require(&name.name)?;
                catalog.check(self.requester, Access::OwnSchema(namespace))?;
                Ok((PG_NAMESPACE, namespace.id.0))
            }
            // The row type of a relation has the relation's OID.
            ObjectKind::Type if catalog.tables.by_name(&name.schema, &name.name).is_some() => {
                Ok((PG_TYPE, self.table_to_alter(&name.schema, &name.name)?.id.0))
            }
            ObjectKind::Type => {
                let def = catalog.types.get(&name.schema, &name.name).ok_or_else(undefined)?;
                catalog.check(self.requester, Access::OwnType(def))?;
                Ok((PG_TYPE, def.oid()))
            }
            _ => match catalog.tables.relation(&name.schema, &name.name) {
                Some(Relation::Index(table, index)) if kind == ObjectKind::Index => {
                    let table = catalog.by_id(table).ok_or_else(undefined)?;
                    self.check_index_owner(table, &name.name)?;
                    Ok((PG_CLASS, index.0))
                }
                Some(Relation::Table(_)) if kind != ObjectKind::Index => {
                    let table = self.table_to_alter(&name.schema, &name.name)?;
                    if relation_kind_name(&table) != kind.noun() {
                        return Err(wrong_kind(kind, &name.name));
                    }
                    Ok((PG_CLASS, table.id.0))
                }
                Some(_) => Err(wrong_kind(kind, &name.name)),
                None => Err(undefined()),
            },
        }
    }
}

fn constraint_oid(table: &TableDef, name: &str) -> SqlResult<u32> {
    let constraints = &table.constraints;
    let checks = constraints.checks.iter().map(|check| (&check.name, check.id.0));
    let keys = constraints.foreign_keys.iter().map(|key| (&key.name, key.id.0));
    let unique = table.indexes.iter().filter(|index| index.is_constraint);
    let unique = unique.map(|index| (&index.name, index.id.0));
    let primary =
        table.has_primary_key().then_some((&table.primary_key_name, table.primary_key_id.0));
    let found = checks.chain(keys).chain(unique).chain(primary).find(|(known, _)| *known == name);
    found.map(|(_, oid)| oid).ok_or_else(|| {
        let message = format!("constraint \"{name}\" for table \"{}\" does not exist", table.name);
        SqlError::new(SqlState::UndefinedObject, message)
    })
}

fn wrong_kind(kind: ObjectKind, name: &str) -> SqlError {
    let article = if kind == ObjectKind::Index { "an" } else { "a" };
    let message = format!("\"{name}\" is not {article} {}", kind.noun());
    SqlError::new(SqlState::WrongObjectType, message)
}

impl Wire for Comments {
    fn write(&self, w: &mut Writer) {
        w.varint(self.0.len() as u64);
        for (class, oid, text) in self.iter() {
            class.write(w);
            oid.write(w);
            text.to_owned().write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let one = |r: &mut Reader| {
            let (class, oid) = Wire::read(r)?;
            Ok(((class, r.relocate(oid)), r.string()?))
        };
        Ok(Comments(r.list(one)?.into_iter().collect()))
    }
}

impl Wire for CommentTarget {
    fn write(&self, w: &mut Writer) {
        match self {
            CommentTarget::Object { kind, name } => {
                w.u8(0);
                kind.write(w);
                name.write(w);
            }
            CommentTarget::Column { table, column } => {
                w.u8(1);
                table.write(w);
                column.write(w);
            }
            CommentTarget::Constraint { table, constraint } => {
                w.u8(2);
                table.write(w);
                constraint.write(w);
            }
            CommentTarget::Oid { class, oid } => {
                w.u8(3);
                class.write(w);
                oid.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => CommentTarget::Object { kind: Wire::read(r)?, name: Wire::read(r)? },
            1 => CommentTarget::Column { table: Wire::read(r)?, column: Wire::read(r)? },
            2 => CommentTarget::Constraint { table: Wire::read(r)?, constraint: Wire::read(r)? },
            3 => CommentTarget::Oid { class: Wire::read(r)?, oid: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

wire_struct!(CommentRequest { on, text });
wire_struct!(Comment { class, oid, text });
