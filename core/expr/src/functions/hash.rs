//! `hashtext` and `hashtextextended`: Bob Jenkins' `lookup3`, seeded as in PostgreSQL. Applications
//! derive advisory lock keys from these hashes, so they must match PostgreSQL's exactly. So must
//! the hash of a partition key, because a dump loads each row directly into its partition.

use basalt_base::{SqlError, SqlState};
use basalt_fiber::preemption::charge;
use basalt_types::{Datum, SqlType, binary_format};

use super::{integer, text};
use crate::function::{ANY, Function, row};

const TEXT: SqlType = SqlType::Text;
const INT4: SqlType = SqlType::Int4;

pub(super) static ROWS: &[Function] = &[
    row(400, "hashtext", &[TEXT], SqlType::Int4, |a, _| {
        Ok(Datum::Int4((hash(text(a, 0)?.as_bytes(), 0) as u32).cast_signed()))
    }),
    row(448, "hashtextextended", &[TEXT, SqlType::Int8], SqlType::Int8, |a, _| {
        let seed = integer(a, 1)?.cast_unsigned();
        Ok(Datum::Int8(hash(text(a, 0)?.as_bytes(), seed).cast_signed()))
    }),
    row(
        5028,
        "satisfies_hash_partition",
        &[SqlType::Oid, INT4, INT4, ANY],
        SqlType::Bool,
        |a, _| {
            if a[..3].iter().any(Datum::is_null) {
                return Ok(Datum::Bool(false));
            }
            let (modulus, remainder) = (integer(a, 1)?, integer(a, 2)?);
            if !(0..modulus).contains(&remainder) {
                let message = "remainder for hash partition must be between zero and the modulus";
                return Err(SqlError::new(SqlState::InvalidParameterValue, message));
            }
            Ok(Datum::Bool(
                partition_hash(&a[3..]) % modulus.cast_unsigned() == remainder.cast_unsigned(),
            ))
        },
    )
    .non_strict()
    .variadic(),
];

const PARTITION_SEED: u64 = 0x7a5b_2236_7996_dcfd;

/// Returns whether [`partition_hash`] gives equal values of type `ty` the same hash. A `char(n)`
/// must be cast to `text` first.
pub fn is_partition_hashable(ty: SqlType) -> bool {
    use SqlType::{
        Bool, Bpchar, Bytea, Date, Enum, Float4, Float8, Int2, Int4, Int8, Name, Numeric, Oid,
        Text, Time, Timestamp, TimestampTz, Uuid, Varchar,
    };
    let ty = ty.equality_type();
    matches!(ty, Bool | Int2 | Int4 | Int8 | Float4 | Float8 | Numeric | Oid | Enum(_))
        || matches!(ty, Text | Varchar | Bpchar | Name | Bytea | Uuid)
        || matches!(ty, Date | Time | Timestamp | TimestampTz)
}

/// Returns the hash that selects the partition for `key`. NULLs do not contribute to it.
pub fn partition_hash(key: &[Datum]) -> u64 {
    key.iter().filter_map(value_hash).fold(0, |sum: u64, next| {
        sum ^ next
            .wrapping_add(0x49a0_f4dd_15e5_a8e3)
            .wrapping_add(sum << 54)
            .wrapping_add(sum >> 7)
    })
}

fn value_hash(value: &Datum) -> Option<u64> {
    // An integer has the same hash at every width.
    let of_integer = |value: i64| {
        let high = (value >> 32) as u32;
        let folded = value as u32 ^ if value < 0 { !high } else { high };
        hash(&folded.to_le_bytes(), PARTITION_SEED)
    };
    let of_float = |value: f64| match value {
        0.0 => PARTITION_SEED,
        _ => hash(&if value.is_nan() { f64::NAN } else { value }.to_le_bytes(), PARTITION_SEED),
    };
    Some(match value {
        Datum::Bool(value) => of_integer((*value).into()),
        Datum::Int2(value) => of_integer((*value).into()),
        Datum::Int4(value) | Datum::Date(value) => of_integer((*value).into()),
        Datum::Int8(value) | Datum::Timestamp(value) | Datum::Time(value) => of_integer(*value),
        Datum::Oid(value) | Datum::Object { oid: value, .. } => of_integer((*value).into()),
        Datum::Float4(value) => of_float((*value).into()),
        Datum::Float8(value) => of_float(*value),
        Datum::Numeric(_) => numeric_hash(value)?,
        Datum::Text(text) => hash(text.as_bytes(), PARTITION_SEED),
        Datum::Bytea(bytes) => hash(bytes, PARTITION_SEED),
        Datum::Uuid(bytes) => hash(bytes, PARTITION_SEED),
        _ => return None,
    })
}

