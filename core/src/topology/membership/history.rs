//! Detection of a data directory that has gone back in time, as after a revert to a disk snapshot.
//!
//! Such a directory is intact, so only other instances can contradict it. Each instance announces
//! a *mark*, the durable end of its WAL, to its replica set and to the ring's leader or voters. No
//! crash loses a durable record, so a peer's mark beyond the recovered WAL proves a revert:
//!
//! ```text
//!   restarted instance ── which mark do you have for me? ──►  peer
//!                      ◄── LSN 900 ──────────────────────────
//!   recovered LSN ≥ 900:  accept the peer's Raft messages, and announce new marks to it
//!   recovered LSN < 900:  write the file `reverted`, and stop
//! ```
//! Until a peer has answered, its Raft messages are ignored. The instance therefore neither votes
//! for, acknowledges to, nor catches up with a peer that knows better, and it need not wait for
//! peers that are down. Those are asked when they return.
//!
//! A reverted replica rejoins as a new instance. The only copy of a replica set cannot, and stays
//! down until the operator [accepts the loss](super::accepted_loss). If all instances are reverted
//! together, only the [consumers of the change feed](crate::topology::feed::sent_limit) can notice.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, Term};
use basalt_consensus::raft::Message;
use basalt_runtime::{DiskError, Lane, PeerAddr, StopReason};
use basalt_storage::disk::DiskHandle;

use super::boot_error::BootError;
use super::message::{HistoryMark, HistoryProbe};
use super::state::history::{Comparison, FILE, HistoryRecord, MAX_BYTES, Standing};
use crate::context::state::{InstanceHandle, State};
use crate::foundations::atomic_file;
use crate::foundations::identity::{self, Identity};
use crate::foundations::message::Body;
use crate::foundations::phase::Phase;
use crate::services::wait;

/// The least time between two writes of the marks to disk. The marks in memory are current, so the
/// delay matters only if this instance crashes together with the reverted one.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the contents of the `history` file of `identity`, or `None` if it is corrupt.
async fn read(disk: &DiskHandle, identity: &Identity) -> Result<Option<HistoryRecord>, DiskError> {
    let Some(bytes) = atomic_file::read(disk, FILE, MAX_BYTES).await? else {
        return Ok(Some(HistoryRecord::default()));
    };
    Ok(match HistoryRecord::decode(bytes) {
        Ok((owner, record)) if owner == identity.uuid => Some(record),
        // The instance has since rejoined under a new identity.
        Ok(_) => Some(HistoryRecord::default()),
        Err(error) => {
            tracing::warn!(%error, "could not read the history file");
            None
        }
    })
}

/// Fails if an earlier process has found that the data directory has gone back in time, unless the
/// operator has accepted that.
pub async fn check_data_directory(disk: &DiskHandle, identity: &Identity) -> Result<(), BootError> {
    let finding = atomic_file::read(disk, identity::REVERTED_FILE, identity::MAX_BYTES).await?;
    let Some(finding) = finding else { return Ok(()) };
    let text = refusal(&String::from_utf8_lossy(&finding));
    Err(match read(disk, identity).await?.map(|record| record.standing) {
        Some(Standing::RevertedReplica) => BootError::Corrupt(text),
        _ => BootError::Stop(StopReason::Unusable(text)),
    })
}

/// Loads the `history` file. It must be called in the turn in which the groups were recovered,
/// before the WAL grows.
pub async fn load(instance: &InstanceHandle, identity: &Identity) -> Result<(), DiskError> {
    let disk = {
        let state = &mut *instance.borrow_mut();
        state.membership.history.recovered_lsn = state.replication.persistence.durable_lsn();
        state.env.disk.clone()
    };
    let record = read(&disk, identity).await?;
    let state = &mut *instance.borrow_mut();
    // A damaged file may have had a generation that the peers know. The time exceeds it.
    let generation = state.env.now.wall.0;
    let history = &mut state.membership.history;
    history.is_dirty = record.is_none();
    history.record = record.unwrap_or(HistoryRecord { generation, ..HistoryRecord::default() });
    Ok(())
}

/// Makes a restarted instance ignore the Raft messages of each peer until that has answered. It
/// must be called after the ring's log has been replayed, which determines the format.
pub fn guard(state: &mut State) {
    state.membership.history.is_guarded = is_supported(state);
}

fn is_supported(state: &State) -> bool {
    state.replicas.cluster_format() >= HistoryProbe::SINCE
}

/// Returns this instance's mark for the WAL record `lsn`.
fn mark_at(state: &State, lsn: u64) -> HistoryMark {
    let owner = state.env.identity.as_ref().map_or(0, |identity| identity.uuid.as_u64_pair().0);
    HistoryMark { owner, generation: state.membership.history.record.generation, lsn }
}

/// Returns the mark to announce. There is none while a loss is being accepted, because the
/// operator may yet put the newer directory back.
fn current_mark(state: &State) -> Option<HistoryMark> {
    let is_current = state.membership.history.record.standing == Standing::Current;
    is_current.then(|| mark_at(state, state.replication.persistence.durable_lsn()))
}

