//! Key sets, with which a statement remembers the rows that it has changed.
//!
//! The newest keys are in memory. When they fill a buffer, a procedural statement writes them to a
//! temporary file as one *run*, whose blocks each have an equal range of hash values:
//!
//! ```text
//!   hash     0 ─────────────────────────────► max
//!   run 1    │ block 0 │ block 1 │ block 2 │       on disk
//!   run 2    │   block 3    │   block 4    │
//! ```
//! A key can thus be in only one block of each run. A Bloom filter for each block stays in memory,
//! at two bytes per key, so the search for an absent key reads about one block per 1,500 runs.

use std::collections::BTreeSet;

use basalt_base::SqlResult;
use basalt_base::codec::{CodecResult, Reader, Writer};
use xxhash_rust::xxh3::xxh3_128;

use super::spill_file::{DECODE_CONTEXT, decoding_error};
use crate::{ExecContext, Spool};

/// The average number of keys in a block.
const BLOCK_KEYS: usize = 256;
/// The number of bits that a key sets in a filter, and the bits of its hash that select each.
const PROBES: u32 = 8;
const PROBE_BITS: u32 = 12;
/// The memory of a key besides its contents, in bytes.
const KEY_BYTES: usize = 64;
/// The number of runs that the simulator may force.
const FORCED_RUNS_MAX: usize = 3;

type Filter = [u8; (1 << PROBE_BITS) / 8];

/// A set of byte strings that continues in a temporary file if its statement is procedural.
#[derive(Default)]
pub struct KeySet {
    /// The keys that are not in a run, with their hashes.
    recent: BTreeSet<(u128, Vec<u8>)>,
    /// The memory that is reserved for `recent`, in bytes.
    recent_bytes: usize,
    spool: Option<Box<Spool>>,
    runs: Vec<Run>,
}

struct Run {
    /// The position of the run's first block in the spool.
    first_block: usize,
    /// The filter of each block.
    filters: Vec<Filter>,
}

impl KeySet {
    /// Returns whether the set has `key`. Fails if the temporary file cannot be read.
    pub fn contains(&mut self, key: Vec<u8>, context: &ExecContext<'_>) -> SqlResult<bool> {
        self.has_entry(&(xxh3_128(&key), key), context)
    }

    /// Adds `key`, and returns whether it is new. Fails if memory or temporary space is exhausted.
    pub fn insert(&mut self, key: Vec<u8>, context: &ExecContext<'_>) -> SqlResult<bool> {
        let (memory, bytes, entry) = (context.memory, KEY_BYTES + key.len(), (xxh3_128(&key), key));
        if self.has_entry(&entry, context)? {
            return Ok(false);
        }
        memory.reserve(bytes)?;
        self.recent_bytes += bytes;
        self.recent.insert(entry);
        if context.procedural.is_some()
            && (self.recent_bytes >= memory.buffer_bytes()
                || self.recent.len() >= BLOCK_KEYS && memory.is_short(self.recent_bytes)
                || self.runs.len() < FORCED_RUNS_MAX && memory.should_spill(self.recent_bytes))
        {
            self.write_run(context)?;
        }
        Ok(true)
    }

    /// Frees one key that is in memory. Returns false if there was none.
    pub fn free_one(&mut self) -> bool {
        self.recent.pop_first().is_some()
    }

    fn has_entry(&mut self, entry: &(u128, Vec<u8>), context: &ExecContext<'_>) -> SqlResult<bool> {
        if self.recent.contains(entry) {
            return Ok(true);
        }
        let (Some(spool), (hash, key)) = (&mut self.spool, entry) else { return Ok(false) };
        for Run { first_block, filters } in self.runs.iter().rev() {
            let at = block_of(*hash, filters.len());
            if !probes(*hash).all(|(byte, mask)| filters[at][byte] & mask != 0) {
                continue;
            }
            let block = context.wait_for_disk(|| spool.poll_get(first_block + at))?;
            context.sql_runner()?.charge(1)?;
            if has_key(Reader::new(block, DECODE_CONTEXT), key).map_err(decoding_error)? {
                basalt_runtime::sometimes!("statement: finds a key that it has spilled");
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves the keys that are in memory to a new run, if temporary files are enabled.
    fn write_run(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        if self.spool.is_none() {
            self.spool = context.memory.spool().map(Box::new);
        }
        let Some(spool) = &mut self.spool else { return Ok(()) };
        let (first_block, blocks) = (spool.len(), self.recent.len().div_ceil(BLOCK_KEYS));
        let mut keys = std::mem::take(&mut self.recent).into_iter().peekable();
        let mut filters: Vec<Filter> = vec![[0; size_of::<Filter>()]; blocks];
        for (at, filter) in filters.iter_mut().enumerate() {
            // The spool cannot store an empty block.
            let mut block = Writer::new();
            block.u8(0);
            while let Some((hash, key)) = keys.next_if(|(hash, _)| block_of(*hash, blocks) == at) {
                for (byte, mask) in probes(hash) {
                    filter[byte] |= mask;
                }
                block.bytes(&key);
            }
            spool.push(block.into_bytes())?;
            context.wait_for_disk(|| spool.poll_flush())?;
            context.sql_runner()?.charge(BLOCK_KEYS / 4)?;
        }
        assert!(keys.next().is_none(), "each key belongs to a block");
        self.runs.push(Run { first_block, filters });
        context.memory.release(std::mem::take(&mut self.recent_bytes));
        context.memory.reserve(blocks * size_of::<Filter>())
    }
}

/// Returns the block for `hash` in a run of `blocks` blocks. It grows with the hash, and depends
/// only on the bits that [`probes`] does not use.
fn block_of(hash: u128, blocks: usize) -> usize {
    let used_bits = PROBES * PROBE_BITS;
    (((hash >> used_bits) * blocks as u128) >> (u128::BITS - used_bits)) as usize
}

/// Iterates over the bits of a filter that stand for `hash`, each as a byte position and a mask.
fn probes(hash: u128) -> impl Iterator<Item = (usize, u8)> {
    (0..PROBES).map(move |probe| {
        let bit = (hash >> (probe * PROBE_BITS)) as usize % (1 << PROBE_BITS);
        (bit / 8, 1 << (bit % 8))
    })
}

fn has_key(mut block: Reader, key: &[u8]) -> CodecResult<bool> {
    block.u8()?;
    while block.remaining() > 0 {
        if block.bytes()? == key {
            return Ok(true);
        }
    }
    Ok(false)
}
