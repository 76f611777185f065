//! The reconstruction of a row from one of its keys, for index-only scans.
//!
//! ```text
//!   table (id, a, b, c)    index on (b, a)    needed: id, b
//!
//!   key  b · a · id   ──►  row  (id, NULL, b)
//! ```
//! The row ends with its last needed column, like one that was stored before the others were added.
//!
//! Equal values have equal keys, so a key drops whatever tells them apart:
//!
//! | type | lost | restored |
//! |---|---|---|
//! | `numeric(p, s)`, `char(n)` | the scale or the padding | from the column's type modifier |
//! | `real`, `double precision` | the sign of a zero | by fetching the row |
//! | `numeric`, `interval`, `citext` | the scale, the units or the case | never |

use std::borrow::Cow;

use basalt_base::SqlResult;

use crate::schema::{ColumnDef, ColumnIndex, IndexColumn, IndexDef, TableDef};
use crate::{Datum, KeyOrder, RowLayout, RowRef, SqlType, memcomparable, typmod};

/// One column of a key.
#[derive(Debug)]
struct KeyColumn {
    ty: SqlType,
    /// The type modifier that restores a decoded value, or -1.
    typmod: i32,
    order: KeyOrder,
    /// The column's position in the table, or `None` if its value is skipped.
    target: Option<usize>,
    /// The column's length in the key that was last decoded in full.
    len: usize,
    /// The offset of its value in the row for that key, if it has a fixed width and is not NULL.
    offset: Option<usize>,
}

/// A builder of rows that have only the needed columns of a table. The others must not be read.
#[derive(Debug)]
pub struct KeyDecoder {
    /// The columns of the key, up to the last needed one.
    columns: Vec<KeyColumn>,
    layout: RowLayout,
    values: Vec<Datum>,
    row: Vec<u8>,
    /// The key that was last decoded in full, or nothing.
    decoded: Vec<u8>,
}

impl KeyDecoder {
    /// Creates a decoder for keys that consist of the `indexed` columns of `table`, followed by its
    /// primary key. Returns `None` unless such a key [covers] the columns that are `is_needed`.
    pub fn new(
        table: &TableDef,
        indexed: &[IndexColumn],
        is_needed: impl Fn(usize) -> bool,
    ) -> Option<KeyDecoder> {
        let columns = needed_prefix(table, indexed, is_needed)?;
        let width = columns.iter().filter_map(|column| column.target).max().map_or(0, |at| at + 1);
        let types = table.columns[..width].iter().map(|column| column.ty);
        let layout = RowLayout::from_types(types, table.version.0 as u16);
        Some(KeyDecoder {
            columns,
            layout,
            values: vec![Datum::Null; width],
            row: Vec::new(),
            decoded: Vec::new(),
        })
    }

    /// Returns whether a needed column has a floating-point type. The caller must then fetch the
    /// row of each key that [may have a zero](memcomparable::may_have_float_zero).
    pub fn has_floats(&self) -> bool {
        self.columns.iter().any(|column| column.target.is_some() && is_float(column.ty))
    }

    /// Returns the encoded row for `key`. Errors: XX001 if the key is invalid.
    pub fn row_of(&mut self, key: &[u8]) -> SqlResult<&[u8]> {
        if self.decoded.is_empty() || self.overwrite_integers(key).is_none() {
            self.decode(key)?;
        }
        Ok(&self.row)
    }

    /// Turns the previous row into that of `key` if they differ only in integers, as the rows of
    /// adjacent keys often do. Otherwise returns `None`, and leaves the row unusable.
    fn overwrite_integers(&mut self, key: &[u8]) -> Option<()> {
        let mut start = 0;
        for KeyColumn { ty, order, len, offset, .. } in &self.columns {
            let (new, old) = (key.get(start..start + len)?, &self.decoded[start..start + len]);
            start += len;
            // The first byte tells whether the value is NULL.
            if !is_signed_integer(*ty) || new[0] != old[0] {
                (new == old).then_some(())?;
            } else if let Some(offset) = *offset {
                let value = &mut self.row[offset..offset + len - 1];
                value.copy_from_slice(&new[1..]);
                value[0] ^= 0x80;
                if order.descending {
                    memcomparable::invert(value);
                }
            }
        }
        Some(())
    }

    fn decode(&mut self, key: &[u8]) -> SqlResult<()> {
        self.decoded.clear();
        let mut rest = key;
        for KeyColumn { ty, typmod, order, target, len, .. } in &mut self.columns {
            let before = rest.len();
            let value = memcomparable::decode(*ty, *order, &mut rest)?;
            *len = before - rest.len();
            if let Some(at) = *target {
                self.values[at] = match *typmod {
                    -1 => value,
                    typmod => typmod::apply(*ty, typmod, value, false)?,
                };
            }
        }
        self.row.clear();
        self.layout.encode(&self.values, &mut self.row)?;
        let row = RowRef::new(&self.layout, &self.row)?;
        for column in &mut self.columns {
            column.offset = column.target.and_then(|at| row.fixed_offset(at));
        }
        self.decoded.extend_from_slice(key);
        Ok(())
    }
}

