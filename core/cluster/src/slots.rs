//! Replication slots, and the history of the catalog that their readers need.
//!
//! A slot records how far its consumer has confirmed the change feed. It is stored in the ring, so
//! it survives failovers and can be read through any instance. The replica sets keep their changes
//! from the lowest confirmed stamp on, and the ring does the same for changes of the catalog.
//!
//! A slot is used through a [`SlotLease`], which is valid for as long as the instance that issued
//! it says so.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{
    DatabaseId, GroupId, LogIndex, SqlError, SqlResult, SqlState, Timestamp, TransactionId,
    wire_struct,
};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::import::not_empty;
use basalt_runtime::Wall;

use crate::catalog_history::CatalogChange;
pub use crate::slot_entry::{SlotEntry, SlotLease};

/// The output plugin of the slots of backups and live copies, which have the changes of all
/// databases.
pub const CLUSTER_PLUGIN: &str = "basalt";
/// The output plugin that shows the changes of all tables of a database, published or not.
pub const TEXT_PLUGIN: &str = "test_decoding";

/// The maximum number of replication slots in a cluster.
pub const SLOTS_MAX: usize = 64;
/// The maximum number of catalog changes that are kept. A slot that needs more is invalidated.
const HISTORY_MAX: usize = 20_000;

/// A replication slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// The name of the output plugin.
    pub plugin: String,
    /// The OID of the database in which the slot was created.
    pub database: u32,
    /// The lease that created the slot. It distinguishes slots that have had the same name.
    pub creator: SlotLease,
    /// Whether the slot is dropped when the lease of its creator ends. Every slot starts that way.
    pub is_temporary: bool,
    /// The lease under which the slot is being read, if any.
    pub reader: Option<SlotLease>,
    /// The stamp up to which the consumer has confirmed all transactions. It is 0 while the slot is
    /// being created.
    pub confirmed: Timestamp,
    /// Whether changes that the slot needs are gone. It can then only be dropped.
    pub is_lost: bool,
    /// A stamp beyond which no reader has sent anything, or 0 for a slot from before format 5 that
    /// has not been read since.
    pub sent_limit: Timestamp,
}

impl Slot {
    /// Returns the number of seconds by which the slot is behind `now`, or 0 if it is not in
    /// service.
    pub fn lag_seconds(&self, now: Wall) -> u64 {
        if self.is_lost || self.confirmed == Timestamp(0) {
            0
        } else {
            age_seconds(self.confirmed, now)
        }
    }

    /// Returns the lease of the session that is reading or owns the slot, if any.
    pub fn user(&self) -> Option<SlotLease> {
        self.reader.or(self.is_temporary.then_some(self.creator))
    }
}

/// A restore, or the initial copy or a large transaction of a live copy, during which the tables
/// are incomplete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The ID of the backup, or a description of the other cluster.
    pub source: String,
    /// The stamp of the last transaction to apply.
    pub until: Timestamp,
    /// The index of the entry that began it.
    pub began: LogIndex,
}

/// Whether a cluster follows another, and whether its clients could write meanwhile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LiveCopyState {
    /// The OID of the subscription to the source, or `None` if the cluster is not a copy.
    pub subscription: Option<u32>,
    /// Whether writes were allowed while the cluster was a copy. This outlasts the subscription,
    /// until the cluster becomes the source of a backup or another copy.
    pub was_writable: bool,
}

impl LiveCopyState {
    /// The first format in which the ring has this state.
    pub const SINCE: FormatVersion = FormatVersion(5);
}

