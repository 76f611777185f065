//! Tests of [`basalt_sim::workload::locks`].

use basalt_sim::workload::locks::*;

fn lock(client: u64, from_ns: u64, until_ns: u64) -> LockUse {
    LockUse { client, is_advisory: false, key: Some(1), strength: EXCLUSIVE, from_ns, until_ns }
}

#[test]
fn only_shared_locks_overlap_and_only_claimed_locks_are_refused() {
    let holds = |held| LockHistory { held, ..LockHistory::default() }.check(None).is_ok();
    let shared = |lock| LockUse { strength: SHARED, ..lock };
    assert!(holds(vec![lock(0, 1, 5), lock(1, 6, 9)]));
    assert!(holds(vec![shared(lock(0, 1, 5)), shared(lock(1, 4, 9))]));
    assert!(!holds(vec![shared(lock(0, 1, 5)), lock(1, 4, 9)]));
    let refuses = |refusal| {
        let (claimed, refused) = (vec![lock(0, 1, 5)], vec![refusal]);
        LockHistory { claimed, refused, ..LockHistory::default() }.check(Some(2)).is_ok()
    };
    assert!(refuses(lock(1, 7, 9)) && !refuses(lock(1, 8, 9)) && !refuses(lock(0, 2, 3)));
}
