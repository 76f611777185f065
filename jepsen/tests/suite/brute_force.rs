//! Compares the checkers with a brute-force search over all serial orders of small random
//! histories.
//!
//! Set `JEPSEN_HISTORIES` to change the number of histories from the default of 100,000.

use basalt_jepsen::history::{Atom, OperationId, Outcome};
use basalt_jepsen::{CheckOptions, Model, check_list_append};

use crate::handwritten::{OperationSpec, OwnedStep, record};

pub struct TestRng(pub u64);

impl TestRng {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % bound
    }
}

const KEYS: i64 = 2;

/// Returns random list-append transactions over a few keys. Every read is a prefix of its key's
/// version order, and a final transaction reads every key in full.
fn random_lists(rng: &mut TestRng) -> Vec<OperationSpec> {
    let specs = random_shape(rng);
    let (mut specs, orders) = with_lists(specs, rng);
    let all =
        (0..KEYS).map(|key| OwnedStep::ReadList(Atom::from(key), orders[key as usize].clone()));
    specs.push(OperationSpec {
        process: 99,
        begin: 1000,
        end: Some(1001),
        outcome: Outcome::Ok,
        steps: all.collect(),
    });
    specs
}

/// Returns random list-append transactions. Three in four histories may include failed and unknown
/// outcomes and have no final read of all keys, so part of their version order is hidden.
fn random_unknown_lists(rng: &mut TestRng) -> Vec<OperationSpec> {
    if rng.below(4) == 0 {
        return random_lists(rng);
    }
    let mut specs = random_shape(rng);
    for operation in &mut specs {
        operation.outcome = match rng.below(6) {
            0 => Outcome::Fail,
            1 => Outcome::Info,
            _ => Outcome::Ok,
        };
    }
    let (mut specs, _) = with_lists(specs, rng);
    for operation in specs.iter_mut().filter(|operation| operation.outcome == Outcome::Info) {
        operation.end = operation.end.filter(|_| rng.below(2) == 0);
    }
    specs
}

/// Returns the transactions `specs` with a unique element assigned to each append and a random
/// result to each read. Also returns the order of the elements in each key's list.
fn with_lists(
    mut specs: Vec<OperationSpec>,
    rng: &mut TestRng,
) -> (Vec<OperationSpec>, Vec<Vec<Atom>>) {
    let mut orders: Vec<Vec<Atom>> = vec![Vec::new(); KEYS as usize];
    let mut next = 1;
    for operation in &mut specs {
        for step in &mut operation.steps {
            if let OwnedStep::Append(key, value) = step {
                *value = Atom::from(next);
                next += 1;
                let is_present = match operation.outcome {
                    Outcome::Ok => true,
                    Outcome::Info => rng.below(2) == 0,
                    Outcome::Fail => rng.below(8) == 0,
                };
                if !is_present {
                    continue;
                }
                let order = &mut orders[key.as_integer().unwrap() as usize];
                // Usually append at the end, so that both valid and invalid histories are common.
                let position = if rng.below(4) == 0 {
                    rng.below(order.len() as u64 + 1)
                } else {
                    order.len() as u64
                };
                order.insert(position as usize, *value);
            }
        }
    }
    for operation in &mut specs {
        for at in 0..operation.steps.len() {
            let OwnedStep::ReadList(key, _) = operation.steps[at] else { continue };
            let order = &orders[key.as_integer().unwrap() as usize];
            let own = operation.steps[..at].iter().rev().find_map(|step| match step {
                OwnedStep::Append(other, value) if *other == key => {
                    order.iter().position(|element| element == value).map(|position| position + 1)
                }
                OwnedStep::ReadList(other, list) if *other == key => Some(list.len()),
                _ => None,
            });
            let length = match own {
                Some(own) if rng.below(8) > 0 => own,
                _ => rng.below(order.len() as u64 + 1) as usize,
            };
            operation.steps[at] = OwnedStep::ReadList(key, order[..length].to_vec());
        }
    }
    (specs, orders)
}

