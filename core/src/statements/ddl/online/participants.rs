//! The requests of an online change to its replica sets, and their recovery after a failover.
//!
//! A new leader knows nothing of an open transaction. It does have the copies, the draft that keeps
//! its buckets in place, and the [checkpoints](basalt_shard::table_capture). The change rebuilds the
//! rest, and then repeats the request that has failed:
//!
//! ```text
//!   lock the tables ─► install the copies ─► restore the snapshots ─► send the lost patches
//! ```
//! Another change of a table may commit while the locks are missing. The draft then conflicts with
//! it, and the statement starts over. It also does if the new leader has no checkpoint, because it
//! has loaded a snapshot since, or is the only replica and has restarted.

use std::collections::BTreeMap;

use basalt_base::{BucketId, GroupId, SqlError, SqlResult, TableId};
use basalt_session::Call;
use basalt_shard::table_capture::CapturePosition;
use basalt_shard::transactions::transaction_lost;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::write_block::WriteBlock;
use basalt_types::{Datum, SqlType};

use super::patch_log::PatchLog;
use super::source::{Switch, read_source};
use crate::services::wait;
use crate::statements::ddl::backfill::{CheckQuery, query_as_superuser};
use crate::statements::ddl::message::{DraftRequest, Installation, OnlineReport, SourceRequest};
use crate::transactions::txn::commit::rollback_to_savepoint;
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::remote::fill;

/// The number of recoveries in a row after which a change starts over.
const RECOVERIES_MAX: u32 = 8;

/// The storage that a change needs on its replica sets.
#[derive(Default)]
pub struct Storage {
    /// The relations of the draft that have private storage, each with the ID of that storage.
    pub copies: BTreeMap<TableId, TableId>,
    /// The definitions that are not in the draft: those of memos, and of committed tables with
    /// their new indexes.
    pub interim: Vec<Installation>,
}

/// The replica sets of an online change, with the state that each must have.
pub struct Participants<'a> {
    pub owners: Owners<'a>,
    pub call: &'a Call<'a>,
    pub switch: &'a Switch,
    storage: Storage,
    captures: BTreeMap<(GroupId, TableId), CapturePosition>,
    patches: BTreeMap<GroupId, PatchLog>,
    /// The rows that were not stored because their keys are taken, until the caller takes them.
    pub duplicates: Vec<WriteBlock>,
    /// The number of statements before the one that has locked writers out, while they are.
    pub locked_after: Option<u64>,
    /// The number of recoveries since the last successful read.
    recoveries: u32,
}

