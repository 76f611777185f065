//! Bloom filters, which let a lookup skip most files that lack its key.
//!
//! A filter is a bit array with ten bits per key, of which each key sets seven. About 0.8% of
//! absent keys pass. The positions derive from one 64-bit hash by double hashing (Kirsch and
//! Mitzenmacher, 2006). They are part of the file format and must not change.
//!
//! A filter is probed in place, in the bytes of its cached block. The `fastbloom` crate is not used
//! because it needs a copy that it owns, and because its bit layout has changed between releases.

const BITS_PER_KEY: usize = 10;
const PROBES: u64 = 7;
/// The smallest filter, in bytes. Fewer bits would raise the false positive rate.
const BYTES_MIN: usize = 8;

/// Returns the Bloom filter hash of `key`.
pub fn hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

/// Builds the filter for the keys with these `hashes`. It is empty if there are none.
pub fn build(hashes: &[u64]) -> Vec<u8> {
    if hashes.is_empty() {
        return Vec::new();
    }
    let mut filter = vec![0; (hashes.len() * BITS_PER_KEY).div_ceil(8).max(BYTES_MIN)];
    for hash in hashes {
        for probe in 0..PROBES {
            let bit = position(*hash, probe, filter.len());
            filter[bit / 8] |= 1 << (bit % 8);
        }
    }
    filter
}

/// Returns `false` if the key with this `hash` is certainly absent. An empty filter passes all
/// keys.
pub fn may_contain(filter: &[u8], hash: u64) -> bool {
    filter.is_empty()
        || (0..PROBES).all(|probe| {
            let bit = position(hash, probe, filter.len());
            filter[bit / 8] & 1 << (bit % 8) != 0
        })
}

fn position(hash: u64, probe: u64, bytes: usize) -> usize {
    let mixed = hash.wrapping_add(probe.wrapping_mul(hash.rotate_left(32) | 1));
    // Map to the range by multiplying, which is much faster than a remainder.
    ((u128::from(mixed) * (bytes as u128 * 8)) >> 64) as usize
}