/// Returns two to six transactions of up to three steps, some concurrent and some sequential,
/// without values.
fn random_shape(rng: &mut TestRng) -> Vec<OperationSpec> {
    let count = 2 + rng.below(5);
    (0..count)
        .map(|index| {
            let begin = rng.below(12) as i64;
            let steps = (0..1 + rng.below(3))
                .map(|_| {
                    let key = Atom::from(rng.below(KEYS as u64) as i64);
                    match rng.below(2) {
                        0 => OwnedStep::Append(key, Atom::NIL),
                        _ => OwnedStep::ReadList(key, Vec::new()),
                    }
                })
                .collect();
            let end = Some(begin + rng.below(8) as i64);
            OperationSpec { process: index as i64, begin, end, outcome: Outcome::Ok, steps }
        })
        .collect()
}

/// Returns whether some serial order of the `specs` in the bit set `left`, starting from the
/// per-key lists `state`, explains every read. The order must respect real time if `realtime` is
/// set. Failed operations are excluded, and those with unknown outcomes are optional.
fn has_serial_order(
    specs: &[OperationSpec],
    state: &mut [Vec<Atom>],
    left: u32,
    realtime: bool,
) -> bool {
    let is_certain = |index: usize| specs[index].outcome == Outcome::Ok;
    let may_have_committed = |index: usize| specs[index].outcome != Outcome::Fail;
    let remaining = || (0..specs.len()).filter(|index| left >> index & 1 == 1);
    if !remaining().any(is_certain) {
        return true;
    }
    for index in remaining().filter(|&index| may_have_committed(index)) {
        let is_late = |other: usize| {
            is_certain(other) && specs[other].end.is_some_and(|end| end < specs[index].begin)
        };
        if realtime && remaining().any(is_late) {
            continue;
        }
        let lengths: Vec<usize> = state.iter().map(Vec::len).collect();
        let is_match = apply(&specs[index], state);
        if is_match && has_serial_order(specs, state, left & !(1 << index), realtime) {
            return true;
        }
        for (list, length) in state.iter_mut().zip(lengths) {
            list.truncate(length);
        }
    }
    false
}

fn apply(specs: &OperationSpec, state: &mut [Vec<Atom>]) -> bool {
    let position = |key: &Atom| key.as_integer().unwrap() as usize;
    specs.steps.iter().all(|step| match step {
        OwnedStep::Append(key, value) => {
            state[position(key)].push(*value);
            true
        }
        // The reads of an operation that did not succeed have no results to check.
        _ if specs.outcome != Outcome::Ok => true,
        OwnedStep::ReadList(key, list) => state[position(key)] == *list,
        _ => true,
    })
}

fn describe(specs: &[OperationSpec]) -> String {
    let history = record(specs);
    (0..specs.len() as u32).map(|id| history.describe(OperationId(id)) + "\n").collect()
}

fn history_count() -> u64 {
    let requested = std::env::var("JEPSEN_HISTORIES").ok().and_then(|text| text.parse().ok());
    requested.unwrap_or(100_000)
}

/// Checks that the list-append checker agrees with an exhaustive search for a serial order. The
/// final read reveals the full version order, so the checker must be both sound and complete.
#[test]
fn list_append_agrees_with_every_serial_order() {
    let mut serializable = [0u64; 2];
    let mut strict = [0u64; 2];
    for seed in 0..history_count() {
        let specs = random_lists(&mut TestRng(seed));
        let verdict = check_list_append(&record(&specs), &CheckOptions::default()).unwrap();
        let all = (1 << specs.len()) - 1;
        let order = |realtime| {
            has_serial_order(&specs, &mut vec![Vec::new(); KEYS as usize], all, realtime)
        };
        let (any, has_strict_order) = (order(false), order(true));
        assert_eq!(
            verdict.satisfies(Model::Serializable),
            any,
            "seed {seed}\n{}\n{verdict}",
            describe(&specs)
        );
        assert_eq!(
            verdict.is_clean(),
            has_strict_order,
            "seed {seed}\n{}\n{verdict}",
            describe(&specs)
        );
        serializable[usize::from(any)] += 1;
        strict[usize::from(has_strict_order)] += 1;
    }
    let enough = history_count() / 20;
    assert!(serializable.iter().chain(&strict).all(|&n| n > enough), "{serializable:?} {strict:?}");
}