impl<'a> Participants<'a> {
    pub fn new(
        owners: Owners<'a>,
        call: &'a Call<'a>,
        switch: &'a Switch,
        storage: Storage,
    ) -> Participants<'a> {
        let (captures, patches, duplicates) = Default::default();
        let (locked_after, recoveries) = (None, 0);
        Participants {
            owners,
            call,
            switch,
            storage,
            captures,
            patches,
            duplicates,
            locked_after,
            recoveries,
        }
    }

    /// Creates the empty copies, and builds the new indexes of committed tables.
    pub async fn install(&mut self) -> SqlResult<()> {
        let installed = self.try_install().await;
        self.survive(installed).await.map(drop)
    }

    async fn try_install(&self) -> SqlResult<()> {
        self.owners.send_installations(self.storage.interim.clone()).await?;
        self.owners.install(self.storage.copies.keys().copied()).await
    }

    /// Sends `request` to the leader of `group`, and to its successors if it fails.
    pub async fn read(
        &mut self,
        group: GroupId,
        request: SourceRequest,
    ) -> SqlResult<OnlineReport> {
        loop {
            self.call.interrupt.check()?;
            self.owners.transaction.next_attempt();
            let report = read_source(self.owners, group, request.clone()).await;
            if let Some(report) = self.survive(report).await? {
                self.recoveries = 0;
                return Ok(report);
            }
        }
    }

    /// Runs `sql` on the copies, and on the newest rows of the other tables. The transaction runs at
    /// `READ COMMITTED` from then on, so that later writes to those rows do not fail it.
    pub async fn query(
        &mut self,
        sql: &str,
        types: &[SqlType],
        params: &[Datum],
    ) -> SqlResult<Vec<Vec<Datum>>> {
        let installed = &Vec::from_iter(self.storage.interim.iter().map(|one| one.table));
        let query = CheckQuery { sql, types, params, installed };
        loop {
            self.owners.transaction.enter_statement(true);
            let rows = Box::pin(query_as_superuser(self.owners, self.call.context, query)).await;
            if let Some(rows) = self.survive(rows).await? {
                self.recoveries = 0;
                return Ok(rows);
            }
        }
    }

    /// Takes the next snapshot of each table on its replica set. Returns the number of keys that
    /// have changed in each since the last one.
    pub async fn advance(&mut self, captures: &[(GroupId, TableId)]) -> SqlResult<Vec<u64>> {
        let opened_at = self.owners.with_draft(|draft, _| draft.opened_at)?;
        let mut changed: Vec<Option<u64>> = vec![None; captures.len()];
        while changed.contains(&None) {
            let pending = Vec::from_iter((0..captures.len()).filter(|at| changed[*at].is_none()));
            self.owners.transaction.next_attempt();
            let send = |at: &usize| {
                let (group, table) = captures[*at];
                let round = self.captures.get(&(group, table)).map_or(0, |last| last.round) + 1;
                read_source(self.owners, group, SourceRequest::Advance { table, round, opened_at })
            };
            let reports = wait::join(pending.iter().map(send)).await;
            let mut outcome = Ok(());
            for (at, report) in pending.into_iter().zip(reports) {
                outcome = outcome.and(report.map(|report| {
                    let last = self.captures.entry(captures[at]).or_default();
                    (last.round, last.previous) = (last.round + 1, last.current);
                    last.current = report.snapshot;
                    changed[at] = Some(report.changed_keys);
                }));
            }
            self.survive(outcome).await?;
        }
        self.recoveries = 0;
        Ok(changed.into_iter().flatten().collect())
    }

    /// Stores `block` in a copy. It must have either only deletes or only rows, in bucket and key
    /// order. The rows whose keys are taken are added to [`Participants::duplicates`].
    pub async fn patch(&mut self, block: &WriteBlock) -> SqlResult<()> {
        let shares = fill::divide(&self.owners.instance.borrow().replicas.bucket_map, block);
        for (group, share) in shares {
            self.patches.entry(group).or_default().push(share);
        }
        let sent = self.send_patches().await;
        self.survive(sent).await?;
        self.recoveries = 0;
        Ok(())
    }

    /// Sends patches until all are acknowledged.
    async fn send_patches(&mut self) -> SqlResult<()> {
        let owners = self.owners;
        loop {
            let next = self.patches.iter().filter_map(|(group, log)| Some((*group, log.next()?)));
            let next = Vec::from_iter(next.map(|(group, writes)| (group, writes.clone())));
            if next.is_empty() {
                return Ok(());
            }
            owners.transaction.next_attempt();
            let deadline = owners.instance.borrow().env.leader_wait_deadline();
            let send = async |(group, writes): &(GroupId, WriteBlock)| {
                let transaction = owners.transaction.progress(*group);
                let request = || DraftRequest::Patch { transaction, writes: writes.clone() };
                let status = owners.complete(*group, request, deadline).await?;
                status.online.ok_or_else(|| SqlError::internal("response has no report"))
            };
            let reports = wait::join(next.iter().map(send)).await;
            let first_copy = self.first_global_copy();
            let mut outcome = Ok(());
            for ((group, writes), report) in next.iter().zip(reports) {
                outcome = outcome.and(report.map(|report| {
                    let log = self.patches.get_mut(group).expect("the patch is in a log");
                    let duplicates = log.acknowledge(&report);
                    // Each copy of a global table reports the same rows.
                    let is_global =
                        writes.iter().next().is_some_and(|w| w.bucket == BucketId::GLOBAL);
                    if !duplicates.is_empty() && (!is_global || Some(*group) == first_copy) {
                        self.duplicates.push(duplicates);
                    }
                }));
            }
            outcome?;
        }
    }

    fn first_global_copy(&self) -> Option<GroupId> {
        self.owners.instance.borrow().replicas.bucket_map.owners(BucketId::GLOBAL).first().copied()
    }

    /// Returns the value of `result`. If that shows that a leader has lost the transaction, recovers
    /// and returns `None`. Writers are then no longer locked out.
    pub async fn survive<T>(&mut self, result: SqlResult<T>) -> SqlResult<Option<T>> {
        let mut error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        while error == transaction_lost()
            && self.switch.is_resumable
            && self.recoveries < RECOVERIES_MAX
        {
            self.recoveries += 1;
            match Box::pin(self.recover()).await {
                Ok(()) => {
                    basalt_runtime::sometimes!(
                        "schema: an online change continues after a failure"
                    );
                    return Ok(None);
                }
                Err(next) => error = next,
            }
        }
        Err(error)
    }

    /// Gives every leader the state that the change had on its predecessor.
    async fn recover(&mut self) -> SqlResult<()> {
        let owners @ Owners { instance, transaction, .. } = self.owners;
        // The other replica sets must not keep their writers waiting until this one has a leader.
        let done = self.locked_after.take().unwrap_or(transaction.completed_statements());
        transaction.roll_back_to(done);
        rollback_to_savepoint(instance, transaction);
        wait::pause(instance).await;
        transaction.rejoin();
        for (table, _) in &self.switch.locks {
            let mode = TableLockMode::ShareUpdateExclusive;
            owners.lock_for_change(self.call.context, table, mode).await?;
        }
        owners.with_draft(|draft, _| {
            draft.installed.values_mut().for_each(|version| *version = None);
            draft.check_conflict()
        })??;
        self.try_install().await?;
        for (&(group, table), &position) in &self.captures {
            transaction.next_attempt();
            read_source(owners, group, SourceRequest::Resume { table, position }).await?;
        }
        for (group, log) in self.patches.iter_mut().filter(|(_, log)| !log.is_settled()) {
            let memos = self.storage.interim.iter().filter(|one| one.committed.is_none());
            let copies = self.storage.copies.values().copied();
            let tables = copies.chain(memos.map(|memo| memo.table)).collect();
            transaction.next_attempt();
            let report = read_source(owners, *group, SourceRequest::LastPatch { tables }).await?;
            log.recover(report.patched);
        }
        self.send_patches().await
    }
}
