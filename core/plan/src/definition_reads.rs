//! The catalog lookups on which the meaning of a statement depends.
//!
//! A lookup that finds nothing counts too, because a new object could shadow the one that was found
//! further along the search path.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{CatalogVersion, TableId, wire_enum, wire_tags};
use basalt_catalog::catalog::Catalog;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::user_type::TypeDef;

/// The kinds of objects that are looked up by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameKind {
    Relation,
    Function,
    Type,
    Collation,
}

wire_tags!(NameKind { Relation = 1, Function = 2, Type = 3, Collation = 4 });

/// One lookup in the catalog of a database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DefinitionKey {
    Name {
        kind: NameKind,
        name: Arc<str>,
        schema: Arc<str>,
    },
    /// A function, by OID.
    Function(u32),
    /// A type, by OID.
    Type(u32),
    /// The partitions of a table.
    Partitions(TableId),
    /// The user-defined operators and casts.
    Aliases,
}

wire_enum!(DefinitionKey {
    1 = Name { kind, name, schema },
    2 = Function(oid),
    3 = Type(oid),
    4 = Partitions(table),
    5 = Aliases,
});

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Definition {
    Absent,
    Relation(TableRef),
    Overloads(Vec<Arc<FunctionDef>>),
    Type(Arc<TypeDef>),
    Partitions(TableRef),
}

impl DefinitionKey {
    fn resolve(&self, catalog: &Catalog) -> Definition {
        let (functions, types) = (&catalog.functions, &catalog.types);
        let found = match self {
            DefinitionKey::Name { kind, name, schema } => match kind {
                NameKind::Relation => {
                    catalog.lookup(Some(schema), name).cloned().map(Definition::Relation)
                }
                NameKind::Function => {
                    Some(Definition::Overloads(functions.named(schema, name).cloned().collect()))
                }
                NameKind::Type => types.get(schema, name).cloned().map(Definition::Type),
                NameKind::Collation => types.collation(schema, name).cloned().map(Definition::Type),
            },
            DefinitionKey::Aliases => {
                Some(Definition::Overloads(functions.aliases().cloned().collect()))
            }
            DefinitionKey::Function(oid) => {
                functions.callable(*oid).map(|found| Definition::Overloads(vec![found.clone()]))
            }
            DefinitionKey::Type(oid) => types.by_oid(*oid).cloned().map(Definition::Type),
            DefinitionKey::Partitions(id) => {
                catalog.by_id(*id).cloned().map(Definition::Partitions)
            }
        };
        found.unwrap_or(Definition::Absent)
    }
}

impl Definition {
    /// Returns whether a statement that was planned with this definition means the same with
    /// `newer`.
    fn is_preserved_by(&self, newer: &Definition) -> bool {
        match (self, newer) {
            (Definition::Relation(old), Definition::Relation(new)) => {
                Arc::ptr_eq(old, new) || reads_alike(old, new) && keeps_partitions(old, new)
            }
            (Definition::Partitions(old), Definition::Partitions(new)) => {
                keeps_partitions(old, new)
            }
            (Definition::Type(old), Definition::Type(new)) => old.kind == new.kind,
            _ => self == newer,
        }
    }
}

/// Returns whether `new` is the relation `old`, apart from added columns and the properties that
/// only affect writes. A change of those waits for the transactions that have written.
fn reads_alike(old: &TableDef, new: &TableDef) -> bool {
    let columns = |table: &TableDef| -> Vec<_> {
        let all = table.columns.iter().zip(table.column_ids());
        let visible = all.filter(|(column, _)| !column.hidden);
        visible.map(|(column, id)| (id, column.name.clone(), column.ty)).collect()
    };
    let depends_on_owner = old.view().is_some() || old.security.is_enabled;
    old.id == new.id
        && old.view() == new.view()
        && old.security == new.security
        && (old.owner == new.owner || !depends_on_owner)
        && columns(new).starts_with(&columns(old))
}

fn keeps_partitions(old: &TableDef, new: &TableDef) -> bool {
    // Both lists are in the order of their bounds.
    let mut remaining = new.partitioning.partitions.iter();
    old.partitioning.partitions.iter().all(|partition| remaining.any(|other| other == partition))
}

type Results = BTreeMap<DefinitionKey, Definition>;

/// The number of statements whose results a transaction refers to before it merges them.
const PARTS_MAX: usize = 64;
/// The number of parts for which the first statement reserves space.
const PARTS_RESERVED: usize = 8;

/// A set of lookups with their results in the committed catalog. Uncommitted changes are left out,
/// because they cannot conflict with their own transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DefinitionReads {
    /// The results, in nonempty parts that a transaction shares with the plans of its statements.
    parts: Vec<Arc<Results>>,
    /// A catalog version in which all results are known to hold, if there is one.
    valid_at: Option<CatalogVersion>,
}

