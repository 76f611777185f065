//! Generates workload requests from a seed.

use super::Workload;
use crate::rng::SeededRng;

/// Number of bank accounts. Their IDs start at 0.
pub const ACCOUNTS: i64 = 24;
/// The initial balance of each account.
pub const INITIAL_BALANCE: i64 = 100;
const TRANSFER_MAX: usize = 5;
/// Number of registers or lists in use at any time.
const KEYS: usize = 8;
/// Number of writes after which a register is replaced by a new key. This bounds the cost of the
/// linearizability search, which grows with the number of unknown outcomes per register.
const WRITES_PER_REGISTER: i64 = 60;
/// Number of appends after which a list is replaced by a new key, because every operation reads or
/// rewrites the whole list.
const WRITES_PER_LIST: i64 = 120;
const STEPS_MAX: usize = 4;
/// Average number of operations per set read. Reads are rare because each returns the whole set.
const OPERATIONS_PER_SET_READ: usize = 400;

/// One operation that a client sends to the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Read {
        key: i64,
    },
    Write {
        key: i64,
        value: i64,
    },
    CompareAndSet {
        key: i64,
        old: i64,
        new: i64,
    },
    /// List reads and appends, executed in order in one transaction.
    Lists(Vec<ListStep>),
    Transfer {
        from: i64,
        to: i64,
        amount: i64,
    },
    ReadBalances,
    Add {
        value: i64,
    },
    ReadSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListStep {
    Read { key: i64 },
    Append { key: i64, value: i64 },
}

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The result of a request that reads nothing.
    Done,
    /// The result of [`Request::Read`], which is `None` if the row does not exist.
    Value(Option<i64>),
    /// The result of [`Request::Lists`], with one list per read.
    Lists(Vec<Vec<i64>>),
    /// The result of [`Request::ReadBalances`], as `(account, balance)` pairs.
    Balances(Vec<(i64, i64)>),
    Elements(Vec<i64>),
}

impl Request {
    /// Returns the number of queries with which a client executes the request.
    pub fn queries(&self) -> u64 {
        match self {
            Request::Lists(steps) => {
                steps.iter().filter(|step| matches!(step, ListStep::Read { .. })).count() as u64
            }
            Request::Transfer { .. } => 1,
            other => u64::from(other.is_read()),
        }
    }
}

/// An infinite, deterministic sequence of requests, shared by all clients.
pub struct RequestGenerator {
    workload: Workload,
    rng: SeededRng,
    /// The keys in use, each with the last value generated for it (0 if none).
    keys: Vec<(i64, i64)>,
    next_key: i64,
    next_element: i64,
}

impl RequestGenerator {
    pub fn new(workload: Workload, seed: u64) -> RequestGenerator {
        let keys = (0..KEYS as i64).map(|key| (key, 0)).collect();
        let rng = SeededRng::new(seed);
        RequestGenerator { workload, rng, keys, next_key: KEYS as i64, next_element: 0 }
    }

    /// Like [`RequestGenerator::next_request`], but at least four of five requests only read.
    pub fn next_of_mostly_reads(&mut self) -> Request {
        if self.rng.chance(0.2) {
            return self.next_request();
        }
        match self.workload {
            Workload::Register => Request::Read { key: self.keys[self.rng.below(KEYS)].0 },
            Workload::ListAppend => {
                let count = 1 + self.rng.below(STEPS_MAX);
                let keys = (0..count).map(|_| self.keys[self.rng.below(KEYS)].0);
                Request::Lists(keys.map(|key| ListStep::Read { key }).collect())
            }
            Workload::Bank => Request::ReadBalances,
            Workload::Set => Request::ReadSet,
        }
    }

    pub fn next_request(&mut self) -> Request {
        match self.workload {
            Workload::Register => self.register(),
            Workload::ListAppend => {
                let count = 1 + self.rng.below(STEPS_MAX);
                Request::Lists((0..count).map(|_| self.list_step()).collect())
            }
            Workload::Bank if self.rng.chance(0.3) => Request::ReadBalances,
            Workload::Bank => self.transfer(),
            Workload::Set if self.rng.below(OPERATIONS_PER_SET_READ) == 0 => Request::ReadSet,
            Workload::Set => {
                self.next_element += 1;
                Request::Add { value: self.next_element }
            }
        }
    }

