//! The stored form of vectors.
//!
//! Each element is a big-endian float whose sign bit is inverted, as are its other bits if it is
//! negative. Stored vectors therefore sort bytewise in the order of their elements. Equal vectors
//! must have equal bytes, so a negative zero is stored as zero.

use half::f16;

/// The width of the elements of a vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// IEEE 754 binary32.
    Single,
    /// IEEE 754 binary16.
    Half,
}

/// Returns the bits of a float, which are aligned with the top of the word, in their stored form.
fn to_ordered(bits: u32) -> u32 {
    let bits = if bits << 1 == 0 { 0 } else { bits };
    bits ^ ((bits.cast_signed() >> 31).cast_unsigned() | 1 << 31)
}

fn from_ordered(ordered: u32) -> u32 {
    ordered ^ (((!ordered).cast_signed() >> 31).cast_unsigned() | 1 << 31)
}

impl Precision {
    /// Returns the size of an element in bytes.
    pub fn element_bytes(self) -> usize {
        match self {
            Precision::Single => 4,
            Precision::Half => 2,
        }
    }

    /// Returns the nearest value of this precision, which is infinite if `value` is too large.
    pub fn round(self, value: f32) -> f32 {
        match self {
            Precision::Single => value,
            Precision::Half => f16::from_f32(value).to_f32(),
        }
    }

    /// Returns the stored form of `elements`, which are [rounded](Precision::round).
    pub fn encode(self, elements: &[f32]) -> Vec<u8> {
        let half = |value: &f32| u32::from(f16::from_f32(*value).to_bits()) << 16;
        match self {
            Precision::Single => elements
                .iter()
                .flat_map(|value| to_ordered(value.to_bits()).to_be_bytes())
                .collect(),
            Precision::Half => {
                let stored = |value: &f32| ((to_ordered(half(value)) >> 16) as u16).to_be_bytes();
                elements.iter().flat_map(stored).collect()
            }
        }
    }

    /// Returns the elements of a stored vector. An incomplete last element is ignored.
    pub fn decode(self, stored: &[u8]) -> Vec<f32> {
        let single = |bytes: &[u8; 4]| f32::from_bits(from_ordered(u32::from_be_bytes(*bytes)));
        let half = |bytes: &[u8; 2]| {
            let bits = from_ordered(u32::from(u16::from_be_bytes(*bytes)) << 16);
            f16::from_bits((bits >> 16) as u16).to_f32()
        };
        match self {
            Precision::Single => stored.as_chunks::<4>().0.iter().map(single).collect(),
            Precision::Half => stored.as_chunks::<2>().0.iter().map(half).collect(),
        }
    }

    /// Returns the elements in `bytes`, which are plain big-endian floats.
    pub fn read_big_endian(self, bytes: &[u8]) -> Vec<f32> {
        let half = |bytes: &[u8; 2]| f16::from_be_bytes(*bytes).to_f32();
        match self {
            Precision::Single => {
                bytes.as_chunks::<4>().0.iter().map(|bytes| f32::from_be_bytes(*bytes)).collect()
            }
            Precision::Half => bytes.as_chunks::<2>().0.iter().map(half).collect(),
        }
    }

    /// Appends `elements` as plain big-endian floats.
    pub fn write_big_endian(self, elements: &[f32], out: &mut Vec<u8>) {
        for value in elements {
            match self {
                Precision::Single => out.extend(value.to_be_bytes()),
                Precision::Half => out.extend(f16::from_f32(*value).to_be_bytes()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_elements_keep_their_order_and_value() {
        let ascending = [-65_504.0, -1.5, -0.25, 0.0, 0.25, 1.5, 65_504.0];
        for precision in [Precision::Single, Precision::Half] {
            assert_eq!(precision.decode(&precision.encode(&ascending)), ascending);
            assert!(ascending.map(|value| precision.encode(&[value])).is_sorted());
            assert_eq!(precision.encode(&[-0.0]), precision.encode(&[0.0]));
        }
    }
}
