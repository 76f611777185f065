//! Tests of [`basalt_exec::key_encoding`].

use basalt_exec::key_encoding::*;
use basalt_types::{Datum, KeyOrder, SqlType, memcomparable};
use proptest::prelude::*;

proptest! {
    /// Checks that the key range built from a pair of bounds contains exactly the keys of the
    /// values within those bounds.
    #[test]
    fn range_contains_exactly_the_bounded_values(
        value in any::<i8>(), low in prop::option::of((any::<i64>(), any::<bool>())),
        high in prop::option::of((-200i64..200, any::<bool>())), descending in any::<bool>(),
    ) {
        let order = KeyOrder { descending, nulls_first: descending };
        let end = |end: Option<(i64, bool)>| {
            end.map(|(v, inclusive)| ValueBound { value: Datum::Int8(v), inclusive })
        };
        let range = bounded_range(b"p", SqlType::Int2, order, end(low), end(high)).unwrap();
        let key = |value: &Datum| {
            let mut key = b"p".to_vec();
            memcomparable::encode(SqlType::Int2, value, order, &mut key).unwrap();
            // Append a trailing key column.
            key.extend_from_slice(b"\x02rest");
            key
        };
        let v = i64::from(value);
        let within = low.is_none_or(|(l, i)| v > l || (i && v == l))
            && high.is_none_or(|(h, i)| v < h || (i && v == h));
        let held = |value: &Datum| range.as_ref().is_some_and(|r| r.contains(&key(value)));
        prop_assert_eq!(held(&Datum::Int2(value.into())), within);
        prop_assert!(!held(&Datum::Null));
    }
}
