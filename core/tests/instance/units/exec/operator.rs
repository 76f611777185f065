//! Tests of [`basalt_exec::operator`].

use basalt_exec::operator::*;

#[test]
fn a_merge_has_a_margin_only_after_its_first_row() {
    let target = |found, wanted| FilterProgress::default().of_merge(found, wanted).wanted;
    assert_eq!([target(0, 1), target(4, 20)], [1, 28]);
}
