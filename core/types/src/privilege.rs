//! The vocabulary of access control that the parser and the catalog share: privileges, the kinds of
//! objects that have them, and role attributes (PostgreSQL manual, "Privileges").

use std::fmt;
use std::ops::{BitAnd, BitOr, BitOrAssign, Sub};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{Wire, wire_struct, wire_tags};

/// A set of privileges.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Privileges(u16);

/// The keyword of each privilege and its letter in an `aclitem`, in PostgreSQL's order. Picodata's
/// `ALTER` and `DROP` have no letter, because PostgreSQL's tools would reject one.
const SPELLINGS: [(Privileges, &str, Option<char>); 14] = [
    (Privileges::INSERT, "INSERT", Some('a')),
    (Privileges::SELECT, "SELECT", Some('r')),
    (Privileges::UPDATE, "UPDATE", Some('w')),
    (Privileges::DELETE, "DELETE", Some('d')),
    (Privileges::TRUNCATE, "TRUNCATE", Some('D')),
    (Privileges::REFERENCES, "REFERENCES", Some('x')),
    (Privileges::TRIGGER, "TRIGGER", Some('t')),
    (Privileges::EXECUTE, "EXECUTE", Some('X')),
    (Privileges::USAGE, "USAGE", Some('U')),
    (Privileges::CREATE, "CREATE", Some('C')),
    (Privileges::TEMPORARY, "TEMPORARY", Some('T')),
    (Privileges::CONNECT, "CONNECT", Some('c')),
    (Privileges::ALTER, "ALTER", None),
    (Privileges::DROP, "DROP", None),
];

impl Privileges {
    pub const NONE: Privileges = Privileges(0);
    pub const INSERT: Privileges = Privileges(1);
    pub const SELECT: Privileges = Privileges(1 << 1);
    pub const UPDATE: Privileges = Privileges(1 << 2);
    pub const DELETE: Privileges = Privileges(1 << 3);
    pub const TRUNCATE: Privileges = Privileges(1 << 4);
    pub const REFERENCES: Privileges = Privileges(1 << 5);
    pub const TRIGGER: Privileges = Privileges(1 << 6);
    pub const EXECUTE: Privileges = Privileges(1 << 7);
    pub const USAGE: Privileges = Privileges(1 << 8);
    pub const CREATE: Privileges = Privileges(1 << 9);
    pub const TEMPORARY: Privileges = Privileges(1 << 10);
    pub const CONNECT: Privileges = Privileges(1 << 11);
    /// Picodata's privilege to alter a relation or role without owning it.
    pub const ALTER: Privileges = Privileges(1 << 12);
    /// Picodata's privilege to drop a relation or role without owning it.
    pub const DROP: Privileges = Privileges(1 << 13);
    /// Picodata's `WRITE`: `INSERT`, `UPDATE`, `DELETE` and `TRUNCATE`.
    pub const WRITE: Privileges =
        Privileges(Self::INSERT.0 | Self::UPDATE.0 | Self::DELETE.0 | Self::TRUNCATE.0);
    /// The privileges that PostgreSQL does not have: `ALTER` and `DROP`.
    pub const EXTENSIONS: Privileges = Privileges(Self::ALTER.0 | Self::DROP.0);
    pub const EVERY: Privileges = Privileges((1 << SPELLINGS.len()) - 1);

    /// Looks up a privilege by its PostgreSQL or Picodata keyword, ignoring case.
    pub fn from_keyword(word: &str) -> Option<Privileges> {
        let synonyms =
            [(Self::SELECT, "READ"), (Self::WRITE, "WRITE"), (Self::TEMPORARY, "TEMP")].into_iter();
        let mut all = SPELLINGS.iter().map(|(bit, name, _)| (*bit, *name)).chain(synonyms);
        all.find(|(_, name)| name.eq_ignore_ascii_case(word)).map(|(bit, _)| bit)
    }

    /// Looks up a privilege by its letter in an `aclitem`.
    pub fn from_letter(letter: char) -> Option<Privileges> {
        SPELLINGS.iter().find(|(.., known)| *known == Some(letter)).map(|(bit, ..)| *bit)
    }

    /// Returns the keyword of the first privilege in the set, or an empty string for an empty set.
    pub fn keyword(self) -> &'static str {
        SPELLINGS.iter().find(|(bit, ..)| self.contains(*bit)).map_or("", |(_, name, _)| name)
    }

    /// Returns the `aclitem` letter of the first privilege in the set, if it has one.
    pub fn letter(self) -> Option<char> {
        SPELLINGS.iter().find(|(bit, ..)| self.contains(*bit)).and_then(|(.., letter)| *letter)
    }

    /// Iterates over the privileges in the set, in PostgreSQL's order.
    pub fn iter(self) -> impl Iterator<Item = Privileges> {
        SPELLINGS.iter().map(|(bit, ..)| *bit).filter(move |bit| self.contains(*bit))
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns whether the set has all of `other`.
    pub fn contains(self, other: Privileges) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether the set has at least one of `other`.
    pub fn intersects(self, other: Privileges) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for Privileges {
    type Output = Privileges;
    fn bitor(self, other: Privileges) -> Privileges {
        Privileges(self.0 | other.0)
    }
}

impl BitOrAssign for Privileges {
    fn bitor_assign(&mut self, other: Privileges) {
        self.0 |= other.0;
    }
}

impl BitAnd for Privileges {
    type Output = Privileges;
    fn bitand(self, other: Privileges) -> Privileges {
        Privileges(self.0 & other.0)
    }
}

impl Sub for Privileges {
    type Output = Privileges;
    fn sub(self, other: Privileges) -> Privileges {
        Privileges(self.0 & !other.0)
    }
}

impl fmt::Debug for Privileges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keywords: Vec<&str> = self.iter().map(Privileges::keyword).collect();
        write!(f, "[{}]", keywords.join(", "))
    }
}

