//! Creating, acquiring and dropping replication slots, on the consumer's instance.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_base::limits::NAME_BYTES_MAX;
use basalt_base::{GroupId, SqlError, SqlResult, SqlState, Timestamp, TransactionId};
use basalt_cluster::slots::{Slot, SlotEntry, SlotLease, slot_in_use, slot_lost, undefined_slot};
use basalt_cluster::{RingEntry, RingState};
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::Transactions;

use super::message::FeedRequest;
use super::position::{Position, group_end};
use super::state::{FeedState, Lease};
use crate::context::env::Env;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::{no_leader, starting};
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::readiness;
use crate::services::rpc::client::call_shard;
use crate::services::rpc::propose::propose;
use crate::services::wait::{self, unless_interrupted};
use crate::transactions::txn::snapshots::global_snapshot;
use crate::transactions::txn::{commit, liveness};

/// How long the instance of a slot's reader has to confirm that it is still reading.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of attempts to find the first position of a slot.
const ATTEMPTS_MAX: u32 = 50;

/// The definition of a slot to create.
#[derive(Clone, Copy, Debug)]
pub struct NewSlot<'a> {
    pub name: &'a str,
    pub plugin: &'a str,
    /// The OID of the session's database.
    pub database: u32,
    pub is_temporary: bool,
}

/// A slot that has just been created.
#[derive(Debug)]
pub struct CreatedSlot {
    /// The position from which the slot has all transactions.
    pub position: Position,
    /// A temporary slot is dropped when this is.
    pub lease: Lease,
}

/// The session on whose behalf slots are used.
#[derive(Clone, Copy)]
pub struct SlotClient<'a> {
    pub instance: &'a InstanceHandle,
    pub pid: i32,
    pub interrupt: &'a Interrupt,
}

/// What to do about a session that is reading a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfActive {
    Fail,
    Wait,
    /// That session fails when it reads on.
    TakeOver,
}

/// Sends `request` to the leader of `group`, and repeats it until it is answered.
///
/// # Errors
/// The leader's error, or `57P03` if there is no response within the leader wait timeout.
pub async fn call(
    instance: &InstanceHandle,
    group: GroupId,
    request: FeedRequest,
) -> SqlResult<ResponseKind> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    loop {
        match call_shard(instance, group, ShardRequest::Feed(request.clone()), deadline).await {
            RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
            RpcOutcome::Response(response) => return Ok(response),
            RpcOutcome::NotExecuted => return Err(no_leader(group)),
            RpcOutcome::Unknown => wait::pause(instance).await,
        }
    }
}

/// Waits until this instance has every ring entry that was committed before the call.
pub async fn sync_with_ring(instance: &InstanceHandle) -> SqlResult<()> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    let synced = readiness::sync_with_ring(instance, deadline).await;
    synced.map(drop).ok_or_else(|| no_leader(GroupId::RING))
}

/// Calls `read` on this instance's replica of the ring, or fails with `57P03` if it has none.
pub fn with_ring<T>(instance: &InstanceHandle, read: impl FnOnce(&RingState) -> T) -> SqlResult<T> {
    instance.borrow().replicas.ring.as_ref().map(|ring| read(&ring.state)).ok_or_else(starting)
}

/// Returns the end of a group that is at or after the stamps of all transactions that `groups` have
/// logged, and of all catalog changes that this instance knows.
pub async fn latest_stamp(
    instance: &InstanceHandle,
    groups: &BTreeSet<GroupId>,
) -> SqlResult<Timestamp> {
    let clocks = wait::join(groups.iter().map(|group| call(instance, *group, FeedRequest::Clock)));
    let mut latest = Timestamp(0);
    for clock in clocks.await {
        if let ResponseKind::Stamp(clock) = clock? {
            latest = latest.max(clock);
        }
    }
    with_ring(instance, |ring| group_end(latest.max(ring.slots.catalog_stamp)))
}

