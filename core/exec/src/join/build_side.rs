//! The right rows of a hash join: their columns, and where each key is.
//!
//! A key is one integer: itself, or the number that its bytes have in a [`KeyTable`]. Integers of a narrow range, as
//! generated ids are, have a slot each; others share slots by their hash. Rows of one slot are linked, first to last.

use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_types::SqlType;

use crate::Memory;
use crate::hash_table::{KeyTable, Keys};
use crate::vectorized::{NO_ROW, Values, Vector, is_integral};

/// Rows of one side, and their keys.
pub struct Side {
    pub columns: Vec<Rc<Vector>>,
    pub keys: Vec<Rc<Vector>>,
}

impl Side {
    /// Bytes of the longest row, or a few more, as far as rows have various lengths.
    pub fn longest_bytes(&self) -> usize {
        self.columns.iter().map(|column| column.longest_bytes()).sum()
    }
}

/// The left row and the right row of each pair; the right one may be [`NO_ROW`].
pub type Places = (Vec<u32>, Vec<u32>);

/// See the module.
pub struct JoinTable {
    columns: Vec<Vector>,
    longest_bytes: usize,
    /// The key of each row.
    keys: Vec<i64>,
    /// The rows whose key is not NULL: nothing equals the others.
    has_key: Vec<bool>,
    /// Numbers of the keys, if they are not integers themselves.
    numbers: Option<KeyTable>,
    /// The least and the greatest key.
    range: Option<(i64, i64)>,
    slots: Slots,
    /// For each row the link to the next one of its slot.
    next: Vec<u32>,
    /// Rows from this one on are linked.
    linked: usize,
    /// Whether there are two rows in one slot.
    has_chains: bool,
}

/// The number of a row plus one, or this: memory comes full of zeros.
const NO_LINK: u32 = 0;

/// The link to the first row of each slot.
enum Slots {
    /// Of each key from the least one on.
    OfKeys { least: i64, links: Vec<u32> },
    /// Of the upper bits of the hash: all but so many.
    OfHashes { shift: u32, links: Vec<u32> },
}

/// Left rows on their way through the table.
#[derive(Default)]
pub struct Probe {
    keys: Vec<i64>,
    /// The link to the right row that each looks at next.
    next: Vec<u32>,
    /// The rows before this one are done.
    row: usize,
    /// Whether the row has found a partner.
    has_found: bool,
}

impl JoinTable {
    /// For rows with columns of these types, and keys of these expressions.
    pub fn new(types: &[SqlType], keys: &[Expr]) -> JoinTable {
        let is_integer = matches!(keys, [key] if is_integral(key.ty()));
        JoinTable {
            columns: types.iter().map(|ty| Vector::of(*ty, Vec::new())).collect(),
            longest_bytes: 0,
            keys: Vec::new(),
            has_key: Vec::new(),
            numbers: (!is_integer).then(KeyTable::default),
            range: None,
            slots: Slots::OfKeys { least: 0, links: Vec::new() },
            next: Vec::new(),
            linked: 0,
            has_chains: false,
        }
    }

    /// Bytes of the longest row, as far as rows have various lengths.
    pub fn longest_bytes(&self) -> usize {
        self.longest_bytes
    }

