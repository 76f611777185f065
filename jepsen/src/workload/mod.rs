//! Client workloads for a database under test, and their representation in a history.
//!
//! | workload | operations | checked for |
//! |---|---|---|
//! | register | read, write or compare-and-set one row | linearizability |
//! | list-append | one to four reads and appends in a transaction | strict serializability |
//! | bank | transfer between two accounts, read all balances | a constant total |
//! | set | add an element, read all elements | no lost elements |
//!
//! This module does no I/O. [`RequestGenerator`] produces the requests, and [`Request::invoke`] and
//! [`Request::complete`] record them and their results.

mod record;
mod requests;

pub use record::outcome_of_error;
pub use requests::{ACCOUNTS, INITIAL_BALANCE, ListStep, Reply, Request, RequestGenerator};

/// A client workload, which also determines the checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    Register,
    ListAppend,
    Bank,
    Set,
}

impl Workload {
    pub const ALL: [Workload; 4] =
        [Workload::Register, Workload::ListAppend, Workload::Bank, Workload::Set];

    pub fn name(self) -> &'static str {
        match self {
            Workload::Register => "register",
            Workload::ListAppend => "list-append",
            Workload::Bank => "bank",
            Workload::Set => "set",
        }
    }
}
