//! The value type of the B+tree.

use crate::version::VersionRef;

/// The value stored at a key: its newest version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    pub version: VersionRef<'a>,
    /// Whether older versions are stored outside the tree.
    pub has_older: bool,
}

/// The action to take when a version is inserted at an existing key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutAction {
    /// Replace the existing version with the new one.
    Replace { has_older: bool },
    /// Keep the existing version.
    Keep { has_older: bool },
}
