//! Tests of the framing of small files.

use basalt_base::codec::Reader;
use bytes::Bytes;

use basalt_core::internals::FileFraming;

#[test]
fn corruption_and_truncation_are_detected() {
    let frame = FileFraming { description: "a file", magic: *b"BSLTEST\0", version: 1 };
    let bytes = frame.encode(|w| w.str("test payload"));
    let decode = |bytes: Bytes| frame.decode(bytes, Reader::string);
    assert_eq!(decode(bytes.clone()).unwrap(), "test payload");
    for at in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 1;
        assert!(decode(damaged.into()).is_err(), "byte {at} flipped");
        assert!(decode(bytes.slice(..at)).is_err(), "cut at {at}");
    }
}