/// The replication slots of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotRegistry {
    pub by_name: BTreeMap<String, Slot>,
    /// The stamp of the latest change of the catalog.
    pub catalog_stamp: Timestamp,
    /// The catalog before `history`. It is `None` unless there is a valid slot.
    pub base_catalog: Option<Arc<Catalog>>,
    /// The changes of the catalog that a slot has not confirmed, oldest first.
    pub history: VecDeque<Arc<CatalogChange>>,
    /// The replica sets that have no rows anymore, but may have changes that a slot needs.
    pub drained: BTreeSet<GroupId>,
    /// The latest stamp as of which a backup can restore the cluster, if any.
    pub last_backup: Option<Timestamp>,
    pub restore: Option<Restore>,
    /// The latest periods, as their first and last stamp, in which commits were stamped with a
    /// later time because the cluster's time had been set back. They are in ascending order of
    /// their ends.
    pub clock_errors: Vec<(Timestamp, Timestamp)>,
    /// Whether the last verification of the backups has failed.
    pub has_failed_verification: bool,
    pub live_copy: LiveCopyState,
}

/// The number of periods with wrong stamps that are remembered.
const CLOCK_ERRORS_MAX: usize = 16;

/// Returns the number of whole seconds from `stamp` to `now`.
pub fn age_seconds(stamp: Timestamp, now: Wall) -> u64 {
    now.0.saturating_sub(stamp.micros()) / 1_000_000
}

/// Returns the error (`42704`) for an unknown slot.
pub fn undefined_slot(name: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("replication slot \"{name}\" does not exist"))
}

/// Returns the error (`55006`) for a slot that the session `pid` is using.
pub fn slot_in_use(name: &str, pid: i32) -> SqlError {
    let message = format!("replication slot \"{name}\" is active for PID {pid}");
    SqlError::new(SqlState::ObjectInUse, message)
}

/// Returns the error (`55000`) for reading a slot whose changes are gone.
pub fn slot_lost(name: &str) -> SqlError {
    let message = format!("cannot read from logical replication slot \"{name}\"");
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_detail(
            "This slot has been invalidated because it exceeded the maximum reserved size, or \
             because a replica set has lost changes.",
        )
        .with_hint("Drop the slot, and start again with a new copy of the data.")
}

impl SlotRegistry {
    /// Returns the slot `name`, or fails with `42704`.
    pub fn get(&self, name: &str) -> SqlResult<&Slot> {
        self.by_name.get(name).ok_or_else(|| undefined_slot(name))
    }

    /// Returns the stamp after which a valid slot needs all changes, or `None` if there is none.
    pub fn needed_after(&self) -> Option<Timestamp> {
        self.by_name.values().filter(|slot| !slot.is_lost).map(|slot| slot.confirmed).min()
    }

    /// Returns the end of the last period with wrong stamps, or 0 if there was none.
    pub fn clock_error_end(&self) -> Timestamp {
        self.clock_errors.last().map_or(Timestamp(0), |(_, until)| *until)
    }

    /// Returns the number of seconds by which the stamps of commits are known to be ahead of `now`.
    pub fn stamp_lead_seconds(&self, now: Wall) -> u64 {
        self.clock_error_end().micros().saturating_sub(now.0) / 1_000_000
    }

    /// Returns a sentence fragment that names the slots which a drained replica set waits for, or
    /// `None` if there is no valid slot.
    pub fn describe_drain_wait(&self) -> Option<String> {
        let valid = self.by_name.iter().filter(|(_, slot)| !slot.is_lost);
        let names: Vec<&str> = valid.map(|(name, _)| name.as_str()).collect();
        let wait = format!(
            "its changes have been read through these replication slots: {}",
            names.join(", ")
        );
        (!names.is_empty()).then_some(wait)
    }

    /// Fails with `57P03` if a restore is in progress.
    pub fn check_not_restoring(&self) -> SqlResult<()> {
        let Some(Restore { source, .. }) = &self.restore else { return Ok(()) };
        Err(SqlError::new(SqlState::CannotConnectNow, "the cluster is being restored")
            .with_detail(format!("Its tables are incomplete until {source} has been copied."))
            .with_hint("Wait until pg_is_in_recovery() returns false."))
    }

