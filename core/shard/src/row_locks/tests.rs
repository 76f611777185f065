//! Tests of the lock table.

use super::*;
use basalt_base::InstanceId;

fn locker(number: u64, statement: u64) -> Locker {
    let id = TransactionId { instance: InstanceId(1), number };
    Locker { id, statement, is_distributed: false }
}

fn request(key: &str, mode: RowLock) -> LockRequest {
    LockRequest::new((TableId(1), BucketId(1), Key::new(key.as_bytes())), mode)
}

#[test]
fn escalated_lock_blocks_only_the_removal_of_keys_in_its_bucket() {
    let mut locks = RowLocks { escalation_threshold: Some(2), ..RowLocks::default() };
    let (loader, second, other) = (locker(1, 1), locker(2, 1), locker(3, 1));
    let refer =
        |keys: &[&str]| Vec::from_iter(keys.iter().map(|key| request(key, RowLock::KeyShare)));
    locks.acquire([request("z", RowLock::Update)], other);
    for holder in [loader, second] {
        let blocked = locks.acquire_until_conflict(refer(&["a", "b", "c", "d", "z"]), holder);
        assert_eq!(blocked, Some(request("z", RowLock::KeyShare)));
        assert_eq!(locks.held_by(holder.id), 3);
    }
    let delete = request("d", RowLock::Update);
    let elsewhere = LockRequest::new((TableId(1), BucketId(2), Key::new(b"d")), RowLock::Update);
    assert_eq!(locks.first_conflict([request("d", RowLock::NoKeyUpdate), elsewhere], None), None);
    let blocked = locks.acquire_until_conflict([delete.clone()], other).unwrap();
    let spawner = Spawner::default();
    let _wait = locks.wait(&spawner, blocked, other).unwrap();
    assert!(locks.wait(&spawner, request("z", RowLock::KeyShare), loader).is_err());
    locks.release(loader.id);
    assert!(locks.has_waiters());
    assert_eq!(locks.first_conflict([delete.clone()], Some(second.id)), None);
    locks.release(second.id);
    assert!(!locks.has_waiters() && locks.first_conflict([delete], None).is_none());
}

/// Runs script lines of the form `transaction command row` and returns each line's result and
/// the resulting lock table. The commands are `take`, `change`, `share` and `refer` for the four
/// modes from strongest to weakest, `wait` and `wait-to-…` for the same modes, `release`,
/// `stop`, `back` (roll back the previous statement) and `refuse` (which takes a wait number
/// instead of a row).
fn run(script: &[&str]) -> Vec<String> {
    let (mut locks, spawner) = (RowLocks::default(), Spawner::default());
    let (mut waits, mut statement) = (Vec::new(), 0);
    let mut one = |line: &&str| {
        statement += 1;
        let words: Vec<&str> = line.split(' ').collect();
        let locker = locker(words[0].parse().unwrap(), statement);
        let mode = match words[1].trim_start_matches("wait-to-") {
            "refer" => RowLock::KeyShare,
            "share" => RowLock::Share,
            "change" => RowLock::NoKeyUpdate,
            _ => RowLock::Update,
        };
        let mut result = String::new();
        match words[1] {
            "take" | "change" | "share" | "refer" => {
                if locks.acquire_until_conflict([request(words[2], mode)], locker).is_some() {
                    result = "conflict".to_owned();
                }
            }
            wait if wait.starts_with("wait") => {
                match locks.wait(&spawner, request(words[2], mode), locker) {
                    Ok(wait) => waits.push(wait),
                    Err(error) => result = error.state.code().to_owned(),
                }
            }
            "release" => locks.release(locker.id),
            "stop" => locks.stop_waiting(locker.id),
            "refuse" => locks.abort_waiter(locker.id, words[2].parse().unwrap()),
            "back" => locks.release_above(locker.id, statement - 2),
            _ => unreachable!("{line}"),
        }
        let mut held = BTreeMap::new();
        for Partition { first, others } in &locks.rows.partitions {
            held.extend(first.iter().map(|(key, lock)| (key, lock)).chain(others));
        }
        let held = held.into_iter().map(|((_, _, key), lock)| {
            let key = String::from_utf8_lossy(key.as_slice());
            let waiting = lock.waiting.iter().map(|w| format!(" <{}", w.locker.id.number));
            let holders: BTreeSet<String> =
                lock.grants().map(|grant| grant.id.number.to_string()).collect();
            let holders = Vec::from_iter(holders).join("+");
            format!("{key}:{holders}{}", waiting.collect::<String>())
        });
        let held: Vec<String> = held.collect();
        format!("{result}[{}]", held.join(", "))
    };
    script.iter().map(&mut one).collect()
}

