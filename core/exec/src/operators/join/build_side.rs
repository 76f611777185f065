//! The build side of a vectorized hash join: its columns and an index on the join key.
//!
//! Every key is reduced to one integer, either the key itself or the id of its encoded bytes in a
//! [`KeyTable`]. Keys in a dense range, such as generated ids, index the slot array directly. Other
//! keys are hashed. The rows of each slot are chained in input order.

use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_types::SqlType;

use crate::Memory;
use crate::operators::hash_table::{KeyBatch, KeyTable};
use crate::vectorized::{NO_ROW, Values, Vector, is_integral, true_positions};

/// One batch of a join input: its columns and its evaluated join keys.
pub struct KeyedBatch {
    pub columns: Vec<Rc<Vector>>,
    pub keys: Vec<Rc<Vector>>,
}

impl KeyedBatch {
    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.keys[0].len()
    }

    /// Returns an upper bound on the bytes of variable-length data in any one row.
    pub fn longest_bytes(&self) -> usize {
        self.columns.iter().map(|column| column.longest_bytes()).sum()
    }
}

/// The left and right row indexes of joined pairs. A right index may be [`NO_ROW`].
pub type RowPairs = (Vec<u32>, Vec<u32>);

/// The columnar hash table that holds the build (right) side of a join.
pub struct BuildTable {
    columns: Vec<Vector>,
    longest_bytes: usize,
    /// The join key of each build row as an integer: the value itself for a single integer column,
    /// and otherwise the id of the encoded key.
    keys: Vec<i64>,
    /// Whether each row's key is non-NULL. Rows with a NULL key match nothing.
    has_key: Vec<bool>,
    /// The dictionary that maps encoded join keys to integer ids, or `None` if the key is a single
    /// integer column and needs no mapping.
    key_ids: Option<KeyTable>,
    /// The minimum and maximum key, or `None` if there is no non-NULL key.
    range: Option<(i64, i64)>,
    slots: Slots,
    /// The hash chains: for each build row, the index plus one of the next row in the same slot, or
    /// [`NO_LINK`] at the end of a chain.
    next: Vec<u32>,
    /// The progress of building the hash chains. Rows are inserted from last to first, and those
    /// from this index onward are already in their chains.
    linked: usize,
    /// Whether any slot has more than one row.
    has_chains: bool,
}

/// The end of a chain. Other links are a row index plus one, so that zeroed memory is an empty
/// table.
const NO_LINK: u32 = 0;

/// The slot array, which holds the link to the first row of each chain.
enum Slots {
    /// Direct addressing: the slot is `key - min`.
    Direct { min: i64, links: Vec<u32> },
    /// Hashing: the slot is the key's hash shifted right by `shift` bits.
    Hashed { shift: u32, links: Vec<u32> },
}

/// The progress of probing the table with one batch of left rows.
#[derive(Default)]
pub struct Probe {
    keys: Vec<i64>,
    /// For each left row, the position in its hash chain: the index plus one of the next right row
    /// to test, or [`NO_LINK`] if none remains.
    next: Vec<u32>,
    /// The index of the current left row. Earlier rows are finished.
    row: usize,
    /// Whether the current left row has found a match.
    has_match: bool,
}

impl BuildTable {
    /// Creates an empty table for rows with the given column types and key expressions.
    pub fn new(types: &[SqlType], keys: &[Expr]) -> BuildTable {
        let is_integer = matches!(keys, [key] if is_integral(key.ty()));
        BuildTable {
            columns: types.iter().map(|ty| Vector::from_datums(*ty, Vec::new())).collect(),
            longest_bytes: 0,
            keys: Vec::new(),
            has_key: Vec::new(),
            key_ids: (!is_integer).then(KeyTable::default),
            range: None,
            slots: Slots::Direct { min: 0, links: Vec::new() },
            next: Vec::new(),
            linked: 0,
            has_chains: false,
        }
    }

