//! An adapter that presents the ring's state as the planner's [`Catalog`].

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{CatalogVersion, IndexId, NamespaceId, SqlResult, TableId, UserId};
use basalt_catalog::access::Access;
use basalt_catalog::ddl::namespaces::Namespace;
use basalt_catalog::ddl::{has_expression, named_constraints, namespaces};
use basalt_catalog::published_tables::RowChange;
use basalt_catalog::roles::ADMIN;
use basalt_cluster::RingState;
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::cost::PlannerSettings;
use basalt_plan::definition_reads::{DefinitionKey, NameKind};
use basalt_plan::selectivity::{KnownValues, TableProfile};
use basalt_planner::bind::CATALOG_SCHEMA;
use basalt_sysviews::pg_catalog::functions::RingFunctions;
use basalt_types::SqlType;
use basalt_types::collation::DatabaseLocale;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::TableRef;
use basalt_types::user_type::TypeDef;

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::transactions::analyze::collect::may_be_skewed;
use crate::transactions::analyze::state::AnalyzeState;

/// A reference to the instance's state.
#[derive(Clone, Copy)]
pub enum StateRef<'a> {
    Borrowed(&'a State),
    /// A handle that is borrowed per call, so that its holder can yield.
    Shared(&'a InstanceHandle),
}

impl StateRef<'_> {
    /// Calls `read` with the state.
    pub fn with<T>(self, read: impl FnOnce(&State) -> T) -> T {
        match self {
            StateRef::Borrowed(state) => read(state),
            StateRef::Shared(instance) => read(&instance.borrow()),
        }
    }
}

/// The planner's view of the catalog at the ring's current applied index.
pub struct CatalogView<'a> {
    pub ring: &'a RingState,
    /// The instance, whose replica provides the estimates.
    pub state: StateRef<'a>,
    pub settings: PlannerSettings,
    pub values: KnownValues<'a>,
    pub is_distributed: bool,
    pub is_replica_session: bool,
    /// The name of the session user.
    pub session_user: &'a str,
    /// The lookups so far whose results a schema change could affect.
    pub lookups: RefCell<BTreeSet<DefinitionKey>>,
}

/// Returns the [version](Catalog::statistics_version) of the statistics of `table`.
pub fn statistics_version(replicas: &Replicas, analyze: &AnalyzeState, table: TableId) -> u64 {
    let own = || replicas.shard.as_ref().map(|shard| &shard.store);
    replicas.mirrored_store(table).or_else(own).map_or(0, |store| analyze.version(store, table))
}

impl<'a> CatalogView<'a> {
    /// Returns a view of `ring` that is good only for looking up tables by ID.
    pub fn of_tables(state: &'a State, ring: &'a RingState) -> CatalogView<'a> {
        CatalogView {
            ring,
            state: StateRef::Borrowed(state),
            settings: PlannerSettings::default(),
            values: KnownValues { params: &[], now: 0 },
            is_distributed: true,
            is_replica_session: false,
            session_user: "",
            lookups: RefCell::default(),
        }
    }

    fn record(&self, key: DefinitionKey) {
        self.lookups.borrow_mut().insert(key);
    }

    fn record_name(&self, kind: NameKind, schema: &str, name: &str) {
        if schema != CATALOG_SCHEMA {
            self.record(DefinitionKey::Name { kind, name: name.into(), schema: schema.into() });
        }
    }
}

