//! The coordinator's requests to all replica sets that store a table: locking it, and installing
//! the draft's definition of it.
//!
//! Both pin the buckets of each replica set that they reach. They are complete once those replica
//! sets together own every bucket of the table, so no row can escape them by migrating.
//!
//! A table in a [home](basalt_cluster::homes) involves only the owners of that home. The other
//! replica sets learn of its changes from the ring, and need not be available.

use basalt_base::TierBuckets;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{CatalogVersion, GroupId, SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_catalog::catalog::Access;
use basalt_cluster::RingState;
use basalt_cluster::activity::WaitEvent;
use basalt_cluster::draft::Draft;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, LockWait, SessionContext, Transaction};
use basalt_shard::table_locks::BRIEF_WAIT;
use basalt_shard::transactions::transaction_lost;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableDef;

use super::table_admission::lock_timeout;
use crate::context::replicas::bucket_map::BucketMap;
use crate::context::replicas::ring_view::RingView;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::{check_ring_change_size, no_leader, starting};
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::readiness;
use crate::services::rpc::client::call_shard;
use crate::services::wait::{self, unless_interrupted};
use crate::statements::ddl::message::{DraftRequest, DraftStatus, Installation};

/// The replica sets that can store rows of a given set of tables.
#[derive(Default, PartialEq, Eq)]
pub struct Placement {
    /// Whether these include all replica sets with a copy of the global tables.
    is_global: bool,
    /// The tiers whose replica sets these include, each given by some of its buckets.
    tiers: BTreeSet<TierBuckets>,
    /// The homes whose owners these include.
    homes: BTreeSet<TierBuckets>,
}

impl Placement {
    fn includes(&self, map: &BucketMap, group: GroupId) -> bool {
        self.is_global && map.global_copies().contains(&group)
            || self.tiers.iter().any(|tier| map.groups_in(map.tier_of(*tier)).contains(&group))
            || self.homes.iter().any(|home| map.groups_in(*home).contains(&group))
    }
}

/// The responses of one round of requests.
type Statuses = BTreeMap<GroupId, DraftStatus>;

/// The context in which a transaction sends [`DraftRequest`]s.
#[derive(Clone, Copy)]
pub struct Owners<'a> {
    pub instance: &'a InstanceHandle,
    pub transaction: &'a Transaction,
    pub interrupt: &'a Interrupt,
}