#[test]
fn key_share_locks_block_only_the_strongest_mode() {
    let script = [
        ("1 refer a", "[a:1]"),
        ("2 change a", "[a:1+2]"),
        ("3 share a", "conflict[a:1+2]"),
        ("3 wait a", "[a:1+2 <3]"),
        ("4 wait-to-change a", "[a:1+2 <3 <4]"),
        // Transaction 4 does not conflict with transaction 1, so it overtakes the queue.
        ("2 release", "[a:1+4 <3]"),
        ("4 take b", "[a:1+4 <3, b:4]"),
        ("1 wait b", "[a:1+4 <3, b:4 <1]"),
        ("4 wait a", "40P01[a:1+4 <3, b:4 <1]"),
        ("4 release", "[a:1 <3, b:1]"),
        // Rolling back an upgrade keeps the weaker lock.
        ("1 take a", "[a:1 <3, b:1]"),
        ("1 back", "[a:1 <3, b:1]"),
        ("5 change a", "[a:1+5 <3, b:1]"),
    ];
    let (lines, expected): (Vec<&str>, Vec<&str>) = script.into_iter().unzip();
    assert_eq!(run(&lines), expected);
}

#[test]
fn many_locks_are_released_over_several_turns() {
    let mut locks = RowLocks::default();
    let all = || (0..2 * RELEASES_PER_TURN + 1).map(|n| request(&n.to_string(), RowLock::Update));
    locks.acquire(all(), locker(1, 1));
    locks.release(locker(1, 1).id);
    locks.continue_releasing();
    assert_eq!((locks.count(), locks.is_releasing()), (1, true));
    // The transaction's new lock on the remaining row must outlast its old one.
    locks.acquire(all().take(1), locker(1, 1));
    locks.continue_releasing();
    assert_eq!((locks.count(), locks.is_releasing()), (1, false));
}

#[test]
fn locks_are_granted_in_fifo_order_and_deadlocks_detected() {
    let script = [
        ("1 take a", "[a:1]"),
        ("2 take a", "conflict[a:1]"),
        ("2 take b", "[a:1, b:2]"),
        ("3 wait a", "[a:1 <3, b:2]"),
        ("2 wait a", "[a:1 <3 <2, b:2]"),
        ("3 wait a", "[a:1 <3 <2, b:2]"),
        ("1 wait b", "40P01[a:1 <3 <2, b:2]"),
        ("1 release", "[a:3 <2, b:2]"),
        ("3 take a", "[a:3 <2, b:2]"),
        // Transaction 2 waits for a lock that transaction 3 holds.
        ("3 wait b", "40P01[a:3 <2, b:2]"),
        ("2 stop", "[a:3, b:2]"),
        ("3 wait b", "[a:3, b:2 <3]"),
        ("2 release", "[a:3, b:3]"),
        ("3 release", "[]"),
        ("3 wait b", "[]"),
        ("1 take a", "[a:1]"),
        ("2 take b", "[a:1, b:2]"),
        ("3 wait a", "[a:1 <3, b:2]"),
        ("3 wait b", "[a:1, b:2 <3]"),
        ("3 release", "[a:1, b:2]"),
        ("3 wait b", "[a:1, b:2 <3]"),
        ("2 take c", "[a:1, b:2 <3, c:2]"),
        ("2 back", "[a:1, b:2 <3]"),
        ("2 release", "[a:1, b:3]"),
        ("3 wait a", "[a:1 <3, b:3]"),
        ("3 refuse 7", "[a:1 <3, b:3]"),
        ("3 refuse 8", "[a:1, b:3]"),
    ];
    let (lines, expected): (Vec<&str>, Vec<&str>) = script.into_iter().unzip();
    assert_eq!(run(&lines), expected);
}

#[test]
fn shared_locks_block_exclusive_requests() {
    let script = [
        ("1 share a", "[a:1]"),
        ("2 share a", "[a:1+2]"),
        ("3 take a", "conflict[a:1+2]"),
        ("3 wait a", "[a:1+2 <3]"),
        ("1 release", "[a:2 <3]"),
        // The sole holder upgrades its lock ahead of the queue.
        ("2 take a", "[a:2 <3]"),
        ("4 share a", "conflict[a:2 <3]"),
        ("4 wait-to-share a", "[a:2 <3 <4]"),
        ("5 wait-to-share a", "[a:2 <3 <4 <5]"),
        ("3 stop", "[a:2 <4 <5]"),
        ("2 release", "[a:4+5]"),
        // Two holders that both upgrade deadlock.
        ("4 take a", "conflict[a:4+5]"),
        ("4 wait a", "[a:4+5 <4]"),
        ("5 wait a", "40P01[a:4+5 <4]"),
        ("5 release", "[a:4]"),
        ("5 share a", "conflict[a:4]"),
        ("5 wait a", "[a:4 <5]"),
        ("4 release", "[a:5]"),
        ("5 release", "[]"),
        // A cycle across two rows.
        ("1 share a", "[a:1]"),
        ("2 wait a", "[a:1 <2]"),
        ("3 share b", "[a:1 <2, b:3]"),
        ("1 wait b", "[a:1 <2, b:3 <1]"),
        ("3 wait a", "40P01[a:1 <2, b:3 <1]"),
    ];
    let (lines, expected): (Vec<&str>, Vec<&str>) = script.into_iter().unzip();
    assert_eq!(run(&lines), expected);
}
