//! Tests of the lockout after failed logins.

use std::time::Duration;

use basalt_runtime::Mono;

use basalt_core::internals::security::state::lockout::{
    COUNTERS_MAX, FailedLogins, Policy, Source,
};

const POLICY: Policy = Policy { attempts_max: 3, period: Duration::from_secs(60) };
const SOURCE: Source = Source::V4(1);

fn at(seconds: u64) -> Mono {
    Mono(seconds * 1_000_000_000)
}

#[test]
fn only_failures_within_one_period_add_up() {
    let mut logins = FailedLogins::default();
    let started =
        [0, 40, 80, 120, 130].map(|time| logins.record_failure(SOURCE, [0; 32], POLICY, at(time)));
    assert_eq!(started, [false, false, false, false, true]);
    let end = |time| logins.locked_until(SOURCE, [0; 32], POLICY, at(time));
    assert_eq!([end(189), end(190)], [Some(at(190)), None]);
}

#[test]
fn guesses_at_many_accounts_lock_out_their_address_despite_successes() {
    for (source, is_locked) in [(SOURCE, true), (Source::Unknown, false)] {
        let mut logins = FailedLogins::default();
        for account in 0..30 {
            assert_eq!(logins.locked_until(source, [99; 32], POLICY, at(0)), None);
            logins.record_failure(source, [account; 32], POLICY, at(0));
            logins.record_success(source, [99; 32]);
        }
        assert_eq!(logins.locked_until(source, [99; 32], POLICY, at(0)).is_some(), is_locked);
    }
}

#[test]
fn memory_is_bounded() {
    let mut logins = FailedLogins::default();
    for address in 0..COUNTERS_MAX as u32 {
        logins.record_failure(Source::V4(address), [0; 32], POLICY, Mono(address.into()));
    }
    assert_eq!(logins.sizes(), (COUNTERS_MAX, COUNTERS_MAX));
    assert!(!logins.has_total(Source::V4(0)));
}

#[test]
fn the_addresses_of_one_machine_are_one_source() {
    let of = |client| Source::of(Some(client));
    assert_eq!(of("10.0.0.1:1"), of("[::ffff:10.0.0.1]:2"));
    assert_eq!(of("[2001:db8::1]:1"), of("[2001:db8::2%3]:2"));
    assert_ne!(of("[2001:db8::1]:1"), of("[2001:db8:0:1::1]:1"));
    assert_ne!(of("[::ffff:10.0.0.1]:1"), of("[::ffff:10.0.0.2]:1"));
}
