//! Access control lists (ACLs).
//!
//! An ACL has one item per pair of grantee and grantor. An object has no stored ACL until its
//! privileges first change, and until then has the default one of its kind. An owner's privileges
//! are an ordinary item that can be revoked, but an owner always has all grant options.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    DatabaseId, NamespaceId, SqlError, SqlResult, SqlState, TableId, UserId, Wire, wire_struct,
};
use basalt_types::function_def::FunctionDef;
use basalt_types::privilege::{AclKind, GrantAction, Privileges};
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::user_type::TypeDef;
use imbl::OrdMap;

use super::errors::invalid_grant;
use crate::catalog::Catalog;
use crate::databases::{DatabaseDef, Databases};
use crate::ddl::Namespace;
use crate::ddl::namespaces::PUBLIC_NAMESPACE;
use crate::roles::{ADMIN, DATABASE_OWNER, PUBLIC};

/// The privileges that one role has granted to another on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclItem {
    /// The role that holds the privileges, or [`PUBLIC`].
    pub grantee: UserId,
    pub grantor: UserId,
    /// The privileges. Never empty in an ACL.
    pub privileges: Privileges,
    /// The subset of `privileges` that the grantee may grant to others.
    pub grantable: Privileges,
}

/// The items of an access control list, in the order in which they were added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl {
    pub items: Vec<AclItem>,
}

/// The key under which an ACL is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AclObject {
    Database(DatabaseId),
    Schema(NamespaceId),
    Relation(TableId),
    /// A column, by its [identifier](TableDef::column_id).
    Column(TableId, u32),
    Function(u32),
    Type(u32),
    Role(UserId),
    /// Objects that will be created in the future.
    Default(DefaultAcl),
}

impl AclObject {
    /// Returns whether all databases share the object.
    pub(super) fn is_shared(self) -> bool {
        matches!(self, AclObject::Database(_) | AclObject::Role(_))
    }
}

/// The scope of an `ALTER DEFAULT PRIVILEGES` entry: the objects of one kind that a role will
/// create.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DefaultAcl {
    pub creator: UserId,
    /// The schema that the entry is limited to, or `None` for all schemas. An entry for all schemas
    /// replaces the default ACL, and an entry for one schema adds to it.
    pub schema: Option<NamespaceId>,
    pub kind: AclKind,
}

/// An object that has an ACL, with the properties that determine its default ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Securable {
    pub object: AclObject,
    pub kind: AclKind,
    pub owner: UserId,
}

impl Securable {
    pub fn database(def: &DatabaseDef) -> Securable {
        Securable { object: AclObject::Database(def.id), kind: AclKind::Database, owner: def.owner }
    }

    pub fn schema(schema: &Namespace) -> Securable {
        Securable {
            object: AclObject::Schema(schema.id),
            kind: AclKind::Schema,
            owner: schema.owner,
        }
    }

    pub fn relation(table: &TableDef) -> Securable {
        let kind = if table.sequence().is_some() { AclKind::Sequence } else { AclKind::Table };
        Securable { object: AclObject::Relation(table.id), kind, owner: table.owner }
    }

    pub fn column(table: &TableDef, position: ColumnIndex) -> Securable {
        let object = AclObject::Column(table.id, table.column_id(position));
        Securable { object, kind: AclKind::Column, owner: table.owner }
    }

    pub fn function(def: &FunctionDef) -> Securable {
        Securable {
            object: AclObject::Function(def.oid),
            kind: AclKind::Function,
            owner: def.owner,
        }
    }

    pub fn user_type(def: &TypeDef) -> Securable {
        Securable { object: AclObject::Type(def.oid()), kind: AclKind::Type, owner: def.owner }
    }

    pub fn role(id: UserId) -> Securable {
        Securable { object: AclObject::Role(id), kind: AclKind::Role, owner: ADMIN }
    }

    pub(super) fn future(scope: DefaultAcl) -> Securable {
        Securable { object: AclObject::Default(scope), kind: scope.kind, owner: scope.creator }
    }

    /// Returns the ACL that applies while none is stored.
    pub(super) fn default_acl(&self) -> Acl {
        match self.object {
            AclObject::Default(DefaultAcl { schema: Some(_), .. }) => Acl::default(),
            _ => Acl::initial(self.kind, self.owner),
        }
    }

