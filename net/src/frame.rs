//! The framing of the peer protocol between instances.
//!
//! ```text
//! offset  size  field
//!      0     4  length of the kind and payload, little-endian
//!      4     4  CRC-32 of the kind and payload, little-endian
//!      8     1  kind: 0 fast-lane message, 1 bulk-lane message, 2 hello, 3 challenge, 4 proof,
//!               5 refusal, 6 roster, 7 addressed message
//!      9     …  payload
//! ```
//!
//! A connection starts with a [`handshake`](crate::handshake), after which it carries only
//! messages, and the [rosters](crate::roster) of its ends.
//!
//! Any malformed frame closes the connection, so a corrupt message is never delivered. Messages in
//! flight are lost when a connection closes, which the higher-level protocols tolerate.

use basalt_core::base::limits;
use basalt_core::runtime::Lane;
use bytes::{Buf, Bytes, BytesMut};

/// The maximum size of a frame in bytes, including the header.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
/// The maximum size of a handshake frame, which bounds the memory that an unauthenticated peer can
/// make us buffer.
pub const HELLO_BYTES_MAX: usize = 1 << 10;

const HEADER_BYTES: usize = 8;
/// The sizes of the frames that are copied out of the decoder's buffer. The Raft log retains slices
/// of frames and accounts only for their length, but a frame of about one read would retain a
/// buffer of two. Smaller frames fill a buffer together, and a larger one fills it alone.
const COPIED_FRAME_BYTES: std::ops::Range<usize> = 16 << 10..1 << 20;

// The largest forwarded payload must fit in a frame, with 4 MiB to spare for its envelope.
const _: () = assert!(limits::FORWARDED_BYTES_MAX + (4 << 20) < FRAME_BYTES_MAX);
const _: () = assert!(HELLO_BYTES_MAX < FRAME_BYTES_MAX && FRAME_BYTES_MAX <= u32::MAX as usize);

/// An error decoding or encoding a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("frame of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("empty frame")]
    Empty,
    #[error("frame checksum mismatch")]
    Checksum,
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
}

/// The type of a frame: a message, a step of the handshake, or a roster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameKind {
    Message(Lane),
    Hello,
    Challenge,
    Proof,
    Refusal,
    Roster,
    /// A fast-lane message that [names](crate::roster::Addressing) its sender and recipient.
    Addressed,
}

impl FrameKind {
    fn byte(self) -> u8 {
        match self {
            FrameKind::Message(Lane::Fast) => 0,
            FrameKind::Message(Lane::Bulk) => 1,
            FrameKind::Hello => 2,
            FrameKind::Challenge => 3,
            FrameKind::Proof => 4,
            FrameKind::Refusal => 5,
            FrameKind::Roster => 6,
            FrameKind::Addressed => 7,
        }
    }

    fn from_byte(byte: u8) -> Result<FrameKind, FrameError> {
        match byte {
            0 => Ok(FrameKind::Message(Lane::Fast)),
            1 => Ok(FrameKind::Message(Lane::Bulk)),
            2 => Ok(FrameKind::Hello),
            3 => Ok(FrameKind::Challenge),
            4 => Ok(FrameKind::Proof),
            5 => Ok(FrameKind::Refusal),
            6 => Ok(FrameKind::Roster),
            7 => Ok(FrameKind::Addressed),
            other => Err(FrameError::UnknownKind(other)),
        }
    }
}

/// Appends one frame of type `kind` to `out`, calling `write` to append the payload. Fails and
/// leaves `out` unchanged if the frame exceeds [`FRAME_BYTES_MAX`].
pub fn append(
    out: &mut Vec<u8>,
    kind: FrameKind,
    write: impl FnOnce(&mut Vec<u8>),
) -> Result<(), FrameError> {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    out.push(kind.byte());
    write(out);
    let bytes = out.len() - start;
    if bytes > FRAME_BYTES_MAX {
        out.truncate(start);
        return Err(FrameError::TooLarge { bytes, limit: FRAME_BYTES_MAX });
    }
    let body = start + HEADER_BYTES;
    let checksum = crc32fast::hash(&out[body..]);
    let len = (bytes - HEADER_BYTES) as u32;
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    out[start + 4..body].copy_from_slice(&checksum.to_le_bytes());
    Ok(())
}

/// An incremental decoder that splits a byte stream into frames.
#[derive(Debug)]
pub struct FrameDecoder {
    buffer: BytesMut,
    limit: usize,
}

impl FrameDecoder {
    /// Creates a decoder that accepts only small handshake frames until
    /// [`FrameDecoder::allow_messages`] is called.
    pub fn new() -> FrameDecoder {
        FrameDecoder { buffer: BytesMut::new(), limit: HELLO_BYTES_MAX }
    }

