//! Fuzzes the key and row encodings, with both generated values and arbitrary bytes.
//!
//! ```text
//! mode u8   0: check the key order of two generated values · 1: decode arbitrary bytes as a key
//!           2: decode arbitrary bytes as a row · 3: round-trip a generated row
//! ```

use std::cmp::Ordering;

use arbitrary::{Result, Unstructured};
use basalt_core::types::{
    Datum, KeyOrder, Numeric, RowLayout, RowRef, SqlType, binary_format, compare, memcomparable,
    text_format,
};

use crate::Seeds;

/// Fuzzes the key and row encodings. The first byte of `data` selects whether to check key order,
/// decode arbitrary bytes as a key or as a row, or round-trip a generated row.
pub fn run(data: &[u8]) {
    let Some((mode, rest)) = data.split_first() else { return };
    let mut u = Unstructured::new(rest);
    // Running out of input is not a failure.
    let _ = match mode % 4 {
        0 => fuzz_key_order(&mut u),
        1 => fuzz_key_decoding(&mut u),
        2 => fuzz_row_decoding(&mut u),
        _ => fuzz_row_round_trip(&mut u),
    };
}

fn arbitrary_type(u: &mut Unstructured<'_>) -> Result<SqlType> {
    let ty = *u.choose(&SqlType::ALL)?;
    Ok(if memcomparable::is_orderable(ty) { ty } else { SqlType::Text })
}

fn arbitrary_order(u: &mut Unstructured<'_>) -> Result<KeyOrder> {
    Ok(KeyOrder { descending: u.arbitrary()?, nulls_first: u.arbitrary()? })
}

/// Generates a value of type `ty`, or NULL.
fn arbitrary_value(ty: SqlType, u: &mut Unstructured<'_>) -> Result<Datum> {
    if u.ratio(1, 16)? {
        return Ok(Datum::Null);
    }
    if let Some(element) = ty.element() {
        let count = u.int_in_range(0..=4)?;
        let elements: Result<Vec<Datum>> =
            (0..count).map(|_| arbitrary_value(element, u)).collect();
        return Ok(Datum::Array(elements?.into()));
    }
    if ty == SqlType::Numeric {
        return arbitrary_numeric(u).map(Datum::Numeric);
    }
    let len = match ty.info().len {
        len if len > 0 && ty != SqlType::Name => len as usize,
        _ => u.int_in_range(0..=12)?,
    };
    let bytes = u.bytes(len)?;
    Ok(binary_format::receive(ty, bytes).unwrap_or(Datum::Null))
}

fn arbitrary_numeric(u: &mut Unstructured<'_>) -> Result<Numeric> {
    Ok(match u.int_in_range(0..=9)? {
        0 => Numeric::NaN,
        1 => Numeric::Infinity,
        2 => Numeric::NegInfinity,
        3 => Numeric::from_i128(u.arbitrary()?),
        // Use few digits, so that equal values are likely.
        4 | 5 => Numeric::from_parts(u.int_in_range(-200..=200)?, u.int_in_range(0..=3)?),
        _ => Numeric::from_parts(u.arbitrary()?, u.int_in_range(0..=16_383)?),
    })
}

fn encoded(ty: SqlType, value: &Datum, order: KeyOrder) -> Vec<u8> {
    let mut key = Vec::new();
    memcomparable::encode(ty, value, order, &mut key).expect("value matches its type");
    key
}

fn fuzz_key_order(u: &mut Unstructured<'_>) -> Result<()> {
    let (ty, order) = (arbitrary_type(u)?, arbitrary_order(u)?);
    let (a, b) = (arbitrary_value(ty, u)?, arbitrary_value(ty, u)?);
    let (key_a, key_b) = (encoded(ty, &a, order), encoded(ty, &b, order));
    let expected = compare::compare_ordered(ty, &a, &b, order);
    assert_eq!(key_a.cmp(&key_b), expected, "{ty:?} {order:?}: {a:?} and {b:?}");
    // The encoding must be prefix-free.
    assert!(expected == Ordering::Equal || !key_b.starts_with(&key_a), "{ty:?}: {a:?} in {b:?}");
    for (value, key) in [(a, key_a), (b, key_b)] {
        let mut rest = key.as_slice();
        let found =
            memcomparable::decode(ty, order, &mut rest).expect("an encoded key must decode");
        assert!(rest.is_empty(), "{} bytes of {value:?} not read", rest.len());
        let same = compare::compare_ordered(ty, &value, &found, order);
        assert_eq!(same, Ordering::Equal, "{ty:?}: {value:?} decoded as {found:?}");
    }
    Ok(())
}

