//! A transaction's uncommitted catalog changes.
//!
//! A [`Draft`] is a list of steps, one per statement, and the private catalog that results from
//! applying them to the committed one. Only the transaction's own statements see that catalog.
//!
//! When another transaction commits a change, the draft is *rebased*: each step's request is
//! resolved again on the new catalog, with the same OIDs and version, and must give the same
//! result. The ring leader does the same before it commits the draft. Every rule of DDL, such as
//! unique names and dependencies, thus also holds between concurrent transactions.

pub mod revocation;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::codec::Writer;
use basalt_base::limits::FORWARDED_BYTES_MAX;
use basalt_base::{
    CatalogVersion, DatabaseId, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId,
    Timestamp, TransactionId, UserId, Wire, wire_enum, wire_struct,
};
use basalt_catalog::access::{AccessOutcome, AccessRequest};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::import::{ImportRequest, TABLE_COPIES};
use basalt_catalog::ddl::restore::RestoreRequest;
use basalt_catalog::ddl::{DdlRequest, Resolver, SchemaOp, write_bindings};
use basalt_catalog::roles::ADMIN;
use xxhash_rust::xxh3::xxh3_64;

use crate::draft_registry::{
    DraftCommit, DraftStatement, OpenDraft, ResolvedChange, TruncateOptions,
};
use crate::parameters::{READ_ONLY, read_only_error};
use crate::ring::RingState;

/// The bit that marks the version of a draft's catalog, so that it equals no committed version.
const DRAFT_VERSION_BIT: u64 = 1 << 62;
/// The maximum of [`Catalog::import_bytes`] (54000). A restore commits the whole catalog in one
/// entry, and a replica set sends all its table definitions in one message. The margin covers what
/// the restoring cluster adds, and growth that has not been measured yet.
const CATALOG_BYTES_MAX: usize = FORWARDED_BYTES_MAX - (8 << 20);
/// The catalog is measured again once the changes amount to its size divided by this number, so
/// the total cost of measuring is proportional to the size of the changes.
const MEASUREMENT_DIVISOR: usize = 64;
/// The least size of the changes between two measurements of a catalog that is far below its limit.
const UNMEASURED_BYTES_MIN: usize = 64 << 10;

/// Returns whether `version` belongs to the catalog of a draft.
pub fn is_draft_version(version: CatalogVersion) -> bool {
    version.0 & DRAFT_VERSION_BIT != 0
}

/// The catalog change that one statement requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// DDL, which is resolved with the privileges of `requester`.
    Schema { requester: UserId, request: Box<DdlRequest> },
    /// A statement that changes roles or privileges.
    Access(Box<AccessRequest>),
    /// The catalog of another cluster, which replaces this one.
    Import(ImportRequest),
    /// The start or the end of the restore of one database.
    RestoreDatabase(RestoreRequest),
}

/// A change together with everything that is needed to resolve it again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    change: Change,
    first_oid: u32,
    version: CatalogVersion,
    /// A hash of the result, which every later resolution must reproduce.
    digest: u64,
}

/// The result of resolving a change.
#[derive(Debug)]
pub struct Resolution {
    step: Step,
    /// The effect on the catalog, or `None` if there is none.
    pub effect: Option<ResolvedChange>,
    /// The number of OIDs that the change takes.
    pub oids: u32,
    pub notices: Vec<SqlError>,
}

impl Resolution {
    /// Returns the schema operations of the change. A change of roles or privileges has none.
    pub fn ops(&self) -> &[SchemaOp] {
        self.effect.as_ref().map_or(&[], ResolvedChange::ops)
    }
}

impl RingState {
    /// Returns whether the parameter `read_only` is set, or the cluster is a protected live copy.
    pub fn is_read_only(&self) -> bool {
        self.config.iter().any(|((key, _), value)| key == READ_ONLY && value == "true")
            || self.slots.live_copy.subscription.is_some() && self.is_protected_copy()
    }

