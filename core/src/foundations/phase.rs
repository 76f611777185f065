//! The lifecycle of an instance.

/// The lifecycle phase of an instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The instance is recovering its data directory.
    Booting,
    /// The instance is asking a cluster for an identity.
    Joining,
    Running,
    /// The instance is shutting down: transferring leadership and finishing pending work.
    ShuttingDown,
    /// The instance no longer takes part in Raft, and so acknowledges nothing. It only records on
    /// disk why it stops.
    Closing,
    Stopped,
}
