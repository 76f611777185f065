//! Rows of several replica sets, as far as a statement has been sent them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{BucketId, CatalogVersion, GroupId, SqlError, SqlResult, TableId};
use basalt_exec::reader::GatheredRows;
use basalt_exec::{
    KeyRange, NOT_HERE_YET, Reader, ScanPosition, ScanRequest, ScanSource, StoredRows,
};
use basalt_plan::catalog::VirtualTable;
use basalt_shard::reader::StoreReader;
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType};
use bytes::Bytes;
use itertools::Itertools;

use crate::rebalance::bucket_map::Routes;
use crate::rpc::message::{Found, Lookup, LookupKind};
use crate::rpc::row_codec::ResultRows;
use crate::state::State;

/// What a statement has been sent, and what it is missing.
pub struct Gathered {
    pub groups: Vec<GroupId>,
    owners: Rc<Routes>,
    pub rows: Fetched<RowKey, Option<Bytes>, CatalogVersion>,
    /// Rows that are to be [locked](Gathered::locks) before they count.
    pub unchecked_rows: Fetched<RowKey, Option<Bytes>, CatalogVersion>,
    /// Whether the statement locks the rows that it finds, and those that it has found.
    pub locks_rows: bool,
    pub found: RefCell<Vec<FoundRow>>,
    /// See [`Reader::note_conflict`].
    pub in_conflict: RefCell<Option<FoundRow>>,
    /// Whether each row that the statement tried to lock at once was free.
    pub locks: Fetched<FoundRow, bool>,
    /// Ranges that were asked for in the middle of something, with all of their rows.
    pub ranges: Fetched<PageKey, Vec<Bytes>>,
    /// What each part of the query gives at each replica set, as far as it is known, and one that is still wanted.
    pub parts: RefCell<BTreeMap<Bytes, Rc<[ResultRows]>>>,
    pub wanted_part: Cell<Option<Bytes>>,
    /// Rows of scans that have not come to them yet.
    pages: RefCell<BTreeMap<PageKey, Page>>,
    pub wanted: Cell<Option<PageKey>>,
    versions: RefCell<BTreeMap<TableId, CatalogVersion>>,
    /// Buckets that there are, and that each replica set served when it was last asked for all of its rows, with the
    /// version of its tables.
    all_buckets: u16,
    served: RefCell<BTreeMap<GroupId, (u16, CatalogVersion)>>,
    /// A scan came to its end without the rows of buckets that are on their way, or in the middle of a change of tables.
    pub has_missed_some: Cell<bool>,
}

impl Gathered {
    pub fn new(state: &State) -> Gathered {
        Gathered {
            groups: state.routes.groups().iter().copied().collect(),
            owners: state.routes.clone(),
            rows: Fetched::default(),
            unchecked_rows: Fetched::default(),
            locks_rows: false,
            found: RefCell::default(),
            in_conflict: RefCell::default(),
            locks: Fetched::default(),
            ranges: Fetched::default(),
            parts: RefCell::default(),
            wanted_part: Cell::default(),
            pages: RefCell::default(),
            wanted: Cell::default(),
            versions: RefCell::default(),
            all_buckets: state.ring.as_ref().map_or(0, |ring| ring.state.default_bucket_count()),
            served: RefCell::default(),
            has_missed_some: Cell::new(false),
        }
    }

    pub fn owner(&self, bucket: BucketId) -> GroupId {
        self.owners.owner(bucket)
    }

    /// Whether buckets have changed owners during a scan of all rows: it may have read some rows twice and missed others,
    /// even where as many buckets came as left.
    pub fn is_overtaken_by_moves(&self, routes: &Routes) -> bool {
        !self.served.borrow().is_empty() && !self.owners.have_owners_of(routes)
    }

    pub fn is_missing_any(&self) -> bool {
        self.rows.is_missing_any()
            || self.unchecked_rows.is_missing_any()
            || self.ranges.is_missing_any()
            || self.locks.is_missing_any()
    }

    /// The replica sets that a scan reads, one after the other.
    fn groups_of(&self, page: &PageKey) -> Vec<GroupId> {
        match page.source {
            _ if page.is_global => vec![self.owner(BucketId::GLOBAL)],
            ScanSource::Bucket(bucket) => vec![self.owner(bucket)],
            ScanSource::Index(_) if basalt_runtime::canary!(IndexOfOneSet) => {
                vec![self.owner(BucketId(1))]
            }
            ScanSource::AllBuckets | ScanSource::Index(_) => self.groups.clone(),
        }
    }

