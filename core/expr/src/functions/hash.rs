//! `hashtext` and `hashtextextended`: Bob Jenkins' `lookup3`, seeded as in PostgreSQL. Applications
//! derive advisory lock keys from these hashes, so they must match PostgreSQL's exactly.

use basalt_types::{Datum, SqlType};

use super::{integer, text};
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;

pub(super) static ROWS: &[Function] = &[
    row(400, "hashtext", &[TEXT], SqlType::Int4, |a, _| {
        Ok(Datum::Int4((hash(text(a, 0)?.as_bytes(), 0) as u32).cast_signed()))
    }),
    row(448, "hashtextextended", &[TEXT, SqlType::Int8], SqlType::Int8, |a, _| {
        let seed = integer(a, 1)?.cast_unsigned();
        Ok(Datum::Int8(hash(text(a, 0)?.as_bytes(), seed).cast_signed()))
    }),
];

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
    let mut blocks = bytes.chunks_exact(12);
    for block in &mut blocks {
        add(&mut state, block);
        mix(&mut state);
    }
    // The low byte of the last word is reserved for the length.
    let rest = blocks.remainder();
    let mut last = [0; 12];
    let (words, end) = rest.split_at(rest.len().min(8));
    last[..words.len()].copy_from_slice(words);
    last[9..9 + end.len()].copy_from_slice(end);
    add(&mut state, &last);
    finish(&mut state);
    u64::from(state[1]) << 32 | u64::from(state[2])
}

fn add(state: &mut Lookup3State, block: &[u8]) {
    for (word, bytes) in state.iter_mut().zip(block.chunks_exact(4)) {
        let bytes = [bytes[0], bytes[1], bytes[2], bytes[3]];
        *word = word.wrapping_add(u32::from_le_bytes(bytes));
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
