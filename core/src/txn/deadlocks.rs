//! Finds transactions that wait for one another over several leaders.
//!
//! A leader sees who waits for whom among its own rows ([`row_locks`](crate::shard::row_locks)). A cycle over several of them is
//! there once the last of its transactions begins to wait, and at the leader where it does somebody waits who has rows
//! elsewhere. That leader asks the others at once who waits there, and one transaction of each cycle is refused:
//!
//! ```text
//!   replica set 1   A holds 1, B waits for it
//!   replica set 2   B holds 2, A begins to wait for it     who waits? B for A, A for B: 40P01 for one of them
//! ```
//! The leaders do not answer at one moment. So they are asked twice, and only those waits count that are in both answers:
//! these were there together, at the moment between the two.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, TransactionId};
use basalt_shard::row_locks::RowWait;

use crate::rpc::client::ask_part;
use crate::rpc::message::{PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::Shared;
use crate::wait;

/// Who waits no longer than this causes no search. Nor does one follow another sooner.
pub const GRACE: Duration = Duration::from_millis(5);
/// While somebody waits, cycles are searched for this often in any case: an answer may have been lost.
const SEARCH_AGAIN: Duration = Duration::from_secs(1);
/// How long the other leaders may take to tell who waits there.
const PATIENCE: Duration = Duration::from_millis(250);

/// All that wait, with the replica set where they do.
type Waits = BTreeMap<TransactionId, (GroupId, RowWait)>;

/// Whom each of those that wait waits for.
type WaitsFor = BTreeMap<TransactionId, Vec<TransactionId>>;

/// Part of the housekeeping: searches again if somebody has waited here for long.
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

/// Searches, if somebody with rows elsewhere has begun to wait here since the last time.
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

/// Searches until nobody has begun to wait meanwhile.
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
        basalt_runtime::sometimes!("transaction: a deadlock over several replica sets");
        let (group, wait) = &waits[&victim];
        let refusal = PartRequest::Refuse { transaction: victim, wait: wait.number };
        ask_part(me, *group, refusal, deadline)
    };
    wait::join(victims(waits_for(&waits)).into_iter().map(refuse)).await;
}

/// Who waits at any leader that answers in time.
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

/// The rank of a transaction: the highest of a cycle is refused. All who search agree, and nobody's clients always lose.
fn rank(id: &TransactionId) -> u64 {
    (id.number ^ id.instance.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Chooses transactions without which no cycle is left, and none in vain: one that only stands in the queue for a row is
/// on a cycle through those behind it, but its end frees nobody.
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

/// Takes out those that wait for nobody who waits himself, again and again. What is left leads to a cycle.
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

/// Whether somebody waits, over others, for himself.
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
        // 9 waits for a cycle and is in none.
        let cycle = victims(&[(9, &[1]), (1, &[2]), (2, &[3]), (3, &[1])]);
        assert!(matches!(cycle[..], [1..=3]), "{cycle:?}");
        let two = victims(&[(1, &[2]), (2, &[1]), (3, &[4]), (4, &[3, 1])]);
        assert!(matches!(two[..], [1 | 2, 3 | 4]), "{two:?}");
        let with_a_common_one = victims(&[(1, &[2, 3]), (2, &[1]), (3, &[1])]);
        assert!(matches!(with_a_common_one[..], [1] | [2, 3]), "{with_a_common_one:?}");
        // A third one stands in the queue for the row of 1, ahead of 2, and holds nothing.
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