/// Returns whether a key of the `indexed` columns of `table` and its primary key has the exact
/// values of all columns that are `is_needed`.
pub fn covers(
    table: &TableDef,
    indexed: &[IndexColumn],
    is_needed: impl Fn(usize) -> bool,
) -> bool {
    needed_prefix(table, indexed, is_needed).is_some()
}

/// Returns the leading key columns that supply all needed columns, if there are such columns.
fn needed_prefix(
    table: &TableDef,
    indexed: &[IndexColumn],
    is_needed: impl Fn(usize) -> bool,
) -> Option<Vec<KeyColumn>> {
    let primary = table.primary_key.iter().map(|column| (*column, KeyOrder::ASCENDING));
    let mut key = indexed.iter().map(|indexed| (indexed.column, indexed.order())).chain(primary);
    let mut missing = (0..table.columns.len()).filter(|at| is_needed(*at)).count();
    let mut columns: Vec<KeyColumn> = Vec::new();
    while missing > 0 {
        let (at, order): (ColumnIndex, _) = key.next()?;
        let (at, column) = (usize::from(at), table.columns.get(usize::from(at))?);
        let (ty, has_modifier) = (column.ty, column.typmod >= 0 && !column.hidden);
        let is_new = is_needed(at) && columns.iter().all(|known| known.target != Some(at));
        let is_restored =
            has_modifier && matches!(ty.equality_type(), SqlType::Numeric | SqlType::Bpchar);
        // Only the scan of a secondary index in memory can fetch single rows without waiting.
        let is_fetched = is_float(ty) && !indexed.is_empty() && !table.is_cold();
        if !(is_exact(ty) || is_restored || is_fetched || !is_new && is_skippable(ty)) {
            return None;
        }
        let typmod = if is_restored { column.typmod } else { -1 };
        missing -= usize::from(is_new);
        columns.push(KeyColumn {
            ty,
            typmod,
            order,
            target: is_new.then_some(at),
            len: 0,
            offset: None,
        });
    }
    Some(columns)
}

/// Returns whether a key preserves every value of `ty`. Equal values have equal keys, so this is
/// false for a type in which they can be told apart, as the numbers `1.5` and `1.50` can.
fn is_exact(ty: SqlType) -> bool {
    use SqlType::*;
    match ty {
        Bool | Int2 | Int4 | Int8 | Oid | Uuid | Date | Time | Timestamp | TimestampTz => true,
        Text | Varchar | Name | Bytea => true,
        Collated(ty) => ty.collation().def().is_deterministic && is_exact(ty.base()),
        _ => false,
    }
}

/// Returns whether the end of a value of `ty`, which is not [exact](is_exact), can be found in a
/// key.
fn is_skippable(ty: SqlType) -> bool {
    use SqlType::*;
    matches!(ty.equality_type(), Numeric | Float4 | Float8 | Bpchar | Citext | Interval)
}

/// Returns whether a key and a row store a value of `ty` alike, apart from the sign bit.
fn is_signed_integer(ty: SqlType) -> bool {
    use SqlType::*;
    matches!(ty, Int2 | Int4 | Int8 | Date | Time | Timestamp | TimestampTz)
}

fn is_float(ty: SqlType) -> bool {
    matches!(ty, SqlType::Float4 | SqlType::Float8)
}

impl IndexDef {
    /// Returns the columns that precede the primary key in the entries of this index of `table`:
    /// the key columns, and then the `INCLUDE` columns that an index-only scan could decode.
    ///
    /// The keys of a cold table must fit in a block, so they include only values of a fixed size.
    pub fn stored_columns(&self, table: &TableDef) -> Cow<'_, [IndexColumn]> {
        let is_stored = |at: &&ColumnIndex| {
            table.columns.get(usize::from(**at)).is_some_and(|ColumnDef { ty, .. }| {
                (is_exact(*ty)
                    || is_float(*ty)
                    || matches!(ty.equality_type(), SqlType::Numeric | SqlType::Bpchar))
                    && (!table.is_cold() || ty.info().len > 0)
            })
        };
        let mut columns = Cow::Borrowed(&self.columns[..]);
        for column in self.include.iter().filter(is_stored).copied() {
            columns.to_mut().push(IndexColumn { column, descending: false, nulls_first: false });
        }
        columns
    }
}