    /// Resolves `change` without applying it. New objects get OIDs from `first_oid` on, and changed
    /// definitions get `version`.
    pub fn resolve(
        &self,
        change: &Change,
        first_oid: u32,
        version: CatalogVersion,
    ) -> SqlResult<Resolution> {
        let resolver = |requester| Resolver {
            catalog: &self.catalog,
            tiers: &self.tiers,
            uses_homes: self.uses_homes(),
            format: self.format(),
            requester,
            version,
            next_oid: first_oid,
            notices: Vec::new(),
        };
        let (effect, next_oid, notices) = match change {
            Change::Import(request) => {
                let mut resolver = resolver(ADMIN);
                let import = resolver.import(request)?;
                (Some(ResolvedChange::Import(import)), resolver.next_oid, Vec::new())
            }
            Change::RestoreDatabase(request) => {
                let mut resolver = resolver(ADMIN);
                let op = resolver.restore_database(request)?;
                (op.map(ResolvedChange::Schema), resolver.next_oid, Vec::new())
            }
            Change::Schema { requester, request } => {
                let mut resolver = resolver(*requester);
                let op = resolver.resolve(request)?;
                (op.map(ResolvedChange::Schema), resolver.next_oid, resolver.notices)
            }
            Change::Access(request) => {
                let AccessOutcome { catalog, ops, messages } =
                    execute_access(Catalog::clone(&self.catalog), request, first_oid)?;
                let is_changed = !catalog.has_same_access(&self.catalog);
                (is_changed.then_some(ResolvedChange::Access(ops)), catalog.next_oid, messages)
            }
        };
        let digest = self.digest(effect.as_ref().map_or(&[], ResolvedChange::ops));
        let step = Step { change: change.clone(), first_oid, version, digest };
        Ok(Resolution { step, effect, oids: next_oid - first_oid, notices })
    }

    /// Returns a hash of `ops` and of the definitions to which their stored trees were bound.
    fn digest(&self, ops: &[SchemaOp]) -> u64 {
        let mut w = Writer::new();
        ops.iter().for_each(|op| op.write(&mut w));
        write_bindings(&self.catalog, ops, &mut w);
        xxh3_64(w.as_slice())
    }

    /// Resolves `steps` again and applies them. Returns their effects.
    ///
    /// # Errors
    /// `40001` if a step fails or has another result than before. The state must then be discarded.
    fn replay<'s>(
        &mut self,
        steps: impl Iterator<Item = &'s Step>,
    ) -> SqlResult<Vec<ResolvedChange>> {
        let mut effects = Vec::new();
        for step in steps {
            let effect = self.replay_step(step);
            effects.extend(effect.map_err(|error| match error.state {
                SqlState::SerializationFailure => error,
                _ => concurrent_change().with_detail(error.message + "."),
            })?);
        }
        Ok(effects)
    }

    fn replay_step(&mut self, step: &Step) -> SqlResult<Option<ResolvedChange>> {
        // Execute the statement in place, because resolving it would copy the catalog.
        if let Change::Access(request) = &step.change {
            let own = Arc::make_mut(&mut self.catalog);
            let next_oid = own.next_oid;
            let outcome = execute_access(std::mem::take(own), request, step.first_oid)?;
            *own = outcome.catalog;
            (own.next_oid, own.version.0) = (next_oid, own.version.0 + 1);
            return Ok(Some(ResolvedChange::Access(outcome.ops)));
        }
        let again = self.resolve(&step.change, step.first_oid, step.version)?;
        if again.step.digest != step.digest {
            return Err(concurrent_change());
        }
        again.effect.iter().try_for_each(|effect| self.apply_change(effect))?;
        Ok(again.effect)
    }
}

