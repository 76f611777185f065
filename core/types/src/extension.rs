//! The extensions that `CREATE EXTENSION` can install.
//!
//! Their types, functions, operators, operator classes and views are compiled in, with fixed OIDs.
//! Installing an extension makes these objects visible in one database.

use basalt_base::{wire_struct, wire_tags};

use crate::SqlType;

/// The first OID of the objects of extensions.
const FIRST_OID: u32 = 11_000;
/// The number of OIDs that each extension has, in the order of [`Extension::ALL`].
const OIDS_PER_EXTENSION: u32 = 100;

/// An available extension, other than `plpgsql`, which is always installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extension {
    Citext,
    Hstore,
    PgTrgm,
    Pgcrypto,
    UuidOssp,
    BtreeGin,
    BtreeGist,
    Unaccent,
    PgStatStatements,
    Bloom,
}

wire_tags!(Extension {
    Citext = 0,
    Hstore = 1,
    PgTrgm = 2,
    Pgcrypto = 3,
    UuidOssp = 4,
    BtreeGin = 5,
    BtreeGist = 6,
    Unaccent = 7,
    PgStatStatements = 8,
    Bloom = 9,
});

impl Extension {
    pub const ALL: [Extension; 10] = [
        Extension::Citext,
        Extension::Hstore,
        Extension::PgTrgm,
        Extension::Pgcrypto,
        Extension::UuidOssp,
        Extension::BtreeGin,
        Extension::BtreeGist,
        Extension::Unaccent,
        Extension::PgStatStatements,
        Extension::Bloom,
    ];

    /// Returns the name, the version that PostgreSQL 15 has, and a description.
    fn info(self) -> [&'static str; 3] {
        match self {
            Extension::Citext => ["citext", "1.6", "case-insensitive string type"],
            Extension::Hstore => ["hstore", "1.8", "type for sets of key-value pairs"],
            Extension::PgTrgm => ["pg_trgm", "1.6", "similarity and indexing of text by trigrams"],
            Extension::Pgcrypto => ["pgcrypto", "1.3", "hashes, HMACs and random bytes"],
            Extension::UuidOssp => ["uuid-ossp", "1.1", "generators of UUIDs"],
            Extension::BtreeGin => ["btree_gin", "1.3", "scalar columns in GIN indexes"],
            Extension::BtreeGist => ["btree_gist", "1.7", "scalar columns in GiST indexes"],
            Extension::Unaccent => ["unaccent", "1.1", "removal of accents from text"],
            Extension::PgStatStatements => {
                ["pg_stat_statements", "1.10", "statistics of the statements of the whole cluster"]
            }
            Extension::Bloom => ["bloom", "1.0", "indexes for equality on any of several columns"],
        }
    }

    pub fn name(self) -> &'static str {
        self.info()[0]
    }

    pub fn version(self) -> &'static str {
        self.info()[1]
    }

    pub fn description(self) -> &'static str {
        self.info()[2]
    }

    /// Returns whether a role other than a superuser may install the extension, as in PostgreSQL.
    pub fn is_trusted(self) -> bool {
        !matches!(self, Extension::PgStatStatements | Extension::Bloom)
    }

    /// Returns the names of the extension's views.
    pub fn views(self) -> &'static [&'static str] {
        match self {
            Extension::PgStatStatements => &["pg_stat_statements", "pg_stat_statements_info"],
            _ => &[],
        }
    }

    pub fn from_name(name: &str) -> Option<Extension> {
        Extension::ALL.into_iter().find(|extension| extension.name() == name)
    }

    /// Returns the first OID of the extension's objects, which is that of its type if it has one.
    pub fn first_oid(self) -> u32 {
        FIRST_OID + self as u32 * OIDS_PER_EXTENSION
    }

    /// Returns the OIDs that the extension's objects can have.
    pub fn oids(self) -> std::ops::Range<u32> {
        self.first_oid()..self.first_oid() + OIDS_PER_EXTENSION
    }

    /// Returns the extension to which the built-in object with this OID belongs, if any.
    #[inline]
    pub fn of_oid(oid: u32) -> Option<Extension> {
        Extension::ALL.get((oid.checked_sub(FIRST_OID)? / OIDS_PER_EXTENSION) as usize).copied()
    }
}

impl SqlType {
    /// Returns the extension that provides the type, if any.
    pub fn extension(self) -> Option<Extension> {
        Extension::of_oid(self.info().oid)
    }

    /// Returns the extension that provides the type's comparison operators, if any. Those of an
    /// array type are built in.
    pub fn operator_extension(self) -> Option<Extension> {
        self.extension().filter(|_| self.element().is_none())
    }
}

/// An extension that is installed in a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtensionDef {
    pub oid: u32,
    pub extension: Extension,
    /// The schema that contains its objects.
    pub schema: String,
    pub owner: basalt_base::UserId,
}

wire_struct!(ExtensionDef { oid, extension, schema, owner });

/// A set of extensions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExtensionSet(u16);

impl ExtensionSet {
    pub fn contains(self, extension: Extension) -> bool {
        self.0 & 1 << extension as u16 != 0
    }

    pub fn insert(&mut self, extension: Extension) {
        self.0 |= 1 << extension as u16;
    }

    pub fn iter(self) -> impl Iterator<Item = Extension> {
        Extension::ALL.into_iter().filter(move |extension| self.contains(*extension))
    }

    /// Returns whether the built-in object with this OID exists if these extensions are installed.
    #[inline]
    pub fn provides(self, oid: u32) -> bool {
        Extension::of_oid(oid).is_none_or(|extension| self.contains(extension))
    }
}

impl FromIterator<Extension> for ExtensionSet {
    fn from_iter<I: IntoIterator<Item = Extension>>(extensions: I) -> ExtensionSet {
        let mut set = ExtensionSet::default();
        extensions.into_iter().for_each(|extension| set.insert(extension));
        set
    }
}
