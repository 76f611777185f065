//! The compression of similar keys, by storing the bytes in which they all agree only once.
//!
//! This generalizes prefix compression. Adjacent index keys also agree in their null markers, and
//! in the high bytes of their later columns:
//!
//! ```text
//!   keys      01 00 00 00 07  01 00 00 12 9a          packed   07 12 9a
//!             01 00 00 00 08  01 00 00 03 11  ff               08 03 11 ff
//!   pattern   01 00 00 00 ··  01 00 00 ·· ··
//! ```
//! Packed keys have the same order as the keys, so a search does not unpack them.

use std::cmp::Ordering;

use crate::inline_key::{Key, KeyRef};

/// The number of leading positions that can vary. A later difference ends the pattern.
const VARYING_MAX: usize = u64::BITS as usize;

/// The positions at which all keys of a set have the same byte as one of them, the *template*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPattern {
    /// The number of leading positions that the pattern covers. No key is shorter.
    len: usize,
    /// A bit for each of those positions at which the keys differ.
    varying: u64,
}

impl KeyPattern {
    /// Returns the pattern of `template` alone.
    pub fn of(template: &[u8]) -> KeyPattern {
        KeyPattern { len: template.len(), varying: 0 }
    }

    /// Returns the pattern of the set after adding `key`.
    #[inline]
    #[must_use]
    pub fn with(self, template: &[u8], key: &[u8]) -> KeyPattern {
        let mut len = self.len.min(key.len());
        if len > VARYING_MAX {
            len = (VARYING_MAX..len).find(|at| template[*at] != key[*at]).unwrap_or(len);
        }
        let head = len.min(VARYING_MAX);
        let varying = self.varying & bits_below(len) | differences(&template[..head], &key[..head]);
        KeyPattern { len, varying }
    }

    /// Returns the number of bytes that packing removes from each key.
    #[inline]
    pub fn shared_bytes(self) -> usize {
        self.len - self.varying.count_ones() as usize
    }

    /// Returns the first positions at which the keys can differ, in ascending order.
    pub fn first_varying<const N: usize>(self) -> [usize; N] {
        let mut all = positions(self.varying).chain(self.len..);
        std::array::from_fn(|_| all.next().expect("the positions do not end"))
    }

    /// Appends the packed form of `key`, which must match the pattern, to `out`.
    #[inline]
    pub fn pack_into(self, key: &[u8], out: &mut Vec<u8>) {
        positions(self.varying).for_each(|at| out.push(key[at]));
        if key.len() > self.len {
            out.extend_from_slice(&key[self.len..]);
        }
    }

    #[inline]
    fn pack(self, key: &[u8]) -> Key {
        let mut packed = Key::new(&key[self.shared_bytes()..]);
        for (at, byte) in positions(self.varying).zip(packed.as_mut_slice()) {
            *byte = key[at];
        }
        packed
    }

    /// Packs the longest prefix of `key` that matches the pattern. Unless all of `key` matches, also
    /// returns how the keys of the set that have this prefix compare with `key`.
    #[inline]
    pub fn pack_prefix(self, template: &[u8], key: &[u8]) -> (Key, Option<Ordering>) {
        let wider = self.with(template, key);
        if wider == self {
            return (self.pack(key), None);
        }
        let len = positions(wider.varying & !self.varying).next().unwrap_or(wider.len);
        let prefix = KeyPattern { len, varying: self.varying & bits_below(len) };
        (prefix.pack(&key[..len]), Some(template.get(len).cmp(&key.get(len))))
    }

    /// Restores the key whose packed form is `packed`, without its first `skipped` bytes.
    #[inline]
    pub fn unpack(self, template: &[u8], packed: &[u8], skipped: usize) -> Key {
        let (varying, tail) = packed.split_at(self.varying.count_ones() as usize);
        let mut key = KeyRef::new(&template[..self.len], tail).skip(skipped).to_key();
        let (bytes, wanted) = (key.as_mut_slice(), self.varying & !bits_below(skipped));
        let varying = &varying[varying.len() - wanted.count_ones() as usize..];
        for (at, byte) in positions(wanted).zip(varying) {
            bytes[at - skipped] = *byte;
        }
        key
    }
}

#[inline]
fn bits_below(count: usize) -> u64 {
    if count < VARYING_MAX { (1 << count) - 1 } else { u64::MAX }
}

/// Returns the positions of the set `bits` in ascending order.
#[inline]
fn positions(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let at = (bits != 0).then(|| bits.trailing_zeros())?;
        bits &= bits - 1;
        Some(at as usize)
    })
}

/// Returns a bit for each position at which `a` and `b` differ. They must have the same length, of
/// at most [`VARYING_MAX`].
#[inline]
fn differences(a: &[u8], b: &[u8]) -> u64 {
    const LOW_BITS: u64 = u64::from_le_bytes([0x7F; 8]);
    let Some(last) = a.len().checked_sub(8) else {
        return a.iter().zip(b).rev().fold(0, |bits, (a, b)| bits << 1 | u64::from(a != b));
    };
    let word = |bytes: &[u8]| u64::from_le_bytes(*bytes.first_chunk().expect("a word remains"));
    let of_word = |at: usize| {
        let changed = word(&a[at..]) ^ word(&b[at..]);
        // Set the high bit of each nonzero byte, and then gather those bits in the highest byte.
        let high_bits = (((changed & LOW_BITS) + LOW_BITS) | changed) & !LOW_BITS;
        high_bits.wrapping_mul(0x0002_0408_1020_4081) >> 56 << at
    };
    (0..last.div_ceil(8)).fold(of_word(last), |bits, word| bits | of_word(8 * word))
}
