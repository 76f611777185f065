//! Fills the copies of an online change, and keeps them up with the writes to their tables.
//!
//! Between two rounds, the copies and the *duplicates* together hold exactly the rows that are
//! derived from the scanned part of each replica set's [snapshot](basalt_shard::table_capture). A
//! round moves all snapshots forward. For each changed row, it removes what the old version has
//! contributed, and adds what the new one does.
//!
//! A row whose key is taken is kept as a duplicate, and is no error yet. Replica sets take their
//! snapshots at different times, and changes arrive in key order, so the row that has given up the
//! key may still follow. The duplicates that remain while writers are locked out are real.

use std::cell::Cell;
use std::rc::Rc;

use basalt_base::{GroupId, SqlError, SqlResult};
use basalt_cluster::rewrite_progress::{RewritePhase, RewriteProgress};
use basalt_shard::TURN_ROWS;
use basalt_types::write_block::BlockBuilder;
use bytes::Bytes;

use super::participants::Participants;
use super::queried_key::QueriedKey;
use super::room::Room;
use super::source::source_groups;
use super::table_copy::{TableCopy, UnstoredRows};
use crate::services::wait;
use crate::statements::ddl::backfill::KeySorter;
use crate::statements::ddl::filler::Filler;
use crate::statements::ddl::message::{DraftRequest, OnlineReport, RowPosition, SourceRequest};

/// The number of violations after a round above which the change fails at once. Only a transaction
/// that exchanges that many keys between replica sets could have caused them.
const VIOLATIONS_MAX: usize = 10_000;
/// The number of changed keys in a round below which the next round is short enough for writers to
/// wait for it.
const SHORT_ROUND_KEYS: u64 = 200;
/// The number of pages after which a scan that buffers no rows catches up.
const PAGES_PER_ROUND: u64 = 256;

/// The share of a table that one replica set has.
struct Source {
    /// The position of the table in [`Copier::copies`].
    copy: usize,
    group: GroupId,
    /// The last row that the scan has passed, or `None` once it is complete.
    scanned_until: Option<RowPosition>,
}

/// The state of an online change on the instance of its session.
pub struct Copier<'a> {
    pub participants: Participants<'a>,
    copies: Vec<TableCopy>,
    queried_keys: Vec<QueriedKey>,
    /// Whether the copies are complete, so that each round runs the queries of `queried_keys`.
    is_filled: bool,
    /// The sources whose scans have begun.
    sources: Vec<Source>,
    filler: Filler<'a>,
    duplicates: UnstoredRows,
    room: Room,
    progress: Rc<Cell<RewriteProgress>>,
}