/// Executes `request` on `catalog`. New roles get OIDs from `first_oid` on.
fn execute_access(
    mut catalog: Catalog,
    request: &AccessRequest,
    first_oid: u32,
) -> SqlResult<AccessOutcome> {
    catalog.next_oid = first_oid;
    catalog.execute_access(request)
}

/// Returns the error (`40001`) for a transaction that conflicts with a committed catalog change.
pub fn concurrent_change() -> SqlError {
    let message = "could not serialize access due to a concurrent schema change";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_hint("The transaction might succeed if retried.")
}

/// A coordinator's request to the ring leader to commit a draft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitRequest {
    pub transaction: TransactionId,
    pub opened_at: LogIndex,
    /// The replica sets on which the transaction is prepared.
    pub participants: Vec<GroupId>,
    /// The timestamp that the transaction's stamp must exceed.
    pub clock: Timestamp,
    database: DatabaseId,
    steps: Vec<Step>,
    /// The statement of each step.
    statements: Vec<DraftStatement>,
    needs_writable_cluster: bool,
}

impl CommitRequest {
    /// Starts resolving the draft on top of the catalog in `ring`.
    pub fn replay(&self, ring: &RingState) -> Replay<'_> {
        let commit = DraftCommit {
            transaction: self.transaction,
            opened_at: self.opened_at,
            base: ring.catalog.version,
            database: self.database,
            participants: self.participants.clone(),
            clock: self.clock,
            changes: Vec::new(),
            statements: self.statements.clone(),
        };
        let is_refused = self.needs_writable_cluster && ring.is_read_only();
        Replay {
            base: ring.catalog.clone(),
            state: ring.in_database(self.database),
            steps: self.steps.iter(),
            is_refused,
            commit,
        }
    }
}

/// The resumable computation of the decision that commits a draft.
pub struct Replay<'a> {
    base: Arc<Catalog>,
    state: RingState,
    steps: std::slice::Iter<'a, Step>,
    is_refused: bool,
    /// The decision, which is complete once [`Replay::advance`] has returned `true`.
    pub commit: DraftCommit,
}

impl Replay<'_> {
    /// Resolves up to `count` more steps, and returns whether none are left.
    ///
    /// # Errors
    /// `40001` if the draft conflicts with the catalog, and `25006` if the cluster is read-only.
    pub fn advance(&mut self, count: usize) -> SqlResult<bool> {
        if self.is_refused {
            return Err(read_only_error("a schema change"));
        }
        self.commit.changes.extend(self.state.replay(self.steps.by_ref().take(count))?);
        Ok(self.steps.len() == 0)
    }

    /// Measures the resulting catalog. Returns how many bytes of further decisions may be committed
    /// before it must be measured again.
    ///
    /// # Errors
    /// `54000` if the catalog grows and exceeds its limit, unless it is imported.
    pub fn check_catalog_size(&self) -> SqlResult<usize> {
        if self.commit.changes.iter().any(|change| matches!(change, ResolvedChange::Import(_))) {
            return Ok(0);
        }
        let bytes = self.state.catalog.import_bytes();
        if bytes > CATALOG_BYTES_MAX && bytes > self.base.import_bytes() {
            let message =
                format!("catalog of {bytes} bytes exceeds the maximum of {CATALOG_BYTES_MAX}");
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Drop unused objects, or shorten comments and defaults."));
        }
        let free = CATALOG_BYTES_MAX.saturating_sub(bytes);
        Ok((free / TABLE_COPIES).min((bytes / MEASUREMENT_DIVISOR).max(UNMEASURED_BYTES_MIN)))
    }
}

/// A stored relation that a draft has created, altered or dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DraftRelation {
    /// Whether the draft created the relation.
    pub is_new: bool,
    /// The ID under which replica sets store the relation's rows for this transaction. It is the
    /// relation's own unless the draft has truncated or rewritten it.
    pub storage: TableId,
}

/// A step of a draft, with the number of its statement in the transaction.
#[derive(Debug)]
struct AppliedStep {
    statement: u64,
    step: Step,
    effect: ResolvedChange,
}

