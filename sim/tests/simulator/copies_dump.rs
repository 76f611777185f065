//! Tests of [`basalt_sim::copies::dump`].

use basalt_sim::copies::dump::*;
use basalt_sim::copies::target::Target;

#[test]
fn copy_may_skip_values_of_a_sequence_but_not_repeat_them() {
    let mut target = Target::start(&mut basalt_core::runtime::Rng::from_u64(0)).unwrap();
    let next = "select nextval('public.s')";
    let [unused, first, second] = ["create sequence public.s increment -1", next, next]
        .map(|sql| target.require(sql).and_then(|_| of_target(&mut target)).unwrap());
    assert_eq!(first.compare(&second), Ok(()));
    assert!(second.compare(&first).is_err() && first.compare(&unused).is_err());
}
