//! Encoding primitives for disk records and network messages.
//!
//! The format consists of little-endian fixed-width integers, LEB128 varints and length-prefixed
//! byte strings. [`Reader`] accepts untrusted input: it checks every length against the remaining
//! bytes, so it never panics and its allocations are bounded by the input size.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};

pub use crate::format_version::FormatVersion;

#[cfg(feature = "testing")]
thread_local! {
    /// The decoder that most recently rejected an unknown tag on this thread.
    pub(crate) static REJECTING_DECODER: std::cell::Cell<Option<&'static std::panic::Location<'static>>> =
        const { std::cell::Cell::new(None) };
}

/// A decoding error. The input is corrupt or was written by an incompatible version. `subject`
/// names the record or message being decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{subject}: {needed} bytes needed, {left} left")]
    Truncated { subject: &'static str, needed: usize, left: usize },
    #[error("{subject}: unknown tag {tag}")]
    UnknownTag { subject: &'static str, tag: u64 },
    #[error("{subject}: {reason}")]
    Invalid { subject: &'static str, reason: &'static str },
    #[error("{subject}: version {version} is not supported by this build")]
    NewerVersion { subject: &'static str, version: u64 },
    #[error("{left} bytes left over after {subject}")]
    TrailingBytes { subject: &'static str, left: usize },
}

/// The result of a decoding operation.
pub type CodecResult<T> = Result<T, CodecError>;

/// The first format in which nested values have the format of their frame.
const NESTED_SINCE: FormatVersion = FormatVersion(4);

/// Returns the format of the values that are nested in a frame of the format `outer`.
fn nested_format(outer: FormatVersion) -> FormatVersion {
    if outer >= NESTED_SINCE { outer } else { outer.min(FormatVersion::BASE) }
}

/// An encoder that appends fields to a growable buffer.
#[derive(Debug, Default)]
pub struct Writer {
    buffer: Vec<u8>,
    /// The format being written. Only a [frame](crate::format) can have a newer one than the base.
    format: FormatVersion,
    /// The oldest format that can represent everything written so far.
    required: FormatVersion,
    /// Whether the writer belongs to a frame that is written again if it needs a newer format.
    pub(crate) is_restartable: bool,
}

impl Writer {
    #[inline]
    pub fn new() -> Writer {
        Writer::default()
    }

    /// Creates a writer that appends to the existing contents of `buffer`. [`Writer::into_vec`]
    /// returns the buffer.
    #[inline]
    pub fn append_to(buffer: Vec<u8>) -> Writer {
        Writer { buffer, ..Writer::default() }
    }

    #[inline]
    pub fn with_capacity(bytes: usize) -> Writer {
        Writer::append_to(Vec::with_capacity(bytes))
    }

    #[inline]
    pub(crate) fn format(&self) -> FormatVersion {
        self.format
    }

    /// Declares that the value being written does not exist before `format`.
    #[inline]
    pub fn require(&mut self, format: FormatVersion) {
        self.required = self.required.max(format);
    }

    /// Like [`Writer::require`], but has no effect unless the format can still be raised. Use it
    /// for a tag that also occurs outside frames, such as a type's tag in a stored expression.
    #[inline]
    pub fn require_in_frame(&mut self, format: FormatVersion) {
        if self.is_restartable {
            self.require(format);
        }
    }

    /// Returns whether the frame will be written again in a newer format, so that the rest of this
    /// pass can be skipped.
    #[inline]
    pub fn will_restart(&self) -> bool {
        self.is_restartable && self.required > self.format
    }

    /// Writes the fields that `write` encodes as one byte string, which [`Reader::nested`] opens.
    /// From format 4 on, they have the format of this writer, and can raise it.
    pub fn nested(&mut self, write: impl FnOnce(&mut Writer)) {
        let mut inner = Writer { buffer: Vec::new(), format: nested_format(self.format), ..*self };
        write(&mut inner);
        if inner.required >= NESTED_SINCE {
            self.require(inner.required);
        }
        self.bytes(&inner.buffer);
    }

    /// Switches to the required format and discards the bytes from the offset `start` on. Returns
    /// `false`, without any effect, if the format is sufficient.
    #[inline]
    pub(crate) fn restart_in_required_format(&mut self, start: usize) -> bool {
        let is_insufficient = self.required > self.format;
        if is_insufficient {
            self.format = self.required;
            self.buffer.truncate(start);
        }
        is_insufficient
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    #[inline]
    pub fn u8(&mut self, v: u8) {
        self.buffer.push(v);
    }

    #[inline]
    pub fn bool(&mut self, v: bool) {
        self.buffer.push(u8::from(v));
    }

    #[inline]
    pub fn u16(&mut self, v: u16) {
        self.buffer.extend_from_slice(&v.to_le_bytes());
    }

    #[inline]
    pub fn u32(&mut self, v: u32) {
        self.buffer.extend_from_slice(&v.to_le_bytes());
    }

    #[inline]
    pub fn u64(&mut self, v: u64) {
        self.buffer.extend_from_slice(&v.to_le_bytes());
    }

    #[inline]
    pub fn i32(&mut self, v: i32) {
        self.buffer.extend_from_slice(&v.to_le_bytes());
    }

    #[inline]
    pub fn i64(&mut self, v: i64) {
        self.buffer.extend_from_slice(&v.to_le_bytes());
    }

    /// Writes an LEB128 varint: 7 bits per byte, least significant first, 1 to 10 bytes in total.
    #[inline(always)]
    pub fn varint(&mut self, v: u64) {
        if v < 0x80 {
            return self.buffer.push(v as u8);
        }
        self.long_varint(v);
    }

    fn long_varint(&mut self, mut v: u64) {
        let (mut bytes, mut len) = ([0; 10], 0);
        while v >= 0x80 {
            bytes[len] = (v as u8) | 0x80;
            len += 1;
            v >>= 7;
        }
        bytes[len] = v as u8;
        self.buffer.extend_from_slice(&bytes[..=len]);
    }

    /// Writes the length as a varint, followed by the bytes.
    #[inline]
    pub fn bytes(&mut self, v: &[u8]) {
        self.varint(v.len() as u64);
        self.buffer.extend_from_slice(v);
    }

    #[inline]
    pub fn str(&mut self, v: &str) {
        self.bytes(v.as_bytes());
    }

    /// Writes the bytes without a length prefix.
    #[inline]
    pub fn raw(&mut self, v: &[u8]) {
        self.buffer.extend_from_slice(v);
    }

    /// Writes a byte that tells whether `v` is `Some`, and if so calls `write` to encode the value.
    pub fn option<T>(&mut self, v: Option<T>, write: impl FnOnce(&mut Writer, T)) {
        self.bool(v.is_some());
        if let Some(v) = v {
            write(self, v);
        }
    }

    /// Writes the number of items as a varint, then calls `write` to encode each item.
    pub fn list<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Writer, &T)) {
        self.varint(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }

    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        &self.buffer
    }

    /// Returns the buffer. Panics if a value outside a frame needed a newer format than the first.
    #[inline]
    pub fn into_vec(self) -> Vec<u8> {
        assert!(self.required <= self.format, "an encoded value needs format {}", self.required);
        self.buffer
    }

    #[inline]
    pub fn into_bytes(self) -> Bytes {
        Bytes::from(self.into_vec())
    }
}

/// A change of the references to relations in a value, which is applied while the value is decoded.
pub trait Relocation: Debug + Send + Sync {
    /// Returns the OID that replaces `oid`, which is `oid` itself for an object that keeps it.
    fn oid(&self, oid: u32) -> u32;

    /// Returns the OID of the role that replaces the role `oid`.
    fn role(&self, oid: u32) -> u32;

    /// Returns `text` with the OIDs in it replaced.
    fn text(&self, text: String) -> String;
}

/// A decoder that consumes fields from the front of a buffer. Byte strings are returned without
/// copying.
#[derive(Clone, Debug)]
pub struct Reader {
    rest: Bytes,
    /// The name of the record or message being decoded, for error messages.
    subject: &'static str,
    format: FormatVersion,
    relocation: Option<Arc<dyn Relocation>>,
}

impl Reader {
    #[inline]
    pub fn new(bytes: Bytes, subject: &'static str) -> Reader {
        Reader { rest: bytes, subject, format: FormatVersion::BASE, relocation: None }
    }

    /// Reads the byte that starts a [frame](crate::format), and continues in that format.
    ///
    /// # Errors
    /// [`CodecError::NewerVersion`] if this build does not know the format.
    #[inline]
    pub fn begin_frame(&mut self) -> CodecResult<()> {
        self.format = FormatVersion(self.u8()?);
        match self.format {
            FormatVersion(0) => self.invalid("invalid format version"),
            format if format > FormatVersion::NEWEST_READABLE => {
                Err(CodecError::NewerVersion { subject: self.subject, version: format.0.into() })
            }
            _ => Ok(()),
        }
    }

    /// Returns the format of the [frame](crate::format) being read, or else the base format.
    #[inline]
    pub fn format(&self) -> FormatVersion {
        self.format
    }

    /// Returns a reader of `bytes` that were written by [`Writer::nested`], and read from this one.
    pub fn nested(&self, bytes: Bytes, subject: &'static str) -> Reader {
        Reader { format: nested_format(self.format), ..Reader::new(bytes, subject) }
    }

    /// Returns a reader that applies `relocation` to the IDs of relations and roles, and to
    /// strings.
    pub fn with_relocation(self, relocation: Arc<dyn Relocation>) -> Reader {
        Reader { relocation: Some(relocation), ..self }
    }

    /// Returns the replacement for the decoded `oid`, which may be that of a relation.
    #[inline]
    pub fn relocate(&self, oid: u32) -> u32 {
        self.relocation.as_ref().map_or(oid, |relocation| relocation.oid(oid))
    }

    /// Returns the replacement for the decoded `oid` of a role.
    #[inline]
    pub fn relocate_role(&self, oid: u32) -> u32 {
        self.relocation.as_ref().map_or(oid, |relocation| relocation.role(oid))
    }

    /// Returns the replacement for the decoded `text`, which may refer to relations.
    pub fn relocate_text(&self, text: String) -> String {
        match &self.relocation {
            Some(relocation) => relocation.text(text),
            None => text,
        }
    }

    /// Returns the number of unread bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Returns all unread bytes.
    #[inline]
    pub fn rest(self) -> Bytes {
        self.rest
    }

    /// Returns the unread bytes without consuming them.
    #[inline]
    pub fn peek(&self) -> &[u8] {
        &self.rest
    }

    /// Checks that the input was consumed completely. Errors: [`CodecError::TrailingBytes`].
    #[inline]
    pub fn finish(self) -> CodecResult<()> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(CodecError::TrailingBytes { subject: self.subject, left: self.rest.len() })
        }
    }

    pub fn invalid<T>(&self, reason: &'static str) -> CodecResult<T> {
        Err(CodecError::Invalid { subject: self.subject, reason })
    }

    #[track_caller]
    pub fn unknown_tag<T>(&self, tag: impl Into<u64>) -> CodecResult<T> {
        #[cfg(feature = "testing")]
        REJECTING_DECODER.set(Some(std::panic::Location::caller()));
        Err(CodecError::UnknownTag { subject: self.subject, tag: tag.into() })
    }

    /// Reads `len` bytes that have no length prefix. The result shares the input buffer.
    #[inline]
    pub fn raw(&mut self, len: usize) -> CodecResult<Bytes> {
        if self.rest.len() < len {
            return self.truncated(len);
        }
        Ok(self.rest.split_to(len))
    }

    fn array<const N: usize>(&mut self) -> CodecResult<[u8; N]> {
        let Some(bytes) = self.rest.first_chunk::<N>().copied() else { return self.truncated(N) };
        self.rest.advance(N);
        Ok(bytes)
    }

    fn truncated<T>(&self, needed: usize) -> CodecResult<T> {
        Err(CodecError::Truncated { subject: self.subject, needed, left: self.rest.len() })
    }

    #[inline]
    pub fn u8(&mut self) -> CodecResult<u8> {
        Ok(self.array::<1>()?[0])
    }

    #[inline]
    pub fn bool(&mut self) -> CodecResult<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => self.invalid("invalid boolean value"),
        }
    }

    #[inline]
    pub fn u16(&mut self) -> CodecResult<u16> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn u32(&mut self) -> CodecResult<u32> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn u64(&mut self) -> CodecResult<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn i32(&mut self) -> CodecResult<i32> {
        Ok(i32::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn i64(&mut self) -> CodecResult<i64> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn varint(&mut self) -> CodecResult<u64> {
        let first = self.u8()?;
        if first < 0x80 { Ok(u64::from(first)) } else { self.long_varint(first) }
    }

    /// Reads the rest of a varint that has more bytes than its `first`.
    fn long_varint(&mut self, first: u8) -> CodecResult<u64> {
        let (rest, mut value) = (&self.rest[..], u64::from(first & 0x7f));
        for at in 0..9 {
            let Some(&byte) = rest.get(at) else {
                self.rest.clear();
                return self.truncated(1);
            };
            let part = u64::from(byte & 0x7f);
            if at == 8 && part > 1 {
                return self.invalid("varint overflows 64 bits");
            }
            value |= part << (7 * at + 7);
            if byte < 0x80 {
                self.rest.advance(at + 1);
                return Ok(value);
            }
        }
        self.invalid("varint is longer than 10 bytes")
    }

    /// Reads a varint and converts it to `T`. Fails if the value is out of range for `T`.
    pub fn varint_as<T: TryFrom<u64>>(&mut self) -> CodecResult<T> {
        let value = self.varint()?;
        match T::try_from(value) {
            Ok(v) => Ok(v),
            Err(_) => self.invalid("integer out of range for its field"),
        }
    }

    #[inline]
    pub fn bytes(&mut self) -> CodecResult<Bytes> {
        let len: usize = self.varint_as()?;
        self.raw(len)
    }

    pub fn string(&mut self) -> CodecResult<String> {
        let bytes = self.bytes()?;
        match std::str::from_utf8(&bytes) {
            Ok(s) => Ok(s.to_owned()),
            Err(_) => self.invalid("string is not valid UTF-8"),
        }
    }

    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Reader) -> CodecResult<T>,
    ) -> CodecResult<Option<T>> {
        if self.bool()? { Ok(Some(read(self)?)) } else { Ok(None) }
    }

    /// Reads a varint item count, then calls `read` to decode each item. Each item must occupy at
    /// least one byte, so a count above the remaining length is rejected before allocating.
    pub fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Reader) -> CodecResult<T>,
    ) -> CodecResult<Vec<T>> {
        let count: usize = self.varint_as()?;
        if count == 0 {
            return Ok(Vec::new());
        }
        if count > self.rest.len() {
            return Err(CodecError::Truncated {
                subject: self.subject,
                needed: count,
                left: self.rest.len(),
            });
        }
        let mut items = Vec::with_capacity(count.min(1024));
        for _ in 0..count {
            items.push(read(self)?);
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn fields_round_trip(a in any::<u64>(), b in any::<Vec<u8>>(), c in any::<Option<u32>>()) {
            let mut w = Writer::new();
            w.varint(a);
            w.bytes(&b);
            w.option(c, Writer::u32);
            let mut r = Reader::new(w.into_bytes(), "test");
            prop_assert_eq!(r.varint().unwrap(), a);
            prop_assert_eq!(r.bytes().unwrap(), Bytes::from(b));
            prop_assert_eq!(r.option(Reader::u32).unwrap(), c);
            prop_assert!(r.finish().is_ok());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(input in any::<Vec<u8>>()) {
            let mut r = Reader::new(Bytes::from(input), "test");
            let _ = r.list(|r| r.bytes());
            let _ = r.string();
            let _ = r.varint_as::<u16>();
        }
    }
}
