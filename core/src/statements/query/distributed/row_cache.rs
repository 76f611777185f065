//! The coordinator's cache of the remote rows that a distributed statement has fetched, and its
//! queues of the reads that remain to be sent.
//!
//! A read is either a row by key or one page of a range scan. It joins the queue of its replica set
//! when it is announced, or at the front when the statement needs it:
//!
//! ```text
//!   Queued ──take_batches──► Requested ──store──► Fetched
//!      ▲                         │
//!      └── not in the response ──┘
//! ```

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use basalt_base::{BucketId, CatalogVersion, GroupId, SqlError, SqlResult, TableId, TierBuckets};
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_exec::{FirstRows, KeyRange, PageRows, ScanPosition, ScanRequest, ScanSource};
use basalt_plan::explain::Traffic;
use basalt_plan::{RowLock, RowLocking};
use basalt_session::Transaction;
use basalt_types::schema::TableRef;
use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::context::replicas::bucket_map::BucketMap;
use crate::context::state::State;
use crate::foundations::message::{Lookup, LookupKind, LookupResult};
use crate::transactions::txn::message::RowLocator;
use crate::transactions::txn::remote::global_copies::global_copy_for;

/// The maximum number of reads in one request, which a leader serves in one time slice.
const BATCH_READS_MAX: usize = SLICE_ROWS;
/// The size of the keys and filters, in bytes, at which a request is full.
const BATCH_BYTES: usize = 1 << 20;
/// The total size in bytes of the consumed pages that are kept for repeated scans.
const CONSUMED_BYTES_MAX: usize = 1 << 20;
/// The number of rows by key that a paged query keeps.
const PAGED_ROWS_MAX: usize = 4 * SLICE_ROWS;
/// The approximate memory cost in bytes of a kept page, and of each of its rows, apart from their
/// data.
const PAGE_OVERHEAD_BYTES: usize = 256;
const ROW_OVERHEAD_BYTES: usize = size_of::<Bytes>();

/// The remote rows that a distributed statement has fetched or is about to fetch.
pub struct RemoteRowCache {
    /// The buckets of the tier in which the statement's fragments run, if it has any.
    pub tier: TierBuckets,
    /// The replica sets of `tier`, in ascending order.
    pub groups: Vec<GroupId>,
    pub owners: Rc<BucketMap>,
    /// The replica set whose copy of the global tables the statement reads.
    global_copy: GroupId,
    /// Whether all copies of the global tables have accepted the statement as a writer.
    pub may_write_globally: Cell<bool>,
    /// Whether the statement is a paged query. It reads a global snapshot, so it can fetch a row
    /// again instead of keeping it.
    pub is_paged: bool,
    /// The definitions with which the statement was planned, once it has released rows.
    pub released_tables: RefCell<Vec<TableRef>>,
    rows: RefCell<BTreeMap<RowKey, Slot<Option<Bytes>>>>,
    /// The pages that their scans have not consumed yet.
    pages: RefCell<BTreeMap<PageKey, PageSlot>>,
    consumed: RefCell<ConsumedPages>,
    queues: RefCell<BTreeMap<QueueId, ReadQueue>>,
    /// The rows to lock when the statement ends, in the order in which it selected them.
    pub rows_to_lock: RefCell<Vec<(RowLocator, RowLocking)>>,
    /// The locks to wait for before the statement's error is final, the most recent last.
    pub error_locks: RefCell<Vec<(RowLocator, RowLock)>>,
    /// The hashes of the encoded rows that were read without being added to the read set.
    /// `SKIP LOCKED` compares them with the versions that it locks.
    seen: RefCell<BTreeSet<u128>>,
    /// The non-blocking row locks that remain to be tried, and the results of the others.
    queued_locks: RefCell<BTreeMap<RowLock, BTreeSet<RowLocator>>>,
    locks: RefCell<BTreeMap<RowLock, BTreeMap<RowLocator, bool>>>,
    /// The rows that were locked and then skipped, to be unlocked when the statement ends.
    pub rows_to_unlock: RefCell<BTreeMap<RowLock, Vec<RowLocator>>>,
    /// The number of `Unlock` requests that the attempt has sent.
    pub unlocks: Cell<u64>,
    /// The replica sets that hold the writes of a DML fragment, each with their total size.
    pub held_writes: RefCell<Vec<(GroupId, Traffic)>>,
    /// The stored rows that the statement has read since this was last taken.
    pub fetched: Cell<Traffic>,
    /// The definition version of each table that has had a read queued.
    versions: RefCell<BTreeMap<TableId, CatalogVersion>>,
    /// The bucket count that each replica set last reported in a full scan, by tier. The scan is
    /// complete only if the counts add up to that of the tier.
    served: RefCell<BTreeMap<TierBuckets, BTreeMap<GroupId, u16>>>,
}