fn fuzz_key_decoding(u: &mut Unstructured<'_>) -> Result<()> {
    let (ty, order) = (arbitrary_type(u)?, arbitrary_order(u)?);
    let mut rest = u.peek_bytes(u.len()).unwrap_or_default();
    while !rest.is_empty() {
        let Ok(value) = memcomparable::decode(ty, order, &mut rest) else { break };
        // The decoder may accept non-canonical bytes, but the decoded value must round-trip.
        let key = encoded(ty, &value, order);
        let again = memcomparable::decode(ty, order, &mut key.as_slice())
            .expect("an encoded key must decode");
        assert!(
            compare::compare_ordered(ty, &value, &again, order).is_eq(),
            "{value:?}, {again:?}"
        );
    }
    Ok(())
}

fn arbitrary_columns(u: &mut Unstructured<'_>) -> Result<Vec<SqlType>> {
    let count = u.int_in_range(0..=9)?;
    (0..count).map(|_| arbitrary_type(u)).collect()
}

fn fuzz_row_decoding(u: &mut Unstructured<'_>) -> Result<()> {
    let layout = RowLayout::from_types(arbitrary_columns(u)?, 1);
    let bytes = u.peek_bytes(u.len()).unwrap_or_default();
    let Ok(row) = RowRef::new(&layout, bytes) else { return Ok(()) };
    for column in 0..row.len() {
        let (raw, value) = (row.raw(column), row.datum(column));
        assert!(raw.is_ok() || value.is_err(), "column {column} decoded despite a raw read error");
    }
    if let Ok(values) = row.datums() {
        check_row(&layout, &values);
    }
    Ok(())
}

fn fuzz_row_round_trip(u: &mut Unstructured<'_>) -> Result<()> {
    let types = arbitrary_columns(u)?;
    let values: Result<Vec<Datum>> = types.iter().map(|ty| arbitrary_value(*ty, u)).collect();
    check_row(&RowLayout::from_types(types, 1), &values?);
    Ok(())
}

/// Encodes `values` as a row with `layout`, decodes the row, and asserts that each column compares
/// equal to the original and has the same text output.
fn check_row(layout: &RowLayout, values: &[Datum]) {
    let mut bytes = Vec::new();
    layout.encode(values, &mut bytes).expect("values match the column types");
    let row = RowRef::new(layout, &bytes).expect("an encoded row must decode");
    let found = row.datums().expect("an encoded row must decode");
    for (column, (value, found)) in values.iter().zip(&found).enumerate() {
        let ty = layout.column_type(column).unwrap_or(SqlType::Text);
        let order = KeyOrder::ASCENDING;
        let same = compare::compare_ordered(ty, value, found, order).is_eq();
        assert!(same, "{ty:?}: {value:?} decoded as {found:?}");
        if !value.is_null() {
            assert_eq!(text_format::to_string(ty, value), text_format::to_string(ty, found));
        }
    }
}

/// Returns the initial fuzzing corpus: one input per SQL type, cycling through the checks that
/// [`run`] offers, plus a valid one-column row.
pub fn seeds() -> Seeds {
    let mut seeds = Vec::new();
    for (number, ty) in (0u8..).zip(SqlType::ALL) {
        let pattern = (0..48u8).map(|k| k.wrapping_mul(number << 1 | 1));
        let mode = number % 4;
        let name = format!("{}-{ty:?}", ["order", "key", "row", "values"][usize::from(mode)]);
        seeds.push((name.to_lowercase(), [mode, number].into_iter().chain(pattern).collect()));
        if let SqlType::Int4 = ty {
            let mut row = vec![2, 1, number, 1, 0, 1, 0, 0];
            row.extend_from_slice(&7i32.to_be_bytes());
            seeds.push(("row-of-one-integer".into(), row));
        }
    }
    seeds
}
