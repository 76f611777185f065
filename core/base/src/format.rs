//! Format versions, which let two releases share a cluster during a rolling upgrade.
//!
//! Every message, log entry and snapshot state is a *frame*: a format byte followed by fields.
//!
//! ```text
//! wire_struct!(Quota { name, #[since(3)] limit });
//!
//! Quota { name: "a", limit: 0 }    02 · 01 61         both releases read this
//! Quota { name: "a", limit: 5 }    03 · 01 61 · 05    the release of format 2 refuses this
//! ```
//!
//! A frame has the *oldest format that can represent its contents*. Encoding therefore depends only
//! on the value and not on the state of the cluster, and a value that a release has written is
//! encoded to the same bytes by all later ones. To keep an upgrade reversible, new code leaves its
//! new fields at their defaults and avoids its new variants until the cluster's format allows them.
//! The simulator checks that no frame is newer than the cluster's format.

use std::fmt::Display;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{CodecResult, Reader, Writer};
pub use crate::format_version::FormatVersion;
use crate::{SqlError, SqlResult, SqlState, Wire};

impl Wire for FormatVersion {
    fn write(&self, w: &mut Writer) {
        w.u8(self.0);
    }
    fn read(r: &mut Reader) -> CodecResult<FormatVersion> {
        r.u8().map(FormatVersion)
    }
}

impl FormatVersion {
    /// Checks that a cluster in this format may use `feature`, which was added in the format
    /// `since`. Fails with `0A000` otherwise, because an instance of the old release may remain.
    pub fn check_feature(self, since: FormatVersion, feature: impl Display) -> SqlResult<()> {
        if since <= self {
            return Ok(());
        }
        let message = format!("{feature} is not supported until the upgrade is finalized");
        Err(SqlError::new(SqlState::FeatureNotSupported, message)
            .with_detail(format!("It needs format {since}, but the cluster uses format {self}."))
            .with_hint("Upgrade all instances, and then run \"basalt upgrade finalize\"."))
    }
}

/// The formats of the clusters that a build can be a member of. Both bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormatRange {
    pub oldest: FormatVersion,
    pub newest: FormatVersion,
}

crate::wire_struct!(FormatRange { oldest, newest });

impl FormatRange {
    /// The formats of this release. They begin with the base format, because a data directory
    /// appears to have it until its instance has recorded the cluster's format.
    pub const RELEASE: FormatRange =
        FormatRange { oldest: FormatVersion::BASE, newest: FormatVersion::CURRENT };
    /// The formats with which this build acts as the previous release.
    pub const PREVIOUS_RELEASE: FormatRange =
        FormatRange { oldest: FormatVersion::BASE, newest: FormatVersion::PREVIOUS };

    /// Returns the formats with which a test build acts as the next release, or `None` in other
    /// builds.
    pub fn trial() -> Option<FormatRange> {
        let (oldest, newest) = (FormatVersion::BASE, FormatVersion::NEWEST_READABLE);
        (newest > FormatVersion::CURRENT).then_some(FormatRange { oldest, newest })
    }

    /// Checks that a build with these formats can be a member of a cluster in `format`.
    pub fn check(self, format: FormatVersion) -> Result<(), FormatMismatch> {
        match format {
            _ if format > self.newest => {
                Err(FormatMismatch::TooOld { format, newest: self.newest })
            }
            _ if format < FormatVersion::BASE => Err(FormatMismatch::Retired),
            _ if format < self.oldest => {
                Err(FormatMismatch::TooNew { format, oldest: self.oldest })
            }
            _ => Ok(()),
        }
    }

    /// Checks that a build with these formats can read the encoded `frame`. Every build reads the
    /// frames of all earlier releases.
    pub fn check_frame(self, frame: &[u8]) -> Result<(), FormatMismatch> {
        self.check(FormatVersion::of(frame).max(self.oldest))
    }
}

impl Default for FormatRange {
    fn default() -> FormatRange {
        FormatRange::RELEASE
    }
}

/// The reason that a build cannot be a member of a cluster. It displays as advice for the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatMismatch {
    #[error(
        "this release is too old: the cluster uses format {format}, but the release supports only \
         formats up to {newest}; start the instance with the release that the cluster runs"
    )]
    TooOld { format: FormatVersion, newest: FormatVersion },
    #[error(
        "this release is too new: the cluster uses format {format}, but the release needs at least \
         format {oldest}; upgrade to each earlier release in turn, and finalize each upgrade"
    )]
    TooNew { format: FormatVersion, oldest: FormatVersion },
    #[error(
        "the data was written by release 0.1, which cannot be upgraded in place; write a backup \
         of all data directories with `basalt migrate`, and load it into a new cluster with `basalt \
         restore` (see docs/operating/upgrades.md)"
    )]
    Retired,
}

/// Appends a frame with the fields that `write` encodes to `buffer`, and returns the buffer.
/// `write` is called again if the fields need a newer format than the base format.
#[inline]
pub fn append_frame(buffer: Vec<u8>, write: impl Fn(&mut Writer)) -> Vec<u8> {
    let start = buffer.len();
    let mut w = Writer::append_to(buffer);
    w.is_restartable = true;
    loop {
        w.u8(w.format().0);
        write(&mut w);
        if !w.restart_in_required_format(start) {
            return w.into_vec();
        }
        #[cfg(feature = "testing")]
        probe::NEWEST_ENCODED.set(probe::NEWEST_ENCODED.get().max(w.format()));
    }
}

