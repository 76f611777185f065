//! Merges the records of all replica sets and the changes of the catalog by stamp.
//!
//! A round reads everything up to a stamp that it chooses at its start. It catches up with the ring
//! after every replica set has resolved that stamp. A replica set that gets its first bucket later
//! inherits a higher clock, and a table that is created later has no rows up to that stamp, so the
//! round misses neither.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use basalt_base::format;
use basalt_base::{GroupId, SqlError, SqlResult, SqlState, Timestamp, Wire};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::RingState;
use basalt_cluster::catalog_history::CatalogChange;
use basalt_cluster::slots::{SlotLease, slot_in_use, slot_lost};
use basalt_shard::feed::{FeedRecord, RecordKey};
use bytes::Bytes;

use super::slots::{call, latest_stamp, sync_with_ring, with_ring};
use crate::message::ResponseKind;
use crate::message::feed::{FeedPage, FeedRequest};
use crate::state::InstanceHandle;
use crate::wait;

/// The pause before a round, which lets transactions accumulate. It bounds the rate of requests and
/// ticks on a busy cluster.
const ROUND_INTERVAL: Duration = Duration::from_millis(10);

/// The slot that a merge reads.
#[derive(Clone, Debug)]
pub struct ReadSlot {
    pub name: String,
    pub lease: SlotLease,
}

/// Everything that was committed with one stamp.
#[derive(Debug)]
pub struct Committed {
    pub stamp: Timestamp,
    pub catalog_changes: Vec<Arc<CatalogChange>>,
    /// The records, in the order of their replica sets and log indexes.
    pub records: Vec<(GroupId, FeedRecord)>,
}

/// One replica set's records in the current round.
#[derive(Debug)]
struct Source {
    /// The key of the last record that was fetched.
    after: RecordKey,
    records: VecDeque<(Timestamp, FeedRecord)>,
    is_complete: bool,
}

impl Source {
    /// Returns whether further records may have the same stamp as the first one.
    fn needs_page(&self) -> bool {
        let stamp = |record: Option<&(Timestamp, FeedRecord)>| record.map(|(stamp, _)| *stamp);
        !self.is_complete && stamp(self.records.front()) == stamp(self.records.back())
    }
}

#[derive(Debug)]
struct Round {
    through: Timestamp,
    sources: BTreeMap<GroupId, Source>,
    /// The catalog changes up to `through`, or `None` until the round has caught up with the ring.
    catalog_changes: Option<VecDeque<Arc<CatalogChange>>>,
}

/// When the next round starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    Immediately,
    AfterPause,
    /// When a replica set has a new record, or after a timeout.
    OnChange,
}

/// A position in the merged feed.
#[derive(Debug)]
pub struct Merge {
    slot: ReadSlot,
    /// The stamp up to which everything has been returned.
    position: Timestamp,
    /// The catalog as of `position`. The caller applies the changes that it is given.
    pub catalog: Arc<Catalog>,
    pub pace: Pace,
    round: Option<Round>,
}

/// Decodes a value of a [`FeedPage`], or fails with `XX001`.
pub fn decode<T: Wire>(value: Bytes) -> SqlResult<T> {
    let decoded = format::decode(value, "change feed record");
    decoded.map_err(|error| SqlError::new(SqlState::DataCorrupted, error.to_string()))
}

impl ReadSlot {
    /// Checks that `ring` has this slot, valid and under this lease.
    fn check(&self, ring: &RingState) -> SqlResult<()> {
        let slot = ring.slots.get(&self.name)?;
        match slot.reader {
            _ if slot.is_lost => Err(slot_lost(&self.name)),
            Some(reader) if reader == self.lease => Ok(()),
            other => Err(slot_in_use(&self.name, other.map_or(0, |reader| reader.pid))),
        }
    }

    /// Fetches a page from `group`.
    ///
    /// # Errors
    /// `55000` if the slot is invalid, `55006` or `42704` if it was taken over or dropped, or `57P03`.
    pub async fn fetch(
        &self,
        instance: &InstanceHandle,
        group: GroupId,
        request: FeedRequest,
    ) -> SqlResult<FeedPage> {
        match call(instance, group, request).await {
            Ok(ResponseKind::FeedPage(page)) => Ok(page),
            Ok(_) => Err(SqlError::internal("unexpected response type")),
            Err(error) => {
                sync_with_ring(instance).await?;
                let is_source = with_ring(instance, |ring| {
                    self.check(ring).map(|()| ring.feed_sources().contains(&group))
                })??;
                // A replica set leaves only after all slots have confirmed its last record.
                if is_source {
                    Err(error)
                } else {
                    Ok(FeedPage { values: Vec::new(), is_last: true })
                }
            }
        }
    }
}

impl Merge {
    /// Starts reading `slot` after the stamp `position`, which must be the end of a group and must
    /// not precede what the slot has confirmed in `ring`.
    pub fn new(ring: &RingState, slot: ReadSlot, position: Timestamp) -> SqlResult<Merge> {
        slot.check(ring)?;
        let mut catalog = ring.slots.base_catalog.clone().ok_or_else(|| slot_lost(&slot.name))?;
        let earlier = ring.slots.history.iter().take_while(|change| change.stamp <= position);
        earlier.for_each(|change| change.apply_to(&mut catalog));
        Ok(Merge { slot, position, catalog, pace: Pace::Immediately, round: None })
    }