/// The progress of one read.
#[derive(Default)]
enum Slot<V> {
    #[default]
    Absent,
    Queued,
    Requested,
    Fetched(V),
}

impl<V> Slot<V> {
    /// Marks the read as queued, and returns true, if `urgency` requires a new queue entry for it.
    fn enqueue(&mut self, urgency: Urgency) -> bool {
        let needs_entry = match self {
            Slot::Absent => true,
            Slot::Queued => urgency == Urgency::Needed,
            // No request is in flight while the statement runs, so that one has failed.
            Slot::Requested => urgency != Urgency::Announced,
            Slot::Fetched(_) => false,
        };
        if needs_entry {
            *self = Slot::Queued;
        }
        needs_entry
    }

    /// Marks a queued read as requested. Returns false if another queue entry has already done so.
    fn request(&mut self) -> bool {
        let is_queued = matches!(self, Slot::Queued);
        if is_queued {
            *self = Slot::Requested;
        }
        is_queued
    }
}

#[derive(Default)]
struct PageSlot {
    slot: Slot<Rc<LookupResult>>,
    /// The number of announced scans that have yet to consume the page. It is kept until then.
    announced_uses: usize,
    /// The [size](ScanPosition::page_rows) to request. A page of any size serves any scan.
    rows: Option<PageRows>,
}

/// The pages that were consumed last. A correlated subquery scans them again for each outer row.
#[derive(Default)]
struct ConsumedPages {
    pages: BTreeMap<PageKey, Rc<LookupResult>>,
    bytes: usize,
}

impl ConsumedPages {
    /// Keeps `page` unless it is large. Discards all others first if there is no room for it.
    fn keep(&mut self, key: PageKey, page: Rc<LookupResult>) {
        let rows: usize = page.rows.iter().map(|row| ROW_OVERHEAD_BYTES + row.len()).sum();
        let bytes = PAGE_OVERHEAD_BYTES + key.bytes() + rows;
        // An unchecked page omits the rows that were locked at the time.
        if key.mode != ReadKind::Checked || bytes > CONSUMED_BYTES_MAX / 4 {
            return;
        }
        if self.bytes + bytes > CONSUMED_BYTES_MAX {
            *self = ConsumedPages::default();
        }
        self.bytes += bytes;
        self.pages.insert(key, page);
    }
}

/// The reason that a read is queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Urgency {
    /// The statement cannot continue without the read, so it goes into the next request.
    Needed,
    /// One of several interleaved executions needs the read, and asks until it has been fetched.
    Awaited,
    Announced,
}

/// The identity of a queue, whose reads can share a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct QueueId {
    pub group: GroupId,
    pub mode: ReadKind,
}

/// The way in which a replica set treats a read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReadKind {
    Checked,
    /// The read bypasses the read set. With the mode in which its rows will be claimed, a scan also
    /// omits those that others have locked.
    Unchecked(Option<RowLock>),
}

impl ReadKind {
    fn new(is_unchecked: bool, claim_mode: Option<RowLock>) -> ReadKind {
        if is_unchecked { ReadKind::Unchecked(claim_mode) } else { ReadKind::Checked }
    }
}

