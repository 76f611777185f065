//! What is under a key of a packed tree.

use crate::version::VersionRef;

/// What is under a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    pub version: VersionRef<'a>,
    /// Whether older versions are kept elsewhere.
    pub has_older: bool,
}

/// What becomes of a record when another version comes under its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merge {
    /// The version takes its place.
    Replace { has_older: bool },
    /// It stays.
    Keep { has_older: bool },
}
