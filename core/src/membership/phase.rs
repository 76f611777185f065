//! Where in its life an instance is.

/// Where in its life an instance is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Reading its disk.
    Booting,
    /// Asking for an identity.
    Joining,
    Running,
    /// Handing leadership over, finishing what was acknowledged.
    Leaving,
    /// What it acknowledged is gone from its log: it only notes that, and stops.
    Damaged,
    Stopped,
}