impl<'a> Copier<'a> {
    /// Starts reporting the progress of `copies`, for which there is `room`.
    pub fn new(
        participants: Participants<'a>,
        copies: Vec<TableCopy>,
        queried_keys: Vec<QueriedKey>,
        room: Room,
    ) -> Copier<'a> {
        let Participants { owners, call, .. } = participants;
        let started = owners.instance.borrow().env.now.wall.since_2000();
        let progress = owners.instance.borrow_mut().monitor.begin_rewrite(RewriteProgress {
            pid: call.context.values.backend_pid,
            database: call.context.database,
            table: copies.first().expect("an online change copies a table").old.id,
            phase: RewritePhase::Copying,
            started,
            rows_total: room.rows_total,
            rows_copied: 0,
            rows_changed: 0,
        });
        let (filler, duplicates) = (Filler::new(owners), UnstoredRows::default());
        let (is_filled, sources) = (false, Vec::new());
        Copier {
            participants,
            copies,
            queried_keys,
            is_filled,
            sources,
            filler,
            duplicates,
            room,
            progress,
        }
    }

    fn report(&self, update: impl FnOnce(&mut RewriteProgress)) {
        let mut progress = self.progress.get();
        update(&mut progress);
        self.progress.set(progress);
    }

    pub fn set_phase(&self, phase: RewritePhase) {
        self.report(|progress| progress.phase = phase);
    }

    /// Creates the copies, scans all tables into them, and scans for violated keys.
    pub async fn copy_rows(&mut self) -> SqlResult<()> {
        self.participants.install().await?;
        for copy in 0..self.copies.len() {
            let table = self.copies[copy].old.clone();
            // A partitioned table has no rows of its own.
            if table.is_partitioned() {
                continue;
            }
            if !self.copies[copy].is_only_watched {
                self.report(|progress| progress.table = table.id);
            }
            if self.copies[copy].conversion.as_ref().is_some_and(|of| of.is_ordered) {
                Box::pin(self.scan_in_key_order(copy)).await?;
                continue;
            }
            for group in source_groups(self.participants.owners, &table) {
                self.participants.advance(&[(group, table.id)]).await?;
                self.sources.push(Source { copy, group, scanned_until: None });
                if self.copies[copy].needs_scan() {
                    self.scan_last_source().await?;
                }
            }
        }
        self.flush().await?;
        for copy in 0..self.copies.len() {
            for key in 0..self.copies[copy].local_keys.len() {
                self.scan_key(copy, key).await?;
            }
        }
        if !self.queried_keys.is_empty() {
            // A current copy has few innocent violators. The first round with queries scans the
            // tables, so it must not be the last one before the switch.
            self.converge().await?;
            self.is_filled = true;
            self.catch_up().await?;
        }
        Ok(())
    }

    /// Converts the encoded `rows` of a scan of the table at position `copy`, and buffers the
    /// results. Returns whether there are any.
    async fn add_scanned(&mut self, copy: usize, rows: &[Bytes]) -> SqlResult<bool> {
        let Participants { owners, call, .. } = self.participants;
        let time = self.progress.get().started;
        let blocks = self.copies[copy].derive(owners, call, time, rows, None).await?;
        self.room.add_page(owners, &self.copies[copy], rows, &blocks)?;
        self.copies[copy].count_scanned(&blocks);
        for block in &blocks {
            self.filler.push(block);
        }
        self.report(|progress| progress.rows_copied += rows.len() as u64);
        Ok(!blocks.is_empty())
    }

    /// Scans all sources of the table at position `copy`, and converts its rows in the order of
    /// their keys. No round can run until they are all stored.
    async fn scan_in_key_order(&mut self, copy: usize) -> SqlResult<()> {
        let Participants { owners, call, .. } = self.participants;
        let (old, time) = (self.copies[copy].old.clone(), self.progress.get().started);
        let (table, mut sorter) = (old.id, KeySorter::new(owners.instance, call, time, &old));
        for group in source_groups(owners, &old) {
            self.participants.advance(&[(group, table)]).await?;
            self.sources.push(Source { copy, group, scanned_until: None });
            let mut after = None;
            loop {
                let request = SourceRequest::Rows { table, after };
                let page = self.participants.read(group, request).await?;
                wait::next_turn(owners.instance).await;
                sorter.add(&page.rows).await?;
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        while let Some(rows) = sorter.next_page().await? {
            self.add_scanned(copy, &rows).await?;
            if self.filler.is_full() {
                self.flush().await?;
                self.limit_violations()?;
            }
        }
        Ok(())
    }

    /// Scans the source that was added last. Its last rows stay buffered.
    async fn scan_last_source(&mut self) -> SqlResult<()> {
        let source = self.sources.len() - 1;
        let Source { copy, group, .. } = self.sources[source];
        let table = self.copies[copy].old.id;
        let (mut after, mut pages) = (None, 0_u64);
        loop {
            let page = self.participants.read(group, SourceRequest::Rows { table, after }).await?;
            let has_buffered = self.add_scanned(copy, &page.rows).await?;
            self.sources[source].scanned_until.clone_from(&page.next);
            pages += 1;
            // A snapshot that lasted for the whole scan would retain too many row versions.
            if self.filler.is_full()
                || !has_buffered && pages.is_multiple_of(PAGES_PER_ROUND)
                || basalt_runtime::buggify!("schema: an online change catches up during its scan")
            {
                self.flush().await?;
                self.catch_up().await?;
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Scans the local key at position `key` of the table at position `copy`.
    async fn scan_key(&mut self, copy: usize, key: usize) -> SqlResult<()> {
        let (table, mut pages) = (self.copies[copy].new.clone(), 0_u64);
        let shows_progress = key == 0 && !self.copies[copy].needs_scan();
        for group in source_groups(self.participants.owners, &table) {
            let mut after = None;
            loop {
                let checked = &mut self.copies[copy].local_keys[key];
                let rows;
                (rows, after) =
                    checked.scan_page(&mut self.participants, &table, (group, after)).await?;
                pages += 1;
                if checked.suspect_count() > VIOLATIONS_MAX || pages.is_multiple_of(PAGES_PER_ROUND)
                {
                    self.catch_up().await?;
                }
                if shows_progress {
                    self.report(|progress| progress.rows_copied += rows);
                }
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Stores the buffered writes, which must be either all deletes or all rows.
    async fn flush(&mut self) -> SqlResult<()> {
        let instance = self.participants.owners.instance;
        while let Some(block) = self.filler.next_block().await {
            self.participants.patch(&block).await?;
            for block in std::mem::take(&mut self.participants.duplicates) {
                basalt_runtime::sometimes!("schema: an online change holds a duplicate key");
                wait::yield_if_slice_spent(instance).await;
                instance.borrow().env.charge_rows(block.len());
                self.duplicates.add(&block);
            }
        }
        Ok(())
    }

    /// Stores `rows`, or keeps them as duplicates.
    async fn store(&mut self, mut rows: UnstoredRows) -> SqlResult<()> {
        while let Some(block) = rows.take_block(TURN_ROWS) {
            for copy in &mut self.copies {
                copy.check_stored_rows(&block)?;
            }
            self.filler.push(&block);
            self.flush().await?;
        }
        Ok(())
    }

    /// Runs rounds until they are short, or until they no longer get shorter.
    pub async fn converge(&mut self) -> SqlResult<()> {
        self.set_phase(RewritePhase::CatchingUp);
        let mut previous = u64::MAX;
        loop {
            let changed = self.catch_up().await?;
            if changed < SHORT_ROUND_KEYS || changed >= previous {
                return Ok(());
            }
            previous = changed;
        }
    }

    /// Runs one round while writers continue, and returns the number of changed keys.
    pub async fn catch_up(&mut self) -> SqlResult<u64> {
        self.refresh_transaction().await?;
        let changed = self.run_round().await?;
        self.limit_violations().map(|()| changed)
    }

    /// Fails with the error of a violation if there are more than concurrent writes can explain.
    fn limit_violations(&self) -> SqlResult<()> {
        let local_keys = self.copies.iter().flat_map(|copy| &copy.local_keys);
        let suspects: usize = local_keys.map(|key| key.suspect_count()).sum();
        if self.duplicates.count() + suspects > VIOLATIONS_MAX {
            self.check_no_duplicates()?;
        }
        let violated = self.queried_keys.iter().find(|key| key.lasting_violators > VIOLATIONS_MAX);
        violated.and_then(QueriedKey::violation).map_or(Ok(()), Err)
    }

    /// Begins a new attempt on all replica sets of the change. That frees the row versions that the
    /// transaction's own snapshots retain, and releases the locks of an attempt that has failed.
    pub async fn refresh_transaction(&mut self) -> SqlResult<()> {
        let owners = self.participants.owners;
        let transaction = owners.transaction;
        let groups = owners.with_draft(|draft, _| Vec::from_iter(draft.groups.clone()))?;
        transaction.next_attempt();
        let request = |group| DraftRequest::Refresh { transaction: transaction.progress(group) };
        let refreshed = owners.round(&groups, request).await;
        self.participants.survive(refreshed).await.map(drop)
    }

    /// Runs the last round, after writers have been locked out. Returns `false` if a failover has
    /// let them in again.
    ///
    /// # Errors
    /// `23505` if two rows have the same key, or the error of another violated constraint.
    pub async fn finish(&mut self) -> SqlResult<bool> {
        self.run_round().await?;
        if self.participants.locked_after.is_none() {
            return Ok(false);
        }
        self.check_no_duplicates()?;
        self.queried_keys.iter().find_map(QueriedKey::violation).map_or(Ok(true), Err)
    }

    pub fn into_copies(self) -> Vec<TableCopy> {
        self.copies
    }

    /// Moves all snapshots forward and applies the changes. The buffer must be empty. Returns the
    /// number of changed keys.
    async fn run_round(&mut self) -> SqlResult<u64> {
        self.participants.call.interrupt.check()?;
        let capture = |source: &Source| (source.group, self.copies[source.copy].old.id);
        let captures = Vec::from_iter(self.sources.iter().map(capture));
        let mut changed = 0;
        for (source, keys) in self.participants.advance(&captures).await?.into_iter().enumerate() {
            if keys > 0 {
                self.apply_changes(source).await?;
            }
            changed += keys;
        }
        if changed > 0 {
            let duplicates = std::mem::take(&mut self.duplicates);
            self.store(duplicates).await?;
        }
        for copy in &mut self.copies {
            for key in &mut copy.local_keys {
                key.probe(&mut self.participants, &copy.new).await?;
            }
        }
        // While a row is held as a duplicate, its table and its index tables disagree.
        if self.is_filled && self.duplicates.count() == 0 {
            for key in &mut self.queried_keys {
                Box::pin(key.check(&mut self.participants)).await?;
            }
        }
        Ok(changed)
    }

    /// Applies the changes of the current round to the scanned rows of the source at `position`.
    async fn apply_changes(&mut self, position: usize) -> SqlResult<()> {
        basalt_runtime::sometimes!("schema: an online change catches up with a write");
        let Source { copy, group, ref scanned_until, .. } = self.sources[position];
        let (table, until) = (self.copies[copy].old.id, scanned_until.clone());
        let (memo, mut after) = (self.copies[copy].memo().map(|memo| memo.id), None);
        let mut referenced = Vec::new();
        if !self.copies[copy].is_rewrite() {
            for key in &self.queried_keys {
                referenced.extend_from_slice(key.referenced_columns(table));
            }
        }
        loop {
            let (until, referenced) = (until.clone(), referenced.clone());
            let request = SourceRequest::Changes { table, after, until, memo, referenced };
            let page = self.participants.read(group, request).await?;
            self.replace_rows(copy, &page).await?;
            let rows = page.rows.len().max(page.old_rows.len());
            self.report(|progress| progress.rows_changed += rows as u64);
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Replaces what the old rows of `page` have contributed to the copies of the table at position
    /// `copy` with what its current rows do.
    async fn replace_rows(&mut self, copy: usize, page: &OnlineReport) -> SqlResult<()> {
        let Participants { owners, call, .. } = self.participants;
        let (table, time) = (&mut self.copies[copy], self.progress.get().started);
        let new = table.derive(owners, call, time, &page.rows, None).await?;
        let old = table.derive(owners, call, time, &page.old_rows, Some(&page.memo_rows)).await?;
        table.check_changed_rows(&page.rows)?;
        for key in &mut self.queried_keys {
            let mut old_rows = table.new_rows(&page.old_rows, &old);
            old_rows.extend(page.transient_rows.iter().map(|row| &row[..]));
            key.observe(&table.new, &old_rows, &table.new_rows(&page.rows, &new))?;
        }
        let mut added = UnstoredRows::default();
        for block in &new {
            added.add(block);
        }
        for block in &old {
            let mut deletes = BlockBuilder::default();
            for write in block.iter() {
                // Most updates leave the entries of index tables as they are.
                if !added.remove(table, &write) && !self.duplicates.remove(table, &write) {
                    deletes.push(write.table, write.bucket, write.key, None);
                }
            }
            self.filler.push(&deletes.finish());
        }
        self.flush().await?;
        self.store(added).await
    }

    /// Fails with `23505` if there is a duplicate.
    fn check_no_duplicates(&self) -> SqlResult<()> {
        let Some((storage, row)) = self.duplicates.first() else {
            for copy in &self.copies {
                for key in &copy.local_keys {
                    key.violation(&copy.new)?.map_or(Ok(()), Err)?;
                }
            }
            return Ok(());
        };
        for copy in &self.copies {
            if let Some(error) = copy.duplicate_error(storage, row)? {
                return Err(error);
            }
        }
        Err(SqlError::internal("a duplicate key belongs to no table"))
    }
}
