//! Replaces the catalog with that of another cluster, for a restore or a live copy.
//!
//! The catalog travels as a whole, not as statements or single changes, so every kind of object is
//! covered and keeps its OID. The *portable* catalog omits what belongs to one cluster: temporary
//! objects, subscriptions, the password of `admin`, and versions. The receiving cluster derives the
//! changes of its stored tables by comparing definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{
    CatalogVersion, DatabaseId, SqlError, SqlResult, SqlState, TableId, Wire, wire_struct,
};
use basalt_types::SqlType;
use basalt_types::global_index::GlobalIndex;
use basalt_types::schema::{ColumnDef, Distribution, Engine, TableDef, TableRef, TierRef};
use xxhash_rust::xxh3::xxh3_64;

use super::namespaces::TEMPORARY_PREFIX;
use super::{Comment, PG_SUBSCRIPTION, Resolver, SchemaOp};
use crate::catalog::Catalog;
use crate::replication::{PROGRESS_SCHEMA, SubscriptionDef, SubscriptionScope};
use crate::roles::{ADMIN, Users};

/// The number of OIDs that are left free for the source's next objects. Objects that this cluster
/// creates until the next import get higher ones.
const OID_GAP: u32 = 1 << 18;
/// The maximum number of copies of a table's definition in an [`Import`].
pub const TABLE_COPIES: usize = 3;

/// A request to take over a portable catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRequest {
    pub catalog: Arc<Catalog>,
    /// The [fingerprint](Catalog::fingerprint) that the current catalog must have, or `None` if it
    /// must be empty.
    pub previous: Option<u64>,
    /// The tables that lose all their rows.
    pub replaced: BTreeSet<TableId>,
}

/// A resolved [`ImportRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    catalog: Arc<Catalog>,
    /// The changes of stored tables, which `catalog` already includes.
    pub ops: Vec<SchemaOp>,
}

/// Returns whether the objects in `schema` belong to one cluster only.
pub fn is_local_schema(schema: &str) -> bool {
    schema.starts_with(TEMPORARY_PREFIX) || schema == PROGRESS_SCHEMA
}

/// Returns the error (`55000`) for a target cluster that has objects of its own.
pub fn not_empty() -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, "the cluster is not empty")
        .with_detail(
            "It has tables, roles, databases or other objects that a new cluster does not have.",
        )
        .with_hint("Use a new cluster.")
}

/// Returns the error (`55000`) for a copy whose schema is no longer that of its source.
pub fn diverged(subject: &str) -> SqlError {
    let message = format!("{subject} differs from that of the source cluster");
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_detail(
            "A copy whose schema or roles were changed cannot follow the source's changes.",
        )
        .with_hint("Make a new copy in a new cluster.")
}

impl Catalog {
    /// Returns the whole catalog without the parts that belong to this cluster. Its cost is
    /// proportional to the number of tables.
    pub fn portable(&self) -> SqlResult<Catalog> {
        let mut portable = self.clone();
        for id in self.databases.iter().map(|def| def.id) {
            let objects = self.databases.objects(id);
            if objects.namespaces.iter().any(|schema| is_local_schema(&schema.name)) {
                let resolver = Resolver {
                    catalog: &portable,
                    tiers: &BTreeMap::new(),
                    uses_homes: false,
                    format: FormatVersion::CURRENT,
                    requester: ADMIN,
                    version: self.version,
                    next_oid: self.next_oid,
                    notices: Vec::new(),
                };
                portable = resolver.without_temporary_schemas(id)?;
            }
            for oid in objects.replication.subscriptions.keys() {
                let own = portable.databases.objects_mut(id);
                own.replication.subscriptions.remove(oid);
                own.comments.remove(PG_SUBSCRIPTION, *oid);
            }
        }
        portable.copy_admin(&Users::default());
        portable.set_scope(None);
        (portable.version, portable.schema_version) = Default::default();
        portable.databases.import_progress = None;
        portable.change_tables(|table| Ok(redefined(table, CatalogVersion(0), None)))?;
        Ok(portable)
    }

    /// Returns a hash of this portable catalog. It does not depend on the tiers that store the
    /// tables.
    pub fn fingerprint(&self) -> u64 {
        let (mut catalog, tier) = (self.clone(), TierRef::default_tier(1));
        catalog.next_oid = 0;
        let moved = catalog.change_tables(|table| Ok(redefined(table, table.version, Some(&tier))));
        moved.expect("the change cannot fail");
        xxh3_64(&encoded(&catalog))
    }

    /// Returns whether this is the catalog of a new cluster, apart from subscriptions to clusters,
    /// the password of `admin` and the initial locale.
    pub fn is_empty(&self) -> bool {
        let mut new = Catalog::default();
        new.databases.set_initial_locale(&self.databases.initial_locale());
        let is_new = |portable: Catalog| portable.fingerprint() == new.fingerprint();
        self.databases.relation_count() == 0 && self.portable().is_ok_and(is_new)
    }

