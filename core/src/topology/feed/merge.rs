//! Merges the records of all replica sets and the changes of the catalog by stamp.
//!
//! A round reads everything up to a stamp that it chooses at its start. It catches up with the ring
//! after every replica set has resolved that stamp. A replica set that gets its first bucket later
//! inherits a higher clock, and a table that is created later has no rows up to that stamp, so the
//! round misses neither.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, Timestamp};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::ddl::import::is_local_schema;
use basalt_cluster::RingState;
use basalt_cluster::catalog_history::CatalogChange;
use basalt_cluster::slots::{SlotLease, slot_in_use, slot_lost};
use basalt_shard::feed::{FeedRecord, RecordKey};

use super::message::{FeedPage, FeedRequest, decode_value};
use super::slots::{call, latest_stamp, sync_with_ring, with_ring};
use super::span::{Division, GROUP_STAMPS, Span, Survey, end_before};
use crate::context::state::InstanceHandle;
use crate::foundations::message::ResponseKind;
use crate::services::wait;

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

/// Returns whether `change`, which is about to change `catalog`, concerns only temporary objects.
pub fn is_temporary(change: &CatalogChange, catalog: &Catalog) -> bool {
    change.has_only(|op| match op {
        SchemaOp::PutNamespace(namespace) => is_local_schema(&namespace.name),
        _ => {
            let table = op.new_definition().or(op.relation().and_then(|id| catalog.by_id(id)));
            table.is_some_and(|table| is_local_schema(&table.schema))
        }
    })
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
    /// `55000` if the slot is invalid, `55006` or `42704` if it was taken over or dropped, or
    /// `57P03`.
    pub async fn fetch(
        &self,
        instance: &InstanceHandle,
        group: GroupId,
        request: FeedRequest,
    ) -> SqlResult<FeedPage> {
        match self.request(instance, group, request).await? {
            Some(ResponseKind::FeedPage(page)) => Ok(page),
            Some(_) => Err(SqlError::internal("unexpected response type")),
            None => Ok(FeedPage { values: Vec::new(), is_last: true }),
        }
    }

    /// Returns the response of `group` to `request`, or `None` if it has left the cluster. It does
    /// so only after all slots have confirmed its last record. Fails like [`ReadSlot::fetch`].
    async fn request(
        &self,
        instance: &InstanceHandle,
        group: GroupId,
        request: FeedRequest,
    ) -> SqlResult<Option<ResponseKind>> {
        let error = match call(instance, group, request).await {
            Ok(response) => return Ok(Some(response)),
            Err(error) => error,
        };
        if self.current_sources(instance).await?.contains(&group) { Err(error) } else { Ok(None) }
    }

    /// Catches up with the ring, checks the slot, and returns the replica sets that record changes.
    async fn current_sources(&self, instance: &InstanceHandle) -> SqlResult<BTreeSet<GroupId>> {
        sync_with_ring(instance).await?;
        with_ring(instance, |ring| self.check(ring).map(|()| ring.feed_sources()))?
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

    /// Returns the stamp at which the current round ends, or the position between two rounds.
    pub fn round_end(&self) -> Timestamp {
        self.round.as_ref().map_or(self.position, |round| round.through.max(self.position))
    }

    /// Returns what was committed with the next stamp, or `None` at the end of a round. The
    /// position is then the end of a group. The call can be canceled, and repeated after an error.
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

    /// Skips the next round, or as much of it as can be divided with about `bytes_max` per replica
    /// set, and returns that span. Returns `None` if [`Merge::next`] must return the next stamps,
    /// because a round has begun or the next group cannot be divided.
    pub async fn next_span(
        &mut self,
        instance: &InstanceHandle,
        bytes_max: u64,
    ) -> SqlResult<Option<Span>> {
        if self.round.is_some() {
            return Ok(None);
        }
        let round = self.begin_round(instance).await?;
        let mut division =
            Division::of(self.survey(instance, &round, bytes_max).await?, round.through);
        let disjoint = division.through;
        division.through = with_ring(instance, |ring| self.skip_temporary_changes(ring, disjoint))?;
        let (after, through) = (self.position, division.through);
        if through <= after {
            basalt_runtime::sometimes!("feed: a group of transactions is not divided");
            self.round = Some(Round { through: self.next_group_end(), ..round });
            return Ok(None);
        }
        let (shares, is_current) = (division.into_shares(after), through == round.through);
        self.position = through;
        if is_current {
            self.pace = if shares.is_empty() { Pace::OnChange } else { Pace::AfterPause };
        }
        Ok(Some(Span { through, is_current, shares }))
    }

    /// Surveys all replica sets for `round`, including new ones, and then catches up with the ring.
    async fn survey(
        &self,
        instance: &InstanceHandle,
        round: &Round,
        bytes_max: u64,
    ) -> SqlResult<BTreeMap<GroupId, Survey>> {
        // The span will end before the next change of the catalog, and a backlog can have many.
        let next_change = with_ring(instance, |ring| {
            let history = ring.slots.history.iter();
            let mut later = history.skip_while(|change| change.version <= self.catalog.version);
            later.find(|change| !is_temporary(change, &self.catalog)).map(|change| change.stamp)
        })?;
        let limit = next_change.map_or(round.through, end_before).max(self.next_group_end());
        let (after, through) = (self.position, round.through.min(limit));
        let take = async |group: GroupId| -> SqlResult<(GroupId, Survey)> {
            let request = FeedRequest::Survey { after, through, bytes_max };
            match self.slot.request(instance, group, request).await? {
                Some(ResponseKind::Payload(survey)) => Ok((group, decode_value(survey)?)),
                Some(_) => Err(SqlError::internal("unexpected response type")),
                None => Ok((group, Survey::empty(through))),
            }
        };
        let mut surveys = BTreeMap::new();
        let mut missing: BTreeSet<GroupId> = round.sources.keys().copied().collect();
        while !missing.is_empty() {
            for survey in wait::join(missing.iter().map(|group| take(*group))).await {
                let (group, survey) = survey?;
                surveys.insert(group, survey);
            }
            missing = self.slot.current_sources(instance).await?;
            missing.retain(|group| !surveys.contains_key(group));
        }
        Ok(surveys)
    }

    /// Applies the changes of temporary objects in `ring` up to the stamp `through`. Returns that
    /// stamp, or else the end of the group before the first other change of the catalog.
    fn skip_temporary_changes(&mut self, ring: &RingState, through: Timestamp) -> Timestamp {
        let version = self.catalog.version;
        if ring.slots.base_catalog.as_ref().is_some_and(|base| base.version > version) {
            return self.position;
        }
        let later = ring.slots.history.iter().skip_while(|change| change.version <= version);
        for change in later.take_while(|change| change.stamp <= through) {
            if !is_temporary(change, &self.catalog) {
                return end_before(change.stamp);
            }
            change.apply_to(&mut self.catalog);
        }
        through
    }

    /// Returns the end of the group after the position, which must be the end of a group.
    fn next_group_end(&self) -> Timestamp {
        Timestamp(self.position.0 + GROUP_STAMPS)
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
        let through = latest_stamp(instance, &groups).await?.max(self.next_group_end());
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
                    source.records.push_back((key.stamp, decode_value(value)?));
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