struct ReadQueue {
    reads: VecDeque<QueuedRead>,
    /// The number of reads for the next request. It shrinks if responses fill up before the end of
    /// their requests, so that the remainder is not sent many times.
    batch_reads: usize,
}

enum QueuedRead {
    Row(RowKey),
    Page(Box<PageKey>),
}

/// The reads of one request.
pub struct ReadBatch {
    pub queue: QueueId,
    /// One lookup per read.
    pub lookups: Vec<Lookup>,
    reads: Vec<QueuedRead>,
}

impl RemoteRowCache {
    pub fn new(state: &State, transaction: &Transaction) -> RemoteRowCache {
        RemoteRowCache {
            tier: TierBuckets::default(),
            groups: Vec::new(),
            owners: state.replicas.bucket_map.clone(),
            global_copy: global_copy_for(&state.replicas, Some(transaction)),
            may_write_globally: Cell::new(false),
            is_paged: false,
            released_tables: RefCell::default(),
            rows: RefCell::default(),
            pages: RefCell::default(),
            consumed: RefCell::default(),
            queues: RefCell::default(),
            rows_to_lock: RefCell::default(),
            error_locks: RefCell::default(),
            seen: RefCell::default(),
            queued_locks: RefCell::default(),
            locks: RefCell::default(),
            rows_to_unlock: RefCell::default(),
            unlocks: Cell::default(),
            held_writes: RefCell::default(),
            fetched: Cell::default(),
            versions: RefCell::default(),
            served: RefCell::default(),
        }
    }

    /// Makes the replica sets of `tier` the ones that run the statement's fragments.
    pub fn run_fragments_in(&mut self, tier: TierBuckets) {
        (self.tier, self.groups) = (tier, self.owners.groups_in(tier).iter().copied().collect());
    }

    /// Returns the replica set from which the statement reads `bucket`.
    pub fn owner(&self, bucket: BucketId) -> GroupId {
        if bucket == BucketId::GLOBAL { self.global_copy } else { self.owners.owner(bucket) }
    }

    /// Returns whether buckets have changed owners during a full scan. The scan may then have read
    /// some rows twice and missed others, even if the bucket counts add up.
    pub fn is_invalidated_by_migration(&self, bucket_map: &BucketMap) -> bool {
        self.served.borrow().keys().any(|tier| !self.owners.has_same_owners(bucket_map, *tier))
    }

    /// Frees up to `count` cached rows and pages. Returns whether any are left.
    pub fn free(&mut self, count: usize) -> bool {
        let (rows, pages) = (self.rows.get_mut(), self.pages.get_mut());
        if rows.len() + pages.len() <= count {
            return false;
        }
        (0..count).all(|_| rows.pop_first().is_some() || pages.pop_first().is_some())
    }

    /// Returns the result of reading `key`, or `None` if it has not been fetched.
    pub fn row(&self, key: &RowKey) -> Option<Option<Bytes>> {
        match self.rows.borrow().get(key)? {
            Slot::Fetched(row) => Some(row.clone()),
            _ => None,
        }
    }

    /// Returns whether [`RemoteRowCache::take_page`] would find the page.
    pub fn has_page(&self, key: &PageKey) -> bool {
        matches!(self.pages.borrow().get(key), Some(PageSlot { slot: Slot::Fetched(_), .. }))
            || self.consumed.borrow().pages.contains_key(key)
    }

    /// Consumes a page. Returns `None` if it has not been fetched.
    pub fn take_page(&self, key: &PageKey) -> Option<Rc<LookupResult>> {
        let (pages, consumed) = (&mut *self.pages.borrow_mut(), &mut *self.consumed.borrow_mut());
        if let Some(page) = consumed.pages.get(key) {
            return Some(page.clone());
        }
        let PageSlot { slot: Slot::Fetched(page), announced_uses, .. } = pages.get_mut(key)? else {
            return None;
        };
        let page = page.clone();
        *announced_uses = announced_uses.saturating_sub(1);
        if *announced_uses == 0
            && let Some((key, _)) = pages.remove_entry(key)
        {
            consumed.keep(key, page.clone());
        }
        Some(page)
    }