    /// Returns `acl` as it is stored for this object, or `None` if it need not be stored.
    pub(super) fn stored_form(&self, mut acl: Acl) -> Option<Acl> {
        let is_future = matches!(self.object, AclObject::Default(_));
        if is_future {
            acl.items.sort_unstable();
        }
        let is_optional = is_future || matches!(self.kind, AclKind::Column | AclKind::Role);
        (!is_optional || acl != self.default_acl()).then_some(acl)
    }
}

impl Acl {
    /// Returns the ACL of a new object in the absence of default privileges, as `acldefault` does.
    pub fn initial(kind: AclKind, owner: UserId) -> Acl {
        let has_owner_item = !matches!(kind, AclKind::Column | AclKind::Role);
        let own = if has_owner_item { kind.all() } else { Privileges::NONE };
        let mut acl = Acl::default();
        for (grantee, privileges) in [(PUBLIC, kind.public_default()), (owner, own)] {
            acl.add(AclItem { grantee, grantor: owner, privileges, grantable: Privileges::NONE });
        }
        acl
    }

    /// Merges `new` into the item with the same grantee and grantor, or appends it.
    pub(super) fn add(&mut self, new: AclItem) {
        let is_same =
            |item: &&mut AclItem| (item.grantee, item.grantor) == (new.grantee, new.grantor);
        match self.items.iter_mut().find(is_same) {
            Some(item) => {
                item.privileges |= new.privileges;
                item.grantable |= new.grantable;
            }
            None if new.privileges.is_empty() => {}
            None => self.items.push(new),
        }
    }

    /// Transfers the privileges that `old` holds or has granted to `new`.
    pub(super) fn change_owner(&mut self, old: UserId, new: UserId) {
        let replace = |role| if role == old { new } else { role };
        for item in std::mem::take(&mut self.items) {
            let (grantee, grantor) = (replace(item.grantee), replace(item.grantor));
            self.add(AclItem { grantee, grantor, ..item });
        }
    }

    /// Returns whether `role` is the grantee or grantor of an item.
    pub(super) fn mentions(&self, role: UserId) -> bool {
        self.items.iter().any(|item| item.grantee == role || item.grantor == role)
    }
}

/// A grant or revocation of privileges for one grantee.
#[derive(Clone, Copy)]
pub(super) struct AclChange {
    pub action: GrantAction,
    pub grantee: UserId,
    pub grantor: UserId,
    pub privileges: Privileges,
}

/// The ACL of one object while it is being changed.
pub(super) struct AclEditor<'a> {
    /// The catalog that determines role memberships.
    pub catalog: &'a Catalog,
    pub owner: UserId,
    pub acl: Acl,
}

