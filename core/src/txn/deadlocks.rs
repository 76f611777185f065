//! Distributed deadlock detection for row locks.
//!
//! Each leader detects cycles among its own row locks. A cycle that spans leaders is complete when
//! its last transaction starts to wait, and that transaction holds locks on another replica set.
//! The leader at which it waits promptly collects the waits of all leaders, and aborts one victim
//! per cycle:
//!
//! ```text
//!   replica set 1   A holds row 1, B waits for it
//!   replica set 2   B holds row 2, A starts to wait     cycle B → A → B: one of them gets 40P01
//! ```
//! The leaders do not respond atomically, so the waits are collected twice. Only the waits present
//! in both rounds count, because those existed simultaneously between the rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, TransactionId};
use basalt_shard::row_locks::RowWait;

use crate::rpc::client::ask_part;
use crate::rpc::message::{PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::Shared;
use crate::wait;

/// The minimum wait before a deadlock search starts, and the minimum interval between searches.
pub const GRACE: Duration = Duration::from_millis(5);
/// The interval at which the search is repeated while any transaction is waiting, in case a
/// response was lost.
const SEARCH_AGAIN: Duration = Duration::from_secs(1);
/// The timeout for a leader to report its lock waits.
const PATIENCE: Duration = Duration::from_millis(250);

/// The lock wait of each blocked transaction, with the replica set on which it waits.
type Waits = BTreeMap<TransactionId, (GroupId, RowWait)>;

/// The waits-for graph: the blockers of each waiting transaction.
type WaitsFor = BTreeMap<TransactionId, Vec<TransactionId>>;

/// Starts a periodic deadlock search, as part of housekeeping, while transactions are waiting on
/// this leader.
pub fn advance(me: &Shared) {
    let is_due = {
        let state = &mut *me.borrow_mut();
        let now = state.now.mono;
        if state.routes.only().is_some() || !state.transactions.locks.has_waiting() {
            state.deadlocks.next_search = now + SEARCH_AGAIN;
        }
        now >= state.deadlocks.next_search
    };
    if is_due {
        begin_search(me);
    }
}

/// Starts a deadlock search if a transaction with locks on other replica sets has started to wait
/// since the last search.
pub fn search_if_new(me: &Shared) {
    let is_new = {
        let state = me.borrow();
        let latest = state.transactions.locks.latest_spanning_wait();
        state.routes.only().is_none() && latest > state.deadlocks.seen
    };
    if is_new {
        begin_search(me);
    }
}

fn begin_search(me: &Shared) {
    let state = &mut *me.borrow_mut();
    if !std::mem::replace(&mut state.deadlocks.is_searching, true) {
        state.spawner.spawn(search(me.clone()));
    }
}

/// Searches for deadlocks repeatedly, until no new wait has started during a search.
async fn search(me: Shared) {
    loop {
        {
            let state = &mut *me.borrow_mut();
            state.deadlocks.seen = state.transactions.locks.latest_spanning_wait();
            state.deadlocks.next_search = state.now.mono + SEARCH_AGAIN;
        }
        search_once(&me).await;
        wait::pause_for(&me, GRACE).await;
        let state = &mut *me.borrow_mut();
        if state.transactions.locks.latest_spanning_wait() <= state.deadlocks.seen {
            state.deadlocks.is_searching = false;
            return;
        }
    }
}

async fn search_once(me: &Shared) {
    let first = ask_all(me).await;
    if victims(waits_for(&first)).is_empty() || basalt_runtime::canary!(IgnoreDistributedDeadlock) {
        return;
    }
    let mut waits = ask_all(me).await;
    waits.retain(|who, wait| first.get(who) == Some(wait));
    let deadline = me.borrow().now.mono + PATIENCE;
    let refuse = |victim: TransactionId| {
        basalt_runtime::sometimes!("transaction: distributed deadlock");
        let (group, wait) = &waits[&victim];
        let refusal = PartRequest::Refuse { transaction: victim, wait: wait.number };
        ask_part(me, *group, refusal, deadline)
    };
    wait::join(victims(waits_for(&waits)).into_iter().map(refuse)).await;
}

/// Collects the lock waits of every leader that responds in time.
async fn ask_all(me: &Shared) -> Waits {
    let (routes, deadline) = {
        let state = me.borrow();
        (state.routes.clone(), state.now.mono + PATIENCE)
    };
    let ask = async |group: &GroupId| match ask_part(me, *group, PartRequest::Waits, deadline).await
    {
        Answer::Response(ResponseKind::Waits(waits)) => {
            waits.into_iter().map(|wait| (wait.who, (*group, wait))).collect()
        }
        _ => Vec::new(),
    };
    wait::join(routes.groups().iter().map(ask)).await.into_iter().flatten().collect()
}

fn waits_for(waits: &Waits) -> WaitsFor {
    waits.iter().map(|(who, (_, wait))| (*who, wait.blockers.clone())).collect()
}

/// Returns a transaction's victim rank. The highest rank in a cycle is aborted. It is a hash of the
/// ID, so all detectors agree and no instance's clients always lose.
fn rank(id: &TransactionId) -> u64 {
    (id.number ^ id.instance.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns a minimal set of transactions whose abort breaks all cycles. A transaction that is only
/// queued for a row can be on a cycle through later waiters, but aborting it would unblock none of
/// them.
fn victims(mut waits: WaitsFor) -> BTreeSet<TransactionId> {
    keep_cycles(&mut waits);
    let mut victims = one_of_each_cycle(waits.clone());
    for candidate in victims.clone() {
        let mut survivors = waits.clone();
        survivors.retain(|id, _| *id == candidate || !victims.contains(id));
        if !reaches(&survivors, candidate) {
            victims.remove(&candidate);
        }
    }
    victims
}

fn one_of_each_cycle(mut waits: WaitsFor) -> BTreeSet<TransactionId> {
    let mut victims = BTreeSet::new();
    loop {
        keep_cycles(&mut waits);
        let in_circles = waits.keys().filter(|id| reaches(&waits, **id));
        let Some(victim) = in_circles.max_by_key(|id| rank(id)).copied() else { return victims };
        victims.insert(victim);
        waits.remove(&victim);
    }
}

/// Repeatedly removes the transactions that wait for no other waiting transaction. Every remaining
/// transaction is on a cycle or waits for one.
fn keep_cycles(waits: &mut WaitsFor) {
    let mut waiting_for: BTreeMap<TransactionId, Vec<TransactionId>> = BTreeMap::new();
    let mut count: BTreeMap<TransactionId, usize> = BTreeMap::new();
    for (who, blockers) in waits.iter() {
        let blockers: BTreeSet<_> = blockers.iter().filter(|id| waits.contains_key(id)).collect();
        count.insert(*who, blockers.len());
        blockers.into_iter().for_each(|of| waiting_for.entry(*of).or_default().push(*who));
    }
    let free = |(id, count): (&TransactionId, &usize)| (*count == 0).then_some(*id);
    let mut free: Vec<TransactionId> = count.iter().filter_map(free).collect();
    while let Some(id) = free.pop() {
        waits.remove(&id);
        for who in waiting_for.remove(&id).unwrap_or_default() {
            let Some(left) = count.get_mut(&who) else { continue };
            *left -= 1;
            if *left == 0 {
                free.push(who);
            }
        }
    }
}

/// Returns whether the transaction `id` is on a cycle of the waits-for graph.
fn reaches(waits: &WaitsFor, id: TransactionId) -> bool {
    let (mut next, mut seen) = (vec![id], BTreeSet::new());
    while let Some(at) = next.pop() {
        for blocker in waits.get(&at).into_iter().flatten() {
            if *blocker == id {
                return true;
            }
            if seen.insert(*blocker) {
                next.push(*blocker);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_base::InstanceId;

    #[test]
    fn one_of_each_circle_is_refused() {
        let id = |number: &u64| TransactionId { instance: InstanceId(1), number: *number };
        let victims = |waits: &[(u64, &[u64])]| -> Vec<u64> {
            let waits = waits.iter().map(|(who, of)| (id(who), of.iter().map(id).collect()));
            super::victims(waits.collect()).into_iter().map(|id| id.number).collect()
        };
        assert!(victims(&[(1, &[2]), (2, &[3]), (4, &[3, 2])]).is_empty());
        // Transaction 9 waits for a cycle but is not on it.
        let cycle = victims(&[(9, &[1]), (1, &[2]), (2, &[3]), (3, &[1])]);
        assert!(matches!(cycle[..], [1..=3]), "{cycle:?}");
        let two = victims(&[(1, &[2]), (2, &[1]), (3, &[4]), (4, &[3, 1])]);
        assert!(matches!(two[..], [1 | 2, 3 | 4]), "{two:?}");
        let with_a_common_one = victims(&[(1, &[2, 3]), (2, &[1]), (3, &[1])]);
        assert!(matches!(with_a_common_one[..], [1] | [2, 3]), "{with_a_common_one:?}");
        // A third transaction holds no locks and is queued for 1's row ahead of 2.
        for queued in 3..20 {
            let chosen = victims(&[(1, &[2]), (queued, &[1]), (2, &[1, queued])]);
            assert!(matches!(chosen[..], [1 | 2]), "{chosen:?}");
        }
    }

    #[test]
    fn clients_of_every_instance_lose_now_and_then() {
        let ids = |number| {
            [1, 2].map(|of| TransactionId { instance: InstanceId(of), number: number + of * 1_000 })
        };
        let lost = (0..100).filter(|number| {
            let [a, b] = ids(*number);
            rank(&a) > rank(&b)
        });
        assert!((25..75).contains(&lost.count()));
    }
}
