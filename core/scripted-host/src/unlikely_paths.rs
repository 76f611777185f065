//! The `buggify!` sites that a test with exact expected results must disable.

/// The starts of the names of the sites that imitate a fault or a shortage.
const DISRUPTIVE: [&str; 3] = [
    // These two abort a transaction with 40001 or 72000.
    "memory: old snapshots are revoked without need",
    "transactions: tiny snapshot lag limit",
    // This one aborts a transaction that has called `pg_current_xact_id()`.
    "transaction IDs: a running ID is taken for abandoned",
];

/// Returns whether the `buggify!` site `name` can make a statement of a single client fail.
pub fn is_disruptive(name: &str) -> bool {
    DISRUPTIVE.iter().any(|start| name.starts_with(start))
}
