//! Formats access control lists, such as `pg_class.relacl`, in PostgreSQL's `aclitem` syntax.
//!
//! ```text
//!   {owner=arwdDxt/owner,alice=r/owner,=r/owner}
//! ```
//!
//! Each item is `grantee=privileges/grantor`, and an empty grantee means `PUBLIC`. The read
//! privilege maps to `r`. The write privilege maps to `a`, `w`, `d` and `D`: insert, update, delete
//! and truncate. Sequences and schemas use their own letters. See "Privileges" in the PostgreSQL
//! manual.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{NamespaceId, UserId};
use basalt_catalog::roles::{DefaultAcl, Object, PUBLIC, Privilege, Users};
use basalt_types::Datum;
use basalt_types::object_kind::DefaultAclKind;
use basalt_types::schema::TableDef;

use super::{DATABASE_OWNER, DATABASE_OWNER_NAME, SchemaInfo};
use crate::virtual_table::{array, text};

/// Returns the read and write privileges granted on a table, as a map from (grantee, grantor) to
/// (can read, can write).
pub(super) fn table_grants(
    users: &Users,
    table: &TableDef,
) -> BTreeMap<(UserId, UserId), (bool, bool)> {
    let mut granted: BTreeMap<(UserId, UserId), (bool, bool)> = BTreeMap::new();
    for (grant, by) in users.grants().filter(|(g, _)| g.object == Object::Table(Some(table.id))) {
        let privileges = granted.entry((grant.grantee, by.grantor)).or_default();
        match grant.privilege {
            Privilege::Read => privileges.0 = true,
            Privilege::Write => privileges.1 = true,
            _ => {}
        }
    }
    granted.retain(|_, (reads, writes)| *reads || *writes);
    granted
}

/// The kind of object that an ACL belongs to, which determines its privilege letters.
#[derive(Clone, Copy)]
enum AclObjectKind {
    Table,
    Sequence,
    Schema,
}

impl AclObjectKind {
    fn owner_letters(self) -> &'static str {
        match self {
            AclObjectKind::Table => "arwdDxt",
            AclObjectKind::Sequence => "rwU",
            AclObjectKind::Schema => "UC",
        }
    }

    fn letters(self, privileges: &BTreeSet<Privilege>) -> String {
        use Privilege::{Create, Read, Usage, Write};
        let letters: &[(char, Privilege)] = match self {
            AclObjectKind::Table => {
                &[('a', Write), ('r', Read), ('w', Write), ('d', Write), ('D', Write)]
            }
            AclObjectKind::Sequence => &[('r', Read), ('w', Write), ('U', Usage)],
            AclObjectKind::Schema => &[('U', Usage), ('C', Create)],
        };
        letters
            .iter()
            .filter(|(_, privilege)| privileges.contains(privilege))
            .map(|(letter, _)| letter)
            .collect()
    }
}

/// Returns the privileges granted on `object` as ACL items of the form `grantee=letters/grantor`.
/// `kind` determines the letters that represent each privilege.
fn granted_items(users: &Users, object: Object, kind: AclObjectKind) -> Vec<Datum> {
    let mut granted: BTreeMap<(UserId, UserId), BTreeSet<Privilege>> = BTreeMap::new();
    for (grant, by) in users.grants().filter(|(grant, _)| grant.object == object) {
        granted.entry((grant.grantee, by.grantor)).or_default().insert(grant.privilege);
    }
    let items =
        granted.into_iter().map(|((to, by), privileges)| (to, by, kind.letters(&privileges)));
    let items = items.filter(|(_, _, letters)| !letters.is_empty());
    items
        .map(|(to, by, letters)| text(format!("{}={letters}/{}", role(users, to), role(users, by))))
        .collect()
}

/// Returns the ACL of `object` as an array: the privileges of `owner`, followed by all grants.
/// `kind` determines the privilege letters. Returns NULL if there are no grants.
fn acl(users: &Users, owner: UserId, object: Object, kind: AclObjectKind) -> Datum {
    let others = granted_items(users, object, kind);
    if others.is_empty() {
        return Datum::Null;
    }
    array(std::iter::once(of_owner(users, owner, kind)).chain(others))
}

fn of_owner(users: &Users, owner: UserId, kind: AclObjectKind) -> Datum {
    let owner = role(users, owner);
    text(format!("{owner}={}/{owner}", kind.owner_letters()))
}

/// Returns `relacl` for a relation, or NULL if no privileges were granted on it.
pub(super) fn table_acl(users: &Users, table: &TableDef) -> Datum {
    let kind =
        if table.sequence().is_some() { AclObjectKind::Sequence } else { AclObjectKind::Table };
    acl(users, table.owner, Object::Table(Some(table.id)), kind)
}

/// Returns `nspacl` for a schema, or NULL if no privileges were granted on it.
pub(super) fn schema_acl(users: &Users, schema: &SchemaInfo<'_>) -> Datum {
    acl(users, schema.owner, Object::Schema(Some(NamespaceId(schema.oid))), AclObjectKind::Schema)
}

/// Returns `defaclacl`, the default privileges for new objects. An entry that applies to all
/// schemas starts with the owner's privileges.
pub(super) fn format_default_acl(users: &Users, default_acl: DefaultAcl) -> Datum {
    let kind = match default_acl.kind {
        DefaultAclKind::Tables => AclObjectKind::Table,
        DefaultAclKind::Sequences => AclObjectKind::Sequence,
        DefaultAclKind::Schemas => AclObjectKind::Schema,
    };
    let own = default_acl.schema.is_none().then(|| of_owner(users, default_acl.creator, kind));
    array(own.into_iter().chain(granted_items(users, Object::DefaultAcl(default_acl), kind)))
}

/// Implements `acldefault`: returns the ACL of an object with no explicit grants. `kind` is
/// PostgreSQL's one-letter object type code.
pub(super) fn default_acl(users: &Users, kind: &str, owner: UserId) -> Datum {
    let (others, own) = match kind {
        "r" => ("", "arwdDxt"),
        "s" => ("", "rwU"),
        "d" => ("Tc", "CTc"),
        "f" => ("X", "X"),
        "l" | "T" => ("U", "U"),
        "L" => ("", "rw"),
        "n" => ("", "UC"),
        "t" => ("", "C"),
        "F" | "S" => ("", "U"),
        _ => return array(std::iter::empty()),
    };
    let owner = role(users, owner);
    let others = (!others.is_empty()).then(|| text(format!("={others}/{owner}")));
    array(others.into_iter().chain([text(format!("{owner}={own}/{owner}"))]))
}

fn role(users: &Users, id: UserId) -> String {
    if id == PUBLIC {
        return String::new();
    }
    if id == DATABASE_OWNER {
        return DATABASE_OWNER_NAME.to_owned();
    }
    let name = users.get(id).map_or_else(|| id.0.to_string(), |user| user.name.clone());
    let is_plain = name.chars().all(|c| c.is_alphanumeric() || c == '_');
    if is_plain { name } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}