/// Returns a frame with the fields that `write` encodes.
pub fn frame(write: impl Fn(&mut Writer)) -> Bytes {
    append_frame(Vec::new(), write).into()
}

/// Returns a frame that contains `value`.
pub fn encode(value: &impl Wire) -> Bytes {
    frame(|w| value.write(w))
}

/// Starts a frame whose fields all exist in the base format, in a buffer of `capacity` bytes.
/// Finishing the writer panics if one of them does not.
#[inline]
pub fn begin_base_format(capacity: usize) -> Writer {
    let mut w = Writer::with_capacity(capacity);
    w.u8(FormatVersion::BASE.0);
    w
}

/// Like [`begin_base_format`], for a frame whose fields all exist in `format`.
pub fn begin_format(format: FormatVersion) -> Writer {
    let mut w = Writer::new();
    w.require(format);
    w.restart_in_required_format(0);
    w.u8(w.format().0);
    w
}

/// Returns a reader of the fields of `frame`. `subject` names the frame in errors.
///
/// # Errors
/// As [`Reader::begin_frame`].
#[inline]
pub fn open(frame: Bytes, subject: &'static str) -> CodecResult<Reader> {
    let mut r = Reader::new(frame, subject);
    r.begin_frame()?;
    Ok(r)
}

/// Decodes a frame that contains exactly one `T`. Fails like [`open`], or if it contains anything
/// else.
pub fn decode<T: Wire>(frame: Bytes, subject: &'static str) -> CodecResult<T> {
    let mut r = open(frame, subject)?;
    let value = T::read(&mut r)?;
    r.finish().map(|()| value)
}

/// Observations of the codecs on the current thread, for tests.
#[cfg(feature = "testing")]
pub mod probe {
    use std::cell::Cell;
    use std::panic::Location;

    use super::FormatVersion;

    thread_local! {
        pub(super) static NEWEST_ENCODED: Cell<FormatVersion> =
            const { Cell::new(FormatVersion::BASE) };
    }

    /// Returns the newest format of the frames that were encoded since the last call.
    pub fn take_newest_encoded() -> FormatVersion {
        NEWEST_ENCODED.take()
    }

    /// Returns the decoder that most recently rejected an unknown tag since the last call.
    pub fn take_rejecting_decoder() -> Option<&'static Location<'static>> {
        crate::codec::REJECTING_DECODER.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::CodecError;
    use crate::{wire_enum, wire_struct};

    #[derive(Debug, PartialEq)]
    struct Quota {
        name: String,
        limit: u32,
    }

    #[derive(Debug, PartialEq)]
    enum Command {
        Set(Vec<Quota>),
        Reset,
    }

    wire_struct!(Quota {
        name,
        #[since(3)]
        limit
    });
    wire_enum!(Command { 0 = Set(quotas), #[since(3)] 1 = Reset, });

    fn set(limits: &[u32]) -> Command {
        Command::Set(limits.iter().map(|&limit| Quota { name: "a".into(), limit }).collect())
    }

    #[test]
    fn frame_has_the_oldest_format_that_represents_it() {
        for (command, bytes) in [
            (set(&[0, 0]), &[2, 0, 2, 1, b'a', 1, b'a'][..]),
            (set(&[0, 5]), &[3, 0, 2, 1, b'a', 0, 1, b'a', 5]),
            (Command::Reset, &[3, 1]),
        ] {
            assert_eq!(encode(&command), bytes);
            assert_eq!(probe::take_newest_encoded(), FormatVersion::of(bytes));
            assert_eq!(decode(Bytes::copy_from_slice(bytes), "command"), Ok(command));
        }
        assert_eq!(append_frame(vec![9], |w| Command::Reset.write(w)), [9, 3, 1]);
    }

    #[test]
    fn newer_variants_and_formats_are_refused() {
        let read = |bytes| decode::<Command>(Bytes::from_static(bytes), "command");
        assert_eq!(read(&[2, 1]), Err(CodecError::UnknownTag { subject: "command", tag: 1 }));
        const UNKNOWN: u8 = FormatVersion::NEWEST_READABLE.0 + 1;
        let refusal = CodecError::NewerVersion { subject: "command", version: UNKNOWN.into() };
        assert_eq!(read(&[UNKNOWN, 1]), Err(refusal));
    }

    #[test]
    #[should_panic(expected = "needs format 3")]
    fn newer_field_is_not_dropped_outside_a_frame() {
        let mut w = Writer::new();
        set(&[5]).write(&mut w);
        w.into_bytes();
    }

    #[test]
    fn build_joins_only_clusters_in_its_range_but_reads_older_frames() {
        let range = FormatRange { oldest: FormatVersion(3), newest: FormatVersion(4) };
        let accepted = [2, 3, 4, 5].map(|format| range.check(FormatVersion(format)).is_ok());
        assert_eq!(accepted, [false, true, true, false]);
        let readable = [2, 3, 4, 5].map(|format| range.check_frame(&[format]).is_ok());
        assert_eq!(readable, [true, true, true, false]);
    }
}
