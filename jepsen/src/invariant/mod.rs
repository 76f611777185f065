//! Invariant checkers that need no dependency graph: bank totals and grow-only sets.

mod bank;
mod set;

pub use bank::{BankOptions, check_bank};
pub use set::check_set;

#[cfg(test)]
mod tests;
