//! The extensions that `CREATE EXTENSION` can install.
//!
//! Their objects are compiled in, with fixed OIDs. Installing an extension makes them visible in
//! one database.
//!
//! An extension has a [`Manifest`] in this crate, because storage needs its types and index terms.
//! Its functions, operators, casts and aggregates are in a module of the same name in
//! `basalt_expr`. Each of the two is registered with one line, as is each type in the table of
//! [`SqlType`]. All other code finds an extension's objects through these tables.

mod citext;
pub mod cron;
pub mod formula;
mod hstore;
pub mod intarray;
pub mod ltree;
mod manifest;
pub mod trigram;
pub mod vector;

use basalt_base::{wire_struct, wire_tags};

pub use self::manifest::{ClassDef, Declaration, Manifest, Modifier, Support, TokenSink, TypeDef};
use crate::SqlType;

/// The starts of the two blocks of OIDs that the objects of extensions have. Those between the
/// blocks belong to system views.
const FIRST_OIDS: [u32; 2] = [11_000, 14_000];
const EXTENSIONS_PER_BLOCK: u32 = 10;
/// The number of OIDs that each extension has, in the order of [`Extension::ALL`].
const OIDS_PER_EXTENSION: u32 = 100;

/// Declares [`Extension`] from a table with the variant, the tag and the manifest of each
/// extension.
macro_rules! extensions {
    ($($(#[since($since:tt)])? $name:ident = $tag:tt: $manifest:expr,)*) => {
        /// An available extension, other than `plpgsql`, which is always installed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Extension {
            $($name,)*
        }

        wire_tags!(Extension { $($(#[since($since)])? $name = $tag,)* });

        static MANIFESTS: [Manifest; [$($tag),*].len()] = [$($manifest$(.since($since))?),*];

        impl Extension {
            pub const ALL: [Extension; [$($tag),*].len()] = [$(Extension::$name),*];
        }
    };
}

extensions! {
    Citext = 0: citext::MANIFEST,
    Hstore = 1: hstore::MANIFEST,
    PgTrgm = 2: trigram::MANIFEST,
    Pgcrypto = 3: Manifest::new("pgcrypto", "1.3", "hashes, ciphers and random bytes"),
    UuidOssp = 4: Manifest::new("uuid-ossp", "1.1", "generators of UUIDs"),
    BtreeGin = 5: Manifest::new("btree_gin", "1.3", "scalar columns in GIN indexes"),
    BtreeGist = 6: Manifest::new("btree_gist", "1.7", "scalar columns in GiST indexes"),
    Unaccent = 7: Manifest::new("unaccent", "1.1", "removal of accents from text"),
    PgStatStatements = 8: STATEMENT_STATISTICS,
    Bloom = 9: Manifest::new("bloom", "1.0", "indexes for equality on any of several columns").untrusted(),
    #[since(4)] Ltree = 10: ltree::MANIFEST,
    #[since(4)] Intarray = 11: intarray::MANIFEST,
    #[since(4)] Fuzzystrmatch = 12: Manifest::new("fuzzystrmatch", "1.1", "edit distances and phonetic codes of strings"),
    #[since(4)] TsmSystemRows = 13: Manifest::new("tsm_system_rows", "1.0", "samples with a given number of rows"),
    #[since(4)] Pgstattuple = 14: Manifest::new("pgstattuple", "1.5", "sizes of tables and of their rows").untrusted(),
    #[since(4)] Vector = 15: vector::MANIFEST,
    #[since(5)] Pgaudit = 16: Manifest::new("pgaudit", "1.7", "audit of statements").untrusted(),
    #[since(5)] PgCron = 17: Manifest::new("pg_cron", "1.6", "SQL commands that run on a schedule").untrusted(),
}

const STATEMENT_STATISTICS: Manifest = Manifest {
    views: &["pg_stat_statements", "pg_stat_statements_info"],
    ..Manifest::new(
        "pg_stat_statements",
        "1.10",
        "statistics of the statements of the whole cluster",
    )
    .untrusted()
};

impl Extension {
    pub fn manifest(self) -> &'static Manifest {
        &MANIFESTS[self as usize]
    }

    pub fn name(self) -> &'static str {
        self.manifest().name
    }

    pub fn version(self) -> &'static str {
        self.manifest().version
    }

    pub fn description(self) -> &'static str {
        self.manifest().description
    }

    /// Returns whether a role other than a superuser may install the extension, as in PostgreSQL.
    pub fn is_trusted(self) -> bool {
        self.manifest().is_trusted
    }

    /// Returns the names of the extension's views.
    pub fn views(self) -> &'static [&'static str] {
        self.manifest().views
    }

    pub fn from_name(name: &str) -> Option<Extension> {
        Extension::ALL.into_iter().find(|extension| extension.name() == name)
    }

    /// Returns the first OID of the extension's objects.
    pub fn first_oid(self) -> u32 {
        let (block, at) = (self as u32 / EXTENSIONS_PER_BLOCK, self as u32 % EXTENSIONS_PER_BLOCK);
        FIRST_OIDS[block as usize] + at * OIDS_PER_EXTENSION
    }

    /// Returns the OIDs that the extension's objects can have.
    pub fn oids(self) -> std::ops::Range<u32> {
        self.first_oid()..self.first_oid() + OIDS_PER_EXTENSION
    }

    /// Returns the extension to which the built-in object with this OID belongs, if any.
    #[inline]
    pub fn of_oid(oid: u32) -> Option<Extension> {
        let block = u32::from(oid >= FIRST_OIDS[1]);
        let at = oid.checked_sub(FIRST_OIDS[block as usize])? / OIDS_PER_EXTENSION;
        if at >= EXTENSIONS_PER_BLOCK {
            return None;
        }
        Extension::ALL.get((block * EXTENSIONS_PER_BLOCK + at) as usize).copied()
    }
}

/// Returns the types of all extensions, without their array types.
pub fn types() -> impl Iterator<Item = &'static TypeDef> {
    MANIFESTS.iter().flat_map(|manifest| manifest.types)
}

/// Returns the manifests of all extensions.
pub fn manifests() -> &'static [Manifest] {
    &MANIFESTS
}

impl SqlType {
    /// Returns the extension that provides the type, if any.
    #[inline]
    pub fn extension(self) -> Option<Extension> {
        Extension::of_oid(self.info().oid)
    }

    /// Returns the definition of a type of an extension, or `None` for its array type and for all
    /// other types.
    #[inline]
    pub fn provided(self) -> Option<&'static TypeDef> {
        if !self.is_provided() {
            return None;
        }
        self.extension()?.manifest().types.iter().find(|def| def.ty == self)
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
pub struct ExtensionSet(u32);

impl ExtensionSet {
    pub fn contains(self, extension: Extension) -> bool {
        self.0 & 1 << extension as u32 != 0
    }

    pub fn insert(&mut self, extension: Extension) {
        self.0 |= 1 << extension as u32;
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
