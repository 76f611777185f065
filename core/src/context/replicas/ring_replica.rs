//! This instance's replica of the ring: the Raft group, its state machine, and the tasks waiting on
//! it.
//!
//! Unlike a replica set, the ring applies entries only after they are committed. It is small and
//! rarely written, and every instance must agree on its state.
//!
//! A proposer learns the outcome of its entry even if leadership is lost, because the next leader's
//! log shows whether the entry survived. Replica sets use the same mechanism ([`CommitWaiters`]).

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{DatabaseId, GroupId, LogIndex, SqlResult, Term};
use basalt_cluster::draft_registry::DraftEntry;
use basalt_cluster::homes::Home;
use basalt_cluster::{Applied, ApplyOutcome, RingEntry, RingState};
use basalt_consensus::group::Group;
use basalt_consensus::group::commit_waiters::{CommitWaiter, CommitWaiters, EntryOutcome};
use basalt_consensus::raft::{Entry, EntryKind};
use basalt_runtime::{Completion, Mono, Resolver, Spawner};

use super::definition_stamps::DefinitionStamps;

/// The outcome of a ring proposal.
#[derive(Debug)]
pub enum ProposalOutcome {
    /// The entry was applied at this index, with this result from the state machine.
    Applied(LogIndex, ApplyOutcome),
    /// The entry was overwritten by another leader and will never be applied.
    Replaced,
}

/// A shared slot that passes the index and result of the entry being applied to its proposer.
type OutcomeSlot = Rc<RefCell<Option<(LogIndex, ApplyOutcome)>>>;

/// A task waiting for the outcome of its proposal.
struct Proposer {
    resolver: Resolver<ProposalOutcome>,
    outcomes: OutcomeSlot,
}

impl CommitWaiter for Proposer {
    fn release(self: Box<Self>, release: EntryOutcome) {
        match release {
            EntryOutcome::Committed => {
                if let Some((index, outcome)) = self.outcomes.take() {
                    self.resolver.resolve(ProposalOutcome::Applied(index, outcome));
                }
            }
            EntryOutcome::Overwritten => {
                basalt_runtime::sometimes!("ring: proposal overwritten by the next leader");
                self.resolver.resolve(ProposalOutcome::Replaced);
            }
            EntryOutcome::Unknown => {}
        }
    }
}

/// The local replica of the ring.
pub struct RingReplica {
    pub group: Group,
    pub state: RingState,
    pub definition_stamps: DefinitionStamps,
    /// The views of `state` that sessions have asked for since it last changed.
    views: RefCell<BTreeMap<DatabaseId, Rc<RingState>>>,
    /// The latest result of [`RingReplica::in_existing_database`] since `state` last changed.
    last_view: RefCell<Option<(DatabaseId, Rc<RingState>)>>,
    /// The homes in `state`, if they have been asked for since it last changed.
    homes: OnceCell<BTreeMap<DatabaseId, Home>>,
    /// The index of the last entry applied to `state`.
    pub applied: LogIndex,
    /// The tasks waiting for the outcomes of their proposals.
    proposers: CommitWaiters,
    outcomes: OutcomeSlot,
    /// The term in which this replica is the leader, or `None` if it is not.
    leading: Option<Term>,
    /// When `leading` last changed, which for a leader is the start of its term.
    pub leader_since: Mono,
    /// The tasks waiting for `applied` to reach an index.
    readers: BTreeMap<(LogIndex, u64), Resolver<()>>,
    next_reader: u64,
    /// The replica sets whose recorded leader may have changed since this was last emptied.
    pub changed_leaders: Vec<GroupId>,
}

impl RingReplica {
    pub fn new(group: Group, state: RingState, applied: LogIndex) -> RingReplica {
        RingReplica {
            changed_leaders: state.replicasets.keys().copied().collect(),
            definition_stamps: DefinitionStamps::new(&state),
            group,
            state,
            views: RefCell::default(),
            last_view: RefCell::default(),
            homes: OnceCell::new(),
            applied,
            proposers: CommitWaiters::default(),
            outcomes: OutcomeSlot::default(),
            leading: None,
            leader_since: Mono::NEVER,
            readers: BTreeMap::new(),
            next_reader: 0,
        }
    }

    /// Returns the state as the sessions of `database` see it.
    pub fn in_database(&self, database: DatabaseId) -> Rc<RingState> {
        let new = || Rc::new(self.state.in_database(database));
        self.views.borrow_mut().entry(database).or_insert_with(new).clone()
    }

    /// Like [`RingReplica::in_database`], but fails with `3D000` if `database` does not exist.
    #[inline(always)]
    pub fn in_existing_database(&self, database: DatabaseId) -> SqlResult<Rc<RingState>> {
        if let Some((_, view)) = self.last_view.borrow().as_ref().filter(|(id, _)| *id == database)
        {
            return Ok(view.clone());
        }
        self.switch_database(database)
    }

    /// Returns the view of `database`, and remembers it as the last one if the database exists.
    #[inline(never)]
    fn switch_database(&self, database: DatabaseId) -> SqlResult<Rc<RingState>> {
        let view = self.in_database(database);
        view.catalog.database()?;
        self.last_view.replace(Some((database, view.clone())));
        Ok(view)
    }