impl Wire for Privileges {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<Privileges> {
        let privileges = Privileges(Wire::read(r)?);
        if !Privileges::EVERY.contains(privileges) {
            return r.invalid("unknown privilege");
        }
        Ok(privileges)
    }
}

/// A kind of object that has an access control list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AclKind {
    /// A table, view or materialized view.
    Table,
    Column,
    Sequence,
    Function,
    Type,
    Schema,
    Database,
    /// A role, on which only Picodata's `ALTER` and `DROP` can be granted.
    Role,
}

impl AclKind {
    /// Returns the privileges that `GRANT ALL` gives, and that an owner starts with.
    pub fn all(self) -> Privileges {
        use Privileges as P;
        match self {
            AclKind::Table => P::SELECT | P::WRITE | P::REFERENCES | P::TRIGGER,
            AclKind::Column => P::SELECT | P::INSERT | P::UPDATE | P::REFERENCES,
            AclKind::Sequence => P::SELECT | P::UPDATE | P::USAGE,
            AclKind::Function => P::EXECUTE,
            AclKind::Type => P::USAGE,
            AclKind::Schema => P::USAGE | P::CREATE,
            AclKind::Database => P::CREATE | P::TEMPORARY | P::CONNECT,
            AclKind::Role => P::EXTENSIONS,
        }
    }

    /// Returns the privileges that can be granted by name, and that `REVOKE ALL` removes.
    pub fn grantable(self) -> Privileges {
        match self {
            AclKind::Table | AclKind::Sequence => self.all() | Privileges::EXTENSIONS,
            _ => self.all(),
        }
    }

    /// Returns the privileges that `PUBLIC` has on a new object.
    pub fn public_default(self) -> Privileges {
        match self {
            AclKind::Function | AclKind::Type => self.all(),
            AclKind::Database => Privileges::TEMPORARY | Privileges::CONNECT,
            _ => Privileges::NONE,
        }
    }

    /// Returns the noun that error messages use for this kind of object.
    pub fn noun(self) -> &'static str {
        match self {
            AclKind::Table => "relation",
            AclKind::Column => "column",
            AclKind::Sequence => "sequence",
            AclKind::Function => "function",
            AclKind::Type => "type",
            AclKind::Schema => "schema",
            AclKind::Database => "database",
            AclKind::Role => "role",
        }
    }
}

/// The privileges that a `GRANT` or `REVOKE` lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrivilegeList {
    /// Whether the list is `ALL PRIVILEGES`, whose meaning depends on the object.
    pub is_all: bool,
    /// The privileges on the whole object.
    pub whole: Privileges,
    /// The privileges on single columns, by column name. A name can appear more than once.
    pub columns: Vec<(String, Privileges)>,
}

/// The verb and options of a `GRANT` or `REVOKE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GrantAction {
    pub is_revoke: bool,
    /// Whether a `GRANT` includes the grant or admin option, or a `REVOKE` removes only the option.
    pub option: bool,
    /// Whether a `REVOKE` also removes the privileges that the grantee has passed on.
    pub cascade: bool,
}

/// A boolean attribute of a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoleAttribute {
    Superuser,
    Inherit,
    CreateRole,
    CreateDb,
    Login,
    Replication,
    BypassRls,
}

impl RoleAttribute {
    /// All attributes, each with the keyword that sets it. The prefix `NO` clears it.
    pub const KEYWORDS: [(RoleAttribute, &'static str); 7] = [
        (RoleAttribute::Superuser, "SUPERUSER"),
        (RoleAttribute::Inherit, "INHERIT"),
        (RoleAttribute::CreateRole, "CREATEROLE"),
        (RoleAttribute::CreateDb, "CREATEDB"),
        (RoleAttribute::Login, "LOGIN"),
        (RoleAttribute::Replication, "REPLICATION"),
        (RoleAttribute::BypassRls, "BYPASSRLS"),
    ];
}

wire_tags!(AclKind {
    Table = 0,
    Column = 1,
    Sequence = 2,
    Function = 3,
    Type = 4,
    Schema = 5,
    Database = 6,
    Role = 7
});
wire_tags!(RoleAttribute {
    Superuser = 0,
    Inherit = 1,
    CreateRole = 2,
    CreateDb = 3,
    Login = 4,
    Replication = 5,
    BypassRls = 6
});
wire_struct!(PrivilegeList { is_all, whole, columns });
wire_struct!(GrantAction { is_revoke, option, cascade });