impl AppliedStep {
    fn describe(&self) -> DraftStatement {
        let mut truncate = TruncateOptions::default();
        if let Change::Schema { request, .. } = &self.step.change
            && let DdlRequest::Truncate { cascade, restart_identity, .. } = **request
        {
            truncate = TruncateOptions { cascade, restart_identity };
        }
        DraftStatement { number: self.statement, truncate }
    }
}

/// The uncommitted catalog changes of one transaction.
#[derive(Debug)]
pub struct Draft {
    /// The index of the ring entry that opened the draft.
    pub opened_at: LogIndex,
    /// The reserved OIDs that are still unused. A rollback to a savepoint returns none.
    oids: Range<u32>,
    versions: Range<u64>,
    /// The number of OIDs and versions that the draft has used.
    used: u32,
    steps: Vec<AppliedStep>,
    /// The committed state that the steps were last resolved against, in the session's database.
    base: RingState,
    /// The result of applying the steps to `base`.
    state: Rc<RingState>,
    /// The committed catalog version with which the draft was found to conflict, and the error.
    conflict: Option<(CatalogVersion, SqlError)>,
    relations: BTreeMap<TableId, DraftRelation>,
    /// The relations that have private storage and no buffered writes, each with the number of the
    /// statement that created the storage.
    private_since: BTreeMap<TableId, u64>,
    /// The earliest such number among the relations of a load that has not ended.
    incomplete_load: Option<u64>,
    /// The version under which replica sets serve each relation to this transaction. `None` while
    /// an installation is incomplete.
    pub installed: BTreeMap<TableId, Option<CatalogVersion>>,
    /// The replica sets that hold locks or storage for the draft.
    pub groups: BTreeSet<GroupId>,
    /// Whether the draft has had a change that the parameter `read_only` forbids.
    pub needs_writable_cluster: bool,
}

impl Draft {
    /// Creates an empty draft on top of `ring`, in which it is open as `open`, for a session of
    /// `database`.
    pub fn new(ring: &RingState, database: DatabaseId, open: &OpenDraft) -> Draft {
        let ring = ring.in_database(database);
        Draft {
            opened_at: open.opened_at,
            oids: open.first_oid..open.end_oid,
            versions: open.first_version..open.end_version,
            used: 0,
            steps: Vec::new(),
            base: ring.clone(),
            state: Rc::new(ring),
            conflict: None,
            relations: BTreeMap::new(),
            private_since: BTreeMap::new(),
            incomplete_load: None,
            installed: BTreeMap::new(),
            groups: BTreeSet::new(),
            needs_writable_cluster: false,
        }
    }

    /// Returns how many OIDs and versions to reserve before a change that takes `oids` OIDs, or
    /// `None` if enough are left. Reservations grow with the draft, so that a long migration needs
    /// few of them and a short one leaves small gaps.
    pub fn shortage(&self, oids: u32) -> Option<u32> {
        let is_short = self.versions.is_empty() || self.oids.len() < oids as usize;
        is_short.then(|| oids.max(self.used))
    }

    /// Continues with the OIDs and versions of a new reservation.
    pub fn extend(&mut self, open: &OpenDraft) {
        self.oids = open.first_oid..open.end_oid;
        self.versions = open.first_version..open.end_version;
    }