    /// Queues the read of a row, whose table must have the definition `version`.
    pub fn queue_row(&self, version: CatalogVersion, key: RowKey, urgency: Urgency) {
        self.versions.borrow_mut().insert(key.table, version);
        if self.rows.borrow_mut().entry(key.clone()).or_default().enqueue(urgency) {
            // The mode matters only to scans.
            let mode = ReadKind::new(key.is_unchecked, Some(RowLock::Update));
            let queue = QueueId { group: self.owner(key.bucket), mode };
            self.push(queue, QueuedRead::Row(key), urgency);
        }
    }

    /// Queues the read of a page, whose table must have the definition `version`. At the start of a
    /// scan, queues the first pages of all its replica sets. `rows` is as in
    /// [`ScanPosition::page_rows`].
    pub fn queue_page(
        &self,
        version: CatalogVersion,
        page: &PageKey,
        urgency: Urgency,
        rows: Option<PageRows>,
    ) -> SqlResult<()> {
        self.versions.borrow_mut().insert(page.table, version);
        let groups = self.groups_of(page);
        let DistributedScanPosition { set: first, after } = &page.position;
        if *first >= groups.len() {
            return Err(SqlError::internal("scan position is past the end"));
        }
        let is_start = page.position == DistributedScanPosition::default();
        let count = if is_start { groups.len() } else { 1 };
        for (set, group) in groups.into_iter().enumerate().skip(*first).take(count) {
            let position = DistributedScanPosition { set, after: after.clone() };
            let key = PageKey { position, ..page.clone() };
            if self.consumed.borrow().pages.contains_key(&key) {
                continue;
            }
            let pages = &mut *self.pages.borrow_mut();
            let entry = pages.entry(key.clone()).or_default();
            entry.announced_uses += usize::from(urgency == Urgency::Announced);
            if entry.slot.enqueue(urgency) {
                entry.rows = rows;
                let queue = QueueId { group, mode: page.mode };
                self.push(queue, QueuedRead::Page(Box::new(key)), urgency);
            }
        }
        Ok(())
    }

    fn push(&self, queue: QueueId, read: QueuedRead, urgency: Urgency) {
        let queues = &mut *self.queues.borrow_mut();
        let empty = || ReadQueue { reads: VecDeque::new(), batch_reads: BATCH_READS_MAX };
        let reads = &mut queues.entry(queue).or_insert_with(empty).reads;
        match urgency {
            Urgency::Needed => reads.push_front(read),
            Urgency::Awaited | Urgency::Announced => reads.push_back(read),
        }
    }

    /// Removes the reads for one request from each queue that has any.
    pub fn take_batches(&self) -> Vec<ReadBatch> {
        if self.is_paged && self.rows.borrow().len() > PAGED_ROWS_MAX {
            self.rows.borrow_mut().retain(|_, slot| !matches!(slot, Slot::Fetched(_)));
        }
        let mut batches = Vec::new();
        for (id, queue) in self.queues.borrow_mut().iter_mut() {
            let mut batch = ReadBatch { queue: *id, lookups: Vec::new(), reads: Vec::new() };
            let mut bytes = 0;
            while batch.reads.len() < queue.batch_reads && bytes < BATCH_BYTES {
                let Some(read) = queue.reads.pop_front() else { break };
                if let Some(lookup) = self.request(&read) {
                    bytes += read.bytes();
                    batch.lookups.push(lookup);
                    batch.reads.push(read);
                }
            }
            batches.extend((!batch.reads.is_empty()).then_some(batch));
        }
        batches
    }

