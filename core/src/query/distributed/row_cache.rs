//! The coordinator's cache of the remote rows that a distributed statement has fetched, and a
//! reader over it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{BucketId, CatalogVersion, GroupId, SqlError, SqlResult, TableId};
use basalt_exec::storage_reader::GatheredRows;
use basalt_exec::{
    KeyRange, ROWS_PENDING, Reader, ScanPosition, ScanRequest, ScanSink, ScanSource,
};
use basalt_plan::catalog::VirtualTable;
use basalt_shard::reader::StoreReader;
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType};
use bytes::Bytes;

use crate::rebalance::bucket_map::BucketMap;
use crate::rpc::message::{Lookup, LookupKind, LookupResult};
use crate::rpc::row_codec::ResultRows;
use crate::state::State;

/// The remote rows that a distributed statement has fetched, and the cache misses that it still
/// needs.
pub struct RemoteRowCache {
    pub groups: Vec<GroupId>,
    owners: Rc<BucketMap>,
    pub rows: FetchCache<RowKey, Option<Bytes>, CatalogVersion>,
    /// The rows that were fetched without being added to the transaction's read set. Nothing
    /// detects concurrent changes to them, so they are valid only once they are
    /// [locked](RemoteRowCache::locks).
    pub unchecked_rows: FetchCache<RowKey, Option<Bytes>, CatalogVersion>,
    /// Whether the statement locks the rows that it returns. If so, they are collected in
    /// `rows_to_lock`.
    pub locks_rows: bool,
    pub rows_to_lock: RefCell<Vec<RowLocator>>,
    /// The existing row that caused a uniqueness violation. See [`Reader::note_conflict`].
    pub conflicting_row: RefCell<Option<RowLocator>>,
    /// The result of each non-blocking row lock attempt, for `SKIP LOCKED`.
    pub locks: FetchCache<RowLocator, bool>,
    /// The ranges fetched in full, for operators that cannot suspend in the middle of a scan.
    pub ranges: FetchCache<PageKey, Vec<Bytes>>,
    /// The results of each encoded plan fragment, one per replica set.
    pub fragment_results: RefCell<BTreeMap<Bytes, Rc<[ResultRows]>>>,
    /// The encoded plan fragment whose results must be fetched before the statement can continue,
    /// if any.
    pub pending_fragment: Cell<Option<Bytes>>,
    /// The fetched pages that their scans have not consumed yet.
    pages: RefCell<BTreeMap<PageKey, Page>>,
    /// The page of scan results that must be fetched before the statement can continue, if any.
    pub pending_page: Cell<Option<PageKey>>,
    versions: RefCell<BTreeMap<TableId, CatalogVersion>>,
    /// The number of buckets in the cluster. A full scan is complete only if the bucket counts that
    /// the replica sets report add up to this number.
    total_buckets: u16,
    /// The bucket count and schema version that each replica set last reported in a full scan.
    served: RefCell<BTreeMap<GroupId, (u16, CatalogVersion)>>,
    /// Whether a scan ended without the rows of a migrating bucket, or saw different schema
    /// versions.
    pub is_incomplete: Cell<bool>,
}

impl RemoteRowCache {
    pub fn new(state: &State) -> RemoteRowCache {
        RemoteRowCache {
            groups: state.bucket_map.groups().iter().copied().collect(),
            owners: state.bucket_map.clone(),
            rows: FetchCache::default(),
            unchecked_rows: FetchCache::default(),
            locks_rows: false,
            rows_to_lock: RefCell::default(),
            conflicting_row: RefCell::default(),
            locks: FetchCache::default(),
            ranges: FetchCache::default(),
            fragment_results: RefCell::default(),
            pending_fragment: Cell::default(),
            pages: RefCell::default(),
            pending_page: Cell::default(),
            versions: RefCell::default(),
            total_buckets: state.ring.as_ref().map_or(0, |ring| ring.state.default_bucket_count()),
            served: RefCell::default(),
            is_incomplete: Cell::new(false),
        }
    }

    pub fn owner(&self, bucket: BucketId) -> GroupId {
        self.owners.owner(bucket)
    }

    /// Returns whether buckets have changed owners during a full scan. The scan may then have read
    /// some rows twice and missed others, even if the bucket counts add up.
    pub fn is_invalidated_by_migration(&self, bucket_map: &BucketMap) -> bool {
        !self.served.borrow().is_empty() && !self.owners.has_same_owners(bucket_map)
    }

    pub fn has_misses(&self) -> bool {
        self.rows.has_misses()
            || self.unchecked_rows.has_misses()
            || self.ranges.has_misses()
            || self.locks.has_misses()
    }