    /// Returns an upper bound on the bytes of variable-length data in any one row.
    pub fn longest_bytes(&self) -> usize {
        self.longest_bytes
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn columns(&self) -> &[Vector] {
        &self.columns
    }

    /// Appends a batch of build rows.
    ///
    /// # Errors
    /// 53200 if the memory limit is exceeded.
    pub fn add(&mut self, side: &KeyedBatch, memory: &Memory) -> SqlResult<()> {
        let columns: usize = side.columns.iter().map(|column| column.memory_bytes()).sum();
        let before = self.key_ids.as_ref().map_or(0, KeyTable::memory_bytes);
        let (keys, has_key) = match &mut self.key_ids {
            None => integer_keys(&side.keys)?,
            Some(key_ids) => {
                let keys = key_bytes(&side.keys)?;
                let number =
                    |key: &[u8]| if key.is_empty() { 0 } else { key_ids.insert(key) as i64 };
                (
                    keys.iter().map(number).collect(),
                    keys.iter().map(|key| !key.is_empty()).collect(),
                )
            }
        };
        let key_ids = self.key_ids.as_ref().map_or(0, KeyTable::memory_bytes) - before;
        memory.reserve(columns + keys.len() * ROW_BYTES + key_ids)?;
        for (key, _) in keys.iter().zip(&has_key).filter(|(_, has)| **has) {
            let (min, max) = self.range.unwrap_or((*key, *key));
            self.range = Some((min.min(*key), max.max(*key)));
        }
        self.longest_bytes = self.longest_bytes.max(side.longest_bytes());
        self.keys.extend(keys);
        self.has_key.extend(has_key);
        for (all, next) in self.columns.iter_mut().zip(&side.columns) {
            if all.append(next) {
                memory.reserve(all.memory_bytes())?;
            }
        }
        Ok(())
    }

    /// Allocates the slot array and the chain links. Must be called after the last row is added.
    /// `probes` is the estimated number of left rows.
    ///
    /// # Errors
    /// 53200 if the memory limit is exceeded, or an internal error if the row indexes do not fit in
    /// 32 bits.
    pub fn allocate_links(&mut self, probes: usize, memory: &Memory) -> SqlResult<()> {
        let count = self.keys.len();
        if u32::try_from(count + 1).is_err() {
            return Err(SqlError::internal("hash join build side exceeds 2^32 rows"));
        }
        let (min, max) = self.range.unwrap_or_default();
        let range = usize::try_from(i128::from(max) - i128::from(min) + 1);
        // Most probes of a small table find no match, which is cheapest if their slots are empty.
        let spare = (probes / 2).min(SPARE_SLOTS_MAX);
        let size = match range {
            Ok(range) if range <= spare.max(SLOTS_PER_ROW_MAX * count.max(1)) => range,
            _ => spare.clamp(count, 32 * count).next_power_of_two().max(2),
        };
        memory.reserve(size * size_of::<u32>())?;
        let links = vec![NO_LINK; size];
        self.slots = match range {
            Ok(range) if range == size => Slots::Direct { min, links },
            _ => Slots::Hashed { shift: 64 - size.ilog2(), links },
        };
        self.next = vec![NO_LINK; count];
        self.linked = count;
        Ok(())
    }

    /// Inserts up to `count` more build rows into their hash chains, so that the table can be built
    /// over several time slices. Returns false once all rows are inserted.
    pub fn link(&mut self, count: usize) -> bool {
        // Prepend rows from last to first, so that each chain ends up in input order.
        let end = self.linked;
        self.linked = end.saturating_sub(count);
        for row in (self.linked..end).rev().filter(|row| self.has_key[*row]) {
            let first = match &mut self.slots {
                Slots::Direct { min, links } => {
                    &mut links[self.keys[row].wrapping_sub(*min) as usize]
                }
                Slots::Hashed { shift, links } => &mut links[slot(self.keys[row], *shift)],
            };
            self.next[row] = std::mem::replace(first, row as u32 + 1);
            self.has_chains |= self.next[row] != NO_LINK;
        }
        self.linked > 0
    }

    /// Looks up the hash chain of each row of a left batch, whose join key columns are `keys`.
    /// Returns the cursor from which [`BuildTable::next_pairs`] produces the matches.
    pub fn probe(&self, keys: &[Rc<Vector>]) -> SqlResult<Probe> {
        let (keys, has_key) = match &self.key_ids {
            None => integer_keys(keys)?,
            Some(key_ids) => {
                let found: Vec<Option<usize>> = key_ids.find_all(&key_bytes(keys)?).collect();
                let keys = found.iter().map(|found| found.unwrap_or(0) as i64).collect();
                (keys, found.iter().map(Option::is_some).collect())
            }
        };
        // Load all chain heads in one tight loop, so that their cache misses overlap.
        let mut next: Vec<u32> = match &self.slots {
            Slots::Direct { min, links } => {
                let link = |key: &i64| links.get(key.wrapping_sub(*min) as usize).copied();
                keys.iter().map(|key| link(key).unwrap_or(NO_LINK)).collect()
            }
            Slots::Hashed { shift, links } => {
                keys.iter().map(|key| links[slot(*key, *shift)]).collect()
            }
        };
        for (link, has_key) in next.iter_mut().zip(has_key) {
            *link = if has_key { *link } else { NO_LINK };
        }
        if matches!(self.slots, Slots::Hashed { .. }) {
            next.iter_mut().zip(&keys).for_each(|(link, key)| self.skip_collisions(link, *key));
        }
        Ok(Probe { keys, next, row: 0, has_match: false })
    }

    /// Moves `link` past the first few rows of its chain whose keys differ from `key`.
    fn skip_collisions(&self, link: &mut u32, key: i64) {
        for _ in 0..COLLISIONS_SKIPPED_MAX {
            match link.checked_sub(1) {
                Some(row) if self.keys[row as usize] != key => *link = self.next[row as usize],
                _ => return,
            }
        }
    }

    /// Continues `probe` by testing up to `limit` candidate right rows, and returns the (left,
    /// right) row indexes of those with equal keys. With `keeps_left`, as in a left outer join, an
    /// unmatched left row is paired with [`NO_ROW`].
    pub fn next_pairs(&self, probe: &mut Probe, keeps_left: bool, limit: usize) -> RowPairs {
        let (mut left, mut right) = (Vec::with_capacity(limit), Vec::with_capacity(limit));
        let is_exact = matches!(self.slots, Slots::Direct { .. });
        for _ in 0..limit {
            let Some(link) = probe.next.get_mut(probe.row) else { break };
            let row = link.wrapping_sub(1);
            if *link != NO_LINK && (is_exact || self.keys[row as usize] == probe.keys[probe.row]) {
                left.push(probe.row as u32);
                right.push(row);
                probe.has_match = true;
            }
            *link = match self.has_chains && *link != NO_LINK {
                true => self.next[row as usize],
                false => NO_LINK,
            };
            if *link == NO_LINK {
                if keeps_left && !probe.has_match {
                    left.push(probe.row as u32);
                    right.push(NO_ROW);
                }
                probe.row += 1;
                probe.has_match = false;
            }
        }
        (left, right)
    }

    /// Continues `probe` by testing up to `per_row` candidates of each of the left `rows`, and
    /// returns the pairs with equal keys.
    pub fn candidates(&self, probe: &mut Probe, rows: &[u32], per_row: usize) -> RowPairs {
        let (mut left, mut right) = (Vec::new(), Vec::new());
        for row in rows {
            let (link, key) = (&mut probe.next[*row as usize], probe.keys[*row as usize]);
            for _ in 0..per_row {
                let Some(candidate) = link.checked_sub(1) else { break };
                if self.keys[candidate as usize] == key {
                    left.push(*row);
                    right.push(candidate);
                }
                *link = self.next[candidate as usize];
            }
        }
        (left, right)
    }
}

impl Probe {
    /// Returns the number of left rows.
    pub fn len(&self) -> usize {
        self.next.len()
    }