    pub fn allow_messages(&mut self) {
        self.limit = FRAME_BYTES_MAX;
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, or `None` if more bytes are needed. After an error, the
    /// stream cannot be decoded any further.
    pub fn next_frame(&mut self) -> Result<Option<(FrameKind, Bytes)>, FrameError> {
        let Some(header) = self.buffer.get(..HEADER_BYTES) else { return Ok(None) };
        let mut header = header;
        let len = header.get_u32_le() as usize;
        let checksum = header.get_u32_le();
        let bytes = HEADER_BYTES + len;
        if bytes > self.limit {
            return Err(FrameError::TooLarge { bytes, limit: self.limit });
        }
        if len == 0 {
            return Err(FrameError::Empty);
        }
        if self.buffer.len() < bytes {
            return Ok(None);
        }
        let mut body = if COPIED_FRAME_BYTES.contains(&bytes) {
            let copy = Bytes::copy_from_slice(&self.buffer[..bytes]);
            self.buffer.advance(bytes);
            copy
        } else {
            self.buffer.split_to(bytes).freeze()
        };
        body.advance(HEADER_BYTES);
        if crc32fast::hash(&body) != checksum {
            return Err(FrameError::Checksum);
        }
        let kind = FrameKind::from_byte(body.get_u8())?;
        Ok(Some((kind, body)))
    }
}

impl Default for FrameDecoder {
    fn default() -> FrameDecoder {
        FrameDecoder::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn kind() -> impl Strategy<Value = FrameKind> {
        prop_oneof![
            Just(FrameKind::Message(Lane::Fast)),
            Just(FrameKind::Message(Lane::Bulk)),
            Just(FrameKind::Hello),
            Just(FrameKind::Challenge),
            Just(FrameKind::Proof),
            Just(FrameKind::Refusal),
            Just(FrameKind::Roster),
            Just(FrameKind::Addressed)
        ]
    }

    fn decode_all(decoder: &mut FrameDecoder) -> Result<Vec<(FrameKind, Bytes)>, FrameError> {
        let mut frames = Vec::new();
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
        Ok(frames)
    }

    #[test]
    fn frames_of_about_one_read_retain_only_their_own_bytes() {
        let mut stream = Vec::new();
        for _ in 0..8 {
            append(&mut stream, FrameKind::Roster, |out| out.extend([7; 68 << 10])).unwrap();
        }
        let mut decoder = FrameDecoder::new();
        decoder.allow_messages();
        let mut frames = Vec::new();
        for read in stream.chunks(crate::inbox::READ_BYTES_MAX) {
            decoder.push(read);
            frames.extend(decode_all(&mut decoder).unwrap());
        }
        drop(decoder);
        let capacity = |frame: Bytes| frame.try_into_mut().unwrap().capacity();
        let retained: Vec<usize> = frames.into_iter().map(|(_, frame)| capacity(frame)).collect();
        assert_eq!(retained, [68 << 10; 8]);
    }

    proptest! {
        #[test]
        fn frames_round_trip_for_any_chunking(
            frames in prop::collection::vec((kind(), prop::collection::vec(any::<u8>(), 0..300)), 0..20),
            cuts in prop::collection::vec(1usize..200, 1..20),
        ) {
            let mut stream = Vec::new();
            for (kind, payload) in &frames {
                append(&mut stream, *kind, |out| out.extend_from_slice(payload)).unwrap();
            }
            let mut decoder = FrameDecoder::new();
            decoder.allow_messages();
            let mut out = Vec::new();
            let mut rest = &stream[..];
            for cut in cuts.iter().cycle() {
                let (now, later) = rest.split_at((*cut).min(rest.len()));
                decoder.push(now);
                out.extend(decode_all(&mut decoder).unwrap());
                rest = later;
                if rest.is_empty() {
                    break;
                }
            }
            let expected: Vec<_> =
                frames.into_iter().map(|(kind, payload)| (kind, Bytes::from(payload))).collect();
            prop_assert_eq!(out, expected);
        }

        #[test]
        fn a_damaged_frame_is_never_delivered(
            payload in prop::collection::vec(any::<u8>(), 0..100),
            position in any::<prop::sample::Index>(),
            flip in 1u8..=255,
        ) {
            let mut stream = Vec::new();
            append(&mut stream, FrameKind::Message(Lane::Fast), |out| out.extend_from_slice(&payload))
                .unwrap();
            let position = position.index(stream.len());
            stream[position] ^= flip;
            let mut decoder = FrameDecoder::new();
            decoder.allow_messages();
            decoder.push(&stream);
            prop_assert!(!matches!(decoder.next_frame(), Ok(Some(_))));
        }

        #[test]
        fn decoding_never_panics(stream in prop::collection::vec(any::<u8>(), 0..500)) {
            let mut decoder = FrameDecoder::new();
            decoder.push(&stream);
            let _ = decode_all(&mut decoder);
        }
    }

    #[test]
    fn large_frames_are_rejected_before_the_handshake() {
        let mut decoder = FrameDecoder::new();
        decoder.push(b"GET / HTTP/1.1\r\n");
        assert!(matches!(decoder.next_frame(), Err(FrameError::TooLarge { .. })));
    }

    #[test]
    fn oversized_lengths_are_rejected_immediately() {
        for len in [FRAME_BYTES_MAX as u32, i32::MAX as u32, u32::MAX] {
            let mut decoder = FrameDecoder::new();
            decoder.allow_messages();
            decoder.push(&len.to_le_bytes());
            decoder.push(&[0; 4]);
            assert!(matches!(decoder.next_frame(), Err(FrameError::TooLarge { .. })), "{len}");
        }
    }
}
