//! Resolves a DDL request into definitions: assigns IDs, generates names and validates the request.
//!
//! A request is resolved when its statement runs, and again by the ring leader if the catalog has
//! changed before the transaction commits. Resolution must therefore be deterministic: it reads
//! only the request and the catalog, and takes OIDs from a range that the transaction has reserved.
//!
//! Privileges are checked both times.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::limits::TABLE_COLUMNS_MAX;
use basalt_base::{
    CatalogVersion, DatabaseId, IndexId, SqlError, SqlResult, SqlState, TableId, UserId,
};
use basalt_expr::{Expr, function};
use basalt_types::index_options::{
    GLOBAL, IndexOptions, RelationOption, change_options, check_parameters,
};
use basalt_types::privilege::Privileges;
use basalt_types::schema::{
    ColumnDef, ColumnIndex, Constraints, Distribution, Engine, IndexColumn, IndexDef, IndexMethod,
    RelationKind, TableDef, TableRef, TierRef, default_distribution_key,
};
use basalt_types::{SqlType, memcomparable};

use super::concurrent_indexes::IndexBuild;
use super::foreign_keys::check_truncated;
use super::guarded_keys::guarded_key;
use super::relation_names::{NameAllocator, duplicate_relation};
use super::table_builder::TableBuilder;
use super::{
    CreateIndexRequest, CreateTableRequest, DdlRequest, DistributionRequest, INDEX_COLUMNS_MAX,
    INDEXES_MAX, IndexExpression, ObjectName, PUBLIC_SCHEMA, Relation, SchemaOp, TABLES_MAX,
    UniqueRequest, check_name,
};
use crate::catalog::{Access, Catalog};
use crate::index_deparse::deduplicate_names;
use crate::tier::Tier;

/// The name of the hidden key column of a table without a primary key. It holds a
/// [generated UUID](basalt_expr::hidden_key) per row.
pub const HIDDEN_KEY_COLUMN: &str = "_rowid";
/// The name prefix of the hidden columns that store index expressions.
const EXPRESSION_COLUMN_PREFIX: &str = "_expression_";
/// The relation name prefix reserved for system tables.
const RESERVED_PREFIX: &str = "_pico_";

/// The context for resolving one DDL request. It also accumulates the allocated OIDs and the
/// notices.
pub struct Resolver<'a> {
    pub catalog: &'a Catalog,
    pub tiers: &'a BTreeMap<String, Tier>,
    /// Whether relations that declare no placement go to the home of their database.
    pub uses_homes: bool,
    /// The format of the cluster, all of whose instances must resolve a request alike.
    pub format: FormatVersion,
    /// The user that issued the request, whose privileges are checked.
    pub requester: UserId,
    /// The catalog version assigned to the changed definitions.
    pub version: CatalogVersion,
    /// The next unused OID, advanced by each allocation. An allocated but unused OID leaves a
    /// harmless gap.
    pub next_oid: u32,
    /// The notices to send to the client.
    pub notices: Vec<SqlError>,
}