    /// Returns whether any right rows remain to be tested for the left `row`.
    pub fn has_candidates(&self, row: u32) -> bool {
        self.next[row as usize] != NO_LINK
    }

    /// Returns the positions of the left rows that [have candidates](Probe::has_candidates).
    pub fn candidate_rows(&self) -> Vec<u32> {
        true_positions(self.next.iter().map(|link| *link != NO_LINK))
    }

    /// Removes the left rows that certainly have no match, and returns the positions of the others.
    /// Does nothing and returns `None` if most rows would remain.
    pub fn drop_unmatched(&mut self) -> Option<Vec<u32>> {
        let rows = self.candidate_rows();
        if rows.len() > self.next.len() / 2 {
            return None;
        }
        self.keys = rows.iter().map(|row| self.keys[*row as usize]).collect();
        self.next = rows.iter().map(|row| self.next[*row as usize]).collect();
        Some(rows)
    }

    /// Returns whether all left rows have been probed.
    pub fn is_done(&self) -> bool {
        self.row == self.next.len()
    }
}

/// The overhead in bytes per build row, in addition to its columns.
const ROW_BYTES: usize = size_of::<i64>() + size_of::<bool>() + size_of::<u32>();

/// The number of hash collisions that the lookup of a key skips. Longer chains are searched in time
/// slices.
const COLLISIONS_SKIPPED_MAX: usize = 4;

/// Direct addressing is used if the key range needs at most this many slots per row.
const SLOTS_PER_ROW_MAX: usize = 4;

/// The number of slots that a table may have regardless of its rows. They fit in the CPU's cache.
const SPARE_SLOTS_MAX: usize = 1 << 16;

/// Hashes a key to one of 2^(64 - `shift`) slots (Fibonacci hashing).
fn slot(key: i64, shift: u32) -> usize {
    ((key as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> shift) as usize
}

/// Returns the values of a single integer key column, and whether each is non-NULL.
fn integer_keys(keys: &[Rc<Vector>]) -> SqlResult<(Vec<i64>, Vec<bool>)> {
    let [key] = keys else { return Err(SqlError::internal("expected a single integer join key")) };
    let Values::Integers(values) = key.values() else {
        return Err(SqlError::internal("join key is not an integer"));
    };
    let mut has_key: Vec<bool> = key.nulls().iter().map(|is_null| !is_null).collect();
    has_key.resize(values.len(), true);
    Ok((values.clone(), has_key))
}

/// Encodes the join key columns `keys` into one byte string per row. A row with a NULL in any
/// column gets an empty string, which matches nothing.
fn key_bytes(keys: &[Rc<Vector>]) -> SqlResult<KeyBatch> {
    let count = keys.first().map_or(0, |key| key.len());
    let (mut all, mut bytes) = (KeyBatch::default(), Vec::new());
    for row in 0..count {
        bytes.clear();
        if !keys.iter().any(|key| key.is_null(row)) {
            for key in keys {
                key.group_key(row, &mut bytes)?;
            }
        }
        all.push(&bytes);
    }
    Ok(all)
}