    /// Marks `read` as requested and returns its lookup, or `None` if it is no longer queued.
    fn request(&self, read: &QueuedRead) -> Option<Lookup> {
        let (table, kind) = match read {
            QueuedRead::Row(row) => {
                self.rows.borrow_mut().get_mut(row)?.request().then_some(())?;
                let (bucket, key) = (row.bucket, row.key.clone());
                match row.written_after {
                    Some(command_id) => {
                        (row.table, LookupKind::OwnWrite { bucket, key, command_id })
                    }
                    None => (row.table, LookupKind::Key { bucket, key }),
                }
            }
            QueuedRead::Page(page) => {
                let pages = &mut *self.pages.borrow_mut();
                let PageSlot { slot, rows, .. } = pages.get_mut(&**page)?;
                slot.request().then_some(())?;
                let count = rows.or(page.backwards.then_some(PageRows::UNLIMITED));
                let first_rows = count.map(|count| FirstRows { count, backwards: page.backwards });
                let (source, range, filter) =
                    (page.source, page.range.clone(), page.filter.clone());
                let after = page.position.after.clone();
                (page.table, LookupKind::Range { source, range, filter, after, first_rows })
            }
        };
        Some(Lookup { table, version: self.version(table), kind })
    }

    fn version(&self, table: TableId) -> CatalogVersion {
        self.versions.borrow().get(&table).copied().unwrap_or_default()
    }

    /// Stores `found`, the results of the first reads of `batch`, and queues the others again.
    pub fn store(&self, batch: ReadBatch, found: Vec<LookupResult>) {
        let (rows, pages) = (&mut *self.rows.borrow_mut(), &mut *self.pages.borrow_mut());
        let (mut reads, served) = (batch.reads.into_iter(), found.len());
        for (found, read) in found.into_iter().zip(reads.by_ref()) {
            match read {
                QueuedRead::Row(key) => {
                    rows.insert(key, Slot::Fetched(found.rows.into_iter().next()));
                }
                QueuedRead::Page(key) => {
                    pages.entry(*key).or_default().slot = Slot::Fetched(Rc::new(found));
                }
            }
        }
        let queues = &mut *self.queues.borrow_mut();
        let queue = queues.get_mut(&batch.queue).expect("a batch comes from a queue");
        let capacity = if reads.len() > 0 { served } else { queue.batch_reads };
        queue.batch_reads = BATCH_READS_MAX.min(2 * capacity);
        for read in reads.rev() {
            match &read {
                QueuedRead::Row(key) => drop(rows.insert(key.clone(), Slot::Queued)),
                QueuedRead::Page(key) => {
                    pages.entry((**key).clone()).or_default().slot = Slot::Queued
                }
            }
            queue.reads.push_front(read);
        }
    }

    /// Queues an attempt to lock `row`, whose table must have the definition `version`.
    pub fn queue_lock(&self, version: CatalogVersion, row: RowLocator, mode: RowLock) {
        self.versions.borrow_mut().insert(row.0, version);
        if self.lock_result(&row, mode).is_none() {
            self.queued_locks.borrow_mut().entry(mode).or_default().insert(row);
        }
    }

    pub fn take_queued_locks(&self) -> BTreeMap<RowLock, BTreeSet<RowLocator>> {
        self.queued_locks.take()
    }

    /// Stores whether each row in `tried` was locked, and announces the reads of the locked ones.
    pub fn store_locks(&self, mode: RowLock, tried: Vec<(RowLocator, bool)>) {
        for ((table, (bucket, key)), _) in tried.iter().filter(|(_, is_locked)| *is_locked) {
            let key = RowKey::checked(*table, *bucket, key);
            self.queue_row(self.version(*table), key, Urgency::Announced);
        }
        self.locks.borrow_mut().entry(mode).or_default().extend(tried);
    }

    /// Schedules the release of the lock on `row`, which the rest of the statement must skip.
    pub fn give_up_lock(&self, row: RowLocator, mode: RowLock) {
        self.locks.borrow_mut().entry(mode).or_default().insert(row.clone(), false);
        self.rows_to_unlock.borrow_mut().entry(mode).or_default().push(row);
    }