impl Resolver<'_> {
    /// Resolves a request into a schema change. Returns `None` if the request is a no-op, in which
    /// case `notices` may explain why. All errors are deterministic.
    pub fn resolve(&mut self, request: &DdlRequest) -> SqlResult<Option<SchemaOp>> {
        let Some(op) = self.resolve_request(request)? else { return Ok(None) };
        super::references::check_references(self.catalog, op.ops())?;
        let op = self.with_partitions(request, op)?;
        let op = self.with_indirect_dependents(request, op)?;
        let op = self.with_type_dependents(op)?;
        let mut op = self.with_renamed_literals(op)?;
        // Replica sets recognize a definition by its version, so every change needs a new one.
        op.change_definitions(&|table| Arc::make_mut(table).version = self.version);
        op.change_definitions(&TableDef::pin_types);
        self.catalog.check_names(&op)?;
        let mut tables = op.ops().iter().filter_map(SchemaOp::new_definition);
        tables.try_for_each(|table| super::extensions::check_operator_classes(table))?;
        Ok(Some(self.with_index_tables(op)))
    }

    fn resolve_request(&mut self, request: &DdlRequest) -> SqlResult<Option<SchemaOp>> {
        match request {
            DdlRequest::CreateTable(request) => self.create_table(request),
            DdlRequest::Drop(request) => self.drop(request),
            DdlRequest::AlterTable(request) => self.alter_table(request),
            DdlRequest::CreateIndex(request) => {
                self.create_index(request, IndexBuild::InTransaction)
            }
            DdlRequest::ConcurrentIndex(stage) => self.index_stage(stage),
            DdlRequest::RenameIndex { schema, name, to } => self.rename_index(schema, name, to),
            DdlRequest::SetIndexParameters { index, set, reset } => {
                self.set_index_parameters(index, set, reset)
            }
            DdlRequest::Truncate { tables, restart_identity, .. } => {
                self.truncate(tables, *restart_identity)
            }
            DdlRequest::CreateSequence(request) => self.create_sequence(request),
            DdlRequest::AlterSequence(request) => self.alter_sequence(request),
            DdlRequest::CreateView(request) => self.create_view(request),
            DdlRequest::CreateMaterializedView { table, view, is_populated } => {
                self.create_materialized_view(table, view, *is_populated)
            }
            DdlRequest::Comment(request) => self.comment(request),
            DdlRequest::Database(request) => self.change_database(request),
            DdlRequest::Replication(request) => self.change_replication(request),
            DdlRequest::EventTrigger(request) => self.change_event_trigger(request),
            DdlRequest::Plugin(change) => {
                self.catalog.check(self.requester, Access::Administer)?;
                let change = change.resolve(&self.catalog.plugins, self.version.0)?;
                Ok(Some(SchemaOp::ChangePlugin(change)))
            }
            DdlRequest::CreateNamespace { name, owner, if_not_exists } => {
                self.create_namespace(name, *owner, *if_not_exists)
            }
            DdlRequest::AlterNamespace { name, alteration } => {
                self.alter_namespace(name, alteration)
            }
            DdlRequest::CreateEnum { name, owner, labels } => {
                self.create_type_in(&name.schema, |this| this.create_enum(name, *owner, labels))
            }
            DdlRequest::CreateDomain(request) => {
                self.create_type_in(&request.name.schema, |this| this.create_domain(request))
            }
            DdlRequest::CreateComposite { name, fields } => {
                self.create_type_in(&name.schema, |this| this.create_composite(name, fields))
            }
            DdlRequest::CreateRange { name, subtype } => {
                self.create_type_in(&name.schema, |this| this.create_range(name, *subtype))
            }
            DdlRequest::Extension(request) => self.change_extension(request),
            DdlRequest::Collation(request) => self.change_collation(request),
            DdlRequest::CreateFunction { def, or_replace } => {
                self.create_function(def, *or_replace)
            }
            DdlRequest::DropFunctions { oids, cascade } => self.drop_functions(oids, *cascade),
            DdlRequest::Trigger { table, change } => self.change_trigger(table, change),
            DdlRequest::AttachPartition { table, place } => self.attach_partition(table, place),
            DdlRequest::DetachPartition { parent, table } => self.detach_partition(parent, table),
            DdlRequest::AttachIndex { parent, index } => self.attach_index(parent, index),
            DdlRequest::Policy { table, name, change } => self.change_policy(table, name, change),
            DdlRequest::MoveFunction { oid, to } => self.move_function(*oid, to),
            DdlRequest::AlterFunctionsOwner { oids, owner } => {
                self.alter_functions_owner(oids, *owner)
            }
            DdlRequest::AlterType { name, alteration } => self.alter_type(name, alteration),
            DdlRequest::ReassignOwned { from, to } => self.reassign_owned(from, *to),
            DdlRequest::DropOwned { roles, cascade } => self.drop_owned(roles, *cascade),
        }
    }

    pub(super) fn create_table(
        &mut self,
        request: &CreateTableRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let catalog = self.catalog;
        let temp_schema = self.prepare_schema(&request.schema)?;
        check_relation_name(&request.name)?;
        if catalog.tables.relation(&request.schema, &request.name).is_some() {
            return self.handle_duplicate_relation(&request.name, request.if_not_exists);
        }
        self.check_table_count(1)?;
        self.check_owner(request.owner)?;
        check_columns(&request.columns)?;
        request.columns.iter().try_for_each(|column| check_table_column_name(&column.name))?;
        let mut names = NameAllocator::new(&catalog.tables, &request.schema);
        names.claim(&request.name)?;
        let id = TableId(self.allocate_oid());
        let primary_key_id = IndexId(self.allocate_oid());
        let primary_key_name = match &request.primary_key_name {
            Some(name) => names.claim(name)?,
            // A hidden key does not occupy its name.
            None if request.primary_key.is_empty() => NameAllocator::new(
                &catalog.tables,
                &request.schema,
            )
            .choose(&request.name, "", "pkey"),
            None => names.choose(&request.name, "", "pkey"),
        };
        if catalog.types.get(&request.schema, &request.name).is_some() {
            let message = format!("type \"{}\" already exists", request.name);
            return Err(SqlError::new(SqlState::DuplicateObject, message).with_hint(
                "A relation has an associated type of the same name, so you must use a name that doesn't conflict with any existing type.",
            ));
        }
        let mut columns = request.columns.clone();
        for column in &mut columns {
            self.refresh_column_type(column)?;
        }
        let (primary_key, distribution) = self.resolve_keys(request, &mut columns)?;
        // The hidden key counts toward the column limit.
        check_column_count(columns.len())?;
        let mut table = TableDef {
            id,
            schema: request.schema.clone(),
            name: request.name.clone(),
            owner: request.owner,
            kind: RelationKind::Table,
            columns,
            primary_key,
            primary_key_name,
            primary_key_id,
            distribution,
            has_default_distribution_key: request.distribution.has_default_key(),
            replica_identity: Default::default(),
            global_indexes: Vec::new(),
            engine: request.engine.unwrap_or(Engine::Memtx),
            unlogged: request.unlogged,
            options: request.options.clone(),
            indexes: Vec::new(),
            constraints: Constraints::default(),
            security: Default::default(),
            partitioning: Default::default(),
            version: self.version,
            expression_format: basalt_expr::changed_results::recorded_format(self.format),
            type_pins: Default::default(),
        };
        table.constraints.expiry = super::expiry::declared(request.expires_at.as_ref());
        set_key_include(&mut table, &request.key_include)?;
        super::distribution::complete_stored_key(&mut table)?;
        for unique in &request.uniques {
            let index = self.unique_constraint(&table, unique, &mut names)?;
            table.indexes.push(index);
        }
        for index in &request.indexes {
            let (index, expressions) = self.build_index_def(&table, index, &mut names)?;
            table.columns.extend(expressions);
            self.push_index(&mut table, index)?;
        }
        if let Some(key) = &request.partition_by {
            super::partitions::set_partition_key(&mut table, key)?;
        }
        check_index_count(&table)?;
        self.add_checks(&mut table, &request.checks)?;
        let mut parents: Vec<TableDef> = Vec::new();
        for key in &request.foreign_keys {
            // Several foreign keys may reference the same table.
            let parent = self.add_foreign_key(&mut table, key)?;
            parents.extend(parent.filter(|p| parents.iter().all(|existing| existing.id != p.id)));
        }
        let mut ops = self.column_sequences(&mut table, &request.sequences, &mut names)?;
        ops.extend(parents.into_iter().map(|parent| SchemaOp::AlterTable(Arc::new(parent))));
        if let Some(place) = &request.partition_of {
            let mut listed = self.add_partition(&table, place)?;
            // The new table may also reference its parent.
            let earlier = ops.extract_if(.., |op| op.relation() == listed.relation()).last();
            if let Some(earlier) = earlier.as_ref().and_then(SchemaOp::new_definition) {
                listed.change_definitions(&|of| {
                    Arc::make_mut(of).constraints = earlier.constraints.clone()
                });
            }
            ops.push(listed);
        }
        ops.push(SchemaOp::CreateTable(Arc::new(table)));
        ops.splice(0..0, temp_schema.map(SchemaOp::PutNamespace));
        Ok(SchemaOp::batch(ops))
    }

    /// Fails with 53400 if the cluster has no room for `added` more tables.
    pub(super) fn check_table_count(&self, added: usize) -> SqlResult<()> {
        if self.catalog.databases.relation_count() + added <= TABLES_MAX {
            return Ok(());
        }
        let message = format!("a cluster can have at most {TABLES_MAX} tables");
        Err(SqlError::new(SqlState::ConfigurationLimitExceeded, message))
    }

    /// Returns a new table's primary key and distribution. Appends the hidden key column to
    /// `columns` if no primary key was declared.
    fn resolve_keys(
        &self,
        request: &CreateTableRequest,
        columns: &mut Vec<ColumnDef>,
    ) -> SqlResult<(Vec<ColumnIndex>, Distribution)> {
        check_positions(&request.primary_key, columns)?;
        let wanted = match &request.distribution {
            DistributionRequest::Global => {
                check_global(request.unlogged)?;
                None
            }
            DistributionRequest::Sharded { columns: distribution_key, tier } => {
                check_positions(distribution_key, columns)?;
                Some((distribution_key, self.placement(distribution_key, tier.as_deref())?))
            }
        };
        let mut primary_key = request.primary_key.clone();
        if primary_key.is_empty() {
            primary_key = wanted
                .as_ref()
                .map_or(Vec::new(), |(distribution_key, _)| (*distribution_key).clone());
            primary_key.push(add_hidden_key(columns)?);
        }
        for &k in &primary_key {
            columns[usize::from(k)].nullable = false;
        }
        check_key(&primary_key, columns)?;
        let Some((distribution_key, tier)) = wanted else {
            return Ok((primary_key, Distribution::Global));
        };
        let distribution_key = match distribution_key.is_empty() {
            true => default_distribution_key(&primary_key, columns),
            false => distribution_key.clone(),
        };
        Ok((primary_key, Distribution::Sharded { columns: distribution_key, tier }))
    }

    /// Returns the tier that will store a sharded table: `name`, or the default tier for `None`.
    /// Fails if the tier does not exist, or if no replica set owns its buckets.
    pub(super) fn tier(&self, name: Option<&str>) -> SqlResult<TierRef> {
        let found = match name {
            Some(name) => self.tiers.get(name).ok_or_else(|| {
                SqlError::new(SqlState::UndefinedObject, format!("tier \"{name}\" does not exist"))
            })?,
            None => self.tiers.values().find(|t| t.is_default).ok_or_else(|| {
                SqlError::new(SqlState::UndefinedObject, "the cluster has no default tier")
                    .with_hint("Specify a tier with DISTRIBUTED BY (…) IN TIER name.")
            })?,
        };
        if found.buckets.is_empty() {
            return Err(SqlError::new(
                SqlState::InvalidTableDefinition,
                format!(
                    "tier \"{}\" has no buckets, so it cannot store sharded tables",
                    found.name
                ),
            ));
        }
        if found.founder.is_none() {
            let message = format!("tier \"{}\" has no ready replica set", found.name);
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
                "Start as many instances in the tier as its replication factor, and check that \
                 governor_move_buckets is on.",
            ));
        }
        Ok(TierRef { name: found.name.clone(), buckets: found.buckets, is_home: false })
    }

    /// Returns the place of a relation that declares the distribution `key` and the `tier`, either
    /// of which may be absent. Fails as [`Resolver::tier`] does.
    pub(super) fn placement(&self, key: &[ColumnIndex], tier: Option<&str>) -> SqlResult<TierRef> {
        match self.uses_homes && key.is_empty() && tier.is_none() {
            true => self.home(self.catalog.database_id()),
            false => self.tier(tier),
        }
    }

    /// Returns the home of `database`. Fails as [`Resolver::tier`] does.
    pub(super) fn home(&self, database: DatabaseId) -> SqlResult<TierRef> {
        let tier = self.tier(None)?;
        let buckets = self.tiers[&tier.name].home_of(database).expect("the default tier has homes");
        Ok(TierRef { buckets, is_home: true, ..tier })
    }

    pub(super) fn unique_constraint(
        &mut self,
        table: &TableDef,
        request: &UniqueRequest,
        names: &mut NameAllocator,
    ) -> SqlResult<IndexDef> {
        check_positions(&request.columns, &table.columns)?;
        check_key(&request.columns, &table.columns)?;
        let listed = [&request.columns[..], &request.include].concat();
        request.include.chunks(1).try_for_each(|column| check_positions(column, &table.columns))?;
        let name = match &request.name {
            Some(name) => names.claim(name)?,
            None => {
                let listed = listed.iter().map(|at| table.columns[usize::from(*at)].name.clone());
                names.choose(&table.name, &deduplicate_names(listed).join("_"), "key")
            }
        };
        let columns = request
            .columns
            .iter()
            .map(|&column| IndexColumn { column, descending: false, nulls_first: false })
            .collect();
        let id = IndexId(self.allocate_oid());
        Ok(IndexDef {
            id,
            name,
            columns,
            unique: true,
            nulls_not_distinct: request.nulls_not_distinct,
            is_constraint: true,
            is_partial: false,
            include: request.include.clone(),
            method: IndexMethod::Tree,
            options: IndexOptions::default(),
            exclusion: None,
            is_invalid: false,
        })
    }

    /// Resolves `CREATE INDEX`. If the `build` is concurrent, an index that existing rows can
    /// violate or must store is added as invalid, unless writers must wait for its rows.
    pub(super) fn create_index(
        &mut self,
        request: &CreateIndexRequest,
        build: IndexBuild,
    ) -> SqlResult<Option<SchemaOp>> {
        let catalog = self.catalog;
        let table = self.table_to_alter(&request.schema, &request.table)?;
        if !table.has_rows() {
            let message = format!("cannot create index on relation \"{}\"", table.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        self.check_create_in(&table.schema)?;
        if let Some(name) = &request.name
            && catalog.tables.relation(&request.schema, name).is_some()
        {
            return self.handle_duplicate_relation(name, request.if_not_exists);
        }
        let existing = self.table(&request.schema, &request.table)?.version;
        if request.expected_version.is_some_and(|version| version != existing) {
            return Err(SqlError::table_changed().with_table(&request.schema, &request.table));
        }
        let mut names = NameAllocator::new(&catalog.tables, &request.schema);
        let (index, expressions) = self.build_index_def(&table, request, &mut names)?;
        let mut builder = TableBuilder::new(table);
        self.add_index(&mut builder, index, expressions)?;
        if build == IndexBuild::Online && !builder.table.is_partitioned() {
            builder.rewrite_for_last_index();
        }
        let is_concurrent = match build {
            IndexBuild::InTransaction | IndexBuild::Online => false,
            // The rows that have yet to be updated have NULL keys, which must conflict with none.
            IndexBuild::Concurrent { may_update_rows } => {
                !builder.has_unfilled_index || may_update_rows && !request.nulls_not_distinct
            }
        };
        if is_concurrent && !builder.needs_rewrite() {
            let index = builder.table.indexes.last_mut().expect("the index was appended");
            index.is_invalid =
                builder.needs_validation || builder.has_unfilled_index || index.has_entries();
            (builder.needs_validation, builder.has_unfilled_index) = (false, false);
        }
        builder.finish(self).map(Some)
    }

    /// Builds the definition of an index that backs no unique key. Also returns the hidden
    /// expression columns that must be added to its table.
    pub(super) fn build_index_def(
        &mut self,
        table: &TableDef,
        request: &CreateIndexRequest,
        names: &mut NameAllocator,
    ) -> SqlResult<(IndexDef, Vec<ColumnDef>)> {
        let mut columns = Vec::with_capacity(request.columns.len() + 1);
        let mut new = Vec::new();
        if let Some(predicate) = &request.predicate {
            let column = expression_column(table, &mut new, predicate);
            columns.push(IndexColumn { column, descending: false, nulls_first: false });
        }
        for key in &request.columns {
            let column = match &key.expression {
                Some(expression) => {
                    let stored = guarded_key(expression, request.predicate.as_ref())?;
                    expression_column(table, &mut new, &stored)
                }
                None => table.column(&key.column).ok_or_else(|| undefined_column(&key.column))?,
            };
            let (descending, nulls_first) = (key.descending, key.nulls_first);
            columns.push(IndexColumn { column, descending, nulls_first });
        }
        let include = request
            .include
            .iter()
            .map(|name| table.column(name).ok_or_else(|| undefined_column(name)));
        let include = include.collect::<SqlResult<Vec<ColumnIndex>>>()?;
        let positions: Vec<ColumnIndex> = columns.iter().map(|c| c.column).collect();
        let all: Vec<ColumnDef> = table.columns.iter().chain(&new).cloned().collect();
        match request.method {
            IndexMethod::Tree => check_key(&positions, &all)?,
            IndexMethod::Inverted(_) => check_key_length(&positions)?,
        }
        let part = index_columns_name(request);
        let name = match (&request.exclusion, request.name.as_deref()) {
            (Some(exclusion), name) => {
                super::exclusions::index_name(table, exclusion, name, &part, names)?
            }
            (None, Some(name)) => names.claim(name)?,
            (None, None) => names.choose(&table.name, &part, "idx"),
        };
        let id = IndexId(self.allocate_oid());
        let is_partial = request.predicate.is_some();
        let index = IndexDef {
            id,
            name,
            columns,
            unique: request.unique,
            nulls_not_distinct: request.nulls_not_distinct,
            is_constraint: request.exclusion.is_some(),
            exclusion: request.exclusion.clone(),
            is_partial,
            include,
            method: request.method,
            options: request.options.clone(),
            is_invalid: false,
        };
        Ok((index, new))
    }

    fn rename_index(&self, schema: &str, name: &str, to: &str) -> SqlResult<Option<SchemaOp>> {
        let relation = self.catalog.tables.relation(schema, name);
        let (mut table, index) =
            self.index(name, relation.ok_or_else(|| undefined_relation(name))?)?;
        self.check_index_owner(&table, name)?;
        self.check_create_in(schema)?;
        let to = NameAllocator::new(&self.catalog.tables, schema).claim(to)?;
        if table.is_constraint(index) {
            super::constraints::check_key_name(&table, &to)?;
        }
        if index == table.primary_key_id {
            table.primary_key_name.clone_from(&to);
        }
        if let Some(found) = table.indexes.iter_mut().find(|i| i.id == index) {
            found.name = to;
        }
        Ok(Some(SchemaOp::AlterTable(Arc::new(table))))
    }

    fn set_index_parameters(
        &mut self,
        ObjectName { schema, name }: &ObjectName,
        set: &[RelationOption],
        reset: &[String],
    ) -> SqlResult<Option<SchemaOp>> {
        let relation = self.catalog.tables.relation(schema, name);
        let (mut table, id) =
            self.index(name, relation.ok_or_else(|| undefined_relation(name))?)?;
        self.check_index_owner(&table, name)?;
        let mut names = set.iter().map(|parameter| &parameter.name).chain(reset);
        let changes_global = names.any(|name| name == GLOBAL);
        if changes_global && (table.is_partitioned() || table.is_constraint(id)) {
            let feature = "changing \"global\" of a partitioned index or of a constraint's index";
            return Err(
                SqlError::unsupported(feature).with_hint("Create a separate index instead.")
            );
        }
        let index = table.indexes.iter_mut().find(|index| index.id == id);
        check_parameters(set, index.as_deref().map_or("btree", IndexDef::method_name))?;
        let Some(index) = index.filter(|index| !index.is_constraint) else {
            self.notices.extend(
                (!set.is_empty()).then(|| super::constraints::parameters_not_recorded(name)),
            );
            return Ok(None);
        };
        change_options(&mut index.options.parameters, set, reset);
        Ok(Some(SchemaOp::AlterTable(Arc::new(table))))
    }

    fn truncate(&mut self, tables: &[ObjectName], restart: bool) -> SqlResult<Option<SchemaOp>> {
        let mut ops = Vec::with_capacity(tables.len());
        let listed =
            tables.iter().filter_map(|of| self.catalog.tables.by_name(&of.schema, &of.name));
        let listed: BTreeSet<TableId> = listed.map(|table| table.id).collect();
        for ObjectName { schema, name } in tables {
            let table = &self.table(schema, name)?.clone();
            check_truncated(table, tables, |id| self.catalog.tables.get(id).cloned())?;
            if !table.partitioning.partitions.iter().all(|of| listed.contains(&of.table)) {
                return Err(SqlError::table_changed().with_table(schema, name));
            }
            if table.partitioning.parent().is_none_or(|parent| !listed.contains(&parent)) {
                self.catalog
                    .check(self.requester, Access::Relation(table, Privileges::TRUNCATE))?;
            }
            ops.push(self.with_empty_storage(table.clone()));
            if restart {
                ops.extend(self.restart_sequences(table.id));
            }
        }
        Ok(SchemaOp::batch(ops))
    }

    /// Returns the change that installs the definition `table` and discards the relation's rows.
    pub(super) fn with_empty_storage(&mut self, table: TableRef) -> SchemaOp {
        SchemaOp::Truncate { table, storage: TableId(self.allocate_oid()) }
    }

    /// Queues the client notice "`reason`, skipping" with the SQLSTATE `state`, for a statement
    /// that `IF [NOT] EXISTS` made a no-op.
    pub(super) fn skip(&mut self, state: SqlState, reason: impl std::fmt::Display) {
        self.notices.push(SqlError::new(state, format!("{reason}, skipping")));
    }

    pub(super) fn handle_duplicate_relation(
        &mut self,
        name: &str,
        if_not_exists: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        let error = duplicate_relation(name);
        if !if_not_exists {
            return Err(error);
        }
        self.skip(error.state, error.message);
        Ok(None)
    }

    pub(super) fn table(&self, schema: &str, name: &str) -> SqlResult<&TableRef> {
        match self.catalog.tables.relation(schema, name) {
            Some(Relation::Index(..)) => {
                Err(SqlError::new(SqlState::WrongObjectType, format!("\"{name}\" is not a table")))
            }
            _ => self.catalog.tables.by_name(schema, name).ok_or_else(|| match schema {
                PUBLIC_SCHEMA => undefined_relation(name),
                schema => undefined_relation(&format!("{schema}.{name}")),
            }),
        }
    }

    /// Returns an editable copy of the definition of the table `schema.name`, stamped with the
    /// catalog version of this schema change. Fails if the table does not exist or the user may not
    /// alter it.
    pub(super) fn table_to_alter(&self, schema: &str, name: &str) -> SqlResult<TableDef> {
        let table = self.table(schema, name)?;
        self.catalog.check(self.requester, Access::AlterTable(table))?;
        Ok(TableDef { version: self.version, ..TableDef::clone(table) })
    }

    /// Prepares to alter the index that `relation` identifies. Returns an editable copy of its
    /// table's definition, stamped with the catalog version of this schema change, and the index
    /// ID. Fails if `relation` is not an index. `name` is used in error messages. The caller must
    /// check the user's privileges.
    pub(super) fn index(&self, name: &str, relation: Relation) -> SqlResult<(TableDef, IndexId)> {
        let Relation::Index(table, index) = relation else {
            let message = format!("\"{name}\" is not an index");
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        let Some(table) = self.catalog.tables.get(table) else {
            return Err(undefined_relation(name));
        };
        Ok((TableDef { version: self.version, ..TableDef::clone(table) }, index))
    }

    pub(super) fn check_owner(&self, owner: UserId) -> SqlResult<()> {
        match self.catalog.users.get(owner) {
            Some(_) => Ok(()),
            None => Err(SqlError::new(
                SqlState::UndefinedObject,
                format!("role with OID {owner} does not exist"),
            )),
        }
    }

    pub(super) fn allocate_oid(&mut self) -> u32 {
        let oid = self.next_oid;
        self.next_oid = oid.checked_add(1).expect("fewer than 2^32 objects were ever created");
        oid
    }
}

/// Returns the position of the hidden column that stores the values of an index expression. Reuses
/// a matching column if there is one. Otherwise appends a column to `new`, the list of columns to
/// be added after those of `table`.
pub(super) fn expression_column(
    table: &TableDef,
    new: &mut Vec<ColumnDef>,
    expression: &IndexExpression,
) -> ColumnIndex {
    let IndexExpression { value, ty, typmod, calls } = expression;
    let is_same = |c: &ColumnDef| c.hidden && c.generated.as_ref() == Some(value) && c.ty == *ty;
    let mut existing = table.columns.iter().chain(&*new);
    let position = existing.position(is_same).unwrap_or_else(|| {
        let taken = |name: &String| table.columns.iter().chain(&*new).any(|c| c.name == *name);
        let mut names = (1..).map(|number| format!("{EXPRESSION_COLUMN_PREFIX}{number}"));
        let name = names.find(|name| !taken(name)).unwrap_or_default();
        let column = ColumnDef::plain(name, *ty, *typmod);
        let (generated, calls) = (Some(value.clone()), calls.clone());
        new.push(ColumnDef { hidden: true, generated, calls, ..column });
        table.columns.len() + new.len() - 1
    });
    position as ColumnIndex
}

/// Returns whether `index` of `table` has an expression or a predicate, whose values rows store.
pub fn has_expression(table: &TableDef, index: &IndexDef) -> bool {
    index.columns.iter().any(|key| table.is_expression(key.column))
}

/// Returns the column part of a generated index name, such as `a_b` in `t_a_b_idx`. As in
/// PostgreSQL, repeated column names get a numeric suffix.
fn index_columns_name(request: &CreateIndexRequest) -> String {
    let written =
        |at: usize| request.exclusion.as_ref().map_or(at, |of| of.elements[at].position.into());
    let keys = (0..request.columns.len()).map(|at| &request.columns[written(at)].column);
    deduplicate_names(keys.chain(&request.include).cloned()).join("_")
}

pub(super) fn check_relation_name(name: &str) -> SqlResult<()> {
    check_name(name)?;
    if name.starts_with(RESERVED_PREFIX) {
        return Err(SqlError::new(
            SqlState::ReservedName,
            format!("unacceptable relation name \"{name}\""),
        )
        .with_detail(format!("The prefix \"{RESERVED_PREFIX}\" is reserved for system tables.")));
    }
    Ok(())
}

/// Fails with 54011 if `count` exceeds the maximum number of columns in a table.
pub(super) fn check_column_count(count: usize) -> SqlResult<()> {
    if count > TABLE_COLUMNS_MAX {
        return Err(SqlError::new(
            SqlState::TooManyColumns,
            format!("tables can have at most {TABLE_COLUMNS_MAX} columns"),
        )
        .with_hint("A table without a primary key has a hidden column for its key."));
    }
    Ok(())
}

pub(super) fn check_columns(columns: &[ColumnDef]) -> SqlResult<()> {
    check_column_count(columns.len())?;
    let mut seen = BTreeSet::new();
    for column in columns {
        check_column(column)?;
        if !seen.insert(column.name.as_str()) {
            return Err(SqlError::new(
                SqlState::DuplicateColumn,
                format!("column \"{}\" specified more than once", column.name),
            ));
        }
    }
    Ok(())
}

/// Fails with 42701 if `name` is that of a system column. PostgreSQL allows such names only in
/// views and composite types, so it could not restore a dump of the table.
pub(super) fn check_table_column_name(name: &str) -> SqlResult<()> {
    if matches!(name, "tableoid" | "ctid" | "xmin" | "xmax" | "cmin" | "cmax") {
        let message = format!("column name \"{name}\" conflicts with a system column name");
        return Err(SqlError::new(SqlState::DuplicateColumn, message));
    }
    Ok(())
}

pub(super) fn check_column(column: &ColumnDef) -> SqlResult<()> {
    check_name(&column.name)?;
    if matches!(column.ty, SqlType::Unknown | SqlType::Void | SqlType::RecordArray)
        || column.ty.info().oid == SqlType::Record.info().oid
    {
        return Err(SqlError::new(
            SqlState::InvalidTableDefinition,
            format!("column \"{}\" has pseudo-type {}", column.name, column.ty.sql_name()),
        ));
    }
    if column.ty.collation().is_some_and(|collation| collation.is_indeterminate()) {
        let (name, ty) = (&column.name, column.ty.sql_name());
        let message =
            format!("no collation was derived for column \"{name}\" with collatable type {ty}");
        return Err(SqlError::new(SqlState::IndeterminateCollation, message)
            .with_hint("Use the COLLATE clause to set the collation explicitly."));
    }
    Ok(())
}

/// Rejects column positions that are out of range or duplicated.
pub(super) fn check_positions(positions: &[ColumnIndex], columns: &[ColumnDef]) -> SqlResult<()> {
    let mut seen = BTreeSet::new();
    for &k in positions {
        let Some(column) = columns.get(usize::from(k)) else {
            return Err(SqlError::internal(format!(
                "key references column {k}, but the table has {} columns",
                columns.len()
            )));
        };
        if !seen.insert(k) {
            return Err(SqlError::new(
                SqlState::DuplicateColumn,
                format!("column \"{}\" appears twice in a key", column.name),
            ));
        }
    }
    Ok(())
}

fn check_key_length(positions: &[ColumnIndex]) -> SqlResult<()> {
    if positions.len() > INDEX_COLUMNS_MAX {
        return Err(SqlError::new(
            SqlState::TooManyColumns,
            format!("cannot use more than {INDEX_COLUMNS_MAX} columns in an index"),
        ));
    }
    Ok(())
}

/// Rejects a key that has too many columns or a column whose type has no sort order.
pub(super) fn check_key(positions: &[ColumnIndex], columns: &[ColumnDef]) -> SqlResult<()> {
    check_key_length(positions)?;
    for &k in positions {
        let ty = columns[usize::from(k)].ty;
        if !memcomparable::is_orderable(ty) {
            return Err(SqlError::new(
                SqlState::UndefinedObject,
                format!(
                    "data type {} has no default operator class for access method \"btree\"",
                    ty.sql_name()
                ),
            ));
        }
    }
    Ok(())
}

/// Rejects the storage options that a global table cannot have.
pub(super) fn check_global(is_unlogged: bool) -> SqlResult<()> {
    if is_unlogged {
        return Err(SqlError::unsupported("an unlogged global table"));
    }
    Ok(())
}

pub(super) fn check_index_count(table: &TableDef) -> SqlResult<()> {
    if table.indexes.len() >= INDEXES_MAX {
        return Err(SqlError::new(
            SqlState::ConfigurationLimitExceeded,
            format!("a table can have at most {INDEXES_MAX} indexes"),
        ));
    }
    Ok(())
}

/// Returns the expression that generates the hidden keys of the rows that exist when their table
/// loses its primary key, `gen_random_uuid()`.
pub(super) fn hidden_key_value() -> SqlResult<Expr> {
    let function = function::named("gen_random_uuid").next();
    let function = function
        .ok_or_else(|| SqlError::internal("built-in function gen_random_uuid() is missing"))?;
    Ok(Expr::Call { function: function.into(), args: Vec::new() })
}

/// Appends the hidden key column and returns its position. It comes last so that declared columns
/// keep their positions.
pub(super) fn add_hidden_key(columns: &mut Vec<ColumnDef>) -> SqlResult<ColumnIndex> {
    if columns.iter().any(|c| c.name == HIDDEN_KEY_COLUMN) {
        return Err(SqlError::new(
            SqlState::DuplicateColumn,
            format!("column name \"{HIDDEN_KEY_COLUMN}\" conflicts with the hidden key's name"),
        )
        .with_hint("Declare a primary key, or rename the column."));
    }
    let key = ColumnDef::plain(HIDDEN_KEY_COLUMN, SqlType::Uuid, -1);
    columns.push(ColumnDef { nullable: false, hidden: true, ..key });
    Ok(ColumnIndex::try_from(columns.len() - 1).expect("at most 1,601 columns"))
}

pub(super) fn undefined_relation(name: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedTable, format!("relation \"{name}\" does not exist"))
}

pub(super) fn undefined_column(name: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedColumn, format!("column \"{name}\" does not exist"))
}

pub(super) fn undefined_table_column(name: &str, table: &TableDef) -> SqlError {
    SqlError::new(
        SqlState::UndefinedColumn,
        format!("column \"{name}\" of relation \"{}\" does not exist", table.name),
    )
}

/// Makes `include` the `INCLUDE` columns of the primary key of `table`.
pub(super) fn set_key_include(table: &mut TableDef, include: &[ColumnIndex]) -> SqlResult<()> {
    include.chunks(1).try_for_each(|column| check_positions(column, &table.columns))?;
    table.constraints.key_include = include.to_vec();
    Ok(())
}
