//! A membership change that is committed without a quorum, to recover a group that has lost one.
//!
//! The change is an ordinary log entry, so restarts, snapshots and new members need no special
//! case. It is written in the first term of a new *era*, and members ignore messages from earlier
//! eras. Former voters that return therefore never learn the new term, and cannot depose the new
//! leader by campaigning in a higher one.

use protobuf::Message as _;
use raft::RawNode;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType};

use super::log::Log;

/// The number of low bits of a term that count the elections within an era.
const ERA_SHIFT: u32 = 20;
/// The context that marks a membership change as forced.
const FORCED: &[u8] = b"forced";

/// Returns whether a member in `term` must ignore a message from `message_term`. Local messages
/// have the term 0.
pub(super) fn is_fenced(message_term: u64, term: u64) -> bool {
    message_term != 0 && message_term >> ERA_SHIFT < term >> ERA_SHIFT
}

pub(super) fn is_forced(change: &ConfChangeV2) -> bool {
    change.get_context() == FORCED
}

/// Starts a new era, and commits the log followed by an entry that replaces the membership with
/// `members`. The first of them must be a voter.
pub(super) fn commit(node: &mut RawNode<Log>, members: Vec<ConfChangeSingle>) {
    let mut change = ConfChangeV2::default();
    change.set_changes(members.into());
    change.set_context(FORCED.into());
    let raft = &mut node.raft;
    let term = ((raft.term >> ERA_SHIFT) + 1) << ERA_SHIFT;
    raft.become_follower(term, raft::INVALID_ID);
    let mut entry = Entry::default();
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    entry.set_data(change.write_to_bytes().expect("writing to memory cannot fail").into());
    (entry.term, entry.index) = (term, raft.raft_log.last_index() + 1);
    let index = raft.raft_log.append(&[entry]);
    raft.raft_log.commit_to(index);
}

/// Replaces the membership with that of the forced `change`, one member at a time, because raft-rs
/// allows no more outside a joint configuration.
pub(super) fn apply(node: &mut RawNode<Log>, change: &ConfChangeV2) -> raft::Result<ConfState> {
    let mut state = node.raft.prs().conf().to_conf_state();
    if !state.voters_outgoing.is_empty() {
        state = node.apply_conf_change(&ConfChangeV2::default())?;
    }
    let is_kept = |id: &u64| change.get_changes().iter().any(|kept| kept.node_id == *id);
    let mut removed: Vec<u64> = [&state.voters[..], &state.learners].concat();
    removed.retain(|id| !is_kept(id));
    removed.sort_unstable();
    let removals = removed.into_iter().map(|id| {
        let mut removal = ConfChangeSingle::default();
        removal.set_change_type(ConfChangeType::RemoveNode);
        removal.node_id = id;
        removal
    });
    for single in change.get_changes().iter().cloned().chain(removals) {
        let mut step = ConfChangeV2::default();
        step.set_changes(vec![single].into());
        state = node.apply_conf_change(&step)?;
    }
    Ok(state)
}