    /// Returns whether `row` was locked, or `None` if that has not been tried.
    pub fn lock_result(&self, row: &RowLocator, mode: RowLock) -> Option<bool> {
        self.locks.borrow().get(&mode)?.get(row).copied()
    }

    /// Returns whether `SKIP LOCKED` has tried to lock `row` in any mode.
    pub fn has_tried_lock(&self, row: &RowLocator) -> bool {
        self.locks.borrow().values().any(|tried| tried.contains_key(row))
    }

    /// Records that the statement has read these versions of their rows.
    pub fn record_seen(&self, rows: &[Bytes], is_unchecked: bool) {
        let mut fetched = self.fetched.get();
        let bytes = rows.iter().map(|row| row.len() as u64).sum();
        fetched += Traffic { rows: rows.len() as u64, bytes };
        self.fetched.set(fetched);
        if is_unchecked {
            self.seen.borrow_mut().extend(rows.iter().map(|row| xxh3_128(row)));
        }
    }

    /// Returns whether a `SKIP LOCKED` statement has read this version of a row.
    pub fn has_seen(&self, row: &[u8]) -> bool {
        self.seen.borrow().contains(&xxh3_128(row))
    }

    /// Returns the replica sets that a scan reads, in scan order.
    pub fn groups_of(&self, page: &PageKey) -> Vec<GroupId> {
        match page.source {
            _ if page.tier.is_empty() => vec![self.owner(BucketId::GLOBAL)],
            ScanSource::Bucket(bucket) | ScanSource::IndexInBucket(_, bucket) => {
                vec![self.owner(bucket)]
            }
            ScanSource::AllBuckets | ScanSource::KeyOrder | ScanSource::Index(_) => {
                self.owners.groups_in(page.tier).iter().copied().collect()
            }
        }
    }

    /// Advances the scan at `position` past `page`, whose contents are `found`.
    ///
    /// # Errors
    /// A retryable error if a scan of all buckets has missed a migrating bucket, which no
    /// replica set serves.
    pub fn advance_scan(
        &self,
        page: &PageKey,
        found: &LookupResult,
        position: &mut ScanPosition,
    ) -> SqlResult<()> {
        let next = self.next_position(page, found, position);
        let is_of_one_set = page.source.bucket().is_some() || page.tier.is_empty();
        if !is_of_one_set {
            let mut served = self.served.borrow_mut();
            let served = served.entry(page.tier).or_default();
            let groups = self.groups_of(page);
            served.insert(groups[page.position.set], found.buckets);
            // An ordered scan can stop at any row, but only after a page from every replica set.
            if served.len() >= groups.len()
                && !covers_all_buckets(page.tier, served.values().copied())
            {
                basalt_runtime::sometimes!("statement: scan missed a migrating bucket");
                return Err(SqlError::bucket_not_owned());
            }
        }
        match next {
            Some(next) => next.store(position),
            None => position.done = true,
        }
        Ok(())
    }

    /// Returns the position at which a scan continues after the fetched page `found`, in the same
    /// replica set or the next one. Returns `None` at the end of the scan.
    fn next_position(
        &self,
        page: &PageKey,
        found: &LookupResult,
        position: &ScanPosition,
    ) -> Option<DistributedScanPosition> {
        let set = page.position.set;
        if found.after.is_some() && !found.done {
            return Some(DistributedScanPosition { set, after: found.after.clone() });
        }
        let next = DistributedScanPosition { set: set + 1, after: None };
        (position.part.is_none() && next.set < self.groups_of(page).len()).then_some(next)
    }
}

/// Returns whether a scan has covered every bucket of `tier`. `served` has the bucket count that
/// each replica set reported.
pub fn covers_all_buckets(tier: TierBuckets, served: impl Iterator<Item = u16>) -> bool {
    let buckets: u32 = served.map(u32::from).sum();
    buckets == u32::from(tier.count())
}