    pub fn slot(&self) -> &ReadSlot {
        &self.slot
    }

    /// Returns the stamp up to which everything has been returned.
    pub fn position(&self) -> Timestamp {
        self.position
    }

    /// Returns what was committed with the next stamp, or `None` at the end of a round. The position
    /// is then the end of a group. The call can be canceled, and repeated after an error.
    pub async fn next(&mut self, instance: &InstanceHandle) -> SqlResult<Option<Committed>> {
        if self.round.is_none() {
            self.round = Some(self.begin_round(instance).await?);
            self.pace = Pace::OnChange;
        }
        self.fill(instance).await?;
        let round = self.round.as_mut().expect("a round has begun");
        let changes = round.catalog_changes.as_mut().expect("the round has caught up");
        // A change that concerns no rows is not held back by any replica set, so it can be late.
        let of_catalog =
            changes.front().map(|change| change.stamp.max(Timestamp(self.position.0 + 1)));
        let of_rows = round.sources.values().filter_map(|source| Some(source.records.front()?.0));
        let Some(stamp) = of_rows.chain(of_catalog).min() else {
            self.position = round.through;
            self.round = None;
            return Ok(None);
        };
        let count = changes.partition_point(|change| change.stamp <= stamp);
        let mut committed = Committed {
            stamp,
            catalog_changes: changes.drain(..count).collect(),
            records: Vec::new(),
        };
        for (group, source) in &mut round.sources {
            let count = source.records.partition_point(|(of, _)| *of == stamp);
            committed
                .records
                .extend(source.records.drain(..count).map(|(_, record)| (*group, record)));
        }
        (self.position, self.pace) = (stamp, Pace::AfterPause);
        Ok(Some(committed))
    }

    async fn begin_round(&mut self, instance: &InstanceHandle) -> SqlResult<Round> {
        let groups = with_ring(instance, RingState::feed_sources)?;
        if self.pace == Pace::OnChange {
            let request = FeedRequest::Wait { after: self.position };
            let wait = |group: &GroupId| Box::pin(call(instance, *group, request.clone()));
            let mut waits: Vec<_> = groups.iter().map(wait).collect();
            poll_fn(|context| {
                match waits.iter_mut().any(|w| w.as_mut().poll(context).is_ready()) {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }
            })
            .await;
        } else if self.pace == Pace::AfterPause {
            wait::pause_for(instance, ROUND_INTERVAL).await;
        }
        self.pace = Pace::Immediately;
        let groups = with_ring(instance, RingState::feed_sources)?;
        let through = latest_stamp(instance, &groups).await?.max(Timestamp(self.position.0 + 8));
        let mut round = Round { through, sources: BTreeMap::new(), catalog_changes: None };
        for group in groups {
            round.add_source(group, self.position);
        }
        Ok(round)
    }

    /// Fetches pages until the next stamp of every source is known and complete.
    async fn fill(&mut self, instance: &InstanceHandle) -> SqlResult<()> {
        let Merge { slot, position, catalog, round: Some(round), .. } = self else { return Ok(()) };
        loop {
            let through = round.through;
            let fetch = async |(group, source): (&GroupId, &mut Source)| {
                let request = FeedRequest::Read { after: source.after, through };
                let FeedPage { values, is_last } = slot.fetch(instance, *group, request).await?;
                for (key, value) in values {
                    source.records.push_back((key.stamp, decode(value)?));
                    source.after = key;
                }
                source.is_complete = is_last;
                Ok(())
            };
            if round.sources.values().any(Source::needs_page) {
                let needy = round.sources.iter_mut().filter(|(_, source)| source.needs_page());
                wait::join(needy.map(fetch)).await.into_iter().collect::<SqlResult<()>>()?;
            } else if round.catalog_changes.is_none() {
                sync_with_ring(instance).await?;
                with_ring(instance, |ring| {
                    slot.check(ring).map(|()| round.catch_up(ring, *position, catalog))
                })??;
            } else {
                return Ok(());
            }
        }
    }
}

impl Round {
    /// Adds the replica set `group`, to be read after `position`. Returns whether it is new.
    fn add_source(&mut self, group: GroupId, position: Timestamp) -> bool {
        let is_new = !self.sources.contains_key(&group);
        let (after, records) = (RecordKey::end_of(position), VecDeque::new());
        self.sources.entry(group).or_insert(Source { after, records, is_complete: false });
        is_new
    }

    /// Takes over the replica sets of `ring` or, if none is new, the changes that follow `catalog`.
    fn catch_up(&mut self, ring: &RingState, position: Timestamp, catalog: &mut Arc<Catalog>) {
        let sources = ring.feed_sources().into_iter();
        if sources.filter(|group| self.add_source(*group, position)).count() > 0 {
            basalt_runtime::sometimes!("feed: a reader discovers a replica set");
            return;
        }
        // The ring discards a late change as soon as every slot has confirmed its stamp.
        let newer = ring.slots.base_catalog.as_ref().filter(|base| base.version > catalog.version);
        let discarded = newer.map(|base| {
            *catalog = base.clone();
            Arc::new(CatalogChange::discarded(base))
        });
        let later =
            ring.slots.history.iter().skip_while(|change| change.version <= catalog.version);
        let changes = later.take_while(|change| change.stamp <= self.through);
        self.catalog_changes = Some(discarded.into_iter().chain(changes.cloned()).collect());
    }
}