    /// Returns the homes that contain tables, by database.
    pub fn homes(&self) -> &BTreeMap<DatabaseId, Home> {
        self.homes.get_or_init(|| self.state.homes())
    }

    fn forget_derived_state(&mut self) {
        self.views.get_mut().clear();
        self.last_view.take();
        self.homes.take();
    }

    /// Proposes `entry` and returns a completion for its outcome, or `None` if this replica cannot
    /// propose. The completion ends without a value if leadership is lost and the outcome is not
    /// learned in time.
    pub fn propose(
        &mut self,
        spawner: &Spawner,
        entry: &RingEntry,
    ) -> Option<Completion<ProposalOutcome>> {
        let index = self.group.propose(entry.encode()).ok()?;
        let (completion, resolver) = spawner.completion();
        let proposer = Proposer { resolver, outcomes: self.outcomes.clone() };
        self.proposers.add(index, self.group.term(), Box::new(proposer));
        Some(completion)
    }

    /// Returns a completion that resolves once this replica has applied the log up to `index`.
    pub fn wait_applied(&mut self, spawner: &Spawner, index: LogIndex) -> Completion<()> {
        let (completion, resolver) = spawner.completion();
        if self.applied >= index {
            resolver.resolve(());
        } else {
            self.next_reader += 1;
            self.readers.insert((index, self.next_reader), resolver);
        }
        completion
    }

    /// Removes the index waiters whose tasks have stopped waiting.
    pub fn remove_abandoned_waiters(&mut self) {
        self.readers.retain(|_, resolver| !resolver.is_abandoned());
    }

    /// Returns the number of tasks waiting for a proposal or an index.
    pub fn waiter_count(&self) -> usize {
        self.proposers.count() + self.readers.len()
    }

    /// Applies one committed entry and wakes its waiters.
    ///
    /// # Errors
    /// This build cannot decode the entry. The instance must stop, because skipping it would make
    /// its state diverge from that of newer builds.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), String> {
        assert_eq!(entry.index.0, self.applied.0 + 1, "the ring applies in order");
        assert!(
            entry.index <= self.group.committed(),
            "ring entry {} is not committed",
            entry.index
        );
        let outcome = match entry.kind {
            EntryKind::Config => match self.group.apply_change(entry) {
                Ok(_) => Ok(Applied::Done),
                Err(error) => {
                    tracing::warn!(%error, index = %entry.index, "membership change refused");
                    Ok(Applied::Done)
                }
            },
            EntryKind::Normal if entry.data.is_empty() => Ok(Applied::Done),
            EntryKind::Normal => match RingEntry::decode(entry.data.clone()) {
                Ok(decoded) => {
                    if let RingEntry::SetReplicasetMaster { id, .. } = decoded {
                        self.changed_leaders.push(id);
                    }
                    self.forget_derived_state();
                    let version = self.state.catalog.version;
                    let outcome = self.state.apply(entry.index, &decoded);
                    if let RingEntry::Draft(DraftEntry::Commit(commit)) = &decoded
                        && self.state.catalog.version != version
                    {
                        self.definition_stamps.record(commit, &self.state);
                    }
                    outcome
                }
                Err(error) => {
                    let index = entry.index;
                    return Err(format!("entry {index} of the ring cannot be read: {error}"));
                }
            },
        };
        self.advance_applied(entry.index);
        self.outcomes.replace(Some((entry.index, outcome)));
        if self.leading == Some(entry.term) {
            self.proposers.committed(entry.index);
        }
        self.proposers.applied(entry.index, entry.term);
        Ok(())
    }

    /// Replaces the state with that of a snapshot taken at `index`.
    pub fn restore(&mut self, state: RingState, index: LogIndex) {
        self.changed_leaders = state.replicasets.keys().copied().collect();
        self.definition_stamps = DefinitionStamps::new(&state);
        self.state = state;
        self.forget_derived_state();
        self.advance_applied(index);
        self.proposers.snapshot_installed(index);
    }

    fn advance_applied(&mut self, index: LogIndex) {
        assert!(index >= self.applied, "applied index decreased from {} to {index}", self.applied);
        self.applied = index;
        while let Some(entry) = self.readers.first_entry() {
            if entry.key().0 > index {
                break;
            }
            entry.remove().resolve(());
        }
    }

    /// Handles a change of this replica's Raft role, if there was one. Proposals from a lost term
    /// wait for their outcomes until `until`.
    pub fn sync_role(&mut self, now: Mono, until: Mono) {
        let leads = self.group.is_leader().then(|| self.group.term());
        if self.leading != leads {
            self.leader_since = now;
            self.proposers.leadership_lost(self.applied, until);
            self.leading = leads;
        }
    }

    /// Fails the proposals from a lost term whose outcomes were not learned in time.
    pub fn expire(&mut self, now: Mono) {
        self.proposers.expire(now);
    }

    /// Fails all proposals from a lost term immediately, because the instance is stopping.
    pub fn stop_waiting(&mut self) {
        self.proposers.expire(Mono::NEVER);
    }

    /// Returns the latest time at which this replica must be advanced next.
    pub fn next_wake(&self) -> Mono {
        self.group.next_wake().min(self.proposers.next_wake())
    }
}