    /// Returns the transaction's view of the ring, after rebasing the draft on the committed state
    /// `ring`. If they conflict, the draft stays on its old base and cannot commit.
    pub fn state(&mut self, ring: &RingState) -> Rc<RingState> {
        let (version, database) = (ring.catalog.version, self.base.catalog.database_id());
        if ring.applied == self.base.applied {
            return self.state.clone();
        }
        if version == self.base.catalog.version {
            let catalog = self.state.catalog.clone();
            self.base = ring.in_database(database);
            self.state = Rc::new(RingState { catalog, ..ring.clone() });
        } else if self.conflict.as_ref().is_none_or(|(with, _)| *with != version) {
            let mut state = ring.in_database(database);
            match state.replay(self.steps.iter().map(|applied| &applied.step)) {
                Ok(effects) => {
                    // A grant results in a whole ACL, which includes the concurrent grants.
                    let is_access =
                        |effect: &ResolvedChange| matches!(effect, ResolvedChange::Access(_));
                    let old = self
                        .steps
                        .iter_mut()
                        .map(|step| &mut step.effect)
                        .filter(|old| is_access(old));
                    old.zip(effects.into_iter().filter(is_access))
                        .for_each(|(old, new)| *old = new);
                    (self.base, self.conflict) = (ring.in_database(database), None);
                    self.set_state(state);
                }
                Err(error) => self.conflict = Some((version, error)),
            }
        }
        self.state.clone()
    }

    fn set_state(&mut self, mut state: RingState) {
        if let Some(last) = self.steps.last() {
            // The version identifies this catalog for the session's prepared statements.
            let parts = [self.base.catalog.version.0, last.step.version.0].map(u64::to_le_bytes);
            let version = DRAFT_VERSION_BIT | xxh3_64(parts.as_flattened()) >> 16;
            Arc::make_mut(&mut state.catalog).version = CatalogVersion(version);
        }
        self.state = Rc::new(state);
    }

    /// Returns the number of changes in the draft. A rebase does not affect it.
    pub fn step_count(&self) -> usize {
        self.steps.len()
    }

    /// Returns the committed state that the draft is based on.
    pub fn base(&self) -> &RingState {
        &self.base
    }

    /// Returns the number of the statement that gave `table` private storage. Returns `None` if it
    /// has none, or if the transaction may have buffered writes to it since.
    pub fn private_since(&self, table: TableId) -> Option<u64> {
        self.private_since.get(&table).copied()
    }

    /// Records that the transaction may buffer writes to `tables`.
    pub fn note_buffered_writes(&mut self, tables: impl IntoIterator<Item = TableId>) {
        for table in tables {
            self.private_since.remove(&table);
        }
    }

    /// Returns the storage of `table`, which must be [private](Draft::private_since). The draft
    /// cannot commit until [`Draft::end_load`], unless that storage is rolled back.
    pub fn begin_load(&mut self, table: TableId) -> TableId {
        let since = self.private_since[&table];
        self.incomplete_load = Some(self.incomplete_load.map_or(since, |other| other.min(since)));
        self.relations[&table].storage
    }

    /// Records that all rows of a load are stored.
    pub fn end_load(&mut self) {
        self.incomplete_load = None;
    }