/// Returns the next probe for `peer`, and records it as sent.
fn next_probe(state: &mut State, peer: InstanceId) -> HistoryProbe {
    let has_passed = state.membership.history.has_passed(peer);
    // A new mark would replace the peer's evidence, so it follows the comparison.
    let own = current_mark(state).filter(|_| has_passed);
    let history = &mut state.membership.history;
    let comparison =
        if has_passed { Comparison::Passed(own) } else { Comparison::Asked(state.env.now.mono) };
    history.comparisons.insert(peer, comparison);
    HistoryProbe {
        from: state.env.instance_id(),
        to: peer,
        own,
        recipient: history.record.marks.get(&peer).copied(),
        wants_reply: !has_passed,
        stale_term: None,
    }
}

fn send(state: &mut State, probe: HistoryProbe) {
    let State { rpc, env, replicas, .. } = state;
    rpc.send_to(env, replicas, probe.to, Lane::Fast, Body::History(probe));
}

/// Asks `peer` for its mark of this instance, unless a reply may still be on its way.
fn ask(state: &mut State, peer: InstanceId) {
    let (now, patience) = (state.env.now.mono, state.env.config.times.group.heartbeat());
    let last = state.membership.history.comparisons.get(&peer);
    if !matches!(last, Some(Comparison::Asked(at)) if now.since(*at) < patience) {
        let probe = next_probe(state, peer);
        send(state, probe);
    }
}

/// Returns whether to process the Raft `message` of `group`.
#[inline]
pub fn admits(
    instance: &InstanceHandle,
    state: &mut State,
    group: GroupId,
    message: &Message,
) -> bool {
    let (history, sender) = (&state.membership.history, message.from().host());
    if !history.is_guarded {
        return true;
    }
    if !history.has_passed(sender) {
        ask(state, sender);
        return false;
    }
    if group != GroupId::RING || !reveals_lost_entries(state, message) {
        return true;
    }
    if history.record.standing != Standing::Current {
        ask_to_resign(state, sender, message.term());
    } else if is_only_copy(state) {
        // Raft would make the instance rejoin as a new one, which would lose all its rows.
        stop_reverted(instance, state, sender, 0);
    } else {
        return true;
    }
    false
}

/// Returns whether `message` is a heartbeat of the ring's leader that refers to entries which this
/// instance has acknowledged, and no longer has.
fn reveals_lost_entries(state: &State, message: &Message) -> bool {
    state.replicas.ring.as_ref().is_some_and(|ring| {
        message.commit() > ring.group.last_index()
            && message.term() >= ring.group.term()
            && (message.is_bare_heartbeat() || message.is_read_index_heartbeat())
    })
}

/// Asks `leader` to end its `term` of the ring. A leader never resends what a member has
/// acknowledged in its term, and ignores reports of lower terms than it has seen, but its successor
/// starts afresh.
pub fn ask_to_resign(state: &mut State, leader: InstanceId, term: Term) {
    let probe = next_probe(state, leader);
    send(state, HistoryProbe { stale_term: Some(term.0), ..probe });
}

/// Returns whether no other instance has the rows of this one.
fn is_only_copy(state: &State) -> bool {
    state.replicas.ring.as_ref().is_some_and(|ring| {
        ring.state.has_only_copy(state.env.instance_id())
            && ring.state.owns_buckets(state.replicas.own_group())
    })
}

/// Processes a `probe` from the address `from`.
pub fn on_probe(instance: &InstanceHandle, state: &mut State, from: PeerAddr, probe: HistoryProbe) {
    let peer = probe.from;
    if !matches!(state.env.phase, Phase::Running | Phase::ShuttingDown)
        || probe.to != state.env.instance_id()
        || !state.rpc.accept_sender(&state.env, &state.replicas, peer, &from)
    {
        return;
    }
    if !state.membership.history.has_passed(peer) {
        let recovered = mark_at(state, state.membership.history.recovered_lsn);
        let is_lost = |mark: &HistoryMark| mark.owner == recovered.owner && !recovered.covers(mark);
        if let Some(mark) = probe.recipient.filter(is_lost)
            && !basalt_runtime::canary!(IgnoreRevertedDirectory)
        {
            return stop_reverted(instance, state, peer, mark.generation);
        }
        state.membership.history.comparisons.insert(peer, Comparison::Passed(None));
    }
    if let Some(mark) = probe.own {
        state.membership.history.record_mark(peer, mark);
    }
    if let Some(ring) = &mut state.replicas.ring
        && probe.stale_term == Some(ring.group.term().0)
    {
        // A transfer to the reverted instance fails, which also ends the term.
        let successor = ring.group.successor_among(|id| id != peer).unwrap_or(peer);
        ring.group.transfer_leader(successor);
    }
    if probe.wants_reply {
        let reply = next_probe(state, peer);
        state.send(from, Lane::Fast, Body::History(reply));
    }
}