impl QueuedRead {
    /// Returns the approximate size of the read in a request, in bytes.
    fn bytes(&self) -> usize {
        match self {
            QueuedRead::Row(row) => row.key.len(),
            QueuedRead::Page(page) => page.bytes(),
        }
    }
}

/// The identity of a read by primary key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RowKey {
    table: TableId,
    bucket: BucketId,
    key: Vec<u8>,
    /// Whether the read bypasses the read set, because the row will be locked.
    pub is_unchecked: bool,
    /// The `command_id` if the read is a [`LookupKind::OwnWrite`].
    written_after: Option<u64>,
}

impl RowKey {
    pub fn checked(table: TableId, bucket: BucketId, key: &[u8]) -> RowKey {
        RowKey { table, bucket, key: key.to_vec(), is_unchecked: false, written_after: None }
    }

    pub fn own_write(table: TableId, bucket: BucketId, key: &[u8], command_id: u64) -> RowKey {
        RowKey { written_after: Some(command_id), ..RowKey::checked(table, bucket, key) }
    }

    pub fn unchecked(table: TableId, bucket: BucketId, key: &[u8]) -> RowKey {
        RowKey { is_unchecked: true, ..RowKey::checked(table, bucket, key) }
    }
}

/// The identity of one page of a distributed scan: the scan's parameters and its position.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageKey {
    /// A hash of the start of `range`. The lookups of one join differ only there, so this spares a
    /// search among them from comparing the other fields.
    digest: u64,
    table: TableId,
    source: ScanSource,
    /// The table's buckets, which are empty for a global table.
    tier: TierBuckets,
    range: KeyRange,
    filter: Option<Bytes>,
    backwards: bool,
    mode: ReadKind,
    position: DistributedScanPosition,
}

impl PageKey {
    /// Returns the approximate size of the range and the filter, in bytes.
    fn bytes(&self) -> usize {
        2 * self.range.start.len() + self.filter.as_ref().map_or(0, Bytes::len)
    }

    /// Returns the key of the page with which the scan of `request` continues at `position`.
    pub fn new(request: &ScanRequest<'_>, position: &ScanPosition) -> PageKey {
        PageKey {
            digest: xxh3_64(&request.range.start),
            table: request.table.id,
            source: request.source,
            tier: request.table.buckets(),
            range: request.range.clone(),
            filter: request.filter.clone(),
            backwards: position.backwards,
            mode: ReadKind::new(request.skips_validation, position.claim_mode),
            position: DistributedScanPosition::load(position),
        }
    }
}

/// The position of a scan over several replica sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct DistributedScanPosition {
    /// The replica set that the scan is currently reading, as an index into the ordered list of
    /// replica sets to scan.
    set: usize,
    /// The bucket and key of the last row examined in the replica set being scanned, or `None` if
    /// its scan has not started.
    after: Option<(BucketId, Vec<u8>)>,
}

impl DistributedScanPosition {
    /// Decodes a position that [`DistributedScanPosition::store`] has encoded in `position`.
    fn load(position: &ScanPosition) -> DistributedScanPosition {
        let Some((set, key)) = &position.after else {
            return DistributedScanPosition { set: position.part.unwrap_or(0), after: None };
        };
        let after = key
            .split_first_chunk()
            .map(|(bucket, key)| (BucketId(u16::from_be_bytes(*bucket)), key.to_vec()));
        DistributedScanPosition { set: usize::from(set.0), after }
    }

    /// Encodes this position in the executor's `position`. The replica set's index takes the place
    /// of the bucket, and the real bucket is prefixed to the key.
    fn store(self, position: &mut ScanPosition) {
        let key = self.after.map(|(bucket, key)| [&bucket.0.to_be_bytes(), &*key].concat());
        position.after = Some((BucketId(self.set as u16), key.unwrap_or_default()));
    }
}