    /// Returns the approximate size of the largest [`Import`] of this catalog, whose operations
    /// both create and empty every stored table. Encodes the whole catalog.
    pub fn import_bytes(&self) -> usize {
        let tables = self.databases.stored_tables().map(|table| encoded(table).len());
        encoded(self).len() + (TABLE_COPIES - 1) * tables.sum::<usize>()
    }

    /// Replaces all objects with those of `import`.
    pub fn import(&mut self, import: &Import) {
        let mut imported = Catalog::clone(&import.catalog);
        (imported.version, imported.schema_version) = (self.version, self.schema_version);
        imported.next_oid = imported.next_oid.max(self.next_oid);
        imported.set_scope(self.scope());
        *self = imported;
    }

    fn copy_admin(&mut self, from: &Users) {
        from.get(ADMIN).into_iter().for_each(|admin| self.users.put(admin.clone()));
    }

    /// Replaces the definition of every relation in every database.
    fn change_tables(
        &mut self,
        mut change: impl FnMut(&TableDef) -> SqlResult<TableDef>,
    ) -> SqlResult<()> {
        for id in Vec::from_iter(self.databases.iter().map(|def| def.id)) {
            for table in Vec::from_iter(self.databases.objects(id).tables.iter().cloned()) {
                self.databases.objects_mut(id).tables.put(Arc::new(change(&table)?));
            }
        }
        Ok(())
    }
}

/// Returns `table` with `version`, and in `tier` if that is given and the table is sharded.
pub(super) fn redefined(
    table: &TableDef,
    version: CatalogVersion,
    tier: Option<&TierRef>,
) -> TableDef {
    let mut table = TableDef { version, ..table.clone() };
    if let (Distribution::Sharded { tier: own, .. }, Some(tier)) = (&mut table.distribution, tier) {
        own.clone_from(tier);
    }
    let derive = |global: &GlobalIndex| {
        let index = table.indexes.iter().find(|index| index.id == global.index());
        index
            .filter(|_| !table.is_global())
            .map(|index| GlobalIndex::new(&table, index, global.table().id))
    };
    table.global_indexes = table.global_indexes.iter().filter_map(derive).collect();
    table
}

fn encoded(value: &impl Wire) -> Vec<u8> {
    basalt_base::format::encode(value).into()
}

/// Returns the columns of a table that records the progress of a restore or a live copy.
pub(super) fn progress_columns() -> Vec<ColumnDef> {
    let columns = [("id", SqlType::Int4), ("owner", SqlType::Text), ("position", SqlType::Bytea)];
    columns.map(|(name, ty)| ColumnDef::plain(name, ty, -1)).into()
}

pub(super) fn tier_of(table: &TableDef) -> Option<&TierRef> {
    match &table.distribution {
        Distribution::Sharded { tier, .. } => Some(tier),
        Distribution::Global => None,
    }
}