impl AclEditor<'_> {
    /// Applies a grant or revocation.
    ///
    /// # Errors
    /// 0LP01 for a grant option that would go to `PUBLIC` or form a cycle, and 2BP01 if a
    /// revocation without `CASCADE` has dependent privileges.
    pub fn apply(&mut self, change: AclChange) -> SqlResult<()> {
        let AclChange { action, grantee, grantor, privileges } = change;
        if action.is_revoke {
            let removed = if action.option { Privileges::NONE } else { privileges };
            let item = AclItem { grantee, grantor, privileges: removed, grantable: privileges };
            return self.revoke(item, action.cascade);
        }
        let grantable = if action.option { privileges } else { Privileges::NONE };
        if action.option && grantee == PUBLIC {
            return Err(invalid_grant("grant options can only be granted to roles"));
        }
        let item = AclItem { grantee, grantor, privileges, grantable };
        self.check_no_cycle(item)?;
        self.acl.add(item);
        Ok(())
    }

    /// Removes all privileges that `grantee` holds or has passed on, whoever granted them.
    pub fn revoke_everything(&mut self, grantee: UserId) -> SqlResult<()> {
        let items = self.acl.items.iter().filter(|item| item.grantee == grantee);
        let held: Vec<AclItem> = items.copied().collect();
        held.into_iter().try_for_each(|item| self.revoke(item, true))
    }

    /// Removes the privileges and grant options of `first`, and then the privileges that depended
    /// on those grant options.
    fn revoke(&mut self, first: AclItem, cascade: bool) -> SqlResult<()> {
        let mut pending = vec![first];
        while let Some(removed) = pending.pop() {
            let lost = self.remove(removed);
            if lost.is_empty() {
                continue;
            }
            let lost = lost - self.grant_options(removed.grantee);
            for item in &self.acl.items {
                if item.grantor != removed.grantee || !item.privileges.intersects(lost) {
                    continue;
                }
                if !cascade {
                    let state = SqlState::DependentObjectsStillExist;
                    return Err(SqlError::new(state, "dependent privileges exist")
                        .with_hint("Use CASCADE to revoke them too."));
                }
                pending.push(AclItem { privileges: lost, grantable: lost, ..*item });
            }
        }
        Ok(())
    }

    /// Subtracts `removed` from the matching item, and returns the grant options that it lost.
    fn remove(&mut self, removed: AclItem) -> Privileges {
        let is_same =
            |item: &AclItem| (item.grantee, item.grantor) == (removed.grantee, removed.grantor);
        let Some(at) = self.acl.items.iter().position(is_same) else { return Privileges::NONE };
        let item = &mut self.acl.items[at];
        let lost = item.grantable & removed.grantable;
        item.privileges = item.privileges - removed.privileges;
        item.grantable = item.grantable - removed.grantable;
        if item.privileges.is_empty() {
            self.acl.items.remove(at);
        }
        lost
    }

    /// Returns the grant options that `role` has from any source.
    fn grant_options(&self, role: UserId) -> Privileges {
        self.catalog.rights(role).grantable_in(&self.acl, self.owner)
    }

    /// Fails with 0LP01 if the grantor of `item` has its grant options only through the grantee.
    /// Such a cycle would survive the revocation of the grant that started it.
    fn check_no_cycle(&self, item: AclItem) -> SqlResult<()> {
        if item.grantable.is_empty() || item.grantor == self.owner {
            return Ok(());
        }
        let mut trial = AclEditor { acl: self.acl.clone(), ..*self };
        trial.revoke_everything(item.grantee)?;
        if trial.grant_options(item.grantor).contains(item.grantable) {
            return Ok(());
        }
        Err(invalid_grant("grant options cannot be granted back to your own grantor"))
    }
}

/// The stored ACLs of the objects of one database, or of those that all databases share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acls {
    by_object: OrdMap<AclObject, Acl>,
}

impl Default for Acls {
    /// Returns the ACLs of a new database, in which all roles have `USAGE` on the schema `public`.
    fn default() -> Acls {
        let mut acl = Acl::initial(AclKind::Schema, DATABASE_OWNER);
        let (privileges, grantable) = (Privileges::USAGE, Privileges::NONE);
        acl.add(AclItem { grantee: PUBLIC, grantor: DATABASE_OWNER, privileges, grantable });
        Acls { by_object: OrdMap::unit(AclObject::Schema(PUBLIC_NAMESPACE), acl) }
    }
}

impl Catalog {
    /// Returns the ACLs among which is that of `object`.
    pub fn acls_of(&self, object: AclObject) -> &Acls {
        if object.is_shared() { &self.shared_acls } else { &self.acls }
    }

    pub(super) fn acls_mut(&mut self, object: AclObject) -> &mut Acls {
        if object.is_shared() { Arc::make_mut(&mut self.shared_acls) } else { &mut self.acls }
    }

    /// Returns the ACL that applies to an object.
    pub fn acl(&self, securable: &Securable) -> Cow<'_, Acl> {
        self.acls_of(securable.object).effective(securable)
    }

    /// Iterates over the stored ACLs of this database's objects and of the shared ones.
    pub fn stored_acls(&self) -> impl Iterator<Item = (AclObject, &Acl)> {
        self.acls.iter().chain(self.shared_acls.iter())
    }
}

impl Acls {
    /// Returns the shared ACLs of a new cluster, in which `PUBLIC` may only connect to a template.
    pub(crate) fn of_templates(databases: &Databases) -> Acls {
        let acl = |def: &DatabaseDef| {
            let mut acl = Acl::initial(AclKind::Database, def.owner);
            let public = acl.items.iter_mut().filter(|item| item.grantee == PUBLIC);
            public.for_each(|item| item.privileges = Privileges::CONNECT);
            (AclObject::Database(def.id), acl)
        };
        Acls { by_object: databases.iter().filter(|def| def.is_template).map(acl).collect() }
    }