    /// What to ask for where a scan needs its next page: at its beginning, the first one of each replica set.
    pub fn pages_to_turn(&self, page: &PageKey) -> Vec<PageKey> {
        if page.position != SpreadPosition::default() {
            return vec![page.clone()];
        }
        let first = |set| PageKey { position: SpreadPosition { set, after: None }, ..page.clone() };
        (0..self.groups_of(page).len()).map(first).collect()
    }

    /// Who has the next rows of a scan, and what to ask for.
    pub fn lookup_of(&self, page: &PageKey) -> SqlResult<(GroupId, Lookup)> {
        let SpreadPosition { set, after } = page.position.clone();
        let groups = self.groups_of(page);
        let group = *groups.get(set).ok_or_else(|| SqlError::internal("a scan behind its end"))?;
        let (source, range, filter) = (page.source, page.range.clone(), page.filter.clone());
        let version = self.versions.borrow().get(&page.table).copied().unwrap_or_default();
        let what = LookupKind::Range { source, range, filter, after };
        Ok((group, Lookup { table: page.table, version, what }))
    }

    /// As [`Gathered::next_of`]; at the end of a scan of everything, sees whether that was all.
    pub fn go_on(&self, page: &PageKey, group: GroupId, found: &Found) -> Option<SpreadPosition> {
        let next = self.next_of(page, found);
        let is_of_one_set = match page.source {
            ScanSource::Bucket(_) => true,
            ScanSource::Index(_) => page.is_global || basalt_runtime::canary!(LocalIndexOnly),
            ScanSource::AllBuckets => page.is_global,
        };
        if !is_of_one_set {
            let mut served = self.served.borrow_mut();
            served.insert(group, (found.buckets, found.schema));
            if next.is_none() && !self.is_whole(served.values()) {
                basalt_runtime::sometimes!("statement: a bucket that it reads is on its way");
                self.has_missed_some.set(true);
            }
        }
        next
    }

    /// Whether these replica sets, by the buckets that they serve and the version of their tables, have all rows together.
    pub fn is_whole<'s>(
        &self,
        served: impl Iterator<Item = &'s (u16, CatalogVersion)> + Clone,
    ) -> bool {
        let buckets: u32 = served.clone().map(|(buckets, _)| u32::from(*buckets)).sum();
        let has_one_schema = served.map(|(_, schema)| schema).all_equal();
        (buckets == u32::from(self.all_buckets) || basalt_runtime::canary!(ScanMissesBuckets))
            && has_one_schema
    }

    /// Where a scan goes on behind what was found; `None` at its end.
    fn next_of(&self, page: &PageKey, found: &Found) -> Option<SpreadPosition> {
        let set = page.position.set;
        if found.after.is_some() && !found.done {
            return Some(SpreadPosition { set, after: found.after.clone() });
        }
        let next = SpreadPosition { set: set + 1, after: None };
        (next.set < self.groups_of(page).len()).then_some(next)
    }

    pub fn add_page(&self, key: PageKey, group: GroupId, found: Found) {
        let next = self.go_on(&key, group, &found);
        self.pages.borrow_mut().insert(key, Page { rows: found.rows, next });
    }
}

pub type RowKey = (TableId, BucketId, Vec<u8>);

/// Table, bucket and key of a row.
pub type FoundRow = (TableId, (BucketId, Bytes));

/// Where a scan is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageKey {
    table: TableId,
    source: ScanSource,
    is_global: bool,
    range: KeyRange,
    filter: Option<Bytes>,
    /// Its rows are to be locked before they count.
    pub is_unchecked: bool,
    pub position: SpreadPosition,
}

/// Where a scan of several replica sets goes on.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpreadPosition {
    /// The number of the replica set, among those that the scan reads one after the other.
    set: usize,
    /// The last key looked at there, with its bucket; `None` at the beginning.
    after: Option<(BucketId, Vec<u8>)>,
}

impl SpreadPosition {
    /// Reads what [`SpreadPosition::store`] has left in the position of a scan.
    fn load(position: &ScanPosition) -> SpreadPosition {
        let Some((set, key)) = &position.after else { return SpreadPosition::default() };
        let after = key
            .split_first_chunk()
            .map(|(bucket, key)| (BucketId(u16::from_be_bytes(*bucket)), key.to_vec()));
        SpreadPosition { set: usize::from(set.0), after }
    }

    /// Moves a scan here. Its position has a bucket and a key: the number of the replica set stands in the place of the
    /// bucket, and the bucket begins the key.
    fn store(self, position: &mut ScanPosition) {
        let key = self.after.map(|(bucket, key)| [&bucket.0.to_be_bytes(), &*key].concat());
        position.after = Some((BucketId(self.set as u16), key.unwrap_or_default()));
    }
}