    /// Returns requests that read all keys in use, to be run after the last fault is healed.
    pub fn final_reads(&self) -> Vec<Request> {
        let keys = self.keys.iter().map(|&(key, _)| key);
        match self.workload {
            Workload::Register => keys.map(|key| Request::Read { key }).collect(),
            Workload::ListAppend => {
                vec![Request::Lists(keys.map(|key| ListStep::Read { key }).collect())]
            }
            Workload::Bank => vec![Request::ReadBalances],
            Workload::Set => vec![Request::ReadSet],
        }
    }

    fn register(&mut self) -> Request {
        let slot = self.rng.below(KEYS);
        if self.rng.chance(0.4) {
            return Request::Read { key: self.keys[slot].0 };
        }
        // Expect the last generated value. The guess may be wrong, because other clients run
        // concurrently.
        let old = self.keys[slot].1;
        let swaps = old > 0 && self.rng.chance(0.4);
        let (key, new) = self.write(slot, WRITES_PER_REGISTER);
        match swaps {
            true => Request::CompareAndSet { key, old, new },
            false => Request::Write { key, value: new },
        }
    }

    fn list_step(&mut self) -> ListStep {
        let slot = self.rng.below(KEYS);
        if self.rng.chance(0.5) {
            return ListStep::Read { key: self.keys[slot].0 };
        }
        let (key, value) = self.write(slot, WRITES_PER_LIST);
        ListStep::Append { key, value }
    }

    /// Returns the key in `slot` and a value never written to it. Replaces the key after
    /// `writes_max` writes.
    fn write(&mut self, slot: usize, writes_max: i64) -> (i64, i64) {
        let (key, last) = self.keys[slot];
        let value = last + 1;
        self.keys[slot].1 = value;
        if value >= writes_max {
            self.keys[slot] = (self.next_key, 0);
            self.next_key += 1;
        }
        (key, value)
    }

    fn transfer(&mut self) -> Request {
        let from = self.rng.below(ACCOUNTS as usize) as i64;
        let offset = 1 + self.rng.below(ACCOUNTS as usize - 1) as i64;
        let amount = 1 + self.rng.below(TRANSFER_MAX) as i64;
        Request::Transfer { from, to: (from + offset) % ACCOUNTS, amount }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn draw(workload: Workload, seed: u64) -> Vec<Request> {
        let mut requests = RequestGenerator::new(workload, seed);
        (0..5_000).map(|_| requests.next_request()).collect()
    }

    #[test]
    fn requests_are_determined_by_seed() {
        for workload in Workload::ALL {
            assert_eq!(draw(workload, 7), draw(workload, 7));
            assert_ne!(draw(workload, 7), draw(workload, 8));
        }
    }

    #[test]
    fn no_value_is_written_to_a_key_twice() {
        let mut written = BTreeSet::new();
        for request in draw(Workload::Register, 1) {
            match request {
                Request::Write { key, value } | Request::CompareAndSet { key, new: value, .. } => {
                    assert!(written.insert((key, value)), "{request:?}");
                }
                _ => {}
            }
        }
        let steps = draw(Workload::ListAppend, 1).into_iter().flat_map(|request| match request {
            Request::Lists(steps) => steps,
            other => panic!("{other:?} is not a list transaction"),
        });
        let mut appended = BTreeSet::new();
        for step in steps {
            if let ListStep::Append { key, value } = step {
                assert!(appended.insert((key, value)), "{step:?}");
            }
        }
        assert!(written.len() > 2_000 && appended.len() > 4_000);
    }

    #[test]
    fn money_moves_between_two_accounts() {
        for request in draw(Workload::Bank, 1) {
            if let Request::Transfer { from, to, amount } = request {
                assert!(from != to && amount > 0, "{request:?}");
                assert!((0..ACCOUNTS).contains(&from) && (0..ACCOUNTS).contains(&to));
            }
        }
    }
}
