//! Writes the golden files of the current format, by exploring what the decoders accept.
//!
//! A decoder reports whether its input is truncated or invalid, so a valid sample can be grown byte
//! by byte. Replacing each byte of a sample with an unused tag then reveals the enums in it, and
//! every variant of a newly found enum gets a sample of its own.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use basalt_core::runtime::Rng;

use super::*;

/// The number of samples that are grown for each variant. Only one is recorded.
const SAMPLES_PER_TAG: usize = 24;
/// The number of decoded bytes after which a variant that has a sample gets no further ones. A
/// sample is decoded once per byte, so those that contain a whole catalog would otherwise take
/// hours.
const DECODED_BYTES_PER_TAG: usize = 500_000;
/// The number of decoder calls after which a sample is given up.
const STEPS_MAX: usize = 4_000;
/// The length in bytes up to which a longer sample is preferred, because it has more fields.
const PREFERRED_BYTES_MAX: usize = 160;
/// Values that random bytes would not produce: an SQLSTATE, and the OIDs of `lower`, `count` and
/// `row_number` in both integer encodings.
const WORDS: &[&[u8]] = &[
    b"\x0523505",
    &[0xe6, 0x06],
    &[0x66, 0x03, 0, 0],
    &[0xf3, 0x15],
    &[0xf3, 0x0a, 0, 0],
    &[0x9c, 0x18],
    &[0x1c, 0x0c, 0, 0],
];

/// A valid input of a decoder.
struct Sample {
    /// The input, which is in the current format and can therefore hold every variant.
    input: Vec<u8>,
    /// The decoded value as the encoder writes it, in the oldest format that can represent it.
    encoded: Bytes,
}

/// Returns a random sample whose input starts with `prefix`, or `None` if the search fails. Adds
/// its work to `decoded_bytes`.
fn grow(codec: &Codec, prefix: &[u8], rng: &mut Rng, decoded_bytes: &mut usize) -> Option<Sample> {
    let (mut bytes, mut starts, mut failures) = (prefix.to_vec(), Vec::new(), 0);
    let zero_percent = rng.range(30, 90);
    for _ in 0..STEPS_MAX {
        *decoded_bytes += bytes.len();
        match (codec.round_trip)(Bytes::copy_from_slice(&bytes)) {
            // A decoder may accept redundant encodings, such as a map with a repeated key.
            Ok(encoded) => {
                let is_stable = (codec.round_trip)(encoded.clone()) == Ok(encoded.clone());
                return is_stable.then_some(Sample { input: bytes, encoded });
            }
            Err(CodecError::Truncated { .. }) => failures = 0,
            Err(_) => {
                failures += 1;
                let undone = if failures % 60 == 0 { rng.range(2, 12) as usize } else { 1 };
                let kept = starts.len().checked_sub(undone)?;
                bytes.truncate(starts[kept]);
                starts.truncate(kept);
            }
        }
        starts.push(bytes.len());
        match rng.below(100) {
            _ if failures == 0 => bytes.push(u8::from(rng.below(100) >= zero_percent)),
            0..20 => bytes.extend(*rng.choose(WORDS)?),
            20..60 => bytes.push(rng.below(4) as u8),
            _ => bytes.push(rng.below(256) as u8),
        }
    }
    None
}

fn grow_samples(codec: &Codec, prefix: &[u8], rng: &mut Rng) -> Vec<Sample> {
    let (mut samples, mut decoded_bytes) = (Vec::new(), 0);
    for _ in 0..SAMPLES_PER_TAG {
        samples.extend(grow(codec, prefix, rng, &mut decoded_bytes));
        if decoded_bytes > DECODED_BYTES_PER_TAG && !samples.is_empty() {
            break;
        }
    }
    samples
}

pub(super) fn write_golden_files() {
    let (mut samples, mut tags, mut found) = (BTreeSet::new(), String::new(), BTreeSet::new());
    let mut rng = Rng::from_u64(1);
    for codec in CODECS {
        let is_framed = codec.name != "expression";
        let root = Vec::from_iter(is_framed.then_some(FormatVersion::CURRENT.0));
        // Short prefixes come first, so that an enum is explored where its samples are small.
        let mut prefixes = BinaryHeap::from(vec![Reverse((root.len(), root)); 8]);
        while let Some(Reverse((_, prefix))) = prefixes.pop() {
            let grown = grow_samples(codec, &prefix, &mut rng);
            // The enums within the prefix were found in the sample that it came from.
            let inputs = grown.iter().map(|sample| &sample.input);
            for before in
                inputs.flat_map(|input| (prefix.len()..input.len()).map(|at| &input[..at]))
            {
                if codec.rejecter(before, UNUSED_TAG).is_some_and(|decoder| found.insert(decoder)) {
                    let accepted = codec.tags_after(before);
                    tags += &format!("{} {} {}\n", codec.name, hex(before), hex(&accepted));
                    let variants = accepted.iter().map(|tag| [before, &[*tag]].concat());
                    prefixes.extend(variants.map(|variant| Reverse((variant.len(), variant))));
                }
            }
            let wanted = prefix.len() + PREFERRED_BYTES_MAX;
            let encoded = grown.iter().map(|sample| &sample.encoded);
            match encoded.min_by_key(|sample| sample.len().abs_diff(wanted)) {
                Some(sample) => drop(samples.insert(format!("{} {}\n", codec.name, hex(sample)))),
                None => eprintln!("no sample of {} starts with {}", codec.name, hex(&prefix)),
            }
        }
    }
    eprintln!("{} samples of {} enums", samples.len(), found.len());
    let builtins = builtins().into_iter().map(|line| line + "\n").collect();
    let samples = samples.into_iter().collect();
    for (file, text) in [("samples.txt", samples), ("tags.txt", tags), ("builtins.txt", builtins)] {
        let path = path(FormatVersion::CURRENT, file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
}