    /// How many rows there are.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn columns(&self) -> &[Vector] {
        &self.columns
    }

    /// Takes rows.
    ///
    /// # Errors
    /// 53200.
    pub fn add(&mut self, side: &Side, memory: &Memory) -> SqlResult<()> {
        let columns: usize = side.columns.iter().map(|column| column.memory_bytes()).sum();
        let before = self.numbers.as_ref().map_or(0, KeyTable::memory_bytes);
        let (keys, has_key) = match &mut self.numbers {
            None => integers(&side.keys)?,
            Some(numbers) => {
                let keys = key_bytes(&side.keys)?;
                let number =
                    |key: &[u8]| if key.is_empty() { 0 } else { numbers.insert(key) as i64 };
                (
                    keys.iter().map(number).collect(),
                    keys.iter().map(|key| !key.is_empty()).collect(),
                )
            }
        };
        let numbers = self.numbers.as_ref().map_or(0, KeyTable::memory_bytes) - before;
        memory.take(columns + keys.len() * ROW_BYTES + numbers)?;
        for (key, _) in keys.iter().zip(&has_key).filter(|(_, has)| **has) {
            let (least, greatest) = self.range.unwrap_or((*key, *key));
            self.range = Some((least.min(*key), greatest.max(*key)));
        }
        self.longest_bytes = self.longest_bytes.max(side.longest_bytes());
        self.keys.extend(keys);
        self.has_key.extend(has_key);
        for (all, next) in self.columns.iter_mut().zip(&side.columns) {
            if all.append(next) {
                memory.take(all.memory_bytes())?;
            }
        }
        Ok(())
    }

    /// Makes room for links, once all rows are there.
    ///
    /// # Errors
    /// 53200; 54000 for more rows than have numbers.
    pub fn begin_links(&mut self, memory: &Memory) -> SqlResult<()> {
        let count = self.keys.len();
        if u32::try_from(count + 1).is_err() {
            return Err(SqlError::internal("a join of more than 2^32 rows"));
        }
        let (least, greatest) = self.range.unwrap_or_default();
        let range = usize::try_from(i128::from(greatest) - i128::from(least) + 1);
        let size = match range {
            Ok(range) if range <= SLOTS_A_ROW_MAX * count.max(1) => range,
            _ => count.next_power_of_two().max(2),
        };
        memory.take(size * size_of::<u32>())?;
        let links = vec![NO_LINK; size];
        self.slots = match range {
            Ok(range) if range == size => Slots::OfKeys { least, links },
            _ => Slots::OfHashes { shift: 64 - size.ilog2(), links },
        };
        self.next = vec![NO_LINK; count];
        self.linked = count;
        Ok(())
    }

    /// Links the next rows, at most so many; false when all are.
    pub fn link(&mut self, count: usize) -> bool {
        // From the last row to the first: each is put in front of those that come behind it.
        let end = self.linked;
        self.linked = end.saturating_sub(count);
        for row in (self.linked..end).rev().filter(|row| self.has_key[*row]) {
            let first = match &mut self.slots {
                Slots::OfKeys { least, links } => {
                    &mut links[self.keys[row].wrapping_sub(*least) as usize]
                }
                Slots::OfHashes { shift, links } => &mut links[slot(self.keys[row], *shift)],
            };
            self.next[row] = std::mem::replace(first, row as u32 + 1);
            self.has_chains |= self.next[row] != NO_LINK;
        }
        self.linked > 0
    }

    /// Begins with left rows of these keys.
    pub fn probe(&self, keys: &[Rc<Vector>]) -> SqlResult<Probe> {
        let (keys, has_key) = match &self.numbers {
            None => integers(keys)?,
            Some(numbers) => {
                let found: Vec<Option<usize>> = numbers.find_all(&key_bytes(keys)?).collect();
                let keys = found.iter().map(|found| found.unwrap_or(0) as i64).collect();
                (keys, found.iter().map(Option::is_some).collect())
            }
        };
        // One after the other, so that they wait for memory together.
        let mut next: Vec<u32> = match &self.slots {
            Slots::OfKeys { least, links } => {
                let link = |key: &i64| links.get(key.wrapping_sub(*least) as usize).copied();
                keys.iter().map(|key| link(key).unwrap_or(NO_LINK)).collect()
            }
            Slots::OfHashes { shift, links } => {
                keys.iter().map(|key| links[slot(*key, *shift)]).collect()
            }
        };
        next.iter_mut().zip(has_key).filter(|(_, has)| !has).for_each(|(next, _)| *next = NO_LINK);
        Ok(Probe { keys, next, row: 0, has_found: false })
    }

    /// The next pairs with the same key, and with `keeps_left` the left rows that have none. Looks at so many pairs, as long
    /// as the left rows are not done.
    pub fn next_pairs(&self, probe: &mut Probe, keeps_left: bool, limit: usize) -> Places {
        let (mut left, mut right) = (Vec::with_capacity(limit), Vec::with_capacity(limit));
        let is_exact = matches!(self.slots, Slots::OfKeys { .. });
        for _ in 0..limit {
            let Some(link) = probe.next.get_mut(probe.row) else { break };
            let row = link.wrapping_sub(1);
            if *link != NO_LINK && (is_exact || self.keys[row as usize] == probe.keys[probe.row]) {
                left.push(probe.row as u32);
                right.push(row);
                probe.has_found = true;
            }
            *link = match self.has_chains && *link != NO_LINK {
                true => self.next[row as usize],
                false => NO_LINK,
            };
            if *link == NO_LINK {
                if keeps_left && !probe.has_found {
                    left.push(probe.row as u32);
                    right.push(NO_ROW);
                }
                probe.row += 1;
                probe.has_found = false;
            }
        }
        (left, right)
    }
}

impl Probe {
    /// Whether all left rows have met their partners.
    pub fn is_done(&self) -> bool {
        self.row == self.next.len()
    }
}

/// Bytes that a row takes besides its columns.
const ROW_BYTES: usize = size_of::<i64>() + size_of::<bool>() + size_of::<u32>();

/// There is a slot for each key of a range up to so many times the number of rows.
const SLOTS_A_ROW_MAX: usize = 4;

/// The slot of a key among 2^(64 - shift).
fn slot(key: i64, shift: u32) -> usize {
    ((key as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> shift) as usize
}

/// The keys, and whether they are not NULL.
fn integers(keys: &[Rc<Vector>]) -> SqlResult<(Vec<i64>, Vec<bool>)> {
    let [key] = keys else { return Err(SqlError::internal("a key of several integers")) };
    let Values::Integers(values) = key.values() else {
        return Err(SqlError::internal("a key that is no integer"));
    };
    Ok((values.clone(), (0..values.len()).map(|row| !key.is_null(row)).collect()))
}

/// The bytes of the keys; none where one of them is NULL.
fn key_bytes(keys: &[Rc<Vector>]) -> SqlResult<Keys> {
    let count = keys.first().map_or(0, |key| key.len());
    let (mut all, mut bytes) = (Keys::default(), Vec::new());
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