    /// Applies `entry`, which is at `index`, while the cluster has `catalog` and `format`, and
    /// returns whether it changed anything.
    pub(crate) fn apply(
        &mut self,
        index: LogIndex,
        entry: &SlotEntry,
        catalog: &Arc<Catalog>,
        format: FormatVersion,
    ) -> SqlResult<bool> {
        let before = self.by_name.clone();
        match entry {
            SlotEntry::Create { name, plugin, database, creator } => {
                self.create(name, plugin, *database, *creator)?;
                self.base_catalog.get_or_insert_with(|| catalog.clone());
            }
            SlotEntry::Start { name, creator, stamp, is_temporary } => {
                let slot = self.created_by(name, *creator)?;
                (slot.confirmed, slot.is_temporary) = (slot.confirmed.max(*stamp), *is_temporary);
                if format >= SlotEntry::SENT_LIMIT_SINCE {
                    slot.sent_limit = slot.sent_limit.max(*stamp);
                }
            }
            SlotEntry::RaiseSentLimit { name, stamp } => {
                let slot = self.by_name.get_mut(name).ok_or_else(|| undefined_slot(name))?;
                slot.sent_limit = slot.sent_limit.max(*stamp);
            }
            SlotEntry::Acquire { name, previous, reader } => {
                let slot = self.by_name.get_mut(name).ok_or_else(|| undefined_slot(name))?;
                let is_other = |of: &SlotLease| of != reader && Some(of.id) != *previous;
                if let Some(other) = slot.reader.filter(is_other) {
                    return Err(slot_in_use(name, other.pid));
                }
                slot.reader = Some(*reader);
            }
            SlotEntry::Confirm { lease, stamp } => {
                self.read_under(*lease)
                    .for_each(|slot| slot.confirmed = slot.confirmed.max(*stamp));
            }
            SlotEntry::Release { lease } => {
                self.read_under(*lease).for_each(|slot| slot.reader = None);
                self.by_name.retain(|_, slot| !slot.is_temporary || slot.creator.id != *lease);
            }
            SlotEntry::Drop { name, creator, reader } => {
                let current = self.created_by(name, *creator)?.reader;
                if let Some(other) = current.filter(|of| Some(of.id) != *reader) {
                    return Err(slot_in_use(name, other.pid));
                }
                self.by_name.remove(name);
            }
            SlotEntry::Invalidate { before } => self.invalidate(*before),
            SlotEntry::ForgetDrained { set } => return Ok(self.drained.remove(set)),
            SlotEntry::RecordBackup { stamp } => {
                self.last_backup = self.last_backup.max(Some(*stamp));
                return Ok(true);
            }
            SlotEntry::RecordVerification { has_failed } => {
                let before = std::mem::replace(&mut self.has_failed_verification, *has_failed);
                return Ok(before != *has_failed);
            }
            SlotEntry::RecordClockError { since, until } => {
                let is_new = *until > self.clock_error_end();
                self.clock_errors.extend(is_new.then_some((*since, *until)));
                self.clock_errors.drain(..self.clock_errors.len().saturating_sub(CLOCK_ERRORS_MAX));
                return Ok(is_new);
            }
            SlotEntry::BeginRestore { .. } | SlotEntry::CloseCopy { .. }
                if self.restore.is_some() =>
            {
                return Ok(false);
            }
            SlotEntry::CloseCopy { source } => {
                self.restore =
                    Some(Restore { source: source.clone(), until: Timestamp::MAX, began: index });
                return Ok(true);
            }
            SlotEntry::BeginRestore { .. } if !catalog.is_empty() => return Err(not_empty()),
            SlotEntry::BeginRestore { source, until } => {
                self.restore =
                    Some(Restore { source: source.clone(), until: *until, began: index });
                return Ok(true);
            }
            SlotEntry::FinishRestore => return Ok(self.restore.take().is_some()),
        }
        self.trim_history();
        Ok(self.by_name != before)
    }