/// Hashes the significant base-10,000 digits and the weight of a number, but not its sign or scale.
fn numeric_hash(value: &Datum) -> Option<u64> {
    /// The bits of the sign word that mark NaN and the infinities.
    const SPECIAL: u16 = 0xc000;
    let mut bytes = Vec::new();
    binary_format::encode(SqlType::Numeric, value, &mut bytes).ok()?;
    let words: Vec<u16> =
        bytes.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word)).collect();
    let [_, weight, sign, _, digits @ ..] = &words[..] else { return None };
    if sign & SPECIAL == SPECIAL {
        return Some(PARTITION_SEED);
    }
    let Some(first) = digits.iter().position(|digit| *digit != 0) else {
        return Some(PARTITION_SEED - 1);
    };
    let last = digits.iter().rposition(|digit| *digit != 0)?;
    let significant: Vec<u8> =
        digits[first..=last].iter().flat_map(|of| of.to_le_bytes()).collect();
    let weight = i64::from(weight.cast_signed()) - first as i64;
    Some(hash(&significant, PARTITION_SEED) ^ weight.cast_unsigned())
}

type Lookup3State = [u32; 3];

/// Returns the 64-bit hash of `bytes`. With a seed of 0, the low 32 bits are the 32-bit hash.
fn hash(bytes: &[u8], seed: u64) -> u64 {
    let start = 0x9e37_79b9_u32.wrapping_add(bytes.len() as u32).wrapping_add(3_923_095);
    let mut state = [start; 3];
    if seed != 0 {
        state[0] = state[0].wrapping_add((seed >> 32) as u32);
        state[1] = state[1].wrapping_add(seed as u32);
        mix(&mut state);
    }
    let (blocks, rest) = bytes.as_chunks();
    for block in blocks {
        charge(20);
        add(&mut state, block);
        mix(&mut state);
    }
    // The low byte of the last word is reserved for the length.
    let mut last = [0; 12];
    let (words, end) = rest.split_at(rest.len().min(8));
    last[..words.len()].copy_from_slice(words);
    last[9..9 + end.len()].copy_from_slice(end);
    add(&mut state, &last);
    finish(&mut state);
    u64::from(state[1]) << 32 | u64::from(state[2])
}

fn add(state: &mut Lookup3State, block: &[u8; 12]) {
    for (word, bytes) in state.iter_mut().zip(block.as_chunks().0) {
        *word = word.wrapping_add(u32::from_le_bytes(*bytes));
    }
}

fn mix(state: &mut Lookup3State) {
    let [mut a, mut b, mut c] = *state;
    for (first, second, third) in [(4, 6, 8), (16, 19, 4)] {
        a = a.wrapping_sub(c) ^ c.rotate_left(first);
        c = c.wrapping_add(b);
        b = b.wrapping_sub(a) ^ a.rotate_left(second);
        a = a.wrapping_add(c);
        c = c.wrapping_sub(b) ^ b.rotate_left(third);
        b = b.wrapping_add(a);
    }
    *state = [a, b, c];
}

fn finish(state: &mut Lookup3State) {
    let [mut a, mut b, mut c] = *state;
    let step = |word: u32, by: u32, bits: u32| (word ^ by).wrapping_sub(by.rotate_left(bits));
    c = step(c, b, 14);
    a = step(a, c, 11);
    b = step(b, a, 25);
    c = step(c, b, 16);
    a = step(a, c, 4);
    b = step(b, a, 14);
    c = step(c, b, 24);
    *state = [a, b, c];
}