impl Owners<'_> {
    /// Calls `change` on the transaction's draft, after rebasing it. Panics if there is none.
    pub fn with_draft<T>(&self, change: impl FnOnce(&mut Draft, &RingState) -> T) -> SqlResult<T> {
        let state = self.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(self.transaction))?;
        let mut draft = self.transaction.draft.borrow_mut();
        Ok(change(draft.as_mut().expect("the transaction has a draft"), &ring))
    }

    /// Returns the placement of `tables`.
    pub fn placement<'t>(&self, tables: impl IntoIterator<Item = &'t TableDef>) -> Placement {
        let mut placement = Placement::default();
        for table in tables {
            if table.is_global() {
                placement.is_global = true;
            } else if table.is_at_home() {
                placement.homes.insert(table.buckets());
            } else {
                placement.tiers.insert(table.buckets());
            }
        }
        placement
    }

    /// Returns the replica sets that, by this instance's bucket map, store tables of `placement`.
    pub fn groups(&self, placement: &Placement) -> Vec<GroupId> {
        let map = &self.instance.borrow().replicas.bucket_map;
        map.groups().iter().copied().filter(|group| placement.includes(map, *group)).collect()
    }

    /// Sends `request` to the leader of `group`.
    ///
    /// # Errors
    /// `57P03` if there is no leader, `40001` if the response is lost, or the leader's error.
    pub async fn send(&self, group: GroupId, request: ShardRequest) -> SqlResult<ResponseKind> {
        let deadline = self.instance.borrow().env.leader_wait_deadline();
        let pending = call_shard(self.instance, group, request, deadline);
        let outcome = unless_interrupted(self.interrupt, pending).await;
        self.interrupt.check()?;
        match outcome {
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => Err(error),
            Some(RpcOutcome::Response(response)) => Ok(response),
            Some(RpcOutcome::NotExecuted) => Err(no_leader(group)),
            _ => Err(transaction_lost()),
        }
    }

    /// Sends `request` to the leader of `group`, and returns its status.
    pub async fn call(&self, group: GroupId, request: DraftRequest) -> SqlResult<DraftStatus> {
        let is_lock =
            matches!(request, DraftRequest::Lock { .. } | DraftRequest::AwaitUsers { .. });
        let joins = !matches!(request, DraftRequest::WaitForSchema { .. });
        if joins {
            self.transaction.record_request(group);
        }
        match self.send(group, ShardRequest::Draft(request)).await? {
            ResponseKind::Draft(status) => {
                if joins {
                    match is_lock {
                        true => self.transaction.record_participant(group),
                        false => self.transaction.record_response(group),
                    }
                }
                Ok(status)
            }
            _ => Err(SqlError::internal("unexpected response type")),
        }
    }

    /// Repeats `request` until the leader of `group` has completed it.
    ///
    /// # Errors
    /// As [`Owners::send`], also if the request is still incomplete at `deadline`.
    pub async fn complete(
        &self,
        group: GroupId,
        request: impl Fn() -> DraftRequest,
        mut deadline: Mono,
    ) -> SqlResult<DraftStatus> {
        loop {
            let status = self.call(group, request()).await?;
            if status.is_ready {
                return Ok(status);
            }
            if status.is_queued {
                deadline = self.instance.borrow().env.leader_wait_deadline();
            }
            if self.instance.borrow().env.now.mono >= deadline {
                return Err(no_leader(group));
            }
        }
    }

    /// Sends one request to each of `groups`, concurrently.
    pub async fn round(
        &self,
        groups: &[GroupId],
        request: impl Fn(GroupId) -> DraftRequest,
    ) -> SqlResult<Statuses> {
        let call = async |group: &GroupId| Ok((*group, self.call(*group, request(*group)).await?));
        wait::join(groups.iter().map(call)).await.into_iter().collect()
    }

    /// Waits until the replica sets of `placement` have this instance's catalog. It takes no locks,
    /// so a replica set that is down does not make the others block their writers.
    async fn wait_for_schema(&self, placement: &Placement) -> SqlResult<()> {
        let (version, deadline) = {
            let state = self.instance.borrow();
            let ring = &state.replicas.ring.as_ref().ok_or_else(starting)?.state;
            (ring.catalog.schema_version, state.env.leader_wait_deadline())
        };
        let request = || DraftRequest::WaitForSchema { version };
        let reach = async |group: GroupId| loop {
            match self.complete(group, request, deadline).await {
                // The request has no effect, so it can be repeated after a lost response.
                Err(error) if error == transaction_lost() => wait::pause(self.instance).await,
                reached => return reached.map(drop),
            }
            if self.instance.borrow().env.now.mono >= deadline {
                return Err(no_leader(group));
            }
        };
        let mut groups = self.groups(placement);
        groups.retain(|group| {
            let state = self.instance.borrow();
            !state.rpc.has_confirmed(*group, version, state.env.now.mono)
        });
        wait::join(groups.into_iter().map(reach)).await.into_iter().collect()
    }

    /// Returns whether the replica sets that responded with `statuses` own all buckets of
    /// `placement`, according to this instance's bucket map too. If so, they become participants of
    /// the draft. Otherwise waits briefly for the migration in progress.
    ///
    /// # Errors
    /// `40001` if buckets are still missing at `deadline`.
    async fn cover(
        &self,
        placement: &Placement,
        statuses: &Statuses,
        deadline: Mono,
    ) -> SqlResult<bool> {
        let is_covered = {
            let state = self.instance.borrow();
            let map = &state.replicas.bucket_map;
            let mut copies = map.global_copies().iter().filter(|at| placement.includes(map, **at));
            let has_global = copies.all(|group| {
                let copied_at = statuses.get(group).and_then(|status| status.global_copy);
                copied_at.is_some_and(|index| index <= map.ring_index())
            });
            let is_complete = |buckets, reported: &dyn Fn(&DraftStatus) -> u16| {
                let counts = map.bucket_counts(buckets);
                let has_its_share = |(group, count): (&GroupId, &usize)| {
                    statuses.get(group).is_some_and(|of| usize::from(reported(of)) == *count)
                };
                !counts.is_empty() && counts.iter().all(has_its_share)
            };
            let (mut tiers, mut homes) = (placement.tiers.iter(), placement.homes.iter());
            has_global
                && tiers.all(|tier| is_complete(map.tier_of(*tier), &|status| status.buckets))
                && homes.all(|home| is_complete(*home, &|status| status.buckets_in(*home)))
        };
        if is_covered {
            let owns = |(_, status): &(&GroupId, &DraftStatus)| {
                status.buckets > 0 || status.global_copy.is_some()
            };
            if let Some(draft) = self.transaction.draft.borrow_mut().as_mut() {
                draft.groups.extend(statuses.iter().filter(owns).map(|(group, _)| *group));
            }
        } else if self.instance.borrow().env.now.mono < deadline {
            basalt_runtime::sometimes!("schema: a change waits for a bucket migration");
            wait::pause(self.instance).await;
        } else {
            return Err(SqlError::bucket_not_owned());
        }
        Ok(is_covered)
    }

    /// Locks `table` in `mode` until the transaction ends or rolls back to an earlier savepoint.
    /// Returns `false` if the lock is unavailable and `wait` gives up. After `true`, this
    /// instance's catalog has every committed change of the table.
    ///
    /// # Errors
    /// `55P03` after the timeout of `wait`, `40P01` for a deadlock, or as [`Owners::send`].
    pub async fn lock(
        &self,
        pid: i32,
        table: &TableDef,
        mode: TableLockMode,
        wait: LockWait,
    ) -> SqlResult<bool> {
        let mut placement = self.placement([table]);
        loop {
            if !self.lock_in(&placement, pid, table.id, mode, wait).await? {
                return Ok(false);
            }
            // A change that the lock has waited for may have moved the rows to other replica sets.
            let committed = {
                let state = self.instance.borrow();
                let ring = &state.replicas.ring.as_ref().ok_or_else(starting)?.state;
                ring.catalog.databases.table(table.id).cloned()
            };
            match committed.map(|committed| self.placement([&*committed])) {
                Some(current) if current != placement => placement = current,
                _ => return Ok(true),
            }
        }
    }

    /// Keeps other writers away from the `tables` on which the work of the session `context` keeps
    /// conflicting. Omits those that its user could not lock with `LOCK TABLE`.
    ///
    /// # Errors
    /// As [`Owners::lock`].
    pub async fn lock_contested(
        &self,
        context: &SessionContext,
        tables: &[TableId],
    ) -> SqlResult<()> {
        let timeout = context.settings.borrow().timeouts().lock;
        // A schema change that is ahead in the queue may be waiting for the inherited row locks. The
        // deadlock would cost a replay its claims, so it tries once more without the table lock.
        let wait = match self.transaction.inherits_locks() {
            true => LockWait::UnlessQueued(timeout),
            false => LockWait::AtMost(timeout),
        };
        let any = Privileges::UPDATE | Privileges::DELETE | Privileges::TRUNCATE;
        for id in tables {
            let catalog = self.instance.borrow().replicas.committed_catalog(context.database)?;
            if let Some(table) = catalog.by_id(*id).filter(|table| table.has_rows())
                && catalog.check(context.user, Access::Relation(table, any)).is_ok()
            {
                basalt_runtime::sometimes!("transaction: locks a table after many conflicts");
                let mode = TableLockMode::ShareRowExclusive;
                self.lock(context.values.backend_pid, table, mode, wait).await?;
            }
        }
        Ok(())
    }

    /// Does the work of [`Owners::lock`] on the replica sets of `placement`.
    async fn lock_in(
        &self,
        placement: &Placement,
        pid: i32,
        table: TableId,
        mode: TableLockMode,
        wait: LockWait,
    ) -> SqlResult<bool> {
        self.wait_for_schema(placement).await?;
        if mode >= TableLockMode::ShareUpdateExclusive {
            self.transaction.leave_shared_snapshot();
        }
        self.transaction.next_attempt();
        self.instance.borrow_mut().begin_wait(pid, WaitEvent::TableLock, None);
        let acquired = self.acquire(placement, pid, table, mode, wait).await;
        self.instance.borrow_mut().end_wait(pid);
        let Some(schema) = acquired? else { return Ok(false) };
        // A rollback releases only the locks of earlier attempts.
        self.transaction.next_attempt();
        self.transaction.next_statement();
        if mode >= TableLockMode::ShareUpdateExclusive {
            self.transaction.drop_global_snapshot();
            self.transaction.record_row_locks();
        }
        let (is_stale, deadline) = {
            let state = self.instance.borrow();
            (state.replicas.catalog_version() < schema, state.env.leader_wait_deadline())
        };
        if is_stale && readiness::sync_with_ring(self.instance, deadline).await.is_none() {
            return Err(no_leader(GroupId::RING));
        }
        Ok(true)
    }

    /// Acquires a table lock in rounds, and returns the highest schema version among the replica
    /// sets, or `None` if it would have to wait and `wait` gives up.
    ///
    /// Competing locks queue on the first replica set, so they cannot each win a different one. A
    /// transaction that already uses the table on one replica set may go on to use it on the
    /// others, as it would under PostgreSQL's single lock. No other transaction can start to use
    /// it, so the rounds end.
    async fn acquire(
        &self,
        placement: &Placement,
        pid: i32,
        table: TableId,
        mode: TableLockMode,
        wait: LockWait,
    ) -> SqlResult<Option<CatalogVersion>> {
        let began = self.instance.borrow().env.now.mono;
        let mut deadline = self.instance.borrow().env.leader_wait_deadline();
        // `holds_first` is set once the first replica set has granted the lock.
        let (mut exempt, mut holds_first) = (Vec::<TransactionId>::new(), false);
        loop {
            let all = self.groups(placement);
            let groups = if holds_first { &all[..] } else { &all[..1] };
            let request = |group| {
                let (transaction, exempt) = (self.transaction.progress(group), exempt.clone());
                DraftRequest::Lock { transaction, pid, table, mode, exempt }
            };
            let statuses = self.round(groups, request).await?;
            let users: BTreeSet<_> = statuses.values().flat_map(|s| s.users.clone()).collect();
            let is_queued = statuses.values().any(|status| status.is_queued);
            holds_first |= !is_queued;
            if is_queued || !users.is_empty() {
                let waited = self.instance.borrow().env.now.mono.since(began);
                match wait {
                    LockWait::NoWait => return Ok(None),
                    LockWait::UnlessQueued(_) if !holds_first && waited >= BRIEF_WAIT => {
                        return Ok(None);
                    }
                    LockWait::AtMost(Some(timeout)) | LockWait::UnlessQueued(Some(timeout))
                        if waited >= timeout =>
                    {
                        return Err(lock_timeout());
                    }
                    LockWait::AtMost(_) | LockWait::UnlessQueued(_) => {
                        deadline = self.instance.borrow().env.leader_wait_deadline()
                    }
                }
            } else if exempt.is_empty() && groups.len() == all.len() {
                // A weak lock only keeps out other table locks, for which one replica set is
                // enough. In a home, that must be a current owner, because other locks reach only
                // those.
                let is_weak =
                    mode < TableLockMode::ShareUpdateExclusive && placement.homes.is_empty();
                let is_ready = statuses.values().all(|status| status.is_ready);
                if is_ready && (is_weak || self.cover(placement, &statuses, deadline).await?) {
                    return Ok(statuses.values().map(|status| status.schema).max());
                }
            }
            exempt = users.into_iter().collect();
        }
    }

    /// Makes the replica sets serve the draft's current definitions of `tables`, and of all
    /// relations that they have served for it before.
    pub async fn install(&self, tables: impl IntoIterator<Item = TableId>) -> SqlResult<()> {
        let pending = self.with_draft(|draft, ring| pending_installations(draft, ring, tables))?;
        let versions: Vec<_> =
            pending.iter().map(|one| (one.table, one.draft.as_ref().map(|t| t.version))).collect();
        self.with_draft(|draft, _| {
            draft.installed.extend(versions.iter().map(|(id, _)| (*id, None)))
        })?;
        self.send_installations(pending).await?;
        self.with_draft(|draft, _| {
            for (table, version) in versions {
                match version {
                    Some(_) => draft.installed.insert(table, version),
                    None => draft.installed.remove(&table),
                };
            }
        })
    }

    /// Installs `tables` on every replica set that can store their rows, and waits until their
    /// storage and indexes are ready.
    pub async fn send_installations(&self, tables: Vec<Installation>) -> SqlResult<()> {
        if tables.is_empty() {
            return Ok(());
        }
        check_ring_change_size(&basalt_base::format::encode(&tables))?;
        let placement = &self.placement(tables.iter().filter_map(|one| one.draft.as_deref()));
        // An installation that has failed halfway has not added its replica sets to the draft.
        let is_rollback = tables.iter().any(|one| one.draft.is_none());
        let contacted = if is_rollback { self.transaction.involved() } else { BTreeSet::new() };
        let opened_at = self.with_draft(|draft, _| draft.opened_at)?;
        self.transaction.next_attempt();
        self.transaction.drop_global_snapshot();
        let mut deadline = self.instance.borrow().env.leader_wait_deadline();
        loop {
            // Earlier participants may serve an older definition of a relation that was rolled
            // back.
            let mut groups = self.with_draft(|draft, _| draft.groups.clone())?;
            groups.extend(self.groups(placement));
            groups.extend(
                contacted.intersection(self.instance.borrow().replicas.bucket_map.groups()),
            );
            let request = |group| {
                let (transaction, tables) = (self.transaction.progress(group), tables.clone());
                DraftRequest::Install { transaction, opened_at, tables }
            };
            let statuses = self.round(&Vec::from_iter(groups), request).await?;
            if statuses.values().any(|status| !status.is_ready) {
                deadline = self.instance.borrow().env.leader_wait_deadline();
            } else if self.cover(placement, &statuses, deadline).await? {
                return Ok(());
            }
        }
    }

    /// Locks a committed table for a schema change, under the session's `lock_timeout`.
    pub async fn lock_for_change(
        &self,
        context: &basalt_session::SessionContext,
        table: &TableDef,
        mode: TableLockMode,
    ) -> SqlResult<()> {
        let wait = LockWait::AtMost(context.settings.borrow().timeouts().lock);
        match self.lock(context.values.backend_pid, table, mode, wait).await? {
            true => Ok(()),
            false => {
                Err(SqlError::new(SqlState::LockNotAvailable, "could not obtain a table lock"))
            }
        }
    }
}

/// Returns the installations that bring `tables`, and all relations that were installed before, up
/// to date with `draft`, whose catalog is in `ring`.
fn pending_installations(
    draft: &Draft,
    ring: &RingState,
    tables: impl IntoIterator<Item = TableId>,
) -> Vec<Installation> {
    let wanted = tables.into_iter().filter(|id| draft.relations().contains_key(id));
    let all: BTreeSet<TableId> = wanted.chain(draft.installed.keys().copied()).collect();
    let installation = |table: TableId| {
        let Some(relation) = draft.relations().get(&table) else {
            // The change was rolled back to a savepoint.
            return Some(Installation { table, draft: None, committed: None });
        };
        let definition = ring.catalog.databases.table(table)?;
        if draft.installed.get(&table) == Some(&Some(definition.version)) {
            return None;
        }
        let stored = TableDef { id: relation.storage, ..TableDef::clone(definition) };
        let committed =
            draft.base().catalog.databases.table(table).filter(|_| relation.storage == table);
        Some(Installation { table, draft: Some(Arc::new(stored)), committed: committed.cloned() })
    };
    all.into_iter().filter_map(installation).collect()
}