impl Catalog for CatalogView<'_> {
    fn version(&self) -> CatalogVersion {
        self.ring.catalog.version
    }

    fn cluster_format(&self) -> FormatVersion {
        self.ring.format()
    }

    fn statement_memory(&self) -> usize {
        self.state.with(|state| state.env.config.limits.statement_memory)
    }

    fn database_name(&self) -> &str {
        self.ring.catalog.database_name()
    }

    fn locale(&self) -> DatabaseLocale {
        self.ring.catalog.locale()
    }

    fn object_oid(&self, ty: SqlType, name: &str, path: &[String]) -> Option<SqlResult<u32>> {
        Some(RingFunctions::for_names(self.ring, path).object_oid(ty, name))
    }

    fn relation(&self, schema: &str, name: &str) -> Option<Relation> {
        self.record_name(NameKind::Relation, schema, name);
        if let Some(table) = self.ring.catalog.lookup(Some(schema), name) {
            return Some(Relation::Table(table.clone()));
        }
        basalt_planner::built_in_relation(schema, name)
    }

    fn user_type(&self, schema: &str, name: &str) -> Option<Arc<TypeDef>> {
        self.record_name(NameKind::Type, schema, name);
        self.ring.catalog.types.get(schema, name).cloned()
    }

    fn collation(&self, schema: &str, name: &str) -> Option<Arc<TypeDef>> {
        self.record_name(NameKind::Collation, schema, name);
        self.ring.catalog.types.collation(schema, name).cloned()
    }

    fn user_type_by_oid(&self, oid: u32) -> Option<Arc<TypeDef>> {
        self.record(DefinitionKey::Type(oid));
        self.ring.catalog.types.by_oid(oid).cloned()
    }

    fn function_by_oid(&self, oid: u32) -> Option<Arc<FunctionDef>> {
        self.record(DefinitionKey::Function(oid));
        self.ring.catalog.functions.callable(oid).cloned()
    }

    fn extensions(&self) -> &[basalt_types::extension::ExtensionDef] {
        &self.ring.catalog.extensions
    }

    fn functions(&self, schema: &str, name: &str) -> Vec<Arc<FunctionDef>> {
        self.record_name(NameKind::Function, schema, name);
        let named = self.ring.catalog.functions.named(schema, name);
        named.filter(|def| def.alias.is_none()).cloned().collect()
    }

    fn aliases(&self) -> Vec<Arc<FunctionDef>> {
        self.record(DefinitionKey::Aliases);
        self.ring.catalog.functions.aliases().cloned().collect()
    }

    fn tables_bound_to(&self, oid: u32) -> Vec<TableRef> {
        self.ring.catalog.tables_bound_to(oid)
    }

    fn tables_with_expression_indexes(&self) -> Vec<TableRef> {
        let is_listed = |table: &&TableRef| {
            table.indexed_table().is_none()
                && table.indexes.iter().any(|index| has_expression(table, index))
        };
        self.ring.catalog.tables.iter().filter(is_listed).cloned().collect()
    }

    fn check_schema_owner(&self, user: UserId, schema: &str) -> SqlResult<()> {
        let catalog = &self.ring.catalog;
        // The built-in schemas are not stored, and belong to the administrator.
        let built_in = Namespace { id: NamespaceId(0), name: schema.to_owned(), owner: ADMIN };
        catalog.check(user, Access::OwnSchema(catalog.namespaces.get(schema).unwrap_or(&built_in)))
    }

    fn check_database_owner(&self, user: UserId) -> SqlResult<()> {
        let catalog = &self.ring.catalog;
        let database = catalog.databases.iter().find(|def| def.id == catalog.database_id());
        catalog.check(user, database.map_or(Access::Administer, Access::OwnDatabase))
    }

    fn table(&self, id: TableId) -> Option<TableRef> {
        let table = self.ring.catalog.by_id(id)?;
        if table.is_partitioned() {
            self.record(DefinitionKey::Partitions(id));
        }
        Some(table.clone())
    }

    fn constraints(&self, schema: &str, name: &str) -> Vec<(TableRef, u32)> {
        let find = |table: &TableRef| {
            let (oid, _) = named_constraints(table).find(|(_, known)| *known == name)?;
            Some((table.clone(), oid))
        };
        let tables = self.ring.catalog.tables.iter();
        tables.filter(|table| table.schema == schema).filter_map(find).collect()
    }

    fn applies_policies(&self, user: UserId, table: &TableRef) -> bool {
        self.ring.catalog.applies_policies(user, table)
    }

    fn has_privileges_of(&self, user: UserId, role: UserId) -> bool {
        self.ring.catalog.rights(user).includes(role)
    }

    fn index(&self, schema: &str, name: &str) -> Option<(TableRef, IndexId)> {
        let (table, index) = self.ring.catalog.index(Some(schema), name)?;
        Some((table.clone(), index))
    }

    fn has_schema(&self, name: &str) -> bool {
        namespaces::is_built_in(name) || self.ring.catalog.namespaces.get(name).is_some()
    }

    fn has_tier(&self, name: &str) -> bool {
        self.ring.tiers.contains_key(name)
    }

    fn user(&self, name: &str) -> Option<UserId> {
        self.ring.catalog.users.by_name(name).map(|u| u.id)
    }

    fn session_user(&self) -> Option<UserId> {
        self.user(self.session_user)
    }

    fn is_superuser(&self, user: UserId) -> bool {
        self.ring.catalog.rights(user).is_superuser()
    }

    fn is_replica_session(&self) -> bool {
        self.is_replica_session
    }

    fn may_use_schema(&self, user: UserId, schema: &str) -> bool {
        let catalog = &self.ring.catalog;
        let schema = catalog.namespaces.get(schema);
        schema.is_none_or(|schema| catalog.rights(user).allows(Access::UseSchema(schema)))
    }

    fn check_replica_identity(&self, table: &TableRef, change: RowChange) -> SqlResult<()> {
        self.ring.catalog.check_replica_identity(table, change)
    }

    fn table_profile(&self, id: TableId) -> Option<TableProfile> {
        let instance;
        let state = match self.state {
            StateRef::Borrowed(state) => state,
            StateRef::Shared(shared) => {
                instance = shared.borrow();
                &*instance
            }
        };
        let (store, analyze) = (&state.replicas.shard.as_ref()?.store, &state.analyze);
        let statistics = analyze.tables().get(&id).cloned();
        let table = self.ring.catalog.by_id(id)?;
        if let Some(mirrored) = state.replicas.mirrored_store(id) {
            return Some(TableProfile { rows: mirrored.table_keys(id) as f64, statistics });
        }
        let Some(scale) = state.replicas.scale_of(table) else {
            return Some(TableProfile { rows: statistics.as_ref()?.rows, statistics });
        };
        let counted = || store.table_keys(id) as f64 * scale;
        let adjusted = || {
            may_be_skewed(&state.replicas, table)
                .then(|| analyze.adjusted_rows(store, id, scale))?
        };
        let mut rows = analyze.sampled_rows(store, id).or_else(adjusted).unwrap_or_else(counted);
        if statistics.is_none() && basalt_runtime::buggify!("analyze: a wrong number of rows") {
            rows = 1_000.0 * rows + 1.0;
        }
        Some(TableProfile { rows, statistics })
    }

    fn statistics_version(&self, id: TableId) -> u64 {
        self.state.with(|state| statistics_version(&state.replicas, &state.analyze, id))
    }

    fn planner_settings(&self) -> PlannerSettings {
        self.settings
    }

    fn known_values(&self) -> KnownValues<'_> {
        self.values
    }

    fn is_distributed(&self) -> bool {
        self.is_distributed
    }
}