impl DefinitionReads {
    /// Looks up `keys` in the committed `catalog` of a database.
    pub fn new(keys: impl IntoIterator<Item = DefinitionKey>, catalog: &Catalog) -> Self {
        let mut results = BTreeMap::new();
        for key in keys {
            results.entry(key).or_insert_with_key(|key| key.resolve(catalog));
        }
        let parts = if results.is_empty() { Vec::new() } else { vec![Arc::new(results)] };
        DefinitionReads { parts, valid_at: Some(catalog.version) }
    }

    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    fn results(&self) -> impl Iterator<Item = (&DefinitionKey, &Definition)> {
        self.parts.iter().flat_map(|part| part.iter())
    }

    /// Returns the keys of the lookups. A key can appear more than once.
    pub fn keys(&self) -> Vec<DefinitionKey> {
        self.results().map(|(key, _)| key.clone()).collect()
    }

    /// Returns whether all results are known to hold in the catalog `version`.
    pub fn is_valid_at(&self, version: CatalogVersion) -> bool {
        self.valid_at == Some(version)
    }

    /// Adds the `later` lookups. Validate this set first, because they can replace its results.
    #[inline(always)]
    pub fn absorb(&mut self, later: &DefinitionReads) {
        if self.parts.capacity() == 0 {
            self.parts = Vec::with_capacity(PARTS_RESERVED);
        }
        for part in &later.parts {
            if !self.parts.iter().any(|known| Arc::ptr_eq(known, part)) {
                self.parts.push(part.clone());
            }
        }
        if self.parts.len() > PARTS_MAX {
            self.merge_parts();
        }
        self.valid_at = self.valid_at.filter(|_| self.valid_at == later.valid_at);
    }

    #[cold]
    fn merge_parts(&mut self) {
        for part in self.parts.split_off(1) {
            Arc::make_mut(&mut self.parts[0]).extend(Arc::unwrap_or_clone(part));
        }
    }

    /// Returns whether all results still hold in the `current` catalog.
    pub fn validate(&mut self, current: &Catalog) -> bool {
        let is_valid = self.hold_in(current);
        self.valid_at = is_valid.then_some(current.version);
        is_valid
    }

    /// Like [`DefinitionReads::validate`], but does not remember the result.
    pub fn hold_in(&self, current: &Catalog) -> bool {
        self.valid_at == Some(current.version)
            || self.results().all(|(key, found)| found.is_preserved_by(&key.resolve(current)))
    }

    /// Returns whether all results already held in the `earlier` catalog.
    #[inline(always)]
    pub fn held_in(&self, earlier: &Catalog) -> bool {
        self.valid_at == Some(earlier.version)
            || self.results().all(|(key, found)| key.resolve(earlier).is_preserved_by(found))
    }

    /// Returns whether a view, policy or function among the results may have been replaced between
    /// the catalogs `earlier` and `later`, even if by an equal one.
    pub fn may_be_replaced(&self, earlier: &Catalog, later: &Catalog) -> bool {
        let is_replaced = |key: &DefinitionKey| match (key.resolve(earlier), key.resolve(later)) {
            (Definition::Relation(old), Definition::Relation(new)) => {
                (old.view().is_some() || old.security.is_enabled) && old.version != new.version
            }
            (Definition::Overloads(old), Definition::Overloads(new)) => {
                !old.iter().map(Arc::as_ptr).eq(new.iter().map(Arc::as_ptr))
            }
            (old, new) => !old.is_preserved_by(&new),
        };
        self.results().any(|(key, _)| is_replaced(key))
    }
}

/// The definitions that a serializable transaction has used.
#[derive(Debug)]
pub struct TransactionDefinitions {
    pub reads: DefinitionReads,
    /// The committed catalog of the transaction's database, as of its snapshot or earlier.
    pub snapshot: Arc<Catalog>,
    /// Whether the transaction's snapshot can no longer advance.
    pub is_fixed: bool,
    /// The committed catalog at the start of the last statement that could still advance the
    /// snapshot. It replaces `snapshot` if that statement fixes the snapshot.
    pub before_statement: Arc<Catalog>,
    /// The committed catalog at the end of the statement that has fixed the snapshot, if it changed
    /// during that statement. The rows of the snapshot can belong to any version in between.
    pub after_statement: Option<Arc<Catalog>>,
}

impl TransactionDefinitions {
    /// Creates the state of a transaction that has read nothing before `catalog` was committed.
    pub fn new(catalog: Arc<Catalog>) -> TransactionDefinitions {
        let (reads, snapshot) = (DefinitionReads::default(), catalog.clone());
        TransactionDefinitions {
            reads,
            snapshot,
            is_fixed: false,
            before_statement: catalog,
            after_statement: None,
        }
    }
}