    fn create(
        &mut self,
        name: &str,
        plugin: &str,
        database: u32,
        creator: SlotLease,
    ) -> SqlResult<()> {
        match self.by_name.get(name) {
            Some(known) if known.creator == creator => return Ok(()),
            Some(_) => {
                let message = format!("replication slot \"{name}\" already exists");
                return Err(SqlError::new(SqlState::DuplicateObject, message));
            }
            None if self.by_name.len() >= SLOTS_MAX => {
                let state = SqlState::ConfigurationLimitExceeded;
                return Err(SqlError::new(state, "all replication slots are in use")
                    .with_hint(format!("A cluster can have {SLOTS_MAX} slots. Drop one.")));
            }
            None => {}
        }
        let slot = Slot {
            plugin: plugin.to_owned(),
            database,
            creator,
            is_temporary: true,
            reader: None,
            confirmed: Timestamp(0),
            is_lost: false,
            sent_limit: Timestamp(0),
        };
        self.by_name.insert(name.to_owned(), slot);
        Ok(())
    }

    fn created_by(&mut self, name: &str, creator: TransactionId) -> SqlResult<&mut Slot> {
        let slot = self.by_name.get_mut(name).filter(|slot| slot.creator.id == creator);
        slot.ok_or_else(|| undefined_slot(name))
    }

    fn read_under(&mut self, lease: TransactionId) -> impl Iterator<Item = &mut Slot> {
        self.by_name.values_mut().filter(move |slot| slot.reader.is_some_and(|of| of.id == lease))
    }

    /// Invalidates the slots that have confirmed less than `before`.
    pub(crate) fn invalidate(&mut self, before: Timestamp) {
        self.by_name.values_mut().for_each(|slot| slot.is_lost |= slot.confirmed < before);
        self.trim_history();
    }

    /// Drops all slots, and the records of backups.
    pub(crate) fn forget_consumers(&mut self) {
        self.by_name.clear();
        (self.last_backup, self.has_failed_verification) = (None, false);
        self.trim_history();
    }

    /// Returns whether there is a slot for logical decoding, as opposed to a backup or live copy.
    pub fn has_decoding_slot(&self) -> bool {
        self.by_name.values().any(|slot| slot.plugin != CLUSTER_PLUGIN)
    }

    /// Returns whether a slot decodes all tables of `database`.
    pub(crate) fn decodes_all_of(&self, database: DatabaseId) -> bool {
        self.by_name.values().any(|slot| slot.plugin == TEXT_PLUGIN && slot.database == database.0)
    }

    /// Drops the slots of the databases that `catalog` no longer has, except those that serve the
    /// whole cluster.
    pub(crate) fn drop_orphans(&mut self, catalog: &Catalog) {
        let count = self.by_name.len();
        self.by_name.retain(|_, slot| {
            slot.plugin == CLUSTER_PLUGIN
                || catalog.databases.get(DatabaseId(slot.database)).is_some()
        });
        if self.by_name.len() < count {
            self.trim_history();
        }
    }

    /// Records that the transaction with `stamp` has changed the catalog. Calls `change` only if a
    /// slot needs it.
    pub(crate) fn record_catalog_change(
        &mut self,
        stamp: Timestamp,
        change: impl FnOnce() -> CatalogChange,
    ) {
        self.catalog_stamp = stamp;
        if self.base_catalog.is_none() {
            return;
        }
        self.history.push_back(Arc::new(change()));
        if self.history.len() > HISTORY_MAX {
            self.invalidate(self.history[0].stamp);
        }
    }

    /// Discards the history that no slot needs.
    fn trim_history(&mut self) {
        let Some((after, base)) = self.needed_after().zip(self.base_catalog.as_mut()) else {
            (self.base_catalog, self.history, self.drained) = Default::default();
            return;
        };
        while let Some(oldest) = self.history.pop_front_if(|oldest| oldest.stamp <= after) {
            oldest.apply_to(base);
        }
    }
}

wire_struct!(LiveCopyState { subscription, was_writable });
wire_struct!(Restore { source, until, began });
wire_struct!(Slot {
    plugin,
    database,
    creator,
    is_temporary,
    reader,
    confirmed,
    is_lost,
    #[since(5)]
    sent_limit
});
wire_struct!(SlotRegistry {
    by_name,
    catalog_stamp,
    base_catalog,
    history,
    drained,
    last_backup,
    restore,
    #[since(4)]
    clock_errors,
    #[since(4)]
    has_failed_verification,
    #[since(5)]
    live_copy,
});
