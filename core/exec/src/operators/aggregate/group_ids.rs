//! Maps all rows of a batch to group ids.
//!
//! The values of each key column are dictionary-encoded into small integers. Pairs of these are
//! encoded again, column by column, until one id represents the whole key. The group key is
//! serialized and looked up in the group table only when that id is new.
//!
//! ```text
//!   GROUP BY city, year
//!
//!   Bern    2024          1  1         0         group 0
//!   Basel   2024    ──►   2  1   ──►   1   ──►   group 1
//!   Bern    2025          1  2         2         group 2
//!   Bern    2024          1  1         0         group 0
//! ```

use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_types::{SqlType, compare};

use crate::ExecContext;
use crate::operators::hash_table::{CodeTable, KeyTable};
use crate::vectorized::{Values, Vector};

/// A placeholder for a group id that has not been looked up yet.
const UNKNOWN: u32 = u32::MAX;

/// A cache from group key values to group ids, built from one dictionary per key column.
#[derive(Default)]
pub struct GroupIdCache {
    keys: Vec<ValueDictionary>,
    /// The dictionaries that reduce a multi-column group key to one integer, one column at a time.
    /// Dictionary `i` assigns an id to each pair of (id of key columns `0..=i`, id of the value in
    /// column `i + 1`).
    pairs: Vec<CodeTable>,
    /// The group id of each distinct key, indexed by the key's dictionary id. [`UNKNOWN`] marks a
    /// key whose group has not been looked up yet.
    groups: Vec<u32>,
    /// The bytes reserved for the dictionaries.
    reserved_bytes: usize,
}

impl GroupIdCache {
    /// Returns the group id of each row. `find` is called with the row index to resolve a key that
    /// is not cached. `keys` must not be empty.
    ///
    /// # Errors
    /// 53200 if the memory limit is exceeded, 42883 for a type without equality, and any error from
    /// `find`.
    pub fn find(
        &mut self,
        keys: &[Rc<Vector>],
        context: &ExecContext<'_>,
        mut find: impl FnMut(usize) -> SqlResult<usize>,
    ) -> SqlResult<Vec<u32>> {
        self.keys.resize_with(keys.len(), ValueDictionary::default);
        self.pairs.resize_with(keys.len() - 1, CodeTable::default);
        let mut ids = self.keys[0].encode(&keys[0])?;
        for (at, pairs) in self.pairs.iter_mut().enumerate() {
            let next = self.keys[at + 1].encode(&keys[at + 1])?;
            for (number, next) in ids.iter_mut().zip(next) {
                *number = pairs.insert(u64::from(*number) << 32 | u64::from(next)) as u32;
            }
        }
        self.reserve_memory(context)?;
        for (row, number) in ids.iter_mut().enumerate() {
            let at = *number as usize;
            if at >= self.groups.len() {
                self.groups.resize(at + 1, UNKNOWN);
            }
            if self.groups[at] == UNKNOWN {
                self.groups[at] = find(row)? as u32;
            }
            *number = self.groups[at];
        }
        Ok(ids)
    }

    /// Returns the bytes reserved for the cache.
    pub fn memory_bytes(&self) -> usize {
        self.reserved_bytes
    }

    fn reserve_memory(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        let keys: usize = self.keys.iter().map(ValueDictionary::memory_bytes).sum();
        let pairs: usize = self.pairs.iter().map(CodeTable::memory_bytes).sum();
        let bytes = keys + pairs + self.groups.len() * size_of::<u32>();
        context.memory.reserve(bytes - self.reserved_bytes)?;
        self.reserved_bytes = bytes;
        Ok(())
    }
}

/// A dictionary for one key column. NULL has id 0, and other values are numbered from 1.
#[derive(Default)]
struct ValueDictionary {
    codes: CodeTable,
    /// The values that cannot be packed into a 64-bit code.
    long: KeyTable,
}

impl ValueDictionary {
    fn encode(&mut self, values: &Vector) -> SqlResult<Vec<u32>> {
        let codes = &mut self.codes;
        let mut ids: Vec<u32> = match values.values() {
            Values::Integers(integers) => {
                integers.iter().map(|value| codes.insert(*value as u64) as u32 + 1).collect()
            }
            Values::Bools(bools) => {
                bools.iter().map(|value| codes.insert((*value).into()) as u32 + 1).collect()
            }
            Values::Texts { text, ends } => {
                let is_padded = values.ty().uncollated() == SqlType::Bpchar;
                let (mut start, mut ids) = (0, Vec::with_capacity(ends.len()));
                for end in ends {
                    let text = &text[start..*end];
                    start = *end;
                    let text = if is_padded { compare::trim_padding(text) } else { text };
                    // No string equals the encoded key of one, which contains a zero byte.
                    let code = pack_short_text(text.as_bytes())
                        .unwrap_or_else(|| LONG | self.long.insert(text.as_bytes()) as u64);
                    ids.push(codes.insert(code) as u32 + 1);
                }
                ids
            }
            _ => {
                let mut key = Vec::new();
                let number = |row| {
                    key.clear();
                    values.group_key(row, &mut key)?;
                    Ok(codes.insert(LONG | self.long.insert(&key) as u64) as u32 + 1)
                };
                (0..values.len()).map(number).collect::<SqlResult<_>>()?
            }
        };
        let nulls = ids.iter_mut().zip(values.nulls()).filter(|(_, null)| **null);
        nulls.for_each(|(number, _)| *number = 0);
        Ok(ids)
    }

    fn memory_bytes(&self) -> usize {
        self.codes.memory_bytes() + self.long.memory_bytes()
    }
}

/// The bit that marks a code as an index into the table of long values. Codes of packed short
/// strings never have it.
const LONG: u64 = 1 << 63;

/// Packs a string of up to seven bytes and its length into a code. Returns `None` for a longer one.
fn pack_short_text(text: &[u8]) -> Option<u64> {
    if text.len() > 7 {
        return None;
    }
    let bytes = text.iter().fold(0, |code, byte| code << 8 | u64::from(*byte));
    Some((text.len() as u64) << 56 | bytes)
}