impl Resolver<'_> {
    /// Resolves `request` against the whole catalog. Uses OIDs only for new storage.
    ///
    /// # Errors
    /// `55000` if the current catalog is not the one that the request expects.
    pub fn import(&mut self, request: &ImportRequest) -> SqlResult<Import> {
        match request.previous {
            None if !self.catalog.is_empty() => return Err(not_empty()),
            Some(expected) if self.catalog.portable()?.fingerprint() != expected => {
                return Err(diverged("the catalog"));
            }
            _ => {}
        }
        let mut catalog = Catalog::clone(&request.catalog);
        let next_oid =
            catalog.next_oid.checked_add(OID_GAP).filter(|oid| *oid < TableId::IMPORT_PROGRESS.0);
        catalog.next_oid = next_oid
            .ok_or_else(|| SqlError::new(SqlState::ProgramLimitExceeded, "OIDs are exhausted"))?;
        catalog.copy_admin(&self.catalog.users);
        self.keep_subscriptions(&mut catalog)?;
        catalog.change_tables(|table| self.localized(table, request))?;
        let is_live_copy = catalog.databases.subscriptions().next().is_some();
        catalog.databases.import_progress = match &self.catalog.databases.import_progress {
            Some(table) if table.is_cold() || !is_live_copy => Some(table.clone()),
            _ => Some(self.progress_table(is_live_copy)?),
        };
        let ops = self.storage_changes(&catalog, request);
        Ok(Import { catalog: Arc::new(catalog), ops })
    }

    /// Adds this cluster's subscription to `catalog`.
    fn keep_subscriptions(&self, catalog: &mut Catalog) -> SqlResult<()> {
        for def in self.catalog.databases.subscriptions() {
            let database = def.database;
            let problem = match def.scope {
                SubscriptionScope::Tables => "this cluster has another subscription",
                _ if catalog.databases.get(database).is_none() => {
                    "it lacks the database that has the subscription"
                }
                SubscriptionScope::Cluster { .. } => {
                    // The source may have dropped the owner.
                    let owner = if catalog.is_superuser(def.owner) { def.owner } else { ADMIN };
                    let kept = Arc::new(SubscriptionDef { owner, ..SubscriptionDef::clone(def) });
                    let (class, oid) = (PG_SUBSCRIPTION, def.oid);
                    let text = self.catalog.databases.objects(database).comments.get(class, oid);
                    let objects = catalog.databases.objects_mut(database);
                    objects.replication.subscriptions.insert(oid, kept);
                    objects.comments.put(&Comment { class, oid, text: text.map(str::to_owned) });
                    continue;
                }
            };
            let message = format!("cannot apply the source's catalog: {problem} \"{}\"", def.name);
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        Ok(())
    }

    /// Returns the current definition of the table `id` if its rows survive `request`.
    fn kept(&self, id: TableId, request: &ImportRequest) -> Option<&TableRef> {
        let current = self.catalog.databases.table(id);
        current.filter(|table| !is_local_schema(&table.schema) && !request.replaced.contains(&id))
    }

    /// Returns this cluster's tier for a table of `database` that another cluster has in `tier`.
    /// That is the tier of the same name if it can store rows, and otherwise the default tier. A
    /// table at home stays there.
    pub(super) fn local_tier(&self, tier: &TierRef, database: DatabaseId) -> SqlResult<TierRef> {
        if tier.is_home {
            return self.home(database);
        }
        let exists = self.tiers.get(&tier.name).is_some_and(|own| !own.buckets.is_empty());
        self.tier(exists.then_some(&tier.name))
    }

    /// Returns the source's `table` with a version and a tier of this cluster.
    fn localized(&self, table: &TableDef, request: &ImportRequest) -> SqlResult<TableDef> {
        let kept = self.kept(table.id, request);
        let tier = match (kept.and_then(|kept| tier_of(kept)), tier_of(table)) {
            (Some(tier), _) => Some(tier.clone()),
            (None, Some(tier)) => {
                let database = request.catalog.databases.database_of(table.id);
                Some(self.local_tier(tier, database.unwrap_or(DatabaseId::DEFAULT))?)
            }
            (None, None) => None,
        };
        // Equality would ignore the fields and labels of the columns' types.
        let unchanged = kept.map(|kept| (kept, redefined(table, kept.version, tier.as_ref())));
        let keeps_indexes =
            table.index_tables().all(|hidden| !request.replaced.contains(&hidden.id));
        Ok(match unchanged {
            Some((kept, same)) if encoded(kept) == encoded(&same) && keeps_indexes => same,
            _ => redefined(table, self.version, tier.as_ref()),
        })
    }

    /// Returns the table whose first row records how far the source's stream has been applied. For
    /// a live copy, the table is cold, because it may hold stored batches.
    fn progress_table(&self, is_live_copy: bool) -> SqlResult<TableRef> {
        let columns = progress_columns();
        Ok(Arc::new(TableDef {
            schema: PROGRESS_SCHEMA.to_owned(),
            distribution: Distribution::Sharded { columns: vec![0], tier: self.tier(None)? },
            version: self.version,
            engine: if is_live_copy { Engine::Vinyl } else { Engine::Memtx },
            ..TableDef::internal(TableId::IMPORT_PROGRESS, "import".to_owned(), columns)
        }))
    }

    /// Returns the operations that turn the stored tables into those of `catalog`.
    fn storage_changes(&mut self, catalog: &Catalog, request: &ImportRequest) -> Vec<SchemaOp> {
        let (current, mut ops) = (&self.catalog.databases, Vec::new());
        let is_dropped = |table: &&TableRef| catalog.databases.table(table.id).is_none();
        ops.extend(
            current.stored_tables().filter(is_dropped).map(|old| SchemaOp::DropTable(old.id)),
        );
        for table in catalog.databases.stored_tables() {
            let is_emptied = match current.table(table.id) {
                None => {
                    ops.push(SchemaOp::CreateTable(table.clone()));
                    request.replaced.contains(&table.id)
                }
                Some(old) if old == table => false,
                Some(_) if self.kept(table.id, request).is_none() => true,
                Some(_) => {
                    ops.push(SchemaOp::AlterTable(table.clone()));
                    false
                }
            };
            if is_emptied {
                while catalog.databases.table(TableId(self.next_oid)).is_some() {
                    self.allocate_oid();
                }
                ops.push(self.with_empty_storage(table.clone()));
            }
        }
        ops
    }
}

wire_struct!(ImportRequest { catalog, previous, replaced });
wire_struct!(Import { catalog, ops });