    /// Returns the stored ACL of `object`, or `None` if its default ACL applies.
    pub fn stored(&self, object: AclObject) -> Option<&Acl> {
        self.by_object.get(&object)
    }

    /// Returns the ACL that applies to an object.
    pub fn effective(&self, securable: &Securable) -> Cow<'_, Acl> {
        let stored = self.stored(securable.object);
        stored.map_or_else(|| Cow::Owned(securable.default_acl()), Cow::Borrowed)
    }

    pub fn iter(&self) -> impl Iterator<Item = (AclObject, &Acl)> {
        self.by_object.iter().map(|(object, acl)| (*object, acl))
    }

    /// Iterates over the stored ACLs of a table's columns.
    pub(super) fn of_columns(&self, table: TableId) -> impl Iterator<Item = (AclObject, &Acl)> {
        let range = AclObject::Column(table, 0)..=AclObject::Column(table, u32::MAX);
        self.by_object.range(range).map(|(object, acl)| (*object, acl))
    }

    /// Stores the ACL of an object. As in PostgreSQL, default privileges are kept sorted, and
    /// neither they nor the ACL of a column are stored if they equal the default.
    pub(super) fn put(&mut self, securable: &Securable, acl: Acl) {
        self.store(securable.object, securable.stored_form(acl));
    }

    /// Replaces the stored ACL of `object`, or removes it if `acl` is `None`.
    pub(super) fn store(&mut self, object: AclObject, acl: Option<Acl>) {
        match acl {
            Some(acl) => self.by_object.insert(object, acl),
            None => self.by_object.remove(&object),
        };
    }

    pub(super) fn get_mut(&mut self, object: AclObject) -> Option<&mut Acl> {
        self.by_object.get_mut(&object)
    }

    pub(super) fn remove(&mut self, object: AclObject) {
        self.by_object.remove(&object);
    }

    /// Removes the default privileges whose scope `is_removed` accepts.
    pub(super) fn remove_defaults(&mut self, is_removed: impl Fn(&DefaultAcl) -> bool) {
        let is_kept =
            |object: &AclObject| !matches!(object, AclObject::Default(s) if is_removed(s));
        let removed: Vec<AclObject> =
            self.by_object.keys().filter(|object| !is_kept(object)).copied().collect();
        removed.into_iter().for_each(|object| self.remove(object));
    }
}

impl Wire for AclObject {
    fn write(&self, w: &mut Writer) {
        match *self {
            AclObject::Database(id) => (0u8, id).write(w),
            AclObject::Schema(id) => (1u8, id).write(w),
            AclObject::Relation(id) => (2u8, id).write(w),
            AclObject::Column(table, column) => (3u8, (table, column)).write(w),
            AclObject::Function(oid) => (4u8, oid).write(w),
            AclObject::Type(oid) => (5u8, oid).write(w),
            AclObject::Role(id) => (6u8, id).write(w),
            AclObject::Default(scope) => (7u8, scope).write(w),
        }
    }

    fn read(r: &mut Reader) -> CodecResult<AclObject> {
        Ok(match r.u8()? {
            0 => AclObject::Database(Wire::read(r)?),
            1 => AclObject::Schema(Wire::read(r)?),
            2 => AclObject::Relation(Wire::read(r)?),
            3 => AclObject::Column(Wire::read(r)?, Wire::read(r)?),
            4 => AclObject::Function(Wire::read(r)?),
            5 => AclObject::Type(Wire::read(r)?),
            6 => AclObject::Role(Wire::read(r)?),
            7 => AclObject::Default(Wire::read(r)?),
            tag => return r.unknown_tag(tag),
        })
    }
}

wire_struct!(AclItem { grantee, grantor, privileges, grantable });
wire_struct!(Acl { items });
wire_struct!(DefaultAcl { creator, schema, kind });

impl Wire for Acls {
    fn write(&self, w: &mut Writer) {
        w.varint(self.by_object.len() as u64);
        for (object, acl) in &self.by_object {
            object.write(w);
            acl.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Acls> {
        Ok(Acls { by_object: BTreeMap::<AclObject, Acl>::read(r)?.into_iter().collect() })
    }
}