/// Checks that the list-append checker reports no false anomalies in histories with unknown
/// outcomes and unread appends. It may miss real ones, because part of the version order is hidden.
#[test]
fn unknown_outcomes_and_unread_appends_cause_no_false_positives() {
    let (mut clean, mut found, count) = (0u64, 0u64, history_count() / 2);
    for number in 0..count {
        let specs = random_unknown_lists(&mut TestRng(number));
        let verdict = check_list_append(&record(&specs), &CheckOptions::default()).unwrap();
        let all = (1 << specs.len()) - 1;
        let order = |realtime| {
            has_serial_order(&specs, &mut vec![Vec::new(); KEYS as usize], all, realtime)
        };
        if order(true) {
            assert!(verdict.is_clean(), "seed {number}\n{}\n{verdict}", describe(&specs));
            clean += 1;
        } else if order(false) {
            let serializable = verdict.satisfies(Model::Serializable);
            assert!(serializable, "seed {number}\n{}\n{verdict}", describe(&specs));
        }
        found += u64::from(!verdict.is_clean());
    }
    assert!(clean > count / 20 && found > count / 20, "{clean} clean, {found} found");
}

/// Returns whether `log`, a partial commit order of indexes into `specs`, can be completed so that
/// it explains every read under snapshot isolation: each transaction reads from a snapshot, and
/// transactions that write the same key do not overlap.
fn has_snapshot_order(specs: &[OperationSpec], log: &mut Vec<usize>) -> bool {
    let position = |key: &Atom| key.as_integer().unwrap() as usize;
    let writes = |index: usize| -> Vec<usize> {
        specs[index]
            .steps
            .iter()
            .filter_map(|step| match step {
                OwnedStep::Append(key, _) => Some(position(key)),
                _ => None,
            })
            .collect()
    };
    if log.len() == specs.len() {
        return true;
    }
    for index in 0..specs.len() {
        if log.contains(&index) {
            continue;
        }
        for snapshot in 0..=log.len() {
            let mut state: Vec<Vec<Atom>> = vec![Vec::new(); KEYS as usize];
            for &earlier in &log[..snapshot] {
                for step in &specs[earlier].steps {
                    if let OwnedStep::Append(key, value) = step {
                        state[position(key)].push(*value);
                    }
                }
            }
            let own = writes(index);
            let conflicts = log[snapshot..]
                .iter()
                .any(|&other| writes(other).iter().any(|key| own.contains(key)));
            if conflicts || !apply(&specs[index], &mut state) {
                continue;
            }
            log.push(index);
            if has_snapshot_order(specs, log) {
                return true;
            }
            log.pop();
        }
    }
    false
}

/// Checks that the list-append checker agrees with an exhaustive search on whether a history
/// satisfies snapshot isolation. That is the case exactly if every dependency cycle has two
/// adjacent anti-dependencies.
#[test]
fn list_append_agrees_with_every_order_of_snapshots() {
    let mut agreed = [0u64; 2];
    let count = history_count() / 10;
    for seed in 0..count {
        let mut specs = random_lists(&mut TestRng(seed));
        if specs.len() > 6 {
            continue;
        }
        specs.last_mut().unwrap().begin = 0;
        let verdict = check_list_append(&record(&specs), &CheckOptions::default()).unwrap();
        let exists = has_snapshot_order(&specs, &mut Vec::new());
        let survives = verdict.satisfies(Model::SnapshotIsolation);
        assert_eq!(survives, exists, "seed {seed}\n{}\n{verdict}", describe(&specs));
        agreed[usize::from(exists)] += 1;
    }
    assert!(agreed.iter().all(|&n| n > count / 20), "{agreed:?}");
}