    /// Returns the replica sets that a scan reads, in scan order.
    fn groups_of(&self, page: &PageKey) -> Vec<GroupId> {
        match page.source {
            _ if page.is_global => vec![self.owner(BucketId::GLOBAL)],
            ScanSource::Bucket(bucket) => vec![self.owner(bucket)],
            ScanSource::Index(_) if basalt_runtime::canary!(LocalIndexOnly) => {
                vec![self.owner(BucketId(1))]
            }
            ScanSource::AllBuckets | ScanSource::Index(_) => self.groups.clone(),
        }
    }

    /// Returns the pages to fetch when a scan needs `page`. At the start of a scan, these are the
    /// first pages of all its replica sets.
    pub fn pages_to_fetch(&self, page: &PageKey) -> Vec<PageKey> {
        if page.position != DistributedScanPosition::default() {
            return vec![page.clone()];
        }
        let first = |set| PageKey {
            position: DistributedScanPosition { set, after: None },
            ..page.clone()
        };
        (0..self.groups_of(page).len()).map(first).collect()
    }

    /// Returns the replica set that has `page`, and the lookup that fetches it.
    pub fn lookup_of(&self, page: &PageKey) -> SqlResult<(GroupId, Lookup)> {
        let DistributedScanPosition { set, after } = page.position.clone();
        let groups = self.groups_of(page);
        let group =
            *groups.get(set).ok_or_else(|| SqlError::internal("scan position is past the end"))?;
        let (source, range, filter) = (page.source, page.range.clone(), page.filter.clone());
        let version = self.versions.borrow().get(&page.table).copied().unwrap_or_default();
        let kind = LookupKind::Range { source, range, filter, after };
        Ok((group, Lookup { table: page.table, version, kind }))
    }

    /// Returns the position at which a scan continues after `group` has returned `found` for
    /// `page`, or `None` if the scan is finished. If a finished full scan did not cover all
    /// buckets, sets `is_incomplete`.
    pub fn advance_scan(
        &self,
        page: &PageKey,
        group: GroupId,
        found: &LookupResult,
    ) -> Option<DistributedScanPosition> {
        let next = self.next_position(page, found);
        let is_of_one_set = match page.source {
            ScanSource::Bucket(_) => true,
            ScanSource::Index(_) => page.is_global || basalt_runtime::canary!(LocalIndexOnly),
            ScanSource::AllBuckets => page.is_global,
        };
        if !is_of_one_set {
            let mut served = self.served.borrow_mut();
            served.insert(group, (found.buckets, found.schema));
            if next.is_none() && !self.covers_all_buckets(served.values()) {
                basalt_runtime::sometimes!("statement: scan missed a migrating bucket");
                self.is_incomplete.set(true);
            }
        }
        next
    }

    /// Returns whether a scan has covered every bucket at a single schema version. `served` has the
    /// bucket count and schema version that each replica set reported.
    pub fn covers_all_buckets<'s>(
        &self,
        served: impl Iterator<Item = &'s (u16, CatalogVersion)> + Clone,
    ) -> bool {
        let buckets: u32 = served.clone().map(|(buckets, _)| u32::from(*buckets)).sum();
        buckets == u32::from(self.total_buckets) || basalt_runtime::canary!(ScanMissesBuckets)
    }

    /// Returns the position at which a scan continues after the fetched page `found`, in the same
    /// replica set or the next one. Returns `None` at the end of the scan.
    fn next_position(
        &self,
        page: &PageKey,
        found: &LookupResult,
    ) -> Option<DistributedScanPosition> {
        let set = page.position.set;
        if found.after.is_some() && !found.done {
            return Some(DistributedScanPosition { set, after: found.after.clone() });
        }
        let next = DistributedScanPosition { set: set + 1, after: None };
        (next.set < self.groups_of(page).len()).then_some(next)
    }

    pub fn add_page(&self, key: PageKey, group: GroupId, found: LookupResult) {
        let next = self.advance_scan(&key, group, &found);
        self.pages.borrow_mut().insert(key, Page { rows: found.rows, next });
    }
}

pub type RowKey = (TableId, BucketId, Vec<u8>);

/// The table, bucket and key of a row.
pub type RowLocator = (TableId, (BucketId, Bytes));

/// The identity of one page of a distributed scan: the scan's parameters and its position.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageKey {
    table: TableId,
    source: ScanSource,
    is_global: bool,
    range: KeyRange,
    filter: Option<Bytes>,
    /// Whether the scan bypasses the read set, because its rows will be locked.
    pub is_unchecked: bool,
    pub position: DistributedScanPosition,
}

/// The position of a scan over several replica sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DistributedScanPosition {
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
        let Some((set, key)) = &position.after else { return DistributedScanPosition::default() };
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

struct Page {
    rows: Vec<Bytes>,
    next: Option<DistributedScanPosition>,
}

