//! The version number of the [formats](crate::format).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of the formats of messages, log entries and files. The default is the base format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FormatVersion(pub u8);

impl FormatVersion {
    /// The format of release 0.1, which only a restore and `basalt migrate` read.
    pub const RELEASE_0_1: FormatVersion = FormatVersion(1);
    /// The format of every field and variant without `#[since(n)]`. No cluster can have an older
    /// one.
    pub const BASE: FormatVersion = FormatVersion(2);
    /// The format of the previous release, from which this one can upgrade a running cluster.
    pub const PREVIOUS: FormatVersion = FormatVersion(4);
    /// The format of this release, in which it creates clusters.
    pub const CURRENT: FormatVersion = FormatVersion(5);
    /// The newest format that the decoders accept. Test builds also have a *trial format* after the
    /// current one, so that one build can play both releases of an upgrade.
    pub const NEWEST_READABLE: FormatVersion =
        FormatVersion(FormatVersion::CURRENT.0 + cfg!(feature = "testing") as u8);

    /// Returns the format of an encoded frame, or the base format if `frame` is empty.
    pub fn of(frame: &[u8]) -> FormatVersion {
        frame.first().copied().map_or(FormatVersion::BASE, FormatVersion)
    }
}

impl Default for FormatVersion {
    fn default() -> FormatVersion {
        FormatVersion::BASE
    }
}

impl fmt::Display for FormatVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