/// Returns a position that follows every transaction that was committed before the call. A consumer
/// that has confirmed it has received all of them.
///
/// # Errors
/// `57P03` if the ring or a replica set has no leader.
pub async fn current_position(instance: &InstanceHandle) -> SqlResult<Position> {
    sync_with_ring(instance).await?;
    let groups = with_ring(instance, RingState::feed_sources)?;
    latest_stamp(instance, &groups).await.map(Position::after_group)
}

/// Checks a slot name by PostgreSQL's rules, and fails with `42602` or `42622`.
fn check_name(name: &str) -> SqlResult<()> {
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let (state, problem) = match name.len() {
        0 => (SqlState::InvalidName, "is too short"),
        length if length > NAME_BYTES_MAX => (SqlState::NameTooLong, "is too long"),
        _ if !name.chars().all(is_valid) => (SqlState::InvalidName, "contains invalid character"),
        _ => return Ok(()),
    };
    Err(SqlError::new(state, format!("replication slot name \"{name}\" {problem}")).with_hint(
        "Replication slot names may only contain lower case letters, numbers, and the underscore \
         character.",
    ))
}

impl SlotClient<'_> {
    /// Creates a slot, after waiting for the schema changes and commits that are in progress.
    ///
    /// If `snapshot` is given, that transaction afterward reads exactly the state before the slot's
    /// position, and its snapshot can be exported. It must not have accessed any rows.
    ///
    /// # Errors
    /// `42710` if the slot exists, `42602` or `42622` for an invalid name, or `57P03`.
    pub async fn create(
        self,
        slot: NewSlot<'_>,
        snapshot: Option<&Transaction>,
    ) -> SqlResult<CreatedSlot> {
        check_name(slot.name)?;
        self.drop_abandoned_slots().await?;
        let lease = {
            let state = &mut *self.instance.borrow_mut();
            state.feed.issue_lease(&state.env, &mut state.transactions, self.pid)
        };
        let (name, creator) = (slot.name.to_owned(), lease.slot);
        self.add_slot(slot, creator).await?;
        let own = snapshot.is_none().then(|| {
            let state = &mut *self.instance.borrow_mut();
            Transaction::begin(
                state.transactions.begin(state.env.instance_id()),
                state.env.now.wall.since_2000(),
            )
        });
        let transaction = snapshot.or(own.as_ref()).expect("there is a transaction");
        let stamp = self.find_first_stamp(slot, creator, transaction).await;
        own.iter().for_each(|own| commit::roll_back(self.instance, own));
        let (stamp, is_temporary) = match stamp {
            Ok(stamp) => (stamp, slot.is_temporary),
            Err(error) => {
                // Housekeeping would drop the slot too, but the client may try again at once.
                drop(self.propose(SlotEntry::Release { lease: creator.id }).await);
                return Err(error);
            }
        };
        self.propose(SlotEntry::Start { name, creator: creator.id, stamp, is_temporary }).await?;
        Ok(CreatedSlot { position: Position::after_group(stamp), lease })
    }

    /// Adds `slot` to the ring, as a temporary slot that has no position yet.
    async fn add_slot(self, slot: NewSlot<'_>, creator: SlotLease) -> SqlResult<()> {
        let (name, plugin) = (slot.name.to_owned(), slot.plugin.to_owned());
        self.propose(SlotEntry::Create { name, plugin, database: slot.database, creator }).await
    }

    /// Checks that the slot `name` of `creator` still makes the replica sets record changes.
    ///
    /// # Errors
    /// `42704` if it has been dropped, or `55000` if it has been invalidated.
    fn check_slot(self, name: &str, creator: TransactionId) -> SqlResult<()> {
        with_ring(self.instance, |ring| {
            match ring.slots.by_name.get(name).filter(|slot| slot.creator.id == creator) {
                None => Err(undefined_slot(name)),
                Some(slot) if slot.is_lost => Err(slot_lost(name)),
                Some(_) => Ok(()),
            }
        })?
    }

    /// Drops the temporary slots of this instance's sessions that have ended. Housekeeping does so
    /// too, but a client that has reconnected may need their names or their places at once.
    async fn drop_abandoned_slots(self) -> SqlResult<()> {
        let abandoned: Vec<_> = with_ring(self.instance, |ring| {
            let state = self.instance.borrow();
            let temporary = ring.slots.by_name.values().filter(|slot| slot.is_temporary);
            (temporary.map(|slot| slot.creator.id))
                .filter(|id| {
                    id.instance == state.env.instance_id() && !state.feed.is_lease_held(*id)
                })
                .collect()
        })?;
        for lease in abandoned {
            self.propose(SlotEntry::Release { lease }).await?;
        }
        Ok(())
    }

    /// Gives `transaction` a global snapshot, and returns the stamp that separates the transactions
    /// in it from the later ones, all of which are recorded.
    async fn find_first_stamp(
        self,
        slot: NewSlot<'_>,
        creator: SlotLease,
        transaction: &Transaction,
    ) -> SqlResult<Timestamp> {
        transaction.begin_statement();
        let mut attempts = 0;
        loop {
            match self.try_first_stamp(slot.name, creator.id, transaction).await {
                Err(error)
                    if error.state != SqlState::CannotConnectNow && attempts < ATTEMPTS_MAX =>
                {
                    attempts += 1;
                }
                done => return done,
            }
            self.interrupt.check()?;
            transaction.restart_statement();
            wait::pause(self.instance).await;
            // The ring drops the slot if this instance is not online, and invalidates it if changes
            // are lost. No attempt can succeed after that. The client has no position yet, so a new
            // slot serves it equally well.
            if self.check_slot(slot.name, creator.id).is_err() {
                self.propose(SlotEntry::Release { lease: creator.id }).await?;
                self.add_slot(slot, creator).await?;
            }
        }
    }

    async fn try_first_stamp(
        self,
        name: &str,
        creator: TransactionId,
        transaction: &Transaction,
    ) -> SqlResult<Timestamp> {
        let instance = self.instance;
        let (ring_index, groups) = with_ring(instance, |ring| (ring.applied, ring.feed_sources()))?;
        let started = self.call_all(&groups, FeedRequest::Start { ring_index });
        unless_interrupted(self.interrupt, started)
            .await
            .unwrap_or_else(|| self.interrupt.check())?;
        sync_with_ring(instance).await?;
        // No transaction commits during the freeze, so the clocks separate the two sides exactly.
        let barrier = async {
            let groups = with_ring(instance, RingState::feed_sources)?;
            let stamp = latest_stamp(instance, &groups).await?;
            self.call_all(&groups, FeedRequest::Advance { to: stamp }).await?;
            // The replica sets may be recording only for other slots.
            self.check_slot(name, creator)?;
            Ok(stamp)
        };
        let request = global_snapshot::SnapshotRequest::default();
        let open = global_snapshot::open(instance, transaction, request, self.interrupt).await?;
        open.pin(barrier).await
    }

    async fn call_all(self, groups: &BTreeSet<GroupId>, request: FeedRequest) -> SqlResult<()> {
        let calls = groups.iter().map(|group| call(self.instance, *group, request.clone()));
        wait::join(calls).await.into_iter().try_for_each(|response| response.map(drop))
    }

    /// Makes this session the reader of the slot `name`, and returns its lease and the slot.
    ///
    /// # Errors
    /// `42704` if the slot does not exist, `55006` if it is in use, or `55000` if it is invalid.
    pub async fn acquire(self, name: &str, if_active: IfActive) -> SqlResult<(Lease, Slot)> {
        let previous = self.wait_until_free(name, if_active).await?.reader.map(|reader| reader.id);
        let lease = {
            let state = &mut *self.instance.borrow_mut();
            state.feed.issue_lease(&state.env, &mut state.transactions, self.pid)
        };
        self.propose(SlotEntry::Acquire { name: name.to_owned(), previous, reader: lease.slot })
            .await?;
        let mut slot = with_ring(self.instance, |ring| ring.slots.get(name).cloned())??;
        if slot.is_lost {
            return Err(slot_lost(name));
        }
        // The previous reader's last confirmation may not have reached the ring.
        let state = self.instance.borrow();
        let unrecorded = previous.and_then(|id| state.feed.leases.get(&id));
        slot.confirmed =
            slot.confirmed.max(unrecorded.map(|of| of.confirmed.get()).unwrap_or_default());
        lease.confirmed.set(slot.confirmed);
        Ok((lease, slot))
    }

    /// Records in the ring what `lease` has confirmed, which housekeeping otherwise does shortly.
    pub async fn flush(self, lease: &Lease) -> SqlResult<()> {
        self.propose(SlotEntry::Confirm { lease: lease.slot.id, stamp: lease.confirmed.get() })
            .await
    }

    /// Drops the slot `name`.
    ///
    /// # Errors
    /// `42704` if it does not exist, or `55006` if it is in use.
    pub async fn drop_slot(self, name: &str, if_active: IfActive) -> SqlResult<()> {
        let slot = self.wait_until_free(name, if_active).await?;
        let (creator, reader) = (slot.creator.id, slot.reader.map(|reader| reader.id));
        match self.propose(SlotEntry::Drop { name: name.to_owned(), creator, reader }).await {
            // An earlier attempt, whose response was lost, has dropped it.
            Err(error) if error.state == SqlState::UndefinedObject => Ok(()),
            dropped => dropped,
        }
    }

    /// Returns the slot `name` once this session may use it.
    async fn wait_until_free(self, name: &str, if_active: IfActive) -> SqlResult<Slot> {
        loop {
            sync_with_ring(self.instance).await?;
            let slot = with_ring(self.instance, |ring| ring.slots.get(name).cloned())??;
            let is_foreign = slot.creator.pid != self.pid || slot.confirmed == Timestamp(0);
            if slot.is_temporary && is_foreign && self.is_held(slot.creator).await {
                return Err(slot_in_use(name, slot.creator.pid));
            }
            match slot.reader.filter(|_| if_active != IfActive::TakeOver) {
                Some(reader) if self.is_held(reader).await => match if_active {
                    IfActive::Wait => {
                        wait::pause_for(self.instance, wait::INTERRUPT_POLL_INTERVAL).await
                    }
                    _ => return Err(slot_in_use(name, reader.pid)),
                },
                _ if slot.confirmed > Timestamp(0) => return Ok(slot),
                // Its creation has failed.
                _ => self.propose(SlotEntry::Release { lease: slot.creator.id }).await?,
            }
            self.interrupt.check()?;
        }
    }

    /// Returns whether the instance that has issued `lease` confirms that it is still held.
    async fn is_held(self, lease: SlotLease) -> bool {
        let deadline = self.instance.borrow().env.now.mono + PROBE_TIMEOUT;
        liveness::probe(self.instance, lease.id, deadline).await == Some(true)
    }

    /// Applies `entry` in the ring. All slot entries are idempotent, so it is repeated if its
    /// outcome is unknown.
    pub async fn propose(self, entry: SlotEntry) -> SqlResult<()> {
        let (entry, deadline) =
            (RingEntry::Slot(entry), self.instance.borrow().env.leader_wait_deadline());
        loop {
            match propose(self.instance, self.interrupt, &entry, deadline).await {
                Err(error)
                    if error.state == SqlState::TransactionResolutionUnknown
                        && self.instance.borrow().env.now.mono < deadline
                        && self.interrupt.check().is_ok() =>
                {
                    wait::pause(self.instance).await;
                }
                done => return done.map(drop),
            }
        }
    }
}

impl FeedState {
    fn issue_lease(&mut self, env: &Env, transactions: &mut Transactions, pid: i32) -> Lease {
        let id = transactions.next_id(env.instance_id());
        let lease = Lease { slot: SlotLease { id, pid }, confirmed: Rc::default() };
        self.leases.insert(id, lease.clone());
        lease
    }
}