    /// Fails with `40001` if the draft is known to conflict with a committed change, or if it has
    /// only a part of the rows of a load.
    pub fn check_conflict(&self) -> SqlResult<()> {
        if self.incomplete_load.is_some() {
            return Err(SqlError::new(
                SqlState::SerializationFailure,
                "the load of a table was interrupted",
            ));
        }
        self.conflict.as_ref().map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    /// Resolves `change` as the next step, without applying it. The result can be
    /// [pushed](Draft::push) only if there is no [shortage](Draft::shortage) for it.
    pub fn resolve(&self, change: &Change) -> SqlResult<Resolution> {
        self.check_conflict()?;
        self.state.resolve(change, self.oids.start, CatalogVersion(self.versions.start))
    }

    /// Marks the OIDs and the version of `resolution` as used. A change that fails can leave rows
    /// in its private storage, so no later change may get the same IDs.
    pub fn consume(&mut self, Resolution { step, oids, .. }: &Resolution) {
        (self.oids.start, self.versions.start) = (step.first_oid + oids, step.version.0 + 1);
        let is_reserved = self.oids.start <= self.oids.end && step.version.0 < self.versions.end;
        assert!(is_reserved, "a draft uses unreserved OIDs");
    }

    /// Returns an ID for private storage that belongs to no relation, and ends with the draft.
    /// Returns `None` if no reserved OID is left.
    pub fn allocate_storage(&mut self) -> Option<TableId> {
        self.oids.next().map(TableId)
    }

    /// Applies a change that [`Draft::resolve`] has returned, as statement number `statement`.
    pub fn push(&mut self, statement: u64, resolution: &Resolution) -> SqlResult<()> {
        let Some(effect) = resolution.effect.clone() else { return Ok(()) };
        let mut state = RingState::clone(&self.state);
        state.apply_change(&effect)?;
        self.consume(resolution);
        self.used += resolution.oids.max(1);
        self.record_relations(&effect);
        let creates_storage =
            |op: &&SchemaOp| matches!(op, SchemaOp::CreateTable(_)) || op.new_storage().is_some();
        let created = effect.ops().iter().filter(creates_storage).filter_map(SchemaOp::relation);
        self.private_since
            .extend(created.filter(|id| self.relations.contains_key(id)).map(|id| (id, statement)));
        self.steps.push(AppliedStep { statement, step: resolution.step.clone(), effect });
        self.set_state(state);
        Ok(())
    }

    fn record_relations(&mut self, effect: &ResolvedChange) {
        for op in effect.ops() {
            let copies = op.new_database().into_iter().flat_map(|new| new.sources.keys());
            self.relations
                .extend(copies.map(|id| (*id, DraftRelation { is_new: true, storage: *id })));
            let Some(id) = op.relation() else { continue };
            let definition = op.new_definition().or(self.base.catalog.databases.table(id));
            if definition.is_some_and(|table| table.has_storage()) {
                let is_new = matches!(op, SchemaOp::CreateTable(_));
                let relation =
                    self.relations.entry(id).or_insert(DraftRelation { is_new, storage: id });
                relation.storage = op.new_storage().unwrap_or(relation.storage);
            }
        }
    }

    /// Discards the steps of the statements after the first `done`.
    pub fn roll_back_to(&mut self, done: u64) {
        if self.steps.last().is_none_or(|last| last.statement <= done) {
            return;
        }
        let mut steps = std::mem::take(&mut self.steps);
        steps.retain(|applied| applied.statement <= done);
        let mut state = self.base.clone();
        self.relations.clear();
        self.private_since.retain(|_, since| *since <= done);
        self.incomplete_load.take_if(|since| *since > done);
        for AppliedStep { effect, .. } in &steps {
            state.apply_change(effect).expect("the step was resolved against this base");
            self.record_relations(effect);
        }
        (self.steps, self.conflict) = (steps, None);
        self.set_state(state);
    }

    /// Returns the stored relations that the draft has created, altered or dropped.
    pub fn relations(&self) -> &BTreeMap<TableId, DraftRelation> {
        &self.relations
    }

    /// Returns the request that commits the draft of `transaction`.
    pub fn commit_request(
        &self,
        transaction: TransactionId,
        participants: Vec<GroupId>,
        clock: Timestamp,
    ) -> CommitRequest {
        let steps = self.steps.iter().map(|applied| applied.step.clone()).collect();
        let needs_writable_cluster = self.needs_writable_cluster;
        let database = self.base.catalog.database_id();
        CommitRequest {
            transaction,
            opened_at: self.opened_at,
            participants,
            clock,
            database,
            steps,
            statements: self.steps.iter().map(AppliedStep::describe).collect(),
            needs_writable_cluster,
        }
    }
}

wire_enum!(Change {
    0 = Schema { requester, request },
    1 = Access(request),
    2 = Import(request),
    #[since(4)]
    11 = RestoreDatabase(request),
});
wire_struct!(Step { change, first_oid, version, digest });
wire_struct!(CommitRequest {
    transaction,
    opened_at,
    participants,
    clock,
    database,
    steps,
    statements,
    needs_writable_cluster
});
