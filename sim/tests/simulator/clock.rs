//! Tests of [`basalt_sim::clock`].

use basalt_core::runtime::{Mono, Rng};
use basalt_sim::clock::*;

#[test]
fn monotonic_clock_never_decreases_and_timers_never_fire_early() {
    let mut rng = Rng::from_u64(3).fork("clock");
    let mut clock = Clock::new(5_000, 0);
    let (mut true_ns, mut last) = (0, Mono(0));
    for _ in 0..10_000 {
        true_ns += rng.below(1_000_000);
        match rng.below(6) {
            0 => clock.set_rate(true_ns, rng.below(1_001) as i64 - 500),
            1 => clock.step_wall(true_ns, rng.below(2_000_001) as i64 - 1_000_000),
            2 => clock.heal(true_ns),
            _ => {}
        }
        let now = clock.mono(true_ns);
        assert!(now >= last, "{now:?} after {last:?}");
        last = now;
        let alarm = Mono(now.0 + rng.below(10_000_000));
        let when = clock.true_time_of(alarm).unwrap();
        assert!(clock.mono(when) >= alarm);
        assert!(when == 0 || when <= true_ns || clock.mono(when - 1) < alarm);
    }
}

#[test]
fn five_hundred_ppm_is_half_a_millisecond_per_second() {
    let mut clock = Clock::new(0, 0);
    clock.set_rate(0, 500);
    assert_eq!(clock.mono(1_000_000_000).0, 1_000_500_000);
}

#[test]
fn a_frozen_wall_clock_leaves_the_monotonic_one_running() {
    let mut clock = Clock::new(0, 0);
    clock.freeze_wall(1_000);
    let (a, b) = (clock.read(2_000_000), clock.read(9_000_000));
    assert_eq!(a.wall, b.wall);
    assert_eq!(b.mono.0 - a.mono.0, 7_000_000);
}