/// Asks the peers that have not answered yet, announces a new mark and saves the marks of the
/// peers, as part of housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    if !matches!(state.env.phase, Phase::Running | Phase::ShuttingDown) || !is_supported(state) {
        return;
    }
    let (now, period) = (state.env.now.mono, state.env.config.times.report);
    let (mark, announced) = (current_mark(state), state.membership.history.announced);
    let changed = mark.filter(|mark| announced.is_none_or(|(last, _)| last != *mark));
    // The first write after a quiet period is announced at once, and later ones once per period.
    let is_urgent = changed.is_some() && announced.is_none_or(|(_, at)| now.since(at) >= period);
    if !is_urgent && now < state.membership.history.next_round {
        return;
    }
    announce(state);
    let history = &mut state.membership.history;
    history.announced = changed.map(|mark| (mark, now)).or(announced);
    history.next_round = now + period;
    if history.is_dirty && !history.is_saving && now >= history.next_save {
        history.next_save = now + SAVE_INTERVAL;
        let instance = instance.clone();
        state.env.spawner.spawn(async move { save_marks(&instance).await });
    }
}

/// Sends the current mark to each permanent peer that lacks it, or asks the peer for its own.
pub fn announce(state: &mut State) {
    if !is_supported(state) {
        return;
    }
    let (own_id, mark) = (state.env.instance_id(), current_mark(state));
    for peer in state.rpc.permanent_peers(&state.env, &state.replicas) {
        match state.membership.history.comparisons.get(&peer).copied() {
            _ if peer == own_id => {}
            Some(Comparison::Passed(sent)) if sent == mark => {}
            Some(Comparison::Passed(_)) => {
                let probe = next_probe(state, peer);
                send(state, probe);
            }
            Some(Comparison::Asked(_)) | None => ask(state, peer),
        }
    }
}

/// Writes the marks of the peers to disk if they have changed. A failure only loses evidence.
pub async fn save_marks(instance: &InstanceHandle) {
    let is_dirty = instance.borrow().membership.history.is_dirty;
    if is_dirty && let Err(error) = save(instance).await {
        tracing::warn!(error = error.message, "could not write the history file");
    }
}

/// Writes the `history` file, after any write that is in progress.
pub async fn save(instance: &InstanceHandle) -> Result<(), DiskError> {
    while instance.borrow().membership.history.is_saving {
        wait::pause(instance).await;
    }
    let (disk, contents) = {
        let State { membership, replicas, env, .. } = &mut *instance.borrow_mut();
        let (Some(identity), Some(ring)) = (&env.identity, &replicas.ring) else { return Ok(()) };
        let history = &mut membership.history;
        let known = &ring.state.instances;
        history.record.marks.retain(|id, _| known.get(id).is_none_or(|peer| peer.is_member()));
        (history.is_saving, history.is_dirty) = (true, false);
        (env.disk.clone(), history.record.encode(identity.uuid))
    };
    let written = atomic_file::write(&disk, FILE, contents).await;
    let history = &mut instance.borrow_mut().membership.history;
    history.is_saving = false;
    history.is_dirty |= written.is_err();
    written
}

/// Leaves Raft at once, because `peer` has seen more than the recovered WAL has, and stops the
/// instance when that finding is durable. `seen_generation` is that of the peer's mark.
fn stop_reverted(
    instance: &InstanceHandle,
    state: &mut State,
    peer: InstanceId,
    seen_generation: u64,
) {
    basalt_runtime::sometimes!("identity: a reverted directory stops");
    let ring = state.replicas.ring.as_ref().map(|ring| &ring.state);
    let witness = ring.and_then(|ring| ring.instances.get(&peer));
    let witness = witness.map_or_else(|| peer.to_string(), |witness| witness.name.clone());
    let finding = format!(
        "this data directory has gone back in time: instance {witness} has seen it with WAL \
         records that it no longer has"
    );
    tracing::error!(
        witness,
        recovered_lsn = state.membership.history.recovered_lsn,
        "the data directory has gone back in time: stopping"
    );
    state.env.phase = Phase::Closing;
    let (instance, disk) = (instance.clone(), state.env.disk.clone());
    // Other peers may know later generations than this one, but none that is later than the time.
    let generation = seen_generation.saturating_add(1).max(state.env.now.wall.0);
    let (standing, reason) = if is_only_copy(state) {
        (Standing::RevertedOnlyCopy, StopReason::Unusable(refusal(&finding)))
    } else {
        (Standing::RevertedReplica, StopReason::LostEntries(finding.clone()))
    };
    state.env.spawner.spawn(async move {
        // The marker comes first, because the new standing without it means an accepted loss.
        let mut written = atomic_file::write(&disk, identity::REVERTED_FILE, finding.into()).await;
        if written.is_ok() {
            {
                let record = &mut instance.borrow_mut().membership.history.record;
                (record.generation, record.standing) = (generation, standing);
            }
            written = save(&instance).await;
        }
        instance.borrow_mut().env.stop(written.map_or_else(StopReason::DiskFailed, |()| reason));
    });
}

fn refusal(finding: &str) -> String {
    format!(
        "{finding}; if a newer copy of the directory exists, start that instead; if no copy, \
         replica or backup has the lost commits, remove the file `{}` to start without them",
        identity::REVERTED_FILE
    )
}