struct Page {
    rows: Vec<Bytes>,
    next: Option<SpreadPosition>,
}

/// What a statement was sent by key, and the keys it is missing, each with what the request has to say about it.
pub struct Fetched<K, V, M = ()> {
    pub known: RefCell<BTreeMap<K, V>>,
    pub missing: RefCell<BTreeMap<K, M>>,
}

impl<K, V, M> Default for Fetched<K, V, M> {
    fn default() -> Fetched<K, V, M> {
        Fetched { known: RefCell::default(), missing: RefCell::default() }
    }
}

impl<K: Ord, V: Clone, M> Fetched<K, V, M> {
    /// The value of a key. `None`: it is noted as missing.
    fn get(&self, key: K, about: M) -> Option<V> {
        let known = self.known.borrow().get(&key).cloned();
        if known.is_none() {
            self.missing.borrow_mut().insert(key, about);
        }
        known
    }

    fn is_missing_any(&self) -> bool {
        !self.missing.borrow().is_empty()
    }
}

/// Reads what was gathered, and notes what is missing.
pub struct SpreadReader<'a> {
    /// For what is computed from the ring.
    pub around: StoreReader<'a>,
    pub gathered: &'a Gathered,
}

impl Reader for SpreadReader<'_> {
    fn is_missing_rows(&self) -> bool {
        self.gathered.is_missing_any()
    }

    fn bucket_count(&self, table: &TableDef) -> u16 {
        self.around.bucket_count(table)
    }

    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        let key = (table.id, bucket, key.to_vec());
        Ok(self.gathered.rows.get(key, table.version).flatten())
    }

    fn get_unchecked(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        let key = (table.id, bucket, key.to_vec());
        Ok(self.gathered.unchecked_rows.get(key, table.version).flatten())
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        _: usize,
        rows: &mut dyn StoredRows<'s>,
    ) -> SqlResult<usize> {
        let gathered = self.gathered;
        let table = request.table;
        gathered.versions.borrow_mut().insert(table.id, table.version);
        let key = PageKey {
            table: table.id,
            source: request.source,
            is_global: table.distribution_columns().is_empty(),
            range: request.range.clone(),
            filter: request.filter.clone(),
            is_unchecked: request.is_unchecked,
            position: SpreadPosition::load(position),
        };
        if let Some(all) = gathered.ranges.known.borrow().get(&key) {
            all.iter().for_each(|row| rows.add_shared(row));
            position.done = true;
            return Ok(all.len());
        }
        if let Some(page) = gathered.pages.borrow_mut().remove(&key) {
            let count = page.rows.len();
            page.rows.iter().for_each(|row| rows.add_shared(row));
            match page.next {
                Some(next) => next.store(position),
                None => position.done = true,
            }
            return Ok(count);
        }
        let wanted = gathered.wanted.take();
        if wanted.as_ref() == Some(&key) {
            // Whoever asks cannot wait: it is in the middle of something.
            gathered.ranges.missing.borrow_mut().insert(key, ());
            position.done = true;
            return Ok(0);
        }
        gathered.wanted.set(Some(key));
        Ok(NOT_HERE_YET)
    }

    fn takes_filters(&self) -> bool {
        true
    }

    fn gather(&self, part: &Bytes, types: &[SqlType]) -> SqlResult<Option<GatheredRows>> {
        let known = self.gathered.parts.borrow().get(part).cloned();
        let Some(answers) = known else {
            self.gathered.wanted_part.set(Some(part.clone()));
            return Ok(None);
        };
        let rows: Vec<_> = answers.iter().map(|answer| answer.rows(types)).collect();
        Ok(Some(Box::new(rows.into_iter().flatten())))
    }

    fn locks_rows(&self) -> bool {
        self.gathered.locks_rows
    }

    fn lock(&self, table: &TableDef, bucket: BucketId, key: &[u8]) {
        let row = (table.id, (bucket, Bytes::copy_from_slice(key)));
        self.gathered.found.borrow_mut().push(row);
    }

    fn note_conflict(&self, table: &TableDef, bucket: BucketId, key: &[u8]) {
        let row = (table.id, (bucket, Bytes::copy_from_slice(key)));
        *self.gathered.in_conflict.borrow_mut() = Some(row);
    }

    fn try_lock(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        let row = (table.id, (bucket, Bytes::copy_from_slice(key)));
        // One that is not known yet counts as free: a LIMIT may want no more.
        Ok(self.gathered.locks.get(row, ()).unwrap_or(true))
    }

    fn virtual_rows(&self, table: &VirtualTable) -> SqlResult<Vec<Vec<Datum>>> {
        self.around.virtual_rows(table)
    }
}