/// A cache of fetched values that records its misses, each with the metadata `M` needed to fetch
/// it.
pub struct FetchCache<K, V, M = ()> {
    pub values: RefCell<BTreeMap<K, V>>,
    pub missing: RefCell<BTreeMap<K, M>>,
}

impl<K, V, M> Default for FetchCache<K, V, M> {
    fn default() -> FetchCache<K, V, M> {
        FetchCache { values: RefCell::default(), missing: RefCell::default() }
    }
}

impl<K: Ord, V: Clone, M> FetchCache<K, V, M> {
    /// Returns the cached value of `key`. On a miss, records `key` and `metadata` so that the value
    /// can be fetched before the next attempt, and returns `None`.
    fn get(&self, key: K, metadata: M) -> Option<V> {
        let cached = self.values.borrow().get(&key).cloned();
        if cached.is_none() {
            self.missing.borrow_mut().insert(key, metadata);
        }
        cached
    }

    fn has_misses(&self) -> bool {
        !self.missing.borrow().is_empty()
    }
}

/// A [`Reader`] that serves rows from a [`RemoteRowCache`] and records cache misses.
pub struct DistributedReader<'a> {
    /// The local reader, used for system tables and bucket counts.
    pub local: StoreReader<'a>,
    pub cache: &'a RemoteRowCache,
}

impl Reader for DistributedReader<'_> {
    fn is_missing_rows(&self) -> bool {
        self.cache.has_misses()
    }

    fn bucket_count(&self, table: &TableDef) -> u16 {
        self.local.bucket_count(table)
    }

    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        let key = (table.id, bucket, key.to_vec());
        Ok(self.cache.rows.get(key, table.version).flatten())
    }

    fn get_unvalidated(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        let key = (table.id, bucket, key.to_vec());
        Ok(self.cache.unchecked_rows.get(key, table.version).flatten())
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        _: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        let cache = self.cache;
        let table = request.table;
        cache.versions.borrow_mut().insert(table.id, table.version);
        let key = PageKey {
            table: table.id,
            source: request.source,
            is_global: table.distribution_columns().is_empty(),
            range: request.range.clone(),
            filter: request.filter.clone(),
            is_unchecked: request.skips_validation,
            position: DistributedScanPosition::load(position),
        };
        if let Some(all) = cache.ranges.values.borrow().get(&key) {
            all.iter().for_each(|row| rows.add_shared(row));
            position.done = true;
            return Ok(all.len());
        }
        if let Some(page) = cache.pages.borrow_mut().remove(&key) {
            let count = page.rows.len();
            page.rows.iter().for_each(|row| rows.add_shared(row));
            match page.next {
                Some(next) => next.store(position),
                None => position.done = true,
            }
            return Ok(count);
        }
        let wanted = cache.pending_page.take();
        if wanted.as_ref() == Some(&key) {
            // The same page was requested again, so the operator cannot suspend. Record a miss for
            // the whole range.
            cache.ranges.missing.borrow_mut().insert(key, ());
            position.done = true;
            return Ok(0);
        }
        cache.pending_page.set(Some(key));
        Ok(ROWS_PENDING)
    }

    fn supports_filters(&self) -> bool {
        true
    }

    fn gather(&self, fragment: &Bytes, types: &[SqlType]) -> SqlResult<Option<GatheredRows>> {
        let cached = self.cache.fragment_results.borrow().get(fragment).cloned();
        let Some(results) = cached else {
            self.cache.pending_fragment.set(Some(fragment.clone()));
            return Ok(None);
        };
        let rows: Vec<_> = results.iter().map(|result| result.rows(types)).collect();
        Ok(Some(Box::new(rows.into_iter().flatten())))
    }

    fn locks_rows(&self) -> bool {
        self.cache.locks_rows
    }

    fn lock(&self, table: &TableDef, bucket: BucketId, key: &[u8]) {
        let row = (table.id, (bucket, Bytes::copy_from_slice(key)));
        self.cache.rows_to_lock.borrow_mut().push(row);
    }

    fn note_conflict(&self, table: &TableDef, bucket: BucketId, key: &[u8]) {
        let row = (table.id, (bucket, Bytes::copy_from_slice(key)));
        *self.cache.conflicting_row.borrow_mut() = Some(row);
    }

    fn try_lock(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        let row = (table.id, (bucket, Bytes::copy_from_slice(key)));
        // Assume that an untried row is lockable, so that a `LIMIT` stops the scan and no surplus
        // rows are locked.
        Ok(self.cache.locks.get(row, ()).unwrap_or(true))
    }

    fn virtual_rows(&self, table: &VirtualTable) -> SqlResult<Vec<Vec<Datum>>> {
        self.local.virtual_rows(table)
    }
}
