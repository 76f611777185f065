//! Tests of [`basalt_exec::constraints::exclusion_locks`].

use basalt_base::IndexId;
use basalt_exec::constraints::exclusion_locks::*;
use basalt_types::range::{Bound, Bounds, RangeRelation};
use basalt_types::{Datum, Numeric, SqlType, range};
use proptest::prelude::*;

/// Returns ranges of small numbers, which are too long for an extent if `is_long` is set.
fn ranges(is_long: bool) -> impl Strategy<Value = Vec<Bounds>> {
    let bound = move || {
        (proptest::option::weighted(0.9, 0..6), any::<bool>()).prop_map(move |(digit, holds)| {
            let head = if is_long { "1".repeat(4 * VALUE_BYTES) } else { String::new() };
            let number = |digit| Numeric::parse(&format!("{head}{digit}")).unwrap();
            Bound::new(digit.map(|digit| Datum::Numeric(number(digit))), holds)
        })
    };
    (bound(), bound()).prop_filter_map("the bounds are inverted", |(lower, upper)| {
        Some(vec![Bounds::new(lower, upper).ok()??])
    })
}

fn locks_conflict(operator: &str, pair: [&[Bounds]; 2]) -> bool {
    let [first, second] = pair.map(|ranges| {
        let value = range::to_datum(ranges.to_vec());
        let column = (operator, SqlType::NumRange, &value);
        let key = keys(group(IndexId(1), 2), [column].into_iter()).unwrap().remove(0);
        assert!(may_conflict(&key, group_of(&key)));
        key
    });
    candidates(&first, depth(&second).unwrap()).contains(&second) && may_conflict(&first, &second)
}

proptest! {
    #[test]
    fn short_ranges_conflict_only_if_they_overlap(a in ranges(false), b in ranges(false)) {
        let overlap = range::has_relation(&a, &b, RangeRelation::Overlaps);
        assert_eq!(locks_conflict("&&", [&a, &b]), overlap);
        assert_eq!(locks_conflict("<>", [&a, &b]), a != b);
    }

    #[test]
    fn no_conflict_is_missed(
        (a, b) in any::<bool>().prop_flat_map(|is_long| (ranges(is_long), ranges(is_long))),
    ) {
        let relations = [("&&", RangeRelation::Overlaps), ("-|-", RangeRelation::Adjacent)];
        for (operator, relation) in relations {
            assert!(locks_conflict(operator, [&a, &b]) || !range::has_relation(&a, &b, relation));
        }
    }
}
